//! The pages about all sites and devices, and their part of the API.
//!
//! `home` is the first page, `sites` the list of sites, and `list` the device list, which a site's own page shows too.
//! `charts` turns a device's history into the charts of its page, and `exposure` is the report of security findings.

mod api;
pub(super) mod charts;
mod exposure;
mod home;
pub(super) mod list;
mod sites;

use crate::console::{RouteAccess, RouteTable};

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/", RouteAccess::Viewer, home::show)
        .get("/sites", RouteAccess::Viewer, sites::show)
        .get("/devices", RouteAccess::Viewer, list::show)
        .merge(api::routes())
        .merge(exposure::routes())
}
