//! The plan of an import: what each row changes, or why it is not used. No I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use quire_proto::id::Millis;
use quire_web::counted;

use crate::equipment::EquipmentEdit;
use crate::equipment::id_claims::EquipmentIdClaims;
use crate::import::dates::{DateFormats, MeterDates};
use crate::import::known::{KnownDevice, KnownMachines};
use crate::import::places::ImportPlaces;
use crate::import::rows::{OpeningMeter, RowGroup};
use crate::import::{FleetImport, FleetImportRow, ImportDateOrder};
use crate::sheet::values::{as_number, check_identifier, serial_key};
use crate::sheet::{SheetColumn, SheetRow, Spreadsheet};

/// Rows that a note names. It counts the others.
const NAMED_ROWS: usize = 5;
/// How far mono and colour may be off the total, because the device printed while it was read.
const SUM_TOLERANCE: i64 = 20;

/// What changes about one machine. `None` keeps a value.
#[derive(Default)]
pub(super) struct PlannedMachine {
    /// An index into [`ImportPlaces::sites`].
    pub(super) site: usize,
    /// Its registration and id, unless it is new.
    pub(super) device: Option<(i64, String)>,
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

/// One copy of each text that many rows repeat.
#[derive(Default)]
struct SharedTexts(HashSet<Arc<str>>);

impl SharedTexts {
    fn get(&mut self, text: &str) -> Arc<str> {
        self.0.get(text).cloned().unwrap_or_else(|| {
            let shared = Arc::<str>::from(text);
            self.0.insert(Arc::clone(&shared));
            shared
        })
    }
}

struct Planner<'a> {
    texts: SharedTexts,
    places: ImportPlaces,
    known: &'a KnownMachines,
    claims: EquipmentIdClaims<'a>,
    /// The stored serial numbers that begin with a zero, without their zeros.
    padded: HashMap<&'a str, &'a str>,
    dates: DateFormats,
    now: Millis,
    machines: Vec<PlannedMachine>,
    /// What needs a look in rows that are used: their number, and the first ones.
    remarks: BTreeMap<&'static str, (u64, Vec<String>)>,
}

impl<'a> Planner<'a> {
    fn remark(&mut self, rows: RowGroup<'_>, what: &'static str) {
        let (count, named) = self.remarks.entry(what).or_default();
        *count += 1;
        named.extend((named.len() < NAMED_ROWS).then(|| rows.0[0].place()));
    }

    /// Plans the rows with one serial number, or a row without one. Returns the changes in words.
    fn add(&mut self, key: &str, rows: RowGroup<'_>) -> Result<Vec<String>, String> {
        use SheetColumn::{
            Color, EquipmentId, IpAddress, Make, Managed, MeterDate, Model, Mono, Serial, Total,
        };
        rows.check()?;
        if let Some(serial) = rows.value(Serial)?.filter(|_| !key.is_empty()) {
            return self.add_machine(key, serial, rows);
        }
        let of_machine =
            [Serial, Make, Model, EquipmentId, IpAddress, Managed, MeterDate, Total, Mono, Color];
        // A single cell among machines is a subtitle or a footer.
        if of_machine.into_iter().any(|column| rows.value(column) != Ok(None))
            || rows.has(Serial) && rows.0[0].filled() < 2
        {
            return Err("the row has no serial number".to_owned());
        }
        let (place, mut changes) = (self.places.draft(rows, false, None)?, Vec::new());
        self.places.keep(place, &mut changes);
        Ok(changes)
    }

    /// The device that a row means among those with its serial number; `None` if there are none.
    fn device_at(
        &self,
        site: Option<usize>,
        same: &[&'a KnownDevice],
    ) -> Result<Option<&'a KnownDevice>, String> {
        let Some(current) = same.first().and_then(|it| self.places.site_of(it.registration)) else {
            return Ok(None);
        };
        let mut here = same.iter().copied().filter(|it| self.places.site_of(it.registration) == site);
        match (here.next(), here.next()) {
            (None, _) => Err(format!("the site disagrees: Quire has this machine at {}. Correct the row, or record the move on the machine's page", self.places.describe(current))),
            (Some(one), Some(other)) if one.registration == other.registration && one.id != other.id && !other.is_away => {
                Err("several devices of the site have this serial number: merge them, or change each on its own page".to_owned())
            }
            (one, _) => Ok(one),
        }
    }

    /// Refuses a new opening meter that would bill pages twice, or drop some.
    fn check_meter(
        &self,
        meter: &OpeningMeter,
        device: &KnownDevice,
        same: &[&KnownDevice],
    ) -> Result<(), String> {
        let customer = |it: &KnownDevice| {
            self.places.site_of(it.registration).map(|site| self.places.sites[site].customer)
        };
        if same.iter().any(|it| it.is_billed && customer(it) == customer(device)) {
            return Err("Quire has begun to bill this machine, so its opening meter cannot change: empty the meter cells, and adjust the bill if needed".to_owned());
        }
        if self.known.typed_days.contains(&(device.registration, device.id.clone(), meter.day.to_string())) {
            return Err(format!("the machine has a typed meter of {}: remove that first", meter.day));
        }
        match device.opening.filter(|stored| stored.day > meter.day) {
            Some(stored) => Err(format!(
                "the machine has a later opening meter, {stored}: to go back, remove that under Typed meters"
            )),
            None => Ok(()),
        }
    }

