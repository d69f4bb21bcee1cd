//! The settings pages: the editor, the history with rollback, and adoption of the Web Admin's networks.

use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::{DefaultBodyLimit, Form, Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use quire_cluster::{
    DbView, PutSettingsError, SettingsChange, SettingsError, SettingsOrigin, SettingsOutcome,
};
use quire_coordinator::discovery::credential_scope;
use quire_coordinator::discovery::credential_use::{self, UseAudience};
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::settings::{self, history};
use quire_coordinator::store::tables::TableError;
use quire_coordinator::store::{rows, settings_text};
use quire_proto::id::Millis;
use quire_proto::store::{Meta, SettingsVersion};
use quire_proto::upstream::SnmpEntryUse;
use quire_web::Notice;
use quire_web::routing::{get, post};
use quire_web::settings_form::{
    self, EditorMode, EditorQuery, EditorStep, FormProblem, ReviewNotes, SettingsDraft, SettingsEditor,
};
use serde::Deserialize;

use super::{MessagePage, Operator, PageHeader, PageResult, render_page, sentence};
use crate::console::ConsoleState;
use crate::console::control::ApiError;

const EDITOR_PATH: &str = "/settings";
const HISTORY_PATH: &str = "/settings/history";

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route(
            EDITOR_PATH,
            get(show)
                .post(submit)
                .route_layer(axum::middleware::from_fn(settings_form::limit_work))
                .layer(DefaultBodyLimit::max(settings_form::MAX_FORM_BYTES)),
        )
        .route("/settings/adopt", post(adopt))
        .route(HISTORY_PATH, get(list_versions))
        .route("/settings/history/{version}", get(show_version).merge(post(roll_back)))
}

#[derive(Template)]
#[template(path = "settings.html")]
struct SettingsPage {
    head: PageHeader,
    /// Warnings about addresses that the site's credentials are not sent to, because only the Web Admin chose them.
    withheld: Vec<String>,
    version: u64,
    editor: String,
}

fn new_editor<'a>(
    by: &'a str,
    current: &'a str,
    version: u64,
    credential_uses: &'a [SnmpEntryUse],
) -> SettingsEditor<'a> {
    SettingsEditor {
        action: EDITOR_PATH,
        owner: by,
        current,
        version,
        mode: EditorMode::Site,
        read_only: false,
        normalize: settings::normalize,
        credential_uses,
    }
}

/// Returns the settings text for the editor. If an upgraded site has no `[remote]` section, what it allows by default
/// is appended, so that the forms show it.
fn editable_text(state: &ConsoleState, tables: &DbView, meta: &Meta) -> Result<String, TableError> {
    let mut text = settings::show(meta, &settings_text::toml(tables)?);

    let lacks_remote =
        matches!(state.cluster.settings_of(tables, meta), Ok(Some(stored)) if !stored.remote.is_set);
    if lacks_remote && history::is_upgraded_site(tables, meta)? {
        text.push_str("\n[remote]\nmay_lift = [\"exclude\", \"hide\"]\n");
    }
    Ok(text)
}

async fn count_credential_uses(
    state: &ConsoleState,
    tables: DbView,
    meta: &Meta,
) -> Result<Vec<SnmpEntryUse>, ApiError> {
    let settings = state.cluster.settings_of(&tables, meta).ok().flatten().unwrap_or_default();
    let count = move || credential_use::list(&tables, &settings, &rows::units(&tables)?, UseAudience::Site);
    let counting = tokio::task::spawn_blocking(count);
    Ok(counting.await.map_err(ApiError::internal)??)
}

async fn show(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    head: PageHeader,
    Query(query): Query<EditorQuery>,
) -> PageResult {
    let tables = state.cluster.view();
    let meta = rows::meta(&tables)?;

    let withheld = match state.cluster.settings() {
        Ok(Some(settings)) => credential_scope::credential_warnings(&tables, &settings)?,
        _ => Vec::new(),
    };
    // Keep only the first sentence. The second names a command, for which the page has a button.
    let withheld = withheld.iter().filter_map(|warning| warning.split(". ").next()).map(sentence).collect();

    let version = history::current_version(&meta);
    let current = editable_text(&state, &tables, &meta)?;

    let credential_uses = &count_credential_uses(&state, tables, &meta).await?;

    let editor = new_editor(&caller.by, &current, version, credential_uses).show(&query);
    Ok(render_page(&SettingsPage { head, withheld, version, editor }))
}

