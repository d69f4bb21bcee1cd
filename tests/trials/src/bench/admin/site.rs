//! A simulated site: it enrols, and then speaks the link's protocol with a node's compression, pings and check-ins.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use hyper_util::rt::TokioIo;
use prost::Message as _;
use quire_admin::authority::{AdminCa, VerifiedCsr};
use quire_proto::id::{DeviceId, Millis, NodeId, reading_id};
use quire_proto::reading::Counters;
use quire_proto::store::{OutboxEntry, ReadingRow};
use quire_proto::upstream::enrollment_client::EnrollmentClient;
use quire_proto::upstream::from_site::What as SiteMessage;
use quire_proto::upstream::link_client::LinkClient;
use quire_proto::upstream::to_site::What as AdminMessage;
use quire_proto::upstream::{
    Batch, CertificateRequest, CheckIn, FromSite, Hello, RegisterRequest, ResumeState, ToSite,
};
use quire_proto::{WIRE_VERSION, convert, delta};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName};
use rustls::{ClientConfig, RootCertStore};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio_rustls::TlsConnector;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::Streaming;
use tonic::codec::CompressionEncoding;
use tonic::transport::{Channel, Endpoint};

use super::server::AdminProcess;
use crate::bench::{RUN_TIMEOUT, store};
use quire_tests::history::HistoryPrinter;

const SERVER_NAME: &str = "quire-admin";
const NODE: u64 = 1;
const EPOCH: u64 = 1_200;
const HOUR_MS: u64 = 3_600_000;
/// The same intervals as a node's.
const PING_INTERVAL: Duration = Duration::from_secs(5);
const CHECK_IN_INTERVAL: Duration = Duration::from_secs(30);

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// How a site sends readings.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BatchForm {
    /// As differences where there is an earlier reading, as a node does.
    Delta,
    /// Complete readings, as a site of the first release sends them.
    Whole,
}

/// The outbox of a site whose devices are read once an hour. Their counters change.
pub(super) struct HourlyFleet {
    /// Supply levels fall with each reading, too.
    pub(super) uses_supplies: bool,
    cluster_id: [u8; 16],
    rng: StdRng,
    devices: usize,
    /// Each device's last entry.
    last: Vec<OutboxEntry>,
    next_seq: u64,
    /// The start of the time slot of the next reading.
    slot_start_ms: u64,
}

impl HourlyFleet {
    /// A fleet whose first hour is so long ago that `hours` of readings end now.
    pub(super) fn new(site: u32, devices: u32, hours: u32) -> HourlyFleet {
        let mut rng = StdRng::seed_from_u64(site.into());
        let cluster_id: [u8; 16] = rng.random();
        let slot_start_ms = now_ms() - u64::from(hours) * HOUR_MS;

        let entry = |n: u32| {
            let reading = store::reading(rng.random_range(0..10_000_000), 0);
            let serial = reading.facts.serial.as_deref().unwrap_or_default();
            let row = ReadingRow {
                device: DeviceId::mint(site.into(), n.into(), 0, 0).to_string(),
                unit: format!("hq:10.1.{}.0/24", n / 250),
                address: format!("10.1.{}.{}:161", n / 250, n % 250 + 1),
                face: format!("hp|serial:{serial}"),
                node: NODE,
                epoch: EPOCH,
                reading: convert::encode(&reading),
                ..ReadingRow::default()
            };
            let first_seen_ms = slot_start_ms - rng.random_range(0..10_000);
            OutboxEntry { row: Some(row), zone: "hq".to_owned(), first_seen_ms, ..OutboxEntry::default() }
        };

        let last = (0..devices).map(entry).collect();
        HourlyFleet {
            uses_supplies: false,
            cluster_id,
            rng,
            devices: devices as usize,
            last,
            next_seq: 1,
            slot_start_ms,
        }
    }

    /// A fleet that continues the history of a site from now on, by [`Self::next_alone`].
    pub(super) fn continuing(site: u32, cluster_id: [u8; 16], devices: usize) -> HourlyFleet {
        HourlyFleet {
            uses_supplies: false,
            cluster_id,
            rng: StdRng::seed_from_u64(site.into()),
            devices,
            last: Vec::new(),
            next_seq: 1,
            slot_start_ms: now_ms(),
        }
    }

