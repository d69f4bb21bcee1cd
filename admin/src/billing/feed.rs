//! The rows of the meter feed, as a view of the lines of recent periods.
//!
//! A *stay* is a run of managed lines of one machine and customer, each beginning at the meter at which the one before ended. It has an
//! opening row, and a closing row or, while it lasts, a row with its latest meters.
//!
//! Invariant: a machine's billing meters at a customer differ between any two rows by exactly the pages on the lines in between.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::id::Millis;
use quire_proto::reading::{ExtraCounter, split_extra_counters};
use serde::Serialize;

use crate::billing::ledger::accounts::{MeterAccount, opening_meters};
use crate::billing::pages::UsedCounters;
use crate::billing::report::{UsagePeriod, UsageQuery, usage_report};
use crate::billing::usage::{CounterSnapshot, UsageLine};
use crate::database::AdminStoreError;
use crate::model::ActionError;
use crate::model::device::decode_reading;
use crate::model::packed_reading::unpack;
use crate::model::period::DAY_MS;
use crate::model::units::signed;
use crate::secret;
use crate::store::AdminStore;
use crate::store::reading_origins::of_device_sql;

/// A feed has the changes of the periods that ended within this time, so that a monthly one misses none.
const CHANGES_MS: u64 = 35 * DAY_MS;
/// A period can change for four days after its end, and a closing bill for one more.
const CLOSING_MS: u64 = 5 * DAY_MS;

/// What a row's meters are to its stay.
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
    /// What they are to the stay.
    pub kind: FeedRowKind,
    /// Its `end` is what the machine showed.
    pub line: UsageLine,
    /// The billing meters: total, mono and colour.
    pub billing: [Option<i64>; 3],
    /// How often the machine's own meters changed by other pages than were counted, or went back behind a row that was sent.
    pub resets: u32,
    /// Those of the reading that gave its meters, if they were asked for.
    pub extra_counters: Vec<ExtraCounter>,
}

/// The time of a feed, and what its receiver has.
#[derive(Clone, Debug)]
pub struct FeedQuery {
    /// The present time.
    pub now: Millis,
    /// Latest meters that are older are left out.
    pub max_age_days: u16,
    /// The time of the receiver's last feed, and its [`FeedOutcome::events`].
    pub sent: Option<(Millis, BTreeSet<u64>)>,
}

/// What a feed had.
#[derive(Debug, Default)]
pub struct FeedOutcome {
    /// Hashes of the opening rows, closing rows and resets that the receiver has with it.
    pub events: BTreeSet<u64>,
    /// The machines with a row.
    pub machines: u64,
    /// The machines whose latest meters are too old.
    pub left_out: u64,
}

/// What is known of one machine.
#[derive(Default)]
struct MachineLines {
    lines: Vec<UsageLine>,
    accounts: Vec<MeterAccount>,
    /// It has moved, or a user has dated its contract.
    has_changes: bool,
}

fn shown(meter: &CounterSnapshot) -> [Option<u64>; 3] {
    [meter.counters.total, meter.counters.mono, meter.counters.color]
}

fn add(sum: &mut [i64; 3], pages: [i64; 3]) {
    sum.iter_mut().zip(pages).for_each(|(sum, pages)| *sum = sum.saturating_add(pages));
}

/// How often the machine's own meters on a line do not tell its pages.
fn breaks(line: &UsageLine) -> u32 {
    let rise =
        line.start.counters.total.zip(line.end.counters.total).map(|(start, end)| end.saturating_sub(start));
    let [start, end] = [&line.start, &line.end]
        .map(|it| UsedCounters::from(it.counters.clone()).unclassified.unwrap_or(0).max(0));
    line.resets.max(u32::from(rise.is_some_and(|rise| Some(rise) != line.counted.total) || end < start))
}

