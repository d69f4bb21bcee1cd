//! What the HTTP APIs of both programs share: the form of errors and times, and the parts of the OpenAPI document that
//! no single handler declares.

use std::fmt;

use axum::Json;
use axum::body::Bytes;
use axum::extract::{FromRequest as _, Request};
use axum::http::{StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use quire_proto::id::Millis;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};
use utoipa::openapi::OpenApi;
use utoipa::{PartialSchema as _, ToSchema};

/// Size limit of a plain-text error that is converted to JSON.
const MAX_ERROR_BYTES: usize = 64 << 10;
/// The lowest role. Every token has at least its rights.
const VIEWER: &str = "viewer";

/// The body of every error response.
#[derive(Debug, Deserialize, Serialize, ToSchema)]
pub struct ApiErrorBody {
    /// What is wrong, and what to do.
    pub error: String,
}

/// RFC 3339, in UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ToSchema)]
#[schema(as = Time, value_type = String, format = DateTime)]
pub struct ApiTime(
    /// Milliseconds since the Unix epoch.
    pub u64,
);

impl ApiTime {
    /// `None` for 0, which stored rows use for "never".
    pub fn known(at_ms: u64) -> Option<Self> {
        (at_ms > 0).then_some(ApiTime(at_ms))
    }
}

impl fmt::Display for ApiTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Millis(self.0).rfc3339())
    }
}

impl Serialize for ApiTime {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for ApiTime {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let Millis(at_ms) = String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)?;
        Ok(ApiTime(at_ms))
    }
}

/// `None` for an empty text, which stored rows use for an unknown value.
pub fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

/// `None` for an empty list.
pub fn non_empty_list<T>(items: Vec<T>) -> Option<Vec<T>> {
    (!items.is_empty()).then_some(items)
}

/// A counter's history through restarts.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Meter)]
pub struct MeterSchema {
    /// Rises each time the counter restarts.
    pub epoch: u64,
    /// When this epoch, or its present source, began.
    #[schema(format = DateTime)]
    pub since: String,
    /// How often the counter went past 2^32 since.
    pub wraps: u64,
    /// What it counted since the device was first seen.
    pub used: u64,
}

/// Middleware that turns the plain-text errors of axum's extractors and router into [`ApiErrorBody`].
pub async fn errors_as_json(request: Request, next: Next) -> Response {
    let for_api = request.uri().path().starts_with("/api/");
    let response = next.run(request).await;

    let is_json = response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind == "application/json");
    if !for_api || is_json || response.status().as_u16() < 400 {
        return response;
    }

    let (mut parts, body) = response.into_parts();
    let text = axum::body::to_bytes(body, MAX_ERROR_BYTES).await.unwrap_or_default();
    let error = match String::from_utf8_lossy(&text).trim() {
        "" => parts.status.canonical_reason().unwrap_or_default().to_lowercase(),
        text => text.to_owned(),
    };

    if parts.status == StatusCode::UNPROCESSABLE_ENTITY {
        parts.status = StatusCode::BAD_REQUEST;
    }
    parts.headers.remove(header::CONTENT_TYPE);
    parts.headers.remove(header::CONTENT_LENGTH);
    (parts, Json(ApiErrorBody { error })).into_response()
}

/// Middleware that refuses a query on routes that take none. Silently ignoring a filter would give a wrong answer.
pub async fn refuse_parameters(request: Request, next: Next) -> Response {
    if request.uri().query().is_none_or(str::is_empty) {
        return next.run(request).await;
    }

    let error = format!("{} takes no parameters", request.uri().path());
    (StatusCode::BAD_REQUEST, Json(ApiErrorBody { error })).into_response()
}

