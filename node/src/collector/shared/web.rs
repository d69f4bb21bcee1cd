//! Visits to devices' web pages and IPP, which fill the gaps in SNMP readings.
//!
//! Invariant: pages never hold up SNMP. A visit may take half a minute, so visits get at most half of the
//! slots for reads. At that limit, a device is reported with its SNMP data and the identity that its pages
//! gave earlier. That identity is reused only for the same MAC address. A counter that was not read just now
//! is never reported, nor is anything from a visit that was cut short.
//!
//! A colour printer's missing split into mono and colour has a backoff of its own. A device that has none is asked once
//! a day, and that delays no visit for another gap.
//!
//! A later visit skips the documents that the device lacks ([`WebMemory`]). That memory is not replicated: after a restart
//! or a move, one visit asks for everything.
//!
//! The first certificate that a device shows is pinned ([`CertPin`]). The pin travels in the observation to
//! the device's row. So it survives restarts and failover, follows the device to another address, needs no
//! table or cleanup, and costs 32 bytes. A login that a device has refused is not offered again.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quire_cluster::clock;
use quire_coordinator::network::printer_reach;
use quire_coordinator::settings::Settings;
use quire_device::script::ProfileRegistry;
use quire_device::web::browser::Browser;
use quire_device::web::http::{DeviceLogin, Fingerprint, is_secure};
use quire_device::web::{
    self, LoginGate, RemoteRenderer, SplitSearch, WebFindings, WebMemory, WebReadOptions,
};
use quire_device::{has_gaps, lacks_essentials, merge};
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::{Counters, Reading};
use quire_proto::store::Meter;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::devices::is_excluded;
use super::web_ports::WebPortLog;
use super::workload::MAX_CONCURRENT_READS;
use crate::web_probe::NetworkPacer;

/// Concurrent visits, each with one connection.
const MAX_ACTIVE_VISITS: usize = 16;
/// Scheduled reads that are in a visit or wait for one: half of all read slots, so the other half is SNMP's.
const MAX_VISITING_READS: usize = MAX_CONCURRENT_READS / 2;
/// The same limit for the reads of sweeps, of which a unit may have 64.
const MAX_VISITING_SWEEP_READS: usize = 24;
/// The backoff for a device that answers on every port but never gives data, and the cap for other failures.
const MAX_BACKOFF_MS: u64 = 24 * 60 * 60 * 1_000;
/// After one failed visit, the next read retries. After the second in a row, a device is left alone for this
/// long, and then for about twice as long each time.
const BASE_BACKOFF_MS: u64 = 10 * 60 * 1_000;
/// The longest backoff for a device whose pages gave data before. A visit to ports that drop everything takes
/// 12 s, so 10,000 such devices use half of what [`MAX_ACTIVE_VISITS`] visits can do in this time.
const MAX_BACKOFF_AFTER_DATA_MS: u64 = 4 * 60 * 60 * 1_000;

/// Unexpected certificates that are logged for one device. Some alternate between two, and one that makes a
/// new certificate for each connection must not fill the log.
const MAX_CERT_WARNINGS: usize = 8;

/// The kind of read that a visit belongs to, which selects the limit that applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadOrigin {
    Scheduled,
    Sweep,
}

/// A device's pinned certificate during one read: the one in its row, or else the first that it shows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CertPin {
    stored: Option<Fingerprint>,
    new: Option<Fingerprint>,
}

impl CertPin {
    /// From the fingerprint in a device's row.
    pub(crate) fn from_stored(bytes: &[u8]) -> CertPin {
        CertPin { stored: bytes.try_into().ok().map(Fingerprint), new: None }
    }

    fn get(&self) -> Option<Fingerprint> {
        self.stored.or(self.new)
    }

    /// Records the certificate that a visit saw. The first one is pinned; a different one is returned.
    fn observe(&mut self, seen: Option<Fingerprint>) -> Option<Fingerprint> {
        match (self.get(), seen) {
            (Some(before), Some(now)) if before != now => return Some(now),
            (None, Some(now)) => self.new = Some(now),
            (Some(_), Some(_)) | (_, None) => {}
        }
        None
    }

    /// The fingerprint that the cluster should pin from now on. Empty if there is no new one.
    pub(crate) fn newly_pinned(&self) -> Bytes {
        self.new.map(|fingerprint| Bytes::copy_from_slice(&fingerprint.0)).unwrap_or_default()
    }
}

/// When a device may be asked again, after visits that gave nothing.
#[derive(Clone, Copy, Default)]
struct VisitBackoff {
    /// In monotonic time ([`clock::monotonic_millis`]).
    until: Millis,
    /// The device's pages or IPP have given data before.
    gave_data: bool,
    /// Visits in a row that gave no data.
    failures: u32,
}

impl VisitBackoff {
    fn is_waiting(self) -> bool {
        clock::monotonic_millis() < self.until
    }

    /// Sets the earliest time of the next visit, after one that has just ended. `has_no_data` says that the device
    /// answered on every port, but gave no data.
    fn update(&mut self, now: Millis, found_data: bool, has_no_data: bool) {
        if found_data {
            self.gave_data = true;
            self.failures = 0;
            return;
        }

        let wait_ms = if has_no_data && !self.gave_data {
            MAX_BACKOFF_MS
        } else {
            let max_ms = if self.gave_data { MAX_BACKOFF_AFTER_DATA_MS } else { MAX_BACKOFF_MS };
            // The factor is 0, 1, 3, 7 and so on. Ten doublings would be a week.
            let factor = (1_u64 << self.failures.min(10)) - 1;
            (BASE_BACKOFF_MS * factor).min(max_ms)
        };

        self.failures = self.failures.saturating_add(1);
        self.until = Millis(now.0.saturating_add(wait_ms));
    }
}

