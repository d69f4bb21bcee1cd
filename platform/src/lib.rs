//! Everything in a node that differs between Linux and Windows.
//!
//! `linux/` and `windows/` have the same modules with the same public items, and this file has the types that both use.
//! `conn_limit`, the TCP listener of the cluster and both consoles, is the same on both systems. It is here so that
//! `quire-cluster` does not depend on `quire-web`.
//!
//! Invariant: no other code of the node is compiled for one system alone. `tests/tests/tidy.rs` enforces this.

#[cfg(target_os = "linux")]
mod linux;
#[cfg(target_os = "linux")]
pub use linux::*;

#[cfg(windows)]
#[expect(unsafe_code, reason = "the Windows API is a C interface")]
mod windows;
#[cfg(windows)]
pub use windows::*;

#[cfg(feature = "conn-limit")]
pub mod conn_limit;
#[cfg(any(windows, test))]
mod supervisor;

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use ipnet::IpNet;

/// An ICMP error for a packet that did not reach its peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IcmpError {
    /// The host exists, and the port is closed.
    ClosedPort,
    /// A port unreachable from another address than the peer's: a firewall rejects the packet in its place.
    Rejected,
    /// There is no such host, as far as a router or this machine knows.
    NoHost,
    /// A router has no route to the host's network (RFC 1812 section 5.2.7.1 codes 0 and 6; RFC 4443 code 0).
    NoNetwork,
    /// A router or firewall blocks the packet (RFC 1812 section 5.2.7.1 codes 9, 10 and 13; RFC 4443 code 1).
    Prohibited,
    /// The packet's TTL ran out, which within a site means a routing loop.
    TimeExceeded,
}

/// A received ICMP error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IcmpMessage {
    /// Where the packet was sent.
    pub peer: SocketAddr,
    pub error: IcmpError,
    /// The host or router that reports it.
    pub sender: Option<IpAddr>,
}

/// What came back for an echo request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PingReply {
    /// An echo reply from this address.
    Echo(Ipv4Addr),
    /// An ICMP error; the peer's port is 0. Only a system without [`udp::REPORTS_ICMP_ERRORS`] passes it on.
    Error(IcmpMessage),
}

/// An echo request (RFC 792). A ping socket and Windows replace the checksum and the identifier; a raw socket sends these.
/// The data tells the reader of a packet capture who sent it.
pub const ECHO_REQUEST: &[u8] = b"\x08\0\x86\xa1Qu\0\x01Quire";
/// The length of an ICMP header, which the data follows.
const ICMP_HEADER_BYTES: usize = 8;

/// The maximum number of datagrams that one call of [`udp::receive`] delivers.
pub const RECEIVE_BATCH: usize = 16;
/// The largest UDP payload. [`udp::receive`] needs this much buffer for each datagram of a batch.
pub const MAX_DATAGRAM_BYTES: usize = 65_535;

/// A network interface of this host.
#[derive(Clone, Debug)]
pub struct HostInterface {
    /// As the system's tools show it.
    pub name: String,
    /// The system's number for it; 0 if it is unknown.
    pub index: u32,
    /// The interface leads to containers or virtual machines. Each system has its own rule for that.
    pub host_internal: bool,
}

/// An address of this host.
#[derive(Clone, Debug)]
pub struct HostAddress {
    pub interface: HostInterface,
    /// The address, with the length of its prefix.
    pub network: IpNet,
    /// The interface is up and has a carrier.
    pub running: bool,
    pub loopback: bool,
    /// The interface is a tunnel or a dial-up link.
    pub point_to_point: bool,
}

/// A route of this host through a gateway.
#[derive(Clone, Debug)]
pub struct GatewayRoute {
    /// The outgoing interface.
    pub interface: HostInterface,
    /// The destination.
    pub to: IpNet,
    /// The gateway.
    pub next: IpAddr,
}

/// The reply to one packet of a traceroute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HopReply {
    /// ICMP time exceeded.
    Exceeded {
        /// The packet's time to live.
        ttl: u32,
        /// The router.
        from: IpAddr,
    },
    /// A reply from the target itself.
    Arrived {
        /// The packet's time to live.
        ttl: u32,
    },
    /// Host unreachable.
    NoHost {
        /// The router.
        from: IpAddr,
    },
    /// Any other ICMP: prohibited, no network, or a port unreachable from another host.
    Refused,
    /// No reply arrived.
    Silence,
}

