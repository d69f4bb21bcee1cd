//! Tests of `quire discover` scans against simulated devices on loopback.

use quire_coordinator::discovery::routers::RouterView;
use quire_coordinator::schedule::expected_packets::{SweepProbes, rounded};
use quire_device::responder::MemoryResponder;
use quire_snmp::sim::{community_of, serve, serve_any_community};
use quire_snmp::simulated::{MibAgent, MibValue};
use quire_snmp::{RangeStep, SnmpOptions, SnmpRequest, StepAnswers, StepSource as _, UsmConfig};
use tokio::net::UdpSocket;

use super::estimate::explain_from;
use super::load::NetworkLoad;
use super::*;

/// Answers as an HP that ignores the first `silences` requests for its vendor's objects.
async fn answer_as_hp(socket: UdpSocket, serial: &str, mut silences: usize) {
    let printer = MemoryResponder::parse(&format!(
        "1.3.6.1.2.1.1.1.0|4|HP ETHERNET MULTI-ENVIRONMENT\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.11.2.3.9.1\n\
         1.3.6.1.2.1.43.5.1.1.17.1|4|{serial}\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|900\n"
    ));
    let probe = SnmpRequest::Get(quire_device::probe_oids());

    let mut datagram = [0; 2048];
    loop {
        let (length, from) = socket.recv_from(&mut datagram).await.unwrap();
        let answer = |request: &SnmpRequest| {
            if silences > 0 && matches!(request, SnmpRequest::Get(_)) && *request != probe {
                silences -= 1;
                return None;
            }
            Some(printer.answer(request))
        };
        if let Some(answer) = serve(&datagram[..length], answer) {
            socket.send_to(&answer, from).await.unwrap();
        }
    }
}

/// The options for a scan of these targets, without a rate limit or retries.
pub(super) fn options(targets: Vec<ScanTarget>) -> DiscoverOptions {
    DiscoverOptions {
        targets,
        port: 161,
        credentials: vec![Arc::new(Credential::v2c("public").unwrap())],
        exclude: Vec::new(),
        rate: 0,
        dscp: 0,
        timeout: Duration::from_secs(1),
        retries: 0,
        thorough: false,
        ping: false,
        find_engines: false,
        read: true,
        http: Vec::new(),
        http_named: false,
        without_snmp: false,
        ipp: false,
        hops: None,
        local: false,
    }
}

#[test]
fn discover_estimate_has_the_load_on_firewalls_and_the_limits_of_links() {
    let targets = |text: &str| vec![text.parse::<ScanTarget>().unwrap()];
    let options = DiscoverOptions { rate: 500, retries: 2, ..options(Vec::new()) };
    let load = serde_json::to_value(NetworkLoad::of(&targets("10.0.0.0/8"), &options)).unwrap();
    let figures =
        ["open_sessions", "arp_broadcasts_per_second", "traps_per_agent"].map(|key| load[key].as_u64());
    assert_eq!(figures, [90_000, 300, 3].map(Some));

    let rate = |text| load::expected_rate(&targets(text), 500, &["10.9.0.0/16".parse().unwrap()]);
    assert_eq!(["10.1.0.0/24", "10.1.0.0/16", "10.9.0.0/16", "127.1.0.0/24"].map(rate), [100, 500, 100, 500]);
}

#[test]
fn discover_estimate_has_the_weekly_packets_of_each_kind_of_network() {
    let credentials = [Credential::v2c("public"), Credential::v1("public")].map(|it| Arc::new(it.unwrap()));
    let options = DiscoverOptions { credentials: credentials.to_vec(), ping: true, ..options(Vec::new()) };
    let weekly = |networks: &[&str]| {
        let targets: Vec<ScanTarget> = networks.iter().map(|text| text.parse().unwrap()).collect();
        let load = serde_json::to_value(NetworkLoad::of(&targets, &options)).unwrap();
        ["packets_per_week", "packets_per_week_of_live_range"].map(|key| rounded(load[key].as_u64().unwrap()))
    };

    assert_eq!(weekly(&["10.0.0.0/8"]), [15_800_000, 7_200]);
    // Each /16 is swept whole, however many there are.
    assert_eq!(weekly(&["10.1.0.0/16", "10.3.0.0/16"]), [800_000, 7_200]);
}

