//! One simulated SNMP device: an SNMPv1 and v2c agent over a table of objects, with the faults of real
//! devices.
//!
//! It is sans-IO: it takes a packet and the time, and may return a packet and a delay. It plays the part of
//! third-party firmware, so it must never use the node's own codec.
//!
//! API: [`FleetDevice::printer`], [`FleetDevice::other`], [`FleetDevice::answer`], [`FleetDevice::truth`],
//! [`FleetDevice::levels`], [`Behaviour`].

use crate::ber::{self, BerRequest, BerValue, V1, pdu, tag};
use crate::mib::{MibCell, MibRow, MibTable};
use crate::models::{NonPrinterModel, PrinterModel};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

/// Error statuses of RFC 3416.
mod status {
    pub(super) const TOO_BIG: i64 = 1;
    pub(super) const NO_SUCH_NAME: i64 = 2;
    pub(super) const NOT_WRITABLE: i64 = 17;
}

const PAGES_PER_MINUTE: u64 = 6;

/// The most repetitions that a device returns to one GETBULK, whatever was requested.
const MAX_REPETITIONS: i64 = 100;

/// The delays and faults of a device. The default has none.
#[derive(Debug, Clone, PartialEq)]
pub struct Behaviour {
    /// The time between a request and its response.
    pub latency: Duration,
    /// The percentage of requests that are lost.
    pub loss_percent: u8,
    /// The device starts asleep, and falls asleep again after this long without a request. It drops the request that
    /// wakes it, and all requests during the following [`Behaviour::wake_time`].
    pub sleeps_after: Option<Duration>,
    /// How long the device takes to wake up: 2 to 5 s on office printers.
    pub wake_time: Duration,
    /// Never answers GETBULK.
    pub bulk_broken: bool,
    /// Never answers SNMPv2c.
    pub v1_only: bool,
    /// Never answers at all.
    pub silent: bool,
    /// The longest response that it sends. Instead of a longer one it sends tooBig (RFC 3416 §4.2.1).
    pub max_message_bytes: usize,
}

impl Default for Behaviour {
    fn default() -> Self {
        Behaviour {
            latency: Duration::ZERO,
            loss_percent: 0,
            sleeps_after: None,
            wake_time: Duration::from_secs(3),
            bulk_broken: false,
            v1_only: false,
            silent: false,
            max_message_bytes: 1472,
        }
    }
}

/// What discovery should report for a device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroundTruth {
    pub address: Ipv4Addr,
    pub printer: bool,
    pub vendor: String,
    pub model: String,
    /// `None` for a device that is not a printer.
    pub serial: Option<String>,
    /// MAC address, lower case with colons.
    pub mac: String,
    /// prtMarkerLifeCount at the start; it grows from there.
    pub total: Option<u64>,
    /// The share of colour pages in the total.
    pub color_percent: u64,
    /// Rows of prtMarkerSuppliesTable.
    pub supplies: usize,
    /// Whether its first supply is nearly empty.
    pub low: bool,
    /// Whether it never answers.
    pub silent: bool,
}

/// The meters on a printer's counter page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SimulatedPanel {
    pub mono: u64,
    pub color: u64,
}

impl GroundTruth {
    /// The meters at `now`, which counts from the fleet's start.
    pub(crate) fn panel(&self, now: Duration) -> SimulatedPanel {
        let total = self.total.unwrap_or(0) + now.as_secs() * PAGES_PER_MINUTE / 60;
        let color = total * self.color_percent / 100;
        SimulatedPanel { mono: total - color, color }
    }
}

/// Whether and when a device responds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeviceReply {
    /// Nothing is sent.
    Silence,
    /// The response is to be sent after this delay.
    After(Duration),
}

/// The kind of a received packet, for a fleet's statistics.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PacketClass {
    /// A well-formed request with the right community.
    Request,
    /// Undecodable, of another version, or with another community.
    Foreign,
    /// A SET request, which a node must never send.
    Set,
}

