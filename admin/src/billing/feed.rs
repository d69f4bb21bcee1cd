//! The rows of the meter feed, as a view of the lines of recent periods.
//!
//! A *stay* is a run of managed lines of one machine and customer, each beginning at the meter at which the one before ended. It has an
//! opening row, and a closing row or, while it lasts, a row with its latest meters.
//!
//! Invariant: a machine's billing meters at a customer differ between any two rows by exactly the pages on the lines in between.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quire_proto::id::Millis;
use quire_proto::reading::{ExtraCounter, split_extra_counters};
use serde::Serialize;

use crate::billing::ledger::accounts::{MeterAccount, opening_meters};
use crate::billing::ledger::rows::DeviceRange;
use crate::billing::pages::UsedCounters;
use crate::billing::report::{UsagePeriod, UsageQuery, UsageReport, usage_report};
use crate::billing::usage::{CounterSnapshot, UsageLine};
use crate::database::AdminStoreError;
use crate::model::device::decode_reading;
use crate::model::packed_reading::unpack;
use crate::model::period::DAY_MS;
use crate::model::units::signed;
use crate::model::{ActionError, CustomerKey, SiteKey};
use crate::secret;
use crate::store::AdminStore;
use crate::store::reading_origins::of_device_sql;

/// A feed has the changes of the periods that ended within this time, so that a monthly feed misses none.
const CHANGES_MS: u64 = 35 * DAY_MS;
/// A period can change for four days after its end, and a closing bill for one more.
const CLOSING_MS: u64 = 5 * DAY_MS;

/// Which point of a stay a row's meters mark.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum FeedRowKind {
    /// The customer is billed from them on.
    Opening,
    /// The customer is billed up to them.
    Closing,
    /// The machine is still billed to this customer.
    Latest,
}

/// The meters of one machine at one time.
#[derive(Clone, Debug)]
pub struct FeedRow {
    pub kind: FeedRowKind,
    /// The line of the bill. Its `end` is replaced by the meters that the machine showed at this row's time.
    pub line: UsageLine,
    /// The billing meters: total, mono and colour.
    pub billing: [Option<i64>; 3],
    /// How often the machine's own meters changed by other pages than were counted, or fell below a row that was
    /// already sent.
    pub resets: u32,
    /// The extra counters of the reading that gave its meters, if the caller asked for them.
    pub extra_counters: Vec<ExtraCounter>,
}

/// The time of a feed, and what its receiver already has.
#[derive(Clone, Debug)]
pub struct FeedQuery {
    pub now: Millis,
    /// Latest meters that are older are left out.
    pub max_age_days: u16,
    /// The time of the receiver's last feed, and its [`FeedOutcome::events`].
    pub sent: Option<(Millis, BTreeSet<u64>)>,
}

/// The summary of a finished feed.
#[derive(Debug, Default)]
pub struct FeedOutcome {
    /// Hashes of the opening rows, closing rows and resets that the receiver has after this feed.
    pub events: BTreeSet<u64>,
    /// The machines with a row.
    pub machines: u64,
    /// The machines whose latest meters are too old.
    pub left_out: u64,
}

/// The lines and meter accounts of one machine.
#[derive(Default)]
struct MachineLines {
    lines: Vec<UsageLine>,
    accounts: Vec<MeterAccount>,
    /// It has moved, or a user has dated its contract.
    has_changes: bool,
}

/// Total, mono and colour as the machine showed them.
fn shown(meter: &CounterSnapshot) -> [Option<u64>; 3] {
    [meter.counters.total, meter.counters.mono, meter.counters.color]
}

fn add_pages(sum: &mut [i64; 3], pages: [i64; 3]) {
    sum.iter_mut().zip(pages).for_each(|(sum, pages)| *sum = sum.saturating_add(pages));
}

fn is_same_device(one: &UsageLine, other: &UsageLine) -> bool {
    one.key == other.key && one.id == other.id
}

/// The resets of a line. It counts at least one if the difference between the machine's own meters is not the line's pages.
fn meter_breaks(line: &UsageLine) -> u32 {
    let rise =
        line.start.counters.total.zip(line.end.counters.total).map(|(start, end)| end.saturating_sub(start));
    let total_differs = rise.is_some() && rise != line.counted.total;

    let unclassified =
        |meter: &CounterSnapshot| UsedCounters::from(meter.counters.clone()).unclassified.unwrap_or(0).max(0);
    let unclassified_fell = unclassified(&line.end) < unclassified(&line.start);
    let has_new_split = line.start.counters.color.is_some()
        && line.basis.start_split.since_ms != line.basis.end_split.since_ms;

    line.resets.max(u32::from(total_differs || unclassified_fell || has_new_split))
}

