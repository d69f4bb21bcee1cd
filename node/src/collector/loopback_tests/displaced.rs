//! Tests of displaced devices, whose addresses other devices have taken.

use super::*;

const NET: &str = "127.77.15.0/28";

fn printer(serial: &str) -> MemoryResponder {
    MemoryResponder::parse(&format!(
        "1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.43.5.1.1.17.1|4|{serial}\n\
         1.3.6.1.2.1.43.10.2.1.4.1.1|65|900\n"
    ))
}

#[tokio::test(flavor = "multi_thread")]
async fn two_devices_that_swap_their_addresses_are_both_read_again() {
    let mut net = SilentNetwork::new([127, 77, 15]);
    let at = |host: u8| format!("127.77.15.{host}:{}", net.port);
    let (first, second) = (printer("CNB1001"), printer("CNB1002"));
    let mut world = Fixture::new(NET, &settings(NET, net.port, "")).await;
    let (unit, epoch, now) = (world.unit.to_string(), world.row().epoch, clock::now().0);
    // The turn of the second one has yet to come.
    for (printer, host, at_ms) in [(&first, 1, now - 2 * 3_600_000), (&second, 2, now)] {
        let mut reading = printer.read(Via::SnmpV2c, None).0.reading.unwrap();
        // More than now, and from another source.
        reading.counters.total = Some(1_000);
        reading.sources.insert("counters.total".to_owned(), "1.3.7".to_owned());
        let what = Some(What::Reading(convert::encode(&reading)));
        let (unit, address) = (unit.clone(), at(host));
        let read = Observation { unit, epoch, address, at_ms, what, ..Observation::default() };
        world.cluster.spool().append(read).unwrap();
    }
    let mark = SweepMark { started_at_ms: now, finished: true, ..SweepMark::default() };
    let what = Some(What::Sweep(mark));
    let swept = Observation { unit, epoch, at_ms: now, what, ..Observation::default() };
    world.cluster.spool().append(swept).unwrap();
    let reporter = world.commit();
    world.until("known and swept", |row| finished(row) && row.devices == 2).await;

    let mut collector = world.collector(reporter.clone()).await;
    let mut standing = world.cluster.watch_status();
    standing.wait_for(|now| now.quorum).await.unwrap();
    collector.sync().unwrap();
    let swapped = async {
        // The second one is met at the address of the first, who is looked for where that one was.
        for devices in [1, 2] {
            collector.start_due();
            let (task, ended) = collector.tasks.join_next().await.unwrap().unwrap();
            assert_eq!(ended, TaskOutcome::Done);
            collector.finish_task(&task, ended);
            world.until("read", |row| row.devices == devices).await;
            collector.sync().unwrap();
            collector.search_displaced(clock::monotonic()).unwrap();
            // As after a restart.
            let mut other = world.collector(reporter.clone()).await;
            other.sync().unwrap();
            other.search_displaced(clock::monotonic()).unwrap();
            assert_eq!(other.scheduler.devices(), 2);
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
    assert!(tokio::time::timeout(HANG_TIMEOUT, swapped).await.is_ok(), "{:?}", world.row());
    let devices: Vec<DeviceRow> = world.cluster.view().all(Table::Devices, &[]).unwrap();
    // The first one was asked for by its own row, and only its own meters have the lower total wait.
    for (serial, host, total) in [("CNB1001", 2, None), ("CNB1002", 1, Some(900))] {
        let is = |row: &&DeviceRow| row.evidence.contains(&format!("serial:{serial}"));
        let device = devices.iter().find(is).unwrap();
        let reading = convert::decode(&device.reading).unwrap();
        assert_eq!((device.address.clone(), reading.counters.total), (at(host), total), "{serial}");
    }
    drop(collector);
    world.end().await;
}
