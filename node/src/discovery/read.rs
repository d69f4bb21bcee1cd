//! The read of one responder in a scan: SNMP and profiles, then web pages, then further printers behind it.
//!
//! A step that is cut short is retried once. No later step supplies the meters that it would have given. A printer
//! without a total is read with the other credentials too, because the first may see only a part of it.

use std::net::SocketAddr;
use std::sync::Arc;

use quire_device::script::{self, ProfileRegistry};
use quire_device::web::{self, WebFindings, WebReadOptions};
use quire_device::{
    InterruptionHistory, LockoutGuard, ReadOutcome, ReadPlan, RequestMiss, UsmRejection, UsmRound,
};
use quire_proto::reading::Reading;
use quire_snmp::{Credential, RetryPolicy, Snmp, SnmpAnswer, SnmpRequest, VarBind};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

/// One printer at an address.
pub(super) struct ScannedPrinter {
    /// As in `address::parse_endpoint`.
    pub(super) index: u32,
    pub(super) reading: Reading,
    pub(super) is_complete: bool,
}

/// A responder, and everything that its read needs.
pub(super) struct ResponderRead {
    pub(super) snmp: Snmp,
    pub(super) peer: SocketAddr,
    pub(super) credential: Arc<Credential>,
    /// The credentials that are tried if that one gives no total.
    pub(super) others: Vec<Arc<Credential>>,
    pub(super) lockout_guard: LockoutGuard,
    /// The users among them that the device has rejected, and why.
    pub(super) refused: Vec<(String, UsmRejection)>,
    pub(super) scripts: ProfileRegistry,
    pub(super) web_options: Arc<WebReadOptions>,
    /// Permits for visits to web pages.
    pub(super) visits: Arc<Semaphore>,
    /// Ends the SNMP read. The printer is then listed as incomplete, with what its probe said.
    pub(super) give_up: CancellationToken,
}

fn has_total(outcome: &ReadOutcome) -> bool {
    outcome.reading.as_ref().is_some_and(|reading| reading.counters.total.is_some())
}

impl ResponderRead {
    /// The printers at the address: none, one, or a print server's.
    pub(super) async fn run(&mut self, probe: &[VarBind]) -> (Vec<ScannedPrinter>, WebFindings) {
        let mut findings = WebFindings::default();
        let give_up = self.give_up.clone();
        let read =
            give_up.run_until_cancelled(self.read_with_retries(&self.credential, probe, &mut findings)).await;
        let Some(mut read) = read else {
            let reading =
                quire_device::reading_from_probe(quire_device::protocol_of(&self.credential), probe);
            let printer = reading.map(|reading| ScannedPrinter {
                index: 0,
                reading: quire_device::identity_only(reading),
                is_complete: false,
            });
            return (Vec::from_iter(printer), findings);
        };
        if read.0.complete && read.0.reading.is_some() && !has_total(&read.0) {
            let other = give_up.run_until_cancelled(Box::pin(self.read_with_others(&mut findings))).await;
            read = other.flatten().unwrap_or(read);
        }

        let (outcome, omits_alerts) = read;
        let Some(reading) = outcome.reading else { return (Vec::new(), findings) };

        // Even an incomplete read may get its serial number from the pages.
        let mut reading = self.fill_gaps(*reading, &mut findings).await;
        if !outcome.complete {
            let reading = quire_device::identity_only(reading);
            return (vec![ScannedPrinter { index: 0, reading, is_complete: false }], findings);
        }

        script::omit_unread_counters(&mut reading, &findings.unread_counters, |_| false);
        let is_complete = !findings.is_cut_short && !omits_alerts && outcome.interruption.is_none();
        let mut printers = vec![ScannedPrinter { index: 0, reading, is_complete }];

        for index in outcome.plan.additional_indices() {
            printers.extend(self.read_additional(*index).await);
        }
        (printers, findings)
    }

    /// The first read with one of the other credentials that has a total. The responder then keeps that credential.
    async fn read_with_others(&mut self, findings: &mut WebFindings) -> Option<(ReadOutcome, bool)> {
        let mut answered = vec![self.credential.clone()];
        for credential in std::mem::take(&mut self.others) {
            if answered
                .iter()
                .any(|other| Arc::ptr_eq(other, &credential) || other.shares_community(&credential))
            {
                continue;
            }
            let Some(answer) = self.probe(&credential).await else { continue };

            let read = self.read_with_retries(&credential, &answer.response.varbinds, findings).await;
            if read.0.complete && has_total(&read.0) {
                self.credential = credential;
                return Some(read);
            }
            answered.push(credential);
        }
        None
    }

