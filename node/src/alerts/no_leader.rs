//! The alert that a node sends by itself while the cluster has no working leader.
//!
//! It goes to all webhooks and mailboxes but those of recipients that chose other alerts, once when it is raised and once when it ends. Nothing
//! can be committed meanwhile, so a file in the data directory records across restarts which targets were notified.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quire_cluster::{Cluster, clock, write_file_atomically};
use quire_coordinator::alert::{self, NO_LEADER};
use quire_coordinator::backoff::Backoff;
use quire_coordinator::health::ProblemKind;
use quire_coordinator::raft::deadlines::NO_LEADER_ALERT_AFTER_MS;
use quire_proto::id::Millis;
use quire_proto::store::AlertRow;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::notifier::{
    GIVE_UP_MS, MAX_RETRY_BACKOFF_MS, MIN_RETRY_BACKOFF_MS, OutgoingAlert, send_to_target,
};
use super::webhook::WebhookClient;
use crate::alert_targets::AlertTargets;

const FILE: &str = "no-leader.json";
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A node that waits for an operator's choice alerts sooner, because that outage does not end by itself.
const WAITING_ALERT_AFTER_MS: u64 = 30_000;

/// One period without a working leader.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Outage {
    raised_at_ms: u64,
    /// 0 while the outage lasts.
    cleared_at_ms: u64,
    /// The targets that were notified of the outage, but not yet of its end.
    notified: BTreeSet<String>,
    /// The choice that this node waits for, if that is the cause.
    #[serde(default)]
    waiting: Option<String>,
}

/// What this node knows of the leader.
#[derive(Clone, Copy, Debug)]
pub(super) enum LeaderState {
    Working,
    MissingFor(u64),
}

pub(super) struct NoLeaderAlert {
    cluster: Cluster,
    data_dir: PathBuf,
    outage: Option<Outage>,
    backoff: Backoff,
    retry_at: Millis,
}

/// Watches the leader's health and steps the alert, until `stop` is cancelled.
pub(crate) async fn run_no_leader_alert(
    cluster: Cluster,
    data_dir: PathBuf,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let mut alert = NoLeaderAlert::open(cluster.clone(), &data_dir);
    let watch = async {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let state = {
                let health = cluster.health();
                match health.has_working_leader() {
                    true => LeaderState::Working,
                    false => LeaderState::MissingFor(health.without_leader_ms()),
                }
            };
            alert.step(state, clock::now()).await;
        }
    };

    stop.run_until_cancelled(watch).await;
    Ok(())
}

impl NoLeaderAlert {
    pub(super) fn open(cluster: Cluster, data_dir: &Path) -> Self {
        let outage =
            std::fs::read(data_dir.join(FILE)).ok().and_then(|stored| serde_json::from_slice(&stored).ok());
        let backoff = Backoff::new(MIN_RETRY_BACKOFF_MS, MAX_RETRY_BACKOFF_MS);
        NoLeaderAlert { cluster, data_dir: data_dir.to_owned(), outage, backoff, retry_at: Millis(0) }
    }

    /// Raises or clears the alert, and sends what is due.
    pub(super) async fn step(&mut self, state: LeaderState, now: Millis) {
        let before = self.outage.clone();
        self.update_outage(state, now);
        if self.outage != before {
            self.backoff.reset();
            self.retry_at = now;
            self.log_change();
        }

        if now >= self.retry_at && !self.notify().await {
            self.retry_at = Millis(now.0 + self.backoff.next_ms(rand::random()));
        }

        self.outage.take_if(|outage| {
            let is_given_up = now.0.saturating_sub(outage.cleared_at_ms) > GIVE_UP_MS;
            outage.cleared_at_ms > 0 && (outage.notified.is_empty() || is_given_up)
        });
        if self.outage != before {
            self.store().await;
        }
    }

