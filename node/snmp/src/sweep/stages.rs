//! What a sweep sends to an address: its probe methods, and the sequences of stages made of them.
//!
//! A *method* is a community with a version, or SNMPv3 engine discovery. The methods are ordered by preference, and a
//! device is reported under the first one that it answers. A *stage* is one or more transmissions of one method; the
//! next stage of its sequence follows if the address stays silent. A known device has an order of its own, because
//! some devices stop answering after a wrong community. With several credentials, other addresses have theirs too (`learning`).
//!
//! A silent network gets one packet for each method. A sleeping printer drops the packet that wakes it, and the first
//! probe may have been hours ago, so two methods miss it in each sweep. The alternate order sends those two after the
//! wake-up.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::net::SocketAddr;
use std::sync::Arc;

use zeroize::Zeroizing;

use super::rounds::EARLY_ROUNDS;
use crate::codec::ber::{EncodedPdu, MIN_REQUEST_ID};
use crate::codec::message;
use crate::codec::value::SnmpRequest;
use crate::credential::Credential;
use crate::in_flight::MAX_RETRIES;
use crate::rate::pacing::SplitMix64;
use crate::{Oid, SnmpOptions};

/// No known device gets stages of its own beyond this number, so that every index fits into 16 bits.
const MAX_STAGES: usize = 32_768;

/// The stages above [`MAX_STAGES`] are for sequences of at most this length, which keep secrets from an address.
const MAX_SHORT_SEQUENCE: usize = 4;

/// The methods in one [`StageRole::Host`] stage. Each takes one of the ids of the stage's transmissions.
const MAX_HOST_METHODS: usize = 14;

/// What a stage sends.
pub(crate) enum ProbeKind {
    /// A prebuilt message, in which only the request-id is replaced.
    Community {
        credential: Arc<Credential>,
        /// Contains the community, so it is zeroized on drop.
        message: Zeroizing<Box<[u8]>>,
        /// The offset of the request-id in `message`.
        id_offset: usize,
    },
    /// SNMPv3 engine discovery.
    Discover,
}

impl ProbeKind {
    /// Writes the message with this request-id into `out`.
    pub(crate) fn write(&self, id: u32, out: &mut Vec<u8>) {
        match self {
            ProbeKind::Community { message, id_offset, .. } => {
                out.clear();
                out.extend_from_slice(message);
                out[*id_offset..*id_offset + 4].copy_from_slice(&id.to_be_bytes());
            }
            ProbeKind::Discover => message::write_discovery(out, id),
        }
    }
}

/// The purpose of a stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum StageRole {
    /// The one packet of the first pass.
    First,
    /// The one packet of a method in a silent network.
    Sparse,
    /// A method with its retries. Silence to the last such stage finishes the address.
    Full,
    /// The one packet of a round (`rounds`), counted from the one after the first probe.
    Round(u8),
    /// The one packet of a method in a light pass. Silence to the last one finishes the address.
    Light,
    /// The other methods for a host that has answered a ping. Each transmission has another one, so that they can follow
    /// each other closely, and a slow answer to any of them still counts.
    Host,
}

impl StageRole {
    /// Whether further packets follow in any case, so that silence to this stage proves nothing yet.
    pub(crate) fn is_preliminary(self) -> bool {
        matches!(self, StageRole::First | StageRole::Round(0) | StageRole::Host)
    }
}

/// The transmissions of one method within a sequence.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SweepStage {
    /// The method's place in the order of its address; 0 is the preferred one.
    pub(crate) method: usize,
    /// Its index among the sweep's methods. In a [`StageRole::Host`] stage, where its methods begin in `host_methods`.
    probe: usize,
    pub(crate) role: StageRole,
    /// Transmissions of this method in the whole sweep.
    pub(crate) tries: u8,
    /// How many of them earlier sequences have sent.
    pub(crate) spent: u8,
    /// Its position in its sequence.
    pub(crate) is_first: bool,
    pub(crate) is_last: bool,
    /// Its sequence leaves out some communities.
    pub(crate) is_partial: bool,
}

/// A stage of a sequence that is made for some addresses. The fields are as in [`SweepStage`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PlannedProbe {
    /// The method's index among those of the sweep.
    pub(super) probe: usize,
    /// Its place in the order of the address.
    pub(super) rank: usize,
    pub(super) tries: u8,
    pub(super) spent: u8,
    pub(super) is_partial: bool,
}

impl PlannedProbe {
    /// One packet of a method that is not the preferred one.
    pub(super) fn once(probe: usize) -> PlannedProbe {
        PlannedProbe { probe, rank: 1, tries: 1, spent: 0, is_partial: false }
    }
}