/// A stay, with the customer's billing meters at both of its ends.
struct Stay<'a> {
    /// Never empty.
    lines: Vec<&'a UsageLine>,
    billing_at_start: [i64; 3],
    billing_at_end: [i64; 3],
}

impl Stay<'_> {
    fn first_line(&self) -> &UsageLine {
        self.lines[0]
    }

    fn last_line(&self) -> &UsageLine {
        self.lines[self.lines.len() - 1]
    }

    /// Whether neither the billing meters nor the machine's own meters changed.
    fn is_idle(&self) -> bool {
        self.billing_at_start == self.billing_at_end
            && shown(&self.first_line().start) == shown(&self.last_line().end)
    }

    fn row(&self, kind: FeedRowKind, resets: u32) -> FeedRow {
        let is_opening = kind == FeedRowKind::Opening;
        let line = if is_opening { self.first_line() } else { self.last_line() };
        let meter = if is_opening { &line.start } else { &line.end };
        let billing = if is_opening { self.billing_at_start } else { self.billing_at_end };

        let has_mono = self.lines.iter().any(|line| line.used.mono.is_some());
        let has_color = self.lines.iter().any(|line| line.used.color.is_some());
        let is_known = [true, has_mono, has_color];

        FeedRow {
            kind,
            line: UsageLine { end: meter.clone(), ..line.clone() },
            billing: [0, 1, 2].map(|n| (is_known[n] || billing[n] != 0).then_some(billing[n])),
            resets,
            extra_counters: Vec::new(),
        }
    }
}

impl MachineLines {
    /// A customer's billing meters before the first of the lines.
    fn first_meters(&self, customer: CustomerKey) -> [i64; 3] {
        let own = || self.lines.iter().filter(|line| line.managed && line.basis.customer_key == customer);
        let accounts = || self.accounts.iter().filter(|account| account.customer == customer);

        let first_open =
            own().filter(|line| !line.is_final).map(|line| &line.start).min_by_key(|start| &start.at);
        let mut meters = match accounts().min_by_key(|account| account.opening_ms) {
            Some(first) => first.opening(),
            None => first_open.or(own().next_back().map(|last| &last.end)).map_or([0; 3], opening_meters),
        };

        // The accounts include the final lines, which the stays add again.
        for account in accounts() {
            add_pages(&mut meters, account.billed());
        }
        for line in own().filter(|line| line.is_final) {
            add_pages(&mut meters, line.used.pages().map(i64::saturating_neg));
        }
        meters
    }

    /// The lines of each stay, in time order.
    fn lines_by_stay(&self) -> Vec<Vec<&UsageLine>> {
        let mut stays = Vec::<Vec<&UsageLine>>::new();
        // The last line of the last stay, while a further line may continue it.
        let mut open_end: Option<&UsageLine> = None;

        for line in &self.lines {
            if !line.managed {
                // An unmanaged line ends the stay only if it belongs to the same device.
                open_end = open_end.filter(|last| !is_same_device(last, line));
                continue;
            }

            let continues = open_end.is_some_and(|last| {
                last.basis.customer_key == line.basis.customer_key && shown(&last.end) == shown(&line.start)
            });
            match stays.last_mut() {
                Some(stay) if continues => stay.push(line),
                _ => stays.push(vec![line]),
            }
            open_end = Some(line);
        }
        stays
    }

    /// The machine's stays in time order. A customer's billing meters continue from one of its stays to the next.
    fn stays(&self) -> Vec<Stay<'_>> {
        let mut billing_by_customer = BTreeMap::<CustomerKey, [i64; 3]>::new();
        let mut stays = Vec::new();

        for lines in self.lines_by_stay() {
            let customer = lines[0].basis.customer_key;
            let billing = billing_by_customer.entry(customer).or_insert_with(|| self.first_meters(customer));

            let billing_at_start = *billing;
            for line in &lines {
                add_pages(billing, line.used.pages());
            }
            stays.push(Stay { lines, billing_at_start, billing_at_end: *billing });
        }
        stays
    }

    /// Whether a stay begins at another total than the one with which the previous stay, or else the earlier accounts, ended.
    fn has_gap_before(&self, stay: &Stay<'_>, previous: Option<&Stay<'_>>) -> bool {
        let start = &stay.first_line().start;
        let total_before = match previous {
            Some(previous) => previous.last_line().end.counters.total.map(signed),
            None => self
                .accounts
                .iter()
                .filter(|account| Millis(account.opening_ms.cast_unsigned()).rfc3339() < start.at)
                .map(|account| account.last_total)
                .max(),
        };

        total_before.is_some() && total_before != start.counters.total.map(signed)
    }
}

