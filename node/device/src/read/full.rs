//! The phases of a full read, and the conditions that end its first walk.

use quire_proto::oid::Oid;
use quire_proto::reading::Via;

use super::get::BatchGet;
use super::walk::Walk;
use super::wanted::{self, IDENTIFY_COLUMNS, IDENTIFY_ONCE};
use super::{DeviceRead, GET_WIDTH, MAX_CELLS, Phase};
use crate::mib::classify::{DeviceClass, classify_answers, has_printer_mib};
use crate::mib::family::MAX_TABLE_ROWS;
use crate::mib::{brand, localization, multi_device, oids, standard, supply};
use crate::prefetch::Prefetch;
use crate::read_plan::AlertPolicy;

/// Vendor instances in one GET. Their OIDs and texts are longer than the standard ones.
const VENDOR_GET_WIDTH: usize = 24;
/// Rows of supplies per request when their columns are walked side by side.
const SUPPLY_REPETITIONS: u8 = 5;
/// Cells of supplies in the first request, while their number is unknown. That covers the types of eleven supplies, or
/// the types and names of five and two cells of the next column. No cell is wasted unless there are fewer than three.
const FIRST_CELLS: u8 = 12;
/// Maximum number of rows read of the interface table, and of the device table.
const IDENTIFY_ROWS: u16 = 8;
/// Limit on the lines of a panel.
const CONSOLE_ROWS: u16 = 64;
/// Limit on the supplies of one device.
const SUPPLY_ROWS: u16 = 64;
/// Rows per request of a vendor's table of named counters.
const NAMED_REPETITIONS: u8 = 20;

const HR_DEVICE_ENTRY: &[u32] = &[1, 3, 6, 1, 2, 1, 25, 3, 2, 1];
const IF_ENTRY: &[u32] = &[1, 3, 6, 1, 2, 1, 2, 2, 1];

impl DeviceRead {
    /// Begins a full read. Of the values received so far, only those of the probe are kept.
    pub(super) fn start_over(&mut self) {
        self.planned = false;
        self.ignored = 0;
        self.plan.alert_policy = AlertPolicy::Read;
        self.answers = self.plan.take_probe_answers().replace_profiles(self.answers.profiles().clone());

        // A device that names its brand in sysDescr needs its IEEE 1284 id later, if at all.
        let is_branded =
            brand::is_branded(&self.answers) && classify_answers(&self.answers) == DeviceClass::Printer;
        self.requested_device_ids = !is_branded;

        self.phase = Phase::Identify(Box::new(self.identification_walk()));
    }

    /// The first walk of a full read. It leaves out what the probe has already returned.
    fn identification_walk(&self) -> Walk {
        let is_known = |root: &[u32]| self.answers.first(root).is_some();
        let mut scalars: Vec<Oid> =
            IDENTIFY_ONCE.iter().filter(|root| !is_known(root)).map(|root| oids::oid(root)).collect();
        if !has_printer_mib(&self.answers) {
            scalars.push(oids::oid(oids::PRINT_MIB));
        }
        if self.requested_device_ids {
            scalars.extend(wanted::id_oids());
        }
        let mut walk = Walk::new(&scalars, &[], 0, MAX_CELLS, !self.no_bulk);

        let is_type_known = standard::printer_row(&self.answers) == Some(1);
        for root in IDENTIFY_COLUMNS.iter().filter(|root| !(is_type_known && **root == oids::HR_DEVICE_TYPE))
        {
            walk.add_row_by_row(&oids::oid(root), IDENTIFY_ROWS);
        }
        multi_device::request_next_printer(&mut walk, 1);
        // One row shows whether there are any alerts.
        walk.add_row_by_row(&oids::oid(oids::ALERT_CODE), 1);

        if !self.no_bulk {
            walk.add_row_by_row(&oids::oid(oids::CONSOLE_TEXT), CONSOLE_ROWS);
            walk.add_subtree(&oids::oid(oids::SUPPLY_ENTRY), &oids::oid(oids::SUPPLY_TYPE), SUPPLY_ROWS * 5);
            walk.set_wanted_rows(FIRST_CELLS);
        }
        walk
    }

    /// Stops the columns that are no longer needed, given what is known about the device so far.
    pub(super) fn prune_walk(&mut self) {
        let Phase::Identify(walk) = &mut self.phase else { return };
        if walk.scalars_are_done() && classify_answers(&self.answers) != DeviceClass::Printer {
            walk.stop(&[]);
        }

        if standard::device_row_is_known(&self.answers) && !walk.is_untouched(oids::HR_DEVICE_STATUS) {
            walk.stop(HR_DEVICE_ENTRY);
        }
        // The row limit would end the walk before a printer that follows many processors and disks.
        if let Some(index) = multi_device::first_printer_index(&self.answers)
            && index > u32::from(IDENTIFY_ROWS)
        {
            walk.skip_to(HR_DEVICE_ENTRY, index);
        }

        if standard::mac_is_known(&self.answers, self.plan.identifying_mac()) {
            walk.stop(IF_ENTRY);
        }
        if !walk.is_untouched(oids::ALERT_CODE) {
            walk.stop(oids::ALERT_CODE);
        }

        self.no_bulk |= !walk.uses_bulk();
        if self.no_bulk {
            // Without GETBULK, a later phase reads the columns of these tables side by side.
            walk.stop(oids::SUPPLY_ENTRY);
            walk.stop(oids::CONSOLE_TEXT);
            return;
        }

        match supply::cells_left(&self.answers, FIRST_CELLS.into()) {
            0 => walk.stop(oids::SUPPLY_ENTRY),
            left => walk.set_wanted_rows(u8::try_from(left).unwrap_or(MAX_CELLS)),
        }
    }

