//! The Help link in the header of every page, and the part of the manual that it opens.
//!
//! A middleware chooses the target by the request's path, so that pages without a caller, such as errors, have one too.

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::Response;

use super::link_target;
use crate::notice::{fill_slot, is_page};

/// The start of a console's paths, in which `*` is any one segment, and its link from `docs/`. The longest match wins.
pub type HelpTopic = (&'static str, &'static str);

pub const NODE_TOPICS: &[HelpTopic] = &[
    ("/", "cluster.md"),
    ("/access", "console.md#log-in"),
    ("/alerts", "alerts.md"),
    ("/alerts/snooze", "alerts.md#acknowledge-and-snooze"),
    ("/approvals", "profiles.md#logins-and-clicks"),
    ("/audit", "console.md#log-in"),
    ("/coverage", "coverage.md"),
    ("/coverage/compare", "compare.md"),
    ("/credential-test", "discovery.md#which-credential-a-printer-gets"),
    ("/devices", "console.md#pages-by-printer"),
    ("/devices/*", "devices.md"),
    ("/devices/*/activity", "console.md#pages-by-printer"),
    ("/devices/*/edit", "console.md#edit-many-printers"),
    ("/devices/*/identity", "identity.md"),
    ("/devices/*/learn", "profiles.md#learn-a-model-from-its-panel"),
    ("/devices/edit", "console.md#edit-many-printers"),
    ("/duplicates", "identity.md#review-doubtful-cases"),
    ("/exposure", "exposure.md"),
    ("/login", "console.md#log-in"),
    ("/map", "console.md#the-map"),
    ("/nodes", "cluster.md#drain-and-remove-nodes"),
    ("/nodes/add", "first-day-site.md#5-add-nodes-if-you-like"),
    ("/packets", "compliance.md#packets-really-sent"),
    ("/privacy", "privacy.md"),
    ("/reachability", "cluster.md#which-node-reads-a-printer"),
    ("/segments", "discovery.md"),
    ("/settings", "settings.md"),
    ("/settings/history", "settings.md#history"),
    ("/setup", "console.md#set-up-a-node"),
    ("/start", "first-day-site.md#3-name-your-networks"),
    ("/supplies", "console.md#other-pages"),
    ("/support", "troubleshooting.md"),
    ("/units", "search.md#how-the-nodes-share-a-large-network"),
    ("/usage", "console.md#pages-by-printer"),
    ("/web-admin", "web-admin.md#enrol-a-site"),
];

/// A node that is not set up answers every path with the same advice.
pub const SETUP_TOPICS: &[HelpTopic] = &[("/*", "console.md#set-up-a-node")];

