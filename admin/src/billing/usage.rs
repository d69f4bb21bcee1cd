//! The lines and sums of a usage report: the pages that each device printed in a period, for which the customer is billed.
//!
//! Usage is the difference between two tallies. The end tally is that of the last reading up to the period's
//! end. The start tally is that of the last reading up to its start or, for a device first seen within the
//! period, of its first reading. So the months of a year add up to the year, whatever happened to the
//! counters. For a final period, the report returns the lines that were billed (`billing::bills`).
//!
//! Invariant: total = mono + colour + unclassified, on every line and in every sum.

use std::collections::BTreeMap;

use jiff::civil::Date;
use quire_proto::id::Millis;
use quire_proto::reading::Counters;
use quire_proto::store::{SplitState, Tally};
use serde::{Deserialize, Serialize};

use crate::billing::calendar::SitePeriod;
use crate::billing::ledger::days::{LineDays, entry_days, unbilled_days};
use crate::billing::ledger::entries::LedgerEntry;
use crate::billing::ledger::rows::LedgerRow;
use crate::billing::ledger::typed_chain::{LedgerMeter, WithheldPages};
use crate::billing::pages::{AdjustedPages, BillingMeters, ExtraPages, UsedCounters, unclassified};
use crate::billing::prices::rating::LinePrice;
use crate::database::fold_case;
use crate::equipment::terms::ContractState;
use crate::model::period::Period;
use crate::model::units::{self, UsageByUnit};
use crate::model::{CustomerKey, SiteKey, tally};

/// Why mono and colour do not add up to a device's total.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, utoipa::ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum UnclassifiedReason {
    TotalOnly,
    NoColorCounter,
    NoMonoCounter,
    NoTotal,
    NewCounter,
    OtherUnit,
    TotalHigher,
    TotalLower,
}

impl UnclassifiedReason {
    /// The text that users see for this reason.
    pub fn explain(self) -> &'static str {
        match self {
            Self::TotalOnly => "Only a total is reported",
            Self::NoColorCounter => "No colour counter is reported",
            Self::NoMonoCounter => "No monochrome counter is reported",
            Self::NoTotal => "No total is reported",
            Self::NewCounter => "A counter was first read in this period",
            Self::OtherUnit => "The total counts sheets or another unit, not printed sides",
            Self::TotalHigher => "The total counted more than monochrome and colour",
            Self::TotalLower => "Monochrome and colour counted more than the total",
        }
    }

    fn of(line: &UsageLine) -> Option<Self> {
        let used = &line.used;
        if used.unclassified? == 0 && line.unclassified_impressions() == 0 {
            return None;
        }

        let start = &line.start.counters;
        let end = &line.end.counters;
        let is_new = |before: Option<u64>, after: Option<u64>| before.is_none() && after.is_some();
        let has_new_counter =
            is_new(start.total, end.total) || is_new(start.mono, end.mono) || is_new(start.color, end.color);

        Some(match (line.counted.total, line.counted.mono, line.counted.color) {
            (None, ..) => Self::NoTotal,
            (_, None, None) => Self::TotalOnly,
            _ if has_new_counter => Self::NewCounter,
            _ if used.unit.is_some() || start.unit.is_some() => Self::OtherUnit,
            _ if used.unclassified < Some(0) => Self::TotalLower,
            (_, _, None) => Self::NoColorCounter,
            (_, None, _) => Self::NoMonoCounter,
            _ => Self::TotalHigher,
        })
    }
}

