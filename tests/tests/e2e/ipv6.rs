//! Tests of IPv6 without an IPv6 network: a simulated printer behind a relay on `::1`, addressed as an
//! operator would write it.
//!
//! The test that needs the relay is skipped if the machine has no IPv6.

use anyhow::{Context, Result, ensure};
use quire_test_support::{Need, skip};
use quire_tests::cluster::{Programs, TRANSITION_TIMEOUT, TestCluster};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{free_udp_port, print_stderr, wait};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// Forwards datagrams from `::1` to a device over IPv4, and its answers back, one at a time. It stops when dropped.
struct Relay {
    address: SocketAddr,
    forwarded: Arc<AtomicU64>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Relay {
    /// `None` where the machine has no IPv6.
    fn start(device: SocketAddr) -> Result<Option<Relay>> {
        let Ok(socket) = UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)) else {
            skip(Need::Ipv6, "::1 cannot be bound");
            return Ok(None);
        };
        let device_socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).context("bind a socket")?;
        for socket in [&socket, &device_socket] {
            socket.set_read_timeout(Some(Duration::from_millis(200))).context("set a timeout")?;
        }
        let address = socket.local_addr().context("ask for the address")?;

        let forwarded = Arc::new(AtomicU64::new(0));
        let stop = Arc::new(AtomicBool::new(false));
        let count = Arc::clone(&forwarded);
        let stopped = Arc::clone(&stop);
        let thread = std::thread::spawn(move || {
            let mut buffer = [0; 65_535];
            while !stopped.load(Ordering::Relaxed) {
                let Ok((length, from)) = socket.recv_from(&mut buffer) else { continue };
                count.fetch_add(1, Ordering::Relaxed);
                if device_socket.send_to(&buffer[..length], device).is_err() {
                    continue;
                }
                // The device does not answer a request with credentials that it does not know.
                if let Ok((length, _)) = device_socket.recv_from(&mut buffer) {
                    let _ = socket.send_to(&buffer[..length], from);
                }
            }
        });
        Ok(Some(Relay { address, forwarded, stop, thread: Some(thread) }))
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            print_stderr("the relay panicked");
        }
    }
}

#[test]
#[ignore = "full tier"]
fn a_printer_on_an_ipv6_address_is_found_read_and_excluded() -> Result<()> {
    let base = Ipv4Addr::new(127, 28, 0, 1);
    let port = free_udp_port(base.into())?;
    let fleet = Fleet::start(&FleetSpec { base, port, printers: 1, others: 0, ..FleetSpec::default() })?;
    let Some(relay) = Relay::start(SocketAddr::new(base.into(), port))? else { return Ok(()) };
    let serial = fleet.printers().next().and_then(|printer| printer.serial.clone()).context("no serial")?;
    let ipv4_port = port;
    let port = relay.address.port().to_string();
    let programs = Programs::find()?;

    for target in
        [format!("[::1]:{port}"), "::1".to_owned(), "::1/128".to_owned(), format!("[::1/128]:{port}")]
    {
        let args = ["discover", &target, "--port", &port, "--format", "json", "--no-http", "--no-ipp"];
        let found = programs.quire(&args)?.json()?;
        let [device] = &found[..] else { anyhow::bail!("{target}: {found:?}") };
        ensure!(device["address"] == "::1" && device["serial"] == serial.as_str(), "{target}: {device}");
    }

    let ipv6 = format!("[::1]:{port}");
    let ipv4 = format!("{base}:{ipv4_port}");
    let found =
        programs.quire(&["discover", &ipv6, &ipv4, "--format", "json", "--no-http", "--no-ipp"])?.json()?;
    let [device] = &found[..] else { anyhow::bail!("one printer at two addresses: {found:?}") };
    ensure!(device["addresses"] == serde_json::json!([base.to_string(), "::1"]), "{device}");

    let before = relay.forwarded.load(Ordering::Relaxed);
    let args = ["discover", "::1", "--port", &port, "--exclude", "::1/128", "--format", "json"];
    ensure!(programs.quire(&args)?.json()?.is_empty(), "an excluded address was found");
    ensure!(relay.forwarded.load(Ordering::Relaxed) == before, "an excluded address was asked");

    let cluster = TestCluster::start(&["n1"])?;
    let settings = format!("[discovery]\nsegments = [\"::1\"]\nport = {port}\n[http]\nports = []\n");
    cluster.apply(&settings)?;
    wait("the printer in the cluster", TRANSITION_TIMEOUT, || {
        let devices = cluster.list(&["devices"])?;
        ensure!(devices.len() == 1 && devices[0]["address"] == "::1", "{devices:?}");
        ensure!(devices[0]["serial"] == serial.as_str() && devices[0]["hops"] == 0, "{devices:?}");
        let units = cluster.list(&["units"])?;
        ensure!(units.iter().any(|unit| unit["segment"] == "::1/128"), "{units:?}");
        Ok(())
    })?;
    cluster.finish().map(drop)
}

#[test]
#[ignore = "full tier"]
fn discover_explain_counts_the_addresses_of_the_whole_ipv4_space() {
    let args =
        ["discover", "0.0.0.0/0", "10.0.0.0/8", "--exclude", "10.0.0.0/8", "--explain", "--format", "json"];
    let explained = Programs::find().unwrap().quire(&args).unwrap().json().unwrap();

    // Multicast addresses (2^28) are excluded too, because no device has one.
    assert_eq!(explained[0]["addresses"], (1u64 << 32) - 2 - (1 << 24) - (1 << 28));
    assert_eq!(explained[0]["excluded"], (1 << 24) + (1 << 28));
}

#[test]
#[ignore = "full tier"]
fn discover_explain_gives_the_maximum_packets_and_seconds_for_a_silent_range() {
    let args = "discover 127.3.0.1-20 --exclude 127.3.0.11-20 --v2c --retries 1 --timeout 3s --explain --format json";
    let explained =
        Programs::find().unwrap().quire(&args.split(' ').collect::<Vec<_>>()).unwrap().json().unwrap();

    assert_eq!(explained[0]["packets_at_most"], 20, "ten addresses, two transmissions each");
    let seconds = explained[0]["seconds_at_most"].as_f64().unwrap();
    assert!((6.0..6.1).contains(&seconds), "two timeouts, and 20 packets at 500 a second: {seconds}");
}
