//! [`OpenError`]: the reasons why a node does not start, with messages for the operator.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use quire_platform::advice::LIST_PORTS;

use crate::pki::join_token::BadJoinToken;
use crate::storage::newer_format;

/// Why a node does not start. Each message says where the fault is and what to do.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The data directory cannot be used at all, with the system's error.
    #[error("data directory {}: {}", .0.display(), .1)]
    Directory(PathBuf, io::Error),
    /// `--init` or `--join` was given for a directory that holds a node.
    #[error("data directory {} holds a node already: start it without --init or --join, or name an empty directory", .0.display())]
    Occupied(PathBuf),
    /// The disk has no room for a start: the directory, the free MB, and the MB that the node needs.
    #[error("the disk of {} is full: {} MB are free. Make room there until {} MB are, and start again", .0.display(), .1, .2)]
    Full(PathBuf, u64, u64),
    /// The directory holds no node, and neither `--init` nor `--join` was given.
    #[error("data directory {} holds no node: give --init NAME for the first node, --join ADDR:PORT --token TOKEN for any other, or --setup to choose in a browser", .0.display())]
    Empty(PathBuf),
    #[error("data directory {} is in use by another process: stop it first", .0.display())]
    InUse(PathBuf),
    #[error("{} is damaged: {reason}. This node will not run on it: let it join anew with `quire rejoin`; if it is the only node, restore a backup", file.display())]
    Damaged { file: PathBuf, reason: String },
    /// A database in a format that this build does not know, and RocksDB's error.
    #[error("{} cannot be read: {}. (RocksDB: {})", .0.display(), newer_format::ADVICE, .1)]
    NewerFormat(PathBuf, String),
    /// The directory mixes files of two nodes or clusters: the foreign file, and its owner.
    #[error("{} does not belong to the node in node.json (it belongs to {}): put back the files that belong together", .0.display(), .1)]
    Foreign(PathBuf, String),
    /// The log makes this node the only voter, but the others are still members, so their numbers could be used twice.
    #[error("a recovery of this node was interrupted: run `quire recover --i-have-lost-quorum` again")]
    HalfRecovered,
    /// A recovery was refused because the cluster is not lost. The text names the live members and says what to do.
    #[error("{0}")]
    Needless(String),
    /// The other members have refused this process, for this reason.
    #[error("{0}")]
    Fenced(String),
    /// A backup cannot be restored: the file, and what is wrong with it.
    #[error("{}: {}", .0.display(), .1)]
    Backup(PathBuf, io::Error),
    /// The tables have a cluster version that this program does not support. The text says what to do.
    #[error("{0}")]
    Version(String),
    /// An address or name is invalid.
    #[error("{0}")]
    Address(String),
    /// The listen address cannot be bound, with the system's error.
    #[error("cannot listen on {0}: {1}: {LIST_PORTS} shows who has the port; --listen names another one")]
    Listen(SocketAddr, io::Error),
    #[error(transparent)]
    Token(#[from] BadJoinToken),
    #[error("the cluster refused the join: {0}")]
    Refused(String),
    /// The node at this address does not belong to the cluster that made the token.
    #[error(
        "{0} is not a node of the cluster that made this token, or its CA was changed since: check --join, and make a new token with `quire token create`"
    )]
    WrongAuthority(String),
    /// No member answers at this address, with the last error.
    #[error("no member answers at {0}: {1}: check --join, and that firewalls let TCP through to that port")]
    NoMember(String, String),
    /// The member at this address answers, but did not complete the join; the last reason.
    #[error("the member at {0} cannot admit a node now: {1}: check `quire status` there")]
    MemberNotReady(String, String),
    /// The routing table gives no address to advertise.
    #[error("this host has no address that other nodes would reach: give one with --advertise HOST:PORT")]
    NoRoute,
    /// A local step failed: the step, and its error.
    #[error("{0}: {1}")]
    Start(&'static str, String),
}

impl OpenError {
    /// The error for a database that RocksDB refuses for `reason`.
    pub(crate) fn unreadable_database(file: PathBuf, reason: String) -> OpenError {
        match newer_format::is_cause_of(&reason) {
            true => OpenError::NewerFormat(file, reason.replace("Corruption: ", "")),
            false => OpenError::Damaged { file, reason },
        }
    }

    /// Whether the cause may be that this host's network is not up yet.
    pub(crate) fn is_network_down(&self) -> bool {
        match self {
            OpenError::Listen(_, error) => error.kind() == io::ErrorKind::AddrNotAvailable,
            other => matches!(other, OpenError::NoRoute),
        }
    }

    /// Wraps an error that occurred during the step `what`.
    pub(crate) fn during<E: fmt::Display>(what: &'static str) -> impl FnOnce(E) -> OpenError {
        move |reason| OpenError::Start(what, reason.to_string())
    }
}