#[test]
fn expected_probes_of_an_address_are_those_of_the_engine() {
    let user =
        || UsmConfig { user: "meter", auth: None, privacy: None, extension: Default::default(), context: "" };
    let engine = SnmpOptions::default();

    for (communities, has_users) in [(0, false), (0, true), (1, false), (1, true), (2, false), (5, true)] {
        let names = (0..communities).map(|number| format!("c{number}"));
        let credentials = names.flat_map(|name| [Credential::v2c(&name), Credential::v1(&name)]);
        let credentials = credentials.chain(has_users.then(|| Credential::v3(user())));
        let credentials: Vec<_> = credentials.map(|credential| Arc::new(credential.unwrap())).collect();

        // A live range gets its own community with retries, and one more in both versions.
        let is_own = |it: &&Arc<Credential>| it.user().is_some() || it.shares_community(&credentials[0]);
        let own = Vec::from_iter(credentials.iter().filter(is_own).cloned());
        let of_engine = SweepProbes {
            in_live_range: Sweep::packets_when_silent(&own, &engine) + if communities > 1 { 2 } else { 0 },
            in_silent_range: Sweep::packets_in_silent_network(&credentials, &engine, false),
            in_large_network: Sweep::packets_in_large_network(&credentials, &engine),
            has_ping: Credential::are_several(&credentials),
        };
        let expected = SweepProbes::new(load::count_credentials(&credentials));
        assert_eq!(expected, of_engine, "{communities}, {has_users}");
    }
}

#[test]
fn discover_estimate_has_fewer_packets_for_one_range_unless_it_is_thorough() {
    let packets = |(target, thorough): (&str, bool)| {
        let credentials =
            [Credential::v2c("public"), Credential::v1("public")].map(|it| Arc::new(it.unwrap())).into();
        let targets = vec![target.parse().unwrap()];
        let options = DiscoverOptions {
            rate: 500,
            retries: 2,
            find_engines: true,
            credentials,
            thorough,
            ..options(targets)
        };
        explain(&options).packets_per_silent_address
    };

    assert_eq!(
        [("10.1.0.0/24", false), ("10.1.0.0/24", true), ("10.1.0.0/23", false)].map(packets),
        [5, 6, 6]
    );
}

#[test]
fn discover_estimate_with_hops_includes_this_hosts_own_ranges() {
    let nets = |nets: &[&str]| nets.iter().map(|net| net.parse().unwrap()).collect::<BTreeSet<IpNet>>();
    let own = || RouterView {
        attached: nets(&["10.1.0.0/24", "10.60.0.0/24", "8.8.8.0/24"]),
        routes: [("0.0.0.0/0".parse().unwrap(), "10.1.0.1".parse().unwrap())].into(),
        ..RouterView::default()
    };
    let named = vec!["10.9.0.7".parse().unwrap()];
    let exclude = vec!["10.60.0.0/16".parse().unwrap()];
    let options = DiscoverOptions { hops: Some(2), exclude, ..options(named) };

    let estimate = explain_from(&options, own);
    assert_eq!((estimate.addresses, estimate.packets_at_least), (255, 255));

    let plan = estimate.explore.unwrap();
    assert_eq!(plan.routers, ["10.1.0.1".parse::<IpAddr>().unwrap()]);
    let text = plan.to_string();
    assert!(text.contains("10.1.0.0/24, 10.60.0.0/24 (not swept: excluded)"), "{text}");
    assert!(text.contains("8.8.8.0/24 (not swept: not a private prefix"), "{text}");

    assert_eq!(explain_from(&DiscoverOptions { hops: None, ..options }, own).addresses, 1);
}

