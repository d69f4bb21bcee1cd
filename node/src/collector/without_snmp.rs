//! Reads of printers that answer IPP or HTTP but not SNMP, under `[discovery] without_snmp`.
//!
//! Such a device is stored at its address with the SNMP port, like any other; the `via` of its last reading tells
//! it apart. Every sweep still probes it by SNMP, and from the first answer on it is read that way.
//!
//! Invariant: a login is offered only at an address where a printer is already known.

use std::net::{IpAddr, SocketAddr};

use quire_coordinator::identity::evidence::DeviceEvidence;
use quire_coordinator::identity::{device_of_uuid, show_one_counter};
use quire_proto::id::Epoch;
use quire_proto::reading::{Facts, Reading};
use quire_proto::store::observation::What;
use quire_proto::store::{DeviceRow, Meter, Observation, Silence};
use quire_proto::{address, convert};

use super::read::last_facts;
use super::web::{CertPin, needs_web};
use super::{TaskContext, TaskOutcome, drop_substitute_counters, may_contact};
use crate::web_probe;

/// A printer that a sweep has read by IPP or HTTP.
pub(super) struct WebReading {
    pub(super) reading: Reading,
    pub(super) pin: CertPin,
    pub(super) moved_from: String,
}

/// Whether the device's last reading came from IPP and web pages alone.
pub(super) fn was_read_without_snmp(device: &DeviceRow) -> bool {
    // A reading by SNMP names its credential, which saves decoding.
    device.credential == 0
        && convert::decode(&device.reading).is_ok_and(|reading| web_probe::is_without_snmp(&reading.via))
}

/// Reads whatever printer is at `ip`. `usual` has the facts, meters and reading time of the device known there.
/// A read that is cut short gives `None`, like silence, so a known device is soon tried again.
pub(super) async fn read(
    tools: &TaskContext,
    ip: IpAddr,
    usual: (&Facts, &[Meter], u64),
    pin: &mut CertPin,
) -> Option<Reading> {
    let mut options = tools.web.read_options(&tools.settings, ip, pin);
    let (_, meters, read_ms) = usual;
    if read_ms == 0 {
        // No printer is known here. Any server of the segment may ask for the printers' login.
        options.login = None;
    }
    let (reading, findings) = tools.web_probe.read(ip, &options).await;
    tools.web.learn(ip, &findings, pin);
    if reading.is_none() {
        // No printer is here, so no reading will take them.
        tools.web.ports.take(ip);
    }
    let mut reading = reading.filter(|_| !findings.is_cut_short)?;
    let has_failed = findings.profile_failed || findings.has_missed && needs_web(meters);
    drop_substitute_counters(&mut reading, usual, has_failed, &findings.unread_counters);
    Some(reading)
}

/// The value of `Observation.moved_from` for a reading at `peer`. If only its UUID identifies the printer, and that is known
/// at another address, this asks whether a second printer still shows it there.
pub(super) async fn moved_from(tools: &TaskContext, peer: SocketAddr, reading: &Reading) -> String {
    let Some(known) = known_elsewhere(tools, peer, reading) else { return String::new() };
    let may_ask = may_contact(&known.address, &tools.settings.discovery.exclude);
    let Some(former) = address::socket(&known.address).filter(|_| may_ask) else { return known.address };

    let mut options = tools.web.read_options(&tools.settings, former.ip(), &CertPin::default());
    // Any host may have that address by now.
    options.login = None;
    let (there, _) = tools.web_probe.read(former.ip(), &options).await;

    let is_second_printer = there
        .is_some_and(|there| there.facts.uuid == reading.facts.uuid && !show_one_counter(&there, reading));
    if is_second_printer { String::new() } else { known.address }
}

/// The device at another address whose UUID is the reading's only evidence.
fn known_elsewhere(tools: &TaskContext, peer: SocketAddr, reading: &Reading) -> Option<DeviceRow> {
    let uuid = reading.facts.uuid.as_deref()?;
    if DeviceEvidence::new(&reading.facts, "", "").face().is_some() {
        return None;
    }

    let known = device_of_uuid(&tools.cluster.view(), uuid)
        .inspect_err(|error| tracing::error!(%error, "the device of a UUID cannot be looked up"))
        .ok()??;
    (known.address != peer.to_string()).then_some(known)
}

/// Reads a known device and reports the result. Silence is not reported if it may be `elsewhere`.
pub(super) async fn read_known(
    tools: &TaskContext,
    device: &DeviceRow,
    (peer, epoch): (SocketAddr, Epoch),
    elsewhere: bool,
) -> TaskOutcome {
    // At the limit the scheduler tries again later, so these reads never take the slots of SNMP.
    let Some(_slot) = tools.web.try_reserve_read() else { return TaskOutcome::Failed };
    let (former, mut pin) = (last_facts(device), CertPin::from_stored(&device.certificate));
    let observe = |what| tools.reporter.observation(&device.unit, epoch, peer, device.hops, what);
    match read(tools, peer.ip(), (&former, &device.meters, device.metered_at_ms), &mut pin).await {
        Some(reading) => {
            let observation = observe(What::Reading(convert::encode(&reading)));
            let (certificate, web_problem) = (pin.newly_pinned(), tools.web_problem(peer.ip()));
            let web_ports = tools.web_ports(peer.ip());
            let moved_from = moved_from(tools, peer, &reading).await;
            tools.reporter.report(Observation {
                certificate,
                web_problem,
                web_ports,
                moved_from,
                ..observation
            });
            TaskOutcome::Done
        }
        None => {
            if !elsewhere {
                tools.reporter.report(observe(What::Silence(Silence { device: device.id.clone() })));
            }
            TaskOutcome::Silent
        }
    }
}
