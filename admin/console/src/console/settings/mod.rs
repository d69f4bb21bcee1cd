//! A site's settings at the Web Admin. This file has the editor for one site, `several` sends one change to several
//! sites, and `api` offers both as HTTP API.
//!
//! The editor works on the masked settings of the site's latest report. Its result goes to the site as a job that
//! names the edited version, so the site refuses the job if its settings have changed since.

mod api;
mod networks;
mod proposed;
mod several;
mod unread;

use std::collections::BTreeSet;
use std::time::Duration;

use askama::Template;
use axum::extract::{Form, Path, Query};
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse as _, Response};
use quire_admin::clock;
use quire_admin::database::AdminStoreError;
use quire_admin::jobs::{
    JobKind, JobLine, SettingsUpdate, SiteStatus, add_job, check_settings, settings_jobs, site_status,
    wait_for_job,
};
use quire_admin::model::href::site_href;
use quire_admin::model::{ActionError, JobState, SiteLine, SiteState};
use quire_admin::store::AdminStore;
use quire_coordinator::settings::{self, BadSettings, SettingsProblem};
use quire_proto::id::Millis;
use quire_proto::upstream::ReportedSettings;
use quire_web::Notice;
use quire_web::settings_form::{
    EditorMode, EditorQuery, EditorStep, FormProblem, ReviewNotes, SettingsDraft, SettingsEditor,
    outcome_in_words,
};

use crate::console::frame::PageFrame;
use crate::console::pages::find_site;
use crate::console::{AdminCaller, PageError, RouteAccess, RouteTable};

/// How long a page waits for a connected site's answer. After that, the list of changes shows the result.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Limit on the length of a change times the number of its sites.
const MAX_BYTES_TO_ALL_SITES: usize = 8 << 20;
/// How many changes a site's page lists.
const LISTED_CHANGES: u32 = 3;

pub(crate) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/sites/{site}/settings", RouteAccess::Viewer, show)
        .post("/sites/{site}/settings", RouteAccess::Operator, submit)
        .takes_settings()
        .merge(several::routes())
        .merge(networks::routes())
        .merge(proposed::routes())
        .merge(api::routes())
}

/// A site, and what is known of its settings.
struct SettingsTarget {
    site: SiteLine,
    status: SiteStatus,
}

impl SettingsTarget {
    async fn load(store: &AdminStore, site: SiteLine) -> Result<SettingsTarget, ActionError> {
        let not_found = || ActionError::NotFound(format!("there is no site `{}`", site.name));
        let status = site_status(store, site.key).await?.ok_or_else(not_found)?;
        Ok(SettingsTarget { site, status })
    }

    fn reported(&self) -> Option<&ReportedSettings> {
        self.status.report.as_ref()?.settings.as_ref()
    }

    /// Why `reported` is `None`.
    fn why_unknown(&self) -> &'static str {
        match self.status.report {
            Some(_) => "This site's report does not include its settings. Open them in its own console.",
            None => self.status.why_no_report(),
        }
    }

    /// Why the site would refuse a settings job.
    fn why_refused(&self) -> Option<String> {
        if self.site.state == SiteState::Revoked {
            return Some("This site is revoked, and takes no jobs.".to_owned());
        }

        self.status.jobs.why_not("settings")
    }

    /// Creates the job, and returns its id. The text is normalised here, because a site on the earlier release knows
    /// fewer spellings.
    async fn send(&self, store: &AdminStore, update: SettingsUpdate) -> Result<String, ActionError> {
        let update = SettingsUpdate { text: settings::normalize(&update.text).to_string(), ..update };
        add_job(store, self.site.key, &JobKind::Settings(update), clock::now()).await
    }

    fn editor<'a>(&'a self, caller: &'a AdminCaller, action: &'a str) -> SettingsEditor<'a> {
        let reported = self.reported();
        SettingsEditor {
            action,
            owner: owner(caller),
            current: reported.map_or("", |settings| &settings.toml),
            version: reported.map_or(0, |settings| settings.version),
            mode: if reported.is_some() { EditorMode::Remote } else { EditorMode::Replace },
            read_only: !caller.can_operate() || self.why_refused().is_some(),
            normalize: settings::normalize,
            credential_uses: self.status.report.as_ref().map_or(&[], |report| &report.snmp_uses),
        }
    }

    fn href(&self) -> String {
        format!("{}/settings", site_href(&self.site.name))
    }
}

