//! SNMPv3 user attempts during sweeps and reads, limited because devices lock users out.
//!
//! Invariant: in one sweep, each user is tried at most once at a device, in the whole cluster. The sweep's
//! probe only finds that an SNMPv3 engine is there. The attempt is then committed (`Trial`) under the grant
//! in force, and only after that is the packet sent. `snmp::exchange` sends each password once, or twice
//! where packets get lost. If the owner dies in between, the next owner goes on with the next user: it is
//! better to lose an attempt than to lock the user out.
//!
//! A read offers a known device only the user that it accepted last (`read`). If that user is refused or
//! ignored, or the settings have replaced it, the read goes on with the users that the latest sweep has not
//! tried there ([`try_remaining_users`]). The device may have been away then, or have a new password.
//!
//! A device with many addresses, such as a router, is recognised by its engine ID. A user that it refused
//! definitively at one address is not tried at the others (`quire_device::read::usm_lockout`), and the other
//! nodes learn of the refusal through the log ([`ReplicatedRefusals`]).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quire_coordinator::schedule::coverage::{self, Coverage};
use quire_coordinator::schedule::usm_refusals;
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_proto::id::{Epoch, Millis};
use quire_proto::store::command::Kind;
use quire_proto::store::{AddressOutcome, DeviceRow, EngineRefusal, Trial, Tried, UnitRow};

use super::{TaskContext, explore, read};
use crate::clock;
use crate::cluster::Cluster;
use crate::device::{self, RefusalExchange, UsmRejection, UsmRound};
use crate::snmp::{Credential, SnmpAnswer, Sweep, SweepEvent};

/// A short wait for more attempts, so that a unit's devices share one commit.
const BATCH_DELAY: Duration = Duration::from_millis(100);

/// Time limit for a commit. An attempt whose commit is uncertain is not made.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Why a user is not tried at a device.
const IGNORED_IN_READS: &str = "ignored in several reads";

/// One attempt of an SNMPv3 user at an address.
pub(super) struct UserAttempt {
    pub(super) peer: SocketAddr,
    pub(super) engine_id: Bytes,
    place: u32,
    /// Its number among the users.
    number: u32,
    pub(super) user: Arc<Credential>,
    /// Of the reasons why the users so far were not let in the one that tells most, and whose it is.
    refused: Option<(UsmRejection, String)>,
}

impl UserAttempt {
    /// Tries the user, unless the engine has refused it at another address, or the device has refused or
    /// ignored it in reads since the sweep began.
    pub(super) async fn run(&self, tools: &TaskContext, round: UsmRound) -> Result<SnmpAnswer, UsmRejection> {
        if tools.access.is_refused(self.peer, &self.user) {
            return Err(UsmRejection::Denied("refused in a read".to_owned()));
        }
        if tools.access.is_backing_off(self.peer, &self.user, clock::monotonic()) {
            return Err(UsmRejection::NoAnswer(IGNORED_IN_READS.to_owned()));
        }
        let (at, user) = ((self.peer, &self.engine_id), (self.number, &self.user));
        tools.engines.try_user(&tools.snmp, round, at, user).await
    }

    /// The user was not let in.
    pub(super) fn fail(&mut self, why: UsmRejection) {
        let user = self.user.user().unwrap_or_default().to_owned();
        self.refused = self.refused.take().max(Some((why, user)));
    }

    /// Why nobody was let in so far, for people.
    pub(super) fn reason(&self) -> String {
        self.refused.as_ref().map(|(why, user)| format!("user {user}: {why}")).unwrap_or_default()
    }

    /// The sweep's outcome if no further user is tried, and its reason. That names no address, so that equal
    /// reasons form one group.
    pub(super) fn outcome(&self) -> (AddressOutcome, String) {
        match &self.refused {
            // Lost packets say nothing of the user.
            Some((UsmRejection::NoAnswer(why), _)) if why != IGNORED_IN_READS => {
                (AddressOutcome::Incomplete, String::new())
            }
            Some((UsmRejection::AtOtherAddress(why), user)) => {
                let cause = why.splitn(3, ": ").last().unwrap_or(why);
                (
                    AddressOutcome::Rejected,
                    format!("user {user}: {cause}, at another address with this engine ID"),
                )
            }
            _ => (AddressOutcome::Rejected, self.reason()),
        }
    }
}

