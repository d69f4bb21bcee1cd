//! Faults that let heartbeats pass, and the check of the fail-over rule while one lasts.
//!
//! The rule: if a majority can talk, some node can read a printer, and some voter can reach the Web Admin, then that
//! printer's readings arrive. Otherwise the leader reports what is overdue.

use std::sync::atomic::Ordering;

use quire_coordinator::health::MAX_HANDOVER_PAUSE_MS;
use rand::RngExt as _;
use rand::rngs::SmallRng;

use crate::checks::readers::readable_printers;
use crate::net::ADMIN_MACHINE;
use crate::runtime::{sleep_ms, wall_clock_ms};
use crate::scenario::{eventually, leader};
use crate::world::SimWorld;

/// Only readings made this long after the fault began count.
const REACTION_MS: u64 = 20_000;
/// The time allowed for a handover of units, the reads at the lowest rate, and the upload.
const DELIVERY_MS: u64 = 60_000;
/// How long the link flaps. With pauses of 30 and 60 s between them, three handovers fit into this time.
const FLAPPING_MS: u64 = 120_000;
const MAX_HANDOVERS_WHILE_FLAPPING: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartialFault {
    /// The leader's links lose all but the smallest messages.
    LargeLostAtLeader,
    /// The same at a follower.
    LargeLostAtFollower,
    /// Only the leader cannot reach the Web Admin.
    LeaderWithoutWebAdmin,
    /// The leader can call, but not be called.
    LeaderPortClosed,
    /// One node is cut from the leader alone.
    CutFromLeader,
    /// One node cannot apply the settings.
    UnusableSettings,
}

impl PartialFault {
    pub const ALL: [PartialFault; 6] = [
        Self::LargeLostAtLeader,
        Self::LargeLostAtFollower,
        Self::LeaderWithoutWebAdmin,
        Self::LeaderPortClosed,
        Self::CutFromLeader,
        Self::UnusableSettings,
    ];

    /// The event that is counted when the rule has held under this fault.
    #[must_use]
    pub fn event(self) -> &'static str {
        match self {
            Self::LargeLostAtLeader => "rule checked: large messages lost at the leader",
            Self::LargeLostAtFollower => "rule checked: large messages lost at a follower",
            Self::LeaderWithoutWebAdmin => "rule checked: leader without the Web Admin",
            Self::LeaderPortClosed => "rule checked: leader's port closed",
            Self::CutFromLeader => "rule checked: node cut from the leader",
            Self::UnusableSettings => "rule checked: unusable settings",
        }
    }
}

/// A fault, and the machines that it affects. Its `Debug` output is part of the log.
#[derive(Clone, Copy, Debug)]
pub struct InjectedFault {
    kind: PartialFault,
    leader: usize,
    other: usize,
    max_bytes: usize,
}

impl InjectedFault {
    /// A fault at the leader or at the other machine, depending on its kind.
    pub fn new(kind: PartialFault, leader: usize, other: usize, rng: &mut SmallRng) -> InjectedFault {
        InjectedFault { kind, leader, other, max_bytes: rng.random_range(50..300) }
    }

    /// Begins or ends the fault.
    pub fn set(self, world: &SimWorld, is_on: bool) {
        let cut = |to| {
            world.net.cut(self.leader, to, is_on);
            world.net.cut(to, self.leader, is_on);
        };

        world.mark_disturbed();
        match self.kind {
            PartialFault::LargeLostAtLeader => {
                world.net.limit_size(self.leader, is_on.then_some(self.max_bytes))
            }
            PartialFault::LargeLostAtFollower => {
                world.net.limit_size(self.other, is_on.then_some(self.max_bytes))
            }
            PartialFault::LeaderWithoutWebAdmin => cut(ADMIN_MACHINE),
            PartialFault::LeaderPortClosed => world.net.close_port(self.leader, is_on),
            PartialFault::CutFromLeader if self.leader == self.other => {}
            PartialFault::CutFromLeader => cut(self.other),
            PartialFault::UnusableSettings => {
                for node in world.nodes().iter().filter(|node| node.setup.machine == self.other) {
                    node.has_unusable_settings.store(is_on, Ordering::Relaxed);
                    // Makes the collector try them again.
                    node.feed.publish(Vec::new());
                }
            }
        }
    }

