//! Conversion between the stored protobuf form of a reading and its validated type: [`encode`] and
//! [`decode`].

use bytes::Bytes;
use prost::Message;

use crate::address::Mac;
use crate::origin;
use crate::reading::{
    AlternativeValue, Condition, Counters, Facts, Reading, Status, Supply, SupplyKind, SupplyState, Via,
};
use crate::reading_wire as wire;
use crate::shared::{Shared, SharedStr};

/// Encodes a reading for storage. The same reading always gives the same bytes.
pub fn encode(reading: &Reading) -> Bytes {
    let counters = &reading.counters;
    wire::Reading {
        facts: Some(facts_to_wire(&reading.facts)),
        counters: Some(wire::Counters {
            total: counters.total,
            mono: counters.mono,
            color: counters.color,
            prints: counters.prints,
            copies: counters.copies,
            faxes: counters.faxes,
            scans: counters.scans,
            duplex: counters.duplex,
            large: counters.large,
            large_mono: counters.large_mono,
            large_color: counters.large_color,
            unit: counters.unit.clone(),
        }),
        supplies: reading.supplies.iter().map(encode_supply).collect(),
        status: reading.status.map_or(0, |status| index_of(Status::ALL, status) + 1),
        conditions: to_bitmask(Condition::ALL, &reading.conditions),
        display: reading.display.clone(),
        sources: reading.sources.iter().map(|(field, from)| origin::encode(field, from)).collect(),
        via: u32::try_from(to_bitmask(Via::ALL, &reading.via)).unwrap_or(0),
        others: reading.others.iter().map(encode_other).collect(),
    }
    .encode_to_vec()
    .into()
}

/// Decodes a stored reading. Unknown fields, which a later version may have added, are skipped.
pub fn decode(stored: &[u8]) -> Result<Reading, prost::DecodeError> {
    let reading = wire::Reading::decode(stored)?;
    Ok(Reading {
        facts: Shared::from(facts_from_wire(reading.facts.unwrap_or_default())),
        counters: reading.counters.unwrap_or_default().into(),
        supplies: reading.supplies.into_iter().map(decode_supply).collect(),
        status: reading.status.checked_sub(1).and_then(|n| variant_at(Status::ALL, n)),
        conditions: from_bitmask(Condition::ALL, reading.conditions),
        display: reading.display,
        sources: reading.sources.iter().map(decode_source).collect(),
        via: from_bitmask(Via::ALL, u64::from(reading.via)),
        others: reading.others.into_iter().map(decode_other).collect(),
    })
}

impl From<wire::Counters> for Counters {
    fn from(counters: wire::Counters) -> Self {
        Counters {
            total: counters.total,
            mono: counters.mono,
            color: counters.color,
            prints: counters.prints,
            copies: counters.copies,
            faxes: counters.faxes,
            scans: counters.scans,
            duplex: counters.duplex,
            large: counters.large,
            large_mono: counters.large_mono,
            large_color: counters.large_color,
            unit: counters.unit,
        }
    }
}

/// A projection of a stored reading that decodes only its facts.
#[derive(Clone, PartialEq, Message)]
struct FactsOnly {
    #[prost(message, optional, tag = "1")]
    facts: Option<wire::Facts>,
}

/// Decodes only the facts of a stored reading.
pub fn facts_of(stored: &[u8]) -> Result<Facts, prost::DecodeError> {
    Ok(facts_from_wire(FactsOnly::decode(stored)?.facts.unwrap_or_default()))
}

/// Encodes facts without a reading around them.
pub fn encode_facts(facts: &Facts) -> Vec<u8> {
    facts_to_wire(facts).encode_to_vec()
}

/// The inverse of [`encode_facts`].
pub fn decode_facts(stored: &[u8]) -> Result<Facts, prost::DecodeError> {
    wire::Facts::decode(stored).map(facts_from_wire)
}

fn facts_to_wire(facts: &Facts) -> wire::Facts {
    wire::Facts {
        vendor: facts.vendor.clone(),
        model: facts.model.clone(),
        serial: facts.serial.clone(),
        mac: facts.mac.map(|mac| Bytes::copy_from_slice(&mac.octets())),
        name: facts.name.clone(),
        location: facts.location.clone(),
        firmware: facts.firmware.clone(),
        asset: facts.asset.clone(),
        sys_object_id: facts.sys_object_id.as_ref().map(ToString::to_string),
        sys_descr: facts.sys_descr.clone(),
        engine_id: facts.engine_id.clone().map(Bytes::from),
        uuid: facts.uuid.clone(),
    }
}

fn facts_from_wire(facts: wire::Facts) -> Facts {
    Facts {
        vendor: facts.vendor,
        model: facts.model,
        serial: facts.serial,
        mac: facts.mac.and_then(|bytes| Mac::new(&bytes)),
        name: facts.name,
        location: facts.location,
        firmware: facts.firmware,
        asset: facts.asset,
        sys_object_id: facts.sys_object_id.and_then(|oid| oid.parse().ok()),
        sys_descr: facts.sys_descr,
        engine_id: facts.engine_id.map(|bytes| bytes.to_vec()),
        uuid: facts.uuid,
    }
}

