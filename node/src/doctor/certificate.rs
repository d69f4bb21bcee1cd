//! Checks of certificate validity and of CA or cluster key rotations in progress.

use quire_cluster::{Cluster, clock, tls};
use quire_coordinator::raft::rotation;
use quire_coordinator::store::rows;
use quire_proto::id::{Millis, NodeId};
use quire_proto::message;
use quire_proto::store::{Member, RotationRow};

use super::DoctorFinding;

const CHECK: &str = "certificates";
/// How long before expiry an operator should act. A node starts to renew its own certificate with 30 days
/// left, and retries until then.
pub(crate) const EXPIRY_WARNING_MS: u64 = 14 * 86_400_000;

/// The fixes for an expiring certificate: a node's, the cluster's CA, the Web Admin's CA, and a node's for the Web
/// Admin.
pub(super) const NODE_FIX: &str = "start the node if it is stopped: it renews its own certificate; if it runs, its log says why the renewal fails";
const ROTATE_FIX: &str = "`quire rotate ca`";
const ENROL_FIX: &str = "enrol the site again at a Web Admin with another CA";
const SIGN_FIX: &str =
    "connect the leader to the Web Admin, which renews the certificate: `quire status` shows the link";

/// A certificate whose validity is checked.
pub(super) struct CheckedCertificate {
    /// Whose certificate it is, in the words of the finding.
    owner: String,
    der: Vec<u8>,
    /// What to do when it expires.
    fix: &'static str,
}

impl CheckedCertificate {
    fn new(owner: impl Into<String>, der: Vec<u8>, fix: &'static str) -> CheckedCertificate {
        CheckedCertificate { owner: owner.into(), der, fix }
    }

    /// A certificate from the file `name` of a data directory.
    pub(super) fn from_file(name: &str, der: Vec<u8>) -> CheckedCertificate {
        let fix = if name.starts_with("ca") { ROTATE_FIX } else { NODE_FIX };
        CheckedCertificate::new(name, der, fix)
    }
}

/// Checks the certificates of the cluster's CA, of this node, and of every member towards the Web Admin.
/// Checks other members' own certificates only if the clock can be trusted.
pub(super) fn check(cluster: &Cluster, is_clock_trusted: bool) -> Vec<DoctorFinding> {
    let view = cluster.view();
    let Ok(meta) = rows::meta(&view) else { return Vec::new() };
    let members = rows::members(&view).unwrap_or_default();

    let mut certificates = vec![
        CheckedCertificate::new("the cluster's CA", meta.ca_certificate_der.to_vec(), ROTATE_FIX),
        CheckedCertificate::new("this node", cluster.certificate(), NODE_FIX),
    ];
    if is_clock_trusted {
        let others = members.iter().filter(|member| member.id != cluster.me().id.0);
        for member in others.filter(|member| !member.certificate_der.is_empty()) {
            certificates.push(CheckedCertificate::new(
                member.name.clone(),
                member.certificate_der.to_vec(),
                NODE_FIX,
            ));
        }
    }
    if let Some(upstream) = &meta.upstream {
        let ca = upstream.ca_certificate_der.to_vec();
        certificates.push(CheckedCertificate::new("the Web Admin's CA", ca, ENROL_FIX));
        for member in members.iter().filter(|member| !member.upstream_certificate_der.is_empty()) {
            let owner = format!("{} at the Web Admin", member.name);
            certificates.push(CheckedCertificate::new(
                owner,
                member.upstream_certificate_der.to_vec(),
                SIGN_FIX,
            ));
        }
    }

    let mut found = check_validity(&certificates, clock::now());
    if let Ok(row) = rotation::row(&view) {
        let alive = |member: &Member| cluster.is_alive(&meta, NodeId(member.id));
        found.extend(check_rotations(&row, &members, alive));
    }
    found
}

