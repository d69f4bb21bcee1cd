//! What the parts of the Web Admin's support jobs share: `try`, `record`, `diagnose` and `log`.
//!
//! `upstream` starts them on the leader. The node that reads the device runs the first two, and tests a credential
//! (`collector::read::learn`). The leader's `console` explains an address, and collects the logs.

use std::net::IpAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use prost::Message as _;
use quire_cluster::Cluster;
use quire_proto::cluster::{LearnRequest, learn_reply, learn_request};
use quire_proto::id::NodeId;
use quire_proto::upstream::JobOutput;
use zeroize::Zeroizing;

/// What a job needs from the console.
pub(crate) enum ConsoleQuestion {
    /// `quire why --ask`. With `may_sweep`, the range is swept if a printer answers that is not listed yet.
    Address {
        ip: IpAddr,
        by: String,
        may_sweep: bool,
    },
    /// The test of one `[[snmp]]` entry.
    Credential {
        ip: IpAddr,
        toml: Zeroizing<String>,
    },
    Log,
}

/// Answers a question, or says why it cannot. It is a callback because `upstream` may not import `console`.
pub(crate) type ConsoleAnswers =
    Arc<dyn Fn(ConsoleQuestion) -> BoxFuture<'static, Result<JobOutput, String>> + Send + Sync>;

/// Has a member run its part of a job. Dropping the future ends that work.
pub(crate) async fn run_on(
    cluster: &Cluster,
    node: NodeId,
    device: &str,
    work: learn_request::Support,
) -> Result<JobOutput, String> {
    let request = LearnRequest { device: device.to_owned(), support: Some(work), ..LearnRequest::default() };
    let reply = cluster.learn_on(node, request).await.map_err(|status| {
        tracing::warn!(%node, %status, "a node did not finish a job of the Web Admin");
        format!("the printer's collector is offline or busy ({:?}): try again in a minute", status.code())
    })?;

    match reply.result {
        Some(learn_reply::Result::Output(encoded)) => {
            JobOutput::decode(encoded).map_err(|error| error.to_string())
        }
        Some(learn_reply::Result::Error(why)) => Err(why),
        Some(learn_reply::Result::Learned(_)) | None => {
            Err("the printer's collector does not know this job: upgrade it".to_owned())
        }
    }
}
