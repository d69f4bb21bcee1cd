//! The HTTP API of alert rules.

use axum::Json;
use axum::http::StatusCode;
use quire_admin::alert_rules::draft::AlertRuleDraft;
use quire_admin::alert_rules::preview::AlertRulePreview;
use quire_admin::alert_rules::{
    AlertRuleDispatch, AlertRuleLine, AlertRuleSites, alert_rules, send_alert_rule,
};
use quire_admin::clock;
use quire_web::api::ApiErrorBody;
use quire_web::routes;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::console::error::AdminApiError;
use crate::console::list::{CustomerParams, ListRequest};
use crate::console::{AdminCaller, RouteAccess, RouteTable};

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Viewer, routes!(list_alert_rules))
        .api(RouteAccess::Operator, routes!(set_alert_rule))
        .api(RouteAccess::Operator, routes!(preview_alert_rule))
        .api(RouteAccess::Operator, routes!(remove_alert_rule))
}

/// A rule for some sites.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AlertRuleBody {
    /// The sites' names.
    #[schema(min_items = 1)]
    sites: Vec<String>,
    rule: AlertRuleDraft,
}

/// A rule to remove from some sites.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AlertRuleRemoval {
    /// The sites' names. Those without the rule are left out of the result.
    #[schema(min_items = 1)]
    sites: Vec<String>,
    /// The rule's name.
    name: String,
}

/// What the sites got.
#[derive(Serialize, ToSchema)]
struct AlertRuleResults {
    /// By the sites' names.
    results: Vec<AlertRuleDispatch>,
}

fn named_sites(names: Vec<String>) -> AlertRuleSites {
    AlertRuleSites { names, ..AlertRuleSites::default() }
}

/// List the alert rules of all sites.
#[utoipa::path(get, path = "/api/v1/alert-rules", tag = "settings", params(CustomerParams),
    responses((status = 200, description = "The built-in rules, then the others by name", body = [AlertRuleLine])))]
async fn list_alert_rules(list: ListRequest) -> Result<Json<Vec<AlertRuleLine>>, AdminApiError> {
    let rules = alert_rules(list.store()).await?;
    Ok(Json(list.scope.keep(rules).await?))
}

/// Add a rule to sites, or replace their rule of that name.
#[utoipa::path(post, path = "/api/v1/alert-rules", tag = "settings", request_body = AlertRuleBody,
    responses(
        (status = 202, description = "For each site, its job or why it gets none", body = AlertRuleResults),
        (status = 400, description = "The rule is invalid", body = ApiErrorBody),
        (status = 404, description = "One of the sites does not exist, and nothing was sent", body = ApiErrorBody),
    ))]
async fn set_alert_rule(
    caller: AdminCaller,
    Json(body): Json<AlertRuleBody>,
) -> Result<(StatusCode, Json<AlertRuleResults>), AdminApiError> {
    let results = send_alert_rule(&caller.store, &body.rule, &named_sites(body.sites), clock::now()).await?;
    Ok((StatusCode::ACCEPTED, Json(AlertRuleResults { results })))
}

/// Show which alerts a rule would open. Nothing is sent.
#[utoipa::path(post, path = "/api/v1/alert-rules/preview", tag = "settings", request_body = AlertRuleBody,
    responses(
        (status = 200, description = "The alerts, by the latest readings", body = AlertRulePreview),
        (status = 400, description = "The rule is invalid", body = ApiErrorBody),
        (status = 404, description = "One of the sites does not exist", body = ApiErrorBody),
    ))]
async fn preview_alert_rule(
    caller: AdminCaller,
    Json(body): Json<AlertRuleBody>,
) -> Result<Json<AlertRulePreview>, AdminApiError> {
    let sites = named_sites(body.sites);
    let preview =
        quire_admin::alert_rules::preview_alert_rule(&caller.store, &body.rule, &sites, clock::now()).await?;
    Ok(Json(preview))
}

/// Remove a rule from sites.
#[utoipa::path(post, path = "/api/v1/alert-rules/remove", tag = "settings", request_body = AlertRuleRemoval,
    responses(
        (status = 202, description = "For each site, its job or why it gets none", body = AlertRuleResults),
        (status = 400, description = "No site is named", body = ApiErrorBody),
        (status = 404, description = "One of the sites does not exist, or none has the rule", body = ApiErrorBody),
    ))]
async fn remove_alert_rule(
    caller: AdminCaller,
    Json(body): Json<AlertRuleRemoval>,
) -> Result<(StatusCode, Json<AlertRuleResults>), AdminApiError> {
    let sites = named_sites(body.sites);
    let results =
        quire_admin::alert_rules::remove_alert_rule(&caller.store, &body.name, &sites, clock::now()).await?;
    Ok((StatusCode::ACCEPTED, Json(AlertRuleResults { results })))
}
