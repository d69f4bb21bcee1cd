//! Devices' own pages and IPP in the collector: what SNMP leaves open, without ever holding up SNMP.
//!
//! A visit may take half a minute, so it needs a place in a lane that is narrower than the room for reads: at the
//! bound a device is reported as SNMP has it, with what its pages said of its identity before. It must never report
//! a counter that was not read just now.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use quire_coordinator::settings::Settings;
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::{Counters, Reading};
use tokio::sync::Semaphore;

use super::excluded;
use crate::clock;
use crate::device::web::browser::Browser;
use crate::device::web::http::{Fingerprint, Login, is_secure};
use crate::device::web::{self, Asking, Learnt};
use crate::device::{lacks, merge};

/// Visits at the same time, one connection each: as many sockets.
const ACTIVE: usize = 16;
/// Scheduled reads in or waiting for a visit: half the room for reads, so the other half is always SNMP's.
const READING: usize = super::READS / 2;
/// The same of reads during sweeps, of which there may be 64 a unit.
const SWEEPING: usize = 24;
/// How long a device is left alone that answers on each port and never says anything, and in the end any other that is
/// asked in vain.
const NOTHING_FOR_MS: u64 = 24 * 60 * 60 * 1_000;
/// After a visit that failed the next read tries again; after the second in a row a device is left alone for this long,
/// then for about twice as long each time.
const RETRY_MS: u64 = 10 * 60 * 1_000;
/// The longest such wait where pages said something before. A visit to ports that drop everything takes 12 s: 10,000 such
/// devices take half of what [`ACTIVE`] visits can do in that time.
const SPOKE_FOR_MS: u64 = 4 * 60 * 60 * 1_000;

/// Certificates that one device is warned of for: some show two in turn, and one that makes another for each connection
/// must not fill the log.
const STRANGE: usize = 8;

/// Which reads a visit takes room from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Lane {
    /// Those of the schedule.
    Read,
    /// Those of new devices in a sweep.
    Sweep,
}

/// The certificate of one device through one read: the one that the cluster knows it by, else the first that it shows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Pin {
    known: Option<Fingerprint>,
    new: Option<Fingerprint>,
}

impl Pin {
    /// As a device's row has it.
    pub(super) fn of(stored: &[u8]) -> Pin {
        Pin { known: stored.try_into().ok().map(Fingerprint), new: None }
    }

    fn get(&self) -> Option<Fingerprint> {
        self.known.or(self.new)
    }

    /// Takes note of what a visit met; the first one stays, and another one is given back.
    fn meet(&mut self, met: Option<Fingerprint>) -> Option<Fingerprint> {
        match (self.get(), met) {
            (Some(before), Some(now)) if before != now => return Some(now),
            (None, Some(now)) => self.new = Some(now),
            (Some(_), Some(_)) | (_, None) => {}
        }
        None
    }

    /// What the cluster should pin from now on; empty where that is nothing new.
    pub(super) fn news(&self) -> Bytes {
        self.new.map(|fingerprint| Bytes::copy_from_slice(&fingerprint.0)).unwrap_or_default()
    }
}

/// What is remembered of a device, until the process ends or the settings change: some 200 octets, and 500 more where its pages
/// said something.
#[derive(Clone, Default)]
struct Known {
    login_refused: bool,
    /// It wanted the login without its pinned certificate, and has not been visited without a pin since.
    login_withheld: bool,
    /// Certificates that are not the pinned one, which were warned of: the first [`STRANGE`].
    strange: Vec<Fingerprint>,
    /// In steady time ([`clock::ticks`]).
    nothing_until: Millis,
    /// Its pages or IPP said something before.
    spoke: bool,
    /// Visits in a row that brought nothing.
    failures: u32,
    /// What its pages said last, without counters and levels, as it is stored.
    identity: Bytes,
}

