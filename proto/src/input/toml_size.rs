//! Size limits of a settings text, checked before it is parsed: the parser needs up to 1 KB for two bytes of TOML.

use toml_parser::Source;
use toml_parser::lexer::TokenKind::{Comma, Dot, Equals, LeftCurlyBracket, LeftSquareBracket};

/// Limit on the length of the text.
pub const MAX_BYTES: usize = 1 << 20;
/// Limit on keys and list items together.
pub const MAX_ITEMS: usize = 100_000;
/// Limit on tables and lists. Each dot in a key opens a table.
const MAX_TABLES: usize = 50_000;

/// Checks the limits in linear time. The error names the limit that is exceeded.
pub fn check(text: &str) -> Result<(), String> {
    if text.len() > MAX_BYTES {
        return Err(format!("the settings have {} bytes: the limit is {MAX_BYTES}", text.len()));
    }

    let mut items = 0;
    let mut tables = 0;
    for token in Source::new(text).lex() {
        items += usize::from(matches!(token.kind(), Comma | Equals));
        tables += usize::from(matches!(token.kind(), Dot | LeftCurlyBracket | LeftSquareBracket));
    }

    for (count, limit, what) in
        [(items, MAX_ITEMS, "keys and list items"), (tables, MAX_TABLES, "tables and lists")]
    {
        if count > limit {
            return Err(format!("settings with {count} {what}: {limit} at the most"));
        }
    }
    Ok(())
}
