//! Tests that run on both databases: `sqlite.rs` and `postgres.rs` each include them.

mod accounts;
mod alerts;
mod batches;
mod bills;
mod bundles;
mod customers;
mod identity;
mod jobs;
mod link;
mod names;
mod privacy;
mod scope;
mod settings_pages;
mod site_jobs;
mod site_pages;
mod usage;