#[tokio::test]
async fn discover_retries_an_interrupted_read_once_and_then_marks_it_incomplete() {
    let mut targets = Vec::new();
    let mut answering = JoinSet::new();
    for (serial, silences) in [("CNB1001", 1), ("CNB1002", usize::MAX)] {
        let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let at = socket.local_addr().unwrap();
        targets.push(ScanTarget::Host(at.ip(), Some(at.port())));
        answering.spawn(answer_as_hp(socket, serial, silences));
    }

    let (sender, mut events) = mpsc::channel(1_000);
    run(options(targets), sender, CancellationToken::new()).await.unwrap();

    let mut devices = BTreeMap::new();
    let mut remarks = Vec::new();
    let mut found = Vec::new();
    while let Some(event) = events.recv().await {
        match event {
            DiscoverEvent::Device(device) => {
                devices.insert(device["serial"].as_str().unwrap().to_owned(), device);
            }
            DiscoverEvent::Remark(remark) => remarks.push(remark),
            DiscoverEvent::Found(line) => found.push((line, devices.len())),
            DiscoverEvent::Segment(_)
            | DiscoverEvent::Progress(_)
            | DiscoverEvent::Waiting(_)
            | DiscoverEvent::AwakeListed => {}
        }
    }

    let [complete, partial] = ["CNB1001", "CNB1002"].map(|serial| &devices[serial]);
    assert_eq!((&complete["counters"]["total"], complete.get("incomplete")), (&Value::from(900), None));
    assert_eq!((partial.get("counters"), &partial["incomplete"]), (None, &Value::from(true)));
    assert_eq!(remarks, ["127.0.0.1: stopped answering; its values are incomplete"]);

    let is_announced = |serial| found.iter().any(|(line, listed)| line.ends_with(serial) && *listed == 0);
    assert!(found.len() == 2 && is_announced("CNB1001") && is_announced("CNB1002"), "{found:?}");
}

#[tokio::test]
async fn discover_without_a_rate_limit_lists_the_awake_printers_before_it_waits_for_others() {
    let printer = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let silent = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let addresses = [&printer, &silent].map(|socket| socket.local_addr().unwrap());
    let targets = addresses.map(|at| ScanTarget::Host(at.ip(), Some(at.port()))).into();
    let mut answering = JoinSet::new();
    answering.spawn(answer_as_hp(printer, "CNB1001", 0));

    let credentials =
        [Credential::v2c("public"), Credential::v1("public")].map(|it| Arc::new(it.unwrap())).into();
    let options = DiscoverOptions { credentials, retries: 2, find_engines: true, ..options(targets) };
    assert_eq!(explain(&options).packets_per_address_of_silent_network, 4);

    let (sender, mut events) = mpsc::channel(1_000);
    let scan = tokio::spawn(run(options, sender, CancellationToken::new()));
    let mut order = Vec::new();
    while let Some(event) = events.recv().await {
        match event {
            DiscoverEvent::Found(_) => order.push("found"),
            DiscoverEvent::AwakeListed => order.push("awake"),
            DiscoverEvent::Device(_) => order.push("device"),
            _ => {}
        }
    }

    let summary = scan.await.unwrap().unwrap();
    assert_eq!(order, ["found", "awake", "device"]);
    assert_eq!((summary.awake_responders, summary.complete), (Some(1), true));
}

