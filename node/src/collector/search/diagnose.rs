//! This node's part of *Ask it now* and of the diagnosis of lost printers: probes addresses for the member that asks.
//!
//! That member chooses the nodes by zones and placements. Exclusions, the pause, the search hours and the scope of
//! credentials are checked here.

use std::net::{IpAddr, SocketAddr};

use anyhow::Context as _;
use quire_cluster::{Cluster, PeerDiagnoseRequest, clock};
use quire_device::DeviceClass;
use quire_proto::cluster::{AddressEvidence, DiagnoseReply, DiagnoseRequest};
use quire_proto::id::ANY_ZONE;
use quire_snmp::{AddressDiagnosis, Snmp};
use tokio_util::sync::CancellationToken;

use crate::collector::shared::credentials::CredentialCache;
use crate::collector::shared::devices::{candidate_devices, is_excluded};

/// Serves one request at a time, because they would share a router's limit on ICMP errors.
pub(crate) async fn serve_diagnoses(
    cluster: Cluster,
    snmp: Snmp,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let mut requests = cluster.take_diagnose_requests().context("diagnoses are served already")?;
    let serving = async {
        while let Some(request) = requests.recv().await {
            serve(&cluster, &snmp, request).await;
        }
    };

    stop.run_until_cancelled(serving).await;
    Ok(())
}

async fn serve(cluster: &Cluster, snmp: &Snmp, request: PeerDiagnoseRequest) {
    let PeerDiagnoseRequest { message, mut reply } = request;
    let diagnosed = tokio::select! {
        biased;
        () = reply.closed() => return,
        diagnosed = diagnose(cluster, snmp, &message) => diagnosed,
    };

    let may_ping = cluster.settings().ok().flatten().is_some_and(|settings| settings.discovery.ping);
    drop(reply.send(DiagnoseReply {
        error: diagnosed.as_ref().err().map(|error| format!("{error:#}")),
        evidence: diagnosed.unwrap_or_default(),
        hears_icmp: AddressDiagnosis::hears_icmp(may_ping),
    }));
}

async fn diagnose(
    cluster: &Cluster,
    snmp: &Snmp,
    request: &DiagnoseRequest,
) -> anyhow::Result<Vec<AddressEvidence>> {
    let settings = cluster.settings()?.context("it has no settings")?;
    let credentials = CredentialCache::default().get(cluster, &settings)?;

    let mut peers = Vec::new();
    for address in &request.addresses {
        let peer = SocketAddr::new(address.parse()?, settings.discovery.port);
        let known = candidate_devices(&cluster.view(), &cluster.me().zone, ANY_ZONE, peer.ip().into())?;
        let printer = known.iter().rfind(|device| device.expired_at_ms == 0 && device.credential > 0);
        let offered = credentials.for_host(peer);
        let own = printer.and_then(|device| offered.numbered(device.credential));

        // A silent printer is diagnosed in every read interval. Other communities would keep one that they lock silent.
        let mut allowed = offered.credentials;
        allowed.retain(|other| own.as_ref().is_none_or(|own| own.shares_community(other)));
        peers.push((peer, allowed));
    }

    let cluster = cluster.clone();
    let diagnosis = AddressDiagnosis {
        peers,
        oids: quire_device::probe_oids(),
        is_printer: |varbinds| quire_device::classify_probe(varbinds) == DeviceClass::Printer,
        ping: settings.discovery.ping,
        only_slow: false,
        quick: request.quick as usize,
        holds_sweeps: request.holds_sweeps,
        dscp: settings.discovery.dscp,
        may_send: Box::new(move |ip| may_send(&cluster, ip)),
    };
    Ok(diagnosis.run(snmp).await?)
}

fn may_send(cluster: &Cluster, ip: IpAddr) -> bool {
    let settings = cluster.settings().ok().flatten();
    settings.is_some_and(|settings| {
        let discovery = &settings.discovery;
        discovery.may_search(&cluster.me().zone, ip, clock::now()) && !is_excluded(ip, &discovery.exclude)
    })
}
