//! The plan of an import: what each row changes, or why it is not used. No I/O.

use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use quire_proto::id::Millis;
use quire_web::counted;

use crate::billing::typed_meters::opening::OpeningMeter;
use crate::equipment::{EquipmentEdit, EquipmentLine};
use crate::import::dates::{DateFormats, MeterDates};
use crate::import::id_claims::EquipmentIdClaims;
use crate::import::known::{KnownDevice, KnownMachines};
use crate::import::matching::{DeviceMatcher, at_site, only_device};
use crate::import::places::ImportPlaces;
use crate::import::rows::RowGroup;
use crate::import::{FleetImport, FleetImportRow, ImportMode};
use crate::model::SiteKey;
use crate::sheet::values::serial_key;
use crate::sheet::{SheetColumn, SheetRow, Spreadsheet};

/// A note names at most this many rows, and only counts the others.
const MAX_NAMED_ROWS: usize = 5;
/// How far mono plus colour may differ from the total, because the device printed while it was read.
const SUM_TOLERANCE: i64 = 20;

/// What changes about one machine. `None` keeps a value.
#[derive(Default)]
pub(super) struct PlannedMachine {
    /// An index into [`ImportPlaces::sites`].
    pub(super) site: usize,
    /// Its registration and id, unless it is new.
    pub(super) device: Option<(SiteKey, String)>,
    pub(super) serial: String,
    pub(super) title: Option<Arc<str>>,
    pub(super) edit: EquipmentEdit,
    pub(super) address: Option<IpAddr>,
    pub(super) meter: Option<OpeningMeter>,
}

/// All changes of an import.
pub(super) struct ImportPlan {
    pub(super) places: ImportPlaces,
    pub(super) machines: Vec<PlannedMachine>,
    pub(super) result: FleetImport,
}

/// Interns the texts that many rows repeat.
#[derive(Default)]
struct SharedTexts(HashSet<Arc<str>>);

impl SharedTexts {
    fn get(&mut self, text: &str) -> Arc<str> {
        if let Some(shared) = self.0.get(text) {
            return Arc::clone(shared);
        }

        let shared = Arc::<str>::from(text);
        self.0.insert(Arc::clone(&shared));
        shared
    }
}

/// What a row is about. Rows with the same target are planned together.
#[derive(Default)]
struct RowTarget<'a> {
    /// Its machine, as [`KnownDevice::machine`] names it; empty if it has none.
    key: String,
    /// Set in [`ImportMode::Equipment`], where each row finds its device on its own.
    device: Option<&'a KnownDevice>,
}

impl RowTarget<'_> {
    fn sort_key(&self) -> (&str, Option<(SiteKey, &str)>) {
        (self.key.as_str(), self.device.map(|device| (device.line.site_key, device.line.device.as_str())))
    }
}

/// What the rows of one target change.
#[derive(Clone)]
struct RowChange {
    /// The changes in words. Empty if the rows change nothing.
    description: String,
    /// Only in [`ImportMode::Equipment`].
    edit: Option<Box<DeviceChange>>,
}

/// A stored device and its new values.
#[derive(Clone)]
struct DeviceChange {
    before: EquipmentLine,
    edit: EquipmentEdit,
}

/// Something that the user should check in rows that are used. Notes appear in this order, with the greatest effect on
/// a bill first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum RowRemark {
    NoMeterColumn,
    NoMeter,
    ZeroMeter,
    ReplacedMeter,
    WrongSum,
    SeveralMeters,
    InvalidAddress,
    OmittedContact,
}

/// The rows that one remark applies to.
#[derive(Default)]
struct RemarkedRows {
    count: u64,
    /// The positions of the first `MAX_NAMED_ROWS` of them.
    named: Vec<String>,
}

impl RowRemark {
    fn note(self, count: u64, named: &[String]) -> String {
        let what = match self {
            Self::NoMeterColumn | Self::NoMeter => {
                "there is no meter, so the first bill starts at Quire's first reading"
            }
            Self::ZeroMeter => "the meter is 0, so the first bill has all pages ever printed",
            Self::ReplacedMeter => {
                "the opening meter is replaced, and Quire bills no page before the new one"
            }
            Self::WrongSum => "monochrome and colour do not add up to the total",
            Self::SeveralMeters => "there are several meters, and only the latest is used",
            Self::InvalidAddress => "the IP address is not valid, and is left out",
            Self::OmittedContact => {
                "a contact, email address or phone number is not valid or one too many, and is left out"
            }
        };

        let rows = counted(&count, if self == Self::OmittedContact { "row" } else { "machine" });
        if self == Self::NoMeterColumn {
            return format!(
                "no opening meters: for {rows}, {what}. If the file has meters, assign their columns"
            );
        }

        let more = if count > named.len() as u64 { " and others" } else { "" };
        format!("for {rows}, {what}: {}{more}", named.join(", "))
    }
}

