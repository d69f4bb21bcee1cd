//! Each node's share of its zone's packet rate.
//!
//! Invariant: a zone's packets per second are a ceiling for all of its nodes together, under any network partition.
//! The nodes that the leader hears share the rate. Every other node has a small reserve until it is removed. Claim
//! renewals list the nodes that are heard: a node that gets no such renewal for five seconds falls back to its
//! reserve, and after seven the others get the rest of its share. The heartbeats of a steady cluster count as
//! renewals. [`RateShare`] lists the exceptions. With `rate_per = "node"` the ceiling holds for each node and each
//! unit instead.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_proto::id::Millis;
use quire_proto::store::{Member, Meta};

use crate::raft::deadlines::{GROW_DELAY_MS, RESERVE_DELAY_MS, SHARE_LEASE_MS};
use crate::settings::RatePer;
use crate::store::rows;

/// The fraction of the zone's rate that is reserved for a node that the leader does not hear, before it is divided by
/// the node's position in join order. Such a node reads the devices that it knows, and sweeps nothing: at 500 packets
/// a second, the third node of a zone still reads about 20,000 devices an hour.
const RESERVE: f64 = 0.1;

/// The fraction of its zone's packets per second that one node may send.
///
/// Invariant: the shares of a zone never add up to more than the whole, under any network partition.
/// - Nodes that the leader hears share the rate by their weights (`health::rate`), minus a small reserve for each node
///   that it does not hear, until that node is removed.
/// - A node that is not heard stays within its reserve: it may be cut off from its peers but not from the printers.
/// - The last renewal of the claim, which all nodes get from the log, lists the nodes that are heard. A share shrinks at
///   once, but grows only after seven seconds, when the nodes that had more have given it up.
///
/// Three cases skip that delay:
/// - If no node was lost meanwhile, except by an orderly stop, the delay ends once all nodes have acknowledged the new
///   weights.
/// - No node sends before there are settings, so the first settings give each node its full share.
/// - A process that restarts within five seconds continues with its previous share.
///
/// Known gaps:
/// - A machine that was suspended together with its clock keeps its share for five more seconds.
/// - Shares may overlap for as long if nodes are cut off or start, return, and are cut off again within these seconds.
/// - A node that is cut off learns neither of a new rate nor that it was removed.
#[derive(Clone, Debug, Default)]
pub struct RateShare {
    /// When the claim was last renewed, by the leader's wall clock; `None` before the first `handle_tables`.
    renewed_at_ms: Option<u64>,
    /// The end of this node's lease, by its monotonic clock. Until then it counts as heard.
    heard_until: Millis,
    /// This node's share while it is heard.
    heard_share: f64,
    /// This node's share while it is not heard.
    reserve_share: f64,
    per: RatePer,
    has_settings: bool,
    /// The share in force; `None` while no node sends.
    current: Option<f64>,
    pending_growth: Option<PendingGrowth>,
    /// The last index that each heard node of the zone has acknowledged.
    acked: BTreeMap<u64, u64>,
    /// Until then, a node that is no longer heard may still use its share.
    lost_until: Millis,
    confirmation: Confirmation,
}

/// A higher share that waits for [`GROW_DELAY_MS`] or for confirmation.
#[derive(Clone, Copy, Debug)]
struct PendingGrowth {
    /// The lowest share that was due during the wait.
    share: f64,
    since: Millis,
}

/// Progress in confirming that the zone's other nodes have the renewal that raised this node's share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Confirmation {
    /// The next renewal gives the index to wait for.
    #[default]
    AwaitsIndex,
    /// The renewal is at or before this index. A node with a later entry knows that it is committed.
    AwaitsAcks(u64),
    Complete,
}

impl RateShare {
    /// Sets `rate_per`, which takes effect with the next [`Self::handle_tables`]. With [`RatePer::Node`], each heard
    /// node has the whole rate minus the reserves, so a unit's owner and a cut-off former owner together stay within
    /// the rate.
    pub fn set_rate_per(&mut self, per: RatePer) {
        self.per = per;
    }

