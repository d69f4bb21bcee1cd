//! Comparison of two settings: the list of changes for the operator and the audit log, and their effect on
//! sweeps. No message contains a secret.
//!
//! New credentials, another port and `without_snmp` start a sweep of everything at once
//! ([`Settings::needs_resweep`]), because the operator who applies them waits for the result, and the next scheduled
//! sweep may be days away. A lifted exclusion does so only in its ranges ([`Settings::added_addresses`]).
//! Settings that change how devices are queried restart the running sweeps
//! ([`Settings::queries_like`]).
//!
//! The comparisons destructure each section without `..`, so that the compiler reports a setting that they lack.

use std::collections::BTreeSet;
use std::fmt::Display;

use ipnet::IpNet;
use quire_proto::id::ANY_ZONE;
use quire_proto::message::settings_note::{
    self as phrase, ADDED, ALLOWS_PRIVATE_TARGETS, BY_SEGMENTS_COMMAND, CHANGED, JOB_OVERRIDES_MODE,
    MAIL_IS_SET, OF_THE_NODES, REMOVED, SEGMENTS_ON,
};

use super::{
    AcceptPolicy, AlertRule, DiscoverySettings, ExposureSettings, HintSettings, HttpLogin, HttpSettings,
    KeyExtension, MailSettings, MeteringSettings, NotifyTarget, Placement, PrivacySettings, RemoteSettings,
    Segment, Settings, SnmpCredential, SnmpEntry, UpdateSettings, UpstreamMode, UpstreamSettings,
    format_duration_ms,
};
use crate::network::ip_set::IpSet;

impl Settings {
    /// Whether a sweep under `new` may find devices at the same addresses that one under these settings could
    /// not.
    pub fn needs_resweep(&self, new: &Settings) -> bool {
        let before = &self.discovery;
        let after = &new.discovery;

        let adds_credential = new.snmp.iter().any(|entry| !self.sends_all_of(entry));
        // A read offers a device only the user that it last accepted. If that user is gone there, only a sweep can find
        // another one.
        let is_user = |entry: &SnmpEntry| entry.credential.community().is_none();
        let removes_user = self.snmp.iter().any(|old| is_user(old) && !new.sends_all_of(old));
        let needs_other_user = removes_user && new.snmp.iter().any(is_user);

        let adds_web_port = new.http.ports.iter().any(|port| !self.http.ports.contains(port));
        let adds_web_probes = after.without_snmp && (!before.without_snmp || adds_web_port);

        adds_credential || needs_other_user || adds_web_probes || before.port != after.port
    }

    /// Whether these settings send an entry's credential wherever the entry does.
    fn sends_all_of(&self, entry: &SnmpEntry) -> bool {
        let same = self.snmp.iter().filter(|own| own.credential.includes(&entry.credential));
        entry.scope.is_within(same.map(|own| &own.scope))
    }

    /// The addresses that a sweep of the same segments probes under `new`, but not under these settings.
    pub fn added_addresses(&self, new: &Settings) -> Vec<IpNet> {
        let before = &self.discovery;
        let after = &new.discovery;

        // When a prefix becomes part of a range, its network and broadcast address become hosts.
        let has_more_hosts = |part: &&Segment| {
            let was_there = |old: &Segment| old.prefix == part.prefix && old.zone == part.zone;
            part.range.is_some()
                && part.prefix.prefix_len() < 31
                && before.segments.iter().any(was_there)
                && !before.is_in_range(&part.zone, &part.prefix)
        };
        let edges = |part: &Segment| [part.prefix.network(), part.prefix.broadcast()].map(IpNet::from);
        let mut added: Vec<IpNet> = after.segments.iter().filter(has_more_hosts).flat_map(edges).collect();

        let excluded = IpSet::of(&after.exclude);
        before.exclude.iter().for_each(|old| excluded.subtract_from(*old, &mut added));
        added
    }