/// Turns each machine's lines into the rows of a feed. No I/O.
struct FeedWriter<'a> {
    query: &'a FeedQuery,
    /// The changes in periods that ended by then are history.
    since: Millis,
    /// Latest meters from before this time, in RFC 3339, are left out.
    oldest: String,
    outcome: FeedOutcome,
}

impl FeedWriter<'_> {
    fn is_current(&self, line: &UsageLine) -> bool {
        (line.basis.span.from..line.basis.span.to).contains(&self.query.now)
    }

    fn has_recent_meter(&self, line: &UsageLine) -> bool {
        line.end.at >= self.oldest
    }

    /// Whether a line was final before the receiver's last feed. Sites have different periods, so the lines before it may be missing.
    fn is_history(&self, line: &UsageLine) -> bool {
        line.is_final && line.basis.until <= self.since
    }

    /// Records an event of a line, and returns whether the receiver lacks it. The event's `Debug` text goes into the stored hash.
    fn record_event(&mut self, line: &UsageLine, event: impl std::fmt::Debug) -> bool {
        let name =
            format!("{} {} {event:?}", line.basis.customer_key, line.serial.as_ref().unwrap_or(&line.id));
        let hash =
            secret::sha256(name.as_bytes()).first_chunk().map_or(0, |first| u64::from_be_bytes(*first));
        self.outcome.events.insert(hash);

        match &self.query.sent {
            Some((_, sent)) => !sent.contains(&hash),
            None => line.basis.until > self.since,
        }
    }

    /// Whether the receiver may have a later meter than a stay's last one, because its end was recorded afterwards.
    fn was_sent_beyond(&self, last: &UsageLine, machine: &MachineLines) -> bool {
        let continues_last = |line: &UsageLine| {
            is_same_device(line, last) && line.start.at == last.end.at && line.counted.total > Some(0)
        };

        self.query.sent.as_ref().is_some_and(|(at, _)| last.end.at < at.rfc3339())
            && machine.lines.iter().any(continues_last)
    }

    /// The opening row of a stay, if the receiver lacks it.
    fn opening_row(
        &mut self,
        machine: &MachineLines,
        stay: &Stay<'_>,
        previous: Option<&Stay<'_>>,
    ) -> Option<FeedRow> {
        let first = stay.first_line();
        let last = stay.last_line();

        let is_in_range = (previous.is_some() && !self.is_history(first)) || first.basis.until > self.since;
        // An idle machine that was always there is opened only with its first pages, or its next meter.
        let is_dormant =
            stay.is_idle() && !self.has_recent_meter(last) && self.is_current(last) && !machine.has_changes;
        if !is_in_range || is_dormant {
            return None;
        }

        let event = (FeedRowKind::Opening, &first.start.at, shown(&first.start), stay.billing_at_start);
        if !self.record_event(first, event) {
            return None;
        }

        let has_gap = machine.has_gap_before(stay, previous);
        Some(stay.row(FeedRowKind::Opening, u32::from(has_gap)))
    }

    /// The closing row of a stay or the row with its latest meters, if that is due. `is_opened` says that this feed has the stay's
    /// opening row.
    fn end_row(
        &mut self,
        machine: &MachineLines,
        stay: &Stay<'_>,
        next: Option<&Stay<'_>>,
        is_opened: bool,
    ) -> Option<FeedRow> {
        let last = stay.last_line();
        let is_current = self.is_current(last);
        let is_recent = self.has_recent_meter(last);
        let kind = if is_current { FeedRowKind::Latest } else { FeedRowKind::Closing };

        let is_past = next.is_some_and(|next| self.is_history(next.first_line()));
        let is_new_closing = !is_current
            && !is_past
            && self.record_event(last, (kind, &last.end.at, shown(&last.end), stay.billing_at_end));

        let opening_has_same_meters = is_opened && stay.is_idle();
        if is_current && !is_recent && !opening_has_same_meters {
            self.outcome.left_out += 1;
        }

        let repeats_opening =
            is_current && opening_has_same_meters && stay.first_line().start.at == last.end.at;
        let is_due = is_new_closing || (is_recent && !repeats_opening);
        if !is_due {
            return None;
        }

        let went_back = is_new_closing && self.was_sent_beyond(last, machine);
        let resets = u32::from(went_back) + self.record_breaks(stay);
        Some(stay.row(kind, resets))
    }

    /// Records the meter breaks of a stay as events, and returns how many of them the receiver lacks.
    fn record_breaks(&mut self, stay: &Stay<'_>) -> u32 {
        let mut new_breaks = 0;
        for line in &stay.lines {
            let breaks = meter_breaks(line);
            if breaks == 0 {
                continue;
            }

            let unbilled =
                signed(line.end.counters.total.unwrap_or(0)) - signed(line.counted.total.unwrap_or(0));
            if self.record_event(line, (line.basis.until, line.resets, unbilled)) {
                new_breaks += breaks;
            }
        }
        new_breaks
    }

    fn rows(&mut self, mut machine: MachineLines) -> Vec<FeedRow> {
        machine.lines.retain(|line| line.basis.span.from <= self.query.now && shown(&line.end) != [None; 3]);
        machine.lines.sort_by_cached_key(|line| {
            (self.is_current(line), line.end.at.clone(), line.start.at.clone(), line.basis.until)
        });

        let stays = machine.stays();
        let mut rows = Vec::new();
        for (n, stay) in stays.iter().enumerate() {
            let opening = self.opening_row(&machine, stay, stays[..n].last());
            let end = self.end_row(&machine, stay, stays.get(n + 1), opening.is_some());
            rows.extend(opening);
            rows.extend(end);
        }

        self.outcome.machines += u64::from(!rows.is_empty());
        rows
    }
}