    fn add_machine(&mut self, key: &str, serial: &str, rows: RowGroup<'_>) -> Result<Vec<String>, String> {
        let mut same: Vec<&KnownDevice> = self.known.with_key(key).iter().collect();
        same.sort_by_key(|it| (it.is_away, Reverse(it.registration)));
        if same.is_empty() {
            RowGroup::check_new_serial(serial)?;
            check_identifier(
                "serial number",
                serial,
                as_number(serial).and_then(|number| self.padded.get(number).copied()),
            )?;
        }
        let site_of = |it: &&KnownDevice| self.places.site_of(it.registration);
        let current = same
            .first()
            .and_then(site_of)
            .filter(|site| same.iter().all(|it| it.is_away || site_of(it) == Some(*site)));
        let place = self.places.draft(rows, true, current)?;
        let device = self.device_at(place.site.as_ref().and_then(|site| site.index), &same)?;

        let stored_id = device.and_then(|it| it.equipment_id.as_deref());
        let equipment_id = rows.equipment_id(stored_id)?.filter(|id| Some(id.as_str()) != stored_id);
        equipment_id.iter().try_for_each(|id| self.claims.check(id, key))?;
        let managed = rows.managed()?.filter(|managed| *managed != device.is_none_or(|it| it.managed));
        let title = rows
            .title()?
            .filter(|title| device.is_none_or(|it| it.is_manual() && it.model.as_ref() != Some(title)));
        let (given, has_earlier) =
            rows.meter(&MeterDates { formats: &self.dates, zone: self.places.zone(&place), now: self.now })?;
        let meter = given
            .filter(|meter| !same.iter().any(|it| it.opening.is_some_and(|stored| stored.is_same(meter))));
        if let Some((meter, device)) = meter.as_ref().zip(device) {
            self.check_meter(meter, device, &same)?;
        }
        let address = rows.value(SheetColumn::IpAddress)?.map(str::parse::<IpAddr>);
        let listed = place.site.as_ref().and_then(|site| self.known.imported_address(key, site.place.key?));

        let is_off = |it: OpeningMeter| {
            it.mono.zip(it.color).is_some_and(|(mono, color)| (mono + color - it.total).abs() > SUM_TOLERANCE)
        };
        for (applies, what) in [
            (matches!(address, Some(Err(_))), "the IP address is not valid, and is left out"),
            (has_earlier, "there are several meters, and only the latest is used"),
            (
                given.is_none() && device.is_none(),
                "there is no meter, so the first bill starts at Quire's first reading",
            ),
            (
                meter.is_some_and(|it| it.total == 0),
                "the meter is 0, so the first bill has all pages ever printed",
            ),
            (meter.is_some_and(is_off), "monochrome and colour do not add up to the total"),
            (
                meter.is_some() && device.is_some_and(|it| it.opening.is_some()),
                "the opening meter is replaced, and Quire bills no page before the new one",
            ),
        ] {
            if applies {
                self.remark(rows, what);
            }
        }
        let mut changes = Vec::new();
        let machine = PlannedMachine {
            site: self.places.keep(place, &mut changes).ok_or("the row names no site")?,
            device: device.map(|it| (it.registration, it.id.clone())),
            serial: serial.to_owned(),
            title: title.map(|title| self.texts.get(&title)),
            edit: EquipmentEdit { managed, equipment_id },
            address: address.and_then(Result::ok).filter(|address| listed != Some(&address.to_string())),
            meter,
        };
        let own = machine.changes(device, listed.is_some());
        self.machines.extend((!own.is_empty()).then_some(machine));
        changes.extend(own);
        Ok(changes)
    }
}

impl PlannedMachine {
    fn changes(&self, before: Option<&KnownDevice>, was_imported: bool) -> Vec<String> {
        let was = |old: Option<String>| old.map(|old| format!(" (was {old})")).unwrap_or_default();
        let changes = [
            before
                .map_or(Some("new machine"), |_| (!was_imported).then_some("known machine"))
                .map(str::to_owned),
            self.title.as_deref().map(str::to_owned),
            self.edit
                .equipment_id
                .as_ref()
                .map(|id| format!("equipment ID {id}{}", was(before.and_then(|it| it.equipment_id.clone())))),
            self.edit.managed.map(|is| if is { "managed" } else { "not managed" }.to_owned()),
            self.address.map(|address| format!("at {address}")),
            self.meter.map(|meter| {
                format!("opening meter {meter}{}", was(before.and_then(|it| Some(it.opening?.to_string()))))
            }),
        ];
        changes.into_iter().flatten().collect()
    }
}

