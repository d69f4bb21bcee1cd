//! Progress of the search in `discovery::order`: one byte for each range, which the rows of blocks store.
//!
//! All ranges probe their hosts in one fixed order, so a *level* says which of them have had their first probe.
//!
//! Invariant: [`HOST_ORDER`], [`HOSTS_AT_LEVEL`] and the encoding never change. Nodes of different releases continue
//! each other's blocks, and would leave out addresses.

/// The ranges of a region.
pub(crate) const RANGES: usize = 256;

/// The hosts that are probed first, and the only ones that are pinged: the usual gateways, then other common
/// addresses. Seven pings add less than 3 % to a range that gets one packet for each address.
pub const PINGED_HOSTS: [u8; 7] = [1, 254, 129, 253, 10, 50, 100];

/// How many hosts of [`HOST_ORDER`] are probed at each level.
const HOSTS_AT_LEVEL: [usize; 8] = [0, 2, PINGED_HOSTS.len(), 16, 32, 64, 128, 256];

/// The level at which the usual gateways are probed.
pub(crate) const GATEWAY_LEVEL: u8 = 1;
/// The level at which all of [`PINGED_HOSTS`] are probed.
pub(crate) const SAMPLE_LEVEL: u8 = 2;
/// The level at which all hosts are probed.
pub(crate) const LAST_LEVEL: u8 = 7;

/// The fewest probed addresses from which it shows that something answers for all of them.
const MIN_CROWD_SAMPLE: u16 = 4;

/// Every last octet once: [`PINGED_HOSTS`], the other hosts, then 0 and 255. The stride, 256 divided by the golden
/// ratio, spreads every level evenly, so that a small sample hits any pool of addresses.
static HOST_ORDER: [u8; 256] = {
    const STRIDE: u8 = 159;

    let mut order = [0; 256];
    let mut is_placed = [false; 256];
    let mut length = 0;
    while length < PINGED_HOSTS.len() {
        order[length] = PINGED_HOSTS[length];
        is_placed[order[length] as usize] = true;
        length += 1;
    }

    let mut host = STRIDE;
    while host != 0 {
        if host != u8::MAX && !is_placed[host as usize] {
            order[length] = host;
            length += 1;
        }
        host = host.wrapping_add(STRIDE);
    }

    order[255] = u8::MAX;
    order
};

/// The hosts that are probed to get from one level to a higher one.
pub(crate) fn hosts_between(from: u8, to: u8) -> &'static [u8] {
    &HOST_ORDER[HOSTS_AT_LEVEL[usize::from(from)]..HOSTS_AT_LEVEL[usize::from(to)]]
}

/// What answered in one step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeSigns {
    /// The addresses that were probed.
    pub probed: u16,
    /// Those that sent an echo reply, or a port unreachable of their own.
    pub icmp_hosts: u16,
    /// An SNMP agent answered.
    pub has_snmp: bool,
    /// A router reported that it has no route there.
    pub is_unrouted: bool,
}

/// What a range's answers say about it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RangeLife {
    #[default]
    Silent = 0,
    /// A gateway address answered by ICMP. The next samples show whether a firewall answers for every address.
    Unconfirmed = 1,
    /// Most probed addresses answered by ICMP: the range is full, or a firewall answers for it.
    Crowded = 2,
    /// Some addresses answered by ICMP.
    Hosts = 3,
    /// An SNMP agent answered.
    Agents = 4,
}

impl RangeLife {
    pub fn is_live(self) -> bool {
        matches!(self, RangeLife::Hosts | RangeLife::Agents)
    }
}

/// The finished steps of one range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeProgress {
    pub(crate) level: u8,
    pub life: RangeLife,
    /// A router reported that it has no route there.
    pub is_unrouted: bool,
    /// The second pass has ended.
    pub is_finished: bool,
}

impl RangeProgress {
    /// A silent range that waits for its second pass.
    pub const PROBED: RangeProgress =
        RangeProgress { level: LAST_LEVEL, life: RangeLife::Silent, is_unrouted: false, is_finished: false };

    /// A range whose usual gateways were silent.
    pub const SAMPLED: RangeProgress = RangeProgress { level: GATEWAY_LEVEL, ..Self::PROBED };

    /// A range in which nothing is left to do.
    pub const FINISHED: RangeProgress = RangeProgress { is_finished: true, ..Self::PROBED };

    /// Whether it records a step that `other` does not.
    pub fn is_ahead_of(self, other: RangeProgress) -> bool {
        (self.level, self.is_finished) > (other.level, other.is_finished)
    }

    /// The last octets that have had their first probe.
    pub fn probed_hosts(self) -> &'static [u8] {
        hosts_between(0, self.level)
    }

    /// The last octets that have not.
    pub fn unprobed_hosts(self) -> &'static [u8] {
        hosts_between(self.level, LAST_LEVEL)
    }

    /// Whether every address has had its first probe.
    pub fn is_probed(self) -> bool {
        self.level == LAST_LEVEL
    }

    /// Adds the answers to the step that led to the current level.
    pub(crate) fn record(&mut self, signs: RangeSigns) {
        let is_crowded = signs.probed >= MIN_CROWD_SAMPLE && signs.icmp_hosts > signs.probed / 2;

        self.is_unrouted |= signs.is_unrouted;
        self.life = match self.life {
            _ if signs.has_snmp => RangeLife::Agents,
            RangeLife::Agents | RangeLife::Crowded => self.life,
            _ if is_crowded => RangeLife::Crowded,
            RangeLife::Silent if signs.icmp_hosts == 0 => RangeLife::Silent,
            _ if self.level == GATEWAY_LEVEL => RangeLife::Unconfirmed,
            _ => RangeLife::Hosts,
        };
    }

    /// From the lowest bit: three for the level, three for the life, `is_unrouted` and `is_finished`.
    pub(crate) fn encode(self) -> u8 {
        self.level
            | (self.life as u8) << 3
            | u8::from(self.is_unrouted) << 6
            | u8::from(self.is_finished) << 7
    }

    pub(crate) fn decode(byte: u8) -> RangeProgress {
        let level = byte & 7;
        let life = match byte >> 3 & 7 {
            1 => RangeLife::Unconfirmed,
            2 => RangeLife::Crowded,
            3 => RangeLife::Hosts,
            4 => RangeLife::Agents,
            _ => RangeLife::Silent,
        };

        let is_finished = byte & 1 << 7 != 0 && level == LAST_LEVEL;
        RangeProgress { level, life, is_unrouted: byte & 1 << 6 != 0, is_finished }
    }
}

/// The finished steps of one region. The default is a region in which nothing is probed yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionProgress([RangeProgress; RANGES]);

impl Default for RegionProgress {
    fn default() -> Self {
        RegionProgress([RangeProgress::default(); RANGES])
    }
}

impl RegionProgress {
    /// The range with this third octet.
    pub fn get(&self, octet: u8) -> RangeProgress {
        self.0[usize::from(octet)]
    }

    pub(crate) fn get_mut(&mut self, octet: u8) -> &mut RangeProgress {
        &mut self.0[usize::from(octet)]
    }

    /// All ranges, in the order of their addresses.
    pub fn ranges(&self) -> impl Iterator<Item = RangeProgress> {
        self.0.iter().copied()
    }

    /// Marks a range as finished, because it is not part of this search.
    pub fn skip(&mut self, octet: u8) {
        let range = self.get_mut(octet);
        range.level = LAST_LEVEL;
        range.is_finished = true;
    }
}