    /// Updates the shares from the tables of node `me` in `zone`. `members` must be sorted by id. `now` is monotonic
    /// time, and `wall_now` is wall-clock time.
    pub fn handle_tables(
        &mut self,
        members: &[Member],
        meta: &Meta,
        me: u64,
        zone: &str,
        now: Millis,
        wall_now: Millis,
    ) {
        let previous_renewal = self.renewed_at_ms.replace(meta.claim_renewed_at_ms);
        if previous_renewal != self.renewed_at_ms {
            self.follow_acks(members, meta, me, zone, now);

            if rows::node_liveness(meta, me).is_some() {
                // The renewal that a starting process finds on its disk may be of any age.
                let age_ms = if previous_renewal.is_none() {
                    wall_now.0.abs_diff(meta.claim_renewed_at_ms)
                } else {
                    0
                };
                self.heard_until = Millis((now.0 + SHARE_LEASE_MS).saturating_sub(age_ms));
            }
        }

        let (equal_share, reserve_share) = fractions(members, meta, me, zone);
        self.reserve_share = reserve_share;
        self.heard_share = if self.per == RatePer::Node {
            let is_heard =
                |member: &&Member| member.id == me || rows::node_liveness(meta, member.id).is_some();
            let heard_count = senders(members, zone).filter(is_heard).count().max(1);
            equal_share * heard_count as f64
        } else {
            match self.weight_factor(meta, me) {
                Some(factor) if factor > 0.0 => (equal_share * factor).min(1.0),
                Some(_) => reserve_share,
                None => equal_share,
            }
        };

        self.has_settings = meta.settings_index > 0;
    }

    /// Records that the cluster was steady at that time, so that the last renewal still held.
    pub fn handle_steady(&mut self, at: Millis) {
        self.heard_until = self.heard_until.max(Millis(at.0 + SHARE_LEASE_MS));
    }

    /// This node's weight relative to the zone's mean; `None` if the claim has no weights.
    fn weight_factor(&self, meta: &Meta, me: u64) -> Option<f64> {
        let heard_in_zone = meta.heard.iter().filter(|heard| self.acked.contains_key(&heard.node));
        let sum: f64 = heard_in_zone.map(|heard| f64::from(heard.rate_weight)).sum();
        let own = rows::node_liveness(meta, me).map_or(0, |heard| heard.rate_weight);
        (sum > 0.0).then(|| (f64::from(own) / sum).min(1.0) * self.acked.len() as f64)
    }

    /// Processes a new renewal: notes the nodes that were lost, and advances the confirmation.
    fn follow_acks(&mut self, members: &[Member], meta: &Meta, me: u64, zone: &str, now: Millis) {
        let heard = senders(members, zone).filter_map(|member| rows::node_liveness(meta, member.id));
        let acked = heard.map(|heard| (heard.node, heard.acked)).collect();
        let previously_heard = std::mem::replace(&mut self.acked, acked);

        let may_still_send =
            |node: u64| node != me && !self.acked.contains_key(&node) && !meta.stopped.contains(&node);
        let may_have_missed_loss = meta.settings_index > 0
            && now >= self.heard_until
            && senders(members, zone).map(|member| member.id).any(may_still_send);
        if may_have_missed_loss || previously_heard.into_keys().any(may_still_send) {
            self.lost_until = Millis(now.0 + GROW_DELAY_MS);
        }

        self.confirmation = match self.confirmation {
            Confirmation::AwaitsIndex => {
                Confirmation::AwaitsAcks(meta.heard.iter().map(|heard| heard.acked).max().unwrap_or(0))
            }
            Confirmation::AwaitsAcks(index) if self.acked.values().all(|acked| *acked > index) => {
                Confirmation::Complete
            }
            unchanged => unchanged,
        };
    }

    /// The share in force: above 0 and at most 1, once `handle_tables` was called. Call it repeatedly, because the
    /// share also changes when no renewal arrives.
    pub fn fraction(&mut self, now: Millis) -> f64 {
        let mut due = match now.0.checked_sub(self.heard_until.0) {
            None => self.heard_share,
            Some(..RESERVE_DELAY_MS) => self.reserve_share.min(self.heard_share),
            Some(_) => self.reserve_share,
        };

        // A share shrinks at once, but must wait before it grows.
        if let Some(current) = self.current
            && due > current
        {
            if self.pending_growth.is_none() {
                self.confirmation = Confirmation::AwaitsIndex;
            }
            let pending = self.pending_growth.unwrap_or(PendingGrowth { share: due, since: now });
            due = due.min(pending.share);

            let is_confirmed = self.confirmation == Confirmation::Complete && now >= self.lost_until;
            if now.0.saturating_sub(pending.since.0) < GROW_DELAY_MS && !is_confirmed {
                self.pending_growth = Some(PendingGrowth { share: due, since: pending.since });
                return current;
            }
        }

        self.current = self.has_settings.then_some(due);
        self.pending_growth = None;
        due
    }
}

