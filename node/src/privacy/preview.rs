//! What the Web Admin is sent for one device, field by field, for the console and the API.
//!
//! The entries pass through the same masking as those on the link, and are decoded from the resulting bytes.

use bytes::Bytes;
use data_encoding::HEXLOWER;
use prost::Message as _;
use quire_cluster::net::traffic;
use quire_coordinator::privacy::{PrivacyMask, entry};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead};
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::{AlternativeValue, Condition, Counters, Status, Supply, Via};
use quire_proto::shared::Sources;
use quire_proto::store::{DeviceRow, Meta, OutboxEntry, ReadingRow, Typed};
use quire_web::api::{ApiTime, non_empty, non_empty_list};
use serde::Serialize;
use serde_json::Value;
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

/// The mask and the traffic of the upstream link.
#[serde_with::skip_serializing_none]
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PrivacySummary {
    /// The fields that stay on site.
    pub(crate) mask: Vec<&'static str>,
    /// Whether the text on printers' panels is sent.
    pub(crate) sends_display: bool,
    /// Without a Web Admin nothing is sent.
    pub(crate) enrolled: bool,
    /// Bytes that the cluster sent to the Web Admin, with TLS and HTTP/2.
    pub(crate) sent_bytes: u64,
    /// When the count began, RFC 3339.
    #[schema(format = DateTime)]
    pub(crate) sent_since: Option<String>,
    /// Entries that the Web Admin does not have yet.
    pub(crate) pending: u64,
}

impl PrivacySummary {
    pub(crate) fn of(meta: &Meta) -> Self {
        PrivacySummary {
            mask: PrivacyMask::from_bits(meta.mask).words(),
            sends_display: !PrivacyMask::of_site(meta).covers("display"),
            enrolled: meta.upstream.is_some(),
            sent_bytes: traffic::sent_by_cluster(meta),
            sent_since: (meta.sent_since_ms > 0).then(|| Millis(meta.sent_since_ms).rfc3339()),
            pending: rows::outbox_pending(meta),
        }
    }
}

/// What is sent to the Web Admin for one device.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct DevicePreview {
    /// The device's id.
    pub(crate) device: String,
    /// Nothing is sent of a device in a hidden network.
    pub(crate) hidden: bool,
    /// The latest reading, the device update and the open alerts.
    pub(crate) entries: Vec<PreviewEntry>,
}

/// One outbox entry after masking.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct PreviewEntry {
    /// `reading`, `update` or `alert`.
    pub(crate) kind: &'static str,
    /// The size before compression.
    pub(crate) bytes: u64,
    fields: SentFields,
}

/// The fields of an outbox entry that have a value. Which ones can occur depends on its kind.
#[skip_serializing_none]
#[derive(Debug, Default, Serialize, ToSchema)]
struct SentFields {
    id: Option<String>,
    rule: Option<String>,
    device: Option<String>,
    face: Option<String>,
    faces: Option<Vec<String>>,
    at: Option<ApiTime>,
    node_clock: Option<ApiTime>,
    late: Option<bool>,
    first_seen: Option<ApiTime>,
    zone: Option<String>,
    unit: Option<String>,
    address: Option<String>,
    /// The node's id.
    node: Option<u64>,
    epoch: Option<u64>,
    vendor: Option<String>,
    model: Option<String>,
    serial: Option<String>,
    mac: Option<String>,
    name: Option<String>,
    location: Option<String>,
    asset: Option<String>,
    firmware: Option<String>,
    sys_descr: Option<String>,
    sys_object_id: Option<String>,
    engine_id: Option<String>,
    uuid: Option<String>,
    status: Option<Status>,
    conditions: Option<Vec<Condition>>,
    display: Option<String>,
    counters: Option<Counters>,
    supplies: Option<Vec<Supply>>,
    via: Option<Vec<Via>>,
    others: Option<Vec<AlternativeValue>>,
    #[schema(value_type = Option<BTreeMap<String, String>>)]
    sources: Option<Sources>,
    expired_at: Option<ApiTime>,
    typed: Option<Vec<TypedValueObject>>,
    subject: Option<String>,
    what: Option<String>,
    why: Option<String>,
    open: Option<bool>,
    raises: Option<u64>,
    raised_at: Option<ApiTime>,
}

/// A name, location or asset number that an operator set.
#[skip_serializing_none]
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = TypedValue)]
struct TypedValueObject {
    field: String,
    value: Option<String>,
    by: Option<String>,
    at: Option<ApiTime>,
}

