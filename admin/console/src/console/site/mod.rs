//! The pages of one site. Their buttons create jobs.
//!
//! - `overview`: the site's own page and its networks.
//! - `devices`: the device list.
//! - `device`: one device.
//! - `identity`: duplicates, merges and splits.
//! - `learn`: learning a model's meters from a panel.
//! - `fix`: writing and trying a profile for one device.
//! - `profiles`: uploaded profiles. `profile_use` uploads one to several sites.
//! - `log`: the site's last log lines.
//! - `actions` turns a button into a job.
//! - `networks` finds the network of an address.
//! - `why` explains a missing printer, and `ask` has the site probe its address.
//! - `advice` explains why readings do not arrive.
//! - `wording` rewords a site's messages.
//!
//! A button leads back to its page with `?job=ID`. The page shows that job's state, which live refresh keeps current.

mod actions;
mod advice;
mod ask;
mod device;
mod devices;
mod fix;
mod identity;
mod learn;
mod log;
pub(crate) mod networks;
mod overview;
mod profile_use;
mod profiles;
pub(crate) mod why;
pub(crate) mod wording;

use askama::Template;
use axum::response::{Html, IntoResponse as _, Response};
use quire_admin::clock;
use quire_admin::import::networks::{ProposedNetwork, proposed_networks};
use quire_admin::jobs::{SiteStatus, site_status};
use quire_admin::model::href::site_href;
use quire_admin::model::{SiteLine, SiteState};
use quire_admin::privacy::{SitePrivacy, site_privacy_by_name};
use quire_proto::id::Millis;
use quire_proto::upstream::SiteReport;

use crate::console::job_view::{self, FollowedJob, JobView};
use crate::console::pages::find_site;
use crate::console::site::networks::SiteNetworks;
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable, TabLink, sentence};

type SiteResult = Result<Response, PageError>;

/// The sub-navigation: the path below the site's, the label, and whether only admins see it.
const TABS: [(&str, &str, bool); 9] = [
    ("", "Overview", false),
    ("/devices", "Devices", false),
    ("/networks", "Networks", false),
    ("/duplicates", "Duplicates", false),
    ("/profiles", "Profiles", false),
    ("/jobs", "Jobs", false),
    ("/settings", "Settings", false),
    ("/details", "Details", false),
    ("/manage", "Manage", true),
];

pub(super) fn routes() -> RouteTable {
    use RouteAccess::{Operator, Viewer};
    RouteTable::default()
        .get("/sites/{site}", Viewer, overview::show)
        .get("/sites/{site}/networks", Viewer, overview::show_networks)
        .get("/sites/{site}/coverage", Viewer, overview::show_coverage)
        .get("/sites/{site}/devices", Viewer, devices::show)
        .get("/sites/{site}/devices/{device}", Viewer, device::show)
        .get("/sites/{site}/devices/{device}/edit", Operator, device::show_edit)
        .post("/sites/{site}/devices/{device}/edit", Operator, device::edit)
        .get("/sites/{site}/devices/{device}/identity", Operator, identity::show_device)
        .get("/sites/{site}/devices/{device}/learn", Operator, learn::show)
        .post("/sites/{site}/devices/{device}/learn", Operator, learn::submit)
        .post("/sites/{site}/devices/{device}/learn/trial", Operator, learn::submit_trial)
        .get("/sites/{site}/ask", Operator, ask::show)
        .post("/sites/{site}/ask", Operator, ask::submit)
        .get("/sites/{site}/duplicates", Viewer, identity::show_duplicates)
        .get("/sites/{site}/profiles", Viewer, profiles::show)
        .post("/sites/{site}/profiles", Operator, profiles::upload)
        .body_limit(profiles::MAX_UPLOAD_BYTES)
        .get("/sites/{site}/profiles/source", Viewer, profiles::show_source)
        .post("/sites/{site}/profiles/use", Operator, profile_use::submit)
        .body_limit(profile_use::MAX_FORM_BYTES)
        .get("/sites/{site}/log", Operator, log::show)
        .post("/sites/{site}/log", Operator, log::fetch)
        .post("/sites/{site}/jobs", Operator, actions::submit)
        .merge(fix::routes())
        .merge(advice::routes())
}

