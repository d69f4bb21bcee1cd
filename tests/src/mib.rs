//! MIB of a simulated device: a sorted table of objects, built from a description in [`crate::models`].
//!
//! All devices of a model share one table. A value that differs between devices (serial number, address,
//! counters, levels) is a [`MibCell`] that the device fills in when it responds. This module does no I/O.

use crate::ber;
use crate::models::{LevelKind, NonPrinterModel, PrinterModel, SupplyModel, VendorValue};

/// The value of an object, or how the device computes it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MibCell {
    Int(i64),
    Octets(Vec<u8>),
    /// OCTET STRING in which `{serial}` and `{mac}` are replaced.
    Template(String),
    /// OBJECT IDENTIFIER, as BER content octets.
    Oid(Vec<u8>),
    Gauge(u32),
    /// sysUpTime.
    UpTime,
    /// Pages of all kinds, Counter32.
    Total,
    /// Colour pages, Counter32.
    Color,
    /// Monochrome pages, Counter32.
    Mono,
    /// Bytes through an interface, Counter32.
    Traffic32,
    /// Bytes through an interface, Counter64.
    Traffic64,
    /// The level of the n-th supply, and that supply's maximum capacity.
    Level(usize, i64),
    /// The level of the n-th supply, in percent.
    Percent(usize),
    /// MAC address of the n-th interface.
    Mac(u32),
    /// sysName.
    Name,
    /// sysLocation.
    Location,
    Serial,
}

/// One object instance.
#[derive(Debug)]
pub struct MibRow {
    pub arcs: Box<[u32]>,
    /// The OID as BER content octets, encoded once.
    pub name: Box<[u8]>,
    pub cell: MibCell,
}

/// Object instances, sorted by OID.
#[derive(Debug)]
pub struct MibTable {
    rows: Vec<MibRow>,
}

impl MibTable {
    /// The instance with exactly this OID.
    #[must_use]
    pub fn get(&self, name: &[u32]) -> Option<&MibRow> {
        self.rows.binary_search_by(|row| (*row.arcs).cmp(name)).ok().map(|at| &self.rows[at])
    }

    /// The index of the first instance after `name`.
    #[must_use]
    pub fn after(&self, name: &[u32]) -> usize {
        self.rows.partition_point(|row| &*row.arcs <= name)
    }

    /// The instance at an index that [`MibTable::after`] returned, or at a later one.
    #[must_use]
    pub fn row(&self, at: usize) -> Option<&MibRow> {
        self.rows.get(at)
    }

    /// Whether some instance of the same object type exists (RFC 3416 §4.2.1: noSuchInstance, not noSuchObject).
    #[must_use]
    pub fn has_object(&self, name: &[u32]) -> bool {
        let object = name.get(..name.len().saturating_sub(1)).unwrap_or(name);
        self.row(self.after(object)).is_some_and(|row| row.arcs.starts_with(object))
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    /// The table of a printer. With `is_low`, its status and alerts say that the first supply is nearly empty.
    #[must_use]
    pub fn printer(model: &PrinterModel, is_low: bool) -> MibTable {
        let mut builder = TableBuilder::default();
        builder.system(model.object_id, model.descr);
        builder.interfaces(1);

        builder.host_resources(model, is_low);
        builder.general(model);
        builder.marker(model);
        for (n, supply) in model.supplies.iter().enumerate() {
            builder.supply(n, supply);
        }
        builder.console(model);
        if is_low {
            builder.alert();
        }

        for (name, value) in model.vendor_objects {
            builder.put(name, vendor_cell(value));
        }
        builder.finish()
    }

    /// The table of a device that is not a printer.
    #[must_use]
    pub fn other(model: &NonPrinterModel) -> MibTable {
        let mut builder = TableBuilder::default();
        builder.system(model.object_id, model.descr);
        builder.interfaces(model.ports);
        if model.has_host_resources {
            builder.host();
        }
        builder.finish()
    }
}

fn vendor_cell(value: &VendorValue) -> MibCell {
    match *value {
        VendorValue::Text(text) => text_cell(text),
        VendorValue::Int(n) => MibCell::Int(n),
        VendorValue::Total => MibCell::Total,
        VendorValue::Color => MibCell::Color,
        VendorValue::Mono => MibCell::Mono,
        VendorValue::Percent(n) => MibCell::Percent(n),
    }
}

fn text_cell(text: &str) -> MibCell {
    if text == "{serial}" {
        MibCell::Serial
    } else if text.contains('{') {
        MibCell::Template(text.to_owned())
    } else {
        MibCell::Octets(text.as_bytes().to_vec())
    }
}

fn octets(text: &str) -> MibCell {
    MibCell::Octets(text.as_bytes().to_vec())
}

/// An OBJECT IDENTIFIER value from dotted text.
fn oid_cell(oid: &str) -> MibCell {
    MibCell::Oid(ber::encode_oid(&parse_oid(oid)))
}

fn parse_oid(name: &str) -> Vec<u32> {
    name.split('.').filter_map(|arc| arc.parse().ok()).collect()
}

#[derive(Default)]
struct TableBuilder {
    rows: Vec<MibRow>,
}

impl TableBuilder {
    fn put(&mut self, name: &str, cell: MibCell) {
        let arcs = parse_oid(name);
        self.rows.push(MibRow { name: ber::encode_oid(&arcs).into(), arcs: arcs.into(), cell });
    }

