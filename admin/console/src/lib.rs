//! The program `quire-admin`: pages, API, commands and server, above the logic in [`quire_admin`].
//!
//! [`server::Server::start`] is the entry point for the `serve` command and for tests; [`cli`] is the command
//! line. The tests are in `admin/tests`, so that this crate compiles only once.

pub mod cli;
pub mod console;
pub mod server;
