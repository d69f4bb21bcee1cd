//! A sweep with several credentials: it gives each address the sequences that `community_order` chooses.
//!
//! A host that answers the ping of its first probe goes on with the other credentials at once ([`StageRole::Host`]). In a
//! sweep in steps, the second pass may be hours away. So if such a host answers another community, the silent addresses of
//! its range get their first probe again with that one, which finds the printers that ignore ping.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use super::community_order::{CommunityOrder, LimitedMethods};
use super::stages::{PlannedProbe, Sequence, StageRole, StageTable};
use super::{ActiveSweep, NextProbe};
use crate::{CommunityPolicy, Credential, SnmpOptions, Sweep, SweepPass, SweepPasses};

/// The packets of a second pass to a silent range of a large network: engine discovery, and one community.
const LIMITED_SECOND_PASS_PACKETS: u32 = 2;

pub(super) struct SweepLearning {
    order: CommunityOrder,
    /// The caller has said that no range is silent.
    is_thorough: bool,
    /// The known devices, which get their own credential and no ping.
    known: BTreeSet<SocketAddr>,
    /// The outstanding addresses that were pinged, and whether each has replied.
    pinged: BTreeMap<SocketAddr, bool>,
    /// The addresses that wait to get their first probe again, with its method. They count as outstanding.
    repeats: VecDeque<(SocketAddr, usize)>,
}

impl SweepLearning {
    /// `None` if the sweep sends the same to every address.
    pub(super) fn new(passes: &SweepPasses, stages: &StageTable, can_ping: bool) -> Option<SweepLearning> {
        let policy = passes.communities.as_ref()?;
        let policy = CommunityPolicy { ping: policy.ping && can_ping, ..policy.clone() };
        let order = CommunityOrder::new(policy, stages.methods(), stages.has_users, passes.alternate)?;

        // Rounds send every method soon enough, and so does a light pass with one community.
        let is_needed = match passes.pass {
            SweepPass::Rounds => false,
            SweepPass::Light { .. } | SweepPass::LightSecond { .. } => order.has_several_communities(),
            SweepPass::Single
            | SweepPass::Both
            | SweepPass::Burst
            | SweepPass::First
            | SweepPass::Second { .. } => true,
        };
        is_needed.then(|| SweepLearning {
            order,
            is_thorough: passes.thorough,
            known: passes.known.keys().copied().collect(),
            pinged: BTreeMap::new(),
            repeats: VecDeque::new(),
        })
    }

    fn pings(&self, peer: SocketAddr) -> bool {
        self.order.policy.ping && peer.is_ipv4() && !self.known.contains(&peer)
    }

    pub(super) fn forget(&mut self, peer: SocketAddr) {
        self.pinged.remove(&peer);
    }

    /// A first probe with this method, which is recorded as sent.
    fn first_probe(&self, stages: &mut StageTable, ip: IpAddr, method: usize) -> Option<Sequence> {
        self.order.record_first_probe(ip, method);
        let rank = usize::from(!self.order.is_preferred(method));
        stages.own_sequence(StageRole::First, vec![PlannedProbe { rank, ..PlannedProbe::once(method) }])
    }

    /// One packet for each method but that of the first probe. Engine discovery goes first, and wakes sleeping printers.
    fn sparse(&self, ip: IpAddr, limited: Option<LimitedMethods>) -> Vec<PlannedProbe> {
        let order = &self.order;
        let first = order.first_probe(ip).unwrap_or_else(|| order.lead(ip));
        let mut methods = match limited {
            Some(limited) => {
                [limited.retried.into_iter().filter(|method| *method != first).collect(), limited.once]
                    .concat()
            }
            None => Vec::from_iter(order.all_methods(ip, None).into_iter().filter(|method| *method != first)),
        };

        methods.retain(|method| Some(*method) != order.discovery);
        if let Some(discovery) = order.discovery {
            // A sleeping printer with only SNMPv3 needs it after the wake-up.
            let position = if order.has_users && order.alternate { methods.len() } else { 0 };
            methods.insert(position, discovery);
        }
        if methods.is_empty() {
            methods.push(first);
        }
        methods.into_iter().map(PlannedProbe::once).collect()
    }

    /// The methods with their retries. `spent` has had a packet.
    fn retries(
        &self,
        stages: &StageTable,
        ip: IpAddr,
        limited: Option<LimitedMethods>,
        spent: Option<usize>,
    ) -> Vec<PlannedProbe> {
        let Some(LimitedMethods { retried, once }) = limited else {
            return stages.with_retries(&self.order.all_methods(ip, None), spent);
        };

        let mut planned =
            stages.with_retries(&[retried, Vec::from_iter(self.order.discovery)].concat(), spent);
        let position = planned.len() - usize::from(self.order.discovery.is_some());
        planned.splice(position..position, once.into_iter().map(PlannedProbe::once));
        planned.into_iter().map(|probe| PlannedProbe { is_partial: true, ..probe }).collect()
    }
}