/// The result of trying the users that a unit's latest sweep has not tried at a device.
pub(super) enum RemainingUsers {
    /// The device accepts this user.
    Accepted(Arc<Credential>),
    /// No user is left, or none is accepted.
    Exhausted,
    /// None was tried, because another sweep is about to try them all.
    SweepPending,
}

/// Tries the users at a known device that the latest sweep of its unit has not tried there.
pub(super) async fn try_remaining_users(
    tools: &TaskContext,
    unit: &str,
    epoch: Epoch,
    peer: SocketAddr,
) -> RemainingUsers {
    let row: UnitRow = match tools.cluster.view().row(Table::Units, unit.as_bytes()) {
        Ok(Some(row)) => row,
        Ok(None) => return RemainingUsers::Exhausted,
        Err(fault) => {
            tracing::error!(%unit, %fault, "a unit cannot be read from the tables");
            return RemainingUsers::Exhausted;
        }
    };
    let Some(sweep) = row.sweep.as_ref().filter(|sweep| sweep.finished) else {
        return RemainingUsers::SweepPending;
    };
    if row.asked_at_ms > sweep.started_at_ms {
        return RemainingUsers::SweepPending;
    }
    // A calendar that was ahead named the trials by another time than the sweep has since it ended.
    let started_at = Millis(sweep.started_at_ms.max(row.tried_at_ms));
    let mut trials = UsmAttempts::new(tools, &row, started_at);
    let coverage = Coverage::new(row.prefix.parse().unwrap_or_default());
    // Under other settings nobody knows who was tried.
    if sweep.settings_index != tools.settings_index || !trials.has_untried_user(&coverage, peer) {
        return RemainingUsers::Exhausted;
    }
    let Some(engine_id) = discover_engine_id(tools, &trials.users, peer).await else {
        return RemainingUsers::Exhausted;
    };
    trials.enqueue_first(&coverage, peer, engine_id);
    while trials.has_queued() {
        for mut offer in trials.commit(tools, epoch).await.unwrap_or_default() {
            match offer.run(tools, trials.round).await {
                Ok(_) => return RemainingUsers::Accepted(offer.user),
                Err(why) => offer.fail(why),
            }
            trials.enqueue_next(&offer);
        }
    }
    RemainingUsers::Exhausted
}

/// Whether the engine at `peer` is that of a device that may be elsewhere. Another device there would count a
/// wrong password. Always true for a device that is not read with an SNMPv3 user.
pub(super) async fn engine_matches(tools: &TaskContext, device: &DeviceRow, peer: SocketAddr) -> bool {
    let user = tools.credential(device.credential).filter(|user| matches!(***user, Credential::V3(_)));
    let Some(user) = user else { return true };
    let engine_id = discover_engine_id(tools, std::slice::from_ref(user), peer).await;
    engine_id.is_some_and(|id| read::last_facts(device).engine_id.as_deref() == Some(&*id))
}

/// The SNMPv3 engine at an address, if one answers.
async fn discover_engine_id(
    tools: &TaskContext,
    users: &[Arc<Credential>],
    peer: SocketAddr,
) -> Option<Bytes> {
    let (peers, oids) = (Box::new(std::iter::once(peer)), device::probe_oids());
    let mut events = tools.snmp.sweep(Sweep { peers, credentials: users.to_vec(), oids });
    let mut found = None;
    while let Some(event) = events.recv().await {
        if let SweepEvent::NeedsCredentials { engine_id, .. } = event {
            found = Some(engine_id);
        }
    }
    found
}

/// Shares engines' refusals, through the log, with the other nodes of this zone, which try the same users.
pub(super) struct ReplicatedRefusals(pub(super) Cluster);

