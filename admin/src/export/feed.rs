//! The meter feed: the latest lifetime meters of each managed machine, with the date of that reading.
//!
//! It is the usage report of one instant, so a machine appears once, at the place where it is billed. A machine that was removed
//! within the age limit follows with its last meter, which the accounting system would otherwise never get.

use quire_proto::id::Millis;
use serde_json::{Value, json};

use crate::billing::pages::UsedCounters;
use crate::billing::report::{UsagePeriod, UsageQuery, usage_report};
use crate::billing::usage::UsageLine;
use crate::database::{int, uint};
use crate::export::ExportStyle;
use crate::export::spool::{ExportFile, export_lines};
use crate::list::ManagedFilter;
use crate::model::ActionError;
use crate::model::period::{DAY_MS, Period};
use crate::store::AdminStore;

pub(crate) const DEFAULT_MAX_AGE_DAYS: u16 = 7;
const LONGEST_MAX_AGE_DAYS: u16 = 365;

/// The columns of a feed without a layout.
pub(crate) const FEED_COLUMNS: &[&str] = &[
    "account number",
    "customer",
    "site",
    "equipment id",
    "serial",
    "model",
    "reading day",
    "total",
    "mono",
    "color",
    "unclassified",
    "unit",
    "typed",
];

/// The keys of a usage line that describe a period. Their columns stay empty.
const PERIOD_KEYS: [&str; 10] = [
    "from",
    "to",
    "start",
    "by_unit",
    "mono_sheets",
    "resets",
    "silent",
    "adjusted",
    "billing_meters",
    "unclassified_reason",
];

/// Parses the age limit; an empty text is the default.
pub(crate) fn parse_max_age(days: &str) -> Result<u16, ActionError> {
    let days = if days.trim().is_empty() { Some(DEFAULT_MAX_AGE_DAYS) } else { days.trim().parse().ok() };
    days.filter(|days| (1..=LONGEST_MAX_AGE_DAYS).contains(days)).ok_or_else(|| {
        ActionError::Invalid(format!("the age limit of readings is 1 to {LONGEST_MAX_AGE_DAYS} days"))
    })
}

fn lifetime_json(line: &UsageLine) -> Value {
    let mut json = json!(line);
    if let Some(fields) = json.as_object_mut() {
        fields.retain(|key, _| !PERIOD_KEYS.contains(&key.as_str()));
    }
    let mut meters = UsedCounters::from(line.end.counters.clone());
    // Mono and colour can exceed a total that counts sheets, but no lifetime meter is negative.
    meters.unclassified.take_if(|pages| *pages < 0);
    json["used"] = json!(meters);
    json
}

/// The machines that were removed between `$1` and `$2`, and stand nowhere else now.
const ENDED_SQL: &str = "SELECT s.name, t.device, t.from_ms FROM contract_terms t JOIN sites s ON s.key = t.site
    JOIN machine_sources m ON m.site = t.site AND m.device = t.device AND m.role = 0
    WHERE t.state = 2 AND t.from_ms >= $1 AND t.from_ms =
        (SELECT max(from_ms) FROM contract_terms l WHERE l.site = t.site AND l.device = t.device AND l.from_ms <= $2)
    ORDER BY 1, 2";

/// The machines that are managed in the last millisecond before `to`.
fn managed_before(to: Millis) -> UsageQuery {
    let instant = Period { from: Millis(to.0.saturating_sub(1)), to };
    UsageQuery { managed: ManagedFilter::Yes, ..UsageQuery::new(UsagePeriod::Exact(instant)) }
}

/// Writes the feed of the customers in scope.
pub(crate) async fn export_feed(
    store: &AdminStore,
    style: ExportStyle,
    max_age_days: u16,
    now: Millis,
) -> anyhow::Result<ExportFile> {
    let oldest = Millis(now.0.saturating_sub(u64::from(max_age_days) * DAY_MS));
    let until = Millis(now.0 + 1);
    let mut reports = vec![usage_report(store, &managed_before(until), until).await?];
    let ended = sqlx::query_as::<_, (String, String, i64)>(store.scoped(ENDED_SQL));
    for (site, device, at_ms) in ended.bind(int(oldest.0)?).bind(int(now.0)?).fetch_all(&store.read).await? {
        let query = UsageQuery { devices: Some(vec![(site, device)]), ..managed_before(Millis(uint(at_ms))) };
        reports.push(usage_report(store, &query, until).await?);
    }
    let recent = move |line: &UsageLine| {
        let meters = &line.end.counters;
        let has_meter = meters.total.or(meters.mono).or(meters.color).is_some();
        (has_meter && line.end.at.parse::<Millis>().is_ok_and(|at| at >= oldest)).then(|| lifetime_json(line))
    };
    export_lines(store, &reports, style, recent).await
}
