//! The frame of every page: the navigation, and who is logged in.

/// A tab: its path, its label, and whether only admins see it. Pages below no tab's path belong to the first.
const TABS: &[(&str, &str, bool)] = &[
    ("/", "Sites", false),
    ("/usage", "Usage", false),
    ("/alerts", "Alerts", false),
    ("/jobs", "Jobs", false),
    ("/settings", "Settings", false),
    ("/customers", "Customers", false),
    ("/users", "Users", true),
    ("/tokens", "API tokens", true),
    ("/audit", "Audit log", true),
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
    /// Of the request.
    pub(crate) path: String,
}

impl PageFrame {
    /// Path and label of each tab, and whether the page belongs to it.
    pub(crate) fn tabs(&self) -> Vec<(&'static str, &'static str, bool)> {
        let paths = TABS.iter().map(|tab| tab.0).chain(["/account"]);
        let here = paths.filter(|path| self.path.starts_with(path)).max_by_key(|path| path.len());
        let visible = TABS.iter().filter(|(.., for_admins)| self.is_admin || !for_admins);
        visible.map(|(path, label, _)| (*path, *label, here == Some(*path))).collect()
    }

    /// The login page, leading back to this one.
    pub(crate) fn login_href(&self) -> String {
        format!("/login?to={}", super::pages::percent_encode(&self.path))
    }
}
