//! User-space Ethernet switch between network namespaces.
//!
//! It drops, delays and blocks frames, separately for each direction of each pair of ports, and records which
//! node queried which device when. `tc netem` does less of this, and many kernels lack it, including that of
//! the project's machines. This switch works wherever veth and packet sockets exist, and a seed decides its
//! losses.
//!
//! Order is preserved: a frame never overtakes another between the same two ports.
//!
//! API: [`Switch::start`], [`Switch::set`], [`Switch::counts`], [`Switch::requests`].

use anyhow::{Context, Result, ensure};
use nix::errno::Errno;
use nix::ifaddrs::getifaddrs;
use nix::libc;
use nix::sys::epoll::{Epoll, EpollCreateFlags, EpollEvent, EpollFlags, EpollTimeout};
use nix::sys::socket::{
    AddressFamily, ControlMessageOwned, LinkAddr, MsgFlags, SockFlag, SockProtocol, SockType, bind, recvmsg,
    send, setsockopt, socket, sockopt,
};
use nix::sys::time::TimeSpec;
use quire_tests::netns::enter_netns;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::io::IoSliceMut;
use std::net::Ipv4Addr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

/// Frames received from one port before the next port gets its turn.
const BURST: usize = 64;
/// Limit of the delay queue, far more than a cluster sends during a delay of 200 ms. Further frames are dropped, as in
/// a real queue.
const MAX_QUEUED_FRAMES: usize = 20_000;
/// How often the thread checks whether to stop.
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Size of the receive buffer. veth delivers longer frames only with segmentation offload.
const MAX_FRAME_BYTES: usize = 66_000;
const ETHERNET_HEADER_BYTES: usize = 14;
/// IP protocol numbers.
const TCP: u8 = 6;
const UDP: u8 = 17;
const SNMP_PORT: u16 = 161;

/// The cut, loss and delay of one direction between two ports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Impairment {
    /// No frame arrives.
    pub cut: bool,
    /// Frames lost per 1,000.
    pub loss: u32,
    pub delay: Duration,
    /// The maximum random delay that is added to `delay`.
    pub jitter: Duration,
    /// Larger IP packets vanish without an ICMP error.
    pub max_packet_bytes: Option<usize>,
}

/// An SNMP request to a device, or its response, as it arrived from the sender's port, whether or not it was
/// delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CapturedPacket {
    /// The kernel's receive timestamp, since the switch was started.
    pub at: Duration,
    /// The switch port of the node that sent the request.
    pub port: usize,
    /// The device's address.
    pub to: Ipv4Addr,
}

/// Frame counts by outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FrameCounts {
    /// Delivered.
    pub carried: u64,
    /// Held back by a delay.
    pub delayed: u64,
    /// Lost at random.
    pub lost: u64,
    /// Blocked by a cut or a packet size limit.
    pub cut: u64,
    /// Dropped because the delay queue was full or the kernel refused them, as it does for an unplugged cable.
    pub dropped: u64,
}

#[derive(Debug)]
struct Shared {
    /// Indexed by source port, then by destination port.
    impairments: Mutex<Vec<Vec<Impairment>>>,
    counts: Mutex<FrameCounts>,
    requests: Mutex<Vec<CapturedPacket>>,
    responses: Mutex<Vec<CapturedPacket>>,
    stop: AtomicBool,
}

/// A running switch, stopped on drop.
#[derive(Debug)]
pub struct Switch {
    started_at: Instant,
    shared: Arc<Shared>,
    thread: Option<JoinHandle<Result<()>>>,
}

