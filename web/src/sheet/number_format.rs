//! The text that a cell shows through its number format (ECMA-376, part 1, 18.8.31), such as `EQ-1042` for `"EQ-"0000`.
//!
//! Only formats of identifiers are applied. The format of a quantity, with separators, decimals or an exponent,
//! depends on the reader's locale.

/// Excel's own limit.
const MAX_CODE_BYTES: usize = 255;

/// The result of applying a format to a number.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ShownNumber {
    /// The format adds nothing that belongs to the value.
    Plain,
    Text(String),
    /// The format adds letters, but its digits cannot be reproduced.
    Unknown,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum FormatToken {
    Literal(char),
    /// `0`, which pads.
    Zero,
    /// `#`, `?` or `General`.
    Digit,
    /// `@`.
    Text,
    /// A separator, percent sign, fraction bar or exponent.
    Quantity,
}

/// A part of a format between semicolons.
#[derive(Default)]
struct FormatSection {
    /// Such as `<=99999`.
    condition: Option<String>,
    tokens: Vec<FormatToken>,
}

fn parse_sections(code: &str) -> Vec<FormatSection> {
    if code.len() > MAX_CODE_BYTES {
        return Vec::new();
    }

    let mut sections = Vec::new();
    let mut section = FormatSection::default();
    let mut chars = code.chars();
    while let Some(c) = chars.next() {
        match c {
            ';' => sections.push(std::mem::take(&mut section)),
            '"' => section.tokens.extend(chars.by_ref().take_while(|c| *c != '"').map(FormatToken::Literal)),
            '\\' => section.tokens.extend(chars.next().map(FormatToken::Literal)),
            // Padding by the width of the next character.
            '_' | '*' => {
                chars.next();
            }
            '[' => {
                let inner: String = chars.by_ref().take_while(|c| *c != ']').collect();
                if let Some(currency) = inner.strip_prefix('$') {
                    section
                        .tokens
                        .extend(currency.chars().take_while(|c| *c != '-').map(FormatToken::Literal));
                } else if inner.starts_with(['<', '>', '=']) {
                    section.condition = Some(inner);
                }
            }
            'G' | 'g' if chars.as_str().get(..6).is_some_and(|rest| rest.eq_ignore_ascii_case("eneral")) => {
                chars.nth(5);
                section.tokens.push(FormatToken::Digit);
            }
            '0' => section.tokens.push(FormatToken::Zero),
            '#' | '?' => section.tokens.push(FormatToken::Digit),
            '@' => section.tokens.push(FormatToken::Text),
            '.' | ',' | '%' | '/' | 'E' | 'e' => section.tokens.push(FormatToken::Quantity),
            _ => section.tokens.push(FormatToken::Literal(c)),
        }
    }

    sections.push(section);
    sections
}

impl FormatSection {
    fn applies_to(&self, number: f64) -> bool {
        let Some(condition) = &self.condition else { return true };
        let limit = condition.trim_start_matches(['<', '>', '=']);
        let sign = match limit.trim().parse::<f64>().ok().and_then(|limit| number.partial_cmp(&limit)) {
            Some(std::cmp::Ordering::Less) => '<',
            Some(std::cmp::Ordering::Equal) => '=',
            Some(std::cmp::Ordering::Greater) => '>',
            None => return false,
        };
        condition.contains(sign)
    }

    /// Fills the placeholders from the right. The first one takes the digits that remain.
    fn fill(&self, digits: &str) -> String {
        let first =
            self.tokens.iter().position(|token| matches!(token, FormatToken::Zero | FormatToken::Digit));
        let mut digits = digits.chars().rev();
        let mut reversed = Vec::new();

        for (index, token) in self.tokens.iter().enumerate().rev() {
            match token {
                FormatToken::Literal(c) => reversed.push(*c),
                FormatToken::Zero => reversed.push(digits.next().unwrap_or('0')),
                _ => reversed.extend(digits.next()),
            }
            if Some(index) == first {
                reversed.extend(digits.by_ref());
            }
        }
        reversed.into_iter().rev().collect()
    }
}

/// Applies the format `code` to a number.
pub(super) fn shown_number(code: &str, number: f64) -> ShownNumber {
    let mut sections = parse_sections(code);
    sections.retain(|section| !section.tokens.contains(&FormatToken::Text));
    if sections.is_empty() {
        return shown_text(code, &number.to_string()).map_or(ShownNumber::Plain, ShownNumber::Text);
    }

    let Some(section) = sections.iter().find(|section| section.applies_to(number)) else {
        return ShownNumber::Plain;
    };
    if number < 0.0 || number.fract() != 0.0 || section.tokens.contains(&FormatToken::Quantity) {
        let has_letters =
            section.tokens.iter().any(|token| matches!(token, FormatToken::Literal(c) if c.is_alphabetic()));
        return if has_letters { ShownNumber::Unknown } else { ShownNumber::Plain };
    }

    // Without conditions, the third section is for zero.
    let for_zero = sections.get(2).filter(|_| number == 0.0 && sections[0].condition.is_none());
    ShownNumber::Text(for_zero.unwrap_or(section).fill(&number.to_string()))
}

/// What a format such as `"EQ-"@` shows for a text; `None` if it has no place for one.
pub(super) fn shown_text(code: &str, text: &str) -> Option<String> {
    let section =
        parse_sections(code).into_iter().find(|section| section.tokens.contains(&FormatToken::Text))?;

    let mut shown = String::new();
    let mut text = Some(text);
    for token in section.tokens {
        match token {
            FormatToken::Literal(c) => shown.push(c),
            // The text is inserted only once, which bounds the result's size.
            FormatToken::Text => shown.push_str(text.take()?),
            _ => {}
        }
    }
    Some(shown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn excel_number_formats_for_identifiers_are_applied_and_those_for_quantities_are_not() {
        let phone = r"[<=9999999]###\-####;\(###\)\ ###\-####";
        for (code, number, shown) in [
            (r#""EQ-"0000"#, 42.0, "EQ-0042"),
            (r"\E\Q\-0", 1042.0, "EQ-1042"),
            (r#"[Blue]"A;"General_)"#, 7.0, "A;7"),
            (r#""EQ-"@"#, 1042.0, "EQ-1042"),
            ("00000-0000", 21_341_234.0, "02134-1234"),
            (phone, 5_550_100.0, "555-0100"),
            (phone, 2_125_550_100.0, "(212) 555-0100"),
            (r#""EQ-"0;;"-""#, 0.0, "-"),
        ] {
            assert_eq!(shown_number(code, number), ShownNumber::Text(shown.to_owned()), "{code}");
        }

        for code in ["#,##0", "0.00", "0.00E+00", r#"_("$"* #,##0_)"#] {
            assert_eq!(shown_number(code, 1042.0), ShownNumber::Plain, "{code}");
        }
        assert_eq!(shown_number("\"EQ-\"#,##0", 1042.0), ShownNumber::Unknown);
    }
}
