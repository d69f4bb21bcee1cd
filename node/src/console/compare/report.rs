//! The result of a comparison: one line for each row of the list, and then one for each printer that is not on it.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::net::IpAddr;
use std::sync::Arc;

use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::reading::Status;
use quire_web::api::{ApiTime, non_empty};
use quire_web::columns::Column;
use quire_web::sheet::place;
use quire_web::sweep::why::{AddressAnswer, WhyCause, WhyOutcome};
use quire_web::{counted, grouped};
use serde::de::value::StrDeserializer;
use serde::{Deserialize, Deserializer, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::identifiers::{has_digit, has_domain, is_word};
use super::list::{ListEntry, ListRole, PrinterList};
use super::matching::{EntryMatch, ListMatcher};
use super::sheets::compared_sheets;
use crate::console::device_index::DeviceSummary;
use crate::console::why::AddressExplainer;

pub(crate) const COMPARED_COLUMNS: &[Column] = &[
    ("ROW", "row"),
    ("SHEET", "sheet"),
    ("LISTED", "listed"),
    ("RESULT", "result"),
    ("CAUSE", "cause"),
    ("REASON", "reason"),
    ("REMEDY", "remedy"),
    ("ADDRESS", "address"),
    ("SERIAL", "serial"),
    ("MODEL", "model"),
    ("DEVICE", "device"),
];

/// The order is that of the page.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ComparedResult {
    #[default]
    Missing,
    Elsewhere,
    Found,
    Unlisted,
}

/// Why a row's printer is missing. It is written as one word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum MissingCause {
    Replaced,
    NoAddress,
    Unreadable,
    #[serde(untagged)]
    Diagnosed(WhyCause),
    #[serde(untagged)]
    Swept(WhyOutcome),
}

impl<'de> Deserialize<'de> for MissingCause {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let word = String::deserialize(deserializer)?;
        let reader = || StrDeserializer::<D::Error>::new(&word);

        // Both inner enums accept every word, so a derived reader would never try the second.
        Ok(match (word.as_str(), WhyOutcome::deserialize(reader())?) {
            ("replaced", _) => Self::Replaced,
            ("no-address", _) => Self::NoAddress,
            ("unreadable", _) => Self::Unreadable,
            (_, WhyOutcome::NotReported) => Self::Diagnosed(WhyCause::deserialize(reader())?),
            (_, outcome) => Self::Swept(outcome),
        })
    }
}

/// A row of the list, or a printer that is not on it.
#[skip_serializing_none]
#[derive(Debug, Default, Deserialize, Serialize, ToSchema)]
pub(crate) struct ComparedRow {
    /// Its line in a CSV file, or its row in a sheet.
    pub(crate) row: Option<u32>,
    /// The sheet of a workbook.
    pub(crate) sheet: Option<String>,
    /// The row's first cells.
    pub(crate) listed: Option<String>,
    pub(crate) result: ComparedResult,
    /// Why it is missing: a `cause` or `outcome` of `/api/v1/why`, or `replaced`, `no-address` or `unreadable`.
    #[schema(value_type = Option<String>)]
    pub(crate) cause: Option<MissingCause>,
    /// The result as a sentence.
    pub(crate) reason: String,
    /// What to do.
    pub(crate) remedy: Option<String>,
    /// Where the printer is, or where a missing one should be.
    #[schema(value_type = Option<String>)]
    pub(crate) address: Option<IpAddr>,
    /// The id of the device that the row means.
    pub(crate) device: Option<String>,
    pub(crate) serial: Option<String>,
    pub(crate) model: Option<String>,
    /// When the nodes last asked the address.
    pub(crate) asked_at: Option<ApiTime>,
    /// Whether asking the address may explain it.
    #[serde(skip)]
    pub(super) is_askable: bool,
}

/// A list, compared with the printers that were found.
#[derive(Debug, Default, Deserialize, Serialize, ToSchema)]
pub(crate) struct ListComparison {
    /// The totals as a sentence.
    pub(crate) summary: String,
    /// The rows and sheets that were not compared.
    pub(crate) notes: Vec<String>,
    /// The addresses that the nodes are still asking. Compare again for their causes.
    #[schema(value_type = Vec<String>)]
    pub(crate) asking: Vec<IpAddr>,
    pub(crate) rows: Vec<ComparedRow>,
    /// The host names of the missing rows without an address.
    #[serde(skip)]
    pub(super) unresolved: Vec<String>,
}

