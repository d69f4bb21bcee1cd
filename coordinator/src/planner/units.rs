//! Division of segments into units: ranges of at most 256 addresses, or blocks of such ranges (`network::block`).
//!
//! The configured segments are cut first, and discovered segments get what is left. A prefix that the operator refused
//! is in no unit, even if the settings name it. A segment without a zone belongs to the zone `any`, and goes to the
//! node that reaches it best.
//!
//! A discovered IPv6 prefix shorter than /116 is a single unit, in which only the addresses from ARP and ND tables are
//! probed. The settings reject such a prefix.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use quire_proto::id::{ANY_ZONE, UnitId};

use crate::discovery::segments::SegmentSelection;
use crate::network::block::{self, OctetSet};
use crate::network::ip_set::IpSet;
use crate::network::{MAX_UNITS, V4_UNIT_PREFIX_LEN, is_neighbours_only, unit_length};
use crate::settings::{Segment, Settings};

/// What one unit covers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnitSpec {
    /// The zone of the network; [`ANY_ZONE`] for whichever node is nearest.
    pub zone: String,
    /// At most 256 addresses.
    pub prefix: IpNet,
    /// The segment that the unit was cut from. Nodes measure their routes to this segment.
    pub segment: IpNet,
}

/// The address ranges that the settings ask for, each as a unit.
pub fn units(settings: &Settings) -> BTreeMap<UnitId, UnitSpec> {
    units_of(&settings.discovery.segments, &settings.discovery.exclude)
}

/// The units of a plan, before the ranges of blocks get rows.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct CutUnits {
    pub(super) units: BTreeMap<UnitId, UnitSpec>,
    /// The ranges of those units that are blocks.
    pub(super) blocks: BTreeMap<UnitId, OctetSet>,
}

/// The units of the configured segments, plus those of discovered segments in the space that is left. A prefix that
/// the operator refused is in no unit, even if the settings name it or an enclosing prefix.
pub(super) fn units_with_found(settings: &Settings, found: &SegmentSelection) -> CutUnits {
    let configured = &settings.discovery.segments;
    let mut cutter = UnitCutter { uses_blocks: true, ..UnitCutter::new(&settings.discovery.exclude) };

    for refused in &found.refused {
        // The units of a segment without a zone may go to any node, including one in the zone of the refusal.
        for zone in [refused.zone.as_str(), ANY_ZONE] {
            cutter.taken.entry(zone).or_default().insert_prefix(refused.prefix);
        }
    }
    cutter.cut(configured);

    // A configured segment without a zone takes its addresses in every zone. The exception is a prefix that was refused in
    // some zone, because in another zone that may be a different network.
    let refused = IpSet::of(&found.refused.iter().map(|refused| refused.prefix).collect::<Vec<_>>());
    let mut taken_everywhere = Vec::new();
    for segment in configured.iter().filter(|segment| segment.zone == ANY_ZONE) {
        refused.subtract_from(segment.prefix, &mut taken_everywhere);
    }
    for zone in found.search.iter().map(|segment| segment.zone.as_str()).collect::<BTreeSet<_>>() {
        let taken = cutter.taken.entry(zone).or_default();
        taken_everywhere.iter().for_each(|prefix| taken.insert_prefix(*prefix));
    }

    cutter.cut(&found.search);
    cutter.result
}

/// Cuts segments into units.
///
/// Each address is in one unit per zone: where segments overlap, the longest prefix gets it. A segment without a zone
/// leaves out what segments with a zone cover. A unit that is excluded entirely is dropped. In a partly excluded unit,
/// the owner skips the excluded addresses.
pub fn units_of(segments: &[Segment], exclude: &[IpNet]) -> BTreeMap<UnitId, UnitSpec> {
    let mut cutter = UnitCutter::new(exclude);
    cutter.cut(segments);
    cutter.result.units
}

/// The state of cutting segments into units.
struct UnitCutter<'s> {
    excluded: IpSet,
    /// For each zone, the addresses that later segments no longer get.
    taken: BTreeMap<&'s str, IpSet>,
    uses_blocks: bool,
    /// The address ranges in `result`.
    range_count: usize,
    result: CutUnits,
}

impl<'s> UnitCutter<'s> {
    fn new(exclude: &[IpNet]) -> Self {
        UnitCutter {
            excluded: IpSet::of(exclude),
            taken: BTreeMap::new(),
            uses_blocks: false,
            range_count: 0,
            result: CutUnits::default(),
        }
    }