impl Known {
    /// A refused login stays refused.
    fn learn(&mut self, ip: IpAddr, learnt: &Learnt) {
        if learnt.login_refused && !self.login_refused {
            tracing::warn!(%ip, "the device refused the configured login; it is not offered again");
        }
        self.login_refused |= learnt.login_refused;
        if learnt.login_withheld && !self.login_withheld {
            tracing::warn!(%ip,
                "the device wants its login without its pinned certificate, and does not get it; if you changed its \
                 certificate or switched its TLS off: quire device set {ip} certificate=");
        }
        self.login_withheld |= learnt.login_withheld;
    }

    /// Says when the next visit may be, after one that ended now; `found` and `mute` as in [`Learnt`].
    fn plan(&mut self, now: Millis, found: bool, mute: bool) {
        if found {
            (self.spoke, self.failures) = (true, 0);
            return;
        }
        let wait_ms = match (self.spoke, mute) {
            (false, true) => NOTHING_FOR_MS,
            (spoke, _) => {
                let longest = if spoke { SPOKE_FOR_MS } else { NOTHING_FOR_MS };
                // 0, 1, 3, 7... times; ten doublings are a week.
                (RETRY_MS * ((1_u64 << self.failures.min(10)) - 1)).min(longest)
            }
        };
        self.failures = self.failures.saturating_add(1);
        self.nothing_until = Millis(now.0.saturating_add(wait_ms));
    }

    /// Warns of another certificate, once for each.
    fn warn_of(&mut self, ip: IpAddr, strange: Option<Fingerprint>) {
        let room = self.strange.len() < STRANGE;
        if let Some(met) = strange.filter(|met| room && !self.strange.contains(met)) {
            tracing::warn!(%ip, %met, "the device's certificate is not the pinned one: no login is offered");
            self.strange.push(met);
        }
    }
}

/// The visits of one node under one version of the settings.
pub(crate) struct Web {
    active: Arc<Semaphore>,
    reading: Arc<Semaphore>,
    sweeping: Arc<Semaphore>,
    /// A bound is the number of devices that a node owns.
    known: Mutex<HashMap<IpAddr, Known>>,
    browser: Browser,
    zone: String,
}

impl Web {
    /// The visits of a node of `zone` with this browser.
    pub(super) fn new(browser: Browser, zone: &str) -> Web {
        Web {
            active: Arc::new(Semaphore::new(ACTIVE)),
            reading: Arc::new(Semaphore::new(READING)),
            sweeping: Arc::new(Semaphore::new(SWEEPING)),
            known: Mutex::default(),
            browser,
            zone: zone.to_owned(),
        }
    }

    /// The same room with nothing remembered, so that changed logins are tried. What visits under way learn of the old
    /// ones stays with these.
    pub(super) fn afresh(&self) -> Web {
        Web {
            active: self.active.clone(),
            reading: self.reading.clone(),
            sweeping: self.sweeping.clone(),
            known: Mutex::default(),
            browser: self.browser.clone(),
            zone: self.zone.clone(),
        }
    }

    /// How scripts may ask a device's web server: as visits do, certificate and login included.
    pub(super) fn asking(&self, settings: &Settings, ip: IpAddr, pin: &Pin) -> Asking {
        let known = self.known().get(&ip).cloned().unwrap_or_default();
        if excluded(ip, &settings.discovery.exclude) {
            return Asking::default();
        }
        let browser = settings.http.chromium.then(|| self.browser.clone());
        Asking { browser, ..asking(settings, (&self.zone, ip), &known, pin) }
    }

    /// Remembers what somebody learnt of a device's web server.
    pub(super) fn learn(&self, ip: IpAddr, learnt: &Learnt, pin: &mut Pin) {
        let strange = pin.meet(learnt.fingerprint);
        if learnt.login_refused || learnt.login_withheld || strange.is_some() {
            let mut known = self.known();
            let known = known.entry(ip).or_default();
            known.warn_of(ip, strange);
            known.learn(ip, learnt);
        }
    }

    /// Keeps what is remembered of these addresses alone.
    pub(super) fn retain(&self, keep: impl Fn(IpAddr) -> bool) {
        self.known().retain(|ip, _| keep(*ip));
    }

