//! Differential test of the fast path of repeated reads, which decodes only what it needs, against the
//! general path.
//!
//! Whatever a device answers, both paths must send the same requests, give the same reading and learn the
//! same plan.

use proptest::prelude::*;
use quire_proto::oid::Oid;
use quire_proto::reading::Via;
use quire_snmp::{AnyRequest, MatchedVarBinds, PreparedRequest, SnmpResponse, SnmpValue};

use crate::responder::MemoryResponder;
use crate::{DeviceRead, ReadOutcome, ReadPlan, RequestMiss};

const IDENTITY: &str = "\
1.3.6.1.2.1.1.1.0|4|Test Printer
1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.11.2.3.9.1
1.3.6.1.2.1.1.5.0|4|PR1
1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5
1.3.6.1.2.1.25.3.2.1.3.1|4|Test 100
";

/// What may differ between two reads of a device.
#[derive(Clone, Debug)]
struct DeviceState {
    total: u32,
    color: Option<u32>,
    levels: Vec<i64>,
    status: u8,
    device: u8,
    errors: u8,
    serial: Option<u8>,
    card: Option<u8>,
    display: u8,
    alerts: Vec<u32>,
}

fn state(supplies: usize) -> impl Strategy<Value = DeviceState> {
    let levels = prop::collection::vec(prop_oneof![8 => 0i64..101, 1 => -4i64..0], supplies);
    let serial = prop_oneof![9 => Just(Some(1u8)), 1 => Just(Some(2)), 1 => Just(None)];
    let card = prop_oneof![9 => Just(Some(1u8)), 1 => Just(Some(2)), 3 => Just(None)];
    let alerts = prop::sample::subsequence(vec![1u32, 2, 9], 0..=3);
    let scalars = (0u32..9_000, 3u8..6, 2u8..6, prop_oneof![3 => Just(0u8), 1 => any::<u8>()], 0u8..3);

    (scalars, levels, serial, card, alerts, prop::option::of(0u32..3_000)).prop_map(
        |((total, status, device, errors, display), levels, serial, card, alerts, color)| DeviceState {
            total,
            color,
            levels,
            status,
            device,
            errors,
            serial,
            card,
            display,
            alerts,
        },
    )
}

impl DeviceState {
    /// The device's objects in `.snmprec` format.
    fn text(&self) -> String {
        let DeviceState { total, status, device, errors, display, .. } = self;
        let mut lines: Vec<String> = IDENTITY.lines().map(str::to_owned).collect();
        lines.push(format!("1.3.6.1.2.1.25.3.2.1.5.1|2|{device}"));
        lines.push(format!("1.3.6.1.2.1.25.3.5.1.1.1|2|{status}"));
        lines.push(format!("1.3.6.1.2.1.25.3.5.1.2.1|4x|{errors:02x}"));
        lines.extend(self.card.map(|n| format!("1.3.6.1.2.1.2.2.1.6.1|4x|001ba90ba75{n}")));
        lines.extend(self.serial.map(|n| format!("1.3.6.1.2.1.43.5.1.1.17.1|4|SERIAL{n}")));
        lines.push(format!("1.3.6.1.2.1.43.10.2.1.4.1.1|65|{total}"));
        // Black-only by its marker, or with a colour count from which mono is derived.
        lines.push(format!("1.3.6.1.2.1.43.10.2.1.6.1.1|2|{}", if self.color.is_some() { 4 } else { 1 }));
        lines.extend(self.color.map(|n| format!("1.3.6.1.4.1.11.2.3.9.4.2.1.4.1.2.7.0|2|{n}")));
        lines.push(format!("1.3.6.1.2.1.43.16.5.1.2.1.1|4|Line {display}"));

        for (row, level) in (1..).zip(&self.levels) {
            let cells = [(5, "2|3".to_owned()), (6, format!("4|Part {row}")), (7, "2|19".to_owned())];
            let cells = cells.into_iter().chain([(8, "2|100".to_owned()), (9, format!("2|{level}"))]);
            lines
                .extend(cells.map(|(column, cell)| format!("1.3.6.1.2.1.43.11.1.1.{column}.1.{row}|{cell}")));
        }

        for (column, row) in
            [2, 4, 5, 7].into_iter().flat_map(|column| self.alerts.iter().map(move |row| (column, row)))
        {
            let value = [5, 0, 6, 1, 0, 3][column - 2];
            lines.push(format!("1.3.6.1.2.1.43.18.1.1.{column}.1.{row}|2|{value}"));
        }

        lines.sort_by_key(|line| line.split('|').next().unwrap().parse::<Oid>().unwrap());
        lines.join("\n") + "\n"
    }
}

/// How a faulty device corrupts a response.
#[derive(Clone, Debug)]
enum Corruption {
    No,
    Lost,
    Short(usize),
    Swapped(usize),
    Other(usize, SnmpValue),
    Failed(u32),
    Longer,
}