impl ReplicatedRefusals {
    /// Sets this node's zone. In another zone, the same engine ID may be another device's.
    fn in_own_zone(&self, refusal: EngineRefusal) -> EngineRefusal {
        EngineRefusal { zone: self.0.me().zone.clone(), ..refusal }
    }
}

impl RefusalExchange for ReplicatedRefusals {
    fn known_refusal(&self, sought: EngineRefusal) -> Option<String> {
        usm_refusals::refusal_reason(&self.0.view(), &self.in_own_zone(sought)).unwrap_or_else(|fault| {
            tracing::error!(%fault, "what engines said to other nodes cannot be read");
            None
        })
    }

    fn publish(&self, refusal: EngineRefusal) {
        let (cluster, refusal) = (self.0.clone(), self.in_own_zone(refusal));
        tokio::spawn(async move {
            if let Err(error) = cluster.propose(Kind::EngineRefusal(refusal), COMMIT_TIMEOUT).await {
                tracing::debug!(%error, "other nodes may try a user that an engine has refused");
            }
        });
    }
}

/// The SNMPv3 user attempts of one sweep.
pub(super) struct UsmAttempts {
    users: Vec<Arc<Credential>>,
    row: UnitRow,
    started_at: Millis,
    /// Of sweeps that were due or asked for together.
    pub(super) round: UsmRound,
    settings_index: u64,
    /// Whose place in the unit is whose.
    places: BTreeMap<u32, SocketAddr>,
    /// Those that are to be agreed upon next: as many as the unit has addresses at the most.
    waiting: Vec<UserAttempt>,
    ready_at: tokio::time::Instant,
}

impl UsmAttempts {
    /// Of a sweep; `row` says what was tried in it before.
    pub(super) fn new(tools: &TaskContext, row: &UnitRow, started_at: Millis) -> Self {
        let v3 = tools.credentials.iter().filter(|credential| matches!(***credential, Credential::V3(_)));
        let began = explore::round_start(&tools.settings.discovery.schedule, row.asked_at_ms, started_at);
        UsmAttempts {
            users: v3.cloned().collect(),
            row: row.clone(),
            started_at,
            round: UsmRound { settings_index: tools.settings_index, began },
            settings_index: tools.settings_index,
            places: BTreeMap::new(),
            waiting: Vec::new(),
            ready_at: tokio::time::Instant::now(),
        }
    }

    pub(super) fn has_users(&self) -> bool {
        !self.users.is_empty()
    }

    /// Whether there is a user that was not tried at an address in this sweep.
    fn has_untried_user(&self, coverage: &Coverage, peer: SocketAddr) -> bool {
        coverage.offset_of(peer.ip()).is_some_and(|place| (self.tried(place) as usize) < self.users.len())
    }

    /// How many users were tried at a place when this began.
    fn tried(&self, place: u32) -> u32 {
        coverage::users_tried(&self.row, self.started_at.0, self.settings_index, place)
    }

    /// Queues the first untried user for the SNMPv3 engine at `peer`. False if this sweep has no user left
    /// for it.
    pub(super) fn enqueue_first(&mut self, coverage: &Coverage, peer: SocketAddr, engine_id: Bytes) -> bool {
        let Some(place) = coverage.offset_of(peer.ip()) else { return false };
        // Two addresses of a large prefix may share a place: what is tried at one counts for the other.
        if *self.places.entry(place).or_insert(peer) != peer {
            return false;
        }
        self.enqueue(peer, engine_id, place, self.tried(place), None)
    }

    /// Queues the next user after a refusal. False if there is none.
    pub(super) fn enqueue_next(&mut self, refused: &UserAttempt) -> bool {
        let (engine_id, why) = (refused.engine_id.clone(), refused.refused.clone());
        self.enqueue(refused.peer, engine_id, refused.place, refused.number + 1, why)
    }

