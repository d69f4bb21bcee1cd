//! The task that probes units whose devices have all stopped answering their owner.
//!
//! `quire_coordinator::planner::unit_probes` decides what is probed and reported. The probe is the same as a sweep's,
//! so it tries no SNMPv3 user.

use std::collections::BTreeSet;
use std::time::Duration;

use quire_cluster::clock;
use quire_coordinator::planner::unit_probes::{ProbeContext, UnitProber, round_interval_ms};
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_proto::store::command::Kind;
use quire_proto::store::unit_probe::State;
use quire_snmp::Snmp;

use crate::collector::host::Host;
use crate::collector::shared::credentials::CredentialCache;
use crate::collector::shared::without_snmp::was_read_without_snmp;

/// How often the settings are checked for a shorter read interval.
const TICK: Duration = Duration::from_secs(1);

/// Runs rounds of probes until it is dropped.
pub(in crate::collector) async fn probe_silent_units(host: Host, snmp: Snmp) -> anyhow::Result<()> {
    let mut prober = UnitProber::default();
    let mut credentials = CredentialCache::default();
    let me = host.me().id;
    let mut last_round = clock::monotonic_millis();

    loop {
        clock::sleep(TICK).await;
        let Ok(Some(settings)) = host.settings() else { continue };
        let now = clock::monotonic_millis();
        let is_due = last_round.has_lasted(round_interval_ms(settings.metering.every_ms), now);
        if !is_due || !host.has_quorum() {
            continue;
        }
        last_round = now;

        let round = {
            let tables = host.view();
            let wall_now = clock::now();
            let uses_snmp = |device: &_| !was_read_without_snmp(device);
            prober.next_round(
                &ProbeContext { tables: &tables, settings: &settings, me, wall_now, uses_snmp },
                now,
            )?
        };
        let targets = round.targets();
        let answered = if targets.is_empty() {
            BTreeSet::new()
        } else {
            super::probe_peers(&snmp, credentials.get(&*host, &settings)?, targets).await.answered
        };

        let Some(report) = round.finish(me, &answered) else { continue };
        for change in report.changes.iter().filter(|change| change.state() == State::Blocked) {
            tracing::warn!(
                range = change.unit,
                "the devices of this range answer another node but not this one: check the firewalls (UDP 161)"
            );
        }
        if let Err(error) = host.propose(Kind::ReportProbes(report), COMMIT_TIMEOUT).await {
            tracing::debug!(%error, "probe results not committed; the next round probes again");
            prober = UnitProber::default();
        }
    }
}
