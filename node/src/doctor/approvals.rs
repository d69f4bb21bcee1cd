//! Check for failed web logins, and for uploaded profiles that wait for the site's approval.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use quire_coordinator::profile::{approvals, login_attempts};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::id::Millis;
use quire_proto::message;
use quire_proto::request_list::{hash_of_lines, id_of_hash};

use super::cluster::unreadable_tables;
use super::{DoctorFinding, pluralize};

/// Addresses that a finding names.
const MAX_NAMED: usize = 10;

pub(super) fn check(tables: &impl TableRead, now: Millis, skip_hidden: bool) -> Vec<DoctorFinding> {
    findings(tables, now, skip_hidden).unwrap_or_else(|error| vec![unreadable_tables(&error)])
}

fn findings(
    tables: &impl TableRead,
    now: Millis,
    skip_hidden: bool,
) -> Result<Vec<DoctorFinding>, TableError> {
    let mut found = Vec::new();
    for list in approvals::of_uploaded(tables)? {
        let id = id_of_hash(&hash_of_lines(&list.lines));
        let fix = format!("review it with `quire approvals`, then run `quire approvals approve {id}`");
        found.push(DoctorFinding::note("approvals", message::request_list_waiting(&list.profile, &id), fix));
    }

    let meta = rows::meta(tables)?;
    let is_hidden = |address: &String| {
        address.parse().is_ok_and(|ip| rows::is_hidden_address(&meta, &SocketAddr::new(ip, 0).to_string()))
    };
    let failed = login_attempts::failed(tables, now.0)?.into_iter().map(|attempt| attempt.address);
    let addresses: BTreeSet<String> = failed.filter(|address| !(skip_hidden && is_hidden(address))).collect();
    if !addresses.is_empty() {
        let what = message::web_logins_failed(pluralize(addresses.len() as u64, "printer", "printers"));
        let fix =
            "correct [[http_login]] in the settings, or allow one more attempt with `quire approvals retry`";
        let named: Vec<String> = addresses.into_iter().take(MAX_NAMED).collect();
        found.push(DoctorFinding {
            addresses: named.join(", "),
            ..DoctorFinding::problem("web-login", what, fix)
        });
    }
    Ok(found)
}