pub const WEB_ADMIN_TOPICS: &[HelpTopic] = &[
    ("/", "first-day-dealer.md"),
    ("/account", "web-admin-access.md#users"),
    ("/add-site", "web-admin.md#enrol-a-site"),
    ("/alerts", "work-list.md"),
    ("/alerts/rules", "work-list.md#send-a-rule-to-sites"),
    ("/audit", "web-admin-access.md"),
    ("/company", "web-admin-access.md#the-customers-view"),
    ("/customers", "web-admin.md"),
    ("/customers/*/changes", "machines.md"),
    ("/customers/*/contract", "billing.md#end-a-contract"),
    ("/devices", "first-day-dealer.md#service-answer-a-call"),
    ("/equipment", "machines.md#managed-machines-and-equipment-ids"),
    ("/equipment/import", "import.md#equipment-ids-only"),
    ("/exports", "exports.md"),
    ("/exports/layouts", "exports.md#layouts"),
    ("/exports/new-layout", "exports.md#layouts"),
    ("/exposure", "exposure.md#at-the-web-admin"),
    ("/import", "import.md"),
    ("/install", "rollouts.md#install-links"),
    ("/install-links", "rollouts.md#install-links"),
    ("/jobs", "web-admin.md#jobs"),
    ("/login", "web-admin-access.md#users"),
    ("/meters", "billing.md#typed-meters"),
    ("/notifications", "notifications.md"),
    ("/notifications/destinations", "notifications.md#destinations"),
    ("/notifications/new", "notifications.md#destinations"),
    ("/notifications/relay", "notifications.md#the-mail-relay"),
    ("/recovery", "backup.md"),
    ("/search", "first-day-dealer.md#service-answer-a-call"),
    ("/settings", "web-admin.md#change-a-sites-settings"),
    ("/sites", "web-admin.md"),
    ("/sites/*/ask", "remote-support.md#ask-an-address"),
    ("/sites/*/code", "web-admin.md#enrol-again"),
    ("/sites/*/coverage", "coverage.md"),
    ("/sites/*/devices", "first-day-dealer.md#service-answer-a-call"),
    ("/sites/*/devices/*/adjust", "billing.md#adjustments-and-statements"),
    ("/sites/*/devices/*/change", "machines.md#record-a-change"),
    ("/sites/*/devices/*/correct", "billing.md#correct-wrong-meters"),
    ("/sites/*/devices/*/divide", "billing.md#divide-unclassified-pages"),
    ("/sites/*/devices/*/fix", "web-admin.md#fix-a-printer"),
    ("/sites/*/devices/*/identity", "identity.md"),
    ("/sites/*/devices/*/learn", "profiles.md#learn-a-model-from-its-panel"),
    ("/sites/*/devices/*/machine", "machines.md"),
    ("/sites/*/devices/*/meters", "billing.md#billing-meters"),
    ("/sites/*/devices/*/notes", "machines.md"),
    ("/sites/*/duplicates", "identity.md#review-doubtful-cases"),
    ("/sites/*/install-link", "rollouts.md#install-links"),
    ("/sites/*/jobs", "web-admin.md#jobs"),
    ("/sites/*/log", "remote-support.md"),
    ("/sites/*/manage", "web-admin.md#manage-a-site"),
    ("/sites/*/move", "billing.md#move-a-site"),
    ("/sites/*/networks", "discovery.md"),
    ("/sites/*/networks/import", "input.md#tables-of-networks"),
    ("/sites/*/profiles", "profiles.md"),
    ("/sites/*/settings", "web-admin.md#change-a-sites-settings"),
    ("/sites-address", "backup.md#move-to-a-new-address"),
    ("/sso", "web-admin-access.md#single-sign-on"),
    ("/supplies", "supplies.md"),
    ("/tokens", "web-admin-access.md#api-tokens"),
    ("/updates", "rollouts.md"),
    ("/usage", "billing.md"),
    ("/usage/amounts", "prices.md#sums-and-files"),
    ("/usage/checks", "billing.md#checks"),
    ("/usage/cost-centres", "prices.md#sums-and-files"),
    ("/usage/devices", "billing.md#manual-devices"),
    ("/usage/machines", "machines.md"),
    ("/usage/meters", "billing.md#typed-meters"),
    ("/usage/periods", "billing.md#periods"),
    ("/usage/prices", "prices.md"),
    ("/usage/replacements", "machines.md#a-site-reports-a-replacement"),
    ("/usage/requests", "billing.md#typed-meters"),
    ("/usage/send-statements", "billing.md#send-statements"),
    ("/usage/statement", "billing.md#adjustments-and-statements"),
    ("/users", "web-admin-access.md#users"),
    ("/welcome", "web-admin-access.md#users"),
];

/// The start of the link in `frame.html`. Without a topic, it opens the front page.
const SLOT: &str = r#"<a class="help" href="/manual/"#;

/// Middleware that completes the Help link of a page.
pub async fn link(State(topics): State<&'static [HelpTopic]>, request: Request, next: Next) -> Response {
    let link = find_link(topics, request.uri().path());
    let response = next.run(request).await;
    let Some(link) = link.filter(|_| is_page(&response)) else { return response };

    let filled_slot = format!("{SLOT}{}", link_target("docs/", link));
    fill_slot(response, SLOT, &filled_slot).await
}

fn find_link(topics: &[HelpTopic], path: &str) -> Option<&'static str> {
    let matches = |pattern: &str| {
        let mut segments = path.split('/');
        pattern
            .split('/')
            .all(|wanted| segments.next().is_some_and(|segment| wanted == "*" || wanted == segment))
    };

    let matching = topics.iter().filter(|(pattern, _)| matches(pattern));
    matching.max_by_key(|(pattern, _)| pattern.len()).map(|(_, link)| *link)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn longest_pattern_of_whole_segments_chooses_the_topic() {
        let topics = [("/", "home"), ("/a", "list"), ("/a/edit", "edit"), ("/a/*", "one"), ("/a/*/b", "tab")];

        for (path, link) in [
            ("/", Some("home")),
            ("/a", Some("list")),
            ("/a/edit", Some("edit")),
            ("/a/7/c", Some("one")),
            ("/a/7/b/c", Some("tab")),
            ("/ab", None),
        ] {
            assert_eq!(find_link(&topics, path), link, "{path}");
        }
    }
}
