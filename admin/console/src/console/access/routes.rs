//! The route table: every route with the access that it needs.
//!
//! The router, the OpenAPI document and the list that the scope test walks all come from it, so no route can be
//! served without a guard or without that test knowing it.

use std::sync::Arc;

use axum::Router;
use axum::extract::{DefaultBodyLimit, Query, Request, State};
use axum::handler::Handler;
use axum::http::Method;
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::Response;
use axum::routing::MethodRouter;
use quire_admin::model::ActionError;
use quire_admin::store::accounts::AdminRole;
use quire_web::api::{ApiDescription, refuse_array_body, refuse_parameters};
use quire_web::routing::{get, post};
use serde_json::{Value, json};
use utoipa::openapi::OpenApi;
use utoipa_axum::router::{OpenApiRouter, UtoipaMethodRouter};

use crate::console::access::bodies::{self, BodyRule};
use crate::console::access::{AdminConsoleState, guard};
use crate::console::error::refusal;

/// Size limit of a body that needs no login. Only the connection limit bounds their number.
const MAX_PUBLIC_BODY_BYTES: usize = 16 << 10;

/// Who may call a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RouteAccess {
    /// Anybody. The handler has no caller, and so no store.
    Public,
    /// Any role, and reading requests to the open loopback console.
    Viewer,
    /// A user of any role who is logged in, but no token.
    User,
    /// Operators and admins.
    Operator,
    /// Admins.
    Admin,
}

impl RouteAccess {
    /// The lowest role that is admitted.
    pub(super) fn role(self) -> AdminRole {
        match self {
            RouteAccess::Public | RouteAccess::Viewer | RouteAccess::User => AdminRole::Viewer,
            RouteAccess::Operator => AdminRole::Operator,
            RouteAccess::Admin => AdminRole::Admin,
        }
    }
}

/// One method of one path.
#[derive(Clone, Debug)]
pub struct RouteInfo {
    /// `GET` includes `HEAD`.
    pub method: Method,
    /// The route's pattern, with parameters in braces.
    pub path: String,
    pub access: RouteAccess,
}

struct TableEntry {
    path: String,
    methods: Vec<Method>,
    access: RouteAccess,
    handler: MethodRouter<AdminConsoleState>,
    body: BodyRule,
}

/// A collection of routes, from which the router is built.
#[derive(Default)]
pub(crate) struct RouteTable {
    entries: Vec<TableEntry>,
    /// The OpenAPI description of the routes that were added with [`RouteTable::api`].
    document: OpenApi,
}

impl RouteTable {
    pub(crate) fn get<H, T>(self, path: &str, access: RouteAccess, handler: H) -> Self
    where
        H: Handler<T, AdminConsoleState>,
        T: 'static,
    {
        self.with(TableEntry {
            path: path.to_owned(),
            methods: vec![Method::GET],
            access,
            handler: get(handler),
            body: BodyRule::default(),
        })
    }

    pub(crate) fn post<H, T>(self, path: &str, access: RouteAccess, handler: H) -> Self
    where
        H: Handler<T, AdminConsoleState>,
        T: 'static,
    {
        self.with(TableEntry {
            path: path.to_owned(),
            methods: vec![Method::POST],
            access,
            handler: post(handler),
            body: BodyRule::default(),
        })
    }

    /// Adds the result of `quire_web::routes!`: the documented handlers of one path.
    pub(crate) fn api(mut self, access: RouteAccess, routes: UtoipaMethodRouter<AdminConsoleState>) -> Self {
        let (_, documented, method_router) = &routes;
        assert_eq!(documented.paths.len(), 1, "the handlers of one `routes!` must share their path");

        for (path, item) in &documented.paths {
            let operations = [
                (Method::GET, &item.get),
                (Method::POST, &item.post),
                (Method::PUT, &item.put),
                (Method::PATCH, &item.patch),
                (Method::DELETE, &item.delete),
            ];

            let mut handler = method_router.clone();
            if access != RouteAccess::Public {
                let parameters = operations
                    .iter()
                    .flat_map(|(method, operation)| query_parameters(method, path, &json!(operation)));
                handler =
                    handler.route_layer(from_fn_with_state(parameters.collect(), refuse_other_parameters));
            }
            let takes_body = operations
                .iter()
                .filter_map(|(_, operation)| operation.as_ref())
                .any(|operation| operation.request_body.is_some());
            if takes_body {
                handler = handler.route_layer(from_fn(refuse_array_body));
            }

            let methods = operations
                .into_iter()
                .filter(|(_, operation)| operation.is_some())
                .map(|(method, _)| method)
                .collect();
            self.entries.push(TableEntry {
                path: path.clone(),
                methods,
                access,
                handler,
                body: BodyRule::default(),
            });
        }

        self.document = OpenApiRouter::with_openapi(self.document).routes(routes).into_openapi();
        self
    }

    /// Sets the size limit of request bodies for the route that was added last.
    pub(crate) fn body_limit(mut self, bytes: usize) -> Self {
        if let Some(entry) = self.entries.last_mut() {
            entry.handler = std::mem::take(&mut entry.handler).layer(DefaultBodyLimit::max(bytes));
            entry.body.max_bytes = bytes;
        }
        self
    }

