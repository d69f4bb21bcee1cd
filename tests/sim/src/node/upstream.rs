//! Simulated upstream link, and a model of the Web Admin.
//!
//! The link mirrors the node's `upstream` and uses the real send window. The Web Admin's database cannot run
//! here, so [`SimAdmin`] admits links and stores readings by the rules of `admin/src/intake/`.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use prost::Message as _;
use quire_cluster::sim::{propose_as_leader, propose_job};
use quire_coordinator::backoff::Backoff;
use quire_coordinator::upstream::window::SendWindow;
use quire_node::sim::outbox_batch;
use quire_proto::address;
use quire_proto::id::Epoch;
use quire_proto::store::ask::What as AskWhat;
use quire_proto::store::command::Kind;
use quire_proto::store::{Ack, Ask, Link, OutboxEntry, PutUpstreamIdentities, UpstreamIdentity};
use tokio::sync::{mpsc, watch};

use super::raft::digest;
use super::{SimNode, members};
use crate::checks::Checks;
use crate::net::{ADMIN_MACHINE, SimNetwork};
use crate::runtime::{monotonic, monotonic_ms, sleep, sleep_ms, spawn_in, timeout};

const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
const WELCOME_TIMEOUT: Duration = Duration::from_secs(60);
/// Time until the keep-alives detect a dead link.
const KEEP_ALIVE_TIMEOUT_MS: u64 = 20_000;

/// What a site sends.
enum SiteMessage {
    Hello {
        node: u64,
        base: u64,
    },
    Batch {
        first: u64,
        entries: Vec<Bytes>,
    },
    /// Asks for a job.
    CheckIn,
    Done {
        job: String,
        ok: bool,
    },
}

/// What the Web Admin answers.
enum AdminMessage {
    /// The link is admitted. Holds the last outbox number that is stored, or 0.
    Welcome(u64),
    /// A batch is stored, up to this outbox number.
    Received(u64),
    Job(String),
    Nothing,
    Refused,
}

/// The Web Admin; clones share it.
#[derive(Clone)]
pub struct SimAdmin {
    state: Arc<Mutex<State>>,
    checks: Checks,
}

#[derive(Default)]
struct State {
    /// The highest claim that was admitted.
    epoch: u64,
    /// The node that holds it.
    node: u64,
    /// The high-water mark: the last outbox number that is stored.
    through: Option<u64>,
    /// The number of the only connection that may write.
    connection: u64,
    /// The outbox number of each stored reading, by id.
    stored: BTreeMap<String, u64>,
    /// The time and the node of the last reading that arrived from each address.
    last_readings: BTreeMap<IpAddr, (u64, u64)>,
    /// All jobs, with their success once the site has reported it.
    jobs: BTreeMap<String, Option<bool>>,
}

impl SimAdmin {
    #[must_use]
    pub fn new(checks: Checks) -> SimAdmin {
        SimAdmin { state: Arc::default(), checks }
    }

    /// The node that made the last reading of a printer, unless that was before `since_ms`.
    #[must_use]
    pub fn reader_since(&self, ip: Ipv4Addr, since_ms: u64) -> Option<u64> {
        let (at_ms, node) = *self.state.lock().last_readings.get(&ip.into())?;
        (at_ms >= since_ms).then_some(node)
    }

    /// Queues a job for the site.
    pub fn add_job(&self, job: String) {
        self.state.lock().jobs.insert(job, None);
    }

    /// All jobs, with their success once the site has reported it.
    #[must_use]
    pub fn jobs(&self) -> BTreeMap<String, Option<bool>> {
        self.state.lock().jobs.clone()
    }

    /// Mirrors `intake::admission::admit`. Returns the new connection's number and the high-water mark, or `None` if
    /// the claim is outdated.
    fn admit(&self, node: u64, base: u64, epoch: u64) -> Option<(u64, u64)> {
        self.checks.check_writer_has_claim(epoch, node);
        let mut state = self.state.lock();
        if epoch < state.epoch || (epoch == state.epoch && state.node != node) || epoch == 0 {
            self.checks.count("links refused");
            return None;
        }

        state.epoch = epoch;
        state.node = node;
        state.through = state.through.map(|through| through.max(base.saturating_sub(1)));
        state.connection += 1;
        self.checks.count("links accepted");
        Some((state.connection, state.through.unwrap_or(0)))
    }

