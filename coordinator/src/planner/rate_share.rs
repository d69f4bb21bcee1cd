//! Each node's share of its zone's packet rate.
//!
//! Invariant: a zone's packets a second are a ceiling for all of its nodes together, under any network
//! partition. The nodes that the leader hears share the rate. Every other node has a small reserve until it
//! is removed. Renewals of the claim say which nodes are heard: a node that gets none for five seconds falls
//! back to its reserve, and after seven the others get the rest of its share. The heartbeats of a steady cluster count as
//! renewals. [`RateShare`] lists the
//! exceptions. With `rate_per = "node"` the ceiling holds for each node and each unit instead.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_proto::id::Millis;
use quire_proto::store::{Member, Meta};

use crate::settings::RatePer;
use crate::store::rows;

/// What is kept for a node that the leader does not hear, as a part of the zone's rate, divided by the node's place in the
/// order in which they joined. It reads devices that it knows, and sweeps nothing: at 500 packets a second the third node
/// of a zone still reads some 20,000 devices an hour.
const RESERVE: f64 = 0.1;

/// How long a claim renewal that names a node gives it its full share, in milliseconds: five renewals, so
/// that an election on a healthy network costs no node its share.
const SHARE_LEASE_MS: u64 = 5_000;

/// Delay before a share grows, in milliseconds. This long after an entry was committed, each node has either
/// applied it, for which it has two seconds, or has not been named for [`SHARE_LEASE_MS`].
const GROW_DELAY_MS: u64 = SHARE_LEASE_MS + 2_000;

/// A node whose share was below its reserve gets the reserve this long after its lease. The leader may still hear it, and sets
/// the reserve aside only once it finds the node stalled.
const RESERVE_DELAY_MS: u64 = 15_000;

/// The fraction of its zone's packets a second that one node may send.
///
/// Invariant: the shares of a zone never add up to more than the whole, under any network partition.
/// - Nodes that the leader hears share the rate by their weights (`health::rate`), less a small reserve for each node
///   that it does not hear, until that node is removed.
/// - A node that is not heard keeps to its reserve: it may be cut off from its peers but not from the
///   printers.
/// - The last renewal of the claim, which all nodes have from the log, says which nodes are heard. A share
///   shrinks at once, and grows only after seven seconds: by then the nodes that had more have less.
///
/// Three cases skip that delay. If no node was lost meanwhile, except by an orderly stop, it ends once all have
/// acknowledged the new weights.
/// No node sends before there are settings, so the first settings give each node
/// its full share. And a process that restarts within five seconds continues with its previous share.
///
/// Known gaps: a machine that was suspended together with its clock keeps its share for five more seconds.
/// Shares may overlap for as long if nodes are cut off or start, return, and are cut off again within these
/// seconds. A node that is cut off learns neither of a new rate nor that it was removed.
#[derive(Clone, Debug, Default)]
pub struct RateShare {
    /// When the claim was renewed last, by the leader's calendar; `None` before the first tables.
    renewed_ms: Option<u64>,
    /// Until then this node is heard, by its steady clock.
    heard_until: Millis,
    /// The part of this node while it is heard, and while it is not.
    heard: f64,
    away: f64,
    per: RatePer,
    /// There are settings.
    sends: bool,
    /// What is in force; `None` while no node sends.
    part: Option<f64>,
    /// The least that it might have grown to since then.
    grows: Option<(f64, Millis)>,
    /// The last index that each heard node of the zone has acknowledged.
    acked: BTreeMap<u64, u64>,
    /// Until then a node that is no longer heard may still use its share.
    lost_until: Millis,
    confirmation: Confirmation,
}

/// How far the zone's other nodes are known to have the renewal that raised this node's share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Confirmation {
    #[default]
    AwaitsIndex,
    /// The renewal is at or before this index. A node with a later entry knows that it is committed.
    AwaitsAcks(u64),
    Complete,
}

impl RateShare {
    /// Follows `rate_per` from the next [`Self::handle_tables`] on. With [`RatePer::Node`], each node that is heard has the whole
    /// rate less the reserves, so a unit's owner and a former owner that is cut off together keep to the rate.
    pub fn set_rate_per(&mut self, per: RatePer) {
        self.per = per;
    }

