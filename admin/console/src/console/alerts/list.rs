//! The page of the alert list with its actions, and the alerts on a device's page.

use askama::Template;
use axum::extract::Form;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse as _, Response};
use jiff::tz::TimeZone;
use quire_admin::alerts::work::{AlertActionResult, MAX_SELECTED};
use quire_admin::alerts::{
    AlertAction, AlertFilter, AlertLine, AlertVerb, AlertView, act_on_alerts, count_alert_work,
    filtered_alerts, rule_label, rules_with_alerts,
};
use quire_admin::clock;
use quire_admin::database::AdminStoreError;
use quire_admin::list::ListPage;
use quire_admin::list::columns::ALERT_EXPORT;
use quire_admin::model::ActionError;
use quire_admin::model::href::{device_href, percent_encode, site_href};
use quire_admin::model::period::local_time;
use quire_admin::store::{AdminStore, ListScope};
use quire_proto::id::Millis;
use quire_web::{FormError, Notice, render_marked};

use crate::console::list::{CsvDownload, ListAddress, ListPager, ListRequest, TableColumn, TableHead};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable, sentence};

const DEVICE_CARD_ALERTS: u32 = 10;

const COLUMNS: [TableColumn; 7] = [
    ("rule", "Alert", ""),
    ("", "Level now", ""),
    ("model", "Device", "extra"),
    ("serial", "Serial number", "extra"),
    ("customer", "Customer", "extra"),
    ("location", "Location", "extra"),
    ("raised", "Since", "extra"),
];
const SNOOZE_CHOICES: [(&str, &str); 5] =
    [("4h", "4 hours"), ("1d", "1 day"), ("3d", "3 days"), ("7d", "1 week"), ("30d", "30 days")];
const SEVERITY_CHOICES: [(&str, &str); 3] =
    [("", "All"), ("critical", "Critical"), ("warning", "Warning or critical")];
const MANAGED_CHOICES: [(&str, &str); 3] = [("all", "All"), ("yes", "Managed"), ("no", "Not managed")];

pub(super) fn routes() -> RouteTable {
    RouteTable::default().get("/alerts", RouteAccess::Viewer, show).post(
        "/alerts",
        RouteAccess::Operator,
        act,
    )
}

/// The fields of a form or a query. A name may occur several times.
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

/// A link to one view of the list, such as the snoozed alerts.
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
    /// The numbers of alerts that are to do, ordered, acknowledged and snoozed.
    counts: [u64; 4],
    /// Value and label of each option.
    customers: Vec<(String, String)>,
    rules: Vec<(String, String)>,
    alerts: Vec<AlertLine>,
    pager: ListPager,
    /// The posted form, if it was refused. `problem` says why.
    typed: &'a AlertFields,
    problem: String,
}

impl AlertListPage<'_> {
    fn value<'s>(&'s self, key: &'s str) -> &'s str {
        self.address.value(key)
    }

    fn views(&self) -> Vec<ViewLink> {
        let link = |view: AlertView, state: &str, label: String| ViewLink {
            label,
            href: self.address.href(&[("state", state)]),
            is_current: view == self.view,
        };
        let counted = |label: &str, count: u64| format!("{label} ({})", quire_web::grouped(&count));

        let [to_do, ordered, acknowledged, snoozed] = self.counts;
        vec![
            link(AlertView::Todo, "", counted("To do", to_do)),
            link(AlertView::Acknowledged, "acknowledged", counted("Acknowledged", acknowledged)),
            link(AlertView::Snoozed, "snoozed", counted("Snoozed", snoozed)),
            link(AlertView::Ordered, "ordered", counted("Ordered", ordered)),
            link(AlertView::Open, "open", "All open".to_owned()),
            link(AlertView::Cleared, "cleared", "Cleared".to_owned()),
            link(AlertView::All, "all", "All".to_owned()),
        ]
    }

    fn heads(&self) -> Vec<TableHead> {
        let head = |column: &TableColumn| match column.0 {
            "location" if self.view != AlertView::Todo => self.address.head(&("", "State", "extra")),
            _ => self.address.head(column),
        };
        COLUMNS.iter().map(head).collect()
    }

    fn is_filtered(&self) -> bool {
        self.address.has_any(["site", "customer", "device", "rule", "severity", "stopped", "q"])
            || self.value("managed") == "no"
            || self.pager.previous.is_some()
    }

    /// The number of alerts on all pages, if there are several pages and one action can take them all.
    fn selectable(&self) -> Option<u64> {
        let [to_do, ordered, acknowledged, snoozed] = self.counts;
        let count = match self.view {
            AlertView::Todo => to_do,
            AlertView::Ordered => ordered,
            AlertView::Acknowledged => acknowledged,
            AlertView::Snoozed => snoozed,
            AlertView::Open => self.counts.iter().sum(),
            AlertView::Cleared | AlertView::All => 0,
        };

        let has_more_pages = count > self.alerts.len() as u64;
        (has_more_pages && count <= MAX_SELECTED as u64).then_some(count)
    }
}

/// The filter of the page, which defaults to the alerts that are to do.
fn page_filter(list: &ListRequest) -> Result<AlertFilter, ActionError> {
    let mut filter: AlertFilter = list.address.parse()?;
    filter.state.get_or_insert(AlertView::Todo);
    Ok(filter)
}

