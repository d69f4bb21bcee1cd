//! Billing's navigation: a row of tabs, and below it the pages of the current tab.

use crate::console::list::ListAddress;
use crate::console::{PageFrame, TabLink};

struct Tab {
    label: &'static str,
    /// The tab links to the first one.
    pages: &'static [TabPage],
}

struct TabPage {
    path: &'static str,
    label: &'static str,
    /// The filters that a link to the page keeps.
    kept_filters: &'static [&'static str],
    is_for_operators: bool,
}

const fn page(path: &'static str, label: &'static str, kept_filters: &'static [&'static str]) -> TabPage {
    TabPage { path, label, kept_filters, is_for_operators: false }
}

const TABS: &[Tab] = &[
    Tab { label: "Usage", pages: &[page("/usage", "Usage", &["customer", "month"])] },
    Tab {
        label: "Month end",
        pages: &[
            page("/usage/month-end", "Bills", &["month"]),
            TabPage {
                is_for_operators: true,
                ..page("/usage/send-statements", "Send statements", &["month"])
            },
            page("/usage/amounts", "Amounts", &["month"]),
            page("/usage/periods", "Periods", &[]),
        ],
    },
    Tab {
        label: "Checks",
        pages: &[
            page("/usage/checks", "Findings", &["customer"]),
            TabPage { is_for_operators: true, ..page("/usage/requests", "Meter requests", &["customer"]) },
        ],
    },
    Tab {
        label: "Machines",
        pages: &[
            page("/usage/machines", "All machines", &["customer"]),
            page("/usage/meters", "Typed meters", &["customer"]),
            page("/usage/devices", "Manual devices", &["customer"]),
        ],
    },
    Tab {
        label: "Prices",
        pages: &[page("/usage/prices", "Price plans", &[]), page("/usage/cost-centres", "Cost centres", &[])],
    },
    Tab {
        label: "Export",
        pages: &[page("/exports", "Export", &["customer", "site", "month", "from", "to"])],
    },
];

impl Tab {
    fn is_current(&self, frame: &PageFrame) -> bool {
        self.pages.iter().any(|page| page.path == frame.path)
    }
}

impl TabPage {
    fn href(&self, address: &ListAddress) -> String {
        address.at(self.path).only(self.kept_filters)
    }
}

pub(crate) fn tab_links(frame: &PageFrame, address: &ListAddress) -> Vec<TabLink> {
    let link = |tab: &Tab| TabLink {
        href: tab.pages[0].href(address),
        label: tab.label.to_owned(),
        is_current: tab.is_current(frame),
    };

    TABS.iter().map(link).collect()
}

/// The pages of the current tab that the caller may see.
pub(crate) fn page_links(frame: &PageFrame, address: &ListAddress) -> Vec<TabLink> {
    let link = |page: &TabPage| TabLink {
        href: page.href(address),
        label: page.label.to_owned(),
        is_current: page.path == frame.path,
    };

    let pages = TABS.iter().filter(|tab| tab.is_current(frame)).flat_map(|tab| tab.pages);
    pages.filter(|page| frame.can_operate || !page.is_for_operators).map(link).collect()
}
