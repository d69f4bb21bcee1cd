//! Tests of the simulated SNMP agent: walks, error responses, size limits, faults and seeding.

use super::*;
use crate::models::{OTHERS, PRINTERS};

const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 2, 0, 7);
const SYS_DESCR: &[u32] = &[1, 3, 6, 1, 2, 1, 1, 1, 0];
const SYS_OBJECT_ID: &[u32] = &[1, 3, 6, 1, 2, 1, 1, 2, 0];
const CONFIG: CommonDeviceConfig<'static> = CommonDeviceConfig { community: "public", seed: 7 };

fn device(model: &PrinterModel, behaviour: Behaviour) -> FleetDevice {
    FleetDevice::printer(ADDRESS, model, &PrinterTables::new(model), behaviour, &CONFIG)
}

fn ask(device: &mut FleetDevice, packet: &[u8], now: Duration) -> Option<ber::BerResponse> {
    let mut out = Vec::new();
    match device.answer(packet, now, &mut BerRequest::default(), &mut out).1 {
        DeviceReply::Silence => None,
        DeviceReply::After(_) => ber::read_response(&out),
    }
}

fn get(device: &mut FleetDevice, version: u8, name: &[u32]) -> Option<ber::BerResponse> {
    ask(device, &ber::write_request(version, "public", pdu::GET, 1, (0, 0), &[name]), Duration::ZERO)
}

/// Walks the whole MIB with requests of this `kind`, as a manager would.
fn walk(device: &mut FleetDevice, version: u8, kind: u8) -> Vec<ber::BerVarbind> {
    let mut found: Vec<ber::BerVarbind> = Vec::new();
    let mut name = vec![1, 3];
    for _ in 0..10_000 {
        let packet = ber::write_request(version, "public", kind, 1, (0, 25), &[&name]);
        let response = ask(device, &packet, Duration::ZERO).unwrap();

        let at_end = response.error_status == status::NO_SUCH_NAME
            || response.varbinds.iter().any(|varbind| varbind.tag == tag::END_OF_MIB_VIEW);
        if response.error_status == 0 {
            found.extend(response.varbinds.into_iter().filter(|varbind| varbind.tag != tag::END_OF_MIB_VIEW));
        }
        if at_end {
            return found;
        }
        name = found.last().unwrap().name.clone();
    }
    panic!("the walk does not end");
}

#[test]
fn snmp_walk_of_every_simulated_printer_model_is_sorted_and_complete() {
    for model in PRINTERS {
        let mut device = device(model, Behaviour::default());
        let rows = walk(&mut device, ber::V2C, pdu::GETBULK);

        assert!(rows.is_sorted_by(|a, b| a.name < b.name), "{} is out of order", model.model);
        assert_eq!(rows, walk(&mut device, ber::V2C, pdu::GETNEXT), "{}", model.model);
        assert_eq!(rows.len(), device.table.len());

        let counter64s = rows.iter().filter(|row| row.tag == tag::COUNTER64).count();
        assert_eq!(walk(&mut device, V1, pdu::GETNEXT).len(), rows.len() - counter64s);
    }
}

#[test]
fn simulated_non_printers_have_no_printer_mib() {
    for model in OTHERS {
        let table = Arc::new(MibTable::other(model));
        let mut other = FleetDevice::other(ADDRESS, model, &table, Behaviour::default(), &CONFIG);
        let rows = walk(&mut other, ber::V2C, pdu::GETBULK);
        assert!(rows.iter().all(|row| !row.name.starts_with(&[1, 3, 6, 1, 2, 1, 43])), "{}", model.model);
    }
}

#[test]
fn simulated_agent_answers_a_missing_oid_with_a_v2c_exception_or_v1_no_such_name() {
    let mut device = device(&PRINTERS[0], Behaviour::default());

    let no_instance = get(&mut device, ber::V2C, &[1, 3, 6, 1, 2, 1, 1, 1, 5]).unwrap();
    assert_eq!(no_instance.varbinds[0].tag, tag::NO_SUCH_INSTANCE);

    let no_object = get(&mut device, ber::V2C, &[1, 3, 6, 1, 2, 1, 99, 1, 0]).unwrap();
    assert_eq!(no_object.varbinds[0].tag, tag::NO_SUCH_OBJECT);

    let v1 = get(&mut device, V1, &[1, 3, 6, 1, 2, 1, 99, 1, 0]).unwrap();
    assert_eq!((v1.error_status, v1.error_index, v1.varbinds.len()), (status::NO_SUCH_NAME, 1, 1));
}