/// The tabs of a site. The current one has the path `here`.
pub(crate) fn tabs(site: &SiteLine, frame: &PageFrame, here: &str) -> Vec<TabLink> {
    TABS.iter()
        .filter(|(.., for_admins)| frame.is_admin || !for_admins)
        .map(|(path, label, _)| TabLink {
            href: format!("{}{path}", site_href(&site.name)),
            label: (*label).to_owned(),
            is_current: *path == here,
        })
        .collect()
}

/// What every page of a site shows above its content, and which buttons it offers.
pub(super) struct SiteHeader {
    pub(super) site: SiteLine,
    pub(super) status: SiteStatus,
    pub(super) privacy: SitePrivacy,
    pub(super) now: Millis,
    /// The URL of the site's own page.
    pub(super) href: String,
    /// The path of the current tab, as in `TABS`.
    pub(super) tab: &'static str,
    /// The page to which buttons lead back.
    pub(super) back: String,
    /// The name under which the cluster of a revoked site reports now.
    pub(super) successor: Option<String>,
    /// The job that was created by the button that led here.
    pub(super) followed: Option<JobView>,
    pub(super) can_operate: bool,
    /// The networks of imported machines, on the pages that offer them.
    pub(super) proposed: Vec<ProposedNetwork>,
}

impl SiteHeader {
    pub(super) async fn load(
        caller: &AdminCaller,
        name: &str,
        tab: &'static str,
        followed: &FollowedJob,
    ) -> Result<SiteHeader, PageError> {
        let site = find_site(caller, name).await?;
        let href = site_href(&site.name);

        Ok(SiteHeader {
            // Loaded first: the page must not show a job as done beside the data from before it.
            followed: job_view::followed(caller, followed).await?.filter(|view| view.job.site == site.name),
            status: site_status(&caller.store, site.key).await?.ok_or(PageError::NotFound)?,
            privacy: site_privacy_by_name(&caller.store, &site.name).await?,
            successor: caller.store.successor(site.key).await?,
            now: clock::now(),
            back: format!("{href}{tab}"),
            can_operate: caller.can_operate(),
            proposed: match tab {
                "" | "/networks" if caller.can_operate() => {
                    proposed_networks(&caller.store, site.key).await?
                }
                _ => Vec::new(),
            },
            site,
            href,
            tab,
        })
    }

    /// Why the site would refuse a job of this kind.
    pub(super) fn why_not(&self, kind: &str) -> Option<String> {
        if self.site.state == SiteState::Revoked {
            return Some("This site is revoked, and takes no jobs.".to_owned());
        }

        self.status.jobs.why_not(kind).map(|why| sentence(&why))
    }

    fn report(&self) -> Option<&SiteReport> {
        self.status.report.as_ref()
    }

    /// The name, version and error of a profile that failed in the device's last read.
    pub(super) fn profile_error(&self, device: &str) -> Option<&str> {
        let mut errors = self.report()?.profile_errors.iter();
        errors.find(|failed| failed.devices.iter().any(|id| id == device)).map(|failed| failed.error.as_str())
    }

    /// The site's networks. Empty if the site masks the addresses or the locations of its devices.
    fn networks(&self) -> SiteNetworks {
        let mask = self.privacy.mask;
        SiteNetworks::of(self.report().filter(|_| !mask.address && !mask.location))
    }

    /// Whether the site cut off the end of this list in its report.
    fn is_truncated(&self, list: &str) -> bool {
        self.report().is_some_and(|report| report.truncated.iter().any(|name| name == list))
    }

    /// The URL of one of the site's pages.
    pub(super) fn link(&self, path: &str) -> String {
        format!("{}{path}", self.href)
    }
}

fn render(page: &impl Template) -> SiteResult {
    Ok(Html(page.render()?).into_response())
}