    /// Cuts these segments into units, leaving out the addresses that are already taken.
    fn cut(&mut self, segments: &'s [Segment]) {
        let mut ordered: Vec<&Segment> = segments.iter().collect();
        // Named zones first, so that "any" sees all of them; in a zone the longest prefix first.
        ordered.sort_by_key(|segment| {
            (segment.zone == ANY_ZONE, std::cmp::Reverse(segment.prefix.prefix_len()), *segment)
        });

        for segment in ordered {
            let zone = segment.zone.as_str();
            let block_length = block::block_length(segment.prefix).filter(|_| self.uses_blocks);

            for chunk in chunks(segment.prefix.trunc(), block_length) {
                if self.range_count >= MAX_UNITS {
                    return;
                }

                let taken = self.taken.entry(zone).or_default();
                let mut pieces = Vec::new();
                if !is_neighbours_only(chunk) {
                    taken.subtract_from(chunk, &mut pieces);
                } else if !taken.covers(chunk) {
                    // It stays whole. Only known addresses are probed in it, and its owner skips those of the units
                    // inside it.
                    pieces.push(chunk);
                }

                if block_length.is_some() {
                    let whole_ranges =
                        pieces.extract_if(.., |piece| piece.prefix_len() <= V4_UNIT_PREFIX_LEN);
                    self.add_block(segment, chunk, whole_ranges.collect());
                }
                for piece in pieces {
                    if !self.excluded.covers(piece) {
                        self.add_unit(segment, piece, 1);
                    }
                }
            }

            self.taken.entry(zone).or_default().insert_prefix(segment.prefix);
            self.taken.entry(ANY_ZONE).or_default().insert_prefix(segment.prefix);
        }
    }

    /// Adds a block with the ranges of `pieces` that are not excluded entirely.
    fn add_block(&mut self, segment: &Segment, prefix: IpNet, pieces: Vec<IpNet>) {
        let mut searched = Vec::new();
        pieces.into_iter().for_each(|piece| self.excluded.subtract_from(piece, &mut searched));

        let mut ranges = OctetSet::default();
        for piece in searched {
            if let IpNet::V4(piece) = piece {
                ranges.insert_touched(piece);
            }
        }

        if !ranges.is_empty() {
            self.result.blocks.insert(UnitId::new(&segment.zone, prefix), ranges);
            self.add_unit(segment, prefix, ranges.len() as usize);
        }
    }

    fn add_unit(&mut self, segment: &Segment, prefix: IpNet, range_count: usize) {
        let spec = UnitSpec { zone: segment.zone.clone(), prefix, segment: segment.prefix };
        self.result.units.insert(UnitId::new(&segment.zone, prefix), spec);
        self.range_count += range_count;
    }
}

