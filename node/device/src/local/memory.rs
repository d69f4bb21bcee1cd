//! What earlier scans have learned of each attached printer, so that it keeps its identity when a source falls away.
//!
//! Only a printer's USB strings are always there. Its IEEE 1284 id depends on the driver, and its answer on ipp-usb. So a
//! printer is recognised by those strings, and the other two sources are remembered until they contradict themselves.
//!
//! Invariant: a printer keeps the key that it got when it was first seen, and no two printers have one key.
//!
//! Invariant: no two attached printers of one maker report the same serial number. The one that was known first keeps it.

use std::collections::BTreeSet;

use quire_coordinator::identity::evidence::{models_agree, normalize_model};
use quire_proto::reading::{Reading, Via};
use serde::{Deserialize, Serialize};

use super::LocalPrinter;
use super::ids::{LocalPrinterId, bare_serial, overlap};
use super::kernel::{PortDevice, SPOOLER_PORT};
use crate::merge;

/// Beyond this number, the printers that have been unplugged longest are forgotten.
const MAX_KNOWN: usize = 256;

/// The printers that were attached to this machine, the most recent first. The node stores it as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LocalPrinterMemory {
    printers: Vec<KnownPrinter>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct KnownPrinter {
    key: String,
    /// Where it was attached last.
    port: String,
    /// Where it was attached before. Windows keeps a queue for each port.
    former_ports: BTreeSet<String>,
    vendor_id: String,
    /// What it has answered by IPP or on its pages.
    answered: LocalPrinterId,
    ieee1284: LocalPrinterId,
    usb: LocalPrinterId,
    /// Those of its serial numbers that another printer has too, as [`bare_serial`] gives them.
    shared_serials: Vec<String>,
}

impl LocalPrinterMemory {
    /// Recognises the attached `devices`, and returns their printers in the same order.
    pub(super) fn identify(&mut self, devices: Vec<PortDevice>) -> Vec<LocalPrinter> {
        let mut seen: Vec<KnownPrinter> = devices.iter().map(KnownPrinter::of).collect();
        let matches = self.find_matches(&seen);

        let mut order: Vec<usize> = (0..seen.len()).collect();
        order.sort_by_key(|n| matches[*n].is_none());
        let mut attached: Vec<KnownPrinter> = Vec::new();
        for n in order {
            match matches[n] {
                Some(position) => seen[n].recall(&self.printers[position]),
                None => seen[n].introduce(&Vec::from_iter(self.printers.iter().chain(&attached))),
            }
            seen[n].mark_shared_serials(&attached);
            attached.push(seen[n].clone());
        }

        let before = std::mem::replace(&mut self.printers, attached).into_iter().enumerate();
        let unplugged = before.filter(|(position, _)| !matches.contains(&Some(*position)));
        self.printers.extend(unplugged.map(|(_, printer)| printer));
        self.printers.truncate(MAX_KNOWN);

        seen.iter().zip(devices).map(|(printer, device)| printer.report(device)).collect()
    }

    /// Whether any printer has shown this serial number.
    pub(super) fn knows_serial(&self, serial: &str) -> bool {
        self.printers.iter().any(|printer| printer.serials().contains(&bare_serial(serial)))
    }

    /// Whether a printer with USB strings has ever been on this port.
    pub(super) fn had_usb_device_on(&self, port: &str) -> bool {
        let mut on_usb = self.printers.iter().filter(|printer| !printer.vendor_id.is_empty());
        on_usb.any(|printer| printer.port == port || printer.former_ports.contains(port))
    }

    /// For each printer, the position of the known one that it is. Without better evidence, a printer on another port
    /// is the missing one of its kind that was attached last.
    fn find_matches(&self, seen: &[KnownPrinter]) -> Vec<Option<usize>> {
        let mut matches = vec![None; seen.len()];
        for (needs_serial, needs_port) in [(true, true), (true, false), (false, true), (false, false)] {
            for (n, printer) in seen.iter().enumerate() {
                let fits = |position: &usize| {
                    let known = &self.printers[*position];
                    !matches.contains(&Some(*position))
                        && known.may_be(printer)
                        && (!needs_serial || known.has_own_serial_of(printer))
                        && (!needs_port || known.port == printer.port)
                };

                let found = matches[n].or_else(|| (0..self.printers.len()).find(fits));
                matches[n] = found;
            }
        }
        matches
    }
}

impl KnownPrinter {
    /// A printer as one scan shows it, without a key.
    fn of(device: &PortDevice) -> KnownPrinter {
        KnownPrinter {
            port: device.port.clone(),
            vendor_id: device.usb.vendor_id.clone(),
            answered: device.answer.as_ref().map(LocalPrinterId::from_answer).unwrap_or_default(),
            ieee1284: device.ieee1284.clone(),
            usb: device.usb_id(),
            ..KnownPrinter::default()
        }
    }