/// The level of each supply, in percent. A test can change it through a clone while the device runs.
pub type SupplyLevels = Arc<[AtomicU8; 8]>;

/// The two tables that all printers of a model share.
#[derive(Debug)]
pub struct PrinterTables {
    normal: Arc<MibTable>,
    /// For a printer whose first supply is nearly empty.
    low_supply: Arc<MibTable>,
}

impl PrinterTables {
    #[must_use]
    pub fn new(model: &PrinterModel) -> PrinterTables {
        PrinterTables {
            normal: Arc::new(MibTable::printer(model, false)),
            low_supply: Arc::new(MibTable::printer(model, true)),
        }
    }
}

/// A simulated device.
#[derive(Debug)]
pub struct FleetDevice {
    truth: GroundTruth,
    table: Arc<MibTable>,
    community: Vec<u8>,
    behaviour: Behaviour,
    name: String,
    location: String,
    mac: [u8; 6],
    levels: SupplyLevels,
    rng: StdRng,
    /// When it finished, or will finish, waking up.
    awake_since: Option<Duration>,
    last_request_at: Duration,
}

/// What all devices of a fleet have in common.
#[derive(Debug, Clone)]
pub struct CommonDeviceConfig<'a> {
    /// Read community.
    pub community: &'a str,
    /// Seeds serials, MAC addresses, counters and levels.
    pub seed: u64,
}

impl FleetDevice {
    /// A printer at `address`. One in eight has a nearly empty first supply.
    #[must_use]
    pub fn printer(
        address: Ipv4Addr,
        model: &PrinterModel,
        tables: &PrinterTables,
        behaviour: Behaviour,
        config: &CommonDeviceConfig<'_>,
    ) -> FleetDevice {
        let mut device = FleetDevice::base(address, model.oui, &tables.normal, behaviour, config);

        let low = device.rng.random_range(0..8) == 0;
        if low {
            device.levels[0].store(4, Ordering::Relaxed);
            device.table = Arc::clone(&tables.low_supply);
        }
        device.truth.total = Some(device.rng.random_range(100..900_000));
        device.truth.color_percent = if model.color { device.rng.random_range(5..60) } else { 0 };

        device.truth.printer = true;
        device.truth.vendor = model.vendor.to_owned();
        device.truth.model = model.model.to_owned();
        device.truth.serial = Some(generate_serial(model.serial, u32::from(address), &mut device.rng));
        device.truth.supplies = model.supplies.len();
        device.truth.low = low;
        device
    }

    /// A device at `address` that is not a printer.
    #[must_use]
    pub fn other(
        address: Ipv4Addr,
        model: &NonPrinterModel,
        table: &Arc<MibTable>,
        behaviour: Behaviour,
        config: &CommonDeviceConfig<'_>,
    ) -> FleetDevice {
        let mut device = FleetDevice::base(address, model.oui, table, behaviour, config);
        device.truth.vendor = model.vendor.to_owned();
        device.truth.model = model.model.to_owned();
        device
    }

    /// The part that printers and other devices have in common.
    fn base(
        address: Ipv4Addr,
        oui: [u8; 3],
        table: &Arc<MibTable>,
        behaviour: Behaviour,
        config: &CommonDeviceConfig<'_>,
    ) -> FleetDevice {
        let key = u64::from(u32::from(address));
        let mut rng = StdRng::seed_from_u64(config.seed ^ key.wrapping_mul(0x9E37_79B9_7F4A_7C15));
        // The low 24 bits of the IP address follow the maker's OUI, which makes the MAC address unique.
        let [_, a, b, c] = address.octets();
        let mac = [oui[0], oui[1], oui[2], a ^ config.seed as u8, b, c];
        let levels = Arc::new(std::array::from_fn(|_| AtomicU8::new(rng.random_range(12..=100))));

        FleetDevice {
            truth: GroundTruth {
                address,
                printer: false,
                vendor: String::new(),
                model: String::new(),
                serial: None,
                mac: mac.map(|octet| format!("{octet:02x}")).join(":"),
                total: None,
                color_percent: 0,
                supplies: 0,
                low: false,
                silent: behaviour.silent,
            },
            table: Arc::clone(table),
            community: config.community.as_bytes().to_vec(),
            behaviour,
            name: format!("dev{:02x}{:02x}{:02x}", mac[3], mac[4], mac[5]),
            location: format!("Building {}, floor {}", ['A', 'B', 'C'][usize::from(c % 3)], b % 5),
            mac,
            levels,
            rng,
            awake_since: None,
            last_request_at: Duration::ZERO,
        }
    }

