//! The reachability page's matrix: a row for each segment and a column for each node.
//!
//! The table is keyed by node, then by the segment's text, and a node may have 100,000 segments. So the keys are
//! scanned for the page's segments, and only their rows are decoded.

use std::collections::BTreeMap;

use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_proto::id::NodeId;
use quire_proto::store::{Member, Reach, ReachRow};
use quire_web::list::SortKey;

use super::listing::order;

/// One page of the matrix.
pub(super) struct ReachMatrix {
    /// The columns: all nodes except witnesses.
    pub(super) nodes: Vec<Member>,
    pub(super) segments: Vec<MatrixRow>,
}

/// One segment, with a cell for each node.
pub(super) struct MatrixRow {
    pub(super) prefix: String,
    /// In the order of the columns. A cell is empty if its node reported nothing.
    pub(super) cells: Vec<MatrixCell>,
}

/// What one node reported about one segment.
#[derive(Clone, Default)]
pub(super) struct MatrixCell {
    /// `down` for a node that is not alive; otherwise see [`reach_label`].
    pub(super) label: String,
    /// The round-trip time, and the packet loss if that is at least 1 %.
    pub(super) detail: String,
}

impl ReachMatrix {
    /// Reads one page of the segments whose text begins with `start`, from the segment `from` on. Also returns the first
    /// segment of the next page.
    pub(super) fn read(
        tables: &impl TableRead,
        start: &str,
        from: &[u8],
        limit: usize,
        is_alive: impl Fn(&Member) -> bool,
    ) -> Result<(ReachMatrix, Option<Vec<u8>>), TableError> {
        let mut nodes = rows::members(tables)?;
        nodes.retain(|node| !node.witness);
        nodes.sort_by_cached_key(|node| SortKey::text(&node.name));

        // Keep the first `limit` segments in address order, and one more that starts the next page.
        let first = order::prefix_order("", &String::from_utf8_lossy(from));
        let mut found: BTreeMap<Vec<u8>, String> = BTreeMap::new();
        for node in &nodes {
            order::scan(tables, Table::Reach, &rows::reach_key(NodeId(node.id), start), |key, _| {
                let segment = String::from_utf8_lossy(&key[size_of::<u64>()..]);
                let position = order::prefix_order("", &segment);
                if from.is_empty() || position >= first {
                    found.insert(position, segment.into_owned());
                }
                if found.len() > limit + 1 {
                    found.pop_last();
                }
            })?;
        }
        let next = found.values().nth(limit).map(|prefix| prefix.clone().into_bytes());

        let mut segments = Vec::new();
        for prefix in found.into_values().take(limit) {
            let cell = |node: &Member| -> Result<MatrixCell, TableError> {
                let row: Option<ReachRow> =
                    tables.row(Table::Reach, &rows::reach_key(NodeId(node.id), &prefix))?;
                Ok(match row.and_then(|row| row.reach) {
                    None => MatrixCell::default(),
                    Some(reach) if is_alive(node) => {
                        MatrixCell { label: reach_label(&reach), detail: rtt_and_loss(&reach) }
                    }
                    Some(_) => MatrixCell { label: "down".to_owned(), detail: String::new() },
                })
            };
            let cells = nodes.iter().map(cell).collect::<Result<_, _>>()?;
            segments.push(MatrixRow { prefix, cells });
        }

        Ok((ReachMatrix { nodes, segments }, next))
    }
}

/// The hop count, or: `yes` if it is unknown, `no` without a route, `silent` if there is a route but known
/// devices do not answer. In a segment wider than the node's links: `inside`, or `own links` if it reaches
/// only those. `part` if routes lead only to parts of the segment.
fn reach_label(reach: &Reach) -> String {
    match reach.hops {
        _ if reach.partly_routed => "part".to_owned(),
        _ if !reach.reachable && !reach.links.is_empty() => "own links".to_owned(),
        _ if !reach.reachable => "no".to_owned(),
        _ if reach.silent => "silent".to_owned(),
        Some(hops) => hops.to_string(),
        None if !reach.links.is_empty() => "inside".to_owned(),
        None => "yes".to_owned(),
    }
}

