//! Tests of several printers behind one print server.

use quire_proto::store::Ask;
use quire_proto::store::ask::What as AskWhat;

use super::*;

/// Lets a node find a print server at the first address of `network`. Then `replacement` answers there instead, and
/// the second printer is read again. Returns all devices once `is_done` holds for them.
async fn read_again(
    network: [u8; 3],
    replacement: MemoryResponder,
    is_done: impl Fn(&[DeviceRow]) -> bool,
) -> Vec<DeviceRow> {
    let prefix = format!("{}.{}.{}.0/28", network[0], network[1], network[2]);
    let mut net = SilentNetwork::new(network);
    let mut fixture = Fixture::new(&prefix, &settings(&prefix, net.port, "")).await;
    let reporter = fixture.start_reporter();
    fixture.start_collector(reporter).await;

    let devices = || fixture.cluster.view().all::<DeviceRow>(Table::Devices, &[]).unwrap();
    let responder = std::sync::Mutex::new(MemoryResponder::print_server(77));
    let read = async {
        fixture.wait_until("both are met", |row| row.devices == 2).await;
        assert_eq!([total(&devices(), "CNB1001"), total(&devices(), "CNB1002")], [Some(900), Some(77)]);

        *responder.lock().unwrap() = replacement;
        let mut changes = fixture.cluster.changes();
        let what = device(&devices(), "CNB1002").map(|second| AskWhat::ReadDevice(second.id.clone()));
        fixture.propose(Kind::Ask(Ask { by: "test".into(), what })).await;
        while !is_done(&devices()) {
            changes.changed().await;
            let _ = changes.take();
        }
    };

    let socket = net.sockets.remove(&1).unwrap();
    let answer = |request: &SnmpRequest| Some(responder.lock().unwrap().answer(request));
    let read = async {
        tokio::select! {
            () = read => (),
            () = answer_at(socket, |datagram| serve(datagram, answer)) => (),
        }
    };
    assert!(tokio::time::timeout(HANG_TIMEOUT, read).await.is_ok(), "{:?}", fixture.unit_row());

    let devices = devices();
    fixture.shutdown().await;
    devices
}

fn device<'d>(devices: &'d [DeviceRow], serial: &str) -> Option<&'d DeviceRow> {
    devices.iter().find(|row| row.evidence.contains(&format!("serial:{serial}")))
}

fn total(devices: &[DeviceRow], serial: &str) -> Option<u64> {
    convert::decode(&device(devices, serial)?.reading).unwrap().counters.total
}

#[tokio::test(flavor = "multi_thread")]
async fn each_printer_behind_a_print_server_is_a_device_that_is_read_separately() {
    let has_printed = |devices: &[DeviceRow]| total(devices, "CNB1002") == Some(78);
    let devices = read_again([127, 77, 40], MemoryResponder::print_server(78), has_printed).await;

    let [first, second] = ["CNB1001", "CNB1002"].map(|serial| &device(&devices, serial).unwrap().address);
    assert!(first.starts_with("127.77.40.1:") && *second == format!("{first}#2"), "{first}, {second}");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_printer_at_a_print_servers_index_becomes_a_device() {
    let server = MemoryResponder::printers(&[(1, "CNB1001", 900), (2, "NEW2002", 5)]);
    read_again([127, 77, 140], server, |devices| total(devices, "NEW2002") == Some(5)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn fax_of_an_mfp_that_took_a_print_servers_address_is_not_a_device() {
    let mfp = MemoryResponder::printers(&[(1, "SER12345", 4_000), (2, "SER12345F", 300)]);
    let was_read = |devices: &[DeviceRow]| devices.len() > 2 || devices.iter().any(|row| row.misses > 0);

    let devices = read_again([127, 77, 141], mfp, was_read).await;
    assert_eq!(total(&devices, "SER12345F"), None);
}
