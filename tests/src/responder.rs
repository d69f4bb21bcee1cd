//! A whole network of simulated devices behind one socket.
//!
//! It serves very many devices with little CPU, so that a benchmark measures the client. One thread has one
//! wildcard socket, which receives for all local addresses of its namespace (`ip route add local …`) or of
//! loopback. Replies are sent from the queried address (IP_PKTINFO). Addresses without a device are silent
//! and cause no ICMP error: a socket filter drops their packets in the kernel.
//!
//! Loss (seeded, in each direction), delay and a limit on each device's response rate are applied here, not by `tc
//! netem`. Many kernels lack netem, its queue of 1,000 packets drops more than configured, and a seed makes a run
//! repeatable.
//!
//! With [`ResponderSpec::record`] there is no filter, and every packet is counted at the kernel's arrival
//! time. That is the evidence for the rate limit tests.
//!
//! API: [`ResponderSpec`], [`NetworkResponder::bind`], [`NetworkResponder::serve`], [`ResponderStats`].

mod no_auth;

use self::no_auth::NoAuthRequest;
use crate::ber::{self, BerRequest, pdu};
use crate::models::{LevelKind, PRINTERS, PrinterModel, SupplyModel, VendorValue};
use crate::printer::{Behaviour, CommonDeviceConfig, DeviceReply, FleetDevice, PacketClass, PrinterTables};
use crate::probe_order::{ProbeCounts, ProbeOrder};
use anyhow::{Context, Result, ensure};
use nix::libc;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, MultiHeaders, SockaddrIn, recvmmsg, sendmsg, setsockopt,
    sockopt,
};
use nix::sys::time::TimeSpec;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde::{Deserialize, Serialize};
use socket2::{Domain, Protocol, SockFilter, Socket, Type};
use std::cmp::Reverse;
use std::collections::hash_map::DefaultHasher;
use std::collections::{BTreeSet, BinaryHeap, HashMap, VecDeque};
use std::hash::{Hash, Hasher};
use std::io::{IoSlice, IoSliceMut};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::{AsFd, AsRawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Datagrams received per system call.
const BATCH: usize = 128;
/// Size of the receive buffer for one request.
const MAX_REQUEST_BYTES: usize = 2_048;
/// Limit of the response queue, enough for 100,000 devices with one response each. Further responses are dropped, as
/// by a congested network.
const MAX_QUEUED_RESPONSES: usize = 200_000;
/// How often the thread checks whether to stop.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Size of the socket's buffers, enough for a sweep of a /16 in one burst.
const SOCKET_BUFFER_BYTES: usize = 64 << 20;
/// The first device's offset from the first address, when not every address has a device.
const FIRST_DEVICE_OFFSET: u32 = 17;

/// The addresses, devices and impairments of a responder.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ResponderSpec {
    /// The UDP port of all devices.
    pub port: u16,
    /// First address of the network.
    pub first: Ipv4Addr,
    /// Addresses of the network, with or without a device.
    pub addresses: u32,
    /// One address in this many has a device. A power of two.
    pub every: u32,
    /// The maximum number of devices.
    pub devices: u32,
    /// Milliseconds from request to response.
    pub delay: u64,
    /// Packets lost per 1,000, in each direction.
    pub loss: u32,
    /// Responses per second of one device; 0 means no limit.
    pub answers: u32,
    /// All devices are of one model with this many supplies, at most 21. With 0, they cycle through [`PRINTERS`].
    pub supplies: usize,
    /// Whether to count every packet, including those to addresses without a device.
    pub record: bool,
    /// Seeds packet loss, serials, counters and levels.
    pub seed: u64,
    #[serde(default)]
    pub access: ResponderAccess,
}

/// The credentials that the devices accept.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ResponderAccess {
    /// The community `public`.
    #[default]
    Public,
    /// Consecutive /16s have so many of [`region_community`] in turn.
    Regions(u8),
    /// One device in this many accepts only SNMPv3 without authentication, and the others `public`.
    UserAtEvery(u32),
}

/// The community of a region of [`ResponderAccess::Regions`].
#[must_use]
pub fn region_community(region: u8) -> String {
    format!("region-{region}")
}

