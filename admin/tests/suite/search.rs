//! The header's search, and searches without accents.

use quire_admin::store::accounts::AdminRole;

use crate::site::http::ConsoleClient;
use crate::site::{database, enrolled, entries, now, received};

#[apply(test_on_both)]
async fn console_search_finds_names_with_and_without_their_accents() {
    let (dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(link.batch(5, 1, entries(1, 1)).await), 1);
    let root = ConsoleClient::new(&admin).with_token(&admin.add_token("ann", AdminRole::Admin, &[]).await);
    admin.store.add_customer("Bach & Söhne", now()).await.unwrap();
    root.expect(201, "POST /api/v1/sites", r#"{"site": "Łódź", "customer": "Bach & Söhne"}"#).await;
    root.expect(201, "POST /api/v1/billing/devices", r#"{"site": "Łódź", "serial": "MAN-00001"}"#).await;
    database::execute(dir.path(), "UPDATE devices SET search = 'büro[2] straße mueller'").await;

    let groups = ["Customers", "Sites", "Devices", "Machines that no collector reads"];
    for (query, expected) in [
        ("sohne", [true, true, false, true]),
        ("SOEHNE+bach", [true, true, false, true]),
        ("lodz", [false, true, false, true]),
        ("man-00001", [false, false, false, true]),
        ("buro[2]+strasse", [false, false, true, false]),
        ("buero+müller", [false, false, true, false]),
        ("b*ro", [false; 4]),
        ("b.ro", [false; 4]),
        ("b%3Fro+(%5C", [false; 4]),
        ("", [false; 4]),
    ] {
        let page = root.send(&format!("GET /search?q={query}"), "").await;
        assert_eq!(page.status, 200, "{query}");
        assert_eq!(groups.map(|title| page.text.contains(&format!("<h2>{title}</h2>"))), expected, "{query}");
    }
    assert!(root.send("GET /customers?q=sohne", "").await.text.contains("href=\"/customers/Bach"));
    admin.stop().await;
}