    /// Whether `new` queries devices in the same way as these settings. Running sweeps then continue, and no
    /// SNMPv3 user is tried again.
    pub fn queries_like(&self, new: &Settings) -> bool {
        let before = &self.discovery;
        let after = &new.discovery;

        self.snmp == new.snmp
            && before.port == after.port
            && before.hops == after.hops
            && before.without_snmp == after.without_snmp
            && (!after.without_snmp || self.http.ports == new.http.ports)
    }

    /// Notes for the operator about applying `new` over these settings, shown beside the changes. `asked` is the
    /// upstream mode that a job of the Web Admin last set; empty if none did.
    pub fn notes(&self, new: &Settings, asked: &str) -> Vec<String> {
        let mut notes = Vec::new();

        if self.discovery.paused && !new.discovery.paused {
            notes.push("note: this ends the pause, so the search continues".to_owned());
        }

        let is_mail = |notify: &NotifyTarget| matches!(notify, NotifyTarget::Mail(_));
        if new.mail.is_none() && new.targets().any(is_mail) {
            notes.push(format!("note: nobody gets mail until {MAIL_IS_SET}"));
        }

        if new.targets().any(|target| new.masks_for(target) && !self.masks_for(target)) {
            let reach = if new.remote.private_targets {
                String::new()
            } else {
                format!(", and need public addresses unless it {ALLOWS_PRIVATE_TARGETS}")
            };
            notes.push(format!(
                "note: webhooks and mail from the Web Admin follow the site's privacy settings{reach}"
            ));
        }

        if self.discovery.hops.is_none()
            && let Some(hops) = new.discovery.hops
        {
            let and_routers = if hops == 0 { "" } else { ", and those that routers name" };
            let becomes = match new.discovery.accept {
                AcceptPolicy::Ask => format!("are listed {BY_SEGMENTS_COMMAND} for you to accept"),
                AcceptPolicy::Private | AcceptPolicy::All => {
                    "are swept, too: `quire segments` lists them".to_owned()
                }
            };
            notes.push(format!("note: {SEGMENTS_ON} {OF_THE_NODES} own links{and_routers} {becomes}"));
        }

        let mode = new.upstream.mode;
        if !asked.is_empty() && asked != mode.as_str() {
            let word = if mode == UpstreamMode::Service { "on" } else { "off" };
            notes.push(format!(
                "note: the link to the Web Admin stays in {asked} mode: {JOB_OVERRIDES_MODE}; \
                 `quire-admin job SITE service-mode {word}` changes it"
            ));
        }

        notes
    }

    /// One line for each change that applying `new` over these settings would make.
    pub fn changes(&self, new: &Settings) -> Vec<String> {
        let Settings {
            discovery,
            metering,
            snmp,
            http,
            http_logins,
            alerts,
            builtin_alerts,
            default_targets,
            recipients,
            console_url,
            placements,
            mail,
            upstream,
            remote,
            privacy,
            update,
            exposure: ExposureSettings { check },
            remove_after_ms,
            provenance: _,
        } = new;

        let mut changes = Vec::new();
        diff_discovery(&self.discovery, discovery, &mut changes);
        diff_metering(&self.metering, metering, &mut changes);
        diff_credentials(&self.snmp, snmp, &mut changes);
        diff_http(&self.http, http, &mut changes);
        diff_logins(&self.http_logins, http_logins, &mut changes);

        diff_alerts(&self.alerts, alerts, &mut changes);
        diff_value("alerts.builtin", self.builtin_alerts, builtin_alerts, &mut changes);
        if self.default_targets != *default_targets {
            changes.push("alerts: the default targets changed".to_owned());
        }
        if self.recipients != *recipients {
            changes.push("alerts: the recipients changed".to_owned());
        }
        let url = |url: &Option<String>| url.as_deref().unwrap_or("none").to_owned();
        diff_value("alerts.console_url", url(&self.console_url), url(console_url), &mut changes);

        diff_placements(&self.placements, placements, &mut changes);
        diff_mail(self.mail.as_ref(), mail.as_ref(), &mut changes);
        diff_upstream(&self.upstream, upstream, &mut changes);
        diff_remote(&self.remote, remote, &mut changes);
        diff_update(&self.update, update, &mut changes);
        diff_privacy(&self.privacy, privacy, &mut changes);
        diff_value("exposure.check", self.exposure.check, check, &mut changes);

        let delay = |after_ms: Option<u64>| after_ms.map_or_else(|| "never".to_owned(), format_duration_ms);
        diff_value(
            "cluster.remove_after",
            delay(self.remove_after_ms),
            delay(*remove_after_ms),
            &mut changes,
        );
        changes
    }
}

