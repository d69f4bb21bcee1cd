//! Tests that scans do not skip over deleted rows, by RocksDB's own count.

use prost::Message as _;
use quire_coordinator::state;
use quire_coordinator::store::rows::{self, DAY_MS};
use quire_coordinator::store::tables::{Overlay, Table, TableRead as _};
use quire_coordinator::upstream::outbox;
use quire_proto::convert;
use quire_proto::id::NodeId;
use quire_proto::reading::Reading;
use quire_proto::store::command::Kind;
use quire_proto::store::observation::What;
use quire_proto::store::{Ack, Bootstrap, Command, Member, Observation, Record};
use rocksdb::perf::set_perf_stats;
use rocksdb::{PerfContext, PerfMetric, PerfStatsLevel, WriteBatch};
use tempfile::TempDir;

use crate::storage::db::{LiveTables, NodeDb, STATE, state_key};
use crate::storage::spool::Spool;
use crate::storage::tombstones;

/// The deleted rows and outdated values that RocksDB skips while this thread does `work`.
fn skipped_keys<T>(work: impl FnOnce() -> T) -> u64 {
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut context = PerfContext::default();
    context.reset();

    work();
    context.metric(PerfMetric::InternalDeleteSkippedCount)
        + context.metric(PerfMetric::InternalKeySkippedCount)
}

/// A database to which commands are applied on the test's thread.
struct Site {
    store: NodeDb,
    index: u64,
    seq: u64,
}

impl Site {
    fn new(dir: &TempDir) -> Site {
        let mut site = Site { store: NodeDb::open(dir.path()).unwrap(), index: 0, seq: 0 };
        let cluster_version = quire_proto::CLUSTER_VERSION;
        let first = Some(Member { id: 1, cluster_version, ..Member::default() });
        site.apply(
            0,
            Kind::Bootstrap(Bootstrap { cluster_id: vec![7; 16].into(), first, ..Bootstrap::default() }),
        );
        site
    }

    fn apply(&mut self, at_ms: u64, kind: Kind) {
        self.index += 1;
        let tables = LiveTables { store: &self.store, active: 0 };
        let mut overlay = Overlay::new(&tables);
        state::apply(&mut overlay, self.index, &Command { at_ms, kind: Some(kind), ..Command::default() })
            .unwrap();

        let family = self.store.family(STATE[0]).unwrap();
        let mut batch = WriteBatch::default();
        for (table, key, value) in overlay.into_writes() {
            match value {
                Some(value) => batch.put_cf(family, state_key(table, &key), value),
                None => batch.delete_cf(family, state_key(table, &key)),
            }
        }
        self.store.write(batch).unwrap();
    }

    /// Commits one reading of each printer. Their totals fall, so each reading causes an event.
    fn read(&mut self, printers: u64, at_ms: u64) {
        let mut observations = Vec::new();
        for printer in 0..printers {
            self.seq += 1;
            let mut reading = Reading::default();
            reading.facts.serial = Some(format!("CNB100{printer}"));
            reading.counters.total = Some(10_000_000 - self.seq);

            let observation = Observation {
                seq: self.seq,
                unit: "hq:10.0.0.0/16".into(),
                address: format!("10.0.{}.{}:161", printer / 256, printer % 256),
                at_ms,
                what: Some(What::Reading(convert::encode(&reading))),
                ..Observation::default()
            };
            observations.push(observation.encode_to_vec().into());
        }
        self.apply(at_ms, Kind::Record(Record { node: 1, observations }));
    }

    fn count(&self, table: Table) -> usize {
        self.store.view().unwrap().range(table, &[], usize::MAX).unwrap().len()
    }
}

#[test]
fn commits_and_listings_skip_no_expired_readings_events_bases_or_outbox_entries() {
    const PRINTERS: u64 = 40;
    let dir = TempDir::new().unwrap();
    let mut site = Site::new(&dir);
    for week in 1..=30 {
        site.read(PRINTERS, 7 * week * DAY_MS);
    }
    let tables = [Table::Readings, Table::Events, Table::ReadingBases];
    assert!(
        tables.iter().all(|table| site.count(*table) > 100),
        "{:?}",
        tables.map(|table| site.count(table))
    );

    let later_ms = 700 * DAY_MS;
    for minute in 0..20 {
        site.read(PRINTERS, later_ms + minute * 60_000);
    }
    let through = rows::meta(&site.store.view().unwrap()).unwrap().outbox_next - 2;
    site.apply(later_ms, Kind::Ack(Ack { through, ..Ack::default() }));
    assert_eq!(site.count(Table::Readings) as u64, 20 * PRINTERS, "the old readings have expired");

    drop(site.store);
    site.store = NodeDb::open(dir.path()).unwrap();
    let view = site.store.view().unwrap();
    let first_row = |table| skipped_keys(|| view.range(table, &[], 1).unwrap());
    let skipped = [
        ("commit", skipped_keys(|| site.read(1, later_ms + 3_600_000))),
        ("readings", first_row(Table::Readings)),
        ("events", first_row(Table::Events)),
        ("bases", first_row(Table::ReadingBases)),
        ("outbox", skipped_keys(|| outbox::pending_entries(&view, 0, 1).unwrap())),
    ];
    assert!(skipped.iter().all(|(_, keys)| *keys < 20), "{skipped:?}");

    site.read(1, DAY_MS);
    assert_eq!(site.count(Table::Readings) as u64, 20 * PRINTERS + 2, "a late reading is listed");
    site.read(0, later_ms + 3_600_000);
    assert_eq!(site.count(Table::Readings) as u64, 20 * PRINTERS + 1, "and it expires too");
}

#[test]
fn scan_stops_at_its_last_row_and_a_table_that_lost_many_rows_is_compacted() {
    let dir = TempDir::new().unwrap();
    let store = NodeDb::open(dir.path()).unwrap();
    let family = store.family(STATE[0]).unwrap();
    let key = |number| state_key(Table::Units, &rows::number_key(number));
    (0..=10_000).for_each(|number| store.db().put_cf(family, key(number), b"").unwrap());
    for number in 1..=10_000 {
        store.db().delete_cf(family, key(number)).unwrap();
        store.deletions.record(Table::Units);
    }

    let scan = |limit| skipped_keys(|| store.view().unwrap().range(Table::Units, &[], limit).unwrap());
    assert!(scan(2) >= 10_000);
    assert_eq!(scan(1), 0);

    tombstones::compact_if_due(&store).unwrap();
    assert!(scan(2) < 5, "{}", scan(2));
}

#[test]
fn spool_skips_no_trimmed_observations() {
    let dir = TempDir::new().unwrap();
    let spool = Spool::open(&NodeDb::open(dir.path()).unwrap(), NodeId(1), 2_000).unwrap();
    spool.trim(spool.append_all(vec![Observation::default(); 1_000]).unwrap()).unwrap();

    let skipped = skipped_keys(|| {
        let last = spool.append(Observation::default()).unwrap();
        assert_eq!(spool.peek(9).unwrap().len(), 1);
        spool.trim(last).unwrap();
    });
    assert!(skipped < 5, "{skipped}");
}
