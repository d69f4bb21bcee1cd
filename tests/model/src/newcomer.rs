//! What a node without usable data does: it notes its callers, and founds, joins or waits.

use quire_coordinator::raft::admission::{JoinApplicant, may_return, replaced_members};
use quire_coordinator::raft::founding::{
    AskedPeer, EMPTY_ROUNDS, FormerData, FoundingRounds, FoundingStep, PeerAnswer, PeerSource,
};
use quire_proto::cluster::GreetedMember;
use quire_proto::store::{AdmissionRow, FormerMember, Member, Meta, OfflineMember};

use crate::log::{ModelHost, ModelMember};
use crate::site::{LISTED, MACHINES, ModelProcess, ModelRefusal, ModelRules, SiteView};
use crate::steps::{ModelStep, greeted_addresses};

pub(crate) fn callers_of(view: &SiteView<'_>, machine: usize) -> Option<u16> {
    match view.site.machines[machine].process {
        ModelProcess::Waiting { callers } => Some(callers),
        _ => None,
    }
}

fn is_empty(view: &SiteView<'_>, machine: usize) -> bool {
    view.site.machines[machine].disk.is_none() && callers_of(view, machine) == Some(0)
}

/// Adds the members that greet or dial a waiting node, and forgets those that are empty now. Release 0.6.0 knows only those
/// that dial it at the moment.
pub(crate) fn hear_callers(view: &SiteView<'_>, machine: usize) -> Option<ModelStep> {
    let before = callers_of(view, machine)?;
    let own_address = view.site.machines[machine].host.address;
    let is_current = view.rules != ModelRules::Release0_6;

    let mut callers = if is_current { before } else { 0 };
    for other in (0..MACHINES).filter(|other| view.site.reaches(machine, *other)) {
        let bit = 1 << view.site.machines[other].host.address;
        let dials = || view.tables(other).members.iter().any(|member| member.host.address == own_address);
        let greets = || is_current && greeted_addresses(view, other).contains(&own_address);

        if view.site.machines[other].running().is_some() && (dials() || greets()) {
            callers |= bit;
        } else if is_empty(view, other) {
            callers &= !bit;
        }
    }
    (callers != before).then_some(ModelStep::Callers(machine, callers))
}

fn former_data(view: &SiteView<'_>, machine: usize) -> FormerData {
    match view.site.machines[machine].disk {
        None => FormerData::Nothing,
        Some(disk) if disk.refusal == Some(ModelRefusal::Diverged) => FormerData::Contradicted,
        Some(_) if view.rules == ModelRules::Release0_6 => FormerData::Released,
        Some(_) => FormerData::Readable(view.tables(machine).summary.clone()),
    }
}

/// The listed addresses, and then those of the members that the node knows.
fn asked_addresses(view: &SiteView<'_>, machine: usize, mut known: u16) -> Vec<u8> {
    for member in &view.tables(machine).members {
        known |= 1 << member.host.address;
    }

    let is_asked = |address: &u8| {
        LISTED.contains(address) || (view.rules != ModelRules::Release0_6 && known >> address & 1 == 1)
    };
    (0..16).filter(is_asked).collect()
}

fn ask(view: &SiteView<'_>, machine: usize, address: u8) -> AskedPeer {
    let former_cluster = view.site.machines[machine].disk.map(|disk| view.tree.entry(disk.join).cluster);
    let answer = view.site.machine_at(machine, address).and_then(|peer| {
        if is_empty(view, peer) {
            return Some(PeerAnswer::Empty {
                session: vec![address].into(),
                founder: Some(vec![LISTED[0]].into()),
            });
        }
        let is_own_cluster = former_cluster.is_none_or(|cluster| cluster == view.tables(peer).cluster);
        view.greeting(peer, machine).filter(|_| is_own_cluster).map(PeerAnswer::Member)
    });

    AskedPeer {
        address: String::new(),
        source: if LISTED.contains(&address) {
            PeerSource::Listed(address.into())
        } else {
            PeerSource::Known
        },
        answer: answer.unwrap_or(PeerAnswer::Unknown(String::new())),
    }
}

