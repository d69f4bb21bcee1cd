//! Tests that Home and Sites count what the lists show, and that an alert shows the present level.

use quire_admin::supplies::refresh_supplies;
use quire_proto::reading::{Reading, SupplyState};
use quire_proto::store::{AlertNews, OutboxEntry};

use super::super::alerts::alert;
use super::{ReportingSite, TwoSites, assert_shows, printer, read};
use crate::site::{database, now};

fn low_printer(model: &str, percent: u8) -> Reading {
    let mut reading = printer("HP", model, "Black");
    let supply = &mut reading.supplies[0];
    supply.level = Some(u64::from(percent) * 10);
    supply.percent = Some(percent);
    supply.state = SupplyState::Low;
    reading
}

fn raise(device: &str, rule: &str, subject: &str, what: &str) -> OutboxEntry {
    let news = AlertNews {
        device: device.to_owned(),
        rule: rule.to_owned(),
        subject: subject.to_owned(),
        what: what.to_owned(),
        ..alert(subject, true)
    };
    OutboxEntry { alert: Some(news), ..OutboxEntry::default() }
}

fn low_toner(device: &str) -> OutboxEntry {
    raise(
        device,
        "low toner",
        &format!("device/{device}/supply/1"),
        &format!("Black of {device}: toner, low, 9 % left"),
    )
}

fn without_tags(html: &str) -> String {
    html.split(['<', '>']).step_by(2).collect()
}

/// The address of the link with this text.
#[track_caller]
fn link(page: &str, text: &str) -> String {
    let found = page.split("<a href=\"").skip(1).find_map(|rest| {
        let (tag, content) = rest.split_once("</a>")?.0.split_once('>')?;
        if without_tags(content) == text { tag.split('"').next() } else { None }
    });
    found.unwrap_or_else(|| panic!("no link {text:?} in {page}")).replace("&#38;", "&")
}

fn rows(page: &str) -> usize {
    page.split_once("<tbody>").map_or(0, |(_, body)| body.matches("</tr>").count())
}

#[apply(test_on_both)]
async fn each_count_on_the_home_and_sites_pages_equals_the_length_of_its_linked_list() {
    let mut fleet = TwoSites::new().await;
    // Both are new, silent and low on toner, but one is not managed.
    for id in ["billed", "spare"] {
        fleet.berlin.send(vec![read(id, 5, false, &low_printer(id, 4)), low_toner(id)]).await;
    }
    let unmanage = "INSERT INTO equipment (site, device, managed, search) VALUES (1, 'spare', 0, '')";
    database::execute(fleet.dir.path(), unmanage).await;
    let mut former = ReportingSite::new(&fleet.admin, &fleet.root, "Former", "Rome", 3).await;
    former.send(vec![read("left", 5, true, &low_printer("left", 4)), low_toner("left")]).await;
    fleet.root.expect(200, "POST /api/v1/sites/Rome/revoke", "").await;
    fleet.admin.add_site("Not yet connected").await;
    refresh_supplies(&fleet.admin.store, now()).await.unwrap();

    for (path, text, count) in [
        ("/", "8 devices", 8),
        ("/sites", "8 devices", 8),
        ("/sites", "5", 5),
        ("/sites?customer=Zenith", "5 devices", 5),
        ("/", "2 of 3 sites reporting", 2),
        ("/sites", "Reporting (2)", 2),
        ("/sites", "All (3)", 3),
        ("/", "Sites to check 2", 2),
        ("/sites", "To check (2)", 2),
        ("/", "Alerts to do 1", 1),
        ("/alerts", "To do (1)", 1),
        ("/", "Supplies to order 1", 1),
        ("/supplies", "To order (1)", 1),
        ("/", "Silent devices 3", 3),
        ("/", "New devices 2", 2),
    ] {
        let href = link(&fleet.page(path).await, text);
        assert_eq!(rows(&fleet.page(&href).await), count, "{text} on {path} leads to {href}");
    }

    // Which meters are missing depends on the day of the month.
    fleet.oslo.send(vec![read("unread", 70, true, &printer("HP", "M404", "Black"))]).await;
    let open = rows(&fleet.page("/usage/checks").await);
    assert!(open > 0);
    assert_eq!(link(&fleet.page("/").await, &format!("Open checks {open}")), "/usage/checks");

    for (path, count) in [
        ("/devices?new=true&managed=", 2),
        ("/devices?new=true&managed=all", 3),
        ("/alerts?managed=all", 2),
        ("/alerts?site=Berlin&device=spare", 1),
    ] {
        assert_eq!(rows(&fleet.page(path).await), count, "{path}");
    }

    // The page's download has the page's rows. Without a filter, a download has all.
    assert_shows(&fleet.page("/alerts").await, &["/alerts?managed=yes&#38;format=csv"]);
    assert_eq!(fleet.page("/alerts?format=csv").await.lines().count(), 3);

    // Selecting all pages does not affect the alerts that the list's filter hides.
    fleet.root.send("POST /alerts", &format!("action=acknowledge&all={}", now().rfc3339())).await;
    assert_shows(&fleet.page("/alerts?managed=all").await, &["To do (1)", "Acknowledged (1)"]);
    fleet.admin.stop().await;
}

