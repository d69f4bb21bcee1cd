//! The states of sites, users, jobs, releases and meter requests, and the kinds of deliveries.
//! Their words are part of the API.

use std::fmt;

use serde::Serialize;

/// Defines an enum whose values are words in JSON, text and the database.
macro_rules! states {
    ($name:ident { $($variant:ident = $word:literal,)+ }) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
        pub enum $name {
            $(#[serde(rename = $word)] $variant,)+
        }

        impl $name {
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            /// `None` for a word that this release does not know.
            pub fn parse(word: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|value| value.as_str() == word)
            }

            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $word,)+
                }
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                formatter.pad(self.as_str())
            }
        }
    };
}

states!(SiteState {
    Waiting = "waiting",
    Enrolled = "enrolled",
    Revoked = "revoked",
});

states!(UserState {
    Invited = "invited",
    Active = "active",
    Disabled = "disabled",
});

states!(JobState {
    Pending = "pending",
    Sent = "sent",
    Done = "done",
    Failed = "failed",
});

states!(ReleaseState {
    Ready = "ready",
    Expired = "expired",
    FilesMissing = "files-missing",
});

states!(MeterRequestState {
    Queued = "queued",
    Sent = "sent",
    Reminded = "reminded",
    Complete = "complete",
    Expired = "expired",
});

states!(DeliveryKind {
    Open = "open",
    Cleared = "cleared",
    Bill = "bill",
    Statement = "statement",
    Meters = "meters",
    Test = "test",
});

impl TryFrom<String> for JobState {
    type Error = String;

    fn try_from(word: String) -> Result<Self, String> {
        Self::parse(&word).ok_or_else(|| format!("`{word}` is not a state of a job"))
    }
}
