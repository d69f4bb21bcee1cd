//! Access that was ended after a backup stays ended when that backup is restored.

use prost::bytes::Bytes;
use quire_admin::backup::{back_up, restore};
use quire_admin::store::accounts::AdminRole;
use quire_proto::upstream::{Hello, ResumeState, from_site, to_site};
use serde_json::{Value, json};

use super::between;
use crate::site::http::{ConsoleClient, PASSWORD};
use crate::site::receivers::eventually;
use crate::site::{AdminFixture, MockSiteCluster, MockSiteLink, database, enrolled, entries, now, received};

const BOB: &str = "bob@example.com";
const CY: &str = "cy@example.com";

/// A Web Admin with one site, and the admins Ann, Bob and Cy.
struct RestoreWorld {
    dir: tempfile::TempDir,
    scratch: tempfile::TempDir,
    admin: AdminFixture,
    cluster: MockSiteCluster,
    root_token: String,
    /// The list of removals that the site keeps.
    removals: Bytes,
}

impl RestoreWorld {
    async fn new() -> Self {
        let (dir, admin, cluster) = enrolled().await;
        for email in ["ann@example.com", BOB, CY] {
            admin.add_user(email, AdminRole::Admin, &[]).await;
        }

        let root_token = admin.add_token("root", AdminRole::Admin, &[]).await;

        // With an earlier removal, the site always has a list to fetch.
        admin.add_user("gone@example.com", AdminRole::Viewer, &[]).await;
        admin.store.remove_user("gone@example.com", false).await.unwrap();

        let scratch = tempfile::tempdir().unwrap();
        RestoreWorld { dir, scratch, admin, cluster, root_token, removals: Bytes::new() }
    }

    fn visitor(&self) -> ConsoleClient {
        ConsoleClient::new(&self.admin)
    }

    fn root(&self) -> ConsoleClient {
        self.visitor().with_token(&self.root_token)
    }

    async fn back_up(&self) {
        let url = database::url_for(self.dir.path()).await;
        back_up(self.dir.path(), url.as_ref(), &self.scratch.path().join("backup"), None).await.unwrap();
    }

    /// Connects the site, which hands in its list of removals.
    async fn send_removals(&self) -> MockSiteLink {
        let mut link = self.cluster.link(self.admin.listen, 1).await;
        let from_site::What::Hello(hello) = self.cluster.hello(1) else { unreachable!() };
        let resume = ResumeState { removals_sha256: Some(Bytes::new()), ..ResumeState::default() };
        link.send(5, from_site::What::Hello(Hello { resume: Some(resume), ..hello })).await;
        assert!(matches!(link.next().await, Some(to_site::What::Welcome(_))));

        link.send(5, from_site::What::Removals(self.removals.clone())).await;
        link
    }

    /// Lets the site fetch the latest removals, and replaces the Web Admin by its backup.
    async fn restore(mut self) -> Self {
        let answer = self.send_removals().await.next().await;
        let Some(to_site::What::Removals(removals)) = answer else { panic!("no removals but {answer:?}") };
        self.removals = removals;
        self.admin.stop().await;

        self.dir = tempfile::tempdir().unwrap();
        let url = database::url_for(self.dir.path()).await;
        restore(self.dir.path(), url.as_ref(), &self.scratch.path().join("backup"), None).await.unwrap();
        self.admin = AdminFixture::start(self.dir.path()).await;
        self
    }

    /// Connects the site, and waits until the Web Admin has taken its list.
    async fn reconnect(&self) {
        let mut link = self.send_removals().await;

        // A list needs no answer, but a second one is refused, and messages are handled in order.
        link.send(5, from_site::What::Removals(Bytes::new())).await;
        let mut answer = link.next().await;
        if matches!(answer, Some(to_site::What::Removals(_))) {
            answer = link.next().await;
        }
        assert!(matches!(answer, Some(to_site::What::Refused(_))), "{answer:?}");
    }

    async fn can_log_in(&self, email: &str) -> bool {
        self.visitor().send("POST /login", &format!("email={email}&password={PASSWORD}")).await.status == 303
    }