/// What is cached about a device until the process ends or the settings change: about 200 bytes, and 3 KB more
/// if its pages gave data.
#[derive(Clone, Default)]
struct DeviceWebState {
    login_refused: bool,
    /// The device asked for the login without showing its pinned certificate, and has not been visited without a pin
    /// since.
    login_withheld: bool,
    /// The first [`MAX_CERT_WARNINGS`] certificates that differed from the pinned one and were logged.
    unexpected_certs: Vec<Fingerprint>,
    /// For the visits to a device whose SNMP reading lacks essentials.
    backoff: VisitBackoff,
    /// For the requests that are sent only for the split into mono and colour.
    split_backoff: VisitBackoff,
    /// The encoded identity from the last successful visit: a reading without counters and levels.
    identity: Bytes,
    /// Why TLS failed in the last visit.
    visit_tls_problem: Option<String>,
    /// Why TLS failed for the scripts of the last read.
    script_tls_problem: Option<String>,
    /// A profile failed in the last visit.
    profile_failed: bool,
    /// A port or a page gave no response in the last visit.
    has_missed: bool,
    /// See [`WebVisits::is_newly_cut_short`].
    is_newly_cut_short: bool,
    /// The counters that the profiles which the last read skipped might have set.
    unread_counters: Vec<&'static str>,
    memory: Arc<WebMemory>,
    /// When `memory` began or last expired, in monotonic time.
    memory_since: Option<Millis>,
}

impl DeviceWebState {
    /// Records and logs a refused or withheld login. A refused login stays refused.
    fn record_login(&mut self, ip: IpAddr, findings: &WebFindings) {
        if findings.login_refused && !self.login_refused {
            tracing::warn!(
                %ip,
                "the device refused the configured login; it is not offered again: correct [[http_login]] \
                 in the settings"
            );
        }
        self.login_refused |= findings.login_refused;

        if findings.login_withheld && !self.login_withheld {
            tracing::warn!(%ip,
                "the web login is not sent, because the device does not present its pinned \
                 certificate; if you changed its certificate or switched its TLS off: quire device \
                 set {ip} certificate=");
        }
        self.login_withheld |= findings.login_withheld;
    }

    fn tls_problem(&self) -> Option<&String> {
        self.visit_tls_problem.as_ref().or(self.script_tls_problem.as_ref())
    }

    /// Logs a TLS problem, unless it is the known one.
    fn warn_tls_problem(&self, ip: IpAddr, findings: &WebFindings) {
        if let Some(problem) = &findings.tls_problem
            && self.tls_problem() != Some(problem)
        {
            tracing::warn!(
                %ip, problem,
                "the device's pages cannot be read over TLS, so values may be missing: check its HTTPS \
                 settings"
            );
        }
    }

    fn record_split_search(&mut self, findings: &WebFindings) {
        if let Some(search) = findings.split_search {
            let now = clock::monotonic_millis();
            self.split_backoff.update(now, search == SplitSearch::Found, search == SplitSearch::Absent);
        }
    }

    fn record_memory(&mut self, findings: &WebFindings) {
        if let Some(memory) = &findings.memory {
            self.memory = Arc::clone(memory);
            self.memory_since.get_or_insert_with(clock::monotonic_millis);
        }
    }

    /// Lets the next visit ask for all documents, if the last such visit is too long ago.
    fn expire_memory(&mut self, now: Millis) {
        let Some(since) = self.memory_since else { return };
        if Duration::from_millis(now.0.saturating_sub(since.0)) >= self.memory.lifetime() {
            self.memory = Arc::new(self.memory.expired());
            self.memory_since = Some(now);
        }
    }

    /// Logs a certificate that differs from the pinned one, once for each.
    fn warn_unexpected_cert(&mut self, ip: IpAddr, unexpected: Option<Fingerprint>) {
        let Some(met) = unexpected else { return };
        if self.unexpected_certs.len() >= MAX_CERT_WARNINGS || self.unexpected_certs.contains(&met) {
            return;
        }

        tracing::warn!(
            %ip, %met,
            "the device's certificate is not the pinned one: no login is offered; if you changed its \
             certificate: quire device set {ip} certificate="
        );
        self.unexpected_certs.push(met);
    }
}

/// The visits of one node under one version of the settings.
pub(crate) struct WebVisits {
    /// [`MAX_ACTIVE_VISITS`] permits.
    active: Arc<Semaphore>,
    /// [`MAX_VISITING_READS`] permits.
    scheduled_slots: Arc<Semaphore>,
    /// [`MAX_VISITING_SWEEP_READS`] permits.
    sweep_slots: Arc<Semaphore>,
    /// Bounded by the number of devices that the node owns.
    devices: Mutex<HashMap<IpAddr, DeviceWebState>>,
    pub(crate) ports: Arc<WebPortLog>,
    browser: Browser,
    zone: String,
    /// `None` means the built-in profiles.
    profiles: Option<ProfileRegistry>,
    renderer: Option<Arc<dyn RemoteRenderer>>,
    gate: Option<Arc<dyn LoginGate>>,
    /// The engine, which has the rates of single networks.
    pub(super) snmp: Option<quire_snmp::Snmp>,
}

impl WebVisits {
    /// The visits of a node of `zone` with this browser.
    pub(crate) fn new(browser: Browser, zone: &str) -> WebVisits {
        WebVisits {
            active: Arc::new(Semaphore::new(MAX_ACTIVE_VISITS)),
            scheduled_slots: Arc::new(Semaphore::new(MAX_VISITING_READS)),
            sweep_slots: Arc::new(Semaphore::new(MAX_VISITING_SWEEP_READS)),
            devices: Mutex::default(),
            ports: Arc::default(),
            browser,
            zone: zone.to_owned(),
            profiles: None,
            renderer: None,
            gate: None,
            snmp: None,
        }
    }

