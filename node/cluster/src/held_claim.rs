//! Tasks that run only on the leader, for as long as it holds one claim.

use anyhow::Context as _;
use quire_proto::id::Epoch;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Runs `work` under each claim that this node holds, until `stop` is cancelled. Losing the claim drops the
/// work in progress, and the next leader repeats it.
pub async fn while_claim_held<F: Future<Output = anyhow::Result<()>>>(
    mut claims: watch::Receiver<Option<Epoch>>,
    stop: &CancellationToken,
    work: impl Fn(Epoch) -> F,
) -> anyhow::Result<()> {
    loop {
        let claim = *claims.borrow_and_update();
        let work_under_claim = async {
            match claim {
                Some(epoch) => work(epoch).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = stop.cancelled() => return Ok(()),
            changed = claims.changed() => changed.context("cannot watch the leader's lease")?,
            result = work_under_claim => result?,
        }
    }
}
