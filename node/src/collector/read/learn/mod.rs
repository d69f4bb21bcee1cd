//! The owner's side of learning meters: walks one of this node's devices for the member that asks.
//!
//! A walk offers only the credential that the device accepted last. It goes through the node's SNMP engine, so the
//! packet rate and the exclusions apply to each request. Only the profile and the values that it gives are returned.
//! `support` has the Web Admin's support jobs, which arrive in the same way.

mod support;

use std::net::SocketAddr;
use std::sync::Arc;

use prost::Message as _;
use quire_cluster::{PeerLearnRequest, clock};
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_device::learn::PanelMeters;
use quire_proto::address;
use quire_proto::cluster::learn_request::Support;
use quire_proto::cluster::{LearnReply, LearnRequest, learn_reply};
use quire_proto::id::DeviceId;
use quire_proto::store::DeviceRow;
use quire_snmp::{Credential, RetryPolicy, SnmpRequest};
use tokio::sync::mpsc;

use self::support::ExaminedDevice;
use crate::collector::shared::context::TaskContext;
use crate::collector::shared::workload::Workload;
use crate::collector::tasks::TaskSet;
use crate::recorder;

/// Walks at the same time. Each holds a few megabytes. A further request is refused.
const MAX_CONCURRENT_WALKS: usize = 4;

const BUSY: &str = "several other printers are being searched: try again in a few minutes";
const MOVED: &str = "the printer's network is being reassigned: try again in a minute";
const SILENT: &str = "the printer does not answer: check that it is switched on and connected, and try again";
const NO_CREDENTIAL: &str = "no SNMP credential is known to work for the printer: read it now, and try again";

/// The requests to learn meters, and the walks in progress.
pub(super) struct MeterWalks {
    requests: Option<mpsc::Receiver<PeerLearnRequest>>,
    tasks: TaskSet<()>,
}

impl MeterWalks {
    pub(super) fn new(requests: Option<mpsc::Receiver<PeerLearnRequest>>) -> Self {
        MeterWalks { requests, tasks: TaskSet::new() }
    }

    /// Waits for a request, and removes the walks that end meanwhile. Cancel safe.
    pub(super) async fn next_request(&mut self) -> Option<PeerLearnRequest> {
        let requests = self.requests.as_mut()?;
        loop {
            tokio::select! {
                biased;
                Some(ended) = self.tasks.join_next() => if let Err(error) = ended {
                    tracing::error!(%error, "learning a device's meters panicked: please report this bug");
                },
                request = requests.recv() => return request,
            }
        }
    }

    /// Starts a walk, which ends early if the member stops waiting.
    pub(super) fn start_walk(&mut self, work: &Workload, request: PeerLearnRequest) {
        let PeerLearnRequest { message, mut reply } = request;

        let needs_device = !matches!(message.support, Some(Support::Credential(_)));
        let has_device = work.scheduler.has_device(&DeviceId::from(message.device.clone()));
        let is_owned = work.context.has_settings && (has_device || !needs_device);
        if !is_owned || self.tasks.len() >= MAX_CONCURRENT_WALKS {
            let why = if is_owned { BUSY } else { MOVED };
            drop(reply.send(encode_reply(Err(why.to_owned()))));
            return;
        }

        let context = work.context.clone();
        self.tasks.spawn(async move {
            let learned = tokio::select! {
                biased;
                () = reply.closed() => return,
                learned = Box::pin(serve(&context, &message)) => learned,
            };
            drop(reply.send(encode_reply(learned)));
        });
    }
}

fn encode_reply(result: Result<learn_reply::Result, String>) -> LearnReply {
    LearnReply { result: Some(result.unwrap_or_else(learn_reply::Result::Error)) }
}

async fn serve(context: &TaskContext, request: &LearnRequest) -> Result<learn_reply::Result, String> {
    let examine = || async {
        let (device, peer) = find_device(context, request)?;
        ExaminedDevice::open(context, device, peer).await
    };

    let output = match &request.support {
        None => return walk(context, request).await,
        Some(Support::TrySource(source)) => examine().await?.try_profile(source).await?,
        Some(Support::Record(pages)) => examine().await?.record(&pages.paths).await?,
        Some(Support::Credential(test)) => support::test_credential(context, test).await?,
    };
    Ok(learn_reply::Result::Output(output.encode_to_vec().into()))
}

fn find_device(context: &TaskContext, request: &LearnRequest) -> Result<(DeviceRow, SocketAddr), String> {
    let row = context.host.view().row::<DeviceRow>(Table::Devices, request.device.as_bytes());
    let device = row.map_err(|error| error.to_string())?.ok_or(MOVED)?;
    let peer = address::socket(&device.address).ok_or(MOVED)?;
    Ok((device, peer))
}

async fn walk(context: &TaskContext, request: &LearnRequest) -> Result<learn_reply::Result, String> {
    let (device, peer) = find_device(context, request)?;
    let credential = wake(&context.for_read(&device, false), &device, peer).await?;

    let panel = PanelMeters { mono: request.mono, color: request.color };
    let test_page = request.test_page.clone();
    let learned =
        recorder::learn_profile(&context.snmp, peer, &credential, &context.scripts, panel, test_page).await;
    let learned = learned.map_err(|error| error.to_string())?.into_result(device.id);
    Ok(learn_reply::Result::Learned(learned.encode_to_vec().into()))
}

/// Wakes the device with its last credential, and returns that if it still works. A rejection is recorded as for a
/// read, so that repeated requests cannot lock an SNMPv3 user out.
async fn wake(
    context: &TaskContext,
    device: &DeviceRow,
    peer: SocketAddr,
) -> Result<Arc<Credential>, &'static str> {
    let credential = context.credential(device.credential).ok_or(NO_CREDENTIAL)?;
    if !context.access.is_expected_to_work(peer, credential) {
        return Err(NO_CREDENTIAL);
    }

    let probe = SnmpRequest::Get(quire_device::probe_oids());
    let Err(error) = context.snmp.request(peer, credential, probe, RetryPolicy::WakeSleeping).await else {
        return Ok(Arc::clone(credential));
    };

    let rejection = quire_device::usm_rejection(&error).ok_or(SILENT)?;
    context.access.record_miss(peer, credential, rejection, clock::monotonic());
    Err(NO_CREDENTIAL)
}
