//! Copies of a node, such as a cloned machine: their detection, and the readmission of the copy with the lower epoch.
//!
//! Two copies raise their claims above each other's until one stops (`quire_coordinator::state`). If the other one is
//! then deleted, no running node has the highest accepted epoch.

use quire_coordinator::state::recover::next_base;
use quire_proto::id::Millis;
use quire_proto::upstream::Hello;
use sqlx::{Any, Transaction};

use crate::database::{AdminStoreError, int, uint};
use crate::model::SiteKey;
use crate::store::AdminStore;
use crate::store::links::LinkFence;

/// How long a lower epoch is refused after the higher one should have connected. A node that was only rolled back
/// raises its claim within this time.
const TAKEOVER_DELAY_MS: u64 = 10_000;

const RECORD_COPIES_SQL: &str = "UPDATE sites SET copies_at_ms = $1 WHERE key = $2";

/// Records that two copies run, if this process still connects after another process of the same node replaced it.
pub(super) async fn detect(
    store: &AdminStore,
    site: SiteKey,
    hello: &Hello,
    now: Millis,
) -> Result<(), AdminStoreError> {
    let Some(resume) = &hello.resume else { return Ok(()) };

    let query = sqlx::query("SELECT node FROM nodes WHERE site = $1 AND node = $2 AND former_instance = $3")
        .bind(site)
        .bind(int(hello.node)?)
        .bind(resume.instance.cast_signed());
    let was_replaced = query.fetch_optional(&store.streams).await?.is_some();

    if was_replaced {
        store.execute(sqlx::query(RECORD_COPIES_SQL).bind(int(now.0)?).bind(site)).await?;
    }
    Ok(())
}

/// Records the process that was admitted.
pub(super) async fn record_instance(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    hello: &Hello,
) -> Result<(), AdminStoreError> {
    let Some(resume) = &hello.resume else { return Ok(()) };

    let update = sqlx::query(
        "UPDATE nodes SET former_instance = instance, instance = $3
         WHERE site = $1 AND node = $2 AND (instance IS NULL OR instance <> $3)",
    );
    update.bind(site).bind(int(hello.node)?).bind(resume.instance.cast_signed()).execute(&mut **tx).await?;
    Ok(())
}

/// Whether a lower epoch is admitted after all: the site has only one node, and its copy with the higher epoch has
/// stopped connecting. A cluster that a recovery has replaced stays refused.
pub(super) async fn take_over(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    fence: &LinkFence,
    node: u64,
    epoch: u64,
    now: Millis,
) -> Result<bool, AdminStoreError> {
    if epoch == 0 || uint(fence.epoch_node) != node || next_base(epoch) != next_base(uint(fence.epoch)) {
        return Ok(false);
    }

    let update = sqlx::query(sqlx::AssertSqlSafe(format!(
        "{RECORD_COPIES_SQL} AND members = 1 AND refusal = 'epoch' AND refused_since_ms <= $3
             AND NOT EXISTS (SELECT 1 FROM live_links WHERE site = $2)"
    )));
    let update = update.bind(int(now.0)?).bind(site).bind(int(now.0.saturating_sub(TAKEOVER_DELAY_MS))?);
    Ok(update.execute(&mut **tx).await?.rows_affected() > 0)
}
