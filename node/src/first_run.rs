//! The task for `--settings` and `--connect`, which every node of a template has, and the cluster uses while it needs them.
//!
//! The settings come first, so that the site's privacy settings are in force before anything is uploaded. The task also
//! reports a `--secret` with which this node could not join again. Each failure raises the alert `template failed`.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, anyhow, ensure};
use quire_cluster::net::EnrollRequest;
use quire_cluster::{Cluster, ProblemFile, SettingsChange, SettingsOrigin, clock};
use quire_coordinator::backoff::doubled_ms;
use quire_coordinator::health::ProblemKind;
use quire_coordinator::raft::admission;
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::store::rows;
use quire_coordinator::store::upstream_state::UpstreamState;
use quire_proto::id::Epoch;
use quire_proto::message::RefusalCode;
use quire_proto::store::{Member, Meta};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

use crate::upstream;

const AUDIT_ACTOR: &str = "template";
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The leader enrols first. The other nodes try after this time, because only one of them may have the new string.
const FOLLOWER_DELAY: Duration = Duration::from_secs(15);
/// The refusals of the link that only a new connection string ends.
const FINAL_REFUSALS: [RefusalCode; 3] = [RefusalCode::Revoked, RefusalCode::Removed, RefusalCode::Expired];

/// Each option is absent, its content, or why that cannot be read. That matters only while the cluster needs the
/// option: its file may be deleted afterwards.
#[derive(Clone, Default)]
pub(crate) struct FirstRun {
    pub(crate) settings: Option<Result<Zeroizing<String>, String>>,
    pub(crate) connect: Option<Result<EnrollRequest, String>>,
    pub(crate) secret_id: Option<Result<String, String>>,
}

/// This node's attempts to enrol, since the cluster began to need that.
struct EnrolAttempts {
    failures: u32,
    /// The time of the last attempt, or else when the need began.
    since: Instant,
    error: Option<String>,
}

impl EnrolAttempts {
    /// The pause doubles after each failure. A Web Admin limits the wrong codes of a whole site, so it is longer on followers.
    fn is_due(&self, is_leader: bool, now: Instant) -> bool {
        let pause = match (self.failures.checked_sub(1), is_leader) {
            (None, true) => Duration::ZERO,
            (None, false) => FOLLOWER_DELAY,
            (Some(doublings), true) => Duration::from_millis(doubled_ms(4_000, doublings, 60_000)),
            (Some(doublings), false) => Duration::from_millis(doubled_ms(60_000, doublings, 900_000)),
        };
        now.saturating_duration_since(self.since) >= pause
    }
}

