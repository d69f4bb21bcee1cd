//! Contract terms: from when to when a device is managed.
//!
//! Invariant: `equipment.managed`, which lists and alerts use, is the current state. A device without terms has had
//! that state in all open periods.

use quire_proto::id::Millis;
use sqlx::AnyConnection;

use crate::clock;
use crate::database::{AdminStoreError, int, uint};
use crate::model::SiteKey;
use crate::store::machine_sources::{CopiedRecord, mark_copied, mark_stale};

/// The state of a device's contract.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ContractState {
    Unmanaged,
    Managed,
    /// Not managed, and not expected at its site.
    Removed,
}

impl ContractState {
    /// From the column `state` or `managed`.
    pub(crate) fn of(stored: i64) -> Self {
        match stored {
            0 => Self::Unmanaged,
            1 => Self::Managed,
            _ => Self::Removed,
        }
    }
}

/// The states of one device's contract, each with the time at which it begins, in time order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ContractTerms(pub(crate) Vec<(u64, ContractState)>);

impl ContractTerms {
    /// The state that applies to pages read at `at_ms`. As with periods, a boundary belongs to the earlier side.
    pub(crate) fn at(&self, at_ms: u64) -> ContractState {
        let term = self.0.iter().rfind(|(from_ms, _)| *from_ms < at_ms).or(self.0.first());
        term.map_or(ContractState::Managed, |(_, state)| *state)
    }

    /// Makes the device unmanaged from `from_ms` until `until_ms`, or until a term in between makes it managed.
    pub(crate) fn suspend(&mut self, from_ms: u64, until_ms: u64) {
        let resumed = self.0.iter().find(|(start_ms, state)| {
            from_ms < *start_ms && *start_ms < until_ms && *state == ContractState::Managed
        });
        let until_ms = resumed.map_or(until_ms, |(start_ms, _)| *start_ms);

        let before = self.at(from_ms);
        let after = self.at(until_ms.saturating_add(1));
        let during = if before == ContractState::Removed { before } else { ContractState::Unmanaged };

        self.0.retain(|(start_ms, _)| !(from_ms..=until_ms).contains(start_ms));
        self.0.extend([(from_ms, during), (until_ms, after)]);
        self.0.sort_by_key(|(start_ms, _)| *start_ms);
    }

    /// Empty if nothing is recorded about the device.
    pub(crate) async fn load(
        db: &mut AnyConnection,
        site: SiteKey,
        device: &str,
    ) -> Result<Self, sqlx::Error> {
        let rows = sqlx::query_as(
            "SELECT coalesce(t.from_ms, 0), coalesce(t.state, e.managed) FROM equipment e
             LEFT JOIN contract_terms t ON t.site = e.site AND t.device = e.device
             WHERE e.site = $1 AND e.device = $2 ORDER BY 1",
        );
        let rows: Vec<(i64, i64)> = rows.bind(site).bind(device).fetch_all(db).await?;
        Ok(ContractTerms(
            rows.into_iter().map(|(from, state)| (uint(from), ContractState::of(state))).collect(),
        ))
    }
}

/// A contract state that applies from `from_ms` on.
#[derive(Clone, Copy)]
pub(crate) struct NewTerm<'a> {
    pub(crate) from_ms: u64,
    pub(crate) state: ContractState,
    pub(crate) note: &'a str,
}

