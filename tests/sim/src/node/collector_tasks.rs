//! The sweeps and reads that the simulated collector spawns, and the rate limit for their packets.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ipnet::IpNet;
use quire_coordinator::network::ip_set::unit_hosts;
use quire_coordinator::planner::rate_share;
use quire_coordinator::schedule::coverage::{self, Coverage};
use quire_coordinator::settings::Settings;
use quire_proto::convert;
use quire_proto::id::{Epoch, Millis};
use quire_proto::store::command::Kind;
use quire_proto::store::observation::What;
use quire_proto::store::{DeviceRow, Observation, Silence, SweepMark, Trial, Tried, UnitRow};

use super::collector::{IDLE_MS, PROPOSE_TIMEOUT};
use super::{LastSend, NodeSetup, SimNode};
use crate::checks::SweepGuard;
use crate::runtime::{chance, lock, monotonic, pick, sleep, sleep_ms, wall_clock_ms};
use crate::world::{printer, reading};

/// The number of SNMPv3 users in the settings.
const USERS: u32 = 2;

/// What a sweep or read task needs.
#[derive(Clone)]
pub(super) struct SimTaskContext {
    pub(super) node: Arc<SimNode>,
    pub(super) settings: Arc<Settings>,
    pub(super) settings_index: u64,
}

/// Whether the settings exclude an address. One that does not parse counts as excluded.
pub(super) fn is_excluded(settings: &Settings, address: &str) -> bool {
    let Ok(address) = address.parse::<SocketAddr>() else { return true };
    settings.discovery.exclude.iter().any(|prefix| prefix.contains(&address.ip()))
}

impl SimTaskContext {
    /// Waits for the rate limit, and sends packets. Returns false if the address is excluded by then.
    async fn send(&self, address: SocketAddr, packets: u32) -> bool {
        self.node.await_send_slot(packets).await;
        // Like the real SNMP engine, this refuses at the moment of sending, even for a task that has begun.
        if lock(&self.node.exclude).iter().any(|prefix| prefix.contains(&address.ip())) {
            return false;
        }

        let NodeSetup { me, zone, genuine, .. } = &self.node.setup;
        let (_, settings) = self.node.settings();
        let had_time_to_follow = self.node.settings_age() > Duration::from_secs(1);
        let is_forbidden = had_time_to_follow && is_excluded(&settings, &address.to_string());
        self.node.checks.check_not_excluded(*me, &address.to_string(), is_forbidden);
        // Until it is refused, a copy of a machine uses the original's share.
        if *genuine {
            self.node.checks.check_packet_rate(
                zone,
                *me,
                self.node.rate_share(),
                packets,
                settings.discovery.rate,
            );
        }

        sleep_ms(pick(2..30)).await;
        true
    }

    fn observation(&self, unit: &str, epoch: Epoch, address: Option<SocketAddr>, what: What) -> Observation {
        Observation {
            unit: unit.to_owned(),
            epoch: epoch.0,
            address: address.map(|address| address.to_string()).unwrap_or_default(),
            at_ms: wall_clock_ms(),
            what: Some(what),
            ..Observation::default()
        }
    }

    fn spool(&self, observation: Observation) {
        if self.node.spool.append(observation) {
            self.node.spool_appended.notify_one();
        } else {
            self.node.checks.count("observations lost to a full disk");
        }
    }

    /// Reads a printer and spools the reading. Returns false if it does not answer.
    async fn read(&self, unit: &str, epoch: Epoch, address: SocketAddr, credential: u32) -> bool {
        let Some(device) = printer(address.ip()) else { return false };
        if !self.send(address, 3).await || chance(20) {
            return false;
        }

        let what = What::Reading(convert::encode(&reading(&device)));
        let observation = self.observation(unit, epoch, Some(address), what);
        self.spool(Observation { credential, ..observation });
        self.node.checks.count("readings made");
        true
    }

    /// Reads a known device, and spools its reading or its silence.
    pub(super) async fn read_known(&self, row: &DeviceRow, epoch: Epoch) {
        let Ok(address) = row.address.parse::<SocketAddr>() else { return };
        if !self.read(&row.unit, epoch, address, row.credential).await {
            let silence = What::Silence(Silence { device: row.id.clone() });
            self.spool(self.observation(&row.unit, epoch, Some(address), silence));
        }
    }
}

/// One sweep of a unit.
pub(super) struct SimSweep {
    context: SimTaskContext,
    row: UnitRow,
    prefix: IpNet,
    epoch: Epoch,
    coverage: Coverage,
    mark: SweepMark,
    /// Tells the checks that this sweep is running.
    _guard: SweepGuard,
}

