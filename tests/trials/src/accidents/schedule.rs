//! Seeded schedule of accidents. Every round shuffles the full list, so each kind occurs in each round.

use super::switch::Impairment;
use super::wires::CutDirection;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use std::time::Duration;

/// The node that an accident hits. It is resolved when the accident begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Victim {
    Leader,
    /// The n-th running node that is not the leader.
    Other(usize),
    /// The n-th node, whatever its role.
    Node(usize),
}

/// A fault that can be injected and repaired.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Accident {
    /// SIGKILL, then a restart.
    Killed,
    /// SIGKILL for all nodes at once.
    AllKilled,
    /// SIGSTOP, then SIGCONT, like a suspended machine.
    Frozen,
    /// No frames pass between the victim and the other nodes. The Web Admin and the devices stay reachable.
    CutFromNodes(CutDirection),
    /// No frames pass between the victim and any other host.
    CutFromAll(CutDirection),
    /// The victim's cable is pulled out.
    Unplugged,
    /// Loss and delay on every cable.
    LossAndDelay(Impairment),
    /// The victim's wall clock is off by this many seconds. Its monotonic clock is unaffected.
    Clock(i64),
    /// The victim's disk is filled until this many MB are free.
    DiskFull(u64),
    /// SIGKILL for the Web Admin.
    AdminKilled,
    /// No frames pass to or from the Web Admin.
    AdminCut,
}

impl Accident {
    /// Its name in the report's counts. Each kind must occur in a run.
    #[must_use]
    pub fn kind(self) -> &'static str {
        match self {
            Accident::Killed => "killed",
            Accident::AllKilled => "all killed",
            Accident::Frozen => "frozen",
            Accident::CutFromNodes(CutDirection::Both) => "cut from the nodes",
            Accident::CutFromNodes(_) => "cut from the nodes, one way",
            Accident::CutFromAll(CutDirection::Both) => "cut from all",
            Accident::CutFromAll(_) => "cut from all, one way",
            Accident::Unplugged => "unplugged",
            Accident::LossAndDelay(_) => "loss and delay",
            Accident::Clock(_) => "clock jumped",
            Accident::DiskFull(_) => "disk full",
            Accident::AdminKilled => "Web Admin killed",
            Accident::AdminCut => "Web Admin cut off",
        }
    }
}

/// One accident of a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PlannedAccident {
    /// The start time, since the start of the round.
    pub at: Duration,
    pub duration: Duration,
    pub victim: Victim,
    pub accident: Accident,
}

/// One accident in this many begins before the previous one has ended.
const OVERLAP_ONE_IN: u32 = 4;

/// The accidents of one round for a cluster of `nodes`, ordered by start time.
#[must_use]
pub fn plan_round(seed: u64, round: u64, nodes: usize) -> Vec<PlannedAccident> {
    let mut rng = StdRng::seed_from_u64(seed.wrapping_mul(1_000_003).wrapping_add(round));
    let mut accidents = all_accidents(&mut rng, nodes);
    accidents.shuffle(&mut rng);

    let mut planned = Vec::new();
    let mut last_end = Duration::ZERO;
    for (accident, victim) in accidents {
        let duration = Duration::from_millis(rng.random_range(match accident {
            Accident::Killed | Accident::AllKilled | Accident::AdminKilled => 500..3_000,
            // Long enough for other nodes to take over the victim's work.
            Accident::DiskFull(_) | Accident::Clock(_) => 4_000..6_000,
            _ => 2_000..4_500,
        }));
        let pause = Duration::from_millis(rng.random_range(300..1_500));
        let overlaps = rng.random_range(0..OVERLAP_ONE_IN) == 0;

        let at = if overlaps { last_end.saturating_sub(duration / 2) } else { last_end + pause };
        planned.push(PlannedAccident { at, duration, victim, accident });
        last_end = last_end.max(at + duration);
    }

    planned.sort_by_key(|planned| planned.at);
    planned
}

fn all_accidents(rng: &mut StdRng, nodes: usize) -> Vec<(Accident, Victim)> {
    let other = Victim::Other(rng.random_range(0..nodes.saturating_sub(1).max(1)));
    let any = Victim::Node(rng.random_range(0..nodes));
    let one_way = |rng: &mut StdRng| {
        if rng.random_range(0..2) == 0 { CutDirection::In } else { CutDirection::Out }
    };
    let jump = rng.random_range(90..7_200) * if rng.random_range(0..2) == 0 { 1 } else { -1 };
    let impairment = Impairment {
        cut: false,
        loss: rng.random_range(20..100),
        delay: Duration::from_millis(rng.random_range(5..60)),
        jitter: Duration::from_millis(rng.random_range(1..40)),
        max_packet_bytes: None,
    };
    let leader_or_any = |rng: &mut StdRng| if rng.random_range(0..2) == 0 { Victim::Leader } else { any };

    vec![
        (Accident::Killed, Victim::Leader),
        (Accident::Killed, other),
        (Accident::AllKilled, any),
        (Accident::Frozen, Victim::Leader),
        (Accident::Frozen, other),
        (Accident::CutFromNodes(CutDirection::Both), Victim::Leader),
        (Accident::CutFromNodes(one_way(rng)), leader_or_any(rng)),
        (Accident::CutFromAll(CutDirection::Both), leader_or_any(rng)),
        (Accident::CutFromAll(one_way(rng)), Victim::Leader),
        (Accident::Unplugged, leader_or_any(rng)),
        (Accident::LossAndDelay(impairment), any),
        (Accident::Clock(jump), leader_or_any(rng)),
        // The last node has the small disk.
        (Accident::DiskFull(20), Victim::Node(nodes.saturating_sub(1))),
        (Accident::AdminKilled, any),
        (Accident::AdminCut, any),
    ]
}

/// The kinds that every round plans. Clock and disk accidents run only where the host supports them.
#[must_use]
pub fn kinds() -> Vec<&'static str> {
    let mut rng = StdRng::seed_from_u64(1);
    all_accidents(&mut rng, 3).into_iter().map(|(accident, _)| accident.kind()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    #[ignore = "full tier"]
    fn fault_schedule_is_reproducible_has_every_fault_kind_and_ends_in_two_minutes() {
        for seed in 0..50 {
            let round = plan_round(seed, 1, 3);
            assert_eq!(round, plan_round(seed, 1, 3));
            assert_ne!(round, plan_round(seed, 2, 3));

            let planned_kinds: BTreeSet<_> = round.iter().map(|planned| planned.accident.kind()).collect();
            assert_eq!(planned_kinds, kinds().into_iter().collect());

            let end = round.iter().map(|planned| planned.at + planned.duration).max();
            assert!(end.is_some_and(|end| end < Duration::from_secs(120)), "{end:?}");
        }
    }
}
