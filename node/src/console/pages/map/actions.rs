//! The selected square of the map, and the forms that search or exclude it.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use ipnet::{IpNet, Ipv4Net};
use quire_cluster::{SettingsChange, SettingsOrigin};
use quire_coordinator::network::ip_set::IpSet;
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::store::rows;
use quire_web::list::ListAddress;

use crate::console::ConsoleState;
use crate::console::control::{self, ApiError, bad_request};
use crate::console::pages::{ListQuery, Operator, sentence, show_result};

/// The most separate networks in a square that is searched. Each takes one log entry.
const MAX_SEARCHED_NETWORKS: usize = 256;

/// The IPv4 prefix or address that a request names; `None` for any other text, and above a /8.
pub(super) fn selected(address: &ListAddress) -> Option<Ipv4Net> {
    let text = address.value("network").trim();
    let prefix: Ipv4Net = text.parse().or_else(|_| text.parse::<Ipv4Addr>().map(Ipv4Net::from)).ok()?;
    (prefix.prefix_len() >= 8).then(|| prefix.trunc())
}

pub(super) fn name_of(prefix: Ipv4Net) -> String {
    if prefix.prefix_len() == 32 { prefix.addr().to_string() } else { prefix.to_string() }
}

pub(super) struct SelectedSquare {
    pub(super) name: String,
    pub(super) is_address: bool,
    pub(super) is_excluded: bool,
    pub(super) is_searched: bool,
}

impl SelectedSquare {
    pub(super) fn new(prefix: Ipv4Net, searched: &IpSet, exclude: &IpSet) -> SelectedSquare {
        SelectedSquare {
            name: name_of(prefix),
            is_address: prefix.prefix_len() == 32,
            is_excluded: exclude.covers(prefix.into()),
            is_searched: searched.touches(prefix.into()),
        }
    }

    pub(super) fn exclusion_question(&self) -> String {
        format!("No node will contact {} any more, and printers there will not be read.", self.name)
    }
}

fn require_square(address: &ListAddress) -> Result<Ipv4Net, ApiError> {
    selected(address).ok_or_else(|| bad_request("select a square first"))
}

pub(super) async fn search(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    ListQuery(address): ListQuery,
) -> Response {
    let result = search_square(&state, &address, &caller.by).await;
    show_result(&address.at("/map").current_href(), result)
}

async fn search_square(state: &ConsoleState, address: &ListAddress, by: &str) -> Result<String, ApiError> {
    let square = require_square(address)?;
    let prefix = IpNet::V4(square);

    // A request names one network, or a part of one.
    let units = rows::units(&state.cluster.view())?;
    let segments: BTreeSet<IpNet> = units.iter().filter_map(|unit| unit.segment.parse().ok()).collect();
    let mut parts: BTreeSet<IpNet> =
        segments.iter().copied().filter(|segment| prefix.contains(segment)).collect();
    if parts.is_empty() || segments.iter().any(|segment| segment.contains(&prefix)) {
        parts.insert(prefix);
    }
    if parts.len() > MAX_SEARCHED_NETWORKS {
        return Err(bad_request(format!(
            "{square} has too many networks: select a smaller square, or sweep all networks"
        )));
    }

    for part in parts {
        control::request_sweep(state, &part.to_string(), by).await?;
    }
    Ok(format!("The search of {} has started.", name_of(square)))
}

pub(super) async fn exclude(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    ListQuery(address): ListQuery,
) -> Response {
    let result = exclude_square(&state, &address, &caller.by).await;
    show_result(&address.at("/map").current_href(), result)
}

async fn exclude_square(state: &ConsoleState, address: &ListAddress, by: &str) -> Result<String, ApiError> {
    let square = require_square(address)?;

    let text = format!("[discovery]\nexclude = [\"{square}\"]\n");
    let change = SettingsChange { merge: true, ..SettingsChange::new(&text, by, SettingsOrigin::Site) };
    let outcome = state.cluster.change_settings(change, LONG_COMMIT_TIMEOUT).await?;

    let mut sentences = vec![format!("{} is excluded.", name_of(square))];
    sentences.extend(outcome.warnings.iter().map(|warning| sentence(warning)));
    Ok(sentences.join(" "))
}