fn rtt_and_loss(reach: &Reach) -> String {
    let time = reach.rtt_us.map(|us| format!("{} ms", us.div_ceil(1000)));
    let lost = reach.loss_per_mille.map(|loss| loss / 10).filter(|percent| *percent > 0);
    let lost = lost.map(|percent| format!("{percent} % lost"));
    time.into_iter().chain(lost).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use quire_coordinator::store::tables::MemoryTables;

    use super::*;

    fn tables() -> MemoryTables {
        let mut tables = MemoryTables::default();
        tables.change(|tables| {
            for (id, witness) in [(1, false), (2, true), (3, false)] {
                let member = Member { id, name: format!("n{id}"), witness, ..Member::default() };
                tables.put(Table::Members, &rows::number_key(id), &member);
            }

            let routes = [
                (1, "10.1.0.0/24", Some(0), true),
                (1, "10.2.0.0/24", None, true),
                (1, "10.3.0.0/24", Some(2), false),
                (3, "10.2.0.0/24", Some(12), true),
                (3, "192.168.0.0/24", None, false),
            ];
            for (node, segment, hops, reachable) in routes {
                let reach =
                    Reach { segment: segment.into(), hops, reachable, measured_at_ms: 1, ..Reach::default() };
                let row = ReachRow { node, reach: Some(reach) };
                tables.put(Table::Reach, &rows::reach_key(NodeId(node), segment), &row);
            }
        });
        tables
    }

    /// Returns each row of a page as a line of text, and the first segment of the next page.
    fn read_page(start: &str, from: &str, limit: usize) -> (Vec<String>, Option<String>) {
        let (matrix, next) = ReachMatrix::read(&tables(), start, from.as_bytes(), limit, |_| true).unwrap();
        let line = |segment: &MatrixRow| {
            let labels: Vec<&str> = segment.cells.iter().map(|cell| cell.label.as_str()).collect();
            format!("{} {}", segment.prefix, labels.join("|"))
        };
        (matrix.segments.iter().map(line).collect(), next.map(|next| String::from_utf8(next).unwrap()))
    }

    #[test]
    fn reachability_matrix_has_a_column_per_non_witness_node_and_shows_dead_ones_down() {
        let all = ["10.1.0.0/24 0|", "10.2.0.0/24 yes|12", "10.3.0.0/24 no|", "192.168.0.0/24 |no"];
        assert_eq!(read_page("", "", 4), (all.map(str::to_owned).to_vec(), None));

        let (matrix, _) = ReachMatrix::read(&tables(), "", &[], 4, |node| node.id == 3).unwrap();
        let names: Vec<&str> = matrix.nodes.iter().map(|node| node.name.as_str()).collect();
        assert_eq!(names, ["n1", "n3"]);
        let labels = matrix.segments[1].cells.iter().map(|cell| cell.label.as_str());
        assert!(labels.eq(["down", "12"]), "what a node said before it went down counts no longer");
    }

    #[test]
    fn reachability_matrix_shows_known_rtt_and_shows_loss_only_from_one_percent() {
        let text =
            |rtt_us, loss_per_mille| rtt_and_loss(&Reach { rtt_us, loss_per_mille, ..Reach::default() });
        assert_eq!(text(Some(11_400), Some(25)), "12 ms, 2 % lost");
        assert_eq!(text(Some(300), Some(9)), "1 ms");
        assert_eq!(text(None, None), "");
    }

    #[test]
    fn reachability_matrix_paging_and_search_cover_the_segments_of_all_nodes() {
        let mut lines = Vec::new();
        let mut from = String::new();
        loop {
            let (page, next) = read_page("", &from, 1);
            assert_eq!(page.len(), 1);
            lines.extend(page);
            match next {
                Some(next) => from = next,
                None => break,
            }
        }

        assert_eq!(lines, read_page("", "", 4).0);
        assert_eq!(
            read_page("10.", "10.2.0.0/24", 1),
            (lines[1..2].to_vec(), Some("10.3.0.0/24".to_owned()))
        );
        assert_eq!(read_page("10.", "10.3.0.0/24", 1), (lines[2..3].to_vec(), None));
        assert_eq!(read_page("172.", "", 4), (Vec::new(), None));
    }
}
