//! The conditions under which a node keeps a new release.
//!
//! A trial demands only what worked on that node just before it installed. So a witness, a site without devices and a
//! follower that a firewall keeps from the Web Admin do not roll a good release back. Nor does an outage of the Web
//! Admin, which the node detects with a check that does not depend on the release's TLS or gRPC.

use quire_proto::id::UnitId;
use quire_proto::store::{HealthBaseline, Meta};

use crate::store::rows;
use crate::store::tables::{TableError, TableRead};
use crate::store::upstream_state::UpstreamState;

/// The number of devices that a trial reads. One reading is enough; the others are spares for printers that are
/// switched off meanwhile.
const MAX_TRIAL_DEVICES: usize = 3;

/// The reason for a trial that fails its first condition. Reasons pass through the updater's files as text, so a
/// message's code is chosen by matching that text.
pub(super) const NOT_REJOINED: &str = "it has not rejoined the cluster";
/// The reason if the updater did not accept the request to install.
pub const UPDATER_SILENT: &str = "its updater does not answer: start the service quire-updater";

/// What a node has observed since it started with the new release.
#[derive(Clone, Copy, Debug, Default)]
pub struct TrialEvidence {
    /// It has committed an entry, and applied a later claim that lists it as alive.
    pub has_rejoined: bool,
    /// Under such a claim, the leader's link was connected.
    pub is_linked: bool,
    /// The Web Admin has answered its test request.
    pub reaches_web_admin: bool,
    /// A reading of its own was committed.
    pub has_read: bool,
    /// No server answers at the address of the Web Admin, and no other node reaches it either.
    pub is_web_admin_down: bool,
}

impl TrialEvidence {
    /// The first condition that is not met. `None`: the node is healthy.
    pub fn missing(self, baseline: &HealthBaseline) -> Option<&'static str> {
        let conditions = [
            (self.has_rejoined, NOT_REJOINED),
            (
                self.reaches_web_admin || self.is_web_admin_down || !baseline.reaches_web_admin,
                "it does not reach the Web Admin",
            ),
            (self.is_linked || self.is_web_admin_down, "the site is not connected to the Web Admin"),
            (self.has_read || baseline.devices.is_empty(), "it has not read a device"),
        ];
        conditions.into_iter().find(|(is_met, _)| !is_met).map(|(_, what)| what)
    }
}

/// Whether the leader's stream is open, or its last check-in succeeded.
pub fn is_linked(meta: &Meta) -> bool {
    UpstreamState::committed(meta) == Some(UpstreamState::Connected)
}

/// Ids of a few devices in this unit that answered their last read.
pub fn trial_devices(tables: &impl TableRead, unit: &UnitId) -> Result<Vec<String>, TableError> {
    let Some(prefix) = unit.prefix() else { return Ok(Vec::new()) };
    let name = unit.to_string();

    let mut found = Vec::new();
    rows::devices_in(tables, unit.zone(), prefix, |device| {
        if device.unit == name && device.misses == 0 && !device.unasked && !device.address.is_empty() {
            found.push(device.id);
        }
        found.len() < MAX_TRIAL_DEVICES
    })?;
    Ok(found)
}
