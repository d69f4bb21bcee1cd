//! What a user does with alerts: acknowledge, snooze, put back on the list, and add notes.

use std::collections::BTreeSet;

use quire_coordinator::privacy::text::MaskedValues;
use quire_proto::id::Millis;
use quire_proto::input::parse_duration_ms;
use serde::{Deserialize, Serialize};
use sqlx::{Any, Transaction};
use utoipa::ToSchema;

use crate::database::{int, strip_nul, value_rows};
use crate::model::{ActionError, SiteKey};
use crate::store::AdminStore;
use crate::store::sites::lock_site_keeping_sums;

/// The most alerts that one action may select.
pub const MAX_SELECTED: usize = 5_000;
const IDS_PER_QUERY: usize = 500;
const MAX_NOTE_CHARS: usize = 500;
/// An alert takes no further note once its notes have this many characters.
const MAX_NOTES_CHARS: i64 = 10_000;
const MAX_SNOOZE_MS: u64 = 366 * 86_400_000;

/// A note on an alert.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct AlertNote {
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub at: String,
    /// The user or token that wrote it.
    pub by: String,
    /// One line of text.
    pub text: String,
}

/// Parses the column `notes`.
pub(super) fn parse_notes(stored: &str) -> Vec<AlertNote> {
    let note = |line: &str| {
        let mut parts = line.splitn(3, '\t').map(str::to_owned);
        Some(AlertNote { at: parts.next()?, by: parts.next()?, text: parts.next()? })
    };
    stored.lines().filter_map(note).collect()
}

fn note_line(at: &str, by: &str, text: &str) -> String {
    let one_line = |text: &str| text.replace(char::is_control, " ");
    format!("{at}\t{}\t{}\n", one_line(by), one_line(text))
}

/// Removes the values that a site masks from the text of the column `notes`.
pub(crate) fn redact_notes(values: &MaskedValues, stored: &str) -> String {
    parse_notes(stored).iter().map(|note| note_line(&note.at, &note.by, &values.redact(&note.text))).collect()
}

/// What to do. `reset` takes an acknowledgement or a snooze back, and `note` only adds the note.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum AlertVerb {
    Acknowledge,
    Snooze,
    Reset,
    Note,
}

/// An action on alerts.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AlertAction {
    /// The alerts' ids.
    #[schema(min_items = 1, max_items = 5000)]
    pub ids: Vec<String>,
    pub action: AlertVerb,
    /// How long to snooze: a year at most.
    #[serde(default, rename = "for")]
    #[schema(example = "3d")]
    pub duration: String,
    /// A note to add, with any action: 500 characters at most.
    #[serde(default)]
    pub note: String,
}

impl AlertAction {
    /// Checks the action. Returns the end of its snooze, or 0 if it is not a snooze.
    fn validate(&self, now: Millis) -> Result<u64, ActionError> {
        if !(1..=MAX_SELECTED).contains(&self.ids.len()) {
            return Err(ActionError::invalid(format!(
                "select at least one alert, and at most {MAX_SELECTED}"
            )));
        }
        if self.note.chars().count() > MAX_NOTE_CHARS {
            let why = format!("the note is too long: write at most {MAX_NOTE_CHARS} characters");
            return Err(ActionError::invalid_field("note", why));
        }

        match (self.action, self.duration.trim()) {
            (AlertVerb::Note, _) if self.note.trim().is_empty() => {
                Err(ActionError::invalid_field("note", "the note is empty: write a text"))
            }
            (AlertVerb::Snooze, "") => Err(ActionError::invalid_field(
                "for",
                "`for` is missing: write how long to snooze, such as 3d",
            )),
            (AlertVerb::Snooze, duration) => {
                match parse_duration_ms(duration).map_err(|why| ActionError::invalid_field("for", why))? {
                    ms @ 1..=MAX_SNOOZE_MS => Ok(now.0 + ms),
                    _ => Err(ActionError::invalid_field("for", "a snooze lasts from a second to a year")),
                }
            }
            (_, "") => Ok(0),
            _ => Err(ActionError::invalid("only a snooze has a duration: leave `for` out")),
        }
    }
}

/// The result of an action.
#[serde_with::skip_serializing_none]
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct AlertActionResult {
    /// Alerts that were changed.
    pub changed: u64,
    /// Alerts that have cleared, and so were not acknowledged, snoozed or reset. They still got the note.
    pub cleared: u64,
    /// The end of a snooze, RFC 3339.
    #[schema(format = DateTime)]
    pub until: Option<String>,
}

/// The values that acknowledging, snoozing or resetting writes to an alert.
struct WorkState<'a> {
    acknowledged_at_ms: u64,
    snoozed_until_ms: u64,
    handled_by: &'a str,
}

