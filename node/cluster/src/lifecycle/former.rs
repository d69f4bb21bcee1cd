//! What a data directory that cannot be used says of the member that it held.

use std::path::Path;

use quire_coordinator::raft::founding::FormerData;
use quire_proto::store::Member;

use super::restore::OwnData;
use crate::admission::refusal;
use crate::holds_node;
use crate::storage::data_dir::{DB, SET_ASIDE, decode_hex16, read_metadata};
use crate::storage::db::NodeDb;

pub(super) struct FormerMembership {
    pub(super) data: FormerData,
    /// As in a `JoinRequest`.
    pub(super) id: Option<u64>,
    pub(super) cluster_id: Option<[u8; 16]>,
    pub(super) member_addresses: Vec<String>,
    /// The node's row in its own tables.
    pub(super) row: Option<Member>,
    /// The tables, if the node was refused but is not damaged. A cluster can continue from those.
    pub(super) intact: Option<OwnData>,
}

impl FormerMembership {
    /// Blocks on the disk.
    pub(super) fn read(data_dir: &Path) -> FormerMembership {
        let aside = data_dir.join(SET_ASIDE);
        let has_node = holds_node(data_dir);
        let own = read_database(data_dir);
        let metadata = read_metadata(data_dir).ok();
        let id = metadata.as_ref().map_or(0, |metadata| metadata.id);

        let mut members = own.as_ref().map(|own| own.members.clone()).unwrap_or_default();
        let row = members.iter().find(|member| member.id == id).cloned();
        // A node that never caught up knows no members.
        if members.is_empty() {
            members = read_database(&aside).map(|earlier| earlier.members).unwrap_or_default();
        }
        let member_addresses = members.into_iter().map(|member| member.address).collect();

        if !has_node || refusal::is_rejoin_requested(data_dir) {
            let data = if has_node || aside.exists() { FormerData::Released } else { FormerData::Nothing };
            return FormerMembership {
                data,
                id: None,
                cluster_id: None,
                member_addresses,
                row,
                intact: None,
            };
        }

        let data = match &own {
            _ if refusal::has_diverged(data_dir) => FormerData::Contradicted,
            Some(own) => FormerData::Readable(own.history.clone()),
            None => FormerData::Unreadable,
        };
        let cluster_id = metadata.and_then(|metadata| decode_hex16(&metadata.cluster_id));
        let intact =
            own.filter(|_| refusal::read(data_dir).is_some() && refusal::check_damage(data_dir).is_ok());
        FormerMembership { data, id: Some(id), cluster_id, member_addresses, row, intact }
    }
}

fn read_database(directory: &Path) -> Option<OwnData> {
    let path = Some(directory.join(DB)).filter(|path| path.exists())?;
    let view = NodeDb::open_read_only(&path).ok()?.view().ok()?;
    OwnData::read(&view).ok()
}
