//! Recognises empty cells, values that a spreadsheet has only reformatted, and values that it has damaged.

use std::borrow::Cow;

use quire_proto::input::fold_word;

use crate::sheet::headings::SheetColumn;

/// The fix for a damaged value.
pub const AS_TEXT: &str = "format the column as text and enter it again";

/// Spreadsheets keep this many digits of a number.
const EXACT_DIGITS: usize = 15;

/// Each month's short names without accents: in English, and then in German, French, Spanish, Italian and Dutch.
const MONTHS: [&str; 12] = [
    "jan janv ene gen",
    "feb fevr",
    "mar mrz marz mars mrt",
    "apr avr abr",
    "may mai mag mei",
    "jun juni juin giu",
    "jul juli juil lug",
    "aug aout ago",
    "sep sept set",
    "oct okt ott",
    "nov",
    "dec dez dic",
];

/// The English short name of a month that a spreadsheet has abbreviated.
pub fn english_month(word: &str) -> Option<&'static str> {
    let word = fold_word(word);
    MONTHS.into_iter().find(|names| names.split(' ').any(|name| name == word)).map(|names| &names[..3])
}

/// Whether a cell is empty or has a placeholder such as `n/a`.
pub fn is_blank(cell: &str) -> bool {
    ["", "-", "–", "—", "n/a", "null", "nan", "\\N"].iter().any(|blank| cell.eq_ignore_ascii_case(blank))
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether a text is a formula's error in any language, such as `#N/A`, `#NV` or `#DIV/0!`. `#1042` is not.
pub fn is_error(text: &str) -> bool {
    let is_code = |rest: &str| {
        rest.ends_with(['!', '?']) || !rest.contains(|c: char| c.is_ascii_digit() || c.is_lowercase())
    };
    text.strip_prefix('#').is_some_and(is_code) || text.strip_prefix("Err:").is_some_and(is_digits)
}

/// A text of digits without its leading zeros, as a spreadsheet shows the number.
pub fn as_number(text: &str) -> Option<&str> {
    is_digits(text).then(|| text.trim_start_matches('0'))
}

/// Strips the zero decimals that a format adds to a whole number; `None` if there are none.
pub fn without_zero_decimals(text: &str) -> Option<&str> {
    [".0", ",0", ".00", ",00"].iter().find_map(|zeros| text.strip_suffix(zeros))
}

/// The digits of a whole number that is written with decimals or an exponent: `10042.0`, `4.8210E+04`. `None` for any other
/// text, and if digits may be lost: `4.821E+04` is also how a spreadsheet shows 48213.
fn whole_number(text: &str) -> Option<String> {
    let (mantissa, exponent) = match text.split_once(['E', 'e']) {
        Some((mantissa, exponent)) => (mantissa, Some(exponent)),
        None => (text, None),
    };
    let (whole, decimals) = mantissa.split_once(['.', ','])?;
    let shift: usize = match exponent {
        Some(exponent) => exponent.parse().ok()?,
        None => 0,
    };

    // `48.000` has a thousands separator.
    let is_plausible = if exponent.is_some() { whole.len() == 1 } else { !is_grouped(text) };
    if !(is_plausible && is_digits(whole) && is_digits(decimals)) {
        return None;
    }

    let (shifted, rest) = decimals.split_at_checked(shift)?;
    let digits = [whole, shifted].concat();
    let has_leading_zero = digits != "0" && digits.starts_with('0');
    let has_fraction = rest.bytes().any(|byte| byte != b'0');
    if has_leading_zero || has_fraction || digits.len() > EXACT_DIGITS {
        return None;
    }
    Some(digits)
}

/// A cell's text without the formatting that does not belong to a value of its column: the line breaks of a name,
/// full-width digits, and the decimals or the exponent of a whole number.
pub fn unformatted(column: SheetColumn, text: &str) -> Cow<'_, str> {
    use SheetColumn::{
        AccountNumber, Color, Contact, Customer, EquipmentId, MeterDate, Mono, Phone, PostalCode, Serial,
        Site, SiteAccountNumber, Total,
    };

    let is_break = |c: char| c.is_whitespace() && c != ' ';
    match column {
        Customer | Site | Contact | Phone | MeterDate if text.contains(is_break) => {
            text.split_whitespace().collect::<Vec<_>>().join(" ").into()
        }
        AccountNumber | SiteAccountNumber | EquipmentId | Serial | PostalCode | Phone | MeterDate | Total
        | Mono | Color => {
            let to_ascii_digit = |c: char| {
                ('０'..='９').position(|wide| wide == c).map_or(c, |digit| char::from(b'0' + digit as u8))
            };
            let text: Cow<'_, str> = if text.is_ascii() {
                text.into()
            } else {
                text.chars().map(to_ascii_digit).collect::<String>().into()
            };
            whole_number(&text).map_or(text, Cow::Owned)
        }
        _ => text.into(),
    }
}

