//! What all lists share, on pages, in the API and on the command line.
//!
//! `filter` has the common filters and the page sizes, `columns` the columns of each listing, and `writer` the output formats.

pub(crate) mod columns;
mod filter;
pub(crate) mod writer;

pub use quire_web::list::ListPage;
pub(crate) use quire_web::list::PAGE_ROWS;

pub use self::filter::{ListFilter, ManagedFilter};
pub(crate) use self::filter::{SUMMARY_ROWS, limit_sql};
