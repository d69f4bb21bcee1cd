//! What the Web Admin is sent for one device, field by field, for the console and the API.
//!
//! The entries pass through the same masking as those on the link, and are decoded from the resulting bytes.

use bytes::Bytes;
use data_encoding::HEXLOWER;
use prost::Message as _;
use quire_coordinator::privacy::{PrivacyMask, entry};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead};
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::store::{DeviceRow, Meta, OutboxEntry, ReadingRow};
use serde::Serialize;
use serde_json::{Value, json};

use crate::net::traffic;

/// The mask and the traffic of the upstream link.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub(crate) struct PrivacySummary {
    /// The fields that stay on site.
    pub(crate) mask: Vec<&'static str>,
    /// Without a Web Admin nothing is sent.
    pub(crate) enrolled: bool,
    /// Bytes that the cluster sent to the Web Admin, with TLS and HTTP/2.
    pub(crate) sent_bytes: u64,
    /// When the count began, RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub(crate) sent_since: Option<String>,
    /// Entries that the Web Admin does not have yet.
    pub(crate) pending: u64,
}

impl PrivacySummary {
    pub(crate) fn of(meta: &Meta) -> Self {
        PrivacySummary {
            mask: PrivacyMask::from_bits(meta.mask).words(),
            enrolled: meta.upstream.is_some(),
            sent_bytes: traffic::sent_by_cluster(meta),
            sent_since: (meta.sent_since_ms > 0).then(|| Millis(meta.sent_since_ms).rfc3339()),
            pending: rows::outbox_pending(meta),
        }
    }
}

/// What is sent for one device.
#[derive(Debug, Serialize)]
pub(crate) struct DevicePreview {
    /// The device's id.
    pub(crate) device: String,
    /// Nothing is sent of a device in a hidden network.
    pub(crate) hidden: bool,
    /// The latest reading, the device update and the open alerts.
    pub(crate) entries: Vec<PreviewEntry>,
}

/// One outbox entry after masking.
#[derive(Debug, Serialize)]
pub(crate) struct PreviewEntry {
    /// `reading`, `update` or `alert`.
    pub(crate) kind: &'static str,
    /// The size before compression.
    pub(crate) bytes: u64,
    /// The fields that have a value.
    pub(crate) fields: Value,
}

impl PreviewEntry {
    /// Each value with its path, such as `counters.total`.
    pub(crate) fn lines(&self) -> Vec<(String, String)> {
        let mut lines = Vec::new();
        flatten("", &self.fields, &mut lines);
        lines
    }
}

fn flatten(path: &str, value: &Value, lines: &mut Vec<(String, String)>) {
    let child = |key: &str| if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") };
    match value {
        Value::Object(object) => object.iter().for_each(|(key, item)| flatten(&child(key), item, lines)),
        Value::Array(items) if items.iter().any(Value::is_object) => {
            items
                .iter()
                .zip(1..)
                .for_each(|(item, n): (_, u32)| flatten(&child(&n.to_string()), item, lines));
        }
        Value::Array(items) => items.iter().for_each(|item| flatten(path, item, lines)),
        Value::String(text) => lines.push((path.to_owned(), text.clone())),
        Value::Null | Value::Bool(_) | Value::Number(_) => lines.push((path.to_owned(), value.to_string())),
    }
}

/// The entries of a device as they would leave the site now.
pub(crate) fn of_device(tables: &impl TableRead, device: &DeviceRow) -> Result<DevicePreview, TableError> {
    let meta = rows::meta(tables)?;
    let hidden = rows::is_hidden_address(&meta, rows::last_address(device));
    let mut entries = Vec::new();
    if !hidden {
        for entry in entry::entries_of_device(tables, &meta, device)? {
            entries.push(describe(super::mask_entry(tables, &meta, entry.encode_to_vec().into())?)?);
        }
    }
    Ok(DevicePreview { device: device.id.clone(), hidden, entries })
}

fn time(at_ms: u64) -> Option<String> {
    (at_ms > 0).then(|| Millis(at_ms).rfc3339())
}

fn describe(sent: Bytes) -> Result<PreviewEntry, TableError> {
    let bytes = sent.len() as u64;
    let entry =
        OutboxEntry::decode(sent).map_err(|reason| TableError::Damaged { table: Table::Outbox, reason })?;
    let (kind, mut fields) = match (&entry.row, &entry.news, &entry.alert) {
        (Some(row), ..) => ("reading", reading_fields(&entry, row)),
        (None, Some(news), _) => {
            let typed = news
                .typed
                .iter()
                .map(|it| json!({ "field": it.field, "value": it.value, "by": it.by, "at": time(it.at_ms) }));
            let fields = json!({
                "device": news.device, "faces": news.faces, "address": news.address, "status": news.status,
                "expired_at": time(news.expired_at_ms), "typed": typed.collect::<Vec<_>>(),
            });
            ("update", fields)
        }
        (None, None, alert) => {
            let alert = alert.clone().unwrap_or_default();
            let fields = json!({
                "id": alert.id, "rule": alert.rule, "device": alert.device, "subject": alert.subject,
                "what": alert.what, "why": alert.why, "open": alert.open, "raises": alert.raises,
                "raised_at": time(alert.raised_at_ms),
            });
            ("alert", fields)
        }
    };
    remove_empty(&mut fields);
    Ok(PreviewEntry { kind, bytes, fields })
}

fn reading_fields(entry: &OutboxEntry, row: &ReadingRow) -> Value {
    let reading = convert::decode(&row.reading).unwrap_or_default();
    let facts = &reading.facts;
    json!({
        "id": row.id, "device": row.device, "face": row.face, "at": time(row.at_ms),
        "node_clock": time(row.said_at_ms), "late": row.late, "first_seen": time(entry.first_seen_ms),
        "zone": entry.zone, "unit": row.unit, "address": row.address, "node": row.node, "epoch": row.epoch,
        "vendor": facts.vendor, "model": facts.model, "serial": facts.serial,
        "mac": facts.mac.map(|mac| mac.to_string()), "name": facts.name, "location": facts.location,
        "asset": facts.asset, "firmware": facts.firmware, "sys_descr": facts.sys_descr,
        "sys_object_id": facts.sys_object_id.as_ref().map(ToString::to_string),
        "engine_id": facts.engine_id.as_deref().map(|id| HEXLOWER.encode(id)),
        "status": reading.status, "conditions": reading.conditions, "display": reading.display,
        "counters": reading.counters, "supplies": reading.supplies, "via": reading.via,
        "others": reading.others, "sources": reading.sources,
    })
}

/// Removes what the wire format leaves out, too.
fn remove_empty(value: &mut Value) {
    match value {
        Value::Object(object) => {
            object.values_mut().for_each(remove_empty);
            object.retain(|_, item| {
                !(item.is_null() || item == "" || item.as_array().is_some_and(Vec::is_empty))
            });
        }
        Value::Array(items) => items.iter_mut().for_each(remove_empty),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}