impl MachineLines {
    /// A customer's billing meters before the first of the lines.
    fn first_meters(&self, customer: i64) -> [i64; 3] {
        let own = || self.lines.iter().filter(|line| line.managed && line.basis.customer_key == customer);
        let accounts = || self.accounts.iter().filter(|account| account.customer == customer);
        let first_open =
            own().filter(|line| !line.is_final).map(|line| &line.start).min_by_key(|start| &start.at);
        let mut meters = match accounts().min_by_key(|account| account.opening_ms) {
            Some(first) => first.opening(),
            None => first_open.or(own().next_back().map(|last| &last.end)).map_or([0; 3], opening_meters),
        };
        accounts().for_each(|account| add(&mut meters, account.billed()));
        own()
            .filter(|line| line.is_final)
            .for_each(|line| add(&mut meters, line.used.pages().map(i64::saturating_neg)));
        meters
    }

    /// Its stays in time order.
    fn stays(&self) -> Vec<Vec<&UsageLine>> {
        let (mut stays, mut is_open) = (Vec::<Vec<&UsageLine>>::new(), false);
        for line in &self.lines {
            let stay = stays.last_mut().filter(|_| is_open);
            match stay.as_ref().and_then(|stay| stay.last().copied()).zip(stay) {
                Some((last, _)) if !line.managed => is_open = (last.key, &last.id) != (line.key, &line.id),
                Some((last, stay))
                    if last.basis.customer_key == line.basis.customer_key
                        && shown(&last.end) == shown(&line.start) =>
                {
                    stay.push(line)
                }
                _ if line.managed => {
                    stays.push(vec![line]);
                    is_open = true;
                }
                _ => {}
            }
        }
        stays
    }
}

/// A feed while its rows are made. No I/O.
struct FeedWriter<'a> {
    query: &'a FeedQuery,
    /// The changes in periods that ended by then are history.
    since: Millis,
    oldest: String,
    outcome: FeedOutcome,
}

