//! Marks: the tally at which each source's last final entry ended (the table `billed`).
//!
//! A mark above the source's running total is a credit, which its next pages use up.
//!
//! Invariant: when readings move to another device, the marks of both are redistributed, and no billed page is lost.

use std::collections::BTreeMap;

use prost::Message as _;
use quire_proto::store::Tally;
use sqlx::{Any, Transaction};

use crate::billing::ledger::history::MeterHistory;
use crate::billing::ledger::load;
use crate::billing::ledger::rows::LedgerRow;
use crate::billing::ledger::typed_chain::LedgerMeter;
use crate::database::{insert_all, uint};
use crate::equipment::terms::{ContractState, ContractTerms};
use crate::model::{SiteKey, tally};
use crate::store::tallies;

type Tx<'t, 'c> = &'t mut Transaction<'c, Any>;

/// Sets the marks of a site's devices to the end of their last rows, which become final at `until_ms`.
pub(crate) async fn advance(
    tx: Tx<'_, '_>,
    site: SiteKey,
    until_ms: i64,
    rows: &[LedgerRow],
) -> Result<(), sqlx::Error> {
    let last_rows: BTreeMap<&str, &LedgerRow> =
        rows.iter().map(|row| (row.labels.id.as_str(), row)).collect();
    let last_rows = Vec::from_iter(last_rows.into_values());

    let into = "billed (site, device, tally, through_ms, typed)";
    let on_conflict = "ON CONFLICT (site, device) DO UPDATE SET tally = excluded.tally, through_ms = excluded.through_ms, typed = excluded.typed";
    insert_all(tx, into, on_conflict, &last_rows, |insert, LedgerRow { labels, entry, open, .. }| {
        // A device that was read again only after the period is billed up to its last meter, not up to the period's end.
        let through_ms = match open.and_then(|open| open.read_ms) {
            Some(read_ms) if read_ms > until_ms => entry.end.tally.at_ms.cast_signed().min(until_ms),
            read_ms => read_ms.unwrap_or(until_ms),
        };
        insert
            .bind(site)
            .bind(&labels.id)
            .bind(entry.end.tally.encode_to_vec())
            .bind(through_ms)
            .bind(i64::from(entry.end.is_typed))
    })
    .await
}

async fn get(tx: Tx<'_, '_>, site: SiteKey, device: &str) -> Result<Option<LedgerMeter>, sqlx::Error> {
    let mark = sqlx::query_as("SELECT tally, typed FROM billed WHERE site = $1 AND device = $2");
    let mark: Option<(Vec<u8>, i64)> = mark.bind(site).bind(device).fetch_optional(&mut **tx).await?;
    Ok(mark.map(|(stored, typed)| LedgerMeter::decode(&stored, typed == 1)))
}

/// Stores a device's mark. The next bill shows it as its start meter, so `is_typed` is that of the meter whose time and
/// values it has.
async fn put(
    tx: Tx<'_, '_>,
    site: SiteKey,
    device: &str,
    mark: &Tally,
    is_typed: bool,
) -> Result<(), sqlx::Error> {
    let put = sqlx::query(
        "INSERT INTO billed (site, device, tally, typed) VALUES ($1, $2, $3, $4)
         ON CONFLICT (site, device) DO UPDATE SET tally = excluded.tally, typed = excluded.typed",
    );
    put.bind(site)
        .bind(device)
        .bind(mark.encode_to_vec())
        .bind(i64::from(is_typed))
        .execute(&mut **tx)
        .await
        .map(drop)
}

/// Deletes a device's mark, and returns it.
pub(crate) async fn remove(
    tx: Tx<'_, '_>,
    site: SiteKey,
    device: &str,
) -> Result<Option<Tally>, sqlx::Error> {
    let mark = sqlx::query_scalar("DELETE FROM billed WHERE site = $1 AND device = $2 RETURNING tally");
    let mark: Option<Vec<u8>> = mark.bind(site).bind(device).fetch_optional(&mut **tx).await?;
    Ok(mark.as_deref().map(tally::decode))
}

