//! Rotation of the cluster key and of the CA: the stored state, and the leader's next step.
//!
//! ```text
//! key  requested -> begun (generation and hash) -> every live member has it -> secrets resealed, key in force
//! CA   requested -> begun (trusted beside the old) -> every member has a certificate from it -> the only CA
//! ```
//!
//! Each step is a log entry that the leader proposes under its claim; a new leader continues from the tables.
//! If both rotations are requested, the key comes first, so that the new CA is sealed with the new key. An
//! absent member blocks the CA rotation, because it would be locked out without the old CA. It does not block
//! the key rotation: it fetches the key when it returns.
//!
//! Invariant: a key is on the disks of a majority before anything is sealed with it, and is never in the log.
//! `BeginKey` holds only its generation and hash, and members fetch the key from a member that has it.
//! `Reseal` changes all sealed rows in one entry, and is refused if the settings or the CA changed since they
//! were read. Settings that arrive sealed with an older key are refused, and then sealed again.
//!
//! Invariant: a CA is trusted before its certificates are presented, and until no member needs it. `BeginCa`
//! distributes the new root. Each node then gets a certificate from the new CA, and reports it once it is on its disk.
//! When every member's row shows such a certificate, `FinishCa` drops the old CA.

use std::collections::BTreeSet;

use bytes::Bytes;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::rotate::What;
use quire_proto::store::{
    BeginCa, BeginKey, CaChange, FinishCa, KeyChange, Member, PutJobKeys, PutSettings, Reseal, Rotate,
    RotationRow, TokenRow, UpdateMember, UpstreamProxy,
};

use crate::store::outcome::{audit, refuse};
use crate::store::rows;
use crate::store::settings_text::{self, SealedSettings};
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt};

const ROW: &[u8] = b"rotation";

/// How long a leader that lacks the new key looks for a member that has it, before it generates another key. The
/// search itself takes a round trip.
pub const KEY_FETCH_TIMEOUT_MS: u64 = 10_000;

/// The stored state: the key and the CA in force, and the rotations in progress.
pub fn row(tables: &(impl TableRead + ?Sized)) -> Result<RotationRow, TableError> {
    Ok(tables.row(Table::Rotation, ROW)?.unwrap_or_default())
}

/// The generation of the cluster key that secrets are sealed with, counted from 1.
pub fn current_generation(row: &RotationRow) -> u64 {
    row.key_generation.max(1)
}

/// The key generations that a member should have, with their hashes: the current one, and the next one once
/// it is generated.
pub fn required_keys(row: &RotationRow) -> Vec<(u64, &Bytes)> {
    let next = row.key.as_ref().filter(|key| key.generation > 0);
    let mut required = vec![(current_generation(row), &row.key_sha256)];
    required.extend(next.map(|key| (key.generation, &key.sha256)));
    required
}

/// The new CA, once it is generated.
pub fn next_ca(row: &RotationRow) -> Option<&CaChange> {
    row.ca.as_ref().filter(|ca| !ca.certificate_der.is_empty())
}

/// The leader's view of the cluster: all inputs of [`next_step`].
#[derive(Clone, Debug)]
pub struct RotationView<'a> {
    pub row: &'a RotationRow,
    pub members: &'a [Member],
    /// The Raft voters.
    pub voters: &'a BTreeSet<NodeId>,
    /// The members that answer, the leader included.
    pub alive: &'a BTreeSet<NodeId>,
    /// The leader.
    pub me: NodeId,
    /// The key generations that the leader has.
    pub held: &'a BTreeSet<u64>,
    /// The leader's time.
    pub now: Millis,
}

/// The leader's next step in a rotation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RotationStep {
    /// Generate the key of this generation, store it, and commit `BeginKey`.
    MakeKey(u64),
    /// Seal all secrets with this generation, and commit `Reseal`.
    Reseal(u64),
    /// Generate a CA, and commit `BeginCa`.
    MakeCa,
    /// Commit `FinishCa`.
    FinishCa,
}

/// The next step, or `None` while the leader waits for members or no rotation is requested.
pub fn next_step(view: &RotationView<'_>) -> Option<RotationStep> {
    match (&view.row.key, &view.row.ca) {
        (Some(key), _) => next_key_step(view, key),
        (None, Some(ca)) if ca.certificate_der.is_empty() => {
            view.held.contains(&current_generation(view.row)).then_some(RotationStep::MakeCa)
        }
        (None, Some(_)) => {
            members_without_ca(view.row, view.members).is_empty().then_some(RotationStep::FinishCa)
        }
        (None, None) => None,
    }
}