    /// The same device, with a room as its location.
    #[must_use]
    pub fn in_room(mut self) -> FleetDevice {
        self.location = format!("Room {}", 100 + u32::from(self.truth.address.octets()[3]));
        self
    }

    /// The same device at another address.
    #[must_use]
    pub fn moved_to(mut self, address: Ipv4Addr) -> FleetDevice {
        self.truth.address = address;
        self
    }

    #[must_use]
    pub fn truth(&self) -> &GroundTruth {
        &self.truth
    }

    /// The levels of its supplies, to be changed by a test.
    #[must_use]
    pub fn levels(&self) -> SupplyLevels {
        Arc::clone(&self.levels)
    }

    /// Handles one packet at `now` (since the fleet's start) and writes the response, if any, to `out`. `request` is
    /// scratch space.
    pub fn answer(
        &mut self,
        packet: &[u8],
        now: Duration,
        request: &mut BerRequest,
        out: &mut Vec<u8>,
    ) -> (PacketClass, DeviceReply) {
        if request.read(packet).is_none() || request.community != self.community {
            return (PacketClass::Foreign, DeviceReply::Silence);
        }

        let class = if request.kind == pdu::SET { PacketClass::Set } else { PacketClass::Request };
        if self.drops_request(request, now) {
            return (class, DeviceReply::Silence);
        }

        match request.kind {
            pdu::GET => self.get(request, now, out),
            pdu::GETNEXT => self.get_next(request, now, out),
            pdu::GETBULK if request.version != V1 => self.get_bulk(request, now, out),
            pdu::SET => refuse_set(request, out),
            _ => return (class, DeviceReply::Silence),
        }
        (class, DeviceReply::After(self.behaviour.latency))
    }

    fn drops_request(&mut self, request: &BerRequest, now: Duration) -> bool {
        let asleep = self.is_asleep(now);
        let behaviour = &self.behaviour;
        asleep
            || behaviour.silent
            || (behaviour.v1_only && request.version != V1)
            || (behaviour.bulk_broken && request.kind == pdu::GETBULK)
            || (behaviour.loss_percent > 0 && self.rng.random_range(0..100) < behaviour.loss_percent)
    }

    /// Notes a request at `now`, which starts to wake the device, and returns whether the device is not awake yet.
    fn is_asleep(&mut self, now: Duration) -> bool {
        let Some(sleeps_after) = self.behaviour.sleeps_after else { return false };
        let idle = now.saturating_sub(self.last_request_at);
        self.last_request_at = now;
        if idle > sleeps_after {
            self.awake_since = None;
        }

        let awake_since = *self.awake_since.get_or_insert(now + self.behaviour.wake_time);
        now < awake_since
    }

    /// RFC 1157 §4.1.2, RFC 3416 §4.2.1.
    fn get(&self, request: &BerRequest, now: Duration, out: &mut Vec<u8>) {
        let mut varbinds = Vec::with_capacity(512);
        for n in 0..request.len() {
            let name = request.name(n);
            match self.table.get(name).filter(|row| fits_version(row, request.version)) {
                Some(row) => self.push_row(&mut varbinds, row, now),
                None if request.version == V1 => {
                    return write_error(out, request, status::NO_SUCH_NAME, n + 1);
                }
                None => {
                    let has_object = self.table.has_object(name);
                    let exception = if has_object { tag::NO_SUCH_INSTANCE } else { tag::NO_SUCH_OBJECT };
                    ber::push_varbind(&mut varbinds, &ber::encode_oid(name), BerValue::Empty(exception));
                }
            }
        }

        self.respond(request, &varbinds, out);
    }

