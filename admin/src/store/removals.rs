//! Fingerprints of removed or disabled users, revoked tokens and revoked sites.
//!
//! A restore brings these back, and loses the record of their removal. So the sites keep the latest fingerprints
//! (`link::notes`). Anything that exists although its fingerprint is recorded was brought back by a restore.

use quire_proto::id::Millis;
use sqlx::{Any, Transaction};

use crate::database::{AdminStoreError, int};
use crate::secret;
use crate::store::accounts::users::UserLine;

/// What was removed. Tokens and sites are named by their ids.
#[derive(Clone, Copy)]
pub(crate) enum Removal<'a> {
    User(&'a UserLine),
    DisabledUser(&'a UserLine),
    Token(&'a str),
    Site(&'a str),
}

impl Removal<'_> {
    /// A non-negative hash. A user who is added again gets a different one.
    pub(crate) fn fingerprint(self) -> i64 {
        let name = match self {
            Removal::User(user) => format!("user {} {}", user.created_at, user.email),
            Removal::DisabledUser(user) => format!("disabled {} {}", user.created_at, user.email),
            Removal::Token(id) => format!("token {id}"),
            Removal::Site(id) => format!("site {id}"),
        };
        secret::sha256(name.as_bytes()).first_chunk().map_or(0, |first| i64::from_be_bytes(*first) & i64::MAX)
    }

    pub(crate) async fn record(
        self,
        tx: &mut Transaction<'_, Any>,
        now: Millis,
    ) -> Result<(), AdminStoreError> {
        Ok(put_removal(tx, self.fingerprint(), int(now.0)?).await?)
    }
}

pub(crate) async fn put_removal(
    tx: &mut Transaction<'_, Any>,
    fingerprint: i64,
    at_ms: i64,
) -> Result<(), sqlx::Error> {
    let upsert = sqlx::query(
        "INSERT INTO removals (fingerprint, at_ms) VALUES ($1, $2)
         ON CONFLICT (fingerprint) DO UPDATE SET at_ms = excluded.at_ms, kept = 0 WHERE removals.at_ms < excluded.at_ms",
    );
    upsert.bind(fingerprint).bind(at_ms).execute(&mut **tx).await.map(drop)
}
