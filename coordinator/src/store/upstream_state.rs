//! The state of the link to the Web Admin, which rows and JSON hold as a word.

use quire_proto::store::Meta;

/// How far the leader has got in reaching the Web Admin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpstreamState {
    /// Also between two check-ins.
    Connected,
    Connecting,
    /// The site is not enrolled. This state is shown, but never stored.
    Disabled,
    Refused,
}

impl UpstreamState {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Connected => "connected",
            Self::Connecting => "connecting",
            Self::Disabled => "disabled",
            Self::Refused => "refused",
        }
    }

    /// `None` before a leader's first attempt, when the word is empty, and for a word of a later release.
    pub fn parse(word: &str) -> Option<Self> {
        let all = [Self::Connected, Self::Connecting, Self::Disabled, Self::Refused];
        all.into_iter().find(|state| state.as_str() == word)
    }

    /// The state in the last renewal of the claim.
    pub fn committed(meta: &Meta) -> Option<Self> {
        Self::parse(&meta.link.as_ref()?.state)
    }
}
