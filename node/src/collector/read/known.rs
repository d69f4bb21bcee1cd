//! Reads of known devices.
//!
//! A read uses the credential that worked last. The device's row has that credential's number, so a new owner begins with
//! the right one. For printers behind one agent, the row of the one read last counts. A read that an operator asked for is
//! always in full.
//!
//! The search for a lost printer finds a changed community. That search may be paused, or run on a node that the printer
//! ignores, so the reads of a silent printer also try the other communities of its protocol, at growing intervals.
//!
//! Invariant: because devices lock users out, a read offers only the SNMPv3 user that the device accepted
//! last, from whichever node, and has not refused since. A refusal removes the user from the row. All other
//! users are tried as a sweep tries them (`usm_attempts`).
//!
//! Silence may also mean a wrong password. A user that is ignored in two reads, or in a sweep and a read, is
//! left out of reads for a time that grows with each further miss.

use std::net::SocketAddr;
use std::sync::Arc;

use quire_cluster::clock;
use quire_device::{ReadInterruption, ReadOutcome, ReadPlan, RequestMiss};
use quire_proto::id::Epoch;
use quire_proto::reading::{Facts, Reading};
use quire_proto::shared::Shared;
use quire_proto::store::observation::What;
use quire_proto::store::{DeviceRow, Observation, Refusal, Silence};
use quire_proto::{address, convert};
use quire_snmp::{Credential, RetryPolicy, Snmp, SnmpRequest};

use crate::collector::shared::access::{DeviceAccess, MAX_READ_ATTEMPTS};
use crate::collector::shared::context::{PreviousRead, TaskContext};
use crate::collector::shared::credential_trial::{CredentialRead, CredentialTrial, ExpectedMeters};
use crate::collector::shared::devices::last_facts;
use crate::collector::shared::multi_device::{self, AgentLocation};
use crate::collector::shared::report::RunningRead;
use crate::collector::shared::usm_attempts::{self, RemainingUsers};
use crate::collector::shared::workload::TaskOutcome;
use crate::collector::shared::{web, without_snmp};

/// Reads a known device, and reports the result. Silence is not reported if the device `may_be_elsewhere`: it may
/// then be silent only to this node, or only at this address.
pub(crate) async fn read_known(
    context: &TaskContext,
    device: &DeviceRow,
    epoch: Epoch,
    may_be_elsewhere: bool,
) -> TaskOutcome {
    let Some(peer) = address::socket(&device.address) else { return TaskOutcome::Done };
    let is_requested = device.asked_at_ms > device.metered_at_ms;
    if is_requested {
        context.web.search_for_missing_meters(peer.ip());
    }

    if context.settings.discovery.without_snmp && without_snmp::was_read_without_snmp(device) {
        return Box::pin(without_snmp::read_known(context, device, peer, epoch, may_be_elsewhere)).await;
    }

    if is_requested {
        super::scripts::wait_for_versions(&context.host, &context.scripts).await;
    }

    let has_web_findings = !device.web_problem.is_empty() || !device.web_ports.is_empty();
    // The operator may have just mended the device's web server.
    let may_be_mended = is_requested && (has_web_findings || !device.lost_meters.is_empty());
    // Another node has read the device meanwhile, so this node's failed visits say nothing any more.
    let is_new_reader = device.node != context.host.me().id.0;
    if may_be_mended || is_new_reader {
        context.web.end_backoff(peer.ip());
    }

    if may_be_elsewhere && !usm_attempts::engine_matches(context, device, peer).await {
        return TaskOutcome::Silent;
    }
    KnownDeviceRead { context, device, peer, epoch, may_be_elsewhere }.run().await
}

/// One SNMP read of a known device.
struct KnownDeviceRead<'a> {
    context: &'a TaskContext,
    device: &'a DeviceRow,
    peer: SocketAddr,
    /// The epoch of the grant of the device's unit.
    epoch: Epoch,
    may_be_elsewhere: bool,
}

/// A credential that a device rejected, rather than being silent altogether.
struct RejectedUser {
    user: Arc<Credential>,
    why: RequestMiss,
}