fn diff_discovery(old: &DiscoverySettings, new: &DiscoverySettings, changes: &mut Vec<String>) {
    let DiscoverySettings {
        segments,
        labels,
        rules,
        hops,
        accept,
        exclude,
        hide,
        paused,
        schedule,
        between_sweeps,
        silent_every_ms,
        rate,
        rate_per,
        local,
        port,
        without_snmp,
        ping,
        dscp,
        hints,
    } = new;

    diff_sets(phrase::SEGMENT, &segment_labels(&old.segments), &segment_labels(segments), changes);
    changes.extend(old.labels.changes(labels));
    changes.extend(old.rules.changes(rules));

    let limit = |hops: Option<u32>| hops.map_or_else(|| "unset".to_owned(), |hops| hops.to_string());
    diff_value("discovery.hops", limit(old.hops), limit(*hops), changes);
    diff_value("discovery.accept", old.accept.as_str(), accept.as_str(), changes);
    diff_sets(phrase::EXCLUSION, &texts(&old.exclude), &texts(exclude), changes);
    diff_sets(phrase::HIDDEN_PREFIX, &texts(&old.hide), &texts(hide), changes);

    diff_value("discovery.paused", old.paused, paused, changes);
    diff_value("discovery.schedule", &old.schedule, schedule, changes);
    diff_value("discovery.between_sweeps", old.between_sweeps, between_sweeps, changes);
    diff_value("discovery.time_zone", old.schedule.time_zone().name(), schedule.time_zone().name(), changes);
    let period = |every_ms: Option<u64>| every_ms.map_or_else(|| "sweep".to_owned(), format_duration_ms);
    diff_value("discovery.silent_every", period(old.silent_every_ms), period(*silent_every_ms), changes);
    diff_value("discovery.rate", old.rate, rate, changes);
    diff_value("discovery.rate_per", old.rate_per.as_str(), rate_per.as_str(), changes);
    diff_value("discovery.local", old.local, local, changes);
    diff_value("discovery.port", old.port, port, changes);
    diff_value("discovery.without_snmp", old.without_snmp, without_snmp, changes);
    diff_value("discovery.ping", old.ping, ping, changes);
    diff_value("discovery.dscp", old.dscp, dscp, changes);
    diff_hints(&old.hints, hints, changes);
}

fn diff_hints(old: &HintSettings, new: &HintSettings, changes: &mut Vec<String>) {
    // `words` covers the sources.
    let HintSettings { sources: _, routers, trap_port } = new;
    let list = |words: Vec<&str>| if words.is_empty() { "none".to_owned() } else { words.join(", ") };

    diff_value("discovery.hints", list(old.words()), list(new.words()), changes);
    diff_sets("router", &texts(&old.routers), &texts(routers), changes);
    diff_value("discovery.trap_port", old.trap_port, trap_port, changes);
}

fn diff_metering(old: &MeteringSettings, new: &MeteringSettings, changes: &mut Vec<String>) {
    let MeteringSettings { every_ms, expire_after_ms, hours, status_every_ms } = new;

    diff_duration("metering.every", old.every_ms, *every_ms, changes);
    diff_duration("metering.expire_after", old.expire_after_ms, *expire_after_ms, changes);
    diff_value("metering.hours", &old.hours, hours, changes);

    let status = |every_ms: Option<u64>| every_ms.map_or_else(|| "off".to_owned(), format_duration_ms);
    diff_value("metering.status_every", status(old.status_every_ms), status(*status_every_ms), changes);
}