fn corruption() -> impl Strategy<Value = Corruption> {
    let value = prop_oneof![
        Just(SnmpValue::NoSuchInstance),
        Just(SnmpValue::Null),
        Just(SnmpValue::EndOfMibView),
        any::<u32>().prop_map(SnmpValue::Counter32),
        any::<u64>().prop_map(SnmpValue::Counter64),
        any::<i64>().prop_map(SnmpValue::Integer),
        Just(SnmpValue::ObjectId(Oid::new(&[1, 3, 6, 1]))),
        "[0-9a-z]{0,4}".prop_map(|text| SnmpValue::OctetString(text.into_bytes().into())),
        Just(SnmpValue::Opaque(vec![7].into())),
        any::<u32>().prop_map(SnmpValue::TimeTicks),
        any::<u32>().prop_map(|n| SnmpValue::IpAddress(n.into())),
    ];

    prop_oneof![
        12 => Just(Corruption::No),
        1 => Just(Corruption::Lost),
        1 => (0usize..12).prop_map(Corruption::Short),
        1 => (0usize..12).prop_map(Corruption::Swapped),
        4 => (0usize..12, value).prop_map(|(at, value)| Corruption::Other(at, value)),
        1 => (1u32..6).prop_map(Corruption::Failed),
        1 => Just(Corruption::Longer),
    ]
}

impl Corruption {
    fn apply(&self, mut response: SnmpResponse) -> Result<SnmpResponse, RequestMiss> {
        let count = response.varbinds.len().max(1);
        match self {
            Corruption::No => {}
            Corruption::Lost => return Err(RequestMiss::Silent),
            Corruption::Short(by) => response.varbinds.truncate(count.saturating_sub(*by)),
            Corruption::Swapped(at) if count > 1 => response.varbinds.swap(at % count, (at + 1) % count),
            Corruption::Other(at, value) if !response.varbinds.is_empty() => {
                response.varbinds[at % count].value = value.clone();
            }
            Corruption::Swapped(_) | Corruption::Other(..) => {}
            Corruption::Failed(status) => {
                response = SnmpResponse { error_status: *status, ..SnmpResponse::default() }
            }
            Corruption::Longer => response.varbinds.extend(response.varbinds.first().cloned()),
        }
        Ok(response)
    }
}

/// Runs a read on the general and the fast path in lockstep. Returns both outcomes, and how many responses the fast
/// path handled without decoding.
fn read_both(
    responder: &MemoryResponder,
    plans: [Option<ReadPlan>; 2],
    corruptions: &[Corruption],
) -> ([ReadOutcome; 2], usize) {
    let [general_plan, fast_plan] = plans;
    let mut general = DeviceRead::new(Via::SnmpV2c, general_plan);
    let mut fast = DeviceRead::new(Via::SnmpV2c, fast_plan);

    let mut undecoded = 0;
    let mut requests = 0;
    while let Some(request) = general.poll_request() {
        let question = fast.poll_any_request().expect("the general path sends more requests");
        let answer = corruptions.get(requests).unwrap_or(&Corruption::No).apply(responder.answer(&request));
        requests += 1;

        let prepared = match &question {
            AnyRequest::Plain(plain) => {
                assert_eq!(*plain, request);
                None
            }
            AnyRequest::Prepared(prepared) => {
                assert!(prepared.encodes(&request), "{request:?}");
                Some(prepared)
            }
        };

        let match_varbinds = |prepared: &std::sync::Arc<PreparedRequest>| {
            MatchedVarBinds::from_response(prepared, answer.as_ref().ok()?)
        };
        match prepared.and_then(match_varbinds) {
            Some(expected) => {
                undecoded += 1;
                fast.handle_expected(expected);
            }
            None => fast.handle(answer.clone()),
        }
        general.handle(answer);
    }

    assert!(fast.poll_any_request().is_none(), "the fast path sends more requests");
    ([general.finish(), fast.finish()], undecoded)
}

proptest! {
    #[test]
    fn fast_and_general_device_read_paths_give_the_same_requests_reading_and_plan(
        states in (0usize..7).prop_flat_map(|supplies| prop::collection::vec(state(supplies), 1..9)),
        is_steady in any::<bool>(),
        with_script_oid in any::<bool>(),
        faults in prop::collection::vec(prop::collection::vec(corruption(), 0..3), 9),
    ) {
        let mut plans = [None, None];
        for (round, (changed, corruptions)) in states.iter().zip(&faults).enumerate() {
            let state =
                if is_steady { DeviceState { total: changed.total, ..states[0].clone() } } else { changed.clone() };
            let responder = MemoryResponder::parse(&state.text());
            let corruptions: &[Corruption] = if round == 0 { &[] } else { corruptions };

            let ([general, mut fast], _) = read_both(&responder, plans, corruptions);
            // A node compacts the plan between two reads.
            fast.plan.compact();

            prop_assert_eq!(&general.reading, &fast.reading);
            prop_assert_eq!(general.complete, fast.complete);
            prop_assert_eq!(general.answers.decode(), fast.answers.decode());

            plans = [general.plan, fast.plan].map(|mut plan| {
                // As if a profile had asked for it.
                let name: Oid = "1.3.6.1.2.1.1.5.0".parse().unwrap();
                plan.add_script_oids(with_script_oid.then_some((name, true)));
                Some(plan)
            });
        }
    }
}

#[test]
fn unchanged_device_is_read_on_the_fast_path_without_decoding() {
    let state = DeviceState {
        total: 7,
        color: Some(2),
        levels: vec![50; 5],
        status: 3,
        device: 2,
        errors: 0x40,
        serial: Some(1),
        card: Some(1),
        display: 0,
        alerts: vec![1],
    };
    let responder = MemoryResponder::parse(&state.text());
    let (first, _) = responder.read(Via::SnmpV2c, None);

    let ([general, fast], undecoded) =
        read_both(&responder, [Some(first.plan.clone()), Some(first.plan)], &[]);
    assert_eq!(first.reading.as_ref().unwrap().counters.mono, Some(5));
    assert_eq!((undecoded, &fast.reading), (1, &first.reading));
    assert_eq!(general.answers.decode(), fast.answers.decode());
}