/// A row's change or its problem; `None` if it changes nothing.
type RowOutcome = Option<Result<String, String>>;

/// The indices of each machine's rows, and of each other row. Those that name a customer and a site come first, because
/// the others refer to them.
fn groups<'o>(rows: &[SheetRow], keys: &[String], order: &'o mut [usize]) -> Vec<&'o [usize]> {
    order.sort_by_key(|n| &keys[*n]);
    let mut groups: Vec<&[usize]> =
        order.chunk_by(|one, other| !keys[*one].is_empty() && keys[*one] == keys[*other]).collect();
    groups.sort_by_cached_key(|group| {
        let lacks = |column| group.iter().all(|n| rows[*n].value(column) == Ok(None));
        (lacks(SheetColumn::Customer), !keys[group[0]].is_empty() && lacks(SheetColumn::Site), group[0])
    });
    groups
}

pub(super) fn plan(
    sheet: Spreadsheet,
    places: ImportPlaces,
    known: &KnownMachines,
    date_order: Option<ImportDateOrder>,
    now: Millis,
) -> ImportPlan {
    let Spreadsheet { rows, headings, mut notes, has_1904_epoch } = sheet;
    let dates = DateFormats::of(&rows, date_order, has_1904_epoch, now);
    notes.extend(dates.notes());
    let keys: Vec<String> = rows
        .iter()
        .map(|row| row.value(SheetColumn::Serial).ok().flatten().map(serial_key).unwrap_or_default())
        .collect();
    let is_current = |it: &&KnownDevice| {
        !it.is_away
            && places
                .site_of(it.registration)
                .is_some_and(|site| places.sites[site].key == Some(it.registration))
    };
    let stored = known.devices.iter().filter(is_current);
    let stored = stored.filter_map(|it| {
        Some((if it.key.is_empty() { &it.id } else { &it.key }.as_str(), it.equipment_id.as_deref()?))
    });
    let claims = EquipmentIdClaims::new(
        keys.iter().map(String::as_str).zip(&rows).filter(|it| !it.0.is_empty()),
        stored,
    );
    let padded = known
        .devices
        .iter()
        .filter(|it| it.key.starts_with('0'))
        .filter_map(|it| Some((as_number(&it.key)?, it.key.as_str())))
        .collect();
    let mut planner = Planner {
        places,
        known,
        claims,
        padded,
        dates,
        now,
        machines: Vec::with_capacity(rows.len()),
        texts: SharedTexts::default(),
        remarks: BTreeMap::new(),
    };
    let mut outcomes: Vec<RowOutcome> = vec![None; rows.len()];
    for group in groups(&rows, &keys, &mut (0..rows.len()).collect::<Vec<_>>()) {
        match planner.add(&keys[group[0]], RowGroup(&group.iter().map(|n| &rows[*n]).collect::<Vec<_>>())) {
            Ok(changes) => outcomes[group[0]] = (!changes.is_empty()).then(|| Ok(changes.join("; "))),
            Err(why) => group.iter().for_each(|n| outcomes[*n] = Some(Err(why.chars().take(300).collect()))),
        }
    }
    let Planner { places, machines, remarks, claims, mut texts, .. } = planner;
    drop(claims);
    notes.extend(places.possible_duplicates());
    for (what, (count, named)) in remarks {
        let more = if count > named.len() as u64 { " and others" } else { "" };
        notes.push(format!("for {}, {what}: {}{more}", counted(&count, "machine"), named.join(", ")));
    }
    let mut result = FleetImport {
        customers: places.customers.iter().filter(|it| it.key.is_none()).count() as u64,
        sites: places.sites.iter().filter(|it| it.key.is_none()).count() as u64,
        machines: machines.iter().filter(|it| it.device.is_none()).count() as u64,
        meters: machines.iter().filter(|it| it.meter.is_some()).count() as u64,
        columns: headings,
        rows: Vec::with_capacity(outcomes.iter().flatten().count()),
        notes,
        ..FleetImport::default()
    };
    drop(keys);
    rows.into_iter().zip(outcomes).for_each(|(row, outcome)| result.add_row(&row, outcome, &mut texts));
    ImportPlan { places, machines, result }
}

impl FleetImport {
    fn add_row(&mut self, row: &SheetRow, outcome: RowOutcome, texts: &mut SharedTexts) {
        let (count, change, problem) = match outcome {
            None => (&mut self.unchanged, None, None),
            Some(Ok(change)) => (&mut self.changed, Some(change), None),
            Some(Err(why)) => (&mut self.not_used, None, Some(why)),
        };
        *count += 1;
        if change.is_some() || problem.is_some() {
            let [sheet, customer, site] =
                [row.sheet(), row.shown(SheetColumn::Customer), row.shown(SheetColumn::Site)]
                    .map(|text| texts.get(text));
            let serial = row.shown(SheetColumn::Serial).to_owned();
            self.rows.push(FleetImportRow {
                sheet,
                row: row.number,
                customer,
                site,
                serial,
                change,
                problem,
            });
        }
    }
}
