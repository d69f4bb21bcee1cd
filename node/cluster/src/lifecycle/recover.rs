//! Forced recovery after a permanent loss of quorum: one node continues as the only member.
//!
//! The node's whole log counts as committed, and all other members are removed. If they come back, they learn
//! that they were removed, and those with the cluster secret join again.
//!
//! Invariant: a recovery never reuses a number. Log indexes, and with them epochs and node ids, and outbox
//! numbers continue 2^40 higher (`quire_coordinator::state::recover`), so they cannot collide with those of
//! the lost majority. The Web Admin recognises the recovered cluster as the newer one by its epoch.
//!
//! Invariant: `recover` refuses while another process holds the directory, or while the other members have a
//! quorum or would have one with this node. It first probes all members that it knows. Every refusal has a
//! remedy that needs no override: start the node, set the clocks, or stop the members that answer. Only if
//! the others refused this directory earlier, and have been lost since, must the operator delete the marker
//! file (`admission::refusal`).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::time::Duration;

use openraft::EntryPayload;
use prost::Message;
use quire_coordinator::state::recover;
use quire_coordinator::store::rows;
use quire_proto::cluster as wire_proto;
use quire_proto::store::{Member, Recover, command};
use rocksdb::WriteBatch;

use super::launch::commit_alone;
use super::node_identity::NodeIdentity;
use super::start::{close_database, open_database, renew_expired_certificate};
use crate::admission::refusal;
use crate::raft::snapshot::OutgoingSnapshot;
use crate::raft::timing::RaftTiming;
use crate::raft::wire;
use crate::raft::{
    Entry, LeaderId, LogId, Membership, RaftPeer, RaftTuning, Vote, index_key, last_entry, run_blocking,
    stored_vote,
};
use crate::rpc::client::{Introduction, MemberProbe, MemberProbeResult, RpcClient, is_removed_error};
use crate::storage::data_dir::DataDir;
use crate::storage::db::{DbView, LOG, META, NodeDb, NodeDbError, key};
use crate::tls::Connector;
use crate::{LocalNode, OpenError};

const WHAT: &str = "recover the cluster";

/// How long Raft's tasks get to release the database. They end only after Raft has reported its shutdown.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// The actors of a recovery in the audit log.
pub(crate) const BY_OPERATOR: &str = "operator";
pub(crate) const BY_HEALING: &str = "healing";

/// Advice for a stopped node if the others have a quorum; the second is for a node whose recovery was begun.
const ADVICE_START: &str = "Start this node as usual";
const ADVICE_REJOIN: &str = "`quire remove` this node there, and let it join anew with an empty directory";

/// Makes the stopped node in `data_dir` the only member of its cluster, and returns its name. It probes the other
/// members first, unless the caller has done so (`is_checked`).
pub(crate) async fn recover(
    data_dir: &Path,
    tuning: &RaftTuning,
    is_checked: bool,
) -> Result<String, OpenError> {
    recover_locked(DataDir::lock(data_dir, false)?, tuning, is_checked, BY_OPERATOR).await
}

/// Like [`recover`], in a directory that is locked already.
pub(crate) async fn recover_locked(
    directory: DataDir,
    tuning: &RaftTuning,
    is_checked: bool,
    by: &str,
) -> Result<String, OpenError> {
    let data_dir = directory.path();
    let mut identity = NodeIdentity::load(&directory)?;
    let listen = identity.metadata.listen.parse().map_err(OpenError::during("read the node's address"))?;
    let me = identity.local_node(listen)?;

    if !is_checked {
        refusal::check_recoverable(data_dir)?;
    }

    let store = open_database(&directory.db(), &identity.metadata, false).await?;
    if !is_checked {
        check_stopped_node(&mut identity, &me, &store, tuning.certificate_life).await?;
    }

    // Make this node the only voter.
    let blocking_store = store.clone();
    let node = me.clone();
    run_blocking(move || force_single_voter(&blocking_store, &node))
        .await
        .map_err(OpenError::during(WHAT))?;
    refusal::clear_refusal(data_dir);

    // Remove the other members, and continue above every number that they may have used.
    let highest = highest_number(&store).map_err(OpenError::during(WHAT))?;
    let base = recover::next_base(highest);
    let keep = own_member_row(&store, &me).map_err(OpenError::during(WHAT))?;
    let command = Recover { base, keep: Some(keep), by: by.into() };
    commit_alone(&me, &identity.trust_roots, &store, command::Kind::Recover(command), None, tuning).await?;

    // A running node opens the database again at once.
    let finished = run_blocking(move || {
        skip_log_to(&store, base)?;
        close_database(store, CLOSE_TIMEOUT);
        Ok(())
    });
    finished.await.map_err(OpenError::during(WHAT))?;
    Ok(me.name)
}

