//! End-to-end tests of the real programs, one module for each subject.
//!
//! The tests start `quire` and `quire-admin` through the harness in `quire_tests`, against simulated devices
//! or third-party SNMP agents. A test is skipped if it needs root, the recordings or a tool that this machine
//! lacks. A new test belongs to the full tier: mark it `#[ignore = "full tier"]`.

#![allow(clippy::unwrap_used, reason = "a test may stop at what it did not expect")]

mod absent_clerk;
mod accounts;
mod acme;
mod alerts;
mod bad_input;
mod bundle;
mod checkout;
mod cluster;
mod commands;
mod compliance;
mod console;
mod containers;
mod coverage;
mod dealer_view;
mod demo;
mod devices;
mod discover;
mod doctor;
mod expiry;
mod exposure;
mod exposure_report;
mod fix_printer;
mod foreign;
mod form_login;
mod hints;
mod hops;
mod identity;
mod install_link;
mod ipv6;
mod jobs;
mod join;
mod learn_pages;
mod leave;
mod link_traffic;
mod local;
mod monitoring;
mod mornings;
mod network;
mod newer_format;
mod openapi;
mod packages;
mod packets;
mod pages;
mod pause;
mod pins;
mod prices;
mod privacy;
mod readiness;
mod record;
mod recordings;
mod recovery;
mod recut;
mod releases;
mod remote_support;
mod resume;
mod rotation;
mod router;
mod scripts;
mod self_update;
mod settings;
mod settings_forms;
mod siem;
mod site_buttons;
mod space;
mod stuck_work;
mod sweep_results;
mod template;
mod topology;
mod typed_input;
mod upgrade;
mod usb;
mod usm_attempts;
mod web_problem;
mod without_snmp;
mod witness;
