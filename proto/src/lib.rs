//! Quire's wire and storage schemas, and the validated types that the other crates use.
//!
//! The `.proto` files in `schema/` define what is sent over the network or written to disk. The modules
//! beside this file hold the in-memory types. [`convert`] is the only conversion between a stored reading and
//! its validated form: past it, a sentinel, an impossible number or a malformed address cannot be
//! represented.
//!
//! `message` is the catalogue of what sites say to the Web Admin. `job_type` lists the kinds of job, and
//! `reading::counter_field` the page counters.
//!
//! Invariant: this crate contains no I/O and no policy.

pub mod address;
pub mod convert;
pub mod delta;
pub mod doubt;
pub mod enrollment;
pub mod exposure;
#[doc(hidden)]
pub mod fuzz_input;
pub mod id;
pub mod input;
#[cfg(feature = "grpc")]
pub mod job_cipher;
mod job_output;
pub mod job_type;
pub mod learn;
pub mod message;
pub mod oid;
pub mod origin;
pub mod reading;
#[cfg(feature = "grpc")]
pub mod report_delta;
pub mod request_list;
pub mod router_report;
pub mod shared;
mod sweep_outcome;
pub mod text;
#[cfg(feature = "tls")]
pub mod tls;
pub mod usm;
pub mod why_cause;

/// The stored form of a reading (`schema/reading.proto`).
#[allow(clippy::all)]
pub mod reading_wire {
    include!(concat!(env!("OUT_DIR"), "/quire.reading.v1.rs"));
}

/// Commands, outcomes and rows (`schema/store.proto` and the files that it imports).
#[allow(clippy::all)]
pub mod store {
    include!(concat!(env!("OUT_DIR"), "/quire.store.v1.rs"));
}

/// The protocol between nodes (`schema/cluster.proto`).
#[allow(clippy::all)]
pub mod cluster {
    include!(concat!(env!("OUT_DIR"), "/quire.cluster.v1.rs"));
}

/// The protocol between a site and the Web Admin (`schema/upstream.proto`).
#[allow(clippy::all)]
pub mod upstream {
    include!(concat!(env!("OUT_DIR"), "/quire.upstream.v1.rs"));
}

/// The version of all messages between Quire programs. A peer with a later version is refused, so it is raised only
/// for a completely incompatible change. Changes that must allow a rolling upgrade raise [`CLUSTER_VERSION`] instead.
pub const WIRE_VERSION: u32 = 1;

/// The latest cluster version that this program knows. It is raised by every release that adds commands, log fields or
/// rules of `apply`. A cluster switches to it once all members know it (`quire_coordinator::raft::upgrade`).
pub const CLUSTER_VERSION: u32 = 18;
