//! Safety and liveness invariants of the simulation, checked throughout a run.
//!
//! [`Checks`] keeps a ledger of everything that every process does, which no process of a real cluster could
//! see. It only observes and decides nothing for them. Each invariant is one function, and the first
//! violation ends the run.
//!
//! The submodule `fence` checks that sweeps under an old epoch have no effect. `heartbeat` checks that Raft's
//! timing follows the speed of the disks.

pub mod fence;
pub mod heartbeat;
pub mod slow_storage;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use openraft::EntryPayload;
use prost::Message as _;
use quire_node::sim::Handover;
use quire_proto::id::{NodeId, reading_id};
use quire_proto::store::command::Kind;
use quire_proto::store::observation::What;
use quire_proto::store::outcome::Result as Said;
use quire_proto::store::{Command, Grant, Observation, Plan, Record};

use super::node::raft::{SimEntry, SimOutcome, digest, entry_digest};
use super::runtime::{elapsed, lock};

/// The cluster's name to machines, in every run.
pub const CLUSTER_ID: &[u8; 16] = b"simulated-quire!";

/// Everything that was seen; clones share it.
#[derive(Clone, Default)]
pub struct Checks(Arc<Mutex<Ledger>>);

#[derive(Default)]
struct Ledger {
    violations: Vec<String>,
    counts: BTreeMap<&'static str, u64>,
    trace: std::collections::hash_map::DefaultHasher,
    lines: Option<Vec<String>>,
    /// Committed entries by index.
    entries: BTreeMap<u64, u64>,
    /// What they command.
    commands: BTreeMap<u64, Bytes>,
    /// The state that each index comes to.
    states: BTreeMap<u64, u64>,
    /// Committed grants by unit and epoch.
    grants: BTreeMap<(String, u64), GrantRecord>,
    /// Sweeps that run, by a number of their own.
    sweeps: BTreeMap<u64, RunningSweep>,
    recorded: BTreeMap<u64, u64>,
    /// Committed observations by node and number.
    observations: BTreeMap<(u64, u64), u64>,
    /// Committed readings by id, and how the Web Admin numbers them once it has them.
    readings: BTreeMap<String, Option<u64>>,
    /// Committed claims: whose each epoch is.
    claims: BTreeMap<u64, u64>,
    /// SNMPv3 users tried: by address, the sweep's start, settings and user.
    trials: BTreeMap<(String, u64, u64, u32), u64>,
    zones: BTreeMap<String, ZoneRate>,
}

/// How the nodes of a zone share its packet rate.
#[derive(Default)]
struct ZoneRate {
    /// The part of each node, and when it said so.
    parts: BTreeMap<u64, (Duration, f64)>,
    /// Since when they are more than the whole.
    over: Option<Duration>,
    now: SecondCounts,
}

/// What the nodes of a zone sent in the present second.
#[derive(Default)]
struct SecondCounts {
    number: u64,
    senders: BTreeSet<u64>,
    packets: u32,
    /// The highest rate that one of them knew, and what all parts came to at the most.
    rate: u32,
    parts: f64,
}

impl ZoneRate {
    /// Records a node's share of the rate; returns the sum of all shares.
    fn report_share(&mut self, node: u64, part: f64) -> f64 {
        let now = elapsed();
        self.parts.insert(node, (now, part));
        // Who says nothing has ended or stands still, and sends nothing.
        self.parts.retain(|_, (at, _)| now.saturating_sub(*at) < SHARE_TTL);
        let sum: f64 = self.parts.values().map(|(_, part)| part).sum();
        self.over = (sum > 1.0 + 1e-9).then(|| self.over.unwrap_or(now));
        sum
    }
}

#[derive(Clone, Copy)]
struct GrantRecord {
    node: u64,
    hand_over: bool,
    at: Duration,
}

struct RunningSweep {
    unit: String,
    epoch: u64,
    node: u64,
    since: Duration,
}

/// Marks a sweep as running until it is dropped.
pub struct SweepGuard(Checks, u64);

impl Drop for SweepGuard {
    fn drop(&mut self) {
        lock(&self.0.0).sweeps.remove(&self.1);
    }
}

impl Checks {
    /// Checks that also keep a readable log of the run.
    #[must_use]
    pub fn with_log() -> Checks {
        let checks = Checks::default();
        lock(&checks.0).lines = Some(Vec::new());
        checks
    }

    /// Notes that something that must hold does not.
    pub fn violated(&self, what: String) {
        let mut ledger = lock(&self.0);
        let line = format!("{:.3} s: {what}", elapsed().as_secs_f64());
        ledger.violations.push(line);
    }