    /// Mirrors `intake::batch::store_batch`: stores the readings whose id is new, and advances the high-water mark
    /// with them. Returns the outbox number to acknowledge.
    fn store_batch(&self, connection: u64, epoch: u64, first: u64, batch: &[Bytes]) -> Option<u64> {
        let mut state = self.state.lock();
        if state.connection != connection || state.epoch != epoch {
            self.checks.count("batches of replaced links refused");
            return None;
        }

        let expected = state.through.map_or(first, |through| through + 1);
        if first > expected {
            self.checks.report_violation(format!("a batch begins at {first}, and {expected} was expected"));
            return None;
        }

        let high_water_mark = state.through.unwrap_or(0);
        let mut through = high_water_mark;
        for bytes in batch {
            let Ok(entry) = OutboxEntry::decode(bytes.clone()) else { return None };
            through = entry.seq.max(entry.superseded_through);
            if let Some(row) = &entry.row {
                if through < expected && state.stored.contains_key(&row.id) {
                    self.checks.count("entries sent again");
                    continue;
                }
                self.checks.check_stored_once(&row.id, entry.seq);
                state.stored.insert(row.id.clone(), entry.seq);
                state
                    .last_readings
                    .extend(address::socket(&row.address).map(|peer| (peer.ip(), (row.at_ms, row.node))));
            }
        }

        if !batch.is_empty() {
            state.through = Some(through.max(high_water_mark));
        }
        Some(through)
    }

    /// Handles the next message of a stream. `connection` is the stream's number, which a `Hello` sets.
    fn handle(&self, connection: &mut u64, epoch: u64, message: SiteMessage) -> AdminMessage {
        match message {
            SiteMessage::Hello { node, base } => match self.admit(node, base, epoch) {
                Some((number, through)) => {
                    *connection = number;
                    AdminMessage::Welcome(through)
                }
                None => AdminMessage::Refused,
            },
            SiteMessage::Batch { first, entries } => self
                .store_batch(*connection, epoch, first, &entries)
                .map_or(AdminMessage::Refused, AdminMessage::Received),
            SiteMessage::CheckIn => {
                let state = self.state.lock();
                if state.connection != *connection {
                    return AdminMessage::Refused;
                }

                let open = state.jobs.iter().find(|(_, done)| done.is_none());
                open.map_or(AdminMessage::Nothing, |(job, _)| AdminMessage::Job(job.clone()))
            }
            SiteMessage::Done { job, ok } => {
                let mut state = self.state.lock();
                if state.connection != *connection {
                    return AdminMessage::Refused;
                }

                state.jobs.insert(job, Some(ok));
                AdminMessage::Nothing
            }
        }
    }
}

/// Relays one stream between a machine and the Web Admin.
async fn relay_stream(
    net: SimNetwork,
    machine: usize,
    admin: SimAdmin,
    epoch: u64,
    mut from_site: mpsc::Receiver<SiteMessage>,
    to_site: mpsc::Sender<AdminMessage>,
) {
    let mut connection = 0;
    while let Some(message) = from_site.recv().await {
        net.one_way_delay().await;
        if !net.is_reachable(machine, ADMIN_MACHINE) {
            return sleep_ms(KEEP_ALIVE_TIMEOUT_MS).await;
        }

        let reply = admin.handle(&mut connection, epoch, message);
        admin.checks.trace(&(machine, epoch, connection));

        net.one_way_delay().await;
        if !net.is_reachable(ADMIN_MACHINE, machine) {
            admin.checks.count("answers of the Web Admin lost");
            return sleep_ms(KEEP_ALIVE_TIMEOUT_MS).await;
        }

        let refused = matches!(reply, AdminMessage::Refused);
        if to_site.send(reply).await.is_err() || refused {
            return;
        }
    }
}

/// Keeps a link to the Web Admin while this process holds the claim.
pub async fn run(node: Arc<SimNode>) {
    let mut held_claim = node.held_claim.subscribe();
    let mut backoff = Backoff::new(250, 30_000);
    loop {
        let epoch = *held_claim.borrow_and_update();
        let pause = tokio::select! {
            biased;
            changed = held_claim.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
            pause = run_link(&node, epoch, &mut backoff) => pause,
        };

        tokio::select! {
            biased;
            changed = held_claim.changed() => if changed.is_err() { return },
            () = sleep(pause) => {}
        }
    }
}

fn set_link_state(link: &watch::Sender<Link>, state: &str) {
    link.send_if_modified(|before| {
        let changed = before.state != state;
        *before = Link { state: state.to_owned(), ..Link::default() };
        changed
    });
}

/// Runs one link until it ends, and returns the pause before the next. Without a claim it never returns.
async fn run_link(node: &Arc<SimNode>, epoch: Option<Epoch>, backoff: &mut Backoff) -> Duration {
    let Some(epoch) = epoch else { return std::future::pending().await };
    let own_row = members(&node.setup.disk).into_iter().find(|member| member.id == node.setup.me);
    let has_certificate = own_row.is_some_and(|member| !member.upstream_certificate_der.is_empty());
    if node.meta().upstream.is_none() || !has_certificate {
        return Duration::from_secs(1);
    }

    set_link_state(&node.link, "connecting");
    let (to_admin, from_site) = mpsc::channel(16);
    let (to_site, from_admin) = mpsc::channel(16);
    let net = node.net.clone();
    let admin = node.world.admin.clone();
    spawn_in(None, relay_stream(net, node.setup.machine, admin, epoch.0, from_site, to_site));

    let mut session = Session { node, epoch, to_admin, from_admin, window: SendWindow::new(1) };
    session.run().await;

    set_link_state(&node.link, "connecting");
    let jitter = digest(&(epoch.0, monotonic())) as f64 / u64::MAX as f64;
    backoff.reset();
    Duration::from_millis(backoff.next_ms(jitter))
}

