//! The cluster page's cache of the nodes that alone reach some printers. The page is live, and a count reads all units.

use std::time::Instant;

use parking_lot::Mutex;
use quire_cluster::{Cluster, clock};
use quire_coordinator::planner::{NodeView, OnlyReader, OnlyReaders};
use quire_coordinator::schedule::pacing;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_proto::id::Millis;
use quire_proto::store::Member;

#[derive(Default)]
pub(crate) struct OnlyReaderCache(Mutex<Option<Counted>>);

struct Counted {
    nodes: Vec<NodeView>,
    valid_until: Instant,
    readers: Vec<OnlyReader>,
}

impl OnlyReaderCache {
    /// Counts again when a node's state has changed, and otherwise as often as the site's size allows.
    pub(crate) fn get(&self, cluster: &Cluster) -> Result<Vec<OnlyReader>, TableError> {
        let tables = cluster.view();
        let meta = rows::meta(&tables)?;
        let node = |member: &Member| {
            NodeView::of(member, rows::node_liveness(&meta, member.id).is_some(), Millis(0))
        };
        let nodes: Vec<NodeView> = rows::members(&tables)?.iter().map(node).collect();

        let now = clock::monotonic();
        let mut cached = self.0.lock();
        if let Some(counted) =
            cached.as_ref().filter(|counted| counted.nodes == nodes && now < counted.valid_until)
        {
            return Ok(counted.readers.clone());
        }

        let settings = cluster.settings().ok().flatten().unwrap_or_default();
        let readers = OnlyReaders::count(&tables, &settings)?;
        let row_count = meta.devices + cluster.with_unit_totals(|totals| totals.row_count())?;
        let valid_until = now + pacing::scan_interval(row_count);

        *cached = Some(Counted { nodes, valid_until, readers: readers.clone() });
        Ok(readers)
    }
}
