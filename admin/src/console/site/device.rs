//! The page of one device, and the form for its name, location and asset number.

use askama::Template;
use axum::extract::{Form, Path, Query};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Redirect};
use quire_proto::id::Millis;
use quire_web::{Chart, JsonRow, Notice};
use serde::Deserialize;

use crate::console::alerts::list::device_alerts;
use crate::console::equipment::equipment_form;
use crate::console::fleet::charts::DeviceCharts;
use crate::console::job_view::{self, FollowedJob, JobView, with_job};
use crate::console::pages::find_device;
use crate::console::site::{SiteHeader, SiteResult, actions, render};
use crate::console::supplies::cells::supplies_panel;
use crate::console::{AdminCaller, PageError, PageFrame};
use crate::database::fold_case;
use crate::fleet::history::{device_history, period_days};
use crate::fleet::silence::why_silent;
use crate::jobs::{DeviceEdit, JobFilter, JobKind, recent_jobs};
use crate::list::{ListPage, SUMMARY_ROWS};
use crate::model::DeviceLine;
use crate::model::href::device_href;
use crate::store::ListScope;

/// Readings on the page. The charts show the earlier ones.
const MAX_HISTORY_ROWS: u32 = 20;
/// Length limit of a name, a location and an asset number, as the site enforces it.
const MAX_VALUE_BYTES: usize = 255;

/// The header of a page about a device, and the device. It has another id if it was merged since, and another
/// site if its cluster was enrolled again under a new name.
pub(super) async fn load(
    caller: &AdminCaller,
    (site, id): (&str, &str),
    followed: &FollowedJob,
) -> Result<(SiteHeader, DeviceLine), PageError> {
    let mut head = SiteHeader::load(caller, site, "/devices", followed).await?;
    if let Some(successor) = head.successor.take() {
        head = SiteHeader::load(caller, &successor, "/devices", followed).await?;
    }
    let mut device = find_device(caller, &head.site.name, id).await?;
    if device.is_none()
        && let Some(id) = caller.store.merged_into(&head.site.name, id).await?
    {
        device = find_device(caller, &head.site.name, &id).await?;
    }
    let device = device.ok_or(PageError::NotFound)?;
    head.back = device_href(&head.site.name, &device.id);
    Ok((head, device))
}

#[derive(Template)]
#[template(path = "site/device.html")]
struct DevicePage {
    frame: PageFrame,
    head: SiteHeader,
    now: Millis,
    id: String,
    device: JsonRow,
    readings: Vec<JsonRow>,
    /// Of the total in `readings`, while the history has too few days for its own charts.
    chart: Option<Chart>,
    charts: DeviceCharts,
    why_silent: Option<String>,
    /// The rendered cards of other parts of the Web Admin.
    alerts: String,
    supplies: String,
    equipment: String,
    jobs: Vec<JobView>,
}

#[derive(Deserialize)]
pub(super) struct ChosenPeriod {
    period: Option<String>,
}

impl DevicePage {
    /// Why buttons of the page are disabled.
    fn refusals(&self) -> Vec<String> {
        let mut all: Vec<String> =
            ["read", "device", "identity"].iter().filter_map(|kind| self.head.why_not(kind)).collect();
        all.dedup();
        all
    }
}

