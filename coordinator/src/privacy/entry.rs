//! Masking of outbox entries: readings, device updates and alerts.
//!
//! A face is named after its evidence, which includes MAC addresses and, without a serial number, the IP address. Once
//! a mask has been set, faces leave the site only as keyed hashes, even after it is lifted. The Web Admin cannot
//! compute these hashes for the readings that it already has, so the updates after a change carry *anchors*: ids of
//! such readings, each with the new name of its face.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use quire_proto::reading::Facts;
use quire_proto::store::{
    AlertNews, AlertRow, DeviceNews, DeviceRow, FaceAnchor, Meta, OutboxEntry, ReadingRow,
};
use quire_proto::{convert, origin, reading_wire};

use super::addresses::find_ip_addresses;
use super::hidden::HiddenNetworks;
use super::site::configured_values;
use super::text::MaskedValues;
use super::{KeyedHash, MASK_PLACEHOLDER, PrivacyMask};
use crate::identity::controller::is_controller;
use crate::settings::builtin_rules::is_builtin_rule_name;
use crate::store::alert_keys::NETWORKS;
use crate::store::reading_index;
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use crate::upstream::{alert_updates, device_updates, outbox};

/// The prefix of a face's pseudonym.
pub const FACE_PSEUDONYM_PREFIX: &str = "face:";
/// 128 bits of the hash.
const FACE_PSEUDONYM_DIGITS: usize = 32;

/// How many anchors are sent for one face. The Web Admin may lack a reading that a later one of the same day
/// superseded.
const ANCHORS_PER_FACE: usize = 3;
/// How many of a device's readings are searched for anchors: first a few, then many if a face still has none.
const ANCHOR_SEARCH_DEPTHS: [usize; 2] = [16, 4_096];

/// Masks what is sent from one view of the tables. Use one for a whole batch, because it may parse the settings.
pub struct EntryMasker<'a, T> {
    tables: &'a T,
    meta: &'a Meta,
    /// What the texts of alerts are searched for. It is loaded for the first alert that may quote the settings.
    configured: Option<(MaskedValues, HiddenNetworks)>,
}

impl<'a, T: TableRead> EntryMasker<'a, T> {
    pub fn new(tables: &'a T, meta: &'a Meta) -> Self {
        EntryMasker { tables, meta, configured: None }
    }

    /// Masks an encoded outbox entry for sending.
    pub fn encoded(&mut self, hash: KeyedHash<'_>, encoded: Bytes) -> Result<Bytes, TableError> {
        let clear = OutboxEntry::decode(encoded)
            .map_err(|reason| TableError::Damaged { table: Table::Outbox, reason })?;
        Ok(self.entry(hash, clear)?.encode_to_vec().into())
    }

    /// Masks an alert for a webhook or mailbox that the Web Admin added. `None` if it is about a hidden segment.
    pub fn alert_row(&mut self, row: &AlertRow) -> Result<Option<AlertRow>, TableError> {
        if alert_updates::is_in_hidden_segment(self.tables, self.meta, row)? {
            return Ok(None);
        }

        let entry = OutboxEntry { alert: Some(alert_updates::to_news(row)), ..OutboxEntry::default() };
        // Only faces are hashed, and an alert has none.
        let masked = self.entry(&|_| String::new(), entry)?.alert;
        Ok(masked.map(|AlertNews { rule, subject, what, why, headline, .. }| AlertRow {
            rule,
            subject,
            what,
            why,
            title: headline,
            ..row.clone()
        }))
    }

    fn entry(&mut self, hash: KeyedHash<'_>, mut entry: OutboxEntry) -> Result<OutboxEntry, TableError> {
        let has_private_settings = self.meta.mask != 0 || !self.meta.hide.is_empty();
        if let Some(alert) = entry.alert.as_mut().filter(|_| has_private_settings) {
            self.redact_settings_in(alert)?;
        }
        mask_outgoing(self.tables, self.meta, hash, entry)
    }

