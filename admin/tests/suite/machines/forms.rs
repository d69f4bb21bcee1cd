//! Tests of what forms do with wrong or doubtful input.

use super::prices::client;
use crate::suite::bills::BillingFixture;

#[apply(test_on_both)]
async fn refused_form_marks_the_wrong_field_and_keeps_its_text() {
    let mut world = BillingFixture::with_machine().await;
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;
    let long = &*"x".repeat(300);

    let plan = ("/usage/prices/plan", "customer=Default&currency=EUR");
    let swap = ("/sites/acme/devices/d/change", "kind=replaced&date=2023-12-11&new_serial=N");
    let divide = ("/sites/acme/devices/d/divide", "mono=5");
    let rule = |others| ("/alerts/rules/edit", others);
    let destination = |others| ("/notifications/new", others);
    let sso = ("/sso", "issuer=https://127.0.0.1&client_id=quire");
    for ((path, others), name, value) in [
        (plan, "color_steps", "-0.05"),
        (plan, "color_steps", "500 at 0.05"),
        (plan, "color_steps", "x at 0.05; 0.02"),
        (plan, "mono_steps", "-0.05"),
        (plan, "color_included", "-1"),
        (plan, "base_fee", "-1"),
        (swap, "new_total", "1234567890123456"),
        (swap, "new_color", "x"),
        (divide, "color", ""),
        (("/sites/acme/devices/d/change", "kind=meters"), "color_percent", "101"),
        (("/sites/acme/devices/d/adjust", "reason=Test"), "amount", "x"),
        (("/sites-address", ""), "address", "a b"),
        (("/usage/cost-centres", "customer=Default&machine=D&shown="), "cost_centre", long),
        (rule("site=acme&kind=node-down"), "name", ""),
        (rule("site=acme&name=R&kind=supply-below"), "percent", "101"),
        (rule("site=acme&name=R&kind=pages"), "pages", "many"),
        (rule("site=acme&name=R&kind=silent"), "silent_for", "soon"),
        (rule("site=acme&name=R&kind=silent"), "silent_for", ""),
        (rule("site=acme&name=R&kind=node-down"), "for", "soon"),
        (rule("site=acme&name=R&kind=node-down"), "for", "9999d"),
        (destination("customer=Default&mail=ann@example.com"), "name", long),
        (destination("customer=Default&name=D"), "mail", "ann@example.com, bob"),
        (destination("customer=Default&name=D"), "mail", ""),
        (destination("customer=Default&name=D&sends=meters&mail=ann@example.com"), "max_age_days", "x"),
        (destination("customer=Default&name=D&sends=meters&kind=folder&max_age_days=3"), "folder", "../up"),
        (("/sso", "client_id=quire"), "issuer", "provider"),
        (("/sso", "issuer=https://127.0.0.1"), "client_id", ""),
        (("/sso", "issuer=https://127.0.0.1&client_id=quire&add_users=true"), "role_claim", ""),
        (sso, "operator_value", &long.repeat(10)),
    ] {
        let reply = root.send(&format!("POST {path}"), &format!("{others}&{name}={value}")).await;
        let marked = reply.text.split('<').find(|tag| tag.contains("aria-invalid")).unwrap_or_default();

        let status = if path.starts_with("/alerts") { 422 } else { 400 };
        assert_eq!(reply.status, status, "{name}={value}");
        assert!(marked.contains(&format!(r#" name="{name}""#)), "{name}={value} marks {marked}");
        assert!(marked.contains(&format!(r#" value="{value}""#)), "{name}={value} became {marked}");
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn refused_form_shows_its_error_and_focuses_only_the_wrong_field() {
    let mut world = BillingFixture::with_machine().await;
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;
    let long = "x".repeat(300);

    let contacts = "contact=bob&email=&phone=&contact=&email=bob&phone=";
    let columns = "name=L&position=1&column=serial&header=&position=2&column=model&header=LONG";
    let company = "company=C&public_address=127.0.0.1:443&time_zone=UTC&reply_to=bob";
    let swap = "kind=replaced&date=2023-12-11&new_serial=N&new_model=LONG";
    // The last column is the id or the label of the marked field.
    for (path, form, field) in [
        ("/customers", "name=Default", Some("name")),
        ("/customers/Default/rename", "name=..", Some("name")),
        ("/customers/Default/details", contacts, Some("email-2")),
        ("/sites/acme/details", "account_number=LONG", Some("account_number")),
        ("/add-site", "name=acme&customer=Default", Some("name")),
        ("/sites/acme/manage", "name=acme&customer=Default&overdue_after=soon", Some("overdue_after")),
        ("/sites/acme/networks/import", "networks=", Some("networks")),
        ("/sites/acme/devices/d/equipment", "only_id=true&equipment_id=LONG", Some("equipment_id")),
        ("/sites/acme/devices/d/edit", "location=LONG", Some("location")),
        ("/sites/acme/devices/d/notes", "text=&date=2023-12-11", Some("text")),
        ("/sites/acme/devices/d/notes", "text=Fuser&date=2023-02-30", Some("date")),
        ("/sites/acme/devices/d/meters", "total=5&mono=x", Some("mono")),
        ("/sites/acme/devices/d/meters", "total=5&date=2023-12-11", Some("total")),
        ("/sites/acme/devices/d/adjust", "mono=5", Some("reason")),
        ("/sites/acme/devices/d/change", swap, Some("new_model")),
        ("/usage/devices", "site=acme&serial=S&model=LONG", Some("model")),
        ("/usage/prices/plan", "customer=Default&currency=euro", Some("currency")),
        ("/usage/prices/plan", "customer=Default&currency=EUR&machine=none", Some("machine")),
        ("/exports/new-layout", columns, Some("Header 2")),
        ("/notifications/relay", "host=127.0.0.1&from=bob", Some("from")),
        ("/notifications/relay", "host=127.0.0.1&port=x", Some("port")),
        ("/notifications/new", "customer=Default&name=D&kind=webhook&url=x", Some("url")),
        ("/company", company, Some("reply_to")),
        ("/users", "email=bob&role=viewer&customer=Default", Some("email")),
        ("/tokens", "name=T&role=viewer&customer=Default&ttl=soon", Some("ttl")),
        ("/login", "token=wrong", Some("token")),
        // The first error is about no field, and the second about one that the page hides.
        ("/tokens", "name=T&role=viewer", None),
        ("/alerts/rules/edit", "site=acme&kind=node-down&change=1&name=", None),
    ] {
        let page = root.send(&format!("POST {path}"), &form.replace("LONG", &long)).await.text;
        let tags_with = |text: &str| page.split('<').filter(|tag| tag.contains(text)).collect::<Vec<_>>();
        let marked = tags_with("aria-invalid");

        assert_eq!(tags_with(r#"id="form-error""#).len(), 1, "{path} {form}: {page}");
        assert_eq!(marked.len(), usize::from(field.is_some()), "{path} {form}: {page}");
        assert_eq!(tags_with("autofocus"), marked, "{path} {form}");
        if let Some(field) = field {
            assert!(marked[0].contains(&format!(r#"="{field}""#)), "{path} {form} marks {marked:?}");
        }
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn duplicate_equipment_id_gets_a_warning_that_names_no_other_customers_machine() {
    let mut world = BillingFixture::with_machine().await;
    let paris = world.enrol("paris", "Bolt", "2023-12-06").await;
    world.switch_to(paris);
    world.read_total("2023-12-06T09:00", "e", 50_000).await;
    let admin = world.serve().await;
    let root = client(&admin, &[]).await;
    let bolt = client(&admin, &["Bolt"]).await;
    let contract = "GET /sites/paris/devices/e/machine";

    root.expect(303, "POST /sites/paris/devices/e/equipment", "only_id=true&equipment_id=EQ-1").await;
    assert!(!root.send(contract, "").await.text.contains("also has"));

    root.expect(303, "POST /sites/acme/devices/d/equipment", "only_id=true&equipment_id=eq-1").await;
    assert!(root.send(contract, "").await.text.contains("The machine D at acme also has the equipment ID"));
    assert!(!bolt.send(contract, "").await.text.contains("also has"));

    let swap = "kind=replaced&date=2023-12-11&new_serial=N&new_equipment_id=EQ-1&preview=true";
    assert!(root.send("POST /sites/acme/devices/d/change", swap).await.text.contains("also has"));
    admin.stop().await;
}
