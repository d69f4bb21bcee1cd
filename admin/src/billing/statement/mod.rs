//! Statements: the lines of a bill with the meters of each day, for a customer who asks how a figure came about.
//!
//! Invariant: the entries of a statement's line add up to its billed pages.
//!
//! Invariant: a final line's statement is stored, so it stays the same when readings arrive late, are merged or are thinned out.

pub mod charges;
pub mod replaced;

use std::collections::BTreeMap;

use jiff::civil::Date;
use quire_coordinator::metering::meters;
use quire_proto::id::Millis;
use quire_proto::reading::Counters;
use quire_proto::store::Tally;
use serde::{Deserialize, Serialize};
use sqlx::{AnyConnection, AssertSqlSafe};
use utoipa::ToSchema;

use crate::billing::ledger::history::MeterHistory;
use crate::billing::ledger::load;
use crate::billing::pages::{ExtraPages, UsedCounters};
use crate::billing::prices::book::priced_page;
use crate::billing::report::{UsageCursor, UsagePeriod, UsageQuery, UsageReport, usage_report};
use crate::billing::usage::UsageLine;
use crate::database::{AdminStoreError, int, uint};
use crate::model::units::signed;
use crate::model::{ActionError, SiteKey, period, tally};
use crate::store::AdminStore;
use crate::store::tallies::tally_sql;

/// A line that spans more days shows only the meters of its last ones.
const MAX_DAYS: usize = 370;
/// Lines whose statements one transaction stores.
const LINES_PER_TRANSACTION: u32 = 500;

/// A line of a bill, and the meters from its start to its end.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct StatementLine {
    pub usage: UsageLine,
    /// Its start, the last reading of each day, all typed meters, and its end.
    pub meters: Vec<StatementMeter>,
    /// They add up to `usage.used`.
    pub entries: Vec<StatementEntry>,
}

/// What a machine showed at one time.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct StatementMeter {
    #[schema(format = DateTime)]
    pub at: String,
    pub counters: Counters,
    /// `read`, `typed`, or `restarted` for a typed meter from which the counters start over.
    pub source: String,
}

/// Pages of a line that have one cause.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct StatementEntry {
    pub kind: StatementEntryKind,
    /// The time of the meter with which they count.
    #[schema(format = DateTime)]
    pub at: String,
    pub total: i64,
    pub mono: i64,
    pub color: i64,
}

/// Why pages are on a line, or are taken off it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum StatementEntryKind {
    Meters,
    Reset,
    Credit,
    Withheld,
    Carried,
    Large,
    Unclassified,
    Adjustment,
    Split,
}

impl StatementEntryKind {
    /// The text that users see for this cause.
    pub fn explain(self) -> &'static str {
        match self {
            Self::Meters => "Last meter less first meter",
            Self::Reset => "The counter was reset or replaced",
            Self::Credit => "Offset against pages billed before",
            Self::Withheld => "Rise of the counter that is not billed",
            Self::Carried => "Pages that no earlier bill had",
            Self::Large => "A3 pages, counted a second time",
            Self::Unclassified => "Unclassified pages as monochrome",
            Self::Adjustment => "Adjustment",
            Self::Split => "Monochrome and colour are read from other counters",
        }
    }
}

impl StatementEntry {
    /// The text that users see for this entry.
    pub fn explain(&self) -> &'static str {
        match self.kind {
            StatementEntryKind::Unclassified if self.color != 0 => "Unclassified pages, divided by estimate",
            kind => kind.explain(),
        }
    }

    fn new(kind: StatementEntryKind, at: &str, [total, mono, color]: [i64; 3]) -> Self {
        StatementEntry { kind, at: at.to_owned(), total, mono, color }
    }

    fn pages(&self) -> [i64; 3] {
        [self.total, self.mono, self.color]
    }
}

fn add(one: [i64; 3], other: [i64; 3]) -> [i64; 3] {
    [0, 1, 2].map(|n| one[n].saturating_add(other[n]))
}

fn subtract(one: [i64; 3], other: [i64; 3]) -> [i64; 3] {
    [0, 1, 2].map(|n| one[n].saturating_sub(other[n]))
}

/// By how much total, mono and colour rose between two meters, as far as both have them.
fn rise(pair: &[StatementMeter]) -> [i64; 3] {
    let counts = |meter: &StatementMeter| [meter.counters.total, meter.counters.mono, meter.counters.color];
    let from = counts(&pair[0]);
    let to = counts(&pair[1]);

    [0, 1, 2].map(|n| from[n].zip(to[n]).map_or(0, |(from, to)| signed(to) - signed(from)))
}