async fn submit(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    head: PageHeader,
    Form(fields): Form<Vec<(String, String)>>,
) -> PageResult {
    let tables = state.cluster.view();
    let meta = rows::meta(&tables)?;
    let current = editable_text(&state, &tables, &meta)?;
    let version = history::current_version(&meta);
    let credential_uses = &count_credential_uses(&state, tables, &meta).await?;
    let editor = new_editor(&caller.by, &current, version, credential_uses);

    let reject =
        |draft, error| (StatusCode::UNPROCESSABLE_ENTITY, editor.reject(draft, &form_problems(error)));
    let (status, html) = match editor.submit(fields) {
        EditorStep::Page(status, html) => (status, html),
        EditorStep::Check(draft) => match submit_draft(&state, &draft, &caller.by, true).await {
            Ok(outcome) => {
                let notes = ReviewNotes {
                    warnings: warnings(&outcome),
                    effects: effects(&outcome),
                    html: String::new(),
                };
                (StatusCode::OK, editor.review(draft, &notes))
            }
            Err(error) => reject(draft, error),
        },
        EditorStep::Save(draft) => match submit_draft(&state, &draft, &caller.by, false).await {
            Ok(outcome) => return Ok(saved_notice("Settings saved", &outcome).redirect(EDITOR_PATH)),
            Err(error) => reject(draft, error),
        },
    };

    let page = SettingsPage { head, withheld: Vec::new(), version, editor: html };
    Ok((status, render_page(&page)).into_response())
}

async fn submit_draft(
    state: &ConsoleState,
    draft: &SettingsDraft,
    by: &str,
    dry_run: bool,
) -> Result<SettingsOutcome, PutSettingsError> {
    let change = SettingsChange {
        dry_run,
        // The review says what empty settings remove, and asks for confirmation.
        force: true,
        base_version: Some(draft.version()),
        ..SettingsChange::new(draft.text(), by, SettingsOrigin::Site)
    };
    state.cluster.change_settings(change, LONG_COMMIT_TIMEOUT).await
}

fn form_problems(error: PutSettingsError) -> Vec<FormProblem> {
    match error {
        PutSettingsError::Settings(SettingsError::Bad(bad)) => {
            let problems = bad.problems.into_iter();
            problems
                .map(|problem| FormProblem {
                    line: Some(problem.line),
                    key: problem.key,
                    reason: problem.reason,
                    target: problem.target,
                })
                .collect()
        }
        other => vec![FormProblem::general(sentence(&other.to_string()))],
    }
}

/// Rewords a summary of changes from the command line's wording to the page's.
fn in_words(summary: &str) -> String {
    settings_form::outcome_in_words(summary, EditorMode::Site).join(" ")
}

/// Returns the side effects of a change. The review lists the changed values itself.
fn effects(outcome: &SettingsOutcome) -> Vec<String> {
    let is_effect = |line: &&String| line.starts_with("note: ") || line.starts_with("adopted ");
    outcome.changes.iter().filter(is_effect).map(|line| in_words(line)).collect()
}

/// Returns the warnings, except those about `--merge`, which the review gives in its own words.
fn warnings(outcome: &SettingsOutcome) -> Vec<String> {
    outcome
        .warnings
        .iter()
        .filter(|warning| !warning.contains("--merge"))
        .map(|warning| in_words(&format!("warning: {warning}")))
        .collect()
}

fn saved_notice(what: &str, outcome: &SettingsOutcome) -> Notice {
    let text = format!("{what}. Version {} is in effect.", outcome.version);
    match warnings(outcome).as_slice() {
        [] => Notice::success(text),
        warnings => Notice::warning(format!("{text}\n{}", warnings.join("\n"))),
    }
}

/// The version that a page showed, so that its button confirms only what the operator saw.
#[derive(Deserialize)]
struct ShownVersion {
    current: u64,
}

