//! The reasons for which a node sweeps or surveys a unit, with the words that `quire plan --explain` shows.

/// Each is the result of one rule of `turns`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SearchReason {
    Owner,
    BetterPlaced,
    Turn,
    Answered,
    UnreliableSilence,
    NodesDiffer,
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
            Self::BetterPlaced => (
                "better-placed",
                "it is pinned to the range, or another node is farther away, hears nothing there, or is behind a branch's line",
            ),
            Self::Turn => ("turn", "it is its turn"),
            Self::Answered => ("answered", "devices there have answered it"),
            Self::UnreliableSilence => (
                "no-witness",
                "the nodes that have searched there have lost their path, or get no answer from printers nearby",
            ),
            Self::NodesDiffer => ("nodes-differ", "printers there answer only some nodes"),
            Self::Requested => ("requested", "a person has asked for this range"),
            Self::BetweenSweeps => {
                ("between-sweeps", "a printer may be switched off during the sweeps, or admit only this node")
            }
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    /// The names are taken from this file's text, so that a new reason cannot be left out.
    #[test]
    fn manual_explains_every_reason_and_there_are_at_most_twelve() {
        let source = include_str!("reason.rs").split("fn name_and_words").nth(1).unwrap();
        let arms = source.split("pub fn").next().unwrap().split("Self::").skip(1);
        let names = BTreeSet::from_iter(arms.map(|arm| arm.split('"').nth(1).unwrap()));

        let manual = include_str!("../../../../docs/search.md");
        let section = manual.split("## Which node").nth(1).unwrap().split("\n## ").next().unwrap();
        let rows = section.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next());

        assert_eq!(BTreeSet::from_iter(rows), names);
        assert!(names.len() <= 12);
    }
}
