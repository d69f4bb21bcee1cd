//! What all lists share, on pages, in the API and on the command line.
//!
//! `filter` has the common filters and the page sizes, `columns` the columns of each listing, and `writer` the output formats.

pub(crate) mod columns;
mod filter;
pub(crate) mod writer;

pub use self::filter::{ListFilter, ListPage, ManagedFilter};
pub(crate) use self::filter::{PAGE_ROWS, SUMMARY_ROWS};
