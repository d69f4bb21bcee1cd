//! One change to several sites: choose the sites, fill in what to add or replace, review it for each site, and send.
//!
//! The change is merged into each site's own settings, so it needs no base version.

use askama::Template;
use axum::extract::{Form, Query};
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse as _, Response};
use quire_admin::clock;
use quire_admin::database::{AdminStoreError, fold_case};
use quire_admin::jobs::{JobLine, SettingsUpdate, settings_jobs};
use quire_admin::model::href::{percent_encode, site_href};
use quire_admin::model::{ActionError, SiteLine, SiteState};
use quire_admin::store::AdminStore;
use quire_coordinator::settings;
use quire_proto::id::Millis;
use quire_proto::input::same_name;
use quire_web::Notice;
use quire_web::search::contains;
use quire_web::settings_form::{
    self, EditorMode, EditorQuery, EditorStep, FormProblem, ReviewNotes, SettingsEditor,
};

use crate::console::frame::PageFrame;
use crate::console::settings::{
    CREDENTIALS_WARNING, SettingsTarget, adds_networks_to_credentials, check_for_sites, check_text,
    form_problems, owner, unread,
};
use crate::console::{AdminCaller, PageError, RouteAccess, RouteTable};

const CHOICE_PATH: &str = "/settings";
const EDITOR_PATH: &str = "/settings/merge";
/// The most sites that get a checkbox, or whose diff the review shows. A search narrows the list down.
const MAX_LISTED_SITES: usize = 200;
const LISTED_CHANGES: u32 = 50;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get(CHOICE_PATH, RouteAccess::Viewer, choose)
        .get(EDITOR_PATH, RouteAccess::Operator, show)
        .post(EDITOR_PATH, RouteAccess::Operator, submit)
        .takes_settings()
}

/// The query of these pages: `site=NAME` for each chosen site, or `all=1` for all that match the search `q`.
struct SiteChoice(Vec<(String, String)>);

impl SiteChoice {
    fn values(&self, name: &'static str) -> impl Iterator<Item = &str> {
        self.0.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    fn search(&self) -> &str {
        self.values("q").next().unwrap_or_default().trim()
    }

    /// The sites that are not revoked and whose name or customer matches the search.
    async fn listed(&self, store: &AdminStore) -> Result<Vec<SiteLine>, AdminStoreError> {
        let search = fold_case(self.search());
        let mut sites = store.sites(clock::now()).await?;

        let matches = |site: &SiteLine| {
            contains(&site.folded, &search) || contains(&fold_case(&site.customer), &search)
        };
        sites.retain(|site| site.state != SiteState::Revoked && matches(site));
        Ok(sites)
    }

    async fn chosen(&self, store: &AdminStore) -> Result<Vec<SiteLine>, AdminStoreError> {
        let mut sites = self.listed(store).await?;
        if self.values("all").next().is_none() {
            sites.retain(|site| self.values("site").any(|name| same_name(name, &site.name)));
        }
        Ok(sites)
    }

    /// The editor's URL for this choice.
    fn action(&self) -> String {
        let kept = self.0.iter().filter(|(key, _)| ["q", "all", "site"].contains(&key.as_str()));
        let query: Vec<_> = kept.map(|(key, value)| format!("{key}={}", percent_encode(value))).collect();
        format!("{EDITOR_PATH}?{}", query.join("&"))
    }
}

#[derive(Template)]
#[template(path = "settings/choose.html")]
struct ChoicePage<'a> {
    frame: PageFrame,
    now: Millis,
    search: &'a str,
    sites: Vec<SiteLine>,
    changes: Vec<JobLine>,
}

async fn choose(
    caller: AdminCaller,
    Query(query): Query<Vec<(String, String)>>,
) -> Result<Html<String>, PageError> {
    let choice = SiteChoice(query);
    let sites = choice.listed(&caller.store).await?;
    let changes = settings_jobs(&caller.store, None, LISTED_CHANGES).await?;

    let page =
        ChoicePage { frame: caller.frame(), now: clock::now(), search: choice.search(), sites, changes };
    Ok(Html(page.render()?))
}

#[derive(Template)]
#[template(path = "settings/merge.html")]
struct MergePage<'a> {
    frame: PageFrame,
    sites: &'a [SiteLine],
    editor: String,
}

fn editor<'a>(caller: &'a AdminCaller, action: &'a str) -> SettingsEditor<'a> {
    SettingsEditor {
        action,
        owner: owner(caller),
        current: "",
        version: 0,
        mode: EditorMode::Merge,
        read_only: false,
        normalize: settings::normalize,
        credential_uses: &[],
    }
}

fn none_chosen() -> Response {
    Notice::error("Choose at least one site.").redirect(CHOICE_PATH)
}

async fn show(
    caller: AdminCaller,
    Query(query): Query<Vec<(String, String)>>,
) -> Result<Response, PageError> {
    let choice = SiteChoice(query);
    let sites = choice.chosen(&caller.store).await?;
    if sites.is_empty() {
        return Ok(none_chosen());
    }

    let view = choice.values("view").next().unwrap_or_default().to_owned();
    let editor = editor(&caller, &choice.action()).show(&EditorQuery { view });
    Ok(Html(MergePage { frame: caller.frame(), sites: &sites, editor }.render()?).into_response())
}