impl ComparedRow {
    fn of_device(device: &DeviceSummary, result: ComparedResult, reason: String) -> Self {
        ComparedRow { result, reason, address: device.ip, ..ComparedRow::default() }.with_device(device)
    }

    fn with_device(self, device: &DeviceSummary) -> Self {
        ComparedRow {
            device: Some(device.id.clone()),
            serial: device.reading.facts.serial.clone(),
            model: non_empty(device.title().trim()),
            ..self
        }
    }

    fn missing(cause: MissingCause, reason: &str, remedy: &str) -> Self {
        ComparedRow {
            cause: Some(cause),
            reason: reason.to_owned(),
            remedy: non_empty(remedy),
            ..ComparedRow::default()
        }
    }

    fn of_answer(answer: &AddressAnswer, ip: IpAddr) -> Self {
        let cause = answer.cause.map_or(MissingCause::Swept(answer.outcome), MissingCause::Diagnosed);
        let reason = match &answer.reason {
            Some(detail) => format!("{} ({detail}).", answer.what.trim_end_matches('.')),
            None => answer.what.clone(),
        };

        ComparedRow {
            address: Some(ip),
            device: answer.device.clone(),
            asked_at: answer.asked_at,
            is_askable: answer.searched && answer.cause != Some(WhyCause::Retired),
            ..ComparedRow::missing(cause, &reason, &answer.remedy)
        }
    }
}

impl ListComparison {
    /// `resolved` has the addresses of the host names that were looked up.
    pub(super) fn new<T: TableRead>(
        list: &PrinterList,
        devices: &[Arc<DeviceSummary>],
        explainer: &AddressExplainer<'_, T>,
        resolved: &BTreeMap<String, IpAddr>,
    ) -> Result<Self, TableError> {
        let matcher = ListMatcher::new(devices, &list.entries);
        let mut comparison = ListComparison { notes: list.notes.clone(), ..ListComparison::default() };
        let mut first_rows: HashMap<&str, &ListEntry> = HashMap::new();

        let sheets = compared_sheets(list, &matcher);
        let (entries, left_out): (Vec<_>, Vec<_>) =
            list.entries.iter().partition(|entry| sheets.contains(&*entry.sheet));
        let left_out = BTreeSet::from_iter(left_out.iter().map(|entry| &entry.sheet));
        for sheet in &left_out {
            comparison.notes.push(format!(
                "sheet `{sheet}` is left out: if it lists printers, give a column the heading `Serial number` or `Host name`"
            ));
        }

        for &entry in &entries {
            let address = entry.addresses.first().or_else(|| resolved.get(host_name(entry)?)).copied();
            let mut found = matcher.find(entry, address);
            let mut row = comparison.judge(entry, address, &found, explainer)?;

            // The last sweep found a printer at the address that is now read at another one.
            if row.cause == Some(MissingCause::Swept(WhyOutcome::Moved))
                && let Some(id) = row.device.take()
                && let Some(device) = devices.iter().find(|device| device.id == id && !device.is_expired)
                && !matcher.contradicts(entry, device)
            {
                found = EntryMatch::Device(device, "printer");
                row = comparison.judge(entry, address, &found, explainer)?;
            }

            if let EntryMatch::Device(device, _) = found {
                let first = *first_rows.entry(device.id.as_str()).or_insert(entry);
                if !std::ptr::eq(first, entry) {
                    row.reason += &format!(" It is the same printer as {}.", place(&first.sheet, first.row));
                }
            }
            if let Some(problem) = &entry.problem {
                row.reason += &format!(" {problem}");
            }
            comparison.rows.push(ComparedRow {
                row: Some(entry.row),
                sheet: non_empty(&entry.sheet),
                listed: non_empty(&entry.label),
                ..row
            });
        }

        for device in
            devices.iter().filter(|device| !device.is_expired && !first_rows.contains_key(device.id.as_str()))
        {
            let reason = "It was found, but is not on the list.".to_owned();
            comparison.rows.push(ComparedRow::of_device(device, ComparedResult::Unlisted, reason));
        }
        comparison.summary = comparison.summarize(entries.len() as u64);
        if !left_out.is_empty() {
            comparison.summary += &format!(" {} not compared.", counted(&(left_out.len() as u64), "sheet"));
        }
        Ok(comparison)
    }

