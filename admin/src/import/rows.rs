//! Parsing of the cells that describe a machine, a meter, or the details of a customer or a site. No I/O.

use std::net::IpAddr;

use quire_coordinator::identity::evidence::is_placeholder;
use quire_proto::input::same_name;

use crate::billing::typed_meters::opening::OpeningMeter;
use crate::billing::typed_meters::parse_count;
use crate::equipment::{EquipmentEdit, EquipmentLine, checked_id};
use crate::import::dates::MeterDates;
use crate::model::choice::parse_managed;
use crate::sheet::values::{check_identifier, is_scientific, without_zero_decimals};
use crate::sheet::{SheetColumn, SheetRow, column_of};
use crate::store::details::AccountDetails;

/// No device has counted this much.
const MAX_COUNT: i64 = 999_999_999_999;
/// The length limit of a problem's text. It may quote a cell, and every row of a group has a copy of it.
const MAX_PROBLEM_CHARS: usize = 400;

/// The rows of one machine, or one row without a serial number. Never empty.
#[derive(Clone, Copy)]
pub(super) struct RowGroup<'a>(pub(super) &'a [&'a SheetRow]);

impl<'a> RowGroup<'a> {
    /// Prefixes a problem with the row that caused it, if the group has other rows, which report it too.
    fn locate(self, row: &SheetRow, why: String) -> String {
        if self.0.len() > 1 { format!("in {}, {why}", row.place()) } else { why }
    }

    /// Formats a problem of the group for one of its rows, and names up to three of the others.
    pub(super) fn problem_in(self, row: &SheetRow, why: &str) -> String {
        let others = self.0.iter().copied().filter(|other| !std::ptr::eq(*other, row));
        let others = others.take(3).map(SheetRow::place).collect::<Vec<_>>().join(", ");
        let also = if others.is_empty() { others } else { format!("the machine is also in {others}, and ") };
        also.chars().chain(why.chars()).take(MAX_PROBLEM_CHARS).collect()
    }

    /// Fails if reading the file found a problem in one of the rows.
    pub(super) fn check(self) -> Result<(), String> {
        for row in self.0 {
            if let Some(problem) = row.problem {
                return Err(self.locate(row, problem.to_owned()));
            }
        }
        Ok(())
    }

    pub(super) fn has(self, column: SheetColumn) -> bool {
        self.0.iter().any(|row| row.has(column))
    }

    /// The rows' value in a column. All rows that have one must agree.
    pub(super) fn value(self, column: SheetColumn) -> Result<Option<&'a str>, String> {
        let mut found: Option<(&SheetRow, &str)> = None;
        for row in self.0 {
            let Some(value) = row.value(column).map_err(|why| self.locate(row, why))? else { continue };
            let (first, known) = *found.get_or_insert((row, value));

            let (agrees, what) = match column {
                SheetColumn::Serial => continue,
                SheetColumn::Managed => {
                    (parse_managed(known).ok() == parse_managed(value).ok(), "managed flag")
                }
                _ => (same_name(known, value), column.noun()),
            };
            if !agrees {
                let one = first.place();
                let other = row.place();
                return Err(format!("the rows disagree on its {what}: correct {one} or {other}"));
            }
        }
        Ok(found.map(|(_, value)| value))
    }

    /// The values of several columns as one line.
    fn joined(self, columns: &[SheetColumn]) -> Result<String, String> {
        let values = columns.iter().map(|column| self.value(*column)).collect::<Result<Vec<_>, _>>()?;
        Ok(values.into_iter().flatten().flat_map(str::split_whitespace).collect::<Vec<_>>().join(" "))
    }

    /// Validates the serial number of a machine that is not stored yet.
    pub(super) fn check_new_serial(serial: &str) -> Result<(), String> {
        if serial.chars().count() > 64 || serial.contains(char::is_control) {
            return Err("a serial number is one line of at most 64 characters".to_owned());
        }
        if is_placeholder(serial) || column_of(serial).is_some() {
            return Err(format!("`{serial}` is a placeholder: enter the machine's serial number"));
        }
        Ok(())
    }

    /// Make and model as one text.
    pub(super) fn title(self) -> Result<Option<String>, String> {
        let make = self.joined(&[SheetColumn::Make])?;
        let model = self.joined(&[SheetColumn::Model])?;
        let title = if model.to_lowercase().starts_with(&make.to_lowercase()) {
            model
        } else {
            format!("{make} {model}").trim().to_owned()
        };

        if title.chars().count() > 128 || title.contains(char::is_control) {
            return Err("make and model have at most 128 printable characters".to_owned());
        }
        Ok(Some(title).filter(|title| !title.is_empty()))
    }

    /// The managed flag and the equipment ID, if they differ from those of `device`. Without a device, they are
    /// compared with the defaults.
    pub(super) fn edit(self, device: Option<&EquipmentLine>) -> Result<EquipmentEdit, String> {
        let stored = device.and_then(|line| line.equipment_id.as_deref());
        let checked = |id: &str| check_identifier("equipment ID", id, stored).and_then(checked_id);
        let managed = self.value(SheetColumn::Managed)?.map(parse_managed).transpose()?;
        let id = self.value(SheetColumn::EquipmentId)?.map(checked).transpose()?;

        let is_managed_now = device.is_none_or(|line| line.managed);
        Ok(EquipmentEdit {
            managed: managed.filter(|managed| *managed != is_managed_now),
            equipment_id: id.filter(|id| id != stored.unwrap_or_default()),
        })
    }

    /// The postal address and the notes.
    pub(super) fn details(self) -> Result<AccountDetails, String> {
        use SheetColumn::{Address, City, Country, Notes, PostalCode, Region};
        let owned = |column| Ok::<_, String>(self.value(column)?.map(str::to_owned));
        let street = owned(Address)?.unwrap_or_default();
        if street.parse::<IpAddr>().is_ok() {
            return Err("the postal address is an IP address: assign its column to `IP address`".to_owned());
        }

        // Countries that name a state put the postal code last.
        let town = if self.value(Region)?.is_some() {
            self.joined(&[City, Region, PostalCode])?
        } else {
            self.joined(&[PostalCode, City])?
        };
        let country = self.joined(&[Country])?;
        let lines: Vec<String> =
            [street, town, country].into_iter().filter(|line| !line.is_empty()).collect();

        let details = AccountDetails {
            account_number: None,
            address: Some(lines.join("\n")),
            contacts: Vec::new(),
            notes: owned(Notes)?,
        };
        details.checked().map_err(|error| error.to_string())
    }

    /// The latest meter, and whether the rows have earlier ones.
    pub(super) fn meter(self, dates: &MeterDates<'_>) -> Result<(Option<OpeningMeter>, bool), String> {
        let mut meters = Vec::new();
        for row in self.0 {
            if let Some(meter) = meter_of(row, dates).map_err(|why| self.locate(row, why))? {
                meters.push((meter, row));
            }
        }
        let Some((latest, row)) = meters.iter().max_by_key(|(meter, _)| meter.at_ms) else {
            return Ok((None, false));
        };

        let conflict = meters.iter().find(|(meter, _)| meter.at_ms == latest.at_ms && !meter.is_same(latest));
        if let Some((_, other)) = conflict {
            return Err(format!(
                "{} and {} give the machine different meters for one time: keep one",
                other.place(),
                row.place()
            ));
        }

        let has_earlier = meters.iter().any(|(meter, _)| !meter.is_same(latest));
        Ok((Some(*latest), has_earlier))
    }
}

