//! The outcome of a sweep at an address, which reports and JSON hold as a word.

use crate::store::AddressOutcome;
use crate::upstream::ReportedOutcome;

impl AddressOutcome {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Silent => "silent",
            Self::OtherDevice => "other-device",
            Self::Printer => "printer",
            Self::Incomplete => "incomplete",
            Self::NeedsCredentials => "needs-credentials",
            Self::Rejected => "rejected",
        }
    }

    /// `None` for a word of a later release.
    pub fn parse(word: &str) -> Option<Self> {
        let all = [
            Self::Silent,
            Self::OtherDevice,
            Self::Printer,
            Self::Incomplete,
            Self::NeedsCredentials,
            Self::Rejected,
        ];
        all.into_iter().find(|known| known.as_str() == word)
    }
}

impl ReportedOutcome {
    pub fn is(&self, outcome: AddressOutcome) -> bool {
        self.outcome == outcome.as_str()
    }
}
