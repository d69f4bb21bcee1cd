//! The kinds of findings, and which of them hold a bill.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// What a check found.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema, clap::ValueEnum,
)]
#[serde(rename_all = "lowercase")]
pub enum CheckKind {
    /// Its site names a successor. Accepting this says that it was no replacement.
    Replaced,
    /// No recent meter.
    Missing,
    /// A counter started over.
    Reset,
    /// The total rose by an unusual amount, or is below a typed meter that was billed.
    Jump,
    /// The printer may be billed twice.
    Duplicate,
    /// Pages between two placements that no site read, or implausibly many after a typed meter.
    Unread,
    /// It printed after it was recorded as removed.
    Removed,
    /// Large pages are billed twice, and the machine may count them twice itself.
    Large,
    /// The customer has prices, but none for some of its pages.
    Unpriced,
    /// Its mono and colour meters are learned, and may be swapped.
    Unproven,
    /// Its mono and colour meters were exchanged or learned again, so earlier pages may be wrong.
    Relearned,
    /// It is read, but without a billed meter that it had, or over a cable that gives none.
    Lost,
    /// Its customer has imported machines, and no import or user has assigned this one to the dealer. Accepting this says that it is billed.
    Unnamed,
    /// A version of a profile has counted some of its pages, and is no longer in use.
    Withdrawn,
}

impl CheckKind {
    pub const ALL: [CheckKind; 14] = [
        Self::Replaced,
        Self::Missing,
        Self::Reset,
        Self::Jump,
        Self::Duplicate,
        Self::Unread,
        Self::Removed,
        Self::Large,
        Self::Unpriced,
        Self::Unproven,
        Self::Relearned,
        Self::Lost,
        Self::Unnamed,
        Self::Withdrawn,
    ];

    /// Whether such a finding keeps the bill of a customer with prices from becoming final: it is known to change the amount, and
    /// no later bill makes up for that.
    pub(super) fn holds_bill(self, is_last_bill: bool) -> bool {
        match self {
            Self::Replaced | Self::Jump | Self::Duplicate | Self::Unpriced | Self::Unnamed => true,
            Self::Missing | Self::Lost | Self::Unread | Self::Relearned | Self::Withdrawn => is_last_bill,
            Self::Reset | Self::Removed | Self::Large | Self::Unproven => false,
        }
    }

    pub fn word(self) -> &'static str {
        [
            "replaced",
            "missing",
            "reset",
            "jump",
            "duplicate",
            "unread",
            "removed",
            "large",
            "unpriced",
            "unproven",
            "relearned",
            "lost",
            "unnamed",
            "withdrawn",
        ][self as usize]
    }

    pub fn label(self) -> &'static str {
        [
            "Replaced",
            "Missing meter",
            "Counter reset",
            "Jump",
            "Possible duplicate",
            "Unread pages",
            "Used after removal",
            "A3 count unknown",
            "Pages without a price",
            "Unproven meters",
            "Meters changed",
            "Lost meter",
            "Not in the import",
            "Profile withdrawn",
        ][self as usize]
    }
}
