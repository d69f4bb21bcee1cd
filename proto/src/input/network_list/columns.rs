//! Finds the meaning of a table's columns from their headings and their content.

use std::cmp::Reverse;
use std::net::{IpAddr, Ipv4Addr};

use super::cells::TextRow;
use crate::input::targets::canonical_target;
use crate::input::text::fold_word;

/// The number of rows whose content decides what a column holds.
const SAMPLE_ROWS: usize = 200;
/// Further columns are ignored.
const MAX_COLUMNS: usize = 200;

/// The meaning of a column according to its heading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    Network,
    Mask,
    Start,
    End,
    /// An address that is not searched: a gateway, a server, or the parent network.
    Gateway,
    Name,
    Location,
    /// May say that the row is a container.
    Kind,
    /// A VRF or network view: a separate address space, so the same prefix may occur in several.
    Realm,
    Unknown,
}

/// Known headings, as [`fold_word`] normalises them. Name headings are in order of preference, and location headings
/// from the widest to the narrowest.
const HEADINGS: [(Role, &str); 8] = [
    (
        Role::Network,
        "prefix prefixes network networks subnet subnets cidr address addresses ip ips ipv4 ipaddress ipaddresses \
         networkaddress subnetaddress networkid subnetid scopeid scopeaddress ipprefix ipv4prefix ipsubnet ipnetwork \
         networkcidr subnetcidr cidrblock addressprefix addressrange range ranges iprange target targets netz netzwerk \
         subnetz adresse ipadresse netzadresse bereichsid reseau sousreseau red subred",
    ),
    (Role::Mask, "prefixlength prefixlen length bits prefixlange"),
    (
        Role::Start,
        "from von first firstip firstaddress firsthost firstusable ipfrom fromip fromaddress debut",
    ),
    (Role::End, "to bis last lastip lastaddress lasthost lastusable ipto toip toaddress fin"),
    (
        Role::Name,
        "name networkname subnetname scopename displayname bezeichnung nom nombre description beschreibung descripcion \
         comment comments kommentar label vlanname vlan notes",
    ),
    (
        Role::Location,
        "site sitename easite siteobject adsite scope standort campus city building eabuilding gebaude location \
         ealocation ort emplacement ubicacion floor etage room",
    ),
    (Role::Kind, "status state type kind objecttype"),
    (Role::Realm, "vrf networkview"),
];

/// Substrings of headings, tried in this order if no whole heading matches.
const HEADING_PARTS: [(Role, &str); 4] = [
    (
        Role::Gateway,
        "gateway router broadcast dns server nexthop parent supernet container member relay helper",
    ),
    (Role::Mask, "mask masque mascara"),
    (Role::Start, "start begin anfang"),
    (Role::End, "endrange endip endaddr ending ende rangeend ipend"),
];

/// The role of a heading, and its rank among the headings of that role.
pub(super) fn role_of(heading: &str) -> (Role, usize) {
    let word = fold_word(heading);
    let whole = HEADINGS.iter().find_map(|(role, words)| {
        let rank = words.split_whitespace().position(|known| known == word)?;
        Some((*role, rank))
    });
    let by_part = || HEADING_PARTS.iter().find(|(_, parts)| parts.split(' ').any(|part| word.contains(part)));

    match word.as_str() {
        "end" => (Role::End, 0),
        "gw" => (Role::Gateway, 0),
        // In an Infoblox export, the column with a heading such as `header-network` holds each row's kind.
        _ if word.starts_with("header") => (Role::Kind, 0),
        _ => whole.or_else(|| by_part().map(|(role, _)| (*role, 0))).unwrap_or((Role::Unknown, 0)),
    }
}

/// What a cell holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Content {
    Prefix,
    Range,
    Address,
    Mask,
    /// A number that may be a prefix length.
    Length,
    Text,
    Empty,
}

impl Content {
    pub(super) fn of(cell: &str) -> Content {
        let is_mask = |mask: Ipv4Addr| matches!(mask.octets()[0], 0 | 255);
        if cell.is_empty() {
            return Content::Empty;
        }
        if cell.trim_start_matches('/').parse::<u8>().is_ok_and(|length| length <= 128) {
            return Content::Length;
        }
        if cell.parse().is_ok_and(is_mask) {
            return Content::Mask;
        }

        match target_of(cell) {
            Ok(target) if target.parse::<IpAddr>().is_ok() => Content::Address,
            Ok(target) if target.contains('-') => Content::Range,
            Ok(_) => Content::Prefix,
            Err(_) => Content::Text,
        }
    }

    pub(super) fn is_addresses(self) -> bool {
        matches!(self, Content::Prefix | Content::Range | Content::Address)
    }
}

/// The one address, prefix or range in a cell. NetBox indents a child prefix with dots.
pub(super) fn target_of(cell: &str) -> Result<String, String> {
    canonical_target(cell.trim_start_matches(['•', '·', ' ']))
}

/// One column with the content of its first rows.
struct SampledColumn {
    index: usize,
    role: Role,
    rank: usize,
    contents: Vec<Content>,
}

impl SampledColumn {
    /// Whether at least half of the column's non-empty cells have the wanted content.
    fn holds(&self, is_wanted: impl Fn(Content) -> bool) -> bool {
        let wanted = self.contents.iter().filter(|content| is_wanted(**content)).count();
        let filled = self.contents.iter().filter(|content| **content != Content::Empty).count();
        wanted > 0 && 2 * wanted >= filled
    }

    fn has_addresses(&self) -> bool {
        match self.role {
            Role::Gateway | Role::Mask => false,
            Role::Network | Role::Start | Role::End => {
                self.contents.iter().any(|content| content.is_addresses())
            }
            _ => self.holds(Content::is_addresses),
        }
    }

