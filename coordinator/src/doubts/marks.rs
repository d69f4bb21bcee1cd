//! The networks and addresses that an operator has marked as having no printers. They are still searched.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{MarkNoPrinters, NoPrinterMark, NoPrinterMarks};

use crate::network::ip_set::IpSet;
use crate::settings::name_list;
use crate::store::outcome::{audit, refuse};
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};

/// The row's key in [`Table::Meta`].
const KEY: &[u8] = b"no-printers";

/// Limit on the marks, which share one row. Further ones are refused.
pub(super) const MAX_MARKS: usize = 10_000;

/// All marks, ordered by address.
pub fn list(tables: &impl TableRead) -> Result<Vec<NoPrinterMark>, TableError> {
    Ok(tables.row::<NoPrinterMarks>(Table::Meta, KEY)?.unwrap_or_default().marks)
}

/// The marks that apply in one zone.
pub(super) struct ZoneMarks {
    pub(super) all: IpSet,
    /// Those of single addresses. Only they hold in a range in which printers were found.
    pub(super) hosts: IpSet,
}

impl ZoneMarks {
    pub(super) fn new(marks: &[NoPrinterMark], zone: &str) -> ZoneMarks {
        let in_zone = marks.iter().filter(|mark| mark.zone.is_empty() || mark.zone == zone);
        let mut prefixes: Vec<IpNet> = in_zone.filter_map(|mark| mark.prefix.parse().ok()).collect();
        let all = IpSet::of(&prefixes);

        prefixes.retain(|prefix| prefix.prefix_len() == prefix.max_prefix_len());
        ZoneMarks { all, hosts: IpSet::of(&prefixes) }
    }
}

pub(crate) fn apply(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    command: &MarkNoPrinters,
) -> Result<Answer, TableError> {
    let parsed = command.prefixes.iter().map(|text| Some(text.parse::<IpNet>().ok()?.trunc()));
    let Some(prefixes) = parsed.collect::<Option<BTreeSet<_>>>().filter(|prefixes| !prefixes.is_empty())
    else {
        return Ok(refuse("name a network, such as 10.1.0.0/24"));
    };
    let names = name_list(prefixes.iter().map(IpNet::to_string).collect());

    let keyed = |mark: NoPrinterMark| Some(((mark.prefix.parse::<IpNet>().ok()?, mark.zone.clone()), mark));
    let mut marks: BTreeMap<_, _> = list(tables)?.into_iter().filter_map(keyed).collect();
    let count_before = marks.len();

    let what = if command.remove {
        let is_in_zone = |zone: &str| command.zone.is_empty() || zone == command.zone;
        marks.retain(|(prefix, zone), _| !(prefixes.contains(prefix) && is_in_zone(zone)));
        format!("removed the mark “no printers” from {names}")
    } else {
        for prefix in prefixes {
            let zone = command.zone.clone();
            let mark = NoPrinterMark { prefix: prefix.to_string(), zone, by: command.by.clone(), at_ms };
            marks.insert((prefix, command.zone.clone()), mark);
        }
        format!("marked {names} as having no printers")
    };

    if command.remove && marks.len() == count_before {
        return Ok(refuse(format!("{names} has no mark: name a network from the list of the marked ones")));
    }
    if marks.len() > MAX_MARKS {
        return Ok(refuse(format!(
            "at most {MAX_MARKS} networks can be marked: replace some by a wider one"
        )));
    }

    tables.put(Table::Meta, KEY, &NoPrinterMarks { marks: marks.into_values().collect() });
    audit(tables, index, at_ms, &command.by, what.clone());
    Ok(Answer::Changes(what))
}