    /// Gives the route that was added last the limits for posted settings.
    pub(crate) fn takes_settings(mut self) -> Self {
        if let Some(entry) = self.entries.last_mut() {
            entry.handler =
                std::mem::take(&mut entry.handler).route_layer(from_fn(quire_web::settings_form::limit_work));
            entry.body.is_costly = true;
        }
        self.body_limit(quire_web::settings_form::MAX_FORM_BYTES)
    }

    pub(crate) fn merge(mut self, other: RouteTable) -> Self {
        self.entries.extend(other.entries);
        self.document.merge(other.document);
        self
    }

    fn with(mut self, entry: TableEntry) -> Self {
        self.entries.push(entry);
        self
    }

    /// The OpenAPI document, with the role of each route and the `Link` header of each paged listing.
    pub(crate) fn openapi(&self) -> Value {
        let routes = self.list();
        let mut document = DESCRIPTION.document(&self.document, |method, path| {
            let is_match =
                |route: &&RouteInfo| route.path == path && route.method.as_str().eq_ignore_ascii_case(method);
            let access = routes.iter().find(is_match)?.access;
            (access != RouteAccess::Public).then(|| access.role().to_string())
        });

        let link = json!({
            "description": "`<?QUERY>; rel=\"next\"` with the query of the next page, if this one is full",
            "schema": { "type": "string" },
        });
        for item in document["paths"].as_object_mut().into_iter().flat_map(|paths| paths.values_mut()) {
            if let Some(listing) = item.get_mut("get").filter(|get| has_parameter(get, "name", "after")) {
                listing["responses"]["200"]["headers"]["Link"] = link.clone();
            }
        }
        document
    }

    pub(crate) fn list(&self) -> Vec<RouteInfo> {
        let methods =
            self.entries.iter().flat_map(|entry| entry.methods.iter().map(move |method| (entry, method)));
        methods
            .map(|(entry, method)| RouteInfo {
                method: method.clone(),
                path: entry.path.clone(),
                access: entry.access,
            })
            .collect()
    }

    /// Builds the router, with the guard in front of every route that is not public.
    pub(crate) fn into_router(self, console: &AdminConsoleState) -> Router<AdminConsoleState> {
        self.entries.into_iter().fold(Router::new(), |router, entry| {
            let handler = match entry.access {
                RouteAccess::Public => {
                    entry.handler.route_layer(DefaultBodyLimit::max(MAX_PUBLIC_BODY_BYTES))
                }
                access => entry
                    .handler
                    .route_layer(from_fn_with_state((console.clone(), entry.body), bodies::receive))
                    .route_layer(from_fn_with_state((console.clone(), access), guard)),
            };
            router.route(&entry.path, handler)
        })
    }
}

fn has_parameter(operation: &Value, key: &str, value: &str) -> bool {
    operation["parameters"].as_array().into_iter().flatten().any(|parameter| parameter[key] == value)
}

pub(super) const DESCRIPTION: ApiDescription = ApiDescription {
    title: "Quire Web Admin",
    about: "Customers, sites, devices, usage, jobs, users and tokens. A caller sees only its own customers. \
            A key whose value is not known is left out. Later releases may add keys.",
    token_command: "quire-admin api-token create --role ROLE",
    failure: ("503", "The database failed"),
};

/// A query parameter that the OpenAPI document declares.
struct KnownParameter {
    method: Method,
    name: String,
    may_be_blank: bool,
}

/// Listings that have always taken a blank site or customer for "all". The others refuse it, so that a script with an unset
/// variable does not get every customer's data.
const LENIENT_PATHS: [&str; 3] = ["/api/v1/alerts", "/api/v1/supplies", "/api/v1/usage"];

fn query_parameters(method: &Method, path: &str, operation: &Value) -> Vec<KnownParameter> {
    let is_lenient = LENIENT_PATHS.iter().any(|lenient| path.starts_with(lenient));
    let describe = |parameter: &Value| {
        let name = parameter["name"].as_str().unwrap_or_default();
        let schema = &parameter["schema"];
        let may_be_blank = match name {
            "after" => false,
            "site" | "customer" => is_lenient,
            _ => schema["type"] == "string" && schema.get("enum").is_none(),
        };
        KnownParameter { method: method.clone(), name: name.to_owned(), may_be_blank }
    };

    operation["parameters"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|parameter| parameter["in"] == "query")
        .map(describe)
        .collect()
}

/// Refuses a parameter that the document does not name: ignoring a mistyped filter would give a wrong answer.
async fn refuse_other_parameters(
    State(declared): State<Arc<[KnownParameter]>>,
    request: Request,
    next: Next,
) -> Response {
    let method = if request.method() == Method::HEAD { Method::GET } else { request.method().clone() };
    let known: Vec<&KnownParameter> = declared.iter().filter(|known| known.method == method).collect();
    if known.is_empty() {
        return refuse_parameters(request, next).await;
    }

    let given = Query::<Vec<(String, String)>>::try_from_uri(request.uri()).unwrap_or_default();
    for (name, value) in given.0 {
        let error = match known.iter().find(|known| known.name == name) {
            None => ActionError::invalid(format!("{} does not know `{name}`", request.uri().path())),
            Some(known) if known.may_be_blank || !value.trim().is_empty() => continue,
            Some(_) if name == "site" || name == "customer" => {
                ActionError::NotFound(format!("`{name}` is empty: give a name, or leave it out"))
            }
            Some(_) => ActionError::invalid(format!("`{name}` needs a value")),
        };
        return refusal(request.uri(), error);
    }
    next.run(request).await
}