impl ResponderSpec {
    fn first_device_offset(&self) -> u32 {
        if self.every == 1 { 1 } else { FIRST_DEVICE_OFFSET % self.every }
    }

    /// The address of the n-th device.
    #[must_use]
    pub fn address(&self, n: u32) -> Ipv4Addr {
        Ipv4Addr::from(u32::from(self.first) + self.first_device_offset() + n * self.every)
    }

    /// The index of the device at `address`, if there is one.
    fn device_at(&self, address: Ipv4Addr) -> Option<u32> {
        let offset = u32::from(address).checked_sub(u32::from(self.address(0)))?;
        let n = offset / self.every;
        (offset.is_multiple_of(self.every) && n < self.devices && offset < self.addresses).then_some(n)
    }

    fn has_user(&self, n: u32) -> bool {
        matches!(self.access, ResponderAccess::UserAtEvery(every) if n.is_multiple_of(every))
    }

    /// The community of the n-th device. No client has that of a device with a user.
    fn community(&self, n: u32) -> String {
        match self.access {
            ResponderAccess::Regions(regions) => region_community(self.address(n).octets()[1] % regions),
            _ if self.has_user(n) => "only-for-snmpv3".to_owned(),
            ResponderAccess::Public | ResponderAccess::UserAtEvery(_) => "public".to_owned(),
        }
    }

    fn contains(&self, address: Ipv4Addr) -> bool {
        let offset = u32::from(address).checked_sub(u32::from(self.first));
        offset.is_some_and(|offset| offset < self.addresses)
    }
}

/// Traffic statistics of a responder.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResponderStats {
    /// Datagrams received; without [`ResponderSpec::record`], only those to devices.
    pub packets_in: u64,
    /// UDP payload bytes received.
    pub bytes_in: u64,
    /// Datagrams sent.
    pub packets_out: u64,
    /// UDP payload bytes sent.
    pub bytes_out: u64,
    /// Datagrams lost, in both directions together.
    pub lost: u64,
    /// Datagrams to devices that were undecodable, or had another version or community.
    pub foreign: u64,
    /// SNMPv3 messages, which these devices ignore.
    pub engines: u64,
    /// SET requests: must stay 0.
    pub sets: u64,
    /// Devices that received a request.
    pub devices: u64,
    /// The most distinct requests that were unanswered at one device at once. Requests of one sender that differ
    /// only in their request-id count as one.
    pub in_flight_max: u64,
    /// The same for the requests of one sender. A node sends from one socket, so the source port tells nodes apart.
    pub sender_in_flight_max: u64,
    /// Requests that arrived while the device had a different one unanswered.
    pub crowded: u64,
    /// Of those, the ones where neither request was a probe: two reads of one device at once.
    pub crowded_reads: u64,
    /// Retransmissions that arrived while the original request was still unanswered.
    pub repeated: u64,
    /// The most datagrams in any second (with [`ResponderSpec::record`]).
    pub second_max: u64,
    /// Milliseconds from the first to the last datagram (with [`ResponderSpec::record`]).
    pub millis: u64,
    /// The order and number of probes (with [`ResponderSpec::record`]).
    pub probes: ProbeCounts,
    /// The most frequent request.
    pub usual: FrequentRequest,
}

/// A frequent request, and the objects that its response contained.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FrequentRequest {
    /// How often it arrived.
    pub times: u64,
    /// Whether it was a GETBULK; else a GET or GETNEXT.
    pub bulk: bool,
    /// non-repeaters and max-repetitions of a GETBULK.
    pub repeats: (i64, i64),
    /// The OIDs in the request.
    pub names: Vec<String>,
    /// The OIDs in the response.
    pub brought: Vec<String>,
}

const MAX_SUPPLIES: usize = 21;

