//! Safety and liveness invariants of the simulation, checked throughout a run.
//!
//! [`Checks`] keeps a ledger of everything that every process does, which no process of a real cluster could see. It
//! only observes, and never influences a process. Each invariant is one `check_` function, and the first violation
//! ends the run.
//!
//! The submodule `fence` checks that sweeps under an old epoch have no effect, `answers` that no answer of a printer is
//! dropped, `meters` that no meter is lost without an alert, and `readers` that the nearest node reads each printer.
//! `heartbeat` and `slow_storage` are fixed scenarios, which check that Raft's timing follows the speed of the disks.

pub mod answers;
pub mod fence;
pub mod heartbeat;
pub mod meters;
pub mod readers;
pub mod slow_storage;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use openraft::EntryPayload;
use parking_lot::Mutex;
use prost::Message as _;
use quire_node::sim::Handover;
use quire_proto::id::{NodeId, UnitId, reading_id};
use quire_proto::store::command::Kind;
use quire_proto::store::observation::What;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{Command, Grant, Observation, Plan, Record, Trial};

use super::node::raft::{SimEntry, SimOutcome, digest, entry_digest};
use super::runtime::elapsed;

/// The cluster's id in every run.
pub const CLUSTER_ID: &[u8; 16] = b"simulated-quire!";

/// The packets that a node may send in a second beyond its share. The engine runs slightly ahead of the even pace, and
/// may do so again when its share changes.
const BURST: f64 = 6.0;
/// How long a reported share counts. A process reports its share twice a second.
const SHARE_TTL: Duration = Duration::from_secs(1);
/// How long the shares may add up to more than the zone's rate. A node gives up a reassigned share within
/// five seconds, and that may happen to two nodes in a row.
const MAX_OVERSHARE_TIME: Duration = Duration::from_secs(10);

/// The observer of a run. Clones share one ledger.
#[derive(Clone, Default)]
pub struct Checks(Arc<Mutex<Ledger>>);

#[derive(Default)]
struct Ledger {
    violations: Vec<String>,
    /// How often each event occurred.
    counts: BTreeMap<&'static str, u64>,
    trace: std::collections::hash_map::DefaultHasher,
    /// The readable log, if one is kept.
    lines: Option<Vec<String>>,
    /// The digest of each committed entry, by log index.
    entries: BTreeMap<u64, u64>,
    /// The encoded command of each committed entry that has one, by log index.
    commands: BTreeMap<u64, Bytes>,
    /// The digest of the tables after an entry, by log index.
    table_digests: BTreeMap<u64, u64>,
    /// Committed grants by unit and epoch.
    grants: BTreeMap<(String, u64), GrantRecord>,
    /// The sequence number of each node's last committed observation.
    recorded_through: BTreeMap<u64, u64>,
    /// The digest of each committed observation, by node and sequence number.
    observations: BTreeMap<(u64, u64), u64>,
    /// Committed readings by id, with their outbox number once the Web Admin has stored them.
    readings: BTreeMap<String, Option<u64>>,
    /// The node of each committed claim, by epoch.
    claims: BTreeMap<u64, u64>,
    /// The committed attempts with SNMPv3 users, and whether a printer has refused each.
    user_attempts: BTreeMap<UserAttempt, bool>,
    zones: BTreeMap<String, ZoneRate>,
    meters: meters::MeterLedger,
}

/// An attempt with one SNMPv3 user at one address in one sweep.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct UserAttempt {
    address: Ipv4Addr,
    sweep_started_at_ms: u64,
    settings_index: u64,
    user: u32,
}

/// How the nodes of a zone share its packet rate.
#[derive(Default)]
struct ZoneRate {
    /// The latest report of each node.
    shares: BTreeMap<u64, ShareReport>,
    /// Since when the shares add up to more than 1.
    overshared_since: Option<Duration>,
    second: SecondCounts,
}

struct ShareReport {
    at: Duration,
    /// The node's fraction of the zone's rate.
    share: f64,
}

/// What the nodes of a zone sent in the current second.
#[derive(Default)]
struct SecondCounts {
    /// Seconds since the start of the run.
    number: u64,
    senders: BTreeSet<u64>,
    packets: u32,
    /// The highest rate in the settings of any sender.
    max_rate: u32,
    max_share_sum: f64,
}