impl ShownVersion {
    fn is_outdated(&self, state: &ConsoleState) -> bool {
        rows::meta(&state.cluster.view()).is_ok_and(|meta| history::current_version(&meta) != self.current)
    }
}

const OUTDATED_NOTICE: &str =
    "The settings were changed meanwhile, so nothing was done. Check the page and try again.";

async fn adopt(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    Form(shown): Form<ShownVersion>,
) -> Response {
    if shown.is_outdated(&state) {
        return Notice::error(OUTDATED_NOTICE).redirect(EDITOR_PATH);
    }

    let notice = match state.cluster.adopt_settings(&caller.by, LONG_COMMIT_TIMEOUT).await {
        Ok(outcome) => saved_notice("The site's credentials are now used there, too", &outcome),
        Err(error) => Notice::error(sentence(&error.to_string())),
    };
    notice.redirect(EDITOR_PATH)
}

#[derive(Template)]
#[template(path = "settings_history.html")]
struct HistoryPage {
    head: PageHeader,
    /// Newest first, each with its time.
    versions: Vec<(String, SettingsVersion)>,
}

fn saved_at(version: &SettingsVersion) -> String {
    if version.at_ms == 0 {
        "Not known".to_owned()
    } else {
        quire_web::exact(&Millis(version.at_ms).rfc3339())
    }
}

async fn list_versions(State(state): State<Arc<ConsoleState>>, _: Operator, head: PageHeader) -> PageResult {
    let tables = state.cluster.view();
    let all = history::versions(&tables, &rows::meta(&tables)?)?;
    let versions = all.into_iter().rev().map(|row| (saved_at(&row), row)).collect();
    Ok(render_page(&HistoryPage { head, versions }))
}

#[derive(Template)]
#[template(path = "settings_version.html")]
struct VersionPage<'a> {
    head: PageHeader,
    row: &'a SettingsVersion,
    at: String,
    action: String,
    current: u64,
    /// The diff from the previous version, if that is still in the history.
    own_diff: Option<String>,
    /// The diff from the settings in effect.
    rollback_diff: String,
    rollback_warnings: Vec<String>,
}

async fn show_version(
    State(state): State<Arc<ConsoleState>>,
    _: Operator,
    head: PageHeader,
    Path(version): Path<String>,
) -> PageResult {
    let tables = state.cluster.view();
    let meta = rows::meta(&tables)?;
    let all = history::versions(&tables, &meta)?;
    let Some(row) = all.iter().find(|row| row.version.to_string() == version) else {
        let text = "The history does not have this version of the settings.";
        let page = MessagePage {
            head,
            title: "Version not found",
            text,
            href: HISTORY_PATH,
            button: "Show the history",
        };
        return Ok(page.respond(StatusCode::NOT_FOUND));
    };

    let diff_from = |old: &str| {
        settings_form::diff(&settings::redact(old), &settings::redact(&row.toml), EditorMode::Site)
    };

    let previous = all.iter().rfind(|other| other.version < row.version);
    Ok(render_page(&VersionPage {
        head,
        row,
        at: saved_at(row),
        action: format!("{HISTORY_PATH}/{version}"),
        current: history::current_version(&meta),
        own_diff: previous.map(|previous| diff_from(&previous.toml)),
        rollback_diff: diff_from(&settings_text::toml(&tables)?),
        rollback_warnings: state
            .cluster
            .rollback_warnings(row)
            .unwrap_or_else(|error| vec![error.to_string()]),
    }))
}

async fn roll_back(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    Path(version): Path<u64>,
    Form(shown): Form<ShownVersion>,
) -> Response {
    if shown.is_outdated(&state) {
        return Notice::error(OUTDATED_NOTICE).redirect(&format!("{HISTORY_PATH}/{version}"));
    }

    let notice = match state.cluster.rollback_settings(version, &caller.by, LONG_COMMIT_TIMEOUT).await {
        Ok(outcome) => saved_notice(&format!("The settings of version {version} are restored"), &outcome),
        Err(error) => Notice::error(sentence(&error.to_string())),
    };
    notice.redirect(HISTORY_PATH)
}
