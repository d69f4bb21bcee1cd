//! openraft's type configuration for the simulation: the node's types and timing on [`SimRuntime`].

use std::collections::hash_map::DefaultHasher;
use std::fmt::{self, Debug};
use std::future::Future;
use std::hash::{Hash, Hasher};
use std::time::Duration;

use bytes::Bytes;
use openraft::async_runtime::AsyncRuntime;
use openraft::{OptionalSend, TokioRuntime};
use quire_proto::store;
use rand::rngs::SmallRng;

use super::state_machine::SimStateMachine;
use crate::runtime::{
    Aborted, Elapsed, JoinHandle, SimInstant, Sleep, Timeout, fork_rng, scale_to_heartbeat, sleep, spawn,
    timeout,
};

openraft::declare_raft_types!(
    /// The node's openraft types, on the simulation's runtime.
    pub Types:
        D = SimProposal,
        R = SimOutcome,
        Node = SimPeer,
        AsyncRuntime = SimRuntime,
);

/// One node's Raft.
pub type SimRaft = openraft::Raft<Types, SimStateMachine>;
pub type SimLogId = openraft::type_config::alias::LogIdOf<Types>;
pub type SimVote = openraft::type_config::alias::VoteOf<Types>;
pub type SimEntry = openraft::type_config::alias::EntryOf<Types>;
/// A membership, with the id of the entry that set it.
pub type SimMembership = openraft::type_config::alias::StoredMembershipOf<Types>;
/// What a snapshot covers.
pub type SimSnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<Types>;

/// An encoded `store::Command`.
#[derive(Clone, PartialEq, Eq)]
pub struct SimProposal(pub Bytes);

impl Debug for SimProposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Proposal({} octets)", self.0.len())
    }
}

impl fmt::Display for SimProposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Debug::fmt(self, f)
    }
}

/// The result of `state::apply`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SimOutcome(pub store::Outcome);

/// A node's entry in Raft's membership. Its `Debug` output is part of [`entry_digest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SimPeer {
    /// The machine that it runs on.
    pub machine: usize,
    /// The identity of its data directory.
    pub incarnation: u64,
}

/// A hash that is the same in every run.
pub fn digest(value: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// A hash of an entry's id and payload, to compare it between nodes.
pub fn entry_digest(entry: &SimEntry) -> u64 {
    let id = (entry.log_id.leader_id.term, entry.log_id.leader_id.node_id, entry.log_id.index);
    match &entry.payload {
        openraft::EntryPayload::Blank => digest(&(id, 0u8)),
        openraft::EntryPayload::Normal(proposal) => digest(&(id, 1u8, &proposal.0)),
        openraft::EntryPayload::Membership(membership) => digest(&(id, 2u8, format!("{membership:?}"))),
    }
}

/// The runtime that openraft is given.
#[derive(Debug)]
pub struct SimRuntime;

impl AsyncRuntime for SimRuntime {
    type JoinError = Aborted;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = SimInstant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = SmallRng;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        spawn(future)
    }

    fn sleep(duration: Duration) -> Sleep {
        sleep(scale_to_heartbeat(duration))
    }

    fn sleep_until(deadline: SimInstant) -> Sleep {
        Sleep::until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Timeout<F> {
        timeout(scale_to_heartbeat(duration), future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: SimInstant, future: F) -> Timeout<F> {
        Timeout { sleep: Sleep::until(deadline), inner: Box::pin(future) }
    }

    fn is_panic(_join_error: &Self::JoinError) -> bool {
        // A panic ends the whole run.
        false
    }

    fn thread_rng() -> SmallRng {
        fork_rng()
    }

    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = crate::watch::SimWatch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn new(_threads: usize) -> Self {
        SimRuntime
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        // Only openraft's own tests call this, and they have no simulated world.
        futures::executor::block_on(future)
    }
}
