//! Tests of site names: case-insensitive lookup, and the pages of a revoked site.

use quire_admin::model::ActionError;
use quire_admin::sites::{add_site, revoke_site};

use crate::site::{AdminFixture, enrolled, entries, received};

const NO_DEVICES: &str = "No devices yet";

#[apply(test_on_both)]
async fn site_names_are_case_insensitive() {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;
    admin.add_site("Müller & Söhne").await;

    let again = add_site(&admin.store, "müller & SÖHNE", crate::site::now()).await;
    assert!(matches!(again, Err(ActionError::Conflict(_))), "{again:?}");

    for page in ["/sites/m%C3%BCller%20%26%20S%C3%96HNE", "/usage?site=M%C3%9CLLER%20%26%20s%C3%B6hne"] {
        let page = admin.get(page).await;
        assert!(page.starts_with("HTTP/1.1 200 "), "{page}");
    }

    assert!(revoke_site(&admin.store, "MÜLLER & SÖHNE", crate::site::now()).await.unwrap());
    admin.add_site("müller & SÖHNE").await;
    admin.stop().await;
}

#[apply(test_on_both)]
async fn revoked_site_is_shown_as_revoked_and_links_to_its_successor() {
    let (_dir, admin, mut cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert!(admin.get("/sites/acme-berlin/devices").await.contains(NO_DEVICES));
    assert_eq!(received(link.batch(5, 1, entries(1, 3)).await), 3);
    let site = "/sites/acme-berlin";
    let device = "/sites/acme-berlin/devices/d1";
    assert!(!admin.get(site).await.contains("revoked"));

    assert!(revoke_site(&admin.store, "acme-berlin", crate::site::now()).await.unwrap());
    let page = admin.get(site).await;
    assert!(page.contains(">revoked<") && page.contains("card past") && page.contains(device), "{page}");

    let code = admin.add_site("acme-hamburg").await;
    cluster.enroll(&admin, &code).await;
    let page = admin.get(site).await;
    assert!(page.contains(r#"<a href="/sites/acme-hamburg">acme-hamburg</a>"#), "{page}");
    assert!(
        page.contains(">revoked<") && page.contains("no devices any more") && !page.contains(NO_DEVICES),
        "{page}"
    );
    let page = admin.get(device).await;
    assert!(page.contains("\r\nlocation: /sites/acme-hamburg/devices/d1\r\n"), "{page}");
    assert!(admin.get("/sites/acme-hamburg/devices/d1").await.starts_with("HTTP/1.1 200 "));
    admin.stop().await;
}
