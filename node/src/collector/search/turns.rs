//! This node's turns in the units of all nodes. `quire_coordinator::schedule::turns` decides them from each unit's row.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use quire_cluster::clock;
use quire_coordinator::network::block;
use quire_coordinator::planner::{NodeView, Searchers, rate_share};
use quire_coordinator::schedule::evidence::ReachEvidence;
use quire_coordinator::schedule::network_share::NetworkShares;
use quire_coordinator::schedule::pacing;
use quire_coordinator::schedule::scheduler::OwnedUnit;
use quire_coordinator::schedule::turns::UnitTurns;
use quire_coordinator::settings::RatePer;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableReadExt as _};
use quire_coordinator::store::unit_view::UnitView;
use quire_proto::id::{ANY_ZONE, UnitId};
use quire_proto::store::{Meta, UnitRow};
use quire_snmp::{LinkSharing, NetworkLimit};

use super::large_networks::LargeNetworks;
use super::surveys::RangeSurveys;
use crate::collector::host::HostTables;
use crate::collector::shared::workload::Workload;

/// The ranges whose sweep is not their owner's turn, and what that follows from.
#[derive(Default)]
pub(super) struct SweepTurns {
    searchers: Searchers,
    /// The working nodes and the index of the routes when `searchers` was read.
    read_under: (Vec<NodeView>, u64),
    evidence: ReachEvidence,
    /// The earliest time to renew these two, and with them the turns of all units. `None` forces that.
    next_read_at: Option<Instant>,
    unit_count: u64,
    /// The units whose rows have changed.
    changed: BTreeSet<UnitId>,
    /// Other nodes' ranges that this node sweeps, with its own hops.
    borrowed: BTreeMap<UnitId, UnitRow>,
    /// This node's ranges that another node sweeps.
    lent: BTreeSet<UnitId>,
    /// The nodes that send to each range in which any does.
    senders: BTreeMap<UnitId, BTreeSet<u64>>,
    has_new_senders: bool,
    /// As last given to the SNMP engine.
    sharing: LinkSharing,
    network_limits: Vec<NetworkLimit>,
    network_shares: NetworkShares,
    /// The members that may send packets.
    collectors: usize,
    /// Whether the node had a quorum when `network_limits` were derived; `None` if they are outdated.
    limited_with_quorum: Option<bool>,
}

impl SweepTurns {
    pub(super) fn mark_changed(&mut self, id: &UnitId) {
        self.changed.insert(id.clone());
    }

    pub(super) fn mark_all_changed(&mut self) {
        self.next_read_at = None;
    }

    /// The row of a range whose sweep is this node's turn.
    pub(super) fn row<'a>(&'a self, work: &'a Workload, id: &UnitId) -> Option<&'a UnitRow> {
        work.units.get(id).filter(|_| !self.lent.contains(id)).or_else(|| self.borrowed.get(id))
    }

    /// Gives the scheduler, the blocks and the surveys their parts of the units that have changed.
    pub(super) fn follow(
        &mut self,
        work: &mut Workload,
        tables: &HostTables,
        meta: &Meta,
        blocks: &mut LargeNetworks,
        surveys: &mut RangeSurveys,
    ) -> Result<(), TableError> {
        let is_due = self.next_read_at.is_none_or(|at| at <= clock::monotonic());
        if is_due && self.read_searchers(work, tables, meta)? {
            self.mark_every_unit(tables, blocks, surveys)?;
        }
        self.follow_changed(work, tables, blocks, surveys)?;

        // The changed rows have added to the evidence.
        if is_due && self.evidence.is_outdated() {
            self.next_read_at = Some(clock::monotonic() + pacing::scan_interval(self.unit_count));
            if self.evidence.summarize() {
                self.mark_every_unit(tables, blocks, surveys)?;
                self.follow_changed(work, tables, blocks, surveys)?;
            }
        }

        self.share_links(work);
        Ok(())
    }

    pub(super) fn node_count(&self) -> usize {
        self.read_under.0.len().max(1)
    }

    /// The number of nodes behind this node's line; `None` if it is not in a branch.
    pub(super) fn line_users(&self) -> Option<u32> {
        self.sharing.line_users
    }

    fn mark_every_unit(
        &mut self,
        tables: &HostTables,
        blocks: &LargeNetworks,
        surveys: &RangeSurveys,
    ) -> Result<(), TableError> {
        let known = self.borrowed.keys().chain(&self.lent).chain(self.senders.keys());
        self.changed.extend(known.chain(blocks.known()).chain(surveys.units()).cloned());
        self.changed.extend(self.evidence.units().filter_map(|id| id.parse::<UnitId>().ok()));
        tables.each::<()>(Table::Units, &[], |key, ()| {
            self.changed.extend(String::from_utf8_lossy(key).parse::<UnitId>());
            true
        })?;

        self.unit_count = self.changed.len() as u64;
        self.has_new_senders = true;
        Ok(())
    }

    fn follow_changed(
        &mut self,
        work: &mut Workload,
        tables: &HostTables,
        blocks: &mut LargeNetworks,
        surveys: &mut RangeSurveys,
    ) -> Result<(), TableError> {
        let mut returned = Vec::new();
        for id in std::mem::take(&mut self.changed) {
            let row = rows::unit(tables, &id)?;
            let nodes = row.as_ref().map(|row| self.searchers.of(row)).unwrap_or_default();
            let unit = row.as_ref().and_then(UnitView::of);
            let evidence = unit.map(|unit| self.evidence.around(unit)).unwrap_or_default();
            self.evidence.follow(&id, row.as_ref());

            let turns = unit.map(|unit| UnitTurns { unit, nodes: &nodes, evidence: &evidence });
            self.follow_workers(work, &id, turns);
            if id.prefix().is_some_and(block::is_block) {
                blocks.follow_turns(work, &id, turns);
                continue;
            }

            surveys.follow(work, &id, turns);
            self.follow_senders(work, &id, turns);
            if self.follow_range(work, &id, turns) {
                returned.push(id);
            }
        }

        if !returned.is_empty() {
            work.scheduler.remove_units(&returned);
        }
        Ok(())
    }

