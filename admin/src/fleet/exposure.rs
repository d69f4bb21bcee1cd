//! The exposure report across sites. Each site evaluates its own findings, and sends them in its report if it consents.
//!
//! A device is described by the Web Admin's own row, which has only what the site's mask lets through.

use prost::Message as _;
use quire_proto::upstream::SiteReport;
use quire_web::JsonRow;
use quire_web::columns::Column;
use quire_web::exposure::{EXPOSURE, ExposureLine, FindingsByDevice};

use crate::database::fold_case;
use crate::list::columns;
use crate::list::writer::ListingFormat;
use crate::store::ListScope;
use crate::store::device_query::{DeviceOrder, DeviceQuery};

/// The findings of the sites in a scope.
#[derive(Default)]
pub struct FleetExposure {
    /// Sorted by kind of finding, then by site and address.
    pub lines: Vec<ExposureLine>,
    /// This and `web_checked` are the sums of the sites' `ReportedExposure`.
    pub devices: u64,
    pub web_checked: u64,
    /// The number of sites that send their findings.
    pub sending_sites: u64,
    /// The number of sites that do not.
    pub other_sites: u64,
    /// The sites that have more findings than they can send.
    pub truncated_sites: Vec<String>,
}

pub fn exposure_columns(format: ListingFormat) -> Vec<Column> {
    let customer: &[Column] = &[("CUSTOMER", "customer")];
    [customer, columns::with_site(EXPOSURE, format).as_slice()].concat()
}

/// The findings as the sites last reported them.
pub async fn exposure(scope: &ListScope) -> anyhow::Result<FleetExposure> {
    let store = &scope.store;
    let reports = sqlx::query_as(store.scoped(
        "SELECT s.name, r.report FROM sites s LEFT JOIN site_reports r ON r.site = s.key
         WHERE s.revoked_at_ms IS NULL AND s.enrolled_at_ms IS NOT NULL ORDER BY s.folded",
    ));
    let mut reports: Vec<(String, Option<Vec<u8>>)> = reports.fetch_all(&store.read).await?;
    if let Some(wanted) = scope.site.as_deref().map(fold_case) {
        reports.retain(|(site, _)| fold_case(site) == wanted);
    }

    let mut fleet = FleetExposure::default();
    for (site, report) in reports {
        let report = report.and_then(|report| SiteReport::decode(report.as_slice()).ok()).unwrap_or_default();
        let Some(sent) = &report.exposure else {
            fleet.other_sites += 1;
            continue;
        };

        fleet.sending_sites += 1;
        fleet.devices = fleet.devices.saturating_add(sent.devices);
        fleet.web_checked = fleet.web_checked.saturating_add(sent.web_checked);
        if report.truncated.iter().any(|field| field == "exposure") {
            fleet.truncated_sites.push(site.clone());
        }

        let query = DeviceQuery {
            site: Some(site),
            managed: scope.managed.unwrap_or_default(),
            order: DeviceOrder::Address,
            ..DeviceQuery::default()
        };
        let findings = FindingsByDevice::new(sent);
        let lines = &mut fleet.lines;
        let listed = store.each_device(&query, |device| {
            lines.extend(findings.lines(&device.id, || JsonRow::of(device)));
            Ok(())
        });
        listed.await?;
    }

    fleet.lines.sort_by_key(|line| line.finding);
    Ok(fleet)
}