async fn submit(
    caller: AdminCaller,
    Query(query): Query<Vec<(String, String)>>,
    Form(fields): Form<Vec<(String, String)>>,
) -> Result<Response, PageError> {
    let choice = SiteChoice(query);
    let sites = choice.chosen(&caller.store).await?;
    if sites.is_empty() {
        return Ok(none_chosen());
    }

    let action = choice.action();
    let editor = editor(&caller, &action);

    let reject =
        |draft, problems: &[FormProblem]| (StatusCode::UNPROCESSABLE_ENTITY, editor.reject(draft, problems));
    let (status, html) = match editor.submit(fields) {
        EditorStep::Page(status, html) => (status, html),
        EditorStep::Check(draft) => match check_for_sites(draft.text(), true, sites.len()) {
            Ok(()) => {
                let notes = preview(&caller.store, &sites, draft.masked_text()).await?;
                (StatusCode::OK, editor.review(draft, &notes))
            }
            Err(bad) => reject(draft, &form_problems(bad)),
        },
        EditorStep::Save(draft) => {
            let results = send_to_all(&caller.store, &sites, draft.text()).await?;
            let skipped: Vec<String> = sites
                .iter()
                .zip(results)
                .filter_map(|(site, result)| result.err().map(|why| format!("{}: {why}", site.name)))
                .collect();
            if skipped.len() < sites.len() {
                return Ok(sent_notice(sites.len() - skipped.len(), &skipped).redirect(CHOICE_PATH));
            }

            let problems: Vec<FormProblem> = skipped.iter().map(FormProblem::general).collect();
            reject(draft, &problems)
        }
    };

    let page = MergePage { frame: caller.frame(), sites: &sites, editor: html };
    Ok((status, Html(page.render()?)).into_response())
}

fn sent_notice(sent: usize, skipped: &[String]) -> Notice {
    let count = |sites: usize| quire_web::counted(&(sites as u64), "site");
    let text = format!("The change was sent to {}. The results appear below.", count(sent));

    match skipped {
        [] => Notice::success(text),
        _ => Notice::warning(format!(
            "{text} It was not sent to {}:\n{}",
            count(skipped.len()),
            skipped.join("\n")
        )),
    }
}

/// Sends a merge to each site that accepts it. Returns, in the order of `sites`, the job's id or why the site gets
/// none. A failure of the store is the error of the whole call, unless a site has got its job already.
pub(super) async fn send_to_all(
    store: &AdminStore,
    sites: &[SiteLine],
    text: &str,
) -> Result<Vec<Result<String, String>>, ActionError> {
    let mut results: Vec<Result<String, String>> = Vec::new();
    for site in sites {
        let target = SettingsTarget::load(store, site.clone()).await?;
        let update = SettingsUpdate { text: text.to_owned(), merge: true, ..SettingsUpdate::default() };
        let result = match target.why_not_merged(text) {
            Some(why) => Err(why),
            None => match target.send(store, update).await {
                Err(error @ ActionError::Store(_)) if results.iter().all(Result::is_err) => {
                    return Err(error);
                }
                sent => sent.map_err(ActionError::into_step_failure),
            },
        };
        results.push(result);
    }

    Ok(results)
}

impl SettingsTarget {
    /// Why the site would refuse a merge, judging by its report.
    pub(super) fn why_not_merged(&self, addition: &str) -> Option<String> {
        if let Some(why) = self.why_refused() {
            return Some(why);
        }

        // Only a problem that the merge introduces counts.
        let (before, after) = self.merged(addition)?;
        let old_problems = check_text(before, false).err().map(|bad| bad.problems).unwrap_or_default();
        let problems = check_text(&after, false).err()?.problems;
        let problem = problems
            .into_iter()
            .find(|problem| old_problems.iter().all(|old| old.reason != problem.reason))?;

        Some(format!("Its settings would be invalid: {}: {}", problem.key, problem.reason))
    }

    /// The reported settings before and after a merge; `None` if they are not known.
    pub(super) fn merged(&self, addition: &str) -> Option<(&str, String)> {
        let before = &self.reported()?.toml;
        let after = settings::merge(before, &settings::normalize(addition)).ok()?;
        Some((before, after))
    }
}

/// What a merge would do at one site.
struct SitePreview {
    name: String,
    summary: String,
    is_skipped: bool,
    diff: String,
}

#[derive(Template)]
#[template(path = "settings/preview.html")]
struct PreviewView {
    previews: Vec<SitePreview>,
    unlisted: usize,
}

async fn preview(store: &AdminStore, sites: &[SiteLine], addition: &str) -> Result<ReviewNotes, PageError> {
    let mut previews = Vec::new();
    let mut warnings = Vec::new();
    let mut adds_networks = false;
    for site in sites.iter().take(MAX_LISTED_SITES) {
        let target = SettingsTarget::load(store, site.clone()).await?;
        let refusal = target.why_not_merged(addition);
        let (summary, diff) = match (&refusal, target.merged(addition)) {
            (Some(why), _) => (format!("Not sent. {why}"), String::new()),
            (None, None) => (format!("{} The change waits for it.", target.why_unknown()), String::new()),
            (None, Some((before, after))) if before == after => {
                ("No change: this site already has these settings.".to_owned(), String::new())
            }
            (None, Some((before, after))) => {
                adds_networks |= adds_networks_to_credentials(before, &after);
                let of_site = unread::warnings(store, &target, before, &after).await?;
                warnings.extend(of_site.iter().map(|warning| format!("{}: {warning}", site.name)));
                (String::new(), settings_form::diff(before, &after, EditorMode::Remote))
            }
        };
        previews.push(SitePreview { name: site.name.clone(), summary, is_skipped: refusal.is_some(), diff });
    }

    let html = PreviewView { unlisted: sites.len() - previews.len(), previews }.render()?;
    warnings.extend(adds_networks.then(|| CREDENTIALS_WARNING.to_owned()));
    Ok(ReviewNotes { effects: Vec::new(), warnings, html })
}