    fn judge<T: TableRead>(
        &mut self,
        entry: &ListEntry,
        address: Option<IpAddr>,
        found: &EntryMatch<'_>,
        explainer: &AddressExplainer<'_, T>,
    ) -> Result<ComparedRow, TableError> {
        let device = match *found {
            EntryMatch::Replaced(other) => return Ok(replaced_by(other)),
            EntryMatch::Device(device, by) if is_read(device, explainer)? => {
                return Ok(found_at(device, by, entry, address));
            }
            EntryMatch::Device(device, _) => Some(device),
            EntryMatch::Nothing => None,
        };

        let answer = match device.map_or(address, |device| device.ip) {
            Some(ip) => Some((explainer.answer(ip)?, ip)),
            None => None,
        };
        let row = match answer.filter(|(answer, _)| device.is_none() || !answer.is_listed()) {
            Some((answer, ip)) => {
                self.asking.extend(answer.asking.then_some(ip));
                ComparedRow::of_answer(&answer, ip)
            }
            None if device.is_some() => ComparedRow::missing(
                MissingCause::Replaced,
                "It was found earlier, but another printer has taken its address.",
                "If it is still in use, look its address up on its panel.",
            ),
            None => {
                self.unresolved.extend(host_name(entry).map(str::to_owned));
                without_address(entry)
            }
        };

        Ok(match device {
            Some(device) => row.with_device(device),
            None => row,
        })
    }

    fn summarize(&self, listed: u64) -> String {
        let count = |result| self.rows.iter().filter(|row| row.result == result).count() as u64;
        format!(
            "{}: {} found, {} found elsewhere, {} missing. {} not on the list.",
            counted(&listed, "row"),
            grouped(&count(ComparedResult::Found)),
            grouped(&count(ComparedResult::Elsewhere)),
            grouped(&count(ComparedResult::Missing)),
            counted(&count(ComparedResult::Unlisted), "printer"),
        )
    }

    /// Whether asking may explain a missing row.
    pub(in crate::console) fn can_ask(&self) -> bool {
        !self.unresolved.is_empty() || self.rows.iter().any(|row| row.is_askable)
    }
}

/// Whether a known printer still answers its reads.
fn is_read<T: TableRead>(
    device: &DeviceSummary,
    explainer: &AddressExplainer<'_, T>,
) -> Result<bool, TableError> {
    let Some(ip) = device.ip.filter(|_| !device.is_expired) else { return Ok(false) };
    if !matches!(device.status, Some(Status::Offline | Status::Unknown)) {
        return Ok(true);
    }

    // A printer can report these two by itself.
    explainer.is_answering(&device.id).map(|answers| answers && explainer.exclusion_of(ip).is_none())
}

fn found_at(device: &DeviceSummary, by: &str, entry: &ListEntry, listed: Option<IpAddr>) -> ComparedRow {
    match device.ip.zip(listed) {
        Some((actual, listed)) if actual != listed && !entry.addresses.contains(&actual) => {
            let reason = format!("Its {by} is at {actual}, not at {listed}.");
            ComparedRow::of_device(device, ComparedResult::Elsewhere, reason)
        }
        _ => ComparedRow::of_device(device, ComparedResult::Found, format!("Its {by} matches.")),
    }
}

fn replaced_by(other: &DeviceSummary) -> ComparedRow {
    let serial = other.reading.facts.serial.as_deref().unwrap_or("not reported");
    let reason =
        format!("Another printer is at its address: {}, serial number {serial}.", other.title().trim());
    let remedy = "Check the row for a typing error. If the printer was replaced, correct the list.";
    ComparedRow { address: other.ip, ..ComparedRow::missing(MissingCause::Replaced, &reason, remedy) }
}

fn without_address(entry: &ListEntry) -> ComparedRow {
    let has_identifier = !entry.macs.is_empty()
        || host_name(entry).is_some()
        || entry
            .values
            .iter()
            .any(|value| value.role != ListRole::Unknown || (is_word(&value.text) && has_digit(&value.text)));

    if has_identifier {
        let reason = "No printer that was found has this serial number, host name or MAC address.";
        ComparedRow::missing(MissingCause::NoAddress, reason, "Add its IP address to the list to learn why.")
    } else {
        let reason = "The row has no serial number, IP address, host name or MAC address that can be read.";
        ComparedRow::missing(MissingCause::Unreadable, reason, "Correct the row, or remove it.")
    }
}

/// The row's value that DNS may know.
fn host_name(entry: &ListEntry) -> Option<&str> {
    let is_alone = entry.label.starts_with(char::is_alphabetic) && is_word(&entry.label);
    let name = entry.values.iter().find(|value| match value.role {
        ListRole::Name => is_word(&value.text),
        ListRole::Serial => false,
        _ => is_alone || has_domain(&value.text),
    });
    name.map(|value| value.text.as_str())
}