    /// Adds the profiles that read pages, the renderer for pages that this node cannot render itself, and the gate for
    /// request lists.
    pub(crate) fn with_profiles(
        self,
        profiles: ProfileRegistry,
        renderer: Arc<dyn RemoteRenderer>,
        gate: Arc<dyn LoginGate>,
    ) -> WebVisits {
        WebVisits { profiles: Some(profiles), renderer: Some(renderer), gate: Some(gate), ..self }
    }

    /// Shares the limits but starts with an empty cache, so that changed logins are tried. Visits under way
    /// write what they learn about the old logins to the old cache.
    pub(crate) fn with_empty_cache(&self) -> WebVisits {
        WebVisits {
            active: self.active.clone(),
            scheduled_slots: self.scheduled_slots.clone(),
            sweep_slots: self.sweep_slots.clone(),
            devices: Mutex::default(),
            ports: Arc::default(),
            browser: self.browser.clone(),
            zone: self.zone.clone(),
            profiles: self.profiles.clone(),
            renderer: self.renderer.clone(),
            gate: self.gate.clone(),
            snmp: self.snmp.clone(),
        }
    }

    /// The options with which scripts query a device's web server: those of visits, including pin and login.
    pub(crate) fn script_options(&self, settings: &Settings, ip: IpAddr, pin: &CertPin) -> WebReadOptions {
        let state = self.lock_devices().get(&ip).cloned().unwrap_or_default();
        if is_excluded(ip, &settings.discovery.exclude) {
            return WebReadOptions::default();
        }

        let browser = settings.http.chromium.then(|| self.browser.clone());
        let profiles = self.profiles.clone();
        let pacer = self.snmp.as_ref().and_then(|snmp| NetworkPacer::for_address(snmp, ip));
        WebReadOptions { browser, profiles, pacer, ..visit_options(settings, &self.zone, ip, &state, pin) }
    }

    /// The options of a read by this node, which may hand a page to another node for rendering.
    pub(crate) fn read_options(&self, settings: &Settings, ip: IpAddr, pin: &CertPin) -> WebReadOptions {
        if let Some(state) = self.lock_devices().get_mut(&ip) {
            state.expire_memory(clock::monotonic_millis());
        }

        WebReadOptions {
            remote_renderer: self.renderer.clone(),
            observer: Some(self.ports.clone()),
            gate: self.gate.clone(),
            ..self.script_options(settings, ip, pin)
        }
    }

