//! The text of the monthly mail: pages, new and lost printers, and what needs a look.
//!
//! Invariant: a masked report has only numbers and the names of alert rules, and counts nothing of a hidden network.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use quire_coordinator::alert;
use quire_coordinator::metering::monthly::{first_day, is_in_pages, month_before, month_of};
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows::{self, DAY_MS};
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_proto::message::severity::AlertSeverity;
use quire_proto::store::{DeviceRow, MonthPages};
use quire_proto::{address, convert};
use quire_web::outgoing::many_alerts::short_list;
use quire_web::{counted, grouped};

use crate::alerts::details::typed_or_reported;

/// A silent printer counts as lost after this long, so that a weekend does not count.
const LOST_AFTER_MS: u64 = 3 * DAY_MS;

/// One month at the site.
#[derive(Default)]
pub(super) struct MonthReport {
    month: u32,
    is_masked: bool,
    /// The printers that were known in that month.
    known: u64,
    /// Those of them that printed.
    printing: u64,
    /// Those that were counted all month and printed nothing.
    idle: u64,
    pages: MonthPages,
    total_before: u64,
    /// The printers that were first seen in the month before. Its total is then no measure.
    new_before: u64,
    by_network: BTreeMap<String, u64>,
    new: Vec<String>,
    lost: Vec<String>,
    /// The number of alerts that are open now, by severity and rule.
    alerts: BTreeMap<(Reverse<AlertSeverity>, String), u64>,
}

/// When a printer that is not read now was lost, and how.
fn loss(device: &DeviceRow) -> Option<(u64, &'static str)> {
    let is_unread =
        device.misses > 0 || device.unasked || device.expired_at_ms > 0 || device.replaced_at_ms > 0;
    let silent_at_ms = device.metered_at_ms.max(device.first_seen_ms).saturating_add(LOST_AFTER_MS);
    let times = [silent_at_ms, device.expired_at_ms, device.replaced_at_ms];
    let at_ms = times.into_iter().filter(|at_ms| is_unread && *at_ms > 0).min()?;

    let how = match (device.replaced_at_ms, device.expired_at_ms) {
        (1.., _) => "replaced",
        (0, 1..) => "retired or expired",
        (0, 0) => "not answering",
    };
    Some((at_ms, how))
}

/// A printer's model, name, location and address.
fn describe(device: &DeviceRow) -> String {
    let facts = convert::facts_of(&device.reading).unwrap_or_default();
    let name = typed_or_reported(device, "name", facts.name.as_deref());
    let location = typed_or_reported(device, "location", facts.location.as_deref());

    let model = Some(facts.model.clone().unwrap_or_else(|| "Unknown model".to_owned()));
    let ip = address::socket(rows::last_address(device)).map(|socket| socket.ip().to_string());
    Vec::from_iter([model, name, location, ip].into_iter().flatten()).join(", ")
}

/// The network that a device was in at the end of a month, as the page *Pages by month* has it.
fn network_in(device: &DeviceRow, settings: &Settings, month: u32) -> String {
    let labels = &settings.discovery.labels;
    let mut later = device.former_addresses.iter().filter(|former| month < former.left_in_month);
    let former = later.find_map(|former| labels.at(&device.zone, address::socket(&former.address)?.ip()));

    former.or_else(|| labels.of_device(device)).map_or("Other networks", |label| label.title()).to_owned()
}

impl MonthReport {
    pub(super) fn read(
        tables: &impl TableRead,
        settings: &Settings,
        month: u32,
        is_masked: bool,
    ) -> Result<Self, TableError> {
        let meta = rows::meta(tables)?;
        let mut report = MonthReport { month, is_masked, ..MonthReport::default() };

        tables.each(Table::Devices, &[], |_, device: DeviceRow| {
            if !(is_masked && rows::is_hidden(&meta, &device)) {
                report.add(&device, settings);
            }
            true
        })?;

        for row in alert::open_rows(tables)?.into_iter().filter(|row| !(is_masked && row.hidden)) {
            let severity = alert::severity(&row);
            *report.alerts.entry((Reverse(severity), row.rule)).or_default() += 1;
        }
        Ok(report)
    }