    /// The machine that cannot deliver readings in any way.
    fn disabled_machine(self) -> Option<usize> {
        match self.kind {
            PartialFault::LargeLostAtLeader => Some(self.leader),
            PartialFault::LargeLostAtFollower | PartialFault::UnusableSettings => Some(self.other),
            _ => None,
        }
    }
}

/// Checks the rule on a healthy cluster, under the fault that the seed selects.
pub async fn check_rule(world: &SimWorld, rng: &mut SmallRng) {
    let Some(first) = leader(world).filter(|node| node.raft_status().voters.len() >= 3) else { return };
    let Some(&kind) = PartialFault::ALL.get(world.params.seed as usize % (PartialFault::ALL.len() + 1))
    else {
        return check_damping(world, rng).await;
    };

    let others: Vec<usize> =
        world.in_use().into_iter().filter(|machine| *machine != first.setup.machine).collect();
    let other = others[rng.random_range(0..others.len())];
    let fault = InjectedFault::new(kind, first.setup.machine, other, rng);

    // Printers that only the disabled node can read may stay unread, provided that the leader reports overdue work.
    let disabled = fault.disabled_machine().and_then(|machine| world.setup_of(machine)).map(|setup| setup.me);
    let printers = readable_printers(world, &first.settings().1);
    let since_ms = wall_clock_ms() + REACTION_MS;
    let missing = || {
        let is_reported = leader(world).is_some_and(|node| node.meta().overdue.is_some());
        let required = printers
            .iter()
            .filter(|(_, readers)| !is_reported || readers.keys().any(|node| Some(*node) != disabled));
        required.map(|(ip, _)| *ip).find(|ip| world.admin.reader_since(*ip, since_ms).is_none())
    };

    // An earlier leadership handover may have started a pause, during which no other happens.
    let pause_ms = if kind == PartialFault::LeaderWithoutWebAdmin { MAX_HANDOVER_PAUSE_MS } else { 0 };
    let limit_ms = REACTION_MS + 2 * first.settings().1.metering.every_ms + DELIVERY_MS + pause_ms;

    world.checks.log(|| format!("{fault:?} until readings arrive"));
    fault.set(world, true);
    eventually(limit_ms, || missing().is_none().then_some(())).await;
    match missing() {
        Some(ip) => world.checks.report_violation(format!("no reading of {ip} arrives under {fault:?}")),
        None => world.checks.count(kind.event()),
    }
    fault.set(world, false);
}

/// Cuts each new leader from the Web Admin, and checks that leadership does not change too often.
async fn check_damping(world: &SimWorld, rng: &mut SmallRng) {
    let mut faults: Vec<InjectedFault> = Vec::new();
    let end_last_fault =
        |faults: &[InjectedFault]| faults.last().into_iter().for_each(|fault| fault.set(world, false));

    for _ in 0..FLAPPING_MS / 1_000 {
        if let Some(machine) = leader(world).map(|node| node.setup.machine)
            && faults.last().is_none_or(|fault| fault.leader != machine)
        {
            end_last_fault(&faults);
            let fault = InjectedFault::new(PartialFault::LeaderWithoutWebAdmin, machine, machine, rng);
            fault.set(world, true);
            faults.push(fault);
        }
        sleep_ms(1_000).await;
    }

    end_last_fault(&faults);
    world.checks.count("damping checked");
    if faults.len() > MAX_HANDOVERS_WHILE_FLAPPING + 1 {
        world
            .checks
            .report_violation(format!("{} leaders in {FLAPPING_MS} ms of a flapping link", faults.len()));
    }
}
