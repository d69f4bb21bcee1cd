//! The frame of every page: the navigation, who is logged in, and warnings about the server.

use std::sync::Arc;

use quire_admin::backup;
use quire_admin::data_dir::DataDiskSpace;
use quire_admin::model::href;
use quire_admin::store::AdminStore;
use quire_admin::store::brand::DealerBrand;
use quire_web::sidebar::{ALERTS, DEVICES, NavigationLink, Sidebar};

const BILL_ICON: &str = "M3.5 2h9v12l-2.2-1.2L8 14l-2.3-1.2L3.5 14zM6 5.5h4M6 8.5h4";
const SUPPLIES: NavigationLink =
    ("/supplies", "Supplies", "M8 2c2 2.5 4.3 5 4.3 7.7a4.3 4.3 0 0 1-8.6 0C3.7 7 6 4.5 8 2z");

/// The main links for staff. A page that is below no other link's path belongs to the first.
const DAILY_LINKS: &[NavigationLink] = &[
    ("/", "Home", "M2.5 7 8 2l5.5 5v7H10V9.5H6V14H2.5z"),
    DEVICES,
    SUPPLIES,
    ALERTS,
    ("/usage", "Billing", BILL_ICON),
    ("/customers", "Customers", "M8 2a2.7 2.7 0 1 0 0 5.4A2.7 2.7 0 0 0 8 2zM2.5 14c0-5.5 11-5.5 11 0z"),
    ("/sites", "Sites", "M1.5 14h13M3 14V2h6.5v12M9.5 6.5H13V14M5.5 5H7M5.5 8H7M5.5 11H7"),
];

/// All links of a customer's viewer.
const CUSTOMER_LINKS: &[NavigationLink] = &[
    ("/usage/machines", "Machines", DEVICES.2),
    ("/usage", "Usage", "M2 14h12M4 11.5V8M8 11.5v-9M12 11.5v-6"),
    ("/usage/statement", "Statements", BILL_ICON),
    SUPPLIES,
    ALERTS,
];

/// The links in the folded part of the sidebar: path, label, and whether only admins see it.
const ADMINISTRATION_LINKS: &[(&str, &str, bool)] = &[
    ("/jobs", "Jobs", false),
    ("/settings", "Settings", false),
    ("/updates", "Updates", true),
    ("/import", "Import", true),
    ("/notifications", "Notifications", true),
    ("/company", "Company", true),
    ("/users", "Users", true),
    ("/tokens", "API tokens", true),
    ("/audit", "Audit log", true),
];

/// Pages that are not below the path of their link: each page's path, and its link's.
const OTHER_PAGES: &[(&str, &str)] = &[
    ("/account", "/account"),
    ("/sso", "/users"),
    ("/add-site", "/sites"),
    ("/install-links", "/sites"),
    ("/search", "/search"),
    ("/equipment", "/devices"),
    ("/exposure", "/devices"),
    ("/exports", "/usage"),
];

/// A link in a page's sub-navigation.
pub(crate) struct TabLink {
    pub(crate) href: String,
    pub(crate) label: String,
    pub(crate) is_current: bool,
}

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
    /// The URL that the open page polls to learn whether it may still be shown.
    pub(crate) check_href: String,
    /// The path of the request.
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

    pub(crate) fn sidebar(&self) -> Sidebar<'_> {
        let is_visible = |for_admins: bool| self.brand.is_none() && (self.is_admin || !for_admins);
        let folded = ADMINISTRATION_LINKS.iter().filter(|(.., for_admins)| is_visible(*for_admins));
        Sidebar {
            links: self.daily_links(),
            folded: folded.map(|(path, label, _)| (*path, *label)).collect(),
            here: self.current_link(),
            check_href: self.name.is_some().then_some(self.check_href.as_str()),
            caller_name: self.name.as_deref(),
            has_account: self.has_account,
            login_href: format!("/login?to={}", href::percent_encode(&self.path)),
        }
    }

    fn daily_links(&self) -> &'static [NavigationLink] {
        if self.brand.is_some() { CUSTOMER_LINKS } else { DAILY_LINKS }
    }

    /// The path of the link to which the page belongs.
    fn current_link(&self) -> &'static str {
        if let ["", "sites", _, "devices", _, ..] = self.path.split('/').collect::<Vec<_>>()[..] {
            return if self.brand.is_some() { "/usage/machines" } else { "/devices" };
        }

        let daily = self.daily_links().iter().map(|(path, ..)| *path);
        let administration = ADMINISTRATION_LINKS.iter().map(|(path, ..)| *path);
        let prefixes =
            daily.chain(administration).map(|path| (path, path)).chain(OTHER_PAGES.iter().copied());

        // The longest matching prefix wins.
        let matching = prefixes.filter(|(prefix, _)| self.path.starts_with(prefix));
        matching.max_by_key(|(prefix, _)| prefix.len()).map_or("", |(_, link)| link)
    }
}
