//! The exposure report: security findings about the devices, derived from what reads and checks have shown.
//!
//! [`ExposureEvaluator`] is the only place that decides what is a finding. A node's console shows its result, the site report
//! carries it to the Web Admin, and [`changes`] compares it with the device rows to make events. `apply` keeps the
//! inputs in the rows and stores those events.
//!
//! Invariant: a finding closes only on evidence. What no read or check has shown is reported as not checked.
//!
//! Invariant: only the leader evaluates for events, because two releases may judge a device differently.

pub(crate) mod apply;

use std::collections::BTreeMap;

use quire_proto::convert;
use quire_proto::exposure::ExposureKind;
use quire_proto::id::Millis;
use quire_proto::reading::{Reading, Via};
use quire_proto::store::{DeviceRow, ExposureChange, ExposureCheck, Meta, WebPort};
use quire_proto::upstream::{ReportedExposure, ReportedExposureGroup};

use crate::settings::{self, Settings};
use crate::store::rows::{self, DAY_MS};
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};

/// The time without a page after which a device is idle.
const IDLE_AFTER_MS: u64 = 90 * DAY_MS;

/// Device ids by kind of finding and detail.
type Groups = BTreeMap<(ExposureKind, String), Vec<String>>;

/// A vendor and a model.
type ModelKey = (Option<String>, String);

/// The device ids of one vendor and model, by firmware.
type ByFirmware = BTreeMap<String, Vec<String>>;

/// The data about one device that the evaluation needs. It does not depend on the settings or the time.
#[derive(Clone, Debug)]
pub struct ExposureInputs {
    id: String,
    /// How the device is read, if by SNMPv1 or SNMPv2c.
    community_read: Option<&'static str>,
    credential: u32,
    /// Whether the finding `snmp-public` is open.
    public_was_open: bool,
    /// Whether the finding `snmp-v1-v2c` is open.
    community_was_open: bool,
    check: Option<ExposureCheck>,
    web_ports: Vec<WebPort>,
    idle: Option<(ExposureKind, String)>,
    /// Vendor and model, and the firmware.
    firmware: Option<(ModelKey, String)>,
    is_usb: bool,
}

impl ExposureInputs {
    /// Extracts the inputs from a device's row and its decoded reading.
    pub fn new(device: &DeviceRow, reading: &Reading) -> Self {
        let facts = &reading.facts;
        let reads = [(Via::SnmpV1, "Read by SNMP v1"), (Via::SnmpV2c, "Read by SNMP v2c")];
        let community_read =
            reads.iter().find(|(via, _)| reading.via.contains(via)).map(|(_, detail)| *detail);
        let is_open = |kind: ExposureKind| device.open_findings.iter().any(|word| word == kind.word());
        let model = facts.model.clone().map(|model| (facts.vendor.clone(), model));

        ExposureInputs {
            id: device.id.clone(),
            community_read,
            credential: device.credential,
            public_was_open: is_open(ExposureKind::SnmpPublic),
            community_was_open: is_open(ExposureKind::SnmpCommunity),
            check: device.exposure_check.clone(),
            web_ports: device.web_ports.clone(),
            idle: idle_finding(device),
            firmware: model.zip(facts.firmware.clone()),
            is_usb: reading.via.contains(&Via::Usb),
        }
    }

    /// Whether the weekly check has reached the device. `None` if it does not apply.
    pub fn was_checked(&self) -> Option<bool> {
        (!self.is_usb).then_some(self.check.is_some())
    }

    /// The detail of a finding about communities, if it is open. The evidence is the current read, else the last
    /// check, else the earlier finding.
    fn community_detail(&self, read: Option<&str>, has_answered: bool, was_open: bool) -> Option<String> {
        let is_disproved = self.check.as_ref().is_some_and(|check| check.conclusive);

        let detail = match read {
            Some(detail) => detail,
            None if has_answered => "Answered when it was last tried",
            None if was_open && !is_disproved => "Answered earlier, and was not checked since",
            None => return None,
        };
        Some(detail.to_owned())
    }
}

/// Evaluates a site's devices, which are added one at a time.
pub struct ExposureEvaluator<'s> {
    /// The numbers of the credentials that are the community `public`.
    public: Vec<u32>,
    ports: &'s [u16],
    now: Millis,
    report: ReportedExposure,
    groups: Groups,
    unchecked: Groups,
    models: BTreeMap<ModelKey, ByFirmware>,
}