    fn has_masks(&self) -> bool {
        let may_be_length = matches!(self.role, Role::Mask | Role::Network);
        self.holds(|content| content == Content::Mask || (may_be_length && content == Content::Length))
    }
}

/// Where a row has its addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AddressColumns {
    One(usize),
    WithMask { address: usize, mask: usize },
    Range { start: usize, end: usize },
}

/// The columns that are used.
#[derive(Clone, Debug)]
pub(super) struct TableColumns {
    pub(super) addresses: AddressColumns,
    /// The first of these cells that is not empty is a row's name.
    pub(super) names: Vec<usize>,
    /// These cells are joined to form the location.
    pub(super) locations: Vec<usize>,
    pub(super) kinds: Vec<usize>,
    pub(super) realm: Option<usize>,
    /// The number of columns with addresses, including unused ones.
    pub(super) address_count: usize,
}

impl TableColumns {
    /// Chooses the columns to use. Returns `None` if no column has addresses. `heading` may be empty.
    pub(super) fn find(heading: &[String], rows: &[&TextRow]) -> Option<TableColumns> {
        let sample = &rows[..rows.len().min(SAMPLE_ROWS)];
        let width = sample.iter().map(|row| row.cells.len()).max()?.min(MAX_COLUMNS);
        let sampled = |index: usize| {
            let (role, rank) = heading.get(index).map_or((Role::Unknown, 0), |heading| role_of(heading));
            let contents = sample.iter().map(|row| Content::of(row.cell(index))).collect();
            SampledColumn { index, role, rank, contents }
        };
        let columns: Vec<SampledColumn> = (0..width).map(sampled).collect();

        let with_role = |role: Role| {
            let mut found: Vec<&SampledColumn> =
                columns.iter().filter(|column| column.role == role).collect();
            found.retain(|column| !column.has_addresses());
            found.sort_by_key(|column| column.rank);
            found.into_iter().map(|column| column.index).collect::<Vec<_>>()
        };
        let mut names = with_role(Role::Name);
        let locations = with_role(Role::Location);
        if names.is_empty() && columns.iter().all(|column| column.role == Role::Unknown) {
            let text = columns.iter().find(|column| column.holds(|content| content == Content::Text));
            names.extend(text.map(|column| column.index));
        }

        Some(TableColumns {
            addresses: address_columns(&columns)?,
            names,
            locations,
            kinds: with_role(Role::Kind),
            realm: with_role(Role::Realm).first().copied(),
            address_count: columns.iter().filter(|column| column.has_addresses()).count(),
        })
    }

    /// The sentence that tells a user which columns are used.
    pub(super) fn describe(&self, heading: &[String]) -> String {
        let title = |column: &usize| match heading.get(*column).filter(|text| !text.is_empty()) {
            Some(text) => format!("“{}”", super::clean_label(text)),
            None => format!("column {}", column + 1),
        };
        let titles = |columns: &[usize], word: &str| columns.iter().map(title).collect::<Vec<_>>().join(word);

        let mut text = match self.addresses {
            AddressColumns::One(column) => format!("Networks are read from {}", title(&column)),
            AddressColumns::WithMask { address, mask } => {
                format!("Networks are read from {}", titles(&[address, mask], " and "))
            }
            AddressColumns::Range { start, end } => {
                format!("Ranges are read from {}", titles(&[start, end], " to "))
            }
        };
        if !self.names.is_empty() {
            text += &format!(", names from {}", titles(&self.names, " or "));
        }
        if !self.locations.is_empty() {
            text += &format!(", locations from {}", titles(&self.locations, " and "));
        }
        text + "."
    }
}

/// Chooses the columns that hold the addresses. A whole network is preferred to a range in the same row, because
/// printers often have fixed addresses outside a DHCP pool.
fn address_columns(columns: &[SampledColumn]) -> Option<AddressColumns> {
    let (bounds, others): (Vec<&SampledColumn>, Vec<&SampledColumn>) = columns
        .iter()
        .filter(|column| column.has_addresses())
        .partition(|column| matches!(column.role, Role::Start | Role::End));
    let bound_column =
        |role: Role| bounds.iter().find(|column| column.role == role).map(|column| column.index);
    let range = bound_column(Role::Start).zip(bound_column(Role::End));
    let range = range.map(|(start, end)| AddressColumns::Range { start, end });
    let mask = columns.iter().find(|column| column.has_masks()).map(|column| column.index);

    let preference = |column: &&&SampledColumn| {
        let is_prefix = column.holds(|content| content == Content::Prefix);
        let is_range = column.holds(|content| content == Content::Range);
        (is_prefix, !is_range, column.role == Role::Network, Reverse(column.index))
    };
    let Some(best) = others.iter().max_by_key(preference) else {
        let with_mask = bound_column(Role::Start).zip(mask);
        return range.or(with_mask.map(|(address, mask)| AddressColumns::WithMask { address, mask }));
    };

    let is_single = |column: &SampledColumn| column.holds(|content| content == Content::Address);
    if let Some(mask) = mask {
        return Some(AddressColumns::WithMask { address: best.index, mask });
    }
    if !is_single(best) {
        return Some(AddressColumns::One(best.index));
    }

    let has_ranges = |column: &&&SampledColumn| column.holds(|content| content == Content::Range);
    let whole_range = others.iter().find(has_ranges).map(|column| AddressColumns::One(column.index));
    let unnamed_pair = match others[..] {
        [start, end]
            if [start, end].iter().all(|column| column.role == Role::Unknown && is_single(column)) =>
        {
            Some(AddressColumns::Range { start: start.index, end: end.index })
        }
        _ => None,
    };
    range.or(whole_range).or(unnamed_pair).or(Some(AddressColumns::One(best.index)))
}