/// The members that send packets in a zone. Witnesses send none.
fn senders<'m>(members: &'m [Member], zone: &str) -> impl Iterator<Item = &'m Member> {
    members.iter().filter(move |member| member.zone == zone && !member.witness)
}

/// The share of node `me` while the leader hears it (before weights), and its share while the leader does not.
fn fractions(members: &[Member], meta: &Meta, me: u64, zone: &str) -> (f64, f64) {
    // The only member commits every join itself, so it knows all nodes.
    if let [only] = members
        && only.id == me
    {
        return (1.0, 1.0);
    }

    let mut unreserved = 1.0_f64;
    let mut sender_count = 0_u32;
    let mut heard_count = 0_u32;
    let mut own_position = 1_u32;
    for member in senders(members, zone) {
        sender_count += 1;
        if member.id <= me {
            own_position = sender_count;
        }
        if member.id == me || rows::node_liveness(meta, member.id).is_some() {
            heard_count += 1;
        } else {
            unreserved -= reserve(sender_count);
        }
    }

    let heard_share = unreserved / f64::from(heard_count.max(1));
    let reserve_share = reserve(own_position).min(1.0 / f64::from(sender_count.max(1)));
    (heard_share, reserve_share)
}

/// The reserve of the node at this position in join order, from 1. Later joins do not change it, so a cut-off node and the
/// nodes that do not hear it compute the same value.
fn reserve(position: u32) -> f64 {
    RESERVE / f64::from(position)
}

