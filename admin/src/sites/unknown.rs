//! Sites that were enrolled after the backup from which the database was restored.
//!
//! Their certificates are valid, but they may have been revoked since. So an admin of all customers decides whether to
//! accept them.

use quire_proto::id::Millis;
use serde::Serialize;
use utoipa::ToSchema;

use crate::database::{AdminStoreError, fold_case, strip_nul, uint};
use crate::model::{ActionError, RegisterError, SiteLine, SiteState, format_time};
use crate::secret;
use crate::sites::enrolment::{SiteRegistration, register_as};
use crate::sites::{add_site_to, name_taken, renew_site_code};
use crate::store::AdminStore;
use crate::store::audit::AuditEvent;
use crate::store::customers::checked_name;
use crate::store::recovery::{RestoreSign, notice_restore};
use crate::store::removals::Removal;
use crate::store::scope::CustomerScope;

const FORGET_SQL: &str = "DELETE FROM unknown_sites WHERE id = $1";

/// What is known about an enrolment that a restore has lost.
#[derive(sqlx::FromRow)]
pub(crate) struct SiteTicket {
    pub(crate) name: String,
    /// `None` if the Web Admin did not write the ticket. The other fields are then only what the site claims.
    pub(crate) customer: Option<String>,
    pub(crate) cluster_name: String,
    pub(crate) enrolled_at_ms: i64,
}

#[derive(sqlx::FromRow)]
struct UnknownRow {
    id: String,
    cluster_id: Vec<u8>,
    #[sqlx(flatten)]
    ticket: SiteTicket,
}

/// A site that waits to be accepted.
#[serde_with::skip_serializing_none]
#[derive(Debug, Serialize, ToSchema)]
pub struct UnknownSiteLine {
    /// The site's id, as in its certificates.
    pub id: String,
    /// Its name. Without `customer`, this is only what the site calls itself.
    pub site: String,
    /// Its customer before the restore.
    pub customer: Option<String>,
    /// When it was enrolled. Without `customer`, when it was first refused.
    #[schema(format = DateTime)]
    pub since: String,
}

async fn is_listed(store: &AdminStore, id: &str) -> Result<bool, sqlx::Error> {
    let listed = sqlx::query("SELECT id FROM unknown_sites WHERE id = $1").bind(id);
    Ok(listed.fetch_optional(&store.streams).await?.is_some())
}

/// Returns whether the site with this id is known to be revoked, and if so takes it off the list. Another site may
/// have reported the revocation after this one was listed.
pub(crate) async fn forget_if_revoked(store: &AdminStore, id: &str) -> Result<bool, AdminStoreError> {
    let revoked = sqlx::query(
        "SELECT site FROM enrolments WHERE id = $1 AND revoked_at_ms IS NOT NULL
         UNION ALL SELECT fingerprint FROM removals WHERE fingerprint = $2",
    );
    let revoked = revoked.bind(id).bind(Removal::Site(id).fingerprint());
    let is_revoked = revoked.fetch_optional(&store.streams).await?.is_some();

    if is_revoked && is_listed(store, id).await? {
        store.execute(sqlx::query(FORGET_SQL).bind(id)).await?;
    }
    Ok(is_revoked)
}

/// Adds a site to the list of unknown sites. Each row needs a certificate of its own, which bounds their number.
pub(crate) async fn record(
    store: &AdminStore,
    id: &str,
    cluster_id: &[u8],
    ticket: &SiteTicket,
    now: Millis,
) -> Result<(), AdminStoreError> {
    if is_listed(store, id).await? {
        return Ok(());
    }

    let mut tx = store.begin().await?;
    // The site may have been accepted, or enrolled again, while this attempt was under way.
    let insert = sqlx::query(
        "INSERT INTO unknown_sites (id, cluster_id, cluster_name, name, customer, enrolled_at_ms)
         SELECT $1, $2, $3, $4, nullif($5, ''), $6
         WHERE NOT EXISTS (SELECT 1 FROM enrolments WHERE cluster_id = $2 AND (id = $1 OR enrolled_at_ms > $6))
         ON CONFLICT (id) DO NOTHING",
    );
    let insert = insert.bind(id).bind(cluster_id).bind(&ticket.cluster_name).bind(&ticket.name);
    let insert = insert.bind(ticket.customer.as_deref().unwrap_or_default()).bind(ticket.enrolled_at_ms);
    if insert.execute(&mut *tx).await?.rows_affected() > 0 {
        notice_restore(store, &mut tx, RestoreSign::UnknownSite, now).await?;
    }

    tx.commit().await?;
    store.notify_changed();
    Ok(())
}

