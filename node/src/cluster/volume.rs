//! How much the log holds. openraft would bound it in entries, which may be four octets or four million, and purge what follows
//! a snapshot that is still on its way.
//!
//! What it must never do: purge what no snapshot covers; openraft sees to that.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use super::raft::Raft;
use super::snapshot::Shelf;

/// The log's newest entries that are kept: a follower that was away for longer gets a snapshot. Four minutes of a million
/// devices read every hour (280 readings of 1 KB a second), and as much again until it is looked at.
const KEPT_OCTETS: u64 = 64 << 20;
/// So many are kept for a follower that is being sent a snapshot, which it would need once more if what follows were gone:
/// ten minutes at 1 MB a second.
const KEPT_FOR_A_SNAPSHOT: u64 = 640 << 20;
/// Octets between two marks.
const STEP: u64 = 1 << 20;
/// Between two looks: at 50 MB a second, the log is 100 MB larger by then.
const LOOK: Duration = Duration::from_secs(2);

/// Octets that were appended, by index; clones share it. What was there at the start is left to the bound in entries.
#[derive(Clone, Default)]
pub(crate) struct Volume(Arc<Mutex<Marks>>);

#[derive(Default)]
struct Marks {
    appended: u64,
    /// Index of an entry, and what was appended through it: one each [`STEP`].
    marks: VecDeque<(u64, u64)>,
}

impl Volume {
    /// Entries through `index` were appended.
    pub(crate) fn appended(&self, index: u64, octets: u64) {
        let mut marks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        marks.appended += octets;
        // Entries that were taken back are written again under lower numbers.
        while marks.marks.back().is_some_and(|(last, _)| *last >= index) {
            marks.marks.pop_back();
        }
        let appended = marks.appended;
        if marks.marks.back().is_none_or(|(_, before)| appended - before >= STEP) {
            marks.marks.push_back((index, appended));
        }
    }

    /// Through which entry the log may go, once it holds twice what is kept. Behind `needed`, where somebody goes on
    /// after a snapshot, more is kept.
    fn excess(&self, needed: Option<u64>) -> Option<u64> {
        let mut marks = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let appended = marks.appended;
        let (_, oldest) = *marks.marks.front()?;
        if appended - oldest < 2 * KEPT_OCTETS {
            return None;
        }
        let goes = |(index, then): &(u64, u64)| {
            let wanted = needed.is_some_and(|needed| *index > needed);
            appended - then >= if wanted { KEPT_FOR_A_SNAPSHOT } else { KEPT_OCTETS }
        };
        let mut through = None;
        while marks.marks.front().is_some_and(goes) {
            through = marks.marks.pop_front();
        }
        through.map(|(index, _)| index)
    }

    /// Keeps the log small until aborted: to so many `entries`, and fewer where they are large.
    pub(super) async fn keep(self, raft: Raft, shelf: Shelf, entries: u64) {
        let mut look = tokio::time::interval(LOOK);
        look.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut snapshots = raft.watch_snapshot_progress();
        let (mut large, mut purged) = (0, 0);
        loop {
            tokio::select! {
                _ = look.tick() => {}
                changed = snapshots.changed() => if changed.is_err() { return },
            }
            let needed = shelf.needed_behind();
            if let Some(through) = self.excess(needed) {
                large = through;
                shelf.give_up_before(through);
                // A snapshot is a view: it costs nothing, and without one nothing is purged.
                if raft.trigger().snapshot().await.is_err() {
                    return;
                }
            }
            let covered = snapshots.get().map_or(0, |last| last.index);
            let old = covered.saturating_sub(entries).min(needed.unwrap_or(u64::MAX));
            let through = old.max(large.min(covered));
            if through > purged {
                purged = through;
                if raft.trigger().purge_log(through).await.is_err() {
                    return;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_half_goes_when_it_holds_twice_what_is_kept() {
        let volume = Volume::default();
        let entry = KEPT_OCTETS / 100 + 100;
        (1..=200).for_each(|index| volume.appended(index, entry));
        assert_eq!(volume.excess(None), None, "the first mark lies behind the first entry");
        volume.appended(201, entry);
        let through = volume.excess(None).unwrap();
        assert!((99..=102).contains(&through), "{through}");
        assert_eq!(volume.excess(None), None);
        // A new leader takes entries back.
        volume.appended(150, entry);
        (151..=220).for_each(|index| volume.appended(index, entry));
        assert!(volume.excess(None).is_none_or(|through| through < 220));
    }

    #[test]
    fn what_follows_a_snapshot_under_way_stays_for_a_while() {
        let volume = Volume::default();
        let entry = KEPT_OCTETS / 100 + 100;
        (1..=500).for_each(|index| volume.appended(index, entry));
        assert!(volume.excess(Some(50)).unwrap() <= 50);
        (501..=900).for_each(|index| volume.appended(index, entry));
        assert_eq!(volume.excess(Some(50)), None);
        (901..=1_100).for_each(|index| volume.appended(index, entry));
        let through = volume.excess(Some(50)).unwrap();
        assert!((99..=102).contains(&through), "nobody takes so long: {through}");
        assert!(volume.excess(None).unwrap() >= 999, "it was sent");
    }
}
