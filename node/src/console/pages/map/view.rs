//! What the map draws for a grid: each cell's classes, mark, description and link.
//!
//! Invariant: colour only repeats what a shape, a shade of grey, a number or a letter says.

use std::cmp::Reverse;

use ipnet::Ipv4Net;
use quire_coordinator::network::ip_set::IpSet;
use quire_coordinator::schedule::search_tally::{PROBED_RANGE, SearchTally};
use quire_proto::id::{ANY_ZONE, NodeId};
use quire_proto::router_report::RouterReport;
use quire_web::list::ListAddress;
use quire_web::{counted, grouped};

use super::actions;
use super::grid::{GridCells, MapArea, OwnerTallies, RANGE_LENGTH};

/// The cells in a row of a grid.
pub(super) const COLUMNS: u8 = 16;

/// The steps in which a cell fills, and the colours of nodes, as in `map.css`.
const FILL_STEPS: u64 = 8;
const NODE_COLOURS: usize = 6;

/// A member that can own address ranges.
pub(super) struct MapNode {
    pub(super) id: NodeId,
    pub(super) name: String,
    pub(super) is_online: bool,
    pub(super) letter: String,
    colour: usize,
}

impl MapNode {
    /// `position` is its place in the order of names, so a rebuilt node keeps its letter and colour.
    pub(super) fn new(position: usize, id: NodeId, name: String, is_online: bool) -> MapNode {
        let letter = |index: usize| char::from(b'A' + (index % 26) as u8);
        let first = (position / 26).checked_sub(1).map(letter);
        let letter = first.into_iter().chain([letter(position)]).collect();
        MapNode { id, name, is_online, letter, colour: position % NODE_COLOURS }
    }

    pub(super) fn class(&self) -> String {
        if self.is_online { format!("owned c{}", self.colour) } else { "offline".to_owned() }
    }
}

/// One cell that has something to search, or is excluded.
#[derive(Clone)]
pub(super) struct CellView {
    pub(super) name: String,
    pub(super) class: String,
    pub(super) mark: String,
    pub(super) description: String,
    pub(super) href: String,
    pub(super) printers: u64,
}

pub(super) struct RowView {
    /// The octets that all cells of the grid share, with the last dot.
    pub(super) stem: String,
    pub(super) first_octet: u8,
    pub(super) cells: Vec<Option<CellView>>,
}

pub(super) struct GridView {
    pub(super) title: String,
    pub(super) summary: String,
    pub(super) caption: &'static str,
    /// Only those with a cell.
    pub(super) rows: Vec<RowView>,
}

/// What all grids of a page are drawn with.
pub(super) struct MapStyle<'a> {
    pub(super) address: &'a ListAddress,
    pub(super) nodes: &'a [MapNode],
    pub(super) shows_nodes: bool,
}

impl MapArea<'_> {
    pub(super) fn title(&self) -> String {
        let network = self.sole_network().unwrap_or(self.prefix);
        match self.zone {
            "" | ANY_ZONE => network.to_string(),
            zone => format!("{network} in zone {zone}"),
        }
    }
}

