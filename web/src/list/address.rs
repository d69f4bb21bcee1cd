//! The address of a list: its parameters, and the links that sort, page and download it.

use axum::extract::Query;
use axum::http::Uri;
use serde::de::DeserializeOwned;

use super::{ListPage, PAGE_ROWS, percent_encode};

/// Parameters that a link to another view of the list does not keep.
const TRANSIENT_KEYS: [&str; 5] = ["page", "after", "before", "format", "job"];

/// A column: its JSON key, its heading, and its CSS class. Without a key it cannot be sorted.
pub type TableColumn = (&'static str, &'static str, &'static str);

/// A column's heading.
#[derive(Debug)]
pub struct TableHead {
    /// Its text.
    pub label: &'static str,
    /// Its CSS class.
    pub class: &'static str,
    /// Sorts by this column; empty if it cannot.
    pub href: String,
    /// The value of `aria-sort`.
    pub sorted: &'static str,
}

/// The links to the pages beside one.
#[derive(Debug)]
pub struct ListPager {
    /// `None` on the first page.
    pub previous: Option<String>,
    /// `None` on the last page.
    pub next: Option<String>,
}

/// The path and the parameters of a list. An empty parameter, which a form sends for "any", counts as absent.
#[derive(Clone, Debug, Default)]
pub struct ListAddress {
    /// Without the query.
    pub path: String,
    pairs: Vec<(String, String)>,
}

/// Why the parameters of a list cannot be read.
#[derive(Debug)]
pub struct BadListQuery(pub String);

fn parse_query<T: DeserializeOwned>(uri: &Uri) -> Result<T, BadListQuery> {
    Query::try_from_uri(uri).map(|query| query.0).map_err(|error| BadListQuery(error.body_text()))
}

fn encode<'p>(pairs: impl Iterator<Item = (&'p str, &'p str)>) -> String {
    let pairs = pairs.map(|(key, value)| format!("{}={}", percent_encode(key), percent_encode(value)));
    pairs.collect::<Vec<_>>().join("&")
}

impl ListAddress {
    /// The address that a request names.
    ///
    /// # Errors
    /// When the query is malformed.
    pub fn of(uri: &Uri) -> Result<Self, BadListQuery> {
        let mut pairs: Vec<(String, String)> = parse_query(uri)?;
        pairs.retain(|(_, value)| !value.trim().is_empty());
        Ok(ListAddress { path: uri.path().to_owned(), pairs })
    }

    /// The same parameters at another path.
    #[must_use]
    pub fn at(&self, path: &str) -> Self {
        ListAddress { path: path.to_owned(), pairs: self.pairs.clone() }
    }