impl KnownDeviceRead<'_> {
    /// Tries the credentials that may be right, then the remaining SNMPv3 users, until one gives a result.
    async fn run(&self) -> TaskOutcome {
        let KnownDeviceRead { context, device, peer, epoch, may_be_elsewhere } = *self;

        let candidates = access_candidates(context, device, peer, may_be_elsewhere);
        let has_no_candidate = candidates.is_empty();
        let mut rejected = None;
        for access in candidates {
            let user = access.credential.clone();
            match self.read_with(access).await {
                Ok(outcome) => return outcome,
                Err(RequestMiss::Silent) => {}
                Err(why) => rejected = Some(RejectedUser { user, why }),
            }
        }
        if may_be_elsewhere {
            return TaskOutcome::Silent;
        }

        // Other users are tried only if the device accepts none of the known credentials, not if it is just silent.
        let remaining = if has_no_candidate || rejected.is_some() {
            usm_attempts::try_remaining_users(context, &device.unit, epoch, peer).await
        } else {
            RemainingUsers::Exhausted
        };
        if let RemainingUsers::Accepted(user) = &remaining {
            let access =
                DeviceAccess { credential: user.clone(), plan: context.access.plan(peer), proven: true };
            if let Ok(outcome) = self.read_with(access).await {
                return outcome;
            }
        }

        if let Some(rejected) = &rejected {
            self.report_rejection(rejected);
        }
        if matches!(remaining, RemainingUsers::SweepPending) {
            // The sweep will try the users, so the missing reading says nothing about the device yet.
            return TaskOutcome::Done;
        }

        self.report_failure(What::Silence(Silence { device: device.id.clone() }), 0);
        TaskOutcome::Silent
    }

    /// Reads the device with one credential and plan, and reports the reading.
    async fn read_with(&self, access: DeviceAccess) -> Result<TaskOutcome, RequestMiss> {
        let KnownDeviceRead { context, device, peer, .. } = *self;
        if let Err(why) = verify_user(&context.snmp, peer, &access).await {
            return Err(self.record_miss(&access.credential, why));
        }

        // An address with an index is that of an additional printer behind the agent.
        if let Some((_, index @ 1..)) = address::parse_endpoint(&device.address) {
            let result = multi_device::read(context, device, self.agent(), index, &access.credential).await;
            return result.map_err(|why| self.record_miss(&access.credential, why));
        }

        let DeviceAccess { credential, plan, .. } = access;
        let facts = last_facts(device);
        let mut pin = web::CertPin::from_stored(&device.certificate);
        let running = context.reporter.begin_read(peer);
        let outcome = self.read_with_retries(&credential, plan, &facts, &mut pin).await;
        let CredentialRead { credential, outcome } =
            Box::pin(self.improve(CredentialRead { credential, outcome }, &facts, &mut pin)).await;
        let Some(reading) = outcome.reading else {
            let why = outcome.usm_rejection.unwrap_or(RequestMiss::Silent);
            return Err(self.record_miss(&credential, why));
        };
        if !outcome.complete {
            // An incomplete reading is never reported.
            return Ok(TaskOutcome::Failed);
        }

        let additional_indices = outcome.plan.additional_indices().to_vec();
        let access = DeviceAccess { credential: credential.clone(), plan: outcome.plan, proven: true };
        context.access.put(peer, access);

        let previous = PreviousRead { facts: &facts, meters: &device.meters, at_ms: device.metered_at_ms };
        let origin = web::ReadOrigin::Scheduled;
        let reading = context
            .complete_reading(*reading, previous, outcome.profile_failed, peer.ip(), origin, &mut pin)
            .await;
        if context.web.is_newly_cut_short(peer.ip()) {
            return Ok(TaskOutcome::Failed);
        }

        let read_method = context.read_method(&reading.facts, peer.ip(), outcome.profile_failed);
        self.report_reading(running, &reading, &credential, &pin, read_method);
        multi_device::discover(context, self.agent(), &credential, &additional_indices).await;
        Ok(TaskOutcome::Done)
    }

    /// Tries the other credentials if the read lacks meters, unless another device may have answered.
    async fn improve(
        &self,
        read: CredentialRead,
        facts: &Shared<Facts>,
        pin: &mut web::CertPin,
    ) -> CredentialRead {
        if self.may_be_elsewhere {
            return read;
        }

        let trial = CredentialTrial {
            context: self.context,
            agent: self.agent(),
            expected: &ExpectedMeters::of(self.device),
            facts,
            sweep_started_at: None,
            is_forced: self.device.asked_at_ms > self.device.metered_at_ms,
        };
        trial.improve(read, pin).await
    }

    /// Repeats a read that is cut short, up to [`MAX_READ_ATTEMPTS`] in all, and returns the last outcome.
    async fn read_with_retries(
        &self,
        credential: &Arc<Credential>,
        mut plan: ReadPlan,
        stored_facts: &Shared<Facts>,
        pin: &mut web::CertPin,
    ) -> ReadOutcome {
        let mut attempts = 1;
        loop {
            let attempt_plan = Some(plan.or_stored_facts(stored_facts));
            let outcome =
                self.context.read(self.peer, credential, attempt_plan, RetryPolicy::WakeSleeping, pin).await;

            let is_cut_short =
                !outcome.complete && outcome.reading.is_some() && outcome.usm_rejection.is_none();
            let is_costly = outcome.interruption.is_some_and(ReadInterruption::is_costly);
            if !is_cut_short || is_costly || attempts == MAX_READ_ATTEMPTS {
                return outcome;
            }

            // The plan of an incomplete read must not be kept, so start again from the cached one.
            plan = self.context.access.plan_for(self.device, self.peer);
            attempts += 1;
        }
    }

    fn agent(&self) -> AgentLocation<'_> {
        AgentLocation { unit: &self.device.unit, epoch: self.epoch, hops: self.device.hops, peer: self.peer }
    }

    fn record_miss(&self, credential: &Arc<Credential>, why: RequestMiss) -> RequestMiss {
        self.context.access.record_miss(self.peer, credential, why, clock::monotonic())
    }

    fn observation(&self, what: What) -> Observation {
        self.context.reporter.observation(&self.device.unit, self.epoch, self.peer, self.device.hops, what)
    }

    fn report_reading(
        &self,
        running: RunningRead,
        reading: &Reading,
        credential: &Arc<Credential>,
        pin: &web::CertPin,
        read_method: u32,
    ) {
        let observation = self.observation(What::Reading(convert::encode(reading)));
        let observation = Observation {
            credential: self.context.credential_number(credential),
            certificate: pin.newly_pinned(),
            web_problem: self.context.web_problem(self.peer.ip()),
            web_ports: self.context.web_ports(self.peer.ip()),
            profile_error: self.context.scripts.take_error(self.peer.ip()),
            read_method,
            ..observation
        };

        self.context.reporter.report_read(running, reading.counters.total, observation);
    }

    fn report_rejection(&self, rejected: &RejectedUser) {
        // On a lossy path, two reads in a row may seem to be ignored.
        if rejected.why == RequestMiss::Ignored && self.device.misses <= 1 {
            return;
        }

        // Only a refusal removes the user from the device's row.
        let is_refusal = rejected.why == RequestMiss::Refused;
        let revoked = if is_refusal { self.context.credential_number(&rejected.user) } else { 0 };
        let refusal = lockout_refusal(self.device, &rejected.user, rejected.why);
        self.report_failure(What::Refusal(refusal), revoked);
    }

    /// Reports silence or a refusal. `credential` is the number of a user that the device no longer accepts, or 0.
    fn report_failure(&self, what: What, credential: u32) {
        let observation = self.observation(what);
        let address = self.device.address.clone();
        self.context.reporter.report(Observation { address, credential, ..observation });
    }
}