fn total_rise(meters: &[StatementMeter]) -> [i64; 3] {
    meters.windows(2).map(rise).fold([0; 3], add)
}

/// Appends a correction, unless it has no pages. Consecutive ones of one kind are merged, except for resets.
fn push_correction(entries: &mut Vec<StatementEntry>, kind: StatementEntryKind, at: &str, pages: [i64; 3]) {
    if pages == [0; 3] {
        return;
    }

    match entries.last_mut() {
        Some(last) if last.kind == kind && kind != StatementEntryKind::Reset => {
            *last = StatementEntry::new(kind, at, add(last.pages(), pages));
        }
        _ => entries.push(StatementEntry::new(kind, at, pages)),
    }
}

/// Explains each step between a line's meters at which the counted pages differ from the rise of the meters. No I/O.
fn corrections(line: &UsageLine, meters: &[StatementMeter], history: &MeterHistory) -> Vec<StatementEntry> {
    let start = line.basis.start_usage;
    let end = add(start, UsedCounters::from(line.counted.clone()).pages());
    let tally_at = |meter: &StatementMeter| Some(history.counted(meter.at.parse::<Millis>().ok()?.0)?.tally);
    let counted_at =
        |meter: &StatementMeter| tally_at(meter).map_or(start, |tally| tally::main_usage(&tally));
    let split_since = |meter: &StatementMeter| {
        tally_at(meter).and_then(|tally| tally.split).map_or(0, |split| split.since_ms)
    };

    let mut entries = Vec::<StatementEntry>::new();
    let mut before = start;
    for pair in meters.windows(2) {
        let shown = rise(pair);
        let counted = counted_at(&pair[1]);
        let counted = [0, 1, 2].map(|n| counted[n].min(end[n]).max(before[n]));
        let difference = subtract(subtract(counted, before), shown);
        before = counted;

        let total_fell = shown[0] < 0;
        let counts_less = difference.iter().find(|pages| **pages != 0).is_some_and(|pages| *pages < 0);
        let kind = if difference[0] == 0 && split_since(&pair[0]) != split_since(&pair[1]) {
            StatementEntryKind::Split
        } else if pair[1].source == "restarted" || line.resets > 0 {
            StatementEntryKind::Reset
        } else if (total_fell && counted == start) || (counts_less && counted_at(&pair[0])[0] < start[0]) {
            StatementEntryKind::Credit
        } else if total_fell {
            StatementEntryKind::Reset
        } else if counts_less {
            StatementEntryKind::Withheld
        } else {
            StatementEntryKind::Carried
        };
        push_correction(&mut entries, kind, &pair[1].at, difference);
    }

    push_correction(&mut entries, StatementEntryKind::Carried, &line.end.at, subtract(end, before));
    entries.retain(|entry| entry.pages() != [0; 3]);
    entries
}

/// The tally of a device's last reading up to `start`, up to each midnight after it, and up to `end`. Only readings with a key up to
/// `last_key` count.
async fn daily_tallies(
    db: &mut AnyConnection,
    line: &UsageLine,
    start: Millis,
    end: Millis,
    last_key: i64,
) -> Result<Vec<Tally>, AdminStoreError> {
    let ends = std::iter::successors(Some(end), |end| {
        Some(period::day_of(*end, &line.zone).from).filter(|midnight| *midnight > start)
    });
    let ends: Vec<String> = ends.take(MAX_DAYS).chain([start]).map(|end| format!("({})", end.0)).collect();

    let sql = format!(
        "WITH days (end_ms) AS (VALUES {}) SELECT {} FROM days",
        ends.join(", "),
        tally_sql!("<= days.end_ms AND key + 0 <= $3", "DESC", "$2", "$1")
    );
    let read =
        sqlx::query_scalar(AssertSqlSafe(sql)).persistent(false).bind(line.key).bind(&line.id).bind(last_key);
    let read: Vec<Option<Vec<u8>>> = read.fetch_all(db).await?;

    Ok(read.iter().flatten().map(|stored| tally::decode(stored)).collect())
}

