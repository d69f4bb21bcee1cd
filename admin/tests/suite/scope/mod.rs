//! Tests that walk every route of the console: as an admin of another customer, with each role, without a login, and
//! from another site's page.

mod customer_view;
mod help_link;
mod probes;
mod sold_site;
mod wording;
mod world;

use std::collections::BTreeSet;

use quire_admin::store::accounts::AdminRole;
use quire_admin_console::console::{RouteAccess, route_list};

use self::probes::{PROBES, RouteProbe};
use self::world::{EPOCH, MARKER, ProbeNames, ScopeWorld};
use crate::site::http::{ConsoleClient, ConsoleReply};
use crate::site::{database, now};

impl RouteProbe {
    fn is_get(&self) -> bool {
        self.line.starts_with("GET ")
    }

    fn uses_placeholders(&self, names: &ProbeNames) -> bool {
        names.iter().any(|(key, _)| [self.line, self.body, self.id].iter().any(|text| text.contains(key)))
    }

    async fn send(&self, client: &ConsoleClient, names: &ProbeNames) -> ConsoleReply {
        let fill = |text: &str| {
            let text = text.replace("{id}", self.id).replace("{own}", "ours-site");
            let text = text.replace("{month}", &now().rfc3339()[..7]);
            names.iter().fold(text, |text, (key, value)| text.replace(key, value))
        };
        client.send(&fill(self.line), &fill(self.body)).await
    }
}

/// All that a request could change, as an admin of all customers sees it.
async fn snapshot(world: &ScopeWorld) -> Vec<String> {
    let mut listings = Vec::new();
    for path in ["sites", "customers", "users", "users/zebra@example.com/sessions", "tokens", "jobs", "audit"]
    {
        listings.push(world.root().expect(200, &format!("GET /api/v1/{path}"), "").await.to_string());
    }
    listings
}

/// The first name or text of the other customer in a response.
fn find_leak<'n>(reply: &ConsoleReply, theirs: &'n ProbeNames) -> Option<&'n str> {
    let text = format!("{:?} {}", reply.headers, reply.text).to_lowercase();
    // The dealer's own staff may be named as the author of an action on our things.
    let text = text.replace("zebra-keeper", "");
    theirs.iter().map(|(_, value)| value.as_str()).chain([MARKER]).find(|secret| text.contains(secret))
}

fn assert_no_leak(probe: &RouteProbe, reply: &ConsoleReply, theirs: &ProbeNames) {
    assert_eq!(find_leak(reply, theirs), None, "{} shows another customer's data: {reply:?}", probe.line);
}

#[test]
fn every_console_route_has_an_access_test_with_its_required_access_level() {
    let routes: BTreeSet<String> = route_list()
        .into_iter()
        .map(|route| format!("{:?} {} {}", route.access, route.method, route.path))
        .collect();
    let probes: BTreeSet<String> = PROBES
        .iter()
        .map(|probe| format!("{:?} {}", probe.access, probe.line.split('?').next().unwrap()))
        .collect();

    let unknown: Vec<_> = routes.difference(&probes).collect();
    let gone: Vec<_> = probes.difference(&routes).collect();
    assert!(
        unknown.is_empty() && gone.is_empty(),
        "admin/tests/suite/scope/probes.rs lacks {unknown:#?}, and has these, which are not served: {gone:#?}"
    );
}