    fn enqueue(
        &mut self,
        peer: SocketAddr,
        engine_id: Bytes,
        place: u32,
        number: u32,
        refused: Option<(UsmRejection, String)>,
    ) -> bool {
        let Some(user) = self.users.get(number as usize).cloned() else { return false };
        if self.waiting.is_empty() {
            self.ready_at = tokio::time::Instant::now() + BATCH_DELAY;
        }
        self.waiting.push(UserAttempt { peer, engine_id, place, number, user, refused });
        true
    }

    pub(super) fn has_queued(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Completes when the queued attempts should be committed.
    pub(super) fn batch_ready(&self) -> tokio::time::Sleep {
        tokio::time::sleep_until(self.ready_at)
    }

    /// Commits that those who wait are tried now. `None`: the unit or the settings are others by now, or there is no
    /// quorum; then nobody may be tried.
    pub(super) fn commit(
        &mut self,
        tools: &TaskContext,
        epoch: Epoch,
    ) -> impl Future<Output = Option<Vec<UserAttempt>>> + Send + use<> {
        let granted = std::mem::take(&mut self.waiting);
        let tried = granted.iter().map(|offer| Tried { address: offer.place, users: offer.number + 1 });
        let command = Kind::Trial(Trial {
            node: tools.cluster.me().id.0,
            unit: self.row.unit.clone(),
            epoch: epoch.0,
            started_at_ms: self.started_at.0,
            settings_index: self.settings_index,
            tried: tried.collect(),
        });
        let cluster = tools.cluster.clone();
        async move {
            match cluster.propose(command, COMMIT_TIMEOUT).await {
                Ok(_) => Some(granted),
                Err(error) => {
                    tracing::info!(%error, "no user is tried");
                    None
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snmp::UsmConfig;

    #[test]
    fn of_several_reasons_the_one_that_tells_most_is_told() {
        let user = |name| Arc::new(Credential::v3(UsmConfig { user: name, ..UsmConfig::default() }).unwrap());
        let (peer, engine_id) = (SocketAddr::from(([10, 0, 0, 5], 161)), Bytes::new());
        let mut offer =
            UserAttempt { peer, engine_id, place: 5, number: 0, user: user("meter"), refused: None };
        offer.fail(UsmRejection::NoAnswer("no answer".to_owned()));
        assert_eq!(offer.outcome(), (AddressOutcome::Incomplete, String::new()));
        offer.fail(UsmRejection::AtOtherAddress(
            "not tried: fd00::1 refuses the user: unknown user".to_owned(),
        ));
        assert_eq!(offer.outcome().1, "user meter: unknown user, at another address with this engine ID");
        offer.fail(UsmRejection::Denied("wrong authentication password".to_owned()));
        offer.user = user("reed");
        offer.fail(UsmRejection::UnknownUser("unknown user".to_owned()));
        assert_eq!(offer.reason(), "user meter: wrong authentication password");
    }

    #[tokio::test]
    async fn of_two_addresses_that_share_a_place_one_is_tried() {
        let coverage = Coverage::new("fd00::/64".parse().unwrap());
        let [one, other]: [SocketAddr; 2] =
            ["[fd00::1:0:0]:161", "[fd00::100:193]:161"].map(|at| at.parse().unwrap());
        assert_eq!(coverage.offset_of(one.ip()), coverage.offset_of(other.ip()));
        let user = Credential::v3(UsmConfig { user: "meter", ..UsmConfig::default() }).unwrap();
        let mut trials = UsmAttempts {
            users: vec![Arc::new(user)],
            row: UnitRow::default(),
            started_at: Millis(1),
            round: UsmRound::default(),
            settings_index: 1,
            places: BTreeMap::new(),
            waiting: Vec::new(),
            ready_at: tokio::time::Instant::now(),
        };
        assert!(trials.enqueue_first(&coverage, one, Bytes::from_static(b"one")));
        // Two entries for a place would be refused together, again and again.
        assert!(!trials.enqueue_first(&coverage, other, Bytes::from_static(b"other")));
    }
}
