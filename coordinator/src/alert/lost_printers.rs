//! The alerts about silent printers: one for each loss, and a printer's own where no loss tells of it.
//!
//! `silence` decides what a loss is. A loss by rejected logins is a subject of `network.rejected`, any other of `network.lost`.

use ipnet::IpNet;
use quire_proto::address;
use quire_proto::id::Millis;
use quire_proto::store::{AddressOutcome, AlertRow, DeviceRow, LossRow, UnitRow};

use super::evaluate::{RuleEvaluator, RuleResult, forced_clear};
use super::subject::AlertSubject;
use crate::calendar::hours::WorkingHours;
use crate::condition::field::{Field, NetworkField};
use crate::discovery::networks::SearchedNetwork;
use crate::discovery::sweep_result;
use crate::settings::AlertRule;
use crate::silence::cause::Cause;
use crate::silence::habit::{self, Habit, SILENT_DAYS, WeekHours};
use crate::silence::range::{self, fault_at_version_16};
use crate::silence::wording::{self, LossText};
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use crate::store::{loss_list, rows};

/// A loss, as the subject of a rule.
#[derive(Clone, Debug)]
pub(super) struct LossSubject {
    pub(super) name: String,
    /// One of its networks.
    pub(super) network: String,
    /// The field that has its text.
    pub(super) field: NetworkField,
    pub(super) text: LossText,
}

/// The known printers of a network whose addresses reject the login.
#[derive(Default)]
pub(super) struct RejectingPrinters {
    /// The addresses of those that miss their reads. A loss tells of them, so that a new password is one alert for the site.
    pub(super) silent: Vec<IpNet>,
    /// The time in which the others will miss a read too, if a sweep has found the rejection first.
    pub(super) wait_ms: u64,
}

pub(super) fn is_about_loss(rule: &AlertRule) -> bool {
    rule.condition.uses(Field::Network(NetworkField::Lost))
}

fn field_of(loss: &LossRow) -> NetworkField {
    if loss.cause() == Cause::LoginRejected { NetworkField::Rejected } else { NetworkField::Lost }
}

