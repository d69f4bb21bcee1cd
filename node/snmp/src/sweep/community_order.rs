//! Which of several communities an address gets, and in which order.
//!
//! | address | gets |
//! |---|---|
//! | any, at first | the *lead*, which is the community of the nearest printers, and a ping |
//! | a host that answers the ping or engine discovery | all communities |
//! | silent, in a live range | all; in a routine sweep, those of nearby printers and one more in turn |
//! | silent, in a silent range | all; in a large network, one secret and `public` |
//!
//! A *secret* is any community but `public`. Methods are indices into those of the sweep's `StageTable`.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;

use super::community_map::{CommunityId, CommunityMap, PrinterCounts, ProbeId};
use super::stages::ProbeKind;
use crate::credential::Credential;

/// How a sweep chooses among several credentials. It changes nothing if there is only one.
#[derive(Clone, Debug, Default)]
pub struct CommunityPolicy {
    pub map: CommunityMap,
    /// Each first probe comes with a ping, if the system allows that.
    pub ping: bool,
    /// The networks in which a silent range gets only one secret.
    pub large_networks: Vec<IpNet>,
    /// The credentials that such a range gets nevertheless, because a person has named them for it.
    pub named: Vec<Arc<Credential>>,
    /// The ranges count as live, because hosts have answered an earlier sweep of the engine.
    pub has_hosts: bool,
    /// The silent addresses of a live range get only the nearby communities, and one more.
    pub is_routine: bool,
    /// Chooses the communities that take turns. 0 in the first search, and one more in each later one.
    pub turn: u64,
}

/// One community of a sweep.
struct SweptCommunity {
    id: CommunityId,
    is_secret: bool,
    is_named: bool,
    /// Its methods: SNMPv2c before v1. Never empty.
    methods: Vec<usize>,
}

impl SweptCommunity {
    /// Its first method, or with `alternate` its last.
    fn method(&self, alternate: bool) -> usize {
        self.methods[if alternate { self.methods.len() - 1 } else { 0 }]
    }
}

/// The communities of one sweep, in the order of its credentials.
pub(super) struct CommunityOrder {
    pub(super) policy: CommunityPolicy,
    communities: Vec<SweptCommunity>,
    /// By method. Engine discovery has no entry.
    probes: Vec<ProbeId>,
    /// The method of engine discovery, if the sweep has it.
    pub(super) discovery: Option<usize>,
    pub(super) has_users: bool,
    /// As in [`crate::SweepPasses`].
    pub(super) alternate: bool,
}

impl CommunityOrder {
    /// `None` if a first probe carries the only credential.
    pub(super) fn new(
        policy: CommunityPolicy,
        methods: &[ProbeKind],
        has_users: bool,
        alternate: bool,
    ) -> Option<CommunityOrder> {
        let mut communities: Vec<SweptCommunity> = Vec::new();
        let mut probes = Vec::new();
        for (method, kind) in methods.iter().enumerate() {
            let ProbeKind::Community { credential, .. } = kind else { continue };
            let probe = ProbeId::of(credential)?;
            probes.push(probe);

            match communities.iter_mut().find(|community| community.id == probe.community) {
                Some(community) => community.methods.push(method),
                None => communities.push(SweptCommunity {
                    id: probe.community,
                    is_secret: !credential.is_public(),
                    is_named: policy.named.iter().any(|named| named.shares_community(credential)),
                    methods: vec![method],
                }),
            }
        }

        let discovery = methods.iter().position(|kind| matches!(kind, ProbeKind::Discover));
        let has_choice = communities.len() + usize::from(has_users) > 1;
        has_choice.then_some(CommunityOrder { policy, communities, probes, discovery, has_users, alternate })
    }

    pub(super) fn has_several_communities(&self) -> bool {
        self.communities.len() > 1
    }

    /// The community of a method; `None` for engine discovery.
    fn community_of(&self, method: usize) -> Option<&SweptCommunity> {
        self.communities.iter().find(|community| community.methods.contains(&method))
    }

    /// Whether a method is a community in its preferred version.
    pub(super) fn is_preferred(&self, method: usize) -> bool {
        self.community_of(method).is_some_and(|community| community.methods[0] == method)
    }

    pub(super) fn is_same_community(&self, method: usize, other: usize) -> bool {
        self.community_of(method).is_some_and(|community| community.methods.contains(&other))
    }

    pub(super) fn is_in_large_network(&self, ip: IpAddr) -> bool {
        self.policy.large_networks.iter().any(|network| network.contains(&ip))
    }

    /// The communities with their printers, the nearest first. Equal ones keep their order.
    fn nearest_first(&self, ip: IpAddr) -> Vec<(&SweptCommunity, PrinterCounts)> {
        let counts =
            self.policy.map.printers_around(ip, self.communities.iter().map(|community| community.id));
        let mut ranked = Vec::from_iter(self.communities.iter().zip(counts));
        ranked.sort_by_key(|(_, counts)| Reverse(*counts));
        ranked
    }

