//! Fuzz targets of this crate: arbitrary SNMP answers, pages, IPP responses and HTTP headers.

use std::net::IpAddr;

use quire_proto::convert;
use quire_proto::oid::Oid;
use quire_proto::reading::{Reading, Via};
use quire_snmp::fuzz_input::FuzzInput;
use quire_snmp::{SnmpRequest, SnmpResponse, SnmpValue, VarBind};

use crate::classify_probe;
use crate::merge;
use crate::read::answers::SnmpAnswers;
use crate::read::walk::Walk;
use crate::script::Recording;
use crate::web::ews::{EwsPage, PARSERS, ReadingBuilder};
use crate::web::ipp;
use crate::{
    DeviceListingInfo, DeviceRead, MAX_REQUESTS, MAX_ROUTER_REQUESTS, RequestMiss, RouterRead, device_json,
    probe_oids,
};

pub use crate::script::fuzz::{documents, path, script};
pub use crate::web::http::fuzz::{gate, headers};

/// Bounds that every reading keeps, whatever a device said.
fn check(reading: &Reading) {
    let stored = convert::encode(reading);
    assert_eq!(convert::decode(&stored).ok().as_ref(), Some(reading), "it is not stored as it is");
    for supply in &reading.supplies {
        assert!(supply.percent.is_none_or(|percent| percent <= 100), "{supply:?}");
    }
    for source in reading.sources.values() {
        assert!(!source.is_empty(), "a value without a source");
    }
    let json = device_json(&DeviceListingInfo::default(), reading);
    assert!(json.is_object());
    merge(reading.clone(), reading.clone(), Reading::default());
}

fn via(octet: u8) -> Via {
    [Via::SnmpV1, Via::SnmpV2c, Via::SnmpV3][usize::from(octet % 3)]
}

/// Reads a device twice, the second time with what the first taught, and as if it were a router.
fn read(via: Via, mut answer: impl FnMut(&SnmpRequest) -> Result<SnmpResponse, RequestMiss>) {
    let mut plan = None;
    for _ in 0..2 {
        let mut read = DeviceRead::new(via, plan.take());
        let mut asked = 0;
        while let Some(request) = read.poll_request() {
            asked += 1;
            assert!(asked <= MAX_REQUESTS);
            read.handle(answer(&request));
        }
        let finished = read.finish();
        finished.reading.as_deref().into_iter().for_each(check);
        plan = Some(finished.plan);
    }
    let mut router = RouterRead::new(via != Via::SnmpV1);
    let mut asked = 0;
    while let Some(request) = router.poll_request() {
        asked += 1;
        assert!(asked <= MAX_ROUTER_REQUESTS);
        router.handle(answer(&request));
    }
    router.finish();
}

/// The lines of a recording, after one octet of manners: read as a printer and as a router.
pub fn recording(data: &[u8]) {
    let mut dice = FuzzInput::new(data);
    let manner = dice.byte();
    let recording = Recording::parse(&String::from_utf8_lossy(dice.rest()));
    classify_probe(&probe_oids().iter().map(|oid| recording.get(oid)).collect::<Vec<_>>());
    read(via(manner), |request| {
        let mut response = recording.answer(request);
        match (manner >> 4, request) {
            (1, SnmpRequest::GetBulk { .. }) => response.varbinds.clear(),
            (2, _) => response.varbinds.truncate(3),
            (3, _) if response.varbinds.len() > 8 => {
                response = SnmpResponse { varbinds: Vec::new(), error_status: 1, error_index: 0 };
            }
            _ => {}
        }
        Ok(response)
    });
}

