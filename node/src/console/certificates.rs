//! Control socket handlers that list certificates and their expiry, and rotate the CA or the cluster key.

use std::sync::Arc;

use axum::{Json, Router, extract::State};
use data_encoding::HEXLOWER;
use quire_cluster::{clock, tls};
use quire_coordinator::raft::rotation;
use quire_coordinator::store::rows::{self, DAY_MS};
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::command::Kind;
use quire_proto::store::rotate::What;
use quire_proto::store::{Member, Meta, Rotate, RotationRow};
use quire_web::api::ApiTime;
use quire_web::routing::{get, post};

use super::ConsoleState;
use super::control::messages::{
    CertificatesReply, NodeCertificate, PendingRotation, RotateOptions, RotatedSecret,
};
use super::control::{JsonResult, audit_actor, bad_request, propose_change};
use crate::doctor::EXPIRY_WARNING_MS;

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new().route("/control/certificates", get(list)).route("/control/rotate", post(rotate))
}

async fn rotate(State(state): State<Arc<ConsoleState>>, Json(options): Json<RotateOptions>) -> JsonResult {
    let what = match options.what.as_str() {
        "key" => What::ClusterKey,
        "ca" => What::Authority,
        other => return Err(bad_request(format!("`{other}` cannot be rotated: choose `key` or `ca`"))),
    };
    propose_change(&state, Kind::Rotate(Rotate { what: what.into(), by: audit_actor() })).await
}

async fn list(State(state): State<Arc<ConsoleState>>) -> JsonResult<CertificatesReply> {
    let tables = state.cluster.view();
    let meta = rows::meta(&tables)?;
    let row = rotation::row(&tables)?;
    let members = rows::members(&tables)?;

    let is_alive = |id: u64| state.cluster.is_alive(&meta, NodeId(id));
    Ok(Json(describe(&meta, &row, &members, is_alive, clock::now())))
}

fn format_fingerprint(bytes: &[u8]) -> String {
    format!("sha256:{}", HEXLOWER.encode(bytes))
}

fn describe(
    meta: &Meta,
    row: &RotationRow,
    members: &[Member],
    is_alive: impl Fn(u64) -> bool,
    now: Millis,
) -> CertificatesReply {
    let names = |members: Vec<&Member>| -> Vec<String> {
        members.into_iter().map(|member| member.name.clone()).collect()
    };
    let ca_pin = tls::pin(&meta.ca_certificate_der);

    let key_rotation = row.key.as_ref().map(|change| {
        // The rotation does not wait for a member that is down, which fetches the key when it returns.
        let mut lacking = rotation::members_without_key(row, members);
        lacking.retain(|member| is_alive(member.id));
        PendingRotation {
            by: change.by.clone(),
            asked_at: ApiTime::known(change.asked_at_ms),
            waits_for: names(lacking),
            sha256: None,
        }
    });
    let ca_rotation = row.ca.as_ref().map(|change| PendingRotation {
        by: change.by.clone(),
        asked_at: ApiTime::known(change.asked_at_ms),
        waits_for: names(rotation::members_without_ca(row, members)),
        sha256: rotation::next_ca(row).map(|next| format_fingerprint(&next.certificate_sha256)),
    });

    let secret = |generation, sha256, at_ms, changing| RotatedSecret {
        generation,
        sha256,
        since: ApiTime::known(at_ms),
        changing,
    };
    CertificatesReply {
        cluster_key: secret(Some(rotation::current_generation(row)), None, row.key_at_ms, key_rotation),
        ca: secret(None, Some(format_fingerprint(&ca_pin)), row.ca_at_ms, ca_rotation),
        nodes: members
            .iter()
            .map(|member| describe_node(member, &ca_pin, row, is_alive(member.id), now))
            .collect(),
    }
}

