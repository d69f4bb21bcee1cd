//! The pages of typed meters and manual devices: their lists, and the forms that add and remove them.

use askama::Template;
use axum::extract::{Form, Path, Query};
use jiff::tz::TimeZone;
use quire_admin::billing::manual_devices::{
    ManualDeviceLine, NewManualDevice, add_manual_device, manual_devices, remove_manual_device,
};
use quire_admin::billing::typed_meters::{
    MeteredDevice, NewTypedMeter, TypedMeterLine, default_meter_day, latest_meters, metered_device,
    parse_count, remove_typed_meter, type_meter, typed_meters,
};
use quire_admin::billing::usage::CounterSnapshot;
use quire_admin::clock;
use quire_admin::equipment::duplicates::{IdOwner, duplicate_id_warning};
use quire_admin::list::columns::{MANUAL_DEVICE_COLUMNS, TYPED_METER_COLUMNS};
use quire_admin::model::{ActionError, SiteState};
use quire_web::Notice;
use serde::Deserialize;

use crate::console::billing::{count_text, day_text, local_time, meters_href, non_empty};
use crate::console::job_view::{FollowedJob, return_href};
use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::machine::{MachineHeader, MachineTab};
use crate::console::pages::{FormResult, refuse_at, render, render_again};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable, sentence};

const METER_HEADS: &[TableColumn] = &[
    ("title", "Device", ""),
    ("customer", "Customer", "extra"),
    ("date", "Date", ""),
    ("total", "Total", "number"),
    ("mono", "Mono", "number extra"),
    ("color", "Colour", "number extra"),
    ("by", "Typed by", "extra"),
];
const DEVICE_HEADS: &[TableColumn] = &[
    ("serial", "Device", ""),
    ("customer", "Customer", ""),
    ("equipment_id", "Equipment ID", "extra"),
    ("last_typed", "Last meter", ""),
];

const STAYS_UNCLASSIFIED: &str = "The meter before has only a total, so the pages since then stay unclassified. To bill \
                                  them, choose Divide the pages on the Contract tab.";

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/usage/meters", RouteAccess::Viewer, list_meters)
        .get("/usage/devices", RouteAccess::Viewer, list_devices)
        .post("/usage/devices", RouteAccess::Operator, add_device)
        .get("/sites/{site}/devices/{device}/meters", RouteAccess::Viewer, show)
        .post("/sites/{site}/devices/{device}/meters", RouteAccess::Operator, save)
        .post("/sites/{site}/devices/{device}/meters/remove", RouteAccess::Operator, remove_meter)
        .post("/sites/{site}/devices/{device}/remove", RouteAccess::Operator, remove_device)
}

#[derive(Template)]
#[template(path = "billing/meters.html")]
struct TypedMetersPage {
    customers: Vec<(String, String)>,
    frame: PageFrame,
    table: TableView<TypedMeterLine>,
}

async fn list_meters(caller: AdminCaller, list: ListRequest) -> FormResult {
    let table = TableView::new(typed_meters(list.store(), None, None).await?, &list, METER_HEADS).await?;
    let page = TypedMetersPage {
        customers: super::customer_choices(&caller.store).await?,
        frame: caller.frame(),
        table,
    };
    page.table.export("typed-meters", TYPED_METER_COLUMNS)?.map_or_else(|| render(&page), Ok)
}

#[derive(Template)]
#[template(path = "billing/devices.html")]
struct ManualDevicesPage {
    customers: Vec<(String, String)>,
    frame: PageFrame,
    table: TableView<ManualDeviceLine>,
    sites: Vec<(String, String)>,
    typed: NewManualDevice,
    problem: String,
}

async fn devices_page(caller: &AdminCaller, list: &ListRequest) -> Result<ManualDevicesPage, PageError> {
    let table = TableView::new(manual_devices(list.store(), None).await?, list, DEVICE_HEADS).await?;
    let sites =
        caller.store.sites(clock::now()).await?.into_iter().filter(|site| site.state != SiteState::Revoked);
    let sites = sites.map(|site| (site.name.clone(), format!("{} ({})", site.name, site.customer))).collect();

    Ok(ManualDevicesPage {
        customers: super::customer_choices(&caller.store).await?,
        frame: caller.frame(),
        table,
        sites,
        typed: NewManualDevice::default(),
        problem: String::new(),
    })
}

async fn list_devices(caller: AdminCaller, list: ListRequest) -> FormResult {
    let page = devices_page(&caller, &list).await?;
    page.table.export("manual-devices", MANUAL_DEVICE_COLUMNS)?.map_or_else(|| render(&page), Ok)
}

async fn add_device(
    caller: AdminCaller,
    list: ListRequest,
    Form(typed): Form<NewManualDevice>,
) -> FormResult {
    match add_manual_device(&caller.store, &typed, clock::now()).await {
        Ok(line) => {
            let message = format!("Added {}. Type in the meters from which its pages count.", line.serial);
            let id = line.equipment_id.unwrap_or_default();
            let owner = IdOwner::Device(&line.site, &line.device);
            let notice = match duplicate_id_warning(&caller.store, &id, owner).await? {
                Some(why) => Notice::warning(format!("{message} {}", sentence(&why))),
                None => Notice::success(message),
            };
            Ok(notice.redirect(&meters_href(&line.site, &line.device)))
        }
        Err(error) => {
            let page = devices_page(&caller, &list).await?;
            render_again(error, |problem| ManualDevicesPage { typed, problem, ..page })
        }
    }
}

