//! Fuzz targets of this crate: arbitrary SNMP answers, pages, IPP responses and HTTP headers.

use std::net::IpAddr;

use quire_proto::convert;
use quire_proto::fuzz_input::FuzzInput;
use quire_proto::oid::Oid;
use quire_proto::reading::{Reading, Via};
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

/// Asserts the invariants that every reading must keep, whatever the device sent.
fn check(reading: &Reading) {
    let stored = convert::encode(reading);
    assert_eq!(convert::decode(&stored).ok().as_ref(), Some(reading), "encoding changes the reading");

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

fn via(byte: u8) -> Via {
    [Via::SnmpV1, Via::SnmpV2c, Via::SnmpV3][usize::from(byte % 3)]
}

/// Reads a device twice, the second time with the plan from the first read. Then reads it as a router.
fn read(via: Via, mut answer: impl FnMut(&SnmpRequest) -> Result<SnmpResponse, RequestMiss>) {
    let mut plan = None;
    for _ in 0..2 {
        let mut read = DeviceRead::new(via, plan.take());
        let mut request_count = 0;
        while let Some(request) = read.poll_request() {
            request_count += 1;
            assert!(request_count <= MAX_REQUESTS);
            read.handle(answer(&request));
        }

        let finished = read.finish();
        finished.reading.as_deref().into_iter().for_each(check);
        plan = Some(finished.plan);
    }

    let mut router = RouterRead::new(via != Via::SnmpV1);
    let mut request_count = 0;
    while let Some(request) = router.poll_request() {
        request_count += 1;
        assert!(request_count <= MAX_ROUTER_REQUESTS);
        router.handle(answer(&request));
    }
    router.finish();
}

/// Reads a recording as a printer and as a router. The first byte selects the SNMP version and a fault of the agent.
pub fn recording(data: &[u8]) {
    let mut input = FuzzInput::new(data);
    let mode = input.byte();
    let recording = Recording::parse(&String::from_utf8_lossy(input.rest()));

    classify_probe(&probe_oids().iter().map(|oid| recording.get(oid)).collect::<Vec<_>>());

    read(via(mode), |request| {
        let mut response = recording.answer(request);
        match (mode >> 4, request) {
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

/// Answers that no device would give: unordered OIDs that belong to no table, with arbitrary values.
pub fn answers(data: &[u8]) {
    let mut input = FuzzInput::new(data);
    let via = via(input.byte());
    read(via, |request| answer(&mut input, request));

    let scalars = [oid(&mut input, None)];
    let columns = [oid(&mut input, None), oid(&mut input, None)];
    let mut walk = Walk::new(&scalars, &columns, 64, input.byte(), via != Via::SnmpV1);
    let mut received = SnmpAnswers::default();
    let mut request_count = 0;
    while let Some(request) = walk.request() {
        request_count += 1;
        // Each request yields a row or ends a column, except for the few that reduce the request size.
        assert!(request_count < 3 * 64 + 16, "the walk does not end");
        let Ok(response) = answer(&mut input, &request) else { break };
        walk.handle(&response, &mut received);
    }
}

fn answer(input: &mut FuzzInput<'_>, request: &SnmpRequest) -> Result<SnmpResponse, RequestMiss> {
    let (SnmpRequest::Get(requested)
    | SnmpRequest::GetNext(requested)
    | SnmpRequest::GetBulk { oids: requested, .. }) = request;
    match input.byte() {
        0 => return Err(RequestMiss::Silent),
        1 => return Err(RequestMiss::Refused),
        _ => {}
    }

    let count = input.below(40);
    let varbinds = (0..count).map(|n| {
        let near = requested.get(n % requested.len().max(1));
        VarBind { oid: oid(input, near), value: value(input) }
    });
    let varbinds = varbinds.collect();

    let error_status = if input.byte() < 230 { 0 } else { input.next_u32() & 0x1f };
    Ok(SnmpResponse { varbinds, error_status, error_index: u32::from(input.byte()) })
}

fn oid(input: &mut FuzzInput<'_>, near: Option<&Oid>) -> Oid {
    let arcs = |input: &mut FuzzInput<'_>| -> Vec<u32> {
        let count = input.below(6);
        (0..count)
            .map(|_| if input.byte() & 1 == 0 { u32::from(input.byte()) } else { input.next_u32() })
            .collect()
    };

    match (near, input.byte() % 4) {
        (Some(near), 0 | 1) => near.child(&arcs(input)),
        (Some(near), 2) => near.clone(),
        _ => Oid::new(&[&[1, 3, 6, 1], arcs(input).as_slice()].concat()),
    }
}

fn value(input: &mut FuzzInput<'_>) -> SnmpValue {
    match input.byte() % 12 {
        0 => SnmpValue::Integer(i64::from(input.next_u32().cast_signed())),
        1 => SnmpValue::Integer(-i64::from(input.byte() % 4)),
        2 => SnmpValue::Counter32(input.next_u32()),
        3 => SnmpValue::Gauge32(input.next_u32()),
        4 => SnmpValue::Counter64(u64::from(input.next_u32()) << 32 | u64::from(input.next_u32())),
        5 => SnmpValue::ObjectId(oid(input, None)),
        6 => SnmpValue::IpAddress(input.next_u32().into()),
        7 => SnmpValue::TimeTicks(input.next_u32()),
        8 => SnmpValue::EndOfMibView,
        9 => SnmpValue::NoSuchInstance,
        _ => {
            let length = input.below(64);
            SnmpValue::OctetString(input.take(length).to_vec().into())
        }
    }
}

/// Feeds the same text to every family's parser, as each of its pages.
pub fn pages(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    for parser in PARSERS {
        let page = |spec_index: usize| {
            let path = parser.pages[spec_index].paths.first().copied().unwrap_or("/");
            EwsPage { spec_index, path: path.to_owned(), text: text.to_string() }
        };
        let pages: Vec<EwsPage> = (0..parser.pages.len()).map(page).collect();

        let mut builder = ReadingBuilder::default();
        (parser.parse)(&pages, &mut builder);
        check(&builder.reading);
    }
}

/// Parses arbitrary bytes as a response to Get-Printer-Attributes.
pub fn attributes(data: &[u8]) {
    if let Some(reading) = ipp::read(data, "ipp:/ipp/print") {
        check(&reading);
    }
}

/// The address of the device in all fuzz targets.
pub(super) const DEVICE_IP: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(192, 0, 2, 7));