/// An OKI model with this many supplies: four toners, four drums, and then the other wear parts of a large machine.
fn model_with_supplies(supplies: usize) -> PrinterModel {
    const fn supply(name: &'static str, kind: u8, color: &'static str) -> SupplyModel {
        SupplyModel { name, kind, unit: 19, max: 100, level_kind: LevelKind::Measured, color }
    }
    static ALL: [SupplyModel; MAX_SUPPLIES] = [
        supply("Black Toner Cartridge", 21, "black"),
        supply("Cyan Toner Cartridge", 21, "cyan"),
        supply("Magenta Toner Cartridge", 21, "magenta"),
        supply("Yellow Toner Cartridge", 21, "yellow"),
        supply("Black Image Drum", 9, ""),
        supply("Cyan Image Drum", 9, ""),
        supply("Magenta Image Drum", 9, ""),
        supply("Yellow Image Drum", 9, ""),
        supply("Black Developer", 10, ""),
        supply("Cyan Developer", 10, ""),
        supply("Magenta Developer", 10, ""),
        supply("Yellow Developer", 10, ""),
        supply("Waste Toner Box", 4, ""),
        supply("Fuser Unit", 15, ""),
        supply("Transfer Belt", 20, ""),
        supply("Transfer Roller", 20, ""),
        supply("Tray 1 Roller", 1, ""),
        supply("Tray 2 Roller", 1, ""),
        supply("Tray 3 Roller", 1, ""),
        supply("Document Feeder Roller", 1, ""),
        supply("Staple Cartridge", 32, ""),
    ];

    PrinterModel {
        vendor: "OKI",
        model: "C844",
        object_id: "1.3.6.1.4.1.2001.1.1.1.1",
        descr: "OKI OkiLAN 8450e Rev.02.10 : Attached to C844 Rev.03.12",
        device_descr: "C844",
        rfc3805: true,
        serial: "AK########",
        oui: [0x00, 0x80, 0x87],
        color: true,
        display: "Online",
        supplies: &ALL[..supplies.min(ALL.len())],
        vendor_objects: &[("1.3.6.1.4.1.2001.1.1.1.1.11.1.10.45.0", VendorValue::Text("{serial}"))],
    }
}

/// The models' tables, and the devices. A device is created on its first request.
struct Devices {
    spec: ResponderSpec,
    /// The model of all devices. With `None`, they cycle through [`PRINTERS`].
    single_model: Option<PrinterModel>,
    tables: Vec<PrinterTables>,
    slots: HashMap<u32, Slot>,
}

struct Slot {
    device: FleetDevice,
    /// The unanswered requests, one for each arrival.
    unanswered: Vec<OpenRequest>,
    /// When the rate limit allows the next response.
    free_at: Duration,
}

/// A request without its request-id, so that a retransmission is equal to its original.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct OpenRequest {
    sender: SocketAddrV4,
    digest: u64,
    /// It is the GET with which a node looks for a printer, or checks that it reaches one.
    is_probe: bool,
}

impl Devices {
    fn new(spec: &ResponderSpec) -> Devices {
        let single_model = (spec.supplies > 0).then(|| model_with_supplies(spec.supplies));
        let tables = match &single_model {
            Some(model) => vec![PrinterTables::new(model)],
            None => PRINTERS.iter().map(PrinterTables::new).collect(),
        };
        Devices { spec: spec.clone(), single_model, tables, slots: HashMap::new() }
    }

    fn get(&mut self, n: u32) -> &mut Slot {
        let Devices { spec, single_model, tables, slots } = self;
        slots.entry(n).or_insert_with(|| {
            let index = n as usize % tables.len();
            let model = single_model.as_ref().unwrap_or(&PRINTERS[index]);
            let community = spec.community(n);
            let config = CommonDeviceConfig { community: &community, seed: spec.seed };
            let device =
                FleetDevice::printer(spec.address(n), model, &tables[index], Behaviour::default(), &config);
            Slot { device, unanswered: Vec::new(), free_at: Duration::ZERO }
        })
    }
}

/// A response that waits for its send time.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct QueuedResponse {
    due: Duration,
    /// Keeps responses with the same due time in order.
    sequence: u64,
    device: u32,
    request: OpenRequest,
    packet: Vec<u8>,
    is_lost: bool,
}

/// The arrival times of the last second's packets, by the kernel's timestamps.
#[derive(Default)]
struct SlidingSecond {
    first: Option<Duration>,
    recent: VecDeque<Duration>,
}