/// Makes the page list what Home counts: the alerts of managed devices, unless the request asks for others or for one
/// device.
fn narrow_to_managed(list: &mut ListRequest) {
    if !list.address.has_any(["device"]) {
        list.prefer_managed();
    }
}

/// Value and label of the option "All", and of each name.
fn filter_options(names: Vec<String>, label: fn(&str) -> String) -> Vec<(String, String)> {
    let options = names.into_iter().map(|name| (name.clone(), label(&name)));
    [(String::new(), "All".to_owned())].into_iter().chain(options).collect()
}

async fn render(
    caller: &AdminCaller,
    list: &ListRequest,
    typed: &AlertFields,
    problem: FormError,
) -> Result<Html<String>, PageError> {
    let store = &caller.store;
    let now = clock::now();
    let filter = page_filter(list)?;
    let mut alerts = filtered_alerts(&list.scope, &filter, list.address.page().with_next(), now).await?;
    let pager = list.address.cut(&mut alerts);

    let customers = store.customers().await?.into_iter().map(|customer| customer.name).collect();
    let mut rules = rules_with_alerts(store).await?;
    rules.extend(filter.rule.clone().filter(|rule| !rules.contains(rule)));

    let page = AlertListPage {
        frame: caller.frame(),
        now,
        zone: &store.zone(),
        address: list.address.clone(),
        view: filter.state.unwrap_or(AlertView::Todo),
        counts: count_alert_work(&list.scope, &filter, now).await?,
        customers: filter_options(customers, str::to_owned),
        rules: filter_options(rules, rule_label),
        alerts,
        pager,
        typed,
        problem: problem.text,
    };
    Ok(Html(render_marked(&page, problem.field.as_deref())?))
}

async fn show(caller: AdminCaller, mut list: ListRequest) -> Result<Response, PageError> {
    if list.address.is_csv() {
        let alerts = filtered_alerts(&list.scope, &page_filter(&list)?, ListPage::ALL, clock::now()).await?;
        return CsvDownload::of(list.store(), "alerts", ALERT_EXPORT, &alerts);
    }

    narrow_to_managed(&mut list);
    Ok(render(&caller, &list, &AlertFields::default(), FormError::default()).await?.into_response())
}

async fn act(
    caller: AdminCaller,
    mut list: ListRequest,
    Form(fields): Form<Vec<(String, String)>>,
) -> Result<Response, PageError> {
    narrow_to_managed(&mut list);
    let fields = AlertFields(fields);
    let now = clock::now();
    let verb = match fields.get("action") {
        "acknowledge" => AlertVerb::Acknowledge,
        "snooze" => AlertVerb::Snooze,
        "reset" => AlertVerb::Reset,
        "note" => AlertVerb::Note,
        _ => return Err(PageError::BadRequest("the form names no action: use one of its buttons")),
    };

    let mut ids: Vec<String> = fields.all("id").map(str::to_owned).collect();
    // The value of `all` is the time at which the page was rendered, so an alert that the user has not seen stays on
    // the list.
    if let Ok(shown_at) = fields.get("all").parse::<Millis>() {
        let page = ListPage::first(MAX_SELECTED as u32).with_next();
        let all = filtered_alerts(&list.scope, &page_filter(&list)?, page, now).await?.into_iter();
        let was_shown = |alert: &AlertLine| alert.raised_at.parse::<Millis>().is_ok_and(|at| at <= shown_at);
        ids = all.filter(was_shown).map(|alert| alert.id).collect();
    }

    let duration = if verb == AlertVerb::Snooze { fields.get("for") } else { "" }.to_owned();
    let action = AlertAction { ids, action: verb, duration, note: fields.get("note").to_owned() };
    match act_on_alerts(&caller.store, &action, now).await {
        Ok(result) => {
            Ok(result_notice(verb, &result, &caller.store.zone()).redirect(&list.address.href(&[])))
        }
        Err(ActionError::Invalid(reason) | ActionError::Conflict(reason)) => {
            let text = if action.ids.is_empty() { "select at least one alert" } else { &reason.text };
            let problem = FormError { text: sentence(text), field: reason.field };
            let page = render(&caller, &list, &fields, problem).await?;
            Ok((StatusCode::UNPROCESSABLE_ENTITY, page).into_response())
        }
        Err(error) => Err(error.into()),
    }
}

fn result_notice(verb: AlertVerb, result: &AlertActionResult, zone: &TimeZone) -> Notice {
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

pub(crate) async fn device_alerts(
    store: &AdminStore,
    site: &str,
    device: &str,
    now: Millis,
) -> Result<DeviceAlertsCard, AdminStoreError> {
    let scope = ListScope::new(store, Some(site));
    let filter = AlertFilter { device: Some(device.to_owned()), ..AlertFilter::default() };
    let alerts = filtered_alerts(&scope, &filter, ListPage::first(DEVICE_CARD_ALERTS), now).await?;

    let href = format!("/alerts?site={}&device={}&state=all", percent_encode(site), percent_encode(device));
    Ok(DeviceAlertsCard { now, zone: store.zone(), alerts, href })
}