/// What a device used in a period.
#[derive(Clone, Debug, Serialize, utoipa::ToSchema)]
pub struct UsageLine {
    pub site: String,
    pub id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub serial: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vendor: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub model: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub location: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub asset: Option<String>,
    /// The period.
    #[schema(format = DateTime)]
    pub from: String,
    #[schema(format = DateTime)]
    pub to: String,
    /// True if the period is final, so that the line never changes again.
    #[serde(rename = "final", skip_serializing_if = "std::ops::Not::not")]
    pub is_final: bool,
    /// What is billed, with billing meters and adjustments.
    pub used: UsedCounters,
    /// The usage of the total, by what it counted at the time.
    pub by_unit: UsageByUnit,
    /// The part of `used.mono` that was counted in sheets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mono_sheets: Option<u64>,
    /// How often counters restarted in the period.
    pub resets: u32,
    /// It was not read in the period: what it printed then is counted with its next reading.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub silent: bool,
    pub start: CounterSnapshot,
    pub end: CounterSnapshot,
    /// Who is billed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub customer: Option<String>,
    pub managed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub equipment_id: Option<String>,
    /// The start or the end was typed in by a user.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub typed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unclassified_reason: Option<UnclassifiedReason>,
    /// The part of `used` that users credited or added.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub adjusted: Option<AdjustedPages>,
    /// Absent if pages are billed as they were counted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub billing_meters: Option<BillingMeters>,
    /// Absent without a price plan, and for a range that is no billing period.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub price: Option<LinePrice>,
    /// What the device counted.
    #[serde(skip)]
    pub counted: Counters,
    /// It was recorded as removed before these pages.
    #[serde(skip)]
    pub is_removed: bool,
    /// That of its period.
    #[serde(skip)]
    pub zone: jiff::tz::TimeZone,
    /// What its earlier usage leads one to expect, if that is known and the period is not final.
    #[serde(skip)]
    pub expected_total: Option<u64>,
    /// With the id, where the next page starts.
    #[serde(skip)]
    pub position: i64,
    /// Of its site.
    #[serde(skip)]
    pub key: SiteKey,
    #[serde(skip)]
    pub basis: LineBasis,
}

/// What statements, checks and the feed need to know about a line's entry.
#[derive(Clone, Debug)]
pub struct LineBasis {
    pub customer_key: CustomerKey,
    pub until: Millis,
    pub(crate) part: i64,
    /// The time in which the machine is placed at this device under this contract; empty in a final period.
    pub(crate) span: Period,
    /// What total, mono and colour had counted at its start.
    pub(crate) start_usage: [i64; 3],
    pub(crate) start_split: SplitState,
    pub(crate) end_split: SplitState,
    /// Its device has been on a final bill. Known only in the first open period.
    pub(crate) was_billed: bool,
    pub(crate) extra: ExtraPages,
    /// Large pages count twice by the customer's setting, and the machine does not say whether it does that itself.
    pub(crate) may_count_large_twice: bool,
    pub(crate) withheld: Option<WithheldPages>,
    /// The days for which a base fee is due. `None` unless the present plans price the line.
    pub days: Option<LineDays>,
    pub(crate) late: Vec<LatePages>,
}

/// The pages of a line that were read in a final period, and arrived after its bill.
#[derive(Clone, Debug)]
pub(crate) struct LatePages {
    pub(crate) period: Period,
    pub(crate) last_day: Date,
    /// The days of that period that its bill also lacked.
    pub(crate) days: LineDays,
    /// Mono and colour.
    pub(crate) pages: [i64; 2],
}

/// What the billing meters add to an entry's counted pages.
fn extra_pages(entry: &LedgerEntry, used: &UsedCounters) -> ExtraPages {
    let mut meters = entry.meters;
    // A machine that counts large pages twice itself gets none added.
    if tally::counts_large_twice(&entry.end.tally) == Some(true) {
        meters.large_twice = false;
    }

    meters.extra_pages(used, entry.unclassified_before)
}

/// An entry's billed mono and colour pages up to a tally.
fn pages_until(entry: &LedgerEntry, until: &Tally) -> [i64; 2] {
    let used = UsedCounters::from(tally::used(&entry.start.tally, until));
    let ExtraPages { large, classified } = extra_pages(entry, &used);

    [1, 2].map(|n| used.pages()[n].saturating_add(large[n]).saturating_add(classified[n]))
}

/// The part of an entry's pages that belongs to each of its customer's final periods.
fn late_pages(entry: &LedgerEntry, site_period: &SitePeriod) -> Vec<LatePages> {
    let mut found = Vec::new();
    let mut before = [0; 2];

    for (closed, counted) in &entry.timing.late {
        let all = pages_until(entry, &entry.end.tally);
        let until = pages_until(entry, counted);
        let pages = [0, 1].map(|n| until[n].min(all[n]).saturating_sub(before[n]).max(0));
        before = [0, 1].map(|n| before[n].saturating_add(pages[n]));

        let period = closed.period;
        let days = unbilled_days(entry, period, site_period);
        if closed.customer == site_period.customer_key && (pages != [0; 2] || days.count > 0) {
            found.push(LatePages { period, last_day: period.last_day(&site_period.zone), days, pages });
        }
    }
    found
}