pub(super) async fn list(store: &AdminStore) -> Result<Vec<UnknownSiteLine>, sqlx::Error> {
    let rows: Vec<UnknownRow> = sqlx::query_as("SELECT * FROM unknown_sites ORDER BY enrolled_at_ms, id")
        .fetch_all(&store.read)
        .await?;

    let line = |UnknownRow { id, ticket, .. }| UnknownSiteLine {
        id,
        site: ticket.name,
        customer: ticket.customer,
        since: format_time(ticket.enrolled_at_ms),
    };
    Ok(rows.into_iter().map(line).collect())
}

async fn find(store: &AdminStore, id: &str) -> Result<UnknownRow, ActionError> {
    let row = sqlx::query_as("SELECT * FROM unknown_sites WHERE id = $1").bind(strip_nul(id));
    row.fetch_optional(&store.read)
        .await?
        .ok_or_else(|| ActionError::conflict("no such site waits to be accepted"))
}

/// Repeats a site's lost enrolment, and returns its name. Name and customer default to the ticket's. A customer that
/// does not exist is added.
pub(super) async fn accept(
    store: &AdminStore,
    id: &str,
    name: Option<&str>,
    customer: Option<&str>,
    now: Millis,
) -> Result<String, ActionError> {
    let UnknownRow { id, cluster_id, ticket } = find(store, id).await?;
    let name = checked_name("site", name.unwrap_or(&ticket.name))?;
    let customer = customer
        .or(ticket.customer.as_deref())
        .ok_or_else(|| ActionError::invalid("name the site's customer"))?;

    let earlier = sqlx::query_scalar(
        "SELECT name FROM sites WHERE (id = $1 OR cluster_id = $2) AND revoked_at_ms IS NULL",
    );
    let earlier: Vec<String> = earlier.bind(&id).bind(&cluster_id).fetch_all(&store.read).await?;
    if let Some(other) = earlier.iter().find(|other| fold_case(other) != fold_case(&name)) {
        return Err(ActionError::conflict(format!(
            "the backup has this site as `{other}`: accept it under that name, and rename it afterwards"
        )));
    }

    let code = if store.site_key(&name).await?.is_some() {
        let site = store.site(&name, now).await?;
        check_existing_site(&site, &ticket, &name, customer, !earlier.is_empty())?;
        renew_site_code(store, &name, now).await?
    } else {
        if matches!(store.customer(customer).await, Err(ActionError::Unknown(..))) {
            store.add_customer(customer, now).await?;
        }
        add_site_to(store, &name, Some(customer), now).await?
    };

    let registration = SiteRegistration {
        code: &code.code,
        cluster_id: &cluster_id,
        cluster_name: &ticket.cluster_name,
        request_sha256: &secret::sha256(id.as_bytes()),
        nodes: &[],
    };
    // Uses the time of the lost enrolment, so that billing begins when it did originally.
    let enrolled_at = Millis(uint(ticket.enrolled_at_ms)).min(now);
    match register_as(store, &registration, Some(&id), enrolled_at).await {
        Ok((_, name)) => Ok(name),
        Err(RegisterError::Store(error)) => Err(error.into()),
        Err(error) => Err(ActionError::conflict(error.to_string())),
    }
}

/// Checks that a lost enrolment may be repeated for `site`, which already has the wanted name. `is_in_backup` says that
/// the site also has the enrolment's id or cluster.
fn check_existing_site(
    site: &SiteLine,
    ticket: &SiteTicket,
    name: &str,
    customer: &str,
    is_in_backup: bool,
) -> Result<(), ActionError> {
    // Only the Web Admin's own ticket can prove that this cluster has replaced the site's earlier one.
    let is_successor = ticket.customer.is_some()
        && ticket.name == name
        && site.enrolled_at < Some(format_time(ticket.enrolled_at_ms));
    if !is_in_backup && site.state != SiteState::Waiting && !is_successor {
        return Err(ActionError::conflict(name_taken(name)));
    }

    if fold_case(&site.customer) != fold_case(customer) {
        return Err(ActionError::conflict(format!(
            "the site `{name}` belongs to {}: accept it for that customer, and move it afterwards",
            site.customer
        )));
    }
    Ok(())
}

/// Treats a site as revoked, and returns its name.
pub(super) async fn reject(store: &AdminStore, id: &str, now: Millis) -> Result<String, ActionError> {
    let name = find(store, id).await?.ticket.name;

    let mut tx = store.begin().await?;
    sqlx::query(FORGET_SQL).bind(id).execute(&mut *tx).await?;
    Removal::Site(id).record(&mut tx, now).await?;
    let event =
        AuditEvent { action: "recovery.reject", target: &name, detail: "", concerns: &CustomerScope::All };
    store.audit_in(&mut tx, event).await?;
    tx.commit().await?;
    store.notify_changed();
    Ok(name)
}