impl Sweep {
    /// Like [`Sweep::packets_in_silent_network`], in one of [`crate::CommunityPolicy::large_networks`], and without the ping.
    pub fn packets_in_large_network(credentials: &[Arc<Credential>], options: &SnmpOptions) -> u32 {
        let all = Sweep::packets_in_silent_network(credentials, options, false);
        if Credential::are_several(credentials) { all.min(1 + LIMITED_SECOND_PASS_PACKETS) } else { all }
    }
}

impl ActiveSweep {
    /// What an address gets in place of the `usual` sequence, unless that stays.
    pub(super) fn learned_sequence(&mut self, peer: SocketAddr, usual: Sequence) -> Option<Sequence> {
        let learning = self.learning.as_ref().filter(|learning| !learning.known.contains(&peer))?;
        let stage = self.stages.get(usual.start?);
        let order = &learning.order;
        let ip = peer.ip();

        let has_life = self.networks.containing(peer).is_some_and(|network| network.has_life);
        let limited = || order.limited(ip, has_life || learning.is_thorough);
        let planned = match (stage.role, self.pass) {
            (StageRole::First, _) => return learning.first_probe(&mut self.stages, ip, order.lead(ip)),
            (StageRole::Sparse, _) => learning.sparse(ip, limited()),
            (StageRole::Full, SweepPass::Single) => learning.retries(&self.stages, ip, None, None),
            (StageRole::Full, _) => {
                let first = order.first_probe(ip).unwrap_or_else(|| order.lead(ip));
                let spent = (usual.start != self.stages.full.start).then_some(first);
                learning.retries(&self.stages, ip, limited(), spent)
            }
            (StageRole::Light, SweepPass::Light { seed }) => {
                // With a ping, hosts show themselves, and need no guess.
                let lead = order.lead(ip);
                let further = (!learning.pings(peer)).then(|| self.stages.further_method(lead, seed));
                [lead].into_iter().chain(further).map(PlannedProbe::once).collect()
            }
            // The first pass has pinged the address.
            (StageRole::Light, _) if learning.pings(peer) => return Some(Sequence::default()),
            (StageRole::Light | StageRole::Round(_) | StageRole::Host, _) => return None,
        };
        self.stages.own_sequence(stage.role, planned)
    }

    /// Marks the range of a new address if it lies in a large network. Exclusions and scopes may leave few of its addresses.
    pub(super) fn mark_if_limited(&mut self, peer: SocketAddr) {
        let Some(SweepLearning { order, .. }) = &self.learning else { return };

        if order.has_several_communities() && order.is_in_large_network(peer.ip()) {
            self.networks.containing(peer).into_iter().for_each(|network| network.is_limited = true);
        }
    }

    /// Whether a sequence that begins with `stage` comes with a ping. If so, the reply is awaited.
    pub(super) fn begin_ping(&mut self, peer: SocketAddr, stage: u16) -> bool {
        let is_first = matches!(self.stages.get(stage).role, StageRole::First | StageRole::Light);
        let Some(learning) = self.learning.as_mut().filter(|learning| is_first && learning.pings(peer))
        else {
            return false;
        };

        learning.pinged.insert(peer, false);
        true
    }

    /// Whether a stage is the only probe of a light pass, beside a ping. The ping then goes first, and wakes a sleeping printer.
    pub(crate) fn follows_ping(&self, stage: u16) -> bool {
        let stage = self.stages.get(stage);
        stage.role == StageRole::Light && stage.is_first && stage.is_last && self.learning.is_some()
    }

    /// Marks a pinged address as a host, and its range as live.
    pub(super) fn record_host(&mut self, from: Ipv4Addr) {
        let Some(learning) = &mut self.learning else { return };

        for (peer, has_replied) in
            learning.pinged.range_mut(SocketAddr::from((from, 0))..=(from, u16::MAX).into())
        {
            *has_replied = true;
            self.networks.containing(*peer).into_iter().for_each(|network| network.has_life = true);
        }
    }

    /// The stage with which a host goes on after its silence to the first probe.
    pub(crate) fn host_stage(&mut self, peer: SocketAddr, stage: u16) -> Option<u16> {
        let is_first = matches!(self.stages.get(stage).role, StageRole::First | StageRole::Light);
        let learning = self.learning.as_mut().filter(|_| is_first)?;
        learning.pinged.remove(&peer).filter(|has_replied| *has_replied)?;

        let in_all_versions = learning.order.policy.is_routine || self.stages.light.start.is_some();
        let methods = learning.order.for_host(self.stages.method_at(stage, 0), in_all_versions);
        let sequence = self.stages.host_sequence(&methods)?;
        self.work.packets_begun += u64::from(sequence.packets);
        sequence.start
    }