    /// The time between two readings.
    pub(super) fn slot(&self) -> Duration {
        Duration::from_millis((HOUR_MS / self.devices as u64).max(1))
    }

    /// The next hour's readings, spread over that hour, in batches of at most `size`.
    pub(super) fn next_hour(&mut self, size: usize, form: BatchForm) -> Result<Vec<SiteMessage>> {
        let devices = self.devices;
        let slot_ms = self.slot().as_millis() as u64;

        (0..devices)
            .step_by(size)
            .map(|first| self.next_batch(first..devices.min(first + size), slot_ms, form))
            .collect()
    }

    /// A batch with only the next device's reading, taken now. `printer_at` gives a device when it is first read.
    pub(super) fn next_alone(
        &mut self,
        printer_at: impl FnOnce(usize) -> HistoryPrinter,
    ) -> Result<SiteMessage> {
        let device = (self.next_seq - 1) as usize % self.devices;
        if device == self.last.len() {
            let printer = printer_at(device);
            let row = ReadingRow {
                node: NODE,
                epoch: EPOCH,
                reading: convert::encode(&printer.latest),
                ..printer.row()
            };
            self.last.push(OutboxEntry {
                row: Some(row),
                zone: printer.zone,
                first_seen_ms: printer.first_read_at.0,
                ..OutboxEntry::default()
            });
        }

        self.slot_start_ms = now_ms();
        self.next_batch(device..device + 1, 1, BatchForm::Delta)
    }

    fn next_batch(&mut self, devices: Range<usize>, slot_ms: u64, form: BatchForm) -> Result<SiteMessage> {
        let mut batch = Batch { first_seq: self.next_seq, entries: Vec::new() };
        let mut bases = Vec::new();

        for entry in &mut self.last[devices] {
            let row = entry.row.as_mut().context("an entry without a row")?;
            let has_base = entry.seq > 0 && form == BatchForm::Delta;
            bases.push(has_base.then(|| row.clone()));

            let mut reading = convert::decode(&row.reading)?;
            print_pages(&mut reading.counters, &mut self.rng);
            if self.uses_supplies {
                for supply in &mut reading.supplies {
                    supply.level = supply.level.map(|level| level.saturating_sub(1));
                    supply.percent = supply.percent.map(|percent| percent.saturating_sub(1));
                }
            }

            row.reading = convert::encode(&reading);
            row.at_ms = self.slot_start_ms + self.rng.random_range(0..slot_ms);
            row.id = reading_id(&self.cluster_id, NodeId(NODE), self.next_seq, row.at_ms);
            entry.seq = self.next_seq;
            batch.entries.push(entry.encode_to_vec().into());
            self.next_seq += 1;
            self.slot_start_ms += slot_ms;
        }

        let mut bases = bases.into_iter();
        let delta = delta::encode(&batch, |_| bases.next().flatten());
        Ok(delta.map_or(SiteMessage::Batch(batch), SiteMessage::DeltaBatch))
    }
}

/// Adds an hour's pages to the counters.
fn print_pages(counters: &mut Counters, rng: &mut StdRng) {
    let prints: u64 = rng.random_range(1..120);
    let copies: u64 = rng.random_range(1..40);
    let scans: u64 = rng.random_range(1..30);
    let color = counters.color.map_or(0, |_| rng.random_range(0..prints));

    for (counter, pages) in [
        (&mut counters.total, prints + copies),
        (&mut counters.mono, prints + copies - color),
        (&mut counters.color, color),
        (&mut counters.prints, prints),
        (&mut counters.copies, copies),
        (&mut counters.scans, scans),
    ] {
        *counter = counter.map(|count| count + pages);
    }
}

async fn connect(address: SocketAddr, mut config: ClientConfig, ping_interval: Duration) -> Result<Channel> {
    config.alpn_protocols = vec![b"h2".to_vec()];
    let connector = TlsConnector::from(Arc::new(config));
    let dial = tower::service_fn(move |_| {
        let connector = connector.clone();
        async move {
            let tcp = TcpStream::connect(address).await?;
            tcp.set_nodelay(true)?;
            let name = ServerName::try_from(SERVER_NAME).map_err(std::io::Error::other)?;
            Ok::<_, std::io::Error>(TokioIo::new(connector.connect(name, tcp).await?))
        }
    });

    let endpoint = Endpoint::from_shared(format!("http://{SERVER_NAME}"))?;
    let endpoint = endpoint.http2_keep_alive_interval(ping_interval).keep_alive_while_idle(true);
    endpoint.connect_with_connector(dial).await.context("connect to the Web Admin")
}

