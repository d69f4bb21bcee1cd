//! The lines and totals of the exposure report, as both consoles show them. `templates/exposure/` draws them.

use std::collections::{BTreeMap, HashMap};

use quire_proto::exposure::ExposureKind;
use quire_proto::upstream::ReportedExposure;
use serde::Serialize;

use crate::columns::Columns;
use crate::{JsonRow, counted, grouped};

/// The columns of the listing. The Web Admin puts customer and site in front.
pub const EXPOSURE: Columns = Columns {
    table: &[
        ("DEVICE", "device"),
        ("ADDRESS", "address"),
        ("MODEL", "model"),
        ("FINDING", "finding"),
        ("DETAIL", "detail"),
        ("REMEDY", "remedy"),
        ("NOT CHECKED", "not_checked"),
    ],
    csv: &[
        ("DEVICE", "device"),
        ("ADDRESS", "address"),
        ("MODEL", "model"),
        ("FINDING", "finding"),
        ("DETAIL", "detail"),
        ("REMEDY", "remedy"),
        ("WHAT", "what"),
        ("VENDOR", "vendor"),
        ("SERIAL", "serial"),
        ("NAME", "name"),
        ("LOCATION", "location"),
        ("NOT CHECKED", "not_checked"),
    ],
};

/// One security finding about one device.
#[derive(Clone, Debug, Serialize, utoipa::ToSchema)]
pub struct ExposureLine {
    /// The device's id.
    pub device: String,
    /// The kind of finding.
    pub finding: ExposureKind,
    /// The finding in words.
    pub what: &'static str,
    /// What the reads showed.
    pub detail: String,
    /// What to do about it.
    pub remedy: &'static str,
    /// What was not checked on the device. Absent if everything was.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub not_checked: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub address: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub vendor: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub model: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub serial: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub location: String,
    /// Only at the Web Admin.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub site: String,
    /// Only at the Web Admin.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub customer: String,
}

impl ExposureLine {
    /// The device's name on a page.
    pub fn title(&self) -> &str {
        [&self.model, &self.name, &self.vendor]
            .into_iter()
            .find(|text| !text.is_empty())
            .unwrap_or(&self.device)
    }
}

/// One finding about a device, before it is joined with the device's values.
#[derive(Clone, Copy, Debug)]
pub struct DeviceFinding<'r> {
    pub kind: ExposureKind,
    /// What the reads showed.
    pub detail: &'r str,
    /// What was not checked on the device; empty if everything was.
    pub not_checked: &'r str,
}

impl DeviceFinding<'_> {
    /// Joins the finding with the device's JSON from the API.
    pub fn line(self, device: &JsonRow) -> ExposureLine {
        ExposureLine {
            device: device.text("id"),
            finding: self.kind,
            what: self.kind.title(),
            detail: self.detail.to_owned(),
            remedy: self.kind.remedy(),
            not_checked: self.not_checked.to_owned(),
            address: device.text("address"),
            vendor: device.text("vendor"),
            model: device.text("model"),
            serial: device.text("serial"),
            name: device.text("name"),
            location: device.text("location"),
            site: device.text("site"),
            customer: device.text("customer"),
        }
    }
}

/// The findings of one site by device id.
pub struct FindingsByDevice<'r>(HashMap<&'r str, Vec<DeviceFinding<'r>>>);

impl<'r> FindingsByDevice<'r> {
    /// Skips kinds that only a later release knows. A device that has no findings but was not fully checked gets a
    /// `NotChecked` finding.
    pub fn new(report: &'r ReportedExposure) -> Self {
        let mut findings: HashMap<&str, Vec<DeviceFinding<'r>>> = HashMap::new();
        for group in &report.groups {
            let Some(kind) = ExposureKind::from_word(&group.finding) else { continue };
            let finding = DeviceFinding { kind, detail: &group.detail, not_checked: "" };
            for device in &group.devices {
                findings.entry(device).or_default().push(finding);
            }
        }

        for group in &report.unchecked {
            let placeholder =
                DeviceFinding { kind: ExposureKind::NotChecked, detail: &group.detail, not_checked: "" };
            for device in &group.devices {
                for finding in findings.entry(device).or_insert_with(|| vec![placeholder]) {
                    finding.not_checked = &group.detail;
                }
            }
        }
        FindingsByDevice(findings)
    }

    /// The findings about the device with this id.
    pub fn of(&self, id: &str) -> &[DeviceFinding<'r>] {
        self.0.get(id).map_or(&[], Vec::as_slice)
    }

    /// The lines of the device with this id. `device` builds its API JSON, and is called only if there is a finding.
    pub fn lines(&self, id: &str, device: impl FnOnce() -> JsonRow) -> Vec<ExposureLine> {
        let findings = self.of(id);
        if findings.is_empty() {
            return Vec::new();
        }

        let device = device();
        findings.iter().map(|finding| finding.line(&device)).collect()
    }
}

/// The part of the page above the list.
pub struct ExposureSummary {
    /// Each kind that occurs, with its number of devices.
    pub kinds: Vec<(ExposureKind, u64)>,
    /// What was checked, as sentences.
    pub coverage: String,
    /// How far the weekly check has come, if it is known to be on.
    pub progress: Option<String>,
}

impl ExposureSummary {
    /// Counts the listed lines. `kinds` has the kind of each line, and `unchecked` is the number of their devices that
    /// were not fully checked. `devices` and `web_checked` come from [`ReportedExposure`].
    pub fn new(
        kinds: impl Iterator<Item = ExposureKind>,
        unchecked: usize,
        devices: u64,
        web_checked: u64,
    ) -> Self {
        let mut counts: BTreeMap<ExposureKind, u64> = BTreeMap::new();
        for kind in kinds {
            *counts.entry(kind).or_default() += 1;
        }
        if unchecked > 0 {
            counts.insert(ExposureKind::NotChecked, unchecked as u64);
        }

        let mut coverage = format!("The report covers {}.", counted(&devices, "device"));
        if web_checked < devices {
            coverage += &format!(
                " Web pages and TLS are not checked on {} of them.",
                grouped(&(devices - web_checked))
            );
        }
        ExposureSummary { kinds: counts.into_iter().collect(), coverage, progress: None }
    }

    pub fn remedy(&self, kind: &ExposureKind) -> &str {
        self.progress.as_deref().filter(|_| *kind == ExposureKind::NotChecked).unwrap_or(kind.remedy())
    }
}
