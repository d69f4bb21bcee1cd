//! Modules.

pub(super) mod alert_table;
pub(super) mod brand;
pub(super) mod classify;
pub(super) mod family;
pub(super) mod multi_device;
pub(super) mod oids;
pub(super) mod standard;
pub(super) mod supply;
pub(super) mod text;
pub(super) mod vendor;
