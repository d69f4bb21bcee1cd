//! What a node's searches know of the communities: which the printers use, and how many a silent address gets.
//!
//! The engine chooses for each address (`quire_snmp::CommunityPolicy`), among the credentials that apply there.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use quire_cluster::clock;
use quire_coordinator::discovery::order::is_large_network;
use quire_coordinator::store::search_log;
use quire_coordinator::store::tables::{Table, TableError, TableReadExt as _};
use quire_proto::address;
use quire_proto::id::ANY_ZONE;
use quire_proto::store::{DeviceRow, UnitRow};
use quire_snmp::{CommunityPolicy, Credential};

use crate::collector::shared::context::TaskContext;

/// How often all printers are read again, which drops those that were removed or have moved.
const RELOAD_INTERVAL: Duration = Duration::from_secs(3_600);

/// Keeps the printers of all nodes in the context's map of communities.
#[derive(Default)]
pub(super) struct PrinterCommunities {
    /// When they were last read, and the numbers of the credentials then.
    loaded: Option<(Instant, Arc<Vec<u32>>)>,
}

impl PrinterCommunities {
    pub(super) fn reload_if_due(&mut self, context: &TaskContext) -> Result<(), TableError> {
        let now = clock::monotonic();
        let is_current = self.loaded.as_ref().is_some_and(|(at, numbers)| {
            now.duration_since(*at) < RELOAD_INTERVAL && *numbers == context.credential_numbers
        });
        if is_current || !Credential::are_several(&context.credentials) {
            return Ok(());
        }

        let mut printers = Vec::new();
        context.host.view().each(Table::Devices, &[], |_, row: DeviceRow| {
            printers.extend(printer_of(context, &row));
            true
        })?;

        context.communities.replace_printers(&printers);
        self.loaded = Some((now, context.credential_numbers.clone()));
        Ok(())
    }

    pub(super) fn follow_device(&self, context: &TaskContext, row: &DeviceRow) {
        if self.loaded.is_some()
            && let Some((ip, credential)) = printer_of(context, row)
        {
            context.communities.set_printer(ip, &credential);
        }
    }
}

/// A printer's address and credential. `None` if it has expired, or is in another zone, whose addresses may be the same.
fn printer_of(context: &TaskContext, row: &DeviceRow) -> Option<(IpAddr, Arc<Credential>)> {
    if row.expired_at_ms > 0 || ![ANY_ZONE, &context.host.me().zone].contains(&row.zone.as_str()) {
        return None;
    }
    Some((address::socket(&row.address)?.ip(), context.credential(row.credential)?.clone()))
}

/// The policy for the ranges of these networks.
pub(super) fn policy_in(networks: impl IntoIterator<Item = IpNet>) -> CommunityPolicy {
    let mut large_networks =
        Vec::from_iter(networks.into_iter().filter(|network| is_large_network(*network)));
    large_networks.dedup();
    CommunityPolicy { large_networks, ..CommunityPolicy::default() }
}

/// The policy for a range with a row. `turn` is as in `PassMark`.
pub(super) fn policy_of_range(row: &UnitRow, turn: u32) -> CommunityPolicy {
    // A range that a person has named gets all communities, also in a large network.
    let network = row.segment.parse().ok().filter(|_| !search_log::is_urgent(row));
    let is_requested = row.asked_at_ms > row.swept_at_ms;

    let turn = if is_requested { 0 } else { turn.into() };
    CommunityPolicy { is_routine: turn > 0, turn, ..policy_in(network) }
}