impl<'s> ExposureEvaluator<'s> {
    pub fn new(meta: &Meta, settings: &'s Settings, now: Millis) -> Self {
        let public = settings::tried_credentials(meta, settings)
            .into_iter()
            .filter(|tried| tried.credential.community().is_some_and(|it| it.expose() == "public"))
            .map(|tried| tried.number);

        ExposureEvaluator {
            public: public.collect(),
            ports: &settings.http.ports,
            now,
            report: ReportedExposure::default(),
            groups: Groups::new(),
            unchecked: Groups::new(),
            models: BTreeMap::new(),
        }
    }

    /// Adds a device that has not expired.
    pub fn add(&mut self, device: &ExposureInputs) {
        let check = device.check.as_ref();
        let read_as_public = device.community_read.filter(|_| self.public.contains(&device.credential));
        let answers_public = check.is_some_and(|check| check.answers_public);
        let public = device.community_detail(read_as_public, answers_public, device.public_was_open);
        let answers_community = check.is_some_and(|check| check.answers_community);
        let community =
            device.community_detail(device.community_read, answers_community, device.community_was_open);

        let mut gaps = unchecked_ports(device, self.ports);
        self.report.devices += 1;
        self.report.web_checked += u64::from(gaps.is_empty());
        if public.is_none() && !check.is_some_and(|check| check.conclusive) && !device.is_usb {
            gaps.push("the community public".to_owned());
        }
        if !gaps.is_empty() {
            let detail = format!("Not checked: {}", gaps.join("; "));
            self.unchecked.entry((ExposureKind::NotChecked, detail)).or_default().push(device.id.clone());
        }

        let snmp = [(ExposureKind::SnmpPublic, public), (ExposureKind::SnmpCommunity, community)];
        let snmp = snmp.into_iter().filter_map(|(kind, detail)| Some((kind, detail?)));
        for finding in snmp.chain(web_findings(&device.web_ports, self.now)).chain(device.idle.clone()) {
            self.groups.entry(finding).or_default().push(device.id.clone());
        }

        if let Some((model, firmware)) = &device.firmware {
            let versions = self.models.entry(model.clone()).or_default();
            versions.entry(firmware.clone()).or_default().push(device.id.clone());
        }
    }

    /// Returns the findings. Firmware is compared only among the added devices.
    pub fn finish(mut self) -> ReportedExposure {
        for versions in self.models.into_values() {
            add_firmware_findings(&mut self.groups, versions);
        }

        let reported = |groups: Groups| {
            let group = |((kind, detail), devices): ((ExposureKind, String), Vec<String>)| {
                ReportedExposureGroup { finding: kind.word().to_owned(), detail, devices }
            };
            groups.into_iter().map(group).collect()
        };
        ReportedExposure { groups: reported(self.groups), unchecked: reported(self.unchecked), ..self.report }
    }
}

/// The findings about the unexpired devices that `is_included` selects. Reads every device row.
pub fn evaluate(
    tables: &impl TableRead,
    settings: &Settings,
    now: Millis,
    is_included: impl Fn(&DeviceRow) -> bool,
) -> Result<ReportedExposure, TableError> {
    let mut evaluator = ExposureEvaluator::new(&rows::meta(tables)?, settings, now);

    tables.each(Table::Devices, &[], |_, device: DeviceRow| {
        if device.expired_at_ms == 0 && is_included(&device) {
            let reading = convert::decode(&device.reading).unwrap_or_default();
            evaluator.add(&ExposureInputs::new(&device, &reading));
        }
        true
    })?;
    Ok(evaluator.finish())
}

/// Descriptions of what has not been checked on a device's web ports.
fn unchecked_ports(device: &ExposureInputs, configured: &[u16]) -> Vec<String> {
    if device.is_usb {
        return Vec::new();
    }
    if configured.is_empty() {
        return vec!["TLS and web pages".to_owned()];
    }

    let has_tls =
        |port: &WebPort| port.current_tls || !port.old_tls.is_empty() || port.valid_until_ms.is_some();
    let is_known = |number: u16| {
        let mut ports = device.web_ports.iter().filter(|port| port.port == u32::from(number));
        ports.any(|port| port.plain || port.without_tls || has_tls(port))
    };
    let unknown: Vec<String> =
        configured.iter().filter(|port| !is_known(**port)).map(u16::to_string).collect();

    let mut gaps = Vec::new();
    if !unknown.is_empty() {
        gaps.push(format!("TLS and web pages on port {}", unknown.join(", ")));
    }
    for port in device.web_ports.iter().filter(|port| has_tls(port) && port.valid_until_ms.is_none()) {
        gaps.push(format!("the certificate on port {}", port.port));
    }
    gaps
}

