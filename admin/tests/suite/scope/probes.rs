//! How to call each route of the console. A new route needs at least one line here.
//!
//! A line has the lowest access that must be admitted, the method and path as the router has them, and optionally a
//! query and a body. These placeholders are filled with the names of the caller's customer, of another customer, and
//! with names that do not exist: `{site}`, `{customer}`, `{device}`, `{job}`, `{bundle}`, `{email}`, `{session}` and
//! `{token}`. `{own}` is always the caller's site, and `{month}` a month that is final.
//!
//! A body must be valid: a request that names another customer's things has to fail with 404, not with 400. A request
//! without such names is carried out, so it must change nothing.

use quire_admin::console::RouteAccess::{self, Admin, Operator, Public, User, Viewer};

/// One request.
pub(super) struct RouteProbe {
    pub(super) access: RouteAccess,
    /// `METHOD /path`, and perhaps `?query`.
    pub(super) line: &'static str,
    /// JSON if it begins with a brace, otherwise a form.
    pub(super) body: &'static str,
    /// What stands for `{id}` in the path.
    pub(super) id: &'static str,
    /// True if an unknown name is left out of a list, and causes no 404.
    pub(super) is_filter: bool,
}

const fn probe(access: RouteAccess, line: &'static str) -> RouteProbe {
    RouteProbe { access, line, body: "", id: "", is_filter: false }
}

impl RouteProbe {
    const fn body(self, body: &'static str) -> Self {
        RouteProbe { body, ..self }
    }

    const fn id(self, id: &'static str) -> Self {
        RouteProbe { id, ..self }
    }

    const fn filter(self) -> Self {
        RouteProbe { is_filter: true, ..self }
    }
}

