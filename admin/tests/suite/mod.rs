//! Tests that run on both databases: `sqlite.rs` and `postgres.rs` each include them.

mod accounts;
mod alert_rules;
mod alert_work;
mod alerts;
mod backup;
mod batches;
mod billing;
mod bills;
mod bundles;
mod customers;
pub(crate) mod delivery;
mod equipment;
mod fleet;
mod identity;
mod jobs;
mod link;
mod lists;
mod machines;
mod names;
mod privacy;
mod scope;
mod settings_pages;
mod site_jobs;
mod site_pages;
mod supplies;
mod usage;