    fn update_outage(&mut self, state: LeaderState, now: Millis) {
        let problems = self.cluster.health().own_problems(clock::monotonic_millis());
        let waiting = problems.into_iter().find(|problem| problem.kind() == ProblemKind::Waiting);
        let after_ms = if waiting.is_some() { WAITING_ALERT_AFTER_MS } else { NO_LEADER_ALERT_AFTER_MS };

        let open = self.outage.as_mut().filter(|outage| outage.cleared_at_ms == 0);
        match (state, open) {
            (LeaderState::Working, Some(outage)) => {
                tracing::info!("the cluster has a working leader again");
                outage.cleared_at_ms = now.0;
            }
            (LeaderState::MissingFor(ms), None) if ms >= after_ms => {
                tracing::warn!(
                    "no working leader: nothing is uploaded; start the nodes that are \
                     down, and run `quire doctor`"
                );
                let waiting = waiting.map(|problem| problem.what).or_else(|| self.cluster.upgrade_wait());
                self.outage = Some(Outage { raised_at_ms: now.0, waiting, ..Outage::default() });
            }
            _ => {}
        }
    }

    fn log_change(&self) {
        let Some(outage) = &self.outage else { return };
        // Other code stops the node if a table cannot be read.
        drop(super::log_alert_change(&self.cluster.view(), &alert_row(&self.cluster, outage)));
    }

    /// Sends the alert's state to the targets that do not have it yet. Returns false if any send fails.
    async fn notify(&mut self) -> bool {
        let Some(outage) = &mut self.outage else { return true };
        let Ok(Some(settings)) = self.cluster.settings() else { return false };
        let targets = AlertTargets::from_settings(&settings);
        let row = alert_row(&self.cluster, outage);

        let chosen = settings.recipient_targets(NO_LEADER, alert::severity(&row));
        let due = targets.deliverable().filter(|(name, target)| {
            let wants_it = !row.open || settings.is_in_notify_list(target) || chosen.contains(target);
            wants_it && outage.notified.contains(*name) != row.open
        });
        let sends = due.map(|(name, target)| {
            let alerts = vec![OutgoingAlert::plain(row.clone())];
            let sending = send_to_target(&self.cluster, &settings, WebhookClient::new(), target, alerts);
            async move { (name, sending.await) }
        });

        let mut is_complete = true;
        for (name, result) in futures::future::join_all(sends).await {
            if let Some((_, why)) = result.failed.first() {
                tracing::warn!(to = %name, %why, "the alert `{NO_LEADER}` is not delivered yet; retrying");
                is_complete = false;
            } else if row.open {
                outage.notified.insert(name.clone());
            } else {
                outage.notified.remove(name);
            }
        }

        // A target that has left the settings gets nothing more.
        outage.notified.retain(|name| targets.get(name).is_some());
        is_complete
    }

    async fn store(&self) {
        let data_dir = self.data_dir.clone();
        let outage = self.outage.clone();
        let write = move || match outage {
            Some(outage) => write_file_atomically(&data_dir, FILE, &serde_json::to_vec(&outage)?),
            None => std::fs::remove_file(data_dir.join(FILE)),
        };

        if let Ok(Err(error)) = tokio::task::spawn_blocking(write).await {
            tracing::warn!(
                %error,
                "cannot update the file `{FILE}` in the data directory, so the alert `{NO_LEADER}` may be \
                 repeated after a restart"
            );
        }
    }
}

fn alert_row(cluster: &Cluster, outage: &Outage) -> AlertRow {
    let me = cluster.me();
    let open = outage.cleared_at_ms == 0;
    let what = match &outage.waiting {
        Some(choice) => format!("{} has no working leader, and waits: {choice}", me.name),
        None => format!(
            "{} has had no working leader for five minutes, so its readings are not uploaded. Start the other nodes, or \
             run `quire doctor` there",
            me.name
        ),
    };

    AlertRow {
        id: format!("no-leader-{}-{}", me.id, outage.raised_at_ms),
        rule: NO_LEADER.to_owned(),
        subject: format!("node/{}", me.id),
        open,
        raised_at_ms: outage.raised_at_ms,
        cleared_at_ms: outage.cleared_at_ms,
        changed_at_ms: outage.raised_at_ms.max(outage.cleared_at_ms),
        serial: if open { 1 } else { 2 },
        raises: 1,
        what,
        why: if open { String::new() } else { "the cluster has a working leader again".to_owned() },
        ..AlertRow::default()
    }
}
