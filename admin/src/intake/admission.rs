//! Admission of a stream by its epoch, and its check-ins.

use quire_coordinator::raft::history::base_of;
use quire_proto::id::Millis;
use quire_proto::upstream::{CheckIn, Hello, ResumeState, Welcome};
use sqlx::{Any, Transaction};

use crate::database::{int, strip_nul, uint};
use crate::intake::{alerts, copies, resume};
use crate::jobs::{assumed_support, put_job_support};
use crate::model::error::malformed;
use crate::model::{LinkError, LinkRefusal, SiteKey};
use crate::privacy;
use crate::store::AdminStore;
use crate::store::links::{AdmittedLink, load_fence};
use crate::store::sites::{AuthorizedSite, put_node};

/// A cluster has at most a few hundred nodes. Potential leaders that are not included ask later, on the link.
pub(crate) const MAX_CERT_REQUESTS: usize = 512;

/// A site is stuck if its check-ins report pending readings for this long, and none arrives.
const STUCK_AFTER_MS: u64 = 15 * 60_000;

/// Marks the known nodes that are no longer among the cluster's members: as removed for good, or as dropped.
async fn mark_removed_nodes(
    tx: &mut Transaction<'_, Any>,
    link: AdmittedLink,
    check_in: &CheckIn,
    now: Millis,
) -> Result<(), LinkError> {
    let members = &check_in.nodes;
    // Older releases send no member list.
    if members.is_empty() {
        return Ok(());
    }
    if members.len() > MAX_CERT_REQUESTS {
        return Err(malformed(format!("a cluster of {} members is too large", members.len())));
    }

    let query =
        sqlx::query_as("SELECT node, dropped_at_ms FROM nodes WHERE site = $1 AND removed_at_ms IS NULL");
    let known: Vec<(i64, Option<i64>)> = query.bind(link.site).fetch_all(&mut **tx).await?;
    for (node, dropped_at_ms) in known {
        let is_member = members.contains(&uint(node));
        let is_banned = check_in.banned.as_ref().is_none_or(|banned| banned.ids.contains(&uint(node)));
        // A cluster cannot judge the nodes of a copy that has recovered since.
        let is_missing = !is_member && base_of(uint(node)) <= link.epoch;

        let sql = if is_missing && is_banned {
            "UPDATE nodes SET removed_at_ms = $1 WHERE site = $2 AND node = $3"
        } else if is_missing != dropped_at_ms.is_some() {
            "UPDATE nodes SET dropped_at_ms = $1 WHERE site = $2 AND node = $3"
        } else {
            continue;
        };
        sqlx::query(sql)
            .bind(is_missing.then_some(int(now.0)?))
            .bind(link.site)
            .bind(node)
            .execute(&mut **tx)
            .await?;
    }

    Ok(())
}

/// Admits a stream unless a higher epoch still connects, and makes it the site's only one.
pub(crate) async fn admit(
    store: &AdminStore,
    site: &AuthorizedSite,
    hello: &Hello,
    state: &ResumeState,
    epoch: u64,
    now: Millis,
) -> Result<(AdmittedLink, Welcome), LinkError> {
    copies::detect(store, site.key, hello.node, state.instance, now).await?;

    let mut tx = store.begin().await?;
    record_hello(&mut tx, site.key, hello, state, now).await?;

    let fence = load_fence(&mut tx, site.key, site.enrolment).await?;
    let is_dropped = check_node(&mut tx, site.key, hello.node).await?;
    let highest = uint(fence.epoch);
    let is_stale =
        is_dropped || epoch < highest || (epoch == highest && uint(fence.epoch_node) != hello.node);
    if epoch == 0 || (is_stale && !copies::take_over(&mut tx, site.key, now).await?) {
        tx.rollback().await?;
        copies::record_refusal(store, site.key, epoch, now).await?;
        return Err(LinkRefusal::Epoch { highest }.into());
    }

    privacy::record_mask(&mut tx, site.key, hello.mask, now).await?;
    let replay =
        resume::request_replay(store, &mut tx, site.key, &fence, hello.outbox_base, state, now).await?;

    // A recovered cluster numbers its outbox from `outbox_base`. Readings that it resends are recognized by their ids.
    let through = fence.through.map(|through| uint(through).max(hello.outbox_base.saturating_sub(1)));
    sqlx::query("UPDATE clusters SET epoch = $1, epoch_node = $2, through = $3 WHERE cluster_id = $4")
        .bind(int(epoch)?)
        .bind(int(hello.node)?)
        .bind(through.map(int).transpose()?)
        .bind(&site.cluster_id)
        .execute(&mut *tx)
        .await?;

    let connection = fence.connection.unwrap_or(0).wrapping_add(1).max(int(now.0)?);
    let link = AdmittedLink { site: site.key, enrolment: site.enrolment, connection, epoch };
    replace_link(&mut tx, link, hello, now).await?;

    let support = hello.jobs.clone().unwrap_or_else(assumed_support);
    let report_sha256 = put_job_support(&mut tx, site.key, &support).await?.into();
    let open_alerts = alerts::digest_of_open(&mut tx, site.key).await?.into();
    put_node(&mut tx, site.key, hello.node, &hello.node_name).await?;
    copies::record_instance(&mut tx, site.key, hello.node, state.instance).await?;

    tx.commit().await?;
    store.notify_changed();

    // The mark of a copy that has recovered since says nothing about this cluster's outbox.
    let through = through.filter(|through| base_of(*through + 1) <= hello.outbox_base.max(epoch));
    let welcome = Welcome {
        through: through.unwrap_or(0),
        site: site.name.clone(),
        open_alerts,
        accepts_reports: true,
        accepts_deltas: true,
        accepts_report_deltas: true,
        serves_releases: true,
        report_sha256,
        replay,
        ..Welcome::default()
    };
    Ok((link, welcome))
}