#[apply(test_on_both)]
async fn no_console_route_shows_or_changes_another_customers_data() {
    let world = ScopeWorld::new().await;
    let ours = world.anonymous.log_in("ours@example.com").await;
    let missing: ProbeNames =
        world.theirs.iter().map(|(key, _)| (*key, format!("no-{}", key.trim_matches(['{', '}'])))).collect();
    let guarded = || PROBES.iter().filter(|probe| probe.access != RouteAccess::Public);
    let before = snapshot(&world).await;

    for probe in guarded().filter(|probe| probe.uses_placeholders(&missing)) {
        let theirs = probe.send(&ours, &world.theirs).await;
        let none = probe.send(&ours, &missing).await;
        assert!(theirs.status == 404 || probe.is_filter, "{} {}: {theirs:?}", probe.line, probe.body);

        // Only the name that was asked for may differ from the answer for a name that does not exist.
        let names = world.theirs.iter().zip(&missing);
        let text = names.fold(theirs.text, |text, (their, none)| text.replace(&their.1, &none.1));
        assert_eq!((theirs.status, text), (none.status, none.text), "{}", probe.line);
    }

    for (line, body) in [
        ("PATCH /api/v1/sites/ours-site", r#"{"customer": "Zebra"}"#),
        ("POST /sites/ours-site/manage", "name=ours-site&customer=Zebra"),
        ("PATCH /api/v1/users/ours@example.com", r#"{"customers": ["Ours", "Zebra"]}"#),
        ("POST /api/v1/users/zebra-and-ours@example.com/link", ""),
        ("GET /sites/ours-site/devices/zebra-device", ""),
    ] {
        ours.expect(404, line, body).await;
    }
    ours.expect(403, "PATCH /api/v1/users/ours@example.com", r#"{"all_customers": true}"#).await;

    for probe in guarded().filter(|probe| !probe.uses_placeholders(&missing)) {
        let reply = probe.send(&ours, &missing).await;
        assert!(reply.status < 400 || !probe.is_get() && reply.status == 403, "{}: {reply:?}", probe.line);
        assert_no_leak(probe, &reply, &world.theirs);
    }
    assert_eq!(snapshot(&world).await, before);

    for probe in guarded().filter(|probe| probe.is_get() && probe.uses_placeholders(&missing)) {
        let reply = probe.send(&ours, &world.ours).await;
        assert!(
            reply.status < 400 || reply.status == 409,
            "{} fails for our own things: {reply:?}",
            probe.line
        );
        assert_no_leak(probe, &reply, &world.theirs);
    }

    assert_unscoped_caller_fails_the_same_checks(&world, &missing).await;
    assert_sums_and_counts_are_scoped(&world, &ours).await;
    assert_events_are_scoped(&world).await;
    world.admin.stop().await;
}

/// Shows that the walk can fail: the other customer's names exist, and the listings have something to leak.
async fn assert_unscoped_caller_fails_the_same_checks(world: &ScopeWorld, missing: &ProbeNames) {
    let root = world.root();
    let mut leaks = Vec::new();
    for probe in PROBES.iter().filter(|probe| probe.is_get() && probe.access != RouteAccess::Public) {
        let reply = probe.send(&root, &world.theirs).await;
        assert_ne!(reply.status, 404, "{} finds nothing even without a scope", probe.line);
        if !probe.uses_placeholders(missing) && find_leak(&reply, &world.theirs).is_some() {
            leaks.push(probe.line.split('?').next().unwrap());
        }
    }

    for line in
        ["GET /", "GET /alerts", "GET /jobs", "GET /audit", "GET /api/v1/devices", "GET /api/v1/usage"]
    {
        assert!(leaks.contains(&line), "{line} is not among {leaks:?}");
    }
}

async fn assert_sums_and_counts_are_scoped(world: &ScopeWorld, ours: &ConsoleClient) {
    let final_month = format!("GET /api/v1/usage?from={}-01", &now().rfc3339()[..7]);
    assert_eq!(ours.expect(200, &final_month, "").await[0]["final"], true);

    for (client, count) in [(ours, 1), (&world.root(), 2)] {
        let metrics = client.send("GET /metrics", "").await.text;
        assert!(metrics.contains(&format!("\nquire_admin_alerts_open {count}\n")), "{metrics}");
        assert_eq!(metrics.contains("_total"), count > 1, "{metrics}");
        assert!(client.send("GET /alerts", "").await.text.contains(&format!(">To do ({count})<")));
        assert!(client.send("GET /sites", "").await.text.contains(&format!(">{count} device")));
    }

    let sums = ours.expect(200, "GET /api/v1/usage/sums?from=2023-11-01", "").await;
    assert_eq!((sums.as_array().unwrap().len(), sums[0]["devices"].as_u64()), (1, Some(1)), "{sums}");

    // The searches above would have found the other customer.
    for listing in
        ["devices", "readings", "alerts", "links", "jobs", "bundles", "audit", "usage?from=2023-11-01"]
    {
        let line = format!("GET /api/v1/{listing}");
        assert!(world.root().send(&line, "").await.text.contains("zebra-"), "{listing}");
        assert!(ours.send(&line, "").await.text.contains("ours-"), "{listing}");
    }
}

async fn assert_events_are_scoped(world: &ScopeWorld) {
    // A customer without sites has no events of its own, however long the test takes.
    world.admin.store.add_customer("Idle", now()).await.unwrap();
    let idle =
        world.anonymous.with_token(&world.admin.add_token("watcher", AdminRole::Viewer, &["Idle"]).await);
    let quiet = idle.open("GET /events", "").await;
    let mut all = world.root().open("GET /events", "").await;

    for _ in 0..8 {
        world.links[1].check_in(EPOCH).await;
        assert!(all.chunk().await.unwrap().is_some());
    }

    // The token is expired, not deleted: a deletion would also empty its scope, which the stream may report before it
    // ends.
    let expire = "UPDATE api_tokens SET expires_at_ms = 1, name = 'former' WHERE name = 'watcher'";
    database::execute(world.dir.path(), expire).await;
    let idle_events = quiet.text().await.unwrap();
    assert!(!idle_events.contains("change"), "{idle_events}");

    let ours =
        world.anonymous.with_token(&world.admin.add_token("watcher", AdminRole::Viewer, &["Ours"]).await);
    let mut events = ours.open("GET /events", "").await;
    world.links[0].check_in(EPOCH).await;
    assert!(events.chunk().await.unwrap().unwrap().starts_with(b"event: change"));
}

#[apply(test_on_both)]
async fn every_console_route_requires_its_role_and_refuses_cross_site_posts() {
    let world = ScopeWorld::new().await;
    let admin = &world.admin;
    let anonymous = &world.anonymous;
    admin.add_user("viewer@example.com", AdminRole::Viewer, &["Ours"]).await;
    let viewer = anonymous.log_in("viewer@example.com").await;
    let operator = anonymous.with_token(&admin.add_token("operator", AdminRole::Operator, &["Ours"]).await);

    // An admin's token as the earlier release stored it.
    let stored = "INSERT INTO api_tokens (id, secret_sha256, role, created_at_ms)
        SELECT 'earlier', secret_sha256, 'admin', 1 FROM api_tokens WHERE name = 'zebra-keeper'";
    database::execute(world.dir.path(), stored).await;
    let earlier =
        anonymous.with_token(&format!("qa_earlier_{}", world.root_token.rsplit('_').next().unwrap()));

    let ours = anonymous.log_in("ours@example.com").await;
    let invalid = [
        anonymous.with_token("qa_earlier_wrong"),
        anonymous.with("cookie", "quire_admin=qs_no_such"),
        anonymous.with("x-forwarded-for", "192.0.2.7"),
    ];
    let forged = [ours.with("sec-fetch-site", "cross-site"), ours.with("origin", "http://other.example")];

    let before = snapshot(&world).await;
    for probe in PROBES {
        let mut refused: Vec<(&ConsoleClient, u16)> = match probe.access {
            RouteAccess::Public => Vec::new(),
            RouteAccess::Viewer => vec![(anonymous, 401)],
            RouteAccess::User => vec![(anonymous, 401), (&operator, 403)],
            RouteAccess::Operator => vec![(anonymous, 401), (&viewer, 403), (&earlier, 403)],
            RouteAccess::Admin => vec![(anonymous, 401), (&viewer, 403), (&earlier, 403), (&operator, 403)],
        };
        if probe.access != RouteAccess::Public {
            refused.extend(invalid.iter().map(|client| (client, 401)));
        }
        if !probe.is_get() {
            assert_ne!(probe.access, RouteAccess::Viewer, "{} lets a viewer act", probe.line);
            refused.extend(forged.iter().map(|client| (client, 403)));
        }

        for (caller, (client, status)) in refused.into_iter().enumerate() {
            assert_eq!(
                probe.send(client, &world.ours).await.status,
                status,
                "{}, caller {caller}",
                probe.line
            );
        }
    }

    // A link on another site sends the cookie, so no GET may act. Only the download of a bundle is audited.
    for probe in
        PROBES.iter().filter(|probe| probe.is_get() && ![probe.line, probe.id].concat().contains("{bundle}"))
    {
        probe.send(&forged[0], &world.ours).await;
    }
    assert_eq!(snapshot(&world).await, before);

    assert_eq!(earlier.expect(200, "GET /api/v1/links", "").await.as_array().unwrap().len(), 2);
    operator.expect(202, "POST /api/v1/jobs", r#"{"site": "ours-new", "kind": "sweep"}"#).await;
    world.admin.stop().await;
}