/// Answers that have no device behind them: names in no order, of no table, with any values.
pub fn answers(data: &[u8]) {
    let mut dice = FuzzInput::new(data);
    let via = via(dice.byte());
    read(via, |request| answer(&mut dice, request));
    let (once, many) = ([oid(&mut dice, None)], [oid(&mut dice, None), oid(&mut dice, None)]);
    let mut walk = Walk::new(&once, &many, 64, dice.byte(), via != Via::SnmpV1);
    let mut heard = SnmpAnswers::default();
    let mut asked = 0;
    while let Some(request) = walk.request() {
        asked += 1;
        // A row or an end a question, and each narrowing once.
        assert!(asked < 3 * 64 + 16, "the walk does not end");
        if let Ok(response) = answer(&mut dice, &request) {
            walk.handle(&response, &mut heard);
        } else {
            break;
        }
    }
}

fn answer(dice: &mut FuzzInput<'_>, request: &SnmpRequest) -> Result<SnmpResponse, RequestMiss> {
    let (SnmpRequest::Get(asked) | SnmpRequest::GetNext(asked) | SnmpRequest::GetBulk { oids: asked, .. }) =
        request;
    match dice.byte() {
        0 => return Err(RequestMiss::Silent),
        1 => return Err(RequestMiss::Refused),
        _ => {}
    }
    let count = dice.below(40);
    let varbinds = (0..count).map(|n| {
        let near = asked.get(n % asked.len().max(1));
        VarBind { oid: oid(dice, near), value: value(dice) }
    });
    let varbinds = varbinds.collect();
    let error_status = if dice.byte() < 230 { 0 } else { dice.next_u32() & 0x1f };
    Ok(SnmpResponse { varbinds, error_status, error_index: u32::from(dice.byte()) })
}

fn oid(dice: &mut FuzzInput<'_>, near: Option<&Oid>) -> Oid {
    let arcs = |dice: &mut FuzzInput<'_>| -> Vec<u32> {
        let count = dice.below(6);
        (0..count)
            .map(|_| if dice.byte() & 1 == 0 { u32::from(dice.byte()) } else { dice.next_u32() })
            .collect()
    };
    match (near, dice.byte() % 4) {
        (Some(near), 0 | 1) => near.child(&arcs(dice)),
        (Some(near), 2) => near.clone(),
        _ => Oid::new(&[&[1, 3, 6, 1], arcs(dice).as_slice()].concat()),
    }
}

fn value(dice: &mut FuzzInput<'_>) -> SnmpValue {
    match dice.byte() % 12 {
        0 => SnmpValue::Integer(i64::from(dice.next_u32().cast_signed())),
        1 => SnmpValue::Integer(-i64::from(dice.byte() % 4)),
        2 => SnmpValue::Counter32(dice.next_u32()),
        3 => SnmpValue::Gauge32(dice.next_u32()),
        4 => SnmpValue::Counter64(u64::from(dice.next_u32()) << 32 | u64::from(dice.next_u32())),
        5 => SnmpValue::ObjectId(oid(dice, None)),
        6 => SnmpValue::IpAddress(dice.next_u32().into()),
        7 => SnmpValue::TimeTicks(dice.next_u32()),
        8 => SnmpValue::EndOfMibView,
        9 => SnmpValue::NoSuchInstance,
        _ => {
            let length = dice.below(64);
            SnmpValue::OctetString(dice.take(length).to_vec().into())
        }
    }
}

/// One text as every page of every family.
pub fn pages(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    for reader in PARSERS {
        let sheet = |ask: usize| {
            let path = reader.pages[ask].paths.first().copied().unwrap_or("/");
            EwsPage { spec_index: ask, path: path.to_owned(), text: text.to_string() }
        };
        let sheets: Vec<EwsPage> = (0..reader.pages.len()).map(sheet).collect();
        let mut draft = ReadingBuilder::default();
        (reader.parse)(&sheets, &mut draft);
        check(&draft.reading);
    }
}

/// Any octets as an answer to Get-Printer-Attributes.
pub fn attributes(data: &[u8]) {
    if let Some(reading) = ipp::read(data, "ipp:/ipp/print") {
        check(&reading);
    }
}

/// The address of the device in all fuzz targets.
pub(super) const DEVICE_IP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 7));