impl Switch {
    /// Connects these interfaces of a namespace. Their indexes are the port numbers.
    pub fn start(namespace: &str, interfaces: &[String], seed: u64) -> Result<Switch> {
        let ports = interfaces.len();
        let shared = Arc::new(Shared {
            impairments: Mutex::new(vec![vec![Impairment::default(); ports]; ports]),
            counts: Mutex::default(),
            requests: Mutex::default(),
            responses: Mutex::default(),
            stop: AtomicBool::new(false),
        });

        let (ready_sender, ready) = std::sync::mpsc::sync_channel(1);
        let namespace = namespace.to_owned();
        let interfaces = interfaces.to_vec();
        let relay_shared = Arc::clone(&shared);
        let started_at = Instant::now();
        let wall_start = SystemTime::now();
        let thread = std::thread::spawn(move || {
            let opened = enter_netns(&namespace)
                .and_then(|()| Relay::open(&interfaces, relay_shared, seed, wall_start));
            match opened {
                Ok(relay) => {
                    let _ = ready_sender.send(Ok(()));
                    relay.run()
                }
                Err(error) => {
                    let _ = ready_sender.send(Err(error));
                    Ok(())
                }
            }
        });

        ready.recv().context("the switch's thread ended")??;
        Ok(Switch { started_at, shared, thread: Some(thread) })
    }

    /// Changes the impairment of the direction from one port to another.
    pub fn set(&self, from: usize, to: usize, change: impl FnOnce(&mut Impairment)) {
        if let Some(impairment) = self.shared.impairments.lock().get_mut(from).and_then(|row| row.get_mut(to))
        {
            change(impairment);
        }
    }

    /// When the switch was started: the origin of [`CapturedPacket::at`].
    #[must_use]
    pub fn started_at(&self) -> Instant {
        self.started_at
    }

    #[must_use]
    pub fn counts(&self) -> FrameCounts {
        *self.shared.counts.lock()
    }

    /// The requests to devices so far, in the order of each sender.
    #[must_use]
    pub fn requests(&self) -> Vec<CapturedPacket> {
        self.shared.requests.lock().clone()
    }

    /// The responses of devices so far.
    #[must_use]
    pub fn responses(&self) -> Vec<CapturedPacket> {
        self.shared.responses.lock().clone()
    }