    /// The first sequence again, for a host whose path has failed.
    pub(super) fn first_sequence_again(&mut self, peer: SocketAddr) -> Sequence {
        let usual = if self.stages.light.start.is_some() { self.stages.light } else { self.stages.first };
        self.learned_sequence(peer, usual).unwrap_or(usual)
    }

    /// Whether the answers of this address follow [`Self::on_learned_answer`].
    pub(super) fn is_learning_at(&self, peer: SocketAddr) -> bool {
        self.learning.as_ref().is_some_and(|learning| !learning.known.contains(&peer))
    }

    /// Records an answer. Returns a stage if the device may also answer a better method: SNMPv2c after v1, or a
    /// community after engine discovery.
    pub(super) fn on_learned_answer(
        &mut self,
        peer: SocketAddr,
        stage: u16,
        transmission: u8,
    ) -> Option<u16> {
        let method = self.stages.method_at(stage, transmission);
        let stage = self.stages.get(stage);
        if let Some(network) = self.networks.containing(peer) {
            let is_responder = stage.role == StageRole::First && stage.method == 0;
            network.has_life = true;
            network.responders = network.responders.saturating_add(is_responder.into());
        }

        let order = &self.learning.as_ref()?.order;
        let is_discovery = Some(method) == order.discovery;
        let is_final = match stage.role {
            StageRole::Full => !(is_discovery && stage.is_partial),
            // The caller of such steps only looks for answers.
            StageRole::Host if self.pass == SweepPass::First && self.steps.is_some() => true,
            _ => order.is_preferred(method),
        };

        // An answer to the first probe's method then counts that probe as lost.
        let spent = order.first_probe(peer.ip()).filter(|_| stage.role == StageRole::Sparse);
        let planned = self.stages.with_retries(&order.all_methods(peer.ip(), Some(method)), spent);
        if stage.role == StageRole::Host && !is_discovery {
            self.repeat_range(peer, method);
        }
        if is_final {
            return None;
        }
        self.stages.own_sequence(StageRole::Full, planned).unwrap_or(self.stages.full).start
    }

    /// Queues the first probes again in the range of a host that has answered `method`.
    fn repeat_range(&mut self, host: SocketAddr, method: usize) {
        let (Some(learning), Some(steps)) = (&mut self.learning, &mut self.steps) else { return };
        let Some(network) = self.networks.containing(host) else { return };
        if network.answered_method.is_some() || network.has_second {
            return;
        }
        network.answered_method = u8::try_from(method).ok();

        let mut open = network.open;
        while let Some(peer) = open.pop(host) {
            if has_missed(&learning.order, peer, method) {
                network.reopen(peer);
                steps.prolong(peer);
                learning.repeats.push_back((peer, method));
                self.outstanding += 1;
            }
        }
    }

    /// Queues the first probe of a silent address again, if a host of its range has answered another community meanwhile.
    pub(super) fn repeat_if_missed(&mut self, peer: SocketAddr) -> bool {
        let Some(learning) = &mut self.learning else { return false };
        let answered = self.networks.containing(peer).and_then(|network| network.answered_method);
        let missed = answered.map(usize::from).filter(|method| has_missed(&learning.order, peer, *method));

        learning.repeats.extend(missed.map(|method| (peer, method)));
        missed.is_some()
    }

    pub(super) fn has_repeats(&self) -> bool {
        self.learning.as_ref().is_some_and(|learning| !learning.repeats.is_empty())
    }

    /// The next repeated first probe. It needs no ping.
    pub(super) fn next_repeat(&mut self) -> Option<NextProbe> {
        let learning = self.learning.as_mut()?;
        let (peer, method) = learning.repeats.pop_front()?;
        let sequence = learning.first_probe(&mut self.stages, peer.ip(), method).unwrap_or(self.stages.first);

        self.work.packets_begun += 1;
        Some(self.probe_from(peer, sequence.start?, 1))
    }

    /// An estimate of what an address gets in place of the `usual` sequence.
    pub(super) fn expected_packets(&self, usual: Sequence) -> u32 {
        let is_limited = |learning: &SweepLearning| !learning.order.policy.large_networks.is_empty();
        match usual.start == self.stages.sparse.start && self.learning.as_ref().is_some_and(is_limited) {
            true => usual.packets.min(LIMITED_SECOND_PASS_PACKETS),
            false => usual.packets,
        }
    }
}

/// Whether the first probe of an address had another community than `method`.
fn has_missed(order: &CommunityOrder, peer: SocketAddr, method: usize) -> bool {
    order.first_probe(peer.ip()).is_some_and(|first| !order.is_same_community(first, method))
}

#[cfg(test)]
mod tests;
