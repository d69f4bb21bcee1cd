//! The value of `device.lost_meters`: when a printer's missing meters open an alert, and which cause its text names.
//!
//! Invariant: an open alert lasts as long as the loss (`metering::lost_meters`), whatever the nodes' probes promise.
//!
//! Reads are spread over their interval, so printers that lose a meter together would each cause a message. The alerts that
//! follow another therefore wait for the end of the interval, as does the clearing of many.

use std::sync::OnceLock;

use quire_proto::id::NodeId;
use quire_proto::store::{AlertRow, DeviceRow, Meta, MeterLoss, NodeReach};

use crate::condition::field::{DeviceField, Field};
use crate::metering::lost_meters::{self, name_meters};
use crate::network::printer_reach::{gets_all_meters, includes_last_reader, lacks_web_meter, result_of};
use crate::settings::AlertRule;
use crate::store::alert_keys::OPEN;
use crate::store::rows::{self, DAY_MS};
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};

/// While no more alerts are open, each clears with its printer's reading.
const MAX_CLEARED_SINGLY: usize = 3;

/// What has taken the meters away, as far as the evidence shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MeterLossCause {
    Printer,
    /// It is read over its USB or parallel cable.
    Cable,
    WebServer,
    /// Only nodes that are not working get them.
    Access,
    WebServerOrAccess,
    PrinterOrAccess,
}

impl MeterLossCause {
    fn of(device: &DeviceRow, loss: &MeterLoss, results: &[NodeReach]) -> MeterLossCause {
        if rows::is_from_cable(device) {
            return Self::Cable;
        }
        if !lacks_web_meter(device) {
            return if includes_last_reader(loss) { Self::Printer } else { Self::PrinterOrAccess };
        }

        let has_last_reader_failed = includes_last_reader(loss)
            || result_of(results, loss.last_reader).is_some_and(|result| result.lacks_meters);
        if loss.was_foreseen && !has_last_reader_failed {
            return Self::Access;
        }

        let others = || results.iter().filter(|other| other.node != device.node && other.answers);
        let lack_all = others().next().is_some() && others().all(|other| other.lacks_meters);
        if lack_all { Self::WebServer } else { Self::WebServerOrAccess }
    }

    fn describe(self, meters: &str) -> String {
        let (what, advice) = match self {
            Self::Printer => (
                format!("the printer no longer reports {meters}"),
                "Check whether its firmware or its SNMP settings were changed, or its profile fails",
            ),
            Self::Cable => (
                format!("it is read over its cable, which does not give {meters}"),
                "Check its network connection if it had one, and otherwise that ipp-usb runs on its machine",
            ),
            Self::WebServer => (
                format!("its web server no longer gives {meters} to any node"),
                "Check that its web pages are switched on and reachable, and that their login is unchanged",
            ),
            Self::Access => (
                format!("no working node gets {meters}"),
                "Let a node reach the printer's web pages, or bring back the node that did",
            ),
            Self::WebServerOrAccess => (
                format!("its web server no longer gives {meters}, or this node has no access to it"),
                "Check its web pages and their login, and that no firewall blocks them",
            ),
            Self::PrinterOrAccess => (
                format!("no working node gets {meters}"),
                "Either the printer no longer reports them, or it shows them only to the former node: check its SNMP settings",
            ),
        };
        format!("{what}. {advice}. If this is intended, accept the loss at the site")
    }
}

/// When each open alert about lost meters was raised. They are read at most once for a snapshot of the tables.
#[derive(Debug, Default)]
pub(super) struct OpenLossAlerts(OnceLock<Vec<u64>>);

/// The lost meters of a site's printers, in one snapshot of the tables.
pub(super) struct MeterLosses<'a, T: TableRead + ?Sized> {
    pub(super) tables: &'a T,
    pub(super) meta: &'a Meta,
    pub(super) rules: &'a [AlertRule],
    pub(super) read_every_ms: u64,
    pub(super) site_alerts: &'a OpenLossAlerts,
}

