//! The node's side of `[privacy] mask`. `quire_coordinator::privacy` decides what is masked.
//!
//! This file adds the keyed hash. `messages` masks every message of the upstream link and resolves the tokens in
//! jobs, and `preview` shows what is sent for a device.
//!
//! Invariant: the mask is read from the same view of the tables as the data. It does not depend on this node
//! being able to read the settings.

mod messages;
pub(crate) mod preview;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use quire_coordinator::privacy::entry::EntryMasker;
use quire_coordinator::privacy::site::SiteMasker;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::store::Meta;
use ring::hmac;

pub(crate) use messages::{OutboundMask, mask_report, resolve_job};

/// HMAC-SHA256 with the cluster's pseudonym key.
fn keyed_hash(meta: &Meta) -> impl Fn(&str) -> String + Send + Sync + use<> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &meta.pseudonym_key);
    move |text| HEXLOWER.encode(hmac::sign(&key, text.as_bytes()).as_ref())
}

/// A function that masks the encoded outbox entries of one batch before they leave the site.
pub(crate) fn entry_masker<'a, T: TableRead>(
    tables: &'a T,
    meta: &'a Meta,
) -> impl FnMut(Bytes) -> Result<Bytes, TableError> + use<'a, T> {
    let mut masker = EntryMasker::new(tables, meta);
    move |encoded| masker.encoded(&|text| keyed_hash(meta)(text), encoded)
}

/// Masks a single encoded outbox entry.
pub(crate) fn mask_entry(tables: &impl TableRead, meta: &Meta, encoded: Bytes) -> Result<Bytes, TableError> {
    entry_masker(tables, meta)(encoded)
}

/// The masker of texts about the whole site; `None` without a mask. Reads every device.
pub(crate) fn site_masker(tables: &impl TableRead, meta: &Meta) -> Result<Option<SiteMasker>, TableError> {
    SiteMasker::load(tables, meta, keyed_hash(meta))
}
