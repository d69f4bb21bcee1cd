//! The reason for a doubt about the search's coverage, which reports and JSON hold as a word.

/// In falling order of the likelihood that printers are missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DoubtReason {
    Unassigned,
    TwoPlaces,
    Refused,
    Unconfirmed,
    NeedsCredentials,
    Incomplete,
    NoSnmp,
    OneNode,
}

impl DoubtReason {
    pub const ALL: [DoubtReason; 8] = [
        Self::Unassigned,
        Self::TwoPlaces,
        Self::Refused,
        Self::Unconfirmed,
        Self::NeedsCredentials,
        Self::Incomplete,
        Self::NoSnmp,
        Self::OneNode,
    ];

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unassigned => "unassigned",
            Self::TwoPlaces => "two-places",
            Self::Refused => "refused",
            Self::Unconfirmed => "unconfirmed",
            Self::NeedsCredentials => "needs-credentials",
            Self::Incomplete => "incomplete",
            Self::NoSnmp => "no-snmp",
            Self::OneNode => "one-node",
        }
    }

    /// `None` for a word of a later release.
    pub fn parse(word: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|known| known.as_str() == word)
    }
}