    /// The method that carries the secret of a silent range in this turn. `None` if all printers use `public`.
    fn secret_in_turn(&self, ranked: &[(&SweptCommunity, PrinterCounts)]) -> Option<usize> {
        let has_printers = ranked[0].1.in_site > 0;
        let secrets = ranked.iter().filter(|(community, _)| community.is_secret);
        let (nearest, counts) = secrets.clone().next()?;
        if counts.in_site == 0 && (self.policy.ping || self.policy.turn == 0) {
            return (!has_printers).then(|| nearest.method(self.alternate));
        }

        // The counts change between turns, so the turns follow the order of the credentials.
        // Without ping, no host would ever show that a further community is in use, so all take turns.
        let mut used = Vec::from_iter(secrets.filter(|(_, counts)| counts.in_site > 0 || !self.policy.ping));
        used.sort_by_key(|(community, _)| community.methods[0]);
        let start = used.iter().position(|(community, _)| community.id == nearest.id)? as u64;
        let count = used.len() as u64;
        let (community, _) = used[((start + self.policy.turn % count) % count) as usize];

        // `alternate` would give a community the same version in each of its turns.
        let alternate = if count > 1 { (self.policy.turn / count) % 2 == 1 } else { self.alternate };
        Some(community.method(alternate))
    }

    /// The method of an address's first probe.
    pub(super) fn lead(&self, ip: IpAddr) -> usize {
        let ranked = self.nearest_first(ip);
        let (nearest, counts) = ranked[0];

        let takes_turns = self.policy.turn > 0 && counts.in_range == 0 && self.is_in_large_network(ip);
        let in_turn = takes_turns.then(|| self.secret_in_turn(&ranked)).flatten();
        in_turn.unwrap_or_else(|| nearest.method(self.alternate))
    }

    pub(super) fn record_first_probe(&self, ip: IpAddr, method: usize) {
        self.policy.map.record_first_probe(ip, self.probes[method]);
    }

    /// The method of the first probe that an address has had, if that is known.
    pub(super) fn first_probe(&self, ip: IpAddr) -> Option<usize> {
        let sent = self.policy.map.first_probe(ip)?;
        self.probes.iter().position(|probe| *probe == sent)
    }

    /// All methods: those of the community of `leading` or else the nearest one, then the others of SNMPv2c and of v1.
    pub(super) fn all_methods(&self, ip: IpAddr, leading: Option<usize>) -> Vec<usize> {
        let leading = leading.and_then(|method| self.community_of(method));
        let leading = leading.unwrap_or_else(|| self.nearest_first(ip)[0].0);

        let others = (0..self.probes.len()).filter(|method| !leading.methods.contains(method));
        leading.methods.iter().copied().chain(others).chain(self.discovery).collect()
    }

    /// What a host gets after its first probe, each once. The last is the lead's other version or the lead again, which finds a
    /// printer that the first probe has woken. `in_all_versions` is for a host that no later pass will ask in SNMPv1.
    pub(super) fn for_host(&self, first: usize, in_all_versions: bool) -> Vec<usize> {
        let others = (0..self.probes.len()).filter(|method| !self.is_same_community(*method, first));
        let others = others.filter(|method| in_all_versions || self.is_preferred(*method));

        let versions = self.community_of(first).map_or(&[][..], |community| &community.methods);
        let again = versions.iter().copied().find(|method| *method != first).unwrap_or(first);
        others.chain([again]).chain(self.discovery.filter(|_| self.has_users)).collect()
    }

    /// The methods for a silent address in the second pass, if those are fewer than all.
    pub(super) fn limited(&self, ip: IpAddr, is_live: bool) -> Option<LimitedMethods> {
        match is_live || self.policy.has_hosts {
            _ if !self.has_several_communities() => None,
            true => self.policy.is_routine.then(|| self.for_live_range(ip)),
            false => self.is_in_large_network(ip).then(|| self.for_silent_range(ip)),
        }
    }

    fn for_live_range(&self, ip: IpAddr) -> LimitedMethods {
        let ranked = self.nearest_first(ip);
        let nearby = ranked.iter().take_while(|(_, counts)| counts.in_region > 0).count().max(1);
        let (nearby, others) = ranked.split_at(nearby);

        let mut others = Vec::from_iter(others.iter().map(|(community, _)| &community.methods));
        others.sort();
        let in_turn = self.policy.turn.checked_rem(others.len() as u64).map(|turn| others[turn as usize]);
        LimitedMethods {
            retried: nearby.iter().flat_map(|(community, _)| community.methods.iter().copied()).collect(),
            once: in_turn.cloned().unwrap_or_default(),
        }
    }

    /// The first probe, and one more: `public` after a secret, a secret after `public`, or else the other version.
    fn for_silent_range(&self, ip: IpAddr) -> LimitedMethods {
        let ranked = self.nearest_first(ip);
        let sent = self.first_probe(ip);
        let first = sent.unwrap_or_else(|| self.lead(ip));
        let public = self.communities.iter().find(|community| !community.is_secret);

        let further = match public {
            Some(public) if sent.is_some() && !public.methods.contains(&first) => {
                Some(public.method(self.alternate))
            }
            // If another node has sent the first probe, that may have been `public`, so the secret must follow.
            Some(_) => self.secret_in_turn(&ranked),
            None => None,
        };
        let versions = self.community_of(first).map_or(&[][..], |community| &community.methods);
        let further = further.or_else(|| versions.iter().copied().find(|method| *method != first));

        let named = self.communities.iter().filter(|community| community.is_named);
        let named = named.flat_map(|community| community.methods.iter().copied());
        let named = named.filter(|method| *method != first && Some(*method) != further);
        LimitedMethods { retried: vec![first], once: further.into_iter().chain(named).collect() }
    }
}

/// Some of a sweep's methods with a community.
pub(super) struct LimitedMethods {
    /// Those that get retries where the range does.
    pub(super) retried: Vec<usize>,
    pub(super) once: Vec<usize>,
}
