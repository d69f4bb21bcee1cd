//! Single sign-on with a mock provider that signs any claims. `tests/tests/e2e/accounts/sso.rs` uses a real one.

use std::collections::HashMap;

use axum::http::{HeaderMap, StatusCode};
use axum::routing::{get, post};
use axum::{Form, Json, Router};
use data_encoding::BASE64URL_NOPAD;
use quire_admin::store::accounts::AdminRole;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};

use super::post_to;
use crate::site::http::{ConsoleClient, ConsoleReply, PASSWORD};
use crate::site::{AdminFixture, database, now};

const SECRET: &str = "client~secret";

fn new_key() -> EcdsaKeyPair {
    let random = SystemRandom::new();
    EcdsaKeyPair::from_pkcs8(&ES256, EcdsaKeyPair::generate_pkcs8(&ES256, &random).unwrap().as_ref(), &random)
        .unwrap()
}

fn merged(mut base: Value, more: &Value) -> String {
    base.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    base.to_string()
}

/// The token endpoint, which returns the code as the ID token.
async fn exchange(Form(form): Form<HashMap<String, String>>) -> (StatusCode, Json<Value>) {
    if form["client_secret"] != SECRET {
        let why = format!("{} is wrong", form["client_secret"]);
        return (
            StatusCode::UNAUTHORIZED,
            Json(json!({ "error": "invalid_client", "error_description": why })),
        );
    }
    (
        StatusCode::OK,
        Json(json!({ "access_token": form["code"], "token_type": "Bearer", "id_token": form["code"] })),
    )
}

/// The UserInfo endpoint. It returns the access token's claim `test_user_info`, or else its subject.
async fn user_info(headers: HeaderMap) -> (StatusCode, Json<Value>) {
    let payload = headers["authorization"].to_str().unwrap().split('.').nth(1).unwrap();
    let claims: Value = serde_json::from_slice(&BASE64URL_NOPAD.decode(payload.as_bytes()).unwrap()).unwrap();

    match &claims["test_user_info"] {
        Value::Null => (StatusCode::OK, Json(json!({ "sub": claims["sub"] }))),
        Value::String(_) => (StatusCode::SERVICE_UNAVAILABLE, Json(json!({}))),
        info => (StatusCode::OK, Json(info.clone())),
    }
}

/// A provider, and a Web Admin whose only user is the admin Ann.
struct SsoWorld {
    dir: tempfile::TempDir,
    admin: AdminFixture,
    anonymous: ConsoleClient,
    root: ConsoleClient,
    issuer: String,
    key: EcdsaKeyPair,
}

impl SsoWorld {
    async fn new(settings: Value) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let issuer = format!("http://{}", listener.local_addr().unwrap());
        let key = new_key();
        let discovery = json!({
            "issuer": issuer, "authorization_endpoint": format!("{issuer}/authorize"), "token_endpoint": format!("{issuer}/token"),
            "jwks_uri": format!("{issuer}/keys"), "response_types_supported": ["code"], "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": ["ES256"], "token_endpoint_auth_methods_supported": ["client_secret_post"],
            "userinfo_endpoint": format!("{issuer}/userinfo"), "scopes_supported": ["openid", "email", "profile", "groups"],
        });
        let public_key = key.public_key().as_ref();
        let x = BASE64URL_NOPAD.encode(&public_key[1..33]);
        let y = BASE64URL_NOPAD.encode(&public_key[33..65]);
        let provider = Router::new()
            .route("/.well-known/openid-configuration", get(Json(discovery.clone())))
            .route("/other/.well-known/openid-configuration", get(Json(discovery)))
            .route("/large/.well-known/openid-configuration", get(" ".repeat(1 << 20)))
            .route("/keys", get(Json(json!({ "keys": [{ "kty": "EC", "crv": "P-256", "x": x, "y": y }] }))))
            .route("/userinfo", get(user_info))
            .route("/token", post(exchange));
        tokio::spawn(async move { axum::serve(listener, provider).await });

        let dir = tempfile::tempdir().unwrap();
        let admin = AdminFixture::start(dir.path()).await;
        let anonymous = ConsoleClient::new(&admin);
        let root = anonymous.with_token(&admin.add_token("root", AdminRole::Admin, &[]).await);
        let world = SsoWorld { dir, admin, anonymous, root, issuer, key };

