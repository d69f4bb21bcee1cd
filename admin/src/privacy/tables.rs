//! The steps of forgetting. Each step rewrites a site's rows in one table, one batch per transaction.

use std::io::ErrorKind;
use std::path::Path;

use prost::Message as _;
use quire_coordinator::privacy::PrivacyMask;
use quire_coordinator::privacy::entry::{mask_alert, mask_entry, mask_row};
use quire_coordinator::privacy::text::MaskedValues;
use quire_proto::convert;
use quire_proto::store::{AlertNews, OutboxEntry, ReadingRow};
use sqlx::{Any, Transaction};

use crate::data_dir::bundle_file_name;
use crate::database::{AdminStoreError, search_text, strip_nul};
use crate::model::SiteKey;
use crate::model::device::{device_search_text, host_and_sort_key};
use crate::model::packed_reading::unpack;
use crate::privacy::{faces, jobs};
use crate::store::reading_origins::{
    delete_unused_origins, of_device_sql, rewrite_reading, site_after_key_sql,
};
use crate::{alerts, supplies};

/// Rows that one transaction examines.
const BATCH_ROWS: i64 = 200;
/// A transaction renames no further face once it has changed this many reading origins.
const MAX_RENAMED_ORIGINS: u64 = 2_000;
/// Replaces the result of a job that ended before the mask was set.
pub const FORGOTTEN_RESULT: &str = "Removed by the site's privacy settings.";

/// A table to rewrite.
#[derive(Clone, Copy, Debug)]
pub(super) enum ForgetStep {
    Bundles,
    Jobs,
    Devices,
    Typed,
    Alerts,
    Bills,
    Conflicts,
    Faces,
    Readings,
}

/// The order of the steps. The database stores an index into it. Readings come late, because earlier steps take from
/// them the values to search for. Devices and bills come twice, because a merge or a month's end may have copied from
/// a row that was not rewritten yet.
pub(super) const STEPS: [ForgetStep; 11] = [
    ForgetStep::Bundles,
    ForgetStep::Jobs,
    ForgetStep::Devices,
    ForgetStep::Typed,
    ForgetStep::Alerts,
    ForgetStep::Bills,
    ForgetStep::Conflicts,
    ForgetStep::Faces,
    ForgetStep::Readings,
    ForgetStep::Devices,
    ForgetStep::Bills,
];

/// The last row that a step has processed.
#[derive(Debug, Default)]
pub(super) struct ForgetCursor {
    pub(super) key: i64,
    pub(super) id: String,
}

/// The last row of a batch; `None` when the step is complete.
type BatchEnd = Result<Option<ForgetCursor>, AdminStoreError>;

fn after_key(key: i64) -> ForgetCursor {
    ForgetCursor { key, id: String::new() }
}

fn after_id(id: &str) -> ForgetCursor {
    ForgetCursor { key: 0, id: id.to_owned() }
}

/// A device's name, location and asset number.
#[derive(sqlx::FromRow)]
struct LabelRow {
    device: String,
    name: Option<String>,
    location: Option<String>,
    asset: Option<String>,
}

impl LabelRow {
    /// Adds the labels to `values`, and returns the name, location and asset number after masking.
    fn masked(&self, values: &mut MaskedValues) -> [Option<String>; 3] {
        let labels = [("name", &self.name), ("location", &self.location), ("asset", &self.asset)];
        for (field, value) in labels {
            values.add_field(field, value.as_deref().unwrap_or_default());
        }

        labels.map(|(field, value)| {
            if values.mask().covers(field) {
                None
            } else {
                value.as_deref().map(|value| values.redact(value))
            }
        })
    }
}

#[derive(sqlx::FromRow)]
struct BillLabelRow {
    until_ms: i64,
    serial: Option<String>,
    model: Option<String>,
    #[sqlx(flatten)]
    labels: LabelRow,
}