/// A stage before it has a place in a sequence. The fields are as in [`SweepStage`].
struct PlannedStage {
    method: usize,
    tries: u8,
    spent: u8,
}

/// Consecutive stages that an address goes through while it stays silent.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sequence {
    /// The first stage; `None` if the sequence sends nothing.
    pub(crate) start: Option<u16>,
    /// Packets to an address that stays silent.
    pub(crate) packets: u32,
}

/// The sequences of the known devices that prefer the same methods. The fields are as in [`StageTable`].
#[derive(Clone, Copy)]
struct KnownSequences {
    first: Sequence,
    after_first: Sequence,
    full: Sequence,
}

/// The methods and sequences of one sweep.
pub(crate) struct StageTable {
    methods: Vec<ProbeKind>,
    stages: Vec<SweepStage>,
    /// Every method with all its retries.
    pub(crate) full: Sequence,
    /// The first pass.
    pub(crate) first: Sequence,
    /// The second pass in a silent network.
    pub(crate) sparse: Sequence,
    /// What is left of `full` after `first`.
    pub(crate) after_first: Sequence,
    /// What is left of `full` after `first` and `sparse`.
    pub(crate) after_sparse: Sequence,
    /// The second pass for an agent that has ignored these communities before, and may send a trap for each attempt: one
    /// packet for each other method, and `full` only if it does not answer engine discovery either.
    pub(crate) after_refusal: Sequence,
    /// The rounds after `first`, each of which is a sequence of its own. Empty if they do not suit the methods or retries.
    pub(crate) rounds: Sequence,
    /// For a device that has answered an early round: all methods in their order, without a wait for a wake-up.
    pub(crate) after_early_round: Sequence,
    /// All that a light pass sends. Empty in other passes.
    pub(crate) light: Sequence,
    /// The known devices whose order is not the usual one.
    known: BTreeMap<SocketAddr, KnownSequences>,
    /// The sequences of [`Self::own_sequence`] and [`Self::host_sequence`], by what they send.
    own: BTreeMap<(StageRole, Vec<PlannedProbe>), Sequence>,
    /// The methods of all [`StageRole::Host`] stages.
    host_methods: Vec<usize>,
    retries: u8,
    pub(super) has_users: bool,
    /// The methods before this index can lead to a read. The other one only reports that a device needs credentials.
    usable_methods: usize,
    /// A hash of the probes with a community.
    pub(crate) fingerprint: u64,
}

impl StageTable {
    pub(crate) fn new(
        credentials: &[Arc<Credential>],
        oids: Vec<Oid>,
        options: &SnmpOptions,
        alternate: bool,
    ) -> StageTable {
        let mut methods = community_probes(credentials, oids);
        let has_users = credentials.iter().any(|credential| credential.user().is_some());
        // Engine discovery without a user only reports that a device needs credentials.
        let only_reports = !methods.is_empty() && !has_users && options.find_engines;
        if methods.is_empty() || has_users || only_reports {
            methods.push(ProbeKind::Discover);
        }

        let last = methods.len() - 1;
        let retries = options.retries.min(MAX_RETRIES);
        let tries = |method: usize| tries_at(method, method == last && only_reports, retries);
        let first_method = usize::from(alternate && last > 1 && retries > 0);
        let sparse_methods = sparse_order(first_method, last, alternate, only_reports);

        // The sequences with retries: all transmissions that remain after the methods in `sent` had a packet each.
        let mut stages = Vec::new();
        let mut rest_after = |sent: &[usize]| {
            let spent = |method: usize| sent.iter().filter(|sent| **sent == method).count() as u8;
            let planned =
                (0..=last).map(|method| PlannedStage { method, tries: tries(method), spent: spent(method) });
            push_sequence(&mut stages, StageRole::Full, planned)
        };
        let full = rest_after(&[]);
        let after_first = rest_after(&[first_method]);
        let after_sparse = rest_after(&[&[first_method], &sparse_methods[..]].concat());

        // The sequences with one packet for each method.
        let mut once = |role, order: &[usize]| {
            let planned = order.iter().map(|method| PlannedStage { method: *method, tries: 1, spent: 0 });
            push_sequence(&mut stages, role, planned)
        };
        let first = once(StageRole::First, &[first_method]);
        // Without retries there are no packets to save.
        let sparse = if retries == 0 { after_first } else { once(StageRole::Sparse, &sparse_methods) };

        let others = (0..=last).filter(|method| *method != first_method).map(|method| (method, 1));
        let planned = others.chain((0..=last).map(|method| (method, tries(method))));
        let planned = planned.map(|(method, tries)| PlannedStage { method, tries, spent: 0 });
        let after_refusal = push_sequence(&mut stages, StageRole::Full, planned);

        let suits_rounds =
            last == 2 && matches!(methods[last], ProbeKind::Discover) && retries == 2 && !alternate;
        let rounds = if suits_rounds { push_rounds(&mut stages, has_users) } else { Sequence::default() };
        // A device that has answered must not be lost again, so its second method gets a further retry.
        let planned = [(0, 2, 1), (1, 3, 0), (last, tries(last), 0)].into_iter().filter(|_| suits_rounds);
        let planned = planned.map(|(method, tries, spent)| PlannedStage { method, tries, spent });
        let after_early_round = push_sequence(&mut stages, StageRole::Full, planned);

        let fingerprint = fingerprint(&methods);
        StageTable {
            methods,
            stages,
            full,
            first,
            sparse,
            after_first,
            after_sparse,
            after_refusal,
            rounds,
            after_early_round,
            light: Sequence::default(),
            known: BTreeMap::new(),
            own: BTreeMap::new(),
            host_methods: Vec::new(),
            retries,
            has_users,
            usable_methods: last + usize::from(!only_reports),
            fingerprint,
        }
    }

