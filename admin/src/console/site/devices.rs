//! The list of a site's devices.

use askama::Template;
use axum::extract::{Path, Query};

use crate::console::fleet::list::{self, DeviceList, DeviceListPaging};
use crate::console::jobs::FollowedJob;
use crate::console::site::{SiteHeader, SiteResult, render};
use crate::console::{AdminCaller, PageFrame};
use crate::fleet::filter::DeviceFilter;

#[derive(Template)]
#[template(path = "site/devices.html")]
struct DevicesPage {
    frame: PageFrame,
    head: SiteHeader,
    list: DeviceList,
}

pub(super) async fn show(
    caller: AdminCaller,
    Path(site): Path<String>,
    Query(followed): Query<FollowedJob>,
    Query(filter): Query<DeviceFilter>,
    Query(paging): Query<DeviceListPaging>,
) -> SiteResult {
    let head = SiteHeader::load(&caller, &site, "/devices", &followed).await?;
    if paging.format == "csv" {
        return list::download(&caller, Some(&head.site), filter).await;
    }
    let list = DeviceList::load(&caller, Some((&head.site, head.privacy.mask)), filter, &paging).await?;
    render(&DevicesPage { frame: caller.frame(), head, list })
}
