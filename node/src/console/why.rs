//! The answer to "why is this printer not listed?" for one address, from the tables alone.

use std::net::IpAddr;
use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use ipnet::IpNet;
use quire_coordinator::discovery::segments::{self, SegmentState};
use quire_coordinator::discovery::{networks, router_reports, sweep_result};
use quire_coordinator::identity::lookup;
use quire_coordinator::network::printer_reach;
use quire_coordinator::schedule::progress;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::tables::{Table, TableError, TableRead};
use quire_coordinator::store::{ranges, rows};
use quire_proto::id::ANY_ZONE;
use quire_proto::store::{AddressOutcome, DeviceRow, UnitRow};
use quire_web::api::{ApiErrorBody, ApiTime, non_empty};
use quire_web::routes;
use quire_web::sweep::why::{AddressAnswer, searched_address};

use super::ConsoleState;
use super::api::DocumentedRoutes;
use super::control::{JsonResult, bad_request};
use super::objects;

pub(super) fn listing_routes() -> DocumentedRoutes {
    DocumentedRoutes::new().routes(routes!(explain_address))
}

/// Explain why a printer at an address is listed or not.
#[utoipa::path(get, path = "/api/v1/why/{address}", tag = "devices",
    params(("address" = String, Path, description = "An IP address")),
    responses((status = 200, description = "What is known about the address", body = AddressAnswer),
              (status = 400, description = "It is not an IP address", body = ApiErrorBody)))]
async fn explain_address(
    State(state): State<Arc<ConsoleState>>,
    Path(text): Path<String>,
) -> JsonResult<AddressAnswer> {
    let ip = searched_address(&text);
    let ip =
        ip.ok_or_else(|| bad_request(format!("`{text}` is not an IP address: write it like 10.1.0.5")))?;
    let settings = state.cluster.settings().ok().flatten().unwrap_or_default();

    Ok(Json(answer(&state.cluster.view(), &settings, ip)?))
}

/// Collects what the tables know about an address.
pub(super) fn answer(
    tables: &impl TableRead,
    settings: &Settings,
    ip: IpAddr,
) -> Result<AddressAnswer, TableError> {
    if let Some(exclusion) = settings.discovery.exclude.iter().find(|prefix| prefix.contains(&ip)) {
        let excluded = AddressAnswer {
            reason: Some(format!("excluded: {exclusion}")),
            ..AddressAnswer::new(ip, "excluded")
        };
        return Ok(with_network(excluded, settings, ANY_ZONE, ip));
    }

    let mut answers = Vec::new();
    for row in rows::units(tables)? {
        let Some(unit) = ranges::narrowed_to(&row, ip) else { continue };
        let answer = with_router_report(answer_in(tables, &unit, ip)?, &row, ip);
        answers.push(with_network(answer, settings, &unit.zone, ip));
    }
    if answers.is_empty() {
        return answer_outside(tables, settings, ip);
    }

    let first = answers.remove(0).with_pause(settings.discovery.paused);
    Ok(AddressAnswer { others: answers, ..first })
}

/// Explains silence by what a router has said about the address's range.
fn with_router_report(answer: AddressAnswer, row: &UnitRow, ip: IpAddr) -> AddressAnswer {
    let is_unexplained = matches!(answer.outcome.as_str(), "silent" | "not-swept");
    let Some(report) = router_reports::report_at(row, ip).filter(|_| is_unexplained) else { return answer };

    AddressAnswer {
        what: "A router stopped probes to its address range.".to_owned(),
        reason: Some(report.to_string()),
        remedy: report.remedy().to_owned(),
        ..answer
    }
}

/// Adds the network in the settings that contains the address, if there is one.
fn with_network(answer: AddressAnswer, settings: &Settings, zone: &str, ip: IpAddr) -> AddressAnswer {
    let Some(label) = settings.discovery.labels.at(zone, ip) else { return answer };

    AddressAnswer {
        network: Some(label.network.clone()),
        network_name: non_empty(&label.description()),
        ..answer
    }
}

/// Builds the answer for an address that `unit` contains.
fn answer_in(tables: &impl TableRead, unit: &UnitRow, ip: IpAddr) -> Result<AddressAnswer, TableError> {
    let swept = sweep_result::outcome_at(unit, ip);
    let device = device_at(tables, &unit.zone, ip)?;
    let is_expired = device.as_ref().is_some_and(|device| device.expired_at_ms > 0);
    let is_read = device.as_ref().is_some_and(|device| device.misses == 0) && !is_expired;

    let outcome = match swept.map(|(outcome, _)| outcome) {
        _ if unit.node == 0 => "unassigned",
        _ if segments::is_refused(tables, &unit.unit, ip)? => "refused",
        Some(AddressOutcome::Rejected) => "rejected",
        _ if is_read => "printer",
        None | Some(AddressOutcome::Silent | AddressOutcome::Printer) if is_expired => "expired",
        None | Some(AddressOutcome::Printer) if device.is_some() => "silent",
        Some(AddressOutcome::Printer) => "moved",
        Some(outcome) => outcome.as_str(),
        None if unit.last_sweep.is_some() => "not-asked",
        None => "not-swept",
    };

    let mut answer = AddressAnswer {
        node: objects::node_names(tables)?.remove(&printer_reach::reader_at(unit, ip)),
        network: Some(unit.segment.clone()),
        zone: Some(unit.zone.clone()),
        swept_at: ApiTime::known(unit.swept_at_ms),
        sweeping: unit.node > 0 && !progress::is_done(unit),
        device: device.map(|device| device.id),
        ..AddressAnswer::new(ip, outcome)
    };
    if outcome == "rejected"
        && let Some((_, reason)) = swept
    {
        answer.reason = non_empty(reason);
        answer.remedy = networks::outcome_remedy(AddressOutcome::Rejected, reason, false).to_owned();
    }
    if outcome == "moved" {
        answer.device = lookup::find_device(tables, &ip.to_string(), false)?.ok();
    }
    Ok(answer)
}

