//! The list of alert rules, and the form that previews, saves and removes one.

use std::time::Duration;

use askama::Template;
use axum::extract::{Form, Query};
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse as _, Response};
use clap::ValueEnum as _;
use quire_admin::alert_rules::draft::{AlertRuleDraft, AlertRuleKind, SUPPLY_CHOICES};
use quire_admin::alert_rules::preview::AlertRulePreview;
use quire_admin::alert_rules::{
    AlertRuleDispatch, AlertRuleLine, AlertRuleSites, alert_rules, preview_alert_rule, remove_alert_rule,
    send_alert_rule,
};
use quire_admin::clock;
use quire_admin::jobs::{JobLine, settings_jobs, wait_for_job};
use quire_admin::list::columns::ALERT_RULES;
use quire_admin::model::href::{device_href, percent_encode, site_href};
use quire_admin::model::{ActionError, JobState, SiteLine, SiteState};
use quire_admin::store::AdminStore;
use quire_coordinator::alert::severity_or_default;
use quire_proto::id::Millis;
use quire_proto::reading::Condition;
use quire_web::{FormError, Notice, render_marked};
use tokio::time::Instant;

use crate::console::alerts::list::AlertFields;
use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable, sentence};

const LIST_PATH: &str = "/alerts/rules";
const FORM_PATH: &str = "/alerts/rules/edit";
/// How long a page waits for the answers of connected sites. After that, the list of changes shows them.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const LISTED_CHANGES: u32 = 10;
/// How many of a rule's sites its row names.
const NAMED_SITES: usize = 3;
/// Size limit of the form. It fits the names of 2,000 sites.
const MAX_FORM_BYTES: usize = 512 << 10;

const COLUMNS: &[TableColumn] = &[
    ("name", "Rule", ""),
    ("description", "Opens when", ""),
    ("", "Severity", ""),
    ("site_count", "Sites", ""),
];
const SEVERITY_CHOICES: [(&str, &str); 4] =
    [("", "Default"), ("critical", "Critical"), ("warning", "Warning"), ("info", "Info")];
const KIND_CHOICES: [(&str, &str); 7] = [
    ("supply-below", "A supply runs low"),
    ("supply-empty", "A supply must be replaced"),
    ("problem", "A printer reports a problem"),
    ("silent", "A printer does not answer"),
    ("pages", "A printer reaches a page count"),
    ("node-down", "A collector is offline"),
    ("expression", "A written condition holds"),
];

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get(LIST_PATH, RouteAccess::Viewer, list)
        .get(FORM_PATH, RouteAccess::Operator, edit)
        .post(FORM_PATH, RouteAccess::Operator, submit)
        .body_limit(MAX_FORM_BYTES)
}

#[derive(Template)]
#[template(path = "alerts/rules.html")]
struct RuleListPage {
    frame: PageFrame,
    now: Millis,
    table: TableView<AlertRuleLine>,
    changes: Vec<JobLine>,
}

/// The link to a rule's form. It names one of the rule's sites, to distinguish it from other rules with the same name.
fn edit_href(rule: &AlertRuleLine) -> String {
    let site = rule.sites.first().map_or("", String::as_str);
    format!("{FORM_PATH}?rule={}&site={}", percent_encode(&rule.name), percent_encode(site))
}

async fn list(caller: AdminCaller, list: ListRequest) -> Result<Response, PageError> {
    let table = TableView::new(alert_rules(list.store()).await?, &list, COLUMNS).await?;
    if let Some(download) = table.export("alert-rules", ALERT_RULES)? {
        return Ok(download);
    }

    let changes = settings_jobs(&caller.store, None, LISTED_CHANGES).await?;
    let page = RuleListPage { frame: caller.frame(), now: clock::now(), table, changes };
    Ok(Html(page.render()?).into_response())
}

#[derive(Template)]
#[template(path = "alerts/rule.html")]
struct RuleFormPage<'a> {
    frame: PageFrame,
    fields: &'a AlertFields,
    /// The sites that are not revoked, sorted by customer.
    sites: Vec<SiteLine>,
    preview: Option<AlertRulePreview>,
    problem: String,
}

