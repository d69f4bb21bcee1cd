//! Tests of the network responder: source addresses, traffic statistics and seeded loss.

use super::*;
use crate::ber::{self, V2C};
use crate::mib::MibTable;
use crate::process::{free_udp_port, wait};
use std::net::UdpSocket;

const DESCR: [u32; 9] = [1, 3, 6, 1, 2, 1, 1, 1, 0];

fn spec() -> ResponderSpec {
    ResponderSpec {
        port: 0,
        first: Ipv4Addr::new(127, 66, 0, 0),
        addresses: 1024,
        every: 64,
        devices: 8,
        delay: 0,
        loss: 0,
        answers: 0,
        supplies: 0,
        record: false,
        seed: 1,
        access: ResponderAccess::Public,
    }
}

/// Runs a responder for as long as `client` runs, and returns its statistics.
fn with_responder(
    spec: ResponderSpec,
    client: impl FnOnce(&ResponderSpec, &UdpSocket, &Mutex<ResponderStats>),
) -> ResponderStats {
    let spec = ResponderSpec { port: free_udp_port(Ipv4Addr::UNSPECIFIED.into()).unwrap(), ..spec };
    let responder = NetworkResponder::bind(&spec).unwrap();
    let stats = responder.stats();
    let stop = Arc::new(AtomicBool::new(false));
    let thread_stop = Arc::clone(&stop);
    let thread = std::thread::spawn(move || responder.serve(&thread_stop));

    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    client(&spec, &socket, &stats);

    stop.store(true, Ordering::Relaxed);
    thread.join().unwrap().unwrap();
    stats.lock().clone()
}

fn get_request(id: i64) -> Vec<u8> {
    ber::write_request(V2C, "public", pdu::GET, id, (0, 0), &[&DESCR])
}

/// Receives `count` responses, and returns their source addresses, sorted.
fn response_sources(socket: &UdpSocket, count: usize) -> Vec<Ipv4Addr> {
    let mut buffer = [0; 2048];
    let mut from = Vec::new();
    while from.len() < count {
        let (length, peer) = socket.recv_from(&mut buffer).unwrap();
        assert_eq!(ber::read_response(&buffer[..length]).unwrap().error_status, 0);
        if let std::net::IpAddr::V4(ip) = peer.ip() {
            from.push(ip);
        }
    }
    from.sort();
    from
}

#[test]
fn simulated_network_answers_from_each_devices_address_and_is_silent_elsewhere() {
    for record in [false, true] {
        let stats = with_responder(ResponderSpec { record, ..spec() }, |spec, socket, _| {
            // The last devices come last, so that their answers end the wait for all.
            for n in 0..1024 {
                let to = Ipv4Addr::from(u32::from(spec.first) + n);
                socket.send_to(&get_request(n.into()), (to, spec.port)).unwrap();
            }

            let expected: Vec<Ipv4Addr> = (0..8).map(|n| spec.address(n)).collect();
            assert_eq!(response_sources(socket, 8), expected);
            assert_eq!(expected[1], Ipv4Addr::new(127, 66, 0, 81));
        });

        assert_eq!((stats.packets_out, stats.devices, stats.crowded), (8, 8, 0), "{stats:?}");
        assert!(if record { stats.packets_in > 465 } else { stats.packets_in == 8 }, "{stats:?}");
        assert!(!record || (1..=1024).contains(&stats.second_max), "{stats:?}");
    }
}

/// The statistics after these unanswered requests, each with its device, source port, digest and whether it is a probe.
fn count_all(requests: &[(u32, u16, u64, bool)]) -> ResponderStats {
    let mut devices = Devices::new(&spec());
    let mut stats = ResponderStats::default();
    for &(device, port, digest, is_probe) in requests {
        let sender = SocketAddrV4::new(Ipv4Addr::LOCALHOST, port);
        count_unanswered(devices.get(device), OpenRequest { sender, digest, is_probe }, &mut stats);
    }
    stats
}

#[test]
fn simulated_network_counts_overlapping_requests_and_retransmissions_separately() {
    let stats = count_all(&[(0, 1, 1, false), (0, 1, 1, false), (0, 1, 2, false), (1, 1, 3, false)]);

    assert_eq!((stats.in_flight_max, stats.crowded, stats.repeated), (2, 1, 1), "{stats:?}");
    assert_eq!(stats.sender_in_flight_max, 2);
}