/// The login that a draft belongs to.
fn owner(caller: &AdminCaller) -> &str {
    caller.session.as_deref().unwrap_or(caller.name())
}

/// Validates settings, or an addition to them. An addition may have incomplete mail settings, because the site's own
/// may supply the rest.
fn check_text(text: &str, is_addition: bool) -> Result<(), BadSettings> {
    let Err(mut bad) = check_settings(text) else { return Ok(()) };

    let depends_on_site = |problem: &SettingsProblem| {
        (problem.key.starts_with("mail") || problem.key.ends_with(".rules")) && problem.is_missing_key()
    };
    bad.problems.retain(|problem| !(is_addition && depends_on_site(problem)));

    if bad.problems.is_empty() { Ok(()) } else { Err(bad) }
}

/// [`check_text`] for a change to several sites. Also limits the text's length times the number of sites, because the
/// work and the response grow with both.
fn check_for_sites(text: &str, is_addition: bool, sites: usize) -> Result<(), BadSettings> {
    check_text(text, is_addition)?;

    let allowed = MAX_BYTES_TO_ALL_SITES / text.len().max(1);
    if sites <= allowed {
        return Ok(());
    }

    let reason =
        format!("a change of this size goes to at most {allowed} sites at a time: choose fewer sites");
    Err(BadSettings { problems: vec![SettingsProblem { line: 1, key: String::new(), reason, target: None }] })
}

fn form_problems(bad: BadSettings) -> Vec<FormProblem> {
    bad.problems
        .into_iter()
        .map(|problem| FormProblem {
            line: Some(problem.line),
            key: problem.key,
            reason: problem.reason,
            target: problem.target,
        })
        .collect()
}

#[derive(Template)]
#[template(path = "settings/site.html")]
struct SiteSettingsPage<'a> {
    frame: PageFrame,
    now: Millis,
    target: &'a SettingsTarget,
    refusal: Option<String>,
    changes: Vec<JobLine>,
    /// The editor's HTML. Empty if the site has reported no settings, unless the user chose to replace them.
    editor: String,
}

async fn render(
    caller: &AdminCaller,
    target: &SettingsTarget,
    editor: String,
) -> Result<Html<String>, PageError> {
    let changes = settings_jobs(&caller.store, Some(&target.site.name), LISTED_CHANGES).await?;
    let refusal = target.why_refused();

    let page =
        SiteSettingsPage { frame: caller.frame(), now: clock::now(), target, refusal, changes, editor };
    Ok(Html(page.render()?))
}

async fn show(
    caller: AdminCaller,
    Path(site): Path<String>,
    Query(query): Query<EditorQuery>,
) -> Result<Html<String>, PageError> {
    let target = SettingsTarget::load(&caller.store, find_site(&caller, &site).await?).await?;
    let action = target.href();
    let editor = target.editor(&caller, &action);

    let is_shown = editor.mode == EditorMode::Remote || (query.view == "text" && !editor.read_only);
    let html = if is_shown { editor.show(&query) } else { String::new() };
    render(&caller, &target, html).await
}

