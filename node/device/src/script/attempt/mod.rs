//! One read of a live device with a profile that is not in use, for the Web Admin's `try` job.
//!
//! The read has a registry of its own, so it counts no run and logs no failure. `trace` records the profile's run, and
//! `report` turns that into what may leave the site.

mod report;
mod trace;

use std::net::SocketAddr;
use std::sync::Arc;

use quire_proto::reading::{Reading, Via};
use quire_proto::upstream::{PageOutline, ProfileTry};
use quire_snmp::{Credential, RetryPolicy, Snmp};

pub(super) use self::trace::ProfileTrace;
use super::live::run_live;
use super::{Profile, ProfileRegistry, WebPath, apply_profiles};
use crate::web::{self, DevicePages, PageReport, PageTrace, WebFindings, WebReadOptions};

const SILENT: &str =
    "the printer stopped answering: check that it is switched on and connected, and try again";
const NO_MATCH: &str = "the profile does not match this printer: check its `match` lines";
const NO_PAGES: &str = "the profile did not run: without SNMP, it must match the model and request a page";
const NO_SPLIT: &str = "mono and colour are left out: they are missing, or do not fit `check-split`";
const NO_GAP: &str = "the page reader did not run: `pages` names another maker, or the reading has no gap";

/// How a device is asked by SNMP.
pub struct SnmpLogin<'a> {
    pub snmp: &'a Snmp,
    pub credential: &'a Arc<Credential>,
}

/// A known device, and the means to read it.
pub struct ProfileAttempt<'a> {
    /// The node's profiles.
    pub registry: &'a ProfileRegistry,
    pub peer: SocketAddr,
    /// `None` for a device without SNMP.
    pub login: Option<SnmpLogin<'a>>,
    pub options: WebReadOptions,
    /// The device's last stored reading.
    pub before: &'a Reading,
}

/// The end of a read.
struct AttemptedRead {
    /// `None` if the read is incomplete.
    reading: Option<Reading>,
    findings: WebFindings,
    /// Why the profile gave nothing, apart from an error of its code.
    problem: Option<String>,
}

impl ProfileAttempt<'_> {
    /// Reads the device with `candidate` beside the active profiles. The caller stores the findings, so that a refused
    /// password is not repeated.
    pub async fn try_profile(&self, candidate: Profile) -> (ProfileTry, WebFindings) {
        let candidate = Arc::new(candidate);
        let trace = ProfileTrace::recording();
        let registry = self.registry.for_try(&candidate, &trace);
        let requests = Arc::new(PageTrace::default());

        // Without the memory of earlier visits, no page is skipped.
        let options = WebReadOptions {
            profiles: Some(registry.clone()),
            memory: Arc::default(),
            skips_split: false,
            trace: Some(Arc::clone(&requests)),
            ..self.options.clone()
        };

        let mut read = match &self.login {
            Some(login) => Box::pin(self.read_by_snmp(&registry, &candidate, login, &options)).await,
            None => {
                let (reading, findings) = Box::pin(web::read_without_snmp(self.peer.ip(), &options)).await;
                AttemptedRead { reading: reading.filter(|_| !findings.is_cut_short), findings, problem: None }
            }
        };

        let traced = trace.take();
        if read.reading.is_none() {
            read.problem = Some(SILENT.to_owned());
        } else if traced.run.is_none() && !candidate.pages.is_empty() {
            read.problem = Some(NO_GAP.to_owned());
        } else if traced.run.is_none() && self.login.is_none() {
            read.problem = Some(NO_PAGES.to_owned());
        }

        (report::describe(&candidate, self.before, &read, &traced, requests.report()), read.findings)
    }

    async fn read_by_snmp(
        &self,
        registry: &ProfileRegistry,
        candidate: &Profile,
        login: &SnmpLogin<'_>,
        options: &WebReadOptions,
    ) -> AttemptedRead {
        let SnmpLogin { snmp, credential } = *login;
        let mut outcome =
            crate::read(snmp, self.peer, credential, None, RetryPolicy::Normal, registry.profiles()).await;
        let mut findings = apply_profiles(registry, snmp, self.peer, credential, options, &mut outcome).await;

        let is_page_reader = !candidate.pages.is_empty();
        let problem = (!is_page_reader && !candidate.matches(&outcome.subject)).then(|| NO_MATCH.to_owned());
        let mut reading = outcome.reading.filter(|_| outcome.complete).map(|reading| *reading);

        // A visit to closed ports takes seconds, so it is made only where it may add something.
        let had_pages = self.before.via.iter().any(|via| matches!(via, Via::Http | Via::Https | Via::Ipp));
        if let Some(standard) = reading.take_if(|_| is_page_reader || had_pages) {
            let options = options.after(&findings);
            let (filled, visit_findings) = Box::pin(web::fill_gaps(standard, self.peer.ip(), &options)).await;
            findings.add(&visit_findings);
            reading = Some(filled);
        }

        let lacks_split = reading.as_ref().is_some_and(|reading| reading.counters.color.is_none());
        let misfit = (lacks_split && candidate.family.split_check.is_some()).then(|| NO_SPLIT.to_owned());
        AttemptedRead { reading, findings, problem: problem.or(misfit) }
    }

    /// Outlines the pages at these paths. The texts say why a page is missing.
    pub async fn outline_pages(&self, paths: &[WebPath]) -> (Vec<PageOutline>, Vec<String>, WebFindings) {
        let mut outlines = Vec::new();
        let mut problems = Vec::new();
        let mut findings = WebFindings::default();

        for path in paths {
            let path = path.as_str();
            // Without a browser, the page is outlined as the server sends it.
            let source = format!(
                "//! name: record\n//! version: 1\n//! match: descr any\n\
                 let loaded = (); try {{ loaded = page(\"{path}\"); }} catch {{ loaded = http_get(\"{path}\"); }}\n\
                 if loaded.status >= 400 {{ throw `status ${{loaded.status}}`; }}"
            );
            let Ok(profile) = Profile::parse(&source).map(Arc::new) else { continue };

            let trace = ProfileTrace::recording();
            let registry = self.registry.for_try(&profile, &trace);
            let pages = DevicePages::new(self.peer.ip(), &self.options.after(&findings));
            let live = Box::pin(run_live(&registry, &profile, &Reading::default(), None, pages)).await;
            findings.add(&live.web.findings);

            let read = AttemptedRead { reading: None, findings: WebFindings::default(), problem: None };
            let tried = report::describe(&profile, self.before, &read, &trace.take(), PageReport::default());
            if tried.error.is_empty() {
                outlines.extend(tried.pages);
            } else {
                let why = tried.error.trim_start_matches("Runtime error: ").split(" (line ").next();
                problems.push(format!("{path} is missing: {}", why.unwrap_or_default()));
            }
        }
        (outlines, problems, findings)
    }
}
