//! The record of what the site chose in the settings, and of the secrets that the Web Admin supplied.
//!
//! Invariant: a change by the Web Admin never alters [`SiteChoices`], and a secret counts as the Web Admin's only if
//! it wrote the secret out. So no sequence of jobs widens where the site's credentials are offered (see
//! `CredentialScope`).

use std::borrow::Cow;
use std::collections::BTreeSet;

use ipnet::IpNet;
use quire_proto::id::ANY_ZONE;
use quire_proto::store::{RemoteTargets, SearchPause, SettingsOrigins, SiteSegment};
use toml::de::DeTable;
use toml_edit::DocumentMut;

use super::secrets::secrets;
use super::targets::RemotePositions;
use super::{AcceptPolicy, DiscoverySettings, HttpLogin, Segment, Settings, SnmpCredential};
use crate::network::ip_set::IpSet;

/// The prefix of the name under which the audit log records the Web Admin.
pub(super) const WEB_ADMIN_ACTOR: &str = "web admin";

/// Who changes the settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingsOrigin {
    /// An operator on site.
    Site,
    /// A job of the Web Admin.
    WebAdmin,
}

/// Where the parts of the settings came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Provenance {
    /// Paths of the secrets that the Web Admin supplied.
    pub(super) remote_secrets: BTreeSet<String>,
    /// Whether the Web Admin named the mail relay.
    pub(super) remote_relay: bool,
    pub(super) remote_targets: RemotePositions,
    pub(crate) site: SiteChoices,
    /// The author of `discovery.paused`. In a revision, `None` stands for the revision's own author.
    pub(super) pause: Option<SearchPause>,
}

/// The values that the site last chose for the keys that decide which addresses and ports the nodes contact.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SiteChoices {
    /// Prefix and zone.
    pub(crate) segments: BTreeSet<(IpNet, String)>,
    pub(crate) exclude: Vec<IpNet>,
    pub(super) hide: Vec<IpNet>,
    pub(crate) hops: Option<u32>,
    pub(crate) accept: AcceptPolicy,
    pub(crate) port: u16,
    pub(crate) http_ports: Vec<u16>,
}

impl Provenance {
    /// For settings that the site wrote as a whole.
    pub fn all_from_site(settings: &Settings) -> Provenance {
        Provenance {
            remote_secrets: BTreeSet::new(),
            remote_relay: false,
            remote_targets: settings.target_positions(|_| false),
            site: SiteChoices::of(settings),
            pause: None,
        }
    }

    /// Decodes the record of stored settings. Settings without one were written as a whole by their author `by`.
    pub fn of_stored(
        stored: Option<&SettingsOrigins>,
        by: &str,
        text: &str,
        settings: &Settings,
    ) -> Provenance {
        match stored {
            Some(stored) => Provenance::decode(stored),
            None if by.starts_with(WEB_ADMIN_ACTOR) => Provenance {
                remote_secrets: secret_paths(text, |_, _| true),
                remote_relay: settings.mail.is_some(),
                remote_targets: settings.target_positions(|_| true),
                site: SiteChoices::of(&Settings::default()),
                pause: None,
            },
            None => Provenance::all_from_site(settings),
        }
    }

    fn decode(stored: &SettingsOrigins) -> Provenance {
        let prefixes = |texts: &[String]| texts.iter().filter_map(|text| text.parse().ok()).collect();
        let segment = |stored: &SiteSegment| Some((stored.prefix.parse().ok()?, stored.zone.clone()));
        let remote_targets =
            stored.remote_targets.as_ref().map(|targets| targets.positions.iter().copied().collect());

        Provenance {
            remote_secrets: stored.remote_secrets.iter().cloned().collect(),
            remote_relay: stored.remote_relay,
            remote_targets,
            pause: stored.pause.clone(),
            site: SiteChoices {
                segments: stored.segments.iter().filter_map(segment).collect(),
                exclude: prefixes(&stored.exclude),
                hide: prefixes(&stored.hide),
                hops: stored.hops,
                accept: super::parse_accept(&stored.accept).unwrap_or(AcceptPolicy::Ask),
                port: u16::try_from(stored.port).unwrap_or(0),
                http_ports: stored.http_ports.iter().filter_map(|port| u16::try_from(*port).ok()).collect(),
            },
        }
    }

    /// The record as it is stored.
    pub fn encode(&self) -> SettingsOrigins {
        let texts = |prefixes: &[IpNet]| prefixes.iter().map(ToString::to_string).collect();
        let segment =
            |(prefix, zone): &(IpNet, String)| SiteSegment { prefix: prefix.to_string(), zone: zone.clone() };

        SettingsOrigins {
            remote_secrets: self.remote_secrets.iter().cloned().collect(),
            remote_relay: self.remote_relay,
            remote_targets: self
                .remote_targets
                .as_ref()
                .map(|all| RemoteTargets { positions: all.iter().copied().collect() }),
            segments: self.site.segments.iter().map(segment).collect(),
            exclude: texts(&self.site.exclude),
            hide: texts(&self.site.hide),
            hops: self.site.hops,
            pause: self.pause.clone(),
            accept: self.site.accept.as_str().to_owned(),
            port: self.site.port.into(),
            http_ports: self.site.http_ports.iter().copied().map(u32::from).collect(),
        }
    }
}

