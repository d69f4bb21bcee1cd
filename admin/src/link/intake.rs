//! Database side of a link: admission by epoch, batches deduplicated by reading id, and check-ins.
//!
//! The high-water mark says how far entries arrived without a gap, not that a given entry is stored: a site
//! that was rolled back gives numbers below the mark to new readings.
//!
//! Each message's own transaction checks that its [`AdmittedLink`] is still the site's current stream, so
//! an old leader's last batch loses against a newer leader's `Hello`, never the reverse.

use std::collections::HashSet;

use prost::Message as _;
use quire_proto::id::Millis;
use quire_proto::store::{AlertNews, DeviceNews, OutboxEntry, ReadingRow, Tally};
use quire_proto::upstream::{CheckIn, Hello, Welcome};
use quire_proto::{convert, reading};
use sqlx::{Any, Transaction};

use crate::billing::{month_ends, tally};
use crate::link::bulk::{self, GroupOutcome, IntakeTarget, StoredDevice};
use crate::link::enroll::MAX_CERT_REQUESTS;
use crate::privacy;
use crate::store::device::put_device;
use crate::store::{AdminStore, AdminStoreError, AuthorizedSite, LinkError, LinkRefusal, int, uint};
use crate::store::{alerts, history, identity};

/// 5,000 entries of about 1 KiB are 5 MiB, within the link's message limit.
pub(crate) const MAX_BATCH_ENTRIES: usize = 5000;
/// Length limit of any name, id or address that a site sends.
pub(super) const MAX_TEXT_BYTES: usize = 256;

/// Identifies a stream that was admitted. It is the fencing token of the stream's writes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AdmittedLink {
    pub(crate) site: i64,
    pub(crate) connection: i64,
    pub(crate) epoch: u64,
}

/// The result of storing a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BatchReceipt {
    pub(crate) through: u64,
    pub(crate) stored: u64,
    /// At or below the mark, and stored before: sent again after a lost acknowledgement.
    pub(crate) skipped: u64,
    /// Above the mark, and yet stored before under the same id with the same octets.
    pub(crate) duplicates: u64,
    /// Above the mark, with the id of something else: kept aside.
    pub(crate) conflicts: u64,
}

#[derive(sqlx::FromRow)]
pub(crate) struct LinkFence {
    cluster_id: Vec<u8>,
    revoked_at_ms: Option<i64>,
    connection: Option<i64>,
    epoch: i64,
    epoch_node: i64,
    through: Option<i64>,
}