    /// Adds the sequence of a light pass, with or without its first probe.
    pub(crate) fn plan_light(&mut self, seed: u64, has_first_probe: bool) {
        let first = self.first.start.map_or(0, |stage| self.get(stage).method);
        let order = has_first_probe.then_some(first).into_iter().chain([self.further_method(first, seed)]);

        let planned = order.map(|method| PlannedStage { method, tries: 1, spent: 0 });
        self.light = push_sequence(&mut self.stages, StageRole::Light, planned);
    }

    /// Adds the sequences of known devices, in which their own credentials come first.
    pub(crate) fn plan_known(&mut self, known: &BTreeMap<SocketAddr, Arc<Credential>>) {
        let mut by_order: BTreeMap<Vec<usize>, KnownSequences> = BTreeMap::new();
        for (peer, own) in known {
            let mut order = Vec::from_iter(0..self.methods.len());
            order.sort_by_key(|method| match &self.methods[*method] {
                ProbeKind::Community { credential, .. } => !credential.shares_community(own),
                ProbeKind::Discover => own.user().is_none(),
            });
            if order.is_sorted() || self.stages.len() > MAX_STAGES {
                continue;
            }

            let sequences = *by_order.entry(order).or_insert_with_key(|order| KnownSequences {
                first: self.push_reordered(self.first, order, 0),
                after_first: self.push_reordered(self.full, order, 1),
                full: self.push_reordered(self.full, order, 0),
            });
            self.known.insert(*peer, sequences);
        }
    }

    /// Appends a copy of a sequence that sends the methods in this order. The first of them has had `spent` packets.
    fn push_reordered(&mut self, usual: Sequence, order: &[usize], spent: u8) -> Sequence {
        let Some(start) = usual.start.map(usize::from) else { return usual };
        let role = self.stages[start].role;
        let length = if role == StageRole::First { 1 } else { order.len() };
        let planned = self.stages[start..start + length].iter().enumerate().map(|(method, stage)| {
            PlannedStage { method, tries: stage.tries, spent: if method == 0 { spent } else { 0 } }
        });
        let planned = Vec::from_iter(planned);

        let copy_start = self.stages.len();
        let copy = push_sequence(&mut self.stages, role, planned.into_iter());
        self.stages[copy_start..].iter_mut().for_each(|stage| stage.probe = order[stage.method]);
        copy
    }

    pub(super) fn methods(&self) -> &[ProbeKind] {
        &self.methods
    }

    /// These methods in this order, each with its retries. `spent` has had a packet.
    pub(super) fn with_retries(&self, methods: &[usize], spent: Option<usize>) -> Vec<PlannedProbe> {
        let planned = |(rank, &probe): (usize, &usize)| PlannedProbe {
            rank,
            tries: tries_at(rank, probe >= self.usable_methods, self.retries),
            spent: u8::from(Some(probe) == spent),
            ..PlannedProbe::once(probe)
        };
        methods.iter().enumerate().map(planned).collect()
    }