/// The paths of the secrets in a text that `selects` picks by path and value.
pub(super) fn secret_paths(text: &str, selects: impl Fn(&str, &str) -> bool) -> BTreeSet<String> {
    let Ok(root) = DeTable::parse(text) else { return BTreeSet::new() };
    let all = secrets(root.get_ref()).into_iter().filter(|secret| !secret.is_webhook());
    all.filter(|secret| selects(&secret.path, secret.value)).map(|secret| secret.path).collect()
}

impl SiteChoices {
    pub(super) fn of(settings: &Settings) -> SiteChoices {
        let discovery = &settings.discovery;
        SiteChoices {
            segments: discovery.segments.iter().map(|part| (part.prefix, part.zone.clone())).collect(),
            exclude: discovery.exclude.clone(),
            hide: discovery.hide.clone(),
            hops: discovery.hops,
            accept: discovery.accept,
            port: discovery.port,
            http_ports: settings.http.ports.clone(),
        }
    }

    /// The site's choices after it has edited the settings from `before` to `after`. It has chosen what it changed,
    /// and what it names in the `merged` file. What it left unchanged keeps its origin.
    pub(super) fn after_edit(
        &self,
        before: &Settings,
        after: &Settings,
        merged: &DocumentMut,
    ) -> SiteChoices {
        let before = SiteChoices::of(before);
        let after = SiteChoices::of(after);
        let named = SiteChoices::of(&Settings::parse(&merged.to_string()).unwrap_or_default());
        let names_key = |section, key| merged.get(section).is_some_and(|section| section.get(key).is_some());

        let mut segments = BTreeSet::new();
        for segment in &after.segments {
            if !before.segments.contains(segment)
                || named.segments.contains(segment)
                || self.segments.contains(segment)
            {
                segments.insert(segment.clone());
            } else {
                segments.extend(self.segments.iter().filter_map(|own| intersection(own, segment)));
            }
        }

        let is_own_port = |port: &u16| {
            let is_named = names_key("http", "ports") && named.http_ports.contains(port);
            is_named || self.http_ports.contains(port) || !before.http_ports.contains(port)
        };
        // The choices that a key's value is taken from.
        let source =
            |key, is_changed: bool| if is_changed || names_key("discovery", key) { &after } else { self };

        SiteChoices {
            segments,
            exclude: edited_list(&self.exclude, &before.exclude, &after.exclude, &named.exclude),
            hide: edited_list(&self.hide, &before.hide, &after.hide, &named.hide),
            hops: source("hops", before.hops != after.hops).hops,
            accept: source("accept", before.accept != after.accept).accept,
            port: source("port", before.port != after.port).port,
            http_ports: after.http_ports.iter().copied().filter(is_own_port).collect(),
        }
    }

    /// The `[discovery]` section as it would be without the Web Admin's changes.
    pub(crate) fn discovery(&self, in_force: &DiscoverySettings) -> DiscoverySettings {
        let segment =
            |(prefix, zone): &(IpNet, String)| Segment { prefix: *prefix, zone: zone.clone(), range: None };
        DiscoverySettings {
            segments: self.segments.iter().map(segment).collect(),
            exclude: self.exclude.clone(),
            hops: self.hops,
            accept: self.accept,
            port: self.port,
            ..in_force.clone()
        }
    }
}

/// The addresses and zone that two segments share.
fn intersection(a: &(IpNet, String), b: &(IpNet, String)) -> Option<(IpNet, String)> {
    let (a_prefix, a_zone) = a;
    let (b_prefix, b_zone) = b;

    let zone = if a_zone == ANY_ZONE { b_zone } else { a_zone };
    let prefix = if a_prefix.contains(b_prefix) { *b_prefix } else { *a_prefix };

    let is_shared = b_prefix.contains(&prefix) && (b_zone == ANY_ZONE || b_zone == zone);
    is_shared.then(|| (prefix, zone.clone()))
}

/// The site's part of `exclude` or `hide` after an edit on site.
fn edited_list(own: &[IpNet], before: &[IpNet], after: &[IpNet], named: &[IpNet]) -> Vec<IpNet> {
    let removed = subtract(before, after);
    let kept = subtract(own, &removed);
    let known: BTreeSet<&IpNet> = before.iter().collect();
    let added = after.iter().filter(|prefix| !known.contains(prefix));

    let mut seen = BTreeSet::new();
    kept.iter().chain(added).chain(named).copied().filter(|prefix| seen.insert(*prefix)).collect()
}

/// The addresses of `prefixes` that are not in `others`.
pub(crate) fn subtract(prefixes: &[IpNet], others: &[IpNet]) -> Vec<IpNet> {
    let others = IpSet::of(others);
    let mut left = Vec::new();
    prefixes.iter().for_each(|prefix| others.subtract_from(*prefix, &mut left));
    left
}