impl AdminStore {
    /// Admits a stream when no higher epoch was ever accepted, and makes it the site's only one.
    pub(crate) async fn admit(
        &self,
        site: &AuthorizedSite,
        hello: &Hello,
        epoch: u64,
        now: Millis,
    ) -> Result<(AdmittedLink, Welcome), LinkError> {
        let mut tx = self.begin().await?;
        sqlx::query("UPDATE sites SET version = $1, last_message_ms = $2, check_in_ms = $3 WHERE key = $4")
            .bind(hello.release())
            .bind(int(now.0)?)
            .bind(int(hello.check_in_ms)?)
            .bind(site.key)
            .execute(&mut *tx)
            .await?;
        let fence = load_fence(&mut tx, site.key).await?;
        let removed: Option<Option<i64>> =
            sqlx::query_scalar("SELECT removed_at_ms FROM nodes WHERE site = $1 AND node = $2")
                .bind(site.key)
                .bind(int(hello.node)?)
                .fetch_optional(&mut *tx)
                .await?;
        if removed.flatten().is_some() {
            return Err(LinkRefusal::Removed.into());
        }
        let (highest, by) = (uint(fence.epoch), uint(fence.epoch_node));
        if epoch < highest || (epoch == highest && by != hello.node) || epoch == 0 {
            return Err(LinkRefusal::Epoch { highest }.into());
        }
        privacy::record_mask(&mut tx, site.key, hello.mask, now).await?;
        // After a recovery the cluster numbers from there; what it sends again is known by its reading's id.
        let through = fence.through.map(|through| uint(through).max(hello.outbox_base.saturating_sub(1)));
        sqlx::query("UPDATE clusters SET epoch = $1, epoch_node = $2, through = $3 WHERE cluster_id = $4")
            .bind(int(epoch)?)
            .bind(int(hello.node)?)
            .bind(through.map(int).transpose()?)
            .bind(&site.cluster_id)
            .execute(&mut *tx)
            .await?;
        let connection = fence.connection.unwrap_or(0).wrapping_add(1).max(int(now.0)?);
        // A new row, because it notes by itself which server holds the stream.
        sqlx::query("DELETE FROM links WHERE site = $1").bind(site.key).execute(&mut *tx).await?;
        sqlx::query(
            "INSERT INTO links (site, connection, node, epoch, mode, since_ms, last_message_ms)
             VALUES ($1, $2, $3, $4, $5, $6, $6)",
        )
        .bind(site.key)
        .bind(connection)
        .bind(int(hello.node)?)
        .bind(int(epoch)?)
        .bind(&hello.mode)
        .bind(int(now.0)?)
        .execute(&mut *tx)
        .await?;
        let report_sha256 = Self::put_job_support(&mut tx, site.key, hello.jobs.as_ref()).await?.into();
        let open_alerts = alerts::digest_of_open(&mut tx, site.key).await?.into();
        tx.commit().await?;
        self.put_nodes(site.key, &[(hello.node, hello.node_name.clone())]).await?;
        self.notify_changed();
        let welcome = Welcome {
            through: through.unwrap_or(0),
            site: site.name.clone(),
            open_alerts,
            accepts_reports: true,
            accepts_deltas: true,
            report_sha256,
        };
        Ok((AdmittedLink { site: site.key, connection, epoch }, welcome))
    }

    /// Stores the new entries of a batch and advances the high-water mark, in one transaction.
    pub(crate) async fn store_batch(
        &self,
        holder: AdmittedLink,
        first_seq: u64,
        entries: &[bytes::Bytes],
        now: Millis,
    ) -> Result<BatchReceipt, LinkError> {
        if entries.len() > MAX_BATCH_ENTRIES {
            return Err(malformed(format!("a batch of {} entries", entries.len())));
        }
        let entries = decode_batch(first_seq, entries)?;
        let mut in_groups = true;
        // Twice at most: only a group can make an attempt fail.
        loop {
            if let Some(receipt) = self.store_entries(holder, (first_seq, &entries), now, in_groups).await? {
                return Ok(receipt);
            }
            in_groups = false;
        }
    }