    /// Adds the instance `1.3.6.1.2.1.COLUMN.INDEX` of a MIB-2 object.
    fn mib2(&mut self, column: &str, index: &str, cell: MibCell) {
        self.put(&format!("1.3.6.1.2.1.{column}.{index}"), cell);
    }

    fn finish(mut self) -> MibTable {
        self.rows.sort_by(|a, b| a.arcs.cmp(&b.arcs));
        self.rows.dedup_by(|a, b| a.arcs == b.arcs);
        MibTable { rows: self.rows }
    }

    fn system(&mut self, object_id: &str, descr: &str) {
        self.mib2("1.1", "0", text_cell(descr));
        self.mib2("1.2", "0", oid_cell(object_id));
        self.mib2("1.3", "0", MibCell::UpTime);
        self.mib2("1.4", "0", octets(""));
        self.mib2("1.5", "0", MibCell::Name);
        self.mib2("1.6", "0", MibCell::Location);
        self.mib2("1.7", "0", MibCell::Int(72));
    }

    /// ifTable and ifXTable. A loopback row follows the ports, as on real devices.
    fn interfaces(&mut self, ports: u32) {
        self.mib2("2.1", "0", MibCell::Int(i64::from(ports) + 1));
        for port in 1..=ports + 1 {
            let index = port.to_string();
            let loopback = port > ports;

            self.mib2("2.2.1.1", &index, MibCell::Int(port.into()));
            self.mib2("2.2.1.2", &index, octets(if loopback { "lo0" } else { "Ethernet" }));
            self.mib2("2.2.1.3", &index, MibCell::Int(if loopback { 24 } else { 6 }));
            self.mib2("2.2.1.5", &index, MibCell::Gauge(1_000_000_000));
            self.mib2("2.2.1.6", &index, if loopback { octets("") } else { MibCell::Mac(port - 1) });
            self.mib2("2.2.1.7", &index, MibCell::Int(1));
            self.mib2("2.2.1.8", &index, MibCell::Int(1));
            self.mib2("2.2.1.10", &index, MibCell::Traffic32);
            self.mib2("2.2.1.16", &index, MibCell::Traffic32);
            self.mib2("31.1.1.1.6", &index, MibCell::Traffic64);
        }
    }

    /// hrDeviceTable and hrPrinterTable of a printer (RFC 2790).
    fn host_resources(&mut self, model: &PrinterModel, is_low: bool) {
        self.mib2("25.3.2.1.1", "1", MibCell::Int(1));
        self.mib2("25.3.2.1.2", "1", oid_cell("1.3.6.1.2.1.25.3.1.5"));
        self.mib2("25.3.2.1.3", "1", text_cell(model.device_descr));
        self.mib2("25.3.2.1.4", "1", MibCell::Oid(ber::encode_oid(&[0, 0])));
        self.mib2("25.3.2.1.5", "1", MibCell::Int(if is_low { 3 } else { 2 }));
        self.mib2("25.3.2.1.6", "1", MibCell::Int(0));

        self.mib2("25.3.5.1.1", "1", MibCell::Int(3));
        // hrPrinterDetectedErrorState: bit 2 is lowToner.
        self.mib2("25.3.5.1.2", "1", MibCell::Octets(vec![if is_low { 0x20 } else { 0 }, 0]));
    }

    /// The Host Resources of a computer: a processor, a network interface and a disk, but no printer.
    fn host(&mut self) {
        self.mib2("25.1.1", "0", MibCell::UpTime);
        self.mib2("25.1.6", "0", MibCell::Gauge(211));

        for (index, kind, descr) in [
            (196_608, 3, "GenuineIntel: Xeon"),
            (262_145, 4, "network interface eth0"),
            (393_232, 6, "SCSI disk"),
        ] {
            let index = index.to_string();
            self.mib2("25.3.2.1.1", &index, MibCell::Int(index.parse().unwrap_or_default()));
            self.mib2("25.3.2.1.2", &index, oid_cell(&format!("1.3.6.1.2.1.25.3.1.{kind}")));
            self.mib2("25.3.2.1.3", &index, octets(descr));
            self.mib2("25.3.2.1.5", &index, MibCell::Int(2));
        }
    }