    /// Fails with the cause if the switch's thread has ended.
    pub fn ensure_running(&mut self) -> Result<()> {
        match self.thread.take() {
            Some(thread) if thread.is_finished() => match thread.join() {
                Ok(ended) => ended.and_then(|()| anyhow::bail!("the switch ended")),
                Err(_) => anyhow::bail!("the switch panicked"),
            },
            thread => {
                ensure!(thread.is_some(), "the switch has ended");
                self.thread = thread;
                Ok(())
            }
        }
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct QueuedFrame {
    due: Instant,
    /// Keeps frames with the same due time in order.
    sequence: u64,
    to: usize,
    frame: Vec<u8>,
}

/// The state of the switch's thread.
struct Relay {
    ports: Vec<OwnedFd>,
    shared: Arc<Shared>,
    /// The port at which each MAC address was last seen.
    mac_table: HashMap<[u8; 6], usize>,
    queue: BinaryHeap<Reverse<QueuedFrame>>,
    /// When the latest frame is due, by source and destination port.
    last_due: Vec<Vec<Instant>>,
    rng: StdRng,
    last_sequence: u64,
    /// The wall-clock time at which the switch was started.
    wall_start: SystemTime,
}

impl Relay {
    fn open(interfaces: &[String], shared: Arc<Shared>, seed: u64, wall_start: SystemTime) -> Result<Relay> {
        let ports: Vec<OwnedFd> = interfaces.iter().map(|name| open_port(name)).collect::<Result<_>>()?;
        let last_due = vec![vec![Instant::now(); ports.len()]; ports.len()];
        Ok(Relay {
            ports,
            shared,
            mac_table: HashMap::new(),
            queue: BinaryHeap::new(),
            last_due,
            rng: StdRng::seed_from_u64(seed),
            last_sequence: 0,
            wall_start,
        })
    }

    fn run(mut self) -> Result<()> {
        let epoll = Epoll::new(EpollCreateFlags::EPOLL_CLOEXEC).context("make an epoll")?;
        for (n, port) in self.ports.iter().enumerate() {
            epoll
                .add(port.as_fd(), EpollEvent::new(EpollFlags::EPOLLIN, n as u64))
                .context("watch a port")?;
        }

        let mut events = vec![EpollEvent::empty(); self.ports.len()];
        let mut buffer = vec![0u8; MAX_FRAME_BYTES];
        while !self.shared.stop.load(Ordering::Relaxed) {
            let ready = match epoll.wait(&mut events, self.poll_timeout()) {
                Ok(ready) => ready,
                Err(Errno::EINTR) => 0,
                Err(error) => return Err(error).context("wait for frames"),
            };

            for event in &events[..ready] {
                self.receive(event.data() as usize, &mut buffer)?;
            }
            self.send_due();
        }
        Ok(())
    }

    /// The time until the next queued frame is due, or until the next check of the stop flag.
    fn poll_timeout(&self) -> EpollTimeout {
        let until_due = self.queue.peek().map(|next| next.0.due.saturating_duration_since(Instant::now()));
        let timeout = until_due.unwrap_or(STOP_POLL_INTERVAL).min(STOP_POLL_INTERVAL);
        EpollTimeout::from(u16::try_from(timeout.as_micros().div_ceil(1000)).unwrap_or(u16::MAX))
    }

    /// Receives and handles up to [`BURST`] frames from a port.
    fn receive(&mut self, from: usize, buffer: &mut [u8]) -> Result<()> {
        for _ in 0..BURST {
            let mut control_buffer = nix::cmsg_space!(TimeSpec);
            let mut slices = [IoSliceMut::new(buffer)];
            let fd = self.ports[from].as_raw_fd();
            let received =
                recvmsg::<LinkAddr>(fd, &mut slices, Some(&mut control_buffer), MsgFlags::MSG_DONTWAIT);
            let (length, outgoing, at) = match received {
                Ok(received) => {
                    let at = received.cmsgs().ok().into_iter().flatten().find_map(|control| match control {
                        ControlMessageOwned::ScmTimestampns(time) => Some(UNIX_EPOCH + Duration::from(time)),
                        _ => None,
                    });
                    let outgoing =
                        received.address.is_some_and(|from| from.pkttype() == libc::PACKET_OUTGOING);
                    (received.bytes, outgoing, at)
                }
                Err(Errno::EAGAIN | Errno::EINTR) => return Ok(()),
                // The cable was unplugged.
                Err(Errno::ENETDOWN) => return Ok(()),
                Err(error) => return Err(error).context("receive a frame"),
            };

            // A packet socket also receives the frames that the switch itself sent.
            if !outgoing && length >= ETHERNET_HEADER_BYTES {
                let at = at.unwrap_or_else(SystemTime::now);
                self.handle_frame(from, at, &buffer[..length]);
            }
        }
        Ok(())
    }

    fn handle_frame(&mut self, from: usize, at: SystemTime, frame: &[u8]) {
        let mac_at = |offset: usize| <[u8; 6]>::try_from(&frame[offset..offset + 6]).unwrap_or_default();
        let destination = mac_at(0);
        let source = mac_at(6);
        self.mac_table.insert(source, from);
        let destination_port = self.mac_table.get(&destination).copied();

        let at = at.duration_since(self.wall_start).unwrap_or_default();
        if let Some(device) = request_target(frame) {
            self.shared.requests.lock().push(CapturedPacket { at, port: from, to: device });
        } else if let Some(device) = response_source(frame)
            && let Some(port) = destination_port
        {
            self.shared.responses.lock().push(CapturedPacket { at, port, to: device });
        }

        let mut frame = frame.to_vec();
        fill_checksum(&mut frame);
        match destination_port {
            Some(port) if port == from => {}
            Some(port) => self.forward(from, port, frame),
            None => {
                for port in (0..self.ports.len()).filter(|port| *port != from) {
                    self.forward(from, port, frame.clone());
                }
            }
        }
    }

    fn forward(&mut self, from: usize, to: usize, frame: Vec<u8>) {
        let impairment = self.shared.impairments.lock()[from][to];
        let mut counts = self.shared.counts.lock();
        let is_too_large =
            impairment.max_packet_bytes.is_some_and(|max| frame.len() - ETHERNET_HEADER_BYTES > max);
        if impairment.cut || is_too_large {
            counts.cut += 1;
            return;
        }
        if impairment.loss > 0 && self.rng.random_range(0..1000) < impairment.loss {
            counts.lost += 1;
            return;
        }

        let now = Instant::now();
        let jitter = match impairment.jitter.as_micros() as u64 {
            0 => Duration::ZERO,
            max => Duration::from_micros(self.rng.random_range(0..=max)),
        };
        let due = (now + impairment.delay + jitter).max(self.last_due[from][to]);
        self.last_due[from][to] = due;

        if due > now {
            counts.delayed += 1;
            if self.queue.len() >= MAX_QUEUED_FRAMES {
                counts.dropped += 1;
                return;
            }
            self.last_sequence += 1;
            self.queue.push(Reverse(QueuedFrame { due, sequence: self.last_sequence, to, frame }));
        } else {
            count_send(send_to(&self.ports[to], &frame), &mut counts);
        }
    }

    fn send_due(&mut self) {
        let now = Instant::now();
        while self.queue.peek().is_some_and(|next| next.0.due <= now) {
            let Some(Reverse(next)) = self.queue.pop() else { return };
            count_send(send_to(&self.ports[next.to], &next.frame), &mut self.shared.counts.lock());
        }
    }
}

fn count_send(sent: bool, counts: &mut FrameCounts) {
    counts.carried += u64::from(sent);
    counts.dropped += u64::from(!sent);
}

fn send_to(port: &OwnedFd, frame: &[u8]) -> bool {
    send(port.as_raw_fd(), frame, MsgFlags::MSG_DONTWAIT).is_ok()
}

/// Opens a packet socket that receives all frames of one interface.
fn open_port(interface: &str) -> Result<OwnedFd> {
    let fd = socket(AddressFamily::Packet, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::EthAll)
        .context("make a packet socket")?;
    setsockopt(&fd, sockopt::ReceiveTimestampns, &true).context("ask for arrival times")?;
    setsockopt(&fd, sockopt::RcvBuf, &(4 << 20)).context("ask for a buffer")?;

    let found = getifaddrs().context("list the interfaces")?.find_map(|found| {
        let link = *found.address.as_ref()?.as_link_addr()?;
        (found.interface_name == interface).then_some(link)
    });
    let link = found.with_context(|| format!("there is no interface {interface}"))?;
    bind(fd.as_raw_fd(), &link).with_context(|| format!("listen on {interface}"))?;
    Ok(fd)
}

/// The offset of an IPv4 packet's payload in its frame, and its protocol. `None` for other frames and for fragments.
fn ip_payload(frame: &[u8]) -> Option<(usize, u8)> {
    let header = frame.get(ETHERNET_HEADER_BYTES..34)?;
    let is_ipv4 = frame[12..14] == [0x08, 0x00] && header[0] >> 4 == 4;
    let is_fragment = u16::from_be_bytes([header[6], header[7]]) & 0x3FFF != 0;
    if !is_ipv4 || is_fragment {
        return None;
    }

    let header_bytes = usize::from(header[0] & 15) * 4;
    Some((ETHERNET_HEADER_BYTES + header_bytes, header[9]))
}

/// The device's address, if the frame is an SNMP request.
fn request_target(frame: &[u8]) -> Option<Ipv4Addr> {
    let (payload, protocol) = ip_payload(frame)?;
    let destination_port = frame.get(payload + 2..payload + 4)?;
    let destination: [u8; 4] = frame[30..34].try_into().ok()?;
    (protocol == UDP && destination_port == SNMP_PORT.to_be_bytes()).then(|| destination.into())
}

/// The device's address, if the frame is an SNMP response.
fn response_source(frame: &[u8]) -> Option<Ipv4Addr> {
    let (payload, protocol) = ip_payload(frame)?;
    let source_port = frame.get(payload..payload + 2)?;
    let source: [u8; 4] = frame[26..30].try_into().ok()?;
    (protocol == UDP && source_port == SNMP_PORT.to_be_bytes()).then(|| source.into())
}

/// Computes the TCP or UDP checksum (RFC 1071). veth offloads it to hardware that does not exist, so the
/// switch must fill it in.
fn fill_checksum(frame: &mut [u8]) {
    const IPV6_PAYLOAD: usize = ETHERNET_HEADER_BYTES + 40;

    let length_at = |at: usize| usize::from(u16::from_be_bytes([frame[at], frame[at + 1]]));
    let (payload, protocol, addresses, end) = match ip_payload(frame) {
        Some((payload, protocol)) => (payload, protocol, 26..34, ETHERNET_HEADER_BYTES + length_at(16)),
        None if frame.len() > IPV6_PAYLOAD && frame[12..14] == [0x86, 0xDD] => {
            (IPV6_PAYLOAD, frame[20], 22..IPV6_PAYLOAD, IPV6_PAYLOAD + length_at(18))
        }
        None => return,
    };

    let field = match protocol {
        TCP => payload + 16,
        UDP => payload + 6,
        _ => return,
    };
    if end > frame.len() || field + 2 > end {
        return;
    }
    // Zero means that the datagram has no checksum.
    if protocol == UDP && frame[field..field + 2] == [0, 0] {
        return;
    }

    frame[field..field + 2].fill(0);
    let sum_words = |bytes: &[u8]| {
        let word = |pair: &[u8]| u32::from(pair[0]) << 8 | u32::from(pair.get(1).copied().unwrap_or(0));
        bytes.chunks(2).map(word).sum::<u32>()
    };
    let pseudo_header = sum_words(&frame[addresses]) + u32::from(protocol) + (end - payload) as u32;
    let mut total = pseudo_header + sum_words(&frame[payload..end]);
    while total > 0xFFFF {
        total = (total & 0xFFFF) + (total >> 16);
    }

    let checksum = match !(total as u16) {
        0 => 0xFFFF,
        other => other,
    };
    frame[field..field + 2].copy_from_slice(&checksum.to_be_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A UDP datagram from 10.79.0.1 to port 161 of 10.76.0.17, with a placeholder checksum.
    fn frame() -> Vec<u8> {
        let mut frame = vec![2, 0, 0, 0, 0, 1, 2, 0, 0, 0, 0, 2, 8, 0];
        frame.extend([0x45, 0, 0, 31, 0, 0, 0x40, 0, 64, 17, 0, 0, 10, 79, 0, 1, 10, 76, 0, 17]);
        frame.extend([0x30, 0x39, 0, 161, 0, 11, 0xAB, 0xCD, b'a', b'b', b'c']);
        frame
    }

    #[test]
    #[ignore = "full tier"]
    fn test_switch_recognises_snmp_requests_and_responses_by_their_port() {
        assert_eq!(request_target(&frame()), Some(Ipv4Addr::new(10, 76, 0, 17)));

        let mut other = frame();
        other[37] = 162;
        assert_eq!((request_target(&other), response_source(&other)), (None, None));

        other[34..38].copy_from_slice(&[0, 161, 0x30, 0x39]);
        assert_eq!(
            (request_target(&other), response_source(&other)),
            (None, Some(Ipv4Addr::new(10, 79, 0, 1)))
        );

        let mut fragment = frame();
        fragment[20] = 0x20;
        assert_eq!(request_target(&fragment), None, "a fragment has no ports");
        assert_eq!(request_target(&frame()[..30]), None);
    }

    #[test]
    #[ignore = "full tier"]
    fn test_switch_fills_in_a_valid_udp_checksum_and_leaves_an_absent_one_absent() {
        let mut filled = frame();
        fill_checksum(&mut filled);
        assert_ne!(filled[40..42], [0xAB, 0xCD]);

        // Over pseudo-header and packet, the checksum included, the sum is all ones (RFC 1071).
        let pseudo: Vec<u8> = [&filled[26..34], &[0, 17, 0, 11], &filled[34..], &[0]].concat();
        let mut sum: u32 = pseudo.chunks(2).map(|two| u32::from(two[0]) << 8 | u32::from(two[1])).sum();
        while sum > 0xFFFF {
            sum = (sum & 0xFFFF) + (sum >> 16);
        }
        assert_eq!(sum, 0xFFFF);

        let mut without_checksum = frame();
        without_checksum[40..42].fill(0);
        fill_checksum(&mut without_checksum);
        assert_eq!(without_checksum[40..42], [0, 0], "a datagram without a checksum stays so");
    }
}
