//! The requests and replies of the control socket, which the node and the command line share.
//!
//! The two may be of different releases until the node restarts, so an added field needs a default. Some hold
//! secrets, and none has `Debug`.

use std::net::IpAddr;

use ipnet::IpNet;
use quire_web::api::ApiTime;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use zeroize::Zeroizing;

use crate::console::guard::TokenRole;
use crate::console::objects::SweepsObject;

/// The request header with the command's system user, percent-encoded.
pub(crate) const USER_HEADER: &str = "x-quire-user";

/// The reply to most commands: what changed, in words.
#[derive(Deserialize, Serialize)]
pub(crate) struct ChangesReply {
    pub(crate) changes: String,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct EnrollReply {
    pub(crate) site: String,
    pub(crate) proxy: Option<String>,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct ProxyOptions {
    /// `None` removes the proxy.
    pub(crate) proxy: Option<String>,
    /// Skips the test of the new route.
    #[serde(default)]
    pub(crate) force: bool,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct StopCheckOptions {
    /// `None`: the node that answers.
    pub(crate) node: Option<String>,
}

/// The reply if the node may stop.
#[derive(Deserialize, Serialize)]
pub(crate) struct StopCheckReply {
    pub(crate) node: String,
    /// What stops with it although the quorum stays.
    pub(crate) warning: Option<String>,
    /// The printers that only this node reaches.
    pub(crate) only_reader: Option<String>,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct SweepOptions {
    pub(crate) segment: Option<String>,
}

/// The progress of the most recently requested sweep.
#[derive(Deserialize, Serialize)]
pub(crate) struct SweepReply {
    #[serde(flatten)]
    pub(crate) due: SweepsObject,
    pub(crate) swept: usize,
    pub(crate) unassigned: usize,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct ReadOptions {
    pub(crate) device: String,
}

/// An operator's decision on a segment. The page's form has the same fields.
#[derive(Deserialize, Serialize)]
pub(crate) struct SegmentDecisionRequest {
    pub(crate) decision: String,
    pub(crate) segment: String,
    #[serde(default)]
    pub(crate) zone: String,
    #[serde(default)]
    pub(crate) confirm_large: bool,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct MergeOptions {
    pub(crate) into: String,
    pub(crate) from: String,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct SplitOptions {
    pub(crate) device: String,
    pub(crate) evidence: Vec<String>,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct SettleOptions {
    pub(crate) case: String,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct UndoOptions {
    pub(crate) decision: u64,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct BackupOptions {
    pub(crate) passphrase: Option<Zeroizing<String>>,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct JoinTokenOptions {
    pub(crate) ttl_ms: u64,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct JoinTokenReply {
    pub(crate) token: String,
    /// The address to join at.
    #[serde(default)]
    pub(crate) member: String,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct ApiTokenOptions {
    pub(crate) role: String,
    #[serde(default)]
    pub(crate) name: String,
    /// `None`: it never expires.
    pub(crate) ttl_ms: Option<u64>,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct ApiTokenReply {
    pub(crate) token: String,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct RevokeOptions {
    pub(crate) id: String,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct LoginLinkOptions {
    pub(crate) name: String,
    pub(crate) role: TokenRole,
    #[serde(default)]
    pub(crate) log_out_all: bool,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct LoginLinkReply {
    pub(crate) link: String,
    pub(crate) minutes: u64,
    /// Set if the other nodes do not know of the change yet.
    pub(crate) note: Option<String>,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct RotateOptions {
    /// `key` or `ca`.
    pub(crate) what: String,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct CertificatesReply {
    pub(crate) cluster_key: RotatedSecret,
    pub(crate) ca: RotatedSecret,
    pub(crate) nodes: Vec<NodeCertificate>,
}

/// The cluster key, which has a generation, or the CA, which has a fingerprint.
#[skip_serializing_none]
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct RotatedSecret {
    pub(crate) generation: Option<u64>,
    pub(crate) sha256: Option<String>,
    pub(crate) since: Option<ApiTime>,
    pub(crate) changing: Option<PendingRotation>,
}

#[skip_serializing_none]
#[derive(Default, Deserialize, Serialize)]
pub(crate) struct PendingRotation {
    pub(crate) by: String,
    pub(crate) asked_at: Option<ApiTime>,
    pub(crate) waits_for: Vec<String>,
    /// The fingerprint of the next CA.
    pub(crate) sha256: Option<String>,
}

#[skip_serializing_none]
#[derive(Deserialize, Serialize)]
pub(crate) struct NodeCertificate {
    pub(crate) name: String,
    pub(crate) id: u64,
    pub(crate) ca: Option<String>,
    pub(crate) state: String,
    pub(crate) alive: bool,
    pub(crate) until: Option<ApiTime>,
    pub(crate) days_left: Option<u64>,
    pub(crate) cluster_key: Option<u64>,
}

/// The unit that holds an address, its owner, and the planner's verdict on every node.
#[derive(Deserialize, Serialize)]
pub(crate) struct ExplainedUnit {
    pub(crate) address: IpAddr,
    pub(crate) unit: String,
    pub(crate) node: Option<String>,
    pub(crate) epoch: Option<u64>,
    pub(crate) granted_at: Option<ApiTime>,
    /// The node that reads the printer at the address, if one is known there.
    pub(crate) reader: Option<String>,
    pub(crate) reader_reason: Option<String>,
    /// The current or next search hours of its network, if that has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) search_window: Option<crate::console::objects::SearchWindowObject>,
    /// The packets a second of its network, if that has its own limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rate: Option<u32>,
    pub(crate) candidates: Vec<ExplainedNode>,
    /// The units of other zones that hold the address.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) others: Vec<ExplainedUnit>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) excluded: Option<IpNet>,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct ExplainedNode {
    pub(crate) node: Option<String>,
    pub(crate) verdict: String,
    pub(crate) alive: bool,
    pub(crate) draining: bool,
    /// False without a route, and if the printer at the address answers its reader but not this node.
    pub(crate) reachable: Option<bool>,
    pub(crate) hops: Option<u32>,
    pub(crate) rtt_ms: Option<f64>,
    pub(crate) lost_percent: Option<f64>,
    pub(crate) units: usize,
    /// Its parts in the search of the range. An earlier release sends none.
    #[serde(default)]
    pub(crate) searches: Vec<ExplainedSearch>,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct ExplainedSearch {
    /// What the node does, as words that follow its name.
    pub(crate) work: String,
    pub(crate) reason: String,
    pub(crate) because: String,
    /// `None` means now, or with the next sweep.
    pub(crate) not_before: Option<ApiTime>,
}

#[derive(Deserialize, Serialize)]
pub(crate) struct ClusterSecretOptions {
    /// `None` revokes the secret.
    pub(crate) secret: Option<Zeroizing<String>>,
}
