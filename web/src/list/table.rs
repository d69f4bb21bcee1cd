//! Searching, sorting and paging of a list that fits in memory.

use std::cmp::Reverse;
use std::collections::HashSet;
use std::net::IpAddr;

use serde::Serialize;
use serde_json::Value;

use super::{ListAddress, ListPage, ListPager, TableColumn, TableHead};
use crate::search;

/// What a row is ordered by in one column.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SortKey {
    /// Sorts before all values.
    Absent,
    Number(i128),
    /// Made by [`SortKey::text`].
    Text(Vec<u8>),
}

impl SortKey {
    /// A key that ignores case and compares the numbers within the text by value.
    pub fn text(text: &str) -> SortKey {
        if text.is_empty() { SortKey::Absent } else { SortKey::Text(natural_key(&text.to_lowercase())) }
    }

    pub fn number(number: Option<impl Into<i128>>) -> SortKey {
        number.map_or(SortKey::Absent, |number| SortKey::Number(number.into()))
    }

    /// An address in numeric order, IPv4 before IPv6.
    pub fn address(ip: Option<IpAddr>) -> SortKey {
        match ip {
            None => SortKey::Absent,
            Some(IpAddr::V4(ip)) => SortKey::Number(ip.to_bits().into()),
            Some(IpAddr::V6(ip)) => SortKey::Text(ip.octets().into()),
        }
    }

    fn from_json(value: &Value) -> SortKey {
        let number = value.as_i64().or(value.as_bool().map(i64::from));
        if number.is_some() { SortKey::number(number) } else { SortKey::text(&search_text(value)) }
    }
}

/// The matching rows of a list, in order.
#[derive(Debug)]
pub struct ListTable<T> {
    rows: Vec<T>,
    /// What the request asked for.
    pub address: ListAddress,
    columns: &'static [TableColumn],
}

impl<T> Default for ListTable<T> {
    fn default() -> Self {
        ListTable { rows: Vec::new(), address: ListAddress::default(), columns: &[] }
    }
}

impl<T: Serialize> ListTable<T> {
    /// Searches and sorts rows by their JSON, so a column is named by its key in the API. A row is kept if all words of
    /// the search occur in its texts.
    pub fn new(mut rows: Vec<T>, address: ListAddress, columns: &'static [TableColumn]) -> Self {
        let json = |row: &T| serde_json::to_value(row).unwrap_or_default();
        let terms = search::terms(address.value("q"));
        if !terms.is_empty() {
            rows.retain(|row| {
                let text = search_text(&json(row));
                terms.iter().all(|term| search::contains(&text, term))
            });
        }

        ListTable::sorted(rows, address, columns, |row, column| SortKey::from_json(&json(row)[column]))
    }
}

impl<T> ListTable<T> {
    /// Sorts rows that are already filtered, for lists too long to be turned into JSON. `key` gives a row's sort key
    /// in a column. If no column is chosen, the rows keep their order.
    pub fn sorted(
        mut rows: Vec<T>,
        address: ListAddress,
        columns: &'static [TableColumn],
        key: impl Fn(&T, &str) -> SortKey,
    ) -> Self {
        let column = address.value("sort");
        if !column.is_empty() && columns.iter().any(|known| known.0 == column) {
            if address.is_descending() {
                rows.sort_by_cached_key(|row| Reverse(key(row, column)));
            } else {
                rows.sort_by_cached_key(|row| key(row, column));
            }
        }

        ListTable { rows, address, columns }
    }

    /// Whether the query may hide rows.
    pub fn is_filtered(&self) -> bool {
        self.address.has_any(["q", "site", "customer", "managed"])
    }

    /// The matching rows of all pages.
    pub fn all_rows(&self) -> &[T] {
        &self.rows
    }

    /// The matching rows of all pages, for a download.
    pub fn into_rows(self) -> Vec<T> {
        self.rows
    }