    fn known(&self) -> MutexGuard<'_, HashMap<IpAddr, Known>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// `standard` with what pages and IPP add, where it lacks something and there is room.
    pub(super) async fn complete(
        &self,
        settings: &Settings,
        standard: Reading,
        ip: IpAddr,
        lane: Lane,
        pin: &mut Pin,
    ) -> Reading {
        if settings.http.ports.is_empty() || !lacks(&standard) {
            return standard;
        }
        let known = self.known().get(&ip).cloned().unwrap_or_default();
        let room = match lane {
            Lane::Read => &self.reading,
            Lane::Sweep => &self.sweeping,
        };
        // Who takes the certificate away wants the pages now.
        let is_freed = known.login_withheld && pin.known.is_none();
        let waits = clock::ticks() < known.nothing_until && !is_freed;
        if waits || excluded(ip, &settings.discovery.exclude) {
            return remember(standard, &known.identity);
        }
        let Ok(_room) = room.try_acquire() else { return remember(standard, &known.identity) };
        let Ok(_turn) = self.active.acquire().await else { return standard };
        let asking = asking(settings, (&self.zone, ip), &known, pin);
        let (whole, learnt) = web::complete(standard, ip, &asking).await;
        // As it is by now: another read of the device may have learnt something meanwhile.
        let mut all = self.known();
        let known = all.entry(ip).or_default();
        known.warn_of(ip, pin.meet(learnt.fingerprint));
        known.login_withheld &= pin.known.is_some();
        known.learn(ip, &learnt);
        let whole = remember(whole, &known.identity);
        if learnt.found {
            known.identity = convert::encode(&identity(&whole));
        }
        known.plan(clock::ticks(), learnt.found, learnt.mute);
        whole
    }
}

/// `reading` with what the same device said of its identity before. An address is no identity: only a hardware
/// address that is the same says that this is the same device.
fn remember(reading: Reading, identity: &[u8]) -> Reading {
    let identity = convert::decode(identity).unwrap_or_default();
    let same = reading.facts.mac.is_some() && reading.facts.mac == identity.facts.mac;
    if same { merge(reading, identity, Reading::default()) } else { reading }
}

fn asking(settings: &Settings, (zone, ip): (&str, IpAddr), known: &Known, pin: &Pin) -> Asking {
    let login = settings.http_logins.iter().find(|login| login.is_for(zone, ip));
    let login = login.filter(|_| !known.login_refused);
    let mut ports = settings.http.ports.clone();
    if login.is_some() && pin.get().is_some() {
        // The login goes over TLS alone, and a port without it may show some of the pages.
        ports.sort_by_key(|port| !is_secure(*port));
    }
    Asking {
        ports,
        ipp: true,
        unknown: false,
        login: login.map(|login| Arc::new(Login::new(&login.user, login.password.expose()))),
        pin: pin.get(),
        browser: None,
        elsewhere: None,
    }
}

