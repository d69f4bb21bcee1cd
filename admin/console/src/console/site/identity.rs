//! The pages that correct which readings belong to which device: duplicates to review, decisions to undo, and the
//! merge or split of one device.

use askama::Template;
use axum::extract::{Path, Query};
use quire_admin::intake::decision_code;
use quire_admin::jobs::{DevicePart, device_parts};
use quire_admin::list::{ListPage, PAGE_ROWS};
use quire_admin::store::device_query::{DeviceOrder, DeviceQuery};
use quire_proto::upstream::{ReportedDecision, ReportedDuplicate};
use quire_web::JsonRow;
use quire_web::columns::Column;
use serde::Deserialize;

use crate::console::job_view::FollowedJob;
use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::pages::{DeviceOnPage, find_device};
use crate::console::site::wording::reword;
use crate::console::site::{SiteHeader, SiteResult, device, render};
use crate::console::{AdminCaller, PageError, PageFrame};

/// The most devices that are shown for one case or decision, or offered for a merge.
const DEVICES_SHOWN: usize = 10;

const DECISION_COLUMNS: &[TableColumn] =
    &[("what", "Decision", ""), ("by", "By", "extra"), ("at", "When", "extra"), ("", "Actions", "buttons")];
const DECISION_CSV: &[Column] =
    &[("ID", "id"), ("AT", "at"), ("BY", "by"), ("WHAT", "what"), ("DEVICES", "devices")];

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct CasePageQuery {
    /// The page of the duplicate cases, from 0.
    cases: u32,
}

struct CaseOnPage {
    line: ReportedDuplicate,
    devices: Vec<DeviceOnPage>,
}

#[derive(Template)]
#[template(path = "site/duplicates.html")]
struct DuplicatesPage {
    frame: PageFrame,
    head: SiteHeader,
    cases: Vec<CaseOnPage>,
    /// The numbers of the previous and the next page of cases.
    earlier: Option<u32>,
    later: Option<u32>,
    table: TableView<ReportedDecision>,
    /// The devices of each decision on the page.
    decided: Vec<Vec<DeviceOnPage>>,
}

/// Those of the first [`DEVICES_SHOWN`] devices that the Web Admin knows.
async fn known_devices(
    caller: &AdminCaller,
    site: &str,
    ids: &[String],
) -> Result<Vec<DeviceOnPage>, PageError> {
    let mut devices = Vec::new();
    for id in ids.iter().take(DEVICES_SHOWN) {
        devices.extend(find_device(caller, site, id).await?.as_ref().map(DeviceOnPage::of));
    }
    Ok(devices)
}

pub(super) async fn show_duplicates(
    caller: AdminCaller,
    Path(site): Path<String>,
    Query(followed): Query<FollowedJob>,
    Query(paging): Query<CasePageQuery>,
    list: ListRequest,
) -> SiteResult {
    let head = SiteHeader::load(&caller, &site, "/duplicates", &followed).await?;
    let duplicates = head.report().map(|report| report.duplicates.clone()).unwrap_or_default();
    let mut decisions = head.report().map(|report| report.decisions.clone()).unwrap_or_default();

    if !list.address.is_csv() {
        for decision in &mut decisions {
            decision.what = reword(&decision.what, Some(&decision_code(decision)));
            decision.coded = None;
        }
    }
    let table = TableView::new(decisions, &list, DECISION_COLUMNS).await?;
    if let Some(file) = table.export("decisions", DECISION_CSV)? {
        return Ok(file);
    }

    let requested = ListPage { limit: PAGE_ROWS, offset: paging.cases.saturating_mul(PAGE_ROWS) };
    let shown = requested.within(duplicates.len() as u64);
    let mut cases = Vec::new();
    for line in shown.of(&duplicates).iter().cloned() {
        let devices = known_devices(&caller, &head.site.name, &line.devices).await?;
        cases.push(CaseOnPage { line, devices });
    }

    let mut decided = Vec::new();
    for decision in table.rows() {
        decided.push(known_devices(&caller, &head.site.name, &decision.devices).await?);
    }

    let page = shown.offset / PAGE_ROWS;
    let has_next = duplicates.len() > (shown.offset + PAGE_ROWS) as usize;
    let earlier = page.checked_sub(1);
    let later = has_next.then_some(page + 1);
    render(&DuplicatesPage { frame: caller.frame(), head, cases, earlier, later, table, decided })
}

#[derive(Template)]
#[template(path = "site/device_identity.html")]
struct DeviceIdentityPage {
    frame: PageFrame,
    head: SiteHeader,
    device_href: String,
    id: String,
    device: JsonRow,
    search: String,
    /// The devices that match the search, and whether there are more.
    others: Vec<DeviceOnPage>,
    has_more: bool,
    parts: Vec<DevicePart>,
}

pub(super) async fn show_device(
    caller: AdminCaller,
    Path((site, id)): Path<(String, String)>,
    list: ListRequest,
) -> SiteResult {
    let (mut head, device) = device::load(&caller, &site, &id, &FollowedJob::default()).await?;

    // Buttons lead back to the duplicates page: a merge may retire this device's id, and that page can undo it.
    let duplicates = head.link("/duplicates");
    let device_href = std::mem::replace(&mut head.back, duplicates);

    let matching = DeviceQuery {
        site: Some(head.site.name.clone()),
        text: Some(list.address.value("q").trim().to_owned()).filter(|text| !text.is_empty()),
        // A printer that is listed twice has often left the list under its old address, so include unlisted devices.
        all: true,
        order: DeviceOrder::Model,
        // One extra for the device itself, and one to detect that there are more.
        limit: DEVICES_SHOWN as u32 + 2,
        ..DeviceQuery::default()
    };
    let mut others = caller.store.devices(&matching).await?;
    others.retain(|other| other.id != device.id);

    let parts = device_parts(&caller.store, device.key, &device.id).await?;
    render(&DeviceIdentityPage {
        frame: caller.frame(),
        head,
        device_href,
        device: JsonRow::of(&device),
        id: device.id,
        search: list.address.value("q").to_owned(),
        has_more: others.len() > DEVICES_SHOWN,
        others: others.iter().take(DEVICES_SHOWN).map(DeviceOnPage::of).collect(),
        parts,
    })
}
