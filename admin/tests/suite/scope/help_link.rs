//! Tests of the Help link, and of the manual in the program. `web/tests/manual.rs` checks that the targets exist.

use std::process::Command;

use quire_admin::store::accounts::AdminRole;

use super::probes::PROBES;
use super::world::ScopeWorld;

#[apply(test_on_sqlite)]
async fn every_page_links_to_its_part_of_the_manual() {
    let world = ScopeWorld::new().await;
    world.admin.add_user("owner@example.com", AdminRole::Admin, &[]).await;
    let client = world.anonymous.log_in("owner@example.com").await;

    let mut pages = Vec::new();
    for probe in PROBES.iter().filter(|probe| probe.is_get() && !probe.line.starts_with("GET /manual")) {
        let reply = probe.send(&client, &world.ours).await;
        if reply.status == 200 && reply.text.starts_with("<!doctype") {
            pages.push((probe.line, reply.text.contains(r#"class="help" href="/manual/docs/"#)));
        }
    }
    assert!(pages.len() > 80, "{pages:?}");

    pages.retain(|(_, has_topic)| !has_topic);
    assert!(pages.is_empty(), "add these to web/src/manual/help.rs: {pages:?}");
    assert_eq!(world.anonymous.send("GET /manual/search?q=login", "").await.status, 200);
    world.admin.stop().await;
}

#[test]
fn program_contains_the_manual() {
    let dir = tempfile::tempdir().unwrap();
    let mut program = Command::new(env!("CARGO_BIN_EXE_quire-admin"));

    assert!(program.arg("html-manual").arg(dir.path()).status().unwrap().success());
    assert!(dir.path().join("docs/billing.html").is_file());
}
