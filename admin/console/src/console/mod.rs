//! The Web Admin's HTTP console: all pages and API handlers.
//!
//! `server` lists all routes. `access` decides who may call a route, and gives its handler a store that is restricted
//! to the caller's customers. `error`, `pages`, `frame` and `list` are shared by the handlers.
//!
//! The other modules are named after their subject. `site` has a site's pages and their buttons, and `jobs` lists the
//! jobs that those buttons created. `manage` has customers, sites, users, tokens and the audit log. `live` is the event
//! stream.

mod access;
mod acme;
mod alerts;
mod api;
mod billing;
mod change_form;
mod delivery;
mod equipment;
mod error;
mod exports;
mod fleet;
mod frame;
mod https;
mod import;
mod job_view;
mod jobs;
mod jobs_api;
mod list;
mod live;
mod machine;
mod manage;
mod metrics;
mod pages;
mod recovery;
mod releases;
mod search;
mod server;
mod settings;
mod site;
mod supplies;
mod upload;

pub(crate) use self::access::AdminCaller;
pub use self::access::client::{client_address, presented_secret};
pub(crate) use self::access::routes::RouteTable;
pub use self::access::routes::{RouteAccess, RouteInfo};
pub use self::access::{AdminConsoleState, LoginRequirement};
pub use self::acme::AcmeOptions;
pub(crate) use self::acme::AcmeRenewal;
pub(crate) use self::billing::statement::statement_file;
pub(crate) use self::error::{PageError, sentence};
pub(crate) use self::frame::{PageFrame, TabLink};
pub use self::https::{ConsoleOptions, ConsoleTlsFiles};
pub use self::metrics::recorder;
pub(crate) use self::server::start;
pub use self::server::{openapi, route_list, router};
pub use self::site::why::{DeviceAtAddress, answer_from_report};
pub use quire_web::{MAX_REDIRECT_BYTES, safe_redirect_target};