/// The lifetime totals that a device displayed, and when. `start` and `end` of a usage line are the last readings before
/// the period began and ended. For a device first seen in the period, `start` is its first reading.
#[derive(Clone, Debug, Serialize, utoipa::ToSchema)]
pub struct CounterSnapshot {
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub at: String,
    /// As at the machine.
    pub counters: Counters,
    /// A user typed them in.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub typed: bool,
}

impl UsageLine {
    pub(super) fn from_row(
        LedgerRow { labels, part, entry, open }: LedgerRow,
        site_period: &SitePeriod,
    ) -> UsageLine {
        let counted = tally::used(&entry.start.tally, &entry.end.tally);
        let used = UsedCounters::from(counted.clone());
        let extra = extra_pages(&entry, &used);
        let days = site_period.is_priced().then(|| entry_days(&entry, site_period));
        let late = late_pages(&entry, site_period);

        let meters = entry.meters;
        let LedgerMeter { tally: start, is_typed: start_typed } = entry.start;
        let LedgerMeter { tally: end, is_typed: end_typed } = entry.end;
        let is_twice = tally::counts_large_twice(&end);
        let shown = |tally: &Tally, counters, typed| CounterSnapshot {
            at: Millis(tally.at_ms).rfc3339(),
            counters,
            typed,
        };

        let mut line = UsageLine {
            site: site_period.site.name.clone(),
            adjusted: entry.adjusted,
            billing_meters: (meters != BillingMeters::default()).then_some(meters),
            price: None,
            is_removed: entry.state == ContractState::Removed,
            zone: site_period.zone.clone(),
            position: site_period.site.key.0,
            id: labels.id,
            serial: labels.serial,
            vendor: labels.vendor,
            model: labels.model,
            name: labels.name,
            location: labels.location,
            asset: labels.asset,
            from: site_period.period.from.rfc3339(),
            to: site_period.period.to.rfc3339(),
            is_final: site_period.is_final,
            used,
            counted,
            by_unit: UsageByUnit::between(&start, &end),
            mono_sheets: units::mono_sheets(&start, &end),
            resets: tally::resets(&start, &end),
            silent: end.at_ms <= site_period.period.from.0,
            start: shown(&start, tally::start_totals(&start, &end), start_typed),
            end: shown(&end, tally::lifetime_totals(&end), end_typed),
            customer: site_period.customer.clone(),
            managed: entry.state == ContractState::Managed,
            equipment_id: labels.equipment_id,
            typed: start_typed || end_typed,
            unclassified_reason: None,
            expected_total: open.and_then(|open| tally::expected_pages(&start, open.first_ms?, end.at_ms)),
            key: site_period.site.key,
            basis: LineBasis {
                customer_key: site_period.customer_key,
                until: site_period.period.to,
                part,
                span: entry.span,
                start_usage: tally::main_usage(&start),
                start_split: start.split.unwrap_or_default(),
                end_split: end.split.unwrap_or_default(),
                was_billed: entry.timing.was_billed,
                extra,
                may_count_large_twice: extra.large[0] > 0
                    && is_twice.is_none()
                    && open.is_some_and(|open| !open.has_own_meters),
                withheld: open.and_then(|open| open.withheld),
                days,
                late,
            },
        };

        line.add_uncounted_pages();
        line.unclassified_reason = UnclassifiedReason::of(&line);
        line
    }

    /// Adds the pages of billing meters and adjustments to those that the device counted.
    fn add_uncounted_pages(&mut self) {
        let ExtraPages { large, classified } = self.basis.extra;
        let adjusted = self.adjusted.as_ref().map_or([0; 3], |sum| [sum.total, sum.mono, sum.color]);

        for pages in [large, classified, adjusted] {
            // Adding 0 must not make an absent counter known.
            let more = pages.map(|pages| (pages != 0).then_some(pages));
            self.used.add_pages(more);
            self.by_unit.impressions = units::signed_sum(self.by_unit.impressions, more[0]);
        }
    }

    /// Its mono count without the part that was counted in sheets.
    fn mono_impressions(&self) -> Option<i64> {
        let mono = self.used.mono.map(|mono| mono.saturating_sub_unsigned(self.mono_sheets.unwrap_or(0)));
        mono.filter(|mono| *mono != 0 || self.mono_sheets.is_none())
    }