fn next_key_step(view: &RotationView<'_>, key: &KeyChange) -> Option<RotationStep> {
    // Resealing must first open the secrets with the current key.
    if !view.held.contains(&current_generation(view.row)) {
        return None;
    }

    let unused_generation = current_generation(view.row).max(view.row.key_begun) + 1;
    if key.generation == 0 {
        return Some(RotationStep::MakeKey(unused_generation));
    }

    let leader_has_key = view.held.contains(&key.generation);
    let has_key = |member: &&Member| {
        if member.id == view.me.0 { leader_has_key } else { member.key_generation >= key.generation }
    };
    let holders: BTreeSet<NodeId> =
        view.members.iter().filter(has_key).map(|member| NodeId(member.id)).collect();

    if !leader_has_key {
        // The node that generated the key may be gone for good. But if a live member has it, the leader will fetch it.
        let has_timed_out = view.now.0 >= key.begun_at_ms.saturating_add(KEY_FETCH_TIMEOUT_MS);
        let is_key_lost = has_timed_out && holders.is_disjoint(view.alive);
        return is_key_lost.then_some(RotationStep::MakeKey(unused_generation));
    }

    let is_member = |id: &&NodeId| view.members.iter().any(|member| member.id == id.0);
    let all_live_have_key = view.alive.iter().filter(is_member).all(|id| holders.contains(id));
    let majority_has_key = view.voters.intersection(&holders).count() * 2 > view.voters.len();
    (all_live_have_key && majority_has_key).then_some(RotationStep::Reseal(key.generation))
}

/// The members without a certificate from the new CA; empty if there is no new CA.
pub fn members_without_ca<'m>(row: &RotationRow, members: &'m [Member]) -> Vec<&'m Member> {
    let Some(ca) = next_ca(row) else { return Vec::new() };
    members.iter().filter(|member| member.ca_sha256 != ca.certificate_sha256).collect()
}

/// The members without the next cluster key; empty if there is no next key.
pub fn members_without_key<'m>(row: &RotationRow, members: &'m [Member]) -> Vec<&'m Member> {
    let generation = row.key.as_ref().map_or(0, |key| key.generation);
    members.iter().filter(|member| member.key_generation < generation).collect()
}

/// Whether a presented certificate has the public key of one in the member's row; `has_same_key` does the comparison.
/// A member whose row has no certificate yet, because the cluster was just restored, always passes.
pub fn matches_certificate(member: &Member, mut has_same_key: impl FnMut(&[u8]) -> bool) -> bool {
    let known = [&member.certificate_der, &member.certificate_before_der];
    member.certificate_der.is_empty() || known.into_iter().any(|der| !der.is_empty() && has_same_key(der))
}

fn put(tables: &mut Overlay<'_>, row: &RotationRow) {
    tables.put(Table::Rotation, ROW, row);
}

/// The reason to refuse settings that are sealed with another key than the current one.
pub(crate) fn stale_key_refusal(
    tables: &Overlay<'_>,
    put: &PutSettings,
) -> Result<Option<String>, TableError> {
    let current = current_generation(&row(tables)?);
    let is_stale = put.key_generation.max(1) != current;
    Ok(is_stale.then(|| STALE_KEY_MESSAGE.to_owned()))
}

/// The refusal of settings that were sealed with a key that is no longer current.
pub const STALE_KEY_MESSAGE: &str =
    "the cluster key was changed in this very moment: apply the settings again";

/// Whether a refusal is transient, so that a job that got it is retried.
pub(crate) fn is_transient(answer: &Answer) -> bool {
    matches!(answer, Answer::Rejected(reason) if is_transient_refusal(reason))
}

/// Whether settings were refused only because the key or the settings in force changed while they were prepared.
pub fn is_transient_refusal(reason: &str) -> bool {
    reason == STALE_KEY_MESSAGE || reason == crate::settings::history::STALE_BASE_MESSAGE
}

fn stale_claim_refusal(tables: &Overlay<'_>, claim: u64) -> Result<Option<Answer>, TableError> {
    let in_force = rows::meta(tables)?.claim_epoch;
    Ok((claim != in_force).then(|| refuse(format!("the claim {claim} is not in force"))))
}