    /// The first violation.
    #[must_use]
    pub fn violation(&self) -> Option<String> {
        lock(&self.0).violations.first().cloned()
    }

    /// Counts something that happened.
    pub fn count(&self, what: &'static str) {
        self.count_many(what, 1);
    }

    /// Counts several at once.
    pub fn count_many(&self, what: &'static str, many: u64) {
        *lock(&self.0).counts.entry(what).or_default() += many;
    }

    /// All counts.
    #[must_use]
    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        lock(&self.0).counts.clone()
    }

    /// Adds to the trace, by which two runs are told apart.
    pub fn trace(&self, of: &impl Hash) {
        let mut ledger = lock(&self.0);
        elapsed().hash(&mut ledger.trace);
        of.hash(&mut ledger.trace);
    }

    /// Appends a line to the readable log, if one is kept.
    pub fn log(&self, line: impl FnOnce() -> String) {
        let mut ledger = lock(&self.0);
        if let Some(lines) = &mut ledger.lines {
            lines.push(format!("{:9.3} {}", elapsed().as_secs_f64(), line()));
        }
    }

    /// The lines so far.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        lock(&self.0).lines.clone().unwrap_or_default()
    }

    /// The trace's hash.
    #[must_use]
    pub fn trace_hash(&self) -> u64 {
        lock(&self.0).trace.finish()
    }

    /// The highest index that any node has applied.
    #[must_use]
    pub fn highest_applied(&self) -> u64 {
        lock(&self.0).entries.keys().next_back().copied().unwrap_or(0)
    }

    fn require(&self, holds: bool, what: impl FnOnce() -> String) {
        if !holds {
            self.violated(what());
        }
    }
}

impl Checks {
    /// A node applied entries, which brought its tables to `state`.
    pub fn applied(&self, node: u64, entries: &[SimEntry], answers: &[SimOutcome], state: u64) {
        let frontier = self.highest_applied();
        for (entry, answer) in entries.iter().zip(answers) {
            self.committed_entries_never_change(node, entry);
            let index = entry.log_id.index;
            if index > frontier
                && let EntryPayload::Normal(proposal) = &entry.payload
            {
                lock(&self.0).commands.insert(index, proposal.0.clone());
                self.on_committed(index, &proposal.0, answer);
            }
        }
        if let Some(last) = entries.last() {
            self.trace(&(node, last.log_id.index, state));
            self.identical_state_at_identical_index(node, last.log_id.index, state);
        }
        self.count_many("entries applied", entries.len() as u64);
    }

    /// A node took a snapshot in.
    pub fn installed(&self, node: u64, index: u64, state: u64) {
        self.count("snapshots installed");
        self.trace(&(node, index, state, "snapshot"));
        self.log(|| format!("node {node} installs a snapshot of {index}"));
        self.identical_state_at_identical_index(node, index, state);
    }

    /// Whatever was applied at an index by one node is applied there by all, for ever.
    fn committed_entries_never_change(&self, node: u64, entry: &SimEntry) {
        let (index, said) = (entry.log_id.index, entry_digest(entry));
        let before = *lock(&self.0).entries.entry(index).or_insert(said);
        self.require(before == said, || {
            format!("node {node} applies another entry at {index} than was applied there")
        });
    }

    /// Tables are a function of the log alone: who has applied the same entries has the same rows, however the entries
    /// were cut into batches, and whether they came as entries or as a snapshot, before or after a crash.
    fn identical_state_at_identical_index(&self, node: u64, index: u64, state: u64) {
        let before = *lock(&self.0).states.entry(index).or_insert(state);
        self.count("states compared");
        self.require(before == state, || format!("node {node} has other tables at {index} than others had"));
    }

    /// Handles the first application of a command on any node, which proves that it is committed.
    fn on_committed(&self, index: u64, command: &Bytes, answer: &SimOutcome) {
        let Ok(command) = Command::decode(command.clone()) else { return };
        let refused = matches!(answer.0.result, Some(Said::Rejected(_)));
        self.count(if refused { "commands refused" } else { "commands done" });
        match command.kind {
            Some(Kind::Plan(plan)) if !refused => self.planned(index, &plan),
            Some(Kind::Record(record)) => self.recorded(&record),
            Some(Kind::Claim(claim)) => {
                if let Some(Said::Epoch(epoch)) = answer.0.result {
                    self.claimed(epoch, claim.node);
                }
            }
            Some(Kind::PutSettings(_)) => self.count("settings"),
            Some(Kind::Upgrade(_)) if !refused => self.count("cluster versions raised"),
            _ => {}
        }
    }