    /// The sequence of these stages, which is added if it is new. `None` if the table is full.
    pub(super) fn own_sequence(
        &mut self,
        role: StageRole,
        mut planned: Vec<PlannedProbe>,
    ) -> Option<Sequence> {
        // An address that has begun a pass must get a packet, because only its silence ends the pass.
        if planned.iter().all(|probe| probe.tries <= probe.spent) {
            planned.iter_mut().for_each(|probe| probe.spent = 0);
        }
        planned.retain(|probe| probe.tries > probe.spent);

        let key = (role, planned);
        if let Some(sequence) = self.own.get(&key) {
            return Some(*sequence);
        }
        let limit = if key.1.len() <= MAX_SHORT_SEQUENCE { u16::MAX.into() } else { MAX_STAGES };
        if self.stages.len() + key.1.len() > limit {
            return None;
        }

        let start = self.stages.len();
        let stages =
            key.1.iter().map(|it| PlannedStage { method: it.rank, tries: it.tries, spent: it.spent });
        let sequence = push_sequence(&mut self.stages, role, stages);
        for (stage, planned) in self.stages[start..].iter_mut().zip(&key.1) {
            stage.probe = planned.probe;
            stage.is_partial = planned.is_partial;
        }
        self.own.insert(key, sequence);
        Some(sequence)
    }

    /// One packet for each of these methods, in [`StageRole::Host`] stages. `None` if the table is full.
    pub(super) fn host_sequence(&mut self, methods: &[usize]) -> Option<Sequence> {
        let known_at = self.host_methods.windows(methods.len()).position(|known| known == methods);
        let start = known_at.unwrap_or_else(|| {
            self.host_methods.extend(methods);
            self.host_methods.len() - methods.len()
        });

        let chunks = (start..).step_by(MAX_HOST_METHODS).zip(methods.chunks(MAX_HOST_METHODS));
        let planned =
            chunks.map(|(at, chunk)| PlannedProbe { tries: chunk.len() as u8, ..PlannedProbe::once(at) });
        self.own_sequence(StageRole::Host, planned.collect())
    }

    /// What an address gets in place of the `usual` sequence. No packets are saved at a known device with its own order.
    pub(crate) fn sequence_for(&self, peer: SocketAddr, usual: Sequence) -> Sequence {
        match self.known.get(&peer) {
            None => usual,
            Some(known) if usual.start == self.first.start => known.first,
            Some(known) if usual.start == self.after_first.start => known.after_first,
            Some(known) => known.full,
        }
    }

    pub(crate) fn has_own_order(&self, peer: SocketAddr) -> bool {
        self.known.contains_key(&peer)
    }

    /// The method that follows `first` in a light pass. A sleeping printer answers only this one, so `first` is a candidate too,
    /// unless another method has its community. The choice is random, because a cycle could coincide with the hour of the day.
    pub(super) fn further_method(&self, first: usize, seed: u64) -> usize {
        let community = |method: usize| match &self.methods[method] {
            ProbeKind::Community { credential, .. } => match &**credential {
                Credential::V1(community) | Credential::V2c(community) => Some(community.as_bytes()),
                Credential::V3(_) => None,
            },
            ProbeKind::Discover => None,
        };

        let mut candidates = Vec::from_iter((0..self.usable_methods).filter(|method| *method != first));
        if candidates.iter().all(|method| community(*method) != community(first)) {
            candidates.push(first);
        }
        candidates[SplitMix64::new(seed).below(candidates.len() as u64) as usize]
    }

    /// The sequence that a stage is part of.
    pub(crate) fn sequence_of(&self, stage: u16) -> Sequence {
        let start = (0..=stage).rev().find(|earlier| self.get(*earlier).is_first).unwrap_or(stage);

        let rest = &self.stages[usize::from(start)..];
        let length = rest.iter().position(|stage| stage.is_last).map_or(rest.len(), |last| last + 1);
        let packets = rest[..length].iter().map(|stage| u32::from(stage.tries - stage.spent)).sum();
        Sequence { start: Some(start), packets }
    }

    /// The stage of a round; `None` after the last one.
    pub(crate) fn round(&self, round: u8) -> Option<u16> {
        (u32::from(round) < self.rounds.packets).then_some(self.rounds.start? + u16::from(round))
    }

    /// Whether a silent network may be spared the retries.
    ///
    /// Without a rate limit, a full queue on the path can drop the first probes of whole networks. That shows only if
    /// their devices answer a second community or version, so a sweep without one repeats its probes everywhere.
    pub(crate) fn trusts_silence(&self, is_unlimited: bool) -> bool {
        !is_unlimited || matches!(self.methods.get(1), Some(ProbeKind::Community { .. }))
    }

    pub(crate) fn get(&self, stage: u16) -> SweepStage {
        self.stages[usize::from(stage)]
    }