/// Parses the count in one meter column of a row.
fn count_of(row: &SheetRow, column: SheetColumn) -> Result<Option<i64>, String> {
    let Some(text) = row.value(column)? else { return Ok(None) };
    if is_scientific(text) {
        return Err(format!(
            "the {} {text} may have lost digits: format the column as a number without decimals, and save the file again",
            column.noun()
        ));
    }

    let count = parse_count(without_zero_decimals(text).unwrap_or(text))?;
    match i64::try_from(count) {
        Ok(count) if count <= MAX_COUNT => Ok(Some(count)),
        _ => Err("a meter has at most 12 digits".to_owned()),
    }
}

fn meter_of(row: &SheetRow, dates: &MeterDates<'_>) -> Result<Option<OpeningMeter>, String> {
    let mono = count_of(row, SheetColumn::Mono)?;
    let color = count_of(row, SheetColumn::Color)?;
    let total = match (count_of(row, SheetColumn::Total)?, mono, color) {
        (None, None, None) => return Ok(None),
        (Some(total), ..) => total,
        (None, Some(mono), Some(color)) => mono + color,
        (None, ..) => {
            return Err("the meter is incomplete: enter the total, or both monochrome and colour".to_owned());
        }
    };

    let date = row.value(SheetColumn::MeterDate)?;
    let date = date.ok_or("the meter has no date: enter it in a column `Meter Date`")?;
    let (day, at) = dates.parse(row.sheet(), date)?;
    Ok(Some(OpeningMeter { day, at_ms: at.0.cast_signed(), total, mono, color }))
}
