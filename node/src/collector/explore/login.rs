//! The search for the credential that a router accepts, within the cluster's limit on SNMPv3 attempts.

use std::net::SocketAddr;
use std::sync::Arc;

use quire_coordinator::store::rows;
use quire_coordinator::version::VERSION_12;
use quire_proto::store::command::Kind;
use quire_proto::store::{Outcome, RouterRow, RouterTrial};

use super::COMMIT_TIMEOUT;
use crate::cluster::{Cluster, ProposeError};
use crate::device::{self, LockoutGuard, RouterOutcome, UsmPermission, UsmRound};
use crate::snmp::{Credential, Snmp};

/// One router, and what may be offered to it.
pub(in crate::collector) struct RouterLogin {
    pub(in crate::collector) cluster: Cluster,
    pub(in crate::collector) snmp: Snmp,
    pub(in crate::collector) engines: LockoutGuard,
    pub(in crate::collector) peer: SocketAddr,
    pub(in crate::collector) credentials: Vec<Arc<Credential>>,
    pub(in crate::collector) round: UsmRound,
}

impl RouterLogin {
    /// The SNMPv3 user that the router has accepted under these settings, from any node.
    pub(in crate::collector) fn accepted_user(&self, row: &RouterRow) -> Option<Arc<Credential>> {
        let position = (row.accepted as usize)
            .checked_sub(1)
            .filter(|_| row.tried_under == self.round.settings_index)?;
        self.credentials.get(position).cloned()
    }

    /// Reads the router's tables, with a credential that it is known to accept or else the one that is found.
    pub(super) async fn read_router(&self, accepted: Option<Arc<Credential>>) -> RouterOutcome {
        let found = match accepted {
            Some(credential) => Ok(credential),
            None => self.find_credential().await,
        };
        match found {
            Ok(credential) => device::read_router_with(&self.snmp, self.peer, &credential).await,
            Err(outcome) => *outcome,
        }
    }

    /// Finds the credential, and commits it if it is an SNMPv3 user.
    pub(in crate::collector) async fn find_credential(&self) -> Result<Arc<Credential>, Box<RouterOutcome>> {
        let guard = (&self.engines, self.round);
        let permission = self.request_attempt();
        let found =
            device::find_router_credential(&self.snmp, self.peer, &self.credentials, guard, permission)
                .await?;

        let may_commit =
            rows::meta(&self.cluster.view()).is_ok_and(|meta| meta.cluster_version >= VERSION_12);
        let position = (1..).zip(&self.credentials).find(|(_, offered)| Arc::ptr_eq(offered, &found));
        if let Some((position, _)) = position.filter(|_| may_commit && found.user().is_some())
            && let Err(error) = self.commit_trial(position).await
        {
            tracing::debug!(router = %self.peer.ip(), %error, "other nodes do not learn the router's user");
        }
        Ok(found)
    }

    /// Proposes that this node tries the SNMPv3 users at the router in this round. Only the node that commits it may.
    async fn request_attempt(&self) -> UsmPermission {
        let router = self.peer.ip();
        match self.commit_trial(0).await {
            Ok(_) => UsmPermission::Granted,
            Err(ProposeError::Rejected(why)) => {
                tracing::info!(%router, %why, "no user is tried at the router");
                UsmPermission::AlreadyTried
            }
            Err(error) => {
                tracing::info!(%router, %error, "no user is tried at the router yet");
                UsmPermission::Undecided
            }
        }
    }

    async fn commit_trial(&self, accepted: u32) -> Result<Outcome, ProposeError> {
        let trial = RouterTrial {
            node: self.cluster.me().id.0,
            address: self.peer.ip().to_string(),
            round_ms: self.round.began.0,
            settings_index: self.round.settings_index,
            accepted,
        };
        self.cluster.propose(Kind::RouterTrial(trial), COMMIT_TIMEOUT).await
    }
}