    /// One attempt at a batch. `None`, with nothing stored, if a group has a reading whose id is taken.
    async fn store_entries(
        &self,
        holder: AdmittedLink,
        (first_seq, entries): (u64, &[BatchEntry]),
        now: Millis,
        in_groups: bool,
    ) -> Result<Option<BatchReceipt>, LinkError> {
        let (mut tx, fence) = self.begin_fenced(holder, now).await?;
        self.lock_for_reading_insert(&mut tx).await?;
        let mark = uint(fence.through.unwrap_or(0));
        let mut taken = BatchReceipt { through: mark, ..BatchReceipt::default() };
        // A cluster that this server never heard of starts where its outbox starts.
        let expected = fence.through.map_or(first_seq, |through| uint(through).saturating_add(1));
        if first_seq > expected {
            return Err(LinkRefusal::Gap { expected, got: first_seq }.into());
        }
        let target = IntakeTarget { site: holder.site, cluster_id: &fence.cluster_id, now, zone: &self.zone };
        // The entries before `group_end` belong to a group that was tried, and `is_stored` says how that went.
        let (mut devices, mut group_end, mut is_stored) = (0, 0, false);
        for (index, entry) in entries.iter().enumerate() {
            if in_groups && index >= group_end {
                let group = bulk::next_group(entries[index..].iter().map_while(BatchEntry::reading));
                (group_end, is_stored) = (index + group.len(), false);
                match bulk::put_group(&mut tx, target, &group).await? {
                    GroupOutcome::Stored { revived } => (devices, is_stored) = (devices + revived, true),
                    GroupOutcome::Unusual => {}
                    GroupOutcome::IdTaken => return Ok(tx.rollback().await.map(|()| None)?),
                }
            }
            match &entry.what {
                Payload::Reading(_) if is_stored => taken.stored += 1,
                Payload::Reading(fact) => {
                    let (put, one_more) = put_reading(&mut tx, target, (entry, fact)).await?;
                    devices += i64::from(one_more);
                    match put {
                        Inserted::New => taken.stored += 1,
                        Inserted::Duplicate if entry.through < expected => taken.skipped += 1,
                        Inserted::Duplicate => taken.duplicates += 1,
                        Inserted::Conflict => taken.conflicts += 1,
                    }
                }
                // They have no ids. Where they come again, so does all that came after them, and the last word stays.
                Payload::News(news) => {
                    devices += identity::apply_news(&mut tx, holder.site, news, now).await?
                }
                Payload::Alert(alert) => alerts::put(&mut tx, holder.site, alert, now).await?,
                Payload::Superseded(_) => {}
            }
            taken.through = entry.through;
        }
        if !entries.is_empty() {
            sqlx::query(
                "UPDATE clusters SET through = $1
                 WHERE cluster_id = (SELECT cluster_id FROM sites WHERE key = $2)",
            )
            .bind(int(taken.through.max(mark))?)
            .bind(holder.site)
            .execute(&mut *tx)
            .await?;
        }
        sqlx::query(
            "UPDATE sites SET device_count = device_count + $1, reading_count = reading_count + $2 WHERE key = $3",
        )
        .bind(devices)
        .bind(int(taken.stored)?)
        .bind(holder.site)
        .execute(&mut *tx)
        .await?;
        tx.commit().await?;
        self.notify_changed();
        Ok(Some(taken))
    }

    /// Notes that the site is alive and what it counts.
    pub(crate) async fn check_in(
        &self,
        holder: AdmittedLink,
        check_in: &CheckIn,
        now: Millis,
    ) -> Result<(), LinkError> {
        let (mut tx, _) = self.begin_fenced(holder, now).await?;
        sqlx::query(
            "UPDATE sites SET members = $1, alive = $2, devices = $3, units = $4, pending = $5, clock_off_ms = $6
             WHERE key = $7",
        )
        .bind(i64::from(check_in.members))
        .bind(i64::from(check_in.alive))
        .bind(int(check_in.devices)?)
        .bind(int(check_in.units)?)
        .bind(int(check_in.pending)?)
        .bind(int(check_in.at_ms)?.saturating_sub(int(now.0)?))
        .bind(holder.site)
        .execute(&mut *tx)
        .await?;
        mark_removed_nodes(&mut tx, holder.site, &check_in.nodes, now).await?;
        tx.commit().await?;
        self.notify_changed();
        Ok(())
    }

    /// Begins the transaction for a message, and fails if its stream is no longer current. It first records
    /// the time in the site's row, which locks out other writers for that site.
    pub(crate) async fn begin_fenced(
        &self,
        holder: AdmittedLink,
        now: Millis,
    ) -> Result<(Transaction<'static, Any>, LinkFence), LinkError> {
        let mut tx = self.begin().await?;
        for sql in [
            "UPDATE sites SET last_message_ms = $1 WHERE key = $2",
            "UPDATE links SET last_message_ms = $1 WHERE site = $2",
        ] {
            sqlx::query(sql).bind(int(now.0)?).bind(holder.site).execute(&mut *tx).await?;
        }
        let fence = check_fence(&mut tx, holder).await?;
        Ok((tx, fence))
    }

    /// Checks, without a message, that a stream may continue.
    pub(crate) async fn check_link(&self, holder: AdmittedLink) -> Result<(), LinkError> {
        let mut tx = self.streams.begin().await?;
        check_fence(&mut tx, holder).await.map(|_| ())
    }

    /// Deletes the row of a stream that ended, unless a newer stream has replaced it.
    pub(crate) async fn remove_link(&self, holder: AdmittedLink) -> Result<(), AdminStoreError> {
        let ended = sqlx::query("DELETE FROM links WHERE site = $1 AND connection = $2");
        self.execute(ended.bind(holder.site).bind(holder.connection)).await?;
        self.notify_changed();
        Ok(())
    }

