//! What the collector's parts share: the node's units and their schedule, the means to contact a device, and the reports.

pub(super) mod access;
mod addresses;
pub(super) mod context;
pub(super) mod credential_trial;
pub(super) mod credentials;
pub(super) mod devices;
pub(super) mod handover;
pub(super) mod login_gate;
pub(super) mod multi_device;
pub(super) mod outage_gaps;
pub(super) mod rate;
pub(super) mod readers;
pub(super) mod report;
pub(super) mod safeguards;
pub(super) mod stand_in;
pub(super) mod sweep_hints;
pub(super) mod usm_attempts;
pub(super) mod web;
pub(super) mod web_ports;
pub(super) mod without_snmp;
pub(super) mod workload;
