//! Reads a table's rows: splits them into sections by heading, finds the network of each row, and lists the rows that
//! are left out.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;

use super::cells::{TextRow, has_address_text, layouts, plain_text, without_comment};
use super::columns::{AddressColumns, Content, Role, TableColumns, role_of, target_of};
use super::{ListedNetwork, NetworkList, SkippedRow, clean_label};
use crate::address::{BadTarget, ScanTarget, has_hosts};
use crate::input::targets::{BadTargetList, TargetKind};
use crate::input::text::fold_word;

/// A table must have its first address within this many rows.
const MAX_TITLE_ROWS: usize = 50;

/// A text that was read as a table.
pub(super) struct ParsedTable {
    pub(super) list: NetworkList,
    /// The line of the first heading, if it has known words.
    pub(super) known_heading_line: Option<usize>,
}

/// A heading with its rows. An Infoblox export has one for each kind of object.
struct Section<'r> {
    heading: &'r [String],
    rows: Vec<&'r TextRow>,
}

/// A usable row.
struct NetworkRow {
    line: usize,
    target: String,
    name: String,
    location: String,
    realm: String,
    is_container: bool,
}

/// Reads the text in the layout that fits it best. Returns `None` if it is not a table.
pub(super) fn read(text: &str) -> Option<ParsedTable> {
    let text = &plain_text(text);
    let mut best: Option<(usize, Vec<TextRow>)> = None;
    for rows in layouts(text) {
        let score = layout_score(&rows);
        if score > best.as_ref().map_or(0, |best| best.0) {
            best = Some((score, rows));
        }
    }

    let (_, rows) = best?;
    read_rows(&rows, text.contains('#'))
}

/// Fails if the text is a table that ends with its heading. The heading's words would otherwise be host names.
pub(super) fn refuse_empty(text: &str) -> Result<(), BadTargetList> {
    let text = plain_text(text);
    if text.lines().map(without_comment).any(has_address_text) {
        return Ok(());
    }

    for rows in layouts(&text) {
        if let Some(last) = rows.last()
            && is_clear_heading(last, rows.len() == 1)
        {
            return Err(BadTargetList { line: last.line, cause: BadTarget::NoRows(row_text(last)) });
        }
    }
    Ok(())
}

/// Whether a row is a heading rather than host names. A word such as `printserver` does not count as known, and
/// one known word is enough only in a text's only row.
fn is_clear_heading(row: &TextRow, is_only_row: bool) -> bool {
    let roles: Vec<Role> = row.cells.iter().map(|cell| role_of(cell).0).collect();
    let known =
        roles.iter().filter(|role| !matches!(role, Role::Unknown | Role::Gateway | Role::Start | Role::End));
    let has_range = roles.contains(&Role::Start) && roles.contains(&Role::End);

    known.count() > 1 || has_range || (is_only_row && roles.contains(&Role::Network))
}

/// Counts the cells of the first rows that are a known heading, addresses or a netmask.
fn layout_score(rows: &[TextRow]) -> usize {
    let first_rows = &rows[..rows.len().min(MAX_TITLE_ROWS)];
    if !first_rows.iter().any(has_addresses) {
        return 0;
    }

    let is_recognised = |cell: &&String| match Content::of(cell) {
        Content::Text => !cell.contains([',', ';', '\t', '|']) && role_of(cell).0 != Role::Unknown,
        Content::Empty | Content::Length => false,
        Content::Prefix | Content::Range | Content::Address | Content::Mask => true,
    };
    first_rows.iter().flat_map(|row| &row.cells).filter(is_recognised).count()
}

fn has_addresses(row: &TextRow) -> bool {
    row.cells.iter().any(|cell| Content::of(cell).is_addresses())
}

/// The number of a row's cells that are known headings, or 0 if any cell looks like an address.
fn known_headings(row: &TextRow) -> usize {
    let is_numeric =
        |cell: &String| cell.starts_with(|c: char| c.is_ascii_digit()) && cell.contains(['.', ':']);
    if row.cells.iter().any(is_numeric) {
        return 0;
    }

    row.cells.iter().filter(|cell| role_of(cell).0 != Role::Unknown).count()
}

/// The position of the heading among the rows before the first address.
fn find_heading(before: &[TextRow]) -> Option<usize> {
    let known = before.iter().enumerate().rev().max_by_key(|(_, row)| known_headings(row));
    if let Some((at, _)) = known.filter(|(_, row)| known_headings(row) > 0) {
        return Some(at);
    }

    // A single unknown word is more often a mistyped host than a heading.
    let is_about_networks = |cell: &str| {
        let word = fold_word(cell);
        !cell.contains('.')
            && ["net", "prefix", "range", "addr", "adres", "vlan"].iter().any(|part| word.contains(part))
    };
    let last = before.last()?;
    let has_no_numbers = last.cells.iter().all(|cell| !cell.starts_with(|c: char| c.is_ascii_digit()));
    let is_heading = has_no_numbers && (last.cells.len() > 1 || is_about_networks(last.cell(0)));
    is_heading.then_some(before.len() - 1)
}