impl RuleFormPage<'_> {
    /// Whether the form edits an existing rule, whose name is then fixed.
    fn is_change(&self) -> bool {
        !self.fields.get("change").is_empty()
    }

    fn description(&self) -> String {
        draft_of(self.fields).description()
    }

    fn problem_choices(&self) -> Vec<(&'static str, String)> {
        Condition::ALL.iter().map(|problem| (problem.word(), problem.word().replace('-', " "))).collect()
    }

    fn by_customer(&self) -> Vec<(&str, &[SiteLine])> {
        let groups = self.sites.chunk_by(|one, other| one.customer == other.customer);
        groups.map(|group| (group[0].customer.as_str(), group)).collect()
    }
}

async fn render(
    caller: &AdminCaller,
    fields: &AlertFields,
    preview: Option<AlertRulePreview>,
    problem: FormError,
) -> Result<Html<String>, PageError> {
    let mut sites = caller.store.sites(clock::now()).await?;
    sites.retain(|site| site.state != SiteState::Revoked);
    sites.sort_by_cached_key(|site| site.customer.to_lowercase());

    let page = RuleFormPage { frame: caller.frame(), fields, sites, preview, problem: problem.text };
    Ok(Html(render_marked(&page, problem.field.as_deref())?))
}

/// The form's fields for a draft, with defaults for what the draft leaves out.
fn fields_of(draft: &AlertRuleDraft) -> Vec<(&'static str, String)> {
    let or = |value: &Option<String>, default: &str| value.clone().unwrap_or_else(|| default.to_owned());
    let number = |value: Option<u64>| value.map(|number| number.to_string());

    vec![
        ("name", draft.name.clone()),
        ("kind", draft.kind.to_possible_value().map(|kind| kind.get_name().to_owned()).unwrap_or_default()),
        ("supply", or(&draft.supply, "toner-or-ink")),
        ("percent", or(&number(draft.percent), "20")),
        ("problem", or(&draft.problem, "jammed")),
        ("silent_for", or(&draft.silent_for, "1 day")),
        ("pages", or(&number(draft.pages), "")),
        ("when", or(&draft.when, "")),
        ("model", or(&draft.model, "")),
        ("location", or(&draft.location, "")),
        ("for", or(&draft.delay, "")),
        ("severity", draft.severity.map(|severity| severity.to_string()).unwrap_or_default()),
    ]
}

fn draft_of(fields: &AlertFields) -> AlertRuleDraft {
    let text = |name| Some(fields.get(name).to_owned());
    // Thousands may be grouped.
    let pages = fields.get("pages").replace(|c: char| c == ',' || c.is_whitespace(), "").parse().ok();

    AlertRuleDraft {
        name: fields.get("name").to_owned(),
        kind: AlertRuleKind::from_str(fields.get("kind"), true).unwrap_or_default(),
        supply: text("supply"),
        percent: fields.get("percent").trim_matches([' ', '%']).parse().ok(),
        problem: text("problem"),
        silent_for: text("silent_for"),
        pages,
        when: text("when"),
        model: text("model"),
        location: text("location"),
        delay: text("for"),
        severity: fields.get("severity").parse().ok(),
    }
}

/// The form's fields for the rule that `site` has under `name`.
async fn existing_rule_fields(
    store: &AdminStore,
    name: &str,
    site: &str,
) -> Result<Vec<(&'static str, String)>, PageError> {
    let mut rules = alert_rules(store).await?.into_iter();
    let has_site = |rule: &AlertRuleLine| rule.sites.iter().any(|rule_site| rule_site == site);
    let rule = rules.find(|rule| !rule.builtin && rule.name == name && has_site(rule));
    let rule = rule.ok_or(PageError::NotFound)?;

    let draft = AlertRuleDraft::from_condition(name, &rule.when.unwrap_or_default(), rule.delay.as_deref());
    // A site of an earlier release refuses a rule that names a severity.
    let severity = Some(rule.severity).filter(|severity| *severity != severity_or_default(0, name));
    let draft = AlertRuleDraft { severity, ..draft };
    let sites = rule.sites.into_iter().map(|site| ("site", site));
    Ok(fields_of(&draft).into_iter().chain(sites).chain([("change", "1".to_owned())]).collect())
}

