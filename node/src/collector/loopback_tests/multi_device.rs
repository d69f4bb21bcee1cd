//! Tests of several printers behind one print server.

use quire_proto::store::Ask;
use quire_proto::store::ask::What as AskWhat;

use super::*;

/// Has a node find a print server at the first address of a net, and read its second printer once more when `then` answers there.
/// Gives all devices after `done` says so of them.
async fn read_again(
    first: [u8; 3],
    then: MemoryResponder,
    done: impl Fn(&[DeviceRow]) -> bool,
) -> Vec<DeviceRow> {
    let prefix = format!("{}.{}.{}.0/28", first[0], first[1], first[2]);
    let mut net = SilentNetwork::new(first);
    let mut world = Fixture::new(&prefix, &settings(&prefix, net.port, "")).await;
    let reporter = world.commit();
    world.collect(reporter).await;
    let devices = || world.cluster.view().all::<DeviceRow>(Table::Devices, &[]).unwrap();
    let there = std::sync::Mutex::new(MemoryResponder::print_server(77));
    let read = async {
        world.until("both are met", |row| row.devices == 2).await;
        assert_eq!([total(&devices(), "CNB1001"), total(&devices(), "CNB1002")], [Some(900), Some(77)]);
        *there.lock().unwrap() = then;
        let mut changes = world.cluster.changes();
        let what = device(&devices(), "CNB1002").map(|second| AskWhat::ReadDevice(second.id.clone()));
        world.propose(Kind::Ask(Ask { by: "test".into(), what })).await;
        while !done(&devices()) {
            changes.changed().await;
            let _ = changes.take();
        }
    };
    let socket = net.sockets.remove(&1).unwrap();
    let answer = |request: &SnmpRequest| Some(there.lock().unwrap().answer(request));
    let read = async {
        tokio::select! {
            () = read => (),
            () = answer_at(socket, |datagram| serve(datagram, answer)) => (),
        }
    };
    assert!(tokio::time::timeout(HANG_TIMEOUT, read).await.is_ok(), "{:?}", world.row());
    let devices = devices();
    world.end().await;
    devices
}

fn device<'d>(devices: &'d [DeviceRow], serial: &str) -> Option<&'d DeviceRow> {
    devices.iter().find(|row| row.evidence.contains(&format!("serial:{serial}")))
}

fn total(devices: &[DeviceRow], serial: &str) -> Option<u64> {
    convert::decode(&device(devices, serial)?.reading).unwrap().counters.total
}

#[tokio::test(flavor = "multi_thread")]
async fn each_printer_behind_a_server_is_a_device_with_turns_of_its_own() {
    let has_printed = |devices: &[DeviceRow]| total(devices, "CNB1002") == Some(78);
    let devices = read_again([127, 77, 40], MemoryResponder::print_server(78), has_printed).await;
    let [first, second] = ["CNB1001", "CNB1002"].map(|serial| &device(&devices, serial).unwrap().address);
    assert!(first.starts_with("127.77.40.1:") && *second == format!("{first}#2"), "{first}, {second}");
}

#[tokio::test(flavor = "multi_thread")]
async fn another_printer_at_the_port_of_a_server_is_a_device() {
    let server = MemoryResponder::printers(&[(1, "CNB1001", 900), (2, "NEW2002", 5)]);
    read_again([127, 77, 140], server, |devices| total(devices, "NEW2002") == Some(5)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_fax_of_whoever_has_the_address_now_is_no_device() {
    let mfp = MemoryResponder::printers(&[(1, "SER12345", 4_000), (2, "SER12345F", 300)]);
    let was_asked = |devices: &[DeviceRow]| devices.len() > 2 || devices.iter().any(|row| row.misses > 0);
    let devices = read_again([127, 77, 141], mfp, was_asked).await;
    assert_eq!(total(&devices, "SER12345F"), None);
}