#[test]
fn search_with_likely_addresses_first_probes_the_same_addresses_as_one_in_address_order() {
    let targets =
        ["10.1.0.0/16", "10.1.7.0/24", "10.2.0.200-10.2.9.7", "10.1.3.3", "10.1.4.0/28:1161", "fd00::/126"];
    let targets: Vec<ScanTarget> = targets.iter().map(|target| target.parse().unwrap()).collect();
    let exclude = ["10.1.9.0/24", "10.1.10.64/26"].map(|net| net.parse().unwrap()).into();
    let options = DiscoverOptions { rate: 500, exclude, ..options(targets) };
    let singles = ["10.1.3.3".parse().unwrap()];

    let ordered = OrderedTargets::of(&options.targets, &options).unwrap();
    let mut probed: Vec<SocketAddr> = peers(&options, &singles, Some(&ordered)).collect();
    assert_eq!(probed.len(), 1 + 14 + 4);

    let mut search = OrderedSearch::new(ordered, &singles, &["10.1.200.0/24".parse().unwrap()], &options);
    let mut ranges = Vec::new();
    for _ in 0..10_000 {
        let Some(RangeStep::FirstPass { range, hosts, ping }) = search.next_step() else { continue };
        assert!(!ping, "ping is off");
        let peer =
            |host| SocketAddr::from((Ipv4Addr::from(range.ip().to_bits() + u32::from(host)), range.port()));
        probed.extend(hosts.into_iter().map(peer));
        ranges.push(range.ip().to_string());
        search.on_answers(&StepAnswers {
            range,
            probed: 0,
            icmp_hosts: 0,
            has_snmp: false,
            is_unrouted: false,
        });
    }

    let mut expected: Vec<SocketAddr> = peers(&options, &singles, None).collect();
    expected.sort_unstable();
    probed.sort_unstable();
    assert!(probed == expected, "{} of {} addresses", probed.len(), expected.len());
    assert_eq!(ranges[..3], ["10.1.3.0", "10.1.7.0", "10.1.200.0"], "named, and this host's own");
}

#[test]
fn searches_whose_first_pass_may_take_a_minute_take_likely_addresses_first() {
    let is_ordered = |target: &str, rate| {
        explain(&DiscoverOptions { rate, ..options(vec![target.parse().unwrap()]) }).likely_first
    };

    assert!(!is_ordered("10.0.0.0/20", 500) && is_ordered("10.0.0.0/19", 500));
    assert!(!is_ordered("127.1.0.0/16", 500), "loopback has no limit of a link");
    assert!(!is_ordered("10.0.0.0/12", 0) && is_ordered("10.0.0.0/11", 0));
}

#[tokio::test]
async fn discover_lists_each_printer_behind_a_print_server() {
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let at = socket.local_addr().unwrap();
    let server = MemoryResponder::print_server(77);
    let answering = async {
        let mut datagram = [0; 2048];
        loop {
            let (length, from) = socket.recv_from(&mut datagram).await.unwrap();
            let answer = serve(&datagram[..length], |request| Some(server.answer(request)));
            socket.send_to(&answer.unwrap(), from).await.unwrap();
        }
    };

    let (sender, mut events) = mpsc::channel(1_000);
    let options = options(vec![ScanTarget::Host(at.ip(), Some(at.port()))]);
    // Every request is answered, so only a hang reaches the timeout.
    let options = DiscoverOptions { timeout: Duration::from_secs(20), ..options };
    tokio::select! {
        summary = run(options, sender, CancellationToken::new()) => assert_eq!(summary.unwrap().devices, 2),
        () = answering => {}
    }

    let mut listed = Vec::new();
    while let Some(event) = events.recv().await {
        if let DiscoverEvent::Device(device) = event {
            listed.push(
                [&device["serial"], &device["counters"]["total"], &device["device_index"]].map(Value::clone),
            );
        }
    }

    let expected = [("CNB1001", 900, Value::Null), ("CNB1002", 77, Value::from(2))];
    assert_eq!(
        listed,
        expected.map(|(serial, total, index)| [Value::from(serial), Value::from(total), index])
    );
}

#[tokio::test]
async fn discover_does_not_count_packets_that_the_kernel_refuses_as_sent() {
    let (sender, _events) = mpsc::channel(1_000);
    // The kernel sends nothing to port 0.
    let nowhere = ScanTarget::Host([127, 0, 0, 1].into(), Some(0));

    let summary = run(options(vec![nowhere]), sender, CancellationToken::new()).await.unwrap();

    assert_eq!((summary.addresses, summary.packets_sent, summary.bytes_sent), (1, 0, 0));
    assert!(summary.packets_unsent > 0);
}