    /// What it adds to the unclassified pages of a sum, which has impressions only.
    pub(crate) fn unclassified_impressions(&self) -> i64 {
        unclassified([self.by_unit.impressions, self.mono_impressions(), self.used.color]).unwrap_or(0)
    }

    /// Make and model.
    pub fn title(&self) -> String {
        device_title(self.vendor.as_deref(), self.model.as_deref(), self.serial.as_ref().unwrap_or(&self.id))
    }
}

/// Make and model, which often begins with the make; `fallback` if neither is known.
pub(super) fn device_title(vendor: Option<&str>, model: Option<&str>, fallback: &str) -> String {
    quire_web::JsonRow(serde_json::json!({"vendor": vendor, "model": model, "id": fallback})).title()
}

/// The total usage of a site's devices.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SiteUsage {
    /// Its name; empty for all sites.
    pub site: String,
    /// The number of devices.
    pub devices: u64,
    /// The devices that were not read in the period.
    pub silent: u64,
    /// Its total and mono have impressions only.
    pub used: UsedCounters,
    /// The totals of all devices, each unit apart.
    pub by_unit: UsageByUnit,
    /// The sheets of black-only printers: a part of `by_unit.sheets`, and none of `used.mono`.
    pub mono_sheets: Option<u64>,
    /// Who is billed; absent for several customers.
    pub customer: Option<String>,
    /// Devices whose start or end was typed in.
    pub typed: u64,
    /// All its lines are final.
    #[serde(rename = "final")]
    pub is_final: bool,
}

impl SiteUsage {
    pub fn add(&mut self, line: &UsageLine) {
        let used = UsedCounters {
            total: line.by_unit.impressions,
            mono: line.mono_impressions(),
            unit: None,
            ..line.used
        };
        self.add_counts(&line.customer, line.is_final, [1, line.silent.into(), line.typed.into()]);
        self.add_pages(&used, &line.by_unit, line.mono_sheets);
    }

    pub(crate) fn add_sum(&mut self, sum: &SiteUsage) {
        self.add_counts(&sum.customer, sum.is_final, [sum.devices, sum.silent, sum.typed]);
        self.add_pages(&sum.used, &sum.by_unit, sum.mono_sheets);
    }

    fn add_counts(&mut self, customer: &Option<String>, is_final: bool, [devices, silent, typed]: [u64; 3]) {
        if self.devices == 0 {
            self.customer.clone_from(customer);
            self.is_final = true;
        }

        self.customer.take_if(|own| customer.as_ref() != Some(own));
        self.is_final &= is_final;
        self.devices += devices;
        self.silent += silent;
        self.typed += typed;
    }

    fn add_pages(&mut self, used: &UsedCounters, by_unit: &UsageByUnit, mono_sheets: Option<u64>) {
        self.used.add_pages([used.total, used.mono, used.color]);
        self.used.add_details(used);
        self.mono_sheets = units::sum(self.mono_sheets, mono_sheets);
        self.by_unit.add(by_unit);
    }
}

/// Total usage by site, and of all sites.
#[derive(Clone, Debug, Default)]
pub struct UsageTotals {
    /// By name in lower case.
    pub sites: BTreeMap<String, SiteUsage>,
    pub all: SiteUsage,
    /// Devices and their unclassified pages.
    pub reasons: BTreeMap<UnclassifiedReason, (u64, i64)>,
    /// If some stored sums lack the latest readings, when the oldest of those was computed.
    pub as_of: Option<Millis>,
}

impl UsageTotals {
    pub fn site(&mut self, name: &str) -> &mut SiteUsage {
        self.sites
            .entry(fold_case(name))
            .or_insert_with(|| SiteUsage { site: name.to_owned(), ..SiteUsage::default() })
    }

    pub fn add(&mut self, line: &UsageLine) {
        self.all.add(line);
        self.site(&line.site).add(line);
    }

    /// The usage of each site. If there are several sites, their sum comes last.
    pub fn lines(self) -> Vec<SiteUsage> {
        let mut lines: Vec<SiteUsage> = self.sites.into_values().collect();
        if lines.len() > 1 {
            lines.push(SiteUsage { site: "all sites".to_owned(), ..self.all });
        }
        lines
    }
}