impl SimSweep {
    pub(super) fn new(context: SimTaskContext, row: UnitRow, epoch: Epoch, started_at: Millis) -> SimSweep {
        let prefix = row.prefix.parse().unwrap_or_default();
        let before = row.sweep.clone().unwrap_or_default();
        let coverage = Coverage::resume(prefix, &before, started_at.0, context.settings_index);
        let mark = SweepMark {
            started_at_ms: started_at.0,
            settings_index: context.settings_index,
            ..SweepMark::default()
        };

        let me = context.node.setup.me;
        let unit = &row.unit;
        let _guard = context.node.checks.begin_sweep(unit, epoch.0, me);
        context.node.checks.log(|| {
            format!(
                "node {me} sweeps {unit} as of {}; asked at {}, {before:?}",
                started_at.0, row.asked_at_ms
            )
        });

        SimSweep { context, row, prefix, epoch, coverage, mark, _guard }
    }

    fn report_progress(&mut self) {
        self.mark.covered = self.coverage.take_mark().into();
        let what = What::Sweep(self.mark.clone());
        self.context.spool(self.context.observation(&self.row.unit, self.epoch, None, what));
    }

    /// Returns whether the sweep has finished.
    pub(super) async fn run(mut self) -> bool {
        let port = self.context.settings.discovery.port;
        let hosts: Vec<SocketAddr> =
            unit_hosts(self.prefix, &self.row.segment).map(|ip| SocketAddr::new(ip, port)).collect();
        self.mark.total = hosts.len() as u32;
        self.report_progress();

        for (position, host) in hosts.iter().enumerate() {
            if self.coverage.is_covered(host.ip()) || is_excluded(&self.context.settings, &host.to_string()) {
                continue;
            }
            if !self.visit(*host).await {
                return false;
            }
            self.coverage.cover(host.ip());

            // Reports more often than the real node, so that short runs see many marks.
            if position % 4 == 3 {
                self.report_progress();
            }
        }

        self.mark.finished = true;
        self.report_progress();
        self.context.node.checks.count("sweeps finished");
        true
    }

    /// Probes an address, and reads the printer there, if any. Returns false if the sweep cannot continue.
    async fn visit(&mut self, host: SocketAddr) -> bool {
        if !self.context.send(host, 1).await {
            return true;
        }

        let Some(device) = printer(host.ip()) else { return true };
        match device.user {
            Some(user) => self.try_users(host, user).await,
            None => {
                self.context.read(&self.row.unit, self.epoch, host, 1).await;
                true
            }
        }
    }

    /// Tries the SNMPv3 users that no node has tried yet in this sweep, up to the one that the printer accepts.
    /// Each attempt is committed before it is made. Returns false if that fails.
    async fn try_users(&mut self, host: SocketAddr, accepted_user: u32) -> bool {
        let Some(offset) = self.coverage.offset_of(host.ip()) else { return true };
        let node = &self.context.node;
        let started_at_ms = self.mark.started_at_ms;
        let settings_index = self.context.settings_index;
        let first_untried = coverage::users_tried(&self.row, started_at_ms, settings_index, offset);

        for user in first_untried..USERS {
            let trial = Trial {
                node: node.setup.me,
                unit: self.row.unit.clone(),
                epoch: self.epoch.0,
                started_at_ms,
                settings_index,
                tried: vec![Tried { address: offset, users: user + 1 }],
            };
            if node.propose(Kind::Trial(trial), PROPOSE_TIMEOUT).await.is_err() {
                return false;
            }

            node.checks.check_user_tried_once(
                &host.to_string(),
                started_at_ms,
                settings_index,
                user,
                node.setup.me,
            );
            if !self.context.send(host, 1).await {
                return true;
            }

            if user == accepted_user {
                // Credential 1 is the community, and the users follow it.
                self.context.read(&self.row.unit, self.epoch, host, user + 2).await;
                return true;
            }
        }
        true
    }
}

impl SimNode {
    /// Waits until this node's share of the rate allows it to send `packets`.
    async fn await_send_slot(&self, packets: u32) {
        let mut last = self.last_send.lock().await;
        loop {
            let (_, settings) = self.settings();
            let interval = rate_share::packet_interval(settings.discovery.rate, self.rate_share());
            let wait = (last.at + interval * last.packets).saturating_sub(monotonic());
            if wait.is_zero() {
                *last = LastSend { at: monotonic(), packets };
                self.packets_sent.fetch_add(packets.into(), Ordering::Relaxed);
                return;
            }

            // Sleeps in steps, because the share may change meanwhile.
            sleep(wait.min(Duration::from_millis(IDLE_MS))).await;
        }
    }
}