impl ZoneRate {
    /// Records a node's share of the rate, and returns the sum of all shares.
    fn report_share(&mut self, node: u64, share: f64) -> f64 {
        let now = elapsed();
        self.shares.insert(node, ShareReport { at: now, share });
        // A node that no longer reports is dead or paused, so it sends nothing.
        self.shares.retain(|_, report| now.saturating_sub(report.at) < SHARE_TTL);

        let sum: f64 = self.shares.values().map(|report| report.share).sum();
        // The engine's interval is rounded to nanoseconds.
        if sum > 1.0 + 1e-5 {
            self.overshared_since.get_or_insert(now);
        } else {
            self.overshared_since = None;
        }
        sum
    }
}

#[derive(Clone, Copy)]
struct GrantRecord {
    node: u64,
    hand_over: bool,
    at: Duration,
    /// The node has swept under this grant before the handover timed out.
    is_taken_over: bool,
}

/// The digest of an observation without its time, which the spool corrects when a late clock is set right.
fn content_digest(stored: &Bytes) -> u64 {
    let observation = Observation::decode(stored.clone()).unwrap_or_default();
    digest(&Observation { at_ms: 0, ..observation }.encode_to_vec())
}

impl Checks {
    /// Checks that also keep a readable log of the run.
    #[must_use]
    pub fn with_log() -> Checks {
        let checks = Checks::default();
        checks.0.lock().lines = Some(Vec::new());
        checks
    }

    /// Records that an invariant is violated.
    pub fn report_violation(&self, message: String) {
        let mut ledger = self.0.lock();
        let line = format!("{:.3} s: {message}", elapsed().as_secs_f64());
        ledger.violations.push(line);
    }

    /// The first violation, if any.
    #[must_use]
    pub fn violation(&self) -> Option<String> {
        self.0.lock().violations.first().cloned()
    }

    pub fn count(&self, event: &'static str) {
        self.count_many(event, 1);
    }

    pub fn count_many(&self, event: &'static str, times: u64) {
        *self.0.lock().counts.entry(event).or_default() += times;
    }

    #[must_use]
    pub fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.0.lock().counts.clone()
    }

    /// Adds a value and the current time to the trace hash, which distinguishes runs.
    pub fn trace(&self, value: &impl Hash) {
        let mut ledger = self.0.lock();
        elapsed().hash(&mut ledger.trace);
        value.hash(&mut ledger.trace);
    }

    /// Appends a line to the readable log, if one is kept.
    pub fn log(&self, line: impl FnOnce() -> String) {
        let mut ledger = self.0.lock();
        if let Some(lines) = &mut ledger.lines {
            lines.push(format!("{:9.3} {}", elapsed().as_secs_f64(), line()));
        }
    }

    /// The readable log so far.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        self.0.lock().lines.clone().unwrap_or_default()
    }

    #[must_use]
    pub fn trace_hash(&self) -> u64 {
        self.0.lock().trace.finish()
    }

    /// The highest index that any node has applied.
    #[must_use]
    pub fn highest_applied(&self) -> u64 {
        self.0.lock().entries.keys().next_back().copied().unwrap_or(0)
    }

    fn require(&self, holds: bool, message: impl FnOnce() -> String) {
        if !holds {
            self.report_violation(message());
        }
    }
}

impl Checks {
    /// Checks the entries that a node has applied, and the digest of its tables afterwards.
    pub fn on_applied(&self, node: u64, entries: &[SimEntry], outcomes: &[SimOutcome], table_digest: u64) {
        let highest_before = self.highest_applied();
        for (entry, outcome) in entries.iter().zip(outcomes) {
            self.check_entry_unchanged(node, entry);

            let index = entry.log_id.index;
            if index > highest_before
                && let EntryPayload::Normal(proposal) = &entry.payload
            {
                self.0.lock().commands.insert(index, proposal.0.clone());
                self.on_committed(index, &proposal.0, outcome);
            }
        }

        if let Some(last) = entries.last() {
            self.trace(&(node, last.log_id.index, table_digest));
            self.check_same_tables(node, last.log_id.index, table_digest);
        }
        self.count_many("entries applied", entries.len() as u64);
    }

