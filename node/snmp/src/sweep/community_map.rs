//! Which community the printers of each place use, and which probe each address had first.
//!
//! The caller adds the printers, because only it can tell them from routers. The sweeps that share a map read it for each
//! address, so a printer changes the probes that follow its answer. It holds hashes, and no community.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;

use super::networks::HostBitmap;
use crate::credential::Credential;

/// The first probes of further ranges are not recorded. A /8 takes about a quarter of this, in some 10 MB.
const MAX_PROBED_RANGES: usize = 1 << 19;

/// A hash of a community.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct CommunityId(u64);

/// A community in one SNMP version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ProbeId {
    pub(super) community: CommunityId,
    pub(super) is_v1: bool,
}

impl ProbeId {
    const MIN: ProbeId = ProbeId { community: CommunityId(0), is_v1: false };
    const MAX: ProbeId = ProbeId { community: CommunityId(u64::MAX), is_v1: true };

    /// `None` for an SNMPv3 user.
    pub(super) fn of(credential: &Credential) -> Option<ProbeId> {
        let (Credential::V1(community) | Credential::V2c(community)) = credential else { return None };

        let mut hasher = DefaultHasher::new();
        community.as_bytes().hash(&mut hasher);
        let is_v1 = matches!(credential, Credential::V1(_));
        Some(ProbeId { community: CommunityId(hasher.finish()), is_v1 })
    }
}

/// The printers that use one community, around an address. A greater value is nearer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PrinterCounts {
    pub(super) in_range: u32,
    /// In the same /16.
    pub(super) in_region: u32,
    pub(super) in_site: u32,
}

/// A part of the address space in which printers are counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    Range(u128),
    Region(u128),
    Site,
}

impl Place {
    fn around(ip: IpAddr) -> [Place; 3] {
        [Place::Range(bits(ip) >> 8), Place::Region(bits(ip) >> 16), Place::Site]
    }
}

/// What the search has learned about a site's communities. Clones share it.
#[derive(Clone, Default)]
pub struct CommunityMap(Arc<Mutex<LearnedCommunities>>);

impl std::fmt::Debug for CommunityMap {
    /// A hash would let a reader test guesses of a community.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CommunityMap").finish_non_exhaustive()
    }
}

#[derive(Default)]
struct LearnedCommunities {
    printers: BTreeMap<IpAddr, CommunityId>,
    counts: BTreeMap<(Place, CommunityId), u32>,
    /// By range and probe: the hosts whose latest first probe it was.
    first_probes: BTreeMap<(u128, ProbeId), HostBitmap>,
}

impl LearnedCommunities {
    fn set_printer(&mut self, ip: IpAddr, credential: &Credential) {
        let community = ProbeId::of(credential).map(|probe| probe.community);
        let before = match community {
            Some(community) => self.printers.insert(ip, community),
            None => self.printers.remove(&ip),
        };

        for place in Place::around(ip) {
            if let Some(before) = before {
                self.counts.entry((place, before)).and_modify(|count| *count -= 1);
            }
            if let Some(community) = community {
                *self.counts.entry((place, community)).or_default() += 1;
            }
        }
    }
}

impl CommunityMap {
    /// Records that the printer at `ip` answers this credential.
    pub fn set_printer(&self, ip: IpAddr, credential: &Credential) {
        self.0.lock().set_printer(ip, credential);
    }

    /// Replaces all printers.
    pub fn replace_printers(&self, printers: &[(IpAddr, Arc<Credential>)]) {
        let mut fresh = LearnedCommunities::default();
        printers.iter().for_each(|(ip, credential)| fresh.set_printer(*ip, credential));

        let mut learned = self.0.lock();
        learned.printers = fresh.printers;
        learned.counts = fresh.counts;
    }

    /// The printers of each of these communities around an address.
    pub(super) fn printers_around(
        &self,
        ip: IpAddr,
        communities: impl Iterator<Item = CommunityId>,
    ) -> Vec<PrinterCounts> {
        let learned = self.0.lock();
        let of_community = |community| {
            let count = |place| learned.counts.get(&(place, community)).copied().unwrap_or(0);
            let [in_range, in_region, in_site] = Place::around(ip).map(count);
            PrinterCounts { in_range, in_region, in_site }
        };
        communities.map(of_community).collect()
    }

    pub(super) fn record_first_probe(&self, ip: IpAddr, probe: ProbeId) {
        let (range, host) = split(ip);
        let first_probes = &mut self.0.lock().first_probes;

        let of_range = (range, ProbeId::MIN)..=(range, ProbeId::MAX);
        let emptied = first_probes.extract_if(of_range, |_, hosts| {
            hosts.remove(host);
            hosts.len() == 0
        });
        emptied.for_each(drop);

        if first_probes.len() < MAX_PROBED_RANGES {
            first_probes.entry((range, probe)).or_default().insert(host);
        }
    }

    /// `None` if another node or process has sent it.
    pub(super) fn first_probe(&self, ip: IpAddr) -> Option<ProbeId> {
        let (range, host) = split(ip);
        let learned = self.0.lock();

        let mut of_range = learned.first_probes.range((range, ProbeId::MIN)..=(range, ProbeId::MAX));
        of_range.find(|(_, hosts)| hosts.contains(host)).map(|((_, probe), _)| *probe)
    }
}

fn bits(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().to_bits(),
        IpAddr::V6(ip) => ip.to_bits(),
    }
}

/// An address's range and last octet.
fn split(ip: IpAddr) -> (u128, u8) {
    (bits(ip) >> 8, bits(ip) as u8)
}