    /// RFC 1157 §4.1.3, RFC 3416 §4.2.2.
    fn get_next(&self, request: &BerRequest, now: Duration, out: &mut Vec<u8>) {
        let mut varbinds = Vec::with_capacity(512);
        for n in 0..request.len() {
            let name = request.name(n);
            match self.next_row(self.table.after(name), request.version) {
                Some(row) => self.push_row(&mut varbinds, row, now),
                None if request.version == V1 => {
                    return write_error(out, request, status::NO_SUCH_NAME, n + 1);
                }
                None => {
                    ber::push_varbind(
                        &mut varbinds,
                        &ber::encode_oid(name),
                        BerValue::Empty(tag::END_OF_MIB_VIEW),
                    );
                }
            }
        }

        self.respond(request, &varbinds, out);
    }

    /// RFC 3416 §4.2.3. The response is cut to the varbinds that fit, which is not an error.
    fn get_bulk(&self, request: &BerRequest, now: Duration, out: &mut Vec<u8>) {
        let capacity = self.varbind_capacity(request);
        let mut varbinds = Vec::with_capacity(capacity);
        let non_repeaters = usize::try_from(request.non_repeaters).unwrap_or(0).min(request.len());
        let repetitions = request.max_repetitions.clamp(0, MAX_REPETITIONS);
        let mut cursors: Vec<usize> = (0..request.len()).map(|n| self.table.after(request.name(n))).collect();
        let rounds = i64::from(non_repeaters > 0).max(repetitions);

        'rounds: for round in 0..rounds {
            let mut at_end = true;
            let columns = if round == 0 { 0..cursors.len() } else { non_repeaters..cursors.len() };
            for n in columns {
                if n >= non_repeaters && repetitions == 0 {
                    continue;
                }
                let length_before = varbinds.len();
                match self.table.row(cursors[n]) {
                    Some(row) => {
                        self.push_row(&mut varbinds, row, now);
                        cursors[n] += 1;
                        at_end = false;
                    }
                    None => {
                        let last = cursors[n].checked_sub(1).and_then(|at| self.table.row(at));
                        let name = match last {
                            Some(row) if round > 0 => row.name.to_vec(),
                            _ => ber::encode_oid(request.name(n)),
                        };
                        ber::push_varbind(&mut varbinds, &name, BerValue::Empty(tag::END_OF_MIB_VIEW));
                    }
                }

                if varbinds.len() > capacity {
                    varbinds.truncate(length_before);
                    break 'rounds;
                }
            }
            if at_end {
                break;
            }
        }

