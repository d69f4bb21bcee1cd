//! Fleet of simulated devices, each with its own address and socket, all served by one thread.
//!
//! Linux answers for all of 127.0.0.0/8 without any setup.
//!
//! API: [`FleetSpec`] describes a fleet. [`Fleet::start`] binds and serves it until dropped,
//! [`Fleet::set_level`] changes a supply, [`Fleet::truth`] is what discovery should find, and
//! [`Fleet::counts`] is the traffic that the devices received.

use crate::ber::BerRequest;
use crate::mib::MibTable;
use crate::models::{OTHERS, PRINTERS};
use crate::printer::{
    Behaviour, CommonDeviceConfig, DeviceReply, FleetDevice, GroundTruth, PacketClass, PrinterTables,
    SimulatedPanel, SupplyLevels,
};
use crate::process::raise_file_limit;
use anyhow::{Context, Result, bail};
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use std::collections::{BTreeMap, BinaryHeap};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// How often the thread checks whether to stop.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Limit of the delay queue: 10 responses for each of 1,024 devices. Further ones are dropped, as by a device whose
/// queue is full.
const MAX_DELAYED_RESPONSES: usize = 10_240;
/// Packets received from one socket before the next socket gets its turn.
const BURST: usize = 8;
/// Peer addresses recorded for one device. A well-behaved cluster uses one or two.
const MAX_RECORDED_PEERS: usize = 16;

/// What a fleet is made of.
#[derive(Debug, Clone, clap::Args)]
pub struct FleetSpec {
    /// Address of the first device.
    #[arg(long, default_value_t = FleetSpec::default().base)]
    pub base: Ipv4Addr,
    /// UDP port of all.
    #[arg(long, default_value_t = FleetSpec::default().port)]
    pub port: u16,
    /// How many printers.
    #[arg(long, default_value_t = FleetSpec::default().printers)]
    pub printers: usize,
    /// How many switches, servers, UPS and cameras.
    #[arg(long, default_value_t = FleetSpec::default().others)]
    pub others: usize,
    /// Devices in a /24 before the next is begun; fewer where the first address leaves less room behind it.
    #[arg(long, default_value_t = FleetSpec::default().per_net)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=254))]
    pub per_net: u8,
    /// The first addresses of the /24s to fill, in order. Empty for consecutive ones from `base` on.
    #[arg(skip)]
    pub networks: Vec<Ipv4Addr>,
    /// The first address of the /24 into which the devices have moved. They keep their identities and last octets.
    #[arg(skip)]
    pub moved_to: Option<Ipv4Addr>,
    /// Read community.
    #[arg(long, default_value_t = FleetSpec::default().community)]
    pub community: String,
    /// Decides models, serials, addresses, counters and levels.
    #[arg(long, default_value_t = FleetSpec::default().seed)]
    pub seed: u64,
    /// Allow addresses outside 127.0.0.0/8; they must be this machine's or container's own.
    #[arg(long)]
    pub any_address: bool,
    /// The printers' models in turn, as indices into [`PRINTERS`]; empty for all.
    #[arg(skip)]
    pub models: &'static [usize],
    /// Gives each device a room as its location, and no building. The site's networks then name the buildings.
    #[arg(skip)]
    pub in_rooms: bool,
    /// Printers with faults.
    #[command(flatten)]
    pub faults: FleetFaults,
}

/// How many printers have which fault; the first ones drawn get them, one each.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct FleetFaults {
    /// Printers that sleep after 60 s and take 3 s to wake.
    #[arg(long, default_value_t)]
    pub sleepy: usize,
    /// Printers that never answer.
    #[arg(long, default_value_t)]
    pub silent: usize,
    /// Printers that speak SNMPv1 only.
    #[arg(long, default_value_t)]
    pub v1_only: usize,
    /// Printers that do not answer GETBULK.
    #[arg(long, default_value_t)]
    pub bulk_broken: usize,
    /// Printers that lose 20 % of requests.
    #[arg(long, default_value_t)]
    pub lossy: usize,
    /// Printers that answer after 400 ms.
    #[arg(long, default_value_t)]
    pub slow: usize,
}