/// A line's meters in time order: its start and end, the tallies `read` after its start, and its typed meters.
async fn line_meters(
    db: &mut AnyConnection,
    line: &UsageLine,
    start: Millis,
    end: Millis,
    read: &[Tally],
) -> Result<Vec<StatementMeter>, AdminStoreError> {
    let typed = sqlx::query_as::<_, (i64, Option<i64>, Option<i64>, Option<i64>, i64)>(
        "SELECT at_ms, total, mono, color, restarted FROM typed_meters WHERE site = $1 AND device = $2 AND at_ms BETWEEN $3 AND $4",
    );
    let typed = typed.bind(line.key).bind(&line.id).bind(int(start.0)?).bind(int(end.0)?);
    let typed = typed.fetch_all(db).await?;

    // A meter replaces one of the same time that was inserted before it.
    let mut meters = BTreeMap::<Millis, (Counters, &str)>::new();
    for read in read.iter().filter(|read| read.at_ms > start.0) {
        meters.insert(Millis(read.at_ms), (tally::lifetime_totals(read), "read"));
    }
    for (at, shown) in [(start, &line.start), (end, &line.end)] {
        meters.insert(at, (shown.counters.clone(), if shown.typed { "typed" } else { "read" }));
    }
    for (at_ms, total, mono, color, restarted) in typed {
        let counters = Counters {
            total: total.map(uint),
            mono: mono.map(uint),
            color: color.map(uint),
            ..Counters::default()
        };
        meters.insert(Millis(uint(at_ms)), (counters, if restarted == 1 { "restarted" } else { "typed" }));
    }

    let meter = |(at, (counters, source)): (Millis, (Counters, &str))| StatementMeter {
        at: at.rfc3339(),
        counters,
        source: source.to_owned(),
    };
    Ok(meters.into_iter().map(meter).collect())
}

/// The part of a statement's line that depends on readings.
#[derive(Default)]
struct StatementBasis {
    meters: Vec<StatementMeter>,
    corrections: Vec<StatementEntry>,
}

/// The stored form of a [`StatementBasis`]. Each meter has its time, its source, its unit and its counters.
type StoredBasis = (Vec<(String, String, Option<String>, Vec<Option<u64>>)>, Vec<StatementEntry>);

impl StatementBasis {
    /// Computes it from the readings with a key up to `last_key`.
    async fn compute(
        db: &mut AnyConnection,
        line: &UsageLine,
        last_key: i64,
    ) -> Result<Self, AdminStoreError> {
        let start = line.start.at.parse().unwrap_or(Millis(0));
        let end = line.end.at.parse().unwrap_or(Millis(0));
        let read = daily_tallies(db, line, start, end, last_key).await?;
        let meters = line_meters(db, line, start, end, &read).await?;

        let mut basis = StatementBasis { meters, corrections: Vec::new() };
        if total_rise(&basis.meters) != UsedCounters::from(line.counted.clone()).pages() {
            let mut history = load::history(db, line.key, &line.id).await?;
            history.read.extend(read);
            basis.corrections = corrections(line, &basis.meters, &history);
        }
        Ok(basis)
    }

    fn encode(self) -> std::io::Result<Vec<u8>> {
        let meter = |meter: StatementMeter| {
            (
                meter.at,
                meter.source,
                meter.counters.unit.clone(),
                meters::fields(&meter.counters).map(|field| field.1).into(),
            )
        };

        let stored: StoredBasis = (self.meters.into_iter().map(meter).collect(), self.corrections);
        zstd::bulk::compress(&serde_json::to_vec(&stored)?, 1)
    }

    fn decode(content: &[u8]) -> Option<Self> {
        let (stored, corrections): StoredBasis =
            serde_json::from_slice(&zstd::decode_all(content).ok()?).ok()?;

        let meters = stored.into_iter().map(|(at, source, unit, values)| {
            let mut counters = Counters { unit, ..Counters::default() };
            for (field, value) in meters::fields_mut(&mut counters).into_iter().zip(values) {
                *field = value;
            }
            StatementMeter { at, counters, source }
        });
        Some(StatementBasis { meters: meters.collect(), corrections })
    }

    /// Loads the stored basis of a final line, or else computes one.
    async fn load(db: &mut AnyConnection, line: &UsageLine) -> Result<Self, AdminStoreError> {
        if !line.is_final {
            return Self::compute(db, line, i64::MAX).await;
        }

        let stored = sqlx::query_as(
            "SELECT p.reading_key, s.content FROM bill_periods p
             LEFT JOIN statements s ON s.until_ms = p.until_ms AND s.site = p.site AND s.device = $3 AND s.part = $4
             WHERE p.until_ms = $1 AND p.site = $2",
        );
        let stored =
            stored.bind(int(line.basis.until.0)?).bind(line.key).bind(&line.id).bind(line.basis.part);
        let (last_key, content): (Option<i64>, Option<Vec<u8>>) =
            stored.fetch_optional(&mut *db).await?.unwrap_or_default();

        match content.as_deref().and_then(Self::decode) {
            Some(basis) => Ok(basis),
            None => Self::compute(db, line, last_key.unwrap_or(i64::MAX)).await,
        }
    }

