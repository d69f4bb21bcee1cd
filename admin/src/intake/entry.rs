//! Decoding and validation of the entries of a batch.

use prost::Message as _;
use quire_proto::convert;
use quire_proto::store::{AlertNews, DeviceNews, OutboxEntry};

use crate::intake::device::SiteReading;
use crate::intake::{alerts, bulk, identity};
use crate::model::LinkError;
use crate::model::error::malformed;

/// Length limit of any name, id or address that a site sends.
pub(super) const MAX_TEXT_BYTES: usize = 256;

/// A decoded and validated outbox entry.
pub(super) struct BatchEntry {
    pub(super) seq: u64,
    /// The last outbox number that it covers: its own, or the end of a run of superseded entries.
    pub(super) through: u64,
    pub(super) payload: Payload,
    pub(super) encoded: bytes::Bytes,
}

impl BatchEntry {
    pub(super) fn reading(&self) -> Option<bulk::NumberedReading<'_>> {
        if let Payload::Reading(incoming) = &self.payload { Some((self.seq, &**incoming)) } else { None }
    }
}

/// The content of an entry. An entry with a row is a reading, whatever else it holds.
pub(super) enum Payload {
    Reading(Box<SiteReading>),
    News(DeviceNews),
    Alert(AlertNews),
    /// Later readings replace the entries through this number.
    Superseded(u64),
}

/// Decodes and validates the whole batch, before any of it is stored.
pub(super) fn decode_batch(first_seq: u64, entries: &[bytes::Bytes]) -> Result<Vec<BatchEntry>, LinkError> {
    let mut decoded = Vec::with_capacity(entries.len());
    let mut next = Some(first_seq);

    for bytes in entries {
        let seq = next.ok_or_else(|| malformed("the sequence numbers of a batch overflow"))?;
        let wire = OutboxEntry::decode(bytes.clone())
            .map_err(|error| malformed(format!("entry {seq} cannot be decoded: {error}")))?;
        if wire.seq != seq {
            return Err(malformed(format!("got entry {} where entry {seq} was expected", wire.seq)));
        }

        let payload = parse_entry(wire)?;
        let through = if let Payload::Superseded(through) = payload { through } else { seq };
        if i64::try_from(through).is_err() {
            return Err(malformed(format!("entry {seq} has a number out of range")));
        }

        next = through.checked_add(1);
        decoded.push(BatchEntry { seq, through, payload, encoded: bytes.clone() });
    }
    Ok(decoded)
}

/// Decodes the entries of a replay: only readings, with outbox numbers in any order.
pub(super) fn decode_history(entries: &[bytes::Bytes]) -> Result<Vec<BatchEntry>, LinkError> {
    let decode = |bytes: &bytes::Bytes| {
        let wire = OutboxEntry::decode(bytes.clone()).ok().filter(|wire| wire.row.is_some());
        let wire = wire.ok_or_else(|| malformed("a resent entry is not a valid reading"))?;
        Ok(BatchEntry {
            seq: wire.seq,
            through: wire.seq,
            payload: parse_entry(wire)?,
            encoded: bytes.clone(),
        })
    };
    entries.iter().map(decode).collect()
}

fn parse_entry(wire: OutboxEntry) -> Result<Payload, LinkError> {
    let seq = wire.seq;
    let row = match (wire.row, wire.news, wire.alert) {
        (Some(row), _, _) => row,
        (None, Some(news), _) => {
            identity::validate(seq, &news)?;
            return Ok(Payload::News(news));
        }
        (None, None, Some(alert)) => {
            alerts::validate(seq, &alert)?;
            return Ok(Payload::Alert(alert));
        }
        (None, None, None) if wire.superseded_through >= seq => {
            return Ok(Payload::Superseded(wire.superseded_through));
        }
        (None, None, None) => return Err(malformed(format!("entry {seq} holds no reading"))),
    };

    let texts = [&row.id, &row.device, &row.unit, &row.address, &wire.zone];
    if texts.iter().any(|text| text.len() > MAX_TEXT_BYTES) || row.id.is_empty() || row.device.is_empty() {
        return Err(malformed(format!("entry {seq} has a name that is empty or too long")));
    }
    if texts.iter().any(|text| text.contains('\0')) || row.face.contains('\0') {
        return Err(malformed(format!("entry {seq} has a name with a NUL")));
    }
    let numbers = [row.at_ms, row.node, row.epoch, wire.first_seen_ms];
    if numbers.iter().any(|number| i64::try_from(*number).is_err()) {
        return Err(malformed(format!("entry {seq} has a number out of range")));
    }

    let reading = convert::decode(&row.reading)
        .map_err(|error| malformed(format!("the reading of entry {seq} cannot be decoded: {error}")))?;
    let incoming = SiteReading { row, zone: wire.zone, first_seen_ms: wire.first_seen_ms, reading };
    Ok(Payload::Reading(Box::new(incoming)))
}