        // Single sign-on is refused until there is an admin with a password.
        world.configure(409, &settings).await;
        world.admin.add_user("ann@example.com", AdminRole::Admin, &[]).await;
        world.configure(200, &settings).await;
        world
    }

    async fn configure(&self, status: u16, settings: &Value) -> Value {
        let body =
            merged(json!({ "issuer": self.issuer, "client_id": "quire", "client_secret": SECRET }), settings);
        self.root.expect(status, "PUT /api/v1/sso", &body).await
    }

    /// The request with which the browser returns from the provider.
    fn callback(&self, begun: &ConsoleReply, claims: &Value) -> String {
        let refresh = begun.headers["refresh"].to_str().unwrap();
        let url = reqwest::Url::parse(refresh.strip_prefix("0; url=").unwrap()).unwrap();
        let query: HashMap<_, _> = url.query_pairs().collect();

        let seconds = now().0 / 1000;
        let standard_claims = json!({ "iss": self.issuer, "aud": "quire", "iat": seconds, "exp": seconds + 600, "nonce": query["nonce"] });

        let signed = [r#"{"alg":"ES256"}"#, &merged(standard_claims, claims)]
            .map(|part| BASE64URL_NOPAD.encode(part.as_bytes()))
            .join(".");
        let signature =
            BASE64URL_NOPAD.encode(self.key.sign(&SystemRandom::new(), signed.as_bytes()).unwrap().as_ref());

        format!("GET /login/sso/callback?state={}&code={signed}.{signature}", query["state"])
    }

    /// Sends a form that redirects to the provider, and returns from it with `claims`. The result is the new session,
    /// or the page of the refusal.
    async fn via_provider(
        &self,
        client: &ConsoleClient,
        line: &str,
        body: &str,
        claims: Value,
    ) -> Result<ConsoleClient, String> {
        let begun = client.send(line, body).await;
        let reply = client.with("cookie", &begun.cookies()).send(&self.callback(&begun, &claims), "").await;
        if reply.cookies().contains("quire_admin=qs_") {
            Ok(self.anonymous.with("cookie", &reply.cookies()))
        } else {
            Err(reply.text)
        }
    }

    async fn log_in(&self, claims: Value) -> Result<ConsoleClient, String> {
        self.via_provider(&self.anonymous, "POST /login/sso", "", claims).await
    }

    async fn assert_refused(&self, claims: Value, why: &str) {
        let page = self.log_in(claims.clone()).await.err().unwrap_or_default();
        assert!(page.contains(why), "{claims}: {page}");
    }

    async fn invite(&self, email: &str) -> Value {
        let invitation = json!({ "email": email, "role": "operator", "customers": ["Default"] });
        self.root.expect(201, "POST /api/v1/users", &invitation.to_string()).await
    }
}

async fn name_and_role(client: &ConsoleClient) -> Value {
    let me = client.expect(200, "GET /api/v1/me", "").await;
    json!([me["name"], me["role"]])
}