#[apply(test_on_both)]
async fn stored_alert_counts_follow_alerts_and_contracts() {
    let mut fleet = TwoSites::new().await;
    fleet.berlin.send(["a", "b", "c", "d", "a"].map(low_toner).to_vec()).await;

    for (change, [to_do, acknowledged, snoozed]) in [
        ("UPDATE alerts SET acknowledged_at_ms = 1 WHERE device IN ('a', 'b')", [2, 2, 0]),
        ("INSERT INTO equipment (site, device, managed) VALUES (1, 'a', 0), (1, 'c', 0)", [1, 1, 0]),
        ("UPDATE alerts SET snoozed_until_ms = 9000000000000 WHERE device = 'c'", [1, 1, 0]),
        ("UPDATE equipment SET managed = 1 WHERE device = 'c'", [1, 1, 1]),
        ("UPDATE alerts SET snoozed_until_ms = 1 WHERE device = 'c'", [2, 1, 0]),
        ("DELETE FROM equipment WHERE device = 'a'", [2, 2, 0]),
        ("UPDATE alerts SET open = 0 WHERE device IN ('a', 'd')", [1, 1, 0]),
    ] {
        database::execute(fleet.dir.path(), change).await;

        // A search counts the alerts themselves.
        for path in ["/alerts", "/alerts?q=toner", "/alerts?customer=Zenith&rule=low+toner"] {
            let page = fleet.page(path).await;
            for (tab, count) in [("To do", to_do), ("Acknowledged", acknowledged), ("Snoozed", snoozed)] {
                assert!(page.contains(&format!("{tab} ({count})")), "{tab} on {path} after {change}: {page}");
            }
        }
    }
    fleet.admin.stop().await;
}

#[apply(test_on_both)]
async fn alert_shows_the_current_supply_level_and_plain_words() {
    let mut fleet = TwoSites::new().await;
    let entries = vec![
        read("m404", 2, true, &low_printer("m404", 9)),
        low_toner("m404"),
        read("m404", 0, true, &low_printer("m404", 3)),
        raise("", "node down", "node/7", "node hall: does not answer"),
        raise("", "unread", "unit/any:10.1.0.0/24", "unit any:10.1.0.0/24: no node reads it"),
        raise("oki", "broken", "device/oki", "C650 at 10.1.0.7: service-requested, silent for 259261s"),
    ];
    fleet.berlin.send(entries).await;
    refresh_supplies(&fleet.admin.store, now()).await.unwrap();

    let shown = without_tags(&fleet.page("/alerts").await);
    assert!(shown.contains("3 %") && !shown.contains("9 %"), "{shown}");
    assert_shows(
        &shown,
        &[
            "Collector offline",
            "Collector hall: does not answer",
            "Address range 10.1.0.0/24: no collector reads it",
            "Service requested, no answer for 3 days or more",
        ],
    );
    assert_shows(
        &fleet.page("/sites/Berlin/devices/m404?tab=activity").await,
        &["Level now: 3 %", "9 % left"],
    );
    fleet.admin.stop().await;
}
