//! The state by which nodes join and are replaced without an operator: the cluster secret, how long members have been
//! offline, and which former members may return.
//!
//! Offline times count only while the cluster has a quorum, so neither a clock jump nor a shutdown of the site adds to them.

use quire_proto::store::{AdmissionRow, Meta, OfflineMember};

use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};
use crate::version::VERSION_13;

/// The key of the row in [`Table::Meta`].
const KEY: &[u8] = b"admission";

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
