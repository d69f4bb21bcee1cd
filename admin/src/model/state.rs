//! The states of sites, users, jobs, releases and meter requests. Their words are part of the API.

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

impl TryFrom<String> for JobState {
    type Error = String;

    fn try_from(word: String) -> Result<Self, String> {
        let known = Self::ALL.iter().copied().find(|state| state.as_str() == word);
        known.ok_or_else(|| format!("`{word}` is not a state of a job"))
    }
}