async fn submit(
    caller: AdminCaller,
    Path(site): Path<String>,
    Form(fields): Form<Vec<(String, String)>>,
) -> Result<Response, PageError> {
    let target = SettingsTarget::load(&caller.store, find_site(&caller, &site).await?).await?;
    let action = target.href();
    let editor = target.editor(&caller, &action);

    let reject =
        |draft, problems: &[FormProblem]| (StatusCode::UNPROCESSABLE_ENTITY, editor.reject(draft, problems));
    let (status, html) = match editor.submit(fields) {
        EditorStep::Page(status, html) => (status, html),
        EditorStep::Check(draft) => match check_text(draft.text(), false) {
            Ok(()) => {
                let warnings = warnings(&caller.store, &target, &draft).await?;
                (StatusCode::OK, editor.review(draft, &ReviewNotes { warnings, ..ReviewNotes::default() }))
            }
            Err(bad) => reject(draft, &form_problems(bad)),
        },
        EditorStep::Save(draft) => match send_and_wait(&caller.store, &target, &draft).await {
            Ok(notice) => return Ok(notice.redirect(&action)),
            Err(ActionError::Store(error)) => return Err(error.into()),
            Err(refusal) => reject(draft, &[FormProblem::general(refusal)]),
        },
    };

    Ok((status, render(&caller, &target, html).await?).into_response())
}

/// The warnings that the review shows before a change is sent.
async fn warnings(
    store: &AdminStore,
    target: &SettingsTarget,
    draft: &SettingsDraft,
) -> Result<Vec<String>, AdminStoreError> {
    let Some(reported) = target.reported() else {
        return Ok(vec![
            "This replaces all settings of the site. What the text leaves out is removed.".to_owned(),
        ]);
    };

    let mut warnings = unread::warnings(store, target, &reported.toml, draft.masked_text()).await?;
    if adds_networks_to_credentials(&reported.toml, draft.masked_text()) {
        warnings.push(CREDENTIALS_WARNING.to_owned());
    }

    let changes = settings_jobs(&store.with_past(), Some(&target.site.name), LISTED_CHANGES).await?;
    if changes.iter().any(JobLine::is_open) {
        let text =
            "An earlier change still waits for this site. If the site applies that one, it refuses this one.";
        warnings.push(text.to_owned());
    }

    Ok(warnings)
}

const CREDENTIALS_WARNING: &str = "Credentials that were entered on site are not used in a network that is added \
    here, until the site's admin allows it. Add a credential with the network if its printers need one.";

/// Whether a change adds a network to settings that list SNMP credentials.
fn adds_networks_to_credentials(before: &str, after: &str) -> bool {
    let Ok(before) = before.parse::<toml::Table>() else { return false };
    let Ok(after) = after.parse::<toml::Table>() else { return false };

    let networks = |table: &toml::Table| {
        table
            .get("discovery")
            .and_then(|table| table.get("segments")?.as_array().cloned())
            .unwrap_or_default()
    };

    let known: BTreeSet<String> = networks(&before).iter().map(ToString::to_string).collect();
    before.contains_key("snmp")
        && networks(&after).iter().any(|network| !known.contains(&network.to_string()))
}

/// Sends a draft, and describes the site's answer. A refusal by the site is an error, so that the input is kept.
async fn send_and_wait(
    store: &AdminStore,
    target: &SettingsTarget,
    draft: &SettingsDraft,
) -> Result<Notice, ActionError> {
    let base_version = target.reported().map(|_| draft.version());
    // `force` allows empty settings: the review has already shown what they remove.
    let update = SettingsUpdate { text: draft.text().to_owned(), merge: false, force: true, base_version };
    let id = target.send(store, update).await?;

    let timeout = if target.status.connected { ANSWER_TIMEOUT } else { Duration::ZERO };
    match wait_for_job(store, &id, timeout).await? {
        Some(job) if job.state == JobState::Done => match job.detail {
            Some(detail) if detail.contains("warning: ") => {
                let lines = outcome_in_words(&detail, EditorMode::Remote);
                Ok(Notice::warning(format!("The site applied the change.\n{}", lines.join("\n"))))
            }
            _ => Ok(Notice::success("The site applied the change.")),
        },
        Some(job) if !job.is_open() => Err(ActionError::conflict(format!(
            "The site refused the change: {}",
            job.detail.unwrap_or_default()
        ))),
        _ if target.status.connected => {
            Ok(Notice::warning("The change was sent. Its result will appear below."))
        }
        _ => Ok(Notice::warning("The site is not connected. It gets the change when it next connects.")),
    }
}
