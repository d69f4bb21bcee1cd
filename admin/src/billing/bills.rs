//! Bills of final months: each device's usage as it was known when the fifth day of the next month began.
//!
//! Each device keeps the tally at which its last bill ended, and is billed on from there. Anything learnt
//! later (late readings, merged or split devices, a confirmed counter jump) therefore counts in the first
//! month that is not final, and the bills that were sent add up to what was printed. When readings move to
//! another device, the billed usage of both is redistributed, and none of it is lost.
//!
//! Invariant: a bill's lines never change, and all lines of a month are stored in one transaction. The
//! database, not the clock, records that a month is final, so it stays final if the clock goes back.

use prost::Message as _;
use quire_proto::id::Millis;
use quire_proto::store::Tally;
use sqlx::{Any, Transaction};

use crate::billing::period::{Month, Period};
use crate::billing::tally;
use crate::billing::usage::USAGE_SQL;
use crate::store::database::fold_case;
use crate::store::{AdminStore, AdminStoreError, LinkError, int, uint};

/// Records where each device's bill of the month ending at `$1` ended. The next bill starts there.
const ADVANCE_BILLED_SQL: &str = "INSERT INTO billed (site, device, tally, through_ms)
     SELECT b.site, b.device, b.end_tally, CASE WHEN d.metered_at_ms < $1 THEN d.metered_at_ms ELSE $1 END
     FROM bills b JOIN devices d ON d.site = b.site AND d.id = b.device WHERE b.until_ms = $1
     ON CONFLICT (site, device) DO UPDATE SET tally = excluded.tally, through_ms = excluded.through_ms";

impl AdminStore {
    /// Stores the bills of the next month that has become final; false if there is none. Several months are
    /// due if no server ran for that long.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn finalize_month(&self, now: Millis) -> Result<bool, AdminStoreError> {
        let ended: i64 = sqlx::query_scalar("SELECT ended_ms FROM history").fetch_one(&self.read).await?;
        let month = Month::starting_at(Millis(uint(ended)), &self.zone);
        if now < month.final_at(&self.zone) {
            return Ok(false);
        }
        let period = month.period(&self.zone);
        let read: Option<i64> =
            sqlx::query_scalar("SELECT max(metered_at_ms) FROM devices").fetch_one(&self.read).await?;
        if read.is_none_or(|read| uint(read) <= period.from.0) {
            // Nobody was read since it began: if this clock is months ahead, no more than one is final too early.
            return Ok(false);
        }
        self.store_bills(ended, period).await?;
        Ok(true)
    }

    /// Stores the usage since `ended`, the end of the last final month, as the bills of `month`.
    async fn store_bills(&self, ended: i64, month: Period) -> Result<(), AdminStoreError> {
        let until_ms = int(month.to.0)?;
        let mut tx = self.begin().await?;
        let turn = sqlx::query("UPDATE history SET ended_ms = ended_ms WHERE ended_ms = $1").bind(ended);
        if turn.execute(&mut *tx).await?.rows_affected() == 0 {
            // Another server was quicker.
            return Ok(());
        }
        // Whoever writes for a site is alone with it.
        sqlx::query("UPDATE sites SET reading_count = reading_count").execute(&mut *tx).await?;
        let lines = format!(
            "INSERT INTO bills (until_ms, from_ms, site, device, serial, vendor, model, name, location, asset,
                                start_tally, end_tally)
             SELECT $2, $7, l.key, l.id, l.serial, l.vendor, l.model, l.name, l.location, l.asset,
                    l.start_tally, l.end_tally
             FROM ({USAGE_SQL}) l WHERE l.start_tally IS NOT NULL AND l.end_tally IS NOT NULL"
        );
        sqlx::query(sqlx::AssertSqlSafe(lines))
            .bind(ended)
            .bind(until_ms)
            .bind(None::<String>)
            .bind(None::<String>)
            .bind(0_i64)
            .bind(i64::MAX)
            .bind(int(month.from.0)?)
            .execute(&mut *tx)
            .await?;
        carry_credits_forward(&mut tx, until_ms).await?;
        sqlx::query(ADVANCE_BILLED_SQL).bind(until_ms).execute(&mut *tx).await?;
        sqlx::query("UPDATE history SET ended_ms = $1").bind(until_ms).execute(&mut *tx).await?;
        Ok(tx.commit().await?)
    }

    /// Whether a period is a month that is final, and has bills. For a site that was enrolled since, it is not.
    pub(crate) async fn is_final(&self, site: Option<&str>, period: Period) -> Result<bool, AdminStoreError> {
        let line: Option<i64> = sqlx::query_scalar(self.scoped(
            "SELECT site FROM bills WHERE until_ms = $1 AND from_ms = $2 AND ($3 IS NULL OR EXISTS
                 (SELECT 1 FROM sites WHERE folded = $3 AND billed_from_ms < $1)) LIMIT 1",
        ))
        .bind(int(period.to.0)?)
        .bind(int(period.from.0)?)
        .bind(site.map(fold_case))
        .fetch_optional(&self.read)
        .await?;
        Ok(line.is_some())
    }
}