        self.respond(request, &varbinds, out);
    }

    /// The first row from index `start` on that `version` can carry. SNMPv1 has no Counter64 (RFC 3584 §4.2.2.1).
    fn next_row(&self, start: usize, version: u8) -> Option<&MibRow> {
        (start..).map_while(|index| self.table.row(index)).find(|row| fits_version(row, version))
    }

    /// Bytes available for varbinds: the header takes 40 plus the community.
    fn varbind_capacity(&self, request: &BerRequest) -> usize {
        self.behaviour.max_message_bytes.saturating_sub(40 + request.community.len())
    }

    /// Writes the response with these varbinds, or tooBig if they do not fit.
    fn respond(&self, request: &BerRequest, varbinds: &[u8], out: &mut Vec<u8>) {
        if varbinds.len() > self.varbind_capacity(request) {
            write_error(out, request, status::TOO_BIG, 0);
        } else {
            ber::write_response(out, request, 0, 0, varbinds);
        }
    }

    fn push_row(&self, out: &mut Vec<u8>, row: &MibRow, now: Duration) {
        let SimulatedPanel { mono, color } = self.truth.panel(now);
        let traffic = 1_000_000_007 + now.as_secs() * 12_345;
        let level = |n: usize| i64::from(self.levels[n % self.levels.len()].load(Ordering::Relaxed));

        // These outlive `value`, which borrows from them.
        let filled;
        let mac;
        let value = match &row.cell {
            MibCell::Int(n) => BerValue::Int(*n),
            MibCell::Octets(bytes) => BerValue::Octets(bytes),
            MibCell::Template(text) => {
                filled = self.fill_template(text);
                BerValue::Octets(filled.as_bytes())
            }
            MibCell::Oid(bytes) => BerValue::Oid(bytes),
            MibCell::Gauge(n) => BerValue::Unsigned(tag::GAUGE32, (*n).into()),
            MibCell::UpTime => BerValue::Unsigned(tag::TICKS, 8_640_000 + now.as_millis() as u64 / 10),
            MibCell::Total => BerValue::Unsigned(tag::COUNTER32, mono + color),
            MibCell::Color => BerValue::Unsigned(tag::COUNTER32, color),
            MibCell::Mono => BerValue::Unsigned(tag::COUNTER32, mono),
            MibCell::Traffic32 => BerValue::Unsigned(tag::COUNTER32, traffic),
            MibCell::Traffic64 => BerValue::Unsigned(tag::COUNTER64, traffic),
            MibCell::Level(n, max) => BerValue::Int(level(*n) * max / 100),
            MibCell::Percent(n) => BerValue::Int(level(*n)),
            MibCell::Mac(port) => {
                mac = self.port_mac(*port);
                BerValue::Octets(&mac)
            }
            MibCell::Name => BerValue::Octets(self.name.as_bytes()),
            MibCell::Location => BerValue::Octets(self.location.as_bytes()),
            MibCell::Serial => BerValue::Octets(self.truth.serial.as_deref().unwrap_or_default().as_bytes()),
        };

        ber::push_varbind(out, &row.name, value);
    }

    fn fill_template(&self, text: &str) -> String {
        text.replace("{serial}", self.truth.serial.as_deref().unwrap_or_default())
            .replace("{mac}", &self.truth.mac)
    }

    /// The MAC address of the n-th port. All but the first are locally administered.
    fn port_mac(&self, n: u32) -> [u8; 6] {
        let mut mac = self.mac;
        if n > 0 {
            mac[0] |= 2;
            mac[2] ^= n as u8;
        }
        mac
    }
}

fn fits_version(row: &MibRow, version: u8) -> bool {
    version != V1 || row.cell != MibCell::Traffic64
}

fn refuse_set(request: &BerRequest, out: &mut Vec<u8>) {
    let error = if request.version == V1 { status::NO_SUCH_NAME } else { status::NOT_WRITABLE };
    write_error(out, request, error, 1);
}

/// Writes an error response. It echoes the request's varbinds, except for tooBig in SNMPv2c (RFC 3416 §4.2.1).
fn write_error(out: &mut Vec<u8>, request: &BerRequest, error: i64, index: usize) {
    let echoes = error != status::TOO_BIG || request.version == V1;
    let varbinds: &[u8] = if echoes { &request.raw_varbinds } else { &[] };
    ber::write_response(out, request, error, index as i64, varbinds);
}

/// Fills a serial number pattern. Digits are taken from `key`, the device's address, last digit first, so that no two
/// devices in a fleet of 1,000 share a serial. Letters and any further digits are random.
fn generate_serial(pattern: &str, key: u32, rng: &mut StdRng) -> String {
    let mut key = u64::from(key);
    let mut out: Vec<char> = pattern
        .chars()
        .rev()
        .map(|c| match c {
            '#' => {
                let digit = if key > 0 { (key % 10) as u8 } else { rng.random_range(0..10) };
                key /= 10;
                char::from(b'0' + digit)
            }
            '@' => char::from(b'A' + rng.random_range(0..26u8)),
            other => other,
        })
        .collect();
    out.reverse();
    out.into_iter().collect()
}

#[cfg(test)]
mod tests;