/// Reports a CA or cluster key rotation in progress, and the members that it waits for.
fn check_rotations(
    row: &RotationRow,
    members: &[Member],
    alive: impl Fn(&Member) -> bool,
) -> Vec<DoctorFinding> {
    let note = |what: &str, since: u64, lacking: Vec<&Member>| {
        let names: Vec<&str> = lacking.iter().map(|member| member.name.as_str()).collect();
        let since = Millis(since).rfc3339();
        let what = match names.as_slice() {
            [] => message::rotation_running(what, since),
            names => message::rotation_waits(what, since, names.join(", ")),
        };
        let fix = "start those nodes; `quire remove` those that are lost for good; `quire certificates` shows how far it is";
        DoctorFinding::note("rotation", what, fix)
    };

    // An offline member fetches the key when it returns, so the rotation does not wait for it.
    let mut keyless = rotation::members_without_key(row, members);
    keyless.retain(|member| alive(member));

    let key = row.key.as_ref().map(|key| note("cluster key", key.asked_at_ms, keyless));
    let ca = row.ca.as_ref().map(|ca| note("CA", ca.asked_at_ms, rotation::members_without_ca(row, members)));
    key.into_iter().chain(ca).collect()
}

/// Returns one problem for each bad certificate, or a single finding if all are valid.
pub(super) fn check_validity(certificates: &[CheckedCertificate], now: Millis) -> Vec<DoctorFinding> {
    let mut found = Vec::new();
    let mut first_expiry = u64::MAX;
    for CheckedCertificate { owner, der, fix } in certificates {
        let Some((parsed, _)) = tls::parse_cert(der) else {
            let fix = "remove this node from the cluster, and join anew with an empty directory";
            found.push(DoctorFinding::problem(CHECK, message::certificate_invalid(), fix).about(owner));
            continue;
        };

        first_expiry = first_expiry.min(parsed.until.0);
        if now < parsed.from {
            let what = message::certificate_not_yet_valid(parsed.from.rfc3339(), now.rfc3339());
            found.push(DoctorFinding::problem(CHECK, what, "set the clock").about(owner));
        } else if parsed.until.0.saturating_sub(now.0) < EXPIRY_WARNING_MS {
            let until = parsed.until.rfc3339();
            let what = if parsed.until <= now {
                message::certificate_expired(until)
            } else {
                message::certificate_expires(until)
            };
            found.push(DoctorFinding::problem(CHECK, what, *fix).about(owner));
        }
    }

    if found.is_empty() {
        found.push(DoctorFinding::ok(
            CHECK,
            format!("{}, the first runs out at {}", certificates.len(), Millis(first_expiry).rfc3339()),
        ));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::FindingState;

    #[test]
    fn doctor_reports_expiring_expired_future_and_invalid_certificates_as_problems() {
        let mut params = rcgen::CertificateParams::default();
        params.not_before = rcgen::date_time_ymd(2020, 1, 1);
        params.not_after = rcgen::date_time_ymd(2120, 1, 1);
        let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        let der = certificate.der().to_vec();

        let at = |text: &str| {
            let now = text.parse().unwrap();
            let found = check_validity(&[CheckedCertificate::new("n1", der.clone(), NODE_FIX)], now);
            (found.len(), found[0].state, found[0].what.clone())
        };

        assert_eq!(at("2026-11-22T00:00:00Z").1, FindingState::Ok);
        let (_, state, what) = at("2119-12-20T00:00:00Z");
        assert!(state == FindingState::Problem && what.contains("runs out at 2120-01-01"), "{what}");
        assert!(at("2121-01-01T00:00:00Z").2.contains("ran out"));
        assert!(at("2019-01-01T00:00:00Z").2.contains("valid from"));

        let invalid = CheckedCertificate::new("n1", vec![1, 2], NODE_FIX);
        assert_eq!(check_validity(&[invalid], Millis(0))[0].state, FindingState::Problem);
    }

    #[test]
    fn doctor_names_the_members_that_a_pending_ca_rotation_waits_for() {
        use quire_proto::store::{CaChange, KeyChange};
        assert!(check_rotations(&RotationRow::default(), &[], |_| true).is_empty());

        let ca = CaChange {
            certificate_der: vec![1].into(),
            certificate_sha256: vec![2].into(),
            ..CaChange::default()
        };
        let row = RotationRow { ca: Some(ca), key: Some(KeyChange::default()), ..RotationRow::default() };
        let member = |name: &str, ca: u8| Member {
            name: name.into(),
            ca_sha256: vec![ca].into(),
            ..Member::default()
        };

        let found = check_rotations(&row, &[member("n1", 2), member("n2", 9)], |_| true);
        assert!(
            found[0].what.starts_with("the cluster key is being changed") && !found[0].what.contains("n2")
        );
        assert!(found[1].what.ends_with("waits for n2"), "{found:?}");
    }
}
