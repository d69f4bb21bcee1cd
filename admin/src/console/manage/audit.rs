//! The audit log as a page, as a CSV file, and in the API.

use askama::Template;

use crate::console::list::{
    CsvDownload, CustomerParams, ListAddress, ListPager, ListRequest, ListResult, PageParams,
};
use crate::console::pages::{FormResult, render};
use crate::console::{AdminCaller, PageFrame, RouteAccess, RouteTable};
use crate::list::PAGE_ROWS;
use crate::list::columns::AUDIT;
use crate::model::ActionError;
use crate::store::audit::AuditLine;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/audit", RouteAccess::Admin, show)
        .get("/audit.csv", RouteAccess::Admin, download)
        .api(RouteAccess::Admin, utoipa_axum::routes!(list_audit))
}

#[derive(Template)]
#[template(path = "manage/audit.html")]
struct AuditPage {
    frame: PageFrame,
    address: ListAddress,
    lines: Vec<AuditLine>,
    pager: ListPager,
}

/// Up to `limit` entries from the cursor on. An offset would repeat entries, because the log grows at its beginning.
async fn entries(list: &ListRequest, limit: u32) -> Result<Vec<AuditLine>, ActionError> {
    let before = list.cursor(|after| after.parse().ok())?;
    Ok(list.scope.keep(list.store().audit_log(list.address.value("q"), before, limit).await?).await?)
}

async fn show(caller: AdminCaller, list: ListRequest) -> FormResult {
    let (mut lines, address) = (entries(&list, PAGE_ROWS + 1).await?, list.address);
    let last = address.cut(&mut lines).next.and(lines.last());
    let pager = ListPager {
        previous: address.has_any(["after"]).then(|| address.href(&[])),
        next: last.map(|last| address.href(&[("after", &last.id.to_string())])),
    };
    render(&AuditPage { frame: caller.frame(), address, lines, pager })
}

async fn download(list: ListRequest) -> FormResult {
    let mut file = CsvDownload::new(list.store(), AUDIT)?;
    if list.scope.managed.unwrap_or_default().admits(true) {
        list.store().each_audit_line(list.address.value("q"), |line| file.line(line)).await?;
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