/// Middleware that refuses an array as a JSON body. serde would otherwise accept it as a struct's fields, in order.
pub async fn refuse_array_body(request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    match Bytes::from_request(Request::from_parts(parts.clone(), body), &()).await {
        Ok(body) if body.trim_ascii_start().starts_with(b"[") => {
            let error = "the body must be one JSON object, not an array".to_owned();
            (StatusCode::BAD_REQUEST, Json(ApiErrorBody { error })).into_response()
        }
        Ok(body) => next.run(Request::from_parts(parts, body.into())).await,
        Err(rejection) => rejection.into_response(),
    }
}

/// Rewrites `int32` and `int64` to `uint32` and `uint64` where the minimum is 0. utoipa gives unsigned integers the
/// signed formats, which have half their range.
fn correct_unsigned_formats(value: &mut Value) {
    if value["minimum"] == 0.0
        && let Some(format @ ("int32" | "int64")) = value["format"].as_str()
    {
        value["format"] = json!(format!("u{format}"));
    }

    match value {
        Value::Object(object) => object.values_mut().for_each(correct_unsigned_formats),
        Value::Array(items) => items.iter_mut().for_each(correct_unsigned_formats),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// The parts of a program's OpenAPI document that its handlers do not declare.
#[derive(Clone, Copy, Debug)]
pub struct ApiDescription {
    pub title: &'static str,
    /// The text below the title.
    pub about: &'static str,
    /// The command that creates a token.
    pub token_command: &'static str,
    /// Status code and description of a storage failure.
    pub failure: (&'static str, &'static str),
}

impl ApiDescription {
    /// Completes the declarations with the security scheme and the errors of middleware and extractors.
    /// `role` maps a method in lower case and a path to the lowest admitted role, or to `None` if the route is public.
    pub fn document(&self, declared: &OpenApi, role: impl Fn(&str, &str) -> Option<String>) -> Value {
        let mut document = json!(declared);
        correct_unsigned_formats(&mut document);

        document["info"] =
            json!({ "title": self.title, "description": self.about, "version": env!("CARGO_PKG_VERSION") });
        document["components"]["schemas"]["ApiErrorBody"] = json!(ApiErrorBody::schema());
        let description =
            format!("A token from `{}`. The requirement names the lowest role.", self.token_command);
        document["components"]["securitySchemes"] =
            json!({ "token": { "type": "http", "scheme": "bearer", "description": description } });

        for (path, item) in document["paths"].as_object_mut().into_iter().flatten() {
            for (method, operation) in item.as_object_mut().into_iter().flatten() {
                match role(method, path) {
                    Some(role) => self.add_role_and_errors(operation, &role),
                    None => operation["security"] = json!([]),
                }
            }
        }
        document
    }

    /// Documents the role that an operation needs, and the error responses that it does not declare itself.
    fn add_role_and_errors(&self, operation: &mut Value, role: &str) {
        operation["security"] = json!([{ "token": [role] }]);

        let mut parameters = operation["parameters"].as_array().into_iter().flatten();
        let names_resource = parameters.any(|parameter| {
            parameter["in"] == "path" || parameter["name"] == "site" || parameter["name"] == "customer"
        });
        let has_body = operation["requestBody"].is_object();
        let forbidden = format!("The caller lacks the role {role}, or the right to these customers");
        let errors = [
            (true, "400", "A parameter or a field is unknown or invalid"),
            (true, "401", "The token is missing, unknown, revoked or expired"),
            (role != VIEWER, "403", forbidden.as_str()),
            (names_resource, "404", "What the request names does not exist, or is hidden from the caller"),
            (has_body, "413", "The body is too large"),
            (has_body, "415", "`Content-Type` is not `application/json`"),
            (true, self.failure.0, self.failure.1),
        ];

        let Some(responses) = operation["responses"].as_object_mut() else { return };
        let content =
            json!({ "application/json": { "schema": { "$ref": "#/components/schemas/ApiErrorBody" } } });
        for (_, status, description) in errors.into_iter().filter(|(applies, ..)| *applies) {
            responses.entry(status).or_insert(json!({ "description": description, "content": content }));
        }
        responses.sort_keys();
    }
}
