//! The map of the address space: grids of 16 by 16 cells that zoom from a /8 to the addresses of a /24.
//!
//! `grid` sums up the rows of the units, `view` says how each cell looks, and `actions` searches or excludes one.

mod actions;
mod grid;
mod view;

use std::cmp::Reverse;
use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::State;
use axum::http::StatusCode;
use ipnet::Ipv4Net;
use quire_cluster::Cluster;
use quire_coordinator::network::ip_set::IpSet;
use quire_coordinator::schedule::search_tally::SearchTally;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::id::NodeId;
use quire_web::JsonRow;
use quire_web::list::ListAddress;
use quire_web::routing::{get, post};

use self::actions::SelectedSquare;
use self::grid::{MapArea, OwnerTallies, RANGE_LENGTH};
use self::view::{CellView, GridView, MapNode, MapStyle};
use super::{ListQuery, MessagePage, PageHeader, PageResult, networks, render_page};
use crate::console::ConsoleState;
use crate::console::control::ApiError;
use crate::console::objects::StatusObject;

/// The most grids on a page. Further ones are links.
const MAX_GRIDS: usize = 8;

/// The length of the list of the networks with the most printers.
const MAX_LISTED: usize = 8;

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/map", get(show))
        .route("/map/search", post(actions::search))
        .route("/map/exclude", post(actions::exclude))
}

/// A link's text and target.
type Link = (String, String);

/// The part of the address space that a request asks for.
#[derive(Default)]
struct AddressMap {
    /// The wider maps, from the widest.
    path: Vec<Link>,
    grids: Vec<GridView>,
    further: Vec<Link>,
    /// The cells with the most printers.
    fullest: Vec<CellView>,
    /// What each node owns of `grids`.
    owners: OwnerTallies,
    /// Every cell is one address.
    shows_addresses: bool,
    has_ipv6: bool,
    /// The addresses of the networks that have units.
    searched: IpSet,
}

impl AddressMap {
    fn read(
        tables: &impl TableRead,
        zoom: Option<Ipv4Net>,
        exclude: &IpSet,
        style: &MapStyle<'_>,
    ) -> Result<AddressMap, TableError> {
        let units = rows::units(tables)?;
        let has_zones = networks::shows_zones(&rows::members(tables)?, &units);
        let zone = if has_zones { style.address.value("zone") } else { "" };

        let in_zone = units.iter().filter(|unit| zone.is_empty() || unit.zone == zone);
        let areas = grid::areas(in_zone, has_zones, zoom);
        let (drawn, further) = areas.split_at(areas.len().min(MAX_GRIDS));
        let link = |area: &MapArea<'_>| (area.title(), style.href(area.zone, area.prefix));

        let mut map = AddressMap {
            path: zoom.map(|zoom| path_to(zoom, zone, style)).unwrap_or_default(),
            further: further.iter().map(link).collect(),
            shows_addresses: drawn.iter().all(|area| area.prefix.prefix_len() == RANGE_LENGTH),
            has_ipv6: zoom.is_none() && units.iter().any(|unit| unit.prefix.contains(':')),
            searched: IpSet::of(&Vec::from_iter(units.iter().filter_map(|unit| unit.segment.parse().ok()))),
            ..AddressMap::default()
        };
        for area in drawn {
            let cells = area.cells(tables, exclude)?;
            if cells.is_empty() {
                continue;
            }

            for (node, tally) in cells.values().flat_map(|owners| &owners.0) {
                map.owners.add(*node, *tally);
            }
            map.grids.push(style.grid(area, &cells, exclude));
        }

        map.fullest = fullest_cells(&map.grids);
        Ok(map)
    }

    fn share_of(&self, node: &MapNode) -> SearchTally {
        self.owners.0.get(&node.id).copied().unwrap_or_default()
    }

    fn has_unowned(&self) -> bool {
        self.owners.0.contains_key(&NodeId::UNASSIGNED)
    }
}

fn path_to(zoom: Ipv4Net, zone: &str, style: &MapStyle<'_>) -> Vec<Link> {
    let all = ("All networks".to_owned(), style.address.without(["network", "zone"]));
    let wider = (8..zoom.prefix_len()).step_by(8).map(|length| grid::shortened(zoom, length));

    [all].into_iter().chain(wider.map(|prefix| (prefix.to_string(), style.href(zone, prefix)))).collect()
}

fn fullest_cells(grids: &[GridView]) -> Vec<CellView> {
    let cells = grids.iter().flat_map(|grid| &grid.rows).flat_map(|row| &row.cells).flatten();
    let mut with_printers = Vec::from_iter(cells.filter(|cell| cell.printers > 0));

    with_printers.sort_by_key(|cell| Reverse(cell.printers));
    with_printers.into_iter().take(MAX_LISTED).cloned().collect()
}

/// The members that can own address ranges, by name.
fn nodes(cluster: &Cluster, tables: &impl TableRead) -> Result<Vec<MapNode>, TableError> {
    let meta = rows::meta(tables)?;
    let mut members = rows::members(tables)?;
    members.retain(|member| !member.witness);
    members.sort_by(|one, other| one.name.cmp(&other.name));

    let nodes = members.into_iter().enumerate().map(|(position, member)| {
        let id = NodeId(member.id);
        MapNode::new(position, id, member.name, cluster.is_alive(&meta, id))
    });
    Ok(nodes.collect())
}

#[derive(Template)]
#[template(path = "map.html")]
struct MapPage {
    head: PageHeader,
    status: JsonRow,
    address: ListAddress,
    map: AddressMap,
    selection: Option<SelectedSquare>,
    nodes: Vec<MapNode>,
    shows_nodes: bool,
    has_networks: bool,
}

async fn show(
    State(state): State<Arc<ConsoleState>>,
    head: PageHeader,
    ListQuery(address): ListQuery,
) -> PageResult {
    let network = address.value("network").trim();
    let selected = actions::selected(&address);
    let zoom = selected.map(grid::grid_around);
    if zoom.is_none() && !network.is_empty() {
        let text = format!(
            "The map cannot show “{network}”. It shows IPv4 networks up to a /8, such as 10.1.0.0/16."
        );
        let page = MessagePage {
            head,
            title: "No such map",
            text: &text,
            href: "/map",
            button: "Show all networks",
        };
        return Ok(page.respond(StatusCode::BAD_REQUEST));
    }

    let draw = move || -> PageResult {
        let status = JsonRow::of(&StatusObject::of(&state.cluster)?);
        let settings = state.cluster.settings().ok().flatten().unwrap_or_default();
        let tables = state.cluster.view();

        let nodes = nodes(&state.cluster, &tables)?;
        let shows_nodes = address.value("show") == "nodes";
        let style = MapStyle { address: &address, nodes: &nodes, shows_nodes };
        let exclude = IpSet::of(&settings.discovery.exclude);
        let map = AddressMap::read(&tables, zoom, &exclude, &style)?;
        let selection = selected.map(|prefix| SelectedSquare::new(prefix, &map.searched, &exclude));

        let has_networks = networks::has_networks(&state);
        Ok(render_page(&MapPage { head, status, address, map, selection, nodes, shows_nodes, has_networks }))
    };
    tokio::task::spawn_blocking(draw).await.map_err(ApiError::internal)?
}

#[cfg(test)]
mod tests;
