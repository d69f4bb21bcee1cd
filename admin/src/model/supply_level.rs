//! A supply's level in words, for the lists of supplies and of alerts.

use serde::Serialize;

/// A supply as it was last read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PresentLevel {
    pub name: String,
    pub color: Option<String>,
    pub percent: Option<u64>,
    /// From [`level_text`].
    pub text: String,
}

/// `4 %`, `Some left`. With `fills`, the percentage rises with use.
pub(crate) fn level_text(kind: &str, state: &str, percent: Option<u64>, fills: bool) -> String {
    match (percent, state) {
        (Some(percent), _) => format!("{percent} %{}", if fills { " full" } else { "" }),
        (None, "ok" | "some") => "Some left".to_owned(),
        (None, "low") => "Low".to_owned(),
        (None, "empty") => end_word(kind).to_owned(),
        (None, "unlimited") => "Unlimited".to_owned(),
        (None, _) => "Not reported".to_owned(),
    }
}

/// The word for a supply of this kind that must be replaced.
pub(crate) fn end_word(kind: &str) -> &'static str {
    if kind == "waste-toner" { "Full" } else { "Empty" }
}