/// Probes the other members as this node would after a start.
async fn check_stopped_node(
    identity: &mut NodeIdentity,
    me: &LocalNode,
    store: &NodeDb,
    certificate_life: Duration,
) -> Result<(), OpenError> {
    let view = store.view().map_err(OpenError::during(WHAT))?;
    renew_expired_certificate(identity, &view, certificate_life);

    let (tls_identity, trust) = identity.tls()?;
    let connector = Connector::new(Some(tls_identity), trust);
    let timing = RaftTiming::open(store).map_err(OpenError::during(WHAT))?;
    let net = RpcClient::new(
        me.id.0,
        me.cluster_id.clone(),
        connector,
        store.clone(),
        OutgoingSnapshot::default(),
        Introduction::default(),
        timing,
    );

    let members = rows::members(&view).map_err(OpenError::during(WHAT))?;
    // A half-recovered node can no longer help the others to a quorum.
    let is_half_recovered = view.meta(key::RECOVERING).map_err(OpenError::during(WHAT))?.is_some();
    let voters =
        if is_half_recovered { Vec::new() } else { voter_sets(&view).map_err(OpenError::during(WHAT))? };
    drop(view);

    let advice = if is_half_recovered { ADVICE_REJOIN } else { ADVICE_START };
    check_quorum_lost(&net, members, me.id.0, &voters, advice).await
}

/// The voter sets that each need a majority, as of the last applied membership.
pub(super) fn voter_sets(view: &DbView) -> io::Result<Vec<BTreeSet<u64>>> {
    let Some(stored) = view.meta(key::MEMBERSHIP)? else { return Ok(Vec::new()) };
    let stored = wire::to_stored_membership(wire::decode("the membership", &stored)?)?;
    Ok(stored.membership().get_joint_config().clone())
}

/// Refuses a recovery of `me` if the other `members` have a quorum, or if starting `me` would give a majority
/// in each set of `voters`. `fix` is the advice in the error. A member that does not answer counts as lost.
pub(crate) async fn check_quorum_lost(
    net: &RpcClient,
    mut members: Vec<Member>,
    me: u64,
    voters: &[BTreeSet<u64>],
    fix: &str,
) -> Result<(), OpenError> {
    if members.is_empty() {
        let why = "this node has no cluster data yet, so it cannot be recovered: `quire remove` it on another \
                   node, and let it join anew with an empty directory";
        return Err(OpenError::Needless(why.to_owned()));
    }

    members.retain(|member| member.id != me);
    let probes = net.probe_members(members).await;
    match reason_to_refuse(me, &probes, voters, fix) {
        Some(why) => Err(OpenError::Needless(why)),
        None => Ok(()),
    }
}

fn reason_to_refuse(
    me: u64,
    probes: &[MemberProbeResult],
    voters: &[BTreeSet<u64>],
    fix: &str,
) -> Option<String> {
    // The names of the members whose probe matches, or `None` if there are none.
    let names_where = |is_match: fn(&io::Result<MemberProbe>) -> bool| {
        let matching = probes.iter().filter(|(_, probe)| is_match(probe));
        let names = matching.map(|(member, _)| member.name.as_str()).collect::<Vec<_>>().join(", ");
        (!names.is_empty()).then_some(names)
    };

    if let Some(names) = names_where(|probe| matches!(probe, Ok(MemberProbe { quorum: Some(true), .. }))) {
        return Some(format!(
            "there is a quorum without this node ({names}): nothing is lost, and a recovery would end that cluster. {fix}"
        ));
    }
    if let Some(names) = names_where(|probe| probe.as_ref().is_err_and(is_removed_error)) {
        return Some(format!(
            "this node was removed from the cluster ({names}): let this machine join anew with an empty directory"
        ));
    }
    if let Some(names) = names_where(|probe| matches!(probe, Ok(MemberProbe { quorum: None, .. }))) {
        return Some(format!(
            "it is unknown whether there is a quorum, because the clocks here and there ({names}) are \
             so far apart that certificates count as expired: set the clocks, and try again"
        ));
    }

    let names = names_where(Result::is_ok)?;
    let answering = probes.iter().filter(|(_, probe)| probe.is_ok()).map(|(member, _)| member.id);
    let available: BTreeSet<u64> = answering.chain([me]).collect();
    let has_majority = |set: &BTreeSet<u64>| set.intersection(&available).count() * 2 > set.len();
    let would_have_quorum = !voters.is_empty() && voters.iter().all(has_majority);
    would_have_quorum.then(|| {
        format!(
            "this node would complete a majority of the voters, and others wait for it ({names}): \
             start it. If there is no quorum then, recover it while it runs"
        )
    })
}

/// This node's member row, or a new one if the log ends before the node's join.
fn own_member_row(store: &NodeDb, me: &LocalNode) -> io::Result<Member> {
    let row = rows::member(&store.view()?, me.id).map_err(io::Error::other)?;
    // The only remaining node must take work, so it stops draining.
    let row = row.map(|row| Member { draining: false, ..row });
    Ok(row.unwrap_or_else(|| Member {
        id: me.id.0,
        name: me.name.clone(),
        zone: me.zone.clone(),
        address: me.address.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster_version: quire_proto::CLUSTER_VERSION,
        witness: me.witness,
        incarnation: me.incarnation.clone(),
        ..Member::default()
    }))
}