    /// Checks the tables of a node that has installed a snapshot.
    pub fn on_snapshot_installed(&self, node: u64, index: u64, table_digest: u64) {
        self.count("snapshots installed");
        self.trace(&(node, index, table_digest, "snapshot"));
        self.log(|| format!("node {node} installs a snapshot of {index}"));
        self.check_same_tables(node, index, table_digest);
    }

    /// Committed entries never change: all nodes apply the same entry at an index.
    fn check_entry_unchanged(&self, node: u64, entry: &SimEntry) {
        let index = entry.log_id.index;
        let applied = entry_digest(entry);
        let before = *self.0.lock().entries.entry(index).or_insert(applied);

        self.require(before == applied, || {
            format!("node {node} applies another entry at {index} than was applied there")
        });
    }

    /// The tables depend on the log alone: nodes that have applied the same entries have the same rows. This holds
    /// however the entries were batched, whether they came as entries or as a snapshot, and across crashes.
    fn check_same_tables(&self, node: u64, index: u64, table_digest: u64) {
        let before = *self.0.lock().table_digests.entry(index).or_insert(table_digest);

        self.count("states compared");
        self.require(before == table_digest, || {
            format!("node {node} has other tables at {index} than others had")
        });
    }

    /// Handles the first application of a command on any node, which proves that it is committed.
    fn on_committed(&self, index: u64, command: &Bytes, outcome: &SimOutcome) {
        let Ok(command) = Command::decode(command.clone()) else { return };
        let refused = matches!(outcome.0.result, Some(Answer::Rejected(_)));
        self.count(if refused { "commands refused" } else { "commands done" });

        if !matches!(command.kind, Some(Kind::Record(_) | Kind::Claim(_))) {
            self.log(|| format!("{index}: {:?}: {:?}", command.kind, outcome.0.result));
        }

        match command.kind {
            Some(Kind::Plan(plan)) if !refused => self.on_plan(index, &plan),
            Some(Kind::Record(record)) => self.on_record(&record),
            Some(Kind::Claim(claim)) => {
                if let Some(Answer::Epoch(epoch)) = outcome.0.result {
                    self.check_claim(epoch, claim.node);
                }
            }
            Some(Kind::Trial(trial)) if !refused => self.on_trial(&trial),
            Some(Kind::Release(_)) if !refused => self.count("units let go of"),
            Some(Kind::PutSettings(_)) => self.count("settings"),
            Some(Kind::Upgrade(_)) if !refused => {
                self.count("cluster versions raised");
                self.0.lock().meters.restart_counts();
            }
            _ => {}
        }
    }

    /// The epochs of claims only rise, and each belongs to one node.
    fn check_claim(&self, epoch: u64, node: u64) {
        let before = self.0.lock().claims.last_key_value().map(|(epoch, node)| (*epoch, *node));
        if before == Some((epoch, node)) {
            return;
        }

        self.count("claims");
        self.require(before.is_none_or(|(last, _)| last < epoch), || {
            format!("node {node} claims {epoch} after {before:?}")
        });
        self.0.lock().claims.insert(epoch, node);
    }

    fn on_plan(&self, index: u64, plan: &Plan) {
        self.count("plans");
        for grant in &plan.grants {
            self.count("grants");
            self.log(|| format!("{index}: unit {} goes to node {}", grant.unit, grant.node));

            self.check_single_owner(grant, index);
        }
    }

    /// A unit has one owner under one epoch: no plan gives it to two nodes.
    fn check_single_owner(&self, grant: &Grant, epoch: u64) {
        let unit = &grant.unit;
        let node = grant.node;
        let granted = GrantRecord { node, hand_over: grant.hand_over, at: elapsed(), is_taken_over: false };
        let before = self.0.lock().grants.entry((unit.clone(), epoch)).or_insert(granted).node;

        self.require(before == node, || {
            format!("unit {unit} has two owners under {epoch}: {before} and {node}")
        });
    }

    /// Checks an observation that a node puts into its spool.
    pub fn on_spooled(&self, node: u64, observation: &Observation) {
        let Observation { unit, epoch, address, what, .. } = observation;
        self.log(|| match what {
            Some(What::Reading(_)) => format!("node {node} reads {address} under {epoch}"),
            _ => format!("node {node} reports for {unit} under {epoch}: {address} {what:?}"),
        });

        match what {
            Some(What::Sweep(_)) => self.check_sweeps_do_not_overlap(unit, *epoch, node),
            Some(What::Block(_)) => self.count("marks of blocks"),
            Some(What::Reading(_)) if *epoch == 0 => self.count("readings of stand-ins"),
            Some(What::Reading(_)) => self.count("readings made"),
            _ => {}
        }
    }