    /// The site's own rules have names from the settings, and an alert with a title names networks as the settings do.
    fn redact_settings_in(&mut self, alert: &mut AlertNews) -> Result<(), TableError> {
        if !is_builtin_rule_name(&alert.rule) {
            alert.rule = self.redact_configured(&alert.rule)?;
        }

        if !alert.headline.is_empty() || alert.subject.starts_with(NETWORKS) {
            for text in [&mut alert.headline, &mut alert.what, &mut alert.why] {
                *text = self.redact_configured(text)?;
            }
        }
        Ok(())
    }

    fn redact_configured(&mut self, text: &str) -> Result<String, TableError> {
        let configured = match self.configured.take() {
            Some(configured) => configured,
            None => {
                (configured_values(self.tables, self.meta)?, HiddenNetworks::load(self.tables, self.meta)?)
            }
        };

        let (values, hidden) = self.configured.insert(configured);
        Ok(values.redact(&hidden.redact(text)))
    }
}

/// Masks an outbox entry with the values of its device, and replaces its faces with pseudonyms.
fn mask_outgoing(
    tables: &(impl TableRead + ?Sized),
    meta: &Meta,
    hash: KeyedHash<'_>,
    mut entry: OutboxEntry,
) -> Result<OutboxEntry, TableError> {
    let mut values = MaskedValues::new(PrivacyMask::of_site(meta));
    if meta.mask == 0 && meta.pseudonym_key.is_empty() {
        mask_entry(&values, &mut entry);
        return Ok(entry);
    }

    let device: Option<DeviceRow> = tables.row(Table::Devices, device_id(&entry).as_bytes())?;
    if let Some(device) = &device {
        add_device(&mut values, device);
    }
    mask_entry(&values, &mut entry);

    let pseudonymize = |face: &mut String| {
        if !face.is_empty() {
            *face = format!("{FACE_PSEUDONYM_PREFIX}{:.FACE_PSEUDONYM_DIGITS$}", hash(face));
        }
    };
    if let Some(row) = &mut entry.row {
        pseudonymize(&mut row.face);
    }
    if let Some(news) = &mut entry.news {
        if entry.seq < meta.news_seq || meta.news_cursor.is_some() {
            news.anchors = find_anchors(tables, meta, news)?;
        }
        let anchor_faces = news.anchors.iter_mut().map(|anchor| &mut anchor.face);
        news.faces.iter_mut().chain(anchor_faces).for_each(pseudonymize);
    }
    Ok(entry)
}

/// The id of the device that an entry is about; empty if there is none.
fn device_id(entry: &OutboxEntry) -> &str {
    let of_reading = entry.row.as_ref().map(|row| &row.device);
    let of_update = entry.news.as_ref().map(|news| &news.device);
    let of_alert = entry.alert.as_ref().map(|alert| &alert.device);
    of_reading.or(of_update).or(of_alert).map_or("", String::as_str)
}

/// The entries that describe a device now, before masking: its latest reading, its update and its open alerts.
pub fn entries_of_device(
    tables: &impl TableRead,
    meta: &Meta,
    device: &DeviceRow,
) -> Result<Vec<OutboxEntry>, TableError> {
    let empty = || OutboxEntry { seq: meta.outbox_next, ..OutboxEntry::default() };
    let readings =
        reading_index::device_readings(tables, &device.id, 1)?.into_iter().map(|row| OutboxEntry {
            row: Some(outbox::strip_history_fields(row)),
            zone: device.zone.clone(),
            first_seen_ms: device.first_seen_ms,
            ..empty()
        });
    let update = OutboxEntry { news: Some(device_updates::device_news(device)), ..empty() };
    let open_alerts = alert_updates::open_news_of_device(tables, &device.id)?;
    let alerts = open_alerts.into_iter().map(|alert| OutboxEntry { alert: Some(alert), ..empty() });

    Ok(readings.chain([update]).chain(alerts).collect())
}

/// Adds the masked values of a device.
pub(super) fn add_device(values: &mut MaskedValues, device: &DeviceRow) {
    values.add_facts(&convert::facts_of(&device.reading).unwrap_or_default());
    values.add_typed(&device.typed);
    device.addresses.iter().chain([&device.address]).for_each(|address| values.add_address(address));
}

