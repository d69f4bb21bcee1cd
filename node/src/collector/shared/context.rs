//! The handles and settings that each task of the collector gets, and the read of one device with them.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use quire_cluster::clock;
use quire_coordinator::discovery::credential_scope::CredentialScope;
use quire_coordinator::identity::evidence::DeviceEvidence;
use quire_coordinator::metering::meters;
use quire_coordinator::settings::Settings;
use quire_device::script::{self, ProfileRegistry};
use quire_device::{LockoutGuard, ReadOutcome, ReadPlan};
use quire_proto::id::fnv1a;
use quire_proto::reading::{Facts, Reading};
use quire_proto::store::Meter;
use quire_snmp::{CommunityMap, Credential, RetryPolicy, Snmp};
use tokio::sync::Semaphore;

use super::access::AccessCache;
use super::outage_gaps::OutageGaps;
use super::report::Reporter;
use super::{credentials, usm_attempts, web};
use crate::collector::host::Host;
use crate::web_probe::WebProbe;

/// Reads of new devices at the same time, of all sweeps together.
pub(crate) const MAX_SWEEP_READS: usize = 64;

/// The handles and settings that the collector's tasks share.
#[derive(Clone)]
pub(crate) struct TaskContext {
    pub(crate) host: Host,
    pub(crate) snmp: Snmp,
    pub(crate) reporter: Reporter,
    pub(crate) access: AccessCache,
    pub(crate) web: Arc<web::WebVisits>,
    pub(crate) web_probe: Arc<WebProbe>,
    pub(crate) lockout_guard: LockoutGuard,
    /// Whether any settings were loaded, even outdated ones. Without them the exclusions are unknown, so no task starts.
    pub(crate) has_settings: bool,
    pub(crate) settings: Arc<Settings>,
    /// Log index of the settings that sweeps and SNMPv3 attempts run under: see `rows::query_settings_index`.
    pub(crate) settings_index: u64,
    /// All credentials, until the context is narrowed to an address by [`TaskContext::with_offer`].
    pub(crate) credentials: Arc<Vec<Arc<Credential>>>,
    /// For each entry of `credentials`, the number that identifies it in the tables.
    pub(crate) credential_numbers: Arc<Vec<u32>>,
    /// Where the credentials that were entered on site may be offered.
    pub(crate) scope: Arc<CredentialScope>,
    /// All credentials, each with the addresses to which it applies.
    pub(crate) configured: Arc<credentials::ConfiguredCredentials>,
    /// Whether anything is withheld from this context.
    pub(crate) is_restricted: bool,
    /// Which credentials the printers use.
    pub(crate) communities: CommunityMap,
    pub(crate) scripts: ProfileRegistry,
    /// [`MAX_SWEEP_READS`] permits.
    pub(crate) sweep_reads: Arc<Semaphore>,
    pub(crate) outage_gaps: Arc<Mutex<OutageGaps>>,
}

impl TaskContext {
    /// A context without settings or credentials.
    pub(crate) fn new(
        host: Host,
        snmp: Snmp,
        reporter: Reporter,
        scripts: ProfileRegistry,
        mut visits: web::WebVisits,
    ) -> Self {
        visits.snmp = Some(snmp.clone());
        let refusals = Arc::new(usm_attempts::ReplicatedRefusals(host.clone()));
        TaskContext {
            host,
            web_probe: Arc::new(WebProbe::at_half_rate(snmp.clone())),
            snmp,
            reporter,
            access: AccessCache::default(),
            web: Arc::new(visits),
            lockout_guard: LockoutGuard::with_exchange(refusals),
            has_settings: false,
            settings: Arc::default(),
            settings_index: 0,
            credentials: Arc::default(),
            credential_numbers: Arc::default(),
            scope: Arc::default(),
            configured: Arc::default(),
            is_restricted: false,
            communities: CommunityMap::default(),
            scripts,
            sweep_reads: Arc::new(Semaphore::new(MAX_SWEEP_READS)),
            outage_gaps: Arc::default(),
        }
    }

    /// A copy for a search, whose probes count as those between sweeps or else as the search's own.
    pub(crate) fn for_search(&self, is_between_sweeps: bool) -> TaskContext {
        let mut context = self.clone();
        if is_between_sweeps {
            context.snmp = self.snmp.for_probes_between_sweeps();
        }
        context
    }

    /// A credential's number, as in `Observation.credential`. 0 if this context does not have the credential.
    pub(crate) fn credential_number(&self, credential: &Arc<Credential>) -> u32 {
        let index = self.credentials.iter().position(|other| Arc::ptr_eq(other, credential));
        index.and_then(|index| self.credential_numbers.get(index)).copied().unwrap_or(0)
    }