    /// Reads who may search, if that may have changed. True if the turns of all units must be derived again.
    fn read_searchers(
        &mut self,
        work: &Workload,
        tables: &HostTables,
        meta: &Meta,
    ) -> Result<bool, TableError> {
        let members = rows::members(tables)?;
        self.collectors = members.iter().filter(|member| !member.witness).count();
        self.limited_with_quorum = None;

        let nodes = Searchers::working_nodes(&members, meta);
        let inputs = (nodes, meta.routes_index);
        if self.next_read_at.is_some() && inputs == self.read_under {
            return Ok(false);
        }

        self.searchers = Searchers::read(tables, &work.context.settings)?;
        self.evidence.invalidate();
        self.read_under = inputs;
        self.next_read_at = Some(clock::monotonic() + pacing::scan_interval(self.unit_count));
        Ok(true)
    }

    fn follow_senders(&mut self, work: &Workload, id: &UnitId, turns: Option<UnitTurns<'_>>) {
        let senders = turns.map(|turns| turns.senders(work.survey_settings())).unwrap_or_default();

        self.has_new_senders |= self.senders.remove(id).unwrap_or_default() != senders;
        if !senders.is_empty() {
            self.senders.insert(id.clone(), senders);
        }
    }

    fn follow_workers(&mut self, work: &Workload, id: &UnitId, turns: Option<UnitTurns<'_>>) {
        // Another zone's range with the same addresses is in another network.
        let is_in_zone = [work.host.me().zone.as_str(), ANY_ZONE].contains(&id.zone());
        let rate = work.network_rate(id).filter(|_| is_in_zone);

        self.network_shares
            .set_unit(id, rate.zip(turns).map(|(rate, turns)| (rate, turns.workers(work.survey_settings()))));
        self.limited_with_quorum = None;
    }

    /// Gives the engine this node's share of each network's own rate, if that has changed.
    pub(super) fn limit_networks(&mut self, work: &Workload) {
        let has_quorum = work.host.has_quorum();
        if self.limited_with_quorum.replace(has_quorum) == Some(has_quorum) {
            return;
        }

        let me = work.host.me();
        let mut prefixes: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (prefix, rules) in work.context.settings.discovery.rules.prefixes(&me.zone) {
            prefixes.entry(rules.rate).or_default().push(prefix);
        }
        if prefixes.keys().all(Option::is_none) {
            prefixes.clear();
        }

        let limits = Vec::from_iter(prefixes.into_iter().map(|(rate, prefixes)| {
            let interval = rate.map_or(Duration::ZERO, |rate| {
                let share = self.network_shares.share(rate, me.id.0, self.collectors, has_quorum);
                rate_share::packet_interval(rate.packets_per_second, share)
            });
            NetworkLimit { prefixes, interval }
        }));
        if limits != self.network_limits {
            self.network_limits.clone_from(&limits);
            work.context.snmp.set_network_limits(limits);
        }
    }

    /// Tells the engine with how many nodes it shares each link.
    fn share_links(&mut self, work: &Workload) {
        if !std::mem::take(&mut self.has_new_senders) {
            return;
        }

        // Another zone's range with the same addresses is another link.
        let me = work.host.me();
        let in_zone = self.senders.iter().filter(|(id, _)| [me.zone.as_str(), ANY_ZONE].contains(&id.zone()));
        let mut sharing =
            LinkSharing::of(in_zone.filter_map(|(id, nodes)| Some((id.prefix()?.addr(), nodes))));

        let zone_nodes = self.read_under.0.iter().filter(|node| node.zone == me.zone).count().max(1) as u32;
        sharing.whole_rates =
            (work.context.settings.discovery.rate_per == RatePer::Node).then_some(zone_nodes);
        sharing.line_users = self.evidence.line_users(me.id.0);
        if sharing != self.sharing {
            self.sharing = sharing.clone();
            work.context.snmp.set_link_sharing(sharing);
        }
    }

    /// Lends or borrows the sweep of a range. True if the scheduler must forget the range.
    fn follow_range(&mut self, work: &mut Workload, id: &UnitId, turns: Option<UnitTurns<'_>>) -> bool {
        let me = work.host.me().id.0;
        let is_own = work.units.contains_key(id);
        let own_turn = turns.filter(|turns| turns.sweeper() == me);

        let is_lent = is_own && own_turn.is_none();
        work.scheduler.set_swept_elsewhere(id, is_lent);
        if is_lent {
            self.lent.insert(id.clone());
        } else {
            self.lent.remove(id);
        }

        let was_borrowed = self.borrowed.remove(id).is_some();
        if let Some(turns) = own_turn.filter(|turns| !is_own && turns.unit.row.node != me) {
            let hops = turns.node(me).and_then(|node| node.hops);
            work.scheduler.add_unit(&OwnedUnit::of(id, turns.unit.row));
            self.borrowed.insert(id.clone(), UnitRow { hops, ..turns.unit.row.clone() });
            return false;
        }
        was_borrowed && !is_own
    }
}