    fn into_line(self, usage: UsageLine) -> StatementLine {
        let entry = |kind, pages| StatementEntry::new(kind, &usage.end.at, pages);
        let mut entries = vec![entry(StatementEntryKind::Meters, total_rise(&self.meters))];
        entries.extend(self.corrections);

        let ExtraPages { large, classified } = usage.basis.extra;
        let extra =
            [entry(StatementEntryKind::Large, large), entry(StatementEntryKind::Unclassified, classified)];
        entries.extend(extra.into_iter().filter(|entry| entry.pages() != [0; 3]));

        // An adjustment that has only money is no entry of pages.
        if let Some(adjusted) = &usage.adjusted
            && (adjusted.mono != 0 || adjusted.color != 0 || adjusted.amount.is_none())
        {
            entries
                .push(entry(StatementEntryKind::Adjustment, [adjusted.total, adjusted.mono, adjusted.color]));
        }

        StatementLine { usage, meters: self.meters, entries }
    }
}

/// Up to `limit` lines of a report after the cursor `after`, with their meters and prices.
pub async fn statement(
    report: &UsageReport,
    after: Option<UsageCursor>,
    limit: u32,
) -> Result<Vec<StatementLine>, AdminStoreError> {
    with_meters(report, priced_page(report, after, limit).await?).await
}

/// The day on which the last period of a report became final; `None` while one is open. Earlier releases did not record it, so
/// their periods have the day on which they were due.
pub async fn final_day(report: &UsageReport) -> Result<Option<Date>, AdminStoreError> {
    if !report.is_final() {
        return Ok(None);
    }
    let Some(first_end) = report.billed_sites().map(|billed| billed.period.to).min() else { return Ok(None) };

    let rows = sqlx::query_as(
        "SELECT site, until_ms, final_ms FROM bill_periods WHERE until_ms >= $1 AND final_ms IS NOT NULL",
    );
    let rows: Vec<(SiteKey, i64, i64)> =
        rows.bind(int(first_end.0)?).fetch_all(&mut *report.store.reader().await?).await?;
    let stored: BTreeMap<_, _> =
        rows.into_iter().map(|(site, until, at)| ((site, uint(until)), Millis(uint(at)))).collect();

    let days = report.billed_sites().map(|billed| {
        let at = stored.get(&(billed.site.key, billed.period.to.0)).copied();
        period::local(at.unwrap_or_else(|| billed.period.final_at(&billed.zone)), &billed.zone).date()
    });
    Ok(days.max())
}

/// Adds the meters to lines of a report.
pub async fn with_meters(
    report: &UsageReport,
    page: Vec<UsageLine>,
) -> Result<Vec<StatementLine>, AdminStoreError> {
    let mut db = report.store.reader().await?;
    let mut lines = Vec::new();
    for usage in page {
        lines.push(StatementBasis::load(&mut db, &usage).await?.into_line(usage));
    }
    Ok(lines)
}

/// Stores the statements of a site's final period.
pub(super) async fn store_statements(
    store: &AdminStore,
    site: SiteKey,
    until: Millis,
) -> Result<(), AdminStoreError> {
    let mut report = match usage_report(store, &UsageQuery::new(UsagePeriod::Billed(until)), until).await {
        Err(ActionError::Store(error)) => return Err(error),
        Err(_) => return Ok(()),
        Ok(report) => report,
    };
    report.sites.retain(|site_period| site_period.site.key == site);

    let mut lines = report.page(None, LINES_PER_TRANSACTION).await?;
    while let Some(last) = lines.last() {
        let mut contents = Vec::new();
        for line in &lines {
            let basis = StatementBasis::load(&mut *report.store.reader().await?, line).await?;
            contents.push(basis.encode().map_err(sqlx::Error::Io)?);
        }

        let mut tx = store.begin().await?;
        for (line, content) in lines.iter().zip(contents) {
            let put = sqlx::query(
                "INSERT INTO statements (until_ms, site, device, part, content) VALUES ($1, $2, $3, $4, $5) ON CONFLICT DO NOTHING",
            );
            put.bind(int(until.0)?)
                .bind(site)
                .bind(&line.id)
                .bind(line.basis.part)
                .bind(content)
                .execute(&mut *tx)
                .await?;
        }
        tx.commit().await?;

        lines = report.page(Some((last.id.clone(), last.position)), LINES_PER_TRANSACTION).await?;
    }
    Ok(())
}
