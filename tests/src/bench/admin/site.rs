//! A simulated site: it enrols, and then speaks the link's protocol with a node's compression, pings and check-ins.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};
use hyper_util::rt::TokioIo;
use prost::Message as _;
use quire_proto::id::{DeviceId, NodeId, reading_id};
use quire_proto::reading::{Counters, Facts};
use quire_proto::store::{OutboxEntry, ReadingRow};
use quire_proto::upstream::enrollment_client::EnrollmentClient;
use quire_proto::upstream::from_site::What as Up;
use quire_proto::upstream::link_client::LinkClient;
use quire_proto::upstream::to_site::What as Down;
use quire_proto::upstream::{Batch, CertificateRequest, CheckIn, FromSite, Hello, RegisterRequest, ToSite};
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
use crate::history::HistoryPrinter;

const SERVER_NAME: &str = "quire-admin";
const NODE: u64 = 1;
const EPOCH: u64 = 1_200;
const HOUR_MS: u64 = 3_600_000;
/// A node's intervals.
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
    /// As a site of the first release does.
    Whole,
}

/// The outbox of a site whose devices are read once an hour. Their counters change.
pub(super) struct HourlyFleet {
    /// Supply levels fall too.
    pub(super) uses_supplies: bool,
    cluster_id: [u8; 16],
    random: StdRng,
    /// Each device's last entry.
    last: Vec<OutboxEntry>,
    next_seq: u64,
    hour_ms: u64,
}

impl HourlyFleet {
    /// Its first hour lies so far back that `hours` of readings end now.
    pub(super) fn new(site: u32, devices: u32, hours: u32) -> HourlyFleet {
        let mut random = StdRng::seed_from_u64(site.into());
        let (cluster_id, hour_ms): ([u8; 16], _) = (random.random(), now_ms() - u64::from(hours) * HOUR_MS);
        let entry = |n: u32| {
            let reading = store::reading(random.random_range(0..10_000_000), 0);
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
            let first_seen_ms = hour_ms - random.random_range(0..10_000);
            OutboxEntry { row: Some(row), zone: "hq".to_owned(), first_seen_ms, ..OutboxEntry::default() }
        };
        let last = (0..devices).map(entry).collect();
        HourlyFleet { uses_supplies: false, cluster_id, random, last, next_seq: 1, hour_ms }
    }

    /// Continues the history of a site from now on. `rename` gives the printers the texts that they have there.
    pub(super) fn continuing(
        site: u32,
        printers: &[HistoryPrinter],
        rename: impl Fn(&mut Facts),
    ) -> HourlyFleet {
        let entry = |printer: &HistoryPrinter| {
            let mut reading = printer.latest.clone();
            rename(&mut reading.facts);

            let row =
                ReadingRow { node: NODE, epoch: EPOCH, reading: convert::encode(&reading), ..printer.row() };
            OutboxEntry {
                row: Some(row),
                zone: printer.zone.clone(),
                first_seen_ms: printer.seen.0.0,
                ..OutboxEntry::default()
            }
        };

        HourlyFleet {
            uses_supplies: false,
            cluster_id: u128::from(site).to_be_bytes(),
            random: StdRng::seed_from_u64(site.into()),
            last: printers.iter().map(entry).collect(),
            next_seq: 1,
            hour_ms: now_ms(),
        }
    }

    /// The time between two readings.
    pub(super) fn slot(&self) -> Duration {
        Duration::from_millis((HOUR_MS / self.last.len() as u64).max(1))
    }

    /// The next hour's readings, spread over it, in batches of at most `size`.
    pub(super) fn next_hour(&mut self, size: usize, form: BatchForm) -> Result<Vec<Up>> {
        let devices = self.last.len();

        (0..devices)
            .step_by(size)
            .map(|first| self.next_batch(first..devices.min(first + size), form))
            .collect()
    }

    /// The next device's reading, taken now.
    pub(super) fn next_alone(&mut self) -> Result<Up> {
        let device = self.next_seq as usize % self.last.len();
        self.hour_ms = now_ms() - self.slot().as_millis() as u64;

        self.next_batch(device..device + 1, BatchForm::Delta)
    }

    fn next_batch(&mut self, devices: Range<usize>, form: BatchForm) -> Result<Up> {
        let slot_ms = self.slot().as_millis() as u64;
        let mut batch = Batch { first_seq: self.next_seq, entries: Vec::new() };
        let mut bases = Vec::new();

        for entry in &mut self.last[devices] {
            let row = entry.row.as_mut().context("an entry without a row")?;
            bases.push(Some(row.clone()).filter(|_| entry.seq > 0 && form == BatchForm::Delta));

            let mut reading = convert::decode(&row.reading)?;
            print_pages(&mut reading.counters, &mut self.random);
            for supply in reading.supplies.iter_mut().filter(|_| self.uses_supplies) {
                supply.level = supply.level.map(|level| level.saturating_sub(1));
                supply.percent = supply.percent.map(|percent| percent.saturating_sub(1));
            }

            row.reading = convert::encode(&reading);
            row.at_ms = self.hour_ms + self.random.random_range(0..slot_ms);
            row.id = reading_id(&self.cluster_id, NodeId(NODE), self.next_seq, row.at_ms);
            entry.seq = self.next_seq;
            batch.entries.push(entry.encode_to_vec().into());
            self.next_seq += 1;
            self.hour_ms += slot_ms;
        }

        let mut bases = bases.into_iter();
        let delta = delta::encode(&batch, |_| bases.next().flatten());
        Ok(delta.map_or(Up::Batch(batch), Up::DeltaBatch))
    }
}