/// Stores the site's release, check-in interval and URLs. This also locks the site's row.
async fn record_hello(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    hello: &Hello,
    state: &ResumeState,
    now: Millis,
) -> Result<(), LinkError> {
    // Either side may still refuse the stream, so the time of the last contact moves only with a stored message.
    sqlx::query(
        "UPDATE sites SET version = $1, check_in_ms = $3, link_url = nullif($5, ''),
             link_next_url = nullif(nullif($6, ''), $5),
             last_message_ms = coalesce(last_message_ms, $2)
         WHERE key = $4",
    )
    .bind(&hello.version)
    .bind(int(now.0)?)
    .bind(int(hello.check_in_ms)?)
    .bind(site)
    .bind(strip_nul(&state.url))
    .bind(strip_nul(&state.next_url))
    .execute(&mut **tx)
    .await?;
    Ok(())
}

/// Refuses a node that was removed for good. Returns whether the cluster that had the link has dropped it.
async fn check_node(tx: &mut Transaction<'_, Any>, site: SiteKey, node: u64) -> Result<bool, LinkError> {
    let query =
        sqlx::query_as("SELECT removed_at_ms, dropped_at_ms FROM nodes WHERE site = $1 AND node = $2");
    let row: Option<(Option<i64>, Option<i64>)> =
        query.bind(site).bind(int(node)?).fetch_optional(&mut **tx).await?;
    let (removed_at_ms, dropped_at_ms) = row.unwrap_or_default();

    if removed_at_ms.is_some() {
        return Err(LinkRefusal::Removed.into());
    }
    Ok(dropped_at_ms.is_some())
}

/// Makes `link` the site's row in `links`. The row is replaced and not updated, because a new row records by itself
/// which Web Admin holds the stream.
async fn replace_link(
    tx: &mut Transaction<'_, Any>,
    link: AdmittedLink,
    hello: &Hello,
    now: Millis,
) -> Result<(), LinkError> {
    sqlx::query("DELETE FROM links WHERE site = $1").bind(link.site).execute(&mut **tx).await?;

    sqlx::query(
        "INSERT INTO links (site, connection, node, epoch, mode, since_ms, last_message_ms)
         VALUES ($1, $2, $3, $4, $5, $6, $6)",
    )
    .bind(link.site)
    .bind(link.connection)
    .bind(int(hello.node)?)
    .bind(int(link.epoch)?)
    .bind(&hello.mode)
    .bind(int(now.0)?)
    .execute(&mut **tx)
    .await?;
    Ok(())
}

/// Records that the site is alive, and the counts that it reports. Returns whether a copy of it is being refused.
pub(crate) async fn check_in(
    store: &AdminStore,
    link: AdmittedLink,
    check_in: &CheckIn,
    now: Millis,
) -> Result<bool, LinkError> {
    let (mut tx, fence) = store.begin_fenced(link, now).await?;
    let (stale_epoch, copies_at_ms): (Option<i64>, Option<i64>) = sqlx::query_as(
        "UPDATE sites SET members = $1, alive = $2, devices = $3, units = $4, pending = $5, clock_off_ms = $6,
             stuck = CASE WHEN $5 > 0 AND waiting_since_ms < $8 THEN 1 ELSE 0 END,
             waiting_since_ms = CASE WHEN $5 > 0 THEN coalesce(waiting_since_ms, last_message_ms) END
         WHERE key = $7 RETURNING stale_epoch, copies_at_ms",
    )
    .bind(i64::from(check_in.members))
    .bind(i64::from(check_in.alive))
    .bind(int(check_in.devices)?)
    .bind(int(check_in.units)?)
    .bind(int(check_in.pending)?)
    .bind(int(check_in.at_ms)?.saturating_sub(int(now.0)?))
    .bind(link.site)
    .bind(int(now.0.saturating_sub(STUCK_AFTER_MS))?)
    .fetch_one(&mut *tx)
    .await?;

    if fence.is_behind == 1 {
        resume::record_pending(&mut tx, link.site, &fence, check_in.pending).await?;
    }
    mark_removed_nodes(&mut tx, link, check_in, now).await?;

    // No notification: live pages see the check-in at their next poll of the database.
    tx.commit().await?;
    Ok(stale_epoch.and(copies_at_ms).is_some_and(|at_ms| now.0 < uint(at_ms) + copies::COPY_TIMEOUT_MS))
}
