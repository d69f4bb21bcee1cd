//! The page of the alert list with its actions, and the alerts on a device's page.

use askama::Template;
use axum::extract::Form;
use axum::http::{StatusCode, Uri};
use axum::response::{Html, IntoResponse as _, Response};
use jiff::tz::TimeZone;
use quire_proto::id::Millis;
use quire_web::Notice;

use crate::alerts::list::given;
use crate::alerts::work::{AlertActionResult, MAX_SELECTED};
use crate::alerts::{
    AlertAction, AlertFilter, AlertLine, AlertVerb, AlertView, act_on_alerts, alert_filter_choices,
    check_alert_filter, count_alert_work, filtered_alerts,
};
use crate::clock;
use crate::console::alerts::api::parse_query;
use crate::console::table::{TableHead, csv_download};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable, sentence};
use crate::database::AdminStoreError;
use crate::list::columns::ALERT_EXPORT;
use crate::model::ActionError;
use crate::model::href::{device_href, percent_encode, site_href};
use crate::model::period::local_time;
use crate::store::AdminStore;

/// The list of what [`AdminStore::alerts_to_do`] counts.
pub(crate) const TO_DO_HREF: &str = "/alerts?managed=yes";
/// The query keys of [`AlertFilter`].
pub(super) const FILTER_KEYS: [&str; 9] =
    ["site", "customer", "device", "rule", "q", "state", "managed", "sort", "desc"];

const ROWS_PER_PAGE: u32 = 100;
const MAX_PAGE: u32 = 100_000;
const ALERTS_OF_A_DEVICE: i64 = 10;

/// Sort key, heading and CSS class.
const COLUMNS: [(&str, &str, &str); 6] = [
    ("rule", "Alert", ""),
    ("customer", "Customer", "extra"),
    ("model", "Model", "extra"),
    ("serial", "Serial number", "extra"),
    ("location", "Location", "extra"),
    ("raised", "Since", "extra"),
];
const SNOOZE_CHOICES: [(&str, &str); 5] =
    [("4h", "4 hours"), ("1d", "1 day"), ("3d", "3 days"), ("7d", "1 week"), ("30d", "30 days")];
const MANAGED_CHOICES: [(&str, &str); 3] = [("all", "All"), ("yes", "Managed"), ("no", "Not managed")];

pub(super) fn routes() -> RouteTable {
    RouteTable::default().get("/alerts", RouteAccess::Viewer, show).post(
        "/alerts",
        RouteAccess::Operator,
        act,
    )
}

/// The fields of a form or a query, of which several may have one name.
#[derive(Debug, Default)]
pub(super) struct AlertFields(pub(super) Vec<(String, String)>);

impl AlertFields {
    pub(super) fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter(move |(key, _)| key == name).map(|(_, value)| value.as_str())
    }

    pub(super) fn get<'a>(&'a self, name: &'a str) -> &'a str {
        self.all(name).next().unwrap_or_default()
    }

    pub(super) fn has(&self, name: &str, value: &str) -> bool {
        self.all(name).any(|found| found == value)
    }
}

/// The filter in the address of a list, from which its links are made.
pub(crate) struct ListAddress(AlertFields);

impl ListAddress {
    pub(super) fn new(mut pairs: Vec<(String, String)>) -> ListAddress {
        pairs.retain(|(key, value)| FILTER_KEYS.contains(&key.as_str()) && !value.is_empty());
        ListAddress(AlertFields(pairs))
    }

    /// The query with some values replaced. An empty value removes its key.
    pub(super) fn query(&self, changes: &[(&str, &str)]) -> String {
        let own = self.0.0.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        let kept = own.filter(|(key, _)| changes.iter().all(|change| change.0 != *key));
        let pairs = kept.chain(changes.iter().copied()).filter(|(_, value)| !value.is_empty());
        pairs.map(|(key, value)| format!("{key}={}", percent_encode(value))).collect::<Vec<_>>().join("&")
    }

    fn href(&self, changes: &[(&str, &str)]) -> String {
        format!("/alerts?{}", self.query(changes))
    }
}

/// A link to one part of the list.
struct ViewLink {
    label: String,
    href: String,
    is_current: bool,
}

#[derive(Template)]
#[template(path = "alerts/list.html")]
struct AlertListPage<'a> {
    frame: PageFrame,
    now: Millis,
    zone: &'a TimeZone,
    address: ListAddress,
    view: AlertView,
    /// To do, acknowledged and snoozed.
    counts: [u64; 3],
    /// Value and label of each option.
    customers: Vec<(String, String)>,
    rules: Vec<(String, String)>,
    alerts: Vec<AlertLine>,
    page: u32,
    has_more: bool,
    /// What was posted, if it was refused, and why.
    typed: &'a AlertFields,
    problem: String,
}