pub(super) async fn show(
    caller: AdminCaller,
    Path((site, id)): Path<(String, String)>,
    Query(followed): Query<FollowedJob>,
    Query(chosen): Query<ChosenPeriod>,
) -> SiteResult {
    let (head, device) = load(&caller, (&site, &id), &followed).await?;
    if device.id != id || fold_case(&site) != head.site.folded {
        return Ok(Redirect::to(&with_job(&head.back, &followed.job)).into_response());
    }
    let history = caller.store.history(&head.site.name, &device.id, MAX_HISTORY_ROWS).await?;
    let readings: Vec<JsonRow> = history.iter().map(JsonRow::of).collect();
    let of_device = JobFilter { device: Some(device.id.clone()), ..JobFilter::default() };
    let scope = ListScope::new(&caller.store, Some(&head.site.name));
    let jobs =
        job_view::views(&caller, recent_jobs(&scope, &of_device, ListPage::first(SUMMARY_ROWS)).await?)
            .await?;
    let (store, site, now) = (&caller.store, head.site.name.as_str(), head.now);
    let supplies = supplies_panel(store, site, &id, caller.can_operate(), now).await?;
    let days = period_days(chosen.period.as_deref())?;
    let history = device_history(store, &device, days, &supplies.cartridges, now).await?;
    let days_read = history.days.iter().filter(|day| day.total.is_some()).count();
    let alerts = device_alerts(store, site, &id, now).await?.render()?;
    let equipment = equipment_form(store, site, &id, caller.can_operate()).await?.render()?;
    render(&DevicePage {
        frame: caller.frame(),
        now,
        why_silent: why_silent(&device, &head.site, &store.zone()),
        charts: DeviceCharts { history, zone: store.zone(), days },
        alerts,
        supplies: supplies.render()?,
        equipment,
        head,
        device: JsonRow::of(&device),
        id: device.id,
        chart: Chart::from_readings(&readings).filter(|_| days_read < 2),
        readings,
        jobs,
    })
}

/// The typed values, and those that the form showed. Only changed values are sent: the others may come from the
/// device itself, or be masked.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct DeviceEditForm {
    name: String,
    location: String,
    asset: String,
    shown_name: String,
    shown_location: String,
    shown_asset: String,
}

impl DeviceEditForm {
    fn edit(&self, device: &str) -> Result<DeviceEdit, String> {
        let changed = |label: &str, typed: &str, shown: &str| {
            let typed = typed.trim().replace(char::is_control, " ");
            if typed == shown.trim().replace(char::is_control, " ") {
                return Ok(None);
            }
            if typed.len() > MAX_VALUE_BYTES {
                let fitting = typed[..typed.floor_char_boundary(MAX_VALUE_BYTES)].chars().count();
                return Err(format!("The {label} is too long. Shorten it to {fitting} characters."));
            }
            Ok(Some(typed))
        };
        Ok(DeviceEdit {
            device: device.to_owned(),
            name: changed("name", &self.name, &self.shown_name)?,
            location: changed("location", &self.location, &self.shown_location)?,
            asset: changed("asset number", &self.asset, &self.shown_asset)?,
        })
    }
}

#[derive(Template)]
#[template(path = "site/device_edit.html")]
struct DeviceEditPage {
    frame: PageFrame,
    head: SiteHeader,
    device: JsonRow,
    typed: DeviceEditForm,
    problem: String,
}

impl DeviceEditPage {
    fn hint(&self, field: &str) -> &'static str {
        let mask = self.head.privacy.mask;
        let is_masked = if field == "name" { mask.name } else { mask.location };
        if is_masked { "The site does not send this value. A new one is kept on site only." } else { "" }
    }
}

pub(super) async fn show_edit(caller: AdminCaller, Path((site, id)): Path<(String, String)>) -> SiteResult {
    let (head, device) = load(&caller, (&site, &id), &FollowedJob::default()).await?;
    let device = JsonRow::of(&device);
    let typed = DeviceEditForm {
        name: device.text("name"),
        location: device.text("location"),
        asset: device.text("asset"),
        shown_name: device.text("name"),
        shown_location: device.text("location"),
        shown_asset: device.text("asset"),
    };
    render(&DeviceEditPage { frame: caller.frame(), head, device, typed, problem: String::new() })
}

pub(super) async fn edit(
    caller: AdminCaller,
    Path((site, id)): Path<(String, String)>,
    Form(typed): Form<DeviceEditForm>,
) -> SiteResult {
    let (head, device) = load(&caller, (&site, &id), &FollowedJob::default()).await?;
    match typed.edit(&device.id) {
        Ok(DeviceEdit { name: None, location: None, asset: None, .. }) => {
            Ok(Notice::warning("Nothing was changed.").redirect(&head.back))
        }
        Ok(edit) => actions::start(&caller, &head.site, &JobKind::Device(edit), &head.back).await,
        Err(problem) => {
            let page =
                DeviceEditPage { frame: caller.frame(), head, device: JsonRow::of(&device), typed, problem };
            Ok((StatusCode::BAD_REQUEST, render(&page)?).into_response())
        }
    }
}
