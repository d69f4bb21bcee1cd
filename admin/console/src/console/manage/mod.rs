//! Pages and API with which admins manage customers, sites, users and tokens and read the audit log, and with which
//! users manage their own account.
//!
//! The rules are in the store, which the command line calls too. A handler only translates a request and its result. A
//! secret (a link, a token, a connection string) is shown once, in the response to the request that created it.

mod account;
mod accounts_api;
mod audit;
pub(super) mod company;
mod customers;
mod details;
pub(super) mod rights;
mod sites;
mod sites_api;
mod sso;
mod tokens;
mod users;
pub(super) mod wording;

use quire_admin::model::href::customer_href;

use crate::console::RouteTable;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .merge(account::routes())
        .merge(accounts_api::routes())
        .merge(audit::routes())
        .merge(company::routes())
        .merge(customers::routes())
        .merge(details::routes())
        .merge(sites::routes())
        .merge(sites_api::routes())
        .merge(sso::routes())
        .merge(tokens::routes())
        .merge(users::routes())
}
