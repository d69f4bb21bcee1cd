//! Meter accounts: the sum of each source's final, managed lines for each customer, and the meter at which they began.

use std::collections::BTreeMap;

use quire_proto::id::Millis;
use sqlx::AnyConnection;

use crate::billing::usage::{CounterSnapshot, UsageLine};
use crate::database::insert_all;
use crate::model::units::signed;
use crate::model::{CustomerKey, SiteKey};

/// A row of `meter_accounts`.
#[derive(Clone, Debug, sqlx::FromRow)]
pub(crate) struct MeterAccount {
    pub(crate) source: i64,
    pub(crate) customer: CustomerKey,
    pub(crate) opening_ms: i64,
    opening_total: i64,
    opening_mono: i64,
    opening_color: i64,
    total: i64,
    mono: i64,
    color: i64,
    pub(crate) last_total: i64,
}

/// The total, mono and colour at which billing meters begin. The total is at least the sum of the other two.
pub(crate) fn opening_meters(meter: &CounterSnapshot) -> [i64; 3] {
    let total = meter.counters.total.map_or(0, signed);
    let mono = meter.counters.mono.map_or(0, signed);
    let color = meter.counters.color.map_or(0, signed);

    [total.max(mono.saturating_add(color)), mono, color]
}

impl MeterAccount {
    pub(crate) fn opening(&self) -> [i64; 3] {
        [self.opening_total, self.opening_mono, self.opening_color]
    }

    pub(crate) fn billed(&self) -> [i64; 3] {
        [self.total, self.mono, self.color]
    }
}

/// What one bill adds to an account. Its opening values count only if the account is new.
struct AccountUpdate {
    opening_ms: i64,
    opening: [i64; 3],
    billed: [i64; 3],
    last_total: i64,
}

/// Adds a site's lines that become final to their accounts. Each device's lines must be in time order.
pub(crate) async fn add(
    db: &mut AnyConnection,
    site: SiteKey,
    lines: impl Iterator<Item = UsageLine>,
) -> Result<(), sqlx::Error> {
    let sources =
        sqlx::query_as::<_, (String, i64)>("SELECT device, key FROM machine_sources WHERE site = $1");
    let sources = BTreeMap::from_iter(sources.bind(site).fetch_all(&mut *db).await?);

    let mut updates = BTreeMap::<(i64, CustomerKey), AccountUpdate>::new();
    for line in lines.filter(|line| line.managed) {
        let Some(&source) = sources.get(&line.id) else { continue };
        let update = updates.entry((source, line.basis.customer_key)).or_insert_with(|| AccountUpdate {
            opening_ms: line.start.at.parse().map_or(0, |at: Millis| signed(at.0)),
            opening: opening_meters(&line.start),
            billed: [0; 3],
            last_total: 0,
        });

        for (sum, pages) in update.billed.iter_mut().zip(line.used.pages()) {
            *sum = sum.saturating_add(pages);
        }
        update.last_total = line.end.counters.total.map_or(0, signed);
    }

    let into = "meter_accounts (source, customer, opening_ms, opening_total, opening_mono, opening_color, total, mono, color, last_total)";
    let on_conflict =
        "ON CONFLICT (source, customer) DO UPDATE SET total = meter_accounts.total + excluded.total,
             mono = meter_accounts.mono + excluded.mono, color = meter_accounts.color + excluded.color, last_total = excluded.last_total";
    insert_all(db, into, on_conflict, &Vec::from_iter(updates), |insert, ((source, customer), update)| {
        let numbers = [update.opening_ms]
            .into_iter()
            .chain(update.opening)
            .chain(update.billed)
            .chain([update.last_total]);
        // No meter is near this bound. It keeps a device's wrong value from overflowing the sums.
        let numbers = numbers.map(|number: i64| number.clamp(-(1 << 50), 1 << 50));
        numbers.fold(insert.bind(*source).bind(*customer), |insert, number| insert.bind(number))
    })
    .await
}

/// Moves the accounts of the source `dropped` to the source `kept`. Where both have one for a customer, the account
/// with the higher meter survives, so that a feed's meter does not fall.
pub(crate) async fn hand_over(db: &mut AnyConnection, dropped: i64, kept: i64) -> Result<(), sqlx::Error> {
    let lower = sqlx::query(
        "DELETE FROM meter_accounts WHERE source = $2 AND opening_total + total <
             (SELECT d.opening_total + d.total FROM meter_accounts d WHERE d.source = $1 AND d.customer = meter_accounts.customer)",
    );
    lower.bind(dropped).bind(kept).execute(&mut *db).await?;

    let update = sqlx::query(
        "UPDATE meter_accounts SET source = $2 WHERE source = $1 AND customer NOT IN (SELECT k.customer FROM meter_accounts k WHERE k.source = $2)",
    );
    update.bind(dropped).bind(kept).execute(&mut *db).await?;

    sqlx::query("DELETE FROM meter_accounts WHERE source = $1").bind(dropped).execute(db).await.map(drop)
}
