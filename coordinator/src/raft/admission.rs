//! The rules by which nodes join and are replaced without an operator, and their state: the cluster secret, how long
//! members have been offline, and which former members may return.
//!
//! Offline times count only while the cluster has a quorum, so neither a clock jump nor a shutdown of the site adds to them.

use quire_proto::cluster::GreetedMember;
use quire_proto::store::{AdmissionRow, FormerMember, Member, Meta, OfflineMember};

use super::cloning::DataOrigin;
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};
use crate::version::{VERSION_13, VERSION_15};

/// The key of the row in [`Table::Meta`].
const KEY: &[u8] = b"admission";

/// How long a member must be offline before a node with its name and its address replaces it.
const REPLACE_AFTER_MS: u64 = 3_000;
/// The same for a node with only one of both. The member may merely be restarting.
const REPLACE_ELSEWHERE_AFTER_MS: u64 = 20_000;

/// Beyond this, the oldest former members are forgotten, and need an operator to return.
const MAX_FORMER_MEMBERS: usize = 500;
/// The same before cluster version 15.
const MAX_FORMER_MEMBERS_14: usize = 100;

/// The end of a refusal that the joining node should outwait.
pub const RETRY_ADVICE: &str = "it is replaced if it stays offline";
/// The refusal of a former member that may not return by itself.
pub const MAY_NOT_RETURN: &str =
    "an operator removed this node, or recovered the cluster without it: `quire rejoin` lets it join again";

pub fn row(tables: &impl TableRead) -> Result<AdmissionRow, TableError> {
    Ok(tables.row(Table::Meta, KEY)?.unwrap_or_default())
}

/// Changes the row, once all members know it.
pub(crate) fn update(
    tables: &mut Overlay<'_>,
    change: impl FnOnce(&mut AdmissionRow),
) -> Result<(), TableError> {
    let before = row(tables)?;
    let mut after = before.clone();
    change(&mut after);

    if after != before && rows::meta(tables)?.cluster_version >= VERSION_13 {
        tables.put(Table::Meta, KEY, &after);
    }
    Ok(())
}

/// Lets a member that no operator has removed join again by itself.
pub(crate) fn allow_return(tables: &mut Overlay<'_>, member: &Member) -> Result<(), TableError> {
    let is_current = rows::meta(tables)?.cluster_version >= VERSION_15;
    let limit = if is_current { MAX_FORMER_MEMBERS } else { MAX_FORMER_MEMBERS_14 };

    update(tables, |row| {
        row.offline.retain(|offline| offline.id != member.id);
        row.may_return.push(FormerMember { id: member.id, name: member.name.clone() });
        if row.may_return.len() > limit {
            row.may_return.remove(0);
        }
    })
}

/// Records former members that the Web Admin must never admit again, even if the cluster falls silent.
pub(crate) fn ban(tables: &mut Overlay<'_>, ids: Vec<u64>) -> Result<(), TableError> {
    if rows::meta(tables)?.cluster_version < VERSION_15 {
        return Ok(());
    }

    update(tables, |row| {
        row.banned.retain(|id| !ids.contains(id));
        row.banned.extend(ids);
        row.banned.drain(..row.banned.len().saturating_sub(MAX_FORMER_MEMBERS));
    })
}

/// Follows the members that the leader's latest claim does not list.
pub(crate) fn track_offline(tables: &mut Overlay<'_>, meta: &Meta) -> Result<(), TableError> {
    let mut members = rows::members(tables)?;
    members.retain(|member| rows::node_liveness(meta, member.id).is_none());

    update(tables, |row| {
        let entry = |id: u64| {
            let known = row.offline.iter().find(|offline| offline.id == id);
            known.copied().unwrap_or(OfflineMember { id, since_ms: meta.served_ms })
        };
        row.offline = members.iter().map(|member| entry(member.id)).collect();
    })
}

/// The members that have been offline for at least `min_ms`.
pub fn offline_for(tables: &impl TableRead, min_ms: u64) -> Result<Vec<u64>, TableError> {
    let served_ms = rows::meta(tables)?.served_ms;
    let offline = row(tables)?.offline.into_iter();
    Ok(offline
        .filter(|member| served_ms.saturating_sub(member.since_ms) >= min_ms)
        .map(|member| member.id)
        .collect())
}

