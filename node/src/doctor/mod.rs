//! The checks of `quire doctor`: what is wrong with a node and its machine, and how to fix it.
//!
//! [`CheckContext::run_checks`] checks a running node, and [`check_stopped_node`] a data directory alone.
//! Both return [`DoctorFinding`]s. Each names its check and, for a problem, what the operator should do.
//!
//! Invariant: the checks change nothing. They query the kernel, local services, other members and the Web Admin, and
//! send no packet to a device. A stopped node's database is opened read-only, and nothing in its data directory is
//! locked or written. No finding contains a secret.

mod approvals;
mod certificate;
mod clocks;
mod cluster;
mod devices;
mod directory;
mod dns;
mod doubts;
mod hints;
mod machine;
mod network;
mod notifications;
mod only_readers;
mod ping;
mod readings;
mod segments;
mod settings;
mod stopped;
mod web_problems;

use std::net::SocketAddr;
use std::path::PathBuf;

use futures::future::OptionFuture;
use quire_cluster::{Cluster, clock};
use quire_device::web::browser::Browser;
use quire_platform::Diagnosis;
use quire_proto::message::{CodedMessage, SiteMessage};
use serde::Serialize;

use crate::alert_targets::AlertTargets;

pub(crate) use certificate::EXPIRY_WARNING_MS;
pub(crate) use clocks::wrong_clocks;
pub(crate) use doubts::findings_of as findings_of_doubts;
pub(crate) use ping::{NO_PING_CAPABILITY, PING_CAPABILITY};
pub(crate) use stopped::check_stopped_node;

/// The result of a check, worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum FindingState {
    /// The operator has to act.
    Problem,
    /// Worth knowing; nothing has to be done.
    Note,
    Ok,
}

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct DoctorFinding {
    /// The check's stable name.
    pub(crate) check: &'static str,
    /// The node, file or network that was checked, if there are several.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) about: String,
    pub(crate) state: FindingState,
    pub(crate) what: String,
    /// The code of `what`. Every problem or note that the site report can contain has one.
    #[serde(skip)]
    pub(crate) coded: Option<CodedMessage>,
    /// What to do about it.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) fix: String,
    /// The devices that it concerns. A support bundle has them only with `--with-devices`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) addresses: String,
}

impl DoctorFinding {
    fn new(
        check: &'static str,
        state: FindingState,
        what: impl Into<SiteMessage>,
        fix: impl Into<String>,
    ) -> DoctorFinding {
        let SiteMessage { text: what, coded } = what.into();
        DoctorFinding {
            check,
            about: String::new(),
            state,
            what,
            coded,
            fix: fix.into(),
            addresses: String::new(),
        }
    }

    fn from_diagnosis(
        check: &'static str,
        diagnosis: Diagnosis,
        message: fn(String) -> SiteMessage,
    ) -> DoctorFinding {
        match diagnosis {
            Diagnosis::Ok(what) => DoctorFinding::ok(check, what),
            Diagnosis::Note(what, fix) => DoctorFinding::note(check, message(what), fix),
            Diagnosis::Problem(what, fix) => DoctorFinding::problem(check, message(what), fix),
        }
    }

    fn ok(check: &'static str, what: impl Into<SiteMessage>) -> DoctorFinding {
        DoctorFinding::new(check, FindingState::Ok, what, "")
    }

    fn note(check: &'static str, what: impl Into<SiteMessage>, fix: impl Into<String>) -> DoctorFinding {
        DoctorFinding::new(check, FindingState::Note, what, fix)
    }

    fn problem(check: &'static str, what: impl Into<SiteMessage>, fix: impl Into<String>) -> DoctorFinding {
        DoctorFinding::new(check, FindingState::Problem, what, fix)
    }

    fn about(mut self, about: impl Into<String>) -> DoctorFinding {
        self.about = about.into();
        self
    }
}

/// What the checks of a running node inspect. They run in its process, so they see its permissions and
/// limits.
pub(crate) struct CheckContext {
    pub(crate) cluster: Cluster,
    pub(crate) browser: Browser,
    pub(crate) data_dir: PathBuf,
    /// The address on which the console listens.
    pub(crate) console: SocketAddr,
}

impl CheckContext {
    /// Runs all checks and sorts the findings worst first. Takes as long as the slowest peer or Chromium's
    /// start.
    pub(crate) async fn run_checks(&self) -> Vec<DoctorFinding> {
        self.run(false, false).await
    }