struct Planner<'a> {
    texts: SharedTexts,
    places: ImportPlaces,
    known: &'a KnownMachines,
    claims: EquipmentIdClaims<'a>,
    matcher: DeviceMatcher<'a>,
    dates: DateFormats,
    now: Millis,
    machines: Vec<PlannedMachine>,
    remarks: BTreeMap<RowRemark, RemarkedRows>,
}

impl Planner<'_> {
    fn remark(&mut self, rows: RowGroup<'_>, what: RowRemark) {
        let remarked = self.remarks.entry(what).or_default();
        remarked.count += 1;
        if remarked.named.len() < MAX_NAMED_ROWS {
            remarked.named.push(rows.0[0].place());
        }
    }

    /// Plans all rows that have no outcome yet. A group's change is recorded for its first row, and its problem for
    /// each of its rows.
    fn add_all(&mut self, rows: &[SheetRow], targets: &[RowTarget<'_>], outcomes: &mut [RowOutcome]) {
        let mut open: Vec<usize> = (0..rows.len()).filter(|n| outcomes[*n].is_none()).collect();
        for group in groups(rows, targets, &mut open) {
            let members: Vec<&SheetRow> = group.iter().map(|n| &rows[*n]).collect();
            let members = RowGroup(&members);

            match self.add(&targets[group[0]], members) {
                Ok(change) if change.description.is_empty() => {}
                Ok(change) => outcomes[group[0]] = Some(Ok(change)),
                Err(problem) => {
                    for &n in group {
                        outcomes[n] = Some(Err(members.problem_in(&rows[n], &problem)));
                    }
                }
            }
        }
    }

    /// Plans the rows of one target.
    fn add(&mut self, target: &RowTarget<'_>, rows: RowGroup<'_>) -> Result<RowChange, String> {
        let Some(device) = target.device else {
            return Ok(RowChange {
                description: self.add_to_fleet(&target.key, rows)?.join("; "),
                edit: None,
            });
        };

        let edit = self.edit(&target.key, Some(device), rows)?;
        let machine = PlannedMachine { edit, ..PlannedMachine::default() };
        let description = machine.changes(Some(device), true).join("; ");
        let change = DeviceChange { before: device.line.clone(), edit: machine.edit };
        Ok(RowChange { description, edit: Some(Box::new(change)) })
    }

    /// Plans the rows with one serial number, or a row without one. Returns the changes in words.
    fn add_to_fleet(&mut self, key: &str, rows: RowGroup<'_>) -> Result<Vec<String>, String> {
        use SheetColumn::{
            Color, EquipmentId, IpAddress, Make, Managed, MeterDate, Model, Mono, Serial, Total,
        };

        rows.check()?;
        if let Some(serial) = rows.value(Serial)?
            && !key.is_empty()
        {
            return self.add_machine(key, serial, rows);
        }

        let machine_columns =
            [Serial, Make, Model, EquipmentId, IpAddress, Managed, MeterDate, Total, Mono, Color];
        let has_machine_values = machine_columns.into_iter().any(|column| rows.value(column) != Ok(None));
        // In a list of machines, a row with a single cell is a subtitle or a footer.
        let is_caption = rows.has(Serial) && rows.0[0].filled() < 2;
        if has_machine_values || is_caption {
            return Err("the row has no serial number".to_owned());
        }

        let place = self.places.draft(rows, false, None)?;
        if !place.has_all_contacts {
            self.remark(rows, RowRemark::OmittedContact);
        }

        let mut changes = Vec::new();
        self.places.keep(place, &mut changes);
        Ok(changes)
    }

    /// The new managed flag and equipment ID of a machine.
    fn edit(
        &self,
        key: &str,
        device: Option<&KnownDevice>,
        rows: RowGroup<'_>,
    ) -> Result<EquipmentEdit, String> {
        let edit = rows.edit(device.map(|device| &device.line))?;
        if let Some(id) = &edit.equipment_id {
            self.claims.check(id, key)?;
        }
        Ok(edit)
    }

    /// Refuses a new opening meter that would bill pages twice, or drop some. `same_serial` has all stored devices
    /// with the serial number of `device`.
    fn check_meter(
        &self,
        meter: &OpeningMeter,
        device: &KnownDevice,
        same_serial: &[&KnownDevice],
    ) -> Result<(), String> {
        let customer_of = |known: &KnownDevice| {
            self.places.site_of(known.line.site_key).map(|site| self.places.sites[site].customer)
        };
        if same_serial.iter().any(|other| other.is_billed && customer_of(other) == customer_of(device)) {
            return Err("Quire has begun to bill this machine, so its opening meter cannot change: empty the meter cells, and adjust the bill if needed".to_owned());
        }

        let day = (device.line.site_key, device.line.device.clone(), meter.day.to_string());
        if self.known.typed_days.contains(&day) {
            return Err(format!("the machine has a typed meter of {}: remove that first", meter.day));
        }

        match device.opening.filter(|stored| stored.day > meter.day) {
            Some(stored) => Err(format!(
                "the machine has a later opening meter, {stored}: to go back, remove that under Typed meters"
            )),
            None => Ok(()),
        }
    }

    /// The site at which a serial number is stored. `None` if it is unknown, or current at several sites.
    fn current_site(&self, same_serial: &[&KnownDevice]) -> Option<usize> {
        let site = self.places.site_of(same_serial.first()?.line.site_key)?;
        let is_only_site = same_serial
            .iter()
            .all(|device| device.line.is_expired || self.places.site_of(device.line.site_key) == Some(site));
        is_only_site.then_some(site)
    }

    /// Plans the rows of the machine with this serial number. Returns the changes in words.
    fn add_machine(&mut self, key: &str, serial: &str, rows: RowGroup<'_>) -> Result<Vec<String>, String> {
        let same_serial = self.matcher.with_serial(key, serial)?;
        if same_serial.is_empty() {
            RowGroup::check_new_serial(serial)?;
        }
        let place = self.places.draft(rows, true, self.current_site(&same_serial))?;
        let site = place.site.as_ref().and_then(|site| site.index);
        let is_at_site = |device: &KnownDevice| self.places.site_of(device.line.site_key) == site;
        let device = only_device(at_site(&same_serial, &self.places, is_at_site)?)?;

        let edit = self.edit(key, device, rows)?;
        // Only a new or manual device takes its title from the file.
        let title = rows.title()?.filter(|title| {
            device.is_none_or(|device| device.is_manual() && device.line.model.as_ref() != Some(title))
        });

        let (given, has_earlier) =
            rows.meter(&MeterDates { formats: &self.dates, zone: self.places.zone(&place), now: self.now })?;
        let is_stored = |meter: &OpeningMeter| {
            same_serial.iter().any(|device| device.opening.is_some_and(|stored| stored.is_same(meter)))
        };
        let meter = given.filter(|meter| !is_stored(meter));
        if let Some((meter, device)) = meter.as_ref().zip(device) {
            self.check_meter(meter, device, &same_serial)?;
        }

        let address = rows.value(SheetColumn::IpAddress)?.map(str::parse::<IpAddr>);
        let stored_address =
            place.site.as_ref().and_then(|site| self.known.imported_address(key, site.place.key?));

        if given.is_none() && device.is_none() {
            self.remark_missing_meter(rows);
        }
        if let Some(meter) = meter {
            self.remark_new_meter(rows, meter, device);
        }
        if has_earlier {
            self.remark(rows, RowRemark::SeveralMeters);
        }
        if matches!(address, Some(Err(_))) {
            self.remark(rows, RowRemark::InvalidAddress);
        }
        if !place.has_all_contacts {
            self.remark(rows, RowRemark::OmittedContact);
        }

        let mut changes = Vec::new();
        let machine = PlannedMachine {
            site: self.places.keep(place, &mut changes).ok_or("the row names no site")?,
            device: device.map(|device| (device.line.site_key, device.line.device.clone())),
            serial: serial.to_owned(),
            title: title.map(|title| self.texts.get(&title)),
            edit,
            address: address
                .and_then(Result::ok)
                .filter(|address| stored_address != Some(&address.to_string())),
            meter,
        };
        let machine_changes = machine.changes(device, stored_address.is_some());
        if !machine_changes.is_empty() {
            self.machines.push(machine);
        }
        changes.extend(machine_changes);
        Ok(changes)
    }

    fn remark_missing_meter(&mut self, rows: RowGroup<'_>) {
        let meter_columns = [SheetColumn::Total, SheetColumn::Mono, SheetColumn::Color];
        let has_meter_column = meter_columns.into_iter().any(|column| rows.has(column));
        self.remark(rows, if has_meter_column { RowRemark::NoMeter } else { RowRemark::NoMeterColumn });
    }

    fn remark_new_meter(&mut self, rows: RowGroup<'_>, meter: OpeningMeter, device: Option<&KnownDevice>) {
        if meter.total == 0 {
            self.remark(rows, RowRemark::ZeroMeter);
        }
        if device.is_some_and(|device| device.opening.is_some()) {
            self.remark(rows, RowRemark::ReplacedMeter);
        }
        if let Some((mono, color)) = meter.mono.zip(meter.color)
            && (mono + color - meter.total).abs() > SUM_TOLERANCE
        {
            self.remark(rows, RowRemark::WrongSum);
        }
    }
}