/// Whether the node that was the member `former_id` may join again by itself. If it cannot read its id, that is 0, and its
/// name counts.
pub fn may_return(members: &[Member], row: &AdmissionRow, former_id: u64, name: &str) -> bool {
    let is_same = |id: u64, other: &str| id == former_id || (former_id == 0 && other == name);
    members.iter().any(|other| is_same(other.id, &other.name))
        || row.may_return.iter().any(|other| is_same(other.id, &other.name))
}

/// The offline members that a new node replaces: those with its name. With the secret, its address is enough, because the
/// replaced node can then return by itself.
///
/// # Errors
/// Why the node may not join.
pub fn replaced_members<'m>(
    members: &'m [Member],
    row: &AdmissionRow,
    meta: &Meta,
    new: &Member,
    has_secret: bool,
) -> Result<Vec<&'m Member>, String> {
    let replaced: Vec<&Member> =
        members.iter().filter(|old| old.name == new.name || old.address == new.address).collect();

    for old in &replaced {
        if old.name != new.name && !has_secret {
            return Err(address_in_use(old));
        }
        check_replaceable(old, new, row, meta)?;
    }
    Ok(replaced)
}

fn check_replaceable(old: &Member, new: &Member, row: &AdmissionRow, meta: &Meta) -> Result<(), String> {
    let offline = row.offline.iter().find(|offline| offline.id == old.id);
    let is_same_machine = old.name == new.name && old.address == new.address;
    let after_ms = if is_same_machine { REPLACE_AFTER_MS } else { REPLACE_ELSEWHERE_AFTER_MS };
    if offline.is_some_and(|offline| meta.served_ms.saturating_sub(offline.since_ms) >= after_ms) {
        return Ok(());
    }

    let Member { name, address, .. } = old;
    let may_be_gone = is_same_machine || offline.is_some();
    Err(if may_be_gone && meta.cluster_version >= VERSION_13 {
        format!("node `{name}` at {address} was alive a moment ago: {RETRY_ADVICE}")
    } else if *name == new.name {
        name_in_use(name)
    } else {
        address_in_use(old)
    })
}

pub fn name_in_use(name: &str) -> String {
    format!(
        "a node named `{name}` is a member already: choose another --name, or, if that one is gone and its directory \
         with it, `quire remove {name}` first"
    )
}

fn address_in_use(member: &Member) -> String {
    format!("node `{}` has the address {} already: choose another --advertise", member.name, member.address)
}

/// What a node knows of itself before it asks to join.
#[derive(Clone, Copy, Debug)]
pub struct JoinApplicant<'a> {
    pub name: &'a str,
    pub address: &'a str,
    pub former_id: Option<u64>,
    pub origin: DataOrigin,
    /// The addresses of `--peers`.
    pub listed: &'a [String],
    /// A member of the same name that has been online while this node ran.
    pub seen_namesake: Option<u64>,
}

