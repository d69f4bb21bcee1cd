//! The `equipment` commands: list, set and import the managed flag and the equipment ID of devices.

use std::io;
use std::path::PathBuf;

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::{ArgGroup, Subcommand};
use quire_admin::billing::changes::{ChangeDate, change_equipment};
use quire_admin::billing::machine::refresh::try_refresh_machines;
use quire_admin::clock;
use quire_admin::equipment::duplicates::IdOwner;
use quire_admin::equipment::{EquipmentEdit, EquipmentLine, EquipmentQuery, equipment};
use quire_admin::import::equipment::{import_equipment, read_equipment};
use quire_admin::list::ListFilter;
use quire_admin::list::columns::IMPORTED_ROWS;
use quire_admin::list::writer::{ListingFormat, print_line};
use quire_admin::model::choice::parse_managed;
use quire_admin::sheet::MAX_SHEET_BYTES;
use quire_admin::store::{AdminStore, ListScope};
use quire_proto::input::same_name;
use quire_web::columns::Column;
use quire_web::input_file;

use crate::cli::billing::{effect_text, warn_of_duplicate_id};
use crate::cli::import::print_result;
use crate::cli::{List, print};

const EQUIPMENT: &[Column] = &[
    ("SITE", "site"),
    ("DEVICE", "device"),
    ("MODEL", "model"),
    ("SERIAL", "serial"),
    ("MANAGED", "managed"),
    ("EQUIPMENT ID", "equipment_id"),
];

#[derive(Debug, Subcommand)]
pub(super) enum EquipmentCommand {
    /// List devices with their managed flag and equipment ID; the CSV can be edited and imported
    List(List),
    /// Mark devices as managed or not, or set one device's equipment ID
    #[command(group(ArgGroup::new("value").required(true).multiple(true)))]
    Set {
        /// The site's name
        site: String,
        /// Serial numbers or ids
        #[arg(required = true, value_name = "DEVICE")]
        devices: Vec<String>,
        /// Whether the devices are billed and supplied
        #[arg(long, group = "value", value_name = "yes|no", value_parser = parse_managed)]
        managed: Option<bool>,
        /// The first day for which --managed holds [default: that of the open period]
        #[arg(long, value_name = "DAY", requires = "managed")]
        from: Option<String>,
        /// The number in the accounting system; "" removes it
        #[arg(long, group = "value", value_name = "TEXT")]
        equipment_id: Option<String>,
    },
    /// Import managed flags and equipment IDs from CSV or xlsx, by serial number; exits with 1 if a row is not used
    Import {
        /// The file, or - for standard input
        file: PathBuf,
        /// Only print what would change
        #[arg(long)]
        preview: bool,
        /// How to print the rows that change a device or are not used
        #[arg(long, value_enum, default_value_t)]
        format: ListingFormat,
    },
}

pub(super) async fn run(store: &AdminStore, command: &EquipmentCommand) -> anyhow::Result<()> {
    try_refresh_machines(store).await;

    match command {
        EquipmentCommand::List(list) => {
            let lines = equipment(&list.scope(store).await?, &EquipmentQuery::default()).await?;
            print(list.format, EQUIPMENT, &lines)
        }
        EquipmentCommand::Set { site, devices, managed, from, equipment_id } => {
            let filter = ListFilter { site: Some(site.clone()), ..ListFilter::default() };
            let scope = ListScope::of(store, &filter).await?;
            let lines = equipment(&scope, &EquipmentQuery::default()).await?;
            let devices = devices.iter().map(|typed| Ok((site.clone(), device_id(&lines, site, typed)?)));
            let devices = devices.collect::<anyhow::Result<Vec<_>>>()?;

            let edit = EquipmentEdit { managed: *managed, equipment_id: equipment_id.clone() };
            let date = ChangeDate { from: from.as_deref(), preview: false, now: clock::now() };
            let (lines, effects) = change_equipment(store, &devices, &edit, date).await?;

            if managed.is_some() {
                print_line(io::stderr(), &effect_text(&effects));
            }
            if let [line] = &lines[..] {
                warn_of_duplicate_id(store, equipment_id.as_deref(), IdOwner::Device(site, &line.device))
                    .await?;
            }
            print(ListingFormat::Table, EQUIPMENT, &lines)
        }
        EquipmentCommand::Import { file, preview, format } => {
            let read = || {
                read_equipment(&input_file::read_bytes(file, MAX_SHEET_BYTES)?).map_err(|why| anyhow!(why))
            };
            let sheet = read().with_context(|| format!("read {}", input_file::display_name(file)))?;

            let result = import_equipment(store, sheet, !preview).await?;

            print_result(*format, IMPORTED_ROWS, &result)?;
            ensure!(result.not_used == 0, "{}", result.equipment_summary());
            print_line(io::stderr(), &result.equipment_summary());
            Ok(())
        }
    }
}

/// The id of the one device whose id or serial number is `typed`.
fn device_id(lines: &[EquipmentLine], site: &str, typed: &str) -> anyhow::Result<String> {
    let is_named = |line: &&EquipmentLine| {
        line.device == typed || line.serial.as_deref().is_some_and(|serial| same_name(serial, typed))
    };
    let ids: Vec<&str> = lines.iter().filter(is_named).map(|line| line.device.as_str()).collect();

    match ids[..] {
        [id] => Ok(id.to_owned()),
        [] => {
            bail!("the site `{site}` has no device `{typed}`: `equipment list` prints serial numbers and ids")
        }
        _ => bail!(
            "several devices have the serial number `{typed}`: name one by its id, {}",
            ids.join(" or ")
        ),
    }
}
