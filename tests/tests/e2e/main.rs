//! End-to-end tests.

#![allow(clippy::unwrap_used, reason = "a test may stop at what it did not expect")]

mod accidents;
mod alerts;
mod bad_input;
mod bundle;
mod cluster;
mod commands;
mod containers;
mod demo;
mod devices;
mod discover;
mod doctor;
mod expiry;
mod foreign;
mod hops;
mod identity;
mod ipv6;
mod large;
mod leave;
mod local;
mod pages;
mod pins;
mod politeness;
mod recordings;
mod recovery;
mod recut;
mod release_v8;
mod rotation;
mod scripts;
mod space;
mod usm_attempts;
mod witness;