/// Records an operator's request for a rotation.
pub(crate) fn request(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    rotate: &Rotate,
) -> Result<Answer, TableError> {
    let mut row = row(tables)?;
    let by = rotate.by.clone();
    let asked_at_ms = at_ms;

    let what = match rotate.what() {
        What::ClusterKey if row.key.is_some() => return Ok(refuse(in_progress_message("cluster key"))),
        What::Authority if row.ca.is_some() => return Ok(refuse(in_progress_message("CA"))),
        What::ClusterKey => {
            row.key = Some(KeyChange { by, asked_at_ms, ..KeyChange::default() });
            "asked for another cluster key"
        }
        What::Authority => {
            row.ca = Some(CaChange { by, asked_at_ms, ..CaChange::default() });
            "asked for another CA"
        }
    };

    put(tables, &row);
    audit(tables, index, at_ms, &rotate.by, what.to_owned());
    Ok(Answer::Changes(what.to_owned()))
}

fn in_progress_message(what: &str) -> String {
    format!("the {what} is being changed already: `quire certificates` shows whom that waits for")
}

pub(crate) fn begin_key(
    tables: &mut Overlay<'_>,
    at_ms: u64,
    begin: &BeginKey,
) -> Result<Answer, TableError> {
    if let Some(refused) = stale_claim_refusal(tables, begin.claim)? {
        return Ok(refused);
    }

    let mut row = row(tables)?;
    let is_unused_generation = begin.generation > current_generation(&row).max(row.key_begun);
    let Some(key) = row.key.as_mut().filter(|_| is_unused_generation) else {
        return Ok(refuse("this change of the cluster key is not pending"));
    };

    key.generation = begin.generation;
    key.sha256.clone_from(&begin.sha256);
    key.begun_at_ms = at_ms;
    row.key_begun = begin.generation;

    put(tables, &row);
    Ok(Answer::Done(true))
}

/// Replaces all sealed secrets, and puts the new key in force.
pub(crate) fn reseal(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    reseal: &Reseal,
) -> Result<Answer, TableError> {
    if let Some(refused) = stale_claim_refusal(tables, reseal.claim)? {
        return Ok(refused);
    }

    let mut meta = rows::meta(tables)?;
    let mut row = row(tables)?;
    let Some(key) = row.key.take().filter(|key| key.generation == reseal.generation) else {
        return Ok(refuse("this change of the cluster key is not pending"));
    };

    // The leader prepared the command from what it read earlier, which must still be current.
    let next_ca_sha256 = next_ca(&row).map_or(Bytes::new(), |ca| ca.certificate_sha256.clone());
    let is_unchanged = reseal.settings_index == meta.settings_index
        && reseal.ca_index == row.ca_index
        && reseal.next_ca_sha256 == next_ca_sha256;
    if !is_unchanged {
        return Ok(refuse("settings or CA changed meanwhile: the key rotation will try again"));
    }

    let version = |proxy: &Option<UpstreamProxy>| proxy.as_ref().map(|proxy| proxy.index);
    if version(&reseal.upstream_proxy) != version(&meta.upstream_proxy) {
        return Ok(refuse("the proxy changed meanwhile: the key rotation will try again"));
    }

    let secret_id = super::admission::row(tables)?.secret.map(|secret| secret.id);
    if reseal.cluster_secret.as_ref().map(|secret| &secret.id) != secret_id.as_ref() {
        return Ok(refuse("the cluster secret changed meanwhile: the key rotation will try again"));
    }

    super::admission::update(tables, |row| row.secret.clone_from(&reseal.cluster_secret))?;
    meta.upstream_proxy.clone_from(&reseal.upstream_proxy);
    let origins = settings_text::read(tables, &meta)?.origins;
    settings_text::put(tables, &mut meta, SealedSettings { toml: reseal.settings_toml.clone(), origins });
    crate::settings::history::replace_resealed(tables, &reseal.settings_history);
    meta.ca_private_key_sealed.clone_from(&reseal.ca_private_key_sealed);
    if let Some(ca) = row.ca.as_mut().filter(|ca| !ca.certificate_der.is_empty()) {
        ca.private_key_sealed.clone_from(&reseal.next_ca_private_key_sealed);
    }
    rows::put_meta(tables, &meta);

    row.job_keys_sealed.clone_from(&reseal.job_keys_sealed);
    row.key_generation = key.generation;
    row.key_sha256 = key.sha256;
    row.key_index = index;
    row.key_at_ms = at_ms;
    put(tables, &row);

    audit(tables, index, at_ms, &key.by, format!("cluster key {} is in force", row.key_generation));
    Ok(Answer::Done(true))
}