    /// The streams, by site and connection, that need no wake-up: each is its site's current one, the site
    /// is not revoked, and no job is pending.
    pub(crate) async fn idle_links(&self) -> Result<HashSet<(i64, i64)>, AdminStoreError> {
        let links = sqlx::query_as(
            "SELECT l.site, l.connection FROM links l JOIN sites s ON s.key = l.site
             WHERE s.revoked_at_ms IS NULL
                 AND NOT EXISTS (SELECT 1 FROM jobs j WHERE j.site = l.site AND j.state = 'pending')",
        );
        Ok(links.fetch_all(&self.streams).await?.into_iter().collect())
    }
}

/// Marks the known nodes that are no longer among the cluster's members as removed.
async fn mark_removed_nodes(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    members: &[u64],
    now: Millis,
) -> Result<(), LinkError> {
    // Older versions say none.
    if members.is_empty() {
        return Ok(());
    }
    if members.len() > MAX_CERT_REQUESTS {
        return Err(malformed(format!("a cluster of {} members", members.len())));
    }
    let known: Vec<i64> =
        sqlx::query_scalar("SELECT node FROM nodes WHERE site = $1 AND removed_at_ms IS NULL")
            .bind(site)
            .fetch_all(&mut **tx)
            .await?;
    for node in known.into_iter().filter(|node| !members.contains(&uint(*node))) {
        sqlx::query("UPDATE nodes SET removed_at_ms = $1 WHERE site = $2 AND node = $3")
            .bind(int(now.0)?)
            .bind(site)
            .bind(node)
            .execute(&mut **tx)
            .await?;
    }
    Ok(())
}

pub(crate) fn malformed(what: impl Into<String>) -> LinkError {
    LinkRefusal::Malformed(what.into()).into()
}

async fn load_fence(tx: &mut Transaction<'_, Any>, site: i64) -> Result<LinkFence, LinkError> {
    let fence: Option<LinkFence> = sqlx::query_as(
        "SELECT c.cluster_id, s.revoked_at_ms, l.connection, c.epoch, c.epoch_node, c.through
         FROM sites s JOIN clusters c ON c.cluster_id = s.cluster_id LEFT JOIN links l ON l.site = s.key
         WHERE s.key = $1",
    )
    .bind(site)
    .fetch_optional(&mut **tx)
    .await?;
    match fence {
        Some(fence) if fence.revoked_at_ms.is_none() => Ok(fence),
        _ => Err(LinkRefusal::Revoked.into()),
    }
}

async fn check_fence(tx: &mut Transaction<'_, Any>, holder: AdmittedLink) -> Result<LinkFence, LinkError> {
    let fence = load_fence(tx, holder.site).await?;
    let highest = uint(fence.epoch);
    if highest != holder.epoch || fence.connection != Some(holder.connection) {
        return Err(LinkRefusal::Replaced { highest }.into());
    }
    Ok(fence)
}

/// A decoded and validated outbox entry.
struct BatchEntry {
    seq: u64,
    /// The last number that it stands for: its own, or that of a run of which later readings are left alone.
    through: u64,
    what: Payload,
    encoded: bytes::Bytes,
}

impl BatchEntry {
    fn reading(&self) -> Option<bulk::NumberedReading<'_>> {
        if let Payload::Reading(fact) = &self.what { Some((self.seq, &**fact)) } else { None }
    }
}

/// The content of an entry. An entry with a row is a reading, whatever else it holds.
enum Payload {
    Reading(Box<SiteReading>),
    News(DeviceNews),
    Alert(AlertNews),
    /// Later readings stand for the numbers through this one.
    Superseded(u64),
}

/// A reading, with the device data that the site sends along.
pub(crate) struct SiteReading {
    pub(crate) row: ReadingRow,
    pub(crate) zone: String,
    /// 0 where the reading is the first.
    pub(crate) first_seen_ms: u64,
    pub(crate) reading: reading::Reading,
}