/// What does not change between two reads, with its sources.
fn identity(reading: &Reading) -> Reading {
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
    use quire_proto::reading::Via;

    fn settings(text: &str) -> Settings {
        Settings::parse(text).unwrap()
    }

    #[test]
    fn a_login_is_for_its_segment_and_never_after_a_refusal() {
        let settings = settings(
            "[[http_login]]\nsegment = \"10.1.0.0/16\"\nuser = \"viewer\"\npassword = \"top secret\"\n",
        );
        let mut known = Known::default();
        let none = Pin::default();
        let asked = asking(&settings, ("hq", "10.1.2.3".parse().unwrap()), &known, &none);
        assert!(asked.login.is_some());
        assert!(!format!("{asked:?}").contains("top secret"));
        assert!(asking(&settings, ("hq", "10.2.2.3".parse().unwrap()), &known, &none).login.is_none());
        known.login_refused = true;
        assert!(asking(&settings, ("hq", "10.1.2.3".parse().unwrap()), &known, &none).login.is_none());
    }

    #[test]
    fn the_login_of_a_zone_is_offered_in_no_other() {
        let settings = settings(
            "[[http_login]]\nsegment = \"10.1.0.0/16\"\nzone = \"a\"\nuser = \"u\"\npassword = \"p\"\n",
        );
        let ip = "10.1.2.3".parse().unwrap();
        let offers =
            |zone| Web::new(Browser::off(), zone).asking(&settings, ip, &Pin::default()).login.is_some();
        assert_eq!(["a", "b"].map(offers), [true, false]);
    }

    #[test]
    fn a_login_that_needs_a_certificate_is_offered_where_there_is_one() {
        let text =
            "[[http_login]]\nsegment = \"10.1.0.0/16\"\nuser = \"viewer\"\npassword = \"top secret\"\n";
        let ports = |ip: &str, pin| {
            asking(&settings(text), ("hq", ip.parse().unwrap()), &Known::default(), &pin).ports
        };
        assert_eq!(ports("10.1.2.3", Pin::of(&[1; 32])), [443, 80, 8080]);
        assert_eq!(ports("10.1.2.3", Pin::default()), [80, 443, 8080]);
        assert_eq!(ports("10.2.2.3", Pin::of(&[1; 32])), [80, 443, 8080], "it gets none");
    }

    #[tokio::test]
    async fn a_device_without_its_certificate_gets_the_login_once_that_is_forgotten() {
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
        let mut standard = Reading { via: vec![Via::SnmpV2c], ..Reading::default() };
        standard.facts.vendor = Some("HP".into());
        let web = Web::new(Browser::off(), "hq");
        let read = async |mut pin: Pin| {
            web.complete(&settings, standard.clone(), ip, Lane::Read, &mut pin).await.counters.total
        };
        assert_eq!(read(Pin::of(&[1; 32])).await, None);
        let known = web.known()[&ip].clone();
        assert!(known.login_withheld && known.nothing_until > clock::ticks());
        assert_eq!(read(Pin::default()).await, Some(7), "it is asked at once");
        assert!(!web.known()[&ip].login_withheld);
    }

    #[test]
    fn what_a_script_learns_holds_for_every_visit() {
        let settings = settings(
            "[discovery]\nexclude = [\"10.1.0.5\"]\n[[http_login]]\nsegment = \"10.1.0.0/16\"\n\
             user = \"viewer\"\npassword = \"top secret\"\n",
        );
        let (web, ip) = (Web::new(Browser::off(), "hq"), "10.1.2.3".parse().unwrap());
        let (first, other) = (Fingerprint([1; 32]), Fingerprint([2; 32]));
        let mut pin = Pin::default();
        let before = web.asking(&settings, ip, &pin);
        assert!(before.login.is_some() && before.pin.is_none() && pin.news().is_empty());
        web.learn(ip, &Learnt { fingerprint: Some(first), ..Learnt::default() }, &mut pin);
        let met = Learnt { fingerprint: Some(other), login_refused: true, ..Learnt::default() };
        web.learn(ip, &met, &mut pin);
        let asked = web.asking(&settings, ip, &pin);
        assert_eq!((asked.pin, asked.login.is_none()), (Some(first), true));
        assert_eq!(web.known()[&ip].strange, [other], "it was warned of");
        // The next read, on whichever node, starts from what the cluster keeps, and has nothing new to say.
        let mut next = Pin::of(&pin.news());
        web.learn(ip, &met, &mut next);
        assert_eq!((next.get(), next.news().is_empty()), (Some(first), true));
        assert_eq!(Pin::of(b"no digest"), Pin::default());
        assert!(web.asking(&settings, "10.1.0.5".parse().unwrap(), &pin).ports.is_empty(), "excluded");
    }

    #[test]
    fn a_visit_under_old_settings_refuses_no_new_login() {
        let settings = settings(
            "[[http_login]]\nsegment = \"10.1.0.0/16\"\nuser = \"viewer\"\npassword = \"top secret\"\n",
        );
        let (old, ip) = (Web::new(Browser::off(), "hq"), "10.1.2.3".parse().unwrap());
        let (new, mut pin) = (old.afresh(), Pin::default());
        let _room = old.active.try_acquire().unwrap();
        old.learn(ip, &Learnt { login_refused: true, ..Learnt::default() }, &mut pin);
        assert!(old.asking(&settings, ip, &pin).login.is_none());
        assert!(new.asking(&settings, ip, &pin).login.is_some());
        assert_eq!(new.active.available_permits(), ACTIVE - 1, "the room is shared");
    }

    #[test]
    fn what_is_known_of_addresses_that_left_goes() {
        let web = Web::new(Browser::off(), "hq");
        let (stays, left): (IpAddr, IpAddr) = ("10.1.2.3".parse().unwrap(), "10.1.3.3".parse().unwrap());
        for ip in [stays, left] {
            web.learn(ip, &Learnt { login_refused: true, ..Learnt::default() }, &mut Pin::default());
        }
        web.retain(|ip| ip == stays);
        assert_eq!(web.known().keys().collect::<Vec<_>>(), [&stays]);
    }

    #[test]
    fn each_strange_certificate_is_warned_of_once_and_not_without_end() {
        let (web, ip) = (Web::new(Browser::off(), "hq"), "10.1.2.3".parse().unwrap());
        let mut pin = Pin::of(&[1; 32]);
        let mut meet = |octet| {
            let met = Learnt { fingerprint: Some(Fingerprint([octet; 32])), ..Learnt::default() };
            web.learn(ip, &met, &mut pin);
            web.known().get(&ip).map_or(0, |known| known.strange.len())
        };
        // Each is noted as it is warned of.
        assert_eq!([1, 2, 3, 2, 3, 1, 2].map(&mut meet), [0, 1, 2, 2, 2, 2, 2]);
        assert_eq!((4..100).map(meet).max(), Some(STRANGE));
    }

    #[test]
    fn what_is_remembered_holds_no_counter() {
        let mut reading = Reading { via: vec![Via::SnmpV2c, Via::Http], ..Reading::default() };
        reading.facts.serial = Some("S1".into());
        reading.counters.total = Some(7);
        for field in ["serial", "counters.total", "supplies.1.percent", "status"] {
            reading.sources.insert(field.into(), "/x".into());
        }
        let kept = identity(&reading);
        assert!(kept.counters.is_empty() && kept.facts.serial.is_some());
        assert_eq!(kept.sources.keys().collect::<Vec<_>>(), ["serial"]);
    }

    #[test]
    fn another_device_at_the_address_gets_no_serial_of_the_one_before() {
        let with = |mac: &str, serial: Option<&str>| {
            let mut reading = Reading::default();
            reading.facts.mac = mac.parse().ok();
            reading.facts.serial = serial.map(str::to_owned);
            reading
        };
        let before = convert::encode(&with("00:11:22:33:44:55", Some("S1")));
        let same = remember(with("00:11:22:33:44:55", None), &before);
        assert_eq!(same.facts.serial.as_deref(), Some("S1"));
        assert_eq!(remember(with("00:11:22:33:44:66", None), &before).facts.serial, None);
        assert_eq!(remember(with("", None), &before).facts.serial, None);
    }

    /// Pages fill the gap, what they said of the identity outlives them, what they counted does not.
    #[tokio::test]
    async fn a_counter_is_never_older_than_its_reading() {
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
        let mut standard = Reading { via: vec![Via::SnmpV2c], ..Reading::default() };
        standard.facts.vendor = Some("HP".into());
        standard.facts.mac = "00:11:22:33:44:55".parse().ok();
        let (web, mut pin) = (Web::new(Browser::off(), "hq"), Pin::default());
        let whole = web.complete(&settings, standard.clone(), ip, Lane::Read, &mut pin).await;
        assert_eq!((whole.facts.serial.as_deref(), whole.counters.total), (Some("CND8F5PF0F"), Some(7)));
        assert_eq!(whole.via, [Via::SnmpV2c, Via::Http]);
        // No room: as SNMP has it, with the identity.
        let _taken = web.sweeping.try_acquire_many(24).unwrap();
        let bare = web.complete(&settings, standard.clone(), ip, Lane::Sweep, &mut pin).await;
        assert_eq!((bare.facts.serial.as_deref(), bare.counters.total), (Some("CND8F5PF0F"), None));
        // Excluded: the same, and nobody is asked.
        server.abort();
        let settings =
            self::settings(&format!("[discovery]\nexclude = [\"127.0.0.1\"]\n[http]\nports = [{port}]\n"));
        let excluded = web.complete(&settings, standard, ip, Lane::Read, &mut pin).await;
        assert_eq!(excluded.counters.total, None);
    }

    #[test]
    fn only_pages_that_never_say_anything_are_left_alone_for_a_day_at_once() {
        let now = Millis(1_000);
        let wait = |known: &mut Known, mute| {
            known.plan(now, false, mute);
            known.nothing_until.0 - now.0
        };
        assert_eq!(wait(&mut Known::default(), true), NOTHING_FOR_MS);
        for (spoke, longest) in [(false, NOTHING_FOR_MS), (true, SPOKE_FOR_MS)] {
            let mut known = Known { spoke, ..Known::default() };
            let waits: Vec<u64> = (0..40).map(|_| wait(&mut known, spoke)).collect();
            assert_eq!(waits[..4], [0, RETRY_MS, 3 * RETRY_MS, 7 * RETRY_MS]);
            assert_eq!(waits.iter().max(), Some(&longest));
            known.plan(now, true, false);
            assert_eq!(wait(&mut known, spoke), 0, "it is as good as before");
        }
    }

    /// A web server that is busy once costs the counters of that read alone.
    #[tokio::test]
    async fn a_failed_visit_is_made_up_for_by_the_next_read() {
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
        let mut standard = Reading { via: vec![Via::SnmpV2c], ..Reading::default() };
        standard.facts.vendor = Some("HP".into());
        let (web, mut pin) = (Web::new(Browser::off(), "hq"), Pin::default());
        let bare = web.complete(&settings, standard.clone(), ip, Lane::Read, &mut pin).await;
        assert_eq!(bare.counters.total, None);
        busy.store(false, std::sync::atomic::Ordering::SeqCst);
        let whole = web.complete(&settings, standard, ip, Lane::Read, &mut pin).await;
        assert_eq!(whole.counters.total, Some(7));
    }

    /// The schedule and a sweep may read a device at the same time.
    #[tokio::test]
    async fn a_login_that_is_refused_during_a_visit_stays_refused() {
        let (web, ip) = (Arc::new(Web::new(Browser::off(), "hq")), IpAddr::from([127, 0, 0, 1]));
        let other = web.clone();
        let router = axum::Router::new().fallback(move || async move {
            let refused = Learnt { login_refused: true, ..Learnt::default() };
            other.learn(ip, &refused, &mut Pin::default());
            StatusCode::NOT_FOUND
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let settings = settings(&format!("[http]\nports = [{}]\n", listener.local_addr().unwrap().port()));
        tokio::spawn(async move { axum::serve(listener, router).await });
        let mut standard = Reading { via: vec![Via::SnmpV2c], ..Reading::default() };
        standard.facts.vendor = Some("HP".into());
        web.complete(&settings, standard, ip, Lane::Read, &mut Pin::default()).await;
        assert!(web.known()[&ip].login_refused);
    }

    #[tokio::test]
    async fn without_ports_nothing_is_asked() {
        let settings = settings("[http]\nports = []\n");
        let (web, mut pin) = (Web::new(Browser::off(), "hq"), Pin::default());
        let ip = "127.0.0.1".parse().unwrap();
        let whole = web.complete(&settings, Reading::default(), ip, Lane::Read, &mut pin).await;
        assert_eq!(whole, Reading::default());
        assert!(web.known().is_empty());
    }
}
