//! The commands that admit, change, replace and remove members, and that set the cluster secret.
//!
//! Invariant: a new node replaces only a member that is offline. It gets a new id, so it inherits no Raft promise.

use quire_proto::id::NodeId;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{
    Join, JoinWithSecret, Member, ReachRow, RemoveMember, RemoveOffline, SetClusterSecret, TokenRow,
    UpdateMember,
};

use super::timeline;
use crate::discovery::segments;
use crate::raft::{admission, rotation, upgrade};
use crate::settings::format_duration_ms;
use crate::store::outcome::{audit, refuse};
use crate::store::rows::{self, number_key};
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};

/// Admits a node that has a valid token. The log index of the join becomes the node's id.
pub(super) fn apply_join(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    join: &Join,
) -> Result<Answer, TableError> {
    let Some(mut token) = tables.row::<TokenRow>(Table::Tokens, join.token_id.as_bytes())? else {
        return Ok(refuse("the token is not known here: make a new one with `quire token create`"));
    };
    let Some(member) = &join.member else { return Ok(refuse("the join names no member")) };
    if token.secret_sha256 != join.token_secret_sha256 {
        return Ok(refuse("the token is not known here: make a new one with `quire token create`"));
    }
    if token.used_by != 0 {
        return Ok(refuse("the token was used before: make a new one with `quire token create`"));
    }
    if at_ms >= token.expires_at_ms {
        return Ok(refuse("the token has expired: make a new one with `quire token create`"));
    }

    let answer = admit(tables, index, at_ms, member, None)?;
    if answer == Answer::Node(index) {
        token.used_by = index;
        tables.put(Table::Tokens, token.id.as_bytes(), &token);
    }
    Ok(answer)
}

pub(super) fn join_with_secret(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    join: &JoinWithSecret,
) -> Result<Answer, TableError> {
    let Some(member) = &join.member else { return Ok(refuse("the join names no member")) };
    let row = admission::row(tables)?;
    if row.secret.as_ref().is_none_or(|secret| secret.id != join.secret_id) {
        return Ok(refuse("the cluster secret was replaced or revoked: correct --secret"));
    }

    let members = rows::members(tables)?;
    // The proposal was repeated after a change of the leader.
    if let Some(same) = members.iter().find(|other| other.certificate_der == member.certificate_der) {
        return Ok(Answer::Node(same.id));
    }

    if !join.former_id.is_none_or(|id| admission::may_return(&members, &row, id, &member.name)) {
        return Ok(refuse(admission::MAY_NOT_RETURN));
    }

    admit(tables, index, at_ms, member, Some(join))
}

/// Adds a member in place of the offline ones that it replaces.
fn admit(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    member: &Member,
    with_secret: Option<&JoinWithSecret>,
) -> Result<Answer, TableError> {
    let meta = rows::meta(tables)?;
    if let Err(why) = upgrade::check(&meta, member.cluster_version) {
        return Ok(refuse(why));
    }

    let members = rows::members(tables)?;
    let row = admission::row(tables)?;
    let replaced = match admission::replaced_members(&members, &row, &meta, member, with_secret.is_some()) {
        Ok(replaced) => replaced,
        Err(why) => return Ok(refuse(why)),
    };

    let mut what = rows::join_audit_text(&member.name);
    if let Some(join) = with_secret {
        what += &format!(" from {} with cluster secret {}", member.address, join.secret_id);
    }

    let had_data = with_secret.is_some_and(|join| join.former_id.is_some());
    for other in replaced {
        timeline::record_replacement(tables, &meta, at_ms, other, member, had_data)?;
        delete_offline(tables, index, other)?;
        what += &format!(", and replaced the offline node `{}` (id {})", other.name, other.id);
    }

    tables.put(Table::Members, &number_key(index), &Member { id: index, ..member.clone() });
    audit(tables, index, at_ms, &member.name, what);
    Ok(Answer::Node(index))
}

pub(super) fn set_secret(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    set: &SetClusterSecret,
) -> Result<Answer, TableError> {
    if set.key_generation != rotation::current_generation(&rotation::row(tables)?) {
        return Ok(refuse("the cluster key changed meanwhile: repeat the command"));
    }

    let row = admission::row(tables)?;
    if set.secret.is_none() {
        // A revocation follows the theft of a disk, whose node may have been replaced since.
        admission::ban(tables, row.may_return.iter().map(|former| former.id).collect())?;
    }

    let what = match (row.secret, &set.secret) {
        (None, Some(new)) => format!("set cluster secret {}", new.id),
        (Some(old), Some(new)) if old.id != new.id => {
            format!("replaced cluster secret {} by {}", old.id, new.id)
        }
        (Some(old), None) => format!("revoked cluster secret {}", old.id),
        _ => return Ok(Answer::Changes("no change".to_owned())),
    };

    admission::update(tables, |row| row.secret.clone_from(&set.secret))?;
    audit(tables, index, at_ms, &set.by, what.clone());
    Ok(Answer::Changes(what))
}

