//! Tests of sweeps with several credentials in simulated time, which check the communities that each address gets.

use std::net::SocketAddrV4;
use std::sync::Arc;
use std::time::Duration;

use super::*;
use crate::credential::{Credential, UsmConfig};
use crate::engine::IcmpError;
use crate::sim::{AgentVersion, SimAgent, SimConditions, SimUsmEngine, SnmpSim};
use crate::{CommunityMap, CommunityPolicy, RangeStep, SnmpOptions, Sweep, SweepEvent};

const SECRETS: [&str; 12] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];

/// The address with this offset in 127.2.0.0/15.
fn host(n: u32) -> Ipv4Addr {
    Ipv4Addr::from(0x7f02_0000 + n)
}

fn peer(n: u32) -> SocketAddr {
    SocketAddr::from((host(n), 1161))
}

fn in_both_versions(communities: &[&str]) -> Vec<Arc<Credential>> {
    let versions = communities.iter().flat_map(|name| [Credential::v2c(name), Credential::v1(name)]);
    versions.map(|credential| Arc::new(credential.unwrap())).collect()
}

fn user() -> Arc<Credential> {
    Arc::new(Credential::v3(UsmConfig { user: "meter", ..UsmConfig::default() }).unwrap())
}

/// A network with this round trip, and a sweep's credentials and policy.
struct Site {
    sim: SnmpSim,
    credentials: Vec<Arc<Credential>>,
    policy: CommunityPolicy,
}

impl Site {
    fn new(communities: &[&str]) -> Site {
        Site::with_delay(communities, 10_000)
    }

    fn with_delay(communities: &[&str], delay: u64) -> Site {
        let conditions = SimConditions { delay: (delay, delay), ..SimConditions::default() };
        let mut sim = SnmpSim::new(SnmpOptions { rate: 500, seed: 1, ..SnmpOptions::default() }, conditions);
        sim.core.can_ping = true;

        let policy =
            CommunityPolicy { map: CommunityMap::default(), ping: true, ..CommunityPolicy::default() };
        Site { sim, credentials: in_both_versions(communities), policy }
    }

    fn in_large_network(mut self) -> Site {
        self.policy.large_networks = vec!["127.2.0.0/15".parse().unwrap()];
        self
    }

    fn add_printer(&mut self, n: u32, community: &str, answers_ping: bool) {
        let agent = SimAgent { community: community.to_owned(), ..SimAgent::new(AgentVersion::V1AndV2c) };
        self.sim.devices.insert(peer(n), agent);
        self.sim.echoing.extend(answers_ping.then(|| host(n)));
    }

    fn learn(&self, n: u32, community: &str) {
        self.policy.map.set_printer(host(n).into(), &Credential::v2c(community).unwrap());
    }

    fn passes(&self, pass: SweepPass) -> SweepPasses {
        SweepPasses { pass, communities: Some(self.policy.clone()), ..SweepPasses::default() }
    }

    /// Sweeps the first range, and returns the last octets of the responders with their versions.
    fn sweep(&mut self, passes: SweepPasses) -> Vec<(u8, &'static str)> {
        let peers = Box::new((0..256).map(peer));
        let sweep = Sweep { peers, credentials: self.credentials.clone(), oids: Vec::new() };
        let sweep = self.sim.core.sweep_in_passes(sweep, &passes);
        self.found(sweep)
    }

    fn run(&mut self, pass: SweepPass) -> Vec<(u8, &'static str)> {
        self.sweep(self.passes(pass))
    }

    /// The first pass of the same range, as one step.
    fn run_step(&mut self) -> Vec<(u8, &'static str)> {
        let range = SocketAddrV4::new(host(0), 1161);
        let steps = vec![RangeStep::FirstPass { range, hosts: (0..=255).collect(), ping: false }];
        let peers = Box::new(std::iter::empty());
        let sweep = Sweep { peers, credentials: self.credentials.clone(), oids: Vec::new() };

        let passes = self.passes(SweepPass::First);
        let sweep = self.sim.core.start_sweep(sweep, Some(Box::new(steps.into_iter())), &passes);
        self.found(sweep)
    }

    fn found(&mut self, sweep: u32) -> Vec<(u8, &'static str)> {
        let responder = |event| match event {
            SweepEvent::Answered { peer: SocketAddr::V4(peer), credential, .. } => {
                Some((peer.ip().octets()[3], credential.version()))
            }
            SweepEvent::NeedsCredentials { peer: SocketAddr::V4(peer), .. } => {
                Some((peer.ip().octets()[3], "3"))
            }
            _ => None,
        };
        let mut found = Vec::from_iter(self.sim.sweep_events(sweep).into_iter().filter_map(responder));
        found.sort_unstable();
        found
    }

