//! The severity of an alert.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How urgent an alert is. A greater value is more urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum AlertSeverity {
    Info = 1,
    Warning = 2,
    Critical = 3,
}

impl AlertSeverity {
    /// The most urgent first.
    pub const ALL: [AlertSeverity; 3] = [Self::Critical, Self::Warning, Self::Info];

    pub fn word(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }

    /// The number in rows and messages, where 0 means that none was chosen.
    pub fn number(self) -> u32 {
        self as u32
    }

    pub fn from_number(number: impl TryInto<u32>) -> Option<Self> {
        let number = number.try_into().ok()?;
        Self::ALL.into_iter().find(|severity| severity.number() == number)
    }

    /// The CSS class of its colour.
    pub fn tone(self) -> &'static str {
        match self {
            Self::Info => "off",
            Self::Warning => "warn",
            Self::Critical => "bad",
        }
    }
}

impl fmt::Display for AlertSeverity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

impl FromStr for AlertSeverity {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|severity| severity.word().eq_ignore_ascii_case(text.trim()));
        found
            .ok_or_else(|| format!("`{text}` is not a severity: write \"critical\", \"warning\" or \"info\""))
    }
}