/// Everything is understood before anything is stored.
fn decode_batch(first_seq: u64, entries: &[bytes::Bytes]) -> Result<Vec<BatchEntry>, LinkError> {
    let mut all = Vec::with_capacity(entries.len());
    let mut next = Some(first_seq);
    for bytes in entries {
        let seq = next.ok_or_else(|| malformed("the numbers of a batch end before its entries"))?;
        let wire = OutboxEntry::decode(bytes.clone())
            .map_err(|error| malformed(format!("entry {seq} cannot be decoded: {error}")))?;
        if wire.seq != seq {
            return Err(malformed(format!("entry {} stands at {seq}", wire.seq)));
        }
        let what = parse_entry(wire)?;
        let through = if let Payload::Superseded(through) = what { through } else { seq };
        if i64::try_from(through).is_err() {
            return Err(malformed(format!("entry {seq} has a number out of range")));
        }
        next = through.checked_add(1);
        all.push(BatchEntry { seq, through, what, encoded: bytes.clone() });
    }
    Ok(all)
}

fn parse_entry(wire: OutboxEntry) -> Result<Payload, LinkError> {
    let seq = wire.seq;
    let row = match (wire.row, wire.news, wire.alert) {
        (Some(row), _, _) => row,
        (None, Some(news), _) => {
            identity::validate(seq, &news)?;
            return Ok(Payload::News(news));
        }
        (None, None, Some(alert)) => {
            alerts::validate(seq, &alert)?;
            return Ok(Payload::Alert(alert));
        }
        (None, None, None) if wire.superseded_through >= seq => {
            return Ok(Payload::Superseded(wire.superseded_through));
        }
        (None, None, None) => return Err(malformed(format!("entry {seq} holds no reading"))),
    };
    let texts = [&row.id, &row.device, &row.unit, &row.address, &wire.zone];
    if texts.iter().any(|text| text.len() > MAX_TEXT_BYTES) || row.id.is_empty() || row.device.is_empty() {
        return Err(malformed(format!("entry {seq} has a name that is empty or too long")));
    }
    if texts.iter().any(|text| text.contains('\0')) || row.face.contains('\0') {
        return Err(malformed(format!("entry {seq} has a name with a NUL")));
    }
    let numbers = [row.at_ms, row.node, row.epoch, wire.first_seen_ms];
    if numbers.iter().any(|number| i64::try_from(*number).is_err()) {
        return Err(malformed(format!("entry {seq} has a number out of range")));
    }
    let reading = convert::decode(&row.reading)
        .map_err(|error| malformed(format!("the reading of entry {seq} cannot be decoded: {error}")))?;
    let (zone, first_seen_ms) = (wire.zone, wire.first_seen_ms);
    Ok(Payload::Reading(Box::new(SiteReading { row, zone, first_seen_ms, reading })))
}

enum Inserted {
    New,
    Duplicate,
    Conflict,
}