    /// Takes in the tables as node `me` of `zone` has them; members in the order of their ids. `now` is a steady clock's,
    /// `today` the calendar's.
    pub fn handle_tables(
        &mut self,
        members: &[Member],
        meta: &Meta,
        (me, zone): (u64, &str),
        (now, today): (Millis, Millis),
    ) {
        let before = self.renewed_ms.replace(meta.claim_renewed_at_ms);
        if before != self.renewed_ms {
            self.follow_acks(members, meta, (me, zone), now);
        }
        if before != self.renewed_ms && rows::node_liveness(meta, me).is_some() {
            // What a process finds when it starts may be as old as its disk.
            let age = if before.is_none() { today.0.abs_diff(meta.claim_renewed_at_ms) } else { 0 };
            self.heard_until = Millis((now.0 + SHARE_LEASE_MS).saturating_sub(age));
        }
        (self.heard, self.away) = fractions(members, meta, me, zone);
        if self.per == RatePer::Node {
            let mates = members.iter().filter(|member| member.zone == zone && !member.witness);
            self.heard *= mates
                .filter(|mate| mate.id == me || rows::node_liveness(meta, mate.id).is_some())
                .count()
                .max(1) as f64;
        } else if let Some(factor) = self.weight_factor(meta, me) {
            self.heard = if factor > 0.0 { (self.heard * factor).min(1.0) } else { self.away };
        }
        self.sends = meta.settings_index > 0;
    }

    /// Records that the cluster was steady at that time, so that the last renewal still held.
    pub fn handle_steady(&mut self, at: Millis) {
        self.heard_until = self.heard_until.max(Millis(at.0 + SHARE_LEASE_MS));
    }

    /// This node's weight relative to the zone's mean; `None` if the claim has no weights.
    fn weight_factor(&self, meta: &Meta, me: u64) -> Option<f64> {
        let mates = meta.heard.iter().filter(|heard| self.acked.contains_key(&heard.node));
        let sum: f64 = mates.map(|heard| f64::from(heard.rate_weight)).sum();
        let own = rows::node_liveness(meta, me).map_or(0, |heard| heard.rate_weight);
        (sum > 0.0).then(|| (f64::from(own) / sum).min(1.0) * self.acked.len() as f64)
    }

    fn follow_acks(&mut self, members: &[Member], meta: &Meta, (me, zone): (u64, &str), now: Millis) {
        let mates = members.iter().filter(|member| member.zone == zone && !member.witness);
        let heard = mates.clone().filter_map(|mate| rows::node_liveness(meta, mate.id));
        let before = std::mem::replace(&mut self.acked, heard.map(|it| (it.node, it.acked)).collect());

        let may_still_send =
            |node: u64| node != me && !self.acked.contains_key(&node) && !meta.stopped.contains(&node);
        let may_have_missed_loss = meta.settings_index > 0
            && now >= self.heard_until
            && mates.map(|mate| mate.id).any(may_still_send);
        if may_have_missed_loss || before.into_keys().any(may_still_send) {
            self.lost_until = Millis(now.0 + GROW_DELAY_MS);
        }
        self.confirmation = match self.confirmation {
            Confirmation::AwaitsIndex => {
                Confirmation::AwaitsAcks(meta.heard.iter().map(|it| it.acked).max().unwrap_or(0))
            }
            Confirmation::AwaitsAcks(index) if self.acked.values().all(|acked| *acked > index) => {
                Confirmation::Complete
            }
            unchanged => unchanged,
        };
    }

    /// The share in force: above 0 and at most 1, once the tables were passed in. Call it repeatedly, because
    /// it also changes when no renewal arrives.
    pub fn fraction(&mut self, now: Millis) -> f64 {
        let mut due = match now.0.checked_sub(self.heard_until.0) {
            None => self.heard,
            Some(..RESERVE_DELAY_MS) => self.away.min(self.heard),
            Some(_) => self.away,
        };
        if let Some(part) = self.part.filter(|part| due > *part) {
            if self.grows.is_none() {
                self.confirmation = Confirmation::AwaitsIndex;
            }
            let is_confirmed = self.confirmation == Confirmation::Complete && now >= self.lost_until;
            let (least, since) = self.grows.unwrap_or((due, now));
            due = due.min(least);
            if now.0.saturating_sub(since.0) < GROW_DELAY_MS && !is_confirmed {
                self.grows = Some((due, since));
                return part;
            }
        }
        (self.part, self.grows) = (self.sends.then_some(due), None);
        due
    }
}