fn diff_http(old: &HttpSettings, new: &HttpSettings, changes: &mut Vec<String>) {
    let HttpSettings { ports, chromium } = new;

    diff_value("http.ports", format!("{:?}", old.ports), format!("{ports:?}"), changes);
    diff_value("http.chromium", old.chromium, chromium, changes);
}

fn diff_upstream(old: &UpstreamSettings, new: &UpstreamSettings, changes: &mut Vec<String>) {
    let UpstreamSettings { mode, check_in_ms } = new;

    diff_value("upstream.mode", old.mode.as_str(), mode.as_str(), changes);
    diff_duration("upstream.check_in", old.check_in_ms, *check_in_ms, changes);
}

fn diff_remote(old: &RemoteSettings, new: &RemoteSettings, changes: &mut Vec<String>) {
    // `may_lift` covers the ignored fields.
    let RemoteSettings { deny, private_targets, is_set: _, may_lift_exclude: _, may_lift_hide: _ } = new;
    let may_lift = |remote: &RemoteSettings| match remote.is_set {
        true => word_list(&remote.may_lift()),
        false => "unset".to_owned(),
    };

    diff_value("remote.deny", word_list(&old.deny), word_list(deny), changes);
    diff_value("remote.may_lift", may_lift(old), may_lift(new), changes);
    diff_value("remote.private_targets", old.private_targets, private_targets, changes);
}

fn diff_update(old: &UpdateSettings, new: &UpdateSettings, changes: &mut Vec<String>) {
    let UpdateSettings { window, rate } = new;

    diff_value("update.window", &old.window, window, changes);
    diff_value("update.rate", old.rate, rate, changes);
}

fn diff_privacy(old: &PrivacySettings, new: &PrivacySettings, changes: &mut Vec<String>) {
    // `words` covers the ignored fields.
    let PrivacySettings { send_display, send_exposure, name: _, location: _, address: _, mac: _ } = new;

    diff_value("privacy.mask", word_list(&old.words()), word_list(&new.words()), changes);
    diff_value("privacy.send_display", old.send_display, send_display, changes);
    diff_value("privacy.send_exposure", old.send_exposure, send_exposure, changes);
}

fn word_list(words: &[impl Display]) -> String {
    let words: Vec<String> = words.iter().map(ToString::to_string).collect();
    format!("{words:?}")
}

fn diff_value(key: &str, old: impl Display, new: impl Display, changes: &mut Vec<String>) {
    let old = old.to_string();
    let new = new.to_string();
    if old != new {
        changes.push(format!("{key}: {old} -> {new}"));
    }
}

fn diff_duration(key: &str, old_ms: u64, new_ms: u64, changes: &mut Vec<String>) {
    diff_value(key, format_duration_ms(old_ms), format_duration_ms(new_ms), changes);
}

fn texts(items: impl IntoIterator<Item = impl Display>) -> BTreeSet<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}

fn segment_labels(segments: &[Segment]) -> BTreeSet<String> {
    let label = |segment: &Segment| match segment.zone.as_str() {
        ANY_ZONE => segment.name(),
        zone => format!("{} in zone {zone}", segment.name()),
    };
    segments.iter().map(label).collect()
}

fn diff_sets(what: &str, old: &BTreeSet<String>, new: &BTreeSet<String>, changes: &mut Vec<String>) {
    changes.extend(new.difference(old).map(|item| format!("{what} {ADDED}: {item}")));
    changes.extend(old.difference(new).map(|item| format!("{what} {REMOVED}: {item}")));
}

/// Describes an entry without its secrets.
fn describe(entry: &SnmpEntry) -> String {
    let credential = describe_credential(&entry.credential);
    if entry.scope.is_limited() { format!("{credential} for {}", entry.scope) } else { credential }
}