/// The space of a file system, in bytes.
#[derive(Clone, Copy, Debug)]
pub struct DiskStats {
    pub size: u64,
    /// What an ordinary user can still write.
    pub free: u64,
    /// What this process can still write. That is more for root.
    pub writable: u64,
    /// Free inodes, where the file system counts them.
    pub free_inodes: Option<u64>,
}

/// The result of a check of `quire doctor`: what was found, and what to do about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Diagnosis {
    Ok(String),
    /// A finding that is worth knowing, and an optional fix.
    Note(String, String),
    /// A finding that an operator has to act on, and the fix.
    Problem(String, String),
}

/// A print queue on a USB or parallel port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpoolerQueue {
    /// Windows names a new queue after the printer's make and model, but users rename it.
    pub name: String,
    /// Such as `USB001`.
    pub port: String,
    /// The driver's name, which usually begins with the printer's make and model.
    pub driver: String,
    /// The device that is plugged into the port, if Windows names it.
    pub usb: Option<SpoolerUsbDevice>,
}

/// The USB device behind a port of the spooler.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpoolerUsbDevice {
    /// Such as `USB\VID_03F0&PID_3817\00CNCJP12345`. The last part is the device's serial number, or else a text with `&`
    /// that Windows has made up.
    pub instance_id: String,
    /// The product's name in its USB strings.
    pub product: Option<String>,
}

/// Facts about the machine and this process, for support bundles. A field is empty if the system does not report it.
#[derive(Clone, Debug, Default)]
pub struct SystemInfo {
    /// The kernel's version.
    pub kernel: String,
    /// The system's name and version.
    pub system: String,
    /// The machine's memory, with its unit.
    pub memory: String,
    /// The available part of that memory.
    pub memory_available: String,
    /// The load averages.
    pub load: String,
    /// This process's resident memory.
    pub process_memory: String,
    /// This process's thread count.
    pub threads: String,
    /// This process's seccomp mode.
    pub seccomp: String,
    /// This process's open descriptors or handles.
    pub files: usize,
}

/// A request to stop this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopSignal {
    /// Ctrl-C.
    Interrupt,
    /// SIGTERM, or a request of the service manager.
    Terminate,
}

/// The node's ends of the anonymous pipes that carry a browser's DevTools protocol.
#[derive(Debug)]
pub struct DevToolsPipes {
    /// To the browser.
    pub commands: io::PipeWriter,
    /// From the browser: replies and events.
    pub messages: io::PipeReader,
}

/// The TCP ports on which other machines reach the service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ServicePorts {
    /// For other nodes.
    pub cluster: u16,
    /// `None` for a console that listens on loopback.
    pub console: Option<u16>,
}

/// Where the installed service keeps its files.
#[derive(Clone, Debug)]
pub struct ServicePaths {
    /// The file of `--config`.
    pub config: PathBuf,
    /// The data directory.
    pub data: PathBuf,
}

/// A service manager that the program itself must talk to, and the set-up that the installer leaves to the program.
/// Under systemd, the unit and the package do all of this.
pub trait ServiceManager: Sync {
    fn paths(&self) -> io::Result<ServicePaths>;
    /// Creates the directories, with access only for the service and administrators.
    fn create_directories(&self) -> io::Result<()>;
    /// Registers the updater's service, sets the privileges and restarts of both services, and adds the firewall
    /// rules. An administrator's changes to them are kept.
    fn configure(&self, ports: ServicePorts) -> io::Result<()>;
    /// Removes the firewall rules, and the updater's service and keys.
    fn unconfigure(&self) -> io::Result<()>;
    /// Runs `node` as the service, and again after each sleep of the machine. `node` must stop on a [`StopSignal`],
    /// and return false after a failure.
    fn run(&self, node: Box<dyn Fn() -> bool + Send + Sync>) -> io::Result<()>;
    /// Opens the rotating log files.
    fn open_log(&self) -> io::Result<Box<dyn io::Write + Send>>;
    /// Writes an error to the system's log.
    fn log_failure(&self, text: &str);
    /// Opens a page in the user's browser whose content only an administrator can produce. The page is written to a
    /// private file, either by `write`, or by this program, started again as an administrator with `arguments` and the
    /// file's path.
    fn open_secret_page(&self, arguments: &str, write: &dyn Fn(&Path)) -> io::Result<()>;
    /// Shows an error to a user who has no terminal.
    fn show_error(&self, text: &str);
}