/// A waiting node's decision, and the addresses that it has asked.
pub(crate) fn decide(view: &SiteView<'_>, machine: usize) -> Option<(FoundingStep, Vec<u8>)> {
    let addresses = asked_addresses(view, machine, callers_of(view, machine)?);
    let peers: Vec<AskedPeer> = addresses.iter().map(|address| ask(view, machine, *address)).collect();
    let former = former_data(view, machine);

    let mut rounds = FoundingRounds::new(vec![view.site.machines[machine].host.address].into());
    let mut step = rounds.decide(&former, &peers);
    // Further rounds can change the decision only if a peer is empty and none is a member.
    if matches!(peers[0].answer, PeerAnswer::Empty { .. }) && matches!(step, FoundingStep::Wait(_)) {
        for _ in 1..EMPTY_ROUNDS {
            step = rounds.decide(&former, &peers);
        }
    }
    Some((step, addresses))
}

pub(crate) fn join_or_found(view: &SiteView<'_>, machine: usize) -> Option<ModelStep> {
    let (step, addresses) = decide(view, machine)?;
    match step {
        // The rounds take longer than a member's pause between two greetings.
        FoundingStep::Found if (0..MACHINES).any(|other| hear_callers(view, other).is_some()) => None,
        FoundingStep::Found => Some(ModelStep::Found(machine)),
        FoundingStep::Join(position) => {
            let member = view.site.machine_at(machine, addresses[position])?;
            request_join(view, machine, view.leader_of(member)?)
        }
        FoundingStep::Wait(_) | FoundingStep::AwaitChoice(_) => None,
    }
}

/// The members that do not follow the leader have been offline for long.
fn request_join(view: &SiteView<'_>, machine: usize, leader: usize) -> Option<ModelStep> {
    let tables = view.tables(leader);
    let is_online = |member: &ModelMember| view.runner_of(view.groups[leader], member.join).is_some();
    let host = view.site.machines[machine].host;
    let origin = view.origin(machine);
    let former_name = view.former_self(machine).map(|member| member.host.name);
    let name = former_name.filter(|_| view.rules != ModelRules::Current).unwrap_or(host.name);
    if !origin.may_keep_name() && former_name == Some(name) {
        return None;
    }

    let new = ModelHost { name, ..host }.row(0);
    let former_id = view.site.machines[machine].disk.map(|disk| view.id_of(disk.join).0);
    let members = tables.rows();

    let greeted = |(row, member): (&Member, &ModelMember)| GreetedMember {
        id: row.id,
        name: row.name.clone(),
        address: row.address.clone(),
        is_online: is_online(member),
    };
    let greeted: Vec<GreetedMember> = members.iter().zip(&tables.members).map(greeted).collect();
    let listed = LISTED.map(|address| address.to_string());
    let applicant = JoinApplicant {
        name: &new.name,
        address: &new.address,
        former_id,
        origin,
        listed: &listed,
        seen_namesake: None,
    };
    if view.rules != ModelRules::Release0_6 && applicant.namesake(&greeted).is_some() {
        return None;
    }

    let offline = tables.members.iter().filter(|member| !is_online(member));
    let former = |member: &ModelMember| FormerMember { id: member.id, name: member.host.name.to_string() };
    let row = AdmissionRow {
        offline: offline.map(|member| OfflineMember { id: member.id, since_ms: 0 }).collect(),
        may_return: tables.may_return.iter().map(former).collect(),
        ..AdmissionRow::default()
    };
    if former_id.is_some_and(|id| !may_return(&members, &row, id, &new.name)) {
        return Some(ModelStep::ExitAsRemoved(machine));
    }

    let meta = Meta { served_ms: u64::MAX, cluster_version: quire_proto::CLUSTER_VERSION, ..Meta::default() };
    let replaced = replaced_members(&members, &row, &meta, &new, true).ok()?;
    let replaced = tables.mask(|member| replaced.iter().any(|row| row.id == member.id));
    Some(ModelStep::Join { machine, leader, replaced, name })
}
