//! The entries of the audit log, and the things that they are about.
//!
//! A stored text has only a device's id, because support bundles contain it. Names are looked up when it is shown, which
//! also serves the entries of earlier releases.

use ipnet::IpNet;
use quire_coordinator::identity::lookup;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_proto::id::UnitId;
use quire_proto::store::{AuditRow, DeviceRow};
use quire_proto::{address, convert};
use quire_web::JsonRow;
use quire_web::api::{ApiTime, non_empty};
use quire_web::list::percent_encode;
use quire_web::siem::SIEM_TARGET;
use serde::Serialize;
use serde_json::json;
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use super::{NodeNames, apply_overrides, node_names};

/// Only words of this length are looked up as devices.
const DEVICE_ID_CHARS: usize = 13;

/// An entry of the audit log.
#[skip_serializing_none]
#[derive(Serialize, ToSchema)]
#[schema(as = AuditEntry)]
pub(crate) struct AuditEntryObject {
    /// Its place in the Raft log.
    index: u64,
    at: ApiTime,
    pub(crate) by: String,
    pub(crate) what: String,
    /// The devices, network, node, token or version of the settings that it is about, by their present names.
    about: Option<String>,
}

impl AuditEntryObject {
    /// The entry without names.
    pub(crate) fn new(key: &[u8], row: AuditRow) -> Self {
        let index = key.try_into().map_or(0, u64::from_be_bytes);
        AuditEntryObject { index, at: ApiTime(row.at_ms), by: row.by, what: row.what, about: None }
    }

    /// Adds the names among the entry's [`audit_phrases`].
    pub(crate) fn with_names(self, phrases: &[AuditPhrase]) -> Self {
        let names = phrases.iter().filter(|phrase| phrase.href.is_some()).map(|phrase| phrase.text.as_str());
        AuditEntryObject { about: non_empty(&Vec::from_iter(names).join("; ")), ..self }
    }
}

/// Logs the entry of the Raft index `index`, for a SIEM.
pub(crate) fn log_audit_entry(tables: &impl TableRead, index: u64, row: &AuditRow) -> Result<(), TableError> {
    let cluster_name = rows::meta(tables)?.cluster_name;
    let phrases = audit_phrases(tables, &node_names(tables)?, row)?;
    let entry = AuditEntryObject::new(&rows::number_key(index), row.clone()).with_names(&phrases);

    tracing::info!(
        target: SIEM_TARGET,
        event = "audit",
        id = format!("audit/{index}").as_str(),
        at = entry.at.to_string().as_str(),
        cluster = cluster_name.as_str(),
        by = entry.by.as_str(),
        what = entry.what.as_str(),
        about = entry.about.as_deref(),
    );
    Ok(())
}

/// A part of an entry's text.
pub(crate) struct AuditPhrase {
    pub(crate) text: String,
    /// The page of the thing that the text names.
    pub(crate) href: Option<String>,
}

impl AuditPhrase {
    fn plain(text: impl Into<String>) -> Self {
        AuditPhrase { text: text.into(), href: None }
    }

    fn link(text: impl Into<String>, href: String) -> Self {
        AuditPhrase { text: text.into(), href: Some(href) }
    }

    fn network(network: &str) -> Self {
        // The page finds a network by any of its addresses.
        let address = network.split(['/', '-']).next().unwrap_or_default();
        AuditPhrase::link(network, format!("/segments?q={}", percent_encode(address)))
    }
}

/// Returns an entry's text with names in place of ids.
pub(crate) fn audit_phrases(
    tables: &impl TableRead,
    nodes: &NodeNames,
    row: &AuditRow,
) -> Result<Vec<AuditPhrase>, TableError> {
    let mut phrases = Vec::new();
    for (position, text) in row.what.split('`').enumerate() {
        let is_quoted = position % 2 == 1;
        if !is_quoted {
            push_words(tables, text, &mut phrases)?;
            continue;
        }

        // After a device or a token, a quotation is what a user typed for it.
        let has_subject = phrases.iter().any(|phrase| phrase.href.is_some());
        phrases.push(match nodes.iter().find(|(_, name)| !has_subject && *name == text) {
            Some((id, _)) => AuditPhrase::link(text, format!("/#node-{id}")),
            None => AuditPhrase::plain(format!("“{text}”")),
        });
    }

    if let version @ 1.. = row.settings_version {
        let link = AuditPhrase::link(format!("version {version}"), format!("/settings/history/{version}"));
        phrases.extend([AuditPhrase::plain(", "), link]);
    }
    if !row.network.is_empty() {
        let prefix =
            row.network.parse::<IpNet>().ok().or_else(|| row.network.parse::<UnitId>().ok()?.prefix());
        let network = prefix.map_or_else(|| row.network.clone(), |prefix| prefix.to_string());
        phrases.extend([AuditPhrase::plain(" in "), AuditPhrase::network(&network)]);
    }
    Ok(phrases)
}

fn push_words(tables: &impl TableRead, text: &str, phrases: &mut Vec<AuditPhrase>) -> Result<(), TableError> {
    let mut plain = String::new();
    for piece in text.split_inclusive(' ') {
        let word = piece.trim_end_matches([' ', ':', ',', ';']);
        match link_for(tables, word)? {
            Some(link) => phrases.extend([AuditPhrase::plain(std::mem::take(&mut plain)), link]),
            None => plain.push_str(word),
        }
        plain.push_str(&piece[word.len()..]);
    }

    phrases.push(AuditPhrase::plain(plain));
    Ok(())
}

/// The link to the network, API token or device that a word identifies.
fn link_for(tables: &impl TableRead, word: &str) -> Result<Option<AuditPhrase>, TableError> {
    if word.parse::<IpNet>().is_ok() {
        return Ok(Some(AuditPhrase::network(word)));
    }
    if tables.get(Table::ApiTokens, word.as_bytes())?.is_some() {
        return Ok(Some(AuditPhrase::link(word, "/access".to_owned())));
    }
    if word.len() != DEVICE_ID_CHARS || !word.chars().all(|c| c.is_ascii_alphanumeric()) {
        return Ok(None);
    }

    let Some(id) = lookup::matching_devices(tables, word)?.pop_first() else { return Ok(None) };
    let Some(device) = tables.row::<DeviceRow>(Table::Devices, id.as_bytes())? else { return Ok(None) };
    let name = device_name(&device);
    let text = if id == word { name } else { format!("{word}, now {name}") };
    Ok(Some(AuditPhrase::link(text, format!("/devices/{id}"))))
}

/// The model, with the name and the serial number or address.
fn device_name(device: &DeviceRow) -> String {
    let mut reading = convert::decode(&device.reading).unwrap_or_default();
    apply_overrides(device, &mut reading);
    let facts = &reading.facts;

    let model = JsonRow(json!({ "vendor": facts.vendor, "model": facts.model })).heading();
    let ip = address::socket(&device.address).map(|socket| socket.ip().to_string());
    let identifier = facts.serial.clone().or(ip).unwrap_or_else(|| device.id.clone());
    match &facts.name {
        Some(name) => format!("{model} ({name}, {identifier})"),
        None => format!("{model} ({identifier})"),
    }
}
