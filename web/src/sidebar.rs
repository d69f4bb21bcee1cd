//! The navigation of both consoles, and the icons that both use.

/// A link of the navigation: its path, its label, and its icon as an SVG path on a grid of 16.
pub type NavigationLink = (&'static str, &'static str, &'static str);

pub const DEVICES: NavigationLink =
    ("/devices", "Devices", "M4.5 5.5V2h7v3.5M4.5 11.5H2v-6h12v6h-2.5M4.5 9h7v5h-7z");
pub const ALERTS: NavigationLink = ("/alerts", "Alerts", "M2.5 11.5h11L12 9V6a4 4 0 0 0-8 0v3zM6.5 14h3");

/// The navigation of a page. It is a template of its own, because as part of the frame it would be compiled once for
/// each page.
#[derive(askama::Template, Default)]
#[template(path = "sidebar.html")]
pub struct Sidebar<'a> {
    /// The links that are always shown.
    pub links: &'a [NavigationLink],
    /// Path and label of the links that are folded below "Administration".
    pub folded: Vec<(&'static str, &'static str)>,
    /// The path of the link to which the page belongs.
    pub here: &'a str,
    /// The URL at which the open page checks whether it may still be shown. `None` without a login.
    pub check_href: Option<&'a str>,
    /// The name of the user or token.
    pub caller_name: Option<&'a str>,
    /// True for a user, who has an account page.
    pub has_account: bool,
    pub login_href: String,
}

impl Sidebar<'_> {
    fn is_here(&self, path: &str) -> bool {
        self.here == path
    }

    fn is_unfolded(&self) -> bool {
        self.folded.iter().any(|(path, _)| self.is_here(path))
    }
}
