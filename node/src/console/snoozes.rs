//! Acknowledging and snoozing of alerts: the request that pages, commands and the API share, and the API's handlers.

use std::sync::Arc;

use axum::extract::{Path, State};
use axum::http::HeaderMap;
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use ipnet::IpNet;
use quire_cluster::{Cluster, DbView, clock};
use quire_coordinator::alert::{self, rules_in_force};
use quire_coordinator::condition::parse_networks;
use quire_coordinator::identity::lookup;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows::{self, DAY_MS};
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_coordinator::version::VERSION_18;
use quire_proto::convert;
use quire_proto::id::{ANY_ZONE, Millis};
use quire_proto::input::{parse_date, parse_duration_ms, same_name};
use quire_proto::store::command::Kind;
use quire_proto::store::{AlertSnooze, DeviceRow, EndSnooze};
use quire_proto::text::sanitize;
use quire_web::api::ApiErrorBody;
use quire_web::routes;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::api::DocumentedRoutes;
use super::control::{ApiError, bad_request, commit};
use super::guard::Caller;
use super::listing::list_response;
use super::objects::SnoozeObject;
use super::{ConsoleState, why};

/// A forgotten snooze must not hide a fault for longer than a school's summer closure.
const MAX_SNOOZE_DAYS: u64 = 90;
/// How long an acknowledgement lasts if the request names no end.
const DEFAULT_ACKNOWLEDGED: &str = "7d";
const MAX_REASON_CHARS: usize = 200;
/// A range of addresses takes up to 62 prefixes.
const MAX_PREFIXES: usize = 100;

pub(super) fn api_routes() -> DocumentedRoutes {
    DocumentedRoutes::new()
        .routes(routes!(acknowledge_alerts))
        .routes(routes!(snooze_alerts))
        .routes(routes!(list_snoozes))
        .routes(routes!(end_snooze))
}

/// Which alerts to hold back, why, and for how long. Name `alert`, `device`, `network` or `rule`.
#[derive(Clone, Debug, Default, Deserialize, Serialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub(crate) struct SnoozeRequest {
    /// The id of an open alert
    #[arg(conflicts_with_all = ["device", "network", "rule"])]
    pub(crate) alert: Option<String>,
    /// A printer's id, address, serial number or MAC address
    #[arg(long, visible_alias = "printer", value_name = "PRINTER", conflicts_with = "network")]
    pub(crate) device: Option<String>,
    /// A network's name, or prefixes, ranges and addresses
    #[arg(long)]
    pub(crate) network: Option<String>,
    /// Only the network in this zone
    #[arg(long, requires = "network")]
    pub(crate) zone: Option<String>,
    /// Only the alerts of this rule, such as "low toner"
    #[arg(long, value_name = "NAME")]
    pub(crate) rule: Option<String>,
    /// The end: a duration such as 3d, or a date and time in the site's time zone; an acknowledgement's default is 7d
    #[arg(long, visible_alias = "for", value_name = "TIME")]
    pub(crate) until: Option<String>,
    /// Why, for the list and the audit log
    #[arg(long, value_name = "TEXT")]
    #[serde(default)]
    #[schema(required)]
    pub(crate) reason: String,
}

/// The trimmed text of a field, unless it is blank.
fn given(text: &Option<String>) -> Option<&str> {
    text.as_deref().map(str::trim).filter(|text| !text.is_empty())
}

impl SnoozeRequest {
    /// Returns what changed, in words.
    pub(super) async fn commit(
        &self,
        state: &ConsoleState,
        acknowledges: bool,
        by: &str,
    ) -> Result<String, ApiError> {
        if rows::meta(&state.cluster.view())?.cluster_version < VERSION_18 {
            return Err(bad_request("some nodes cannot acknowledge or snooze yet: upgrade every node first"));
        }
        let scope = self.scope(&state.cluster)?;

        let settings = state.cluster.settings().ok().flatten().unwrap_or_default();
        let until = given(&self.until).or(acknowledges.then_some(DEFAULT_ACKNOWLEDGED));
        let until =
            parse_end(until, &settings, clock::now()).map_err(|why| bad_request(why).in_field("until"))?;

        let reason = sanitize(&self.reason).trim().to_owned();
        if !(1..=MAX_REASON_CHARS).contains(&reason.chars().count()) {
            let why = format!("write a reason of 1 to {MAX_REASON_CHARS} characters");
            return Err(bad_request(why).in_field("reason"));
        }

        let snooze = AlertSnooze { acknowledges, reason, by: by.to_owned(), until_ms: until.0, ..scope };
        commit(state, Kind::Snooze(snooze)).await
    }