    /// The rows of the current page.
    pub fn rows(&self) -> &[T] {
        self.page().of(&self.rows)
    }

    fn page(&self) -> ListPage {
        self.address.page().within(self.rows.len() as u64)
    }

    pub fn heads(&self) -> Vec<TableHead> {
        self.columns.iter().map(|column| self.address.head(column)).collect()
    }

    /// The links to the previous and the next page.
    pub fn pager(&self) -> ListPager {
        let page = self.page();
        self.address.pager(page, self.rows.len() > (page.offset + page.limit) as usize)
    }

    /// Which rows are shown: `7 devices`, or `101 to 200 of 2 042 devices`.
    pub fn extent(&self, thing: &str) -> String {
        let all = crate::counted(&(self.rows.len() as u64), thing);
        if self.rows().len() == self.rows.len() {
            return all;
        }

        let offset = u64::from(self.page().offset);
        let first = crate::grouped(&(offset + 1));
        let last = crate::grouped(&(offset + self.rows().len() as u64));
        format!("{first} to {last} of {all}")
    }
}

/// The options of a filter: "All", then each distinct value in order. They always include `chosen`.
pub fn filter_options<'v>(values: impl Iterator<Item = &'v str>, chosen: &'v str) -> Vec<(String, String)> {
    let values: HashSet<&str> = values.chain([chosen]).filter(|value| !value.is_empty()).collect();
    let mut values = Vec::from_iter(values);
    values.sort_by_cached_key(|value| (SortKey::text(value), *value));

    let options = values.into_iter().map(|value| (value.to_owned(), value.to_owned()));
    std::iter::once((String::new(), "All".to_owned())).chain(options).collect()
}

/// All strings in a value, in lower case.
fn search_text(value: &Value) -> String {
    match value {
        Value::String(text) => search::fold(text),
        Value::Array(items) => items.iter().map(search_text).collect::<Vec<_>>().join("\n"),
        Value::Object(fields) => fields.values().map(search_text).collect::<Vec<_>>().join("\n"),
        Value::Null | Value::Bool(_) | Value::Number(_) => String::new(),
    }
}

/// A key by which numbers within a text compare by their value: version 0.9 comes before 0.10.
pub fn natural_key(text: &str) -> Vec<u8> {
    let mut key = Vec::with_capacity(text.len() + 8);
    for run in text.as_bytes().chunk_by(|one, other| one.is_ascii_digit() && other.is_ascii_digit()) {
        if run[0].is_ascii_digit() {
            // The length comes first, because a longer number is larger.
            key.extend([b'0', u8::try_from(run.len()).unwrap_or(u8::MAX)]);
        }
        key.extend(run);
    }
    key
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn in_memory_list_is_searched_then_sorted_then_paged() {
        let view = |page: u32| {
            let uri = format!("/list?q=+%C3%A4RZ&sort=n&desc=true&page={page}").parse().unwrap();
            let rows = (0..300).map(|n| json!({"name": if n % 2 == 0 { "Ärzte" } else { "other" }, "n": n}));
            let columns = &[("name", "Name", ""), ("n", "Number", "")];
            ListTable::new(rows.collect(), ListAddress::of(&uri).unwrap(), columns)
        };

        let first = view(0);
        assert_eq!(
            (first.rows().len(), &first.rows()[0]["n"], first.pager().previous),
            (100, &json!(298), None)
        );
        assert_eq!(first.pager().next.unwrap(), "/list?q=%20%C3%A4RZ&sort=n&desc=true&page=1");

        let last = view(u32::MAX);
        assert_eq!((last.rows().len(), &last.rows()[0]["n"], last.pager().next), (50, &json!(98), None));
        assert_eq!(last.extent("row"), "101 to 150 of 150 rows");
    }

    #[test]
    fn list_sorting_orders_numbers_within_text_by_value() {
        assert!(["", "10.1.9.0", "10.1.10.0", "floor 2", "Floor 10"].map(SortKey::text).is_sorted());
    }
}