#[test]
fn simulated_agent_ignores_a_wrong_community_and_counts_the_packet_as_foreign() {
    let mut device = device(&PRINTERS[0], Behaviour::default());
    let packet = ber::write_request(ber::V2C, "private", pdu::GET, 1, (0, 0), &[SYS_DESCR]);
    assert_eq!(ask(&mut device, &packet, Duration::ZERO), None);

    let mut out = Vec::new();
    let class = device.answer(&packet, Duration::ZERO, &mut BerRequest::default(), &mut out).0;
    assert_eq!(class, PacketClass::Foreign);
}

#[test]
fn simulated_agent_answers_an_oversized_get_with_too_big_and_truncates_getbulk() {
    let mut device = device(&PRINTERS[0], Behaviour { max_message_bytes: 100, ..Behaviour::default() });

    let names = [SYS_DESCR; 4];
    let packet = ber::write_request(ber::V2C, "public", pdu::GET, 1, (0, 0), &names);
    let response = ask(&mut device, &packet, Duration::ZERO).unwrap();
    assert_eq!((response.error_status, response.varbinds.len()), (status::TOO_BIG, 0));

    let packet = ber::write_request(ber::V2C, "public", pdu::GETBULK, 1, (0, 50), &[SYS_DESCR]);
    let response = ask(&mut device, &packet, Duration::ZERO).unwrap();
    assert_eq!(response.error_status, 0);
    assert!((1..10).contains(&response.varbinds.len()), "{response:?}");
}

#[test]
fn simulated_printer_counts_pages_over_time_and_recognises_snmp_set_requests() {
    let mut device = device(&PRINTERS[0], Behaviour::default());
    let name = [1, 3, 6, 1, 2, 1, 43, 10, 2, 1, 4, 1, 1];
    let packet = ber::write_request(ber::V2C, "public", pdu::GET, 1, (0, 0), &[&name]);
    let early = ask(&mut device, &packet, Duration::ZERO).unwrap();
    let late = ask(&mut device, &packet, Duration::from_secs(60)).unwrap();
    assert_ne!(early.varbinds[0].content, late.varbinds[0].content);

    let set = ber::write_request(ber::V2C, "public", pdu::SET, 1, (0, 0), &[SYS_DESCR]);
    let (class, _) = device.answer(&set, Duration::ZERO, &mut BerRequest::default(), &mut Vec::new());
    assert_eq!(class, PacketClass::Set);
}

#[test]
fn simulated_v1_only_broken_getbulk_and_sleeping_devices_drop_requests() {
    let mut v1_only = device(&PRINTERS[0], Behaviour { v1_only: true, ..Behaviour::default() });
    assert!(get(&mut v1_only, ber::V2C, SYS_DESCR).is_none());
    assert!(get(&mut v1_only, V1, SYS_DESCR).is_some());

    let mut broken = device(&PRINTERS[0], Behaviour { bulk_broken: true, ..Behaviour::default() });
    let bulk = ber::write_request(ber::V2C, "public", pdu::GETBULK, 1, (0, 5), &[SYS_DESCR]);
    assert!(ask(&mut broken, &bulk, Duration::ZERO).is_none());

    let sleepy = Behaviour { sleeps_after: Some(Duration::from_secs(60)), ..Behaviour::default() };
    let mut sleepy = device(&PRINTERS[0], sleepy);
    let packet = ber::write_request(ber::V2C, "public", pdu::GET, 1, (0, 0), &[SYS_OBJECT_ID]);
    let mut answers = |second| ask(&mut sleepy, &packet, Duration::from_secs(second)).is_some();
    assert!(!answers(0), "asleep at the start");
    assert!(!answers(2), "waking");
    assert!(answers(4) && answers(50), "awake");
    assert!(!answers(200), "asleep again");
    assert!(answers(204));
}

#[test]
fn same_seed_gives_the_same_simulated_device() {
    let one = device(&PRINTERS[3], Behaviour::default());
    let two = device(&PRINTERS[3], Behaviour::default());
    assert_eq!(one.truth(), two.truth());
}
