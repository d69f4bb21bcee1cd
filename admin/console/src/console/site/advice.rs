//! The advice that a site's page shows when readings do not arrive, and the dismissal of a site's notices.

use axum::extract::Path;
use axum::http::StatusCode;
use quire_admin::link::connect_string::recorded_address;
use quire_admin::model::SiteLine;
use quire_admin::model::href::site_href;
use quire_admin::model::site::SiteFault;
use quire_admin::{clock, sites};
use quire_web::Notice;
use quire_web::routes;

use crate::console::error::ManageResult;
use crate::console::site::SiteResult;
use crate::console::{AdminCaller, RouteAccess, RouteTable};

const CONNECT_AGAIN: &str = "Please open the Quire console on that machine, choose Web Admin, and paste the new connection string that we send you.";

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .post("/sites/{site}/dismiss", RouteAccess::Operator, dismiss)
        .api(RouteAccess::Operator, routes!(dismiss_site_notices))
}

/// Why a site's readings do not arrive, and who must do what.
pub(super) struct SiteAdvice {
    pub(super) cause: &'static str,
    /// A button, if the caller can fix the fault: its path below the site's, and its label.
    pub(super) button: Option<(&'static str, &'static str)>,
    /// A message for the customer's IT; `None` if nothing can be done on site.
    pub(super) for_customer: Option<String>,
}

impl SiteAdvice {
    pub(super) fn of(caller: &AdminCaller, site: &SiteLine, nodes: &[&str]) -> Option<SiteAdvice> {
        let fault = site.current_fault();
        if fault.is_none() && !site.overdue {
            return None;
        }

        let (cause, request) = cause_and_request(fault);
        let button = match fault {
            Some(SiteFault::NoNetworks) if caller.can_operate() => {
                Some(("/settings#networks", "Add a network"))
            }
            Some(SiteFault::CertificateExpired | SiteFault::WrongCertificate | SiteFault::Superseded)
                if caller.frame().is_admin =>
            {
                Some(("/manage", "Get a new connection string"))
            }
            _ => None,
        };

        let reported_address = site.web_admin_address.as_ref().and_then(|url| url.parse().ok());
        let address = reported_address.unwrap_or_else(|| recorded_address(&caller.store.dir));
        let (host, port) = address.host_and_port();
        let machines = if nodes.is_empty() { String::new() } else { format!(" on {}", nodes.join(", ")) };
        let for_customer = request.map(|request| {
            format!(
                "We receive no printer readings from {}. {request} The collector runs{machines} as the service \"Quire\" \
                 (Windows) or \"quire\" (Linux). It needs outgoing TCP to host {host}, port {port}, without TLS inspection.",
                site.name
            )
        });

        Some(SiteAdvice { cause, button, for_customer })
    }
}

/// The cause, and the request to the customer's IT. Without a fault, the site is overdue.
fn cause_and_request(fault: Option<SiteFault>) -> (&'static str, Option<&'static str>) {
    match fault {
        None => (
            "The collector is switched off, or cannot reach the Web Admin.",
            Some("Please check that the collector's machine is on, and that its service runs."),
        ),
        Some(SiteFault::CertificateExpired) => (
            "The site's certificate expired while it was away. It needs a new connection string, and keeps its readings.",
            Some(CONNECT_AGAIN),
        ),
        Some(SiteFault::WrongCertificate) => (
            "The collector is refused, because its certificate belongs to another machine or to one that was removed.",
            Some(CONNECT_AGAIN),
        ),
        Some(SiteFault::Superseded) => (
            "The collector is refused, because a newer copy of it has reported. It resumes by itself once the \
             copy is off. If this lasts, the site needs a new connection string.",
            Some("The collector's machine was copied or restored. Please make sure that only one copy runs."),
        ),
        Some(SiteFault::NewerRelease) => {
            ("The collector is refused, because it runs a newer release. Upgrade the Web Admin.", None)
        }
        Some(SiteFault::OlderRelease) => (
            "The collector is refused, because it runs a release before 0.3.0. It needs release 0.10.0 first, and keeps \
             its billable readings until then.",
            Some("Please install release 0.10.0 of Quire on every collector's machine."),
        ),
        Some(SiteFault::BadData) => (
            "The Web Admin refuses what the collector sends. The Web Admin's log has the reason, under \"link refused\".",
            Some(
                "Please open the Quire console on that machine, choose Support, and send us a support bundle.",
            ),
        ),
        Some(SiteFault::NotStored) => (
            "The Web Admin cannot store what the site sends. Check its disk and its database. The site keeps its readings.",
            None,
        ),
        Some(SiteFault::Stuck) => (
            "The collector connects, but has uploaded none of its waiting readings for 15 minutes.",
            Some("Please restart the collector's service."),
        ),
        Some(SiteFault::NotCollecting) => (
            "No collector of the site reads printers: each is drained, offline or out of disk space. Resume a drained \
             one under Collectors.",
            Some("Please check that every collector's machine is on and has free disk space."),
        ),
        Some(SiteFault::NoNetworks) => (
            "The site has no network to search for printers.",
            Some("Please tell us the IP ranges of your printers."),
        ),
    }
}

async fn dismiss(caller: AdminCaller, Path(site): Path<String>) -> SiteResult {
    sites::dismiss_notices(&caller.store, &site, clock::now()).await?;
    Ok(Notice::success("Dismissed.").redirect(&site_href(&site)))
}

/// Dismiss a site's notices of two copies and of lost settings.
#[utoipa::path(delete, path = "/api/v1/sites/{site}/notices", tag = "sites",
    params(("site" = String, Path, description = "The site's name")),
    responses((status = 204, description = "Dismissed")))]
async fn dismiss_site_notices(caller: AdminCaller, Path(site): Path<String>) -> ManageResult<StatusCode> {
    sites::dismiss_notices(&caller.store, &site, clock::now()).await?;
    Ok(StatusCode::NO_CONTENT)
}