/// A row of `machine_sources`.
#[derive(sqlx::FromRow)]
struct FeedSourceRow {
    device: String,
    key: i64,
    machine: String,
    placed_ms: i64,
    terms: i64,
    /// 1 if it is new, and has yet to be compared with the other sources of its family.
    unmatched: i64,
}

/// Passes the rows of the customers in scope to `each`, those of one machine in time order. It keeps in memory only
/// the lines of one site, and those of the machines with several sources.
pub async fn meter_feed<E: From<ActionError> + From<AdminStoreError>>(
    store: &AdminStore,
    query: &FeedQuery,
    each: impl FnMut(FeedRow) -> Result<(), E>,
) -> Result<FeedOutcome, E> {
    feed_rows(store, query, false, each).await
}

/// Like [`meter_feed`]. With `has_extra_counters`, it loads each row's extra counters, at one query a row.
pub(crate) async fn feed_rows<E: From<ActionError> + From<AdminStoreError>>(
    store: &AdminStore,
    query: &FeedQuery,
    has_extra_counters: bool,
    mut each: impl FnMut(FeedRow) -> Result<(), E>,
) -> Result<FeedOutcome, E> {
    let now = query.now;
    let max_age_ms = u64::from(query.max_age_days) * DAY_MS;
    let sent_ms = query.sent.as_ref().map_or(u64::MAX, |(at, _)| at.0.saturating_sub(CLOSING_MS));
    let since = Millis(now.0.saturating_sub(CHANGES_MS.max(max_age_ms)).min(sent_ms));

    let report = usage_report(store, &UsageQuery::new(UsagePeriod::Since(since)), Millis(now.0 + 1)).await?;
    let store = &report.store;
    let oldest = Millis(now.0.saturating_sub(max_age_ms)).rfc3339();
    let mut writer = FeedWriter { query, since, oldest, outcome: FeedOutcome::default() };

    // Machines with several sources are collected, and get their rows after the last site.
    let mut shared = BTreeMap::<String, MachineLines>::new();
    let mut first_period = 0;
    for periods in report.sites.chunk_by(|one, other| one.site.key == other.site.key) {
        let lines = lines_by_device(&report, first_period..first_period + periods.len()).await?;
        first_period += periods.len();
        let (mut sources, mut accounts) =
            site_sources(store, periods[0].site.key).await.map_err(AdminStoreError::from)?;

        for (device, lines) in lines {
            // A device without a source was merged into another one, or arrived after the report matched the machines.
            // Such a new device waits for the next feed: it may be an imported or moved machine, and the receiver
            // would bill the step from that machine's meters to a second opening row.
            let Some(source) = sources.remove(&device).filter(|source| source.unmatched == 0) else {
                continue;
            };
            if source.placed_ms > 0 {
                shared.entry(source.machine).or_default().lines.extend(lines);
                continue;
            }

            let accounts = accounts.remove(&source.key).unwrap_or_default();
            let machine = MachineLines { lines, accounts, has_changes: source.terms > 0 };
            let mut rows = writer.rows(machine);
            if has_extra_counters {
                add_extra_counters(store, &mut rows).await.map_err(AdminStoreError::from)?;
            }
            rows.into_iter().try_for_each(&mut each)?;
        }
    }

    for (id, mut machine) in shared {
        machine.accounts = machine_accounts(store, id).await.map_err(AdminStoreError::from)?;
        let mut rows = writer.rows(MachineLines { has_changes: true, ..machine });
        if has_extra_counters {
            add_extra_counters(store, &mut rows).await.map_err(AdminStoreError::from)?;
        }
        rows.into_iter().try_for_each(&mut each)?;
    }
    Ok(writer.outcome)
}