#[test]
fn simulated_network_tells_another_nodes_probe_from_a_second_read() {
    let probed = count_all(&[(0, 1, 1, true), (0, 2, 2, false), (0, 3, 1, true)]);
    assert_eq!((probed.sender_in_flight_max, probed.crowded, probed.crowded_reads), (1, 2, 0));

    let read_twice = count_all(&[(0, 1, 2, false), (0, 2, 2, false)]);
    assert_eq!((read_twice.sender_in_flight_max, read_twice.crowded_reads, read_twice.repeated), (1, 1, 0));
}

fn decoded_request(kind: u8, id: i64, names: &[&[u32]]) -> BerRequest {
    let mut request = BerRequest::default();
    request.read(&ber::write_request(V2C, "public", kind, id, (0, 9), names)).unwrap();
    request
}

#[test]
fn simulated_network_finds_the_most_frequent_request_regardless_of_request_ids() {
    let mut counts = RequestCounts::default();
    let mut stats = ResponderStats::default();
    let other: &[u32] = &[1, 3, 6, 1, 2, 1, 43];

    for (kind, id, names) in [
        (pdu::GET, 1, &[&DESCR[..], other][..]),
        (pdu::GETBULK, 2, &[other]),
        (pdu::GET, 3, &[&DESCR]),
        (pdu::GETBULK, 4, &[other]),
    ] {
        let request = decoded_request(kind, id, names);
        counts.record(digest(&request), &request, &[], &mut stats);
    }

    assert_eq!(
        digest(&decoded_request(pdu::GET, 1, &[&DESCR])),
        digest(&decoded_request(pdu::GET, 2, &[&DESCR]))
    );
    let usual = stats.usual;
    assert_eq!((usual.times, usual.bulk, usual.repeats), (2, true, (0, 9)));
    assert_eq!(usual.names, ["1.3.6.1.2.1.43"]);
}

#[test]
fn simulated_network_measures_the_peak_packet_rate_with_a_sliding_window() {
    let mut seconds = SlidingSecond::default();
    let mut stats = ResponderStats::default();
    for millis in [0, 100, 900, 950, 1_050, 1_899, 2_900] {
        seconds.record(Duration::from_millis(millis), &mut stats);
    }

    assert_eq!((stats.second_max, stats.millis), (4, 2_900), "900 to 1,899");
}

#[test]
fn simulated_packet_loss_drops_half_each_way_and_repeats_with_the_same_seed() {
    let run = || {
        with_responder(
            ResponderSpec { loss: 500, every: 1, devices: 1000, ..spec() },
            |spec, socket, stats| {
                for n in 0..400 {
                    socket.send_to(&get_request(n.into()), (spec.address(n), spec.port)).unwrap();
                }
                wait("all to be heard or lost", Duration::from_secs(20), || {
                    let stats = stats.lock().clone();
                    anyhow::ensure!(stats.packets_out + stats.lost == 400, "{stats:?}");
                    Ok(())
                })
                .unwrap();
            },
        )
    };

    let stats = run();
    assert!((250..350).contains(&stats.lost), "a quarter of 400 gets through: {stats:?}");
    assert_eq!(stats.lost, run().lost, "the same seed, the same losses");
}

#[test]
fn simulated_printer_model_has_the_requested_number_of_supplies() {
    let model = model_with_supplies(8);
    let table = MibTable::printer(&model, false);
    let level = |row: u32| table.get(&[1, 3, 6, 1, 2, 1, 43, 11, 1, 1, 9, 1, row]).is_some();
    assert!((1..=8).all(level) && !level(9));

    assert_eq!(model_with_supplies(5).supplies.len(), 5);
    assert_eq!(model_with_supplies(MAX_SUPPLIES).supplies.len(), MAX_SUPPLIES);
}

#[test]
fn is_v3_accepts_only_snmpv3_messages() {
    assert!(ber::is_v3(&[0x30, 3, 2, 1, 3]));
    for other in [&[0x30, 3, 2, 1, 1][..], &[0x30, 3, 4, 1, 3], &[]] {
        assert!(!ber::is_v3(other), "{other:?}");
    }
}
