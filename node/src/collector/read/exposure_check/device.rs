//! The exposure check of one printer.

use std::net::SocketAddr;
use std::sync::Arc;

use quire_device::probe_oids;
use quire_device::web::RequestPacer;
use quire_device::web::http::check_port;
use quire_proto::store::{ExposureCheck, WebPort};
use quire_snmp::{Credential, RetryPolicy, Snmp, SnmpError, SnmpRequest, Sweep, SweepEvent};

use crate::collector::shared::credentials::OfferedCredentials;
use crate::collector::shared::web_ports::WebPortLog;

/// What one check needs.
pub(super) struct DeviceCheck<'c> {
    pub(super) snmp: &'c Snmp,
    pub(super) pacer: Arc<dyn RequestPacer>,
    pub(super) peer: SocketAddr,
    pub(super) ports: &'c [u16],
    /// The credentials that may be offered at this address. Only the communities are tried.
    pub(super) offered: OfferedCredentials,
    /// Called before each port and each community. False cancels the check.
    pub(super) may_continue: &'c (dyn Fn() -> bool + Sync),
}

impl DeviceCheck<'_> {
    /// `None` if the check was cancelled.
    pub(super) async fn run(self) -> Option<(ExposureCheck, Vec<WebPort>)> {
        let log = Arc::new(WebPortLog::default());
        for port in self.ports {
            if !(self.may_continue)() {
                return None;
            }
            check_port(SocketAddr::new(self.peer.ip(), *port), Arc::clone(&self.pacer), log.clone()).await;
        }
        let web_ports = log.take(self.peer.ip());

        let mut public =
            vec![Arc::new(Credential::v2c("public").ok()?), Arc::new(Credential::v1("public").ok()?)];
        // The operator has kept `public`, or every community, away from this address. The report then says "Not checked".
        if self.offered.withholds_public || self.offered.credentials.is_empty() {
            public.clear();
        }
        let answers_public = self.answers_any(&public).await?;
        let mut configured = self.offered.credentials.clone();
        configured.retain(|credential| credential.user().is_none());
        let answers_community = answers_public || self.answers_any(&configured).await?;

        // A printer that is switched off is silent to every community too.
        let serves_web = |port: &WebPort| port.plain || port.current_tls || !port.old_tls.is_empty();
        let conclusive = !public.is_empty()
            && (answers_community
                || web_ports.iter().any(serves_web)
                || self.has_snmp_engine(Arc::clone(&public[0])).await);

        let ports = self.ports.iter().copied().map(u32::from).collect();
        Some((ExposureCheck { at_ms: 0, ports, conclusive, answers_public, answers_community }, web_ports))
    }

    /// Tries communities until one is answered. `None` if the check was cancelled.
    async fn answers_any(&self, communities: &[Arc<Credential>]) -> Option<bool> {
        for community in communities {
            if !(self.may_continue)() {
                return None;
            }

            let request = SnmpRequest::Get(probe_oids());
            match self.snmp.request(self.peer, community, request, RetryPolicy::Normal).await {
                Ok(_) => return Some(true),
                Err(SnmpError::Busy | SnmpError::Closed) => return None,
                Err(_) => {}
            }
        }
        Some(false)
    }

    /// Whether the printer answers SNMPv3's engine discovery, which needs no user. A sweep of one address sends it.
    async fn has_snmp_engine(&self, community: Arc<Credential>) -> bool {
        let peers = Box::new(std::iter::once(self.peer));
        let mut events = self.snmp.sweep(Sweep { peers, credentials: vec![community], oids: probe_oids() });

        while let Some(event) = events.recv().await {
            if matches!(event, SweepEvent::NeedsCredentials { .. }) {
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::UdpSocket;
    use std::time::Duration;

    use quire_snmp::SnmpOptions;
    use quire_snmp::sim::community_of;

    use super::*;
    use crate::web_probe::WebProbe;

    /// The communities that a check sends to a silent address.
    async fn sent_communities(offered: OfferedCredentials) -> Vec<String> {
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        let snmp = Snmp::bind(SnmpOptions { timeout: Duration::from_millis(20), ..SnmpOptions::default() })
            .await
            .unwrap();

        let pacer = WebProbe::at_half_rate(snmp.clone()).pacer([127, 0, 0, 1].into());
        let peer = socket.local_addr().unwrap();
        let check = DeviceCheck { snmp: &snmp, pacer, peer, ports: &[], offered, may_continue: &|| true };
        assert!(!check.run().await.unwrap().0.conclusive);

        let mut datagram = [0; 2048];
        let mut sent = BTreeSet::new();
        while let Ok(length) = socket.recv(&mut datagram) {
            sent.extend(community_of(&datagram[..length]).map(|(_, community)| community.to_owned()));
        }
        sent.into_iter().collect()
    }

    #[tokio::test]
    async fn check_sends_public_only_where_no_scope_keeps_it_away() {
        let credentials = vec![Arc::new(Credential::v2c("own").unwrap())];
        let own = OfferedCredentials { credentials, ..OfferedCredentials::default() };

        assert_eq!(sent_communities(own.clone()).await, ["own", "public"]);
        assert_eq!(sent_communities(OfferedCredentials { withholds_public: true, ..own }).await, ["own"]);
        assert_eq!(sent_communities(OfferedCredentials::default()).await, [""; 0]);
    }
}
