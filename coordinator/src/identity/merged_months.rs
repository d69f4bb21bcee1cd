//! Pages by month (`metering::monthly`) for merging and splitting devices, from cluster version 14 on.
//!
//! The months follow the meters (`merged_meters`): a device has those of all its readings, and each of several faces has its
//! own as well.
//!
//! Invariant: a merge, split or undo keeps each month's sum over all devices. Only the pages of one counter that two
//! devices showed at the same time count once while they are merged.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::store::{DeviceRow, FaceRow, MonthPages};

use super::CounterRange;
use super::merged_meters::Contribution;
use crate::metering::monthly::{self, MAX_MONTHS, Pages};
use crate::store::projection::DeviceFacesView;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};

/// Combines the total, mono and colour pages, each with its like.
fn zip(one: Pages, other: Pages, combine: fn(u64, u64) -> u64) -> Pages {
    std::array::from_fn(|n| combine(one[n], other[n]))
}

/// The pages of each month.
#[derive(Clone, Debug, Default)]
struct Months(BTreeMap<u32, Pages>);

impl Months {
    fn of(row: &DeviceRow) -> Months {
        Months(row.months.iter().map(|pages| (pages.month, [pages.total, pages.mono, pages.color])).collect())
    }

    fn get(&self, month: u32) -> Pages {
        self.0.get(&month).copied().unwrap_or_default()
    }

    /// Combines each of the `other` months with the same month here.
    fn merge(&mut self, other: &Months, combine: fn(u64, u64) -> u64) {
        for (month, pages) in &other.0 {
            self.0.insert(*month, zip(self.get(*month), *pages, combine));
        }
    }

    /// Whether these months may have grown out of the `earlier` ones.
    fn continues(&self, earlier: &Months) -> bool {
        let kept_from = self.0.keys().rev().nth(MAX_MONTHS - 1).copied().unwrap_or(0);
        earlier.0.range(kept_from..).all(|(month, pages)| zip(*pages, self.get(*month), u64::min) == *pages)
    }

    fn into_rows(self) -> Vec<MonthPages> {
        let printed = self.0.into_iter().filter(|(_, pages)| *pages != Pages::default());
        printed.map(|(month, [total, mono, color])| MonthPages { month, total, mono, color }).collect()
    }
}

/// The months of the devices and faces that become one device.
#[derive(Default)]
pub(super) struct GroupMonths {
    sum: Months,
    /// The most pages that one of them has in each month.
    highest: Months,
    /// The sum of their meters' usage.
    used: Pages,
    /// Their totals prove that no two of them showed the same pages.
    are_separate: bool,
}

impl GroupMonths {
    /// The engine and controller of a press count the same pages, whatever their totals.
    pub(super) fn of(contributions: &[Contribution<'_>], is_press: bool) -> GroupMonths {
        let mut group = GroupMonths { are_separate: !is_press, ..GroupMonths::default() };

        for (position, contribution) in contributions.iter().enumerate() {
            let months = Months::of(contribution.row);
            group.sum.merge(&months, u64::saturating_add);
            group.highest.merge(&months, u64::max);
            group.used = zip(group.used, monthly::pages_used(contribution.row), u64::saturating_add);
            group.are_separate &= contributions[..position].iter().all(|other| diverge(contribution, other));
        }
        group
    }

    /// The months of the `device` that they form: their sum, without the pages that its meters count only once.
    pub(super) fn combine(mut self, device: &DeviceRow) -> Vec<MonthPages> {
        if self.are_separate {
            return self.sum.into_rows();
        }

        let mut counted_twice = zip(self.used, monthly::pages_used(device), u64::saturating_sub);
        for (month, pages) in self.sum.0.iter_mut().rev() {
            let beyond_highest = zip(*pages, self.highest.get(*month), u64::saturating_sub);
            let overlap = zip(beyond_highest, counted_twice, u64::min);
            *pages = zip(*pages, overlap, u64::saturating_sub);
            counted_twice = zip(counted_twice, overlap, u64::saturating_sub);
        }
        self.sum.into_rows()
    }
}

/// Whether the two ever showed totals at the same time that one counter cannot have had.
fn diverge(one: &Contribution<'_>, other: &Contribution<'_>) -> bool {
    let ranges = |contribution: &Contribution<'_>| -> Vec<CounterRange> {
        contribution.faces.iter().flat_map(|face| &face.months).map(CounterRange::from).collect()
    };

