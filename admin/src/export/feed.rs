//! Exports the meter feed (`billing::feed`) as a file.

use quire_proto::reading::EXTRA_COUNTERS;
use serde_json::{Value, json};

use crate::billing::feed::{FeedOutcome, FeedQuery, FeedRow, feed_rows};
use crate::billing::pages::UsedCounters;
use crate::export::ExportStyle;
use crate::export::spool::{ExportFile, ExportSpool, add_billing_meters};
use crate::model::ActionError;
use crate::store::AdminStore;

pub const DEFAULT_MAX_AGE_DAYS: u16 = 7;
const LONGEST_MAX_AGE_DAYS: u16 = 365;

/// The columns of a feed without a layout.
pub const FEED_COLUMNS: &[&str] = &[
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
    "row",
    "resets",
    "billing total",
    "billing mono",
    "billing color",
    "billing unclassified",
];

/// The keys of a usage line that describe a period. A feed has no period, so their columns stay empty.
const PERIOD_KEYS: [&str; 10] = [
    "from",
    "to",
    "start",
    "by_unit",
    "mono_sheets",
    "final",
    "silent",
    "adjusted",
    "billing_meters",
    "unclassified_reason",
];

/// Parses the age limit; an empty text is the default.
pub fn parse_max_age(days: &str) -> Result<u16, ActionError> {
    let days = days.trim();
    let days = if days.is_empty() { Some(DEFAULT_MAX_AGE_DAYS) } else { days.parse().ok() };
    days.filter(|days| (1..=LONGEST_MAX_AGE_DAYS).contains(days)).ok_or_else(|| {
        let why = format!("the age limit of readings is 1 to {LONGEST_MAX_AGE_DAYS} days");
        ActionError::invalid_field("max_age_days", why)
    })
}

/// Presents a feed row as a usage line whose `used` has the lifetime meters, so that the same columns apply.
fn row_json(FeedRow { kind, line, billing, resets, extra_counters }: &FeedRow) -> Value {
    let mut json = json!(line);
    if let Some(fields) = json.as_object_mut() {
        fields.retain(|key, _| !PERIOD_KEYS.contains(&key.as_str()));
    }

    let mut meters = UsedCounters::from(line.end.counters.clone());
    // Mono and colour can exceed a total that counts sheets, but no lifetime meter is negative.
    meters.unclassified.take_if(|pages| *pages < 0);
    json["used"] = json!(meters);
    json["row"] = json!(kind);
    json["resets"] = json!((*resets > 0).then_some(resets));
    json["typed"] = json!(line.end.typed.then_some(true));
    add_billing_meters(&mut json, *billing);

    for extra in extra_counters {
        if EXTRA_COUNTERS.iter().any(|(name, _)| *name == extra.name) {
            json["used"][extra.name.as_str()] = json!(extra.value);
        }
    }
    json
}

/// Whether a file has an extra counter, as a column or under a meter code.
fn has_extra_counters(style: &ExportStyle) -> bool {
    EXTRA_COUNTERS.iter().any(|(name, _)| {
        style.cells.meter_codes.contains_key(*name)
            || style.columns.iter().any(|column| column.column.replace(' ', "_") == *name)
    })
}

/// Writes the feed of the customers in scope. The file's `lines` and `left_out` count machines.
pub async fn export_feed(
    store: &AdminStore,
    style: ExportStyle,
    query: &FeedQuery,
) -> anyhow::Result<(ExportFile, FeedOutcome)> {
    let has_extras = has_extra_counters(&style);
    let mut spool = ExportSpool::start(store, style, |row: FeedRow| (row_json(&row), row.line)).await?;
    let outcome = feed_rows(store, query, has_extras, |row| spool.push(row)).await;
    // If the writer has failed, its error is the cause and takes precedence.
    let mut file = spool.finish().await?;
    let outcome = outcome?;

    file.lines = outcome.machines.saturating_sub(file.left_out);
    file.left_out += outcome.left_out;
    Ok((file, outcome))
}