/// Splits a prefix into unit-sized chunks. An IPv6 prefix that is too large to sweep stays one chunk, in which only
/// the addresses known to routers and kernels are probed.
fn chunks(prefix: IpNet, block_length: Option<u8>) -> Box<dyn Iterator<Item = IpNet>> {
    match prefix.subnets(block_length.unwrap_or_else(|| unit_length(prefix))) {
        Ok(pieces) if !is_neighbours_only(prefix) => Box::new(pieces),
        // Too large to sweep, or already smaller than a unit.
        Ok(_) | Err(_) => Box::new(std::iter::once(prefix)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::net::{IpAddr, Ipv4Addr};

    fn net(text: &str) -> IpNet {
        text.parse().unwrap()
    }

    fn segment(zone: &str, prefix: &str) -> Segment {
        Segment { prefix: net(prefix), zone: zone.to_owned(), range: None }
    }

    fn names(segments: &[Segment], exclude: &[&str]) -> Vec<String> {
        let exclude: Vec<IpNet> = exclude.iter().map(|prefix| net(prefix)).collect();
        units_of(segments, &exclude).keys().map(ToString::to_string).collect()
    }

    #[test]
    fn segment_is_split_into_sweep_ranges_of_at_most_256_addresses() {
        let cut = names(&[segment("any", "10.1.0.0/22")], &[]);
        assert_eq!(cut, ["any:10.1.0.0/24", "any:10.1.1.0/24", "any:10.1.2.0/24", "any:10.1.3.0/24"]);
        assert_eq!(names(&[segment("hq", "10.1.0.64/26")], &[]), ["hq:10.1.0.64/26"]);
        assert_eq!(names(&[segment("hq", "fd00::/119")], &[]), ["hq:fd00::/120", "hq:fd00::100/120"]);
        assert_eq!(units_of(&[segment("any", "10.0.0.0/8")], &[]).len(), 65_536);
    }

    #[test]
    fn number_of_sweep_ranges_is_capped_and_small_segments_come_first() {
        let all = units_of(&[segment("any", "0.0.0.0/0"), segment("any", "192.168.0.0/24")], &[]);
        assert_eq!(all.len(), MAX_UNITS);
        assert!(all.contains_key(&UnitId::new("any", net("192.168.0.0/24"))), "the small one comes first");
    }

    #[test]
    fn overlapping_segments_are_covered_by_sweep_ranges_once_per_zone() {
        let nested = names(&[segment("any", "10.1.0.0/24"), segment("any", "10.1.0.128/25")], &[]);
        assert_eq!(nested, ["any:10.1.0.0/25", "any:10.1.0.128/25"]);

        let zones = names(&[segment("a", "10.1.0.0/24"), segment("b", "10.1.0.0/24")], &[]);
        assert_eq!(zones, ["a:10.1.0.0/24", "b:10.1.0.0/24"]);

        let named = names(&[segment("any", "10.1.0.0/23"), segment("b", "10.1.0.0/24")], &[]);
        assert_eq!(named, ["any:10.1.1.0/24", "b:10.1.0.0/24"]);
    }

    #[test]
    fn sweep_ranges_cover_every_host_of_their_segments_once() {
        use crate::network::ip_set::unit_hosts;
        use quire_proto::address::ScanTarget;

        let whole: BTreeSet<_> = ScanTarget::Prefix(net("10.1.0.0/22"), None).hosts().collect();
        assert!(whole.len() == 1_022 && whole.contains(&"10.1.1.255".parse().unwrap()));

        let carved = ["10.1.0.7/32", "10.1.1.0/32", "10.1.2.255/32", "10.1.3.128/31"];
        for inner in carved
            .into_iter()
            .flat_map(|inner| [("any", inner), ("b", inner)])
            .chain([("any", "10.1.0.0/22")])
        {
            let units = units_of(&[segment("any", "10.1.0.0/22"), segment(inner.0, inner.1)], &[]);
            let hosts =
                |unit: &UnitSpec| unit_hosts(unit.prefix, &unit.segment.to_string()).collect::<Vec<_>>();
            let all: Vec<_> = units.values().flat_map(hosts).collect();

            assert_eq!(all.len(), whole.len(), "{inner:?}: each once");
            assert_eq!(all.into_iter().collect::<BTreeSet<_>>(), whole, "{inner:?}");
        }
    }

    #[test]
    fn sweep_range_is_dropped_only_if_all_its_addresses_are_excluded() {
        let segments = [segment("any", "10.1.0.0/23")];
        assert_eq!(names(&segments, &["10.1.0.0/16"]), Vec::<String>::new());
        assert_eq!(names(&segments, &["10.1.0.0/25", "10.1.0.128/25"]), ["any:10.1.1.0/24"]);
        assert_eq!(names(&segments, &["10.1.0.0/25"]).len(), 2, "half a unit stays a unit");
    }

    #[test]
    fn discovered_segments_add_sweep_ranges_only_outside_configured_segments() {
        let text = "[discovery]\nsegments = [\"10.1.0.0/24\", { prefix = \"10.2.0.0/24\", zone = \"b\" }]\n\
                    exclude = [\"10.6.0.0/24\"]";
        let settings = Settings::parse(text).unwrap();

        let found = SegmentSelection {
            search: vec![
                segment("a", "10.1.0.0/23"),
                segment("a", "10.2.0.0/24"),
                segment("b", "10.2.0.0/24"),
                segment("a", "10.6.0.0/24"),
                segment("a", "fd00:1::/64"),
                segment("a", "fd00:1::7/128"),
                segment("b", "10.1.0.128/25"),
            ],
            refused: vec![segment("a", "10.1.1.128/25"), segment("b", "10.9.0.0/24")],
        };

        let cut: Vec<String> =
            units_with_found(&settings, &found).units.keys().map(ToString::to_string).collect();
        assert_eq!(
            cut,
            [
                "a:10.1.1.0/25",
                "a:10.2.0.0/24",
                "a:fd00:1::/64",
                "a:fd00:1::7/128",
                "any:10.1.0.0/24",
                "b:10.2.0.0/24"
            ]
        );
        assert_eq!(units_with_found(&settings, &SegmentSelection::default()).units, units(&settings));
    }

    #[test]
    fn prefix_refused_in_a_zone_is_not_swept_in_that_zone_even_if_configured() {
        let zoned = |prefix, zone| format!("{{ prefix = \"{prefix}\", zone = \"{zone}\" }}");
        let refused = zoned("10.2.0.0/24", "hq");
        let elsewhere = zoned("10.3.0.0/24", "hq");
        let text = format!("[discovery]\nsegments = [\"10.1.0.0/22\", {refused}, {elsewhere}]");
        let found = SegmentSelection {
            search: vec![segment("plant", "10.1.1.0/24"), segment("plant", "10.1.2.0/24")],
            refused: vec![
                segment("hq", "10.1.1.0/24"),
                segment("hq", "10.2.0.0/16"),
                segment("plant", "10.3.0.0/24"),
            ],
        };

        let cut = units_with_found(&Settings::parse(&text).unwrap(), &found).units;
        let cut: Vec<String> = cut.keys().map(ToString::to_string).collect();

        let any = ["any:10.1.0.0/24", "any:10.1.2.0/24", "any:10.1.3.0/24"];
        assert_eq!(cut, [&any[..], &["hq:10.3.0.0/24", "plant:10.1.1.0/24"]].concat());
    }

    prop_compose! {
        /// Prefixes of a /16, so that they overlap.
        fn prefixes()(low in 0u32..65_536, len in 18u8..=32) -> IpNet {
            IpNet::V4(ipnet::Ipv4Net::new(Ipv4Addr::from(0x0a01_0000 | low), len).unwrap().trunc())
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn blocks_stand_for_exactly_the_ranges_that_a_network_has_without_them(
            length in 13u8..16,
            inner in proptest::collection::vec((prefixes(), 0usize..2), 0..5),
            exclude in proptest::collection::vec(prefixes(), 0..4),
        ) {
            let mut segments = vec![segment("any", &format!("10.0.0.0/{length}"))];
            segments.extend(inner.iter().map(|(prefix, zone)| segment(["any", "a"][*zone], &prefix.to_string())));
            let mut cutter = UnitCutter { uses_blocks: true, ..UnitCutter::new(&exclude) };
            cutter.cut(&segments);

            let CutUnits { mut units, blocks } = cutter.result;
            for (id, ranges) in blocks {
                let spec = units.remove(&id).unwrap();
                for octet in ranges.iter() {
                    let prefix = block::range_in(spec.prefix.to_string().parse().unwrap(), octet).into();
                    prop_assert!(spec.prefix.contains(&prefix));
                    let earlier = units.insert(UnitId::new(&spec.zone, prefix), UnitSpec { prefix, ..spec.clone() });
                    prop_assert!(earlier.is_none());
                }
            }
            prop_assert_eq!(units, units_of(&segments, &exclude));
        }
    }

    proptest! {
        #[test]
        fn every_wanted_address_is_in_exactly_one_sweep_range_of_its_zone(
            wanted in proptest::collection::vec((prefixes(), 0usize..3), 0..8),
            exclude in proptest::collection::vec(prefixes(), 0..3),
            samples in proptest::collection::vec(0u32..65_536, 32),
        ) {
            let zones: [&str; 3] = ["any", "a", "b"];
            let segments: Vec<Segment> = wanted
                .iter()
                .map(|(prefix, zone)| Segment { prefix: *prefix, zone: zones[*zone].to_owned(), range: None })
                .collect();
            let units = units_of(&segments, &exclude);
            let samples = samples.into_iter().map(|low| IpAddr::V4(Ipv4Addr::from(0x0a01_0000 | low)));

            for address in samples.chain(segments.iter().map(|segment| segment.prefix.network())) {
                let excluded = exclude.iter().any(|prefix| prefix.contains(&address));
                let within = |zone: &str| segments.iter().any(|segment| segment.zone == zone && segment.prefix.contains(&address));
                for zone in zones {
                    let found = units.values().filter(|unit| unit.zone == zone && unit.prefix.contains(&address)).count();
                    let left_to_others = zone == "any" && (within("a") || within("b"));
                    let is_wanted = within(zone) && !left_to_others;
                    prop_assert!(found <= 1, "{} is in {} units of {}", address, found, zone);
                    prop_assert!(is_wanted || found == 0, "{} was not asked for in {}", address, zone);
                    prop_assert!(!is_wanted || excluded || found == 1, "{} is missing in {}", address, zone);
                }
            }

            for (id, unit) in &units {
                prop_assert!(unit.prefix.prefix_len() >= 24 && unit.segment.contains(&unit.prefix));
                prop_assert_eq!(id.prefix(), Some(unit.prefix));
                prop_assert!(!exclude.iter().any(|prefix| prefix.contains(&unit.prefix)));
            }
        }
    }
}