/// The lines of a range of a report's periods, by device id.
async fn lines_by_device(
    report: &UsageReport,
    periods: Range<usize>,
) -> Result<BTreeMap<String, Vec<UsageLine>>, AdminStoreError> {
    let period_count = periods.len();
    let mut lines = BTreeMap::<String, Vec<UsageLine>>::new();
    let mut keep = |line: UsageLine| {
        lines.entry(line.id.clone()).or_insert_with(|| Vec::with_capacity(period_count)).push(line);
        Ok::<(), AdminStoreError>(())
    };

    for n in periods {
        report.site_lines(n, DeviceRange::ALL, &mut keep).await?;
    }
    Ok(lines)
}

/// The accounts in scope of all sources of a machine.
async fn machine_accounts(store: &AdminStore, machine: String) -> Result<Vec<MeterAccount>, sqlx::Error> {
    let accounts = sqlx::query_as(
        "SELECT a.* FROM machine_sources m JOIN meter_accounts a ON a.source = m.key WHERE m.machine = $1",
    );
    let mut accounts: Vec<MeterAccount> =
        accounts.bind(machine).fetch_all(&mut *store.reader().await?).await?;

    accounts.retain(|account| store.sees_customer(account.customer));
    Ok(accounts)
}

/// Gives each row the extra counters of the reading that its meters are from. Typed meters have none.
async fn add_extra_counters(store: &AdminStore, rows: &mut [FeedRow]) -> Result<(), sqlx::Error> {
    for row in rows {
        let Ok(at) = row.line.end.at.parse::<jiff::Timestamp>() else { continue };
        if row.line.end.typed {
            continue;
        }

        let stored: Option<Vec<u8>> = sqlx::query_scalar(concat!(
            "SELECT reading FROM packed_readings WHERE ",
            of_device_sql!("$1", "$2"),
            " AND at_ms = $3 ORDER BY key DESC LIMIT 1"
        ))
        .bind(row.line.key)
        .bind(row.line.id.clone())
        .bind(at.as_millisecond())
        .fetch_optional(&mut *store.reader().await?)
        .await?;
        if let Some(stored) = stored {
            row.extra_counters = split_extra_counters(decode_reading(&unpack(stored)).others).1;
        }
    }
    Ok(())
}

/// A site's sources by device, and their accounts in scope by source.
async fn site_sources(
    store: &AdminStore,
    site: SiteKey,
) -> Result<(BTreeMap<String, FeedSourceRow>, BTreeMap<i64, Vec<MeterAccount>>), sqlx::Error> {
    let mut db = store.reader().await?;
    let sources = sqlx::query_as::<_, FeedSourceRow>(
        "SELECT m.device, m.key, m.machine, m.placed_ms, (SELECT count(*) FROM contract_terms t WHERE t.site = m.site AND t.device = m.device) AS terms,
             CAST(CASE WHEN m.stale_ms IS NOT NULL AND m.placed_ms = 0
                 AND EXISTS (SELECT 1 FROM machine_sources o WHERE o.family = m.family AND o.key <> m.key)
                 THEN 1 ELSE 0 END AS BIGINT) AS unmatched
         FROM machine_sources m WHERE m.site = $1",
    );
    let sources = sources.bind(site).fetch_all(&mut *db).await?;
    let sources = sources.into_iter().map(|row| (row.device.clone(), row)).collect();

    let rows = sqlx::query_as::<_, MeterAccount>(
        "SELECT a.* FROM machine_sources m JOIN meter_accounts a ON a.source = m.key WHERE m.site = $1",
    );
    let mut accounts = BTreeMap::<i64, Vec<MeterAccount>>::new();
    for account in rows.bind(site).fetch_all(&mut *db).await? {
        if store.sees_customer(account.customer) {
            accounts.entry(account.source).or_default().push(account);
        }
    }
    Ok((sources, accounts))
}
