//! The packets between a node's own SNMP engine and the site. The checks see each of them.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use quire_cluster::clock;
use quire_coordinator::settings::Settings;
use quire_snmp::simulated::{IncomingPacket, OutgoingPacket, SimulatedDriver};
use quire_snmp::{Snmp, SnmpOptions};

use super::SimNode;
use crate::checks::readers::SEARCH_PACKETS;
use crate::runtime::{chance, pick, spawn, timeout};
use crate::site::{PathFilter, SimPath};

/// How often the node's share of the rate is checked.
const TICK: Duration = Duration::from_millis(500);
/// The ticks within which the collector must follow new settings. A paused process has none.
const FOLLOW_TICKS: u32 = 2;
/// The resolution of a real node's timers.
const MIN_SLEEP: Duration = Duration::from_millis(1);
/// The loss while the network between the nodes loses messages too.
const LOST_PER_MILLE: u64 = 100;
const INITIAL_TTL: u8 = 64;

/// Starts a node's engine.
pub(super) fn start(node: &Arc<SimNode>) -> Snmp {
    let options = SnmpOptions { seed: pick(1..u64::MAX), ..SnmpOptions::default() };
    let (snmp, driver) = SimulatedDriver::new(options, clock::monotonic());

    let wire = Wire {
        node: Arc::clone(node),
        snmp: snmp.clone(),
        replies: BTreeMap::new(),
        settings: None,
        ticks: 0,
    };
    spawn(wire.run(driver));
    snmp
}

struct Wire {
    node: Arc<SimNode>,
    snmp: Snmp,
    /// By their time of arrival.
    replies: BTreeMap<Instant, Vec<IncomingPacket>>,
    /// The last settings that the node could use at a tick.
    settings: Option<Arc<Settings>>,
    /// The ticks for which it could use them.
    ticks: u32,
}

impl Wire {
    async fn run(mut self, mut driver: SimulatedDriver) {
        let mut tick_at = clock::monotonic();
        while !self.node.world.quiet.is_cancelled() {
            let now = clock::monotonic();
            if now >= tick_at {
                self.tick();
                tick_at = now + TICK;
            }

            while let Some(arrived) = self.replies.first_entry().filter(|first| *first.key() <= now) {
                arrived.remove().into_iter().for_each(|packet| driver.receive(packet, now));
            }
            let due_at = driver.advance(now, &mut |packet| self.send(&packet, now));

            let arrival_at = self.replies.keys().next().copied();
            let wake_at = due_at.into_iter().chain(arrival_at).fold(tick_at, Instant::min);
            let commands = poll_fn(|context| driver.poll_commands(context, clock::monotonic()));
            let _ = timeout(wake_at.saturating_duration_since(now).max(MIN_SLEEP), commands).await;
        }
    }

    fn tick(&mut self) {
        let (index, settings) = self.node.settings();
        if index == 0 || self.node.has_unusable_settings.load(Ordering::Relaxed) {
            self.ticks = 0;
        } else {
            let is_same = self.settings.as_ref().is_some_and(|before| Arc::ptr_eq(before, &settings));
            self.ticks = if is_same { self.ticks + 1 } else { 0 };
            self.settings = Some(settings);
        }

        if let Some(rate) = self.rate() {
            self.node.checks.check_rate_shares(
                &self.node.setup.zone,
                self.node.setup.me,
                self.share_of(rate),
            );
        }
    }

    /// The zone's rate. `None` without settings, and for a copy of a machine, which uses the original's share until it
    /// is refused.
    fn rate(&self) -> Option<u32> {
        self.settings.as_ref().filter(|_| self.node.setup.genuine).map(|settings| settings.discovery.rate)
    }

    /// The fraction of a rate to which the collector has limited the engine.
    fn share_of(&self, rate: u32) -> f64 {
        1.0 / (self.snmp.interval().as_secs_f64() * f64::from(rate))
    }

    fn send(&mut self, packet: &OutgoingPacket<'_>, now: Instant) {
        let to = match packet {
            OutgoingPacket::Datagram(peer, _) => peer.ip(),
            OutgoingPacket::EchoRequest(ip) => IpAddr::V4(*ip),
        };
        self.check_packet(to);

        let IpAddr::V4(ip) = to else { return };
        if !self.node.world.site.printers.contains_key(&ip) {
            self.node.checks.count(SEARCH_PACKETS);
        }

        let path = self.node.world.site.path(&self.node.setup.name, ip);
        let is_lost = !self.node.net.is_lossless() && chance(LOST_PER_MILLE);
        if !is_lost && let Some(reply) = self.reply(packet, ip, path) {
            let round_trip = Duration::from_millis(2 + 5 * u64::from(path.hops));
            self.replies.entry(now + round_trip).or_default().push(reply);
        }
    }

    fn check_packet(&self, to: IpAddr) {
        let SimNode { checks, setup, .. } = &*self.node;
        checks.trace(&(setup.me, to));
        checks.log(|| format!("node {} sends to {to}", setup.me));

        let forbids = |settings: &Settings| !self.node.may_contact(settings, to);
        let is_forbidden = self.ticks >= FOLLOW_TICKS
            && self.settings.as_deref().is_some_and(forbids)
            && forbids(&self.node.settings().1);
        checks.check_may_contact(setup.me, to, !is_forbidden);

        if let Some(rate) = self.rate() {
            checks.check_packet_rate(&setup.zone, setup.me, self.share_of(rate), rate);
        }
    }

    fn reply(&self, packet: &OutgoingPacket<'_>, ip: Ipv4Addr, path: SimPath) -> Option<IncomingPacket> {
        let site = &self.node.world.site;
        match (packet, path.filter) {
            (OutgoingPacket::EchoRequest(_), PathFilter::Open | PathFilter::PassesOnlyPing) => {
                site.has_host(ip).then_some(IncomingPacket::EchoReply(ip))
            }
            (OutgoingPacket::Datagram(peer, _), PathFilter::Prohibits) => {
                Some(IncomingPacket::Prohibited(*peer))
            }
            (OutgoingPacket::Datagram(peer, datagram), PathFilter::Open) => {
                let Some(printer) = site.printer(ip) else {
                    return site.has_host(ip).then_some(IncomingPacket::PortClosed(*peer));
                };

                let reply = printer.answer(datagram, site.gets_meter(&self.node.setup.name, ip))?;
                self.node.checks.log(|| format!("{ip} answers node {}", self.node.setup.me));
                self.node.world.answers.record(ip, &self.node.process);
                if reply.is_failed_login {
                    let other_user = u32::from(printer.user == Some(0));
                    self.node.checks.check_failed_login(self.node.setup.me, ip, other_user);
                }
                Some(IncomingPacket::Datagram {
                    from: *peer,
                    ttl: INITIAL_TTL - path.hops,
                    bytes: reply.datagram,
                })
            }
            _ => None,
        }
    }
}
