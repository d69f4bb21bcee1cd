//! The node's side of `[privacy] mask`. `quire_coordinator::privacy` decides what is masked.
//!
//! This file adds the keyed hash. `messages` masks every message of the upstream link and resolves the tokens in
//! jobs, and `preview` shows what is sent for a device.
//!
//! Invariant: the mask is read from the same view of the tables as the data. It does not depend on this node
//! being able to read the settings.

mod messages;
pub(crate) mod preview;

use std::collections::BTreeMap;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use prost::Message as _;
use quire_coordinator::privacy::text::MaskedValues;
use quire_coordinator::privacy::{entry, site};
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_coordinator::store::{rows, settings_text};
use quire_proto::store::{Meta, OutboxEntry, ReviewRow};
use ring::hmac;

pub(crate) use messages::{OutboundMask, mask_report, resolve_job};

/// HMAC-SHA256 with the cluster's pseudonym key.
fn keyed_hash(meta: &Meta) -> impl Fn(&str) -> String + Send + Sync + use<> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, &meta.pseudonym_key);
    move |text| HEXLOWER.encode(hmac::sign(&key, text.as_bytes()).as_ref())
}

/// Masks an encoded outbox entry before it leaves the site.
pub(crate) fn mask_entry(tables: &impl TableRead, meta: &Meta, encoded: Bytes) -> Result<Bytes, TableError> {
    if meta.mask == 0 && meta.pseudonym_key.is_empty() {
        return Ok(encoded);
    }

    let clear = OutboxEntry::decode(encoded)
        .map_err(|reason| TableError::Damaged { table: Table::Outbox, reason })?;
    Ok(entry::mask_outgoing(tables, meta, &keyed_hash(meta), clear)?.encode_to_vec().into())
}

/// Replaces the masked values of the whole site with tokens.
pub(crate) struct SiteMasker {
    values: MaskedValues,
    hash: Box<dyn Fn(&str) -> String + Send + Sync>,
}

impl SiteMasker {
    /// `None` without a mask. Reads every device.
    pub(crate) fn load(tables: &impl TableRead, meta: &Meta) -> Result<Option<SiteMasker>, TableError> {
        if meta.mask == 0 {
            return Ok(None);
        }

        let mut values = site::site_values(tables, meta)?;
        for host in server_names(meta, &settings_text::toml(tables)?) {
            values.add_field("address", &host);
        }
        Ok(Some(SiteMasker { values, hash: Box::new(keyed_hash(meta)) }))
    }

    /// The text with a token for each masked value.
    pub(crate) fn text(&self, text: &str) -> String {
        self.values.replace(text, &mut |value| site::token(&self.hash, value))
    }

    /// Maps tokens to the values that a job may name: those in the settings, networks and review cases.
    fn known_tokens(&self, tables: &impl TableRead) -> Result<BTreeMap<String, String>, TableError> {
        let mut known = BTreeMap::new();
        let mut collect_tokens = |text: &str| {
            self.values.replace(text, &mut |value| {
                known.insert(site::token(&self.hash, value), value.to_owned());
                String::new()
            })
        };
        site::map_strings(&settings_text::toml(tables)?, &mut collect_tokens);

        // A range is named by the first address of one segment and the last of another.
        let range_text = |segment: &str| {
            segment
                .parse()
                .map(|network: ipnet::IpNet| format!("{}-{}", network.network(), network.broadcast()))
                .unwrap_or_default()
        };
        let units = rows::units(tables)?
            .into_iter()
            .flat_map(|unit| [range_text(&unit.segment), unit.prefix, unit.segment]);
        let segments = rows::segments(tables)?.into_iter().map(|segment| segment.prefix);
        let cases = tables.all::<ReviewRow>(Table::Review, &[])?.into_iter().map(|case| case.id);

        for text in units.chain(segments).chain(cases) {
            collect_tokens(&text);
        }
        Ok(known)
    }
}

/// The host names of the site's mail server, proxy and webhooks.
fn server_names(meta: &Meta, settings: &str) -> Vec<String> {
    let proxy = meta.upstream_proxy.as_ref().and_then(|proxy| proxy.url.split("://").nth(1));
    let servers = settings.split("://").skip(1).chain(proxy);
    let host = |server: &str| {
        let authority = server.split(['/', '?', '"', '\'', '\n']).next()?;
        Some(authority.rsplit('@').next()?.split(':').next()?.to_owned())
    };
    servers.filter_map(host).collect()
}