/// Applies an action to all of its alerts, or to none.
pub async fn act_on_alerts(
    store: &AdminStore,
    action: &AlertAction,
    now: Millis,
) -> Result<AlertActionResult, ActionError> {
    let snoozed_until_ms = action.validate(now)?;
    let alerts = find_alerts(store, &action.ids).await?;

    let (audit_action, acknowledged_at_ms, handled_by) = match action.action {
        AlertVerb::Acknowledge => ("alert.acknowledge", now.0, store.actor()),
        AlertVerb::Snooze => ("alert.snooze", 0, store.actor()),
        AlertVerb::Reset => ("alert.reset", 0, ""),
        AlertVerb::Note => ("alert.note", 0, ""),
    };
    let state = WorkState { acknowledged_at_ms, snoozed_until_ms, handled_by };
    let is_note_only = action.action == AlertVerb::Note;
    let note_text = action.note.trim();
    let note = (!note_text.is_empty()).then(|| note_line(&now.rfc3339(), store.actor(), note_text));

    let until = (snoozed_until_ms > 0).then(|| Millis(snoozed_until_ms).rfc3339());
    let mut result = AlertActionResult { until, ..AlertActionResult::default() };
    let mut tx = store.begin().await?;
    for site_alerts in alerts.chunk_by(|one, other| one.0 == other.0) {
        let site = site_alerts[0].0;
        lock_site_keeping_sums(&mut tx, site).await?;

        let mut changed = Vec::new();
        for (_, id) in site_alerts {
            let is_updated = !is_note_only && set_work_state(&mut tx, site, id, &state).await?;
            if is_updated || is_note_only {
                result.changed += 1;
            } else {
                result.cleared += 1;
            }

            if let Some(note) = &note {
                append_note(&mut tx, site, id, note).await?;
            }
            if is_updated || note.is_some() {
                changed.push(id.as_str());
            }
        }

        if !changed.is_empty() {
            let count = quire_web::counted(&(changed.len() as u64), "alert");
            let until = result.until.as_ref().map(|at| format!(" until {at}")).unwrap_or_default();
            let detail = format!("{count}{until}: {}", changed.join(", "));
            store.audit_site_in(&mut tx, site, audit_action, &detail).await?;
        }
    }

    tx.commit().await?;
    store.notify_changed();
    Ok(result)
}

/// Writes `state` to an open alert. Returns false if the alert has cleared.
async fn set_work_state(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    id: &str,
    state: &WorkState<'_>,
) -> Result<bool, ActionError> {
    let update = sqlx::query(
        "UPDATE alerts SET acknowledged_at_ms = $3, snoozed_until_ms = $4, quiet_until_ms = $4,
                         handled_by = $5
                     WHERE site = $1 AND id = $2 AND open = 1",
    );
    let update =
        update.bind(site).bind(id).bind(int(state.acknowledged_at_ms)?).bind(int(state.snoozed_until_ms)?);
    let updated = update.bind(strip_nul(state.handled_by)).execute(&mut **tx).await?;
    Ok(updated.rows_affected() > 0)
}

/// Appends a line from [`note_line`] to an alert's notes. Fails if they have reached [`MAX_NOTES_CHARS`].
async fn append_note(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    id: &str,
    line: &str,
) -> Result<(), ActionError> {
    let append = sqlx::query(
        "UPDATE alerts SET notes = notes || $3 WHERE site = $1 AND id = $2 AND length(notes) < $4",
    );
    let append = append.bind(site).bind(id).bind(line).bind(MAX_NOTES_CHARS);
    if append.execute(&mut **tx).await?.rows_affected() == 0 {
        let why = format!("the alert `{id}` has no room for another note: leave the note out");
        return Err(ActionError::conflict(why).in_field("note"));
    }
    Ok(())
}

/// Looks up alerts by id, and returns `(site key, id)` pairs sorted by site. An unknown id is an error.
async fn find_alerts(store: &AdminStore, ids: &[String]) -> Result<Vec<(SiteKey, String)>, ActionError> {
    let mut found: BTreeSet<(SiteKey, String)> = BTreeSet::new();
    for ids in ids.chunks(IDS_PER_QUERY) {
        let list = value_rows(1, 0, ids.len());
        let sql =
            format!("SELECT a.site, a.id FROM alerts a JOIN sites s ON s.key = a.site WHERE a.id IN {list}");
        let query = ids.iter().fold(sqlx::query_as(store.scoped(sql)), |query, id| query.bind(strip_nul(id)));
        let rows: Vec<(SiteKey, String)> = query.fetch_all(&store.read).await?;

        if let Some(missing) = ids.iter().find(|id| rows.iter().all(|row| row.1 != **id)) {
            return Err(ActionError::NotFound(format!("there is no alert `{missing}`")));
        }
        found.extend(rows);
    }
    Ok(found.into_iter().collect())
}