impl PlannedMachine {
    /// Describes each change. `before` is the stored device, if there is one.
    fn changes(&self, before: Option<&KnownDevice>, was_imported: bool) -> Vec<String> {
        let was = |old: Option<String>| old.map(|old| format!(" (was {old})")).unwrap_or_default();

        let mut changes = Vec::new();
        if before.is_none() {
            changes.push("new machine".to_owned());
        } else if !was_imported {
            changes.push("known machine".to_owned());
        }
        if let Some(title) = self.title.as_deref() {
            changes.push(title.to_owned());
        }
        if let Some(id) = &self.edit.equipment_id {
            let old = before.and_then(|device| device.line.equipment_id.clone());
            changes.push(format!("equipment ID {id}{}", was(old)));
        }
        if let Some(is_managed) = self.edit.managed {
            let state = if is_managed { "managed" } else { "not managed" };
            changes.push(state.to_owned());
        }
        if let Some(address) = self.address {
            changes.push(format!("at {address}"));
        }
        if let Some(meter) = self.meter {
            let old = before.and_then(|device| device.opening).map(|opening| opening.to_string());
            changes.push(format!("opening meter {meter}{}", was(old)));
        }
        changes
    }
}

/// A row's change or its problem; `None` if it changes nothing.
type RowOutcome = Option<Result<RowChange, String>>;