/// The highest log index or outbox number in `store`.
pub(crate) fn highest_number(store: &NodeDb) -> io::Result<u64> {
    let meta = rows::meta(&store.view()?).map_err(io::Error::other)?;
    let last_index = last_entry(store)?.map_or(0, |id| id.index);
    let applied_index = last_applied(store)?.map_or(0, |id| id.index);
    Ok(last_index.max(meta.outbox_next).max(applied_index))
}

pub(crate) fn last_applied(store: &NodeDb) -> io::Result<Option<LogId>> {
    wire::decode_log_id("the id of the last applied log entry", store.meta(key::APPLIED)?)
}

/// A membership with `me` as its only node.
pub(crate) fn single_voter_membership(me: &LocalNode) -> io::Result<Membership> {
    let peer = RaftPeer { address: me.address.clone(), incarnation: me.incarnation.clone() };
    Membership::new(vec![BTreeSet::from([me.id.0])], BTreeMap::from([(me.id.0, peer)]))
        .map_err(io::Error::other)
}

/// Appends a membership of this node alone to the log, as the leader of a new term would.
fn force_single_voter(store: &NodeDb, me: &LocalNode) -> io::Result<()> {
    let last = last_entry(store)?.max(last_applied(store)?);
    let vote_term = stored_vote(store)?.map_or(0, |vote| vote.leader_id.term);
    let (term, index) = last.map_or((0, 0), |id| (id.leader_id.term, id.index));

    let leader_id = LeaderId { term: vote_term.max(term) + 1, node_id: me.id.0 };
    let log_id = LogId { leader_id, index: index + 1 };
    let entry = Entry { log_id, payload: EntryPayload::Membership(single_voter_membership(me)?) };
    let vote = Vote { leader_id, committed: false };

    let mut batch = WriteBatch::default();
    batch.put_cf(store.family(LOG)?, index_key(log_id.index), wire::entry(&entry).encode_to_vec());
    batch.put_cf(store.family(META)?, key::VOTE, wire::vote(&vote).encode_to_vec());
    batch.put_cf(store.family(META)?, key::RECOVERING, b"");
    Ok(store.write_synced(batch)?)
}

/// Makes the log continue after `base`, as if a snapshot through that index had been installed.
fn skip_log_to(store: &NodeDb, base: u64) -> io::Result<()> {
    let last =
        last_applied(store)?.ok_or_else(|| NodeDbError::new(WHAT, "this node has applied no log entry"))?;
    let base_id: wire_proto::LogId = wire::log_id(&LogId { index: base, ..last });

    let mut batch = WriteBatch::default();
    let family = store.family(META)?;
    batch.put_cf(family, key::APPLIED, base_id.encode_to_vec());
    batch.put_cf(family, key::PURGED, base_id.encode_to_vec());
    batch.delete_cf(family, key::RECOVERING);
    batch.delete_range_cf(store.family(LOG)?, index_key(0), index_key(u64::MAX));
    Ok(store.write_synced(batch)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forced_recovery_is_refused_only_if_the_other_members_may_still_form_a_quorum() {
        let answers =
            |quorum| Ok(MemberProbe { took: Duration::ZERO, ahead_ms: 0, version: String::new(), quorum });
        let fails = |kind: io::ErrorKind| Err(io::Error::from(kind));
        let three = [BTreeSet::from([1, 2, 3])];
        let refusal = |one, two, voters: &[BTreeSet<u64>]| {
            let member = |id: u64| Member { id, name: format!("n{id}"), ..Member::default() };
            reason_to_refuse(3, &[(member(1), one), (member(2), two)], voters, ADVICE_START)
                .unwrap_or_default()
        };
        let silent = || fails(io::ErrorKind::TimedOut);

        let alive = refusal(answers(Some(true)), answers(Some(true)), &three);
        assert!(alive.contains("(n1, n2)") && alive.ends_with(ADVICE_START), "{alive}");
        assert!(refusal(silent(), fails(io::ErrorKind::PermissionDenied), &three).contains("was removed"));
        let forbidden = Err(io::Error::from_raw_os_error(13 /* EACCES */));
        assert_eq!(refusal(silent(), forbidden, &three), "", "the local firewall caused this error");
        assert!(refusal(answers(None), silent(), &three).contains("clocks"));

        assert!(refusal(silent(), answers(Some(false)), &three).contains("start it"), "two of three");
        assert_eq!(
            refusal(silent(), answers(Some(false)), &[]),
            "",
            "this node is running, and still there is no quorum"
        );
        assert_eq!(refusal(silent(), fails(io::ErrorKind::ConnectionRefused), &three), "");

        let five = [BTreeSet::from([1, 2, 3, 4, 5])];
        assert!(refusal(answers(Some(false)), answers(Some(false)), &five).contains("start it"));
        assert_eq!(refusal(silent(), answers(Some(false)), &five), "", "two of five");

        let alone = [BTreeSet::from([3])];
        assert!(refusal(answers(Some(false)), silent(), &alone).contains("(n1): start it"), "a learner");
        assert_eq!(refusal(silent(), silent(), &alone), "");
    }
}
