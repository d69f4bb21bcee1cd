//! The reasons for which a node sweeps or surveys a unit, with the words that `quire plan --explain` shows.

/// Each is the result of one rule of `turns`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchReason {
    Owner,
    HasBegun,
    BetterPlaced,
    Turn,
    Answered,
    NoWitness,
    ReachesMore,
    Unconfirmed,
    NodesDiffer,
    BetterOwner,
    Requested,
    Scheduled,
    Sample,
    NoPrinters,
    BesidePrinters,
    BetweenSweeps,
}

impl SearchReason {
    /// The name in JSON.
    pub fn as_str(self) -> &'static str {
        self.name_and_words().0
    }

    /// Follows "because". "It" is the node.
    pub fn in_words(self) -> &'static str {
        self.name_and_words().1
    }

    fn name_and_words(self) -> (&'static str, &'static str) {
        match self {
            Self::Owner => ("owner", "it has the range"),
            Self::HasBegun => ("has-begun", "it has begun this sweep"),
            Self::BetterPlaced => {
                ("better-placed", "the range's node hears nothing there, or is behind a branch's line")
            }
            Self::Turn => ("turn", "it is its turn"),
            Self::Answered => ("answered", "devices there have answered it"),
            Self::NoWitness => {
                ("no-witness", "the nodes that have searched there hear no printer nearby, and it does")
            }
            Self::ReachesMore => (
                "reaches-more",
                "it reaches printers nearby that are closed to the nodes that have searched there",
            ),
            Self::Unconfirmed => ("unconfirmed", "the path of the sweeping node has failed"),
            Self::NodesDiffer => ("nodes-differ", "printers there answer only some nodes"),
            Self::BetterOwner => {
                ("better-owner", "it is pinned to the range, or nearer than the nodes that have searched it")
            }
            Self::Requested => ("requested", "a person has asked for this range"),
            Self::BetweenSweeps => ("between-sweeps", "a printer may be switched off during the sweeps"),
            Self::Scheduled => ("scheduled", "the schedule is due"),
            Self::Sample => ("sample", "a firewall may admit only this node"),
            Self::NoPrinters => ("no-printers", "no node has found a printer in this network"),
            Self::BesidePrinters => {
                ("beside-printers", "printers beside the known ones may admit only this node")
            }
        }
    }

    /// Whether nothing hints at a printer. Such surveys run a few at a time, and leave the rate to other work.
    pub fn is_background(self) -> bool {
        matches!(self, Self::Turn | Self::NoPrinters | Self::BesidePrinters | Self::BetweenSweeps)
    }
}
