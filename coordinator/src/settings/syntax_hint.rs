//! Plain explanations of the TOML syntax errors that come from typing and from pasting out of documents.

use quire_proto::input::is_invisible;

/// The likely cause of a syntax error at this byte offset, and its fix. It quotes nothing, because the line may hold a
/// secret.
pub fn syntax_hint(text: &str, offset: usize) -> Option<&'static str> {
    let (before, after) = text.split_at_checked(offset)?;
    let before = before.rsplit('\n').next().unwrap_or_default();
    let after = after.split(['\n', '#']).next().unwrap_or_default();
    let line = format!("{before}{after}");

    // Every second piece is inside a string, where any character is allowed.
    let outside: String = line.split(['"', '\'']).step_by(2).collect();
    let is_typographic = |c: char| matches!(c, '\u{2018}'..='\u{201f}' | '«' | '»');
    let has_unclosed_quote = line.matches('"').count() % 2 == 1;
    if outside.contains(is_typographic) || (has_unclosed_quote && line.contains(is_typographic)) {
        return Some("the line has typographic (curly) quotes: replace them with straight quotes (\")");
    }
    if outside.contains(|c: char| c.is_whitespace() && !c.is_ascii()) {
        return Some(
            "the line has a no-break space (U+00A0) or another special space: replace it with a normal space",
        );
    }
    if outside.contains(is_invisible) {
        return Some("the line has an invisible character, such as a zero-width space: type the line again");
    }

    if before.contains('\\') || after.starts_with('\\') {
        return Some("a backslash in double quotes starts an escape: put the value in single quotes");
    }
    if line.trim_start().starts_with("```") {
        return Some("the line is a Markdown code fence: remove it, and the one that closes it");
    }
    if line.trim_start().starts_with([';', '/']) {
        return Some("comments start with #");
    }

    // Otherwise the word at the error probably lacks its quotes.
    let is_delimiter = |c: char| c.is_whitespace() || "=[]{},".contains(c);
    let word = [before.rsplit(is_delimiter).next()?, after.split(is_delimiter).next()?].concat();
    let is_address = word.starts_with(|c: char| c.is_ascii_digit()) && word.matches('.').count() >= 2;
    match word.to_lowercase().as_str() {
        _ if word.contains(['"', '\'']) => None,
        _ if is_address => Some("put the prefix or address in quotes, such as \"10.1.0.0/24\""),
        _ if !before.contains('=') || word.chars().all(|c| c.is_ascii_digit()) => None,
        "true" | "false" | "yes" | "no" | "on" | "off" => Some("write true or false, in lower case"),
        _ => Some("put the value in quotes, such as \"1h\""),
    }
}

#[cfg(test)]
mod tests {
    use crate::settings::Settings;

    #[test]
    fn toml_syntax_errors_in_settings_name_their_cause_and_reveal_no_secret() {
        for (line, wanted) in [
            ("segments = [10.1.0.0/24]", "prefix or address in quotes"),
            ("segments = [“10.1.0.0/24”]", "typographic"),
            ("community = \"hush”", "typographic"),
            ("rate\u{a0}= 1500", "no-break space"),
            ("rate =\u{a0}1500", "no-break space"),
            ("\u{200b}rate = 1500", "invisible"),
            ("community = hush", "value in quotes"),
            ("community = \"hush\\x\"", "single quotes"),
            ("local = True", "lower case"),
            ("```toml", "code fence"),
        ] {
            let message = Settings::parse(&format!("[discovery]\n{line}\n")).unwrap_err().to_string();
            assert!(
                message.starts_with("line 2: ") && message.contains(wanted) && !message.contains("hush"),
                "{line}: {message}"
            );
        }
    }
}
