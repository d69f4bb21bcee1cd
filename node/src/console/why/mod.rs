//! The answer to "why is this printer not listed?" for one address.
//!
//! The tables say what the last sweep found. `ask` has the nodes probe an address, and the `board` keeps what they got.

pub(super) mod ask;
mod board;
pub(super) mod remote;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use ipnet::IpNet;
use quire_cluster::clock;
use quire_coordinator::discovery::segments::{self, SegmentState};
use quire_coordinator::discovery::{networks, router_reports, sweep_result};
use quire_coordinator::identity::lookup;
use quire_coordinator::network::printer_reach;
use quire_coordinator::planner::{ExplainedReader, ReaderExplainer};
use quire_coordinator::schedule::progress;
use quire_coordinator::settings::{Settings, SnmpScope};
use quire_coordinator::silence::address::{NeighbourEvidence, SilenceCause};
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_coordinator::store::{ranges, rows};
use quire_proto::id::ANY_ZONE;
use quire_proto::router_report::RouterReason;
use quire_proto::store::{AddressOutcome, DeviceRow, UnitRow};
use quire_web::api::{ApiErrorBody, ApiTime, non_empty};
use quire_web::routes;
use quire_web::sweep::why::{AddressAnswer, NodeProbeAnswer, WhyCause, WhyOutcome, searched_address};

use self::ask::SweepAfter;
use self::board::{AskedAddress, BOARD};
use super::ConsoleState;
use super::api::{DocumentedRoutes, error_response};
use super::control::{ApiError, JsonResult, audit_actor, bad_request};
use super::guard::{Caller, TokenRole};
use super::objects::{self, NodeNames};

pub(super) fn listing_routes() -> DocumentedRoutes {
    DocumentedRoutes::new().routes(routes!(explain_address)).routes(routes!(ask_address))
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
    let ip = parse_address(&text)?;
    let settings = state.cluster.settings().ok().flatten().unwrap_or_default();

    Ok(Json(answer(&state.cluster.view(), &settings, ip)?))
}

/// Have every node probe an address. Get the explanation again until `asking` is false.
#[utoipa::path(post, path = "/api/v1/why/{address}/ask", tag = "devices",
    params(("address" = String, Path, description = "An IP address")),
    responses((status = 202, description = "The nodes are asking it", body = AddressAnswer),
              (status = 400, description = "No node searches this address, the search is paused, or its network is outside its search hours", body = ApiErrorBody)))]
async fn ask_address(
    State(state): State<Arc<ConsoleState>>,
    caller: Option<Extension<Caller>>,
    Path(text): Path<String>,
) -> Result<Response, ApiError> {
    let Some(by) = operator_name(caller) else { return Ok(operator_needed()) };
    let ip = parse_address(&text)?;

    if ask::start(&state, vec![ip], &by, SweepAfter::IfAnswered).await? == 0 {
        return Err(bad_request(format!(
            "nothing was sent, because no node searches {ip} now: `quire why {ip}` has the reason"
        )));
    }
    let answer = explain_address(State(state), Path(text)).await?;
    Ok((StatusCode::ACCEPTED, answer).into_response())
}

fn parse_address(text: &str) -> Result<IpAddr, ApiError> {
    searched_address(text)
        .ok_or_else(|| bad_request(format!("`{text}` is not an IP address: write it like 10.1.0.5")))
}

/// The name of an API's caller, if it is an operator. Only the control socket has no `Caller`.
pub(super) fn operator_name(caller: Option<Extension<Caller>>) -> Option<String> {
    match caller {
        Some(Extension(caller)) => (caller.role >= TokenRole::Operator).then_some(caller.by),
        None => Some(audit_actor()),
    }
}

pub(super) fn operator_needed() -> Response {
    error_response(StatusCode::FORBIDDEN, "this needs a token from `quire api-token create --role operator`")
}