    /// A slot for a scheduled read that needs the web; `None` at the limit.
    pub(crate) fn try_reserve_read(&self) -> Option<SemaphorePermit<'_>> {
        self.scheduled_slots.try_acquire().ok()
    }

    /// Why the device's pages could not be read over TLS when that was last tried.
    pub(crate) fn tls_problem(&self, ip: IpAddr) -> Option<String> {
        self.lock_devices().get(&ip)?.tls_problem().cloned()
    }

    /// Whether the usual source of one of these meters may have failed in the last visit.
    pub(crate) fn has_source_failed(&self, ip: IpAddr, meters: &[Meter]) -> bool {
        let has_failed =
            |state: &DeviceWebState| state.profile_failed || state.has_missed && needs_web(meters);
        self.lock_devices().get(&ip).is_some_and(has_failed)
    }

    /// Whether the last read lacks what the device's pages gave before, because its visit was cut short. False
    /// from the second failed visit in a row, so that a web server that hangs does not hold back SNMP's meters.
    pub(crate) fn is_newly_cut_short(&self, ip: IpAddr) -> bool {
        self.lock_devices().get(&ip).is_some_and(|state| state.is_newly_cut_short)
    }

    /// The counters that the profiles which the last read skipped might have set.
    pub(crate) fn unread_counters(&self, ip: IpAddr) -> Vec<&'static str> {
        self.lock_devices().get(&ip).map(|state| state.unread_counters.clone()).unwrap_or_default()
    }

    /// Lets the next visit ask for all documents, if the device lacks a meter.
    pub(crate) fn search_for_missing_meters(&self, ip: IpAddr) {
        if let Some(state) = self.lock_devices().get_mut(&ip).filter(|state| !state.memory.has_meters()) {
            state.memory = Arc::new(state.memory.without_skips());
        }
    }

    /// Lets the next read visit the device, however often visits have failed.
    pub(crate) fn end_backoff(&self, ip: IpAddr) {
        if let Some(state) = self.lock_devices().get_mut(&ip) {
            state.backoff.until = Millis(0);
            state.split_backoff.until = Millis(0);
        }
    }

    /// Records the findings of requests that were made outside [`Self::complete`], such as those of scripts.
    pub(crate) fn record_findings(&self, ip: IpAddr, findings: &WebFindings, pin: &mut CertPin) {
        let unexpected_cert = pin.observe(findings.fingerprint);
        let needs_entry = findings.login_refused
            || findings.login_withheld
            || findings.tls_problem.is_some()
            || !findings.unread_counters.is_empty()
            || findings.split_search.is_some()
            || findings.memory.is_some()
            || unexpected_cert.is_some();

        let mut devices = self.lock_devices();
        if needs_entry || devices.contains_key(&ip) {
            let state = devices.entry(ip).or_default();
            state.warn_unexpected_cert(ip, unexpected_cert);
            state.warn_tls_problem(ip, findings);
            state.script_tls_problem.clone_from(&findings.tls_problem);
            state.unread_counters.clone_from(&findings.unread_counters);
            state.record_login(ip, findings);
            state.record_split_search(findings);
            state.record_memory(findings);
        }
    }

    /// Keeps the cached state only of the addresses for which `keep` returns true.
    pub(crate) fn retain(&self, keep: impl Fn(IpAddr) -> bool) {
        self.lock_devices().retain(|ip, _| keep(*ip));
    }

    fn lock_devices(&self) -> MutexGuard<'_, HashMap<IpAddr, DeviceWebState>> {
        self.devices.lock()
    }

    /// Fills the gaps of an SNMP reading from the device's pages and IPP. During a backoff, at an excluded address
    /// or without a free slot, it only adds the cached identity.
    pub(crate) async fn complete(
        &self,
        settings: &Settings,
        reading: Reading,
        ip: IpAddr,
        origin: ReadOrigin,
        pin: &mut CertPin,
    ) -> Reading {
        let needs_no_visit = settings.http.ports.is_empty() || !has_gaps(&reading);
        if let Some(state) = self.lock_devices().get_mut(&ip) {
            state.is_newly_cut_short = false;
            if needs_no_visit {
                state.visit_tls_problem = None;
                state.profile_failed = false;
                state.has_missed = false;
            }
        }
        if needs_no_visit {
            return reading;
        }

        let state = self.lock_devices().get(&ip).cloned().unwrap_or_default();
        let is_for_split = !lacks_essentials(&reading);
        // A visit for the split adds no identity, so a read without that visit must add none either.
        let (backoff, identity) =
            if is_for_split { (state.split_backoff, Bytes::new()) } else { (state.backoff, state.identity) };

        // An operator who has cleared the pin wants the pages to be read now.
        let was_pin_cleared = state.login_withheld && pin.stored.is_none();
        let is_backing_off = backoff.is_waiting() && !was_pin_cleared;
        if is_backing_off || is_excluded(ip, &settings.discovery.exclude) {
            return merge_cached_identity(reading, &identity);
        }

        let slots = match origin {
            ReadOrigin::Scheduled => &self.scheduled_slots,
            ReadOrigin::Sweep => &self.sweep_slots,
        };
        let Ok(_slot) = slots.try_acquire() else { return merge_cached_identity(reading, &identity) };
        let Ok(_permit) = self.active.acquire().await else { return reading };

        let mut options = self.read_options(settings, ip, pin);
        options.skips_split &= !was_pin_cleared;
        let (reading, findings) = web::fill_gaps(reading, ip, &options).await;
        self.finish_visit(ip, reading, &findings, is_for_split, pin)
    }

    /// Records a visit's findings, and returns its reading with the cached identity.
    fn finish_visit(
        &self,
        ip: IpAddr,
        mut reading: Reading,
        findings: &WebFindings,
        is_for_split: bool,
        pin: &mut CertPin,
    ) -> Reading {
        // Look up the state again: another read of the device may have changed it during the visit.
        let mut devices = self.lock_devices();
        let state = devices.entry(ip).or_default();

        state.warn_unexpected_cert(ip, pin.observe(findings.fingerprint));
        state.login_withheld &= pin.stored.is_some();
        state.record_login(ip, findings);
        state.warn_tls_problem(ip, findings);
        state.record_split_search(findings);
        state.record_memory(findings);

        state.visit_tls_problem.clone_from(&findings.tls_problem);
        state.profile_failed = findings.profile_failed;
        state.has_missed = findings.has_missed;

        if !is_for_split {
            reading = merge_cached_identity(reading, &state.identity);
            let found_data = findings.found && !findings.is_cut_short;
            if found_data {
                state.identity = convert::encode(&identity_of(&reading));
            }
            state.backoff.update(clock::monotonic_millis(), found_data, findings.has_no_data);
        }

        let backoff = if is_for_split { state.split_backoff } else { state.backoff };
        state.is_newly_cut_short = findings.is_cut_short && backoff.gave_data && backoff.failures == 1;
        reading
    }
}

/// True if one of these meters comes from a page or from IPP, and not from an OID.
pub(crate) fn needs_web(meters: &[Meter]) -> bool {
    meters.iter().any(printer_reach::is_from_web)
}

/// Adds to `reading` the identity that the device's pages gave earlier. Only an equal MAC address, not the IP
/// address, shows that it is the same device.
fn merge_cached_identity(reading: Reading, identity: &[u8]) -> Reading {
    let identity = convert::decode(identity).unwrap_or_default();
    let is_same_device = reading.facts.mac.is_some() && reading.facts.mac == identity.facts.mac;
    if is_same_device { merge(reading, identity, Reading::default()) } else { reading }
}

fn visit_options(
    settings: &Settings,
    zone: &str,
    ip: IpAddr,
    state: &DeviceWebState,
    pin: &CertPin,
) -> WebReadOptions {
    let login = settings.http_logins.iter().find(|login| login.is_for(zone, ip));
    let login = login.filter(|_| !state.login_refused);

    let mut ports = settings.http_ports_with(login);
    if login.is_some() && pin.get().is_some() {
        // The login is sent only over TLS, so try those ports first: a port without TLS may show only some of the
        // pages.
        ports.sort_by_key(|port| !is_secure(*port));
    }

    WebReadOptions {
        ports,
        ipp: true,
        try_all_families: false,
        skips_split: state.split_backoff.is_waiting(),
        login: login.map(|login| Arc::new(DeviceLogin::new(&login.user, login.password.expose()))),
        pin: pin.get(),
        memory: Arc::clone(&state.memory),
        ..WebReadOptions::default()
    }
}