impl Settings {
    /// Where the parts of these settings came from.
    pub fn provenance(&self) -> Cow<'_, Provenance> {
        self.provenance.as_ref().map_or_else(|| Cow::Owned(Provenance::all_from_site(self)), Cow::Borrowed)
    }

    /// The networks, exclusions and ports that the Web Admin chose in these settings, and that the site has adopted as
    /// its own choice in `new`.
    pub fn adopted_in(&self, new: &Settings) -> Vec<String> {
        let old_provenance = self.provenance();
        let new_provenance = new.provenance();
        let before = &old_provenance.site;
        let after = &new_provenance.site;
        let in_force = SiteChoices::of(self);

        let segments =
            in_force.segments.difference(&before.segments).filter(|part| after.segments.contains(part));
        let lifted = subtract(&subtract(&before.exclude, &in_force.exclude), &after.exclude);
        let mut ports = in_force.http_ports.iter().filter(|port| !before.http_ports.contains(port));
        let keys = [
            ("discovery.hops", before.hops < in_force.hops && after.hops == in_force.hops),
            ("discovery.accept", before.accept != in_force.accept && after.accept == in_force.accept),
            ("discovery.port", before.port != in_force.port && after.port == in_force.port),
            ("http.ports", ports.any(|port| after.http_ports.contains(port))),
        ];

        let prefixes = segments.map(|(prefix, _)| prefix).chain(&lifted).map(ToString::to_string);
        let adopted_keys =
            keys.into_iter().filter(|(_, is_adopted)| *is_adopted).map(|(key, _)| key.to_owned());
        prefixes.chain(adopted_keys).collect()
    }

    /// Whether a sweep under `new` may find devices because a credential is no longer withheld from them.
    pub fn withholds_more_than(&self, new: &Settings) -> bool {
        let stops_being_site_credential = |index: usize| {
            let new_index = new.snmp.iter().position(|entry| entry.credential == self.snmp[index].credential);
            self.is_site_credential(index)
                && new_index.is_some_and(|new_index| !new.is_site_credential(new_index))
        };
        let has_remote_choices = self.provenance().site != SiteChoices::of(self);

        self.has_site_credentials() && !self.adopted_in(new).is_empty()
            || has_remote_choices && (0..self.snmp.len()).any(stops_being_site_credential)
    }

    /// Whether the secret at this path was entered on site.
    pub(super) fn is_site_secret(&self, path: &str) -> bool {
        self.provenance.as_ref().is_none_or(|provenance| !provenance.remote_secrets.contains(path))
    }

    /// Whether `snmp[index]` has a secret that was entered on site. The default community is no secret.
    pub fn is_site_credential(&self, index: usize) -> bool {
        let is_site = |key| self.is_site_secret(&format!("snmp[{}].{key}", index + 1));
        match self.snmp.get(index).map(|entry| &entry.credential) {
            Some(
                SnmpCredential::V1(community)
                | SnmpCredential::V2c(community)
                | SnmpCredential::OnlyV2c(community),
            ) => community.expose() != "public" && is_site("community"),
            Some(SnmpCredential::V3(user)) => {
                user.auth.is_some() && is_site("auth_pass") || user.privacy.is_some() && is_site("priv_pass")
            }
            None => false,
        }
    }

    /// The logins whose passwords were entered on site, with their indices.
    pub(crate) fn site_logins(&self) -> impl Iterator<Item = (usize, &HttpLogin)> {
        let is_site = |index: usize| self.is_site_secret(&format!("http_login[{}].password", index + 1));
        self.http_logins.iter().enumerate().filter(move |(index, _)| is_site(*index))
    }

    /// Whether any credential for devices was entered on site.
    pub fn has_site_credentials(&self) -> bool {
        (0..self.snmp.len()).any(|index| self.is_site_credential(index))
            || self.site_logins().next().is_some()
    }

    /// The web ports to use at a device that is offered `login`. A login that was entered on site goes only to
    /// the ports that the site chose, in the site's order.
    pub fn http_ports_with(&self, login: Option<&HttpLogin>) -> Vec<u16> {
        let is_site_login = self.site_logins().any(|(_, own)| Some(own) == login);
        if is_site_login && let Some(provenance) = &self.provenance {
            let chosen = provenance.site.http_ports.iter().copied();
            return chosen.filter(|port| self.http.ports.contains(port)).collect();
        }
        self.http.ports.clone()
    }

    /// These settings for an address outside the `CredentialScope`: without the credentials that were
    /// entered on site.
    #[must_use]
    pub fn without_site_credentials(&self) -> Settings {
        let mut settings = self.clone();

        let mut credential_indices = 0..;
        settings
            .snmp
            .retain(|_| credential_indices.next().is_some_and(|index| !self.is_site_credential(index)));

        let site_logins: BTreeSet<usize> = self.site_logins().map(|(index, _)| index).collect();
        let mut login_indices = 0..;
        settings
            .http_logins
            .retain(|_| login_indices.next().is_some_and(|index| !site_logins.contains(&index)));

        // The paths of secrets contain indices, which have changed.
        settings.provenance = None;
        settings
    }
}