    /// Its sources, the most reliable first. USB strings are often padded, or only a part of the serial number.
    fn ids(&self) -> [&LocalPrinterId; 3] {
        [&self.answered, &self.ieee1284, &self.usb]
    }

    fn serials(&self) -> Vec<String> {
        self.ids().into_iter().filter_map(LocalPrinterId::bare_serial).collect()
    }

    /// The product's name counts only without a serial number, because a printer may change it with its mode.
    fn has_usb_strings_of(&self, other: &KnownPrinter) -> bool {
        self.vendor_id == other.vendor_id
            && self.usb.serial == other.usb.serial
            && (self.usb.serial.is_some() || self.usb.model == other.usb.model)
    }

    /// Whether the answers of both, or their IEEE 1284 ids, have the same serial number.
    fn has_own_serial_of(&self, other: &KnownPrinter) -> bool {
        compare_serials(&self.answered, &other.answered) == Some(true)
            || compare_serials(&self.ieee1284, &other.ieee1284) == Some(true)
    }

    fn may_be(&self, other: &KnownPrinter) -> bool {
        // The USB strings of a cable with a parallel plug stay when another printer is put on it.
        let model = |id: &LocalPrinterId| normalize_model(id.model.as_deref().unwrap_or_default());
        let ids_agree = compare_serials(&self.ieee1284, &other.ieee1284)
            .unwrap_or_else(|| models_agree(&model(&self.ieee1284), &model(&other.ieee1284)));

        self.has_usb_strings_of(other)
            && ids_agree
            && compare_serials(&self.answered, &other.answered) != Some(false)
    }

    /// Adds what was known of this printer.
    fn recall(&mut self, known: &KnownPrinter) {
        self.key.clone_from(&known.key);
        self.shared_serials.clone_from(&known.shared_serials);
        self.former_ports.clone_from(&known.former_ports);
        if known.port != self.port {
            self.former_ports.insert(known.port.clone());
        }

        for (now, before) in [(&mut self.answered, &known.answered), (&mut self.ieee1284, &known.ieee1284)] {
            // Another spelling would be another device.
            now.serial.take_if(|_| before.serial.is_some());
            *now = std::mem::take(now).or(before.clone());
        }
    }

    /// Gives a new printer its key. One without a USB serial number or on Windows gets its port, under which earlier
    /// releases have stored it.
    fn introduce(&mut self, others: &[&KnownPrinter]) {
        let serial = self.usb.serial.iter().filter(|_| !self.port.starts_with(SPOOLER_PORT));
        let by_serial = serial.map(|serial| format!("serial:{serial}"));
        let numbered = (2..=others.len() + 2).map(|number| format!("{}/{number}", self.port));
        let is_free = |key: &String| others.iter().all(|other| other.key != *key);
        let key = by_serial.chain([self.port.clone()]).chain(numbered).find(is_free);
        self.key = key.unwrap_or_default();

        // Its own serial number shows that it is not the other printer with these USB strings.
        let has_own_serial = self.answered.serial.is_some() || self.ieee1284.serial.is_some();
        if has_own_serial && others.iter().any(|other| other.has_usb_strings_of(self)) {
            self.shared_serials.extend(self.usb.bare_serial());
        }
    }

    fn mark_shared_serials(&mut self, others: &[KnownPrinter]) {
        for serial in self.serials() {
            let is_reported_by = |other: &KnownPrinter| {
                other.vendor_id == self.vendor_id
                    && other.serials().contains(&serial)
                    && !other.shared_serials.contains(&serial)
            };
            if others.iter().any(is_reported_by) && !self.shared_serials.contains(&serial) {
                self.shared_serials.push(serial);
            }
        }
    }

    /// The printer with its whole identity, and with what it has answered in this scan.
    fn report(&self, device: PortDevice) -> LocalPrinter {
        let identity = |id: &LocalPrinterId| {
            let mut id = id.clone();
            id.serial.take_if(|serial| self.shared_serials.contains(&bare_serial(serial)));
            id.reading()
        };
        let identities: Vec<Reading> = self.ids().into_iter().map(identity).collect();

        let mut reading =
            device.answer.unwrap_or_else(|| Reading { via: vec![Via::Usb], ..Reading::default() });
        reading.facts.serial = None;
        reading.sources.remove("serial");
        for mut identity in identities.iter().cloned() {
            // `merge` takes two serial numbers for two machines.
            identity.facts.serial.take_if(|_| reading.facts.serial.is_some());
            reading = merge(reading, identity, Reading::default());
        }

        LocalPrinter { key: self.key.clone(), reading, identities, meter_problem: device.problem }
    }
}

/// Whether two identities have the same serial number; `None` unless both have one.
fn compare_serials(one: &LocalPrinterId, other: &LocalPrinterId) -> Option<bool> {
    let (one, other) = one.bare_serial().zip(other.bare_serial())?;
    Some(overlap(Some(one.as_str()), Some(other.as_str())))
}

#[cfg(test)]
mod tests;