/// Offsets what was billed twice, because one printer was taken for two devices, against its usage since.
/// A credit larger than this month's usage is carried to the next month.
async fn carry_credits_forward(tx: &mut Transaction<'_, Any>, until_ms: i64) -> Result<(), AdminStoreError> {
    let lines: Vec<(i64, String, Vec<u8>, Vec<u8>)> = sqlx::query_as(
        "SELECT b.site, b.device, b.start_tally, b.end_tally FROM billed s
         JOIN bills b ON b.until_ms = $1 AND b.site = s.site AND b.device = s.device WHERE s.shared = 1",
    )
    .bind(until_ms)
    .fetch_all(&mut **tx)
    .await?;
    for (site, device, start, end) in lines {
        let billed = tally::at_least(&tally::decode(&end), &tally::decode(&start));
        sqlx::query("UPDATE bills SET end_tally = $1 WHERE until_ms = $2 AND site = $3 AND device = $4")
            .bind(billed.encode_to_vec())
            .bind(until_ms)
            .bind(site)
            .bind(device)
            .execute(&mut **tx)
            .await?;
    }
    Ok(())
}

/// What a device had counted when billing of its site began. It is part of every tally, and of no bill.
async fn tally_before_billing(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    device: &str,
) -> Result<Tally, LinkError> {
    let began: i64 = sqlx::query_scalar("SELECT coalesce(billed_from_ms, 0) FROM sites WHERE key = $1")
        .bind(site)
        .fetch_one(&mut **tx)
        .await?;
    Ok(tally::neighbours(tx, site, device, began).await?.0.unwrap_or_default())
}

/// Removes the billed usage of some devices before readings move between them, and returns its sum for
/// [`redistribute_billed`]. `None` if none of them had a bill.
pub(crate) async fn take_billed(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    devices: &[&str],
) -> Result<Option<Tally>, LinkError> {
    let mut sum = None;
    for device in devices {
        let billed: Option<Vec<u8>> =
            sqlx::query_scalar("DELETE FROM billed WHERE site = $1 AND device = $2 RETURNING tally")
                .bind(site)
                .bind(*device)
                .fetch_optional(&mut **tx)
                .await?;
        if let Some(mut billed) = billed.as_deref().map(tally::decode) {
            tally::deduct_from(&mut tally_before_billing(tx, site, device).await?, &mut billed);
            tally::add_used(sum.get_or_insert_default(), &billed);
        }
    }
    Ok(sum)
}

/// Distributes billed usage among the same devices after readings moved between them. Each gets what it
/// had counted by the end of the last final month, and the last one gets the rest. So nothing is billed
/// twice, and nothing else is left out.
pub(crate) async fn redistribute_billed(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    devices: &[&str],
    billed: Option<Tally>,
) -> Result<(), LinkError> {
    let Some(mut left) = billed else { return Ok(()) };
    let ended: i64 = sqlx::query_scalar("SELECT ended_ms FROM history").fetch_one(&mut **tx).await?;
    for (n, device) in devices.iter().enumerate() {
        let (before, after) = tally::neighbours(tx, site, device, ended).await?;
        // One without readings is none any more.
        let Some(mut counted) = before.or(after) else { continue };
        tally::add_used(&mut left, &tally_before_billing(tx, site, device).await?);
        tally::deduct_from(&mut counted, &mut left);
        if n + 1 == devices.len() {
            tally::add_used(&mut counted, &left);
        }
        sqlx::query("INSERT INTO billed (site, device, tally, shared) VALUES ($1, $2, $3, 1)")
            .bind(site)
            .bind(*device)
            .bind(counted.encode_to_vec())
            .execute(&mut **tx)
            .await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// They hold whole readings, and all sites wait meanwhile.
    #[tokio::test]
    async fn a_month_ends_without_writing_the_rows_of_devices() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        store.add_site("acme", Millis(1)).await.unwrap();
        for statement in [
            "UPDATE sites SET cluster_id = x'01', enrolled_at_ms = 1",
            "INSERT INTO devices (site, id, zone, unit, address, node, search, first_seen_ms, metered_at_ms, tally,
                                  reading, meters)
             SELECT key, 'd', '', '', '', 1, '', 1, 5, x'0805', x'', x'' FROM sites",
            "INSERT INTO billed (site, device, tally) SELECT key, 'd', x'0801' FROM sites",
            "CREATE TRIGGER untouched BEFORE UPDATE ON devices BEGIN SELECT RAISE(ABORT, 'a device is written'); END",
        ] {
            store.execute(sqlx::query(statement)).await.unwrap();
        }
        assert!(store.finalize_month("1970-02-05T00:00:00Z".parse().unwrap()).await.unwrap());
        let billed: Vec<u8> =
            sqlx::query_scalar("SELECT tally FROM billed").fetch_one(&store.read).await.unwrap();
        assert_eq!(billed, [0x08, 0x05]);
        store.close().await;
    }
}
