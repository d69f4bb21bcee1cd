//! Tasks that run only on the leader, for as long as it holds one claim.

use anyhow::Context as _;
use quire_proto::id::Epoch;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Runs `work` under each claim that this node holds, until `stop` is cancelled. Losing the claim drops the
/// work in progress, and the next leader repeats it.
pub(crate) async fn while_claim_held<F: Future<Output = anyhow::Result<()>>>(
    mut held: watch::Receiver<Option<Epoch>>,
    stop: &CancellationToken,
    work: impl Fn(Epoch) -> F,
) -> anyhow::Result<()> {
    loop {
        let claim = *held.borrow_and_update();
        let leading = async {
            match claim {
                Some(epoch) => work(epoch).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = stop.cancelled() => return Ok(()),
            changed = held.changed() => changed.context("follow the claim")?,
            ended = leading => ended?,
        }
    }
}
