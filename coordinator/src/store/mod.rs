//! Replicated tables: the storage interface of the state machine.
//!
//! The node supplies the storage engine. In this folder:
//!
//! - `tables` defines the tables, the traits that read them and the overlay that buffers writes.
//! - `rows` and `alert_keys` have key encodings and typed accessors, and `projection` partial decoders for large rows.
//! - `ranges` finds address ranges, also those that have no row. `unit_view` parses a unit's row.
//! - `write_layer` holds the writes that are on their way to disk.
//! - `address_index` is the index of devices by address, and `reading_index` that of readings by device.
//! - `expired_count` counts each unit's expired devices.
//! - `packed_readings` stores old readings as differences, which `patch` computes.
//! - `events` stores device events, and `retention` supplies the time by which old rows are dropped.
//! - `retention_cursor` lets scans begin after the rows that were dropped.
//! - `sent_packets` keeps each node's packets of the last days.
//! - `outcome` has the helpers that all command handlers share.
//!
//! Invariant: only `state::apply` writes tables, and only from the log. The node commits rows, outbox entries
//! and `last_applied` in one batch.

pub(crate) mod address_index;
pub mod alert_keys;
pub(crate) mod events;
pub(crate) mod expired_count;
pub mod loss_list;
pub(crate) mod outcome;
pub mod packed_readings;
pub mod patch;
pub(crate) mod projection;
pub mod ranges;
pub mod reading_index;
pub(crate) mod retention;
pub mod retention_cursor;
pub mod rows;
pub mod search_log;
pub mod sent_packets;
pub mod settings_text;
pub mod silent_count;
pub mod tables;
pub mod unit_view;
pub mod upstream_state;
pub mod write_layer;
