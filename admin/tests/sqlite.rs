//! The Web Admin's tests on SQLite, and those that do not depend on the database.

#![allow(clippy::unwrap_used, reason = "a test may stop at what it did not expect")]

mod commands;
mod site;
mod suite;
mod width;