    /// A node that gets a unit from a live owner starts only after that owner's sweep has ended, or after the handover
    /// timeout. So once the new owner has made progress in time, the former one makes none.
    fn check_sweeps_do_not_overlap(&self, unit: &str, epoch: u64, node: u64) {
        let mut ledger = self.0.lock();
        let key = |epoch| (unit.to_owned(), epoch);
        let mut grants = ledger.grants.range_mut(key(epoch)..key(u64::MAX)).map(|(_, grant)| grant);
        let Some(own) = grants.next().filter(|grant| grant.node == node) else { return };

        let is_in_time = own.hand_over && elapsed() < own.at + Handover::TIMEOUT;
        let takes_over = is_in_time && !std::mem::replace(&mut own.is_taken_over, true);
        let other =
            grants.next().filter(|next| next.is_taken_over && next.node != node).map(|next| next.node);
        drop(ledger);

        if takes_over {
            self.count("units swept right after a planned move");
        }
        self.require(other.is_none(), || {
            format!("node {other:?} sweeps unit {unit}, and node {node} has not let go of it")
        });
    }

    fn on_trial(&self, trial: &Trial) {
        let prefix = trial.unit.parse().ok().and_then(|unit: UnitId| unit.prefix());
        let Some(IpAddr::V4(first)) = prefix.map(|prefix| prefix.network()) else { return };

        trial.successes.iter().for_each(|_| self.count("successful logins"));
        for tried in &trial.tried {
            self.count("trials");
            let attempt = UserAttempt {
                address: Ipv4Addr::from_bits(first.to_bits() + tried.address),
                sweep_started_at_ms: trial.started_at_ms,
                settings_index: trial.settings_index,
                user: tried.users.saturating_sub(1),
            };
            self.0.lock().user_attempts.entry(attempt).or_default();
        }
    }

    /// Adds the new observations of a committed record to the ledger.
    fn on_record(&self, record: &Record) {
        for stored in &record.observations {
            let Ok(observation) = Observation::decode(stored.clone()) else { continue };
            let mut ledger = self.0.lock();
            let through = ledger.recorded_through.entry(record.node).or_default();
            if observation.seq <= *through {
                continue;
            }

            *through = observation.seq;

            ledger.observations.insert((record.node, observation.seq), content_digest(stored));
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
                ledger.meters.record(&observation);
                *ledger.counts.entry("readings committed").or_default() += 1;
            }
        }
    }

    /// An observation that a node removes from its spool is committed, with the same content. So no sequence number is
    /// used twice, which would make the second observation look like a duplicate of the first.
    pub fn check_trimmed_is_committed(&self, node: u64, seq: u64, stored: &Bytes) {
        self.log(|| format!("node {node} forgets {seq}"));

        let committed = self.0.lock().observations.get(&(node, seq)).copied();

        self.require(committed == Some(content_digest(stored)), || match committed {
            None => format!("node {node} forgets observation {seq}, which is not committed"),
            Some(_) => format!(
                "node {node} forgets observation {seq}, but another one was committed under that number"
            ),
        });
    }

    /// An acknowledged proposal is in the log: the entry at `index` holds the proposer's command.
    pub fn check_acknowledged(&self, index: u64, command: &[u8]) {
        self.count("proposals acknowledged");

        // The leader appends its timestamp to the command.
        let is_logged = self.0.lock().commands.get(&index).is_some_and(|logged| logged.starts_with(command));
        self.require(is_logged, || {
            format!("a command was acknowledged as entry {index}, which holds another, or none")
        });

        self.trace(&(index, command.len()));
    }
}

impl Checks {
    /// There is one writer upstream: a node that connects to the Web Admin presents its own committed claim. The Web
    /// Admin refuses every claim below the highest, so it accepts data from one node at a time.
    pub fn check_writer_has_claim(&self, epoch: u64, node: u64) {
        let holder = self.0.lock().claims.get(&epoch).copied();
        self.require(holder == Some(node), || {
            format!("node {node} comes with claim {epoch}, which is {holder:?}'s")
        });
    }

