//! Parser for a file or a pasted text with networks: a plain list of targets, or a table that an IPAM, a DHCP
//! server or a directory exported.
//!
//! `cells` splits a text into rows, `columns` finds the meaning of each column, and `table` reads the rows.
//!
//! Invariant: a text that is a valid list of targets is read as that list, unless its words are a table's heading.

mod cells;
mod columns;
mod table;

use std::net::Ipv4Addr;

use super::targets::{BadTargetList, TargetKind, TypedTarget, parse_targets};
use super::text::normalize_name;

/// Length limit of a network's name and of its location.
pub const MAX_LABEL_CHARS: usize = 100;

/// The networks of a text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkList {
    /// In the order of the text.
    pub networks: Vec<ListedNetwork>,
    /// The rows of a table that give no network to search.
    pub skipped: Vec<SkippedRow>,
    /// A sentence that tells the user which columns were used. `None` for a plain list.
    pub columns: Option<String>,
    /// Why a plain list may not mean what its author intends.
    pub warning: Option<String>,
}

/// One network of a list or a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedNetwork {
    /// Counted from 1.
    pub line: usize,
    /// Only a plain list has host names.
    pub kind: TargetKind,
    /// Empty if the row has none.
    pub name: String,
    /// Empty if the row has none.
    pub location: String,
}

/// A row of a table that is left out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SkippedRow {
    /// Counted from 1.
    pub line: usize,
    /// The row's network if it is left out on purpose, such as a container. `None` for an unusable row.
    pub network: Option<String>,
    /// The reason, which quotes the row's content.
    pub why: String,
}

/// Parses a list of targets or a table of networks. `is_host` says whether a word is a host name; a text whose words
/// are all targets or host names is a list. If the text is neither, returns its first mistake as a list.
pub fn parse_network_list(text: &str, is_host: impl Fn(&str) -> bool) -> Result<NetworkList, BadTargetList> {
    let list = parse_targets(text);
    let names: Vec<(usize, &str)> = list.iter().flatten().filter_map(host_name).collect();
    if list.is_ok() && names.is_empty() {
        return list.map(plain_list);
    }

    let Some(table) = table::read(text) else {
        table::refuse_empty(text)?;
        return list.map(plain_list);
    };

    // `is_host` may query a name server, so it is not called for the words of a heading.
    let is_heading = |line: usize| table.known_heading_line.is_some_and(|heading| line <= heading);
    let is_list = list.is_ok() && names.iter().all(|(line, name)| !is_heading(*line) && is_host(name));

    if is_list { list.map(plain_list) } else { Ok(table.list) }
}

fn host_name(target: &TypedTarget) -> Option<(usize, &str)> {
    match &target.kind {
        TargetKind::HostName(name, _) => Some((target.line, name)),
        TargetKind::Addresses(_) => None,
    }
}

fn plain_list(targets: Vec<TypedTarget>) -> NetworkList {
    let warning = start_and_end_warning(&targets);
    let network = |TypedTarget { line, kind }| ListedNetwork {
        line,
        kind,
        name: String::new(),
        location: String::new(),
    };

    NetworkList { networks: targets.into_iter().map(network).collect(), warning, ..NetworkList::default() }
}

/// Warns if every line has two ascending addresses of one /16, which may be meant as a range.
fn start_and_end_warning(targets: &[TypedTarget]) -> Option<String> {
    let address = |target: &TypedTarget| match &target.kind {
        TargetKind::Addresses(text) => text.parse::<Ipv4Addr>().ok(),
        TargetKind::HostName(..) => None,
    };
    let ends = |line: &[TypedTarget]| {
        let [first, last] = line else { return None };
        let ends = address(first).zip(address(last));
        ends.filter(|(first, last)| first < last && first.octets()[..2] == last.octets()[..2])
    };

    let lines = targets.chunk_by(|one, other| one.line == other.line);
    let pairs: Vec<(Ipv4Addr, Ipv4Addr)> = lines.map(ends).collect::<Option<_>>()?;
    let (first, last) = pairs.first()?;

    Some(format!(
        "the two columns look like the start and the end of a range, but are read as single addresses: to search \
         all between them, write {first}-{last}, or add the heading line Start,End"
    ))
}

/// A network's name or location as it is stored: on one line, and without control characters.
pub fn clean_label(text: &str) -> String {
    let text = normalize_name(text).replace(char::is_control, " ");
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");

    text.chars().take(MAX_LABEL_CHARS).collect::<String>().trim_end().to_owned()
}

#[cfg(test)]
mod tests;