impl Default for FleetSpec {
    fn default() -> Self {
        FleetSpec {
            base: Ipv4Addr::new(127, 2, 0, 1),
            port: 1161,
            printers: 200,
            others: 50,
            per_net: 254,
            networks: Vec::new(),
            moved_to: None,
            community: "public".to_owned(),
            seed: 1,
            any_address: false,
            models: &[],
            in_rooms: false,
            faults: FleetFaults::default(),
        }
    }
}

impl FleetFaults {
    /// The behaviour of the n-th printer. Each fault goes to as many consecutive printers as its count says.
    fn behaviour(&self, n: usize) -> Behaviour {
        let plain = Behaviour::default();
        let table: [(usize, Behaviour); 6] = [
            (self.sleepy, Behaviour { sleeps_after: Some(Duration::from_secs(60)), ..plain.clone() }),
            (self.silent, Behaviour { silent: true, ..plain.clone() }),
            (self.v1_only, Behaviour { v1_only: true, ..plain.clone() }),
            (self.bulk_broken, Behaviour { bulk_broken: true, ..plain.clone() }),
            (self.lossy, Behaviour { loss_percent: 20, ..plain.clone() }),
            (self.slow, Behaviour { latency: Duration::from_millis(400), ..plain.clone() }),
        ];

        let mut assigned = 0;
        for (count, behaviour) in table {
            if n < assigned + count {
                return behaviour;
            }
            assigned += count;
        }
        plain
    }
}

impl FleetSpec {
    /// Creates the devices, in order of address, without binding any socket.
    pub fn devices(&self) -> Result<Vec<FleetDevice>> {
        let printer_tables: Vec<_> = PRINTERS.iter().map(PrinterTables::new).collect();
        let other_tables: Vec<_> = OTHERS.iter().map(|model| Arc::new(MibTable::other(model))).collect();
        let config = CommonDeviceConfig { community: &self.community, seed: self.seed };

        // Devices are numbered printers first, and the seed spreads them over the addresses.
        let mut numbers: Vec<usize> = (0..self.printers + self.others).collect();
        numbers.shuffle(&mut StdRng::seed_from_u64(self.seed));

        let mut devices = Vec::with_capacity(numbers.len());
        for (n, address) in numbers.into_iter().zip(self.addresses()?) {
            devices.push(if n < self.printers {
                let model = self.printer_model(n);
                let behaviour = self.faults.behaviour(n);
                FleetDevice::printer(address, &PRINTERS[model], &printer_tables[model], behaviour, &config)
            } else {
                let model = (n - self.printers) % OTHERS.len();
                FleetDevice::other(
                    address,
                    &OTHERS[model],
                    &other_tables[model],
                    Behaviour::default(),
                    &config,
                )
            });
        }

        if self.in_rooms {
            devices = devices.into_iter().map(FleetDevice::in_room).collect();
        }

        let Some(network) = self.moved_to else { return Ok(devices) };
        let move_device = |device: FleetDevice| {
            let host = device.truth().address.to_bits() & 0xFF;
            device.moved_to(Ipv4Addr::from_bits(network.to_bits() | host))
        };
        Ok(devices.into_iter().map(move_device).collect())
    }

    /// The index in [`PRINTERS`] of the n-th printer's model.
    fn printer_model(&self, n: usize) -> usize {
        let index = if self.models.is_empty() { n } else { self.models[n % self.models.len()] };
        index % PRINTERS.len()
    }