    /// The epochs of claims never fall, and each is one node's.
    fn claimed(&self, epoch: u64, node: u64) {
        let before = lock(&self.0).claims.last_key_value().map(|(epoch, node)| (*epoch, *node));
        if before != Some((epoch, node)) {
            self.count("claims");
            self.require(before.is_none_or(|(last, _)| last < epoch), || {
                format!("node {node} claims {epoch} after {before:?}")
            });
            lock(&self.0).claims.insert(epoch, node);
        }
    }

    fn planned(&self, index: u64, plan: &Plan) {
        self.count("plans");
        for grant in &plan.grants {
            self.count("grants");
            self.log(|| format!("{index}: unit {} goes to node {}", grant.unit, grant.node));
            self.one_owner_of_a_grant(grant, index);
        }
    }

    /// A unit has one owner under one epoch: no plan gives it to two nodes.
    fn one_owner_of_a_grant(&self, grant: &Grant, epoch: u64) {
        let (unit, node) = (&grant.unit, grant.node);
        let granted = GrantRecord { node, hand_over: grant.hand_over, at: elapsed() };
        let before = lock(&self.0).grants.entry((unit.clone(), epoch)).or_insert(granted).node;
        self.require(before == node, || {
            format!("unit {unit} has two owners under {epoch}: {before} and {node}")
        });
    }

    /// Records that a node starts to sweep a unit.
    #[must_use]
    pub fn begin_sweep(&self, unit: &str, epoch: u64, node: u64) -> SweepGuard {
        self.one_at_work_in_a_planned_move(unit, epoch, node);
        let mut ledger = lock(&self.0);
        let number = ledger.sweeps.keys().next_back().map_or(0, |last| last + 1);
        ledger.sweeps.insert(number, RunningSweep { unit: unit.to_owned(), epoch, node, since: elapsed() });
        drop(ledger);
        SweepGuard(self.clone(), number)
    }

    /// Who gets a unit from a node that lives begins once that one's sweep has ended, or was waited for long enough. What
    /// the former owner began after the grant does not count: it had yet to hear of the move.
    fn one_at_work_in_a_planned_move(&self, unit: &str, epoch: u64, node: u64) {
        let ledger = lock(&self.0);
        let key = |epoch| (unit.to_owned(), epoch);
        let Some(granted) = ledger.grants.get(&key(epoch)).copied() else { return };
        if !granted.hand_over || elapsed() >= granted.at + Handover::TIMEOUT {
            return;
        }
        let former = ledger.grants.range(key(0)..key(epoch)).next_back().map(|((_, former), _)| *former);
        let old = |swept: &&RunningSweep| Some(swept.epoch) == former && swept.since < granted.at;
        let mut others = ledger.sweeps.values().filter(|swept| swept.unit == unit && swept.node != node);
        let other = others.find(old).map(|swept| swept.node);
        drop(ledger);
        self.count("units swept right after a planned move");
        self.require(other.is_none(), || {
            format!("node {node} sweeps unit {unit} under {epoch}, and node {other:?} has not let go of it")
        });
    }

    fn recorded(&self, record: &Record) {
        for stored in &record.observations {
            let Ok(observation) = Observation::decode(stored.clone()) else { continue };
            let mut ledger = lock(&self.0);
            let through = ledger.recorded.entry(record.node).or_default();
            if observation.seq <= *through {
                continue;
            }
            *through = observation.seq;
            ledger.observations.insert((record.node, observation.seq), digest(stored));
            if let Some(lines) = &mut ledger.lines {
                lines.push(format!(
                    "{:9.3} node {} has recorded {}",
                    elapsed().as_secs_f64(),
                    record.node,
                    observation.seq
                ));
            }
            if matches!(observation.what, Some(What::Reading(_))) && !observation.facts_only {
                let id = reading_id(CLUSTER_ID, NodeId(record.node), observation.seq, observation.at_ms);
                ledger.readings.insert(id, None);
                *ledger.counts.entry("readings committed").or_default() += 1;
            }
        }
    }

    /// What a node forgets of its spool is committed, and as it was spooled: a number is never used for two
    /// observations of which one would be taken for the other's repetition.
    pub fn forgotten_is_committed(&self, node: u64, seq: u64, stored: &Bytes) {
        self.log(|| format!("node {node} forgets {seq}"));
        let committed = lock(&self.0).observations.get(&(node, seq)).copied();
        self.require(committed == Some(digest(stored)), || match committed {
            None => format!("node {node} forgets observation {seq}, which is not committed"),
            Some(_) => format!(
                "node {node} forgets observation {seq}, but another one was committed under that number"
            ),
        });
    }