    /// A snooze with only the fields that say what it covers.
    pub(super) fn scope(&self, cluster: &Cluster) -> Result<AlertSnooze, ApiError> {
        let tables = cluster.view();
        let settings = cluster.settings().ok().flatten().unwrap_or_default();
        let rule = given(&self.rule);
        let zone = given(&self.zone);

        let mut scope = match (given(&self.alert), given(&self.device), given(&self.network)) {
            (Some(id), None, None) if rule.or(zone).is_none() => return alert_scope(&tables, id),
            (None, Some(device), None) if zone.is_none() => device_scope(&tables, device)?,
            (None, None, Some(network)) => {
                network_scope(&tables, &settings, network, zone).map_err(|error| error.in_field("network"))?
            }
            (None, None, None) if rule.is_some() && zone.is_none() => {
                AlertSnooze { about: "the whole site".to_owned(), ..AlertSnooze::default() }
            }
            _ => return Err(bad_request("name one alert, printer or network, or a rule").in_field("network")),
        };

        if let Some(name) = rule {
            let known = rules_in_force(&settings).into_iter().find(|rule| same_name(&rule.name, name));
            scope.rule =
                known.ok_or_else(|| bad_request(format!("no rule is named “{}”", sanitize(name))))?.name;
            scope.about = format!("“{}” for {}", scope.rule, scope.about);
        }
        Ok(scope)
    }
}

fn alert_scope(tables: &DbView, id: &str) -> Result<AlertSnooze, ApiError> {
    let Some(row) = alert::open_rows(tables)?.into_iter().find(|row| row.id == id) else {
        return Err(bad_request(format!("no open alert has the id “{}”: it may have cleared", sanitize(id))));
    };

    let text = if row.title.is_empty() { &row.what } else { &row.title };
    let about = format!("the alert “{}” ({})", row.rule, sanitize(text));
    Ok(AlertSnooze { rule: row.rule, subject: row.subject, about, ..AlertSnooze::default() })
}

fn device_scope(tables: &DbView, text: &str) -> Result<AlertSnooze, ApiError> {
    let device = lookup::find_device(tables, text, false)?.map_err(bad_request)?;
    let row: DeviceRow = tables.row(Table::Devices, device.as_bytes())?.unwrap_or_default();

    let facts = convert::facts_of(&row.reading).unwrap_or_default();
    let about = format!("the printer {}", sanitize(facts.serial.as_deref().unwrap_or(&device)));
    Ok(AlertSnooze { device, about, ..AlertSnooze::default() })
}

fn network_scope(
    tables: &DbView,
    settings: &Settings,
    text: &str,
    zone: Option<&str>,
) -> Result<AlertSnooze, ApiError> {
    let mut named = Vec::from_iter(settings.discovery.labels.by_network().into_values());
    named.retain(|label| same_name(&label.name, text) && zone.is_none_or(|zone| zone == label.zone));
    if named.iter().any(|label| label.zone != named[0].zone) {
        return Err(bad_request("several zones have a network of this name: name the zone, too"));
    }
    let zone = zone.or(named.first().map(|label| label.zone.as_str())).filter(|zone| *zone != ANY_ZONE);

    let of_name = Vec::from_iter(named.iter().map(|label| label.network.as_str())).join(", ");
    let prefixes = parse_networks(if named.is_empty() { text } else { &of_name });
    let typed = format!(
        "{}{}",
        sanitize(text),
        zone.map(|zone| format!(" in zone {}", sanitize(zone))).unwrap_or_default()
    );
    let Some(prefixes) = prefixes.filter(|prefixes| prefixes.len() <= MAX_PREFIXES) else {
        return Err(bad_request(format!(
            "“{typed}” is not a network: write its name, or up to {MAX_PREFIXES} prefixes such as 10.1.0.0/24"
        )));
    };

    // A mistyped network would hold nothing back.
    let overlaps =
        |range: IpNet| prefixes.iter().any(|prefix| prefix.contains(&range) || range.contains(prefix));
    let units = rows::units(tables)?;
    if !units
        .iter()
        .any(|unit| zone.is_none_or(|zone| zone == unit.zone) && unit.prefix.parse().is_ok_and(overlaps))
    {
        return Err(bad_request(format!("{typed} is not searched: check its addresses")));
    }

    Ok(AlertSnooze {
        networks: prefixes.iter().map(IpNet::to_string).collect(),
        zone: zone.unwrap_or_default().to_owned(),
        about: format!("the network {typed}"),
        ..AlertSnooze::default()
    })
}

fn parse_end(text: Option<&str>, settings: &Settings, now: Millis) -> Result<Millis, String> {
    const FIX: &str = "write a duration such as 3d, or a time such as 2027-03-15 08:00";

    let text = text.ok_or_else(|| format!("the end is missing: {FIX}"))?;
    let end = match (parse_date(text), parse_duration_ms(text)) {
        (Ok(date), _) => date.start(&settings.discovery.schedule.time_zone().0, now),
        // `08:00:00` is not taken as a duration, because the user may mean a time of day.
        (Err(_), Ok(ms)) if !text.contains(':') => Millis(now.0.saturating_add(ms)),
        (Err(_), _) => return Err(format!("“{}” is not an end: {FIX}", sanitize(text))),
    };

    if end <= now || end.0 - now.0 > MAX_SNOOZE_DAYS * DAY_MS {
        return Err(format!("the end must be within the next {MAX_SNOOZE_DAYS} days"));
    }
    Ok(end)
}