/// Logs and builds the report that a known device no longer accepts its SNMPv3 user.
fn lockout_refusal(device: &DeviceRow, user: &Credential, why: RequestMiss) -> Refusal {
    let state = match why {
        RequestMiss::UnknownUser => "is unknown now",
        RequestMiss::Ignored | RequestMiss::Silent => "gets no answer now",
        RequestMiss::Refused => "is refused now",
    };
    let reason = format!("user {}: was let in before, and {state}", user.user().unwrap_or_default());
    tracing::warn!(peer = %device.address, %reason, "a known device no longer accepts its SNMPv3 user: check the user on the device and in the settings");

    Refusal {
        reason,
        engine_id: last_facts(device).engine_id.clone().unwrap_or_default().into(),
        in_read: true,
    }
}

/// Checks that a device accepts an SNMPv3 user that this process has not yet seen it accept. The device may
/// be asleep, so the engine wakes it first and then sends the password once (`snmp::exchange`).
async fn verify_user(snmp: &Snmp, peer: SocketAddr, access: &DeviceAccess) -> Result<(), RequestMiss> {
    if access.proven || !matches!(*access.credential, Credential::V3(_)) {
        return Ok(());
    }

    let request = SnmpRequest::Get(quire_device::probe_oids());
    let answer = snmp.request(peer, &access.credential, request, RetryPolicy::WakeSleeping).await;
    answer.map(drop).map_err(|failure| quire_device::usm_rejection(&failure).unwrap_or(RequestMiss::Silent))
}

