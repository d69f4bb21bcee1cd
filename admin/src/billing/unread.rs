//! Pages that wait for a user's decision: unread ones between two placements, and implausibly many after a typed
//! meter. Only a user who sees both sites learns of the former.

use sqlx::AnyConnection;

use crate::billing::calendar::{lock_billing, site_billing};
use crate::billing::ledger::load;
use crate::billing::machine::family::set_payer;
use crate::billing::machine::placement::{GapPayer, pages_between, rises};
use crate::billing::typed_meters::{MeteredDevice, set_next_payer};
use crate::database::int;
use crate::model::{ActionError, SiteKey, tally};
use crate::store::AdminStore;
use crate::store::sites::lock_site;

/// A placement that a user should review: it begins with unread pages or a lower meter, or it observes a machine of
/// another customer.
#[derive(sqlx::FromRow)]
pub(super) struct OpenPlacement {
    pub(super) site: SiteKey,
    pub(super) device: String,
    pub(super) vendor: Option<String>,
    pub(super) model: Option<String>,
    pub(super) serial: Option<String>,
    pub(super) other_site: String,
    pub(super) other_customer: String,
    pub(super) from_ms: i64,
    other_site_key: SiteKey,
    source: i64,
    other: i64,
    role: i64,
    payer: i64,
    meter: Vec<u8>,
    previous: Vec<u8>,
}

impl OpenPlacement {
    pub(super) fn is_observer(&self) -> bool {
        self.role != 0
    }

    /// The pages before this placement that wait for a decision; `None` if their payer is decided.
    pub(super) fn unread_pages(&self) -> Option<u64> {
        (self.payer == GapPayer::Undecided as i64)
            .then(|| pages_between(&tally::decode(&self.previous), &tally::decode(&self.meter)))
    }
}

/// The oldest open placement of each device.
pub(super) async fn open_placements(
    store: &AdminStore,
    db: &mut AnyConnection,
) -> Result<Vec<OpenPlacement>, sqlx::Error> {
    let rows = sqlx::query_as(store.scoped(
        "SELECT m.site, m.device, d.vendor, coalesce(d.model, a.model) AS model, coalesce(d.serial, a.serial) AS serial,
                t.name AS other_site, t.key AS other_site_key, c.name AS other_customer, p.source, p.other, p.from_ms, p.role,
                p.payer, p.meter, p.previous
         FROM placements p JOIN machine_sources m ON m.key = p.source JOIN sites s ON s.key = m.site
         JOIN machine_sources o ON o.key = p.other JOIN sites t ON t.key = o.site JOIN customers c ON c.key = t.customer
         LEFT JOIN devices d ON d.site = m.site AND d.id = m.device
         LEFT JOIN manual_devices a ON a.site = m.site AND a.id = m.device
         LEFT JOIN equipment e ON e.site = m.site AND e.device = m.device
         WHERE p.role = 0 AND p.payer = 0 OR p.role = 2 AND m.role = 2 AND o.role = 0 AND s.customer <> t.customer
             AND m.placed_ms > s.ended_ms AND coalesce(e.managed, 1) = 1
             OR p.role = 0 AND p.payer = 3 AND p.from_ms > s.ended_ms AND coalesce(e.managed, 1) = 1
         ORDER BY p.source, p.payer, p.from_ms",
    ));
    let mut rows: Vec<OpenPlacement> = rows.fetch_all(db).await?;

    rows.retain(|row| {
        row.is_observer()
            || row.unread_pages().is_some()
            || !rises(&tally::decode(&row.previous), &tally::decode(&row.meter))
    });
    rows.dedup_by_key(|row| row.source);
    Ok(rows)
}

/// Decides who pays the oldest unread pages of a device. They go on that site's next bill.
pub(super) async fn settle(
    store: &AdminStore,
    device: &MeteredDevice,
    payer: GapPayer,
) -> Result<(), ActionError> {
    let mut tx = store.begin().await?;
    lock_billing(&mut tx).await?;

    let open = open_placements(store, &mut tx)
        .await?
        .into_iter()
        .find(|candidate| candidate.site == device.site.key && candidate.device == device.id);
    lock_site(&mut tx, device.site.key).await?;
    let withheld = load::history(&mut tx, device.site.key, &device.id).await?.typed.withheld;
    let unread = open.and_then(|open| Some((open.unread_pages()?, open)));
    if payer == GapPayer::Undecided && (unread.is_some() || withheld.is_some()) {
        return Ok(());
    }

    let (site, pages) = if let Some((pages, open)) = unread {
        let site = if payer == GapPayer::Earlier { open.other_site_key } else { open.site };
        lock_site(&mut tx, open.other_site_key).await?;
        set_payer(&mut tx, open.source, open.other, open.from_ms, payer).await?;
        (site, pages)
    } else if let Some(withheld) = withheld {
        let payer = if payer == GapPayer::Neither { payer } else { GapPayer::Later };
        set_next_payer(&mut tx, device, int(withheld.at_ms)?, payer).await?;
        (device.site.key, withheld.pages)
    } else {
        let why = "the device has no unread pages to decide: an adjustment corrects an earlier decision";
        return Err(ActionError::invalid(why));
    };

    let sites = site_billing(store, &mut tx, None).await?;
    if payer != GapPayer::Neither
        && !sites.iter().any(|candidate| candidate.key == site && candidate.open_period().is_some())
    {
        return Err(ActionError::invalid("that site gets no further bill, because its contract has ended"));
    }

    let what = if payer == GapPayer::Neither { "not billed" } else { "billed" };
    let detail = format!("{}: {pages} unread pages are {what}", device.serial.as_deref().unwrap_or_default());
    store.audit_site_in(&mut tx, site, "check.accept", &detail).await?;
    tx.commit().await?;
    store.notify_changed();
    Ok(())
}