/// Ends a snooze before its time. Returns what changed, in words.
pub(super) async fn end(state: &ConsoleState, id: u64, by: &str) -> Result<String, ApiError> {
    // This also keeps the command from a cluster whose version does not know it.
    if alert::snooze::list(&state.cluster.view())?.iter().all(|snooze| snooze.id != id) {
        return Err(bad_request(format!("no snooze has the id {id}: it may have ended already")).not_found());
    }
    commit(state, Kind::EndSnooze(EndSnooze { id, by: by.to_owned() })).await
}

#[derive(Serialize, ToSchema)]
struct SnoozeChange {
    /// What changed, in words.
    changes: String,
}

/// Acknowledge open alerts, which holds back their messages until they clear or grow, or until the end.
#[utoipa::path(post, path = "/api/v1/alerts/acknowledge", tag = "alerts", request_body = SnoozeRequest,
    responses((status = 200, description = "They are acknowledged", body = SnoozeChange),
              (status = 403, description = "The role operator is needed", body = ApiErrorBody),
              (status = 409, description = "No such alert is open, or there are too many snoozes", body = ApiErrorBody)))]
async fn acknowledge_alerts(
    State(state): State<Arc<ConsoleState>>,
    caller: Option<Extension<Caller>>,
    Json(request): Json<SnoozeRequest>,
) -> Result<Response, ApiError> {
    let Some(by) = why::operator_name(caller) else { return Ok(why::operator_needed()) };
    Ok(Json(SnoozeChange { changes: request.commit(&state, true, &by).await? }).into_response())
}

/// Snooze open and later alerts, which holds back their messages until the end.
#[utoipa::path(post, path = "/api/v1/alerts/snooze", tag = "alerts", request_body = SnoozeRequest,
    responses((status = 200, description = "They are snoozed", body = SnoozeChange),
              (status = 403, description = "The role operator is needed", body = ApiErrorBody),
              (status = 409, description = "There are too many snoozes", body = ApiErrorBody)))]
async fn snooze_alerts(
    State(state): State<Arc<ConsoleState>>,
    caller: Option<Extension<Caller>>,
    Json(request): Json<SnoozeRequest>,
) -> Result<Response, ApiError> {
    let Some(by) = why::operator_name(caller) else { return Ok(why::operator_needed()) };
    Ok(Json(SnoozeChange { changes: request.commit(&state, false, &by).await? }).into_response())
}

/// List the snoozes and acknowledgements that have not ended.
#[utoipa::path(get, path = "/api/v1/alerts/snoozes", tag = "alerts",
    responses((status = 200, description = "Oldest first", body = [SnoozeObject])))]
async fn list_snoozes(
    State(state): State<Arc<ConsoleState>>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    Ok(list_response(&headers, SnoozeObject::all(&state.cluster)?))
}

/// End a snooze or an acknowledgement now, which sends its alerts that are still open.
#[utoipa::path(post, path = "/api/v1/alerts/snoozes/{snooze}/end", tag = "alerts",
    params(("snooze" = u64, Path, description = "Its id")),
    responses((status = 200, description = "It has ended", body = SnoozeChange),
              (status = 403, description = "The role operator is needed", body = ApiErrorBody),
              (status = 404, description = "It has ended already", body = ApiErrorBody)))]
async fn end_snooze(
    State(state): State<Arc<ConsoleState>>,
    caller: Option<Extension<Caller>>,
    Path(id): Path<u64>,
) -> Result<Response, ApiError> {
    let Some(by) = why::operator_name(caller) else { return Ok(why::operator_needed()) };
    Ok(Json(SnoozeChange { changes: end(&state, id, &by).await? }).into_response())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snooze_ends_after_a_duration_or_at_the_sites_time_within_90_days() {
        let settings = Settings::parse("discovery.time_zone = 'Europe/Berlin'").unwrap();
        let now: Millis = "2027-03-01T12:00:00Z".parse().unwrap();
        let end = |text| parse_end(text, &settings, now).map(Millis::rfc3339);

        assert_eq!(end(Some("3 days")).unwrap(), "2027-03-04T12:00:00.000Z");
        assert_eq!(end(Some("2027-03-15 08:00")).unwrap(), "2027-03-15T07:00:00.000Z");
        for wrong in [None, Some("0s"), Some("91d"), Some("2027-02-28"), Some("08:00:00"), Some("soon")] {
            assert!(end(wrong).is_err(), "{wrong:?}");
        }
    }
}