    /// Starts prefetching after the first response of a first read, if that came from a printer that supports GETBULK.
    pub(super) fn start_prefetch(&mut self) {
        let Some(hints) = self.plan.model_hints.take() else { return };
        let Phase::Identify(walk) = &self.phase else { return };
        if self.no_bulk || !walk.scalars_are_done() || classify_answers(&self.answers) != DeviceClass::Printer
        {
            return;
        }

        let copy = || DeviceRead {
            plan: self.plan.clone(),
            patched: None,
            answers: self.answers.clone(),
            undecoded: None,
            phase: Phase::Identify(walk.clone()),
            prefetch: None,
            ..*self
        };
        self.prefetch = Prefetch::start(hints, &self.answers, copy);
    }

    /// True once only the alerts are left, whose rows differ between the devices of a model.
    pub(crate) fn is_reading_alerts(&self) -> bool {
        matches!(self.phase, Phase::Alerts(_))
    }

    /// True while the counters are requested again. No earlier response can answer that.
    pub(crate) fn is_rereading_counters(&self) -> bool {
        matches!(self.phase, Phase::Counters(_))
    }

    /// Moves on from a phase that has no more requests.
    pub(super) fn advance(&mut self) {
        self.phase = match std::mem::replace(&mut self.phase, Phase::Done) {
            Phase::FrequentByGet(_) => self.patch(false),
            Phase::Occasional(_) => self.patch(true),
            Phase::Identify(_) if classify_answers(&self.answers) != DeviceClass::Printer => Phase::Done,
            Phase::Identify(_) if self.no_bulk && has_printer_mib(&self.answers) => {
                let roots = supply::COLUMNS.iter().chain([&oids::CONSOLE_TEXT]);
                let columns: Vec<Oid> = roots.map(|root| oids::oid(root)).collect();
                Phase::Supplies(Box::new(Walk::new(&[], &columns, SUPPLY_ROWS, SUPPLY_REPETITIONS, false)))
            }
            Phase::Identify(_) | Phase::Supplies(_) => Phase::Vendor(Box::new(BatchGet::new(
                wanted::vendor_oids(&self.answers),
                VENDOR_GET_WIDTH,
                self.via == Via::SnmpV1,
            ))),
            Phase::Vendor(_) => {
                let by_next = self.via == Via::SnmpV1;
                Phase::Colors(Box::new(BatchGet::new(supply::colorants(&self.answers), GET_WIDTH, by_next)))
            }
            Phase::Colors(_) => {
                let columns = wanted::table_columns(&self.answers);
                let rows_that_fit = usize::from(MAX_CELLS) / columns.len().max(1);
                let rows = u8::try_from(rows_that_fit).unwrap_or(1).clamp(1, NAMED_REPETITIONS);
                Phase::Tables(Box::new(Walk::new(&[], &columns, MAX_TABLE_ROWS, rows, !self.no_bulk)))
            }
            Phase::Tables(_) => {
                let oids = wanted::fallback_oids(&self.answers, self.requested_device_ids);
                Phase::Fallbacks(Box::new(Walk::new(&oids, &[], 0, 1, !self.no_bulk)))
            }
            Phase::Fallbacks(_) => {
                let columns = localization::wanted_columns(&self.answers);
                Phase::Localizations(Box::new(Walk::new(&columns, &[], 0, 1, !self.no_bulk)))
            }
            Phase::Localizations(_) => {
                let oids = localization::missing_charsets(&self.answers);
                Phase::Charsets(Box::new(BatchGet::new(oids, GET_WIDTH, self.via == Via::SnmpV1)))
            }
            Phase::Charsets(_) => {
                let oids = standard::counters_to_reread(&self.answers);
                Phase::Counters(Box::new(BatchGet::new(oids, VENDOR_GET_WIDTH, false)))
            }
            Phase::Counters(_) if self.answers.first(oids::ALERT_CODE).is_some() => self.alerts_phase(),
            Phase::Alerts(_) if self.planned => {
                let supplies = self.patched.as_ref().map_or(&[][..], |reading| &reading.supplies);
                self.plan.learn_alerts(&self.answers, supplies);
                Phase::Done
            }
            Phase::Frequent | Phase::Prepared(_) | Phase::Counters(_) | Phase::Alerts(_) => Phase::Done,
            Phase::Recovering(_) | Phase::Done => Phase::Done,
        };
    }
}