/// Whether a text is a number with an exponent, as spreadsheets write it.
pub fn is_scientific(text: &str) -> bool {
    (text.contains("E+") || text.contains("e+")) && text.replace(',', ".").parse::<f64>().is_ok()
}

/// Whether a text is a number with thousands separators, such as `10 042`.
pub fn is_grouped(text: &str) -> bool {
    let separators = [' ', ',', '.', '\'', '’'];
    text.split_once(separators).is_some_and(|(first, rest)| {
        first.len() <= 3
            && is_digits(first)
            && rest.split(separators).all(|group| group.len() == 3 && is_digits(group))
    })
}

/// Whether a text looks like a value that a spreadsheet has mistaken for a date: `01. Mrz`, `Mar-01`, `3/1/2026`.
fn is_date(text: &str) -> bool {
    let day = text.rsplit_once(' ').filter(|(_, time)| time.contains(':')).map_or(text, |(day, _)| day);
    let parts: Vec<&str> = day.split([' ', '.', '-', '/']).filter(|part| !part.is_empty()).collect();

    let is_short = |part: &str| part.len() <= 2 && is_digits(part);
    let is_day = |part: &str| is_short(part) && matches!(part.parse::<u8>(), Ok(1..=31));
    let is_year = |part: &str| part.len() == 4 && matches!(part.parse::<u16>(), Ok(1900..=2099));
    // Spreadsheets do not write months in capitals, and `MAR-01` is a plausible ID.
    let is_month = |part: &str| part.contains(char::is_lowercase) && english_month(part).is_some();

    match parts[..] {
        [one, other] => is_short(one) && is_month(other) || is_short(other) && is_month(one),
        [day, month, year] if is_day(day) && is_month(month) => is_short(year) || is_year(year),
        [first, second, third] => {
            is_day(second) && (is_day(first) && is_year(third) || is_year(first) && is_day(third))
        }
        _ => false,
    }
}

/// Returns the identifier that a cell stands for. Refuses one that a spreadsheet has turned into a number or a date,
/// unless it matches the `stored` identifier.
pub fn check_identifier<'a>(what: &str, text: &'a str, stored: Option<&'a str>) -> Result<&'a str, String> {
    let stored = stored.unwrap_or_default();
    if text == stored || whole_number(stored).is_some_and(|number| number == text) {
        Ok(stored)
    } else if is_scientific(text) || without_zero_decimals(text).is_some_and(is_digits) {
        Err(format!("the spreadsheet turned the {what} into the number {text}: {AS_TEXT}"))
    } else if is_date(text) {
        Err(format!("the spreadsheet turned the {what} into the date {text}: {AS_TEXT}"))
    } else if is_digits(text) && as_number(text) == as_number(stored) && text.len() < stored.len() {
        Err(format!("the {what} seems to be `{stored}` without its leading zeros: {AS_TEXT}"))
    } else {
        Ok(text)
    }
}

/// Folded labels of a totals row, in the languages of the headings.
const TOTAL_WORDS: &str = "total totals subtotal grandtotal sum summe gesamt gesamtsumme zwischensumme ergebnis \
                           gesamtergebnis somme soustotal totalgeneral suma totale subtotale totaal subtotaal eindtotaal";

pub fn is_total_word(text: &str) -> bool {
    let word = fold_word(text);
    TOTAL_WORDS.split(' ').any(|known| known == word)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integer_reformatted_by_a_spreadsheet_is_restored_only_if_no_digit_is_lost() {
        for (text, digits) in [
            ("10042.0", "10042"),
            ("10042,000", "10042"),
            ("0.00", "0"),
            ("１００４２", "10042"),
            ("4.8210E+04", "48210"),
            ("4,821000e+004", "48210"),
            ("4.8213E4", "48213"),
            ("0.00E+00", "0"),
        ] {
            assert_eq!(unformatted(SheetColumn::Total, text), digits);
        }

        let lossy = ["4.821E+04", "1.23E+11", "5E+04", "1.234567890123456E+15", "1234567890123456.0"];
        let others =
            ["4.82105E+04", "4.8E-04", "48.000", "007.0", "00123E4", "10042.", "1.5", "1.éE+1", "1.0E"];
        for text in lossy.into_iter().chain(others) {
            assert_eq!(unformatted(SheetColumn::Serial, text), text);
        }
    }

    #[test]
    fn imported_identifier_keeps_its_decimals_only_if_already_stored_with_them() {
        let cell = unformatted(SheetColumn::EquipmentId, "12.0");
        assert_eq!(check_identifier("ID", &cell, Some("12.0")), Ok("12.0"));
        assert_eq!(check_identifier("ID", &cell, Some("13")), Ok("12"));
    }

    #[test]
    fn import_removes_line_breaks_only_from_name_cells() {
        assert_eq!(unformatted(SheetColumn::Site, "Head office \r\n\tNorth"), "Head office North");
        for column in [SheetColumn::Address, SheetColumn::Notes, SheetColumn::Serial] {
            assert_eq!(unformatted(column, "A1\nB2"), "A1\nB2");
        }
    }
}
