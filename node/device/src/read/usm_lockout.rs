//! Protection against SNMPv3 user lockout at engines that have several addresses.
//!
//! Devices lock a user after a few wrong passwords, and a device with many addresses, such as a router, is
//! the same engine at all of them. The addresses of one engine are therefore tried one at a time. Once the
//! engine has definitely refused a user, that user is not tried at its other addresses in the same round.
//!
//! No other failure carries over to the other addresses: a datagram may be lost, and different devices may
//! ship with the same engine ID. A user that one of them accepts is offered to all.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use quire_proto::id::Millis;
use quire_proto::store::EngineRefusal;
use quire_snmp::{Credential, RetryPolicy, Snmp, SnmpAnswer, SnmpError, SnmpRequest};
use tokio::sync::{self, OwnedMutexGuard};

use crate::probe_oids;

/// Maximum number of cached engines, at about 400 bytes each. At the limit, those that no task is waiting for
/// are dropped. Their users are tried once more, unless the cluster has recorded the refusal.
const MAX_ENGINES: usize = 16_384;

/// One round of sweeps under one version of the settings. A later round tries all users again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct UsmRound {
    /// The log index of the settings. Users are identified by their position in those settings.
    pub settings_index: u64,
    pub began: Millis,
}

/// Shares refusals with the other nodes of the cluster, which try the same users.
pub trait RefusalExchange: Send + Sync {
    /// Why an engine refused a user, as far as this node knows. `sought` names both and has no reason set.
    fn known_refusal(&self, sought: EngineRefusal) -> Option<String>;

    /// Reports a refusal to the other nodes, without waiting for them.
    fn publish(&self, refusal: EngineRefusal);
}

/// Cache of which users each engine accepted or refused, shared by all tasks that try users.
#[derive(Clone, Default)]
pub struct LockoutGuard {
    /// Keyed by the log index of the settings and the snmpEngineID.
    engines: Arc<Mutex<HashMap<(u64, Bytes), SharedEngineState>>>,
    exchange: Option<Arc<dyn RefusalExchange>>,
    /// The position in the settings of each user that this handle is given. Empty if it is given all.
    user_positions: Arc<[u32]>,
}

type SharedEngineState = Arc<sync::Mutex<EngineState>>;

#[derive(Default)]
struct EngineState {
    round: Millis,
    /// Keyed by the user's number.
    users: BTreeMap<u32, UserVerdict>,
}

#[derive(Clone)]
enum UserVerdict {
    Accepted,
    Refused { address: SocketAddr, reason: String },
}

/// The result of trying a list of users at one address.
#[derive(Debug)]
pub struct UsmLoginOutcome {
    /// The user that was accepted, and the device's answer.
    pub accepted: Option<(Arc<Credential>, SnmpAnswer)>,
    /// The names of the users that were tried before it, and why each was rejected.
    pub refused: Vec<(String, UsmRejection)>,
}

/// Why a user was rejected or has no read access. Of several reasons, the greatest is the most informative.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum UsmRejection {
    /// The device gave no reason.
    NoAnswer(String),
    /// The device is reachable, but does not answer the user.
    Ignored(String),
    /// The device does not know the user.
    UnknownUser(String),
    /// Not tried here: the engine refused the user at another address, which may belong to another device.
    AtOtherAddress(String),
    /// The device knows the user, but rejects its passwords or security level, or gives it no read access.
    Denied(String),
}

impl UsmRejection {
    fn from_failure(failure: &SnmpError) -> UsmRejection {
        let reason = failure.to_string();
        if is_definite_refusal(failure) || *failure == SnmpError::UnknownContext {
            UsmRejection::Denied(reason)
        } else if *failure == SnmpError::UnknownUser {
            UsmRejection::UnknownUser(reason)
        } else if *failure == SnmpError::Ignored {
            UsmRejection::Ignored(reason)
        } else {
            UsmRejection::NoAnswer(reason)
        }
    }
}

impl fmt::Display for UsmRejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            UsmRejection::NoAnswer(why)
            | UsmRejection::Ignored(why)
            | UsmRejection::UnknownUser(why)
            | UsmRejection::AtOtherAddress(why)
            | UsmRejection::Denied(why) => f.write_str(why),
        }
    }
}

/// Whether an engine knows the user and rejects it, at any of its addresses. A timeout proves nothing, and a device
/// cannot lock a user that it does not know. There is one exception: in a trial, which uses the normal retry policy, a
/// device that ignores only encrypted messages is taken to reject the privacy password. The next round tries again.
pub(crate) fn is_definite_refusal(failure: &SnmpError) -> bool {
    matches!(
        failure,
        SnmpError::WrongDigest
            | SnmpError::Decryption
            | SnmpError::Extension(_)
            | SnmpError::UnsupportedLevel
            | SnmpError::NotInTimeWindow
    )
}