/// Collects what the tables know about an address.
pub(super) fn answer(
    tables: &impl TableRead,
    settings: &Settings,
    ip: IpAddr,
) -> Result<AddressAnswer, TableError> {
    AddressExplainer::new(tables, settings)?.answer(ip)
}

/// The units and networks by prefix, to explain many addresses.
pub(super) struct AddressExplainer<'a, T> {
    tables: &'a T,
    settings: &'a Settings,
    names: NodeNames,
    readers: ReaderExplainer,
    /// The zones that have devices.
    zones: Vec<String>,
    units: BTreeMap<IpNet, Vec<UnitRow>>,
    found: BTreeMap<IpNet, SegmentState>,
    configured: BTreeSet<IpNet>,
    /// The lengths of all these prefixes.
    lengths: BTreeSet<u8>,
}

impl<'a, T: TableRead> AddressExplainer<'a, T> {
    pub(super) fn new(tables: &'a T, settings: &'a Settings) -> Result<Self, TableError> {
        let mut units: BTreeMap<IpNet, Vec<UnitRow>> = BTreeMap::new();
        for row in rows::units(tables)? {
            if let Ok(prefix) = row.prefix.parse() {
                units.entry(prefix).or_default().push(row);
            }
        }

        let found_rows = rows::segments(tables)?;
        let (reach, _) = rows::reach_map(tables)?;
        let node_zones = segments::zones(&rows::members(tables)?);
        let evaluated = segments::evaluate(&found_rows, &settings.discovery, &reach, &node_zones);
        let found =
            BTreeMap::from_iter(evaluated.into_iter().map(|(_, segment)| (segment.prefix, segment.state)));

        let configured =
            BTreeSet::from_iter(settings.discovery.segments.iter().map(|segment| segment.prefix.trunc()));
        let lengths = units.keys().chain(found.keys()).chain(&configured).map(IpNet::prefix_len).collect();
        let names = objects::node_names(tables)?;
        let zones = rows::zones_in(tables, Table::Places)?;
        let readers = ReaderExplainer::read(tables, settings)?;
        Ok(AddressExplainer { tables, settings, names, readers, zones, units, found, configured, lengths })
    }

    /// The prefixes that may be known around an address, the smallest first.
    fn enclosing(&self, ip: IpAddr) -> impl Iterator<Item = IpNet> {
        self.lengths.iter().rev().filter_map(move |length| Some(IpNet::new(ip, *length).ok()?.trunc()))
    }

    /// The stored rows that contain an address, by zone, each with the row of the address's range.
    fn units_at(&self, ip: IpAddr) -> Vec<(&UnitRow, UnitRow)> {
        let stored = self.enclosing(ip).filter_map(|prefix| self.units.get(&prefix)).flatten();
        let mut units = Vec::from_iter(stored.filter_map(|row| Some((row, ranges::narrowed_to(row, ip)?))));
        units.sort_by(|(one, _), (other, _)| one.unit.cmp(&other.unit));
        units
    }

    pub(super) fn exclusion_of(&self, ip: IpAddr) -> Option<&IpNet> {
        self.settings.discovery.exclude.iter().find(|prefix| prefix.contains(&ip))
    }

    /// Whether the device with this id is read, and has answered its last read.
    pub(super) fn is_answering(&self, id: &str) -> Result<bool, TableError> {
        let device: Option<DeviceRow> = self.tables.row(Table::Devices, id.as_bytes())?;
        Ok(device.is_some_and(|device| device.misses == 0 && !device.unasked))
    }

