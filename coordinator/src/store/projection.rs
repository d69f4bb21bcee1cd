//! Read-only projections of large rows.
//!
//! Skipping the other fields avoids their string allocations, which matters because `state::apply` decodes
//! rows for every reading of up to a million devices. A projection is never stored: rows are written whole.

use std::borrow::Cow;

use bytes::Bytes;
use prost::Message;
use quire_proto::reading::Counters;
use quire_proto::{origin, reading_wire as wire};

/// The indexed and counted fields of a `store::DeviceRow`. The strings stay bytes, so nothing is copied.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct DeviceAddressView {
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) unit: Bytes,
    #[prost(bytes = "bytes", tag = "3")]
    pub(crate) zone: Bytes,
    #[prost(bytes = "bytes", tag = "4")]
    pub(crate) address: Bytes,
    #[prost(uint64, tag = "9")]
    pub(crate) last_seen_ms: u64,
    #[prost(uint32, tag = "11")]
    pub(crate) misses: u32,
    #[prost(uint64, tag = "36")]
    pub(crate) expired_at_ms: u64,
    #[prost(bool, tag = "310")]
    pub(crate) unasked: bool,
    #[prost(uint64, tag = "933")]
    pub(crate) replaced_at_ms: u64,
}

/// The fields of a `store::DeviceRow` that show whether a reading can take the identity fast path.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct DeviceFastPathView {
    #[prost(bytes = "bytes", tag = "12")]
    pub(crate) reading: Bytes,
    #[prost(uint64, tag = "400")]
    pub(crate) face_ms: u64,
}

/// The id and recent addresses of a `store::DeviceRow`.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct DeviceAddressListView {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    #[prost(string, repeated, tag = "5")]
    pub(crate) addresses: Vec<String>,
}

/// The faces of a `store::DeviceRow`.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct DeviceFacesView {
    #[prost(bytes = "bytes", repeated, tag = "30")]
    pub(crate) faces: Vec<Bytes>,
}

/// The fields of a `store::UnitRow` that every observation needs.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct UnitGrantView {
    #[prost(uint64, tag = "5")]
    pub(crate) node: u64,
    #[prost(uint64, tag = "6")]
    pub(crate) epoch: u64,
    #[prost(uint32, optional, tag = "8")]
    pub(crate) hops: Option<u32>,
    #[prost(message, repeated, tag = "75")]
    pub(crate) readers: Vec<quire_proto::store::Reader>,
    #[prost(message, repeated, tag = "76")]
    pub(crate) twins: Vec<quire_proto::store::Reader>,
    #[prost(bool, tag = "231")]
    pub(crate) last_sweep_has_failures: bool,
}

/// The device id of a `store::FaceRow`.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct FaceDeviceView {
    #[prost(string, tag = "9")]
    pub(crate) device: String,
}

/// The faces, evidence or review case that a `store::DecisionRow` names.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct DecisionView {
    #[prost(string, tag = "5")]
    pub(crate) one: String,
    #[prost(string, tag = "6")]
    pub(crate) other: String,
    #[prost(string, repeated, tag = "7")]
    pub(crate) apart: Vec<String>,
    #[prost(string, tag = "8")]
    pub(crate) settled: String,
}

/// The fields of a `store::OutboxEntry` that compaction needs.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct OutboxEntryView {
    #[prost(uint64, tag = "1")]
    pub(crate) seq: u64,
    #[prost(message, optional, tag = "2")]
    pub(crate) row: Option<ReadingRowView>,
    #[prost(bool, tag = "401")]
    pub(crate) uncounted: bool,
    #[prost(bool, tag = "420")]
    pub(crate) turn: bool,
}

/// The fields of a `store::ReadingRow` that compaction needs.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ReadingRowView {
    #[prost(string, tag = "2")]
    pub(crate) device: String,
    #[prost(uint64, tag = "4")]
    pub(crate) at_ms: u64,
    #[prost(bytes = "bytes", tag = "400")]
    pub(crate) replaces: Bytes,
    #[prost(uint64, tag = "401")]
    pub(crate) outbox_seq: u64,
}

