//! The numbers of a device's vendor objects, in groups of neighbours, and the labels and types of their table rows.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quire_proto::oid::Oid;
use quire_snmp::SnmpValue;

use crate::mib::family::MAX_TABLE_ROWS;
use crate::mib::{oids, text};
use crate::read::answers::{number, octets, total};
use crate::web::ews::labels;

/// The objects of a group differ only in this many last arcs: a column, and an index of up to three.
const TAIL_ARCS: usize = 4;
/// The arcs of 1.3.6.1.4.1 and the enterprise number.
const ENTERPRISE_ARCS: usize = 7;
/// A row's type is a number up to this.
const MAX_ROW_TYPE: i64 = 9_999;
/// Limit on the columns that are examined on each side of a column of values.
const MAX_COLUMN_DISTANCE: u32 = 16;

/// The objects of a sum.
pub(super) type SumParts = BTreeSet<Oid>;

/// The numbers whose OIDs have the same length, and differ only in their [`tail`].
pub(super) type NumberGroup = BTreeMap<Oid, u64>;

pub(super) struct VendorTree<'a> {
    pub(super) objects: &'a BTreeMap<Oid, SnmpValue>,
    pub(super) groups: BTreeMap<Oid, NumberGroup>,
}

/// A column of values, and the column that says what each row counts.
pub(super) struct KeyedColumn<K> {
    pub(super) values: Oid,
    pub(super) keys: Oid,
    /// The label or type of each cell of `values`.
    pub(super) rows: BTreeMap<Oid, K>,
}

/// The positions in which an OID may differ from the others of its group.
pub(super) fn tail(oid: &Oid) -> Range<usize> {
    let length = oid.arcs().len();
    length.saturating_sub(TAIL_ARCS).max(ENTERPRISE_ARCS)..length
}

/// The OID with `arc` at these positions.
pub(super) fn with_arc(oid: &Oid, positions: impl IntoIterator<Item = usize>, arc: u32) -> Oid {
    let mut arcs = oid.arcs().to_vec();
    for position in positions {
        arcs[position] = arc;
    }
    Oid::new(&arcs)
}

pub(super) fn arcs_at(parts: &SumParts, position: usize) -> BTreeSet<u32> {
    parts.iter().filter_map(|oid| oid.arcs().get(position).copied()).collect()
}

/// The positions whose arc tells the objects of one sum from those of the other.
pub(super) fn separating_positions(one: &SumParts, other: &SumParts) -> Vec<usize> {
    let length = one.first().map_or(0, |oid| oid.arcs().len());
    (ENTERPRISE_ARCS..length).filter(|at| arcs_at(one, *at).is_disjoint(&arcs_at(other, *at))).collect()
}

pub(super) fn means(label: &str, term: &str) -> bool {
    labels::means(label, term) == Ok(true)
}

/// The pages that a value may count. A negative number marks a function that the device lacks, and counts none.
fn page_count(value: &SnmpValue) -> Option<u64> {
    let count = match value {
        SnmpValue::TimeTicks(_) => None,
        SnmpValue::OctetString(bytes) => {
            total(value).filter(|_| bytes.iter().all(|byte| matches!(byte, b'0'..=b'9' | 0)))
        }
        _ => number(value).map(|number| u64::try_from(number).unwrap_or(0)),
    };
    // The limit keeps sums from overflowing.
    count.map(|count| count.min(u32::MAX.into()))
}

impl<'a> VendorTree<'a> {
    pub(super) fn new(objects: &'a BTreeMap<Oid, SnmpValue>) -> VendorTree<'a> {
        let mut groups = BTreeMap::<Oid, NumberGroup>::new();
        for (oid, value) in objects.iter().filter(|(oid, _)| oids::enterprise(oid).is_some()) {
            if let Some(count) = page_count(value) {
                groups.entry(with_arc(oid, tail(oid), 0)).or_default().insert(oid.clone(), count);
            }
        }
        VendorTree { objects, groups }
    }

    pub(super) fn group_of(&self, oid: &Oid) -> Option<&NumberGroup> {
        self.groups.get(&with_arc(oid, tail(oid), 0))
    }

    pub(super) fn sum(&self, parts: &SumParts) -> u64 {
        parts.iter().filter_map(|oid| page_count(self.objects.get(oid)?)).sum()
    }

    /// The labels of the rows of a cell's column. Of several columns of texts, the one that names colour modes wins.
    pub(super) fn labels(&self, cell: &Oid) -> Option<KeyedColumn<String>> {
        let label = |value: &SnmpValue| Some(text::clean(octets(value)?, None).unwrap_or_default());
        let score = |column: &KeyedColumn<String>| {
            let labels: BTreeSet<&String> =
                column.rows.values().filter(|label| label.contains(char::is_alphabetic)).collect();
            (labels.iter().any(|label| means(label, "color")), labels.len())
        };

        self.keyed_columns(cell, label).into_iter().filter(|column| score(column).1 > 1).max_by_key(score)
    }

    /// The types of the rows of a cell's column: an earlier column of small, mostly distinct integers that is not the index.
    pub(super) fn types(&self, cell: &Oid) -> Option<KeyedColumn<i64>> {
        let row_type = |value: &SnmpValue| match value {
            SnmpValue::Integer(_) => number(value).filter(|number| (1..=MAX_ROW_TYPE).contains(number)),
            _ => None,
        };

        self.keyed_columns(cell, row_type).into_iter().find(|column| {
            let index_start = column.values.arcs().len();
            // The parent of a table's columns always ends in 1 (RFC 2578 section 7.10).
            let is_table = column.values.arcs()[index_start - 2] == 1;
            let is_index = column
                .rows
                .iter()
                .all(|(cell, kind)| cell.arcs()[index_start..].iter().any(|arc| i64::from(*arc) == *kind));
            let distinct = column.rows.values().collect::<BTreeSet<_>>().len();
            is_table && !is_index && column.keys < column.values && distinct * 2 > column.rows.len()
        })
    }

    /// The neighbouring columns that have a key for every row. Without the MIB, any arc of the tail may be the column's.
    fn keyed_columns<K>(&self, cell: &Oid, key: impl Fn(&SnmpValue) -> Option<K>) -> Vec<KeyedColumn<K>> {
        let max_rows = usize::from(MAX_TABLE_ROWS);

        let mut found = Vec::new();
        for position in tail(cell) {
            let values = Oid::new(&cell.arcs()[..=position]);
            let following = self.objects.range(values.clone()..).map(|(oid, _)| oid);
            let cells: Vec<&Oid> =
                following.take_while(|oid| oid.starts_with(&values)).take(max_rows).collect();
            let are_scalars = cells.iter().all(|cell| cell.arcs().ends_with(&[0]));
            if are_scalars || !(2..max_rows).contains(&cells.len()) {
                continue;
            }

            let own = cell.arcs()[position];
            let neighbours =
                own.saturating_sub(MAX_COLUMN_DISTANCE)..=own.saturating_add(MAX_COLUMN_DISTANCE);
            for arc in neighbours.filter(|arc| *arc != own) {
                let row = |cell: &&Oid| {
                    Some(((*cell).clone(), key(self.objects.get(&with_arc(cell, [position], arc))?)?))
                };
                if let Some(rows) = cells.iter().map(row).collect() {
                    found.push(KeyedColumn {
                        values: values.clone(),
                        keys: with_arc(&values, [position], arc),
                        rows,
                    });
                }
            }
        }
        found
    }
}