async fn edit(
    caller: AdminCaller,
    Query(query): Query<Vec<(String, String)>>,
) -> Result<Html<String>, PageError> {
    let query = AlertFields(query);
    let fields = match query.get("rule") {
        "" => fields_of(&AlertRuleDraft { kind: AlertRuleKind::SupplyBelow, ..AlertRuleDraft::default() }),
        name => existing_rule_fields(&caller.store, name, query.get("site")).await?,
    };

    let fields = AlertFields(fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect());
    render(&caller, &fields, None, FormError::default()).await
}

async fn submit(
    caller: AdminCaller,
    Form(fields): Form<Vec<(String, String)>>,
) -> Result<Response, PageError> {
    let fields = AlertFields(fields);
    let store = &caller.store;
    let now = clock::now();
    let names = |name| fields.all(name).map(str::to_owned).collect();
    let choice =
        AlertRuleSites { names: names("site"), customers: names("customer"), all: fields.has("all", "1") };
    let draft = draft_of(&fields);

    let outcome = match fields.get("step") {
        "save" => save_rule(store, &draft, &choice, now).await,
        "remove" => remove_rule(store, &draft.name, &choice, now).await,
        _ => match preview_alert_rule(store, &draft, &choice, now).await {
            Ok(preview) => {
                return Ok(render(&caller, &fields, Some(preview), FormError::default())
                    .await?
                    .into_response());
            }
            Err(error) => Err(error),
        },
    };

    let (status, error) = match outcome {
        Ok(notice) => return Ok(notice.redirect(LIST_PATH)),
        Err(ActionError::Store(error)) => return Err(error.into()),
        Err(error @ (ActionError::NotFound(_) | ActionError::Unknown(..))) => (StatusCode::NOT_FOUND, error),
        Err(error) => (StatusCode::UNPROCESSABLE_ENTITY, error),
    };

    let problem = FormError { text: sentence(&error.to_string()), field: error.field().map(str::to_owned) };
    Ok((status, render(&caller, &fields, None, problem).await?).into_response())
}

async fn save_rule(
    store: &AdminStore,
    draft: &AlertRuleDraft,
    choice: &AlertRuleSites,
    now: Millis,
) -> Result<Notice, ActionError> {
    let dispatches = send_alert_rule(store, draft, choice, now).await?;
    await_answers(store, &dispatches, "saved at").await
}

async fn remove_rule(
    store: &AdminStore,
    name: &str,
    choice: &AlertRuleSites,
    now: Millis,
) -> Result<Notice, ActionError> {
    let dispatches = remove_alert_rule(store, name, choice, now).await?;
    await_answers(store, &dispatches, "removed from").await
}

/// Waits for the sites' answers, and sums them up in a notice. `done` completes "The rule was ... 3 sites".
///
/// Returns an error if every site refused, so that the form keeps its input.
async fn await_answers(
    store: &AdminStore,
    dispatches: &[AlertRuleDispatch],
    done: &str,
) -> Result<Notice, ActionError> {
    let links = store.links(None).await?;
    let deadline = Instant::now() + ANSWER_TIMEOUT;

    let mut applied = 0;
    let mut waiting = 0;
    let mut refusals = Vec::new();
    for dispatch in dispatches {
        let is_connected = links.iter().any(|link| link.site == dispatch.site);
        let timeout =
            if is_connected { deadline.saturating_duration_since(Instant::now()) } else { Duration::ZERO };
        let job = match &dispatch.job {
            Some(id) => wait_for_job(store, id, timeout).await?,
            None => None,
        };
        match job {
            Some(job) if job.is_open() => waiting += 1,
            Some(job) if job.state == JobState::Done => applied += 1,
            job => {
                let reason = job.and_then(|job| job.detail).or_else(|| dispatch.error.clone());
                refusals.push(format!("{}: {}", dispatch.site, reason.unwrap_or_default()));
            }
        }
    }

    if applied + waiting == 0 {
        return Err(ActionError::conflict(format!("nothing was changed.\n{}", refusals.join("\n"))));
    }

    let sites = |count: u64| quire_web::counted(&count, "site");
    let mut lines = Vec::new();
    if applied > 0 {
        lines.push(format!("The rule was {done} {}.", sites(applied)));
    }
    if waiting > 0 {
        lines.push(format!("The change waits for {}. The results appear below.", sites(waiting)));
    }

    let is_complete = waiting == 0 && refusals.is_empty();
    let text = [lines, refusals].concat().join("\n");
    Ok(if is_complete { Notice::success(text) } else { Notice::warning(text) })
}