/// The fields of a `reading::Reading` that are tracked across all readings of a device.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ReadingView {
    /// The facts, still encoded. While these bytes are unchanged, so is the device's identity.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) facts: Bytes,
    #[prost(message, optional, tag = "2")]
    counters: Option<wire::Counters>,
    #[prost(message, repeated, tag = "3")]
    pub(crate) supplies: Vec<SupplyView>,
    #[prost(message, repeated, tag = "7")]
    sources: Vec<wire::Source>,
    #[prost(message, repeated, tag = "30")]
    pub(crate) others: Vec<wire::Other>,
}

impl ReadingView {
    pub(crate) fn total(&self) -> Option<u64> {
        self.counters.as_ref()?.total
    }

    /// Like [`has_total`].
    pub(crate) fn has_nonzero_total(&self) -> bool {
        self.total().is_some_and(|total| total > 0)
    }

    pub(crate) fn counters(&self) -> Counters {
        self.counters.clone().unwrap_or_default().into()
    }

    /// The source of each counter, as pairs of the field's full name and the source's text.
    pub(crate) fn sources(&self) -> Vec<(Cow<'_, str>, Cow<'_, str>)> {
        let device_sources = self.sources.iter().filter(|source| source.supply.is_none());
        let by_field = device_sources.map(|source| (origin::field(source), source));
        let of_counters = by_field.filter(|(field, _)| field.starts_with("counters."));
        of_counters.map(|(field, source)| (field, origin::text(source))).collect()
    }
}

/// The fields of a `reading::Supply` that replacement detection needs.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SupplyView {
    /// The supply's number in its device.
    #[prost(uint32, tag = "1")]
    pub index: u32,
    #[prost(uint32, tag = "3")]
    pub kind: u32,
    #[prost(bytes = "bytes", tag = "2")]
    pub name: Bytes,
    #[prost(uint64, optional, tag = "5")]
    pub level: Option<u64>,
    #[prost(uint64, optional, tag = "6")]
    pub max: Option<u64>,
    #[prost(uint32, optional, tag = "8")]
    pub percent: Option<u32>,
    #[prost(uint32, tag = "9")]
    pub state: u32,
}

/// The facts and the total counter of a `reading::Reading`.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ReadingTotalView {
    /// As in [`ReadingView`].
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) facts: Bytes,
    #[prost(message, optional, tag = "2")]
    counters: Option<CountersTotalView>,
}

/// The total of a `reading::Counters`.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct CountersTotalView {
    #[prost(uint64, optional, tag = "1")]
    total: Option<u64>,
}

impl ReadingTotalView {
    pub(crate) fn total(&self) -> Option<u64> {
        self.counters?.total
    }
}