fn read_rows(rows: &[TextRow], has_comments: bool) -> Option<ParsedTable> {
    let first_data = rows.iter().position(has_addresses)?;
    let heading = find_heading(&rows[..first_data]);
    let sections = split_sections(rows, heading);

    let mut list = NetworkList::default();
    let mut usable = Vec::new();
    for Section { heading, rows } in sections {
        let Some(columns) = TableColumns::find(heading, &rows) else {
            let skipped = |row: &&TextRow| unusable(row, format!("“{}” has no network", row_text(row)));
            list.skipped.extend(rows.iter().map(skipped));
            continue;
        };
        if heading.is_empty() && (has_comments || !is_table_without_heading(&columns, &rows)) {
            return None;
        }

        list.columns.get_or_insert_with(|| columns.describe(heading));
        for row in rows {
            match read_row(row, &columns) {
                Ok(network) => usable.push(network),
                Err(why) => list.skipped.push(unusable(row, why)),
            }
        }
    }

    // If no section had addresses, the text is not a table.
    list.columns.as_ref()?;
    keep_leaves(usable, &mut list);
    list.skipped.sort_by_key(|row| row.line);

    let known_heading = heading.map(|at| &rows[at]).filter(|row| known_headings(row) > 0);
    Some(ParsedTable { list, known_heading_line: known_heading.map(|row| row.line) })
}

/// Rows without a heading are a table only if they have names and no unused address columns. Otherwise they are a list
/// with a mistake.
fn is_table_without_heading(columns: &TableColumns, rows: &[&TextRow]) -> bool {
    let used = if matches!(columns.addresses, AddressColumns::Range { .. }) { 2 } else { 1 };
    let is_name = |cell: &str| cell.contains(char::is_alphabetic) && !Content::of(cell).is_addresses();
    let has_name = |row: &&&TextRow| columns.names.iter().any(|column| is_name(row.cell(*column)));

    columns.address_count == used && rows.iter().filter(has_name).count() > 1
}

/// Splits the rows at each heading. In an Infoblox export, a row's first cell names the heading that it belongs to.
fn split_sections(rows: &[TextRow], heading: Option<usize>) -> Vec<Section<'_>> {
    let Some(first) = heading else { return vec![Section { heading: &[], rows: rows.iter().collect() }] };
    let kind_of = |heading: &[String]| Some(fold_word(heading.first()?).strip_prefix("header")?.to_owned());
    let infoblox_start = rows[..first].iter().position(|row| kind_of(&row.cells).is_some());
    let first = infoblox_start.unwrap_or(first);

    let mut sections = vec![Section { heading: &rows[first].cells, rows: Vec::new() }];
    let mut by_kind = BTreeMap::from_iter(kind_of(&rows[first].cells).map(|kind| (kind, 0)));
    for row in &rows[first + 1..] {
        let is_heading =
            row.cells == rows[first].cells || kind_of(&row.cells).is_some() || is_other_heading(row);
        if is_heading {
            by_kind.extend(kind_of(&row.cells).map(|kind| (kind, sections.len())));
            sections.push(Section { heading: &row.cells, rows: Vec::new() });
            continue;
        }

        let at = by_kind.get(&fold_word(row.cell(0))).copied().unwrap_or(sections.len() - 1);
        sections[at].rows.push(row);
    }
    sections
}

/// Whether a row begins a second table: most of its cells are known headings, including one for addresses.
fn is_other_heading(row: &TextRow) -> bool {
    let known = known_headings(row);
    let names_addresses =
        || row.cells.iter().any(|cell| matches!(role_of(cell).0, Role::Network | Role::Start));

    known > 1 && 2 * known > row.cells.len() && names_addresses()
}

fn row_text(row: &TextRow) -> String {
    let filled: Vec<&str> = row.cells.iter().map(String::as_str).filter(|cell| !cell.is_empty()).collect();
    clean_label(&filled.join(", "))
}

fn unusable(row: &TextRow, why: String) -> SkippedRow {
    SkippedRow { line: row.line, network: None, why }
}