impl<T: TableRead + ?Sized> MeterLosses<'_, T> {
    /// Empty while there is nothing to tell. `open` are the device's open alerts.
    pub(super) fn describe(&self, device: &DeviceRow, open: &[AlertRow]) -> Result<String, TableError> {
        let is_open = open.iter().any(|alert| self.is_about_meters(alert));
        let Some(loss) = lost_meters::loss_of(device) else {
            let is_held = is_open && self.waits_to_clear(device)?;
            let text = if is_held {
                "its meters are back, and the alert ends with those of other printers"
            } else {
                ""
            };
            return Ok(text.to_owned());
        };

        let results = lost_meters::reach_results(self.tables, device)?;
        let cause = MeterLossCause::of(device, &loss, &results);
        let due_at_ms = match cause {
            MeterLossCause::Printer => loss.confirmed_at_ms,
            // A printer is on its cable also while its network is down for some hours.
            MeterLossCause::Cable => loss.overdue_at_ms,
            MeterLossCause::WebServer | MeterLossCause::WebServerOrAccess => loss.overdue_at_ms,
            _ if self.has_better_reader(device, &results)? => loss.overdue_at_ms,
            MeterLossCause::Access | MeterLossCause::PrinterOrAccess => loss.confirmed_at_ms,
        };

        if !is_open && (due_at_ms == 0 || self.waits_to_open(device, due_at_ms)?) {
            return Ok(String::new());
        }
        Ok(cause.describe(&name_meters(&device.lost_meters)))
    }

    fn is_about_meters(&self, alert: &AlertRow) -> bool {
        let field = Field::Device(DeviceField::LostMeters);
        self.rules.iter().any(|rule| rule.name == alert.rule && rule.condition.uses(field))
    }

    /// Whether the planner can still give the printer to a node that gets all of its meters.
    fn has_better_reader(&self, device: &DeviceRow, results: &[NodeReach]) -> Result<bool, TableError> {
        for other in results.iter().filter(|other| other.node != device.node && gets_all_meters(other)) {
            let member = rows::member(self.tables, NodeId(other.node))?;
            let is_collecting = member.is_some_and(|member| !member.draining && member.trouble.is_empty());
            if is_collecting && rows::node_liveness(self.meta, other.node).is_some() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn waits_to_open(&self, device: &DeviceRow, due_at_ms: u64) -> Result<bool, TableError> {
        if self.has_interval_ended(device, due_at_ms) {
            return Ok(false);
        }

        let just_before = due_at_ms.saturating_sub(self.interval_ms())..=due_at_ms;
        Ok(self.raised_at()?.iter().any(|at_ms| just_before.contains(at_ms)))
    }

    fn waits_to_clear(&self, device: &DeviceRow) -> Result<bool, TableError> {
        if self.has_interval_ended(device, device.meters_back_at_ms) {
            return Ok(false);
        }
        Ok(self.raised_at()?.len() > MAX_CLEARED_SINGLY)
    }

    fn interval_ms(&self) -> u64 {
        self.read_every_ms.clamp(1, DAY_MS)
    }

    /// Whether the interval that contains `at_ms` is over. The intervals are the same for all printers.
    fn has_interval_ended(&self, device: &DeviceRow, at_ms: u64) -> bool {
        let now_ms = self.meta.claim_renewed_at_ms.max(device.metered_at_ms);
        now_ms / self.interval_ms() > at_ms / self.interval_ms()
    }

    fn raised_at(&self) -> Result<&[u64], TableError> {
        if let Some(known) = self.site_alerts.0.get() {
            return Ok(known);
        }

        let mut raised_at = Vec::new();
        self.tables.each(Table::Alerts, OPEN, |_, alert: AlertRow| {
            if self.is_about_meters(&alert) {
                raised_at.push(alert.changed_at_ms);
            }
            true
        })?;
        Ok(self.site_alerts.0.get_or_init(|| raised_at))
    }
}