/// For each face of a device, the latest readings that the Web Admin got before faces had pseudonyms.
fn find_anchors(
    tables: &(impl TableRead + ?Sized),
    meta: &Meta,
    news: &DeviceNews,
) -> Result<Vec<FaceAnchor>, TableError> {
    let mut found: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for depth in ANCHOR_SEARCH_DEPTHS {
        found.clear();
        let readings = reading_index::device_readings(tables, &news.device, depth)?;
        let searched_all = readings.len() < depth;
        for reading in readings {
            if reading.outbox_seq <= meta.clear_faces_through && news.faces.contains(&reading.face) {
                found.entry(reading.face).or_default().push(reading.id);
            }
        }
        if searched_all || found.len() == news.faces.len() {
            break;
        }
    }

    let anchors = found.into_iter().flat_map(|(face, ids)| {
        ids.into_iter().take(ANCHORS_PER_FACE).map(move |reading| FaceAnchor { face: face.clone(), reading })
    });
    Ok(anchors.collect())
}

/// Masks everything in an entry except its faces. `values` are the masked values of its device.
pub fn mask_entry(values: &MaskedValues, entry: &mut OutboxEntry) {
    if let Some(row) = &mut entry.row {
        mask_row(values, row);
    }
    if let Some(news) = entry.news.as_mut().filter(|_| !values.mask().is_empty()) {
        let mut values = values.clone();
        values.add_typed(&news.typed);
        news.typed.retain(|typed| !values.mask().covers(&typed.field));
        for typed in &mut news.typed {
            typed.value = values.redact(&typed.value);
            // The Web Admin does not use the operator's name.
            typed.by.clear();
        }
        if values.mask().address {
            news.address.clear();
        }
    }
    if let Some(alert) = &mut entry.alert {
        mask_alert(values, alert);
    }
}

/// Masks a reading with its address and unit.
pub fn mask_row(values: &MaskedValues, row: &mut ReadingRow) {
    if values.mask().is_empty() {
        if values.mask().display {
            remove_display(row);
        }
        return;
    }

    let mut values = values.clone();
    values.add_address(&row.address);
    row.reading = mask_reading(values.clone(), &row.reading);

    if values.mask().address {
        row.address.clear();
        if let Some((zone, _)) = row.unit.split_once(':') {
            row.unit = format!("{zone}:{MASK_PLACEHOLDER}");
        }
    }
}

/// Removes only the panel's text. A reading without one stays as it is, byte for byte.
fn remove_display(row: &mut ReadingRow) {
    if let Ok(mut reading) = reading_wire::Reading::decode(row.reading.clone())
        && reading.display.take().is_some()
    {
        row.reading = reading.encode_to_vec().into();
    }
}

/// Masks an encoded reading. Fields that a later version added are dropped, and a reading that cannot be decoded
/// becomes empty.
fn mask_reading(mut values: MaskedValues, stored: &[u8]) -> Bytes {
    let mut reading = reading_wire::Reading::decode(stored).unwrap_or_default();
    let unmasked = convert::facts_of(stored).unwrap_or_default();
    let mask = values.mask();
    values.add_facts(&unmasked);

    if let Some(facts) = &mut reading.facts {
        mask_facts(&values, facts, &unmasked);
    }
    reading.display =
        reading.display.filter(|_| !mask.covers("display")).map(|display| values.redact(&display));
    for supply in &mut reading.supplies {
        supply.name = MaskedValues::new(mask).redact(&supply.name);
    }

    reading.sources.retain(|source| !mask.covers(&origin::field(source)));
    if mask.address || mask.name || mask.mac {
        for source in &mut reading.sources {
            source.from = without_host(&source.from);
        }
        for other in &mut reading.others {
            other.from = without_host(&other.from);
            other.why = MaskedValues::new(mask).redact(&other.why);
        }
    }

    reading.encode_to_vec().into()
}

fn mask_facts(values: &MaskedValues, facts: &mut reading_wire::Facts, unmasked: &Facts) {
    let mask = values.mask();
    let redact = |text: &Option<String>| text.as_deref().map(|text| values.redact(text));
    let redact_known = |text: &Option<String>| text.as_deref().map(|text| values.redact_known(text));

    facts.name = redact(&facts.name).filter(|_| !mask.name);
    facts.location = redact(&facts.location).filter(|_| !mask.location);
    facts.asset = redact(&facts.asset);
    facts.firmware = redact_known(&facts.firmware);
    facts.sys_descr = redact(&facts.sys_descr);
    facts.serial.take_if(|serial| values.is_masked_serial(serial));
    facts.mac.take_if(|_| mask.mac);
    facts.engine_id.take_if(|_| mask.name || mask.address || mask.mac);
    // A UUID often contains the MAC address or the serial number.
    facts.uuid = None;

    mask_model(values, facts, unmasked);
}