/// Stores the first job key. It is refused during a key rotation, whose `Reseal` may have been prepared
/// without it.
pub(crate) fn put_job_keys(tables: &mut Overlay<'_>, keys: &PutJobKeys) -> Result<Answer, TableError> {
    let mut row = row(tables)?;
    if row.key.is_some() || keys.key_generation != current_generation(&row) {
        return Ok(refuse("the cluster key is being changed"));
    }

    if row.job_keys_sealed.is_empty() {
        row.job_keys_sealed.clone_from(&keys.sealed);
        put(tables, &row);
    }
    Ok(Answer::Done(true))
}

pub(crate) fn begin_ca(tables: &mut Overlay<'_>, begin: &BeginCa) -> Result<Answer, TableError> {
    if let Some(refused) = stale_claim_refusal(tables, begin.claim)? {
        return Ok(refused);
    }

    let mut row = row(tables)?;
    if begin.key_generation != current_generation(&row) {
        return Ok(refuse("the cluster key was changed meanwhile: the CA's key is sealed again"));
    }
    let Some(ca) = row.ca.as_mut().filter(|ca| ca.certificate_der.is_empty()) else {
        return Ok(refuse("no change of the CA is pending"));
    };

    ca.certificate_der.clone_from(&begin.certificate_der);
    ca.private_key_sealed.clone_from(&begin.private_key_sealed);
    ca.cross_der.clone_from(&begin.cross_der);
    ca.certificate_sha256.clone_from(&begin.certificate_sha256);

    put(tables, &row);
    Ok(Answer::Done(true))
}

pub(crate) fn finish_ca(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    finish: &FinishCa,
) -> Result<Answer, TableError> {
    if let Some(refused) = stale_claim_refusal(tables, finish.claim)? {
        return Ok(refused);
    }

    let mut row = row(tables)?;
    let members = rows::members(tables)?;
    if let Some(member) = members_without_ca(&row, &members).first() {
        return Ok(refuse(format!("node `{}` has no certificate of the new CA yet", member.name)));
    }

    let is_expected =
        |ca: &CaChange| !ca.certificate_der.is_empty() && ca.certificate_sha256 == finish.certificate_sha256;
    let Some(ca) = row.ca.take().filter(is_expected) else {
        return Ok(refuse("this change of the CA is not pending"));
    };

    let mut meta = rows::meta(tables)?;
    meta.ca_certificate_der = ca.certificate_der;
    meta.ca_private_key_sealed = ca.private_key_sealed;
    rows::put_meta(tables, &meta);

    // A node that joins with an unused token for the old CA would wait for a CA that no member presents any more.
    let tokens: Vec<TokenRow> = tables.all(Table::Tokens, &[])?;
    for token in tokens.iter().filter(|token| token.used_by == 0 && token.ca_sha256 != ca.certificate_sha256)
    {
        tables.delete(Table::Tokens, token.id.as_bytes());
    }

    row.ca_index = index;
    row.ca_at_ms = at_ms;
    put(tables, &row);

    audit(
        tables,
        index,
        at_ms,
        &ca.by,
        "the new CA is the only one; the old one counts no longer".to_owned(),
    );
    Ok(Answer::Done(true))
}

/// Applies what a member reports about its certificates and keys.
pub(crate) fn update_member(member: &mut Member, update: &UpdateMember) {
    let fields = [
        (&mut member.certificate_der, &update.certificate_der),
        (&mut member.certificate_before_der, &update.certificate_before_der),
        (&mut member.ca_sha256, &update.ca_sha256),
    ];
    for (field, value) in fields {
        if let Some(value) = value {
            field.clone_from(value);
        }
    }

    member.key_generation = update.key_generation.unwrap_or(member.key_generation);
}

/// Restarts a key rotation in progress after a member was removed, because that member may have the new key.
pub(crate) fn handle_member_removed(tables: &mut Overlay<'_>) -> Result<(), TableError> {
    let mut row = row(tables)?;
    if let Some(key) = row.key.as_mut().filter(|key| key.generation > 0) {
        *key = KeyChange { by: key.by.clone(), asked_at_ms: key.asked_at_ms, ..KeyChange::default() };
        put(tables, &row);
    }
    Ok(())
}