/// Groups the row indices in `order`: one group for each machine, and one for each other row. Groups that name a
/// customer and a site come first, because the others refer to them.
fn groups<'o>(rows: &[SheetRow], targets: &[RowTarget<'_>], order: &'o mut [usize]) -> Vec<&'o [usize]> {
    order.sort_by_key(|n| targets[*n].sort_key());
    let is_machine = |n: usize| !targets[n].key.is_empty();
    let mut groups: Vec<&[usize]> = order
        .chunk_by(|one, other| is_machine(*one) && targets[*one].sort_key() == targets[*other].sort_key())
        .collect();

    groups.sort_by_cached_key(|group| {
        let lacks = |column| group.iter().all(|n| rows[*n].value(column) == Ok(None));
        (lacks(SheetColumn::Customer), is_machine(group[0]) && lacks(SheetColumn::Site), group[0])
    });
    groups
}

/// Finds the target of a row. In [`ImportMode::Equipment`], an invalid row fails here on its own, so that the device's
/// other rows can still be used.
fn target_of<'a>(
    row: &SheetRow,
    mode: ImportMode,
    matcher: &DeviceMatcher<'a>,
    places: &ImportPlaces,
) -> Result<RowTarget<'a>, String> {
    if mode != ImportMode::Equipment {
        let key = row.value(SheetColumn::Serial).ok().flatten().map(serial_key).unwrap_or_default();
        return Ok(RowTarget { key, device: None });
    }

    let device = matcher.find(row, places)?;
    RowGroup(&[row]).edit(Some(&device.line))?;
    Ok(RowTarget { key: device.machine().to_owned(), device: Some(device) })
}

