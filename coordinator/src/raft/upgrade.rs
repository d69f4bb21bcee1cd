//! The committed cluster version, which makes rolling upgrades possible.
//!
//! A program knows the versions up to its own (`quire_proto::CLUSTER_VERSION`). The cluster's version rises
//! when every member knows a later one, and never falls.
//!
//! Invariant: no node reads a log entry that it does not understand. What a release adds is used only once
//! the committed version says that every member knows it. A program that is too old for the cluster is
//! refused when it joins or starts. Clusters from before the first release ([`MIN_CLUSTER_VERSION`]) are
//! refused, so `apply` has no older rules.
//!
//! Invariant: below [`MIN_WORKING_VERSION`], a node runs only Raft. It searches, reads and uploads nothing until the `Upgrade`
//! entry. So only `apply` needs the rules of earlier versions, for the entries that a stored log still has.

use quire_proto::store::command::Kind;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{Member, Meta, Upgrade};

use crate::store::outcome::{audit, refuse};
use crate::store::tables::{Overlay, TableError};
use crate::store::{rows, settings_text};
use crate::version::{MIN_CLUSTER_VERSION, MIN_WORKING_RELEASE, MIN_WORKING_VERSION};

/// Whether the cluster does no work until its version rises. A node that has just joined knows no version yet.
pub fn is_required(meta: &Meta) -> bool {
    meta.cluster_version < MIN_WORKING_VERSION && !meta.cluster_id.is_empty()
}

/// Whether a node may propose this command while an upgrade [`is_required`].
pub fn is_allowed_before(command: &Kind) -> bool {
    matches!(
        command,
        Kind::UpdateMember(_)
            | Kind::RemoveMember(_)
            | Kind::SelfUpdate(_)
            | Kind::Recover(_)
            | Kind::Upgrade(_)
    )
}

/// Whether a required upgrade waits for this member, which has not announced a later release.
pub fn awaits(member: &Member) -> bool {
    member.cluster_version < MIN_WORKING_VERSION
}

/// What a required upgrade waits for and what the operator must do, as node `me` sees it.
pub fn describe_wait(members: &[Member], me: u64) -> String {
    // Without a quorum, this node cannot announce its own release.
    let awaited = members.iter().filter(|member| member.id != me && awaits(member));
    let names: Vec<&str> = awaited.map(|member| member.name.as_str()).collect();
    if names.is_empty() {
        return "the cluster upgrades its data".to_owned();
    }

    format!(
        "waiting for {}: a cluster from before release {MIN_WORKING_RELEASE} does no work until all its nodes run this \
         release. Start it on each, or remove a lost node with `quire remove NAME`",
        names.join(", ")
    )
}

/// The latest version that all members know, if that is later than the cluster's.
pub fn next_version(meta: &Meta, members: &[Member]) -> Option<u32> {
    let known = members.iter().map(|member| member.cluster_version).min()?;
    (known > meta.cluster_version).then_some(known)
}

/// Checks that a program that knows the versions up to `latest_known` understands the cluster. The error tells the
/// operator what to do.
pub fn check(meta: &Meta, latest_known: u32) -> Result<(), String> {
    let cluster = meta.cluster_version;
    // A node that has just joined has no cluster data yet, not even the version.
    if cluster < MIN_CLUSTER_VERSION && !meta.cluster_id.is_empty() {
        return Err(format!(
            "the cluster is at version {cluster}, from before the first release, and no release reads it: \
             found a new one in an empty directory with `quire node --init NAME`"
        ));
    }

    if latest_known < cluster {
        return Err(format!(
            "this program knows cluster versions up to {latest_known}, and the cluster is at {cluster}: \
             install a later release here"
        ));
    }
    Ok(())
}

/// Raises the version, if every member still knows it.
pub(crate) fn apply(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    upgrade: &Upgrade,
) -> Result<Answer, TableError> {
    let mut meta = rows::meta(tables)?;
    let members = rows::members(tables)?;
    if let Some(member) = members.iter().find(|member| member.cluster_version < upgrade.version) {
        return Ok(refuse(format!(
            "node `{}` does not know cluster version {}",
            member.name, upgrade.version
        )));
    }

    if upgrade.version > meta.cluster_version {
        let what = format!("cluster version {} (was {})", upgrade.version, meta.cluster_version);
        let settings = settings_text::read(tables, &meta)?;
        meta.cluster_version = upgrade.version;
        settings_text::put(tables, &mut meta, settings);
        rows::put_meta(tables, &meta);
        audit(tables, index, at_ms, "cluster", what);
    }
    Ok(Answer::Done(true))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str, cluster_version: u32) -> Member {
        Member { name: name.into(), cluster_version, ..Member::default() }
    }

    fn meta_at(cluster_version: u32) -> Meta {
        Meta { cluster_version, cluster_id: vec![7; 16].into(), ..Meta::default() }
    }

    #[test]
    fn cluster_version_advances_to_the_highest_that_all_members_support() {
        assert_eq!(
            next_version(
                &meta_at(MIN_CLUSTER_VERSION),
                &[member("a", MIN_CLUSTER_VERSION + 2), member("b", MIN_CLUSTER_VERSION + 1)]
            ),
            Some(MIN_CLUSTER_VERSION + 1)
        );
        assert_eq!(
            next_version(
                &meta_at(MIN_CLUSTER_VERSION),
                &[member("a", MIN_CLUSTER_VERSION + 2), member("b", MIN_CLUSTER_VERSION)]
            ),
            None
        );
        assert_eq!(next_version(&meta_at(MIN_CLUSTER_VERSION), &[]), None);
    }

    #[test]
    fn cluster_from_before_the_previous_release_waits_for_its_other_old_members() {
        assert!(is_required(&meta_at(MIN_WORKING_VERSION - 1)));
        assert!(!is_required(&meta_at(MIN_WORKING_VERSION)) && !is_required(&Meta::default()));

        let versions = [MIN_CLUSTER_VERSION, MIN_WORKING_VERSION, MIN_WORKING_VERSION - 1];
        let members = versions
            .into_iter()
            .zip(1..)
            .map(|(cluster_version, id)| Member { id, ..member(&format!("n{id}"), cluster_version) });
        let members: Vec<Member> = members.collect();

        assert!(describe_wait(&members, 2).starts_with("waiting for n1, n3: "));
        assert!(describe_wait(&members, 1).starts_with("waiting for n3: "));
        assert_eq!(describe_wait(&members[..2], 1), "the cluster upgrades its data");
    }

    #[test]
    fn cluster_version_check_refuses_a_too_old_program_or_cluster_with_advice() {
        assert!(
            check(&meta_at(MIN_CLUSTER_VERSION + 1), MIN_CLUSTER_VERSION + 1).is_ok()
                && check(&meta_at(MIN_CLUSTER_VERSION + 1), MIN_CLUSTER_VERSION + 2).is_ok()
        );

        assert!(
            check(&meta_at(MIN_CLUSTER_VERSION + 1), MIN_CLUSTER_VERSION)
                .unwrap_err()
                .contains("install a later release")
        );
        assert!(
            check(&meta_at(MIN_CLUSTER_VERSION - 1), MIN_CLUSTER_VERSION)
                .unwrap_err()
                .contains("found a new one")
        );
        assert!(check(&Meta::default(), MIN_CLUSTER_VERSION).is_ok(), "nothing is known of the cluster yet");
    }
}
