//! Lexer for alert conditions: names, strings, numbers, durations and operators, each with its position.
//!
//! Its work is bounded by the length of the text.

use std::fmt;
use std::ops::Range;

use quire_proto::input::parse_duration_ms;

/// What is wrong with a condition, and where.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("character {at}: {what}")]
pub struct ConditionError {
    /// The position in characters, counted from 1.
    pub at: usize,
    /// The problem, and what to write instead.
    pub what: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ConditionToken {
    Name(String),
    Text(String),
    Number(u64),
    /// Milliseconds.
    Span(u64),
    Sign(&'static str),
}

impl fmt::Display for ConditionToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConditionToken::Name(name) => write!(f, "`{name}`"),
            ConditionToken::Text(text) => write!(f, "\"{text}\""),
            ConditionToken::Number(number) => write!(f, "`{number}`"),
            ConditionToken::Span(_) => f.write_str("a time"),
            ConditionToken::Sign(sign) => write!(f, "`{sign}`"),
        }
    }
}

/// Operators and parentheses. Longer ones come first, so that `<=` is not read as `<`.
const SIGNS: [&str; 11] = ["&&", "||", "==", "!=", "<=", ">=", "<", ">", "!", "(", ")"];

/// Splits a condition into tokens with their positions.
pub(super) fn tokenize(text: &str) -> Result<Vec<(usize, ConditionToken)>, ConditionError> {
    Ok(tokenize_spans(text)?.into_iter().map(|(span, token)| (span.start + 1, token)).collect())
}

/// Splits a condition into tokens, each with the indices of its characters.
pub(super) fn tokenize_spans(text: &str) -> Result<Vec<(Range<usize>, ConditionToken)>, ConditionError> {
    let chars: Vec<char> = text.chars().collect();
    let mut tokens = Vec::new();
    let mut next = 0;

    while let Some(first) = chars.get(next).copied() {
        if first.is_whitespace() {
            next += 1;
            continue;
        }

        let (token, length) = match first {
            '"' | '\'' => lex_quoted(&chars, next)?,
            '0'..='9' => lex_number(&chars, next)?,
            first if first.is_ascii_alphabetic() || first == '_' => {
                let name = take_chars(&chars, next, |c| c.is_ascii_alphanumeric() || matches!(c, '_' | '.'));
                let length = name.len();
                (ConditionToken::Name(name), length)
            }
            other => lex_sign(&chars, next, other)?,
        };

        tokens.push((next..next + length, token));
        next += length;
    }
    Ok(tokens)
}

/// The run of characters from `from` on that satisfy `accept`.
fn take_chars(chars: &[char], from: usize, accept: impl Fn(&char) -> bool) -> String {
    chars[from..].iter().take_while(|c| accept(c)).collect()
}

/// The quoted text at `from`, and its length including the quotes.
fn lex_quoted(chars: &[char], from: usize) -> Result<(ConditionToken, usize), ConditionError> {
    let text = take_chars(chars, from + 1, |c| *c != chars[from]);
    let length = text.chars().count();
    match chars.get(from + 1 + length) {
        Some(_) => Ok((ConditionToken::Text(text), length + 2)),
        None => Err(ConditionError {
            at: from + 1,
            what: format!("the text is not closed: write {} behind it", chars[from]),
        }),
    }
}

/// The number (`15`) or duration (`90s`, `1h30m`, `1.5 hours`) at `from`, and its length.
fn lex_number(chars: &[char], from: usize) -> Result<(ConditionToken, usize), ConditionError> {
    let phrase = take_chars(chars, from, |c| c.is_ascii_alphanumeric() || matches!(c, '.' | ' '));
    if let Ok(ms) = parse_duration_ms(&phrase) {
        return Ok((ConditionToken::Span(ms), phrase.trim_end().len()));
    }

    let text = take_chars(chars, from, char::is_ascii_alphanumeric);
    let at = from + 1;
    let length = text.len();
    let bad = |what: String| Err(ConditionError { at, what });
    match chars.get(from + length) {
        Some('.') => return bad("fractions are not supported: write a whole number".to_owned()),
        Some('%') => return bad(format!("write {text} for {text} percent")),
        _ => {}
    }

    if text.chars().all(|c| c.is_ascii_digit()) {
        return match text.parse() {
            Ok(number) => Ok((ConditionToken::Number(number), length)),
            Err(_) => bad(format!("`{text}` is too large a number")),
        };
    }
    match parse_duration_ms(&text) {
        Ok(ms) => Ok((ConditionToken::Span(ms), length)),
        Err(why) => bad(why),
    }
}

/// The operator or parenthesis at `from`, and its length. `first` is the character at `from`.
fn lex_sign(chars: &[char], from: usize, first: char) -> Result<(ConditionToken, usize), ConditionError> {
    let is_next = |sign: &&&str| sign.chars().enumerate().all(|(n, c)| chars.get(from + n) == Some(&c));
    if let Some(sign) = SIGNS.iter().find(is_next) {
        return Ok((ConditionToken::Sign(sign), sign.len()));
    }

    let what = match first {
        '=' => "write == to compare".to_owned(),
        '&' => "write && for and".to_owned(),
        '|' => "write || for or".to_owned(),
        '\u{2018}'..='\u{201f}' => "this is a typographic quote: write a straight one (\")".to_owned(),
        '-' => "negative numbers are not supported".to_owned(),
        other => format!("`{other}` has no meaning here"),
    };
    Err(ConditionError { at: from + 1, what })
}
