//! The owner's side of learning meters: walks one of this node's devices for the member that asks.
//!
//! A walk offers only the credential that the device accepted last. It goes through the node's SNMP engine, so the
//! packet rate and the exclusions apply to each request. Only the profile and the values that it gives are returned.

use std::net::SocketAddr;
use std::sync::Arc;

use prost::Message as _;
use quire_cluster::{PeerLearnRequest, clock};
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_device::learn::PanelMeters;
use quire_proto::address;
use quire_proto::cluster::{LearnReply, LearnRequest, learn_reply};
use quire_proto::id::DeviceId;
use quire_proto::store::DeviceRow;
use quire_proto::upstream::LearnResult;
use quire_snmp::{Credential, RetryPolicy, SnmpRequest};
use tokio::sync::mpsc;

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

        let is_owned =
            work.context.has_settings && work.scheduler.has_device(&DeviceId::from(message.device.clone()));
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
                learned = Box::pin(walk(&context, &message)) => learned,
            };
            drop(reply.send(encode_reply(learned)));
        });
    }
}

fn encode_reply(learned: Result<LearnResult, String>) -> LearnReply {
    let result = match learned {
        Ok(learned) => learn_reply::Result::Learned(learned.encode_to_vec().into()),
        Err(why) => learn_reply::Result::Error(why),
    };
    LearnReply { result: Some(result) }
}

async fn walk(context: &TaskContext, request: &LearnRequest) -> Result<LearnResult, String> {
    let row = context.host.view().row::<DeviceRow>(Table::Devices, request.device.as_bytes());
    let device = row.map_err(|error| error.to_string())?.ok_or(MOVED)?;
    let peer = address::socket(&device.address).ok_or(MOVED)?;
    let credential = wake(&context.for_read(&device, false), &device, peer).await?;

    let panel = PanelMeters { mono: request.mono, color: request.color };
    let test_page = request.test_page.clone();
    let learned =
        recorder::learn_profile(&context.snmp, peer, &credential, &context.scripts, panel, test_page).await;
    learned.map(|learned| learned.into_result(device.id)).map_err(|error| error.to_string())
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