    fn add(&mut self, device: &DeviceRow, settings: &Settings) {
        let month = self.month;
        let pages_in = |month: u32| device.months.iter().find(|pages| pages.month == month);
        let first_month = month_of(device.first_seen_ms);
        let lost = loss(device).map(|(at_ms, how)| (month_of(at_ms), how));

        let before = month_before(month);
        self.total_before = self.total_before.saturating_add(pages_in(before).map_or(0, |pages| pages.total));
        self.new_before += u64::from(first_month == before);
        let was_known = first_month <= month && lost.is_none_or(|(lost_in, _)| lost_in >= month);
        if !was_known && pages_in(month).is_none() {
            return;
        }

        self.known += 1;
        if first_month == month {
            self.new.push(describe(device));
        }
        if let Some((_, how)) = lost.filter(|(lost_in, _)| *lost_in == month) {
            self.lost.push(format!("{}: {how}", describe(device)));
        }

        let Some(pages) = pages_in(month) else {
            let mut totals =
                device.meters.iter().filter(|meter| meter.field == "total" && is_in_pages(meter));
            let is_counted = totals.any(|meter| month_of(meter.at_ms) >= month);
            self.idle += u64::from(is_counted && first_month < month && lost.is_none());
            return;
        };
        self.printing += 1;
        self.pages.total = self.pages.total.saturating_add(pages.total);
        self.pages.mono = self.pages.mono.saturating_add(pages.mono);
        self.pages.color = self.pages.color.saturating_add(pages.color);

        let of_network = self.by_network.entry(network_in(device, settings, month)).or_default();
        *of_network = of_network.saturating_add(pages.total);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.known == 0
    }

    /// `[Quire acme] Dec 2026: 48 200 pages, 2 new printers, 1 lost`.
    pub(super) fn subject(&self, site: &str) -> String {
        let month = quire_web::date::month(first_day(self.month));
        let pages = counted(&self.pages.total, "page");
        let new = counted(&(self.new.len() as u64), "new printer");
        format!("[Quire {site}] {month}: {pages}, {new}, {} lost", grouped(&(self.lost.len() as u64)))
    }

    /// `console` is the URL at which links begin.
    pub(super) fn text(&self, console: &str) -> String {
        let link = |path: &str| (!self.is_masked).then(|| format!("{console}{path}"));
        let usage = link(&format!("/usage?month={}-{:02}", self.month / 100, self.month % 100));
        let heading = format!("Pages in {} (UTC)", quire_web::date::month(first_day(self.month)));
        let mut paragraphs = vec![short_list(&heading, self.page_lines().into_iter(), usage.as_deref())];

        if !self.is_masked && self.by_network.len() > 1 {
            let mut networks = Vec::from_iter(&self.by_network);
            networks.sort_by_key(|(_, pages)| Reverse(**pages));
            let lines = networks.into_iter().map(|(name, pages)| format!("{name}: {}", grouped(pages)));
            paragraphs.push(short_list("Pages by network", lines, None));
        }

        for (title, printers) in [("New printers", &self.new), ("Lost printers", &self.lost)] {
            let mut lines = if self.is_masked { Vec::new() } else { printers.clone() };
            lines.sort();
            let heading = format!("{title}: {}", grouped(&(printers.len() as u64)));
            paragraphs.push(short_list(&heading, lines.into_iter(), None));
        }

        let mut to_see = Vec::from_iter(self.alerts.iter().map(|((Reverse(severity), rule), count)| {
            format!("{}: {rule} ({severity})", counted(count, "open alert"))
        }));
        let alerts = link("/alerts").filter(|_| !to_see.is_empty());
        if self.idle > 0 {
            let list = link("/devices?sort=last_month").map(|href| format!(": {href}")).unwrap_or_default();
            to_see.insert(0, format!("{} printed nothing{list}", counted(&self.idle, "printer")));
        }
        let heading = if to_see.is_empty() { "Nothing needs a look." } else { "What needs a look" };
        paragraphs.push(short_list(heading, to_see.into_iter(), alerts.as_deref()));

        paragraphs.push("To stop this mail, change its recipient in the settings of Quire.\n".to_owned());
        paragraphs.join("\n")
    }

    fn page_lines(&self) -> Vec<String> {
        let MonthPages { total, mono, color, .. } = self.pages;
        let printers = format!("{} of {}", grouped(&self.printing), counted(&self.known, "printer"));
        let mut lines = vec![format!("{} on {printers}", counted(&total, "page"))];

        let split = mono.saturating_add(color);
        if split > 0 {
            let rest = match total.saturating_sub(split) {
                0 => String::new(),
                rest => format!(", {} unclassified", grouped(&rest)),
            };
            lines.push(format!("{} monochrome, {} colour{rest}", grouped(&mono), grouped(&color)));
        }

        if self.total_before > 0 {
            let before = quire_web::date::month(first_day(month_before(self.month)));
            let new = match self.new_before {
                0 => String::new(),
                count => format!(", with {} counted for only a part of it", counted(&count, "printer")),
            };
            lines.push(format!("{before} had {}{new}", counted(&self.total_before, "page")));
        }
        lines
    }
}