impl AlertListPage<'_> {
    fn value<'s>(&'s self, key: &'s str) -> &'s str {
        self.address.0.get(key)
    }

    fn views(&self) -> Vec<ViewLink> {
        let counted = |label, at: usize| format!("{label} ({})", quire_web::grouped(&self.counts[at]));
        let views = [
            (AlertView::Todo, "", counted("To do", 0)),
            (AlertView::Acknowledged, "acknowledged", counted("Acknowledged", 1)),
            (AlertView::Snoozed, "snoozed", counted("Snoozed", 2)),
            (AlertView::Open, "open", "All open".to_owned()),
            (AlertView::Cleared, "cleared", "Cleared".to_owned()),
            (AlertView::All, "all", "All".to_owned()),
        ];
        let link = |(view, word, label): (AlertView, &str, String)| ViewLink {
            label,
            href: self.address.href(&[("state", word)]),
            is_current: view == self.view,
        };
        views.into_iter().map(link).collect()
    }

    fn heads(&self) -> Vec<TableHead> {
        let is_descending = self.value("desc") == "true";
        let head = |(key, label, class): (&str, &'static str, &'static str)| {
            let is_sorted = self.value("sort") == key;
            let desc = if is_sorted && !is_descending { "true" } else { "" };
            let direction = if is_descending { "descending" } else { "ascending" };
            let href = self.address.href(&[("sort", key), ("desc", desc)]);
            TableHead { label, class, href, sorted: if is_sorted { direction } else { "none" } }
        };
        COLUMNS.into_iter().map(head).collect()
    }

    /// The address of this page of the list, or of one beside it.
    fn page_href(&self, step: i32) -> String {
        self.address.href(&[("page", &self.page.saturating_add_signed(step).to_string())])
    }

    fn csv_href(&self) -> String {
        self.address.href(&[("format", "csv")])
    }

    fn is_filtered(&self) -> bool {
        let has = |key: &&str| !self.value(key).is_empty();
        ["site", "customer", "device", "rule", "q"].iter().any(has) || self.value("managed") == "no"
    }

    /// The alerts of all pages, if they can be selected at once.
    fn selectable(&self) -> Option<u64> {
        let count = match self.view {
            AlertView::Todo => self.counts[0],
            AlertView::Acknowledged => self.counts[1],
            AlertView::Snoozed => self.counts[2],
            AlertView::Open => self.counts.iter().sum(),
            AlertView::Cleared | AlertView::All => 0,
        };
        Some(count).filter(|count| (2..=MAX_SELECTED as u64).contains(count))
    }
}

/// The filter of a page, whose default part is what is to do.
async fn page_filter(caller: &AdminCaller, uri: &Uri) -> Result<AlertFilter, ActionError> {
    let mut filter: AlertFilter = parse_query(uri)?;
    filter.state.get_or_insert(AlertView::Todo);
    check_alert_filter(&caller.store, &filter).await?;
    Ok(filter)
}

async fn render(
    caller: &AdminCaller,
    uri: &Uri,
    typed: &AlertFields,
    problem: String,
) -> Result<Html<String>, PageError> {
    let (store, now) = (&caller.store, clock::now());
    let (filter, query) = (page_filter(caller, uri).await?, AlertFields(parse_query(uri)?));
    let page = query.get("page").parse().unwrap_or(0).min(MAX_PAGE);
    // One more than is shown says whether there is a next page.
    let mut alerts =
        filtered_alerts(store, &filter, (i64::from(ROWS_PER_PAGE) + 1, page * ROWS_PER_PAGE), now).await?;
    let has_more = alerts.len() > ROWS_PER_PAGE as usize;
    alerts.truncate(ROWS_PER_PAGE as usize);
    let [customers, mut rules] = alert_filter_choices(store).await?;
    rules.extend(given(&filter.rule).map(str::to_owned).filter(|rule| !rules.contains(rule)));
    let options = |names: Vec<String>| {
        let options = names.into_iter().map(|name| (name.clone(), name));
        [(String::new(), "All".to_owned())].into_iter().chain(options).collect()
    };
    let page = AlertListPage {
        frame: caller.frame(),
        now,
        zone: &store.zone,
        address: ListAddress::new(query.0),
        view: filter.state.unwrap_or(AlertView::Todo),
        counts: count_alert_work(store, &filter, now).await?,
        customers: options(customers),
        rules: options(rules),
        alerts,
        page,
        has_more,
        typed,
        problem,
    };
    Ok(Html(page.render()?))
}

