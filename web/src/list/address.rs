//! The URL of a list: its parameters, and the links that sort, page and download it.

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
    pub label: &'static str,
    pub class: &'static str,
    /// The link that sorts by this column; empty if the column cannot be sorted.
    pub href: String,
    /// The value of `aria-sort`.
    pub sorted: &'static str,
}

/// The links to the previous and the next page.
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
    /// Parses a request's URI.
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

    /// Deserialises the parameters that `T` has. On an API route, the route table has already refused unknown ones.
    pub fn parse<T: DeserializeOwned>(&self) -> Result<T, BadListQuery> {
        let query = encode(self.pairs.iter().map(|(key, value)| (key.as_str(), value.as_str())));
        let too_long = |_| BadListQuery("the query is too long".to_owned());
        parse_query(&format!("/?{query}").parse().map_err(too_long)?)
    }

    /// A parameter's value; empty if it is absent.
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

    /// The parameters that a form must send as hidden inputs: all but the transient ones and its own `fields`.
    pub fn kept<'k>(&self, fields: impl AsRef<[&'k str]>) -> Vec<(&str, &str)> {
        let pairs = self.pairs.iter().map(|(key, value)| (key.as_str(), value.as_str()));
        pairs
            .filter(|(key, _)| TRANSIENT_KEYS.iter().chain(fields.as_ref()).all(|other| other != key))
            .collect()
    }

    /// The query of the list's first page, with some values replaced. An empty value removes its key.
    pub fn query(&self, changes: &[(&str, &str)]) -> String {
        let changed_keys: Vec<&str> = changes.iter().map(|(key, _)| *key).collect();
        let new_pairs = changes.iter().copied().filter(|(_, value)| !value.is_empty());
        encode(self.kept(changed_keys).into_iter().chain(new_pairs))
    }

    /// The path with [`Self::query`].
    pub fn href(&self, changes: &[(&str, &str)]) -> String {
        format!("{}?{}", self.path, self.query(changes)).trim_end_matches('?').to_owned()
    }

    /// The link to the list's first page without these parameters.
    pub fn without<'k>(&self, keys: impl AsRef<[&'k str]>) -> String {
        self.href(&keys.as_ref().iter().map(|key| (*key, "")).collect::<Vec<_>>())
    }

    /// The link to the list's first page with only these parameters.
    pub fn only(&self, keys: &[&str]) -> String {
        let others = self.pairs.iter().map(|pair| pair.0.as_str()).filter(|key| !keys.contains(key));
        self.without(others.collect::<Vec<_>>())
    }

    /// The link to the current page.
    pub fn current_href(&self) -> String {
        self.href(&[("page", self.value("page"))])
    }

    /// The link that downloads all matching rows.
    pub fn csv_href(&self) -> String {
        self.href(&[("format", "csv")])
    }

    /// Whether the request is for the download.
    pub fn is_csv(&self) -> bool {
        self.value("format") == "csv"
    }

    /// Whether the order is reversed.
    pub fn is_descending(&self) -> bool {
        self.value("desc") == "true"
    }

    /// A column's heading, whose link sorts by it or reverses the order.
    pub fn head(&self, column: &TableColumn) -> TableHead {
        let (key, label, class) = *column;
        if key.is_empty() {
            return TableHead { label, class, href: String::new(), sorted: "none" };
        }

        let is_sorted = key == self.value("sort");
        let (sorted, next_desc) = match (is_sorted, self.is_descending()) {
            (false, _) => ("none", ""),
            (true, false) => ("ascending", "true"),
            (true, true) => ("descending", ""),
        };
        TableHead { label, class, href: self.href(&[("sort", key), ("desc", next_desc)]), sorted }
    }

    /// The rows that the parameter `page` selects, counting from 0.
    pub fn page(&self) -> ListPage {
        let page = self.value("page").parse::<u32>().unwrap_or(0);
        ListPage { limit: PAGE_ROWS, offset: page.saturating_mul(PAGE_ROWS) }
    }

    /// The links to the pages before and after `shown`.
    pub fn pager(&self, shown: ListPage, has_next: bool) -> ListPager {
        let page = shown.offset / PAGE_ROWS;
        let href = |page: u32| self.href(&[("page", &page.to_string())]);
        ListPager { previous: page.checked_sub(1).map(href), next: has_next.then(|| href(page + 1)) }
    }

    /// Like [`Self::pager`], for rows that were loaded with [`ListPage::with_next`]. Removes the extra row.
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
    fn list_sort_and_csv_links_keep_the_filters_and_reset_the_page_number() {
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