fn describe_node(
    member: &Member,
    ca_pin: &[u8],
    row: &RotationRow,
    alive: bool,
    now: Millis,
) -> NodeCertificate {
    let next_ca = rotation::next_ca(row);
    let issuer = if member.ca_sha256.is_empty() {
        None
    } else if next_ca.is_some_and(|next| next.certificate_sha256 == member.ca_sha256) {
        Some("new")
    } else if member.ca_sha256 == ca_pin {
        Some(if next_ca.is_some() { "old" } else { "in force" })
    } else {
        Some("another")
    };

    let certificate = tls::parse_cert(&member.certificate_der).map(|(certificate, _)| certificate);
    let left_ms = certificate.as_ref().map(|certificate| certificate.until.0.saturating_sub(now.0));
    let state = match left_ms {
        None => "not told yet",
        Some(0) => "ran out",
        Some(left_ms) if left_ms < EXPIRY_WARNING_MS => "runs out soon",
        Some(_) => "good",
    };

    NodeCertificate {
        name: member.name.clone(),
        id: member.id,
        ca: issuer.map(str::to_owned),
        state: state.to_owned(),
        alive,
        until: certificate.map(|certificate| ApiTime(certificate.until.0)),
        days_left: left_ms.map(|left_ms| left_ms / DAY_MS),
        cluster_key: Some(member.key_generation).filter(|generation| *generation > 0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_cluster::tls::{CertNames, ClusterCa, TlsKeyPair};
    use quire_proto::store::{CaChange, KeyChange};
    use serde_json::{Value, json};

    #[test]
    fn certificate_listing_shows_expiry_and_the_nodes_that_a_rotation_waits_for() {
        let old = ClusterCa::generate("old").unwrap();
        let new = ClusterCa::generate("new").unwrap();
        let names = CertNames { common_name: "n".into(), dns: "n.quire".into(), uri: "quire://n".into() };
        let request = TlsKeyPair::generate().unwrap().signing_request("n").unwrap();
        let member = |name: &str, issuer: &ClusterCa, key_generation| Member {
            name: name.into(),
            certificate_der: issuer.sign(&request, &names, Millis(40 * DAY_MS)).unwrap().into(),
            ca_sha256: tls::pin(issuer.certificate()).to_vec().into(),
            key_generation,
            ..Member::default()
        };

        let meta = Meta { ca_certificate_der: old.certificate().to_vec().into(), ..Meta::default() };
        let ca = CaChange {
            certificate_der: new.certificate().to_vec().into(),
            certificate_sha256: tls::pin(new.certificate()).to_vec().into(),
            asked_at_ms: 5,
            ..CaChange::default()
        };
        let key = KeyChange { generation: 2, ..KeyChange::default() };
        let row = RotationRow { ca: Some(ca), key: Some(key), ..RotationRow::default() };
        let silent = Member { id: 3, name: "n3".into(), ..Member::default() };
        let members = [member("n1", &new, 2), member("n2", &old, 1), silent];

        let during = json!(describe(&meta, &row, &members, |id| id != 3, Millis(30 * DAY_MS)));
        assert_eq!(during["ca"]["changing"]["waits_for"], json!(["n2", "n3"]));
        assert_eq!(
            during["cluster_key"]["changing"]["waits_for"],
            json!(["n2"]),
            "n3 is off, and fetches it later"
        );
        assert_eq!(during["cluster_key"]["generation"], 1);

        let column = |name: &str| -> Vec<Value> {
            during["nodes"].as_array().unwrap().iter().map(|node| node[name].clone()).collect()
        };
        assert_eq!(column("ca"), [json!("new"), json!("old"), Value::Null]);
        assert_eq!(column("state"), ["runs out soon", "runs out soon", "not told yet"]);
        assert_eq!(column("days_left"), [json!(10), json!(10), Value::Null]);

        let after = json!(describe(&meta, &RotationRow::default(), &members, |_| true, Millis(40 * DAY_MS)));
        assert_eq!(
            (&after["nodes"][1]["ca"], &after["nodes"][1]["state"]),
            (&json!("in force"), &json!("ran out"))
        );
        assert!(after["ca"].get("changing").is_none());
        assert!(!during.to_string().contains("null") && !after.to_string().contains("null"), "{after}");
    }
}