/// The time from which a site's devices without a mark count, and the end of its last final period.
async fn billed_times(tx: Tx<'_, '_>, site: SiteKey) -> Result<(i64, i64), sqlx::Error> {
    let times = sqlx::query_as(
        "SELECT coalesce(billed_from_ms, 0), devices_from_ms, coalesce(ended_ms, 0) FROM sites WHERE key = $1",
    );
    let (began_ms, replaced_ms, ended_ms): (i64, i64, i64) = times.bind(site).fetch_one(&mut **tx).await?;
    Ok((began_ms.max(replaced_ms), ended_ms))
}

/// What a device had counted when its billing began. It is part of every tally, and of no bill.
async fn before_billing(tx: Tx<'_, '_>, site: SiteKey, device: &str) -> Result<Tally, sqlx::Error> {
    let (began_ms, _) = billed_times(tx, site).await?;
    Ok(tallies::neighbours(tx, site, device, began_ms).await?.0.unwrap_or_default())
}

/// The marks of some devices while readings move between them.
#[derive(Default)]
pub(crate) struct TakenMarks {
    /// The pages on their final lines.
    sum: Tally,
    /// The time of the latest mark among the managed devices.
    managed_ms: Option<u64>,
    has_unmanaged: bool,
}

/// Removes the marks of some devices, for [`redistribute`]. `None` if none of them has one.
pub(crate) async fn take(
    tx: Tx<'_, '_>,
    site: SiteKey,
    devices: &[&str],
) -> Result<Option<TakenMarks>, sqlx::Error> {
    let mut taken = None::<TakenMarks>;
    for device in devices {
        let Some(mut mark) = remove(tx, site, device).await? else { continue };
        let taken = taken.get_or_insert_default();

        match ContractTerms::load(tx, site, device).await?.at(mark.at_ms) {
            ContractState::Managed => taken.managed_ms = taken.managed_ms.max(Some(mark.at_ms)),
            _ => taken.has_unmanaged = true,
        }

        tally::deduct_from(&mut before_billing(tx, site, device).await?, &mut mark);
        tally::add_used(&mut taken.sum, &mark);
    }
    Ok(taken)
}

/// Distributes billed pages among the same devices after readings moved between them. Each gets what it had counted by the end of the
/// last final period, and the last one gets the rest. Pages that only an unmanaged duplicate had read are still due.
pub(crate) async fn redistribute(
    tx: Tx<'_, '_>,
    site: SiteKey,
    devices: &[&str],
    taken: Option<TakenMarks>,
) -> Result<(), sqlx::Error> {
    let Some(TakenMarks { sum: mut left, managed_ms, has_unmanaged }) = taken else { return Ok(()) };
    let (_, ended_ms) = billed_times(tx, site).await?;
    let through_ms = managed_ms.filter(|_| has_unmanaged).map_or(ended_ms, u64::cast_signed);

    for (n, device) in devices.iter().enumerate() {
        let (before, after) = tallies::neighbours(tx, site, device, through_ms).await?;
        // A device without readings is gone.
        let Some(mut counted) = before.or(after) else { continue };

        tally::add_used(&mut left, &before_billing(tx, site, device).await?);
        tally::deduct_from(&mut counted, &mut left);
        if n + 1 == devices.len() {
            if devices.len() > 1 {
                for merged in devices {
                    deduct_unmanaged(tx, site, merged, &mut left).await?;
                }
            }
            tally::add_used(&mut counted, &left);
        }

        put(tx, site, device, &counted, false).await?;
    }
    Ok(())
}

/// Reduces a credit by the pages of a device's final lines that were not managed: they were never charged.
async fn deduct_unmanaged(
    tx: Tx<'_, '_>,
    site: SiteKey,
    device: &str,
    credit: &mut Tally,
) -> Result<(), sqlx::Error> {
    let lines = sqlx::query_as::<_, (Vec<u8>, Vec<u8>)>(
        "SELECT b.start_tally, b.end_tally FROM bill_periods p JOIN bills b ON b.until_ms = p.until_ms AND b.site = p.site AND b.device = $2
         WHERE p.site = $1 AND b.managed = 0",
    );
    for (start, end) in lines.bind(site).bind(device).fetch_all(&mut **tx).await? {
        let mut pages = tally::decode(&end);
        tally::deduct_from(&mut tally::decode(&start), &mut pages);
        tally::deduct_from(&mut pages, credit);
    }
    Ok(())
}