    /// The answer to a probe with another credential. An engine gets a wrong user only once.
    async fn probe(&mut self, credential: &Arc<Credential>) -> Option<SnmpAnswer> {
        if credential.user().is_none() {
            let request = SnmpRequest::Get(quire_device::probe_oids());
            return self.snmp.request(self.peer, credential, request, RetryPolicy::Normal).await.ok();
        }

        // `discover` takes one user, so its number is the same as in the sweep's logins.
        let users = std::slice::from_ref(credential);
        let engine_id = self.snmp.discover_engine(self.peer).await?;
        let login =
            self.lockout_guard.try_users(&self.snmp, UsmRound::default(), self.peer, &engine_id, users).await;
        self.refused.extend(login.refused);
        login.accepted.map(|(_, answer)| answer)
    }

    /// Reads the first printer, and retries if that is cut short. Returns the complete outcome, or else the first
    /// one, and whether the last attempt left out the alerts.
    async fn read_with_retries(
        &self,
        credential: &Arc<Credential>,
        probe: &[VarBind],
        findings: &mut WebFindings,
    ) -> (ReadOutcome, bool) {
        let mut history = InterruptionHistory::default();
        let mut omits_alerts = false;
        let mut outcome =
            self.read_first(credential, self.scripts.first_read_plan(probe), &mut history, findings).await;

        for attempt in [2, 3] {
            // A third attempt is made only to leave out the alerts.
            let may_help = attempt == 2 || history.omits_alerts();
            if outcome.complete || outcome.usm_rejection.is_some() || !may_help {
                break;
            }

            omits_alerts = history.omits_alerts();
            let retry =
                self.read_first(credential, ReadPlan::from_probe(probe), &mut history, findings).await;
            if retry.usm_rejection.is_some() {
                break;
            }
            if retry.complete {
                outcome = retry;
            }
        }
        (outcome, omits_alerts)
    }

    /// One attempt to read the first printer at the address, with its profiles.
    async fn read_first(
        &self,
        credential: &Arc<Credential>,
        plan: ReadPlan,
        history: &mut InterruptionHistory,
        findings: &mut WebFindings,
    ) -> ReadOutcome {
        let ResponderRead { snmp, peer, scripts, .. } = self;
        let plan = history.adjust(plan);
        let mut outcome =
            quire_device::read(snmp, *peer, credential, Some(plan), RetryPolicy::Normal, scripts.profiles())
                .await;

        let mut options = self.web_options.after(findings);
        options.skips_stalled_profiles = history.skips_stalled_profiles();
        findings.add(&script::apply_profiles(scripts, snmp, *peer, credential, &options, &mut outcome).await);

        history.record(&outcome);
        outcome
    }

    /// Completes a reading that has gaps from the device's pages and IPP.
    async fn fill_gaps(&self, reading: Reading, findings: &mut WebFindings) -> Reading {
        if !quire_device::has_gaps(&reading) {
            return reading;
        }

        // The semaphore is never closed. If it were, the device would be read all the same.
        let _permit = self.visits.acquire().await;
        let options = self.web_options.after(findings);
        let (reading, visit_findings) = web::fill_gaps(reading, self.peer.ip(), &options).await;
        findings.add(&visit_findings);
        reading
    }

    /// Reads a further printer behind the responder. If that fails, the printer is listed with an empty reading.
    async fn read_additional(&self, index: u32) -> Option<ScannedPrinter> {
        let read = || {
            let profiles = self.scripts.profiles();
            quire_device::read_additional(
                &self.snmp,
                self.peer,
                index,
                &self.credential,
                RetryPolicy::Normal,
                profiles,
            )
        };
        let result = match read().await {
            Err(RequestMiss::Silent) => read().await,
            result => result,
        };

        let is_complete = result.is_ok();
        let unread =
            || Reading { via: vec![quire_device::protocol_of(&self.credential)], ..Reading::default() };
        let reading = result.unwrap_or_else(|_| Some(unread()))?;
        Some(ScannedPrinter { index, reading, is_complete })
    }
}