    /// The kind and the name of each entry under *Recovery*.
    async fn listed(&self) -> Value {
        let state = self.root().expect(200, "GET /api/v1/recovery", "").await;
        state["came_back"].as_array().unwrap().iter().map(|line| json!([line["kind"], line["id"]])).collect()
    }

    async fn decide(&self, action: &str, id: &str) {
        self.root().expect(303, "POST /recovery", &format!("action={action}&id={id}")).await;
    }

    async fn change(&self, email: &str, change: Value) {
        self.root().expect(200, &format!("PATCH /api/v1/users/{email}"), &change.to_string()).await;
    }
}

#[apply(test_on_both)]
async fn removed_user_has_no_access_after_a_restore_unless_an_admin_keeps_the_user() {
    let world = RestoreWorld::new().await;
    let new_token = r#"{"name": "export", "role": "admin", "all_customers": true}"#;
    let made = world.visitor().log_in(BOB).await.expect(201, "POST /api/v1/tokens", new_token).await;
    world.back_up().await;
    for email in [BOB, CY] {
        world.root().expect(204, &format!("DELETE /api/v1/users/{email}"), "").await;
    }

    let world = world.restore().await;
    let early_session = world.visitor().log_in(BOB).await;
    world.reconnect().await;

    assert!(!world.can_log_in(BOB).await && !world.can_log_in(CY).await);
    early_session.expect(401, "GET /api/v1/sites", "").await;
    world.visitor().with_token(made["token"].as_str().unwrap()).expect(401, "GET /api/v1/sites", "").await;
    assert_eq!(world.listed().await, json!([["user", BOB], ["user", CY]]));

    world.decide("remove", BOB).await;
    world.decide("keep", CY).await;
    world.reconnect().await;
    world.root().expect(404, &format!("PATCH /api/v1/users/{BOB}"), r#"{"disabled": false}"#).await;
    assert!(world.can_log_in(CY).await);
    assert_eq!(world.listed().await, json!([]));
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn disabled_user_stays_disabled_after_a_restore_and_an_enabled_one_does_not() {
    let world = RestoreWorld::new().await;
    world.back_up().await;
    for (email, disabled) in [(BOB, true), (CY, true), (CY, false)] {
        world.change(email, json!({ "disabled": disabled })).await;
    }

    let world = world.restore().await;
    world.reconnect().await;

    assert!(!world.can_log_in(BOB).await && world.can_log_in(CY).await);
    assert_eq!(world.listed().await, json!([["disabled user", BOB]]));

    world.decide("remove", BOB).await;
    assert_eq!(world.listed().await, json!([]));
    assert!(!world.can_log_in(BOB).await);
    world.change(BOB, json!({ "disabled": false })).await;
    assert!(world.can_log_in(BOB).await);
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn revoked_token_and_site_are_refused_after_a_restore() {
    let world = RestoreWorld::new().await;
    let token = world.admin.add_token("leaked", AdminRole::Admin, &[]).await;
    let token_id = token.split('_').nth(1).unwrap();
    let mut closed = MockSiteCluster::new(8, 1);
    closed.enroll(&world.admin, &world.admin.add_site("closed").await).await;
    let site_id = world.admin.store.site("closed", now()).await.unwrap().id;
    world.back_up().await;
    world.root().expect(204, &format!("DELETE /api/v1/tokens/{token_id}"), "").await;
    quire_admin::sites::revoke_site(&world.admin.store, "closed", now()).await.unwrap();

    let world = world.restore().await;
    let (mut early_link, _) = closed.welcomed(world.admin.listen, 1, 5).await;
    world.reconnect().await;

    let script = world.visitor().with_token(&token);
    script.expect(401, "GET /api/v1/sites", "").await;
    early_link.refused().await;
    let refusal = MockSiteLink::open(closed.channel(world.admin.listen, 1).await).await.err().unwrap();
    assert!(refusal.message().starts_with("revoked"), "{refusal}");

    world.decide("keep", token_id).await;
    world.decide("keep", &site_id).await;
    script.expect(200, "GET /api/v1/sites", "").await;
    closed.welcomed(world.admin.listen, 1, 6).await;
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn lowered_rights_do_not_return_with_a_restore() {
    let world = RestoreWorld::new().await;
    world.back_up().await;
    for role in ["viewer", "operator"] {
        world.change(BOB, json!({ "role": role })).await;
    }
    world.change(CY, json!({ "customers": ["Default"] })).await;

    let world = world.restore().await;
    world.reconnect().await;

    let bob = world.visitor().log_in(BOB).await;
    assert_eq!(bob.expect(200, "GET /api/v1/me", "").await["role"], "operator");
    assert!(!world.can_log_in(CY).await);
    assert_eq!(world.listed().await, json!([["limited user", CY]]));

    world.change(CY, json!({ "customers": ["Default"] })).await;
    world.decide("keep", CY).await;
    world.change(BOB, json!({ "role": "admin" })).await;
    world.reconnect().await;
    assert!(world.can_log_in(CY).await);
    assert_eq!(bob.expect(200, "GET /api/v1/me", "").await["role"], "admin");
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn replaced_password_does_not_work_after_a_restore() {
    let world = RestoreWorld::new().await;
    world.back_up().await;
    let change = format!("current={PASSWORD}&password=another-{PASSWORD}&repeated=another-{PASSWORD}");
    world.visitor().log_in(BOB).await.expect(303, "POST /account/password", &change).await;

    let world = world.restore().await;
    world.reconnect().await;

    assert!(!world.can_log_in(BOB).await && world.can_log_in(CY).await);
    assert_eq!(world.listed().await, json!([["login", BOB]]));
    let page = world.root().send("GET /recovery", "").await.text;
    assert!(between(&page, "id=\"came-back\"", "</section>").contains("/users/bob"), "{page}");

    let link = world.root().expect(200, &format!("POST /api/v1/users/{BOB}/link"), "").await;
    let passwords = format!("password={PASSWORD}&repeated={PASSWORD}");
    world.visitor().expect(303, &super::post_to(&link), &passwords).await;
    world.reconnect().await;
    assert!(world.can_log_in(BOB).await);
    assert_eq!(world.listed().await, json!([]));
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn used_recovery_code_does_not_work_after_a_restore() {
    let world = RestoreWorld::new().await;
    database::execute(world.dir.path(), "UPDATE users SET totp_secret = (SELECT code_sha256 FROM sites)")
        .await;
    let bob = world.admin.store.user(BOB).await.unwrap();
    let code = world.admin.store.renew_recovery_codes(&bob).await.unwrap().remove(0);
    world.back_up().await;
    let login = format!("email={BOB}&password={PASSWORD}&code={code}");
    world.visitor().expect(303, "POST /login", &login).await;

    let world = world.restore().await;
    world.reconnect().await;

    world.visitor().expect(403, "POST /login", &login).await;
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn sessions_of_a_loaded_dump_end_when_a_site_reveals_the_restore() {
    let (dir, admin, cluster) = enrolled().await;
    received(cluster.welcomed(admin.listen, 1, 5).await.0.batch(5, 1, entries(1, 3)).await);
    admin.add_user(BOB, AdminRole::Admin, &[]).await;
    let login = format!("email={BOB}&password={PASSWORD}");
    let cookies = ConsoleClient::new(&admin).send("POST /login", &login).await.cookies();
    admin.stop().await;

    let admin = AdminFixture::start(dir.path()).await;
    let old_session = ConsoleClient::new(&admin).with("cookie", &cookies);
    let new_session = ConsoleClient::new(&admin).log_in(BOB).await;
    old_session.expect(200, "GET /api/v1/me", "").await;

    let link = cluster.link(admin.listen, 1).await;
    let from_site::What::Hello(hello) = cluster.hello(1) else { unreachable!() };
    let resume = Some(ResumeState { acked: 8, last: 9, ..ResumeState::default() });
    link.send(5, from_site::What::Hello(Hello { resume, ..hello })).await;
    eventually("the restore to be noticed", async || {
        let state = new_session.expect(200, "GET /api/v1/recovery", "").await;
        state["noticed_at"].is_string().then_some(())
    })
    .await;

    old_session.expect(401, "GET /api/v1/me", "").await;
    admin.stop().await;
}