fn encode_other(other: &AlternativeValue) -> wire::Other {
    let AlternativeValue { field, value, source, why } = other.clone();
    wire::Other { field, value, from: source, why }
}

fn decode_other(other: wire::Other) -> AlternativeValue {
    AlternativeValue { field: other.field, value: other.value, source: other.from, why: other.why }
}

fn decode_source(source: &wire::Source) -> (String, String) {
    (origin::field(source).into_owned(), origin::text(source).into_owned())
}

fn encode_supply(supply: &Supply) -> wire::Supply {
    wire::Supply {
        index: supply.index,
        name: supply.name.to_string(),
        kind: index_of(SupplyKind::ALL, supply.kind),
        color: supply.color.clone().map(String::from),
        level: supply.level,
        max: supply.max,
        unit: supply.unit.clone().map(String::from),
        percent: supply.percent.map(u32::from),
        state: index_of(SupplyState::ALL, supply.state),
    }
}

fn decode_supply(supply: wire::Supply) -> Supply {
    Supply {
        index: supply.index,
        name: supply.name.into(),
        kind: variant_at(SupplyKind::ALL, supply.kind).unwrap_or(SupplyKind::Other),
        color: supply.color.map(SharedStr::from),
        level: supply.level,
        max: supply.max,
        unit: supply.unit.map(SharedStr::from),
        percent: supply.percent.and_then(|percent| u8::try_from(percent).ok()),
        state: variant_at(SupplyState::ALL, supply.state).unwrap_or(SupplyState::Unknown),
    }
}

/// The wire number of an enum variant, which is its position in the enum's `ALL`.
fn index_of<T: Copy + PartialEq>(all: &[T], value: T) -> u32 {
    all.iter().position(|other| *other == value).and_then(|n| u32::try_from(n).ok()).unwrap_or(0)
}

fn variant_at<T: Copy>(all: &[T], index: u32) -> Option<T> {
    usize::try_from(index).ok().and_then(|n| all.get(n).copied())
}

fn to_bitmask<T: Copy + PartialEq>(all: &[T], values: &[T]) -> u64 {
    values.iter().fold(0, |bits, value| bits | 1 << index_of(all, *value))
}

fn from_bitmask<T: Copy>(all: &[T], bits: u64) -> Vec<T> {
    all.iter().enumerate().filter(|(n, _)| bits >> n & 1 == 1).map(|(_, value)| *value).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn reading() -> impl Strategy<Value = Reading> {
        let supply = (any::<u32>(), ".{0,20}", 0u32..9, any::<Option<u64>>(), 0u32..6).prop_map(
            |(index, name, kind, level, state)| Supply {
                index,
                name: name.into(),
                kind: variant_at(SupplyKind::ALL, kind).unwrap(),
                color: Some("black".into()),
                level,
                max: level.map(|level| level / 2),
                unit: None,
                percent: Some(7),
                state: variant_at(SupplyState::ALL, state).unwrap(),
            },
        );

        let facts = (any::<Option<String>>(), any::<[u8; 6]>(), any::<Option<Vec<u8>>>()).prop_map(
            |(text, mac, engine_id)| Facts {
                vendor: text.clone(),
                serial: text,
                mac: Mac::new(&mac),
                sys_object_id: Some("1.3.6.1.4.1.11".parse().unwrap()),
                engine_id,
                ..Facts::default()
            },
        );

        (
            facts,
            proptest::collection::vec(supply, 0..4),
            any::<Option<u64>>(),
            0u64..1 << Condition::ALL.len(),
            proptest::option::of(0u32..6),
        )
            .prop_map(|(facts, supplies, total, conditions, status)| Reading {
                facts: facts.into(),
                counters: Counters {
                    total,
                    large_mono: total.map(|total| total / 2),
                    large_color: total.map(|total| total / 3),
                    ..Counters::default()
                },
                supplies,
                status: status.and_then(|n| variant_at(Status::ALL, n)),
                conditions: from_bitmask(Condition::ALL, conditions),
                display: None,
                sources: [("serial".to_owned(), "1.3".to_owned())].into_iter().collect(),
                via: vec![Via::SnmpV2c, Via::Http],
                others: vec![AlternativeValue {
                    field: "counters.total".into(),
                    value: 7,
                    source: "1.3".into(),
                    why: "x".into(),
                }],
            })
    }

    proptest! {
        #[test]
        fn reading_and_device_facts_round_trip_through_protobuf(reading in reading()) {
            let facts = decode_facts(&encode_facts(&reading.facts)).unwrap();
            prop_assert_eq!(&facts, &*reading.facts);
            prop_assert_eq!(&facts_of(&encode(&reading)).unwrap(), &facts);
            prop_assert_eq!(decode(&encode(&reading)).unwrap(), reading);
        }

        #[test]
        fn decoding_arbitrary_bytes_as_a_reading_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let _ = decode(&bytes);
        }
    }
}
