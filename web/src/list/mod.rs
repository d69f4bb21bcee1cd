//! The one mechanism of lists in both consoles.
//!
//! `address` has a list's parameters and makes its links, `table` searches, sorts and pages a list that fits in memory,
//! and `download` writes it as CSV. `templates/table.html` draws the controls.

mod address;
mod download;
mod table;

pub use self::address::{BadListQuery, ListAddress, ListPager, TableColumn, TableHead};
pub use self::download::{UTF8_BOM, cell, csv_headers, csv_response};
pub use self::table::{ListTable, SortKey, filter_options, natural_key};

/// Rows on a page of a console.
pub const PAGE_ROWS: u32 = 100;

/// Consecutive rows of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListPage {
    /// How many at most.
    pub limit: u32,
    /// How many come before them.
    pub offset: u32,
}

impl ListPage {
    /// The whole list.
    pub const ALL: ListPage = ListPage::first(u32::MAX);

    /// The beginning of a list.
    pub const fn first(limit: u32) -> Self {
        ListPage { limit, offset: 0 }
    }

    /// With one more row, which shows whether a next page exists.
    #[must_use]
    pub fn with_next(self) -> Self {
        ListPage { limit: self.limit.saturating_add(1), ..self }
    }

    /// The same page, or the last one if the list has become shorter since a link was made.
    #[must_use]
    pub fn within(self, total: u64) -> Self {
        let last = u32::try_from(total.saturating_sub(1)).unwrap_or(u32::MAX);
        ListPage { offset: self.offset.min(last - last % self.limit.max(1)), ..self }
    }

    /// These rows of a list that is in memory.
    pub fn of<T>(self, rows: &[T]) -> &[T] {
        let rest = rows.get(self.offset as usize..).unwrap_or_default();
        &rest[..rest.len().min(self.limit as usize)]
    }
}

/// Percent-encodes one path segment or one query value (RFC 3986).
pub fn percent_encode(text: &str) -> String {
    let mut out = String::new();
    for octet in text.bytes() {
        if octet.is_ascii_alphanumeric() || b"-._~".contains(&octet) {
            out.push(char::from(octet));
        } else {
            out.push_str(&format!("%{octet:02X}"));
        }
    }
    out
}
