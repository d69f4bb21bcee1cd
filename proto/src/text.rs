//! Cleaning of untrusted text.

/// Characters that are kept: enough for a sentence or two.
const MAX_CHARS: usize = 300;

/// Makes text from the Web Admin or a script safe to log, store and show: one line of bounded length.
pub fn sanitize(text: &str) -> String {
    text.chars().take(MAX_CHARS).map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_others_say_is_one_short_line() {
        assert_eq!(sanitize("gone:\n\u{1b}[31mrevoked"), "gone:  [31mrevoked");
        assert_eq!(sanitize(&"ä".repeat(4 << 20)).chars().count(), MAX_CHARS);
    }
}