/// Whether an encoded reading has a total counter. A total of 0 does not count: the device may have been starting.
pub(crate) fn has_total(reading: &[u8]) -> bool {
    let total = ReadingTotalView::decode(reading).ok().and_then(|reading| reading.total());
    total.is_some_and(|total| total > 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_proto::convert;
    use quire_proto::reading;
    use quire_proto::store::{DecisionRow, DeviceRow, FaceRow, OutboxEntry, ReadingRow, UnitRow};

    #[test]
    fn row_views_decode_the_same_fields_as_the_full_rows() {
        let device = DeviceRow {
            id: "d".into(),
            unit: "u".into(),
            zone: "hq".into(),
            address: "10.0.0.1:161".into(),
            addresses: vec!["10.0.0.2:161".into()],
            ..DeviceRow::default()
        };
        let address_view = DeviceAddressView::decode(&device.encode_to_vec()[..]).unwrap();
        assert_eq!((&address_view.zone[..], &address_view.address[..]), (&b"hq"[..], &b"10.0.0.1:161"[..]));
        let list_view = DeviceAddressListView::decode(&device.encode_to_vec()[..]).unwrap();
        assert_eq!((&list_view.id, &list_view.addresses), (&device.id, &device.addresses));

        let face = FaceRow { key: "f".into(), device: "d".into(), born: "b".into(), ..FaceRow::default() };
        assert_eq!(FaceDeviceView::decode(&face.encode_to_vec()[..]).unwrap().device, face.device);

        let decision = DecisionRow {
            one: "a".into(),
            other: "b".into(),
            apart: vec!["c".into()],
            settled: "d".into(),
            counted: vec![device.clone()],
            ..DecisionRow::default()
        };
        let decision_view = DecisionView::decode(&decision.encode_to_vec()[..]).unwrap();
        assert_eq!((decision_view.one, decision_view.other), (decision.one, decision.other));
        assert_eq!((decision_view.apart, decision_view.settled), (decision.apart, decision.settled));

        let unit = UnitRow { node: 7, epoch: 8, hops: Some(0), cost: 9, ..UnitRow::default() };
        let grant_view = UnitGrantView { node: 7, epoch: 8, hops: Some(0), ..UnitGrantView::default() };
        assert_eq!(UnitGrantView::decode(&unit.encode_to_vec()[..]).unwrap(), grant_view);

        let row = ReadingRow {
            id: "r".into(),
            device: "d".into(),
            unit: "u".into(),
            at_ms: 5,
            replaces: "q".into(),
            outbox_seq: 3,
            ..ReadingRow::default()
        };

        let entry_with =
            |row| OutboxEntry { seq: 3, row, uncounted: true, turn: true, ..OutboxEntry::default() };
        let entry = entry_with(Some(row.clone()));
        let reading_view =
            ReadingRowView { device: "d".into(), at_ms: 5, replaces: "q".into(), outbox_seq: 3 };
        assert_eq!(ReadingRowView::decode(&row.encode_to_vec()[..]).unwrap(), reading_view);

        let entry_view = OutboxEntryView { seq: 3, row: Some(reading_view), uncounted: true, turn: true };
        assert_eq!(OutboxEntryView::decode(&entry.encode_to_vec()[..]).unwrap(), entry_view);
        let without_row = OutboxEntryView::decode(&entry_with(None).encode_to_vec()[..]).unwrap();
        assert_eq!(without_row.row, None);
    }

    #[test]
    fn reading_views_decode_the_same_values_as_the_full_reading() {
        let supply = reading::Supply {
            index: 7,
            name: "Black".into(),
            kind: reading::SupplyKind::Toner,
            color: Some("black".into()),
            level: Some(90),
            max: Some(100),
            unit: None,
            percent: Some(89),
            state: reading::SupplyState::Low,
        };
        let facts = reading::Facts { serial: Some("CNB1".into()), ..reading::Facts::default() };
        let whole = reading::Reading {
            facts: facts.clone().into(),
            counters: Counters { total: Some(5), unit: Some("feet".into()), ..Counters::default() },
            supplies: vec![supply],
            sources: ["serial", "counters.total"]
                .map(|field| (field.to_owned(), "1.3".to_owned()))
                .into_iter()
                .collect(),
            ..reading::Reading::default()
        };

        let stored = convert::encode(&whole);
        let view = ReadingView::decode(stored.clone()).unwrap();
        assert_eq!(view.counters(), whole.counters);
        let [(field, from)] = &view.sources()[..] else { panic!("{view:?}") };
        assert_eq!((&**field, &**from), ("counters.total", "1.3"));
        assert_eq!(view.facts, convert::encode_facts(&facts));

        let [supply] = &view.supplies[..] else { panic!("{view:?}") };
        assert_eq!((supply.index, &supply.name[..], supply.state), (7, &b"Black"[..], 1));
        assert_eq!((supply.level, supply.max, supply.percent), (Some(90), Some(100), Some(89)));

        let total_view = ReadingTotalView::decode(stored).unwrap();
        assert_eq!((total_view.total(), &total_view.facts), (Some(5), &view.facts));
    }

    #[test]
    fn encoded_reading_has_a_total_only_if_its_total_counter_is_above_zero() {
        let mut reading = quire_proto::reading::Reading::default();
        reading.counters.mono = Some(7);
        assert!(!has_total(&quire_proto::convert::encode(&reading)));

        reading.counters.total = Some(0);
        assert!(!has_total(&quire_proto::convert::encode(&reading)));

        reading.counters.total = Some(1);
        assert!(has_total(&quire_proto::convert::encode(&reading)));
    }
}
