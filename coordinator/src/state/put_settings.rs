//! Application of `PutSettings` to the tables.
//!
//! The command carries every value that `apply` needs, so the settings are never parsed here.

use ipnet::IpNet;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{AuditRow, PutSettings};

use crate::privacy::PrivacyMask;
use crate::raft::rotation;
use crate::settings::{PrivacySettings, Settings, assign_credential_numbers, date_credentials, history};
use crate::store::outcome::{audit_with_subject, refuse};
use crate::store::rows;
use crate::store::settings_text::{self, SealedSettings};
use crate::store::tables::{Overlay, Table, TableError};
use crate::version::{VERSION_9, VERSION_13};
use crate::{alert, network};

/// A command with the values that `apply` needs from the settings themselves. The proposer fills in the rest.
pub fn derived_fields(settings: &Settings) -> PutSettings {
    let PrivacySettings { name, location, address, mac, send_display, send_exposure: _ } = settings.privacy;
    let to_strings = |prefixes: &[IpNet]| prefixes.iter().map(ToString::to_string).collect::<Vec<_>>();

    PutSettings {
        hide: to_strings(&settings.discovery.hide),
        exclude: to_strings(&settings.discovery.exclude),
        expire_after_ms: settings.metering.expire_after_ms + settings.metering.hours.longest_pause_ms(),
        waits: alert::timer_hashes(settings),
        mask: PrivacyMask { name, location, address, mac, display: false }.bits(),
        sends_display: send_display,
        ..PutSettings::default()
    }
}

pub(crate) fn put_settings(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    settings: &PutSettings,
) -> Result<Answer, TableError> {
    if let Some(why) = rotation::stale_key_refusal(tables, settings)? {
        return Ok(refuse(why));
    }
    let mut meta = rows::meta(tables)?;
    if settings.base_index.is_some_and(|base| base != meta.settings_index) {
        return Ok(refuse(history::STALE_BASE_MESSAGE));
    }

    // Configuration management applies the same file again and again.
    let may_repeat =
        meta.cluster_version >= VERSION_13 && settings.base_index.is_some() && !settings.sweep_again;
    if may_repeat && !history::is_new_version(tables, &meta, settings)? {
        return Ok(Answer::Done(true));
    }

    history::record(tables, &mut meta, at_ms, settings)?;
    let origins = settings.origins.clone().filter(|_| meta.cluster_version >= VERSION_9);
    settings_text::put(tables, &mut meta, SealedSettings { toml: settings.toml.clone(), origins });

    // If devices are queried as before, `asked_under` keeps the index of the first settings that queried them this way.
    let queries_are_unchanged = settings.asks_like > 0 && settings.asks_like == meta.settings_index;
    meta.asked_under = if queries_are_unchanged { rows::query_settings_index(&meta) } else { 0 };
    meta.settings_index = index;
    meta.hide.clone_from(&settings.hide);
    meta.expire_after_ms = settings.expire_after_ms;
    meta.exclude.clone_from(&settings.exclude);

    assign_credential_numbers(&mut meta, &settings.credentials);
    date_credentials(&mut meta, &settings.credentials, at_ms);
    alert::retain_pending(tables, &mut meta, &settings.waits)?;
    crate::privacy::apply::set_mask(tables, &mut meta, settings)?;
    rows::put_meta(tables, &meta);

    super::sweep_requests::request_addresses(tables, at_ms, &settings.sweep_prefixes)?;
    let units = if settings.sweep_again { rows::units(tables)? } else { rows::ipv6_units(tables)? };
    for mut unit in units {
        // A unit that probes only known neighbours skips the addresses that another network names, so any new settings
        // may change what it sweeps.
        let is_neighbours_only = unit.prefix.parse().is_ok_and(network::is_neighbours_only);
        if settings.sweep_again || is_neighbours_only {
            rows::request_sweep(&mut unit, at_ms);
            tables.put(Table::Units, unit.unit.as_bytes(), &unit);
        }
    }

    let row = AuditRow {
        at_ms,
        by: settings.by.clone(),
        what: "applied settings".to_owned(),
        settings_version: history::current_version(&meta),
        settings_changes: settings.what.clone(),
        ..AuditRow::default()
    };
    audit_with_subject(tables, index, row)?;
    Ok(Answer::Done(true))
}