#[test]
fn address_scanned_on_several_ports_is_a_multi_port_host() {
    let multi_port = |targets: &[&str]| {
        let targets: Vec<ScanTarget> = targets.iter().map(|target| target.parse().unwrap()).collect();
        let multi_port = MultiPortHosts::of(&targets, 161);
        move |ip: &str| multi_port.contains(ip.parse().unwrap())
    };

    let one = multi_port(&["10.0.0.0/24", "10.0.0.5", "10.0.0.5:161"]);
    assert!(!one("10.0.0.5"));

    let two = multi_port(&["10.0.0.0/24", "10.0.0.5:1161"]);
    assert!(two("10.0.0.5") && !two("10.0.0.6"));
}

#[tokio::test]
async fn discover_lists_a_printer_that_falls_silent_in_its_script_without_counters() {
    const BLOCK: &str = "1.3.6.1.4.1.2435.2.3.9.4.2.1.5.5.10.0";
    let printer = MemoryResponder::parse(&format!(
        "1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.2435.2.3.9.1\n1.3.6.1.2.1.43.5.1.1.17.1|4|E1234567\n\
         1.3.6.1.2.1.43.10.2.1.4.1.1|65|1279\n\
         1.3.6.1.4.1.2435.1.0|2|1\n{BLOCK}|4x|000104000003daff\n"
    ));
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let at = socket.local_addr().unwrap();
    let answering = async {
        let mut datagram = [0; 2048];
        loop {
            let (length, from) = socket.recv_from(&mut datagram).await.unwrap();
            let answer = |request: &SnmpRequest| match request {
                SnmpRequest::Get(oids) if oids.contains(&BLOCK.parse().unwrap()) => None,
                request => Some(printer.answer(request)),
            };
            let Some(answer) = serve(&datagram[..length], answer) else {
                return std::future::pending().await;
            };
            socket.send_to(&answer, from).await.unwrap();
        }
    };

    let (sender, mut events) = mpsc::channel(1_000);
    let options = options(vec![ScanTarget::Host(at.ip(), Some(at.port()))]);
    tokio::select! {
        summary = run(options, sender, CancellationToken::new()) => assert_eq!(summary.unwrap().devices, 1),
        () = answering => {}
    }

    let device = std::iter::from_fn(|| events.try_recv().ok()).find_map(|event| match event {
        DiscoverEvent::Device(device) => Some(device),
        _ => None,
    });
    let device = device.unwrap();
    assert_eq!((device.get("counters"), &device["incomplete"]), (None, &Value::from(true)));
}

/// Answers as a printer whose tables take minutes to walk: each request gets one row, after half a second.
async fn answer_slowly(socket: UdpSocket) {
    let rows = (1..=200).flat_map(|row| {
        ["11.1.1.6", "11.1.1.9", "8.2.1.10", "18.1.1.8"]
            .map(|column| format!("1.3.6.1.2.1.43.{column}.1.{row}|2|1\n"))
    });
    let printer = MemoryResponder::parse(&format!(
        "1.3.6.1.2.1.43.5.1.1.17.1|4|SLOW1001\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|900\n{}",
        String::from_iter(rows)
    ));
    let one_row = |request: &SnmpRequest| match request {
        SnmpRequest::GetBulk { oids, .. } => Some(printer.answer(&SnmpRequest::GetNext(oids.clone()))),
        request => Some(printer.answer(request)),
    };

    let mut datagram = [0; 2048];
    loop {
        let (length, from) = socket.recv_from(&mut datagram).await.unwrap();
        if let Some(answer) = serve(&datagram[..length], one_row) {
            tokio::time::sleep(Duration::from_millis(500)).await;
            socket.send_to(&answer, from).await.unwrap();
        }
    }
}