/// The share of node `me` while the leader hears it, and while it does not.
fn fractions(members: &[Member], meta: &Meta, me: u64, zone: &str) -> (f64, f64) {
    // The only member commits every join itself, so it knows all nodes.
    if let [only] = members
        && only.id == me
    {
        return (1.0, 1.0);
    }
    // Witnesses send nothing.
    let mates = members.iter().filter(|member| member.zone == zone && !member.witness);
    let (mut left, mut here, mut place, mut all) = (1.0, 0u32, 1u32, 0u32);
    for mate in mates {
        all += 1;
        if mate.id <= me {
            place = all;
        }
        if mate.id == me || rows::node_liveness(meta, mate.id).is_some() {
            here += 1;
        } else {
            left -= reserve(all);
        }
    }
    (left / f64::from(here.max(1)), reserve(place).min(1.0 / f64::from(all.max(1))))
}

/// What is kept for the node at this place, from 1. Who joins later does not change it, so a node that is cut off and those
/// who do not hear it reckon alike.
fn reserve(place: u32) -> f64 {
    RESERVE / f64::from(place)
}

/// The time between two packets of a node that has this share of a zone's packets a second. Zero means
/// unlimited, as does a rate of 0.
pub fn packet_interval(rate: u32, part: f64) -> Duration {
    match rate {
        0 => Duration::ZERO,
        _ => Duration::try_from_secs_f64(1.0 / (f64::from(rate) * part)).unwrap_or(Duration::MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use quire_proto::store::Heard;

    fn member(id: u64) -> Member {
        Member { id, zone: "hq".into(), ..Member::default() }
    }

    /// What a renewal at that time says.
    fn renewed(at: u64, named: impl Iterator<Item = u64>) -> Meta {
        let heard = named.map(|node| Heard { node, ..Heard::default() }).collect();
        Meta { claim_renewed_at_ms: at, heard, settings_index: 1, ..Meta::default() }
    }

    #[test]
    fn with_a_rate_for_each_node_a_unit_still_gets_no_more_than_the_rate() {
        let members: Vec<_> = (1..=3).map(member).collect();
        let fraction = |per, me, heard| {
            let mut share = RateShare::default();
            share.set_rate_per(per);
            share.handle_tables(&members, &renewed(1, 1..=heard), (me, "hq"), (Millis(1), Millis(1)));
            share.fraction(Millis(2))
        };
        assert_eq!([RatePer::Zone, RatePer::Node].map(|per| fraction(per, 1, 3)), [1.0 / 3.0, 1.0]);
        let (owner, cut_off) = (fraction(RatePer::Node, 1, 2), fraction(RatePer::Node, 3, 2));
        assert!(owner > 0.9 && (owner + cut_off - 1.0).abs() < 1e-9, "{owner} {cut_off}");
    }

    #[test]
    fn who_is_away_keeps_a_little_and_who_is_removed_nothing() {
        let (mut members, meta) = ((1..=3).map(member).collect::<Vec<_>>(), renewed(1, 1..=2));
        let (heard, _) = fractions(&members, &meta, 1, "hq");
        let (_, away) = fractions(&members, &meta, 3, "hq");
        assert!(heard > 0.48 && away > 0.03 && (2.0 * heard + away - 1.0).abs() < 1e-9, "{heard} {away}");
        // Others than those of the zone that collect have no part in it.
        members[2].witness = true;
        assert_eq!(fractions(&members, &meta, 1, "hq").0, 0.5);
        members[2] = Member { zone: "branch".into(), ..member(3) };
        assert_eq!(fractions(&members, &meta, 1, "hq").0, 0.5);
        members.pop();
        assert_eq!(fractions(&members, &meta, 1, "hq").0, 0.5);
        members.pop();
        assert_eq!(
            fractions(&members, &Meta::default(), 1, "hq"),
            (1.0, 1.0),
            "a single node need not be heard"
        );
        assert!(fractions(&members, &meta, 3, "hq").1 <= 0.1, "its own row has yet to come");
    }

    #[test]
    fn a_part_below_one_packet_a_second_is_kept_to_as_well() {
        assert_eq!(packet_interval(500, 1.0), Duration::from_millis(2));
        assert_eq!(packet_interval(1, 0.25), Duration::from_secs(4));
        assert_eq!((packet_interval(0, 0.25), packet_interval(1, 0.0)), (Duration::ZERO, Duration::MAX));
    }

    const DAY: u64 = rows::DAY_MS;

    /// What node 1 of two may send at that time, after it saw this.
    fn part(share: &mut RateShare, meta: &Meta, now: u64) -> f64 {
        // Its steady clock began with the process.
        share.handle_tables(&[member(1), member(2)], meta, (1, "hq"), (Millis(now % DAY), Millis(now)));
        share.fraction(Millis(now % DAY))
    }

    #[test]
    fn no_node_waits_where_others_cannot_have_more() {
        let both = |at| renewed(at, 1..=2);
        let mut first = RateShare::default();
        assert_eq!(part(&mut first, &Meta { settings_index: 0, ..renewed(DAY, 2..=2) }, DAY), 0.1);
        let founded = Meta { settings_index: 0, ..both(DAY + 1_000) };
        assert_eq!(part(&mut first, &founded, DAY + 1_000), 0.5, "no node sends yet");
        assert_eq!(part(&mut first, &both(DAY + 1_000), DAY + 1_100), 0.5, "the first settings");

        let mut share = RateShare::default();
        assert_eq!(part(&mut share, &both(DAY - 4_000), DAY), 0.5, "the process before had as much");
        assert_eq!(part(&mut share, &both(DAY - 4_000), DAY + 1_000), 0.1, "but no word came since");
        assert_eq!(part(&mut share, &both(DAY + 2_000), DAY + 2_000), 0.1);
        assert_eq!(part(&mut share, &both(DAY + 8_000), DAY + 8_999), 0.1);
        assert_eq!(part(&mut share, &both(DAY + 9_000), DAY + 9_000), 0.5);
        assert_eq!(part(&mut share, &renewed(DAY + 10_000, 2..=2), DAY + 10_000), 0.5, "a moment's silence");
        assert_eq!(part(&mut RateShare::default(), &both(DAY), DAY + 60_000), 0.1, "that was long ago");
    }

    /// Milliseconds until node 1, which has just restarted, gets the rate for the units of node 3, which is gone.
    fn time_to_take_over(stopped: &[u64]) -> u64 {
        let members: Vec<_> = (1..=3).map(member).collect();
        let mut share = RateShare::default();
        let mut renew = |step: u64, weights: &[u32], stopped: &[u64]| {
            let now = Millis(DAY + step * 200);
            let heard = (1..).zip(weights).map(|(node, weight)| Heard {
                node,
                acked: step,
                rate_weight: *weight,
                ..Heard::default()
            });
            let meta = Meta { heard: heard.collect(), stopped: stopped.to_vec(), ..renewed(now.0, 0..0) };
            share.handle_tables(&members, &meta, (1, "hq"), (now, now));
            share.fraction(now)
        };

        assert!(renew(0, &[2, 49, 49], &[]) < 0.03);
        200 * (1..100).find(|step| renew(*step, &[50, 50], stopped) > 0.45).unwrap()
    }

    #[test]
    fn the_share_of_a_node_that_announced_its_stop_moves_within_a_second() {
        assert_eq!(time_to_take_over(&[3]), 600);
        assert_eq!(time_to_take_over(&[]), 200 + GROW_DELAY_MS, "it may only be cut off");
    }

    #[test]
    fn steady_heartbeats_keep_the_share_between_renewals() {
        let mut share = RateShare::default();
        assert_eq!(part(&mut share, &renewed(DAY, 1..=2), DAY), 0.5);
        share.handle_steady(Millis(4_000));

        assert_eq!([8_999, 9_000].map(|now| share.fraction(Millis(now))), [0.5, 0.1]);
    }

    /// A zone's nodes and what the leader commits, by the quarter of a second.
    struct Zone {
        now: u64,
        log: Vec<(u64, Vec<Member>, Meta)>,
        nodes: Vec<Node>,
    }

    struct Node {
        id: u64,
        share: RateShare,
        applied: usize,
        cut_at: Option<u64>,
        /// Who has just joined has nothing to do yet.
        begins: u64,
    }

    impl Node {
        fn new(id: u64, begins: u64) -> Node {
            Node { id, share: RateShare::default(), applied: 0, cut_at: None, begins }
        }

        /// Applies what has come, some later than others, and answers its part.
        fn part(&mut self, log: &[(u64, Vec<Member>, Meta)], now: u64) -> f64 {
            if self.cut_at.is_none() {
                let lag = self.id * 400 % 1_600;
                self.applied = log.partition_point(|(at, ..)| at + lag <= now).max(self.applied + 1) - 1;
            }
            let (_, members, meta) = &log[self.applied];
            self.share.handle_tables(members, meta, (self.id, "hq"), (Millis(now), Millis(now)));
            self.share.fraction(Millis(now))
        }
    }

    impl Zone {
        fn new(nodes: u64) -> Zone {
            let log = vec![(0, (1..=nodes).map(member).collect(), renewed(0, std::iter::empty()))];
            Zone { now: 0, log, nodes: (1..=nodes).map(|id| Node::new(id, 0)).collect() }
        }

        fn members(&self) -> Vec<Member> {
            self.log.last().unwrap().1.clone()
        }

        fn join(&mut self) {
            let (mut members, meta) = (self.members(), self.log.last().unwrap().2.clone());
            let id = members.len() as u64 + 1;
            members.push(member(id));
            self.log.push((self.now, members, meta));
            self.nodes.push(Node::new(id, self.now + GROW_DELAY_MS));
        }

        /// Cuts off those whose bit is set, and no others.
        fn cut(&mut self, which: u8) {
            for node in &mut self.nodes {
                let is_cut = (which >> (node.id - 1)) & 1 == 1;
                node.cut_at = is_cut.then(|| node.cut_at.unwrap_or(self.now));
            }
        }

        /// Lets time pass, and answers what all parts come to.
        fn step(&mut self, has_leader: bool) -> f64 {
            self.now += 250;
            let now = self.now;
            if has_leader && now.is_multiple_of(1_000) {
                // It takes the leader a while to miss a node.
                let is_named = |node: &&Node| node.cut_at.is_none_or(|at| now - at < 2_000);
                let meta = renewed(now, self.nodes.iter().filter(is_named).map(|node| node.id));
                self.log.push((now, self.members(), meta));
            }
            let log = &self.log;
            self.nodes.iter_mut().filter(|node| node.begins <= now).map(|node| node.part(log, now)).sum()
        }
    }

    proptest! {
        /// Whatever part of a zone is cut off from whichever other part, while nodes join and start again and leaders
        /// change: no moment has more than the rate; and once all hear each other, they have all of it.
        #[test]
        fn parts_never_exceed_the_rate(
            nodes in 2u64..6,
            times in prop::collection::vec(
                (any::<u8>(), 0usize..12, prop::bool::weighted(0.3), 0u64..10, 15u64..25),
                1..6,
            ),
        ) {
            let mut zone = Zone::new(nodes);
            for (cut, restarted, joins, leaderless, lasts) in times {
                zone.cut(cut);
                if let Some(node) = zone.nodes.get_mut(restarted) {
                    node.share = RateShare::default();
                }
                if joins && zone.nodes.len() < 8 {
                    zone.join();
                }
                for step in 0..4 * lasts {
                    let all = zone.step(step >= 4 * leaderless);
                    prop_assert!(all <= 1.0 + 1e-9, "{} at {}", all, zone.now);
                }
            }
            zone.cut(0);
            let mut all = 0.0;
            for _ in 0..80 {
                all = zone.step(true);
            }
            prop_assert!((all - 1.0).abs() < 1e-9, "{} in the end", all);
        }
    }

    #[test]
    fn a_higher_weight_counts_once_the_others_have_acknowledged_it() {
        let shares = |other_keeps_up: bool| {
            let mut share = RateShare::default();
            [1, 2, 3, 4].map(|step| {
                let own = Heard {
                    node: 1,
                    acked: step,
                    rate_weight: if step > 1 { 3 } else { 1 },
                    ..Heard::default()
                };
                let other =
                    Heard { node: 2, acked: if other_keeps_up { step } else { 1 }, rate_weight: 1, ..own };
                let meta = Meta {
                    claim_renewed_at_ms: step,
                    settings_index: 1,
                    heard: vec![own, other],
                    ..Meta::default()
                };
                share.handle_tables(
                    &[member(1), member(2)],
                    &meta,
                    (1, &member(1).zone),
                    (Millis(step), Millis(step)),
                );
                share.fraction(Millis(step))
            })
        };
        assert_eq!(shares(true), [0.5, 0.5, 0.5, 0.75]);
        assert_eq!(shares(false), [0.5; 4]);
    }
}