    /// prtGeneralTable, one cover and two input trays (RFC 3805).
    fn general(&mut self, model: &PrinterModel) {
        self.mib2("43.5.1.1.1", "1", MibCell::Int(7));
        self.mib2("43.5.1.1.2", "1", MibCell::Int(1));
        if model.rfc3805 {
            self.mib2("43.5.1.1.16", "1", octets(model.device_descr.split(" {").next().unwrap_or_default()));
            self.mib2("43.5.1.1.17", "1", MibCell::Serial);
        }

        self.mib2("43.6.1.1.2", "1.1", octets("Front Cover"));
        self.mib2("43.6.1.1.3", "1.1", MibCell::Int(4));
        self.mib2("43.7.1.1.4", "1.1", MibCell::Int(106));

        for (tray, level, name) in [("1.1", -3, "Tray 1"), ("1.2", 250, "Tray 2")] {
            self.mib2("43.8.2.1.2", tray, MibCell::Int(3));
            self.mib2("43.8.2.1.8", tray, MibCell::Int(8));
            self.mib2("43.8.2.1.9", tray, MibCell::Int(500));
            self.mib2("43.8.2.1.10", tray, MibCell::Int(level));
            self.mib2("43.8.2.1.12", tray, octets("iso_a4_210x297mm"));
            self.mib2("43.8.2.1.13", tray, octets(name));
            self.mib2("43.8.2.1.18", tray, octets(name));
        }
    }

    /// prtMarkerTable, with the page counters.
    fn marker(&mut self, model: &PrinterModel) {
        self.mib2("43.10.2.1.2", "1.1", MibCell::Int(if model.vendor == "Epson" { 12 } else { 4 }));
        self.mib2("43.10.2.1.3", "1.1", MibCell::Int(7));
        self.mib2("43.10.2.1.4", "1.1", MibCell::Total);
        self.mib2("43.10.2.1.5", "1.1", MibCell::Total);
        self.mib2("43.10.2.1.6", "1.1", MibCell::Int(if model.color { 4 } else { 1 }));
        self.mib2("43.10.2.1.15", "1.1", MibCell::Int(0));
    }

    /// prtMarkerSuppliesTable and the colorant it points at.
    fn supply(&mut self, n: usize, supply: &SupplyModel) {
        let index = format!("1.{}", n + 1);
        let colorant = if supply.color.is_empty() { 0 } else { n as i64 + 1 };
        let is_receptacle = matches!(supply.kind, 4 | 8 | 14 | 24);

        self.mib2("43.11.1.1.2", &index, MibCell::Int(1));
        self.mib2("43.11.1.1.3", &index, MibCell::Int(colorant));
        self.mib2("43.11.1.1.4", &index, MibCell::Int(if is_receptacle { 4 } else { 3 }));
        self.mib2("43.11.1.1.5", &index, MibCell::Int(supply.kind.into()));
        self.mib2("43.11.1.1.6", &index, octets(supply.name));
        self.mib2("43.11.1.1.7", &index, MibCell::Int(supply.unit.into()));
        self.mib2("43.11.1.1.8", &index, MibCell::Int(supply.max));

        let level = match supply.level_kind {
            LevelKind::Measured => MibCell::Level(n, supply.max),
            LevelKind::Some => MibCell::Int(-3),
            LevelKind::Unknown => MibCell::Int(-2),
            LevelKind::Unlimited => MibCell::Int(-1),
        };
        self.mib2("43.11.1.1.9", &index, level);

        if colorant != 0 {
            self.mib2("43.12.1.1.2", &index, MibCell::Int(1));
            self.mib2("43.12.1.1.3", &index, MibCell::Int(3));
            self.mib2("43.12.1.1.4", &index, octets(supply.color));
            self.mib2("43.12.1.1.5", &index, MibCell::Int(256));
        }
    }

    fn console(&mut self, model: &PrinterModel) {
        if !model.display.is_empty() {
            self.mib2("43.16.5.1.2", "1.1", octets(model.display));
        }
    }

    /// One row of prtAlertTable: the first supply is nearly empty.
    fn alert(&mut self) {
        self.mib2("43.18.1.1.2", "1.1", MibCell::Int(4));
        self.mib2("43.18.1.1.3", "1.1", MibCell::Int(3));
        self.mib2("43.18.1.1.4", "1.1", MibCell::Int(11));
        self.mib2("43.18.1.1.5", "1.1", MibCell::Int(1));
        self.mib2("43.18.1.1.6", "1.1", MibCell::Int(1));
        self.mib2("43.18.1.1.7", "1.1", MibCell::Int(1104));
        self.mib2("43.18.1.1.8", "1.1", octets("Toner low"));
        self.mib2("43.18.1.1.9", "1.1", MibCell::UpTime);
    }
}