impl<T: TableRead + ?Sized> RuleEvaluator<'_, T> {
    /// Evaluates the networks' rules for the losses, and clears the alerts of those that have ended.
    pub(super) fn evaluate_losses(
        &self,
        rules: &[&AlertRule],
        open: &[AlertRow],
    ) -> Result<Vec<RuleResult>, TableError> {
        let mut results = Vec::new();
        for loss in &loss_list::read(self.tables)?.losses {
            for rule in rules.iter().filter(|rule| rule.condition.uses(Field::Network(field_of(loss)))) {
                let alert =
                    open.iter().find(|alert| alert.rule == rule.name && alert.subject == loss.subject);
                results.extend(self.evaluate_loss(rule, loss, alert, open));
            }
        }

        let is_of_loss =
            |alert: &&AlertRow| rules.iter().any(|rule| rule.name == alert.rule && is_about_loss(rule));
        for alert in open.iter().filter(is_of_loss) {
            let is_about_alert = |result: &RuleResult| {
                result.change.rule == alert.rule && result.change.subject == alert.subject
            };
            if !results.iter().any(is_about_alert) {
                results.push(forced_clear(alert, "these printers are no longer lost"));
            }
        }
        Ok(results)
    }

    fn evaluate_loss(
        &self,
        rule: &AlertRule,
        loss: &LossRow,
        alert: Option<&AlertRow>,
        open: &[AlertRow],
    ) -> Option<RuleResult> {
        if loss.ended_at_ms > 0 {
            let mut result = forced_clear(alert?, &wording::ending(loss));
            if let Some(peak) = loss.peak.as_ref().filter(|peak| peak.printers > 0) {
                let text = LossText::new(loss, peak);
                result.change.title = text.title;
                result.change.final_what = text.what;
            }
            return Some(result);
        }

        // After an upgrade, the next review gives the loss its extent.
        let Some(extent) = &loss.extent else {
            return alert.map(|alert| {
                let mut result = forced_clear(alert, "");
                result.holds = None;
                result
            });
        };

        let text = LossText::new(loss, extent);
        let in_network = |network: &String| {
            let name = loss.subject.clone();
            let subject =
                LossSubject { name, network: network.clone(), field: field_of(loss), text: text.clone() };
            self.evaluate_rule(rule, AlertSubject::Loss(&subject), open)
        };
        let mut result = extent.network_names.iter().map(in_network).max_by_key(|result| result.holds)?;

        result.change.title = text.title;
        if result.holds == Some(true) && alert.is_some_and(|alert| alert.serial < loss.notified_index) {
            result.change.notifies_again = true;
            result.change.what = text.what;
        }
        Some(result)
    }

    pub(super) fn rejecting_printers(
        &self,
        network: &SearchedNetwork<'_>,
    ) -> Result<RejectingPrinters, TableError> {
        let mut rejecting = RejectingPrinters::default();

        for row in network.units.iter().filter(|row| row.last_sweep_has_failures) {
            let Ok(prefix) = row.prefix.parse() else { continue };
            rows::devices_in(self.tables, &row.zone, prefix, |device| {
                let is_rejected = |ip: &_| {
                    matches!(sweep_result::outcome_at(row, *ip), Some((AddressOutcome::Rejected, _)))
                };
                let is_read = device.expired_at_ms == 0 && !device.unasked;
                match address::socket(&device.address).map(|peer| peer.ip()).filter(is_rejected) {
                    Some(ip) if is_read && device.silence.is_some() => rejecting.silent.push(ip.into()),
                    Some(_) if is_read && device.metered_at_ms < row.swept_at_ms => {
                        rejecting.wait_ms = self.settings.metering.every_ms;
                    }
                    _ => {}
                }
                true
            })?;
        }
        Ok(rejecting)
    }

    /// Lets a loss replace a printer's own `printer silent`. The built-in rule counts only the days on which the printer is
    /// usually on. A site's own rule keeps its time, but waits for the probes that may show a loss.
    pub(super) fn defer_to_loss_and_habit(
        &self,
        device: &DeviceRow,
        result: &mut RuleResult,
    ) -> Result<(), TableError> {
        let unit: UnitRow = self.tables.row(Table::Units, device.unit.as_bytes())?.unwrap_or_default();
        if self.is_told_by_loss(device, &unit)? {
            result.holds = Some(false);
            "the alert of its network replaces it".clone_into(&mut result.change.what);
            return Ok(());
        }

        let is_builtin =
            self.rules.iter().any(|rule| rule.name == result.change.rule && rule.builtin.is_some());
        let network = self.settings.discovery.rules.of_device(self.tables, device)?;
        let must_wait = if is_builtin {
            !self.has_missed_its_days(device, &network.read_hours(&self.settings.metering.hours))
        } else {
            self.rules.iter().any(is_about_loss)
                && !self.settings.discovery.paused
                && network.is_open(Millis(self.meta.claim_renewed_at_ms))
                && range::awaits_probe(&unit, device)
        };
        if must_wait && !result.open {
            result.holds = None;
        }
        Ok(())
    }

    fn is_told_by_loss(&self, device: &DeviceRow, unit: &UnitRow) -> Result<bool, TableError> {
        let is_in_force = |field| self.rules.iter().any(|rule| rule.condition.uses(Field::Network(field)));
        let Some(silence) = &device.silence else {
            let fault =
                fault_at_version_16(unit).filter(|found| device.last_seen_ms >= found.answered_after_ms);
            return Ok(fault.is_some() && device.misses > 0 && is_in_force(NetworkField::Lost));
        };

        // A printer that has lost its address or its range is in no review, and so keeps the id of its loss.
        if silence.loss == 0 || device.address.is_empty() || unit.unit.is_empty() {
            return Ok(false);
        }
        let losses = loss_list::read(self.tables)?.losses;
        Ok(losses
            .iter()
            .any(|loss| loss.id == silence.loss && loss.ended_at_ms == 0 && is_in_force(field_of(loss))))
    }

    fn has_missed_its_days(&self, device: &DeviceRow, hours: &WorkingHours) -> bool {
        let now = Millis(self.meta.claim_renewed_at_ms);
        let since_ms = device.silence.as_ref().map_or(device.last_seen_ms, |silence| silence.since_ms);
        let unread = WeekHours::outside(hours, now);

        let counted_from_ms = device.silence.as_ref().map_or(since_ms, habit::counted_from_ms);

        // With rare reads, a printer may have been on for many hours since its latest miss.
        let rare_miss = device.silence.as_ref().filter(|_| self.settings.metering.every_ms > habit::HOUR_MS);
        let until_ms = rare_miss.map_or(now.0, |silence| silence.missed_at_ms);
        let overdue = Habit::of(device, since_ms, &unread).overdue(counted_from_ms..until_ms);

        // Without a habit, the rule's own three days count.
        (device.absences.is_empty() && counted_from_ms == since_ms && rare_miss.is_none())
            || (overdue.is_expected && overdue.days() >= SILENT_DAYS)
    }
}