/// Collects the equipment IDs that the file gives, and those of the current devices of each site's latest registration.
fn equipment_id_claims<'a>(
    rows: &'a [SheetRow],
    targets: &'a [RowTarget<'_>],
    known: &'a KnownMachines,
    places: &ImportPlaces,
) -> EquipmentIdClaims<'a> {
    let given = targets.iter().map(|target| target.key.as_str()).zip(rows).filter(|(key, _)| !key.is_empty());

    let current = known.devices.iter().filter(|device| {
        let site = places.site_of(device.line.site_key);
        !device.line.is_expired
            && site.is_some_and(|site| places.sites[site].key == Some(device.line.site_key))
    });
    let stored = current.filter_map(|device| Some((device.machine(), device.line.equipment_id.as_deref()?)));

    EquipmentIdClaims::new(given, stored)
}

/// Compares a file with what is stored, and decides what each row changes.
pub(super) fn plan(
    sheet: Spreadsheet,
    places: ImportPlaces,
    known: &KnownMachines,
    mode: ImportMode,
    now: Millis,
) -> ImportPlan {
    let Spreadsheet { rows, headings, notes: file_notes, has_1904_epoch } = sheet;
    let date_order = match mode {
        ImportMode::Fleet(order) => order,
        ImportMode::Equipment => None,
    };
    let dates = DateFormats::infer(&rows, date_order, has_1904_epoch, now);
    let matcher = DeviceMatcher::new(known);

    let mut outcomes: Vec<RowOutcome> = vec![None; rows.len()];
    let mut targets = Vec::with_capacity(rows.len());
    for (row, outcome) in rows.iter().zip(&mut outcomes) {
        match target_of(row, mode, &matcher, &places) {
            Ok(target) => targets.push(target),
            Err(problem) => {
                *outcome = Some(Err(problem));
                targets.push(RowTarget::default());
            }
        }
    }

    let claims = equipment_id_claims(&rows, &targets, known, &places);
    let mut planner = Planner {
        places,
        known,
        claims,
        matcher,
        dates,
        now,
        machines: Vec::with_capacity(rows.len()),
        texts: SharedTexts::default(),
        remarks: BTreeMap::new(),
    };
    planner.add_all(&rows, &targets, &mut outcomes);
    let Planner { places, machines, remarks, claims, dates, mut texts, .. } = planner;
    drop(claims);

    let mut notes: Vec<String> =
        remarks.iter().map(|(remark, remarked)| remark.note(remarked.count, &remarked.named)).collect();
    notes.extend(dates.notes().chain(places.possible_duplicates()).chain(file_notes));
    let mut result = FleetImport {
        customers: places.customers.iter().filter(|customer| customer.key.is_none()).count() as u64,
        sites: places.sites.iter().filter(|site| site.key.is_none()).count() as u64,
        machines: machines.iter().filter(|machine| machine.device.is_none()).count() as u64,
        meters: machines.iter().filter(|machine| machine.meter.is_some()).count() as u64,
        columns: headings,
        rows: Vec::with_capacity(outcomes.iter().flatten().count()),
        notes,
        ..FleetImport::default()
    };

    drop(targets);
    for (row, outcome) in rows.into_iter().zip(outcomes) {
        result.add_row(&row, outcome, &mut texts);
    }
    ImportPlan { places, machines, result }
}

impl FleetImport {
    /// Counts a row, and lists it unless it is unchanged.
    fn add_row(&mut self, row: &SheetRow, outcome: RowOutcome, texts: &mut SharedTexts) {
        let Some(outcome) = outcome else {
            self.unchanged += 1;
            return;
        };

        let mut line = FleetImportRow {
            sheet: texts.get(row.sheet()),
            row: row.number,
            customer: texts.get(row.shown(SheetColumn::Customer)),
            site: texts.get(row.shown(SheetColumn::Site)),
            serial: row.shown(SheetColumn::Serial).to_owned(),
            change: None,
            problem: None,
            before: None,
            managed: None,
            equipment_id: None,
        };

        match outcome {
            Ok(change) => {
                self.changed += 1;
                line.change = Some(change.description);
                if let Some(device_change) = change.edit {
                    let DeviceChange { before, edit } = *device_change;
                    line.before = Some(Box::new(before));
                    line.managed = edit.managed;
                    line.equipment_id = edit.equipment_id;
                }
            }
            Err(problem) => {
                self.not_used += 1;
                line.problem = Some(problem);
            }
        }
        self.rows.push(line);
    }
}