    pub(super) fn answer(&self, ip: IpAddr) -> Result<AddressAnswer, TableError> {
        if let Some(exclusion) = self.exclusion_of(ip) {
            let excluded = AddressAnswer {
                reason: Some(format!("excluded: {exclusion}")),
                ..AddressAnswer::new(ip, WhyOutcome::Excluded)
            };
            return Ok(with_network(excluded, self.settings, ANY_ZONE, ip));
        }

        let mut answers = Vec::new();
        for (row, unit) in self.units_at(ip) {
            let mut answer = self.answer_in(row, &unit, ip)?;
            let rules = self.settings.discovery.rules.of_unit(self.tables, &unit)?;
            if let Some(window) = super::objects::SearchWindowObject::of(rules).filter(|window| !window.open)
            {
                answer = answer.outside_hours(&window.local);
            }
            answers.push(with_network(answer, self.settings, &unit.zone, ip));
        }
        if answers.is_empty() {
            return self.answer_outside(ip);
        }

        let first = answers.remove(0).with_pause(self.settings.discovery.paused);
        Ok(AddressAnswer { others: answers, ..first })
    }

    /// The reader of the known printer at an address of a zone's range. `None` if there is no such printer.
    pub(super) fn reader_at(&self, zone: &str, ip: IpAddr) -> Result<Option<ExplainedReader>, TableError> {
        let unit = self.units_at(ip).into_iter().find(|(_, unit)| unit.zone == zone);
        let Some((_, unit)) = unit.filter(|_| self.exclusion_of(ip).is_none()) else { return Ok(None) };

        Ok(self.reader_of(self.device_at(zone, ip)?.as_ref(), &unit, ip))
    }

    fn reader_of(&self, device: Option<&DeviceRow>, unit: &UnitRow, ip: IpAddr) -> Option<ExplainedReader> {
        device.filter(|device| device.expired_at_ms == 0).and_then(|_| self.readers.explain(unit, ip))
    }

    /// Builds the answer for an address of the range `unit`, which is `row` or a part of it.
    fn answer_in(&self, row: &UnitRow, unit: &UnitRow, ip: IpAddr) -> Result<AddressAnswer, TableError> {
        let swept = sweep_result::outcome_at(unit, ip);
        let device = self.device_at(&unit.zone, ip)?;
        let is_expired = device.as_ref().is_some_and(|device| device.expired_at_ms > 0);
        let is_read = device.as_ref().is_some_and(|device| device.misses == 0) && !is_expired;

        let outcome = match swept.map(|(outcome, _)| outcome) {
            _ if unit.node == 0 => WhyOutcome::Unassigned,
            _ if segments::is_refused(self.tables, &unit.unit, ip)? => WhyOutcome::Refused,
            Some(AddressOutcome::Rejected) => WhyOutcome::Rejected,
            _ if is_read => WhyOutcome::Printer,
            None | Some(AddressOutcome::Silent | AddressOutcome::Printer) if is_expired => {
                WhyOutcome::Expired
            }
            None | Some(AddressOutcome::Printer) if device.is_some() => WhyOutcome::Silent,
            Some(AddressOutcome::Printer) => WhyOutcome::Moved,
            Some(outcome) => outcome.into(),
            None if unit.last_sweep.is_some() => WhyOutcome::NotAsked,
            None => WhyOutcome::NotSwept,
        };

        let mut answer = AddressAnswer {
            node: self.names.get(&printer_reach::reader_at(unit, ip)).cloned(),
            reader_reason: self.reader_of(device.as_ref(), unit, ip).map(|reader| reader.reason),
            network: Some(unit.segment.clone()),
            zone: Some(unit.zone.clone()),
            swept_at: ApiTime::known(unit.swept_at_ms),
            sweeping: unit.node > 0 && !progress::is_done(unit),
            device: device.as_ref().map(|device| device.id.clone()),
            ..AddressAnswer::new(ip, outcome)
        };
        if outcome == WhyOutcome::Rejected
            && let Some((_, reason)) = swept
        {
            answer.reason = non_empty(reason);
            answer.remedy = networks::outcome_remedy(AddressOutcome::Rejected, reason, false).to_owned();
        }
        if matches!(outcome, WhyOutcome::Silent | WhyOutcome::NotSwept)
            && router_reports::is_unconfirmed_at(row, ip)
        {
            answer.reason =
                Some("unconfirmed: the path to its range did not work during the sweep".to_owned());
        }
        if outcome == WhyOutcome::Moved {
            answer.device = lookup::find_device(self.tables, &ip.to_string(), false)?.ok();
        }
        if outcome == WhyOutcome::Expired && self.is_retired(device.as_ref())? {
            answer.cause = Some(WhyCause::Retired);
            answer.what = "An operator has retired the printer at this address.".to_owned();
            answer.remedy = "Nothing needs to be done. It returns by itself if it answers again.".to_owned();
        }

        let answer = with_router_report(answer, row, ip);
        let answer = with_probes(answer, unit, ip, device.map_or(0, |device| device.last_seen_ms));
        Ok(self.with_missing_credential(answer, &unit.zone, ip))
    }