pub(super) const PROBES: &[RouteProbe] = &[
    probe(Public, "GET /livez"),
    probe(Public, "GET /readyz"),
    probe(Public, "GET /api/v1/openapi.json"),
    probe(Public, "GET /assets/app.js"),
    probe(Public, "GET /assets/style.css"),
    probe(Public, "GET /assets/icon.svg"),
    probe(Public, "GET /login"),
    probe(Public, "POST /login"),
    probe(Public, "POST /logout"),
    probe(Public, "GET /welcome/{code}"),
    probe(Public, "POST /welcome/{code}"),
    // Pages and exports that read.
    probe(Viewer, "GET /"),
    probe(Viewer, "GET /?format=csv"),
    probe(Viewer, "GET /?q={site}").filter(),
    probe(Viewer, "GET /events"),
    probe(Viewer, "GET /metrics"),
    probe(Viewer, "GET /alerts"),
    probe(Viewer, "GET /alerts?site={site}"),
    probe(Viewer, "GET /usage?month=2023-11"),
    probe(Viewer, "GET /usage?month={month}"),
    probe(Viewer, "GET /usage?month=2023-11&site={site}"),
    probe(Viewer, "GET /usage.csv?month=2023-11"),
    probe(Viewer, "GET /usage.csv?month={month}"),
    probe(Viewer, "GET /usage.csv?month={month}&site={site}"),
    probe(Viewer, "GET /sites/{site}"),
    probe(Viewer, "GET /sites/{site}?q=laser"),
    probe(Viewer, "GET /sites/{site}/devices/{device}"),
    probe(Viewer, "GET /alerts?format=csv"),
    probe(Viewer, "GET /alerts?q={site}").filter(),
    // A site's pages and their buttons.
    probe(Viewer, "GET /sites/{site}?job={job}"),
    probe(Viewer, "GET /sites/{site}/devices"),
    probe(Viewer, "GET /sites/{site}/devices?q=laser&format=csv"),
    probe(Operator, "GET /sites/{site}/devices/{device}/edit"),
    probe(Operator, "POST /sites/{site}/devices/{device}/edit").body("name=New"),
    probe(Operator, "GET /sites/{site}/devices/{device}/identity"),
    probe(Viewer, "GET /sites/{site}/networks"),
    probe(Viewer, "GET /sites/{site}/duplicates"),
    probe(Viewer, "GET /sites/{site}/profiles"),
    probe(Operator, "POST /sites/{site}/profiles"),
    probe(Viewer, "GET /sites/{site}/jobs"),
    probe(Operator, "POST /sites/{site}/jobs").body("action=sweep"),
    probe(Viewer, "GET /jobs"),
    probe(Viewer, "GET /jobs?format=csv"),
    probe(Viewer, "GET /jobs?site={site}"),
    probe(Viewer, "GET /jobs?q={job}").filter(),
    probe(Operator, "POST /jobs/{id}/cancel").id("{job}"),
    // Listings of the API.
    probe(Viewer, "GET /api/v1/me"),
    probe(Viewer, "GET /api/v1/sites"),
    probe(Viewer, "GET /api/v1/sites?site={site}"),
    probe(Viewer, "GET /api/v1/links"),
    probe(Viewer, "GET /api/v1/links?site={site}"),
    probe(Viewer, "GET /api/v1/devices?all=true"),
    probe(Viewer, "GET /api/v1/devices?after=a.0"),
    probe(Viewer, "GET /api/v1/devices?site={site}"),
    probe(Viewer, "GET /api/v1/devices?q=laser"),
    probe(Viewer, "GET /api/v1/sites/{site}/devices/{device}"),
    probe(Viewer, "GET /api/v1/readings"),
    probe(Viewer, "GET /api/v1/readings?site={site}"),
    probe(Viewer, "GET /api/v1/usage?from=2023-11-01"),
    probe(Viewer, "GET /api/v1/usage?from={month}-01"),
    probe(Viewer, "GET /api/v1/usage?from=2023-11-01&site={site}"),
    probe(Viewer, "GET /api/v1/usage/sums?from=2023-11-01"),
    probe(Viewer, "GET /api/v1/usage/sums?from=2023-11-01&site={site}"),
    probe(Viewer, "GET /api/v1/alerts"),
    probe(Viewer, "GET /api/v1/alerts?site={site}"),
    // Jobs, reports and bundles.
    probe(Viewer, "GET /api/v1/jobs"),
    probe(Viewer, "GET /api/v1/jobs?state=pending"),
    probe(Viewer, "GET /api/v1/jobs?site={site}"),
    probe(Operator, "POST /api/v1/jobs").body(r#"{"site": "{site}", "kind": "sweep"}"#),
    probe(Viewer, "GET /api/v1/jobs/{id}").id("{job}"),
    probe(Operator, "POST /api/v1/jobs/{id}/cancel").id("{job}"),
    probe(Viewer, "GET /api/v1/bundles"),
    probe(Viewer, "GET /api/v1/bundles?site={site}"),
    probe(Operator, "GET /api/v1/bundles/{id}").id("{bundle}"),
    probe(Viewer, "GET /api/v1/sites/{site}/report"),
    probe(Viewer, "GET /api/v1/sites/{site}/devices/{device}/parts"),
    // Settings.
    probe(Viewer, "GET /settings"),
    probe(Operator, "GET /settings/merge?all=1"),
    probe(Operator, "GET /settings/merge?site={site}").filter(),
    probe(Operator, "POST /settings/merge?site={site}").filter(),
    probe(Viewer, "GET /sites/{site}/settings"),
    probe(Operator, "POST /sites/{site}/settings"),
    probe(Viewer, "GET /api/v1/sites/{site}/settings"),
    probe(Operator, "POST /api/v1/sites/{site}/settings").body(r#"{"toml": "[metering]"}"#),
    probe(Operator, "POST /api/v1/settings").body(r#"{"sites": ["{own}", "{site}"], "toml": "[metering]"}"#),
    probe(Operator, "POST /api/v1/settings/preview").body(r#"{"sites": ["{site}"], "toml": "[metering]"}"#),
    // Customers and sites.
    probe(Viewer, "GET /customers"),
    probe(Viewer, "GET /customers?format=csv"),
    probe(Admin, "POST /customers").body("name=New"),
    probe(Viewer, "GET /customers/{customer}"),
    probe(Admin, "POST /customers/{customer}/rename").body("name=New"),
    probe(Admin, "POST /customers/{customer}/remove"),
    probe(Admin, "GET /add-site"),
    probe(Admin, "POST /add-site").body("name=New&customer={customer}"),
    probe(Admin, "GET /sites/{site}/manage"),
    probe(Admin, "POST /sites/{site}/manage").body("name=New"),
    probe(Admin, "POST /sites/{site}/code"),
    probe(Admin, "POST /sites/{site}/revoke"),
    probe(Viewer, "GET /api/v1/customers"),
    probe(Admin, "POST /api/v1/customers").body(r#"{"customer": "New"}"#),
    probe(Viewer, "GET /api/v1/customers/{customer}"),
    probe(Admin, "PATCH /api/v1/customers/{customer}").body(r#"{"customer": "New"}"#),
    probe(Admin, "DELETE /api/v1/customers/{customer}"),
    probe(Admin, "POST /api/v1/sites").body(r#"{"site": "New", "customer": "{customer}"}"#),
    probe(Viewer, "GET /api/v1/sites/{site}"),
    probe(Admin, "PATCH /api/v1/sites/{site}").body(r#"{"site": "New"}"#),
    probe(Admin, "POST /api/v1/sites/{site}/code"),
    probe(Admin, "POST /api/v1/sites/{site}/revoke"),
    // Users, tokens and the audit log.
    probe(User, "GET /account"),
    probe(User, "POST /account/password"),
    probe(User, "POST /account/totp/begin"),
    probe(User, "GET /account/totp"),
    probe(User, "POST /account/totp"),
    probe(User, "POST /account/totp/remove"),
    probe(User, "POST /account/end-sessions").body("session={session}"),
    probe(Admin, "GET /users"),
    probe(Admin, "GET /users?format=csv"),
    probe(Admin, "POST /users").body("email=new@example.com&role=admin&customer={customer}"),
    probe(Admin, "POST /users").body("email=new@example.com&role=admin&all_customers=true"),
    probe(Admin, "GET /users/{email}"),
    probe(Admin, "POST /users/{email}").body("role=viewer&customer=Ours"),
    probe(Admin, "POST /users/{email}/link"),
    probe(Admin, "POST /users/{email}/remove-totp"),
    probe(Admin, "POST /users/{email}/end-sessions"),
    probe(Admin, "POST /users/{email}/remove"),
    probe(Admin, "GET /tokens"),
    probe(Admin, "GET /tokens?format=csv"),
    probe(Admin, "POST /tokens").body("name=New&role=admin&customer={customer}"),
    probe(Admin, "POST /tokens").body("name=New&role=admin&all_customers=true"),
    probe(Admin, "POST /tokens/{token}/revoke"),
    probe(Admin, "GET /audit"),
    probe(Admin, "GET /audit?q={site}").filter(),
    probe(Admin, "GET /audit.csv"),
    probe(Admin, "GET /api/v1/audit"),
    probe(Admin, "GET /api/v1/users"),
    probe(Admin, "POST /api/v1/users")
        .body(r#"{"email": "new@x", "role": "admin", "customers": ["{customer}"]}"#),
    probe(Admin, "POST /api/v1/users").body(r#"{"email": "new@x", "role": "admin", "all_customers": true}"#),
    probe(Admin, "GET /api/v1/users/{email}"),
    probe(Admin, "PATCH /api/v1/users/{email}").body(r#"{"customers": ["Ours"]}"#),
    probe(Admin, "DELETE /api/v1/users/{email}"),
    probe(Admin, "POST /api/v1/users/{email}/link"),
    probe(Admin, "DELETE /api/v1/users/{email}/totp"),
    probe(Admin, "GET /api/v1/users/{email}/sessions"),
    probe(Admin, "DELETE /api/v1/users/{email}/sessions"),
    probe(Admin, "DELETE /api/v1/users/{email}/sessions/{session}"),
    probe(Admin, "GET /api/v1/tokens"),
    probe(Admin, "POST /api/v1/tokens")
        .body(r#"{"name": "New", "role": "admin", "customers": ["{customer}"]}"#),
    probe(Admin, "POST /api/v1/tokens").body(r#"{"name": "New", "role": "admin", "all_customers": true}"#),
    probe(Admin, "DELETE /api/v1/tokens/{token}"),
];
