//! Cleaning of untrusted text.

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sanitized_untrusted_text_is_one_line_of_bounded_length() {
        assert_eq!(sanitize("gone:\n\u{1b}[31mrevoked"), "gone:  [31mrevoked");
        assert_eq!(sanitize(&"ä".repeat(4 << 20)).chars().count(), MAX_CHARS);
    }
}
