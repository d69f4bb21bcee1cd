//! The audit log as a page, as a CSV file, and in the API.

use std::collections::BTreeMap;

use askama::Template;
use quire_admin::billing::machine::list::{device_names, devices_with_serial};
use quire_admin::list::PAGE_ROWS;
use quire_admin::list::columns::AUDIT;
use quire_admin::model::ActionError;
use quire_admin::store::audit::AuditLine;

use crate::console::billing::customer_choices;
use crate::console::list::{
    CsvDownload, CustomerParams, ListAddress, ListPager, ListRequest, ListResult, PageParams,
};
use crate::console::manage::wording::{actor_words, detail_words, device_ids, target_words};
use crate::console::pages::{FormResult, render};
use crate::console::{AdminCaller, PageFrame, RouteAccess, RouteTable};

/// How many entries a download loads at a time.
const DOWNLOAD_BATCH: u32 = 1000;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/audit", RouteAccess::Admin, show)
        .get("/audit.csv", RouteAccess::Admin, download)
        .api(RouteAccess::Admin, quire_web::routes!(list_audit))
}

#[derive(Template)]
#[template(path = "manage/audit.html")]
struct AuditPage {
    frame: PageFrame,
    address: ListAddress,
    lines: Vec<AuditLine>,
    /// The names of the devices in `lines`, by id.
    names: BTreeMap<String, String>,
    customers: Vec<(String, String)>,
    pager: ListPager,
}

/// Up to `limit` entries from the cursor on. An offset would repeat entries, because new ones are listed first.
async fn entries(list: &ListRequest, limit: u32) -> Result<Vec<AuditLine>, ActionError> {
    let before = list.cursor(|after| after.parse().ok())?;
    let lines = list.store().audit_log(list.address.value("q"), before, limit).await?;
    Ok(list.scope.keep(lines).await?)
}

/// Like [`entries`], but a search for a serial number also finds the entries that contain that device's id, because
/// the page shows the serial number in place of the id.
async fn shown_entries(
    list: &ListRequest,
    before: Option<i64>,
    limit: u32,
) -> Result<Vec<AuditLine>, ActionError> {
    let store = list.store();
    let search = list.address.value("q").trim();

    let mut lines = store.audit_log(search, before, limit).await?;
    if !search.is_empty() {
        for id in devices_with_serial(store, search).await? {
            lines.extend(store.audit_log(&format!("device {id}"), before, limit).await?);
        }
    }

    lines.sort_by_key(|line| -line.id);
    lines.dedup_by_key(|line| line.id);
    lines.truncate(limit as usize);
    Ok(list.scope.keep(lines).await?)
}

async fn show(caller: AdminCaller, list: ListRequest) -> FormResult {
    let before = list.cursor(|after| after.parse().ok())?;
    let mut lines = shown_entries(&list, before, PAGE_ROWS + 1).await?;

    let address = list.address;
    let has_next_page = address.cut(&mut lines).next.is_some();
    let last = if has_next_page { lines.last() } else { None };
    let pager = ListPager {
        previous: address.has_any(["after"]).then(|| address.href(&[])),
        next: last.map(|last| address.href(&[("after", &last.id.to_string())])),
    };

    let ids: Vec<&str> = lines.iter().flat_map(device_ids).collect();
    let names = device_names(&caller.store, &ids).await?.into_iter().collect();
    let customers = customer_choices(&caller.store).await?;

    render(&AuditPage { frame: caller.frame(), address, lines, names, customers, pager })
}

async fn download(list: ListRequest) -> FormResult {
    let mut file = CsvDownload::new(list.store(), AUDIT)?;
    let mut lines = shown_entries(&list, None, DOWNLOAD_BATCH).await?;
    while let Some(last) = lines.last() {
        lines.iter().try_for_each(|line| file.line(line))?;
        lines = shown_entries(&list, Some(last.id), DOWNLOAD_BATCH).await?;
    }

    file.finish("audit")
}

/// List the audit log, newest first.
#[utoipa::path(get, path = "/api/v1/audit", tag = "audit", params(CustomerParams, PageParams,
           ("q" = Option<String>, Query, description = "Only entries that contain this text, in any letter case")),
    responses((status = 200, description = "One page of entries", body = [AuditLine])))]
async fn list_audit(list: ListRequest) -> ListResult {
    list.respond_with_cursor(&entries(&list, list.limit()?).await?, |last| last.id.to_string())
}