/// The time between two packets of a node that has this share of a zone's packets per second. A rate of 0 means
/// unlimited, and gives an interval of zero.
pub fn packet_interval(rate: u32, share: f64) -> Duration {
    match rate {
        0 => Duration::ZERO,
        _ => Duration::try_from_secs_f64(1.0 / (f64::from(rate) * share)).unwrap_or(Duration::MAX),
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

    /// The meta row after a renewal at time `at` that lists these nodes as heard.
    fn renewed(at: u64, nodes: impl Iterator<Item = u64>) -> Meta {
        let heard = nodes.map(|node| Heard { node, ..Heard::default() }).collect();
        Meta { claim_renewed_at_ms: at, heard, settings_index: 1, ..Meta::default() }
    }

    #[test]
    fn per_node_packet_rate_keeps_the_traffic_to_one_range_within_the_rate() {
        let members: Vec<_> = (1..=3).map(member).collect();
        let fraction = |per, me, heard| {
            let mut share = RateShare::default();
            share.set_rate_per(per);
            share.handle_tables(&members, &renewed(1, 1..=heard), me, "hq", Millis(1), Millis(1));
            share.fraction(Millis(2))
        };

        assert_eq!([RatePer::Zone, RatePer::Node].map(|per| fraction(per, 1, 3)), [1.0 / 3.0, 1.0]);

        let owner = fraction(RatePer::Node, 1, 2);
        let cut_off = fraction(RatePer::Node, 3, 2);
        assert!(owner > 0.9 && (owner + cut_off - 1.0).abs() < 1e-9, "{owner} {cut_off}");
    }

    #[test]
    fn silent_node_keeps_a_reserve_of_the_packet_rate_and_a_removed_node_none() {
        let mut members: Vec<_> = (1..=3).map(member).collect();
        let meta = renewed(1, 1..=2);

        let (heard, _) = fractions(&members, &meta, 1, "hq");
        let (_, unheard) = fractions(&members, &meta, 3, "hq");
        assert!(
            heard > 0.48 && unheard > 0.03 && (2.0 * heard + unheard - 1.0).abs() < 1e-9,
            "{heard} {unheard}"
        );

        // Witnesses, nodes of other zones and removed nodes get no reserve.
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
        assert!(fractions(&members, &meta, 3, "hq").1 <= 0.1, "the node has not applied its own join yet");
    }

    #[test]
    fn packet_interval_supports_rates_below_one_packet_a_second() {
        assert_eq!(packet_interval(500, 1.0), Duration::from_millis(2));
        assert_eq!(packet_interval(1, 0.25), Duration::from_secs(4));
        assert_eq!((packet_interval(0, 0.25), packet_interval(1, 0.0)), (Duration::ZERO, Duration::MAX));
    }

    const DAY: u64 = rows::DAY_MS;

    /// The share of node 1 of two at the wall-clock time `now`, after it has applied `meta`.
    fn share_at(share: &mut RateShare, meta: &Meta, now: u64) -> f64 {
        // Its monotonic clock started with the process.
        share.handle_tables(&[member(1), member(2)], meta, 1, "hq", Millis(now % DAY), Millis(now));
        share.fraction(Millis(now % DAY))
    }

    #[test]
    fn packet_rate_share_grows_at_once_on_the_first_settings_and_after_a_quick_restart() {
        let both = |at| renewed(at, 1..=2);
        let mut first = RateShare::default();
        assert_eq!(share_at(&mut first, &Meta { settings_index: 0, ..renewed(DAY, 2..=2) }, DAY), 0.1);
        let founded = Meta { settings_index: 0, ..both(DAY + 1_000) };
        assert_eq!(share_at(&mut first, &founded, DAY + 1_000), 0.5, "no node sends yet");
        assert_eq!(share_at(&mut first, &both(DAY + 1_000), DAY + 1_100), 0.5, "the first settings");

        let mut share = RateShare::default();
        assert_eq!(share_at(&mut share, &both(DAY - 4_000), DAY), 0.5, "the previous process had this share");
        assert_eq!(share_at(&mut share, &both(DAY - 4_000), DAY + 1_000), 0.1, "no renewal came since");
        assert_eq!(share_at(&mut share, &both(DAY + 2_000), DAY + 2_000), 0.1);
        assert_eq!(share_at(&mut share, &both(DAY + 8_000), DAY + 8_999), 0.1);
        assert_eq!(share_at(&mut share, &both(DAY + 9_000), DAY + 9_000), 0.5);
        assert_eq!(
            share_at(&mut share, &renewed(DAY + 10_000, 2..=2), DAY + 10_000),
            0.5,
            "a moment's silence"
        );
        assert_eq!(
            share_at(&mut RateShare::default(), &both(DAY), DAY + 60_000),
            0.1,
            "the renewal is too old"
        );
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
            share.handle_tables(&members, &meta, 1, "hq", now, now);
            share.fraction(now)
        };

        assert!(renew(0, &[2, 49, 49], &[]) < 0.03);
        200 * (1..100).find(|step| renew(*step, &[50, 50], stopped) > 0.45).unwrap()
    }

    #[test]
    fn packet_rate_share_of_a_node_that_announced_its_stop_moves_within_a_second() {
        assert_eq!(time_to_take_over(&[3]), 600);
        assert_eq!(time_to_take_over(&[]), 200 + GROW_DELAY_MS, "it may only be cut off");
    }

    #[test]
    fn steady_heartbeats_keep_a_nodes_packet_rate_share_between_lease_renewals() {
        let mut share = RateShare::default();
        assert_eq!(share_at(&mut share, &renewed(DAY, 1..=2), DAY), 0.5);
        share.handle_steady(Millis(4_000));

        assert_eq!([8_999, 9_000].map(|now| share.fraction(Millis(now))), [0.5, 0.1]);
    }

    /// A simulated zone, which advances in steps of a quarter of a second.
    struct Zone {
        now: u64,
        log: Vec<Commit>,
        nodes: Vec<Node>,
    }

    /// The tables after one log entry.
    struct Commit {
        at: u64,
        members: Vec<Member>,
        meta: Meta,
    }

    struct Node {
        id: u64,
        share: RateShare,
        applied: usize,
        cut_at: Option<u64>,
        /// When the node starts sending. A node that has just joined has no work yet.
        starts_at: u64,
    }

    impl Node {
        fn new(id: u64, starts_at: u64) -> Node {
            Node { id, share: RateShare::default(), applied: 0, cut_at: None, starts_at }
        }

        /// Applies the entries that have arrived, with a different lag on each node, and returns the node's share.
        fn current_share(&mut self, log: &[Commit], now: u64) -> f64 {
            if self.cut_at.is_none() {
                let lag = self.id * 400 % 1_600;
                self.applied = log.partition_point(|commit| commit.at + lag <= now).max(self.applied + 1) - 1;
            }

            let Commit { members, meta, .. } = &log[self.applied];
            self.share.handle_tables(members, meta, self.id, "hq", Millis(now), Millis(now));
            self.share.fraction(Millis(now))
        }
    }

    impl Zone {
        fn new(nodes: u64) -> Zone {
            let members = (1..=nodes).map(member).collect();
            let log = vec![Commit { at: 0, members, meta: renewed(0, std::iter::empty()) }];
            Zone { now: 0, log, nodes: (1..=nodes).map(|id| Node::new(id, 0)).collect() }
        }

        fn members(&self) -> Vec<Member> {
            self.log.last().unwrap().members.clone()
        }

        fn join(&mut self) {
            let mut members = self.members();
            let meta = self.log.last().unwrap().meta.clone();
            let id = members.len() as u64 + 1;
            members.push(member(id));

            self.log.push(Commit { at: self.now, members, meta });
            self.nodes.push(Node::new(id, self.now + GROW_DELAY_MS));
        }

        /// Cuts off the nodes whose bit is set in `mask`, and reconnects the others.
        fn cut(&mut self, mask: u8) {
            for node in &mut self.nodes {
                let is_cut = (mask >> (node.id - 1)) & 1 == 1;
                node.cut_at = is_cut.then(|| node.cut_at.unwrap_or(self.now));
            }
        }

        /// Advances time by one step, and returns the sum of all shares.
        fn step(&mut self, has_leader: bool) -> f64 {
            self.now += 250;
            let now = self.now;

            if has_leader && now.is_multiple_of(1_000) {
                // It takes the leader a while to miss a node.
                let is_heard = |node: &&Node| node.cut_at.is_none_or(|at| now - at < 2_000);
                let meta = renewed(now, self.nodes.iter().filter(is_heard).map(|node| node.id));
                self.log.push(Commit { at: now, members: self.members(), meta });
            }

            let log = &self.log;
            self.nodes
                .iter_mut()
                .filter(|node| node.starts_at <= now)
                .map(|node| node.current_share(log, now))
                .sum()
        }
    }

    proptest! {
        /// Under any partition, and while nodes join and restart and leaders change, the shares never add up to more
        /// than the rate. Once all nodes hear each other again, they add up to all of it.
        #[test]
        fn packet_rate_shares_never_add_up_to_more_than_the_rate_under_any_partition(
            nodes in 2u64..6,
            phases in prop::collection::vec(
                (any::<u8>(), 0usize..12, prop::bool::weighted(0.3), 0u64..10, 15u64..25),
                1..6,
            ),
        ) {
            let mut zone = Zone::new(nodes);
            for (cut, restarted, joins, leaderless_secs, phase_secs) in phases {
                zone.cut(cut);
                if let Some(node) = zone.nodes.get_mut(restarted) {
                    node.share = RateShare::default();
                }
                if joins && zone.nodes.len() < 8 {
                    zone.join();
                }
                for step in 0..4 * phase_secs {
                    let total = zone.step(step >= 4 * leaderless_secs);
                    prop_assert!(total <= 1.0 + 1e-9, "{} at {}", total, zone.now);
                }
            }

            zone.cut(0);
            let mut total = 0.0;
            for _ in 0..80 {
                total = zone.step(true);
            }
            prop_assert!((total - 1.0).abs() < 1e-9, "{} in the end", total);
        }
    }

    #[test]
    fn nodes_packet_rate_share_grows_only_once_the_others_acknowledge_its_new_weight() {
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
                    1,
                    &member(1).zone,
                    Millis(step),
                    Millis(step),
                );
                share.fraction(Millis(step))
            })
        };

        assert_eq!(shares(true), [0.5, 0.5, 0.5, 0.75]);
        assert_eq!(shares(false), [0.5; 4]);
    }

    #[test]
    fn starting_node_assumes_that_an_unheard_member_has_only_just_been_lost() {
        for (heard, lost_until) in [(2, 0), (1, 5 + GROW_DELAY_MS)] {
            let mut share = RateShare::default();
            share_at(&mut share, &renewed(5, 1..=heard), 5);
            assert_eq!(share.lost_until, Millis(lost_until));
        }
    }
}
