//! The frame of every page: the navigation, who is logged in, and warnings about the server.

use std::sync::Arc;

use crate::backup;
use crate::data_dir::DataDiskSpace;
use crate::model::href;
use crate::store::AdminStore;
use crate::store::brand::DealerBrand;

/// A tab: its path, its label, and whether only admins see it. Pages below no tab's path belong to the first.
const TABS: &[(&str, &str, bool)] = &[
    ("/", "Home", false),
    ("/devices", "Devices", false),
    ("/supplies", "Supplies", false),
    ("/alerts", "Alerts", false),
    ("/usage", "Billing", false),
    ("/sites", "Sites", false),
    ("/jobs", "Jobs", false),
    ("/settings", "Settings", false),
    ("/customers", "Customers", false),
    ("/notifications", "Notifications", true),
    ("/company", "Company", true),
    ("/users", "Users", true),
    ("/tokens", "API tokens", true),
    ("/audit", "Audit log", true),
];

/// The tabs of a customer's viewer.
const CUSTOMER_TABS: [(&str, &str); 5] = [
    ("/usage/machines", "Machines"),
    ("/usage", "Usage"),
    ("/usage/statement", "Statements"),
    ("/supplies", "Supplies"),
    ("/alerts", "Alerts"),
];

/// So many of the first tabs are for the daily work. A phone shows the others under "More".
const MAIN_TABS: usize = 6;
/// Pages outside the path of their tab: their own path, and the tab's.
const OTHER_PAGES: &[(&str, &str)] = &[
    ("/account", "/account"),
    ("/sso", "/users"),
    ("/add-site", "/sites"),
    ("/updates", "/sites"),
    ("/equipment", "/devices"),
    ("/import", "/customers"),
    ("/exports", "/usage"),
];

/// What `console.html` shows around a page, and which buttons a page offers.
#[derive(Clone, Debug, Default)]
pub(crate) struct PageFrame {
    /// The user or token; `None` on the open loopback console.
    pub(crate) name: Option<String>,
    /// True for a user, who has an account page.
    pub(crate) has_account: bool,
    pub(crate) can_operate: bool,
    pub(crate) is_admin: bool,
    pub(crate) has_all_customers: bool,
    /// Where the open page asks whether it may still be shown.
    pub(crate) check_href: String,
    /// Of the request.
    pub(crate) path: String,
    pub(crate) warnings: Vec<String>,
    /// Set for a customer's viewer.
    pub(crate) brand: Option<Arc<DealerBrand>>,
}

impl PageFrame {
    /// Warnings about the server itself. Pages hide them from users who are limited to some customers.
    pub(crate) fn server_warnings(store: &AdminStore) -> Vec<String> {
        if !store.is_unrestricted() {
            return Vec::new();
        }
        let disk = DataDiskSpace::of(&store.dir).filter(|disk| disk.is_low()).map(|disk| {
            let free = quire_web::grouped(&(disk.free_bytes >> 20));
            format!("The Web Admin's disk is nearly full: {free} MB left. Free some space on the server.")
        });
        let backup = backup::schedule::has_failed(&store.dir).then(|| {
            "The daily backup failed, and is tried again every hour. The server's log says why.".to_owned()
        });
        disk.into_iter().chain(backup).chain(super::acme::warning(&store.dir)).collect()
    }

    /// Path and label of each tab, and whether the page belongs to it.
    pub(crate) fn tabs(&self) -> Vec<(&'static str, &'static str, bool)> {
        if self.brand.is_some() {
            return CUSTOMER_TABS.map(|(path, label)| (path, label, self.path == path)).into();
        }
        let paths = TABS.iter().map(|tab| (tab.0, tab.0)).chain(OTHER_PAGES.iter().copied());
        let here = paths.filter(|(path, _)| self.path.starts_with(path)).max_by_key(|(path, _)| path.len());
        let here = here.map(|(_, tab)| tab);
        let visible = TABS.iter().filter(|(.., for_admins)| self.is_admin || !for_admins);
        visible.map(|(path, label, _)| (*path, *label, here == Some(*path))).collect()
    }

    /// Whether a tab is not among the main ones.
    pub(crate) fn is_minor(&self, path: &str) -> bool {
        TABS.iter().skip(MAIN_TABS).any(|tab| tab.0 == path)
    }

    /// The login page, leading back to this one.
    pub(crate) fn login_href(&self) -> String {
        format!("/login?to={}", href::percent_encode(&self.path))
    }
}