impl LockoutGuard {
    /// A guard that shares refusals with other nodes.
    pub fn with_exchange(exchange: Arc<dyn RefusalExchange>) -> LockoutGuard {
        LockoutGuard { exchange: Some(exchange), ..LockoutGuard::default() }
    }

    /// A handle for an address to which only the users at these positions of the settings apply. Another address of the same
    /// engine may have other users, so a number in one list says nothing about the other list.
    #[must_use]
    pub fn for_users(&self, positions: &[u32]) -> LockoutGuard {
        LockoutGuard { user_positions: positions.into(), ..self.clone() }
    }

    /// Waits for exclusive access to an engine's state. If the holder is cancelled, the next waiter gets it.
    async fn lock_engine(&self, round: UsmRound, engine_id: &Bytes) -> OwnedMutexGuard<EngineState> {
        let engine = {
            let mut engines = self.engines.lock();
            if engines.len() >= MAX_ENGINES {
                engines.retain(|_, engine| Arc::strong_count(engine) > 1);
            }
            engines.entry((round.settings_index, engine_id.clone())).or_default().clone()
        };

        let mut state = engine.lock_owned().await;
        if state.round < round.began {
            *state = EngineState { round: round.began, ..EngineState::default() };
        }
        state
    }

    /// Tries a user, identified by its number, at an address, unless the engine has refused it already. A user that is
    /// authenticated but has no read access counts as rejected, because the next user may have access.
    pub async fn try_user(
        &self,
        snmp: &Snmp,
        round: UsmRound,
        peer: SocketAddr,
        engine_id: &Bytes,
        number: u32,
        user: &Arc<Credential>,
    ) -> Result<SnmpAnswer, UsmRejection> {
        let number = self.user_positions.get(number as usize).copied().unwrap_or(number);
        let send_probe = || snmp.request(peer, user, SnmpRequest::Get(probe_oids()), RetryPolicy::Normal);
        let check_access = |answer: SnmpAnswer| {
            user.access_denied_hint(&answer)
                .map_or(Ok(answer), |reason| Err(UsmRejection::Denied(reason.to_owned())))
        };

        // What this node knows about the user at this engine.
        let mut state = self.lock_engine(round, engine_id).await;
        let verdict = state.users.get(&number).cloned();
        match verdict {
            Some(UserVerdict::Accepted) => {
                // Other devices may have the same engine ID, and need not wait for this one.
                drop(state);
                return send_probe()
                    .await
                    .map_err(|failure| UsmRejection::from_failure(&failure))
                    .and_then(check_access);
            }
            Some(UserVerdict::Refused { address, reason }) if address == peer => {
                return Err(UsmRejection::Denied(reason));
            }
            Some(UserVerdict::Refused { address, reason }) => {
                return Err(UsmRejection::AtOtherAddress(format!(
                    "not tried: {} shows the same engine ID and refuses the user: {reason}",
                    address.ip()
                )));
            }
            None => {}
        }

        // What the other nodes know.
        let refusal = EngineRefusal {
            engine: engine_id.clone(),
            user: number,
            round_ms: state.round.0,
            settings_index: round.settings_index,
            ..EngineRefusal::default()
        };
        if let Some(reason) =
            self.exchange.as_ref().and_then(|exchange| exchange.known_refusal(refusal.clone()))
        {
            return Err(UsmRejection::AtOtherAddress(format!(
                "not tried: this engine ID has refused the user already: {reason}"
            )));
        }

        let failure = match send_probe().await {
            Ok(answer) => {
                state.users.insert(number, UserVerdict::Accepted);
                return check_access(answer);
            }
            Err(failure) => failure,
        };

        let rejection = UsmRejection::from_failure(&failure);
        if let UsmRejection::Denied(reason) = &rejection {
            state.users.insert(number, UserVerdict::Refused { address: peer, reason: reason.clone() });
            if let Some(exchange) = &self.exchange {
                exchange.publish(EngineRefusal { reason: reason.clone(), ..refusal });
            }
        }
        Err(rejection)
    }

    /// Tries users in order at an address, until one is accepted.
    pub async fn try_users(
        &self,
        snmp: &Snmp,
        round: UsmRound,
        peer: SocketAddr,
        engine_id: &Bytes,
        users: &[Arc<Credential>],
    ) -> UsmLoginOutcome {
        let mut refused = Vec::new();
        for (number, user) in (0..).zip(users) {
            match self.try_user(snmp, round, peer, engine_id, number, user).await {
                Ok(answer) => return UsmLoginOutcome { accepted: Some((user.clone(), answer)), refused },
                Err(reason) => refused.push((user.user().unwrap_or_default().to_owned(), reason)),
            }
        }
        UsmLoginOutcome { accepted: None, refused }
    }
}

#[cfg(test)]
mod tests;
