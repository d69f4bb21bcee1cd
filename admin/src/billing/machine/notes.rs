//! Service notes: dated texts of the dealer's staff about a machine.
//!
//! A note is stored with the device on which it was written, and a machine has those of all its devices in the caller's scope.
//! So staff who see only a machine's new customer do not read what was written at the former one, nor for a site's former customer.

use quire_proto::id::Millis;
use serde::{Deserialize, Serialize};
use sqlx::AnyConnection;
use utoipa::ToSchema;

use crate::billing::typed_meters::{MeteredDevice, lock_billed_site};
use crate::database::AdminStoreError;
use crate::model::{ActionError, CustomerKey, SiteKey, period};
use crate::secret;
use crate::store::AdminStore;

const MAX_NOTE_CHARS: usize = 2000;
/// The most notes of one device. Further ones are refused.
const MAX_NOTES: i64 = 500;

/// A service note to add.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewServiceNote {
    /// The day of the service, such as `2026-11-30`; by default today. It cannot be in the future.
    #[serde(default)]
    pub date: String,
    /// At most 2,000 characters, on one or more lines.
    pub text: String,
}

/// A service note of a machine.
#[derive(Debug, Serialize, ToSchema, sqlx::FromRow)]
pub struct ServiceNoteLine {
    pub id: String,
    /// The day of the service.
    #[sqlx(rename = "day")]
    pub date: String,
    /// The user or token that added it.
    #[sqlx(rename = "author")]
    pub by: String,
    #[sqlx(rename = "note")]
    pub text: String,
    /// The site at which it was written.
    pub site: String,
}

impl ServiceNoteLine {
    /// Its day, formatted for users.
    pub fn day(&self) -> String {
        self.date.parse().map(quire_web::date::civil).unwrap_or_default()
    }
}

/// The notes of a device's machine, latest first. A customer's viewer gets none.
pub async fn service_notes(
    store: &AdminStore,
    site: SiteKey,
    device: &str,
) -> Result<Vec<ServiceNoteLine>, AdminStoreError> {
    if store.customer_view.is_some() {
        return Ok(Vec::new());
    }

    // A new device may not be registered as a source yet.
    let rows = sqlx::query_as(store.scoped(
        "SELECT n.id, n.day, n.author, n.note, s.name AS site FROM service_notes n JOIN sites s ON s.key = n.site
         WHERE coalesce(n.former_customer, s.customer) IN (SELECT key FROM customers)
             AND n.key IN (SELECT key FROM service_notes WHERE site = $1 AND device = $2
             UNION SELECT x.key FROM machine_sources m JOIN machine_sources o ON o.machine = m.machine
             JOIN service_notes x ON x.site = o.site AND x.device = o.device WHERE m.site = $1 AND m.device = $2)
         ORDER BY n.day DESC, n.key DESC",
    ));
    Ok(rows.bind(site).bind(device).fetch_all(&store.read).await?)
}

fn checked_text(typed: &str) -> Result<String, String> {
    let text = typed.replace("\r\n", "\n").replace(|c: char| c.is_control() && c != '\n', " ");
    match text.trim().chars().count() {
        0 => Err("type in the text of the note".to_owned()),
        1..=MAX_NOTE_CHARS => Ok(text.trim().to_owned()),
        chars => Err(format!("the note has {chars} characters: shorten it to {MAX_NOTE_CHARS}")),
    }
}

/// The note's text is left out of the audit log, because a site's privacy settings cannot redact that log.
fn audit_detail(device: &MeteredDevice, note: &ServiceNoteLine) -> String {
    let name = device.serial.as_ref().unwrap_or(&device.title);
    format!("{name}: note of {} by {}", note.day(), note.by)
}

/// Adds a note in the name of the store's actor.
pub async fn add_note(
    store: &AdminStore,
    device: &MeteredDevice,
    new: &NewServiceNote,
    now: Millis,
) -> Result<ServiceNoteLine, ActionError> {
    let site = &device.site;
    let today = period::local(now, site.zone()).date();
    let day = match new.date.trim() {
        "" => today,
        date => period::parse_day(date, site.zone(), now)
            .map_err(|why| ActionError::invalid_field("date", why))?,
    };
    if day > today {
        let why = "the day is in the future: choose today or an earlier day";
        return Err(ActionError::invalid_field("date", why));
    }

    let note = ServiceNoteLine {
        id: secret::random_word(12).map_err(AdminStoreError::Random)?,
        date: day.to_string(),
        by: store.actor().to_owned(),
        text: checked_text(&new.text).map_err(|why| ActionError::invalid_field("text", why))?,
        site: site.name.clone(),
    };

    let mut tx = store.begin().await?;
    lock_billed_site(&mut tx, site).await?;
    let count =
        sqlx::query_scalar::<_, i64>("SELECT count(*) FROM service_notes WHERE site = $1 AND device = $2");
    if count.bind(site.key).bind(&device.id).fetch_one(&mut *tx).await? >= MAX_NOTES {
        return Err(ActionError::invalid(format!(
            "this machine has {MAX_NOTES} notes: remove an old one first"
        )));
    }

    let insert = sqlx::query(
        "INSERT INTO service_notes (site, device, id, day, author, note) VALUES ($1, $2, $3, $4, $5, $6)",
    );
    let insert = insert.bind(site.key).bind(&device.id).bind(&note.id);
    insert.bind(&note.date).bind(&note.by).bind(&note.text).execute(&mut *tx).await?;

    store.audit_site_in(&mut tx, site.key, "machine.note", &audit_detail(device, &note)).await?;
    tx.commit().await?;
    store.notify_changed();
    Ok(note)
}

/// Removes one of the notes that the caller sees on a device's machine.
pub async fn remove_note(store: &AdminStore, device: &MeteredDevice, id: &str) -> Result<(), ActionError> {
    let missing = || ActionError::NotFound("this machine has no such note".to_owned());
    let notes = service_notes(store, device.site.key, &device.id).await?;
    let note = notes.iter().find(|note| note.id == id).ok_or_else(missing)?;

    let mut tx = store.begin().await?;
    let delete = sqlx::query_scalar("DELETE FROM service_notes WHERE id = $1 RETURNING site");
    let site: SiteKey = delete.bind(id).fetch_optional(&mut *tx).await?.ok_or_else(missing)?;
    store.audit_site_in(&mut tx, site, "machine.remove-note", &audit_detail(device, note)).await?;
    tx.commit().await?;
    store.notify_changed();
    Ok(())
}

/// Moves the notes of the deleted device `from` to `to`, which took its place.
pub(crate) async fn hand_over(
    db: &mut AnyConnection,
    site: SiteKey,
    from: &str,
    to: &str,
) -> Result<(), sqlx::Error> {
    let update = sqlx::query("UPDATE service_notes SET device = $3 WHERE site = $1 AND device = $2");
    update.bind(site).bind(from).bind(to).execute(db).await.map(drop)
}

/// Leaves the notes of a site that is sold with the seller.
pub(crate) async fn leave_with_seller(
    db: &mut AnyConnection,
    site: SiteKey,
    seller: CustomerKey,
) -> Result<(), sqlx::Error> {
    let update = sqlx::query(
        "UPDATE service_notes SET former_customer = $2 WHERE site = $1 AND former_customer IS NULL",
    );
    update.bind(site).bind(seller).execute(db).await.map(drop)
}
