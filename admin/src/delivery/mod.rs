//! Mail and webhooks that the Web Admin sends: alerts, at once or as a daily digest, and the bills of final periods.
//!
//! - `relay` and `destinations` store what admins configure.
//! - `store::delivery_queue` adds a message in the same transaction as its cause. `sender` is the task that drains the
//!   queue, `attempts` records the results, and `log` lists them.
//! - `message` composes an `outgoing` message, `transport` sends it, and `webhook_url` decides which URLs a webhook may have.
//! - `recipients` remembers who has a mail of which the relay refused some addresses.
//! - `feed` schedules meter feeds by their `feed_settings`, and `folder` writes them to disk.
//! - `statement`, `statement_mails` and `meter_requests` are mail for customers.
//! - `direct` sends single mails without the queue, for `install_links`, `invitation` and `totp_notice`.
//! - `quota` limits the mail of users who see only some customers.
//!
//! Invariant: the queue holds references and no text. A message is composed when it is sent, and not while its site's
//! masked fields are being erased, so it honours a mask that was set after it was queued.
//!
//! Invariant: only the server that holds a destination's lease sends to it. A message is repeated, under the same
//! id, only if that server fails between sending it and recording that.
//!
//! Invariant: passwords, secrets and URLs are stored encrypted, and only `transport` decrypts them.

pub mod alert_choice;
mod attempts;
pub mod destinations;
mod direct;
pub mod feed;
pub mod feed_settings;
mod folder;
pub mod install_links;
pub mod invitation;
pub mod log;
mod message;
pub mod meter_requests;
mod outgoing;
mod pacing;
mod quota;
mod recipients;
pub mod relay;
pub mod sender;
pub mod statement;
pub mod statement_mails;
pub mod totp_notice;
mod transport;
mod webhook_url;

pub use self::direct::{has_relay, mail_now};