    /// An answer that a proposer was given stands: the entry that it names holds the proposer's command.
    pub fn acknowledged(&self, index: u64, command: &[u8]) {
        self.count("proposals acknowledged");
        let fine = lock(&self.0).commands.get(&index).is_some_and(|kept| kept.starts_with(command));
        self.require(fine, || {
            format!("a command was acknowledged as entry {index}, which holds another, or none")
        });
        self.trace(&(index, command.len()));
    }
}

impl Checks {
    /// One writer upstream: whoever comes to the Web Admin names a claim that is committed, and its own. That accepts none below
    /// the highest, so all that it accepts at a time is one node's.
    pub fn writer_has_the_claim(&self, epoch: u64, node: u64) {
        let holder = lock(&self.0).claims.get(&epoch).copied();
        self.require(holder == Some(node), || {
            format!("node {node} comes with claim {epoch}, which is {holder:?}'s")
        });
    }

    /// A slow follower survives the purging of the log: while that waits for it, the same leader need not send it a snapshot `again`.
    pub fn one_snapshot_is_enough(&self, node: u64, again: bool) {
        self.log(|| format!("node {node} is sent a snapshot"));
        self.require(!again, || {
            format!("node {node} needs another snapshot, though the log was to wait for it")
        });
    }

    /// What arrives upstream is committed here and arrives once.
    pub fn stored_once_upstream(&self, id: &str, seq: u64) {
        let known = lock(&self.0).readings.get_mut(id).map(|number| number.replace(seq));
        self.count("readings upstream");
        match known {
            None => self.violated(format!("the Web Admin has reading {id}, which is not committed")),
            Some(Some(before)) => {
                self.violated(format!("the Web Admin has reading {id} twice: as {before} and as {seq}"));
            }
            Some(None) => {}
        }
    }

    /// Every committed reading is upstream. At the end of a run, when the outbox is empty.
    pub fn none_lost_on_the_way(&self) {
        let lost: Vec<String> = lock(&self.0)
            .readings
            .iter()
            .filter(|(_, seq)| seq.is_none())
            .map(|(id, _)| id.clone())
            .collect();
        self.require(lost.is_empty(), || {
            format!("{} committed readings are not upstream, the first is {}", lost.len(), lost[0])
        });
    }

    /// A user is tried at a device at most once in a sweep, whoever owns the unit: devices lock users.
    pub fn one_trial_a_sweep(&self, address: &str, sweep: (u64, u64), user: u32, node: u64) {
        self.count("trials");
        self.log(|| format!("node {node} tries user {user} at {address} in the sweep {sweep:?}"));
        let trial = (address.to_owned(), sweep.0, sweep.1, user);
        let before = lock(&self.0).trials.insert(trial, node);
        self.require(before.is_none(), || {
            format!(
                "node {node} tries user {user} at {address} again in the sweep of {}: node {before:?} did",
                sweep.0
            )
        });
    }

    /// No packet goes to an address that has been excluded by the sender's own tables for a second.
    pub fn no_packet_to_the_excluded(&self, node: u64, address: &str, excluded: bool) {
        self.require(!excluded, || format!("node {node} sends to {address}, which is excluded"));
    }

    /// The nodes of a zone together send no more in a second than its rate, a burst for each of them aside. Where their parts
    /// are more than the whole, which [`Checks::one_rate_a_zone`] bears for a few seconds, it is as much more.
    pub fn budget_kept(&self, name: &str, (node, part): (u64, f64), packets: u32, rate: u32) {
        let number = elapsed().as_secs();
        let mut ledger = lock(&self.0);
        *ledger.counts.entry("packets").or_default() += u64::from(packets);
        let zone = ledger.zones.entry(name.to_owned()).or_default();
        let parts = zone.report_share(node, part);
        if zone.now.number != number {
            zone.now = SecondCounts { number, ..SecondCounts::default() };
        }
        let now = &mut zone.now;
        now.senders.insert(node);
        now.packets += packets;
        (now.rate, now.parts) = (now.rate.max(rate), now.parts.max(parts));
        let most = f64::from(now.rate) * now.parts.max(1.0) + BURST * now.senders.len() as f64;
        let sent = now.packets;
        drop(ledger);
        self.require(f64::from(sent) <= most, || {
            format!("the nodes of zone {name} send {sent} packets in a second, and {most:.0} are the most")
        });
    }