    /// One address for each device: `per_net` from each /24, never its first or last one.
    fn addresses(&self) -> Result<Vec<Ipv4Addr>> {
        let is_allowed = |address: &Ipv4Addr| address.is_loopback() || self.any_address;
        if !is_allowed(&self.base) {
            bail!(
                "the base address {} is not in 127.0.0.0/8: simulated devices stay on this machine",
                self.base
            );
        }

        let first_host = u32::from(self.base.octets()[3]).clamp(1, 254);
        let per_net = u32::from(self.per_net).clamp(1, 255 - first_host);
        let first_net = u32::from(self.base) & !0xFF;
        let count = u32::try_from(self.printers + self.others).context("count the devices")?;
        let net_of = |n: u32| self.networks.get(n as usize).map_or(first_net + n * 256, |net| net.to_bits());
        let address_of = |n: u32| Ipv4Addr::from(net_of(n / per_net) + first_host + n % per_net);
        let addresses: Vec<Ipv4Addr> = (0..count).map(address_of).collect();

        if !addresses.iter().all(is_allowed) {
            bail!("{count} devices do not fit behind {}", self.base);
        }
        Ok(addresses)
    }
}

/// The traffic that one device received.
#[derive(Debug, Clone, Default)]
pub struct DeviceTraffic {
    /// Packets received.
    pub received: u64,
    /// SET requests among them. Must stay 0.
    pub sets: u64,
    /// The first 16 distinct senders.
    pub peers: Vec<SocketAddr>,
    /// When the last packet arrived, in milliseconds since the fleet's start.
    pub last_ms: u64,
}

impl DeviceTraffic {
    fn record(&mut self, class: PacketClass, peer: SocketAddr, now: Duration) {
        self.received += 1;
        self.sets += u64::from(class == PacketClass::Set);
        self.last_ms = now.as_millis() as u64;
        if self.peers.len() < MAX_RECORDED_PEERS && !self.peers.contains(&peer) {
            self.peers.push(peer);
        }
    }
}

/// A running fleet, stopped on drop.
#[derive(Debug)]
pub struct Fleet {
    stop: Arc<AtomicBool>,
    worker: Option<JoinHandle<()>>,
    counts: Arc<Mutex<Vec<DeviceTraffic>>>,
    truth: Vec<GroundTruth>,
    levels: BTreeMap<Ipv4Addr, SupplyLevels>,
    started: Instant,
}

impl Fleet {
    /// Binds every address and starts to answer. If an address is in use, it fails and releases the others.
    pub fn start(spec: &FleetSpec) -> Result<Fleet> {
        Fleet::start_filtered(spec, |_| true)
    }

    /// Like [`Fleet::start`], but drops the packets of senders that `admits` refuses, as a firewall does.
    pub fn start_filtered(
        spec: &FleetSpec,
        admits: impl Fn(SocketAddr) -> bool + Send + 'static,
    ) -> Result<Fleet> {
        let devices = spec.devices()?;
        raise_file_limit(devices.len() as u64 + 1024);
        let truth: Vec<GroundTruth> = devices.iter().map(|device| device.truth().clone()).collect();
        let levels = devices.iter().map(|device| (device.truth().address, device.levels())).collect();

        let bind = |device: FleetDevice| {
            let address = SocketAddrV4::new(device.truth().address, spec.port);
            let socket = UdpSocket::bind(address).with_context(|| format!("listen on {address}"))?;
            socket.set_nonblocking(true).context("make a socket non-blocking")?;
            Ok(Endpoint { socket, device })
        };
        let endpoints = devices.into_iter().map(bind).collect::<Result<Vec<_>>>()?;

        let counts = Arc::new(Mutex::new(vec![DeviceTraffic::default(); endpoints.len()]));
        let stop = Arc::new(AtomicBool::new(false));
        let mut worker = Worker::new(endpoints, Arc::clone(&counts), Box::new(admits))?;
        let started = worker.started;
        let worker_stop = Arc::clone(&stop);
        let thread = std::thread::Builder::new().name("fleet".to_owned());
        let worker = Some(thread.spawn(move || worker.serve(&worker_stop)).context("start a worker")?);
        Ok(Fleet { stop, worker, counts, truth, levels, started })
    }

    /// The simulated devices, in order of address.
    #[must_use]
    pub fn truth(&self) -> &[GroundTruth] {
        &self.truth
    }

    /// The printers that answer.
    pub fn printers(&self) -> impl Iterator<Item = &GroundTruth> {
        self.truth.iter().filter(|truth| truth.printer && !truth.silent)
    }

