//! Control socket handlers that list certificates and their expiry, and rotate the CA or the cluster key.

use std::sync::Arc;

use axum::{Json, Router, extract::State};
use data_encoding::HEXLOWER;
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
use super::control::{AUDIT_ACTOR, JsonResult, bad_request, propose_change};
use crate::clock;
use crate::doctor::EXPIRY_WARNING_MS;
use crate::tls;

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new().route("/control/certificates", get(list)).route("/control/rotate", post(rotate))
}

async fn rotate(State(site): State<Arc<ConsoleState>>, Json(options): Json<RotateOptions>) -> JsonResult {
    let what = match options.what.as_str() {
        "key" => What::ClusterKey,
        "ca" => What::Authority,
        other => return Err(bad_request(format!("`{other}` cannot be rotated: there are `key` and `ca`"))),
    };
    propose_change(&site, Kind::Rotate(Rotate { what: what.into(), by: AUDIT_ACTOR.to_owned() })).await
}

async fn list(State(site): State<Arc<ConsoleState>>) -> JsonResult<CertificatesReply> {
    let tables = site.cluster.view();
    let (meta, row, members) = (rows::meta(&tables)?, rotation::row(&tables)?, rows::members(&tables)?);
    let alive = |id: u64| site.cluster.is_alive(&meta, NodeId(id));
    Ok(Json(describe((&meta, &row), &members, alive, clock::now())))
}

fn hex(bytes: &[u8]) -> String {
    format!("sha256:{}", HEXLOWER.encode(bytes))
}

fn describe(
    (meta, row): (&Meta, &RotationRow),
    members: &[Member],
    alive: impl Fn(u64) -> bool,
    now: Millis,
) -> CertificatesReply {
    let names = |members: Vec<&Member>| -> Vec<String> {
        members.into_iter().map(|member| member.name.clone()).collect()
    };
    let ca = tls::pin(&meta.ca_certificate_der);
    let key_change = row.key.as_ref().map(|change| {
        // Who is off fetches it when it comes back.
        let mut lacking = rotation::members_without_key(row, members);
        lacking.retain(|member| alive(member.id));
        let (by, asked_at) = (change.by.clone(), ApiTime::known(change.asked_at_ms));
        PendingRotation { by, asked_at, waits_for: names(lacking), sha256: None }
    });
    let ca_change = row.ca.as_ref().map(|change| PendingRotation {
        by: change.by.clone(),
        asked_at: ApiTime::known(change.asked_at_ms),
        waits_for: names(rotation::members_without_ca(row, members)),
        sha256: rotation::next_ca(row).map(|next| hex(&next.certificate_sha256)),
    });
    let secret = |generation, sha256, at_ms, changing| RotatedSecret {
        generation,
        sha256,
        since: ApiTime::known(at_ms),
        changing,
    };
    CertificatesReply {
        cluster_key: secret(Some(rotation::current_generation(row)), None, row.key_at_ms, key_change),
        ca: secret(None, Some(hex(&ca)), row.ca_at_ms, ca_change),
        nodes: members.iter().map(|member| node(member, (&ca, row), alive(member.id), now)).collect(),
    }
}

fn node(member: &Member, (ca, row): (&[u8], &RotationRow), alive: bool, now: Millis) -> NodeCertificate {
    let said = tls::parse_cert(&member.certificate_der).map(|(said, _)| said);
    let next = rotation::next_ca(row).is_some_and(|next| next.certificate_sha256 == member.ca_sha256);
    let of = match () {
        () if member.ca_sha256.is_empty() => None,
        () if next => Some("new"),
        () if member.ca_sha256 == ca && rotation::next_ca(row).is_some() => Some("old"),
        () if member.ca_sha256 == ca => Some("in force"),
        () => Some("another"),
    };
    let left = said.as_ref().map(|said| said.until.0.saturating_sub(now.0));
    let state = match left {
        None => "not told yet",
        Some(0) => "ran out",
        Some(left) if left < EXPIRY_WARNING_MS => "runs out soon",
        Some(_) => "good",
    };
    NodeCertificate {
        name: member.name.clone(),
        id: member.id,
        ca: of.map(str::to_owned),
        state: state.to_owned(),
        alive,
        until: said.map(|said| ApiTime(said.until.0)),
        days_left: left.map(|left| left / DAY_MS),
        cluster_key: Some(member.key_generation).filter(|generation| *generation > 0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::{CertNames, ClusterCa, TlsKeyPair};
    use quire_proto::store::{CaChange, KeyChange};
    use serde_json::{Value, json};

    #[test]
    fn a_listing_says_whom_a_change_waits_for() {
        let (old, new) = (ClusterCa::generate("old").unwrap(), ClusterCa::generate("new").unwrap());
        let names = CertNames { common_name: "n".into(), dns: "n.quire".into(), uri: "quire://n".into() };
        let request = TlsKeyPair::generate().unwrap().signing_request("n").unwrap();
        let member = |name: &str, of: &ClusterCa, key_generation| Member {
            name: name.into(),
            certificate_der: of.sign(&request, &names, Millis(40 * DAY_MS)).unwrap().into(),
            ca_sha256: tls::pin(of.certificate()).to_vec().into(),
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
        let said = json!(describe((&meta, &row), &members, |id| id != 3, Millis(30 * DAY_MS)));
        assert_eq!(said["ca"]["changing"]["waits_for"], json!(["n2", "n3"]));
        assert_eq!(
            said["cluster_key"]["changing"]["waits_for"],
            json!(["n2"]),
            "n3 is off, and fetches it later"
        );
        assert_eq!(said["cluster_key"]["generation"], 1);
        let column = |name: &str| -> Vec<Value> {
            said["nodes"].as_array().unwrap().iter().map(|node| node[name].clone()).collect()
        };
        assert_eq!(column("ca"), [json!("new"), json!("old"), Value::Null]);
        assert_eq!(column("state"), ["runs out soon", "runs out soon", "not told yet"]);
        assert_eq!(column("days_left"), [json!(10), json!(10), Value::Null]);
        let after =
            json!(describe((&meta, &RotationRow::default()), &members, |_| true, Millis(40 * DAY_MS)));
        assert_eq!(
            (&after["nodes"][1]["ca"], &after["nodes"][1]["state"]),
            (&json!("in force"), &json!("ran out"))
        );
        assert!(after["ca"].get("changing").is_none());
        assert!(!said.to_string().contains("null") && !after.to_string().contains("null"), "{after}");
    }
}
