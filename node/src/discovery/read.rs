//! The read of one responder in a scan: SNMP and profiles, then web pages, then further printers behind it.
//!
//! Each step that is cut short is tried once more. No later step gives meters in its place.

use std::net::SocketAddr;
use std::sync::Arc;

use quire_proto::reading::Reading;
use tokio::sync::Semaphore;

use crate::device::script::{self, ProfileRegistry};
use crate::device::web::{self, WebFindings, WebReadOptions};
use crate::device::{self, InterruptionHistory, ReadOutcome, ReadPlan, RequestMiss};
use crate::snmp::{Credential, RetryPolicy, Snmp, VarBind};

/// One printer at an address.
pub(super) struct ScannedPrinter {
    /// As in `address::parse_endpoint`.
    pub(super) index: u32,
    pub(super) reading: Reading,
    pub(super) is_complete: bool,
}

/// A responder, and what it takes to read it.
pub(super) struct ResponderRead {
    pub(super) snmp: Snmp,
    pub(super) peer: SocketAddr,
    pub(super) credential: Arc<Credential>,
    pub(super) scripts: ProfileRegistry,
    pub(super) asking: Arc<WebReadOptions>,
    /// Permits for visits to web pages.
    pub(super) visits: Arc<Semaphore>,
}

impl ResponderRead {
    /// The printers at the address: none, one, or a print server's.
    pub(super) async fn run(self, probe: &[VarBind]) -> (Vec<ScannedPrinter>, WebFindings) {
        let mut findings = WebFindings::default();
        let (mut history, mut omits_alerts) = (InterruptionHistory::default(), false);
        let mut finished =
            self.read_first(self.scripts.first_read_plan(probe), &mut history, &mut findings).await;
        // A third attempt is made only to leave out the alerts.
        for is_third in [false, true] {
            if finished.complete || finished.usm_rejection.is_some() || is_third && !history.omits_alerts() {
                break;
            }
            omits_alerts = history.omits_alerts();
            let again = self.read_first(ReadPlan::from_probe(probe), &mut history, &mut findings).await;
            if again.usm_rejection.is_some() {
                break;
            }
            finished = if again.complete { again } else { finished };
        }
        let Some(reading) = finished.reading else { return (Vec::new(), findings) };
        let mut reading = *reading;
        // An incomplete read may still get its serial number from the pages.
        if device::has_gaps(&reading) {
            // The semaphore is never closed; were it, the device would be read all the same.
            let _turn = self.visits.acquire().await;
            let (whole, of_visit) =
                web::fill_gaps(reading, self.peer.ip(), &self.asking.after(&findings)).await;
            findings.add(&of_visit);
            reading = whole;
        }
        if !finished.complete {
            let reading = device::identity_only(reading);
            return (vec![ScannedPrinter { index: 0, reading, is_complete: false }], findings);
        }
        script::omit_unread_counters(&mut reading, &findings.unread_counters, |_| false);
        let is_complete = !findings.is_cut_short && !omits_alerts && finished.interruption.is_none();
        let mut printers = vec![ScannedPrinter { index: 0, reading, is_complete }];
        for index in finished.plan.additional_indices() {
            printers.extend(self.read_additional(*index).await);
        }
        (printers, findings)
    }

    async fn read_first(
        &self,
        plan: ReadPlan,
        history: &mut InterruptionHistory,
        findings: &mut WebFindings,
    ) -> ReadOutcome {
        let plan = history.adjust(plan);
        let ResponderRead { snmp, peer, credential, scripts, .. } = self;
        let mut finished =
            device::read(snmp, *peer, credential, Some(plan), RetryPolicy::Normal, scripts.profiles()).await;
        let mut asking = self.asking.after(findings);
        asking.skips_stalled_profiles = history.skips_stalled_profiles();
        findings.add(&script::apply_profiles(scripts, snmp, *peer, credential, &asking, &mut finished).await);
        history.record(&finished);
        finished
    }

    async fn read_additional(&self, index: u32) -> Option<ScannedPrinter> {
        let read = || {
            let (at, profiles) = ((self.peer, index), self.scripts.profiles());
            device::read_additional(&self.snmp, at, &self.credential, RetryPolicy::Normal, profiles)
        };
        let result = match read().await {
            Err(RequestMiss::Silent) => read().await,
            result => result,
        };
        let is_complete = result.is_ok();
        let unread = || Reading { via: vec![device::protocol_of(&self.credential)], ..Reading::default() };
        let reading = result.unwrap_or_else(|_| Some(unread()))?;
        Some(ScannedPrinter { index, reading, is_complete })
    }
}
