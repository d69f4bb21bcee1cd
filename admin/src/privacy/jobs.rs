//! Removal of what people entered for a job: its argument, its options, and the name that it gave a device.

use quire_coordinator::privacy::MASK_PLACEHOLDER;
use sqlx::{Any, Transaction};

use crate::model::SiteKey;
use crate::privacy::tables::STEPS;

/// The part of a job's argument that is kept: at most its verb.
pub(super) fn forgotten_argument(kind: &str, argument: &str) -> String {
    match (kind, argument.split_once(' ')) {
        _ if argument.is_empty() => String::new(),
        // No mask covers the name of a node.
        ("node", _) => argument.to_owned(),
        ("segment" | "identity", Some((verb, _))) => format!("{verb} {MASK_PLACEHOLDER}"),
        _ => MASK_PLACEHOLDER.to_owned(),
    }
}

/// Removes a closed job's options, and its device unless that is an id. Replaces the argument if one is given.
/// The profile of a `try` stays, like an uploaded one.
pub(super) async fn forget_input(
    tx: &mut Transaction<'_, Any>,
    key: i64,
    argument: Option<&str>,
) -> Result<(), sqlx::Error> {
    let update = sqlx::query(
        "UPDATE jobs SET options = CASE WHEN kind IN ('settings', 'try') THEN options END,
             device = (SELECT d.id FROM devices d WHERE d.site = jobs.site AND d.id = jobs.device)
         WHERE key = $1",
    );
    update.bind(key).execute(&mut **tx).await?;

    if let Some(argument) = argument {
        let update = sqlx::query("UPDATE jobs SET argument = $1 WHERE key = $2");
        update.bind(argument).bind(key).execute(&mut **tx).await?;
    }
    Ok(())
}

/// Call this when a job ends. At a site with a mask, it removes the job's options, such as a name that a user typed.
/// It also removes the argument if the job is older than the mask, because the forgetting had to skip the job while it
/// was open. The bits up to 15 are the words of the mask.
pub(crate) async fn forget_closed(tx: &mut Transaction<'_, Any>, id: &str) -> Result<(), sqlx::Error> {
    let row = sqlx::query_as(
        "SELECT j.key, j.site, j.kind, substr(j.argument, 1, 100), j.created_at_ms, p.since_ms
         FROM jobs j JOIN privacy p ON p.site = j.site
         WHERE j.id = $1 AND (p.mask & 15) <> 0 AND j.kind NOT IN ('update', 'service-mode', 'script', 'profile', 'settings', 'bundle')",
    );
    let row: Option<(i64, SiteKey, String, String, i64, i64)> =
        row.bind(id).fetch_optional(&mut **tx).await?;
    let Some((key, site, kind, argument, created_at_ms, since_ms)) = row else { return Ok(()) };

    if created_at_ms > since_ms {
        return forget_input(tx, key, None).await;
    }

    forget_input(tx, key, Some(&forgotten_argument(&kind, &argument))).await?;

    // The old row must be erased from the database's files too, so the last step of the forgetting runs again.
    // Incrementing `step` keeps an erasure that is already under way from ending the forgetting.
    let repeat =
        sqlx::query("UPDATE privacy SET forget = mask, step = step + 1 WHERE site = $1 AND step >= $2");
    repeat.bind(site).bind(i64::try_from(STEPS.len()).unwrap_or(i64::MAX)).execute(&mut **tx).await.map(drop)
}
