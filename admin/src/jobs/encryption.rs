//! Encryption of the settings in open jobs, so that neither the database nor its log holds a secret.
//!
//! Settings are encrypted to the site's public key. For a site that has reported none, they are encrypted to
//! the Web Admin's own key and decrypted when they are sent. That key is derived from the private key in
//! `ca.pem`, which is outside the database and which all servers on one database share.

use quire_proto::job_cipher;
use sqlx::Executor as _;

use crate::authority::AdminCa;
use crate::clock;
use crate::database::{AdminStoreError, DatabaseKind};
use crate::jobs::kind::ENCRYPTED_ARGUMENT;
use crate::jobs::{JobAvailability, JobKind, SettingsUpdate};
use crate::model::ActionError;
use crate::store::AdminStore;

/// The values of the `encrypted_to` column.
const TO_SITE: &str = "site";
pub(super) const TO_SERVER: &str = "server";

/// The Web Admin's own key, which protects open jobs, the mail relay's password and the secrets of webhooks.
pub struct ServerJobKey(Vec<u8>);

impl std::fmt::Debug for ServerJobKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ServerJobKey(..)")
    }
}

impl ServerJobKey {
    pub fn of(authority: &AdminCa) -> Self {
        ServerJobKey(authority.derive_secret("quire server job key"))
    }

    fn public_key(&self) -> Vec<u8> {
        job_cipher::public_key(&self.0)
    }

    pub fn decrypt(&self, context: &str, encrypted: &[u8]) -> Option<String> {
        job_cipher::decrypt(&self.0, context, encrypted)
    }
}

/// Encrypts the settings of a job, and returns them with the value for `encrypted_to`.
pub(super) async fn encrypt_settings(
    store: &AdminStore,
    site: &JobAvailability,
    job: &str,
    text: &str,
) -> Result<(Vec<u8>, &'static str), ActionError> {
    if let Some(encrypted) = job_cipher::encrypt(site.public_key(), job, text) {
        return Ok((encrypted, TO_SITE));
    }
    Ok((encrypt_to_server(store, job, text).await?, TO_SERVER))
}

/// Like [`encrypt_settings`], for a credential that is only tested. The Web Admin must not be able to read it again.
pub(super) fn encrypt_credential(
    site: &JobAvailability,
    job: &str,
    text: &str,
) -> Result<(Vec<u8>, &'static str), ActionError> {
    let encrypted = job_cipher::encrypt(site.public_key(), job, text).map(|encrypted| (encrypted, TO_SITE));
    encrypted.ok_or_else(|| {
        ActionError::conflict("the site has not sent its key yet: try again once it has connected")
    })
}

/// Encrypts a text to the Web Admin's own key. It can be decrypted only with the same `context`.
pub async fn encrypt_to_server(
    store: &AdminStore,
    context: &str,
    text: &str,
) -> Result<Vec<u8>, ActionError> {
    let stored = sqlx::query_scalar("SELECT public_key FROM server_job_key");
    let key: Vec<u8> = match stored.fetch_optional(&store.read).await? {
        Some(key) => key,
        None => public_key_from_data_dir(store).await?,
    };

    job_cipher::encrypt(&key, context, text)
        .ok_or_else(|| ActionError::conflict("the key for jobs is damaged: restart `quire-admin serve`"))
}

/// Derives the server's public key from `ca.pem`. This is needed until a server of this release has stored the key.
async fn public_key_from_data_dir(store: &AdminStore) -> Result<Vec<u8>, ActionError> {
    // `AdminCa::open` would create a missing file.
    let exists = store.dir.join("ca.pem").exists();
    let authority = if exists { AdminCa::open(&store.dir, clock::now()).ok() } else { None };
    let Some(authority) = authority else {
        let reason = "there is no key to encrypt the settings with: start `quire-admin serve` once";
        return Err(ActionError::conflict(reason));
    };

    store.check_authority(&authority.pin()).await?;
    Ok(ServerJobKey::of(&authority).public_key())
}

/// Stores the server's public key, and encrypts the open settings jobs that the first release stored as plain text.
pub async fn prepare_job_encryption(store: &AdminStore, key: &ServerJobKey) -> Result<(), AdminStoreError> {
    let public_key = key.public_key();
    let mut tx = store.begin().await?;
    sqlx::query(
        "INSERT INTO server_job_key (one, public_key) VALUES (1, $1)
         ON CONFLICT (one) DO UPDATE SET public_key = excluded.public_key",
    )
    .bind(&public_key)
    .execute(&mut *tx)
    .await?;

    let unencrypted: Vec<(String, String)> = sqlx::query_as(
        "SELECT id, argument FROM jobs
         WHERE state IN ('pending', 'sent') AND kind = 'settings' AND options IS NULL",
    )
    .fetch_all(&mut *tx)
    .await?;
    for (id, text) in &unencrypted {
        sqlx::query(
            "UPDATE jobs SET argument = $1, options = $2, encrypted = $3, encrypted_to = $4
             WHERE id = $5 AND closed_at_ms IS NULL",
        )
        .bind(ENCRYPTED_ARGUMENT)
        .bind(JobKind::Settings(SettingsUpdate::default()).options())
        .bind(job_cipher::encrypt(&public_key, id, text))
        .bind(TO_SERVER)
        .bind(id)
        .execute(&mut *tx)
        .await?;
    }
    tx.commit().await?;

    if !unencrypted.is_empty() {
        tracing::info!(jobs = unencrypted.len(), "encrypted the settings of waiting jobs");
        let erase = match store.kind {
            DatabaseKind::Sqlite => "PRAGMA wal_checkpoint(TRUNCATE)",
            DatabaseKind::Postgres => "VACUUM FULL jobs",
        };
        if let Err(error) = store.write.execute(erase).await {
            tracing::warn!(
                %error,
                "unencrypted settings of jobs may remain in unused parts of the database's files: to erase \
                 them, run the SQL statement `{erase}`"
            );
        }
    }
    Ok(())
}
