//! What a sweep sends to an address: its ways of asking, and the sequences of stages made of them.
//!
//! A *way* is a community with a version, or SNMPv3 engine discovery. The ways are ordered by preference, and a
//! device is reported under the first one that it answers. A *stage* is some transmissions of one way; the next
//! stage of its sequence follows if the address stays silent.
//!
//! A silent network gets one packet for each way. A sleeping printer drops the packet that wakes it, and the first
//! probe may be hours ago, so two ways miss it in each sweep. The alternate order asks those two after the wake-up.

use std::sync::Arc;

use zeroize::Zeroizing;

use crate::codec::ber::{EncodedPdu, MIN_REQUEST_ID};
use crate::codec::message;
use crate::codec::value::SnmpRequest;
use crate::credential::Credential;
use crate::in_flight::MAX_RETRIES;
use crate::{Oid, SnmpOptions};

/// What a stage sends.
pub(crate) enum ProbeKind {
    /// A whole message, but for its request-id at `id_at`.
    Community {
        /// Whose community.
        credential: Arc<Credential>,
        /// Holds the community, so it is wiped.
        message: Zeroizing<Box<[u8]>>,
        /// Where the request-id is.
        id_at: usize,
    },
    /// SNMPv3 engine discovery.
    Discover,
}

/// The purpose of a stage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StageRole {
    /// The one packet of the first pass.
    First,
    /// The one packet of a way in a silent network.
    Sparse,
    /// A way with its repeats. Silence to the last such stage finishes the address.
    Full,
}

/// Transmissions of one way.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SweepStage {
    /// Index of the way; 0 is the preferred one.
    pub(crate) way: usize,
    pub(crate) role: StageRole,
    /// Transmissions of this way in the whole sweep, and how many of them earlier sequences have sent.
    pub(crate) tries: u8,
    pub(crate) spent: u8,
    /// Its position in its sequence.
    pub(crate) is_first: bool,
    pub(crate) is_last: bool,
}

/// A run of stages.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sequence {
    /// The first stage; `None` if the sequence sends nothing.
    pub(crate) start: Option<u16>,
    /// Packets to an address that stays silent.
    pub(crate) packets: u32,
}

/// The ways and sequences of one sweep.
pub(crate) struct StageTable {
    ways: Vec<ProbeKind>,
    stages: Vec<SweepStage>,
    /// Every way with all its repeats.
    pub(crate) full: Sequence,
    /// The first pass.
    pub(crate) first: Sequence,
    /// The second pass in a silent network.
    pub(crate) sparse: Sequence,
    /// What is left of `full` after `first`, and after `sparse`, too.
    pub(crate) after_first: Sequence,
    pub(crate) after_sparse: Sequence,
}

impl StageTable {
    pub(crate) fn new(
        credentials: &[Arc<Credential>],
        oids: Vec<Oid>,
        options: &SnmpOptions,
        alternate: bool,
    ) -> StageTable {
        let mut ways = community_probes(credentials, &SnmpRequest::Get(oids));
        let has_users = credentials.iter().any(|credential| credential.user().is_some());
        // Engine discovery without a user only reports that a device needs credentials.
        let only_reports = !ways.is_empty() && !has_users && options.find_engines;
        if ways.is_empty() || has_users || only_reports {
            ways.push(ProbeKind::Discover);
        }
        let (last, retries) = (ways.len() - 1, options.retries.min(MAX_RETRIES));
        let tries = |way: usize| match way {
            0 => 1 + retries,
            _ if way == last && only_reports => 1,
            _ => 1 + retries.min(1),
        };
        let first = usize::from(alternate && last > 1 && retries > 0);
        // The last way wakes sleeping printers.
        let sparse: Vec<usize> = match alternate {
            false => (last > 0).then_some(last).into_iter().chain(1..last).collect(),
            true => {
                let awake = (0..last).filter(|way| *way == 0 || *way != first);
                [last].into_iter().chain(awake).chain((!only_reports).then_some(last)).collect()
            }
        };
        let mut stages = Vec::new();
        let mut rest_after = |sent: &[usize]| {
            let spent = |way| sent.iter().filter(|sent| **sent == way).count() as u8;
            push_sequence(&mut stages, StageRole::Full, (0..=last).map(|way| (way, tries(way), spent(way))))
        };
        let (full, after_first) = (rest_after(&[]), rest_after(&[first]));
        let after_sparse = rest_after(&[&[first], &sparse[..]].concat());
        let mut once =
            |role, ways: &[usize]| push_sequence(&mut stages, role, ways.iter().map(|way| (*way, 1, 0)));
        let first = once(StageRole::First, &[first]);
        // Without repeats there is nothing to save.
        let sparse = if retries == 0 { after_first } else { once(StageRole::Sparse, &sparse) };
        StageTable { ways, stages, full, first, sparse, after_first, after_sparse }
    }

    /// Without a rate limit, a full queue on the path can drop the first probes of whole networks. That shows only if
    /// their devices answer a second community or version, so a sweep without one repeats its probes everywhere.
    pub(crate) fn trusts_silence(&self, is_unlimited: bool) -> bool {
        !is_unlimited || matches!(self.ways.get(1), Some(ProbeKind::Community { .. }))
    }

    pub(crate) fn get(&self, stage: u16) -> SweepStage {
        self.stages[usize::from(stage)]
    }

    pub(crate) fn probe(&self, stage: u16) -> &ProbeKind {
        &self.ways[self.get(stage).way]
    }
}

/// One probe for each community: all of SNMPv2c, then those of SNMPv1.
fn community_probes(credentials: &[Arc<Credential>], request: &SnmpRequest) -> Vec<ProbeKind> {
    let mut probes = Vec::new();
    for wanted_v1 in [false, true] {
        for credential in credentials {
            let community = match (&**credential, wanted_v1) {
                (Credential::V1(community), true) | (Credential::V2c(community), false) => community,
                _ => continue,
            };
            let mut out = Vec::new();
            let pdu = EncodedPdu::new(request, wanted_v1);
            let id_at =
                message::write_community(&mut out, wanted_v1, community.as_bytes(), &pdu, MIN_REQUEST_ID);
            let message = Zeroizing::new(out.into_boxed_slice());
            probes.push(ProbeKind::Community { credential: credential.clone(), message, id_at });
        }
    }
    probes
}

/// Appends a stage for each `(way, tries, spent)` that has a transmission left.
fn push_sequence(
    stages: &mut Vec<SweepStage>,
    role: StageRole,
    ways: impl Iterator<Item = (usize, u8, u8)>,
) -> Sequence {
    let (start, mut packets) = (stages.len(), 0);
    for (way, tries, spent) in ways.filter(|(_, tries, spent)| tries > spent) {
        stages.push(SweepStage { way, role, tries, spent, is_first: packets == 0, is_last: false });
        packets += u32::from(tries - spent);
    }
    let Some(last) = stages[start..].last_mut() else { return Sequence::default() };
    last.is_last = true;
    Sequence { start: u16::try_from(start).ok(), packets }
}