    /// Explains silence by the credentials' scopes, if these leave the address out. No probe can say more then.
    fn with_missing_credential(&self, answer: AddressAnswer, zone: &str, ip: IpAddr) -> AddressAnswer {
        let scopes = self.settings.snmp.iter().map(|entry| &entry.scope);
        let is_unexplained = matches!(
            answer.outcome,
            WhyOutcome::Silent | WhyOutcome::NotSwept | WhyOutcome::NotAsked | WhyOutcome::NeedsCredentials
        );
        if !is_unexplained
            || self.settings.snmp.is_empty()
            || SnmpScope::addresses_in_network(scopes, zone).contains(ip)
        {
            return answer;
        }

        AddressAnswer {
            cause: None,
            what: "No SNMP credential applies to this address, so none is sent to it.".to_owned(),
            remedy: "Add its network to the networks of the printer's credential, under Settings.".to_owned(),
            ..answer
        }
    }

    /// Whether an operator made the device expire. Once that event is deleted, it counts as expired.
    fn is_retired(&self, device: Option<&DeviceRow>) -> Result<bool, TableError> {
        let Some(device) = device else { return Ok(false) };
        let events = rows::events_of(self.tables, &device.id)?;
        Ok(events.values().any(|event| event.kind == "retired" && event.at_ms >= device.expired_at_ms))
    }

    /// Returns the device that was seen last at an address. A unit without a zone may have devices of every zone.
    fn device_at(&self, zone: &str, ip: IpAddr) -> Result<Option<DeviceRow>, TableError> {
        let mut devices = Vec::new();
        for zone in self.zones.iter().filter(|other| zone == ANY_ZONE || *other == zone) {
            rows::devices_in(self.tables, zone, ip.into(), |device| {
                devices.push(device);
                true
            })?;
        }
        Ok(devices.into_iter().max_by_key(|device| device.last_seen_ms))
    }

    /// Builds the answer for an address that no unit contains.
    fn answer_outside(&self, ip: IpAddr) -> Result<AddressAnswer, TableError> {
        let smallest = self.enclosing(ip).find_map(|prefix| self.found.get_key_value(&prefix));
        let is_configured = self.enclosing(ip).any(|prefix| self.configured.contains(&prefix));

        let outcome = match smallest.map(|(_, state)| *state) {
            Some(SegmentState::Refused) => WhyOutcome::Refused,
            // The settings name it, but the planner has not made its unit yet.
            _ if is_configured => WhyOutcome::NotSwept,
            Some(SegmentState::Accepted | SegmentState::Automatic) => WhyOutcome::NotSwept,
            Some(SegmentState::Proposed) => WhyOutcome::Proposed,
            None => WhyOutcome::NotSearched,
        };

        let answer = AddressAnswer {
            network: smallest.map(|(prefix, _)| prefix.to_string()),
            device: self.device_at(ANY_ZONE, ip)?.map(|device| device.id),
            ..AddressAnswer::new(ip, outcome)
        };
        Ok(with_network(answer, self.settings, ANY_ZONE, ip))
    }
}