    /// What an address has got: `ping`, and then each community, with a 1 for SNMPv1, or `discovery`.
    fn sent_to(&self, n: u32) -> String {
        let pings = self.sim.pinged.iter().filter(|(_, ip)| *ip == host(n)).map(|_| "ping".to_owned());
        let packets = self.sim.sent.iter().filter(|packet| packet.peer == peer(n));
        let names = packets.map(|packet| match &packet.community {
            Some((is_v1, community)) => format!("{community}{}", if *is_v1 { "1" } else { "" }),
            None => "discovery".to_owned(),
        });
        Vec::from_iter(pings.chain(names)).join(" ")
    }

    fn forget_packets(&mut self) {
        self.sim.sent.clear();
        self.sim.pinged.clear();
    }
}

#[test]
fn one_community_gets_the_same_packets_with_and_without_a_policy() {
    for pass in [SweepPass::Both, SweepPass::Single, SweepPass::Light { seed: 3 }] {
        let packets = |has_policy: bool| {
            let mut site = Site::new(&["a"]).in_large_network();
            site.sim.echoing.push(host(9));
            let communities = has_policy.then(|| site.policy.clone());
            site.sweep(SweepPasses { communities, ..site.passes(pass) });
            [site.sent_to(8), site.sent_to(9)]
        };

        assert_eq!(packets(true), packets(false), "{pass:?}");
    }
}

#[test]
fn first_probe_has_the_community_of_the_range_else_of_the_region_else_of_the_site() {
    let mut site = Site::new(&SECRETS);
    let mut lead_after = |printers: &[(u32, &str)]| {
        printers.iter().for_each(|(n, community)| site.learn(*n, community));
        site.forget_packets();
        site.run(SweepPass::First);
        site.sent_to(7)
    };

    assert_eq!(lead_after(&[]), "ping a");
    assert_eq!(lead_after(&[(70_000, "c"), (70_001, "d"), (70_002, "d"), (70_003, "d")]), "ping d");
    assert_eq!(lead_after(&[(300, "e"), (301, "e")]), "ping e");
    assert_eq!(lead_after(&[(1, "f")]), "ping f");
    assert_eq!(lead_after(&[(1, "g")]), "ping g", "the printer has changed its community");
}

#[test]
fn host_gets_all_communities_in_the_first_pass_unless_its_port_is_closed() {
    let mut site = Site::new(&SECRETS);
    site.add_printer(5, "l", true);
    site.sim.echoing.extend([host(6), host(8)]);
    site.sim.errors.insert(peer(8), IcmpError::ClosedPort);

    assert_eq!(site.run(SweepPass::First), [(5, "2c")]);
    assert_eq!(site.sent_to(5), "ping a b c d e f g h i j k l");
    assert_eq!(site.sent_to(6), "ping a b c d e f g h i j k l a1");
    assert_eq!([site.sent_to(7), site.sent_to(8)], ["ping a", "ping a"]);
}

#[test]
fn slow_answer_of_a_host_counts_although_further_communities_have_followed() {
    let mut site = Site::with_delay(&SECRETS, 300_000);
    site.add_printer(5, "c", true);

    assert_eq!(site.run(SweepPass::First), [(5, "2c")]);
    assert!(site.sent_to(5).starts_with("ping a b c d e"), "{}", site.sent_to(5));
}

#[test]
fn host_gets_more_communities_than_one_stage_holds() {
    let names = Vec::from_iter((0..40).map(|n| format!("secret-{n}")));
    let mut site = Site::new(&Vec::from_iter(names.iter().map(String::as_str)));
    site.add_printer(5, "secret-39", true);

    assert_eq!(site.run(SweepPass::First), [(5, "2c")]);
}

#[test]
fn snmpv3_printer_beside_a_community_is_found_in_the_first_pass() {
    let mut site = Site::new(&["a"]);
    site.credentials.push(user());
    site.sim.devices.insert(peer(5), SimAgent::new(AgentVersion::V3(SimUsmEngine::new(&user()))));
    site.sim.echoing.push(host(5));

    assert_eq!(site.run(SweepPass::First), [(5, "3")]);
}

#[test]
fn step_repeats_its_first_probes_with_the_community_that_a_host_has_answered() {
    let mut site = Site::new(&SECRETS);
    site.add_printer(100, "k", true);
    site.add_printer(3, "k", false);
    site.add_printer(250, "k", false);

    assert_eq!(site.run_step(), [(3, "2c"), (100, "2c"), (250, "2c")]);
    assert_eq!([site.sent_to(2), site.sent_to(251)], ["ping a k", "ping a k"]);
}

#[test]
fn silent_range_of_a_large_network_gets_four_packets_and_one_secret() {
    let with_public = [&["public"], &SECRETS[..]].concat();
    for (communities, printer, expected) in [
        (&SECRETS[..], None, "ping a discovery a1"),
        (&SECRETS[..], Some("h"), "ping h discovery h1"),
        (&with_public[..], None, "ping public discovery a"),
        (&with_public[..], Some("h"), "ping h discovery public"),
        (&with_public[..], Some("public"), "ping public discovery public1"),
    ] {
        let mut site = Site::new(communities).in_large_network();
        printer.into_iter().for_each(|community| site.learn(70_000, community));
        site.run(SweepPass::Both);

        assert_eq!(site.sent_to(7), expected, "{printer:?}");
    }
}

