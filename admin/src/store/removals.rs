//! Fingerprints of the changes that end or reduce access: to users, their rights and credentials, tokens and sites.
//!
//! A restore undoes these changes, and loses their record. So the sites keep the latest fingerprints (`link::notes`), and
//! bring them back. A row is *in force* until `kept` says that the database needs no change for it. A token or a site
//! with such a row is refused, and `accounts::restored` repeats the changes to users.

use std::collections::HashMap;

use quire_proto::id::Millis;
use sqlx::{Any, AnyConnection, Transaction};

use crate::database::{AdminStoreError, int};
use crate::secret;
use crate::store::accounts::AdminRole;
use crate::store::accounts::users::UserLine;

/// What was changed. Tokens and sites are named by their ids.
#[derive(Clone, Copy)]
pub(crate) enum Removal<'a> {
    User(&'a UserLine),
    DisabledUser(&'a UserLine),
    /// Cancels an earlier `DisabledUser`.
    EnabledUser(&'a UserLine),
    /// The user got this role. The latest of the roles counts.
    Role(&'a UserLine, AdminRole),
    /// The user lost some customers.
    Customers(&'a UserLine),
    /// The password or the company account was replaced, or two-step login was turned on.
    Login(&'a UserLine),
    /// A recovery code was used or replaced.
    RecoveryCodes(&'a UserLine),
    Token(&'a str),
    Site(&'a str),
}

impl Removal<'_> {
    /// A non-negative hash. A user who is added again gets a different one.
    pub(crate) fn fingerprint(self) -> i64 {
        let of_user = |what: &str, user: &UserLine| format!("{what} {} {}", user.created_at, user.email);
        let name = match self {
            Removal::User(user) => of_user("user", user),
            Removal::DisabledUser(user) => of_user("disabled", user),
            Removal::EnabledUser(user) => of_user("enabled", user),
            Removal::Role(user, role) => of_user(role.word(), user),
            Removal::Customers(user) => of_user("customers", user),
            Removal::Login(user) => of_user("login", user),
            Removal::RecoveryCodes(user) => of_user("codes", user),
            Removal::Token(id) => format!("token {id}"),
            Removal::Site(id) => format!("site {id}"),
        };
        secret::sha256(name.as_bytes()).first_chunk().map_or(0, |first| i64::from_be_bytes(*first) & i64::MAX)
    }

    /// Records a change that `tx` makes. Its time is later than all others, whatever the clock says, because the order
    /// decides between two changes of one user.
    pub(crate) async fn record(
        self,
        tx: &mut Transaction<'_, Any>,
        now: Millis,
    ) -> Result<(), AdminStoreError> {
        let latest: Option<i64> =
            sqlx::query_scalar("SELECT max(at_ms) FROM removals").fetch_one(&mut **tx).await?;
        put_removal(tx, self.fingerprint(), int(now.0)?.max(latest.unwrap_or(0).saturating_add(1))).await?;

        // Only these show by the state of the database whether they were undone.
        match self {
            Removal::User(_) | Removal::DisabledUser(_) | Removal::Token(_) | Removal::Site(_) => Ok(()),
            _ => Ok(self.settle(tx).await?),
        }
    }

    /// Takes the record out of force.
    pub(crate) async fn settle(self, tx: &mut Transaction<'_, Any>) -> Result<(), sqlx::Error> {
        let update = sqlx::query("UPDATE removals SET kept = 1 WHERE fingerprint = $1");
        update.bind(self.fingerprint()).execute(&mut **tx).await.map(drop)
    }

    pub(crate) async fn is_in_force(self, pool: &sqlx::AnyPool) -> Result<bool, sqlx::Error> {
        let query = sqlx::query("SELECT at_ms FROM removals WHERE fingerprint = $1 AND kept = 0");
        Ok(query.bind(self.fingerprint()).fetch_optional(pool).await?.is_some())
    }
}

/// Stores a record, in force, unless it is known with this time or a later one.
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

#[derive(sqlx::FromRow)]
struct RemovalRow {
    fingerprint: i64,
    at_ms: i64,
    kept: i64,
}

/// All records, by fingerprint.
pub(crate) struct RemovalRecords(HashMap<i64, RemovalRow>);

impl RemovalRecords {
    pub(crate) async fn load(connection: &mut AnyConnection) -> Result<Self, sqlx::Error> {
        let rows: Vec<RemovalRow> =
            sqlx::query_as("SELECT fingerprint, at_ms, kept FROM removals").fetch_all(connection).await?;
        Ok(RemovalRecords(rows.into_iter().map(|row| (row.fingerprint, row)).collect()))
    }

    /// When the change was last made.
    pub(crate) fn time_of(&self, removal: Removal<'_>) -> Option<i64> {
        self.0.get(&removal.fingerprint()).map(|row| row.at_ms)
    }

    /// The time of the change, if its record is in force.
    pub(crate) fn in_force(&self, removal: Removal<'_>) -> Option<i64> {
        let row = self.0.get(&removal.fingerprint()).filter(|row| row.kept == 0)?;
        let cancelled_at = match removal {
            Removal::DisabledUser(user) => self.time_of(Removal::EnabledUser(user)),
            _ => None,
        };
        Some(row.at_ms).filter(|at_ms| cancelled_at < Some(*at_ms))
    }
}