/// Masks the model, but keeps a print controller recognisable by its model or sysDescr, because billing depends on
/// that. Call it after sysDescr has been masked.
fn mask_model(values: &MaskedValues, facts: &mut reading_wire::Facts, unmasked: &Facts) {
    let is_controller_with = |model: &Option<String>, sys_descr: Option<&str>| {
        is_controller(&Facts {
            model: model.clone(),
            sys_descr: sys_descr.map(str::to_owned),
            ..Facts::default()
        })
    };

    let model = facts.model.as_deref().map(|model| values.redact_known(model));
    if is_controller_with(&model, None) == is_controller_with(&facts.model, None) {
        facts.model = model;
    }

    // If masking removed the word that marks a controller, sysDescr becomes just that word.
    if is_controller(unmasked) && !is_controller_with(&facts.model, facts.sys_descr.as_deref()) {
        let mut words = unmasked.sys_descr.iter().flat_map(|text| text.split(|c: char| !c.is_alphanumeric()));
        let product = words.find(|word| is_controller_with(&None, Some(word)));
        facts.sys_descr = product.map(str::to_owned).or(facts.sys_descr.take());
    }
}

/// Replaces the host in each URL of a line.
pub fn without_host(source: &str) -> String {
    let mut parts = source.split("://");
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |text, rest| {
        let path = rest.find(['/', ' ']).map_or("", |at| &rest[at..]);
        format!("{text}://{MASK_PLACEHOLDER}{path}")
    })
}

/// Masks the name of the rule, the subject and the texts of an alert.
pub fn mask_alert(values: &MaskedValues, alert: &mut AlertNews) {
    // The Web Admin knows the built-in rules by their names.
    if !is_builtin_rule_name(&alert.rule) {
        alert.rule = values.redact(&alert.rule);
    }
    if alert.device.is_empty() {
        alert.subject = values.redact(&alert.subject);
    }
    if values.mask().covers("location") {
        remove_network_name(alert);
    }
    alert.what = mask_alert_text(values, &alert.what);
    alert.why = mask_alert_text(values, &alert.why);
    alert.headline = values.redact(&alert.headline);
}

/// Removes the name in a title of the form `26 printers in NAME (ADDRESSES)` from all texts. The Web Admin has no settings
/// to find the name in, and a name of one letter is not searched for.
fn remove_network_name(alert: &mut AlertNews) {
    let place = alert.headline.split_once(" in ").and_then(|(_, place)| place.rsplit_once(" ("));
    let Some((name, addresses)) = place else { return };
    if !addresses.starts_with(MASK_PLACEHOLDER) && find_ip_addresses(addresses).is_empty() {
        return;
    }

    let named = format!(" {name} (");
    let in_parentheses = format!("({name})");
    for text in [&mut alert.headline, &mut alert.what, &mut alert.why] {
        *text = text.replace(&named, &format!(" {MASK_PLACEHOLDER} ("));
        *text = text.replace(&in_parentheses, &format!("({MASK_PLACEHOLDER})"));
    }
}

/// An alert's text is `LABEL: FIELD VALUE, FIELD VALUE`. It may quote a name or location that the device no longer
/// has, and values may contain commas, so the text is cut off at the first masked field.
fn mask_alert_text(values: &MaskedValues, text: &str) -> String {
    let mask = values.mask();
    let fields = ["name", "location", "display"].into_iter().filter(|field| mask.covers(field));
    let labels = fields.flat_map(|field| [format!(": {field} "), format!(", {field} ")]);
    let end = labels.filter_map(|label| text.find(&label).map(|at| at + label.len())).min();

    let text = end.map_or_else(|| text.to_owned(), |end| format!("{}{MASK_PLACEHOLDER}", &text[..end]));
    values.redact(&text).replace(&format!(" at {MASK_PLACEHOLDER}:"), ":")
}
