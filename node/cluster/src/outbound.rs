//! The replicated state that outgoing connections need: the upstream proxy, and the host names in use.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::raft::rotation;
use quire_coordinator::settings::NotifyTarget;
use quire_coordinator::store::rows;
use quire_proto::store::command::Kind;
use quire_proto::store::{Meta, SetUpstreamProxy, UpstreamProxy};
use tokio_util::sync::CancellationToken;

use super::{Cluster, ClusterKeys};
use crate::net::fault::LOGIN_HELD_BACK;
use crate::net::proxy::{self, HttpProxy};
use crate::net::{dns, host_of, route};
use crate::tls::{Connector, TrustStore};
use crate::{PutSettingsError, SettingsError};

/// The purpose under which a proxy's credentials are sealed.
const PROXY_PURPOSE: &[u8] = b"quire upstream proxy";
/// Interval between checks for new host names and for lookups that are due.
const PREFETCH_INTERVAL: Duration = Duration::from_secs(2);

fn open_proxy(meta: &Meta, keys: &ClusterKeys) -> anyhow::Result<Option<HttpProxy>> {
    let Some(stored) = &meta.upstream_proxy else { return Ok(None) };
    let mut proxy = HttpProxy::parse(&stored.url).map_err(anyhow::Error::msg)?;
    if !stored.credentials_sealed.is_empty() {
        let opened = keys.open(&stored.credentials_sealed, PROXY_PURPOSE);
        proxy.credentials = Some(opened.context("open the proxy's credentials")?);
    }
    Ok(Some(proxy.stored_at(stored.index)))
}

/// Tests this node's route to the Web Admin, without a client certificate. It passes if the site is not enrolled.
pub(super) async fn test_web_admin(meta: &Meta, keys: &ClusterKeys) -> anyhow::Result<()> {
    let Some(enroll) = &meta.upstream else { return Ok(()) };

    // All nodes have the same login, and their refusals would add up at the proxy's directory.
    if let Some(link) = meta.link.as_ref().filter(|link| link.detail.contains(LOGIN_HELD_BACK))
        && meta.upstream_proxy.is_some()
    {
        anyhow::bail!("{}", link.detail);
    }

    let connector = Connector::new(None, TrustStore::new(&[&enroll.ca_certificate_der])?);
    route::test(&enroll.url, &connector, open_proxy(meta, keys)?.as_ref()).await
}

impl Cluster {
    /// The stored proxy, with its credentials opened.
    pub fn upstream_proxy(&self) -> anyhow::Result<Option<HttpProxy>> {
        open_proxy(&rows::meta(&self.view())?, &self.keys())
    }

    /// Stores the proxy for the whole cluster, or removes it.
    pub async fn set_upstream_proxy(
        &self,
        proxy: Option<&HttpProxy>,
        by: &str,
    ) -> Result<(), PutSettingsError> {
        let command = self.proxy_command(proxy, by)?;
        self.propose(Kind::SetUpstreamProxy(command), LONG_COMMIT_TIMEOUT).await?;
        Ok(())
    }

    fn proxy_command(&self, proxy: Option<&HttpProxy>, by: &str) -> Result<SetUpstreamProxy, SettingsError> {
        let key_generation = rotation::current_generation(&rotation::row(&self.view())?);
        let credentials_sealed = match proxy.and_then(|proxy| proxy.credentials.as_ref()) {
            Some(credentials) => self.keys().seal(key_generation, credentials, PROXY_PURPOSE)?.into(),
            None => Bytes::new(),
        };

        let proxy = proxy.map(|proxy| UpstreamProxy { url: proxy.to_string(), credentials_sealed, index: 0 });
        Ok(SetUpstreamProxy { proxy, key_generation, by: by.to_owned() })
    }

    /// `stored` with its credentials sealed by another generation of the cluster key.
    pub(super) fn reseal_proxy(
        &self,
        stored: &UpstreamProxy,
        generation: u64,
    ) -> anyhow::Result<UpstreamProxy> {
        let mut resealed = stored.clone();
        if !stored.credentials_sealed.is_empty() {
            let credentials = self.keys().open(&stored.credentials_sealed, PROXY_PURPOSE)?;
            resealed.credentials_sealed = self.keys().seal(generation, &credentials, PROXY_PURPOSE)?.into();
        }
        Ok(resealed)
    }

    /// The host names that this node connects to, or would as the leader. Names that a proxy resolves are
    /// left out.
    pub fn host_names(&self) -> BTreeSet<String> {
        let view = self.view();
        let members = rows::members(&view).unwrap_or_default();
        let mut hosts: Vec<String> =
            members.iter().map(|member| host_of(&member.address).to_owned()).collect();

        let meta = rows::meta(&view).unwrap_or_default();
        if let Some(enroll) = meta.upstream {
            let proxy_url =
                meta.upstream_proxy.map(|stored| stored.url).or_else(|| proxy::from_environment(&enroll.url));
            let first_hop = match proxy_url.and_then(|url| HttpProxy::parse(&url).ok()) {
                Some(proxy) => Some(proxy.host().to_owned()),
                None => route::authority_of(&enroll.url).map(|authority| host_of(&authority).to_owned()),
            };
            hosts.extend(first_hop);
        }

        if let Ok(Some(settings)) = self.settings() {
            hosts.extend(settings.mail.as_ref().map(|mail| mail.host.clone()));
            for target in settings.targets() {
                if let NotifyTarget::Webhook { url, .. } = target {
                    hosts.extend(proxy::first_hop(url.expose()));
                }
            }
        }

        // `.invalid` never resolves (RFC 6761, section 6.4).
        hosts.into_iter().filter(|host| dns::literal(host).is_none() && !host.ends_with(".invalid")).collect()
    }

    /// Keeps [`Cluster::host_names`] resolved on every node, so that a new leader never waits for DNS.
    pub async fn prefetch_host_names(self, stop: CancellationToken) -> anyhow::Result<()> {
        let mut ticks = tokio::time::interval(PREFETCH_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        while stop.run_until_cancelled(ticks.tick()).await.is_some() {
            dns::keep_fresh(&self.host_names());
        }
        Ok(())
    }
}
