//! Pages and API for install links, releases and roll-outs. A link's public page is in `access`.

mod install_links;
mod rollout;

use crate::console::{RouteTable, access};

pub(super) fn routes() -> RouteTable {
    install_links::routes().merge(rollout::routes()).merge(access::install::routes())
}
