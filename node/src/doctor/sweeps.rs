//! Checks of what each network's last sweep found: rejected logins, incomplete reads, and no answer at all.

use std::collections::HashSet;

use ipnet::IpNet;
use quire_coordinator::discovery::networks::{self, AddressScope};
use quire_coordinator::network::ip_set::IpSet;
use quire_coordinator::settings::DiscoverySettings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::message;
use quire_proto::store::{AddressOutcome, UnitRow};
use quire_proto::upstream::ReportedOutcome;

use super::cluster::unreadable_tables;
use super::{DoctorFinding, pluralize};

const CHECK: &str = "sweep";

/// Findings beyond these are only counted. A wrong password concerns every network of a site.
const MAX_FINDINGS: usize = 20;

/// With `leaves_site`, the findings show nothing of hidden addresses.
pub(crate) fn check_sweeps(
    tables: &impl TableRead,
    discovery: &DiscoverySettings,
    leaves_site: bool,
) -> Vec<DoctorFinding> {
    let read = || -> Result<_, TableError> {
        let hide = if leaves_site { rows::meta(tables)?.hide } else { Vec::new() };
        let hide: Vec<IpNet> = hide.iter().filter_map(|prefix| prefix.parse().ok()).collect();
        Ok(evaluate(&rows::units(tables)?, discovery, &hide))
    };
    read().unwrap_or_else(|error| vec![unreadable_tables(&error)])
}

fn evaluate(units: &[UnitRow], discovery: &DiscoverySettings, hide: &[IpNet]) -> Vec<DoctorFinding> {
    // If nothing answered at all, the check `devices` reports it. Silence is reported only for networks in the
    // settings, because those that nodes found are often empty.
    let has_answers = units.iter().any(|unit| unit.devices > 0 || unit.last_sweep_has_failures);
    let named: HashSet<IpNet> = discovery.segments.iter().map(|segment| segment.prefix).collect();
    let is_named = |unit: &UnitRow| unit.segment.parse().is_ok_and(|prefix: IpNet| named.contains(&prefix));

    let mut found = Vec::new();
    for network in
        networks::searched(units, discovery, hide).iter().filter(|network| !network.is_inside(hide))
    {
        let outcomes = network.outcomes(&discovery.exclude, AddressScope::Without(hide));
        let reports_silence = || has_answers && is_named(network.units[0]);
        let matters = |outcome: &&ReportedOutcome| {
            !outcome.fix.is_empty() && (!outcome.is(AddressOutcome::Silent) || reports_silence())
        };
        found.extend(outcomes.iter().filter(matters).map(|outcome| finding(outcome).about(network.label())));
        found.extend(twins_finding(&network.units, hide).map(|finding| finding.about(network.label())));
    }

    found.sort_by_key(|finding| finding.state);
    let omitted = found.len().saturating_sub(MAX_FINDINGS) as u64;
    found.truncate(MAX_FINDINGS);
    if omitted > 0 {
        let what = message::findings_omitted(pluralize(omitted, "more finding is", "more findings are"));
        found.push(DoctorFinding::note(CHECK, what, "`quire networks` lists all"));
    } else if found.is_empty() && units.iter().any(|unit| unit.last_sweep.is_some()) {
        found.push(DoctorFinding::ok(CHECK, "no login was rejected, and no read was incomplete"));
    }
    found
}

/// The advice for a network in which nodes hear different printers at one address.
fn twins_finding(units: &[&UnitRow], hide: &[IpNet]) -> Option<DoctorFinding> {
    let is_shown =
        |unit: &&&UnitRow| unit.prefix.parse().is_ok_and(|prefix| !IpSet::of(hide).touches(prefix));
    let unit = units.iter().filter(|unit| !unit.twins.is_empty()).find(is_shown)?;

    let what = format!("two places use {}: nodes hear different printers at the same address", unit.prefix);
    let fix = "Give the nodes of each place a zone of their own (`--zone`), and list the network once for each zone. \
               Until then, Quire reads the printers of both";
    Some(DoctorFinding::problem(CHECK, what, fix))
}

fn finding(outcome: &ReportedOutcome) -> DoctorFinding {
    let count = outcome.count;
    let fix = &outcome.fix;
    let devices = pluralize(count, "device", "devices");

    let finding = match AddressOutcome::parse(&outcome.outcome) {
        Some(AddressOutcome::Rejected) => {
            DoctorFinding::problem(CHECK, message::login_rejected(devices, &outcome.reason), fix)
        }
        Some(AddressOutcome::NeedsCredentials) => {
            DoctorFinding::note(CHECK, message::credentials_needed(devices), fix)
        }
        Some(AddressOutcome::Incomplete) => {
            DoctorFinding::note(CHECK, message::reads_incomplete(devices), fix)
        }
        _ => {
            let what = message::network_silent(pluralize(count, "address", "addresses"));
            return DoctorFinding::note(CHECK, what, fix);
        }
    };

    DoctorFinding { addresses: networks::describe_addresses(outcome), ..finding }
}

#[cfg(test)]
mod tests {
    use quire_coordinator::discovery::sweep_result::{UnitOutcomes, is_failure};
    use quire_coordinator::settings::Settings;

    use super::*;
    use crate::doctor::FindingState;

    fn unit(third: u8, outcome: AddressOutcome, reason: &str) -> UnitRow {
        let prefix = format!("10.0.{third}.0/24");
        let mut outcomes = UnitOutcomes::default();
        outcomes.set([10, 0, third, 5].into(), outcome, reason);

        UnitRow {
            zone: quire_proto::id::ANY_ZONE.into(),
            last_sweep: Some(outcomes.encode(prefix.parse().unwrap())),
            last_sweep_has_failures: is_failure(outcome),
            segment: prefix.clone(),
            prefix,
            ..UnitRow::default()
        }
    }

    #[test]
    fn doctor_rates_a_rejected_snmp_login_a_problem_and_a_silent_network_a_note() {
        let discovery = Settings::parse("[discovery]\nsegments = [\"10.0.1.0/24\"]").unwrap().discovery;
        let silent = |third| unit(third, AddressOutcome::Silent, "");
        let units = [silent(1), silent(2), unit(3, AddressOutcome::Rejected, "user meter: unknown user")];

        let found = evaluate(&units, &discovery, &[]);
        let shown: Vec<_> =
            found.iter().map(|it| (it.state, &*it.about, &*it.what, &*it.addresses)).collect();
        let rejected = "1 device rejected the login of user meter: unknown user";
        let expected = [
            (FindingState::Problem, "10.0.3.0/24", rejected, "10.0.3.5"),
            (FindingState::Note, "10.0.1.0/24", "no answer from 1 address", ""),
        ];
        assert_eq!(shown, expected);

        let hidden = evaluate(&units, &discovery, &["10.0.3.5/32".parse().unwrap()]);
        assert!(hidden.iter().all(|it| it.state != FindingState::Problem), "{hidden:?}");
    }
}