    /// The checks for a support bundle. If it `leaves_site`, they show nothing about hidden addresses.
    pub(crate) async fn run_checks_for_bundle(&self, leaves_site: bool) -> Vec<DoctorFinding> {
        self.run(false, leaves_site).await
    }

    /// The checks for the site report, which runs them unattended. They do not start Chromium, and name no
    /// hidden device. The report adds [`findings_of_doubts`] itself, because these findings are cached.
    pub(crate) async fn run_checks_for_report(&self) -> Vec<DoctorFinding> {
        let mut found = self.run(true, true).await;
        // The link's state in the tables lags behind, and a report that arrives shows that the link works.
        found.retain(|finding| finding.check != "upstream" || finding.state != FindingState::Problem);
        found
    }

    async fn run(&self, for_report: bool, leaves_site: bool) -> Vec<DoctorFinding> {
        let settings = self.cluster.settings();
        let valid_settings = settings.as_ref().ok().cloned().flatten();
        let (survey, probes, dns_findings, chromium) = tokio::join!(
            network::NetworkSurvey::run(&self.cluster, !for_report),
            cluster::probe_members(&self.cluster),
            dns::check(&self.cluster),
            OptionFuture::from(
                (!for_report).then(|| machine::check_chromium(&self.browser, valid_settings.as_deref()))
            )
        );

        let me = self.cluster.me().id.0;
        let mut found = cluster::check_members(&probes, me);
        let unreachable = probes.iter().filter(|(_, probe)| probe.is_err());
        for (member, _) in unreachable.filter(|(member, _)| survey.is_link_optional(me, member.id)) {
            for finding in found.iter_mut().filter(|finding| finding.about == member.name) {
                finding.state = FindingState::Note;
                "nothing: these two nodes need no direct link".clone_into(&mut finding.fix);
            }
        }

        found.extend(survey.findings());
        // Restored nodes answer only greetings, which the probes would blame on certificates and firewalls.
        if cluster::restore_wait(&self.cluster).is_some() {
            found.retain(|finding| finding.state == FindingState::Ok || finding.check == "clock");
        }

        found.extend(readings::check(&self.cluster));
        found.extend(dns_findings);
        found.extend(chromium.into_iter().flatten());
        let mut cheap_findings = Vec::new();
        // A node that knows no members has no cluster data yet: neither a CA nor settings.
        if !probes.is_empty() {
            cheap_findings.extend(certificate::check(&self.cluster, !cluster::are_clocks_apart(&probes)));
            cheap_findings.extend(settings::check(&self.cluster, &settings));
        }
        cheap_findings.extend(machine::check_console(self.console));
        cheap_findings.extend(machine::check_log());
        cheap_findings.extend(valid_settings.as_ref().and_then(|settings| ping::check(&settings.discovery)));

        let cluster = self.cluster.clone();
        let data_dir = self.data_dir.clone();
        let rate = valid_settings.as_ref().map(|settings| settings.discovery.rate);
        let local = valid_settings.as_ref().is_none_or(|settings| settings.discovery.local);
        let blocking_checks = tokio::task::spawn_blocking(move || {
            let mut found = cluster::check_status(&cluster, &probes);
            found.extend(cheap_findings);
            found.extend(directory::check(&data_dir));
            found.extend(machine::check(rate, local));

            // Without a quorum, silent devices are not recorded and no notifications are sent.
            let has_quorum = cluster.watch_status().borrow().quorum;
            if has_quorum && cluster::own_backlog(&cluster).is_none() {
                let view = cluster.view();
                found.extend(devices::check(&view));
                found.extend(only_readers::check(&view, &valid_settings.clone().unwrap_or_default()));
                found.extend(hints::check(&cluster, for_report || leaves_site));
                if !for_report {
                    found.extend(doubts::check(&view, &valid_settings.unwrap_or_default(), leaves_site));
                }
                found.extend(web_problems::check(&view, for_report));
                found.extend(approvals::check(&view, clock::now(), for_report || leaves_site));
                found.extend(notifications::check(&view, &AlertTargets::in_force(&cluster), clock::now()));
            }
            found
        });
        found.extend(blocking_checks.await.unwrap_or_default());

        worst_first(found)
    }
}

/// Formats a number with the words that fit it: `1 unit has`, `7 units have`.
fn pluralize(number: u64, one: &str, many: &str) -> String {
    format!("{number} {}", if number == 1 { one } else { many })
}

/// Sorts findings worst first, and otherwise keeps their order.
fn worst_first(mut found: Vec<DoctorFinding>) -> Vec<DoctorFinding> {
    found.sort_by_key(|finding| finding.state);
    found
}