#[apply(test_on_both)]
async fn sso_role_follows_the_role_claim_and_the_subject_claim_identifies_the_user() {
    let world =
        SsoWorld::new(json!({ "role_claim": "roles", "admin_value": "Quire.Admin", "add_users": true }))
            .await;

    world
        .assert_refused(json!({ "sub": "1", "email": "bob@example.com", "roles": ["admin"] }), "has no role")
        .await;

    let claims =
        json!({ "sub": "1", "preferred_username": "bob@example.com", "roles": ["viewer", "Quire.Admin"] });
    let bob = world.log_in(claims.clone()).await.unwrap();
    assert_eq!(name_and_role(&bob).await, json!(["bob@example.com", "admin"]));
    bob.expect(409, "DELETE /api/v1/users/ann@example.com", "").await;

    for email in ["ann@example.com", "bob@example.com"] {
        world
            .assert_refused(
                json!({ "sub": "2", "email": email, "email_verified": true, "roles": "viewer" }),
                "not connected",
            )
            .await;
    }

    world.log_in(json!({ "sub": "1", "email": "ann@example.com", "roles": "operator" })).await.unwrap();
    assert_eq!(name_and_role(&bob).await, json!(["bob@example.com", "operator"]));

    world.assert_refused(json!({ "sub": "1" }), "has no role").await;
    bob.expect(401, "GET /api/v1/me", "").await;

    world.root.expect(200, "PATCH /api/v1/users/bob@example.com", r#"{"disabled": true}"#).await;
    world.assert_refused(claims, "is disabled").await;
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn sso_without_a_role_claim_admits_only_invited_and_linked_users() {
    let world = SsoWorld::new(json!({})).await;
    let anonymous = &world.anonymous;
    let bob = json!({ "sub": "1", "email": "Bob@example.com", "email_verified": true });

    world.assert_refused(bob.clone(), "not connected").await;
    world.invite("bob@example.com").await;
    world.assert_refused(json!({ "sub": "1", "email": "bob@example.com" }), "not connected").await;
    let bob = world.log_in(bob).await.unwrap();
    assert_eq!(name_and_role(&bob).await, json!(["bob@example.com", "operator"]));

    let link = post_to(&world.invite("cy@example.com").await).replace("POST /welcome/", "link=");
    let taken = world.via_provider(anonymous, "POST /login/sso", &link, json!({ "sub": "1" })).await;
    assert!(taken.is_err_and(|page| page.contains("another user")));
    let cy = world.via_provider(anonymous, "POST /login/sso", &link, json!({ "sub": "2" })).await.unwrap();
    assert_eq!(name_and_role(&cy).await, json!(["cy@example.com", "operator"]));
    anonymous.expect(404, "POST /login/sso", &link).await;

    let reset = world.root.expect(200, "POST /api/v1/users/cy@example.com/link", "").await;
    anonymous.expect(303, &post_to(&reset), &format!("password={PASSWORD}&repeated={PASSWORD}")).await;
    world.assert_refused(json!({ "sub": "2" }), "not connected").await;

    // Only the last admin with a password keeps it.
    world.admin.add_user("di@example.com", AdminRole::Admin, &[]).await;
    for (email, status) in [("di@example.com", 403), ("ann@example.com", 303)] {
        let user = anonymous.log_in(email).await;
        user.expect(303, "POST /account/sso", "current=guessing").await;
        let password = format!("current={PASSWORD}");
        world.via_provider(&user, "POST /account/sso", &password, json!({ "sub": email })).await.unwrap();
        assert_eq!(
            name_and_role(&world.log_in(json!({ "sub": email })).await.unwrap()).await,
            json!([email, "admin"])
        );
        anonymous.expect(status, "POST /login", &format!("email={email}&password={PASSWORD}")).await;
    }

    world.configure(200, &json!({ "role_claim": "roles", "client_secret": null })).await;
    world.assert_refused(json!({ "sub": "ann@example.com", "roles": "viewer" }), "last admin").await;

    world.root.expect(204, "DELETE /api/v1/sso", "").await;
    bob.expect(401, "GET /api/v1/me", "").await;
    anonymous.expect(409, "POST /login/sso", "").await;
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn invalid_sso_id_tokens_callbacks_and_settings_are_refused() {
    let mut world = SsoWorld::new(json!({ "role_claim": "roles", "add_users": true })).await;
    let good = json!({ "sub": "1", "email": "bob@example.com", "roles": "viewer" });
    let other = format!("{}/other", world.issuer);

    for wrong in [
        json!({ "aud": "other" }),
        json!({ "iss": other }),
        json!({ "exp": 1 }),
        json!({ "nonce": "other" }),
        json!({ "sub": "" }),
    ] {
        world.assert_refused(merged(good.clone(), &wrong).parse().unwrap(), "is not valid").await;
    }

    let begun = world.anonymous.send("POST /login/sso", "to=/usage").await;
    let another = world.anonymous.send("POST /login/sso", "").await;
    let callback = world.callback(&begun, &good);
    for cookie in ["", "quire_admin_sso=AAAA", &another.cookies()] {
        let reply = world.anonymous.with("cookie", cookie).send(&callback, "").await;
        assert!(reply.status == 403 && reply.text.contains("start again"), "{reply:?}");
    }
    assert_eq!(
        world.anonymous.with("cookie", &begun.cookies()).send(&callback, "").await.headers["location"],
        "/usage"
    );

    world.key = new_key();
    world.assert_refused(good.clone(), "is not valid").await;

    for (status, settings, why) in [
        (400, json!({ "issuer": "provider" }), "is written like"),
        (400, json!({ "add_users": true }), "needs a role claim"),
        (400, json!({ "client_id": "other", "client_secret": null }), "enter the client secret"),
        (409, json!({ "issuer": other }), "unexpected issuer"),
        (409, json!({ "issuer": format!("{}/large", world.issuer) }), "larger than"),
        (409, json!({ "issuer": world.issuer.replace("http", "ftp") }), "must begin with https"),
    ] {
        let refusal = world.configure(status, &settings).await.to_string();
        assert!(refusal.contains(why), "{refusal}");
    }

    world.configure(200, &json!({ "client_secret": "expired" })).await;
    world.assert_refused(good, "invalid_client: … is wrong").await;

    world.configure(200, &json!({})).await;
    for line in ["GET /sso", "GET /api/v1/sso", "GET /audit.csv"] {
        let text = world.root.send(line, "").await.text;
        assert!(text.contains(&world.issuer) && !text.contains(SECRET), "{text}");
    }
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn requested_page_survives_a_refused_company_login_and_a_reset_link() {
    let world = SsoWorld::new(json!({})).await;
    let login_page = world.anonymous.send("GET /login?to=%2Falerts%3Fstate%3Dopen", "").await;
    let browser = world.anonymous.with("cookie", &login_page.cookies());

    let refused = browser.send("GET /login/sso/callback?state=old", "").await;
    assert!(refused.text.contains(r#"name="to" value="/alerts?state=open""#), "{refused:?}");

    let planted = world.anonymous.with("cookie", "quire_admin_target=%2F%2Fother.example");
    for (browser, expected) in [(browser, "/alerts?state=open"), (planted, "/")] {
        let reset = world.root.expect(200, "POST /api/v1/users/ann@example.com/link", "").await;
        let reply = browser.send(&post_to(&reset), &format!("password={PASSWORD}&repeated={PASSWORD}")).await;
        assert_eq!(reply.headers["location"], expected);
    }
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn id_tokens_of_auth0_keycloak_and_entra_are_understood() {
    let world = SsoWorld::new(json!({})).await;
    let auth0 = json!({ "https://example.com/roles": ["viewer"], "updated_at": "2026-05-31T08:00:00.123Z", "address": "Berlin" });
    for (claim, claims, role) in [
        ("https://example.com/roles", auth0, "viewer"),
        (
            "realm_access.roles",
            json!({ "realm_access": { "roles": ["offline_access", "operator"] } }),
            "operator",
        ),
        (
            "resource_access.a.b.roles",
            json!({ "resource_access": { "a.b": { "roles": ["viewer"] } } }),
            "viewer",
        ),
        ("groups", json!({ "groups": ["admin"] }), "admin"),
    ] {
        world.configure(200, &json!({ "role_claim": claim, "add_users": true })).await;
        let claims = merged(json!({ "sub": "1", "email": "bob@example.com" }), &claims);
        let bob = world.log_in(claims.parse().unwrap()).await.unwrap();
        assert_eq!(name_and_role(&bob).await, json!(["bob@example.com", role]), "{claim}");
    }

    let bob = world.log_in(json!({ "sub": "1", "groups": ["admin"] })).await.unwrap();
    for overage in [
        json!({ "sub": "1", "_claim_names": { "groups": "src1" } }),
        json!({ "sub": "1", "hasgroups": true }),
    ] {
        world.assert_refused(overage, "too many groups").await;
        assert_eq!(name_and_role(&bob).await, json!(["bob@example.com", "admin"]));
    }

    let begun = world.anonymous.send("POST /login/sso", "").await;
    let callback = world.callback(&begun, &json!({ "sub": "1", "groups": ["admin"] }));
    let signed = BASE64URL_NOPAD.encode(br#"{"alg":"ES256"}"#);
    let unsigned = BASE64URL_NOPAD.encode(br#"{"alg":"none"}"#);
    let bare = format!("{}.", callback.rsplit_once('.').unwrap().0);
    for line in [bare.replace(&signed, &unsigned), bare] {
        let reply = world.anonymous.with("cookie", &begun.cookies()).send(&line, "").await;
        assert!(reply.status == 403 && reply.text.contains("is not valid"), "{reply:?}");
    }
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn token_is_suspended_when_its_sso_owner_has_not_logged_in_for_30_days() {
    let world = SsoWorld::new(json!({ "role_claim": "roles", "add_users": true })).await;
    let claims = json!({ "sub": "1", "email": "bob@example.com", "roles": "admin" });
    let token_of = async |owner: &ConsoleClient| {
        let made = owner
            .expect(
                201,
                "POST /api/v1/tokens",
                r#"{"name": "export", "role": "admin", "all_customers": true}"#,
            )
            .await;
        world.anonymous.with_token(made["token"].as_str().unwrap())
    };
    let bobs = token_of(&world.log_in(claims.clone()).await.unwrap()).await;
    let derived = token_of(&bobs).await;
    let anns = token_of(&world.anonymous.log_in("ann@example.com").await).await;

    // The last login was 29 days ago, and then 31.
    for (backdate, status) in [
        ("UPDATE users SET last_login_ms = last_login_ms - 2505600000", 200),
        ("UPDATE users SET last_login_ms = last_login_ms - 172800000", 401),
    ] {
        database::execute(world.dir.path(), backdate).await;
        bobs.expect(status, "GET /api/v1/sites", "").await;
        derived.expect(status, "GET /api/v1/sites", "").await;
        anns.expect(200, "GET /api/v1/sites", "").await;
    }

    world.log_in(claims).await.unwrap();
    bobs.expect(200, "GET /api/v1/sites", "").await;
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn further_audience_is_accepted_if_the_token_was_issued_to_quire_or_an_admin_lists_it() {
    let world = SsoWorld::new(json!({ "role_claim": "roles", "add_users": true })).await;
    let claims = |audiences: &[&str], party: Option<&str>| json!({ "sub": "1", "email": "bob@example.com", "roles": "viewer", "aud": audiences, "azp": party });

    world.log_in(claims(&["project", "quire"], Some("quire"))).await.unwrap();
    world.assert_refused(claims(&["project", "quire"], None), "further audiences").await;

    let form = format!("issuer={}&client_id=quire&role_claim=roles&audiences=api,+project", world.issuer);
    world.root.expect(303, "POST /sso", &form).await;
    assert!(world.root.send("GET /sso", "").await.text.contains(r#"value="api project""#));

    world.log_in(claims(&["project", "quire"], None)).await.unwrap();
    world.assert_refused(claims(&["project", "quire"], Some("project")), "is not valid").await;
    world.assert_refused(claims(&["project"], Some("quire")), "is not valid").await;
    world.assert_refused(claims(&["other", "quire"], None), "is not valid").await;
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn role_claim_groups_asks_for_its_scope_unless_an_admin_names_the_scopes() {
    let world = SsoWorld::new(json!({})).await;
    for (settings, expected) in [
        (json!({ "role_claim": "roles" }), "openid email profile"),
        (json!({ "role_claim": "groups" }), "openid email profile groups"),
        (json!({ "role_claim": "groups", "scopes": "openid, urn:roles" }), "openid email profile urn:roles"),
    ] {
        world.configure(200, &settings).await;

        let begun = world.anonymous.send("POST /login/sso", "").await;
        let url =
            reqwest::Url::parse(&begun.headers["refresh"].to_str().unwrap()["0; url=".len()..]).unwrap();
        assert_eq!(url.query_pairs().find(|(name, _)| name == "scope").unwrap().1, expected);
    }

    assert!(world.configure(400, &json!({ "scopes": "grüppe" })).await.to_string().contains("scope"));
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn claim_that_the_id_token_lacks_comes_from_user_info() {
    let world = SsoWorld::new(json!({ "role_claim": "groups" })).await;
    world.invite("bob@example.com").await;
    let with_info = |info: Value| json!({ "sub": "1", "test_user_info": info });

    let info = json!({ "sub": "1", "email": "bob@example.com", "email_verified": true, "groups": ["admin"] });
    let other_address = json!({ "sub": "1", "email": "cy@example.com", "test_user_info": info });
    world.invite("cy@example.com").await;
    world.assert_refused(other_address, "not connected").await;
    let bob = world.log_in(with_info(info.clone())).await.unwrap();

    // Neither another user's answer nor a failure changes the role.
    world.assert_refused(with_info(json!({ "sub": "2", "groups": ["viewer"] })), "UserInfo").await;
    world.assert_refused(with_info(json!("fails")), "UserInfo").await;
    assert_eq!(name_and_role(&bob).await, json!(["bob@example.com", "admin"]));

    for info in [info, json!("fails")] {
        world.log_in(json!({ "sub": "1", "groups": ["viewer"], "test_user_info": info })).await.unwrap();
        assert_eq!(name_and_role(&bob).await, json!(["bob@example.com", "viewer"]));
    }
    world.admin.stop().await;
}
