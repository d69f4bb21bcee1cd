//! The control handler of `quire proxy`, which changes the cluster's route to the Web Admin.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use quire_coordinator::store::rows;

use super::ConsoleState;
use super::control::messages::ProxyOptions;
use super::control::{JsonResult, audit_actor, bad_request, changes_response};
use crate::cluster::Cluster;
use crate::net::proxy::HttpProxy;
use crate::net::route;
use crate::tls::{Connector, TrustStore};

pub(super) async fn change(
    State(state): State<Arc<ConsoleState>>,
    Json(options): Json<ProxyOptions>,
) -> JsonResult {
    changes_response(apply(&state.cluster, options).await.map_err(|error| bad_request(format!("{error:#}")))?)
}

async fn apply(cluster: &Cluster, options: ProxyOptions) -> anyhow::Result<String> {
    let proxy = options.proxy.as_deref().map(HttpProxy::parse).transpose().map_err(anyhow::Error::msg)?;
    let meta = rows::meta(&cluster.view())?;
    if proxy.is_none() && meta.upstream_proxy.is_none() {
        return Ok("the cluster has no proxy".to_owned());
    }

    if !options.force
        && let Some(enroll) = meta.upstream
    {
        let connector = Connector::new(None, TrustStore::new(&[&enroll.ca_certificate_der])?);
        if let Err(why) = route::open(&enroll.url, &connector, proxy.as_ref()).await {
            anyhow::bail!(
                "{} cannot be reached that way: {why}. Nothing was changed; --force skips this test",
                enroll.url
            );
        }
    }

    cluster.set_upstream_proxy(proxy.as_ref(), &audit_actor()).await?;
    Ok(match proxy {
        Some(proxy) => format!("the cluster reaches the Web Admin through {proxy}"),
        None => "removed the proxy".to_owned(),
    })
}
