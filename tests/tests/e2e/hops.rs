//! Tests of hop discovery in a routed lab of network namespaces, with real kernel routing and net-snmp on the
//! routers.
//!
//! The lab has no route out. A test is skipped without root, or if a tool that it needs is not installed.

use anyhow::{Context, Result, ensure};
use quire_test_support::{Need, skip};
use quire_tests::cluster::{ProgramPlacement, Programs, TestCluster};
use quire_tests::netns::VethEnd;
use quire_tests::process::{print_stderr, wait};
use quire_tests::routed::{DiscoverOutcome, LAB_TIMEOUT, PRINTERS, RoutedLab, RouterAgent, printers};
use quire_tests::world::Recordings;
use quire_tests::world::Snmpd;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The namespace and address of the first node.
const N1: (&str, &str) = ("n", "10.77.100.2");
const ALL_SNMPD: [RouterAgent<'static>; 3] = [RouterAgent::Snmpd; 3];
const R3_SILENT: [RouterAgent<'static>; 3] = [RouterAgent::Snmpd, RouterAgent::Snmpd, RouterAgent::Silent];

#[test]
#[ignore = "full tier"]
fn discovery_finds_printers_up_to_the_hop_limit_and_no_further() -> Result<()> {
    let Some(mut lab) = RoutedLab::start("a")? else { return Ok(()) };
    lab.serve(ALL_SNMPD)?;

    for max_hops in [0, 2, 3] {
        let DiscoverOutcome { found, printed, summary } = lab.discover(&["--hops", &max_hops.to_string()])?;
        ensure!(found == printers(max_hops), "--hops {max_hops}: {found:?}\n{printed}");
        ensure!(!printed.contains("does not report its routing tables"), "{printed}");
        print_stderr(&format!("--hops {max_hops}: {} packets sent, {summary}", summary["packets_sent"]));
    }

    // An excluded router is not asked, so nothing behind it is known.
    let DiscoverOutcome { found, printed, .. } =
        lab.discover(&["--hops", "3", "--exclude", "10.77.101.0/30"])?;
    ensure!(found == printers(1), "{found:?}\n{printed}");

    let quire = Programs::find()?.path("quire").display().to_string();
    let output = lab.exec("n", &[quire.as_str(), "discover", "--hops", "2", "--explain"])?;
    let printed = output.ok()?;
    ensure!(printed.contains("10.77.100.1") && printed.contains("nothing was sent"), "{printed}");
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn hop_count_behind_a_router_without_snmp_is_measured_by_probes() -> Result<()> {
    let Some(mut lab) = RoutedLab::start("b")? else { return Ok(()) };

    // A network that does not exist: packets for it loop between r2 and r3, and the search must still end.
    lab.ip("r2", "route add 10.77.8.0/24 via 10.77.102.2")?;
    lab.serve(R3_SILENT)?;
    // Each search uses up the routers' allowance of ICMP messages, which the next one needs at once for measuring.
    for router in ["r1", "r2", "r3"] {
        lab.sysctl(router, "net.ipv4.icmp_ratelimit=0")?;
    }

    let DiscoverOutcome { found, printed, .. } = lab.discover(&["--hops", "5"])?;
    ensure!(printed.contains("10.77.102.2 does not report its routing tables"), "silent: {printed}");
    ensure!(found == printers(3), "silent: {found:?}\n{printed}");
    ensure!(printed.contains("network 10.77.8.0/24: 3 hops or more"), "circles: {printed}");

    // Asymmetric routing: replies take a shorter path than the requests, so a reply's TTL would suggest 0 hops.
    lab.link(
        VethEnd::with_address("n", "side0", "10.77.103.1/30"),
        VethEnd::with_address("r3", "side0", "10.77.103.2/30"),
    )?;
    for filter in ["all", "side0", "up0"] {
        lab.sysctl("n", &format!("net.ipv4.conf.{filter}.rp_filter=0"))?;
    }
    lab.ip("r3", "route replace default via 10.77.103.1")?;
    let DiscoverOutcome { found, printed, .. } = lab.discover(&["--hops", "5"])?;
    ensure!(found == printers(3), "asymmetric: {found:?}\n{printed}");

    lab.ip("r3", "route replace default via 10.77.102.1")?;
    check_source_nat(&lab)
}

/// r2 rewrites the source address of replies from behind it. Their origin is then unknown, so they are not trusted.
fn check_source_nat(lab: &RoutedLab) -> Result<()> {
    // The probed addresses must answer themselves. Otherwise r3 would report them as unreachable from its own address.
    for host in [127, 128] {
        lab.ip("h3", &format!("addr add 10.77.3.{host}/24 dev lan0"))?;
    }

    let rule = "add rule ip lab post oifname down0 ip saddr 10.77.3.0/24 ip saddr set 10.77.101.2";
    for command in
        ["add table ip lab", "add chain ip lab post { type filter hook postrouting priority 0 ; }", rule]
    {
        let words: Vec<&str> = command.split(' ').collect();
        let program = "/usr/sbin/nft";
        if !std::path::Path::new(program).exists() {
            skip(Need::Tool, "nft is not installed");
            return Ok(());
        }
        if let Err(error) = lab.exec("r2", &[&[program][..], &words].concat())?.ok() {
            skip(Need::Nat, &format!("{error:#}"));
            return Ok(());
        }
    }

    let DiscoverOutcome { found, printed, .. } = lab.discover(&["--hops", "5"])?;
    ensure!(found == printers(2), "translated: {found:?}\n{printed}");
    ensure!(printed.contains("network 10.77.3.0/24: 3 hops or more"), "translated: {printed}");
    Ok(())
}

/// r1 knows r2 only by LLDP, which also lists a switch. r2 knows r3 only by CDP. Neither reports a route.
const BY_LLDP: &str = "\
1.0.8802.1.1.2.1.4.1.1.12.0.1.1|4x|2800
1.0.8802.1.1.2.1.4.1.1.12.0.2.2|4x|2000
1.0.8802.1.1.2.1.4.2.1.3.0.1.1.1.4.10.77.101.2|2|2
1.0.8802.1.1.2.1.4.2.1.3.0.2.2.1.4.10.77.1.2|2|2
1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.9.1.1
1.3.6.1.2.1.4.1.0|2|1
1.3.6.1.2.1.4.20.1.3.10.77.1.1|64|255.255.255.0
1.3.6.1.2.1.4.20.1.3.10.77.100.1|64|255.255.255.252
1.3.6.1.2.1.4.20.1.3.10.77.101.1|64|255.255.255.252
";
const BY_CDP: &str = "\
1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.9.1.1
1.3.6.1.2.1.4.1.0|2|1
1.3.6.1.2.1.4.20.1.3.10.77.2.1|64|255.255.255.0
1.3.6.1.2.1.4.20.1.3.10.77.101.2|64|255.255.255.252
1.3.6.1.2.1.4.20.1.3.10.77.102.1|64|255.255.255.252
1.3.6.1.4.1.9.9.23.1.2.1.1.3.2.1|2|1
1.3.6.1.4.1.9.9.23.1.2.1.1.4.2.1|4x|0a4d6602
1.3.6.1.4.1.9.9.23.1.2.1.1.9.2.1|4x|00000029
";

#[test]
#[ignore = "full tier"]
fn routers_known_only_by_lldp_or_cdp_are_queried() -> Result<()> {
    if Recordings::snmpsim_program().is_none() {
        return Ok(());
    }
    let Some(mut lab) = RoutedLab::start("l")? else { return Ok(()) };
    lab.serve([RouterAgent::Recorded(BY_LLDP), RouterAgent::Recorded(BY_CDP), RouterAgent::Snmpd])?;

    let DiscoverOutcome { found, printed, .. } = lab.discover(&["--hops", "3"])?;
    ensure!(found == printers(3), "{found:?}\n{printed}");
    ensure!(!printed.contains("10.77.1.2 does not report"), "a switch was asked: {printed}");

    let DiscoverOutcome { found, printed, .. } = lab.discover(&["--hops", "1"])?;
    ensure!(found == printers(1), "{found:?}\n{printed}");
    Ok(())
}

/// A minimal printer for the IPv6 test.
const PRINTER: &str = "\
1.3.6.1.2.1.1.1.0|4|HP ETHERNET MULTI-ENVIRONMENT,ROM none,JETDIRECT,JD149,EEPROM JSI24090012
1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.11.2.3.9.1
1.3.6.1.2.1.1.5.0|4|six
1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5
1.3.6.1.2.1.25.3.2.1.3.1|4|HP LaserJet 600 M602
1.3.6.1.2.1.43.5.1.1.17.1|4|CNSIX00001
1.3.6.1.2.1.43.10.2.1.4.1.1|65|4242
";

#[test]
#[ignore = "full tier"]
fn ipv6_addresses_in_a_routers_neighbour_table_are_probed() -> Result<()> {
    if Recordings::snmpsim_program().is_none() {
        return Ok(());
    }
    let Some(mut lab) = RoutedLab::start("6")? else { return Ok(()) };

    let ipv6_addresses = [
        ("n", "up0", "fd00:77:100::2/64"),
        ("r1", "down0", "fd00:77:100::1/64"),
        ("r1", "lan0", "fd00:77:1::1/64"),
        ("h1", "lan0", "fd00:77:1::10/64"),
    ];
    for (namespace, interface, address) in ipv6_addresses {
        lab.ip(namespace, &format!("addr add {address} dev {interface} nodad"))?;
    }
    lab.sysctl("r1", "net.ipv6.conf.all.forwarding=1")?;
    lab.ip("n", "-6 route add default via fd00:77:100::1")?;
    lab.ip("h1", "-6 route add default via fd00:77:1::1")?;
    lab.simulate("h1", "fd00:77:1::10", PRINTER)?;

    lab.serve(ALL_SNMPD)?;
    // A request to the printer puts it into the router's neighbour table.
    wait("the IPv6 printer to answer", LAB_TIMEOUT, || lab.answers("fd00:77:1::10"))?;
    let named = lab.discover_rows(&["fd00:77:1::10"])?;
    ensure!(named.len() == 1 && named[0]["serial"] == "CNSIX00001", "{named:?}");

    let DiscoverOutcome { found, printed, .. } = lab.discover(&["--hops", "1"])?;
    let mut expected = printers(1);
    expected.insert("fd00:77:1::10".to_owned(), 1);
    ensure!(found == expected, "{found:?}\n{printed}");
    ensure!(printed.contains("fd00:77:1::/64: 1 hops, via 10.77.100.1: not swept: IPv6"), "{printed}");

    let DiscoverOutcome { found, .. } = lab.discover(&["--hops", "1", "--exclude", "fd00:77:1::/64"])?;
    ensure!(found == printers(1), "an excluded address was asked: {found:?}");

    // The same with a cluster: the prefix is one unit, and the known address in it is read.
    let cluster = lab.cluster(&[N1])?;
    cluster.apply(&settings("hops = 1\nsegments = [\"fd00:77:1::10\"]"))?;
    wait("the IPv6 printer in the cluster", LAB_TIMEOUT, || ensure_devices(&cluster, &expected))?;
    let units = prefixes(&cluster.list(&["units"])?);
    ensure!(units.contains("fd00:77:1::10/128"), "{units:?}");

    // The router is not excluded, because its neighbour table would not be read otherwise.
    cluster.apply(&settings("hops = 1\nexclude = [\"10.77.0.0/24\", \"10.77.1.0/24\"]"))?;
    wait("the whole prefix as a unit", LAB_TIMEOUT, || {
        let units = cluster.list(&["units"])?;
        let unit = units.iter().find(|unit| unit["segment"] == "fd00:77:1::/64");
        ensure!(unit.is_some_and(|unit| unit["state"] == "swept" && unit["responders"] == 1), "{units:?}");
        Ok(())
    })?;
    cluster.finish()
}

fn settings(discovery: &str) -> String {
    format!("[discovery]\n{discovery}\nrate = 2000\n\n[metering]\nevery = \"10s\"\n\n[http]\nports = []\n")
}

/// Fails unless the cluster's devices have exactly these addresses and hop counts.
fn ensure_devices(cluster: &TestCluster, expected: &BTreeMap<String, u64>) -> Result<()> {
    let devices = cluster.list(&["devices"])?;
    let found: BTreeMap<String, u64> = devices
        .iter()
        .filter_map(|device| Some((device["address"].as_str()?.to_owned(), device["hops"].as_u64()?)))
        .collect();
    ensure!(found == *expected, "{found:?} of {}", devices.len());
    Ok(())
}

fn prefixes(rows: &[Value]) -> BTreeSet<String> {
    rows.iter().filter_map(|row| row["segment"].as_str().map(ToOwned::to_owned)).collect()
}

/// The state of each discovered network, by prefix.
fn segment_states(cluster: &TestCluster) -> Result<BTreeMap<String, String>> {
    let rows = cluster.list(&["segments"])?;
    let state = |row: &Value| Some((row["segment"].as_str()?.to_owned(), row["state"].as_str()?.to_owned()));
    Ok(rows.iter().filter_map(state).collect())
}

#[test]
#[ignore = "full tier"]
fn cluster_finds_networks_through_routers_and_obeys_accept_and_refuse() -> Result<()> {
    let Some(mut lab) = RoutedLab::start("c")? else { return Ok(()) };
    // Networks that must not be swept: a public one behind r1, and container bridges on r1 and on the node itself.
    for (namespace, interface, address) in
        [("r1", "wan0", "8.8.8.1/24"), ("r1", "docker0", "172.17.0.1/16"), ("n", "br-lab", "172.18.0.1/16")]
    {
        lab.ip(namespace, &format!("link add {interface} type veth peer name p-{interface}"))?;
        lab.ip(namespace, &format!("addr add {address} dev {interface}"))?;
        lab.ip(namespace, &format!("link set {interface} up"))?;
        lab.ip(namespace, &format!("link set p-{interface} up"))?;
    }
    lab.serve(ALL_SNMPD)?;
    let mut cluster = lab.cluster(&[N1])?;

    let printed = cluster.apply(&settings("hops = 2"))?;
    let notes: Vec<&str> = printed.lines().filter(|line| line.starts_with("note")).collect();
    ensure!(notes.len() == 1 && notes[0].contains("the nodes' own links"), "{printed}");
    wait("the printers two routers away", LAB_TIMEOUT, || ensure_devices(&cluster, &printers(2)))?;

    let found = segment_states(&cluster)?;
    for (prefix, state) in [
        ("10.77.0.0/24", Some("automatic")),
        ("10.77.2.0/24", Some("automatic")),
        ("8.8.8.0/24", Some("proposed")),
        ("172.17.0.0/16", None),
        ("172.18.0.0/16", None),
        ("10.77.3.0/24", None),
    ] {
        ensure!(found.get(prefix).map(String::as_str) == state, "{prefix}: {found:?}");
    }

    let rows = cluster.list(&["segments"])?;
    let far = rows.iter().find(|row| row["segment"] == "10.77.2.0/24").context("no 10.77.2.0/24")?;
    ensure!(far["hops"] == 2 && far["node"] == "n1", "{far}");
    ensure!(far["via"] == serde_json::json!(["10.77.100.1", "10.77.101.2"]), "{far}");
    ensure!(!prefixes(&cluster.list(&["units"])?).contains("8.8.8.0/24"), "a public prefix is swept");

    check_decisions_on_site(&cluster)?;
    let namespace = Some(lab.name_of(N1.0));
    cluster
        .set_placement("admin", ProgramPlacement { host: N1.1.parse()?, namespace, environment: Vec::new() });
    cluster.start_admin()?;
    check_decisions_by_job(&cluster)?;
    check_reachability_follows_settings(&cluster)?;
    cluster.finish()
}

/// A refused network is not searched until the refusal is reset. With `accept = "ask"`, networks are only proposed.
fn check_decisions_on_site(cluster: &TestCluster) -> Result<()> {
    let printed = cluster.quire_any(&["segments", "refuse", "10.77.2.0/24"])?.ok()?;
    ensure!(printed.contains("refused network 10.77.2.0/24"), "{printed}");
    let await_searched = |prefix: &'static str, wanted: bool| {
        wait(&format!("{prefix} to be searched: {wanted}"), LAB_TIMEOUT, || {
            let units = prefixes(&cluster.list(&["units"])?);
            ensure!(units.contains(prefix) == wanted, "{units:?}");
            Ok(())
        })
    };

    await_searched("10.77.2.0/24", false)?;
    ensure!(segment_states(cluster)?["10.77.2.0/24"] == "refused");
    let audit = cluster.list(&["audit"])?;
    ensure!(
        audit.iter().any(|row| row["what"].as_str().is_some_and(|w| w.contains("refused network"))),
        "{audit:?}"
    );

    let printed = cluster.apply(&settings("hops = 2\nsegments = [\"10.77.2.0/24\"]"))?;
    ensure!(printed.contains("10.77.2.0/24 is not searched"), "{printed}");
    cluster.quire_any(&["segments", "reset", "10.77.2.0/24"])?.ok()?;
    await_searched("10.77.2.0/24", true)?;
    ensure!(
        cluster.quire_any(&["segments", "accept", "10.99.0.0/24"])?.ok().is_err(),
        "a network that no node found was accepted"
    );

    cluster.apply(&settings("hops = 3\naccept = \"ask\""))?;
    await_searched("10.77.1.0/24", false)?;
    wait("the last segment to be proposed", LAB_TIMEOUT, || {
        let found = segment_states(cluster)?;
        ensure!(found.get("10.77.3.0/24").map(String::as_str) == Some("proposed"), "{found:?}");
        ensure!(found.values().all(|state| state == "proposed"), "{found:?}");
        Ok(())
    })?;

    cluster.quire_any(&["segments", "accept", "10.77.3.0/24"])?.ok()?;
    await_searched("10.77.3.0/24", true)
}

/// The Web Admin sees the proposed networks, and decides on them.
fn check_decisions_by_job(cluster: &TestCluster) -> Result<()> {
    cluster.enroll("acme")?;
    for (decision, state) in [("refuse", "refused"), ("reset", "proposed"), ("accept", "accepted")] {
        cluster.quire_admin(&["job", "acme", "segment", decision, "10.77.1.0/24", "--wait"])?.ok()?;
        ensure!(segment_states(cluster)?["10.77.1.0/24"] == state);
        let status: Value = serde_json::from_str(&cluster.quire_admin(&["report", "acme"])?.ok()?)?;
        let mut networks = status["report"]["networks"].as_array().into_iter().flatten();
        ensure!(networks.any(|it| it["network"] == "10.77.1.0/24" && it["state"] == state), "{status}");
    }

    let job = cluster.job("acme", &["segment", "accept", "10.99.0.0/24"])?;
    ensure!(job["state"] == "failed" && job["detail"].to_string().contains("no node found"), "{job}");
    Ok(())
}

/// A network's reachability rows appear when it is added, and disappear when it is removed.
fn check_reachability_follows_settings(cluster: &TestCluster) -> Result<()> {
    let await_reported = |prefix: &'static str, wanted: bool| {
        wait(&format!("the route to {prefix} to be reported: {wanted}"), LAB_TIMEOUT, || {
            let listed = prefixes(&cluster.list(&["reachability"])?);
            ensure!(listed.contains(prefix) == wanted, "{listed:?}");
            Ok(())
        })
    };

    cluster.apply(&settings("segments = [\"10.77.200.0/24\"]"))?;
    await_reported("10.77.200.0/24", true)?;
    cluster.apply(&settings("segments = [\"10.77.201.0/24\"]"))?;
    await_reported("10.77.201.0/24", true)?;
    await_reported("10.77.200.0/24", false)
}

#[test]
#[ignore = "full tier"]
fn each_discovered_address_range_is_assigned_to_the_nearest_node() -> Result<()> {
    let Some(mut lab) = RoutedLab::start("s")? else { return Ok(()) };
    lab.serve(ALL_SNMPD)?;
    let cluster = lab.cluster(&[N1, ("h2", "10.77.2.2")])?;
    cluster.apply(&settings("hops = 2"))?;

    wait("all segments with the nearest node", LAB_TIMEOUT, || {
        let units = cluster.list(&["units"])?;
        let owner = |prefix: &str| {
            let unit = units.iter().find(|unit| unit["segment"] == prefix)?;
            Some((unit["node"].as_str()?.to_owned(), unit["hops"].as_u64()?))
        };
        for (prefix, node, hops) in [
            ("10.77.0.0/24", "n1", 0),
            ("10.77.1.0/24", "n1", 1),
            ("10.77.2.0/24", "n2", 0),
            ("10.77.3.0/24", "n2", 2),
        ] {
            ensure!(owner(prefix) == Some((node.to_owned(), hops)), "{prefix}: {units:#?}");
        }
        Ok(())
    })?;

    let all: BTreeSet<String> = printers(3).into_keys().collect();
    wait("every printer", LAB_TIMEOUT, || {
        let devices = cluster.list_of("n2", &["devices"])?;
        let found: BTreeSet<String> =
            devices.iter().filter_map(|device| device["address"].as_str().map(ToOwned::to_owned)).collect();
        ensure!(found == all, "{found:?}");
        Ok(())
    })?;
    cluster.finish()
}

/// Routers lock out users after failed attempts, as printers do.
#[test]
#[ignore = "full tier"]
fn router_gets_a_wrong_password_once_per_node_and_is_read_with_the_right_one() -> Result<()> {
    let Some(mut lab) = RoutedLab::start("v")? else { return Ok(()) };
    lab.serve([RouterAgent::Guarded; 3])?;
    let cluster = lab.cluster(&[N1, ("h2", "10.77.2.2")])?;
    let community = "[[snmp]]\nversion = \"2c\"\ncommunity = \"public\"\n";
    let keys = [Snmpd::user("not the password"), Snmpd::user(Snmpd::AUTH)].concat();
    cluster.apply(&format!("{}{community}{keys}", settings("hops = 2")))?;

    let known = printers(2);
    wait("the printers two routers away", LAB_TIMEOUT, || {
        let devices = cluster.list_of("n2", &["devices"])?;
        let found = devices.iter().filter_map(|device| device["address"].as_str());
        let found: BTreeSet<&str> = found.collect();
        ensure!(known.keys().all(|address| found.contains(address.as_str())), "{found:?}");
        Ok(())
    })?;

    for router in ["10.77.100.1", "10.77.101.2"] {
        wait("the routers to be asked", LAB_TIMEOUT, || {
            ensure!(lab.wrong_digests(router)? > 0, "the wrong password was not tried at {router}");
            Ok(())
        })?;
        let wrong = lab.wrong_digests(router)?;
        // Each of the two nodes may try once, at any of the router's addresses, because both may probe at the same
        // moment.
        ensure!(wrong <= 2, "{router} met {wrong} wrong passwords in one round");
    }
    cluster.finish()
}

/// Waits until the unit `10.77.N.0/24` has this owner and hop count, for each `(N, node, hops)`. Other units are
/// ignored.
fn await_owners(cluster: &TestCluster, wanted: &[(u8, &str, Option<u64>)]) -> Result<()> {
    wait(&format!("units to be with {wanted:?}"), LAB_TIMEOUT, || {
        let units = cluster.list(&["units"])?;
        for (third, node, hops) in wanted {
            let name = format!("any:10.77.{third}.0/24");
            let unit = units.iter().find(|unit| unit["unit"] == name.as_str()).context("no such unit")?;
            ensure!(unit["node"] == *node && unit["hops"].as_u64() == *hops, "{unit}");
        }
        Ok(())
    })
}

#[test]
#[ignore = "full tier"]
fn node_owns_the_range_of_its_own_subnet_unless_a_placement_rule_forbids_it() -> Result<()> {
    let Some(mut lab) = RoutedLab::start("w")? else { return Ok(()) };
    lab.serve([RouterAgent::Silent; 3])?;
    let cluster = lab.cluster(&[N1, ("h2", "10.77.2.2"), ("r3", "10.77.102.2")])?;

    let wide = settings("segments = [\"10.77.0.0/22\"]");
    cluster.apply(&wide)?;
    await_owners(&cluster, &[(0, "n1", Some(0)), (2, "n2", Some(0)), (3, "n3", Some(0))])?;

    let placement = "[[placement]]\nsegment = \"10.77.2.0/24\"\npin = \"n1\"\nforbid = [\"n2\"]\n";
    cluster.apply(&format!("{wide}{placement}"))?;
    await_owners(&cluster, &[(0, "n1", Some(0)), (2, "n1", Some(2)), (3, "n3", Some(0))])?;

    // Until n3 has probed the printers that were just found, more of them have answered other nodes.
    wait("the nodes' verdicts", LAB_TIMEOUT, || {
        let printed = cluster.quire_any(&["plan", "--explain", "10.77.2.10"])?.ok()?;
        for (node, verdict) in [("n1", "pinned"), ("n2", "forbidden"), ("n3", "others come first")] {
            ensure!(
                printed.lines().any(|line| line.contains(node) && line.contains(verdict)),
                "{node}: {printed}"
            );
        }
        Ok(())
    })?;
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn the_same_prefix_in_two_zones_is_two_networks() -> Result<()> {
    let Some(mut lab) = RoutedLab::start("z")? else { return Ok(()) };
    for (node, host, seed) in [("n", "h0", 1), ("r2", "h2", 2)] {
        lab.ip(node, "addr add 192.168.7.1/24 dev lan0")?;
        lab.printers(host, "192.168.7", seed)?;
    }

    let mut cluster = lab.cluster_in(&["a", "b"], &[N1, ("r2", "10.77.101.2")])?;
    let zoned = |zone: &str| format!("{{ prefix = \"192.168.7.0/24\", zone = \"{zone}\" }}");
    cluster.apply(&settings(&format!(
        "segments = [{}, {}]\nschedule = \"every 1m\"",
        zoned("a"),
        zoned("b")
    )))?;

    wait("the printers of both", LAB_TIMEOUT, || {
        let devices = cluster.list(&["devices"])?;
        let distinct =
            |key: &str| devices.iter().map(|device| device[key].to_string()).collect::<BTreeSet<_>>().len();
        let read_by = |node: &str| devices.iter().filter(|device| device["node"] == node).count();
        ensure!(
            [devices.len(), distinct("serial"), distinct("address")]
                == [2 * PRINTERS, 2 * PRINTERS, PRINTERS],
            "{devices:?}"
        );
        ensure!([read_by("n1"), read_by("n2")] == [PRINTERS; 2], "{devices:?}");
        Ok(())
    })?;

    // n1 reaches the same addresses, but other printers answer there, so it must not take over the unit.
    cluster.kill("n2")?;
    wait("the unit of zone b to have no owner", LAB_TIMEOUT, || {
        let units = cluster.list(&["units"])?;
        let owners: Vec<Option<&str>> = units.iter().map(|unit| unit["node"].as_str()).collect();
        ensure!(owners == [Some("n1"), None], "{units:?}");
        Ok(())
    })?;
    cluster.finish()
}