impl FeedWriter<'_> {
    fn is_current(&self, line: &UsageLine) -> bool {
        (line.basis.span.from..line.basis.span.to).contains(&self.query.now)
    }

    /// Whether a line was final before the receiver's last feed. Sites have different periods, so the lines before it may be missing.
    fn is_history(&self, line: &UsageLine) -> bool {
        line.is_final && line.basis.until <= self.since
    }

    /// Records an event of a line, and returns whether the receiver lacks it.
    fn is_news(&mut self, line: &UsageLine, event: impl std::fmt::Debug) -> bool {
        let name =
            format!("{} {} {event:?}", line.basis.customer_key, line.serial.as_ref().unwrap_or(&line.id));
        let hash =
            secret::sha256(name.as_bytes()).first_chunk().map_or(0, |first| u64::from_be_bytes(*first));
        self.outcome.events.insert(hash);
        self.query.sent.as_ref().map_or(line.basis.until > self.since, |(_, sent)| !sent.contains(&hash))
    }

    /// Whether the receiver may have a later meter than a stay's last one, because its end was recorded afterwards.
    fn was_sent_beyond(&self, last: &UsageLine, machine: &MachineLines) -> bool {
        let goes_on = |line: &UsageLine| {
            (line.key, &line.id) == (last.key, &last.id)
                && line.start.at == last.end.at
                && line.counted.total > Some(0)
        };
        self.query.sent.as_ref().is_some_and(|(at, _)| last.end.at < at.rfc3339())
            && machine.lines.iter().any(goes_on)
    }

    fn rows(&mut self, mut machine: MachineLines) -> Vec<FeedRow> {
        machine.lines.retain(|line| line.basis.span.from <= self.query.now && shown(&line.end) != [None; 3]);
        machine.lines.sort_by_cached_key(|it| {
            (self.is_current(it), it.end.at.clone(), it.start.at.clone(), it.basis.until)
        });
        let (mut rows, mut billing, stays) = (Vec::new(), BTreeMap::new(), machine.stays());
        for (n, stay) in stays.iter().enumerate() {
            let (first, last) = (stay[0], stay[stay.len() - 1]);
            let customer = first.basis.customer_key;
            let meters = billing.entry(customer).or_insert_with(|| machine.first_meters(customer));
            let start = *meters;
            stay.iter().for_each(|line| add(meters, line.used.pages()));
            let has = |of: fn(&UsedCounters) -> Option<i64>| stay.iter().any(|line| of(&line.used).is_some());
            let known = [true, has(|used| used.mono), has(|used| used.color)];
            let row = |kind, line: &UsageLine, end: &CounterSnapshot, meters: [i64; 3], resets| FeedRow {
                kind,
                line: UsageLine { end: end.clone(), ..line.clone() },
                billing: [0, 1, 2].map(|n| (known[n] || meters[n] != 0).then_some(meters[n])),
                resets,
                extra_counters: Vec::new(),
            };
            let (is_current, is_recent) = (self.is_current(last), last.end.at >= self.oldest);
            let is_idle = start == *meters && shown(&first.start) == shown(&last.end);
            // An idle machine that was always there is opened with its first pages, or its next meter.
            let may_open = (n > 0 && !self.is_history(first) || first.basis.until > self.since)
                && (!is_idle || is_recent || !is_current || machine.has_changes);
            let opens = may_open
                && self.is_news(first, (FeedRowKind::Opening, &first.start.at, shown(&first.start), start));
            if opens {
                let earlier = machine
                    .accounts
                    .iter()
                    .filter(|account| Millis(account.opening_ms.cast_unsigned()).rfc3339() < first.start.at);
                let before = match stays[..n].last().and_then(|stay| stay.last()) {
                    Some(line) => line.end.counters.total.map(signed),
                    None => earlier.map(|account| account.last_total).max(),
                };
                let has_gap = before.is_some() && before != first.start.counters.total.map(signed);
                rows.push(row(FeedRowKind::Opening, first, &first.start, start, has_gap.into()));
            }
            let kind = if is_current { FeedRowKind::Latest } else { FeedRowKind::Closing };
            let is_past = stays.get(n + 1).is_some_and(|next| self.is_history(next[0]));
            let is_new_closing = !is_current
                && !is_past
                && self.is_news(last, (kind, &last.end.at, shown(&last.end), *meters));
            let is_due = is_new_closing
                || is_recent && !(is_current && opens && is_idle && first.start.at == last.end.at);
            self.outcome.left_out += u64::from(is_current && !is_recent && !(opens && is_idle));
            if is_due {
                let mut resets = u32::from(is_new_closing && self.was_sent_beyond(last, &machine));
                for line in stay.iter().filter(|line| breaks(line) > 0) {
                    let unbilled = signed(line.end.counters.total.unwrap_or(0))
                        - signed(line.counted.total.unwrap_or(0));
                    resets += if self.is_news(line, (line.basis.until, line.resets, unbilled)) {
                        breaks(line)
                    } else {
                        0
                    };
                }
                rows.push(row(kind, last, &last.end, *meters, resets));
            }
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
}

/// Hands the rows of the customers in scope to `each`, those of a machine in time order. It holds the lines of one site at a time, and
/// those of the machines with several sources.
///
/// # Errors
/// That of `each`, or [`ActionError`] when the store fails.
pub async fn meter_feed<E: From<ActionError> + From<AdminStoreError>>(
    store: &AdminStore,
    query: &FeedQuery,
    each: impl FnMut(FeedRow) -> Result<(), E>,
) -> Result<FeedOutcome, E> {
    feed_rows(store, query, false, each).await
}

/// Like [`meter_feed`]. With `has_extra_counters`, each row costs a query for them.
pub(crate) async fn feed_rows<E: From<ActionError> + From<AdminStoreError>>(
    store: &AdminStore,
    query: &FeedQuery,
    has_extra_counters: bool,
    mut each: impl FnMut(FeedRow) -> Result<(), E>,
) -> Result<FeedOutcome, E> {
    let (now, max_age_ms) = (query.now, u64::from(query.max_age_days) * DAY_MS);
    let sent_ms = query.sent.as_ref().map_or(u64::MAX, |(at, _)| at.0.saturating_sub(CLOSING_MS));
    let since = Millis(now.0.saturating_sub(CHANGES_MS.max(max_age_ms)).min(sent_ms));
    let report = usage_report(store, &UsageQuery::new(UsagePeriod::Since(since)), Millis(now.0 + 1)).await?;
    let store = &report.store;
    let oldest = Millis(now.0.saturating_sub(max_age_ms)).rfc3339();
    let mut writer = FeedWriter { query, since, oldest, outcome: FeedOutcome::default() };
    let (mut shared, mut next) = (BTreeMap::<String, MachineLines>::new(), 0);
    for periods in report.sites.chunk_by(|one, other| one.site.key == other.site.key) {
        let mut lines = BTreeMap::<String, Vec<UsageLine>>::new();
        let mut keep = |line: UsageLine| {
            lines.entry(line.id.clone()).or_insert_with(|| Vec::with_capacity(periods.len())).push(line);
            Ok::<(), AdminStoreError>(())
        };
        for n in next..next + periods.len() {
            report.site_lines(n, ("", i64::MAX), &mut keep).await?;
        }
        next += periods.len();
        let (mut sources, mut accounts) =
            site_sources(store, periods[0].site.key).await.map_err(AdminStoreError::from)?;
        for (device, lines) in lines {
            let machine = match sources.remove(&device) {
                Some(source) if source.placed_ms > 0 => {
                    shared.entry(source.machine).or_default().lines.extend(lines);
                    continue;
                }
                Some(source) => MachineLines {
                    lines,
                    accounts: accounts.remove(&source.key).unwrap_or_default(),
                    has_changes: source.terms > 0,
                },
                // It was merged into another device.
                None if lines.iter().all(|line| line.is_final) => continue,
                None => MachineLines { lines, ..MachineLines::default() },
            };
            let mut rows = writer.rows(machine);
            if has_extra_counters {
                add_extra_counters(store, &mut rows).await.map_err(AdminStoreError::from)?;
            }
            rows.into_iter().try_for_each(&mut each)?;
        }
    }
    for (id, mut machine) in shared {
        let accounts = sqlx::query_as(
            "SELECT a.* FROM machine_sources m JOIN meter_accounts a ON a.source = m.key WHERE m.machine = $1",
        );
        let mut db = store.reader().await.map_err(AdminStoreError::from)?;
        machine.accounts = accounts.bind(id).fetch_all(&mut *db).await.map_err(AdminStoreError::from)?;
        drop(db);
        machine.accounts.retain(|account| store.sees_customer(account.customer));
        let mut rows = writer.rows(MachineLines { has_changes: true, ..machine });
        if has_extra_counters {
            add_extra_counters(store, &mut rows).await.map_err(AdminStoreError::from)?;
        }
        rows.into_iter().try_for_each(&mut each)?;
    }
    Ok(writer.outcome)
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
    site: i64,
) -> Result<(BTreeMap<String, FeedSourceRow>, BTreeMap<i64, Vec<MeterAccount>>), sqlx::Error> {
    let mut db = store.reader().await?;
    let sources = sqlx::query_as::<_, FeedSourceRow>(
        "SELECT m.device, m.key, m.machine, m.placed_ms, (SELECT count(*) FROM contract_terms t WHERE t.site = m.site AND t.device = m.device) AS terms
         FROM machine_sources m WHERE m.site = $1",
    );
    let sources = sources
        .bind(site)
        .fetch_all(&mut *db)
        .await?
        .into_iter()
        .map(|row| (row.device.clone(), row))
        .collect();
    let rows = sqlx::query_as::<_, MeterAccount>(
        "SELECT a.* FROM machine_sources m JOIN meter_accounts a ON a.source = m.key WHERE m.site = $1",
    );
    let mut accounts = BTreeMap::<i64, Vec<MeterAccount>>::new();
    for account in
        rows.bind(site).fetch_all(&mut *db).await?.into_iter().filter(|it| store.sees_customer(it.customer))
    {
        accounts.entry(account.source).or_default().push(account);
    }
    Ok((sources, accounts))
}