fn describe_credential(credential: &SnmpCredential) -> String {
    match credential {
        SnmpCredential::V1(_) => "v1 community".to_owned(),
        SnmpCredential::V2c(_) => "v2c community".to_owned(),
        SnmpCredential::OnlyV2c(_) => "v2c community without v1".to_owned(),
        SnmpCredential::V3(user) => {
            let auth = user.auth.as_ref().map_or("no authentication", |(kind, _)| kind.word());
            let privacy = user.privacy.as_ref().map_or("no privacy", |(kind, _)| kind.word());
            let extension = match user.extension {
                KeyExtension::Blumenthal => "",
                KeyExtension::Reeder => ", reeder",
            };
            let context = if user.context.is_empty() { "" } else { ", context " };
            format!("v3 user {} ({auth}, {privacy}{extension}{context}{})", user.user, user.context)
        }
    }
}

fn diff_credentials(old: &[SnmpEntry], new: &[SnmpEntry], changes: &mut Vec<String>) {
    // No one set the default credentials, so they count as none.
    let by_default = super::credentials::defaults();
    let old: &[SnmpEntry] = if old == by_default { &[] } else { old };
    let new: &[SnmpEntry] = if new == by_default { &[] } else { new };

    for n in 0..old.len().max(new.len()) {
        let number = n + 1;
        match (old.get(n), new.get(n)) {
            (Some(old), None) => changes.push(format!("snmp[{number}] {REMOVED}: {}", describe(old))),
            (None, Some(new)) => changes.push(format!("snmp[{number}] {ADDED}: {}", describe(new))),
            (Some(old), Some(new)) if describe(old) != describe(new) => {
                changes.push(format!("snmp[{number}]: {} -> {}", describe(old), describe(new)));
            }
            (Some(old), Some(new)) if old != new => {
                changes
                    .push(format!("snmp[{number}]: secret or permission of the {} changed", describe(new)));
            }
            _ => {}
        }
    }
}

fn diff_logins(old: &[HttpLogin], new: &[HttpLogin], changes: &mut Vec<String>) {
    let before = old.iter().map(HttpLogin::label).collect();
    let after = new.iter().map(HttpLogin::label).collect();

    diff_sets(phrase::LOGIN, &before, &after, changes);
    if before == after && old != new {
        changes.push("http_login: a password or the order changed".to_owned());
    }
}

fn diff_placements(old: &[Placement], new: &[Placement], changes: &mut Vec<String>) {
    let before = old.iter().map(Placement::label).collect();
    let after = new.iter().map(Placement::label).collect();

    diff_sets(phrase::PLACEMENT, &before, &after, changes);
    if before == after && old != new {
        changes.push("placement: the order changed".to_owned());
    }
}

fn diff_alerts(old: &[AlertRule], new: &[AlertRule], changes: &mut Vec<String>) {
    let names = |rules: &[AlertRule]| texts(rules.iter().map(|rule| &rule.name));
    let count_before = changes.len();

    diff_sets(phrase::ALERT, &names(old), &names(new), changes);
    for rule in new {
        if old.iter().any(|before| before.name == rule.name && before != rule) {
            changes.push(format!("{} {CHANGED}: {}", phrase::ALERT, rule.name));
        }
    }

    if changes.len() == count_before && old != new {
        changes.push("alert: order changed".to_owned());
    }
}

fn diff_mail(old: Option<&MailSettings>, new: Option<&MailSettings>, changes: &mut Vec<String>) {
    let relay = |mail: Option<&MailSettings>| {
        mail.map_or_else(|| "none".to_owned(), |mail| format!("{}:{}", mail.host, mail.port))
    };
    let count_before = changes.len();

    diff_value("mail.relay", relay(old), relay(new), changes);
    if changes.len() == count_before && old != new {
        changes.push("mail: sender, protection or login changed".to_owned());
    }
}