    /// A slow follower survives log purging: while the leader retains the log for it, that leader sends it no second
    /// snapshot.
    pub fn check_snapshot_not_repeated(&self, node: u64, is_repeated: bool) {
        self.log(|| format!("node {node} is sent a snapshot"));
        self.require(!is_repeated, || {
            format!("node {node} needs another snapshot, though the log was to wait for it")
        });
    }

    /// A reading that the Web Admin stores is committed in the cluster, and is stored only once.
    pub fn check_stored_once(&self, id: &str, seq: u64) {
        let stored_as = self.0.lock().readings.get_mut(id).map(|number| number.replace(seq));
        self.count("readings upstream");

        match stored_as {
            None => self.report_violation(format!("the Web Admin has reading {id}, which is not committed")),
            Some(Some(before)) => {
                self.report_violation(format!(
                    "the Web Admin has reading {id} twice: as {before} and as {seq}"
                ));
            }
            Some(None) => {}
        }
    }

    /// Every committed reading has reached the Web Admin. Checked at the end of a run, when the outbox is empty.
    pub fn check_no_reading_lost(&self) {
        let lost: Vec<String> = self
            .0
            .lock()
            .readings
            .iter()
            .filter(|(_, seq)| seq.is_none())
            .map(|(id, _)| id.clone())
            .collect();

        self.require(lost.is_empty(), || {
            format!("{} committed readings are not upstream, the first is {}", lost.len(), lost[0])
        });
    }

    /// An SNMPv3 user is tried at most once per device and sweep, even if the unit moves, because devices lock
    /// users out. So each failed login uses up one committed attempt.
    pub fn check_failed_login(&self, node: u64, address: Ipv4Addr, user: u32) {
        self.count("failed logins");
        self.log(|| format!("{address} refuses user {user} of node {node}"));

        let is_allowed = self
            .0
            .lock()
            .user_attempts
            .iter_mut()
            .filter(|(attempt, _)| attempt.address == address && attempt.user == user)
            .any(|(_, is_used)| !std::mem::replace(is_used, true));
        self.require(is_allowed, || format!("node {node} tries user {user} at {address} again in one sweep"));
    }

    /// No packet goes to an address that the sender's own settings have forbidden for more than a second.
    pub fn check_may_contact(&self, node: u64, address: IpAddr, is_allowed: bool) {
        self.require(is_allowed, || {
            format!("node {node} sends to {address}, which is excluded or in another zone")
        });
    }

    /// In one second, the nodes of a zone send at most its rate plus one burst each. While their shares add up to
    /// more than 1, which [`Checks::check_rate_shares`] allows for a few seconds, the limit grows in proportion.
    pub fn check_packet_rate(&self, zone_name: &str, node: u64, share: f64, rate: u32) {
        let number = elapsed().as_secs();
        let mut ledger = self.0.lock();
        *ledger.counts.entry("packets").or_default() += 1;

        let zone = ledger.zones.entry(zone_name.to_owned()).or_default();
        let share_sum = zone.report_share(node, share);
        if zone.second.number != number {
            zone.second = SecondCounts { number, ..SecondCounts::default() };
        }

        let second = &mut zone.second;
        second.senders.insert(node);
        second.packets += 1;
        second.max_rate = second.max_rate.max(rate);
        second.max_share_sum = second.max_share_sum.max(share_sum);

        let bursts = BURST * second.senders.len() as f64;
        let limit = f64::from(second.max_rate) * second.max_share_sum.max(1.0) + bursts;
        let sent = second.packets;
        drop(ledger);

        self.require(f64::from(sent) <= limit, || {
            format!(
                "the nodes of zone {zone_name} send {sent} packets in a second, and {limit:.0} are the most"
            )
        });
    }

    /// The shares of a zone's nodes add up to at most 1, under any partition. They may exceed it for a few seconds,
    /// because a node that was paused must first learn that its share was reassigned.
    pub fn check_rate_shares(&self, zone_name: &str, node: u64, share: f64) {
        let mut ledger = self.0.lock();
        let zone = ledger.zones.entry(zone_name.to_owned()).or_default();
        let sum = zone.report_share(node, share);
        let overshared_for =
            zone.overshared_since.map_or(Duration::ZERO, |since| elapsed().saturating_sub(since));
        drop(ledger);

        self.require(overshared_for < MAX_OVERSHARE_TIME, || {
            format!(
                "the nodes of zone {zone_name} share {sum:.2} times its rate for {} s",
                overshared_for.as_secs()
            )
        });
    }