/// The parts of a reading that do not change between two reads, with their sources.
fn identity_of(reading: &Reading) -> Reading {
    let mut sources = reading.sources.clone();
    sources.retain(|field, _| {
        !field.contains('.') && !matches!(field.as_str(), "status" | "conditions" | "display")
    });

    Reading {
        facts: reading.facts.clone(),
        counters: Counters::default(),
        sources,
        via: reading.via.clone(),
        ..Reading::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::{StatusCode, header};
    use axum::response::IntoResponse as _;
    use quire_coordinator::metering::meters;
    use quire_device::responder::MemoryResponder;
    use quire_proto::reading::Via;
    use std::sync::atomic::{AtomicUsize, Ordering};

    fn settings(text: &str) -> Settings {
        Settings::parse(text).unwrap()
    }

    #[test]
    fn web_login_is_offered_only_in_its_segment_and_never_after_a_refusal() {
        let settings = settings(
            "[[http_login]]\nsegment = \"10.1.0.0/16\"\nuser = \"viewer\"\npassword = \"top secret\"\n",
        );
        let options = |ip: &str, state: &DeviceWebState| {
            visit_options(&settings, "hq", ip.parse().unwrap(), state, &CertPin::default())
        };
        let mut state = DeviceWebState::default();

        let inside = options("10.1.2.3", &state);
        assert!(inside.login.is_some());
        assert!(!format!("{inside:?}").contains("top secret"));
        assert!(options("10.2.2.3", &state).login.is_none());

        state.login_refused = true;
        assert!(options("10.1.2.3", &state).login.is_none());
    }

    #[test]
    fn web_login_of_a_zone_is_not_offered_in_another_zone() {
        let settings = settings(
            "[[http_login]]\nsegment = \"10.1.0.0/16\"\nzone = \"a\"\nuser = \"u\"\npassword = \"p\"\n",
        );
        let ip = "10.1.2.3".parse().unwrap();
        let offers = |zone| {
            WebVisits::new(Browser::off(), zone)
                .script_options(&settings, ip, &CertPin::default())
                .login
                .is_some()
        };

        assert_eq!(["a", "b"].map(offers), [true, false]);
    }

    #[test]
    fn tls_ports_come_first_for_a_device_with_a_login_and_a_pinned_certificate() {
        let text =
            "[[http_login]]\nsegment = \"10.1.0.0/16\"\nuser = \"viewer\"\npassword = \"top secret\"\n";
        let ports = |ip: &str, pin| {
            visit_options(&settings(text), "hq", ip.parse().unwrap(), &DeviceWebState::default(), &pin).ports
        };

        assert_eq!(ports("10.1.2.3", CertPin::from_stored(&[1; 32])), [443, 80, 8080]);
        assert_eq!(ports("10.1.2.3", CertPin::default()), [80, 443, 8080]);
        assert_eq!(ports("10.2.2.3", CertPin::from_stored(&[1; 32])), [80, 443, 8080], "it gets none");
    }

    #[tokio::test]
    async fn withheld_web_login_is_sent_once_the_pinned_certificate_is_cleared() {
        let page = "<ProductUsageDyn><PrinterSubunit><TotalImpressions>7</TotalImpressions></PrinterSubunit></ProductUsageDyn>";
        let router = axum::Router::new().fallback(move |headers: header::HeaderMap| async move {
            match headers.contains_key(header::AUTHORIZATION) {
                true => page.into_response(),
                false => {
                    (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, "Basic realm=x")]).into_response()
                }
            }
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let settings = settings(&format!(
            "[http]\nports = [{}]\n[[http_login]]\nsegment = \"127.0.0.1\"\nuser = \"viewer\"\npassword = \"x\"\n",
            listener.local_addr().unwrap().port()
        ));
        tokio::spawn(async move { axum::serve(listener, router).await });

        let ip: IpAddr = "127.0.0.1".parse().unwrap();
        let mut snmp_reading = Reading { via: vec![Via::SnmpV2c], ..Reading::default() };
        snmp_reading.facts.vendor = Some("HP".into());
        let web = WebVisits::new(Browser::off(), "hq");
        let read = async |mut pin: CertPin| {
            web.complete(&settings, snmp_reading.clone(), ip, ReadOrigin::Scheduled, &mut pin)
                .await
                .counters
                .total
        };

        assert_eq!(read(CertPin::from_stored(&[1; 32])).await, None);
        let state = web.lock_devices()[&ip].clone();
        assert!(state.login_withheld && state.backoff.is_waiting());

        assert_eq!(read(CertPin::default()).await, Some(7), "it is asked at once");
        assert!(!web.lock_devices()[&ip].login_withheld);
    }

    #[test]
    fn certificate_pin_and_login_refusal_found_by_a_script_apply_to_later_web_visits() {
        let settings = settings(
            "[discovery]\nexclude = [\"10.1.0.5\"]\n[[http_login]]\nsegment = \"10.1.0.0/16\"\n\
             user = \"viewer\"\npassword = \"top secret\"\n",
        );
        let web = WebVisits::new(Browser::off(), "hq");
        let ip = "10.1.2.3".parse().unwrap();
        let first = Fingerprint([1; 32]);
        let other = Fingerprint([2; 32]);
        let mut pin = CertPin::default();

        let before = web.script_options(&settings, ip, &pin);
        assert!(before.login.is_some() && before.pin.is_none() && pin.newly_pinned().is_empty());

        web.record_findings(
            ip,
            &WebFindings { fingerprint: Some(first), ..WebFindings::default() },
            &mut pin,
        );
        let findings =
            WebFindings { fingerprint: Some(other), login_refused: true, ..WebFindings::default() };
        web.record_findings(ip, &findings, &mut pin);
        let options = web.script_options(&settings, ip, &pin);
        assert_eq!((options.pin, options.login.is_none()), (Some(first), true));
        assert_eq!(web.lock_devices()[&ip].unexpected_certs, [other], "it was warned of");

        // The next read, on any node, starts from the stored pin and has no new one to report.
        let mut next = CertPin::from_stored(&pin.newly_pinned());
        web.record_findings(ip, &findings, &mut next);
        assert_eq!((next.get(), next.newly_pinned().is_empty()), (Some(first), true));

        assert_eq!(CertPin::from_stored(b"no digest"), CertPin::default());
        assert!(
            web.script_options(&settings, "10.1.0.5".parse().unwrap(), &pin).ports.is_empty(),
            "excluded"
        );
    }

    #[test]
    fn devices_tls_problem_is_cleared_by_a_web_read_without_that_problem() {
        let web = WebVisits::new(Browser::off(), "hq");
        let ip = "10.1.2.3".parse().unwrap();
        let findings =
            WebFindings { tls_problem: Some("Switch TLS 1.2 on.".into()), ..WebFindings::default() };

        web.record_findings(ip, &findings, &mut CertPin::default());
        assert_eq!(web.tls_problem(ip), findings.tls_problem);

        web.record_findings(ip, &WebFindings::default(), &mut CertPin::default());
        assert_eq!(web.tls_problem(ip), None);
    }

    #[test]
    fn web_login_refused_under_old_settings_does_not_block_the_new_login() {
        let settings = settings(
            "[[http_login]]\nsegment = \"10.1.0.0/16\"\nuser = \"viewer\"\npassword = \"top secret\"\n",
        );
        let ip = "10.1.2.3".parse().unwrap();
        let old = WebVisits::new(Browser::off(), "hq");
        let new = old.with_empty_cache();
        let mut pin = CertPin::default();

        let _permit = old.active.try_acquire().unwrap();
        old.record_findings(ip, &WebFindings { login_refused: true, ..WebFindings::default() }, &mut pin);

        assert!(old.script_options(&settings, ip, &pin).login.is_none());
        assert!(new.script_options(&settings, ip, &pin).login.is_some());
        assert_eq!(new.active.available_permits(), MAX_ACTIVE_VISITS - 1, "the permits are shared");
    }

    #[test]
    fn web_visit_cache_pruning_keeps_only_the_state_of_the_given_addresses() {
        let web = WebVisits::new(Browser::off(), "hq");
        let stays: IpAddr = "10.1.2.3".parse().unwrap();
        let left: IpAddr = "10.1.3.3".parse().unwrap();
        for ip in [stays, left] {
            web.record_findings(
                ip,
                &WebFindings { login_refused: true, ..WebFindings::default() },
                &mut CertPin::default(),
            );
        }

        web.retain(|ip| ip == stays);

        assert_eq!(web.lock_devices().keys().collect::<Vec<_>>(), [&stays]);
    }

    #[test]
    fn each_unexpected_device_certificate_is_logged_once_up_to_a_limit() {
        let web = WebVisits::new(Browser::off(), "hq");
        let ip = "10.1.2.3".parse().unwrap();
        let mut pin = CertPin::from_stored(&[1; 32]);
        let mut show_cert = |byte| {
            let findings =
                WebFindings { fingerprint: Some(Fingerprint([byte; 32])), ..WebFindings::default() };
            web.record_findings(ip, &findings, &mut pin);
            web.lock_devices().get(&ip).map_or(0, |state| state.unexpected_certs.len())
        };

        // The list grows with each warning.
        assert_eq!([1, 2, 3, 2, 3, 1, 2].map(&mut show_cert), [0, 1, 2, 2, 2, 2, 2]);
        assert_eq!((4..100).map(show_cert).max(), Some(MAX_CERT_WARNINGS));
    }

    #[test]
    fn device_identity_cached_from_web_pages_holds_no_counters() {
        let mut reading = Reading { via: vec![Via::SnmpV2c, Via::Http], ..Reading::default() };
        reading.facts.serial = Some("S1".into());
        reading.counters.total = Some(7);
        for field in ["serial", "counters.total", "supplies.1.percent", "status"] {
            reading.sources.insert(field.into(), "/x".into());
        }

        let kept = identity_of(&reading);

        assert!(kept.counters.is_empty() && kept.facts.serial.is_some());
        assert_eq!(kept.sources.keys().collect::<Vec<_>>(), ["serial"]);
    }

    #[test]
    fn cached_serial_number_is_reused_only_for_the_same_mac_address() {
        let with = |mac: &str, serial: Option<&str>| {
            let mut reading = Reading::default();
            reading.facts.mac = mac.parse().ok();
            reading.facts.serial = serial.map(str::to_owned);
            reading
        };
        let before = convert::encode(&with("00:11:22:33:44:55", Some("S1")));

        let same = merge_cached_identity(with("00:11:22:33:44:55", None), &before);
        assert_eq!(same.facts.serial.as_deref(), Some("S1"));
        assert_eq!(merge_cached_identity(with("00:11:22:33:44:66", None), &before).facts.serial, None);
        assert_eq!(merge_cached_identity(with("", None), &before).facts.serial, None);
    }

    #[tokio::test]
    async fn device_read_without_a_web_visit_gets_the_cached_identity_but_no_cached_counter() {
        let page = "<ProductUsageDyn><PrinterSubunit><TotalImpressions>7</TotalImpressions></PrinterSubunit></ProductUsageDyn>";
        let config = "<ProductConfigDyn><ProductInformation><SerialNumber>CND8F5PF0F</SerialNumber></ProductInformation></ProductConfigDyn>";
        let router = axum::Router::new()
            .route("/DevMgmt/ProductUsageDyn.xml", axum::routing::get(move || async move { page }))
            .route("/DevMgmt/ProductConfigDyn.xml", axum::routing::get(move || async move { config }));
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let server = tokio::spawn(async move { axum::serve(listener, router).await });

        let settings = settings(&format!("[http]\nports = [{port}]\n"));
        let ip: IpAddr = "127.0.0.1".parse().unwrap();
        let mut snmp_reading = Reading { via: vec![Via::SnmpV2c], ..Reading::default() };
        snmp_reading.facts.vendor = Some("HP".into());
        snmp_reading.facts.mac = "00:11:22:33:44:55".parse().ok();
        let web = WebVisits::new(Browser::off(), "hq");
        let mut pin = CertPin::default();

        let completed =
            web.complete(&settings, snmp_reading.clone(), ip, ReadOrigin::Scheduled, &mut pin).await;
        assert_eq!(
            (completed.facts.serial.as_deref(), completed.counters.total),
            (Some("CND8F5PF0F"), Some(7))
        );
        assert_eq!(completed.via, [Via::SnmpV2c, Via::Http]);

        // Without a free slot, the reading has only the SNMP data and the cached identity.
        let _taken = web.sweep_slots.try_acquire_many(24).unwrap();
        let bare = web.complete(&settings, snmp_reading.clone(), ip, ReadOrigin::Sweep, &mut pin).await;
        assert_eq!((bare.facts.serial.as_deref(), bare.counters.total), (Some("CND8F5PF0F"), None));

        // An excluded address is not visited either.
        server.abort();
        let settings =
            self::settings(&format!("[discovery]\nexclude = [\"127.0.0.1\"]\n[http]\nports = [{port}]\n"));
        let excluded = web.complete(&settings, snmp_reading, ip, ReadOrigin::Scheduled, &mut pin).await;
        assert_eq!(excluded.counters.total, None);
    }

    #[test]
    fn web_visit_backoff_jumps_to_a_day_only_for_pages_that_never_gave_data() {
        let now = Millis(1_000);
        let wait = |state: &mut VisitBackoff, has_no_data| {
            state.update(now, false, has_no_data);
            state.until.0 - now.0
        };

        assert_eq!(wait(&mut VisitBackoff::default(), true), MAX_BACKOFF_MS);

        for (gave_data, max_ms) in [(false, MAX_BACKOFF_MS), (true, MAX_BACKOFF_AFTER_DATA_MS)] {
            let mut state = VisitBackoff { gave_data, ..VisitBackoff::default() };
            let waits: Vec<u64> = (0..40).map(|_| wait(&mut state, gave_data)).collect();
            assert_eq!(waits[..4], [0, BASE_BACKOFF_MS, 3 * BASE_BACKOFF_MS, 7 * BASE_BACKOFF_MS]);
            assert_eq!(waits.iter().max(), Some(&max_ms));

            state.update(now, true, false);
            assert_eq!(wait(&mut state, gave_data), 0, "a successful visit resets the backoff");
        }
    }

    /// A web server that is busy once costs only the counters of that read.
    #[tokio::test]
    async fn failed_visit_to_a_devices_web_pages_is_retried_by_the_next_read() {
        let busy = Arc::new(std::sync::atomic::AtomicBool::new(true));
        let state = Arc::clone(&busy);
        let router = axum::Router::new().fallback(move || async move {
            let page = "<ProductUsageDyn><PrinterSubunit><TotalImpressions>7</TotalImpressions></PrinterSubunit></ProductUsageDyn>";
            let busy = state.load(std::sync::atomic::Ordering::SeqCst);
            let status = if busy { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::OK };
            (status, page)
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let settings = settings(&format!("[http]\nports = [{}]\n", listener.local_addr().unwrap().port()));
        tokio::spawn(async move { axum::serve(listener, router).await });

        let ip: IpAddr = "127.0.0.1".parse().unwrap();
        let mut snmp_reading = Reading { via: vec![Via::SnmpV2c], ..Reading::default() };
        snmp_reading.facts.vendor = Some("HP".into());
        let web = WebVisits::new(Browser::off(), "hq");
        let mut pin = CertPin::default();

        let bare = web.complete(&settings, snmp_reading.clone(), ip, ReadOrigin::Scheduled, &mut pin).await;
        assert_eq!(bare.counters.total, None);

        busy.store(false, std::sync::atomic::Ordering::SeqCst);
        let completed =
            web.complete(&settings, snmp_reading.clone(), ip, ReadOrigin::Scheduled, &mut pin).await;
        assert_eq!((completed.counters.total, web.is_newly_cut_short(ip)), (Some(7), false));

        // Now that the pages have given data, the first read without them is held back, and only the first.
        busy.store(true, std::sync::atomic::Ordering::SeqCst);
        for is_held_back in [true, false] {
            let bare =
                web.complete(&settings, snmp_reading.clone(), ip, ReadOrigin::Scheduled, &mut pin).await;
            assert_eq!((bare.counters.total, web.is_newly_cut_short(ip)), (None, is_held_back));
        }

        let from = |source: &str| [Meter { source: source.to_owned(), ..Meter::default() }];
        assert!(web.has_source_failed(ip, &from("/DevMgmt/ProductUsageDyn.xml")));
        assert!(!web.has_source_failed(ip, &from("1.3.6.1.2.1.43.10.2.1.4.1.1")));
    }

    /// An HP with a cyan toner, whose SNMP reading has everything but the split.
    fn colour_printer(total: u64) -> Reading {
        let printer = MemoryResponder::parse(&format!(
            "1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.11.2.3.9.1\n1.3.6.1.2.1.43.5.1.1.17.1|4|SER12345\n\
             1.3.6.1.2.1.43.10.2.1.4.1.1|65|{total}\n1.3.6.1.2.1.43.11.1.1.6.1.1|4|Cyan Toner\n\
             1.3.6.1.2.1.43.11.1.1.8.1.1|2|100\n1.3.6.1.2.1.43.11.1.1.9.1.1|2|61\n"
        ));
        *printer.read(Via::SnmpV2c, None).0.reading.unwrap()
    }

    #[tokio::test]
    async fn colour_printer_without_a_split_is_left_alone_and_a_later_split_counts_only_new_pages() {
        let usage = Arc::new(Mutex::new("<TotalImpressions>5000</TotalImpressions>".to_owned()));
        let requests = Arc::new(AtomicUsize::new(0));
        let served = Arc::clone(&usage);
        let counted = Arc::clone(&requests);
        let router = axum::Router::new().fallback(move || {
            counted.fetch_add(1, Ordering::SeqCst);
            let usage = served.lock();
            std::future::ready(format!(
                "<ProductUsageDyn><PrinterSubunit>{usage}</PrinterSubunit></ProductUsageDyn>"
            ))
        });
        let ip = IpAddr::from([127, 0, 79, 3]);
        let listener = tokio::net::TcpListener::bind((ip, 0)).await.unwrap();
        let settings = settings(&format!("[http]\nports = [{}]\n", listener.local_addr().unwrap().port()));
        tokio::spawn(async move { axum::serve(listener, router).await });

        let web = WebVisits::new(Browser::off(), "hq");
        let read = async |reading: Reading| {
            let reading =
                web.complete(&settings, reading, ip, ReadOrigin::Scheduled, &mut CertPin::default()).await;
            (reading, requests.swap(0, Ordering::SeqCst))
        };

        let (first, sent) = read(colour_printer(5_000)).await;
        assert!(sent > 0 && first == colour_printer(5_000), "{sent} {first:?}");
        assert_eq!(read(colour_printer(5_000)).await.1, 0);

        let mut without_total = colour_printer(5_000);
        without_total.counters.total = None;
        assert_eq!(read(without_total).await.0.counters.total, Some(5_000), "another gap is filled at once");

        web.end_backoff(ip);
        let mut counting = Vec::new();
        meters::advance(&mut counting, &first, 1_000);
        for (total, color) in [(5_100, 1_098), (5_130, 1_128)] {
            *usage.lock() = format!(
                "<MonochromeImpressions>4000</MonochromeImpressions><ColorImpressions>{color}</ColorImpressions>"
            );
            let events = meters::advance(&mut counting, &read(colour_printer(total)).await.0, total);
            assert!(events.is_empty(), "{events:?}");
        }

        let used: Vec<(&str, u64)> =
            counting.iter().map(|meter| (&*meter.field, meters::usage(meter))).collect();
        assert_eq!(used, [("total", 130), ("mono", 0), ("color", 30)]);
    }

    #[tokio::test]
    async fn later_visits_skip_missing_documents_until_the_memory_expires() {
        let requests = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&requests);
        let router = axum::Router::new().fallback(move |request: axum::extract::Request| {
            counted.fetch_add(1, Ordering::SeqCst);
            std::future::ready(match request.uri().path() {
                "/cdm/system/v1/identity" => r#"{"makeAndModel": "Color LaserJet"}"#.into_response(),
                "/cdm/deviceUsage/v1/lifetimeCounters" => {
                    r#"{"printUsage": {"impressions": {"monochrome": 70, "color": 30, "total": 100}}}"#
                        .into_response()
                }
                _ => StatusCode::NOT_FOUND.into_response(),
            })
        });
        let ip = IpAddr::from([127, 0, 79, 5]);
        let listener = tokio::net::TcpListener::bind((ip, 0)).await.unwrap();
        let settings = settings(&format!("[http]\nports = [{}]\n", listener.local_addr().unwrap().port()));
        tokio::spawn(async move { axum::serve(listener, router).await });

        let web = WebVisits::new(Browser::off(), "hq");
        let requests_of_read = async || {
            let mut pin = CertPin::default();
            let reading =
                web.complete(&settings, colour_printer(100), ip, ReadOrigin::Scheduled, &mut pin).await;
            assert_eq!(reading.counters.color, Some(30));
            requests.swap(0, Ordering::SeqCst)
        };

        let first = requests_of_read().await;
        assert!(first > 6, "{first}");
        assert_eq!(requests_of_read().await, 3);

        web.search_for_missing_meters(ip);
        assert_eq!(requests_of_read().await, 3, "no meter is missing");

        let next_week = Millis(clock::monotonic_millis().0 + 7 * MAX_BACKOFF_MS);
        web.lock_devices().get_mut(&ip).unwrap().expire_memory(next_week);
        assert_eq!(requests_of_read().await, first);
        assert_eq!(requests_of_read().await, 3);
    }

    /// A scheduled read and a sweep may read a device at the same time.
    #[tokio::test]
    async fn web_login_refused_in_a_concurrent_read_stays_refused_after_a_web_visit() {
        let web = Arc::new(WebVisits::new(Browser::off(), "hq"));
        let ip = IpAddr::from([127, 0, 0, 1]);
        let other = web.clone();
        let router = axum::Router::new().fallback(move || async move {
            let refused = WebFindings { login_refused: true, ..WebFindings::default() };
            other.record_findings(ip, &refused, &mut CertPin::default());
            StatusCode::NOT_FOUND
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let settings = settings(&format!("[http]\nports = [{}]\n", listener.local_addr().unwrap().port()));
        tokio::spawn(async move { axum::serve(listener, router).await });

        let mut snmp_reading = Reading { via: vec![Via::SnmpV2c], ..Reading::default() };
        snmp_reading.facts.vendor = Some("HP".into());

        web.complete(&settings, snmp_reading, ip, ReadOrigin::Scheduled, &mut CertPin::default()).await;

        assert!(web.lock_devices()[&ip].login_refused);
    }

    #[tokio::test]
    async fn device_web_pages_are_not_visited_if_no_http_ports_are_configured() {
        let settings = settings("[http]\nports = []\n");
        let web = WebVisits::new(Browser::off(), "hq");
        let mut pin = CertPin::default();
        let ip = "127.0.0.1".parse().unwrap();

        let completed =
            web.complete(&settings, Reading::default(), ip, ReadOrigin::Scheduled, &mut pin).await;

        assert_eq!(completed, Reading::default());
        assert!(web.lock_devices().is_empty());
    }
}
