//! The control handler of `quire proxy`, which changes the cluster's route to the Web Admin.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use quire_cluster::Cluster;
use quire_cluster::net::proxy::HttpProxy;
use quire_cluster::net::route;
use quire_cluster::tls::{Connector, TrustStore};
use quire_coordinator::store::rows;

use super::ConsoleState;
use super::control::messages::ProxyOptions;
use super::control::{ApiError, JsonResult, audit_actor, bad_request, changes_response};

pub(super) async fn change(
    State(state): State<Arc<ConsoleState>>,
    Json(options): Json<ProxyOptions>,
) -> JsonResult {
    changes_response(apply(&state.cluster, options).await?)
}

async fn apply(cluster: &Cluster, options: ProxyOptions) -> Result<String, ApiError> {
    let proxy = options.proxy.as_deref().map(HttpProxy::parse).transpose().map_err(bad_request)?;
    let meta = rows::meta(&cluster.view())?;
    if proxy.is_none() && meta.upstream_proxy.is_none() {
        return Ok("the cluster has no proxy".to_owned());
    }

    if !options.force
        && let Some(enroll) = meta.upstream
    {
        let trusted = TrustStore::new(&[&enroll.ca_certificate_der]).map_err(ApiError::internal)?;
        let connector = Connector::new(None, trusted);
        if let Err(why) = route::open(&enroll.url, &connector, proxy.as_ref()).await {
            return Err(bad_request(format!(
                "{} cannot be reached that way: {why}. Nothing was changed; --force skips this test",
                enroll.url
            )));
        }
    }

    cluster.set_upstream_proxy(proxy.as_ref(), &audit_actor()).await?;
    Ok(match proxy {
        Some(proxy) => format!("the cluster reaches the Web Admin through {proxy}"),
        None => "removed the proxy".to_owned(),
    })
}