impl SlidingSecond {
    fn record(&mut self, at: Duration, stats: &mut ResponderStats) {
        let first = *self.first.get_or_insert(at);
        while self.recent.front().is_some_and(|old| at.saturating_sub(*old) >= Duration::from_secs(1)) {
            self.recent.pop_front();
        }
        self.recent.push_back(at);

        stats.second_max = stats.second_max.max(self.recent.len() as u64);
        stats.millis = stats.millis.max(at.saturating_sub(first).as_millis() as u64);
    }
}

/// A bound responder.
pub struct NetworkResponder {
    socket: Socket,
    spec: ResponderSpec,
    devices: Devices,
    stats: Arc<Mutex<ResponderStats>>,
    last_second: SlidingSecond,
    probe_order: ProbeOrder,
    queue: BinaryHeap<Reverse<QueuedResponse>>,
    rng: StdRng,
    last_sequence: u64,
    request: BerRequest,
    request_counts: RequestCounts,
    /// The OIDs of a node's probe.
    probe_names: Vec<Vec<u32>>,
    started: Instant,
}

impl NetworkResponder {
    /// Binds the port on all addresses of the current namespace.
    pub fn bind(spec: &ResponderSpec) -> Result<NetworkResponder> {
        ensure!(spec.every.is_power_of_two(), "one device in {} addresses: not a power of two", spec.every);
        ensure!(spec.supplies <= MAX_SUPPLIES, "{} supplies: at most {MAX_SUPPLIES}", spec.supplies);

        let socket = Socket::new(Domain::IPV4, Type::DGRAM, Some(Protocol::UDP)).context("make a socket")?;
        if setsockopt(&socket, sockopt::RcvBufForce, &SOCKET_BUFFER_BYTES).is_err() {
            let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
        }
        let _ = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);

        setsockopt(&socket, sockopt::Ipv4PacketInfo, &true).context("ask for destinations")?;
        if spec.record {
            setsockopt(&socket, sockopt::ReceiveTimestampns, &true).context("ask for arrival times")?;
        } else {
            socket.attach_filter(&device_filter(spec)).context("attach the filter")?;
        }

        socket.set_nonblocking(true).context("make the socket non-blocking")?;
        let address = std::net::SocketAddr::from((Ipv4Addr::UNSPECIFIED, spec.port));
        socket.bind(&address.into()).with_context(|| format!("listen on port {}", spec.port))?;

