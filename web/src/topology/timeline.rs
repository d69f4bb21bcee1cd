//! The wording of a cluster's fail-overs. `templates/timeline.html` shows it.

use quire_proto::message::takeover::REBALANCING;
pub use quire_proto::message::takeover::{took, what};
use quire_proto::upstream::ReportedTakeover;

use crate::grouped;

/// Entries that a page shows until the user asks for more.
pub const RECENT_ENTRIES: usize = 4;

/// The entries of a page, on which consecutive moves for balance are one. It names no nodes or ranges.
pub fn fold_rebalancing(takeovers: &[ReportedTakeover]) -> Vec<ReportedTakeover> {
    let fold = |run: &[ReportedTakeover]| match run {
        [only] => only.clone(),
        _ => ReportedTakeover {
            at: run[0].at.clone(),
            kind: run[0].kind.clone(),
            range_count: run.iter().map(|entry| entry.range_count).fold(0, u64::saturating_add),
            why: REBALANCING.to_owned(),
            ..ReportedTakeover::default()
        },
    };

    takeovers
        .chunk_by(|newer, older| newer.why == REBALANCING && older.why == REBALANCING)
        .map(fold)
        .collect()
}

/// The number of address ranges in a prefix. A block has one for each /24.
fn count_ranges(prefix: &str) -> u64 {
    let length = prefix.split_once('/').and_then(|(_, length)| length.parse().ok());
    length.map_or(1, |length| 1 << 24_u8.saturating_sub(length))
}

/// The listed ranges, and how many more there are. Empty if none is listed.
pub fn ranges(takeover: &ReportedTakeover) -> String {
    let listed = takeover.ranges.join(", ");
    let listed_count = takeover.ranges.iter().map(|prefix| count_ranges(prefix)).sum();

    match takeover.range_count.saturating_sub(listed_count) {
        more if more > 0 && !listed.is_empty() => format!("{listed} and {} more", grouped(&more)),
        _ => listed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn moved(range_count: u64, why: &str) -> ReportedTakeover {
        ReportedTakeover {
            kind: "ranges".into(),
            former: "n1".into(),
            node: "n2".into(),
            range_count,
            ranges: vec!["10.1.0.0/16".into(), "10.2.3.0/24".into()],
            why: why.into(),
            ..ReportedTakeover::default()
        }
    }

    #[test]
    fn listed_block_counts_with_all_its_ranges() {
        assert_eq!(ranges(&moved(257, "")), "10.1.0.0/16, 10.2.3.0/24");
        assert_eq!(ranges(&moved(513, "")), "10.1.0.0/16, 10.2.3.0/24 and 256 more");
    }

    #[test]
    fn consecutive_moves_for_balance_are_one_line_and_fail_overs_keep_theirs() {
        let offline = "n1 was offline";
        let takeovers = [
            moved(2, REBALANCING),
            moved(3, REBALANCING),
            moved(4, offline),
            moved(6, offline),
            moved(7, REBALANCING),
        ];

        assert_eq!(
            Vec::from_iter(fold_rebalancing(&takeovers).iter().map(what)),
            [
                "5 address ranges changed their owner",
                "4 address ranges moved from n1 to n2",
                "6 address ranges moved from n1 to n2",
                "7 address ranges moved from n1 to n2",
            ]
        );
    }
}
