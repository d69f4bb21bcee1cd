//! The tabs of a machine's page that show what its collector reports, and the form for its name, location and asset
//! number.

use askama::Template;
use axum::extract::{Form, Path, Query};
use axum::response::{IntoResponse as _, Redirect};
use quire_admin::billing::manual_devices::is_manual;
use quire_admin::database::fold_case;
use quire_admin::fleet::history::{device_history, period_days};
use quire_admin::jobs::{DeviceEdit, JobFilter, JobKind, recent_jobs};
use quire_admin::list::{ListPage, SUMMARY_ROWS};
use quire_admin::model::href::{device_href, percent_encode};
use quire_admin::model::{ActionError, DeviceLine};
use quire_admin::store::ListScope;
use quire_proto::id::Millis;
use quire_web::{Chart, JsonRow, Notice, ReadingPager};
use serde::Deserialize;

use crate::console::alerts::list::device_alerts;
use crate::console::fleet::charts::DeviceCharts;
use crate::console::job_view::{self, FollowedJob, JobView, with_job};
use crate::console::machine::{MachineHeader, MachineTab};
use crate::console::pages::{find_device, render_again};
use crate::console::site::{SiteHeader, SiteResult, actions, render};
use crate::console::supplies::cells::supplies_panel;
use crate::console::{AdminCaller, PageError, PageFrame};

/// Length limit of a name, a location and an asset number, as the site enforces it.
const MAX_VALUE_BYTES: usize = 255;

/// Loads a device and the header for its pages. The device has another id if it was merged since, and another site if
/// its cluster was enrolled again under a new name.
pub(super) async fn load(
    caller: &AdminCaller,
    site: &str,
    id: &str,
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
    machine: MachineHeader,
    now: Millis,
    /// The rendered cards of other parts of the Web Admin.
    cards: Vec<String>,
    readings: Vec<JsonRow>,
    pager: ReadingPager,
    /// A chart of the total in `readings`, while the history has too few days for its own charts.
    chart: Option<Chart>,
    jobs: Vec<JobView>,
}

#[derive(Deserialize)]
pub(super) struct DeviceViewQuery {
    tab: Option<String>,
    period: Option<String>,
    /// The page of the readings.
    #[serde(default)]
    page: String,
}

impl DeviceViewQuery {
    fn tab(&self) -> MachineTab {
        match (self.tab.as_deref(), &self.period) {
            (Some("supplies"), _) => MachineTab::Supplies,
            (Some("activity"), _) => MachineTab::Activity,
            (Some("history"), _) | (None, Some(_)) => MachineTab::History,
            _ => MachineTab::Overview,
        }
    }
}

impl DevicePage {
    /// Loads the content of a tab that shows the last `days` days.
    async fn load_tab(
        &mut self,
        caller: &AdminCaller,
        device: &DeviceLine,
        days: i32,
    ) -> Result<(), PageError> {
        let store = &caller.store;
        let site = device.site.as_str();
        let id = device.id.as_str();
        let now = self.now;
        let tab = self.machine.tab;
        let zone = store.zone();

        let supplies = supplies_panel(store, site, id, caller.can_operate(), now).await?;
        let history = device_history(store, device, days, &supplies.cartridges, now).await?;

        match tab {
            MachineTab::Supplies => self.cards.push(supplies.render()?),
            MachineTab::Activity => {
                self.cards.push(device_alerts(store, site, id, now).await?.render()?);

                let filter = JobFilter { device: Some(id.to_owned()), ..JobFilter::default() };
                let scope = ListScope::new(store, Some(site));
                let jobs = recent_jobs(&scope, &filter, ListPage::first(SUMMARY_ROWS)).await?;
                self.jobs = job_view::views(caller, jobs).await?;
            }
            _ => {
                let page = ListPage { limit: self.pager.limit(), offset: self.pager.offset() };
                self.readings = store.history_page(site, id, page).await?.iter().map(JsonRow::of).collect();
                self.pager.cut(&mut self.readings);

                let days_read = history.days.iter().filter(|day| day.total.is_some()).count();
                self.chart = Chart::from_readings(&self.readings).filter(|_| days_read < 2);
            }
        }

        let href = self.machine.head.back.clone();
        self.cards.push(DeviceCharts { history, zone, days, tab, href }.render()?);
        Ok(())
    }
}

pub(super) async fn show(
    caller: AdminCaller,
    Path((site, id)): Path<(String, String)>,
    Query(followed): Query<FollowedJob>,
    Query(view): Query<DeviceViewQuery>,
) -> SiteResult {
    if is_manual(&id) {
        return Ok(Redirect::to(&MachineTab::Meters.href(&site, &id)).into_response());
    }

    let (head, device) = load(&caller, &site, &id, &followed).await?;
    let machine = MachineHeader::reported(&caller, head, &device, view.tab()).await?;
    // Redirect to the current URL if the device was merged, or its site has a successor.
    if device.id != id || fold_case(&site) != machine.head.site.folded {
        return Ok(Redirect::to(&with_job(&machine.head.back, &followed.job)).into_response());
    }

    let period_param = view.period.as_deref().map(|period| format!("&period={}", percent_encode(period)));
    let pager_href = format!("{}{}", machine.head.back, period_param.unwrap_or_default());
    let mut page = DevicePage {
        pager: ReadingPager::new(&view.page, pager_href),
        frame: caller.frame(),
        now: machine.head.now,
        machine,
        cards: Vec::new(),
        readings: Vec::new(),
        chart: None,
        jobs: Vec::new(),
    };
    if page.machine.tab != MachineTab::Overview {
        page.load_tab(&caller, &device, period_days(view.period.as_deref())?).await?;
    }

    render(&page)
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
    fn edit(&self, device: &str) -> Result<DeviceEdit, ActionError> {
        let changed = |field: &str, label: &str, typed: &str, shown: &str| {
            let typed = typed.trim().replace(char::is_control, " ");
            if typed == shown.trim().replace(char::is_control, " ") {
                return Ok(None);
            }

            if typed.len() > MAX_VALUE_BYTES {
                let fitting = typed[..typed.floor_char_boundary(MAX_VALUE_BYTES)].chars().count();
                let why = format!("The {label} is too long. Shorten it to {fitting} characters.");
                return Err(ActionError::invalid_field(field, why));
            }
            Ok(Some(typed))
        };

        Ok(DeviceEdit {
            device: device.to_owned(),
            name: changed("name", "name", &self.name, &self.shown_name)?,
            location: changed("location", "location", &self.location, &self.shown_location)?,
            asset: changed("asset", "asset number", &self.asset, &self.shown_asset)?,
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
    let (head, device) = load(&caller, &site, &id, &FollowedJob::default()).await?;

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
    let (head, device) = load(&caller, &site, &id, &FollowedJob::default()).await?;

    match typed.edit(&device.id) {
        Ok(DeviceEdit { name: None, location: None, asset: None, .. }) => {
            Ok(Notice::warning("Nothing was changed.").redirect(&head.back))
        }
        Ok(edit) => actions::start(&caller, &head.site, &JobKind::Device(edit), &head.back).await,
        Err(error) => render_again(error, |problem| DeviceEditPage {
            frame: caller.frame(),
            head,
            device: JsonRow::of(&device),
            typed,
            problem,
        }),
    }
}