        Ok(NetworkResponder {
            socket,
            spec: spec.clone(),
            devices: Devices::new(spec),
            stats: Arc::default(),
            last_second: SlidingSecond::default(),
            probe_order: ProbeOrder::default(),
            queue: BinaryHeap::new(),
            rng: StdRng::seed_from_u64(spec.seed),
            last_sequence: 0,
            request: BerRequest::default(),
            request_counts: RequestCounts::default(),
            probe_names: quire_device::probe_oids().iter().map(|oid| oid.arcs().to_vec()).collect(),
            started: Instant::now(),
        })
    }

    /// Its statistics, which can be read while it serves.
    #[must_use]
    pub fn stats(&self) -> Arc<Mutex<ResponderStats>> {
        Arc::clone(&self.stats)
    }

    /// Answers requests until `stop` is set.
    pub fn serve(mut self, stop: &AtomicBool) -> Result<()> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC).context("make an epoll")?;
        epoll
            .add(self.socket.as_fd(), EpollEvent::new(EpollFlags::EPOLLIN, 0))
            .context("watch the socket")?;

        let control_buffer = nix::cmsg_space!(libc::in_pktinfo, TimeSpec);
        let mut headers = MultiHeaders::<SockaddrIn>::preallocate(BATCH, Some(control_buffer));
        let mut buffers = vec![[0u8; MAX_REQUEST_BYTES]; BATCH];
        let mut events = [EpollEvent::empty()];

        while !stop.load(Ordering::Relaxed) {
            let may_have_more = self.receive(&mut headers, &mut buffers)?;
            self.send_due();
            if may_have_more {
                continue;
            }

            let now = self.started.elapsed();
            let until_due =
                self.queue.peek().map_or(STOP_POLL_INTERVAL, |next| next.0.due.saturating_sub(now));
            let timeout_ms = until_due.min(STOP_POLL_INTERVAL).as_micros().div_ceil(1000);
            match epoll.wait(&mut events, EpollTimeout::from(u16::try_from(timeout_ms).unwrap_or(u16::MAX))) {
                Ok(_) | Err(nix::errno::Errno::EINTR) => {}
                Err(error) => return Err(error).context("wait for packets"),
            }
        }
        Ok(())
    }

    /// Receives and handles one batch of datagrams. Returns whether more may be waiting.
    fn receive(
        &mut self,
        headers: &mut MultiHeaders<SockaddrIn>,
        buffers: &mut [[u8; MAX_REQUEST_BYTES]],
    ) -> Result<bool> {
        let mut slices: Vec<[IoSliceMut<'_>; 1]> =
            buffers.iter_mut().map(|buffer| [IoSliceMut::new(buffer)]).collect();
        let fd = self.socket.as_raw_fd();
        let messages = match recvmmsg(fd, headers, slices.iter_mut(), MsgFlags::MSG_DONTWAIT, None) {
            Ok(messages) => messages,
            Err(nix::errno::Errno::EAGAIN | nix::errno::Errno::EINTR) => return Ok(false),
            // The ICMP error for an earlier response whose client has gone.
            Err(nix::errno::Errno::ECONNREFUSED) => return Ok(true),
            Err(error) => return Err(error).context("receive"),
        };

        let stats = Arc::clone(&self.stats);
        let mut stats = stats.lock();
        let now = self.started.elapsed();
        let mut count = 0;
        for message in messages {
            count += 1;
            let mut destination = None;
            let mut arrived_at = None;
            for control in message.cmsgs().into_iter().flatten() {
                match control {
                    ControlMessageOwned::Ipv4PacketInfo(info) => {
                        destination = Some(Ipv4Addr::from(u32::from_be(info.ipi_addr.s_addr)));
                    }
                    ControlMessageOwned::ScmTimestampns(time) => arrived_at = Some(Duration::from(time)),
                    _ => {}
                }
            }

            let Some(destination) = destination else { continue };
            let Some(source) = message.address else { continue };
            if self.spec.contains(destination) {
                let packet = message.iovs().next().unwrap_or_default();
                let source = SocketAddrV4::new(source.ip(), source.port());
                if let Some(device) = self.admit_packet(packet, destination, arrived_at, &mut stats) {
                    self.queue_response(device, packet, source, now, &mut stats);
                }
            }
        }
        Ok(count == BATCH)
    }

    /// Counts a received packet. Returns the index of the device that gets it, unless the address has no device or
    /// the packet is lost, or is SNMPv3 for a device without a user.
    fn admit_packet(
        &mut self,
        packet: &[u8],
        destination: Ipv4Addr,
        arrived_at: Option<Duration>,
        stats: &mut ResponderStats,
    ) -> Option<u32> {
        let device = self.spec.device_at(destination);
        stats.packets_in += 1;
        stats.bytes_in += packet.len() as u64;
        if let Some(at) = arrived_at {
            self.last_second.record(at, stats);
            let offset = u32::from(destination) - u32::from(self.spec.first);
            self.probe_order.record(offset, device.is_some(), packet, &mut stats.probes);
        }

        let device = device?;
        if self.is_lost() {
            stats.lost += 1;
            return None;
        }
        if ber::is_v3(packet) && !self.spec.has_user(device) {
            stats.engines += 1;
            return None;
        }
        Some(device)
    }

    /// Passes a packet to a device, and queues its response, if any, for the time at which it is due.
    fn queue_response(
        &mut self,
        device: u32,
        packet: &[u8],
        sender: SocketAddrV4,
        now: Duration,
        stats: &mut ResponderStats,
    ) {
        let is_lost = self.is_lost();
        stats.devices += u64::from(!self.devices.slots.contains_key(&device));
        let slot = self.devices.get(device);

        let address = self.spec.address(device);
        let v3 = NoAuthRequest::read(packet);
        let translated = v3.as_ref().map(|request| request.with_community(&self.spec.community(device)));

        let mut response = Vec::new();
        let packet = translated.as_deref().unwrap_or(packet);
        let (class, reply) = slot.device.answer(packet, now, &mut self.request, &mut response);
        match class {
            PacketClass::Request => {}
            PacketClass::Foreign => stats.foreign += 1,
            PacketClass::Set => stats.sets += 1,
        }
        match (v3.as_ref().and_then(|request| request.report(address)), v3) {
            (Some(report), _) => response = report,
            _ if reply == DeviceReply::Silence => return,
            (None, Some(request)) => response = request.response(address, &response).unwrap_or_default(),
            (None, None) => {}
        }

        let is_probe = is_get_of(&self.request, &self.probe_names) || asks_for_identity(&self.request);
        let request = OpenRequest { sender, digest: digest(&self.request), is_probe };
        self.request_counts.record(request.digest, &self.request, &response, stats);

        let start = now.max(slot.free_at);
        let due = start + Duration::from_millis(self.spec.delay);
        if let Some(gap) = Duration::from_secs(1).checked_div(self.spec.answers) {
            slot.free_at = start + gap;
        }
        if due > now {
            count_unanswered(slot, request, stats);
        }

        if self.queue.len() < MAX_QUEUED_RESPONSES {
            self.last_sequence += 1;
            let sequence = self.last_sequence;
            let queued = QueuedResponse { due, sequence, device, request, packet: response, is_lost };
            self.queue.push(Reverse(queued));
        }
    }

    fn is_lost(&mut self) -> bool {
        self.spec.loss > 0 && self.rng.random_range(0..1000) < self.spec.loss
    }

    fn send_due(&mut self) {
        let now = self.started.elapsed();
        let stats = Arc::clone(&self.stats);
        let mut stats = stats.lock();

        while self.queue.peek().is_some_and(|next| next.0.due <= now) {
            let Some(Reverse(response)) = self.queue.pop() else { return };
            let slot = self.devices.get(response.device);
            if let Some(index) = slot.unanswered.iter().position(|other| *other == response.request) {
                slot.unanswered.swap_remove(index);
            }

            if response.is_lost {
                stats.lost += 1;
            } else if self.send(&response) {
                stats.packets_out += 1;
                stats.bytes_out += response.packet.len() as u64;
            }
        }
    }

    /// Sends a response from its device's address. Returns whether the kernel took it.
    fn send(&self, response: &QueuedResponse) -> bool {
        let from = u32::from(self.spec.address(response.device)).to_be();
        let info = libc::in_pktinfo {
            ipi_ifindex: 0,
            ipi_spec_dst: libc::in_addr { s_addr: from },
            ipi_addr: libc::in_addr { s_addr: 0 },
        };
        let to = SockaddrIn::from(response.request.sender);
        let control = [ControlMessage::Ipv4PacketInfo(&info)];
        let slices = [IoSlice::new(&response.packet)];

        let mut tries = 0;
        loop {
            match sendmsg(self.socket.as_raw_fd(), &slices, &control, MsgFlags::empty(), Some(&to)) {
                Ok(_) => return true,
                // Each call reports one pending ICMP error for an earlier response.
                Err(nix::errno::Errno::ECONNREFUSED) if tries < 8 => tries += 1,
                Err(_) => return false,
            }
        }
    }
}

