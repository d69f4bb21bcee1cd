//! Recognition of empty cells, and of values that a spreadsheet has damaged.

use quire_coordinator::identity::evidence::normalize_serial;
use quire_proto::input::fold_word;

/// The fix for a damaged value.
pub(crate) const AS_TEXT: &str = "format the column as text and enter it again";

/// Short month names in English, German, French, Spanish, Italian and Dutch, without accents.
const MONTHS: &str = "jan feb mar apr may jun jul aug sep sept oct nov dec mrz marz mai juni juli okt dez janv fevr mars avr \
                      juin juil aout ene abr ago dic gen mag giu lug set ott mrt mei";

/// Whether a cell says that it has no value.
pub(super) fn is_blank(cell: &str) -> bool {
    ["", "-", "–", "—", "n/a", "null", "nan", "\\N"].iter().any(|blank| cell.eq_ignore_ascii_case(blank))
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Whether a text is a formula's error in any language, such as `#N/A`, `#NV` or `#DIV/0!`. `#1042` is not.
pub(super) fn is_error(text: &str) -> bool {
    let is_code = |rest: &str| {
        rest.ends_with(['!', '?']) || !rest.contains(|c: char| c.is_ascii_digit() || c.is_lowercase())
    };
    text.strip_prefix('#').is_some_and(is_code) || text.strip_prefix("Err:").is_some_and(is_digits)
}

/// A text of digits without its leading zeros, as a spreadsheet shows the number.
pub(crate) fn as_number(text: &str) -> Option<&str> {
    is_digits(text).then(|| text.trim_start_matches('0'))
}

/// A number without the decimals that a format adds to a whole one; `None` if it has none.
pub(crate) fn without_zero_decimals(text: &str) -> Option<&str> {
    [".0", ",0", ".00", ",00"].iter().find_map(|zeros| text.strip_suffix(zeros))
}

/// Whether a text is a number with thousands separators, such as `10 042`.
pub(super) fn is_grouped(text: &str) -> bool {
    let separators = [' ', ',', '.', '\'', '’'];
    text.split_once(separators).is_some_and(|(first, rest)| {
        first.len() <= 3
            && is_digits(first)
            && rest.split(separators).all(|group| group.len() == 3 && is_digits(group))
    })
}

/// Whether a text is a date as spreadsheets show what they took for one: `01. Mrz`, `Mar-01`, `3/1/2026`.
fn is_date(text: &str) -> bool {
    let day = text.rsplit_once(' ').filter(|(_, time)| time.contains(':')).map_or(text, |(day, _)| day);
    let parts: Vec<&str> = day.split([' ', '.', '-', '/']).filter(|part| !part.is_empty()).collect();
    let is_short = |part: &str| part.len() <= 2 && is_digits(part);
    let is_day = |part: &str| is_short(part) && matches!(part.parse::<u8>(), Ok(1..=31));
    let is_year = |part: &str| part.len() == 4 && matches!(part.parse::<u16>(), Ok(1900..=2099));
    // Spreadsheets do not write months in capitals, and `MAR-01` is a plausible ID.
    let is_month = |part: &str| {
        part.contains(char::is_lowercase) && MONTHS.split(' ').any(|month| month == fold_word(part))
    };
    match parts[..] {
        [one, other] => is_short(one) && is_month(other) || is_short(other) && is_month(one),
        [day, month, year] if is_day(day) && is_month(month) => is_short(year) || is_year(year),
        [first, second, third] => {
            is_day(second) && (is_day(first) && is_year(third) || is_year(first) && is_day(third))
        }
        _ => false,
    }
}

/// Refuses an identifier that a spreadsheet has turned into a number or a date, unless it is the `stored` one.
pub(crate) fn check_identifier(what: &str, text: &str, stored: Option<&str>) -> Result<(), String> {
    let stored = stored.unwrap_or_default();
    let is_scientific =
        (text.contains("E+") || text.contains("e+")) && text.replace(',', ".").parse::<f64>().is_ok();
    if text == stored {
        Ok(())
    } else if is_scientific || without_zero_decimals(text).is_some_and(is_digits) {
        Err(format!("the spreadsheet turned the {what} into the number {text}: {AS_TEXT}"))
    } else if is_date(text) {
        Err(format!("the spreadsheet turned the {what} into the date {text}: {AS_TEXT}"))
    } else if is_digits(text) && as_number(text) == as_number(stored) && text.len() < stored.len() {
        Err(format!("the {what} seems to be `{stored}` without its leading zeros: {AS_TEXT}"))
    } else {
        Ok(())
    }
}

/// A serial number without case, spaces and punctuation.
pub(crate) fn serial_key(serial: &str) -> String {
    fold_word(normalize_serial(serial, None).as_deref().unwrap_or(serial))
}