/// The credentials and plans that a read tries, in order: the cached access alone, or else those of
/// [`credentials_to_try`] that the device has neither refused nor recently ignored. Usually that is only its own.
fn access_candidates(
    context: &TaskContext,
    device: &DeviceRow,
    peer: SocketAddr,
    may_be_elsewhere: bool,
) -> Vec<DeviceAccess> {
    let may_offer =
        |access: &DeviceAccess| !context.is_restricted || context.credential_number(&access.credential) > 0;
    if let Some(access) = context.access.for_device(device, peer).filter(may_offer) {
        return vec![access];
    }

    // If the device may be elsewhere, only its own engine ID was checked, so the credential of a sibling is not safe.
    let sibling =
        if may_be_elsewhere { None } else { multi_device::last_read_sibling(context, device, peer) };
    let last_read = sibling.as_ref().unwrap_or(device);
    let via = convert::decode(&last_read.reading).map(|reading| reading.via).unwrap_or_default();
    let has_last_protocol = |credential: &Credential| via.contains(&quire_device::protocol_of(credential));

    let own = context.credential(last_read.credential);
    let mut credentials = credentials_to_try(&context.credentials, own, has_last_protocol);
    if own.is_some()
        && credentials.len() > 1
        && !context.access.take_other_communities(peer, clock::monotonic())
    {
        credentials.retain(|credential| own.is_some_and(|own| Arc::ptr_eq(own, credential)));
    }

    credentials
        .into_iter()
        .filter(|credential| !context.access.is_refused(peer, credential))
        .filter(|credential| !context.access.is_backing_off(peer, credential, clock::monotonic()))
        .map(|credential| DeviceAccess { credential, plan: context.access.plan(peer), proven: false })
        .collect()
}

/// The credentials that a read may offer. The one that worked comes first, because a device ignores a wrong
/// community and that costs a whole timeout. Then come the other communities of the protocol that it last
/// spoke. If the settings no longer have that protocol, all communities are tried: otherwise a site that
/// changes protocol would go unread until its next sweep.
fn credentials_to_try(
    credentials: &[Arc<Credential>],
    last_working: Option<&Arc<Credential>>,
    has_last_protocol: impl Fn(&Credential) -> bool,
) -> Vec<Arc<Credential>> {
    let is_last_working =
        |credential: &Arc<Credential>| last_working.is_some_and(|last| Arc::ptr_eq(last, credential));
    let is_protocol_configured = credentials.iter().any(|credential| has_last_protocol(credential));

    let mut ordered = credentials.to_vec();
    ordered.retain(|credential| match **credential {
        Credential::V3(_) => is_last_working(credential),
        Credential::V1(_) | Credential::V2c(_) => !is_protocol_configured || has_last_protocol(credential),
    });
    ordered.sort_by_key(|credential| !is_last_working(credential));
    ordered
}