    /// What a transmission of a stage sends, as an index among the sweep's methods.
    pub(super) fn method_at(&self, stage: u16, transmission: u8) -> usize {
        let stage = self.get(stage);
        match stage.role {
            StageRole::Host => self.host_methods[stage.probe + usize::from(transmission % stage.tries)],
            _ => stage.probe,
        }
    }

    pub(crate) fn probe(&self, stage: u16, transmission: u8) -> &ProbeKind {
        &self.methods[self.method_at(stage, transmission)]
    }
}

/// The transmissions of the method with this place in an address's order.
fn tries_at(rank: usize, only_reports: bool, retries: u8) -> u8 {
    match rank {
        0 => 1 + retries,
        _ if only_reports => 1,
        _ => 1 + retries.min(1),
    }
}

fn fingerprint(methods: &[ProbeKind]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for method in methods {
        if let ProbeKind::Community { message, .. } = method {
            hasher.write(message);
        }
    }
    hasher.finish()
}

/// The methods of the second pass in a silent network, in order. The last method goes first and wakes sleeping printers.
fn sparse_order(first_method: usize, last_method: usize, alternate: bool, only_reports: bool) -> Vec<usize> {
    let mut order = Vec::new();
    if alternate {
        order.push(last_method);
        order.extend((0..last_method).filter(|method| *method == 0 || *method != first_method));
        if !only_reports {
            order.push(last_method);
        }
    } else if last_method > 0 {
        order.push(last_method);
        order.extend(1..last_method);
    }
    order
}

/// One probe for each community: all of SNMPv2c, then those of SNMPv1.
///
/// Some label printers ignore every request with sysDescr in it. The SNMPv1 probes leave it out, and so find these
/// without a further packet.
fn community_probes(credentials: &[Arc<Credential>], oids: Vec<Oid>) -> Vec<ProbeKind> {
    const SYS_DESCR: &[u32] = &[1, 3, 6, 1, 2, 1, 1, 1, 0];

    let mut v1_oids = oids.clone();
    if v1_oids.len() > 1 {
        v1_oids.retain(|oid| oid.arcs() != SYS_DESCR);
    }

    let mut probes = Vec::new();
    for (wanted_v1, request) in [(false, SnmpRequest::Get(oids)), (true, SnmpRequest::Get(v1_oids))] {
        for credential in credentials {
            let community = match (&**credential, wanted_v1) {
                (Credential::V1(community), true) | (Credential::V2c(community), false) => community,
                _ => continue,
            };

            let mut out = Vec::new();
            let pdu = EncodedPdu::new(&request, wanted_v1);
            let id_offset =
                message::write_community(&mut out, wanted_v1, community.as_bytes(), &pdu, MIN_REQUEST_ID);
            let message = Zeroizing::new(out.into_boxed_slice());
            probes.push(ProbeKind::Community { credential: credential.clone(), message, id_offset });
        }
    }
    probes
}

/// Appends the rounds for two community probes and engine discovery, which is repeated only for a user.
fn push_rounds(stages: &mut Vec<SweepStage>, has_users: bool) -> Sequence {
    let start = u16::try_from(stages.len()).ok();
    let methods: &[usize] = if has_users { &[2, 1, 0, 1, 2] } else { &[2, 1, 0, 1] };

    for (round, method) in (0..).zip(methods.iter().copied()) {
        let role = StageRole::Round(round);
        let spent = u8::from(round >= EARLY_ROUNDS);
        stages.push(SweepStage {
            method,
            probe: method,
            role,
            tries: 1 + spent,
            spent,
            is_first: true,
            is_last: true,
            is_partial: false,
        });
    }
    Sequence { start, packets: methods.len() as u32 }
}

/// Appends each planned stage that has a transmission left, and returns them as a sequence.
fn push_sequence(
    stages: &mut Vec<SweepStage>,
    role: StageRole,
    planned: impl Iterator<Item = PlannedStage>,
) -> Sequence {
    let start = stages.len();
    let mut packets = 0;
    for PlannedStage { method, tries, spent } in planned.filter(|stage| stage.tries > stage.spent) {
        stages.push(SweepStage {
            method,
            probe: method,
            role,
            tries,
            spent,
            is_first: packets == 0,
            is_last: false,
            is_partial: false,
        });
        packets += u32::from(tries - spent);
    }

    let Some(last) = stages[start..].last_mut() else { return Sequence::default() };
    last.is_last = true;
    Sequence { start: u16::try_from(start).ok(), packets }
}