impl FirstRun {
    /// Runs until `stop` is cancelled.
    pub(crate) async fn run(
        self,
        cluster: Cluster,
        held_claim: watch::Receiver<Option<Epoch>>,
        data_dir: PathBuf,
        stop: CancellationToken,
    ) -> anyhow::Result<()> {
        let repeat = async {
            let mut attempts = None;
            ProblemFile::Template.set(&data_dir, None);

            loop {
                let is_leader = held_claim.borrow().is_some();
                if is_leader || cluster.health().is_up_to_date() {
                    let result = self.step(&cluster, is_leader, &mut attempts).await;
                    let failure = result.err().map(|error| format!("{error:#}"));

                    cluster.health().set_problem(ProblemKind::Template, failure.as_deref());
                    if ProblemFile::Template.set(&data_dir, failure.as_deref())
                        && let Some(error) = &failure
                    {
                        tracing::warn!(
                            error,
                            "--settings, --connect or --secret has not taken effect yet; retrying"
                        );
                    }
                }
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        };

        stop.run_until_cancelled(repeat).await;
        Ok(())
    }

    async fn step(
        &self,
        cluster: &Cluster,
        is_leader: bool,
        attempts: &mut Option<EnrolAttempts>,
    ) -> anyhow::Result<()> {
        if let Some(text) = self.settings.clone()
            && rows::meta(&cluster.view())?.settings_index == 0
        {
            if !is_leader {
                return self.check_secret(cluster);
            }
            apply_settings(cluster, &text.map_err(anyhow::Error::msg)?).await?;
        }

        self.enrol_if_needed(cluster, is_leader, attempts).await?;
        self.check_secret(cluster)
    }

    async fn enrol_if_needed(
        &self,
        cluster: &Cluster,
        is_leader: bool,
        attempts: &mut Option<EnrolAttempts>,
    ) -> anyhow::Result<()> {
        let Some(request) = self.connect.clone() else { return Ok(()) };
        let meta = rows::meta(&cluster.view())?;
        if !needs_enrolment(&meta, &rows::members(&cluster.view())?) {
            *attempts = None;
            return Ok(());
        }

        let now = clock::monotonic();
        let current = attempts.get_or_insert(EnrolAttempts { failures: 0, since: now, error: None });
        if current.is_due(is_leader, now) {
            let result = enrol(cluster, request).await;
            // The claims show the former state of the link for a moment, so a success is followed by a pause too.
            current.failures = if result.is_ok() { u32::MAX } else { current.failures.saturating_add(1) };
            current.since = clock::monotonic();
            current.error = result.err().map(|error| format!("{error:#}"));
        }

        let Some(error) = &current.error else { return Ok(()) };
        let cause = if meta.upstream.is_some() { "the site must enrol again, but " } else { "" };
        Err(anyhow!(
            "nothing is uploaded: {cause}--connect fails: {error}. `quire enroll` takes a new connection string"
        ))
    }

    fn check_secret(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let Some(id) = self.secret_id.clone() else { return Ok(()) };
        let id = id.map_err(anyhow::Error::msg)?;

        let is_in_force = admission::row(&cluster.view())?.secret.is_some_and(|secret| secret.id == id);
        ensure!(
            is_in_force,
            "--secret is not the cluster's secret, so this node cannot join again by itself; `quire secret set` sets one"
        );
        Ok(())
    }
}

async fn apply_settings(cluster: &Cluster, text: &str) -> anyhow::Result<()> {
    let change = SettingsChange {
        base_version: Some(0),
        ..SettingsChange::new(text, AUDIT_ACTOR, SettingsOrigin::Site)
    };
    let outcome = cluster.change_settings(change, LONG_COMMIT_TIMEOUT).await.context("--settings")?;

    tracing::info!(warnings = outcome.warnings.join("; "), "applied the first settings");
    Ok(())
}

async fn enrol(cluster: &Cluster, request: Result<EnrollRequest, String>) -> anyhow::Result<()> {
    let request = EnrollRequest { by: AUDIT_ACTOR.to_owned(), ..request.map_err(anyhow::Error::msg)? };
    let site = upstream::enroll(cluster.clone(), request).await?;

    tracing::info!(site, "enrolled at the Web Admin");
    Ok(())
}

/// Whether the cluster is not enrolled, or its link cannot work without a new enrolment. A node gets its certificate over
/// the link, so none has one if all were rebuilt while the Web Admin was down.
fn needs_enrolment(meta: &Meta, members: &[Member]) -> bool {
    let can_connect = |member: &Member| {
        !member.upstream_certificate_der.is_empty() && rows::node_liveness(meta, member.id).is_some()
    };
    let detail = meta.link.as_ref().map_or("", |link| &link.detail);
    let is_refused_for_good = UpstreamState::committed(meta) == Some(UpstreamState::Refused)
        && RefusalCode::of(detail).is_some_and(|code| FINAL_REFUSALS.contains(&code));

    meta.upstream.is_none() || is_refused_for_good || !members.iter().any(can_connect)
}

#[cfg(test)]
mod tests {
    use quire_proto::store::{Enroll, Heard, Link};

    use super::*;

    #[test]
    fn connection_string_is_used_again_only_if_the_link_cannot_work_without_it() {
        let members = [
            Member { id: 1, upstream_certificate_der: "der".into(), ..Member::default() },
            Member { id: 2, ..Member::default() },
        ];
        let needs = |node, state: &str, detail: &str| {
            let meta = Meta {
                upstream: Some(Enroll::default()),
                heard: vec![Heard { node, ..Heard::default() }],
                link: Some(Link { state: state.into(), detail: detail.into(), ..Link::default() }),
                ..Meta::default()
            };
            needs_enrolment(&meta, &members)
        };

        assert!(needs_enrolment(&Meta::default(), &members));
        assert!(needs(2, "connecting", ""), "only an offline member has a certificate");
        assert!(needs(1, "refused", "revoked: this site may no longer connect"));
        assert!(!needs(1, "connecting", "connection refused"));
        assert!(!needs(1, "refused", "epoch: a copy of this cluster has reported since"));
    }
}