/// Changes only the fields that the update has, so that concurrent updates of one member do not undo each other.
pub(super) fn update_member(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    update: &UpdateMember,
) -> Result<Answer, TableError> {
    let Some(mut member) = rows::member(tables, NodeId(update.id))? else {
        return Ok(refuse(format!("node {} is not a member", update.id)));
    };

    let text_fields = [
        (&mut member.name, &update.name),
        (&mut member.zone, &update.zone),
        (&mut member.address, &update.address),
        (&mut member.version, &update.version),
        (&mut member.trouble, &update.trouble),
    ];
    for (field, value) in text_fields {
        if let Some(value) = value {
            field.clone_from(value);
        }
    }

    member.cluster_version = update.cluster_version.unwrap_or(member.cluster_version);
    member.vote = update.vote.unwrap_or(member.vote);
    member.witness = update.witness.unwrap_or(member.witness);
    member.draining = update.draining.unwrap_or(member.draining);
    if let Some(capabilities) = &update.capabilities {
        member.capabilities.clone_from(&capabilities.names);
    }
    if update.condition.is_some() {
        member.condition.clone_from(&update.condition);
    }
    rotation::update_member(&mut member, update);
    tables.put(Table::Members, &number_key(update.id), &member);

    if !update.by.is_empty() {
        let what = if member.draining { "drained" } else { "resumed" };
        audit(tables, index, at_ms, &update.by, format!("{what} node `{}`", member.name));
    }
    Ok(Answer::Done(true))
}

pub(super) fn remove_member(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    remove: &RemoveMember,
) -> Result<Answer, TableError> {
    let Some(member) = rows::member(tables, NodeId(remove.id))? else {
        return Ok(refuse(format!("node {} is not a member", remove.id)));
    };

    delete(tables, index, &member)?;
    // A snapshot of that machine may have one of its earlier ids.
    let earlier = admission::row(tables)?.may_return.into_iter().filter(|former| former.name == member.name);
    admission::ban(tables, earlier.map(|former| former.id).chain([member.id]).collect())?;
    admission::update(tables, |row| row.may_return.retain(|former| former.name != member.name))?;

    audit(tables, index, at_ms, &remove.by, format!("removed node `{}`", member.name));
    Ok(Answer::Done(true))
}

pub(super) fn remove_offline(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    remove: &RemoveOffline,
) -> Result<Answer, TableError> {
    let is_offline = admission::offline_for(tables, remove.after_ms)?.contains(&remove.id);
    let Some(member) = rows::member(tables, NodeId(remove.id))?.filter(|_| is_offline) else {
        return Ok(refuse(format!("node {} is not an offline member", remove.id)));
    };

    delete_offline(tables, index, &member)?;
    let what = format!(
        "removed node `{}`, which was offline for {}",
        member.name,
        format_duration_ms(remove.after_ms)
    );
    audit(tables, index, at_ms, "leader", what);
    Ok(Answer::Done(true))
}

/// Deletes a member that may join again by itself.
fn delete_offline(tables: &mut Overlay<'_>, index: u64, member: &Member) -> Result<(), TableError> {
    delete(tables, index, member)?;
    admission::allow_return(tables, member)
}

fn delete(tables: &mut Overlay<'_>, index: u64, member: &Member) -> Result<(), TableError> {
    let mut meta = rows::meta(tables)?;
    if meta.cluster_version >= crate::version::VERSION_9 {
        rows::keep_former_name(tables, &mut meta, member)?;
        rows::put_meta(tables, &meta);
    }

    tables.delete(Table::Members, &number_key(member.id));
    let reaches: Vec<ReachRow> = tables.all(Table::Reach, &number_key(member.id))?;
    for reach in reaches.iter().filter_map(|row| row.reach.as_ref()) {
        tables.delete(Table::Reach, &rows::reach_key(NodeId(member.id), &reach.segment));
    }
    segments::forget_node(tables, index, NodeId(member.id))?;
    rotation::handle_member_removed(tables)
}
