//! The monthly mail, which the leader sends to the mailboxes that have asked for it. `report` writes its text.
//!
//! Each result is committed, so the next leader knows who has the mail. A mail on its way outlasts the sender's claim, and a
//! new leader waits for it. Only a crash between the relay's answer and the commit repeats one, under the same id.

mod report;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quire_cluster::{Cluster, clock, while_claim_held};
use quire_coordinator::alert::monthly_mail::{due_month, is_sent, results};
use quire_coordinator::backoff::doubled_ms;
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::settings::{NotifyTarget, Settings};
use quire_coordinator::store::rows;
use quire_proto::id::{Epoch, Millis};
use quire_proto::store::MonthlyMailResult;
use quire_proto::store::command::Kind;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use self::report::MonthReport;
use super::mail::{self, OutgoingMail, RelayRoute};
use super::webhook::WebhookClient;

/// A new leader's wait for the mail that its predecessor may still be sending, and for the commit of its result.
const TAKEOVER_WAIT: Duration = Duration::from_secs(90);
const CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The pause after a failure, which doubles up to the second value.
const FIRST_RETRY_MS: u64 = 60_000;
const LONGEST_RETRY_MS: u64 = 3_600_000;
/// They last through an election.
const COMMIT_ATTEMPTS: usize = 30;
const COMMIT_PAUSE: Duration = Duration::from_secs(2);

/// Sends the mails that are due while `held_claim` has an epoch, until `stop` is cancelled. `own_console` is the URL of this
/// node's console.
pub(crate) async fn run_monthly_mail(
    cluster: Cluster,
    own_console: String,
    held_claim: watch::Receiver<Option<Epoch>>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    while_claim_held(held_claim, &stop, |_| MonthlyMailer::new(cluster.clone(), own_console.clone()).run())
        .await
}

/// A mailbox's attempts for one month.
#[derive(Clone, Copy)]
struct Attempts {
    failures: u32,
    /// `None` if none follows: the mail is sent, or the site had no printers then.
    next_at: Option<Instant>,
}

struct MonthlyMailer {
    cluster: Cluster,
    own_console: String,
    /// The month that `attempts` are for.
    month: u32,
    /// New settings may have mended the relay, so they end the pauses.
    settings_index: u64,
    attempts: BTreeMap<String, Attempts>,
}

impl MonthlyMailer {
    fn new(cluster: Cluster, own_console: String) -> Self {
        MonthlyMailer { cluster, own_console, month: 0, settings_index: 0, attempts: BTreeMap::new() }
    }

    async fn run(mut self) -> anyhow::Result<()> {
        tokio::time::sleep(TAKEOVER_WAIT).await;
        loop {
            self.send_due(clock::now()).await?;
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    async fn send_due(&mut self, now: Millis) -> anyhow::Result<()> {
        let month = due_month(now);
        if self.month != month {
            self.month = month;
            self.attempts.clear();
        }
        let settings_index = rows::meta(&self.cluster.view())?.settings_index;
        if self.settings_index != settings_index {
            self.settings_index = settings_index;
            self.attempts.retain(|_, attempts| attempts.next_at.is_none());
        }

        let settings = self.cluster.settings().ok().flatten().unwrap_or_default();
        for mailbox in settings.monthly_mailboxes() {
            let before = self.attempts.get(mailbox).copied();
            let is_waiting =
                before.is_some_and(|before| before.next_at.is_none_or(|at| clock::monotonic() < at));
            if is_waiting || is_sent(&results(&self.cluster.view())?, mailbox, month) {
                continue;
            }

            let is_done = match self.write(&settings, mailbox).await? {
                Some(mail) => {
                    tokio::spawn(deliver(self.cluster.clone(), Arc::clone(&settings), month, mail)).await?
                }
                None => true,
            };

            let failures = before.map_or(0, |before| before.failures);
            let pause = Duration::from_millis(doubled_ms(FIRST_RETRY_MS, failures, LONGEST_RETRY_MS));
            let next_at = (!is_done).then(|| clock::monotonic() + pause);
            self.attempts.insert(mailbox.to_owned(), Attempts { failures: failures + 1, next_at });
        }
        Ok(())
    }

    /// `None` if the site had no printers in that month.
    async fn write(&self, settings: &Arc<Settings>, mailbox: &str) -> anyhow::Result<Option<OutgoingMail>> {
        let is_masked = settings.masks_for(&NotifyTarget::Mail(mailbox.to_owned()));
        let month = self.month;
        let cluster = self.cluster.clone();
        let read_settings = Arc::clone(settings);
        let reading = move || MonthReport::read(&cluster.view(), &read_settings, month, is_masked);
        let report = tokio::task::spawn_blocking(reading).await??;
        if report.is_empty() {
            return Ok(None);
        }

        let site = &self.cluster.me().cluster_name;
        let console = settings.console_url.as_deref().unwrap_or(&self.own_console);
        let cluster_id = rows::meta(&self.cluster.view())?.cluster_id;
        let digest = quire_cluster::tls::pin(&[&cluster_id[..], mailbox.as_bytes()].concat());
        Ok(Some(OutgoingMail {
            to: mailbox.to_owned(),
            id: format!("monthly-{month}-{}", data_encoding::HEXLOWER.encode(&digest[..12])),
            subject: report.subject(site),
            text: report.text(console),
        }))
    }
}

/// Sends a mail and commits the result. Returns whether the relay has accepted it.
async fn deliver(cluster: Cluster, settings: Arc<Settings>, month: u32, mail: OutgoingMail) -> bool {
    let mailbox = mail.to.clone();
    let public_only = settings.needs_public_address(&NotifyTarget::Mail(mailbox.clone()));
    let proxy = cluster.upstream_proxy().ok().flatten();
    let http = WebhookClient::new().map(|client| client.restricted(public_only).with_proxy(proxy));

    let route = RelayRoute { http, public_only };
    let sent = match &settings.mail {
        Some(relay) => mail::send(&route, relay, mail).await,
        None => Err("the settings have no [mail]".to_owned()),
    };
    match &sent {
        Ok(()) => tracing::info!(%mailbox, month, "sent the monthly mail"),
        Err(why) => tracing::warn!(%mailbox, month, %why, "the monthly mail is not sent yet: check [mail]"),
    }

    let is_accepted = sent.is_ok();
    let result = MonthlyMailResult { mailbox, month, at_ms: 0, failed: sent.err().unwrap_or_default() };
    for _ in 0..COMMIT_ATTEMPTS {
        if cluster.propose(Kind::MonthlyMail(result.clone()), COMMIT_TIMEOUT).await.is_ok() {
            return is_accepted;
        }
        tokio::time::sleep(COMMIT_PAUSE).await;
    }

    tracing::warn!(
        month,
        "the result of a monthly mail is not committed, so another leader may send it again"
    );
    is_accepted
}