/// Adds a request to the device's unanswered ones, and counts whether it repeats or overlaps them.
fn count_unanswered(slot: &mut Slot, request: OpenRequest, stats: &mut ResponderStats) {
    if slot.unanswered.contains(&request) {
        stats.repeated += 1;
    } else {
        let has_open_read = slot.unanswered.iter().any(|other| !other.is_probe);
        stats.crowded += u64::from(!slot.unanswered.is_empty());
        stats.crowded_reads += u64::from(has_open_read && !request.is_probe);
    }

    slot.unanswered.push(request);
    let distinct: BTreeSet<&OpenRequest> = slot.unanswered.iter().collect();
    let of_sender = distinct.iter().filter(|other| other.sender == request.sender).count();
    stats.in_flight_max = stats.in_flight_max.max(distinct.len() as u64);
    stats.sender_in_flight_max = stats.sender_in_flight_max.max(of_sender as u64);
}

/// Whether a request is a GET of exactly these OIDs.
fn is_get_of(request: &BerRequest, names: &[Vec<u32>]) -> bool {
    request.kind == pdu::GET
        && (0..request.len()).map(|n| request.name(n)).eq(names.iter().map(Vec::as_slice))
}

/// Whether it is the GET with which a reach probe compares a printer: of its serial number, its MAC address, or both.
fn asks_for_identity(request: &BerRequest) -> bool {
    const SERIAL: &[u32] = &[1, 3, 6, 1, 2, 1, 43, 5, 1, 1, 17];
    const MAC: &[u32] = &[1, 3, 6, 1, 2, 1, 2, 2, 1, 6];

    let is_identity = |n| request.name(n).starts_with(SERIAL) || request.name(n).starts_with(MAC);
    request.kind == pdu::GET && request.len() <= 2 && (0..request.len()).any(is_identity)
}