async fn show(caller: AdminCaller, uri: Uri) -> Result<Response, PageError> {
    if AlertFields(parse_query(&uri)?).has("format", "csv") {
        let filter = page_filter(&caller, &uri).await?;
        let alerts = filtered_alerts(&caller.store, &filter, (i64::MAX, 0), clock::now()).await?;
        return csv_download("alerts", ALERT_EXPORT, &alerts);
    }
    Ok(render(&caller, &uri, &AlertFields::default(), String::new()).await?.into_response())
}

async fn act(
    caller: AdminCaller,
    uri: Uri,
    Form(fields): Form<Vec<(String, String)>>,
) -> Result<Response, PageError> {
    let (fields, now) = (AlertFields(fields), clock::now());
    let verb = match fields.get("action") {
        "acknowledge" => AlertVerb::Acknowledge,
        "snooze" => AlertVerb::Snooze,
        "reset" => AlertVerb::Reset,
        "note" => AlertVerb::Note,
        _ => return Err(PageError::BadRequest("the form names no action: use one of its buttons")),
    };
    let mut ids: Vec<String> = fields.all("id").map(str::to_owned).collect();
    // The value is the time of the page, so an alert that the user has not seen stays on the list.
    if let Ok(shown_at) = fields.get("all").parse::<Millis>() {
        let (filter, limit) = (page_filter(&caller, &uri).await?, MAX_SELECTED as i64 + 1);
        let all = filtered_alerts(&caller.store, &filter, (limit, 0), now).await?.into_iter();
        let was_shown = |alert: &AlertLine| alert.raised_at.parse::<Millis>().is_ok_and(|at| at <= shown_at);
        ids = all.filter(was_shown).map(|alert| alert.id).collect();
    }
    let duration = if verb == AlertVerb::Snooze { fields.get("for") } else { "" }.to_owned();
    let action = AlertAction { ids, action: verb, duration, note: fields.get("note").to_owned() };
    match act_on_alerts(&caller.store, &action, now).await {
        Ok(result) => {
            let list = ListAddress::new(parse_query(&uri)?).href(&[]);
            Ok(notice(verb, &result, &caller.store.zone).redirect(&list))
        }
        Err(ActionError::Invalid(why) | ActionError::Conflict(why)) => {
            let why = if action.ids.is_empty() { "select at least one alert" } else { &why };
            Ok((StatusCode::UNPROCESSABLE_ENTITY, render(&caller, &uri, &fields, sentence(why)).await?)
                .into_response())
        }
        Err(error) => Err(error.into()),
    }
}

fn notice(verb: AlertVerb, result: &AlertActionResult, zone: &TimeZone) -> Notice {
    let alerts = quire_web::counted(&result.changed, "alert");
    let until = result.until.as_ref().map(|at| local_time(at, zone));
    let text = match verb {
        AlertVerb::Acknowledge => format!("Acknowledged {alerts}."),
        AlertVerb::Snooze => format!("Snoozed {alerts} until {}.", until.unwrap_or_default()),
        AlertVerb::Reset => format!("Marked {alerts} as to do."),
        AlertVerb::Note => format!("Added the note to {alerts}."),
    };
    match result.cleared {
        0 => Notice::success(text),
        cleared => {
            Notice::warning(format!("{text} {} had already cleared.", quire_web::counted(&cleared, "alert")))
        }
    }
}

/// The card with a device's latest alerts.
#[derive(Template)]
#[template(path = "alerts/device.html")]
pub(crate) struct DeviceAlertsCard {
    now: Millis,
    zone: TimeZone,
    alerts: Vec<AlertLine>,
    href: String,
}

/// The alerts of one device, for its page.
pub(crate) async fn device_alerts(
    store: &AdminStore,
    site: &str,
    device: &str,
    now: Millis,
) -> Result<DeviceAlertsCard, AdminStoreError> {
    let href = ListAddress::new(Vec::new()).href(&[("site", site), ("device", device), ("state", "all")]);
    let (site, device) = (Some(site.to_owned()), Some(device.to_owned()));
    let filter = AlertFilter { site, device, ..AlertFilter::default() };
    let alerts = filtered_alerts(store, &filter, (ALERTS_OF_A_DEVICE, 0), now).await?;
    Ok(DeviceAlertsCard { now, zone: store.zone.clone(), alerts, href })
}