    /// The parameters that `T` has. The route table has refused those that an API route does not take.
    ///
    /// # Errors
    /// When a value does not fit its field.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, BadListQuery> {
        let query = encode(self.pairs.iter().map(|(key, value)| (key.as_str(), value.as_str())));
        let too_long = |_| BadListQuery("the query is too long".to_owned());
        parse_query(&format!("/?{query}").parse().map_err(too_long)?)
    }

    /// Empty if it is absent.
    pub fn value(&self, key: &str) -> &str {
        self.pairs.iter().find(|pair| pair.0 == key).map_or("", |pair| &pair.1)
    }

    /// Whether any of these parameters is given.
    pub fn has_any<'k>(&self, keys: impl AsRef<[&'k str]>) -> bool {
        self.pairs.iter().any(|pair| keys.as_ref().iter().any(|key| *key == pair.0))
    }

    /// Sets a parameter for all links. An empty value removes it.
    pub fn set(&mut self, key: &str, value: &str) {
        match self.pairs.iter_mut().find(|pair| pair.0 == key) {
            Some(pair) => value.clone_into(&mut pair.1),
            None => self.pairs.push((key.to_owned(), value.to_owned())),
        }
        self.pairs.retain(|pair| !pair.1.is_empty());
    }

    /// The parameters that a form must send along, beside the `fields` that it has.
    pub fn kept<'k>(&self, fields: impl AsRef<[&'k str]>) -> Vec<(&str, &str)> {
        let pairs = self.pairs.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        pairs
            .filter(|(key, _)| TRANSIENT_KEYS.iter().chain(fields.as_ref()).all(|other| other != key))
            .collect()
    }

    /// The query of the list's beginning, with some values replaced. An empty value removes its key.
    pub fn query(&self, changes: &[(&str, &str)]) -> String {
        let changed: Vec<&str> = changes.iter().map(|change| change.0).collect();
        encode(
            self.kept(changed)
                .into_iter()
                .chain(changes.iter().copied().filter(|change| !change.1.is_empty())),
        )
    }

    /// The path with [`Self::query`].
    pub fn href(&self, changes: &[(&str, &str)]) -> String {
        format!("{}?{}", self.path, self.query(changes)).trim_end_matches('?').to_owned()
    }

    /// The address of the list's beginning without these parameters.
    pub fn without<'k>(&self, keys: impl AsRef<[&'k str]>) -> String {
        self.href(&keys.as_ref().iter().map(|key| (*key, "")).collect::<Vec<_>>())
    }

    /// The address of the list's beginning with no other parameters than these.
    pub fn only(&self, keys: &[&str]) -> String {
        let others = self.pairs.iter().map(|pair| pair.0.as_str()).filter(|key| !keys.contains(key));
        self.without(others.collect::<Vec<_>>())
    }

    /// The address of the page that is shown.
    pub fn current_href(&self) -> String {
        self.href(&[("page", self.value("page"))])
    }

    /// Downloads all matching rows.
    pub fn csv_href(&self) -> String {
        self.href(&[("format", "csv")])
    }

    /// Whether the download is asked for.
    pub fn is_csv(&self) -> bool {
        self.value("format") == "csv"
    }

    /// Whether the order is reversed.
    pub fn is_descending(&self) -> bool {
        self.value("desc") == "true"
    }

    /// A column's heading, whose link sorts by it or reverses the order.
    pub fn head(&self, &(key, label, class): &TableColumn) -> TableHead {
        let (is_sorted, is_descending) = (!key.is_empty() && key == self.value("sort"), self.is_descending());
        let desc = if is_sorted && !is_descending { "true" } else { "" };
        let href = if key.is_empty() { String::new() } else { self.href(&[("sort", key), ("desc", desc)]) };
        let direction = if is_descending { "descending" } else { "ascending" };
        TableHead { label, class, href, sorted: if is_sorted { direction } else { "none" } }
    }

    /// The rows that `page`, from 0, asks for. Links of release 0.2.0 have an offset in `after` instead.
    pub fn page(&self) -> ListPage {
        let number = |key| self.value(key).parse::<u32>().ok();
        let page = number("page").or(number("after").map(|offset| offset / PAGE_ROWS)).unwrap_or(0);
        ListPage { limit: PAGE_ROWS, offset: page.saturating_mul(PAGE_ROWS) }
    }

    /// The links beside the page that is shown.
    pub fn pager(&self, shown: ListPage, has_next: bool) -> ListPager {
        let (page, href) = (shown.offset / PAGE_ROWS, |page: u32| self.href(&[("page", &page.to_string())]));
        ListPager { previous: page.checked_sub(1).map(href), next: has_next.then(|| href(page + 1)) }
    }

    /// The same for rows that were loaded for [`ListPage::with_next`]. It removes the extra row.
    pub fn cut<T>(&self, rows: &mut Vec<T>) -> ListPager {
        let pager = self.pager(self.page(), rows.len() > PAGE_ROWS as usize);
        rows.truncate(PAGE_ROWS as usize);
        pager
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_keeps_the_filters_and_drops_the_position() {
        let address =
            ListAddress::of(&Uri::from_static("/alerts?site=Acme+%26+S%C3%B6hne&q=&sort=rule&page=2"))
                .unwrap();
        let site = "/alerts?site=Acme%20%26%20S%C3%B6hne";
        assert_eq!(address.head(&("rule", "", "")).href, format!("{site}&sort=rule&desc=true"));
        assert_eq!(address.csv_href(), format!("{site}&sort=rule&format=csv"));
        let pager = address.pager(address.page(), false);
        assert_eq!((pager.previous, pager.next), (Some(format!("{site}&sort=rule&page=1")), None));
    }
}