/// A hash of a request without its request-id.
fn digest(request: &BerRequest) -> u64 {
    let mut hasher = DefaultHasher::new();
    let BerRequest { kind, non_repeaters, max_repetitions, raw_varbinds, .. } = request;
    (kind, non_repeaters, max_repetitions, raw_varbinds).hash(&mut hasher);
    hasher.finish()
}

/// How often each request arrived. Only the first [`MAX_COUNTED_REQUESTS`] distinct ones are counted, because
/// the frequent ones come early.
#[derive(Default)]
struct RequestCounts {
    times: HashMap<u64, u64>,
    /// The digest of the request in [`ResponderStats::usual`].
    usual: u64,
}

/// Maximum number of distinct requests that are counted.
const MAX_COUNTED_REQUESTS: usize = 4_096;

impl RequestCounts {
    fn record(&mut self, digest: u64, request: &BerRequest, response: &[u8], stats: &mut ResponderStats) {
        if self.times.len() >= MAX_COUNTED_REQUESTS && !self.times.contains_key(&digest) {
            return;
        }

        let times = self.times.entry(digest).or_default();
        *times += 1;

        if self.usual == digest {
            stats.usual.times = *times;
        } else if *times > stats.usual.times {
            self.usual = digest;
            let varbinds = ber::read_response(response).map(|decoded| decoded.varbinds).unwrap_or_default();
            stats.usual = FrequentRequest {
                times: *times,
                bulk: request.kind == pdu::GETBULK,
                repeats: (request.non_repeaters, request.max_repetitions),
                names: (0..request.len()).map(|n| dotted(request.name(n))).collect(),
                brought: varbinds.iter().map(|varbind| dotted(&varbind.name)).collect(),
            };
        }
    }
}

fn dotted(arcs: &[u32]) -> String {
    arcs.iter().map(u32::to_string).collect::<Vec<_>>().join(".")
}

/// A classic BPF program that passes only packets whose IP destination has a device.
fn device_filter(spec: &ResponderSpec) -> Vec<SockFilter> {
    // SKF_NET_OFF (linux/filter.h) addresses the IP header, in which the destination is at byte 16.
    const DESTINATION: u32 = (-0x10_0000_i32 + 16) as u32;
    const LOAD: u16 = (libc::BPF_LD | libc::BPF_W | libc::BPF_ABS) as u16;
    const SUBTRACT: u16 = (libc::BPF_ALU | libc::BPF_SUB | libc::BPF_K) as u16;
    const AND: u16 = (libc::BPF_ALU | libc::BPF_AND | libc::BPF_K) as u16;
    const AT_LEAST: u16 = (libc::BPF_JMP | libc::BPF_JGE | libc::BPF_K) as u16;
    const EQUAL: u16 = (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16;
    const RETURN: u16 = (libc::BPF_RET | libc::BPF_K) as u16;

    // The offsets of addresses before the first device wrap around, and so exceed `span`.
    let start = spec.first_device_offset();
    let span = spec.devices.saturating_mul(spec.every).min(spec.addresses.saturating_sub(start));
    vec![
        SockFilter::new(LOAD, 0, 0, DESTINATION),
        SockFilter::new(SUBTRACT, 0, 0, u32::from(spec.first) + start),
        SockFilter::new(AT_LEAST, 3, 0, span),
        SockFilter::new(AND, 0, 0, spec.every - 1),
        SockFilter::new(EQUAL, 0, 1, 0),
        SockFilter::new(RETURN, 0, 0, u32::MAX),
        SockFilter::new(RETURN, 0, 0, 0),
    ]
}

#[cfg(test)]
mod tests;