/// Returns the device that was seen last at an address. A unit without a zone may have devices of every zone.
fn device_at(tables: &impl TableRead, zone: &str, ip: IpAddr) -> Result<Option<DeviceRow>, TableError> {
    let zones = if zone == ANY_ZONE { rows::zones_in(tables, Table::Places)? } else { vec![zone.to_owned()] };

    let mut devices = Vec::new();
    for zone in zones {
        rows::devices_in(tables, &zone, ip.into(), |device| {
            devices.push(device);
            true
        })?;
    }
    Ok(devices.into_iter().max_by_key(|device| device.last_seen_ms))
}

/// Builds the answer for an address that no unit contains.
fn answer_outside(
    tables: &impl TableRead,
    settings: &Settings,
    ip: IpAddr,
) -> Result<AddressAnswer, TableError> {
    let mut found = rows::segments(tables)?;
    found.retain(|row| row.prefix.parse().is_ok_and(|prefix: IpNet| prefix.contains(&ip)));
    let (reach, _) = rows::reach_map(tables)?;
    let zones = segments::zones(&rows::members(tables)?);
    let evaluated = segments::evaluate(&found, &settings.discovery, &reach, &zones);
    let smallest = evaluated.into_iter().max_by_key(|(_, segment)| segment.prefix.prefix_len());

    let is_configured = settings.discovery.segments.iter().any(|segment| segment.prefix.contains(&ip));
    let outcome = match smallest.as_ref().map(|(_, segment)| segment.state) {
        Some(SegmentState::Refused) => "refused",
        // The settings name it, but the planner has not made its unit yet.
        _ if is_configured => "not-swept",
        Some(SegmentState::Accepted | SegmentState::Automatic) => "not-swept",
        Some(SegmentState::Proposed) => "proposed",
        None => "not-searched",
    };

    let answer = AddressAnswer {
        network: smallest.map(|(row, _)| row.prefix.clone()),
        device: device_at(tables, ANY_ZONE, ip)?.map(|device| device.id),
        ..AddressAnswer::new(ip, outcome)
    };
    Ok(with_network(answer, settings, ANY_ZONE, ip))
}

#[cfg(test)]
mod tests {
    use quire_coordinator::store::tables::MemoryTables;
    use quire_proto::router_report::{RouterReason, RouterReport};
    use quire_proto::store::SegmentRow;

    use super::*;

    #[test]
    fn routers_report_explains_only_the_silence_of_its_range() {
        let report = RouterReport { router: IpAddr::from([10, 0, 0, 1]), reason: RouterReason::Prohibited };
        let searched = [("10.2.3.0/24".parse().unwrap(), Some(report))].into();
        let reports = router_reports::changes(&UnitRow::default(), &searched).unwrap();
        let row = UnitRow { router_reports: reports.entries, ..UnitRow::default() };

        let reason = |octet: u8, outcome: &str| {
            let ip = IpAddr::from([10, 2, octet, 7]);
            with_router_report(AddressAnswer::new(ip, outcome), &row, ip).reason
        };
        assert_eq!(reason(3, "silent").as_deref(), Some("prohibited by 10.0.0.1"));
        assert_eq!((reason(4, "silent"), reason(3, "printer")), (None, None));
    }

    #[test]
    fn why_not_listed_lookup_gives_each_address_the_reason_that_applies_to_it() {
        let text = "[discovery]\nsegments = [{ prefix = \"10.1.0.0/23\", name = \"Shop\" }]\nexclude = [\"10.1.0.9\"]\n";
        let settings = Settings::parse(text).unwrap();
        let mut tables = MemoryTables::default();
        tables.change(|tables| {
            for (prefix, node) in [("10.1.0.0/24", 1), ("10.1.1.0/24", 0)] {
                let unit = format!("any:{prefix}");
                let row = UnitRow {
                    unit,
                    zone: ANY_ZONE.into(),
                    prefix: prefix.into(),
                    node,
                    ..UnitRow::default()
                };
                tables.put(Table::Units, row.unit.as_bytes(), &row);
            }
            for (id, address, expired_at_ms) in [("d1", "10.1.0.5:161", 0), ("d2", "10.1.0.6:161", 1)] {
                let row = DeviceRow {
                    id: id.into(),
                    address: address.into(),
                    expired_at_ms,
                    ..DeviceRow::default()
                };
                tables.put(Table::Devices, id.as_bytes(), &row);
                tables.put_bytes(Table::Places, &rows::address_index_key("hq", address, id), id.into());
            }
            let decision = segments::REFUSED.into();
            let refused = SegmentRow {
                zone: "hq".into(),
                prefix: "10.3.0.0/24".into(),
                decision,
                ..SegmentRow::default()
            };
            tables.put(Table::Segments, &rows::segment_key("hq", "10.3.0.0/24"), &refused);
        });

        let cases = [
            ("10.1.0.5", "printer", true),
            ("10.1.0.6", "expired", true),
            ("10.1.0.7", "not-swept", true),
            ("10.1.0.9", "excluded", false),
            ("10.1.1.5", "unassigned", false),
            ("10.2.0.5", "not-searched", false),
            ("10.3.0.5", "refused", false),
        ];
        for (address, outcome, searched) in cases {
            let found = answer(&tables, &settings, address.parse().unwrap()).unwrap();
            assert_eq!((found.outcome.as_str(), found.searched), (outcome, searched), "{address}");
            assert_eq!(found.network_name.is_some(), address.starts_with("10.1."), "{address}");
        }
    }
}