/// Adds what the nodes got when they asked the address, and explains silence by it. A printer there last answered a read at
/// `last_seen_ms`, which outdates earlier results.
fn with_probes(mut answer: AddressAnswer, unit: &UnitRow, ip: IpAddr, last_seen_ms: u64) -> AddressAnswer {
    let address = AskedAddress { zone: unit.zone.clone(), ip };
    answer.asking = BOARD.lock().is_pending(&address);
    let Some(result) = BOARD.lock().result(&address, clock::now()) else { return answer };

    answer.asked_at = Some(ApiTime(result.at.0));
    for node in &result.evidence.nodes {
        answer.nodes.push(NodeProbeAnswer { node: node.node.clone(), got: node.describe() });
    }

    let is_silent = matches!(
        answer.outcome,
        WhyOutcome::Silent | WhyOutcome::NotSwept | WhyOutcome::NotAsked | WhyOutcome::Expired
    );
    if !(is_silent || answer.outcome == WhyOutcome::Printer)
        || result.at.0 < last_seen_ms
        || answer.cause == Some(WhyCause::Retired)
    {
        return answer;
    }

    let mut groups = unit.last_sweep.iter().flat_map(|sweep| &sweep.groups);
    let has_agents =
        rows::active_devices_in(unit) > 0 || groups.any(|group| group.outcome() != AddressOutcome::Silent);
    let range = NeighbourEvidence { has_agents, ..result.evidence.neighbours };
    let Some(cause) = SilenceCause::of(&result.evidence.nodes, range) else { return answer };

    // A listed printer that has missed no read yet may be off already. The probes carry no SNMPv3 user.
    if !is_silent && cause <= SilenceCause::OnlyEngineAnswers {
        return answer;
    }

    let names_router =
        matches!(cause, SilenceCause::Rejected | SilenceCause::NoRoute | SilenceCause::AbsentOrUnreachable);
    let reporting_node =
        result.evidence.nodes.iter().find(|node| names_router && node.cause(range) == Some(cause));
    AddressAnswer {
        cause: Some(cause.word()),
        what: cause.what().to_owned(),
        reason: reporting_node.map(|node| node.describe()),
        remedy: cause.remedy().to_owned(),
        ..answer
    }
}

