//! Tests of displaced devices, whose addresses other devices have taken, and of the other work between sweeps.

use quire_coordinator::hints::{Hint, HintLane};
use quire_proto::store::FoundBy;

use super::*;
use crate::hints::hint_board;

const NET: &str = "127.77.15.0/28";

fn printer(serial: &str) -> MemoryResponder {
    MemoryResponder::parse(&format!(
        "1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.43.5.1.1.17.1|4|{serial}\n\
         1.3.6.1.2.1.43.10.2.1.4.1.1|65|900\n"
    ))
}

#[tokio::test(flavor = "multi_thread")]
async fn two_devices_that_swap_addresses_are_both_read_again() {
    let mut net = SilentNetwork::new([127, 77, 15]);
    let at = |host: u8| format!("127.77.15.{host}:{}", net.port);
    let first = printer("CNB1001");
    let second = printer("CNB1002");
    let mut fixture = Fixture::new(NET, &settings(NET, net.port, "")).await;

    let unit = fixture.unit.to_string();
    let epoch = fixture.unit_row().epoch;
    let now = clock::now().0;
    // Only the first device is due for a read.
    for (printer, host, at_ms) in [(&first, 1, now - 2 * 3_600_000), (&second, 2, now)] {
        let mut reading = printer.read(Via::SnmpV2c, None).0.reading.unwrap();
        // The stored total is higher than the current one, and has another source.
        reading.counters.total = Some(1_000);
        reading.sources.insert("counters.total".to_owned(), "1.3.7".to_owned());

        let what = Some(What::Reading(convert::encode(&reading)));
        let unit = unit.clone();
        let address = at(host);
        let read = Observation { unit, epoch, address, at_ms, what, ..Observation::default() };
        fixture.cluster.spool().append(read).unwrap();
    }

    let mark = SweepMark { started_at_ms: now, finished: true, ..SweepMark::default() };
    let what = Some(What::Sweep(mark));
    let swept = Observation { unit, epoch, at_ms: now, what, ..Observation::default() };
    fixture.cluster.spool().append(swept).unwrap();
    let reporter = fixture.start_reporter();
    fixture.wait_until("known and swept", |row| is_swept(row) && row.devices == 2).await;

    let mut collector = fixture.new_collector(reporter.clone()).await;
    let mut status = fixture.cluster.watch_status();
    status.wait_for(|now| now.quorum).await.unwrap();
    collector.sync().unwrap();

    let swapped = async {
        // The second device is found at the first one's address. The first is then sought at the second's old address.
        for devices in [1, 2] {
            collector.start_due();
            collector.reader.wait(&collector.work).await;
            collector.reader.finish_tasks(&mut collector.work).unwrap();
            fixture.wait_until("read", |row| row.devices == devices).await;
            collector.sync().unwrap();
            collector.reader.schedule_displaced(&mut collector.work).unwrap();

            // A new collector, as after a restart, schedules both too.
            let mut other = fixture.new_collector(reporter.clone()).await;
            other.sync().unwrap();
            other.reader.schedule_displaced(&mut other.work).unwrap();
            assert_eq!(other.work.scheduler.devices(), 2);
        }
    };
    let [one, other] = [1, 2].map(|host| net.sockets.remove(&host).unwrap());
    let swapped = async {
        tokio::select! {
            () = swapped => (),
            () = answer_at(one, |datagram| serve(datagram, |request| Some(second.answer(request)))) => (),
            () = answer_at(other, |datagram| serve(datagram, |request| Some(first.answer(request)))) => (),
        }
    };
    assert!(tokio::time::timeout(HANG_TIMEOUT, swapped).await.is_ok(), "{:?}", fixture.unit_row());

    let devices: Vec<DeviceRow> = fixture.cluster.view().all(Table::Devices, &[]).unwrap();
    // Only the first device was read through its own row, so only its meters defer the lower total.
    for (serial, host, total) in [("CNB1001", 2, None), ("CNB1002", 1, Some(900))] {
        let has_serial = |row: &&DeviceRow| row.evidence.contains(&format!("serial:{serial}"));
        let device = devices.iter().find(has_serial).unwrap();
        let reading = convert::decode(&device.reading).unwrap();
        assert_eq!((device.address.clone(), reading.counters.total), (at(host), total), "{serial}");
    }
    drop(collector);
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn printer_is_found_at_a_free_address_after_a_new_one_took_its_own() {
    const NET: &str = "127.77.41.0/28";
    let mut net = SilentNetwork::new([127, 77, 41]);
    let mut fixture = Fixture::new(NET, &settings(NET, net.port, "")).await;
    let [moved, newcomer] = ["CNB1001", "CNB1002"].map(printer);
    let reading = moved.read(Via::SnmpV2c, None).0.reading.unwrap();
    spool_old_reading(&fixture, &format!("127.77.41.1:{}", net.port), &reading);
    let reporter = fixture.start_reporter();
    fixture.wait_until("known and swept", |row| is_swept(row) && row.devices == 1).await;
    fixture.start_collector(reporter).await;

    let [old, free] = [1, 9].map(|host| net.sockets.remove(&host).unwrap());
    tokio::select! {
        () = fixture.wait_until("both read", |row| row.devices == 2) => (),
        () = answer_at(old, |datagram| serve(datagram, |request| Some(newcomer.answer(request)))) => (),
        () = answer_at(free, |datagram| serve(datagram, |request| Some(moved.answer(request)))) => (),
    }

    assert_eq!(fixture.device().address, format!("127.77.41.9:{}", net.port));
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn hint_whose_range_has_moved_is_sent_to_the_new_owner() {
    let mut fixture = Fixture::new(NET, &settings(NET, 16_161, "")).await;
    let hint = Hint::new([127, 77, 15, 3].into(), FoundBy::Trap);
    hint_board(&fixture.cluster).queue().offer(hint, clock::monotonic_millis());
    fixture.grant(9, false).await;

    let reporter = fixture.start_reporter();
    let mut collector = fixture.new_collector(reporter).await;
    collector.sync().unwrap();
    collector.searcher.advance(&mut collector.work).unwrap();

    let outgoing = hint_board(&fixture.cluster).outbox().take(HintLane::Announced, 9);
    assert_eq!(Vec::from_iter(outgoing.iter().map(|outgoing| outgoing.hint)), [hint]);
    assert_eq!(hint_board(&fixture.cluster).queue().pending(), 0);
    drop(collector);
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn status_request_waits_for_a_sleeping_printer_to_wake() {
    let socket = SilentNetwork::new([127, 77, 42]).sockets.remove(&1).unwrap();
    let peer = socket.local_addr().unwrap();
    let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
    let settings = Settings::parse(&settings(NET, 161, "")).unwrap();
    let (credentials, _) = credentials::numbered(&settings, &Default::default());

    let sleeper = printer("CNB1001");
    let mut packets = 0;
    let waking = answer_at(socket, |datagram| {
        packets += 1;
        serve(datagram, |request| {
            (packets > 1 + SnmpOptions::default().retries).then(|| sleeper.answer(request))
        })
    });
    tokio::select! {
        status = quire_device::read_status(&snmp, peer, 0, &credentials[0]) => assert!(!status.unwrap().has_condition),
        () = waking => (),
    }
}
