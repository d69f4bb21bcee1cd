//! The pages and the API of alerts and of their rules.

mod api;
pub(super) mod list;
mod rules;
mod rules_api;

use crate::console::RouteTable;

pub(super) fn routes() -> RouteTable {
    list::routes().merge(api::routes()).merge(rules::routes()).merge(rules_api::routes())
}