    /// What a printer's counter page shows now.
    #[must_use]
    pub fn panel(&self, printer: &GroundTruth) -> SimulatedPanel {
        printer.panel(self.started.elapsed())
    }

    /// Sets the level of a device's `n`-th supply.
    pub fn set_level(&self, address: Ipv4Addr, n: usize, percent: u8) -> Result<()> {
        let levels = self.levels.get(&address).with_context(|| format!("no device at {address}"))?;
        levels.get(n).context("no such supply")?.store(percent, Ordering::Relaxed);
        Ok(())
    }

    /// Each device's traffic so far, in the order of [`Fleet::truth`].
    #[must_use]
    pub fn counts(&self) -> Vec<DeviceTraffic> {
        self.counts.lock().clone()
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        if let Some(worker) = self.worker.take() {
            let _ = worker.join();
        }
    }
}

#[derive(Debug)]
struct Endpoint {
    socket: UdpSocket,
    device: FleetDevice,
}

/// A response that waits out its device's latency. The heap yields the earliest one first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DelayedResponse {
    due: std::cmp::Reverse<Duration>,
    endpoint: usize,
    peer: SocketAddr,
    packet: Vec<u8>,
}

type SenderFilter = Box<dyn Fn(SocketAddr) -> bool + Send>;

struct Worker {
    admits: SenderFilter,
    endpoints: Vec<Endpoint>,
    counts: Arc<Mutex<Vec<DeviceTraffic>>>,
    epoll: Epoll,
    started: Instant,
    delayed: BinaryHeap<DelayedResponse>,
}

impl Worker {
    fn new(
        endpoints: Vec<Endpoint>,
        counts: Arc<Mutex<Vec<DeviceTraffic>>>,
        admits: SenderFilter,
    ) -> Result<Worker> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC).context("make an epoll")?;
        for (n, endpoint) in endpoints.iter().enumerate() {
            epoll
                .add(&endpoint.socket, EpollEvent::new(EpollFlags::EPOLLIN, n as u64))
                .context("watch a socket")?;
        }
        Ok(Worker { admits, endpoints, counts, epoll, started: Instant::now(), delayed: BinaryHeap::new() })
    }

    fn serve(&mut self, stop: &AtomicBool) {
        let mut events = vec![EpollEvent::empty(); 1024];
        let mut scratch = Scratch::default();
        while !stop.load(Ordering::Relaxed) {
            let ready = match self.epoll.wait(&mut events, self.poll_timeout()) {
                Ok(ready) => ready,
                Err(nix::errno::Errno::EINTR) => 0,
                Err(_) => return,
            };

            let now = self.started.elapsed();
            let counts = Arc::clone(&self.counts);
            let mut counts = counts.lock();
            // With few ready sockets a burst saves calls to epoll; with many, every one gets its turn.
            let burst = if ready > 32 { 1 } else { BURST };
            for event in &events[..ready] {
                let n = event.data() as usize;
                self.receive(n, burst, now, &mut scratch, &mut counts[n]);
            }
            self.send_due(now);
        }
    }

    /// The time until the next delayed response is due, or until the next check of the stop flag.
    fn poll_timeout(&self) -> EpollTimeout {
        let now = self.started.elapsed();
        let until_due = self.delayed.peek().map_or(STOP_POLL_INTERVAL, |next| next.due.0.saturating_sub(now));

        // Round up, or the last millisecond before a response is due would be spent spinning.
        let millis = until_due.min(STOP_POLL_INTERVAL).as_micros().div_ceil(1000);
        EpollTimeout::from(u16::try_from(millis).unwrap_or(u16::MAX))
    }

    /// Receives and answers up to `burst` packets for the n-th device.
    fn receive(
        &mut self,
        n: usize,
        burst: usize,
        now: Duration,
        scratch: &mut Scratch,
        traffic: &mut DeviceTraffic,
    ) {
        let endpoint = &mut self.endpoints[n];
        for _ in 0..burst {
            let Ok((length, peer)) = endpoint.socket.recv_from(&mut scratch.input) else { return };
            if !(self.admits)(peer) {
                continue;
            }

            let packet = &scratch.input[..length];
            let (class, reply) =
                endpoint.device.answer(packet, now, &mut scratch.request, &mut scratch.output);
            traffic.record(class, peer, now);

            match reply {
                DeviceReply::Silence => {}
                DeviceReply::After(Duration::ZERO) => {
                    let _ = endpoint.socket.send_to(&scratch.output, peer);
                }
                DeviceReply::After(latency) if self.delayed.len() < MAX_DELAYED_RESPONSES => {
                    let due = std::cmp::Reverse(now + latency);
                    self.delayed.push(DelayedResponse {
                        due,
                        endpoint: n,
                        peer,
                        packet: scratch.output.clone(),
                    });
                }
                DeviceReply::After(_) => {}
            }
        }
    }

    fn send_due(&mut self, now: Duration) {
        while self.delayed.peek().is_some_and(|next| next.due.0 <= now) {
            let Some(next) = self.delayed.pop() else { return };
            let _ = self.endpoints[next.endpoint].socket.send_to(&next.packet, next.peer);
        }
    }
}