#[test]
fn few_addresses_of_a_silent_range_in_a_large_network_get_no_retries() {
    let mut site = Site::new(&SECRETS).in_large_network();
    let peers = Box::new((0..16).map(peer));
    let sweep = Sweep { peers, credentials: site.credentials.clone(), oids: Vec::new() };
    let passes = site.passes(SweepPass::Both);
    let sweep = site.sim.core.sweep_in_passes(sweep, &passes);

    assert!(site.found(sweep).is_empty());
    assert_eq!(site.sent_to(7), "ping a discovery a1");
}

#[test]
fn second_pass_of_a_silent_range_follows_its_first_probe_although_printers_were_found_since() {
    for (communities, expected) in
        [(["a", "b"], "ping a discovery a1"), (["public", "b"], "ping public discovery b")]
    {
        let mut site = Site::new(&communities).in_large_network();
        site.run(SweepPass::First);
        site.learn(300, "b");
        site.run(SweepPass::Second { responders: 0 });

        assert_eq!(site.sent_to(7), expected);
    }
}

#[test]
fn silent_range_gets_the_secrets_of_printers_in_turn_and_no_other() {
    let mut site = Site::new(&["public", "routers", "a", "b"]).in_large_network();
    site.learn(300, "b");
    site.learn(70_000, "a");

    let leads = [0, 1, 2, 3, 4].map(|turn| {
        site.policy.turn = turn;
        site.forget_packets();
        site.run(SweepPass::Both);
        site.sent_to(7).replace(" discovery public", "")
    });
    assert_eq!(leads, ["ping b", "ping a", "ping b1", "ping a1", "ping b"]);
}

#[test]
fn without_ping_all_secrets_take_turns_in_a_silent_range() {
    let mut site = Site::new(&["a", "b", "c"]).in_large_network();
    site.sim.core.can_ping = false;
    site.learn(300, "a");
    site.policy.turn = 2;
    site.run(SweepPass::Both);

    assert_eq!(site.sent_to(7), "c discovery c1");
}

#[test]
fn silent_range_gets_all_communities_in_a_small_network_and_those_named_for_it_in_a_large_one() {
    let mut small = Site::new(&["a", "b", "c"]);
    small.add_printer(5, "c", false);
    assert_eq!(small.run(SweepPass::Both), [(5, "2c")]);

    let mut large = Site::new(&["a", "b", "c"]).in_large_network();
    large.policy.named = in_both_versions(&["c"]);
    large.run(SweepPass::Both);
    assert_eq!(large.sent_to(7), "ping a discovery a1 c c1");
}

#[test]
fn range_with_a_host_gets_all_communities_in_a_large_network() {
    let mut site = Site::new(&SECRETS).in_large_network();
    site.sim.echoing.push(host(254));
    site.add_printer(5, "l", false);

    assert_eq!(site.run(SweepPass::Both), [(5, "2c")]);
}

#[test]
fn routine_sweep_sends_a_live_range_the_nearby_communities_and_one_more_in_turn() {
    let mut site = Site::new(&SECRETS);
    site.add_printer(5, "b", true);
    site.learn(5, "b");
    site.policy.is_routine = true;

    for (turn, other) in [(0, "a"), (1, "c"), (10, "l"), (11, "a")] {
        site.policy.turn = turn;
        site.forget_packets();
        site.run(SweepPass::Both);

        assert_eq!(site.sent_to(7), format!("ping b b b b1 b1 {other} {other}1 discovery"));
    }
}

#[test]
fn known_printer_gets_its_own_community_and_no_ping() {
    let mut site = Site::new(&["a", "b", "c"]);
    site.learn(1, "b");
    site.add_printer(5, "a", true);
    site.add_printer(6, "c", true);

    let own = |n, community| (peer(n), in_both_versions(&[community]).remove(0));
    site.sweep(SweepPasses { known: [own(5, "a"), own(6, "c")].into(), ..site.passes(SweepPass::Both) });

    assert_eq!([site.sent_to(5), site.sent_to(6)], ["a", "c"]);
}

#[test]
fn light_pass_sends_a_ping_and_one_probe_and_finds_sleeping_hosts() {
    let mut site = Site::new(&SECRETS);
    site.add_printer(5, "l", true);
    site.add_printer(6, "a", true);
    site.sim.devices.values_mut().for_each(|agent| agent.asleep_at = Some(Duration::ZERO));

    assert_eq!(site.run(SweepPass::Light { seed: 1 }), [(5, "2c"), (6, "2c")]);
    assert_eq!(site.sent_to(7), "ping a");
}

#[test]
fn without_ping_a_light_pass_sends_the_lead_and_one_other_method() {
    let mut site = Site::new(&SECRETS);
    site.policy.ping = false;
    site.learn(1, "d");
    site.run(SweepPass::Light { seed: 1 });

    let sent = site.sent_to(7);
    assert!(sent.starts_with("d ") && sent.split(' ').count() == 2, "{sent}");
}
