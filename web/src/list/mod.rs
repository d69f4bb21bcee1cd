//! Searching, sorting, paging and downloading of lists, for both consoles.
//!
//! `address` has a list's parameters and makes its links, `table` searches, sorts and pages a list that fits in memory,
//! and `download` writes it as CSV. `templates/table.html` draws the controls.

mod address;
mod download;
mod table;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

pub use self::address::{BadListQuery, ListAddress, ListPager, TableColumn, TableHead};
pub use self::download::{UTF8_BOM, cell, cell_at, csv_headers, csv_response};
pub use self::table::{ListTable, SortKey, filter_options, natural_key};

/// Rows on a page of a console.
pub const PAGE_ROWS: u32 = 100;

/// Every character except the unreserved ones of RFC 3986.
const ESCAPED_IN_URLS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Consecutive rows of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ListPage {
    /// The maximum number of rows.
    pub limit: u32,
    /// The number of rows before them.
    pub offset: u32,
}

impl ListPage {
    /// The whole list.
    pub const ALL: ListPage = ListPage::first(u32::MAX);

    /// The first `limit` rows.
    pub const fn first(limit: u32) -> Self {
        ListPage { limit, offset: 0 }
    }

    /// Adds one more row, which shows whether a next page exists.
    #[must_use]
    pub fn with_next(self) -> Self {
        ListPage { limit: self.limit.saturating_add(1), ..self }
    }

    /// The same page, or the last one if the list has become shorter since a link was made.
    #[must_use]
    pub fn within(self, total: u64) -> Self {
        let last_row = u32::try_from(total.saturating_sub(1)).unwrap_or(u32::MAX);
        let last_page_offset = last_row - last_row % self.limit.max(1);
        ListPage { offset: self.offset.min(last_page_offset), ..self }
    }

    /// Takes the page's rows from a list that is in memory.
    pub fn of<T>(self, rows: &[T]) -> &[T] {
        let rest = rows.get(self.offset as usize..).unwrap_or_default();
        &rest[..rest.len().min(self.limit as usize)]
    }
}

/// Percent-encodes one path segment or one query value (RFC 3986).
pub fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, ESCAPED_IN_URLS).to_string()
}