/// Adds a manual device's mark to that of the reported device that adopts it.
pub(crate) async fn adopt(
    tx: Tx<'_, '_>,
    site: SiteKey,
    manual: &str,
    reported: &str,
) -> Result<(), sqlx::Error> {
    let Some(mut sum) = remove(tx, site, manual).await? else { return Ok(()) };
    if let Some(own) = get(tx, site, reported).await? {
        tally::add_used(&mut sum, &own.tally);
    }

    put(tx, site, reported, &sum, true).await
}

/// A device's history, with the readings around one time.
async fn history_at(
    tx: Tx<'_, '_>,
    site: SiteKey,
    device: &str,
    at_ms: i64,
) -> Result<MeterHistory, sqlx::Error> {
    let mut history = load::history(tx, site, device).await?;
    let (before, after) = tallies::neighbours(tx, site, device, at_ms).await?;
    history.read.extend(before.into_iter().chain(after));
    Ok(history)
}

/// Moves a source's credit, which is what it was billed beyond its pages, to the machine's holder. `terms` are the source's.
pub(crate) async fn move_credit(
    tx: Tx<'_, '_>,
    site: SiteKey,
    device: &str,
    terms: &ContractTerms,
    holder_site: SiteKey,
    holder_device: &str,
) -> Result<(), sqlx::Error> {
    let mark = get(tx, site, device).await?.map(|mark| mark.tally);
    let mark = mark.filter(|mark| terms.at(mark.at_ms) == ContractState::Managed);
    let Some(mut credit) = mark else { return Ok(()) };
    let Some(counted) = history_at(tx, site, device, i64::MAX).await?.counted(u64::MAX) else {
        return Ok(());
    };

    let mut due = counted.tally;
    tally::deduct_from(&mut due, &mut credit);
    if credit.stands.iter().all(|stand| stand.used == 0) {
        return Ok(());
    }

    // A holder without a mark gets the credit on top of the meter at which its billing starts.
    let (since_ms, _) = billed_times(tx, holder_site).await?;
    let start = history_at(tx, holder_site, holder_device, since_ms).await?.start(uint(since_ms));
    let Some(mut holder_mark) = get(tx, holder_site, holder_device).await?.or(start) else { return Ok(()) };
    tally::add_used(&mut holder_mark.tally, &credit);

    put(tx, site, device, &due, counted.is_typed).await?;
    put(tx, holder_site, holder_device, &holder_mark.tally, holder_mark.is_typed).await
}

#[cfg(test)]
mod tests {
    use quire_proto::id::Millis;

    use super::*;
    use crate::sites::add_site;
    use crate::store::AdminStore;

    #[tokio::test]
    async fn mark_is_typed_if_the_meter_that_replaced_it_is() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        add_site(&store, "acme", Millis(1)).await.unwrap();
        let meter = |at_ms| Tally { at_ms, stands: Vec::new(), ..Tally::default() };

        let mut tx = store.begin().await.unwrap();
        put(&mut tx, SiteKey(1), "reported", &meter(5), false).await.unwrap();
        put(&mut tx, SiteKey(1), "manual", &meter(7), true).await.unwrap();

        adopt(&mut tx, SiteKey(1), "manual", "reported").await.unwrap();
        let mark = get(&mut tx, SiteKey(1), "reported").await.unwrap().unwrap();
        assert_eq!((mark.tally.at_ms, mark.is_typed), (7, true));

        put(&mut tx, SiteKey(1), "reported", &meter(9), false).await.unwrap();
        let mark = get(&mut tx, SiteKey(1), "reported").await.unwrap().unwrap();
        assert_eq!((mark.tally.at_ms, mark.is_typed), (9, false));

        tx.commit().await.unwrap();
        store.close().await;
    }
}