/// Stores a term, replacing all terms that begin at the same time or later.
pub(crate) async fn put_term(
    db: &mut AnyConnection,
    site: SiteKey,
    device: &str,
    term: NewTerm<'_>,
) -> Result<(), AdminStoreError> {
    for statement in [
        "INSERT INTO equipment (site, device) VALUES ($1, $2) ON CONFLICT DO NOTHING",
        "INSERT INTO contract_terms (site, device, from_ms, state)
         SELECT site, device, 0, managed FROM equipment WHERE site = $1 AND device = $2 ON CONFLICT DO NOTHING",
    ] {
        sqlx::query(statement).bind(site).bind(device).execute(&mut *db).await?;
    }

    let from_ms = int(term.from_ms)?;
    let flag = sqlx::query("UPDATE equipment SET flagged_ms = $3 WHERE site = $1 AND device = $2");
    flag.bind(site).bind(device).bind(int(clock::now().0)?).execute(&mut *db).await?;

    let later = sqlx::query("DELETE FROM contract_terms WHERE site = $1 AND device = $2 AND from_ms >= $3");
    later.bind(site).bind(device).bind(from_ms).execute(&mut *db).await?;
    mark_copied(db, site, device, CopiedRecord::Contract, false).await?;
    mark_stale(db, site, device, from_ms).await?;

    let insert = sqlx::query(
        "INSERT INTO contract_terms (site, device, from_ms, state, note) VALUES ($1, $2, $3, $4, $5)",
    );
    insert.bind(site).bind(device).bind(from_ms).bind(term.state as i64).bind(term.note).execute(db).await?;
    Ok(())
}

/// SQL condition for the rows of `equipment` whose managed flag differs from their contract state at the time `$1`.
macro_rules! outdated_sql {
    () => {
        "(site, device, managed) IN (SELECT t.site, t.device, CASE WHEN t.state = 1 THEN 0 ELSE 1 END FROM contract_terms t
             WHERE t.from_ms = (SELECT max(l.from_ms) FROM contract_terms l
                                WHERE l.site = t.site AND l.device = t.device AND l.from_ms <= $1))"
    };
}

/// The sites at which a term has begun that `equipment` does not show yet.
pub(crate) async fn sites_with_due_terms(
    db: &mut AnyConnection,
    now: Millis,
) -> Result<Vec<SiteKey>, AdminStoreError> {
    let sites = sqlx::query_scalar(concat!("SELECT DISTINCT site FROM equipment WHERE ", outdated_sql!()));
    Ok(sites.bind(int(now.0)?).fetch_all(db).await?)
}

/// Sets the managed flags of a locked site to the state at `now`.
pub(crate) async fn apply_due_terms(
    db: &mut AnyConnection,
    site: SiteKey,
    now: Millis,
) -> Result<(), AdminStoreError> {
    let update = sqlx::query(concat!(
        "UPDATE equipment SET managed = 1 - managed WHERE site = $2 AND ",
        outdated_sql!()
    ));
    update.bind(int(now.0)?).bind(site).execute(db).await?;
    Ok(())
}

/// Like [`put_term`], but also for the other devices of the same site that are the same machine, as other collectors
/// reported it.
pub(crate) async fn put_site_term(
    db: &mut AnyConnection,
    site: SiteKey,
    device: &str,
    term: NewTerm<'_>,
) -> Result<(), AdminStoreError> {
    let others = sqlx::query_as(
        "SELECT o.site, o.device FROM machine_sources m JOIN machine_sources o ON o.machine = m.machine AND o.key <> m.key
         WHERE m.site = $1 AND m.device = $2 AND +o.site = +m.site",
    );
    let others: Vec<(SiteKey, String)> = others.bind(site).bind(device).fetch_all(&mut *db).await?;

    for (site, device) in others {
        put_term(db, site, &device, term).await?;
    }
    put_term(db, site, device, term).await
}

/// Replaces the terms of the device `to` with those of the device `from` at the same site.
pub(super) async fn replace_terms(
    db: &mut AnyConnection,
    site: SiteKey,
    from: &str,
    to: &str,
) -> Result<(), sqlx::Error> {
    sqlx::query("DELETE FROM contract_terms WHERE site = $1 AND device = $2")
        .bind(site)
        .bind(to)
        .execute(&mut *db)
        .await?;

    let copy = sqlx::query(
        "INSERT INTO contract_terms (site, device, from_ms, state, note) SELECT site, $3, from_ms, state, note FROM contract_terms
         WHERE site = $1 AND device = $2",
    );
    copy.bind(site).bind(from).bind(to).execute(db).await.map(drop)
}
