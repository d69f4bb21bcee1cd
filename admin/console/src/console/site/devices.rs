//! The list of a site's devices.

use askama::Template;
use axum::extract::{Path, Query};

use crate::console::fleet::list::{self, DeviceList};
use crate::console::job_view::FollowedJob;
use crate::console::list::ListRequest;
use crate::console::site::{SiteHeader, SiteResult, render};
use crate::console::{AdminCaller, PageFrame};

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
    request: ListRequest,
) -> SiteResult {
    let head = SiteHeader::load(&caller, &site, "/devices", &followed).await?;
    let networks = head.networks();
    if request.address.is_csv() {
        return list::download(request, Some(&head.site), &networks).await;
    }

    let list = DeviceList::load(&caller, Some(&head.site), head.privacy.mask, &networks, request).await?;
    render(&DevicesPage { frame: caller.frame(), head, list })
}