/// A site's open stream.
pub(super) struct SimulatedSite {
    to_admin: mpsc::Sender<FromSite>,
    from_admin: Streaming<ToSite>,
    _check_ins: AbortOnDropHandle<()>,
}

impl SimulatedSite {
    /// Adds a site for this fleet, enrols it, and opens its stream through `address`.
    pub(super) async fn start(
        admin: &AdminProcess,
        fleet: &HourlyFleet,
        address: SocketAddr,
    ) -> Result<SimulatedSite> {
        let name = format!("site-{}", data_encoding::HEXLOWER.encode(&fleet.cluster_id[..8]));
        let added = admin.add_site(&name).await?;
        let tls = register(admin, bytes::Bytes::copy_from_slice(&fleet.cluster_id), &added).await?;

        SimulatedSite::open(fleet, connect(address, tls, PING_INTERVAL).await?).await
    }

    /// Opens the stream of a site that is enrolled already. It leaves the pings to the Web Admin, because those of
    /// thousands of sites would take much of the CPU time that both programs share.
    pub(super) async fn resume(
        fleet: &HourlyFleet,
        address: SocketAddr,
        tls: ClientConfig,
    ) -> Result<SimulatedSite> {
        SimulatedSite::open(fleet, connect(address, tls, RUN_TIMEOUT).await?).await
    }

    async fn open(fleet: &HourlyFleet, channel: Channel) -> Result<SimulatedSite> {
        let cluster_id = bytes::Bytes::copy_from_slice(&fleet.cluster_id);
        let (to_admin, outgoing) = mpsc::channel(16);
        let hello = Hello {
            cluster_id,
            node: NODE,
            node_name: "n1".to_owned(),
            mode: "service".to_owned(),
            wire_version: WIRE_VERSION,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            resume: Some(ResumeState::default()),
            ..Hello::default()
        };
        to_admin.send(FromSite { epoch: EPOCH, what: Some(SiteMessage::Hello(hello)) }).await?;

        let mut client = LinkClient::new(channel).send_compressed(CompressionEncoding::Zstd);
        let mut from_admin = client.stream(ReceiverStream::new(outgoing)).await?.into_inner();
        let welcome = next_reply(&mut from_admin).await?;
        anyhow::ensure!(matches!(welcome, AdminMessage::Welcome(_)), "no welcome: {welcome:?}");

        let check_ins = tokio::spawn(check_in(to_admin.clone(), fleet.devices as u64));
        Ok(SimulatedSite { to_admin, from_admin, _check_ins: AbortOnDropHandle::new(check_ins) })
    }

    /// Sends the batches, each once the previous one is stored.
    pub(super) async fn deliver(&mut self, batches: Vec<SiteMessage>) -> Result<()> {
        for batch in batches {
            self.to_admin.send(FromSite { epoch: EPOCH, what: Some(batch) }).await?;
            match next_reply(&mut self.from_admin).await? {
                AdminMessage::Received(_) => {}
                other => bail!("a batch was not stored: {other:?}"),
            }
        }
        Ok(())
    }
}

/// Issues certificates with the benchmark's own Web Admin authority, for sites that were added by SQL. An enrolment
/// would clear their alerts and invalidate their sums.
pub(super) struct SiteCertifier {
    authority: AdminCa,
    key: rcgen::KeyPair,
    request: VerifiedCsr,
}

impl SiteCertifier {
    pub(super) fn new(admin: &AdminProcess) -> Result<SiteCertifier> {
        let authority = AdminCa::open(&admin.data, Millis(now_ms()))?;
        let key = rcgen::KeyPair::generate()?;
        let request = rcgen::CertificateParams::default().serialize_request(&key)?;
        let request = authority.verify_csr(NODE, request.der())?;
        Ok(SiteCertifier { authority, key, request })
    }