fn read_row(row: &TextRow, columns: &TableColumns) -> Result<NetworkRow, String> {
    let target = row_target(row, columns.addresses)?;
    let label =
        |column: &usize| Some(clean_label(common_name(row.cell(*column)))).filter(|text| !text.is_empty());

    let mut places: Vec<String> = columns.locations.iter().filter_map(label).collect();
    places.dedup();
    let is_container = |column: &usize| {
        let kind = fold_word(row.cell(*column));
        ["container", "supernet", "aggregate", "folder"].iter().any(|word| kind.contains(word))
    };

    Ok(NetworkRow {
        line: row.line,
        target,
        name: columns.names.iter().find_map(label).unwrap_or_default(),
        location: clean_label(&places.join(", ")),
        realm: columns.realm.map_or("", |column| row.cell(column)).to_owned(),
        is_container: columns.kinds.iter().any(is_container),
    })
}

/// The first name of a distinguished name, such as `CN=Berlin,CN=Sites,…`. Any other text is unchanged.
fn common_name(text: &str) -> &str {
    let first = text.strip_prefix("CN=").and_then(|rest| rest.split([',', ';']).next());
    first.unwrap_or(text)
}

/// A row's addresses, as a prefix without host bits, a range or one address.
fn row_target(row: &TextRow, columns: AddressColumns) -> Result<String, String> {
    let filled = |column: usize, what: &str| match row.cell(column) {
        "" => Err(format!("“{}” has no {what}", row_text(row))),
        cell => Ok(cell),
    };
    let typed = match columns {
        AddressColumns::One(column) => filled(column, "network")?.to_owned(),
        AddressColumns::WithMask { address, mask } => match filled(address, "network")? {
            whole if matches!(Content::of(whole), Content::Prefix | Content::Range) => whole.to_owned(),
            address => format!("{address}/{}", filled(mask, "netmask")?.trim_start_matches('/')),
        },
        AddressColumns::Range { start, end } => {
            format!("{}-{}", filled(start, "start")?, filled(end, "end")?)
        }
    };

    let typed = clean_label(&typed);
    if !typed.contains(|c: char| c.is_ascii_digit() || c == ':') {
        return Err(format!("“{typed}” is not a network: write it like 10.1.0.0/24"));
    }

    let target = target_of(&typed)?;
    match target.parse::<ScanTarget>().map_err(|error: BadTarget| error.to_string())? {
        ScanTarget::Prefix(prefix, None) => {
            has_hosts(prefix.trunc()).map_err(|why| why.to_string())?;
            Ok(prefix.trunc().to_string())
        }
        ScanTarget::Host(IpAddr::V4(address), None) if address.octets()[3] == 0 => {
            Err(format!("`{address}` has no netmask: write it like {address}/24"))
        }
        _ => Ok(target),
    }
}

/// The prefix of a row that is a network, and not one host.
fn subnet(row: &NetworkRow) -> Option<IpNet> {
    row.target.parse().ok().filter(|prefix: &IpNet| prefix.prefix_len() < prefix.max_prefix_len())
}

/// Adds the rows to the list's networks, except containers, parents of other rows, and duplicates, which are listed as
/// skipped.
fn keep_leaves(mut rows: Vec<NetworkRow>, list: &mut NetworkList) {
    rows.sort_by_key(|row| row.line);
    let subnets: BTreeMap<(&str, IpNet), usize> = rows
        .iter()
        .rev()
        .filter(|row| !row.is_container)
        .filter_map(|row| Some(((row.realm.as_str(), subnet(row)?), row.line)))
        .collect();
    // A prefix sorts right before those inside it.
    let child_of = |row: &NetworkRow| {
        let parent = subnet(row)?;
        let mut following = subnets.range((row.realm.as_str(), parent)..).map(|(key, _)| key);
        let (realm, child) = following.find(|(_, prefix)| *prefix != parent)?;
        (*realm == row.realm && parent.contains(child)).then_some(*child)
    };

    let mut first_lines: BTreeMap<&str, usize> = BTreeMap::new();
    for row in &rows {
        let why = match (row.is_container, child_of(row), first_lines.get(row.target.as_str())) {
            (true, ..) => "is a container".to_owned(),
            (_, Some(child), _) => format!("is the parent of {child}"),
            (_, _, Some(line)) => format!("is in line {line} too"),
            (false, None, None) => {
                first_lines.insert(&row.target, row.line);
                list.networks.push(ListedNetwork {
                    line: row.line,
                    kind: TargetKind::Addresses(row.target.clone()),
                    name: row.name.clone(),
                    location: row.location.clone(),
                });
                continue;
            }
        };

        let why = format!("{} {why}", row.target);
        list.skipped.push(SkippedRow { line: row.line, network: Some(row.target.clone()), why });
    }
}