/// Explains silence by what a router has said about the address's range.
fn with_router_report(answer: AddressAnswer, row: &UnitRow, ip: IpAddr) -> AddressAnswer {
    let is_unexplained = matches!(answer.outcome, WhyOutcome::Silent | WhyOutcome::NotSwept);
    let Some(report) = router_reports::report_at(row, ip).filter(|_| is_unexplained) else { return answer };

    // Where devices of the range answer, the report may be about other addresses than this one.
    if rows::active_devices_in(row) > 0 {
        return AddressAnswer { reason: Some(format!("some addresses of its range: {report}")), ..answer };
    }

    let cause =
        if report.reason == RouterReason::Prohibited { WhyCause::FirewallRejects } else { WhyCause::NoRoute };
    AddressAnswer {
        cause: Some(cause),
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

#[cfg(test)]
mod tests {
    use quire_coordinator::store::tables::MemoryTables;
    use quire_proto::router_report::RouterReport;
    use quire_proto::store::SegmentRow;

    use super::*;

    #[test]
    fn routers_report_explains_only_the_silence_of_its_range() {
        let report = RouterReport { router: IpAddr::from([10, 0, 0, 1]), reason: RouterReason::Prohibited };
        let searched = [("10.2.3.0/24".parse().unwrap(), Some(report))].into();
        let reports = router_reports::changes(&UnitRow::default(), &searched).unwrap();
        let row = UnitRow { router_reports: reports.entries, ..UnitRow::default() };

        let reason = |octet: u8, outcome: WhyOutcome| {
            let ip = IpAddr::from([10, 2, octet, 7]);
            with_router_report(AddressAnswer::new(ip, outcome), &row, ip).reason
        };
        assert_eq!(reason(3, WhyOutcome::Silent).as_deref(), Some("prohibited by 10.0.0.1"));
        assert_eq!((reason(4, WhyOutcome::Silent), reason(3, WhyOutcome::Printer)), (None, None));

        let ip = IpAddr::from([10, 2, 3, 7]);
        let beside_printers = with_router_report(
            AddressAnswer::new(ip, WhyOutcome::Silent),
            &UnitRow { devices: 1, ..row },
            ip,
        );
        assert_eq!((beside_printers.what.as_str(), beside_printers.cause), ("Nothing answered.", None));
    }

    #[test]
    fn failed_probe_that_is_newer_than_the_last_read_explains_a_listed_printer() {
        use quire_coordinator::silence::address::NodeEvidence;
        use quire_coordinator::silence::batch::TargetEvidence;
        use quire_proto::cluster::AddressEvidence;
        use quire_proto::cluster::address_evidence::Reply;

        let ip = IpAddr::from([10, 2, 9, 7]);
        let at = clock::now();
        let cause = |reply: Reply, last_seen_ms: u64| {
            let evidence = Ok(AddressEvidence { reply: reply.into(), ..AddressEvidence::default() });
            let evidence = TargetEvidence {
                nodes: vec![NodeEvidence { node: "n1".into(), evidence, hears_icmp: true }],
                neighbours: NeighbourEvidence { has_live_host: true, ..NeighbourEvidence::default() },
            };
            BOARD.lock().finish(AskedAddress { zone: String::new(), ip }, board::AskResult { at, evidence });
            with_probes(AddressAnswer::new(ip, WhyOutcome::Printer), &UnitRow::default(), ip, last_seen_ms)
                .cause
        };

        assert_eq!(cause(Reply::NoHost, at.0 - 1), Some(WhyCause::SwitchedOff));
        assert_eq!((cause(Reply::NoHost, at.0 + 1), cause(Reply::Engine, at.0 - 1)), (None, None));
    }

    #[test]
    fn address_without_a_credential_says_so_before_its_first_sweep_has_ended() {
        let text = "[[snmp]]\nversion = '2c'\ncommunity = 'hush'\nsegments = ['10.1.0.0/25']\n";
        let settings = Settings::parse(text).unwrap();
        let mut tables = MemoryTables::default();
        let row = UnitRow {
            unit: "any:10.1.0.0/24".into(),
            zone: ANY_ZONE.into(),
            prefix: "10.1.0.0/24".into(),
            node: 1,
            ..UnitRow::default()
        };
        tables.change(|tables| tables.put(Table::Units, row.unit.as_bytes(), &row));

        let lacks_credential = |host: u8| {
            let found = answer(&tables, &settings, [10, 1, 0, host].into()).unwrap();
            assert_eq!(found.outcome, WhyOutcome::NotSwept);
            found.what.starts_with("No SNMP credential applies")
        };
        assert_eq!([7, 200].map(lacks_credential), [false, true]);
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
            ("10.1.0.5", WhyOutcome::Printer, true),
            ("10.1.0.6", WhyOutcome::Expired, true),
            ("10.1.0.7", WhyOutcome::NotSwept, true),
            ("10.1.0.9", WhyOutcome::Excluded, false),
            ("10.1.1.5", WhyOutcome::Unassigned, false),
            ("10.2.0.5", WhyOutcome::NotSearched, false),
            ("10.3.0.5", WhyOutcome::Refused, false),
        ];
        for (address, outcome, searched) in cases {
            let found = answer(&tables, &settings, address.parse().unwrap()).unwrap();
            assert_eq!((found.outcome, found.searched), (outcome, searched), "{address}");
            assert_eq!(found.network_name.is_some(), address.starts_with("10.1."), "{address}");
        }
    }
}
