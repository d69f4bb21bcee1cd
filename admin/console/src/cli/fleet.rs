//! The commands `home`, `devices`, `exposure` and `history`.

use std::io;

use clap::{Args, ValueEnum};
use quire_admin::clock;
use quire_admin::fleet::exposure::{exposure, exposure_columns};
use quire_admin::fleet::filter::DeviceFilter;
use quire_admin::fleet::history::{HISTORY_PERIODS, LevelHistory, device_history_by_name, period_days};
use quire_admin::fleet::home;
use quire_admin::list::columns;
use quire_admin::list::writer::{ListingFormat, ListingWriter, print_line};
use quire_admin::store::AdminStore;
use quire_admin::supplies::{refresh_supplies, refresh_supplies_of};
use quire_web::columns::Column;
use serde_json::{Value, json};

use crate::cli::{List, Zone, buffered_stdout, print};

const HOME: &[Column] = &[("KIND", "kind"), ("COUNT", "count"), ("LISTED BY", "command")];
const PAGES: &[Column] = &[
    ("PERIOD", "period"),
    ("TOTAL", "total"),
    ("MONO", "mono"),
    ("COLOR", "color"),
    ("UNCLASSIFIED", "unclassified"),
];
const LEVELS: &[Column] = &[("INDEX", "index"), ("NAME", "name"), ("AT", "at"), ("PERCENT", "percent")];
const EVENTS: &[Column] = &[("AT", "at"), ("KIND", "kind"), ("WHAT", "what")];

#[derive(Args, Debug)]
pub(super) struct HomeOptions {
    /// Output format; JSON also has the first five rows of each kind
    #[arg(long, value_enum, default_value_t)]
    format: ListingFormat,
    #[command(flatten)]
    zone: Zone,
}

#[derive(Args, Debug)]
pub(super) struct DeviceListOptions {
    #[command(flatten)]
    list: List,
    #[command(flatten)]
    filter: DeviceFilter,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum HistoryPart {
    #[default]
    Days,
    Months,
    Supplies,
    Events,
}

#[derive(Args, Debug)]
pub(super) struct HistoryOptions {
    /// The site's name
    site: String,
    /// The device's id or serial number
    device: String,
    /// The period, which ends now
    #[arg(long, default_value = HISTORY_PERIODS[0].0, value_parser = HISTORY_PERIODS.map(|period| period.0))]
    period: String,
    /// What to list
    #[arg(long, value_enum, default_value_t)]
    show: HistoryPart,
    /// Output format
    #[arg(long, value_enum, default_value_t)]
    format: ListingFormat,
    #[command(flatten)]
    zone: Zone,
}

pub(super) async fn print_home(mut store: AdminStore, options: &HomeOptions) -> anyhow::Result<()> {
    store.override_zone(options.zone.time_zone.clone());
    refresh_supplies(&store, clock::now()).await?;
    let home = serde_json::to_value(home::home(&store, clock::now()).await?)?;

    let lines = [
        ("sites", "site list"),
        ("silent", "devices --silent --managed yes"),
        ("alerts", "alerts"),
        ("supplies", "supplies"),
        ("meters", "billing checks"),
        ("new", "devices --new --managed yes"),
    ]
    .map(|(kind, command)| {
        let mut line = home[kind].clone();
        line["kind"] = kind.into();
        line["command"] = format!("quire-admin {command}").into();
        line
    });

    print(options.format, HOME, &lines)
}

pub(super) async fn list_devices(store: &AdminStore, options: &DeviceListOptions) -> anyhow::Result<()> {
    let scope = options.list.scope(store).await?;
    let query = options.filter.query(&scope)?;

    let format = options.list.format;
    let mut writer = ListingWriter::new(format, &columns::device_columns(format), buffered_stdout())?;
    store.each_device(&query, |device| writer.line(device)).await?;
    writer.finish()
}

pub(super) async fn list_exposure(store: &AdminStore, list: &List) -> anyhow::Result<()> {
    let fleet = exposure(&list.scope(store).await?).await?;

    if fleet.other_sites > 0 {
        let sites = quire_web::counted(&fleet.other_sites, "site");
        print_line(
            io::stderr(),
            &format!("not included: {sites} without `send_exposure = true` in [privacy]"),
        );
    }
    for site in &fleet.truncated_sites {
        print_line(
            io::stderr(),
            &format!("{site} has more findings than it can send: run `quire exposure` there"),
        );
    }

    print(list.format, &exposure_columns(list.format), &fleet.lines)
}

pub(super) async fn list_history(mut store: AdminStore, options: &HistoryOptions) -> anyhow::Result<()> {
    store.override_zone(options.zone.time_zone.clone());
    let days = period_days(Some(&options.period))?;

    if let Some(site) = store.site_key(&options.site).await? {
        refresh_supplies_of(&store, Some(site)).await?;
    }
    let history = device_history_by_name(&store, &options.site, &options.device, days, clock::now()).await?;
    if let Some(why) = &history.why_silent {
        print_line(io::stderr(), why);
    }

    match options.show {
        HistoryPart::Days => print(options.format, PAGES, &history.days),
        HistoryPart::Months => print(options.format, PAGES, &history.months),
        HistoryPart::Events => print(options.format, EVENTS, &history.events),
        HistoryPart::Supplies => {
            let lines: Vec<Value> = history.supplies.iter().flat_map(level_lines).collect();
            print(options.format, LEVELS, &lines)
        }
    }
}

/// One line for each level in a supply's history.
fn level_lines(supply: &LevelHistory) -> Vec<Value> {
    supply
        .levels
        .iter()
        .map(|point| {
            json!({"index": supply.index, "name": supply.name, "at": point.at, "percent": point.percent})
        })
        .collect()
}