impl MapStyle<'_> {
    /// The link to the grid of a prefix.
    pub(super) fn href(&self, zone: &str, prefix: Ipv4Net) -> String {
        self.address.href(&[("network", &prefix.to_string()), ("zone", zone)])
    }

    pub(super) fn grid(&self, area: &MapArea<'_>, cells: &GridCells, exclude: &IpSet) -> GridView {
        let shared_octets = &area.prefix.addr().octets()[..usize::from(area.prefix.prefix_len() / 8)];
        let stem = Vec::from_iter(shared_octets.iter().map(u8::to_string)).join(".") + ".";

        let refusals = area.refusals();
        let cell = |octet: u8| {
            if exclude.covers(area.cell_prefix(octet).into()) {
                return Some(self.linked_cell(area, octet, "excluded".to_owned(), "excluded"));
            }
            cells.get(&octet).map(|owners| self.cell(area, octet, owners, refusals.get(&octet)))
        };
        let row = |first_octet: u8| {
            let cells = Vec::from_iter((0..COLUMNS).map(|column| cell(first_octet + column)));
            cells.iter().any(Option::is_some).then(|| RowView { stem: stem.clone(), first_octet, cells })
        };
        let rows = (0..=u8::MAX).step_by(COLUMNS.into()).filter_map(row).collect();

        let total: SearchTally = cells.values().map(OwnerTallies::total).sum();
        let printers = counted(&total.printers, "printer");
        let in_networks = || format!("{printers}, {}", counted(&total.live, "live network"));
        let (summary, caption) = match area.prefix.prefix_len() {
            RANGE_LENGTH => (
                printers.clone(),
                "Each square is one address. Select it to look it up, search it or exclude it.",
            ),
            16 => (in_networks(), "Each square is a /24. Select it to zoom in, search it or exclude it."),
            _ => (in_networks(), "Each square is a /16. Select it to zoom in, search it or exclude it."),
        };
        GridView { title: area.title(), summary, caption, rows }
    }

    fn cell(
        &self,
        area: &MapArea<'_>,
        octet: u8,
        owners: &OwnerTallies,
        refusal: Option<&RouterReport>,
    ) -> CellView {
        let tally = owners.total();
        let is_address = area.prefix.prefix_len() == RANGE_LENGTH;
        let refusal = refusal.filter(|_| !is_address || tally.live == 0);

        let (class, mark) = match (search_look(&tally, is_address), refusal) {
            _ if self.shows_nodes => self.owner_look(owners),
            (look, None) => look,
            ((class, mark), Some(_)) => {
                (class + " refused", if mark.is_empty() { "×".to_owned() } else { mark })
            }
        };

        let found = if is_address { describe_address(&tally).to_owned() } else { describe_ranges(&tally) };
        let stopped = refusal.map(|report| format!(" Probes were stopped: {report}.")).unwrap_or_default();
        let text = format!("{found}.{stopped} {}", self.describe_owners(owners));
        CellView { mark, printers: tally.printers, ..self.linked_cell(area, octet, class, &text) }
    }

    /// A cell without a mark, whose link selects it.
    fn linked_cell(&self, area: &MapArea<'_>, octet: u8, mut class: String, text: &str) -> CellView {
        let prefix = area.cell_prefix(octet);
        let name = actions::name_of(prefix);
        if actions::selected(self.address) == Some(prefix) {
            class.push_str(" selected");
        }

        let description = format!("{name}: {text}");
        CellView {
            name,
            class,
            mark: String::new(),
            description,
            href: self.href(area.zone, prefix),
            printers: 0,
        }
    }

    fn node(&self, id: NodeId) -> Option<&MapNode> {
        self.nodes.iter().find(|node| node.id == id)
    }

    /// The classes and the mark of a cell's main owner. A part that no node works on takes precedence.
    fn owner_look(&self, owners: &OwnerTallies) -> (String, String) {
        let shares = owners.0.iter().map(|(id, tally)| (self.node(*id), tally.ranges));
        let main =
            shares.min_by_key(|(node, ranges)| (node.is_some_and(|node| node.is_online), Reverse(*ranges)));
        let (mut class, mark) = match main.and_then(|(node, _)| node) {
            Some(node) => (node.class(), node.letter.clone()),
            None => ("offline".to_owned(), "!".to_owned()),
        };

        if owners.total().printers > 0 {
            class.push_str(" solid");
        }
        if owners.0.len() > 1 {
            class.push_str(" shared");
        }
        (class, mark)
    }

    fn describe_owners(&self, owners: &OwnerTallies) -> String {
        let name = |id: &NodeId| match self.node(*id) {
            Some(node) if node.is_online => node.name.clone(),
            Some(node) => format!("{} (offline)", node.name),
            None => "none".to_owned(),
        };

        let names = Vec::from_iter(owners.0.keys().map(name));
        format!("{}: {}", if names.len() == 1 { "Node" } else { "Nodes" }, names.join(", "))
    }
}

/// The classes and the mark of a cell by what the search has found.
fn search_look(tally: &SearchTally, is_address: bool) -> (String, String) {
    if tally.printers > 0 {
        let mark = match tally.printers {
            _ if is_address => String::new(),
            printers @ ..1_000 => printers.to_string(),
            printers => format!("{}k", printers / 1_000),
        };
        return ("printers".to_owned(), mark);
    }

    // A cell shows the first probe at once, and is full only after the last.
    let sampled = (tally.sampled * FILL_STEPS / tally.ranges).max(tally.sampled.min(1));
    let probed = tally.probed * FILL_STEPS / (tally.ranges * PROBED_RANGE);
    let life = if tally.live > 0 { " alive" } else { "" };
    (format!("s{sampled} p{probed}{life}"), String::new())
}

fn describe_address(tally: &SearchTally) -> &'static str {
    if tally.printers > 0 {
        "a printer"
    } else if tally.live > 0 {
        "another device answers"
    } else if tally.is_probed() {
        "silent"
    } else {
        "not searched yet"
    }
}

fn describe_ranges(tally: &SearchTally) -> String {
    let mut parts = Vec::new();
    if tally.printers > 0 {
        parts.push(counted(&tally.printers, "printer"));
    }
    match (tally.live, tally.ranges) {
        (0, _) if tally.sampled == 0 => {}
        (0, _) => parts.push("silent".to_owned()),
        (_, 1) => parts.push("live".to_owned()),
        (live, _) => parts.push(counted(&live, "live network")),
    }

    parts.push(if tally.is_probed() {
        "all addresses probed".to_owned()
    } else if tally.sampled == 0 {
        "not searched yet".to_owned()
    } else if tally.sampled < tally.ranges {
        format!("{} of {} networks sampled", grouped(&tally.sampled), grouped(&tally.ranges))
    } else {
        format!("{} % of the addresses probed", (tally.probed * 100 / (tally.ranges * PROBED_RANGE)).max(1))
    });
    parts.join(", ")
}