    /// The parts that nodes have of their zone's rate are no more than the whole, whoever is cut off from whom. For a few
    /// seconds they may be: a machine that stood still has to find out that others have its part.
    pub fn one_rate_a_zone(&self, name: &str, node: u64, part: f64) {
        let mut ledger = lock(&self.0);
        let zone = ledger.zones.entry(name.to_owned()).or_default();
        let sum = zone.report_share(node, part);
        let over = zone.over.map_or(Duration::ZERO, |since| elapsed().saturating_sub(since));
        drop(ledger);
        self.require(over < MAX_OVERSHARE_TIME, || {
            format!("the nodes of zone {name} share {sum:.2} times its rate for {} s", over.as_secs())
        });
    }

    /// A lost voter has given way to a living member by the time that somebody removes it, if enough of them could vote.
    pub fn lost_voter_replaced(&self, node: u64, votes: bool) {
        self.count("lost voters replaced");
        self.require(!votes, || format!("node {node} is lost for long and votes, though another could"));
    }

    /// Within a bound of quorum every unit has a living owner, and a leader holds the claim. `bound` says how long the
    /// cluster had been whole.
    pub fn owned_within_a_bound(&self, problem: Option<String>, bound: Duration) {
        self.count("ownership checked");
        if let Some(problem) = problem {
            self.violated(format!("after {} s of quorum: {problem}", bound.as_secs()));
        }
    }
}

/// What a node may send in a second beyond its part: the three packets of a read go out together and are paid for by the
/// pause behind them, and that of the read before may have ended early because the part has grown.
const BURST: f64 = 6.0;
/// How long a reported share counts. A process reports its share twice a second.
const SHARE_TTL: Duration = Duration::from_secs(1);
/// How long the shares may add up to more than the zone's rate. A node gives up a reassigned share within
/// five seconds, and that may happen to two nodes in a row.
const MAX_OVERSHARE_TIME: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::super::runtime::{block_on, sleep_ms};
    use super::*;

    /// A unit moves from node 1, which sweeps it, to node 2; what is said against that.
    fn moved(lets_go: bool) -> Option<String> {
        let checks = Checks::default();
        let seen = checks.clone();
        block_on(1, async move {
            let grant = |node, hand_over| Grant { unit: "u".into(), node, hand_over, ..Grant::default() };
            seen.one_owner_of_a_grant(&grant(1, false), 5);
            let former = seen.begin_sweep("u", 5, 1);
            sleep_ms(100).await;
            seen.one_owner_of_a_grant(&grant(2, true), 9);
            sleep_ms(100).await;
            let _former = Some(former).filter(|_| !lets_go);
            drop(seen.begin_sweep("u", 9, 2));
        });
        checks.violation()
    }

    #[test]
    fn a_new_owner_that_does_not_wait_for_the_former_is_seen() {
        assert_eq!(moved(true), None);
        assert!(moved(false).is_some_and(|what| what.contains("has not let go of it")));
    }

    /// Two nodes have these parts of a zone for so long; what is said against that.
    fn shared(parts: [f64; 2], seconds: u64) -> Option<String> {
        let checks = Checks::default();
        let seen = checks.clone();
        block_on(1, async move {
            for _ in 0..2 * seconds {
                seen.one_rate_a_zone("hq", 1, parts[0]);
                seen.one_rate_a_zone("hq", 2, parts[1]);
                sleep_ms(500).await;
            }
        });
        checks.violation()
    }

    #[test]
    fn a_zone_that_gets_more_than_its_rate_is_seen() {
        assert_eq!(shared([0.9, 0.1], 60), None);
        assert_eq!(shared([0.9, 0.5], 8), None, "one of them may have stood still");
        assert!(shared([0.9, 0.5], 20).is_some_and(|what| what.contains("1.40 times its rate")));
    }

    /// Two nodes of a zone of 100 packets a second have these parts and send so many each; what is said against that.
    fn sent(parts: [f64; 2], packets: u32) -> Option<String> {
        let checks = Checks::default();
        let seen = checks.clone();
        block_on(1, async move {
            for _ in 0..3 {
                for _ in 0..packets {
                    seen.budget_kept("hq", (1, parts[0]), 1, 100);
                    seen.budget_kept("hq", (2, parts[1]), 1, 100);
                }
                sleep_ms(1_000).await;
            }
        });
        checks.violation()
    }

    #[test]
    fn two_nodes_that_together_send_more_than_their_zone_may_are_seen() {
        assert_eq!(sent([0.5, 0.5], 50), None);
        assert!(sent([0.5, 0.5], 80).is_some_and(|what| what.contains("and 112 are the most")));
        assert_eq!(sent([0.9, 0.9], 80), None, "one of them may have stood still");
    }
}
