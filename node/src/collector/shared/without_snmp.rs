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
use quire_proto::reading::Reading;
use quire_proto::store::observation::What;
use quire_proto::store::{DeviceRow, Observation, Silence};
use quire_proto::{address, convert};

use super::context::{PreviousRead, TaskContext, drop_substitute_counters};
use super::devices::{last_facts, may_contact};
use super::report::RunningRead;
use super::web::{CertPin, needs_web};
use super::workload::TaskOutcome;
use crate::web_probe;

/// A printer that a sweep has read by IPP or HTTP.
pub(crate) struct WebReading {
    pub(crate) reading: Reading,
    pub(crate) pin: CertPin,
    pub(crate) moved_from: String,
    pub(crate) running: RunningRead,
}

/// Whether the device's last reading came from IPP and web pages alone.
pub(crate) fn was_read_without_snmp(device: &DeviceRow) -> bool {
    // A reading by SNMP has a credential number, so most rows need no decoding.
    device.credential == 0
        && convert::decode(&device.reading).is_ok_and(|reading| web_probe::is_without_snmp(&reading.via))
}

/// Reads whatever printer is at `ip`. A read that is cut short returns `None`, like silence, so a known device is
/// soon retried.
pub(crate) async fn read(
    context: &TaskContext,
    ip: IpAddr,
    previous: PreviousRead<'_>,
    pin: &mut CertPin,
) -> Option<Reading> {
    let mut options = context.web.read_options(&context.settings, ip, pin);
    if previous.at_ms == 0 {
        // No printer is known here. Any server of the segment may ask for the printers' login.
        options.login = None;
    }

    let (reading, findings) = context.web_probe.read(ip, &options).await;
    context.web.record_findings(ip, &findings, pin);
    let Some(mut reading) = reading else {
        // No printer is here, so no report will take its ports from the log.
        context.web.ports.take(ip);
        return None;
    };
    if findings.is_cut_short {
        return None;
    }

    let source_failed = findings.profile_failed || findings.has_missed && needs_web(previous.meters);
    drop_substitute_counters(&mut reading, previous, source_failed, &findings.unread_counters);
    Some(reading)
}

/// The value of `Observation.moved_from` for a reading at `peer`. If only its UUID identifies the printer, and that
/// UUID is known at another address, this checks whether a second printer still shows it there.
pub(crate) async fn moved_from(context: &TaskContext, peer: SocketAddr, reading: &Reading) -> String {
    let Some(known) = known_elsewhere(context, peer, reading) else { return String::new() };
    let may_ask = may_contact(&known.address, &context.settings.discovery.exclude);
    let Some(former) = address::socket(&known.address).filter(|_| may_ask) else { return known.address };

    let mut options = context.web.read_options(&context.settings, former.ip(), &CertPin::default());
    // Any host may have that address by now.
    options.login = None;
    let (at_former, _) = context.web_probe.read(former.ip(), &options).await;

    let is_second_printer = at_former
        .is_some_and(|other| other.facts.uuid == reading.facts.uuid && !show_one_counter(&other, reading));
    if is_second_printer { String::new() } else { known.address }
}

/// The device at another address whose UUID is the reading's only evidence.
fn known_elsewhere(context: &TaskContext, peer: SocketAddr, reading: &Reading) -> Option<DeviceRow> {
    let uuid = reading.facts.uuid.as_deref()?;
    if DeviceEvidence::new(&reading.facts, "", "").face().is_some() {
        return None;
    }

    let known = device_of_uuid(&context.host.view(), uuid)
        .inspect_err(|error| {
            tracing::error!(
                %error,
                "cannot look up a device by its UUID in the database, so a change of its address may go \
                 unnoticed: check this node's disk"
            )
        })
        .ok()??;
    (known.address != peer.to_string()).then_some(known)
}

/// Reads a known device and reports the result. Silence is not reported if the device `may_be_elsewhere`.
pub(crate) async fn read_known(
    context: &TaskContext,
    device: &DeviceRow,
    peer: SocketAddr,
    epoch: Epoch,
    may_be_elsewhere: bool,
) -> TaskOutcome {
    // At the limit the scheduler retries later, so these reads never take the slots of SNMP.
    let Some(_slot) = context.web.try_reserve_read() else { return TaskOutcome::Failed };

    let facts = last_facts(device);
    let previous = PreviousRead { facts: &facts, meters: &device.meters, at_ms: device.metered_at_ms };
    let mut pin = CertPin::from_stored(&device.certificate);
    let observe = |what| context.reporter.observation(&device.unit, epoch, peer, device.hops, what);
    let running = context.reporter.begin_read(peer);
    let Some(reading) = read(context, peer.ip(), previous, &mut pin).await else {
        if !may_be_elsewhere {
            context.reporter.report(observe(What::Silence(Silence { device: device.id.clone() })));
        }
        return TaskOutcome::Silent;
    };

    let observation = observe(What::Reading(convert::encode(&reading)));
    let certificate = pin.newly_pinned();
    let web_problem = context.web_problem(peer.ip());
    let web_ports = context.web_ports(peer.ip());
    let moved_from = moved_from(context, peer, &reading).await;
    let read_method = context.read_method(&reading.facts, peer.ip(), false);
    let profile_error = context.scripts.take_error(peer.ip());
    let observation = Observation {
        certificate,
        web_problem,
        web_ports,
        profile_error,
        moved_from,
        read_method,
        ..observation
    };

    context.reporter.report_read(running, reading.counters.total, observation);
    TaskOutcome::Done
}