#[tokio::test]
#[ignore = "full tier"]
async fn discover_names_a_slow_printer_and_then_lists_the_others_without_waiting_for_it() {
    let fast = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let slow = UdpSocket::bind("127.0.0.2:0").await.unwrap();
    let addresses = [&fast, &slow].map(|socket| socket.local_addr().unwrap());
    let targets = addresses.map(|at| ScanTarget::Host(at.ip(), Some(at.port())));
    let mut answering = JoinSet::new();
    answering.spawn(answer_as_hp(fast, "CNB1001", 0));
    answering.spawn(answer_slowly(slow));

    let (sender, mut events) = mpsc::channel(1_000);
    let options = DiscoverOptions { retries: 2, ..options(targets.to_vec()) };
    run(options, sender, CancellationToken::new()).await.unwrap();

    let mut devices = Vec::new();
    let mut waiting = Vec::new();
    while let Some(event) = events.recv().await {
        match event {
            DiscoverEvent::Device(device) => devices.push(device),
            DiscoverEvent::Waiting(text) => waiting.push(text),
            _ => {}
        }
    }

    assert_eq!(waiting, ["Still reading 127.0.0.2. Ctrl-C is safe: it lists the other printers now."]);
    let [fast, slow] = &devices[..] else { panic!("{devices:?}") };
    assert_eq!((&fast["counters"]["total"], fast.get("incomplete")), (&Value::from(900), None));
    assert_eq!((slow.get("counters"), &slow["incomplete"]), (None, &Value::from(true)));
}

/// Answers as a printer that shows `public` only its system group, and everything to `fleet` and to `user`.
async fn answer_with_small_public_view(socket: UdpSocket, user: Arc<Credential>) {
    const DESCRIPTION: &str = "HP LaserJet 4250";
    let system = format!("1.3.6.1.2.1.1.1.0|4|{DESCRIPTION}\n");
    let small = MemoryResponder::parse(&system);
    let full = MemoryResponder::parse(&format!("{system}1.3.6.1.2.1.43.10.2.1.4.1.1|65|900\n"));
    let objects = [
        ("1.3.6.1.2.1.1.1.0".parse().unwrap(), MibValue::Text(DESCRIPTION.to_owned())),
        ("1.3.6.1.2.1.43.10.2.1.4.1.1".parse().unwrap(), MibValue::Counter(900)),
    ];
    let engine = MibAgent { objects: &objects, user: Some(&user), engine_id: b"engine", uptime_seconds: 9 };

    let mut buffer = [0; 2048];
    loop {
        let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
        let datagram = &buffer[..length];
        let answer = match community_of(datagram) {
            Some((_, "public")) => serve_any_community(datagram, |request| Some(small.answer(request))),
            Some((_, "fleet")) => serve_any_community(datagram, |request| Some(full.answer(request))),
            Some(_) => None,
            None => engine.answer(datagram).map(|reply| reply.datagram),
        };
        if let Some(answer) = answer {
            socket.send_to(&answer, from).await.unwrap();
        }
    }
}

#[tokio::test]
async fn discover_tries_the_other_credentials_at_a_printer_without_a_total() {
    let community = |name| Arc::new(Credential::v2c(name).unwrap());
    let user = Arc::new(Credential::v3(UsmConfig { user: "meter", ..UsmConfig::default() }).unwrap());
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let at = socket.local_addr().unwrap();
    let mut answering = JoinSet::new();
    answering.spawn(answer_with_small_public_view(socket, user.clone()));

    for (others, total) in [(vec![], None), (vec![community("fleet")], Some(900)), (vec![user], Some(900))] {
        let credentials = [vec![community("public"), community("wrong")], others].concat();
        let targets = vec![ScanTarget::Host(at.ip(), Some(at.port()))];
        let (sender, mut events) = mpsc::channel(1_000);
        run(DiscoverOptions { credentials, ..options(targets) }, sender, CancellationToken::new())
            .await
            .unwrap();

        let mut totals = Vec::new();
        while let Some(event) = events.recv().await {
            if let DiscoverEvent::Device(device) = event {
                totals.push(device["counters"]["total"].as_u64());
            }
        }
        assert_eq!(totals, [total]);
    }
}
