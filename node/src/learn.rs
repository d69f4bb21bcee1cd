//! Learning a device's meters from any node, for the console and the Web Admin's jobs.
//!
//! The node that reads the device walks it (`collector::read::learn`). The log gets only an audit entry, until a user
//! uploads the learned profile.

use prost::Message as _;
use quire_cluster::Cluster;
use quire_coordinator::identity::lookup;
use quire_coordinator::network::printer_reach;
use quire_coordinator::store::tables::{Table, TableError, TableReadExt as _};
use quire_device::learn::PanelMeters;
use quire_proto::cluster::{LearnRequest, learn_reply};
use quire_proto::id::NodeId;
use quire_proto::message::{self, SiteMessage};
use quire_proto::reading::Via;
use quire_proto::store::command::Kind;
use quire_proto::store::{Ask, DeviceRow, ProfileMatches, UnitRow, ask};
use quire_proto::upstream::LearnResult;
use quire_proto::{address, convert};

/// A device whose meters can be learned.
pub(crate) struct LearnTarget {
    /// The device's id.
    pub(crate) device: String,
    owner: NodeId,
}

impl LearnTarget {
    /// Checks the device with this id. The inner error says why it cannot be walked.
    pub(crate) fn find(cluster: &Cluster, id: &str) -> Result<Result<LearnTarget, SiteMessage>, TableError> {
        let tables = cluster.view();
        let Some(row) = tables.row::<DeviceRow>(Table::Devices, id.as_bytes())? else {
            return Ok(Err(message::device_unknown(id)));
        };

        let via = convert::decode(&row.reading).unwrap_or_default().via;
        if !via.iter().any(|via| matches!(via, Via::SnmpV1 | Via::SnmpV2c | Via::SnmpV3)) {
            return Ok(Err(message::learning_needs_snmp(id)));
        }
        if let Some((_, 1..)) = address::parse_endpoint(&row.address) {
            let why =
                "the printer shares its address with another one: use a printer of this model with its own";
            return Ok(Err(why.into()));
        }

        let settings = cluster.settings().ok().flatten().unwrap_or_default();
        if let Err(why) = lookup::find_readable_device(&tables, &settings, id, false)? {
            return Ok(Err(why));
        }

        let owner = owner_of(cluster, id)?.ok_or_else(|| message::device_unassigned(id, &row.address));
        Ok(owner.map(|owner| LearnTarget { device: row.id, owner }))
    }

    /// The command that records the walk in the audit log. Commit it first.
    pub(crate) fn audit_command(&self, by: &str) -> Kind {
        Kind::Ask(Ask { by: by.to_owned(), what: Some(ask::What::LearnMeters(self.device.clone())) })
    }

    /// Has the owner walk the device, which can take minutes. Dropping the future ends the walk.
    pub(crate) async fn learn(
        &self,
        cluster: &Cluster,
        panel: PanelMeters,
        test_page: Option<String>,
    ) -> Result<LearnResult, SiteMessage> {
        let request = LearnRequest {
            envelope: None,
            device: self.device.clone(),
            mono: panel.mono,
            color: panel.color,
            test_page,
            support: None,
        };
        let reply = cluster.learn_on(self.owner, request).await.map_err(|status| {
            tracing::warn!(node = %self.owner, %status, "a node did not finish learning a device's meters");
            message::learning_interrupted(format!("{:?}", status.code()))
        })?;

        match reply.result {
            Some(learn_reply::Result::Learned(encoded)) => {
                LearnResult::decode(encoded).map_err(message::learning_interrupted)
            }
            Some(learn_reply::Result::Error(why)) => Err(why.into()),
            Some(learn_reply::Result::Output(_)) | None => {
                Err(message::learning_interrupted("an empty answer"))
            }
        }
    }
}

/// The node that reads the device.
pub(crate) fn owner_of(cluster: &Cluster, device: &str) -> Result<Option<NodeId>, TableError> {
    let tables = cluster.view();
    let Some(row) = tables.row::<DeviceRow>(Table::Devices, device.as_bytes())? else { return Ok(None) };
    let unit = tables.row::<UnitRow>(Table::Units, row.unit.as_bytes())?;

    Ok(unit.filter(|unit| unit.node != 0).map(|unit| NodeId(printer_reach::reader_of(&unit, &row.address))))
}

/// Narrows a profile's matches to the owner of `device`. The trial goes to the node with the most matches, and no
/// other node uses the profile until the trial ends.
pub(crate) fn prefer_owner(
    cluster: &Cluster,
    device: &str,
    matches: &mut Vec<ProfileMatches>,
) -> Result<(), TableError> {
    if let Some(owner) = owner_of(cluster, device)?
        && matches.iter().any(|matched| matched.node == owner.0)
    {
        matches.retain(|matched| matched.node == owner.0);
    }
    Ok(())
}