/// Adds the work of an hour.
fn print_pages(counters: &mut Counters, random: &mut StdRng) {
    let [prints, copies, scans] = [120, 40, 30].map(|most| random.random_range(1..most));
    let color = counters.color.map_or(0, |_| random.random_range(0..prints));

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

async fn connect(address: SocketAddr, mut config: ClientConfig) -> Result<Channel> {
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
    let endpoint = endpoint.http2_keep_alive_interval(PING_INTERVAL).keep_alive_while_idle(true);
    endpoint.connect_with_connector(dial).await.context("connect to the Web Admin")
}

/// A site's open stream.
pub(super) struct SimulatedSite {
    up: mpsc::Sender<FromSite>,
    down: Streaming<ToSite>,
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

        SimulatedSite::enrol(admin, fleet, address, &added).await
    }

    /// Enrols the fleet with the code in an answer of the API, and opens its stream through `address`.
    pub(super) async fn enrol(
        admin: &AdminProcess,
        fleet: &HourlyFleet,
        address: SocketAddr,
        answer: &serde_json::Value,
    ) -> Result<SimulatedSite> {
        let name = answer["site"].as_str().context("no site")?.to_owned();
        let code = answer["code"].as_str().context("no code")?.to_owned();

        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_file(admin.data.join("ca.pem")).context("read the CA")?)?;
        let tls = ClientConfig::builder().with_root_certificates(roots);
        let key = rcgen::KeyPair::generate()?;
        let csr_der = rcgen::CertificateParams::default().serialize_request(&key)?.der().to_vec().into();
        let cluster_id = bytes::Bytes::copy_from_slice(&fleet.cluster_id);
        let requests = vec![CertificateRequest { node: NODE, name: "n1".to_owned(), csr_der }];
        let request = RegisterRequest { code, cluster_id: cluster_id.clone(), cluster_name: name, requests };
        let anonymous = connect(admin.listen, tls.clone().with_no_client_auth()).await?;
        let reply = EnrollmentClient::new(anonymous).register(request).await.context("enrol")?.into_inner();
        let chain = reply.certificates.iter().map(|issued| issued.certificate_der.to_vec().into()).collect();
        let tls = tls.with_client_auth_cert(chain, PrivatePkcs8KeyDer::from(key.serialize_der()).into())?;

        let (up, outgoing) = mpsc::channel(16);
        let hello = Hello {
            cluster_id,
            node: NODE,
            node_name: "n1".to_owned(),
            mode: "service".to_owned(),
            wire_version: WIRE_VERSION,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            ..Hello::default()
        };
        up.send(FromSite { epoch: EPOCH, what: Some(Up::Hello(hello)) }).await?;
        let mut client =
            LinkClient::new(connect(address, tls).await?).send_compressed(CompressionEncoding::Zstd);
        let mut down = client.stream(ReceiverStream::new(outgoing)).await?.into_inner();
        let welcome = next_answer(&mut down).await?;
        anyhow::ensure!(matches!(welcome, Down::Welcome(_)), "no welcome: {welcome:?}");
        let check_ins = tokio::spawn(check_in(up.clone(), fleet.last.len() as u64));
        Ok(SimulatedSite { up, down, _check_ins: AbortOnDropHandle::new(check_ins) })
    }

    /// Sends each batch when the one before is stored.
    pub(super) async fn deliver(&mut self, batches: Vec<Up>) -> Result<()> {
        for batch in batches {
            self.up.send(FromSite { epoch: EPOCH, what: Some(batch) }).await?;
            match next_answer(&mut self.down).await? {
                Down::Received(_) => {}
                other => bail!("a batch was not stored: {other:?}"),
            }
        }
        Ok(())
    }
}

async fn next_answer(down: &mut Streaming<ToSite>) -> Result<Down> {
    let answer = tokio::time::timeout(RUN_TIMEOUT, down.message()).await.context("wait for an answer")??;
    answer.and_then(|answer| answer.what).context("the stream ended")
}

async fn check_in(up: mpsc::Sender<FromSite>, devices: u64) {
    loop {
        let nodes = vec![NODE];
        let status = CheckIn { at_ms: now_ms(), members: 1, alive: 1, devices, units: 1, pending: 0, nodes };
        if up.send(FromSite { epoch: EPOCH, what: Some(Up::CheckIn(status)) }).await.is_err() {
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
        let (address, sent) = (listener.local_addr()?, Arc::new(AtomicU64::new(0)));
        let count = Arc::clone(&sent);
        let task = tokio::spawn(async move {
            let (mut client, mut server) = (listener.accept().await?.0, TcpStream::connect(server).await?);
            client.set_nodelay(true)?;
            server.set_nodelay(true)?;
            let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
                (client.split(), server.split());
            let upward = async {
                let mut buffer = vec![0; 64 << 10];
                loop {
                    let length = from_client.read(&mut buffer).await?;
                    if length == 0 {
                        return Ok(());
                    }
                    count.fetch_add(length as u64, Ordering::Relaxed);
                    to_server.write_all(&buffer[..length]).await?;
                }
            };
            tokio::select! {
                ended = upward => ended,
                ended = tokio::io::copy(&mut from_server, &mut to_client) => ended.map(drop),
            }
        });
        Ok(CountingRelay { address, sent, _task: AbortOnDropHandle::new(task) })
    }

    pub(super) fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }
}
