//! What all lists share, on pages, in the API and on the command line.
//!
//! `filter` has the common filters and the page sizes, `columns` the columns of each listing, and `writer` the output formats.

pub mod columns;
mod filter;
pub mod writer;

pub use quire_web::list::{ListPage, PAGE_ROWS};

pub(crate) use self::filter::limit_sql;
pub use self::filter::{ListFilter, ManagedFilter, SUMMARY_ROWS};