/// Stores a reading that is not there yet; answers also whether the reports have one device more.
async fn put_reading(
    tx: &mut Transaction<'_, Any>,
    target: IntakeTarget<'_>,
    (entry, fact): (&BatchEntry, &SiteReading),
) -> Result<(Inserted, bool), LinkError> {
    let (row, IntakeTarget { site, now, zone, .. }) = (&fact.row, target);
    if history::is_thinned_out(tx, site, fact, (now, zone)).await? {
        return Ok((Inserted::Duplicate, false));
    }
    let known = bulk::find_devices(tx, site, &[row.device.as_str()]).await?.pop();
    let last = known.as_ref().and_then(|known| known.tally.as_deref()).map(tally::decode);
    let came = arrival(row.at_ms, last.as_ref(), now);
    // By this time it is ordered and billed: no later than it came, whatever the site's calendar said.
    let at_ms = row.at_ms.min(came.0);
    let is_late = known.as_ref().is_some_and(|known| known.is_later(row, came));
    let latest_ms = known.as_ref().map_or(0, |known| uint(known.metered_at_ms));
    let one_more = !is_late && known.as_ref().is_none_or(|known| known.expired_at_ms > 0);
    let (before, last_reading) = known.map(|known| (known.meters, known.reading)).unwrap_or_default();
    let mut meters = tally::decode_meters(&before);
    let tally = match &last {
        _ if is_late => tally::for_late_reading(tx, site, (fact, at_ms)).await?,
        Some(last) => tally::advance(&mut meters, last, &fact.reading, at_ms),
        None => tally::advance_from_stored(tx, site, &mut meters, (fact, at_ms)).await?,
    };
    if !bulk::add_readings(tx, target, &[(entry.seq, row, &tally)]).await? {
        let (put, same_device) = resolve_id_clash(tx, site, (entry, row), now).await?;
        let is_latest = same_device && latest_ms <= row.at_ms;
        if is_latest {
            // News that came again before it may have taken the device out of the reports. It is not counted twice.
            put_device(tx, site, fact, (&before, last.as_ref())).await?;
        }
        return Ok((put, is_latest && one_more));
    }
    let device = (site, row.device.as_str());
    if is_late {
        month_ends::invalidate_at(tx, device, at_ms, last.as_ref()).await?;
    } else {
        if latest_ms > at_ms {
            // Those before it said a time that had not come.
            tally::backdate(tx, site, &row.device, at_ms).await?;
        }
        if let Some(last) = &last {
            month_ends::record(tx, device, (last, &tally), zone).await?;
        }
        put_device(tx, site, fact, (&tally::encode_meters(meters), Some(&tally))).await?;
    }
    identity::recount_if_other_agent(tx, site, &last_reading, fact).await?;
    Ok((Inserted::New, one_more))
}

/// Classifies a reading whose id is taken. Also returns whether it is a duplicate from the same device.
async fn resolve_id_clash(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    (entry, row): (&BatchEntry, &ReadingRow),
    now: Millis,
) -> Result<(Inserted, bool), LinkError> {
    let (device, face, at_ms, reading): (String, String, i64, Vec<u8>) = sqlx::query_as(
        "SELECT device, face, at_ms, reading FROM readings
         WHERE cluster_id = (SELECT cluster_id FROM sites WHERE key = $1) AND id = $2",
    )
    .bind(site)
    .bind(&row.id)
    .fetch_one(&mut **tx)
    .await?;
    let same_device = device == row.device;
    // What is stored is no later than it came.
    let same_reading = at_ms <= int(row.at_ms)?
        && ((face == row.face && reading == row.reading)
            || privacy::faces::match_remasked(tx, site, (&face, &reading), row).await?);
    // The device of a face may be another one since.
    if (same_device || !row.face.is_empty()) && same_reading {
        return Ok((Inserted::Duplicate, same_device));
    }
    sqlx::query("INSERT INTO conflicts (site, seq, id, entry, received_at_ms) VALUES ($1, $2, $3, $4, $5)")
        .bind(site)
        .bind(int(entry.seq)?)
        .bind(&row.id)
        .bind(entry.encoded.as_ref())
        .bind(int(now.0)?)
        .execute(&mut **tx)
        .await?;
    Ok((Inserted::Conflict, false))
}

/// How far a site's wall clock may be ahead of this one. Beyond that, its time was wrong.
const MAX_SKEW_MS: u64 = 60_000;

/// When a reading came. Where by our clock neither its time has come nor that of the `last` one, which was there already, it is
/// our clock that went back: with it all readings since would be moved back, and the months that were billed with them.
fn arrival(at_ms: u64, last: Option<&Tally>, now: Millis) -> Millis {
    let last_ms = last.map_or(0, |last| last.at_ms);
    let went_back = at_ms.min(last_ms) > now.0.saturating_add(MAX_SKEW_MS);
    if went_back { Millis(at_ms.max(last_ms)) } else { now }
}

impl StoredDevice {
    /// The latest reading wins; one that arrives late is history alone. Of a time that has not come none is the latest: a site
    /// whose calendar was ahead must not stand still here until then. What the site itself calls late shows no such thing: it may
    /// be days old, and would pass for a reset.
    fn is_later(&self, row: &ReadingRow, now: Millis) -> bool {
        let metered_at_ms = uint(self.metered_at_ms);
        metered_at_ms > row.at_ms && (row.late || metered_at_ms <= now.0.saturating_add(MAX_SKEW_MS))
    }
}