/// The meter form as it was typed. In the query of the page, `date` chooses a typed meter to correct.
#[derive(Default, Deserialize)]
#[serde(default)]
struct MeterForm {
    date: String,
    total: String,
    mono: String,
    color: String,
    restarted: bool,
    confirm: bool,
    /// The page to return to.
    back: String,
}

impl MeterForm {
    fn to_meter(&self, site: &str, device: &str) -> Result<NewTypedMeter, ActionError> {
        let count = |field: &str, text: &str| {
            non_empty(text.trim())
                .map(|text| parse_count(&text))
                .transpose()
                .map_err(|why| ActionError::invalid_field(field, why))
        };

        Ok(NewTypedMeter {
            site: site.to_owned(),
            device: device.to_owned(),
            date: non_empty(&self.date),
            total: count("total", &self.total)?,
            mono: count("mono", &self.mono)?,
            color: count("color", &self.color)?,
            restarted: self.restarted,
            confirm: self.confirm,
        })
    }
}

#[derive(Template)]
#[template(path = "billing/meter_form.html")]
struct MeterFormPage {
    frame: PageFrame,
    machine: MachineHeader,
    zone: TimeZone,
    device: MeteredDevice,
    href: String,
    latest: Option<CounterSnapshot>,
    meters: Vec<TypedMeterLine>,
    typed: MeterForm,
    problem: String,
    /// The meter looks like a typo, so the page offers to confirm it.
    is_doubted: bool,
}

async fn form_page(
    caller: &AdminCaller,
    site: &str,
    device: &str,
    typed: MeterForm,
    followed: &FollowedJob,
) -> Result<MeterFormPage, PageError> {
    let store = &caller.store;
    let device = metered_device(store, site, device).await?;
    Ok(MeterFormPage {
        frame: caller.frame(),
        machine: MachineHeader::load(caller, &device, MachineTab::Meters, followed).await?,
        zone: device.site.zone().clone(),
        href: meters_href(&device.site.name, &device.id),
        latest: latest_meters(store, &device).await?,
        meters: typed_meters(store, Some(&device.site.name), Some(&device.id)).await?,
        device,
        typed,
        problem: String::new(),
        is_doubted: false,
    })
}

async fn show(
    caller: AdminCaller,
    Path((site, device)): Path<(String, String)>,
    Query(query): Query<MeterForm>,
    Query(followed): Query<FollowedJob>,
) -> FormResult {
    let blank = MeterForm { back: query.back, ..MeterForm::default() };
    let mut page = form_page(&caller, &site, &device, blank, &followed).await?;

    let form = &mut page.typed;
    form.date = default_meter_day(&page.device.site, clock::now()).to_string();
    if let Some(line) = page.meters.iter().find(|line| line.date == query.date) {
        form.date = query.date;
        form.restarted = line.restarted;
        form.total = count_text(&Some(line.total));
        form.mono = count_text(&line.mono);
        form.color = count_text(&line.color);
    }

    render(&page)
}

async fn save(
    caller: AdminCaller,
    Path((site, device)): Path<(String, String)>,
    Form(typed): Form<MeterForm>,
) -> FormResult {
    let found = metered_device(&caller.store, &site, &device).await?;
    let latest = latest_meters(&caller.store, &found).await?;
    let had_only_total =
        latest.is_some_and(|latest| latest.counters.mono.or(latest.counters.color).is_none());

    let stored = match typed.to_meter(&site, &device) {
        Ok(meter) => type_meter(&caller.store, &meter, clock::now()).await,
        Err(error) => Err(error),
    };

    match stored {
        Ok(line) => {
            let total = quire_web::grouped(&line.total);
            let day = day_text(&line.date);
            let own_href = meters_href(&line.site, &line.device);
            let message =
                format!("Saved the meters of {}: total {total} on {day}.", line.serial.unwrap_or(line.title));
            let notice = if had_only_total && line.color.is_some() {
                Notice::warning(format!("{message} {STAYS_UNCLASSIFIED}"))
            } else {
                Notice::success(message)
            };
            Ok(notice.redirect(return_href(&typed.back).unwrap_or(&own_href)))
        }
        Err(error) => {
            let is_doubted = matches!(error, ActionError::Conflict(_));
            let page = form_page(&caller, &site, &device, typed, &FollowedJob::default()).await?;
            render_again(error, |problem| MeterFormPage { problem, is_doubted, ..page })
        }
    }
}

async fn remove_meter(
    caller: AdminCaller,
    Path((site, device)): Path<(String, String)>,
    Form(form): Form<MeterForm>,
) -> FormResult {
    match remove_typed_meter(&caller.store, &site, &device, &form.date, clock::now()).await {
        Ok(()) => Ok(Notice::success("Removed the typed meter.").redirect(&meters_href(&site, &device))),
        Err(error) => refuse_at(&meters_href(&site, &device), error),
    }
}

async fn remove_device(caller: AdminCaller, Path((site, device)): Path<(String, String)>) -> FormResult {
    match remove_manual_device(&caller.store, &site, &device, clock::now()).await {
        Ok(()) => Ok(Notice::success("Removed the device. Its typed meters are still billed.")
            .redirect("/usage/devices")),
        Err(error) => refuse_at(&meters_href(&site, &device), error),
    }
}