/// Buffers that are reused for every packet.
struct Scratch {
    input: Vec<u8>,
    output: Vec<u8>,
    request: BerRequest,
}

impl Default for Scratch {
    fn default() -> Self {
        Scratch { input: vec![0; 65_536], output: Vec::with_capacity(1_500), request: BerRequest::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ber;
    use std::collections::HashSet;

    #[test]
    fn simulated_devices_get_valid_host_addresses_and_unique_serials_and_macs() {
        let spec = FleetSpec { printers: 900, others: 100, per_net: 100, ..FleetSpec::default() };
        let devices = spec.devices().unwrap();
        let truth: Vec<&GroundTruth> = devices.iter().map(FleetDevice::truth).collect();

        assert!(truth.iter().all(|device| !matches!(device.address.octets()[3], 0 | 255)));
        let unique = |keys: Vec<String>| keys.iter().collect::<HashSet<_>>().len() == keys.len();
        assert!(unique(truth.iter().map(|device| device.mac.clone()).collect()));
        assert!(unique(truth.iter().filter_map(|device| device.serial.clone()).collect()));
        assert_eq!(truth.iter().filter(|device| device.printer).count(), 900);
    }

    #[test]
    fn simulated_fleet_refuses_a_non_loopback_base_address_unless_explicitly_allowed() {
        let spec = FleetSpec { base: Ipv4Addr::new(10, 0, 0, 1), ..FleetSpec::default() };
        assert!(spec.devices().unwrap_err().to_string().contains("127.0.0.0/8"));
        assert!(FleetSpec { any_address: true, ..spec }.devices().is_ok());
    }

    #[test]
    fn simulated_devices_answer_over_udp_count_their_traffic_and_hold_their_ports() {
        let spec = FleetSpec {
            base: Ipv4Addr::new(127, 91, 0, 1),
            port: 21_161,
            printers: 3,
            others: 1,
            faults: FleetFaults { slow: 1, ..FleetFaults::default() },
            ..FleetSpec::default()
        };
        let fleet = Fleet::start(&spec).unwrap();

        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        let packet =
            ber::write_request(ber::V2C, "public", ber::pdu::GET, 9, (0, 0), &[&[1, 3, 6, 1, 2, 1, 1, 1, 0]]);
        for truth in fleet.truth() {
            socket.send_to(&packet, (truth.address, spec.port)).unwrap();
        }

        let mut responders = HashSet::new();
        let mut buffer = [0; 2000];
        while responders.len() < 4 {
            let (length, from) = socket.recv_from(&mut buffer).unwrap();
            assert_eq!(ber::read_response(&buffer[..length]).unwrap().error_status, 0);
            responders.insert(from);
        }

        let counts = fleet.counts();
        assert!(counts.iter().all(|count| count.received == 1 && count.peers.len() == 1), "{counts:?}");
        assert!(Fleet::start(&spec).unwrap_err().to_string().contains("127.91.0.1:21161"));
    }
}