    /// A voter that has long been lost no longer votes when the operator removes it, provided that enough live members
    /// can vote.
    pub fn check_lost_voter_replaced(&self, node: u64, still_votes: bool) {
        self.count("lost voters replaced");
        self.require(!still_votes, || {
            format!("node {node} is lost for long and votes, though another could")
        });
    }

    /// Once a quorum has been healthy for `bound`, every unit has a live owner and a leader holds the claim. `problem`
    /// describes what is missing, if anything.
    pub fn check_ownership(&self, problem: Option<String>, bound: Duration) {
        self.count("ownership checked");
        if let Some(problem) = problem {
            self.report_violation(format!("after {} s of quorum: {problem}", bound.as_secs()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::runtime::{block_on, sleep_ms};
    use super::*;

    /// Moves a unit from node 1, which sweeps it, to node 2, and returns the violation, if any.
    fn move_unit(former_owner_stops: bool) -> Option<String> {
        let checks = Checks::default();
        let observer = checks.clone();

        block_on(1, async move {
            let grant = |node, hand_over| Grant { unit: "u".into(), node, hand_over, ..Grant::default() };
            observer.check_single_owner(&grant(1, false), 5);
            observer.check_sweeps_do_not_overlap("u", 5, 1);

            sleep_ms(100).await;
            observer.check_single_owner(&grant(2, true), 9);
            sleep_ms(100).await;
            observer.check_sweeps_do_not_overlap("u", 9, 2);
            if !former_owner_stops {
                observer.check_sweeps_do_not_overlap("u", 5, 1);
            }
        });

        checks.violation()
    }

    #[test]
    #[ignore = "full tier"]
    fn simulation_flags_a_range_scan_that_starts_before_the_former_owner_stopped() {
        assert_eq!(move_unit(true), None);
        assert!(move_unit(false).is_some_and(|violation| violation.contains("has not let go of it")));
    }

    /// Lets two nodes report these shares of a zone for `seconds`, and returns the violation, if any.
    fn share_rate(shares: [f64; 2], seconds: u64) -> Option<String> {
        let checks = Checks::default();
        let observer = checks.clone();

        block_on(1, async move {
            for _ in 0..2 * seconds {
                observer.check_rate_shares("hq", 1, shares[0]);
                observer.check_rate_shares("hq", 2, shares[1]);
                sleep_ms(500).await;
            }
        });

        checks.violation()
    }

    #[test]
    #[ignore = "full tier"]
    fn simulation_flags_rate_shares_above_the_zone_limit_for_over_ten_seconds() {
        assert_eq!(share_rate([0.9, 0.1], 60), None);
        assert_eq!(share_rate([0.9, 0.5], 8), None, "one node may have been paused");
        assert!(
            share_rate([0.9, 0.5], 20).is_some_and(|violation| violation.contains("1.40 times its rate"))
        );
    }

    /// Lets two nodes with these shares each send `packets` a second in a zone whose rate is 100. Returns the
    /// violation, if any.
    fn send_packets(shares: [f64; 2], packets: u32) -> Option<String> {
        let checks = Checks::default();
        let observer = checks.clone();

        block_on(1, async move {
            for _ in 0..3 {
                for _ in 0..packets {
                    observer.check_packet_rate("hq", 1, shares[0], 100);
                    observer.check_packet_rate("hq", 2, shares[1], 100);
                }
                sleep_ms(1_000).await;
            }
        });

        checks.violation()
    }

    #[test]
    #[ignore = "full tier"]
    fn simulation_flags_two_nodes_that_together_exceed_the_zone_packet_rate() {
        assert_eq!(send_packets([0.5, 0.5], 50), None);
        assert!(
            send_packets([0.5, 0.5], 80).is_some_and(|violation| violation.contains("and 112 are the most"))
        );
        assert_eq!(send_packets([0.9, 0.9], 80), None, "one node may have been paused");
    }
}