    /// The credential with this number, or `None` if the settings no longer have it.
    pub(crate) fn credential(&self, number: u32) -> Option<&Arc<Credential>> {
        let index = self.credential_numbers.iter().position(|other| *other == number && number > 0)?;
        self.credentials.get(index)
    }

    /// Reads a device's standard MIBs, then applies the profiles that match it.
    pub(crate) async fn read(
        &self,
        peer: SocketAddr,
        credential: &Arc<Credential>,
        plan: Option<ReadPlan>,
        retry_policy: RetryPolicy,
        pin: &mut web::CertPin,
    ) -> ReadOutcome {
        let profiles = self.scripts.profiles();
        let history = self.access.interruptions(peer);
        let plan = Some(history.adjust(plan.unwrap_or_default()));
        let mut outcome =
            quire_device::read(&self.snmp, peer, credential, plan, retry_policy, profiles).await;

        let mut web_options = self.web.read_options(&self.settings, peer.ip(), pin);
        web_options.skips_stalled_profiles = history.skips_stalled_profiles();
        let findings =
            script::apply_profiles(&self.scripts, &self.snmp, peer, credential, &web_options, &mut outcome)
                .await;
        self.web.record_findings(peer.ip(), &findings, pin);

        self.access.record_attempt(peer, &outcome);
        outcome
    }

    /// Prepares a reading for its report: adds what the device's web pages give, and drops counters that only
    /// substitute for the usual source. `profile_failed` says that a profile failed in the SNMP read.
    pub(crate) async fn complete_reading(
        &self,
        reading: Reading,
        previous: PreviousRead<'_>,
        profile_failed: bool,
        ip: IpAddr,
        origin: web::ReadOrigin,
        pin: &mut web::CertPin,
    ) -> Reading {
        let unread = self.web.unread_counters(ip);
        let mut reading = self.web.complete(&self.settings, reading, ip, origin, pin).await;

        let source_failed = profile_failed || self.web.has_source_failed(ip, previous.meters);
        drop_substitute_counters(&mut reading, previous, source_failed, &unread);
        reading
    }

    /// The `read_method` of a reading at `ip`, by which the cluster knows that a meter was removed on purpose.
    /// `profile_failed` says that a profile failed in the SNMP read.
    pub(crate) fn read_method(&self, facts: &Facts, ip: IpAddr, profile_failed: bool) -> u32 {
        if profile_failed || self.web.has_source_failed(ip, &[]) {
            return 0;
        }

        let http = &self.settings.http;
        let profiles = self.scripts.active().into_iter().filter(|profile| profile.matches_facts(facts));
        let profiles = profiles.flat_map(|profile| profile.sha256);
        let ports = http.ports.iter().flat_map(|port| port.to_be_bytes());
        (fnv1a(profiles.chain(ports).chain([u8::from(http.chromium)])) as u32).max(1)
    }

    /// The `web_problem` of a reading at `ip`. Empty if there is none.
    pub(crate) fn web_problem(&self, ip: IpAddr) -> String {
        self.web.tls_problem(ip).unwrap_or_default()
    }
}

/// The last read of the device that is known at an address. Empty if no device is known there.
#[derive(Clone, Copy)]
pub(crate) struct PreviousRead<'a> {
    pub(crate) facts: &'a Facts,
    pub(crate) meters: &'a [Meter],
    pub(crate) at_ms: u64,
}

/// Drops the counters that only substitute for their usual source: either the source of the device's previous
/// meters, or a skipped profile that might have set the `unread` counters.
pub(crate) fn drop_substitute_counters(
    reading: &mut Reading,
    previous: PreviousRead<'_>,
    source_failed: bool,
    unread: &[&str],
) {
    let previous_evidence = DeviceEvidence::new(previous.facts, "", "");
    let evidence = DeviceEvidence::new(&reading.facts, "", "");
    let is_same_device = evidence.may_be_same_device(&previous_evidence);

    let has_meter = |name: &str| is_same_device && previous.meters.iter().any(|meter| meter.field == name);
    script::omit_unread_counters(reading, unread, has_meter);
    if !is_same_device {
        // Another device's meters say nothing about the usual sources of this one.
        return;
    }

    if source_failed {
        meters::omit_substitute_counters(reading, previous.meters, clock::now().0);
    }
    meters::defer_lower_counters(reading, previous.meters, previous.at_ms);
}