struct Session<'a> {
    node: &'a Arc<SimNode>,
    epoch: Epoch,
    to_admin: mpsc::Sender<SiteMessage>,
    from_admin: mpsc::Receiver<AdminMessage>,
    window: SendWindow,
}

impl Session<'_> {
    /// Sends the outbox and runs jobs. Returns `None` when the link ends.
    async fn run(&mut self) -> Option<()> {
        self.handshake().await?;
        set_link_state(&self.node.link, "connected");

        let mut checked_in_at = monotonic();
        loop {
            self.commit_ack().await;
            self.send_batches().await?;

            match timeout(POLL_INTERVAL, self.from_admin.recv()).await {
                Ok(None | Some(AdminMessage::Refused)) => return None,
                Ok(Some(AdminMessage::Received(through))) => self.window.handle_received(through).ok()?,
                Ok(Some(AdminMessage::Job(job))) => {
                    let ok = self.run_job(&job).await;
                    self.to_admin.send(SiteMessage::Done { job, ok }).await.ok()?;
                }
                Ok(Some(AdminMessage::Welcome(_) | AdminMessage::Nothing)) => {}
                Err(_) if self.window.is_stalled(monotonic_ms()) => return None,
                Err(_) => {}
            }

            if monotonic().saturating_sub(checked_in_at) >= Duration::from_secs(1) {
                checked_in_at = monotonic();
                self.to_admin.send(SiteMessage::CheckIn).await.ok()?;
                self.issue_certificates().await;
            }
        }
    }

    /// Says hello, and positions the send window by the Web Admin's welcome.
    async fn handshake(&mut self) -> Option<()> {
        let hello = SiteMessage::Hello { node: self.node.setup.me, base: self.node.meta().outbox_base };
        self.to_admin.send(hello).await.ok()?;
        let reply = timeout(WELCOME_TIMEOUT, self.from_admin.recv()).await;
        let Ok(Some(AdminMessage::Welcome(through))) = reply else { return None };

        let meta = self.node.meta();
        self.window = SendWindow::new(meta.outbox_acked + 1);
        self.window.handle_appended(meta.outbox_next.saturating_sub(1));

        let through = if through == 0 { meta.outbox_acked } else { through };
        if let Err(error) = self.window.handle_welcome(through) {
            self.node.checks.count("servers that cannot be right");
            self.node.checks.log(|| format!("node {}: {error}", self.node.setup.me));
            return None;
        }
        Some(())
    }

    async fn commit_ack(&mut self) {
        let Some(through) = self.window.take_ack() else { return };
        let command = Kind::Ack(Ack { claim: self.epoch.0, through, sent_bytes: 0 });
        if propose_as_leader(&**self.node, command, PROPOSE_TIMEOUT).await.is_err() {
            self.window.handle_ack_failed(self.node.meta().outbox_acked);
        }
    }

    async fn send_batches(&mut self) -> Option<()> {
        self.window.handle_appended(self.node.meta().outbox_next.saturating_sub(1));
        while let Some(wanted) = self.window.next_batch() {
            let batch = self.node.setup.disk.inspect(|image| outbox_batch(&image.tables, wanted));
            let (entries, through) = batch.ok()?;
            self.to_admin.send(SiteMessage::Batch { first: wanted.from, entries }).await.ok()?;
            self.window.handle_sent(through, monotonic_ms());
        }
        Some(())
    }

    /// Proposes a job's command, and returns whether that succeeded. The command carries the job's id, so it takes
    /// effect once, however often it is proposed.
    async fn run_job(&self, job: &str) -> bool {
        let what = Some(AskWhat::SweepSegment(String::new()));
        let command = Kind::Ask(Ask { by: format!("job {job}"), what });
        propose_job(&**self.node, job, command, PROPOSE_TIMEOUT).await.is_ok()
    }

    /// Commits a certificate for each member that has none.
    async fn issue_certificates(&self) {
        let all = members(&self.node.setup.disk);
        let uncertified = all.into_iter().filter(|member| member.upstream_certificate_der.is_empty());
        let identities: Vec<UpstreamIdentity> = uncertified.map(|member| identity(member.id)).collect();

        if !identities.is_empty() {
            let command = Kind::PutUpstreamIdentities(PutUpstreamIdentities { identities });
            let _ = propose_as_leader(&**self.node, command, PROPOSE_TIMEOUT).await;
        }
    }
}

/// A node's certificate for the Web Admin.
#[must_use]
pub fn identity(node: u64) -> UpstreamIdentity {
    UpstreamIdentity { node, certificate_der: Bytes::from_static(b"certificate") }
}