    let other_ranges = ranges(other);
    ranges(one).iter().any(|range| other_ranges.iter().any(|other| range.diverges_from(other)))
}

/// After the device `before` was split, gives the part with its id the pages that no part has. Those were printed between
/// the last reading of one face and the first of the next.
pub(super) fn keep_sums_after_split(tables: &mut Overlay<'_>, before: &DeviceRow) -> Result<(), TableError> {
    let part_ids: BTreeSet<String> =
        load_faces(tables, &before.faces)?.into_iter().map(|face| face.device).collect();

    let mut missing = Months::of(before);
    for id in &part_ids {
        let part: DeviceRow = tables.row(Table::Devices, id.as_bytes())?.unwrap_or_default();
        missing.merge(&Months::of(&part), u64::saturating_sub);
    }

    let Some(mut device) = tables.row::<DeviceRow>(Table::Devices, before.id.as_bytes())? else {
        return Ok(());
    };
    missing.merge(&Months::of(&device), u64::saturating_add);
    device.months = missing.into_rows();
    tables.put(Table::Devices, device.id.as_bytes(), &device);
    Ok(())
}

/// A device's months from `before` a merge or split, with the pages since. `now` is its row with the restored meters.
pub(super) fn restore_after_undo(before: &DeviceRow, now: &DeviceRow) -> Vec<MonthPages> {
    if now.metered_at_ms <= before.metered_at_ms {
        return before.months.clone();
    }

    let last_month = monthly::month_of(before.metered_at_ms);
    let rebuilt = Months::of(now);
    let mut months = Months::of(before);
    let mut since = zip(monthly::pages_used(now), monthly::pages_used(before), u64::saturating_sub);
    for (month, pages) in rebuilt.0.range(last_month + 1..) {
        months.0.insert(*month, *pages);
        since = zip(since, *pages, u64::saturating_sub);
    }

    let continued = zip(months.get(last_month), since, u64::saturating_add);
    months.0.insert(last_month, zip(continued, rebuilt.get(last_month), u64::max));
    months.into_rows()
}

/// Gives each of a device's several faces its own months. Before cluster version 14, a face had a copy of its device's months
/// as of its latest reading, and a merge kept the months of only one face. The device gets the others back.
pub(crate) fn upgrade(tables: &mut Overlay<'_>) -> Result<(), TableError> {
    let mut ids = Vec::new();
    tables.each(Table::Devices, &[], |id, device: DeviceFacesView| {
        if device.faces.len() > 1 {
            ids.push(id.to_vec());
        }
        true
    })?;

    ids.iter().try_for_each(|id| upgrade_device(tables, id))
}

fn upgrade_device(tables: &mut Overlay<'_>, id: &[u8]) -> Result<(), TableError> {
    let Some(mut device) = tables.row::<DeviceRow>(Table::Devices, id)? else { return Ok(()) };
    let mut faces = load_faces(tables, &device.faces)?;
    faces.sort_by_key(|face| face.latest.as_ref().map(|latest| latest.metered_at_ms));

    let mut copies: Vec<Months> = Vec::new();
    for mut face in faces {
        let Some(latest) = face.latest.as_mut().filter(|latest| !latest.months.is_empty()) else { continue };
        let copy = Months::of(latest);
        let mut own = copy.clone();
        if let Some(earlier) = copies.iter().rfind(|earlier| copy.continues(earlier)) {
            own.merge(earlier, u64::saturating_sub);
        }

        latest.months = own.into_rows();
        tables.put(Table::Faces, face.key.as_bytes(), &face);
        copies.push(copy);
    }

    let mut months = Months::of(&device);
    copies.iter().for_each(|copy| months.merge(copy, u64::max));
    device.months = months.into_rows();
    monthly::drop_oldest(&mut device);
    tables.put(Table::Devices, id, &device);
    Ok(())
}

fn load_faces(tables: &Overlay<'_>, keys: &[String]) -> Result<Vec<FaceRow>, TableError> {
    keys.iter().filter_map(|key| tables.row(Table::Faces, key.as_bytes()).transpose()).collect()
}
