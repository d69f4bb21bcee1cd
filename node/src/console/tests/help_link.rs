//! Tests of the Help link. `web/tests/manual.rs` checks that the targets exist.

use super::*;

/// The paths that have no page, or whose answer never ends.
const SKIPPED: [&str; 4] = ["/api/", "/events", "/manual", "/support/bundle"];

#[tokio::test(flavor = "multi_thread")]
async fn every_page_links_to_its_part_of_the_manual() {
    let dir = TempDir::new().unwrap();
    let state = console_state(&dir, false).await;
    let bearer = format!("Bearer {}", create_token(&state, "operator").await);
    let router = router(Arc::clone(&state));

    // axum lists a router's paths only in its debug output, which also has the wildcard of its fallback.
    let listing = format!("{router:?}");
    let mut paths: Vec<&str> = listing.split('"').filter(|text| text.starts_with('/')).collect();
    paths.retain(|path| !path.contains('*') && !SKIPPED.iter().any(|start| path.starts_with(start)));

    let mut pages = 0;
    for path in paths {
        let path = path.replace(['{', '}'], "");
        let (_, _, page) = send(&router, &path, &[("authorization", &bearer)], None).await;
        if page.starts_with("<!doctype") {
            assert!(
                page.contains(r#"class="help" href="/manual/docs/"#),
                "add {path} to web/src/manual/help.rs"
            );
            pages += 1;
        }
    }
    assert!(pages > 25, "{pages}");

    let (status, headers, _) = send(&router, "/manual/search?q=login", &[], None).await;
    assert_eq!(status, StatusCode::OK, "the manual needs no login");
    assert!(headers.contains_key("content-security-policy"));

    state.cluster.clone().shutdown().await;
}