impl PreviewEntry {
    /// Each value with its path, such as `counters.total`.
    pub(crate) fn lines(&self) -> Vec<(String, String)> {
        let mut lines = Vec::new();
        flatten("", &serde_json::to_value(&self.fields).unwrap_or_default(), &mut lines);
        lines
    }
}

fn flatten(path: &str, value: &Value, lines: &mut Vec<(String, String)>) {
    let child = |key: &str| if path.is_empty() { key.to_owned() } else { format!("{path}.{key}") };
    match value {
        Value::Object(object) => object.iter().for_each(|(key, item)| flatten(&child(key), item, lines)),
        Value::Array(items) if items.iter().any(Value::is_object) => {
            for (index, item) in items.iter().enumerate() {
                flatten(&child(&(index + 1).to_string()), item, lines);
            }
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
            let masked = super::mask_entry(tables, &meta, entry.encode_to_vec().into())?;
            entries.push(decode_entry(masked)?);
        }
    }
    Ok(DevicePreview { device: device.id.clone(), hidden, entries })
}

fn decode_entry(sent: Bytes) -> Result<PreviewEntry, TableError> {
    let bytes = sent.len() as u64;
    let entry =
        OutboxEntry::decode(sent).map_err(|reason| TableError::Damaged { table: Table::Outbox, reason })?;

    let (kind, fields) = match (&entry.row, &entry.news, &entry.alert) {
        (Some(row), ..) => ("reading", reading_fields(&entry, row)),
        (None, Some(news), _) => {
            let to_object = |typed: &Typed| TypedValueObject {
                field: typed.field.clone(),
                value: non_empty(&typed.value),
                by: non_empty(&typed.by),
                at: ApiTime::known(typed.at_ms),
            };
            let fields = SentFields {
                device: non_empty(&news.device),
                faces: non_empty_list(news.faces.clone()),
                address: non_empty(&news.address),
                status: Status::from_word(&news.status),
                expired_at: ApiTime::known(news.expired_at_ms),
                typed: non_empty_list(news.typed.iter().map(to_object).collect()),
                ..SentFields::default()
            };
            ("update", fields)
        }
        (None, None, alert) => {
            let alert = alert.clone().unwrap_or_default();
            let fields = SentFields {
                id: non_empty(&alert.id),
                rule: non_empty(&alert.rule),
                device: non_empty(&alert.device),
                subject: non_empty(&alert.subject),
                what: non_empty(&alert.what),
                why: non_empty(&alert.why),
                open: Some(alert.open),
                raises: Some(alert.raises.into()),
                raised_at: ApiTime::known(alert.raised_at_ms),
                ..SentFields::default()
            };
            ("alert", fields)
        }
    };
    Ok(PreviewEntry { kind, bytes, fields })
}

fn reading_fields(entry: &OutboxEntry, row: &ReadingRow) -> SentFields {
    let reading = convert::decode(&row.reading).unwrap_or_default();
    let facts = &reading.facts;
    let text = |text: &Option<String>| non_empty(text.as_deref()?);

    SentFields {
        id: non_empty(&row.id),
        device: non_empty(&row.device),
        face: non_empty(&row.face),
        at: ApiTime::known(row.at_ms),
        node_clock: ApiTime::known(row.said_at_ms),
        late: Some(row.late),
        first_seen: ApiTime::known(entry.first_seen_ms),
        zone: non_empty(&entry.zone),
        unit: non_empty(&row.unit),
        address: non_empty(&row.address),
        node: Some(row.node),
        epoch: Some(row.epoch),
        vendor: text(&facts.vendor),
        model: text(&facts.model),
        serial: text(&facts.serial),
        mac: facts.mac.map(|mac| mac.to_string()),
        name: text(&facts.name),
        location: text(&facts.location),
        asset: text(&facts.asset),
        firmware: text(&facts.firmware),
        sys_descr: text(&facts.sys_descr),
        sys_object_id: facts.sys_object_id.as_ref().map(ToString::to_string),
        engine_id: facts.engine_id.as_deref().and_then(|id| non_empty(&HEXLOWER.encode(id))),
        uuid: text(&facts.uuid),
        status: reading.status,
        conditions: non_empty_list(reading.conditions),
        display: text(&reading.display),
        counters: Some(reading.counters),
        supplies: non_empty_list(reading.supplies),
        via: non_empty_list(reading.via),
        others: non_empty_list(reading.others),
        sources: Some(reading.sources),
        ..SentFields::default()
    }
}
