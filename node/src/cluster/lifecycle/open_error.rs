//! [`OpenError`]: the reasons why a node does not start, with messages for the operator.

use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use quire_platform::advice::LIST_PORTS;

use crate::cluster::pki::join_token::BadJoinToken;
use crate::cluster::storage::newer_format;

/// Why a node does not start; each says where and what to do.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The data directory cannot be used at all; in the system's words.
    #[error("data directory {}: {}", .0.display(), .1)]
    Directory(PathBuf, io::Error),
    /// `--init` or `--join` where a node lives already.
    #[error("data directory {} holds a node already: start it without --init or --join, or name an empty directory", .0.display())]
    Occupied(PathBuf),
    /// Which directory's disk has no room for a start, how many MB are free, and with how many the node works.
    #[error("the disk of {} is full: {} MB are free. Make room there until {} MB are, and start again", .0.display(), .1, .2)]
    Full(PathBuf, u64, u64),
    /// A later start where no node lives.
    #[error("data directory {} holds no node: give --init NAME for the first node, --join ADDR:PORT --token TOKEN for any other, or --setup to choose in a browser", .0.display())]
    Empty(PathBuf),
    /// Another process runs on it.
    #[error("data directory {} is in use by another process: stop it first", .0.display())]
    InUse(PathBuf),
    /// A file that is not as it was written.
    #[error("{} is damaged: {reason}. This node will not run on it: remove it from the cluster, and join anew with an empty directory; if it is the only node, restore a backup", file.display())]
    Damaged {
        /// Which.
        file: PathBuf,
        /// How one sees it.
        reason: String,
    },
    /// A database in a format that this build does not know, and RocksDB's error.
    #[error("{} cannot be read: {}. (RocksDB: {})", .0.display(), newer_format::ADVICE, .1)]
    NewerFormat(PathBuf, String),
    /// Parts of two nodes or clusters in one directory: which file, and whose it is.
    #[error("{} does not belong to the node in node.json (it belongs to {}): put back the files that belong together", .0.display(), .1)]
    Foreign(PathBuf, String),
    /// It leads alone by its log, and the others are members still: their numbers could be used twice.
    #[error("a recovery of this node was interrupted: run `quire recover --i-have-lost-quorum` again")]
    HalfRecovered,
    /// A recovery where the cluster is not lost; says who lives, and what to do.
    #[error("{0}")]
    Needless(String),
    /// Other members know better who this node is; says how.
    #[error("{0}")]
    Fenced(String),
    /// A backup that nothing can be restored from, and what is wrong with it.
    #[error("{}: {}", .0.display(), .1)]
    Backup(PathBuf, io::Error),
    /// The tables are of a cluster version that this program does not understand; says what to do.
    #[error("{0}")]
    Version(String),
    /// An address or name that cannot work.
    #[error("{0}")]
    Address(String),
    /// The port cannot be listened on; in the system's words.
    #[error("listen on {0}: {1}: {LIST_PORTS} shows who has the port; --listen names another one")]
    Listen(SocketAddr, io::Error),
    /// The token's text.
    #[error(transparent)]
    Token(#[from] BadJoinToken),
    /// The cluster said no.
    #[error("the cluster refused the join: {0}")]
    Refused(String),
    /// This address answers, but is not of the cluster that made the token.
    #[error(
        "{0} is not a node of the cluster that made this token, or its CA was changed since: check --join, and make a new token with `quire token create`"
    )]
    WrongAuthority(String),
    /// Nobody answers at this address; what was tried last.
    #[error("no member answers at {0}: {1}: check --join, and that firewalls let TCP through to that port")]
    NoMember(String, String),
    /// The member at this address answers, but did not complete the join; the last reason.
    #[error("the member at {0} cannot admit a node now: {1}: check `quire status` there")]
    MemberNotReady(String, String),
    /// The routing table gives no address to advertise.
    #[error("this host has no address that other nodes would reach: say it with --advertise HOST:PORT")]
    NoRoute,
    /// Something of this machine failed: which step, and in its own words.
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
