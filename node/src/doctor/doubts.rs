//! The doubts about the networks, as findings. `quire_coordinator::doubts` judges the networks.

use ipnet::IpNet;
use quire_coordinator::doubts::{Doubt, SiteCoverage};
use quire_coordinator::settings::{DiscoverySettings, Settings};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::doubt::DoubtReason;
use quire_proto::id::ANY_ZONE;
use quire_proto::message;

use super::cluster::unreadable_tables;
use super::{DoctorFinding, FindingState, pluralize};

const CHECK: &str = "sweep";

/// Findings beyond these are only counted. A wrong password concerns every network of a site.
const MAX_FINDINGS: usize = 20;

/// With `leaves_site`, the findings show nothing of hidden addresses.
pub(super) fn check(tables: &impl TableRead, settings: &Settings, leaves_site: bool) -> Vec<DoctorFinding> {
    let read = || -> Result<_, TableError> {
        let hide = if leaves_site { rows::meta(tables)?.hide } else { Vec::new() };
        let hide: Vec<IpNet> = hide.iter().filter_map(|prefix| prefix.parse().ok()).collect();
        SiteCoverage::assess(tables, settings, &rows::units(tables)?, &hide)
    };

    match read() {
        Ok(coverage) => findings_of(&coverage, &settings.discovery),
        Err(error) => vec![unreadable_tables(&error)],
    }
}

pub(crate) fn findings_of(coverage: &SiteCoverage, discovery: &DiscoverySettings) -> Vec<DoctorFinding> {
    if coverage.doubts.is_empty() {
        return vec![DoctorFinding::ok(CHECK, "no network needs a look")];
    }

    // The check `readers` sums these up for each node.
    let doubts =
        Vec::from_iter(coverage.doubts.iter().filter(|doubt| doubt.reason() != DoubtReason::OneNode));
    let mut found = Vec::from_iter(doubts.iter().take(MAX_FINDINGS).map(|doubt| finding(doubt, discovery)));

    let omitted = (doubts.len() - found.len()) as u64;
    if omitted > 0 {
        let what = message::findings_omitted(pluralize(omitted, "more finding is", "more findings are"));
        found.push(DoctorFinding::note(CHECK, what, "`quire coverage` lists all"));
    }
    found
}

fn finding(doubt: &Doubt, discovery: &DiscoverySettings) -> DoctorFinding {
    let reported = doubt.reported(discovery);
    let check = if doubt.reason() == DoubtReason::Unassigned { "units" } else { CHECK };
    let state = if doubt.is_problem() { FindingState::Problem } else { FindingState::Note };
    let about = match reported.zone.as_str() {
        ANY_ZONE => reported.network,
        zone => format!("{} in zone {zone}", reported.network),
    };

    let finding = DoctorFinding::new(check, state, doubt.message(discovery), reported.fix);
    DoctorFinding { addresses: reported.addresses.join(", "), ..finding.about(about) }
}

#[cfg(test)]
mod tests {
    use quire_coordinator::discovery::sweep_result::{UnitOutcomes, is_failure};
    use quire_coordinator::store::tables::MemoryTables;
    use quire_proto::store::{AddressOutcome, SweepMark, UnitRow};

    use super::*;

    fn unit(third: u8, outcome: AddressOutcome, reason: &str) -> UnitRow {
        let prefix = format!("10.0.{third}.0/24");
        let mut outcomes = UnitOutcomes::default();
        outcomes.set([10, 0, third, 5].into(), outcome, reason);

        UnitRow {
            zone: ANY_ZONE.into(),
            node: 1,
            sweep: Some(SweepMark { finished: true, ..SweepMark::default() }),
            last_sweep: Some(outcomes.encode(prefix.parse().unwrap())),
            last_sweep_has_failures: is_failure(outcome),
            segment: prefix.clone(),
            prefix,
            ..UnitRow::default()
        }
    }

    #[test]
    fn doctor_rates_a_rejected_login_and_a_network_without_a_node_problems_and_a_silent_network_a_note() {
        let settings = Settings::default();
        let units = [
            unit(1, AddressOutcome::Silent, ""),
            UnitRow { node: 0, ..unit(2, AddressOutcome::Silent, "") },
            unit(3, AddressOutcome::Rejected, "user meter: unknown user"),
        ];
        let findings = |hide: &[IpNet]| {
            let coverage = SiteCoverage::assess(&MemoryTables::default(), &settings, &units, hide).unwrap();
            findings_of(&coverage, &settings.discovery)
        };

        let found = findings(&[]);
        let shown: Vec<_> =
            found.iter().map(|it| (it.state, &*it.about, &*it.what, &*it.addresses)).collect();
        let rejected = "1 device rejected the login of user meter: unknown user";
        let expected = [
            (FindingState::Problem, "10.0.2.0/24", "no node reaches it", ""),
            (FindingState::Problem, "10.0.3.0/24", rejected, "10.0.3.5"),
            (FindingState::Note, "10.0.1.0/24", "Nothing answered SNMP, so the probes may not arrive.", ""),
        ];
        assert_eq!(shown, expected);

        let hidden = findings(&["10.0.3.5/32".parse().unwrap()]);
        assert!(hidden.iter().all(|it| it.about != "10.0.3.0/24"), "{hidden:?}");
    }
}