/// At most one finding of each kind. Its detail names all affected ports.
fn web_findings(ports: &[WebPort], now: Millis) -> Vec<(ExposureKind, String)> {
    let mut details: BTreeMap<ExposureKind, Vec<String>> = BTreeMap::new();
    for port in ports {
        let mut add = |kind: ExposureKind, what: &str| {
            details.entry(kind).or_default().push(format!("Port {} {what}", port.port));
        };
        if port.plain {
            add(ExposureKind::NoTls, "answers plain HTTP");
        }
        if !port.old_tls.is_empty() {
            add(ExposureKind::OldTls, &port.old_tls);
        }
        if let Some(until_ms) = port.valid_until_ms.filter(|until_ms| *until_ms < now.0) {
            add(
                ExposureKind::ExpiredCertificate,
                &format!("has a certificate that expired on {}", day(until_ms)),
            );
        }
    }

    details.into_iter().map(|(kind, details)| (kind, details.join(". "))).collect()
}

/// Only readings can show that a device is idle, because one that does not answer may be printing. A total of 0 is no
/// evidence, because some devices always report 0.
fn idle_finding(device: &DeviceRow) -> Option<(ExposureKind, String)> {
    let total = apply::total_meter(device).filter(|total| total.value > 0 && device.idle_since_ms > 0)?;
    let idle_ms = total.at_ms.saturating_sub(device.idle_since_ms);
    if idle_ms < IDLE_AFTER_MS {
        return None;
    }

    Some((ExposureKind::Idle, format!("No pages since {}", day(device.idle_since_ms))))
}

/// Adds a finding for each device of one model whose firmware differs from that of the majority (more than half).
fn add_firmware_findings(groups: &mut Groups, versions: ByFirmware) {
    let all: usize = versions.values().map(Vec::len).sum();
    let usual = versions.iter().find(|(_, devices)| 2 * devices.len() > all);
    let Some(usual) = usual.map(|(firmware, _)| firmware.clone()) else { return };

    for (firmware, devices) in versions.into_iter().filter(|(firmware, _)| *firmware != usual) {
        let detail = format!("Has {firmware}, and most have {usual}");
        groups.entry((ExposureKind::FirmwareDiffers, detail)).or_default().extend(devices);
    }
}

/// The date in UTC.
fn day(at_ms: u64) -> String {
    Millis(at_ms).rfc3339().chars().take_while(|letter| *letter != 'T').collect()
}

/// The findings that opened or closed since their last events. Reads every device row twice.
pub fn changes(
    tables: &impl TableRead,
    settings: &Settings,
    now: Millis,
) -> Result<Vec<ExposureChange>, TableError> {
    let report = evaluate(tables, settings, now, |_| true)?;
    let mut open: BTreeMap<&str, Vec<&ReportedExposureGroup>> = BTreeMap::new();
    for group in &report.groups {
        for device in &group.devices {
            open.entry(device.as_str()).or_default().push(group);
        }
    }

    let mut changes = Vec::new();
    tables.each(Table::Devices, &[], |_, device: DeviceRow| {
        // Silence is no evidence, so the findings of an expired device do not close.
        if device.expired_at_ms > 0 {
            return true;
        }

        let groups = open.remove(device.id.as_str()).unwrap_or_default();
        for kind in ExposureKind::ALL {
            let group = groups.iter().find(|group| group.finding == kind.word());
            let was_open = device.open_findings.iter().any(|word| word == kind.word());
            if group.is_some() != was_open {
                changes.push(ExposureChange {
                    device: device.id.clone(),
                    finding: kind.word().to_owned(),
                    open: group.is_some(),
                    what: match group {
                        Some(group) => format!("{}. {}", kind.title(), group.detail),
                        None => format!("No longer found: {}", kind.title()),
                    },
                });
            }
        }
        true
    })?;
    Ok(changes)
}
