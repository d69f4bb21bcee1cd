//! Cleaning of untrusted text, and the wording of numbers and durations.

use std::borrow::Cow;

/// The length to which [`sanitize`] truncates: enough for a sentence or two.
const MAX_CHARS: usize = 300;

/// Makes text from the Web Admin or a script safe to log, store and show: one line of bounded length.
pub fn sanitize(text: &str) -> String {
    let kept = text.chars().take(MAX_CHARS).filter(|c| !is_bidi_control(*c));
    kept.map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Whether a character is a bidirectional embedding, override or isolate, which reorders the text that follows it.
/// Arabic and Hebrew are displayed correctly without them.
pub fn is_bidi_control(c: char) -> bool {
    matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// A text without the characters of [`is_bidi_control`].
pub fn strip_bidi(text: &str) -> Cow<'_, str> {
    if !text.is_ascii() && text.contains(is_bidi_control) {
        return Cow::Owned(text.replace(is_bidi_control, ""));
    }
    Cow::Borrowed(text)
}

/// Formats 1234567 as `1 234 567`, with non-breaking spaces.
pub fn grouped(number: &u64) -> String {
    let digits = number.to_string();
    let mut out = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            out.push('\u{202f}');
        }
        out.push(digit);
    }
    out
}

/// The number with which a text begins, as [`grouped`] writes it; 0 if there is none.
pub fn leading_count(text: &str) -> u64 {
    let word = text.split(' ').next().unwrap_or_default();
    word.replace('\u{202f}', "").parse().unwrap_or(0)
}

/// `1 device`, `1 234 devices`.
pub fn counted(number: &u64, thing: &str) -> String {
    format!("{} {thing}{}", grouped(number), if *number == 1 { "" } else { "s" })
}

/// Formats a duration approximately: its two largest units from one hour on, otherwise only the largest.
pub fn format_duration(seconds: u64) -> String {
    let units = [("d", 86_400), ("h", 3_600), ("min", 60), ("s", 1)];
    let largest = units.iter().position(|(_, length)| seconds >= *length).unwrap_or(units.len() - 1);
    // Seconds beside minutes would differ each time the text is shown.
    let shown_units = if largest < 2 { 2 } else { 1 };

    let mut left = seconds;
    let mut parts = Vec::new();
    for (name, length) in units.iter().skip(largest).take(shown_units) {
        if left / length > 0 || parts.is_empty() {
            parts.push(format!("{} {name}", left / length));
        }
        left %= length;
    }
    parts.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sanitized_untrusted_text_is_one_line_of_bounded_length() {
        assert_eq!(sanitize("gone:\n\u{1b}[31mrevoked"), "gone:  [31mrevoked");
        assert_eq!(sanitize(&"ä".repeat(4 << 20)).chars().count(), MAX_CHARS);
    }
}