impl JoinApplicant<'_> {
    /// The member that has this node's name, but is known to be another machine. The node must not ask to join, because the
    /// cluster would let it replace that member during a reboot.
    pub fn namesake<'m>(&self, members: &'m [GreetedMember]) -> Option<&'m GreetedMember> {
        let is_listed = |address: &str| self.listed.iter().any(|listed| listed == address);
        let is_other_machine = |member: &GreetedMember| {
            let is_former_self = self.former_id == Some(member.id);
            // An original takes its place back once its clone is off.
            let is_own_clone = is_former_self && self.origin == DataOrigin::SameMachine;
            let has_left = members.iter().any(|other| other.is_online && other.address == member.address);
            member.is_online
                || (self.seen_namesake == Some(member.id) && !is_own_clone)
                || (is_listed(&member.address) && is_listed(self.address) && !is_former_self && !has_left)
        };

        members.iter().find(|member| {
            member.name == self.name && member.address != self.address && is_other_machine(member)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::tables::MemoryTables;
    use crate::version::VERSION_14;

    #[test]
    fn offline_member_of_the_same_name_is_another_machine_if_it_was_seen_online_or_both_are_listed() {
        let members = [GreetedMember { id: 7, name: "vm".into(), address: "a:1".into(), is_online: false }];
        let listed = ["a:1", "b:1"].map(str::to_owned);
        let rebuilt = JoinApplicant {
            name: "vm",
            address: "c:1",
            former_id: None,
            origin: DataOrigin::SameMachine,
            listed: &listed,
            seen_namesake: None,
        };
        let has_namesake = |applicant: JoinApplicant<'_>| applicant.namesake(&members).is_some();

        assert!(!has_namesake(rebuilt));
        assert!(!has_namesake(JoinApplicant { address: "a:1", seen_namesake: Some(7), ..rebuilt }));
        assert!(has_namesake(JoinApplicant { seen_namesake: Some(7), ..rebuilt }));
        assert!(has_namesake(JoinApplicant { address: "b:1", ..rebuilt }));
        assert!(!has_namesake(JoinApplicant { address: "b:1", former_id: Some(7), ..rebuilt }));

        let original = JoinApplicant { former_id: Some(7), seen_namesake: Some(7), ..rebuilt };
        assert!(!has_namesake(original));
        assert!(has_namesake(JoinApplicant { origin: DataOrigin::Moved, ..original }));
    }

    #[test]
    fn restarting_member_is_replaced_early_only_by_a_node_with_both_its_name_and_its_address() {
        let member = |name: &str, address: &str| Member {
            id: 7,
            name: name.into(),
            address: address.into(),
            ..Member::default()
        };
        let members = [member("vm", "a:1")];
        let row =
            AdmissionRow { offline: vec![OfflineMember { id: 7, since_ms: 0 }], ..AdmissionRow::default() };

        for (new, after_ms) in [
            (member("vm", "a:1"), REPLACE_AFTER_MS),
            (member("vm", "b:1"), REPLACE_ELSEWHERE_AFTER_MS),
            (member("other", "a:1"), REPLACE_ELSEWHERE_AFTER_MS),
        ] {
            let replaced_at = |served_ms: u64| {
                let meta = Meta { served_ms, cluster_version: VERSION_13, ..Meta::default() };
                replaced_members(&members, &row, &meta, &new, true).map(|replaced| replaced.len())
            };

            assert!(replaced_at(after_ms - 1).unwrap_err().ends_with(RETRY_ADVICE), "{new:?}");
            assert_eq!(replaced_at(after_ms), Ok(1), "{new:?}");
        }
    }

    #[test]
    fn namesake_is_another_machine_while_online_but_not_once_another_member_has_its_address() {
        let offline = GreetedMember { id: 7, name: "vm".into(), address: "a:1".into(), is_online: false };
        let online = GreetedMember { is_online: true, ..offline.clone() };
        let successor = GreetedMember { id: 8, name: "other".into(), ..online.clone() };
        let listed = ["a:1", "b:1"].map(str::to_owned);
        let applicant = JoinApplicant {
            name: "vm",
            address: "b:1",
            former_id: None,
            origin: DataOrigin::SameMachine,
            listed: &listed,
            seen_namesake: None,
        };

        assert!(applicant.namesake(&[online]).is_some());
        assert!(applicant.namesake(&[offline, successor]).is_none());
    }

    #[test]
    fn member_returns_by_its_id_or_without_one_by_its_name() {
        let members = [Member { id: 7, name: "vm".into(), ..Member::default() }];
        for (id, name, may) in [(7, "new", true), (0, "vm", true), (8, "vm", false), (0, "new", false)] {
            assert_eq!(may_return(&members, &AdmissionRow::default(), id, name), may, "{id} {name}");
        }
    }

    #[test]
    fn node_without_the_secret_replaces_no_member_of_another_name() {
        let members = [Member { id: 7, name: "vm".into(), address: "a:1".into(), ..Member::default() }];
        let new = Member { name: "other".into(), ..members[0].clone() };
        let row =
            AdmissionRow { offline: vec![OfflineMember { id: 7, since_ms: 0 }], ..AdmissionRow::default() };
        let meta = Meta { served_ms: REPLACE_ELSEWHERE_AFTER_MS, ..Meta::default() };

        assert_eq!(replaced_members(&members, &row, &meta, &new, false), Err(address_in_use(&members[0])));
    }

    #[test]
    fn cluster_version_15_remembers_bans_and_more_former_members() {
        for (cluster_version, former, banned) in [(VERSION_14, 100, 0), (VERSION_15, 101, 1)] {
            let mut tables = MemoryTables::default();
            tables.change(|tables| {
                rows::put_meta(tables, &Meta { cluster_version, ..Meta::default() });
                (1..=101).for_each(|id| allow_return(tables, &Member { id, ..Member::default() }).unwrap());
                ban(tables, vec![200]).unwrap();
            });

            let row = row(&tables).unwrap();
            assert_eq!((row.may_return.len(), row.banned.len()), (former, banned));
        }
    }
}
