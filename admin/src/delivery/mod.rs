//! Mail and webhooks that the Web Admin sends: alerts, at once or as a daily digest, and the bills of final periods.
//!
//! `relay` and `destinations` keep what admins configure. `store::delivery_queue` adds messages in the transaction
//! of their cause, `sender` is the task that works off the queue, `attempts` records the results, and `log` lists them.
//! `message` writes a message, `transport` sends it, and `webhook_url` decides where a webhook may lead.
//! `feed` schedules meter feeds, `folder` writes them to disk, and `statement` and `meter_requests` are mail for customers.
//! `direct` sends single mails without the queue, for `install_links`, `invitation` and `totp_notice`.
//! `quota` bounds the mail of limited users.
//!
//! Invariant: the queue holds references and no text. A message is written when it is sent, and not while its
//! site's masked fields are being forgotten, so it honours a mask that was set after it was queued.
//!
//! Invariant: only the server that holds a destination's lease sends to it. A message is repeated, under the same
//! id, only if that server fails between sending it and recording that.
//!
//! Invariant: passwords, secrets and URLs are stored encrypted, and only `transport` decrypts them.

mod attempts;
pub(crate) mod destinations;
mod direct;
pub(crate) mod feed;
mod folder;
pub(crate) mod install_links;
pub(crate) mod invitation;
pub(crate) mod log;
mod message;
pub(crate) mod meter_requests;
mod pacing;
mod quota;
pub(crate) mod relay;
pub(crate) mod sender;
pub(crate) mod statement;
pub(crate) mod totp_notice;
mod transport;
mod webhook_url;

pub(crate) use self::direct::{has_relay, mail_now};
