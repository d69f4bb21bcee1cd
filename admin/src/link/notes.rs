//! Encrypted notes that sites keep for the Web Admin, where a restore of its database cannot undo them.
//!
//! There are two kinds. A site's ticket holds its name, customer and time of enrolment. The list of removals is the
//! same for all sites. The keys are derived from `ca.pem`, so a site can neither read nor change a note.

use bytes::Bytes;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hmac;

use crate::authority::AdminCa;
use crate::database::AdminStoreError;
use crate::model::SiteKey;
use crate::sites::unknown::SiteTicket;
use crate::store::AdminStore;
use crate::store::removals::{Removal, put_removal};

/// How many of the latest removals the sites keep. With its padding and its seal, the list must fit into their 8 KB.
const MAX_REMOVALS: i64 = 448;
/// The size of one removal: a fingerprint and a time.
const REMOVAL_BYTES: usize = 16;
/// The list is padded to a multiple of this, so that its length does not reveal the number of removals.
const PADDING_BYTES: usize = 64 * REMOVAL_BYTES;
const REMOVALS_PURPOSE: &str = "removals";

fn key(authority: &AdminCa, purpose: &str) -> Option<LessSafeKey> {
    let secret = authority.derive_secret(&format!("site note key: {purpose}"));
    UnboundKey::new(&CHACHA20_POLY1305, &secret).ok().map(LessSafeKey::new)
}

/// The nonce is a keyed hash of the content, so equal notes have equal bytes on every server.
fn seal(authority: &AdminCa, purpose: &str, mut content: Vec<u8>) -> Option<Bytes> {
    let secret = authority.derive_secret(&format!("site note nonce: {purpose}"));
    let hash = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret), &content);
    let nonce = *hash.as_ref().first_chunk::<NONCE_LEN>()?;

    key(authority, purpose)?
        .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut content)
        .ok()?;
    Some([&nonce[..], &content].concat().into())
}

fn open(authority: &AdminCa, purpose: &str, note: &[u8]) -> Option<Vec<u8>> {
    let (nonce, sealed) = note.split_first_chunk::<NONCE_LEN>()?;
    let nonce = Nonce::assume_unique_for_key(*nonce);
    let mut sealed = sealed.to_vec();

    Some(key(authority, purpose)?.open_in_place(nonce, Aad::empty(), &mut sealed).ok()?.to_vec())
}

/// The ticket of the site with this id.
pub(super) async fn ticket(
    store: &AdminStore,
    authority: &AdminCa,
    id: &str,
) -> Result<Bytes, AdminStoreError> {
    let query = sqlx::query_as(
        "SELECT s.name, c.name, s.cluster_name, s.enrolled_at_ms FROM sites s JOIN customers c ON c.key = s.customer
         WHERE s.id = $1",
    );
    let row: (String, String, String, i64) = query.bind(id).fetch_one(&store.streams).await?;

    let sealed =
        serde_json::to_vec(&row).ok().and_then(|json| seal(authority, &format!("ticket {id}"), json));
    Ok(sealed.unwrap_or_default())
}

/// `None` unless the ticket was made for the site with this id.
pub(super) fn open_ticket(authority: &AdminCa, id: &str, note: &[u8]) -> Option<SiteTicket> {
    let (name, customer, cluster_name, enrolled_at_ms) =
        serde_json::from_slice(&open(authority, &format!("ticket {id}"), note)?).ok()?;
    Some(SiteTicket { name, customer: Some(customer), cluster_name, enrolled_at_ms })
}

async fn latest_removals(store: &AdminStore) -> Result<Vec<(i64, i64)>, sqlx::Error> {
    let query = sqlx::query_as(
        "SELECT fingerprint, at_ms FROM removals ORDER BY at_ms DESC, fingerprint DESC LIMIT $1",
    );
    query.bind(MAX_REMOVALS).fetch_all(&store.streams).await
}

/// The list that sites should keep now; empty if nothing was ever removed.
pub(super) async fn removals(store: &AdminStore, authority: &AdminCa) -> Result<Bytes, AdminStoreError> {
    let numbers = latest_removals(store).await?.into_iter().flat_map(<[i64; 2]>::from);
    let mut content: Vec<u8> = numbers.flat_map(i64::to_be_bytes).collect();
    if content.is_empty() {
        return Ok(Bytes::new());
    }

    content.resize(content.len().next_multiple_of(PADDING_BYTES), 0);
    Ok(seal(authority, REMOVALS_PURPOSE, content).unwrap_or_default())
}

/// Stores the removals from a site's list that this database lacks, and ends the access that they had ended. A list
/// that fails authentication counts as empty.
pub(super) async fn merge_removals(
    store: &AdminStore,
    authority: &AdminCa,
    note: &[u8],
) -> Result<(), AdminStoreError> {
    let content = open(authority, REMOVALS_PURPOSE, note).unwrap_or_default();
    let known = latest_removals(store).await?;

    let parse =
        |row: &[u8]| Some((i64::from_be_bytes(*row.first_chunk()?), i64::from_be_bytes(*row.last_chunk()?)));
    let mut missing: Vec<(i64, i64)> = content.chunks(REMOVAL_BYTES).filter_map(parse).collect();
    // A time of 0 is padding.
    missing.retain(|&(fingerprint, at_ms)| at_ms != 0 && !known.contains(&(fingerprint, at_ms)));
    if missing.is_empty() {
        return Ok(());
    }

    let mut tx = store.begin_account_change().await?;
    for &(fingerprint, at_ms) in &missing {
        put_removal(&mut tx, fingerprint, at_ms).await?;
    }
    store.repeat_removals(&mut tx).await?;

    // A revoked site may have connected first. Its stream ends with its row.
    let connected = sqlx::query_as("SELECT s.key, s.id FROM links l JOIN sites s ON s.key = l.site");
    let connected: Vec<(SiteKey, String)> = connected.fetch_all(&mut *tx).await?;
    for (site, id) in connected {
        let revocation = Removal::Site(&id).fingerprint();
        if missing.iter().any(|(fingerprint, _)| *fingerprint == revocation) {
            sqlx::query("DELETE FROM links WHERE site = $1").bind(site).execute(&mut *tx).await?;
        }
    }

    tx.commit().await?;
    store.notify_changed();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn site_recovery_ticket_is_encrypted_tamper_proof_and_bound_to_its_site() {
        let dir = tempfile::tempdir().unwrap();
        let authority = AdminCa::open(dir.path(), crate::clock::now()).unwrap();
        let mut note =
            seal(&authority, "ticket a", br#"["Berlin","Acme","hq",7]"#.to_vec()).unwrap().to_vec();

        assert_eq!(open_ticket(&authority, "a", &note).unwrap().customer.as_deref(), Some("Acme"));
        assert!(!String::from_utf8_lossy(&note).contains("Berlin"));
        assert!(open_ticket(&authority, "b", &note).is_none());

        note[NONCE_LEN + 3] ^= 1;
        assert!(open_ticket(&authority, "a", &note).is_none());
    }
}