#[derive(sqlx::FromRow)]
struct AlertTextRow {
    id: String,
    name: String,
    device: String,
    subject: String,
    title: String,
    what: String,
    why: String,
    open: i64,
    notes: String,
}

/// Deletes a site's report, which the site sends again with its mask applied.
pub(super) async fn drop_report(tx: &mut Transaction<'_, Any>, site: SiteKey) -> Result<(), sqlx::Error> {
    sqlx::query("UPDATE site_reports SET report = NULL WHERE site = $1")
        .bind(site)
        .execute(&mut **tx)
        .await
        .map(drop)
}

/// One batch of forgetting.
pub(super) struct Forgetting<'t> {
    pub(super) tx: &'t mut Transaction<'static, Any>,
    pub(super) site: SiteKey,
    pub(super) mask: PrivacyMask,
    /// The site itself has masked everything that arrived after this time.
    pub(super) since_ms: i64,
    pub(super) after: ForgetCursor,
    pub(super) bundles: &'t Path,
}

impl Forgetting<'_> {
    pub(super) async fn run(mut self, step: ForgetStep) -> BatchEnd {
        let has_panel_texts = matches!(
            step,
            ForgetStep::Devices | ForgetStep::Alerts | ForgetStep::Conflicts | ForgetStep::Readings
        );
        if self.mask.is_empty() && !has_panel_texts {
            return Ok(None);
        }

        match step {
            ForgetStep::Bundles => self.delete_bundles().await,
            ForgetStep::Jobs => self.clear_jobs().await,
            ForgetStep::Devices => self.mask_devices().await,
            ForgetStep::Typed => self.mask_typed_labels().await,
            ForgetStep::Alerts => self.mask_alerts().await,
            ForgetStep::Bills => self.mask_bills().await,
            ForgetStep::Conflicts => self.mask_conflicts().await,
            ForgetStep::Faces => self.rename_faces().await,
            ForgetStep::Readings => self.mask_readings().await,
        }
    }

    /// Loads the next batch of rows after the cursor's key. The parameters of `sql` are the site, that key and the
    /// limit.
    async fn rows_after_key<R>(&mut self, sql: &'static str) -> Result<Vec<R>, sqlx::Error>
    where
        R: for<'r> sqlx::FromRow<'r, sqlx::any::AnyRow> + Send + Unpin,
    {
        sqlx::query_as(sql)
            .bind(self.site)
            .bind(self.after.key)
            .bind(BATCH_ROWS)
            .fetch_all(&mut **self.tx)
            .await
    }

    /// Like [`Self::rows_after_key`], for tables that are ordered by a text id.
    async fn rows_after_id<R>(&mut self, sql: &'static str) -> Result<Vec<R>, sqlx::Error>
    where
        R: for<'r> sqlx::FromRow<'r, sqlx::any::AnyRow> + Send + Unpin,
    {
        let after = self.after.id.clone();
        sqlx::query_as(sql).bind(self.site).bind(after).bind(BATCH_ROWS).fetch_all(&mut **self.tx).await
    }

    /// The values of a device that must be masked, taken from its last reading before the mask was set.
    async fn masked_values_of(&mut self, device: &str) -> Result<MaskedValues, sqlx::Error> {
        let last: Option<(String, Vec<u8>)> = sqlx::query_as(concat!(
            "SELECT address, reading FROM packed_readings WHERE ",
            of_device_sql!("$1", "$2"),
            " AND received_at_ms < $3 ORDER BY at_ms DESC LIMIT 1"
        ))
        .bind(self.site)
        .bind(device)
        .bind(self.since_ms)
        .fetch_optional(&mut **self.tx)
        .await?;
        let (address, reading) = last.unwrap_or_default();

        let mut values = MaskedValues::new(self.mask);
        values.add_address(&address);
        values.add_facts(&convert::facts_of(&unpack(reading)).unwrap_or_default());
        Ok(values)
    }

    /// A bundle cannot be masked afterwards, so it is deleted.
    async fn delete_bundles(&mut self) -> BatchEnd {
        let rows: Vec<(i64, String, i64)> = self
            .rows_after_key("SELECT key, id, received_at_ms FROM bundles WHERE site = $1 AND key > $2 ORDER BY key LIMIT $3")
            .await?;

        for (key, id, _) in rows.iter().filter(|(_, _, received_at_ms)| *received_at_ms <= self.since_ms) {
            remove_if_exists(&self.bundles.join(bundle_file_name(id)))?;
            sqlx::query("DELETE FROM bundles WHERE key = $1").bind(*key).execute(&mut **self.tx).await?;
        }

        Ok(rows.last().map(|row| after_key(row.0)))
    }

    /// Arguments and results are free text and may quote any device, so they are removed entirely.
    async fn clear_jobs(&mut self) -> BatchEnd {
        let rows: Vec<(i64, String, String, String, Option<i64>)> = self
            .rows_after_key(
                "SELECT key, id, kind, substr(argument, 1, 100), closed_at_ms FROM jobs
                 WHERE site = $1 AND key > $2 AND kind NOT IN ('update', 'service-mode', 'script', 'profile') ORDER BY key LIMIT $3",
            )
            .await?;

        for (key, id, kind, argument, closed_at_ms) in &rows {
            if closed_at_ms.is_none_or(|at_ms| at_ms > self.since_ms) {
                continue;
            }

            remove_if_exists(&self.bundles.join(format!("{id}.part")))?;
            jobs::forget_input(self.tx, *key, Some(&jobs::forgotten_argument(kind, argument))).await?;
            let update = sqlx::query(
                "UPDATE jobs SET detail = $1, coded = NULL,
                     result = CASE WHEN kind IN ('try', 'record', 'diagnose', 'log') THEN NULL ELSE result END
                 WHERE key = $2",
            );
            update.bind(FORGOTTEN_RESULT).bind(*key).execute(&mut **self.tx).await?;
        }

        Ok(rows.last().map(|row| after_key(row.0)))
    }

    async fn mask_devices(&mut self) -> BatchEnd {
        let rows: Vec<(String, String, String, String, Vec<u8>)> = self
            .rows_after_id("SELECT id, zone, unit, address, reading FROM devices WHERE site = $1 AND id > $2 ORDER BY id LIMIT $3")
            .await?;
        let last = rows.last().map(|row| after_id(&row.0));

        self.mask_service_notes(last.as_ref()).await?;

        for (id, zone, unit, address, reading) in rows {
            let Some(row) = self.masked_row(unit, address, reading) else { continue };
            let reading = convert::decode(&row.reading).unwrap_or_default();
            let facts = &reading.facts;
            let search = device_search_text(&id, &zone, &reading);
            let (address, sort_key) = host_and_sort_key(&row.address);

            let mut update = sqlx::query(
                "UPDATE devices SET model = $1, serial = $2, name = $3, location = $4, asset = $5, unit = $6,
                     address = $7, octets = $8, search = $9, reading = $10
                 WHERE site = $11 AND id = $12",
            );
            for text in [&facts.model, &facts.serial, &facts.name, &facts.location, &facts.asset] {
                update = update.bind(text.as_deref().map(strip_nul));
            }
            let update = update.bind(row.unit).bind(address).bind(sort_key).bind(search);

            if !self.mask.is_empty() {
                supplies::forget_names(self.tx, self.site, &id).await?;
            }
            update.bind(row.reading.to_vec()).bind(self.site).bind(id).execute(&mut **self.tx).await?;
        }

        Ok(last)
    }

    /// Masks the service notes of the devices after the cursor up to `last`, including manually added devices.
    async fn mask_service_notes(&mut self, last: Option<&ForgetCursor>) -> Result<(), sqlx::Error> {
        let rows = sqlx::query_as::<_, (i64, String, String)>(
            "SELECT key, device, note FROM service_notes WHERE site = $1 AND device > $2 AND ($3 = '' OR device <= $3)",
        );
        let rows =
            rows.bind(self.site).bind(self.after.id.clone()).bind(last.map_or("", |last| last.id.as_str()));

        for (key, device, note) in rows.fetch_all(&mut **self.tx).await? {
            let note = self.masked_values_of(&device).await?.redact(&note);
            let update = sqlx::query("UPDATE service_notes SET note = $1 WHERE key = $2");
            update.bind(note).bind(key).execute(&mut **self.tx).await?;
        }
        Ok(())
    }

    /// A reading with its unit and address after masking; `None` if that changes nothing.
    fn masked_row(&self, unit: String, address: String, reading: Vec<u8>) -> Option<ReadingRow> {
        let unmasked = ReadingRow { unit, address, reading: reading.into(), ..ReadingRow::default() };
        let mut row = unmasked.clone();
        mask_row(&MaskedValues::new(self.mask), &mut row);
        (row != unmasked).then_some(row)
    }

    async fn mask_typed_labels(&mut self) -> BatchEnd {
        let rows: Vec<LabelRow> = self
            .rows_after_id(
                "SELECT device, name, location, asset FROM typed WHERE site = $1 AND device > $2
                 ORDER BY device LIMIT $3",
            )
            .await?;

        for row in
            rows.iter().filter(|row| row.name.is_some() || row.location.is_some() || row.asset.is_some())
        {
            let labels = row.masked(&mut self.masked_values_of(&row.device).await?);
            let mut update = sqlx::query(
                "UPDATE typed SET search = $1, name = $2, location = $3, asset = $4 WHERE site = $5 AND device = $6",
            );
            update = update.bind(search_text(labels.iter().map(Option::as_deref)));
            for label in labels {
                update = update.bind(label);
            }
            update.bind(self.site).bind(&row.device).execute(&mut **self.tx).await?;
        }

        Ok(rows.last().map(|row| after_id(&row.device)))
    }

    async fn mask_alerts(&mut self) -> BatchEnd {
        let rows: Vec<AlertTextRow> = self
            .rows_after_id(
                "SELECT id, name, device, subject, title, what, why, open, notes FROM alerts
                 WHERE site = $1 AND id > $2 ORDER BY id LIMIT $3",
            )
            .await?;
        let last = rows.last().map(|row| after_id(&row.id));

        for AlertTextRow { id, name, device, subject, title, what, why, open, notes } in rows {
            let values = self.masked_values_of(&device).await?;
            let mut alert =
                AlertNews { rule: name, device, subject, headline: title, what, why, ..AlertNews::default() };
            mask_alert(&values, &mut alert);
            // The text may name further networks, whose names only the site knows. It sends its open alerts again.
            if open == 0 && !alert.headline.is_empty() && self.mask.covers("location") {
                alert.what.clone_from(&alert.headline);
            }

            let update = sqlx::query(
                "UPDATE alerts SET name = $1, subject = $2, what = $3, why = $4, notes = $5, title = $6
                 WHERE site = $7 AND id = $8",
            );
            let update = update.bind(alert.rule).bind(alert.subject).bind(alert.what).bind(alert.why);
            let update = update.bind(alerts::redact_notes(&values, &notes)).bind(alert.headline);
            update.bind(self.site).bind(id).execute(&mut **self.tx).await?;
        }

        Ok(last)
    }

    async fn mask_bills(&mut self) -> BatchEnd {
        let rows: Vec<BillLabelRow> = sqlx::query_as(
            "SELECT until_ms, device, serial, model, name, location, asset FROM bills
             WHERE site = $1 AND until_ms >= $2 AND (until_ms > $2 OR device > $3) ORDER BY until_ms, device LIMIT $4",
        )
        .bind(self.site)
        .bind(self.after.key)
        .bind(self.after.id.clone())
        .bind(BATCH_ROWS)
        .fetch_all(&mut **self.tx)
        .await?;

        for row in &rows {
            let mut values = self.masked_values_of(&row.labels.device).await?;
            let serial = row.serial.clone().filter(|serial| !values.is_masked_serial(serial));
            let model = row.model.as_deref().map(|model| values.redact_known(model));

            let mut update = sqlx::query(
                "UPDATE bills SET serial = $1, model = $2, name = $3, location = $4, asset = $5
                 WHERE until_ms = $6 AND site = $7 AND device = $8",
            );
            for label in [serial, model].into_iter().chain(row.labels.masked(&mut values)) {
                update = update.bind(label);
            }
            update
                .bind(row.until_ms)
                .bind(self.site)
                .bind(&row.labels.device)
                .execute(&mut **self.tx)
                .await?;
        }

        Ok(rows.last().map(|row| ForgetCursor { key: row.until_ms, id: row.labels.device.clone() }))
    }

    /// The table has no key, and several rows may have the same sequence number.
    async fn mask_conflicts(&mut self) -> BatchEnd {
        let rows: Vec<(i64, Vec<u8>)> = self
            .rows_after_key(
                "SELECT seq, entry FROM conflicts WHERE site = $1 AND seq IN
                     (SELECT seq FROM conflicts WHERE site = $1 AND seq > $2 ORDER BY seq LIMIT $3)
                 ORDER BY seq",
            )
            .await?;

        for (seq, stored) in &rows {
            let mut entry = OutboxEntry::decode(stored.as_slice()).unwrap_or_default();
            mask_entry(&MaskedValues::new(self.mask), &mut entry);
            if let Some(row) = entry.row.as_mut()
                && !self.mask.is_empty()
                && !faces::is_opaque(&row.face)
            {
                row.face.clear();
            }

            let update =
                sqlx::query("UPDATE conflicts SET entry = $1 WHERE site = $2 AND seq = $3 AND entry = $4");
            let update = update.bind(entry.encode_to_vec()).bind(self.site).bind(*seq).bind(stored.clone());
            update.execute(&mut **self.tx).await?;
        }

        Ok(rows.last().map(|row| after_key(row.0)))
    }

    async fn rename_faces(&mut self) -> BatchEnd {
        let rows: Vec<(i64, String)> = self
            .rows_after_key(concat!(
                "SELECT key, face FROM packed_readings WHERE ",
                site_after_key_sql!(),
                " LIMIT $3"
            ))
            .await?;

        let mut renamed = 0;
        for (key, face) in &rows {
            renamed += faces::forget(self.tx, self.site, face, *key).await?;
            if renamed >= MAX_RENAMED_ORIGINS {
                return Ok(Some(after_key(*key)));
            }
        }

        Ok(last_if_full(&rows).map(|row| after_key(row.0)))
    }

    async fn mask_readings(&mut self) -> BatchEnd {
        let rows: Vec<(i64, String, String, Vec<u8>)> = self
            .rows_after_key(concat!(
                "SELECT key, unit, address, reading FROM packed_readings WHERE ",
                site_after_key_sql!(),
                " LIMIT $3"
            ))
            .await?;
        let last = last_if_full(&rows).map(|row| after_key(row.0));

        for (key, unit, address, reading) in rows {
            let Some(row) = self.masked_row(unit, address, unpack(reading)) else { continue };
            rewrite_reading(self.tx, self.site, key, &row).await?;
        }

        if last.is_none() {
            delete_unused_origins(self.tx, self.site).await?;
        }
        Ok(last)
    }
}

/// The last row of a full batch. A short batch ends the step: otherwise a busy site would always have one more
/// reading, and the step would never end.
fn last_if_full<R>(rows: &[R]) -> Option<&R> {
    let is_full = usize::try_from(BATCH_ROWS).is_ok_and(|limit| rows.len() == limit);
    if is_full { rows.last() } else { None }
}

fn remove_if_exists(path: &Path) -> Result<(), AdminStoreError> {
    match std::fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(sqlx::Error::Io(error).into()),
        _ => Ok(()),
    }
}
