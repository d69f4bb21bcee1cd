//! The cluster version: what all members know how to apply, committed, so that nodes can be upgraded one by one.
//!
//! A program knows versions up to its own (`quire_proto::CLUSTER_VERSION`). The cluster's rises when every member knows
//! a later one, and never falls; what came with a version is used only from then on. So no entry of the log is read by
//! a node that does not understand it, and a program that is too old for the cluster is refused at the door.

use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{Member, Meta, Upgrade};

use crate::store::outcome::{audit, refuse};
use crate::store::rows;
use crate::store::tables::{Overlay, TableError};

/// The oldest version that a cluster may have, that of the first release. What comes with a later one gets a constant here,
/// and those who write or apply it compare the committed version with that. So do those who check settings, for each key
/// that is new: a node that cannot read the settings goes on by the former ones, and contacts what only the new ones
/// exclude. And `Upgrade` fills what rows have only from then on, for nobody applies the settings anew because of it.
pub const MIN_CLUSTER_VERSION: u32 = 8;

/// The version that the cluster may go to, when that is a later one than it has.
pub fn next_version(meta: &Meta, members: &[Member]) -> Option<u32> {
    let known = members.iter().map(|member| member.cluster_version).min()?;
    (known > meta.cluster_version).then_some(known)
}

/// Whether a program that knows versions up to `knows` understands the cluster.
///
/// # Errors
/// Why it does not, and what to do.
pub fn check(meta: &Meta, knows: u32) -> Result<(), String> {
    let cluster = meta.cluster_version;
    // A node that has just joined has nothing of the cluster yet, not even its version.
    if cluster < MIN_CLUSTER_VERSION && !meta.cluster_id.is_empty() {
        return Err(format!(
            "the cluster is at version {cluster}, from before the first release, and no release reads it: \
             found a new one in an empty directory with `quire node --init NAME`"
        ));
    }
    if knows < cluster {
        return Err(format!(
            "this program knows cluster versions up to {knows}, and the cluster is at {cluster}: \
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
        meta.cluster_version = upgrade.version;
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

    fn at(cluster_version: u32) -> Meta {
        Meta { cluster_version, cluster_id: vec![7; 16].into(), ..Meta::default() }
    }

    #[test]
    fn the_oldest_member_decides() {
        assert_eq!(
            next_version(
                &at(MIN_CLUSTER_VERSION),
                &[member("a", MIN_CLUSTER_VERSION + 2), member("b", MIN_CLUSTER_VERSION + 1)]
            ),
            Some(MIN_CLUSTER_VERSION + 1)
        );
        assert_eq!(
            next_version(
                &at(MIN_CLUSTER_VERSION),
                &[member("a", MIN_CLUSTER_VERSION + 2), member("b", MIN_CLUSTER_VERSION)]
            ),
            None
        );
        assert_eq!(next_version(&at(MIN_CLUSTER_VERSION), &[]), None);
    }

    #[test]
    fn who_does_not_understand_the_cluster_is_told_what_to_do() {
        assert!(
            check(&at(MIN_CLUSTER_VERSION + 1), MIN_CLUSTER_VERSION + 1).is_ok()
                && check(&at(MIN_CLUSTER_VERSION + 1), MIN_CLUSTER_VERSION + 2).is_ok()
        );
        assert!(
            check(&at(MIN_CLUSTER_VERSION + 1), MIN_CLUSTER_VERSION)
                .unwrap_err()
                .contains("install a later release")
        );
        assert!(
            check(&at(MIN_CLUSTER_VERSION - 1), MIN_CLUSTER_VERSION).unwrap_err().contains("found a new one")
        );
        assert!(check(&Meta::default(), MIN_CLUSTER_VERSION).is_ok(), "nothing is known of the cluster yet");
    }
}
