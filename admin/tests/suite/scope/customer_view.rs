//! A walk over every reading route as a customer's viewer.

use std::collections::BTreeSet;

use quire_admin::store::accounts::AdminRole;
use quire_admin_console::console::RouteAccess;

use super::probes::PROBES;
use super::world::ScopeWorld;
use crate::site::database;

const STAFF: &str = "staff@example.com";

/// Makes a member of staff the author of every job, and of a typed meter on each device.
const AUTHORED_SQL: &str = "UPDATE console SET company = 'Copy Corner';
    UPDATE jobs SET created_by = 'staff@example.com', detail = 'cancelled by staff@example.com';
    INSERT INTO typed_meters (site, device, day, at_ms, total, restarted, typed_by, typed_at_ms)
        SELECT site, id, '2023-01-01', 1672574400000, 1, 0, 'staff@example.com', 1 FROM devices";

#[apply(test_on_both)]
async fn customers_viewer_can_read_the_api_but_sees_no_staff_names_or_staff_pages() {
    let world = ScopeWorld::new().await;
    world.admin.add_user(STAFF, AdminRole::Operator, &["Ours"]).await;
    world.admin.add_user("reader@example.com", AdminRole::Viewer, &["Ours"]).await;
    let staff = world.anonymous.log_in(STAFF).await;
    let viewer = world.anonymous.log_in("reader@example.com").await;

    staff.expect(303, "POST /alerts", "id=ours-alert&action=acknowledge&note=called").await;
    staff.expect(303, "POST /supplies/order", "supply=ours-site/ours-device/1").await;
    for line in ["GET /api/v1/alerts", "GET /api/v1/alerts?q=called", "GET /api/v1/alerts?customer=Ours"] {
        assert_eq!(staff.expect(200, line, "").await[0]["note"], "called");
        let seen = viewer.expect(200, line, "").await;
        assert!(!seen.to_string().contains("called") && seen[0].is_null() == line.contains("q="), "{seen}");
    }

    database::execute(world.dir.path(), AUTHORED_SQL).await;
    // `<svg/>`, and the signature of PNG.
    world.root().expect(400, "PUT /api/v1/company/logo", r#"{"file": "PHN2Zy8+"}"#).await;
    world.root().expect(204, "PUT /api/v1/company/logo", r#"{"file": "iVBORw0KGgo="}"#).await;
    assert_eq!(world.anonymous.send("GET /logo", "").await.headers["content-type"], "image/png");

    let mut masked = 0;
    let mut links = BTreeSet::new();
    for probe in PROBES.iter().filter(|probe| probe.is_get() && probe.access == RouteAccess::Viewer) {
        let full = probe.send(&staff, &world.ours).await;
        let seen = probe.send(&viewer, &world.ours).await;
        assert!(
            !seen.text.contains(STAFF) && !seen.text.contains("New ours fuser"),
            "{}: {}",
            probe.line,
            seen.text
        );
        if probe.line.starts_with("GET /api/") {
            assert_eq!(seen.status, full.status, "{}", probe.line);
            masked += usize::from(full.text.contains(STAFF));
        } else if seen.status == 200 && seen.text.starts_with("<!doctype") {
            assert!(seen.text.contains(r#"src="/logo" alt="">Copy Corner"#), "{}", probe.line);
            let hrefs = seen.text.split("href=\"/").skip(1);
            links.extend(hrefs.map(|rest| rest.split(['"', '?', '#']).next().unwrap().to_owned()));
        }
    }
    assert!(masked >= 5 && links.contains("usage/statement"), "{masked} {links:?}");

    for link in links {
        assert_ne!(viewer.send(&format!("GET /{link}"), "").await.status, 403, "a page links to /{link}");
    }
    for page in ["/jobs", "/settings", "/usage/checks", "/sites/ours-site/settings"] {
        viewer.expect(403, &format!("GET {page}"), "").await;
    }

    assert_eq!(viewer.send("GET /", "").await.headers["location"], "/usage/machines");
    database::execute(world.dir.path(), "UPDATE typed_meters SET typed_by = 'command line'").await;
    assert_eq!(viewer.expect(200, "GET /api/v1/billing/meters", "").await[0]["by"], "command line");
    world.admin.stop().await;
}

#[apply(test_on_sqlite)]
async fn customers_pages_show_the_short_names_of_its_sites() {
    let world = ScopeWorld::new().await;
    world.admin.add_user("reader@example.com", AdminRole::Viewer, &["Ours"]).await;
    let viewer = world.anonymous.log_in("reader@example.com").await;
    database::execute(world.dir.path(), AUTHORED_SQL).await;
    database::execute(
        world.dir.path(),
        "UPDATE sites SET short_name = 'Head office' WHERE name = 'ours-site'",
    )
    .await;

    let mut pages = vec![viewer.send("GET /search?q=laser", "").await.text];
    for probe in PROBES.iter().filter(|probe| probe.is_get() && probe.access == RouteAccess::Viewer) {
        let seen = probe.send(&viewer, &world.ours).await;
        // A page may repeat what was searched for.
        if seen.status == 200 && seen.text.starts_with("<!doctype") && !probe.line.contains("q={site}") {
            pages.push(seen.text);
        }
    }

    for page in &pages {
        let text: String = page.split('<').filter_map(|tag| Some(tag.split_once('>')?.1)).collect();
        assert!(!text.contains("ours-site"), "{text}");
    }
    assert!(pages.iter().filter(|page| page.contains("Head office")).count() >= 10);

    for line in ["GET /api/v1/devices", "GET /devices?format=csv"] {
        assert!(viewer.send(line, "").await.text.contains("ours-site"), "{line}");
    }
    world.admin.stop().await;
}