#[cfg(test)]
mod tests {

    use quire_snmp::sim::V3TestAgent;
    use quire_snmp::{AuthProtocol, PrivProtocol, SnmpOptions, UsmConfig};

    use super::*;

    #[tokio::test]
    async fn snmpv3_user_check_wakes_a_sleeping_device_and_detects_a_refused_user() {
        let user = |privacy| {
            let auth = Some((AuthProtocol::Sha256, "right password"));
            let credential =
                Credential::v3(UsmConfig { user: "meter", auth, privacy, ..UsmConfig::default() });
            DeviceAccess {
                credential: Arc::new(credential.unwrap()),
                plan: ReadPlan::default(),
                proven: false,
            }
        };
        let right = user(None);
        let with_privacy = user(Some((PrivProtocol::Aes128, "private password")));

        let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
        let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let peer = socket.local_addr().unwrap();
        let mut device = V3TestAgent::reporting(&right.credential);
        let answering = async {
            let mut datagram = [0; 2048];
            // The device is asleep, and drops the first packet.
            socket.recv_from(&mut datagram).await.unwrap();
            loop {
                let (length, from) = socket.recv_from(&mut datagram).await.unwrap();
                if let Some(answer) = device.answer(&datagram[..length]) {
                    socket.send_to(&answer, from).await.unwrap();
                }
            }
        };

        let verifying = async {
            assert_eq!(verify_user(&snmp, peer, &right).await, Ok(()));
            assert_eq!(verify_user(&snmp, peer, &with_privacy).await, Err(RequestMiss::Refused));
        };
        tokio::select! { () = verifying => (), () = answering => () }
    }

    #[test]
    fn device_read_falls_back_to_other_communities_but_never_to_an_unproven_snmpv3_user() {
        let v1 = Credential::v1("a").unwrap();
        let v2c = Credential::v2c("b").unwrap();
        let all = [Arc::new(v1), Arc::new(v2c)];
        let is_v1 = |credential: &Credential| matches!(credential, Credential::V1(_));
        assert_eq!(credentials_to_try(&all, None, is_v1).len(), 1);
        assert_eq!(credentials_to_try(&all[1..], None, is_v1).len(), 1, "the other one");

        let user = Credential::v3(quire_snmp::UsmConfig { user: "meter", ..Default::default() }).unwrap();
        let without_v1 = [all[1].clone(), Arc::new(user)];
        let offered = credentials_to_try(&without_v1, None, is_v1);
        assert!(offered.len() == 1 && Arc::ptr_eq(&offered[0], &all[1]), "users are for sweeps to try");

        let is_user = |credential: &Credential| matches!(credential, Credential::V3(_));
        let proven = credentials_to_try(&without_v1, Some(&without_v1[1]), is_user);
        assert!(proven.len() == 1 && Arc::ptr_eq(&proven[0], &without_v1[1]), "no community is sent in vain");
        assert!(credentials_to_try(&without_v1, None, is_user).is_empty(), "it accepted another password");
    }

    #[test]
    fn snmp_credential_that_worked_last_is_tried_first() {
        let all = ["a", "b", "c"].map(|community| Arc::new(Credential::v2c(community).unwrap()));
        let order = |last_working: Option<usize>| {
            let index_of =
                |one: Arc<Credential>| all.iter().position(|other| Arc::ptr_eq(other, &one)).unwrap();
            let last_working = last_working.map(|last_working| &all[last_working]);
            credentials_to_try(&all, last_working, |_| true).into_iter().map(index_of).collect::<Vec<_>>()
        };

        assert_eq!([order(Some(0)), order(Some(1)), order(Some(2))], [[0, 1, 2], [1, 0, 2], [2, 0, 1]]);
        assert_eq!(order(None), [0, 1, 2]);
    }
}
