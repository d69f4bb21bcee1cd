//! The cluster's keys and certificates.
//!
//! - `cluster_key`: the symmetric key that seals secrets.
//! - `trust_roots`: the trusted CAs.
//! - `node_keys`: a running node's certificate and keys, which `renewal` keeps in line with the tables.
//! - `rotation`: the leader's steps in replacing the cluster key or the CA.
//! - `join_token`: one-time tokens for new nodes.
//! - `job_keys`: the keys to which the Web Admin encrypts settings.
//!
//! Invariant: secrets (communities, passwords, the CA's key) are sealed with the cluster key before they
//! enter a command, so the log, snapshots and RocksDB hold none in clear. A node's private keys never leave
//! it.
//!
//! Invariant: a cluster key is on the disks of a majority before anything is sealed with it, and is in no log
//! entry. The log holds only its generation and hash (`BeginKey`). Members fetch the key over mutual TLS, and
//! only from a member whose tables already name it: that member knows of every earlier removal, and refuses a
//! removed node. `Reseal` changes all sealed rows in one entry, and is rejected if the settings or the CA
//! changed since the leader read them. Settings that arrive sealed with an older key are rejected and sealed
//! again.
//!
//! Invariant: a CA is trusted before its certificates are presented, and until no member needs it. A log
//! entry brings the new root. Each node then gets a certificate of the new CA, and reports it once it is on
//! disk. When every member's row says so, `FinishCa` drops the old CA. In between, nodes also present a
//! cross-certificate, so that they can reach a member that knows only the old CA. Tables that are behind a
//! node's files, as during log replay, do not revert its trust.
//!
//! Invariant: a public key is committed before it is presented. To propose or to fetch a cluster key, a
//! member must present the key in its row, not just any certificate of the CA. An expired certificate is
//! renewed for the same key, which needs no other node.

pub(super) mod cluster_key;
pub(super) mod cluster_secret;
mod job_keys;
pub(super) mod join_token;
pub(super) mod node_keys;
pub(super) mod renewal;
pub(super) mod rotation;
pub(super) mod trust_roots;
