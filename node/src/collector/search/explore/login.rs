//! The search for the credential that a router accepts, within the cluster's limit on SNMPv3 attempts.

use std::net::SocketAddr;
use std::sync::Arc;

use quire_cluster::{Cluster, ProposeError};
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::store::rows;
use quire_coordinator::version::VERSION_18;
use quire_device::{LockoutGuard, RouterOutcome, UsmPermission, UsmRound};
use quire_proto::store::command::Kind;
use quire_proto::store::{Outcome, RouterRow, RouterTrial};
use quire_snmp::{Credential, Snmp};

use crate::collector::shared::credentials::OfferedCredentials;

/// One router, and the credentials that may be offered to it.
pub(in crate::collector) struct RouterLogin {
    pub(in crate::collector) cluster: Cluster,
    pub(in crate::collector) snmp: Snmp,
    pub(in crate::collector) lockout_guard: LockoutGuard,
    pub(in crate::collector) peer: SocketAddr,
    pub(in crate::collector) offered: OfferedCredentials,
    pub(in crate::collector) round: UsmRound,
}

impl RouterLogin {
    /// The SNMPv3 user that the router has accepted under these settings, from any node.
    pub(in crate::collector) fn accepted_user(&self, row: &RouterRow) -> Option<Arc<Credential>> {
        if row.tried_under != self.round.settings_index {
            return None;
        }

        // A row from before cluster version 18 has a position. It counts from 1, and is 0 if no user was accepted.
        let by_position = || self.offered.credentials.get((row.accepted as usize).checked_sub(1)?).cloned();
        self.offered.numbered(row.accepted_number).or_else(by_position)
    }

    /// Reads the router's tables. Without an `accepted` credential, it searches for one first.
    pub(super) async fn read_router(&self, accepted: Option<Arc<Credential>>) -> RouterOutcome {
        let found = match accepted {
            Some(credential) => Ok(credential),
            None => self.find_credential().await,
        };

        match found {
            Ok(credential) => quire_device::read_router_with(&self.snmp, self.peer, &credential).await,
            Err(outcome) => *outcome,
        }
    }

    /// Finds the credential, and commits it if it is an SNMPv3 user.
    pub(in crate::collector) async fn find_credential(&self) -> Result<Arc<Credential>, Box<RouterOutcome>> {
        let permission = self.request_attempt();
        let lockout_guard = self.lockout_guard.for_users(&self.offered.user_positions);
        let found = quire_device::find_router_credential(
            &self.snmp,
            self.peer,
            &self.offered.credentials,
            &lockout_guard,
            self.round,
            permission,
        )
        .await?;

        if found.user().is_some()
            && let Some(accepted) = self.naming(&found)
            && let Err(error) = self.commit_trial(accepted).await
        {
            tracing::debug!(router = %self.peer.ip(), %error, "other nodes do not learn the router's user");
        }
        Ok(found)
    }

    /// Proposes that this node tries the SNMPv3 users at the router in this round. Only the node whose proposal is
    /// accepted may try them.
    async fn request_attempt(&self) -> UsmPermission {
        let router = self.peer.ip();
        match self.commit_trial(RouterTrial::default()).await {
            Ok(_) => UsmPermission::Granted,
            Err(ProposeError::Rejected(why)) => {
                tracing::info!(%router, %why, "this node tries no SNMPv3 user at the router in this round");
                UsmPermission::AlreadyTried
            }
            Err(error) => {
                tracing::info!(%router, %error, "SNMPv3 logins at the router wait until the cluster can record them, which prevents lockouts: see `quire status`");
                UsmPermission::Undecided
            }
        }
    }

    /// The part of a trial that names the accepted user.
    fn naming(&self, user: &Arc<Credential>) -> Option<RouterTrial> {
        let version = rows::meta(&self.cluster.view()).ok()?.cluster_version;
        let index = self.offered.credentials.iter().position(|offered| Arc::ptr_eq(offered, user))?;

        if version >= VERSION_18 {
            return Some(RouterTrial {
                accepted_number: self.offered.numbers[index],
                ..RouterTrial::default()
            });
        }
        let accepted = u32::try_from(index + 1).ok()?;
        Some(RouterTrial { accepted, ..RouterTrial::default() })
    }

    /// Commits the user that `accepted` names, or an attempt if it names none.
    async fn commit_trial(&self, accepted: RouterTrial) -> Result<Outcome, ProposeError> {
        let trial = RouterTrial {
            node: self.cluster.me().id.0,
            address: self.peer.ip().to_string(),
            round_ms: self.round.began.0,
            settings_index: self.round.settings_index,
            ..accepted
        };
        self.cluster.propose(Kind::RouterTrial(trial), COMMIT_TIMEOUT).await
    }
}