    pub(super) fn tls_for(&self, site_id: &str) -> Result<ClientConfig> {
        let mut roots = RootCertStore::empty();
        roots.add(self.authority.certificate().clone())?;
        let certificate =
            CertificateDer::from(self.authority.sign(&self.request, site_id, Millis(now_ms()))?);
        let key = PrivatePkcs8KeyDer::from(self.key.serialize_der());

        Ok(ClientConfig::builder_with_provider(quire_proto::tls::provider().into())
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate], key.into())?)
    }
}

/// Registers a cluster with the code in a response of the API. Returns the TLS configuration with the certificate
/// that the Web Admin has issued.
async fn register(
    admin: &AdminProcess,
    cluster_id: bytes::Bytes,
    response: &serde_json::Value,
) -> Result<ClientConfig> {
    let cluster_name = response["site"].as_str().context("no site")?.to_owned();
    let code = response["code"].as_str().context("no code")?.to_owned();

    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(admin.data.join("ca.pem")).context("read the CA")?)?;
    let tls = ClientConfig::builder_with_provider(quire_proto::tls::provider().into())
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);

    let key = rcgen::KeyPair::generate()?;
    let csr_der = rcgen::CertificateParams::default().serialize_request(&key)?.der().to_vec().into();
    let requests = vec![CertificateRequest { node: NODE, name: "n1".to_owned(), csr_der }];
    let request = RegisterRequest { code, cluster_id, cluster_name, requests };

    let anonymous = connect(admin.listen, tls.clone().with_no_client_auth(), PING_INTERVAL).await?;
    let reply = EnrollmentClient::new(anonymous).register(request).await.context("enrol")?.into_inner();
    let chain = reply.certificates.iter().map(|issued| issued.certificate_der.to_vec().into()).collect();
    Ok(tls.with_client_auth_cert(chain, PrivatePkcs8KeyDer::from(key.serialize_der()).into())?)
}

async fn next_reply(from_admin: &mut Streaming<ToSite>) -> Result<AdminMessage> {
    let reply =
        tokio::time::timeout(RUN_TIMEOUT, from_admin.message()).await.context("wait for an answer")??;
    reply.and_then(|reply| reply.what).context("the stream ended")
}

async fn check_in(to_admin: mpsc::Sender<FromSite>, devices: u64) {
    loop {
        let nodes = vec![NODE];
        let status = CheckIn {
            at_ms: now_ms(),
            members: 1,
            alive: 1,
            devices,
            units: 1,
            pending: 0,
            nodes,
            banned: None,
        };
        if to_admin.send(FromSite { epoch: EPOCH, what: Some(SiteMessage::CheckIn(status)) }).await.is_err() {
            return;
        }
        tokio::time::sleep(CHECK_IN_INTERVAL).await;
    }
}

/// Forwards one TCP connection, and counts the bytes that its client sends.
pub(super) struct CountingRelay {
    pub(super) address: SocketAddr,
    sent: Arc<AtomicU64>,
    _task: AbortOnDropHandle<std::io::Result<()>>,
}

impl CountingRelay {
    pub(super) async fn start(server: SocketAddr) -> Result<CountingRelay> {
        let listener = TcpListener::bind((server.ip(), 0)).await?;
        let address = listener.local_addr()?;
        let sent = Arc::new(AtomicU64::new(0));

        let task = tokio::spawn(relay_one_connection(listener, server, Arc::clone(&sent)));
        Ok(CountingRelay { address, sent, _task: AbortOnDropHandle::new(task) })
    }

    pub(super) fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }
}

async fn relay_one_connection(
    listener: TcpListener,
    server: SocketAddr,
    sent: Arc<AtomicU64>,
) -> std::io::Result<()> {
    let (mut client, _) = listener.accept().await?;
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;

    let (mut from_client, mut to_client) = client.split();
    let (mut from_server, mut to_server) = server.split();
    let forward_and_count = async {
        let mut buffer = vec![0; 64 << 10];
        loop {
            let length = from_client.read(&mut buffer).await?;
            if length == 0 {
                return Ok::<(), std::io::Error>(());
            }
            sent.fetch_add(length as u64, Ordering::Relaxed);
            to_server.write_all(&buffer[..length]).await?;
        }
    };

    tokio::select! {
        ended = forward_and_count => ended,
        ended = tokio::io::copy(&mut from_server, &mut to_client) => ended.map(drop),
    }
}
