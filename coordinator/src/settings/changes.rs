//! Comparison of two settings: the list of changes for the operator and the audit log, and their effect on
//! sweeps. No message contains a secret.
//!
//! New credentials, another port, lifted exclusions and `without_snmp` start a sweep of everything at once
//! ([`Settings::needs_resweep`]), because the operator who applies them waits for the result, and the next scheduled
//! sweep may be days away. Settings that change how devices are queried restart the running sweeps
//! ([`Settings::queries_like`]).

use std::collections::BTreeSet;
use std::fmt::Display;

use ipnet::IpNet;
use quire_proto::id::ANY_ZONE;

use super::{
    AcceptPolicy, DiscoverySettings, KeyExtension, MailSettings, MeteringSettings, NotifyTarget, Placement,
    Segment, Settings, SnmpCredential, UpstreamMode, format_duration_ms,
};

impl Settings {
    /// Whether a sweep under `new` may find devices in the same segments that one under these settings could
    /// not.
    pub fn needs_resweep(&self, new: &Settings) -> bool {
        let before = &self.discovery;
        let after = &new.discovery;

        let adds_credential = new.snmp.iter().any(|credential| !self.snmp.contains(credential));
        // A read offers a device only the user that it last accepted. If that user is gone, only a sweep can find
        // another one.
        let is_user = |credential: &SnmpCredential| credential.community().is_none();
        let removes_user = self.snmp.iter().any(|old| is_user(old) && !new.snmp.contains(old));
        let needs_other_user = removes_user && new.snmp.iter().any(is_user);

        // When a prefix becomes part of a range, its network and broadcast address become hosts.
        let has_more_hosts = |part: &Segment| {
            let was_there = |old: &Segment| old.prefix == part.prefix && old.zone == part.zone;
            part.range.is_some()
                && part.prefix.prefix_len() < 31
                && before.segments.iter().any(was_there)
                && !before.is_in_range(&part.zone, &part.prefix)
        };
        let is_still_excluded = |old: &IpNet| after.exclude.iter().any(|exclusion| exclusion.contains(old));
        let adds_addresses =
            after.segments.iter().any(has_more_hosts) || !before.exclude.iter().all(is_still_excluded);

        let adds_web_port = new.http.ports.iter().any(|port| !self.http.ports.contains(port));
        let adds_web_probes = after.without_snmp && (!before.without_snmp || adds_web_port);

        adds_credential || needs_other_user || adds_addresses || adds_web_probes || before.port != after.port
    }

    /// Whether `new` queries devices in the same way as these settings. Running sweeps then continue, and no
    /// SNMPv3 user is tried again.
    pub fn queries_like(&self, new: &Settings) -> bool {
        let before = &self.discovery;
        let after = &new.discovery;

        self.snmp == new.snmp
            && before.segments == after.segments
            && before.exclude == after.exclude
            && before.port == after.port
            && before.hops == after.hops
            && before.without_snmp == after.without_snmp
            && (!after.without_snmp || self.http.ports == new.http.ports)
    }

    /// Notes for the operator about applying `new` over these settings, shown beside the changes. `asked` is the
    /// upstream mode that a job of the Web Admin last set; empty if none did.
    pub fn notes(&self, new: &Settings, asked: &str) -> Vec<String> {
        let mut notes = Vec::new();

        let is_mail = |notify: &NotifyTarget| matches!(notify, NotifyTarget::Mail(_));
        if new.mail.is_none() && new.targets().any(is_mail) {
            notes.push("note: nobody gets mail until [mail] names a relay and a sender".to_owned());
        }

        if new.targets().any(|target| new.masks_for(target) && !self.masks_for(target)) {
            let reach = if new.remote.private_targets {
                ""
            } else {
                ", and need public addresses unless it sets [remote] private_targets"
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
                AcceptPolicy::Ask => "are listed by `quire segments` for you to accept",
                AcceptPolicy::Private | AcceptPolicy::All => "are swept, too: `quire segments` lists them",
            };
            notes.push(format!("note: the segments on the nodes' own links{and_routers} {becomes}"));
        }

        let mode = new.upstream.mode;
        if !asked.is_empty() && asked != mode.as_str() {
            let word = if mode == UpstreamMode::Service { "on" } else { "off" };
            notes.push(format!(
                "note: the link to the Web Admin stays in {asked} mode: its job set that, and counts more than \
                 upstream.mode; `quire-admin job SITE service-mode {word}` changes it"
            ));
        }

        notes
    }

    /// One line for each change that applying `new` over these settings would make.
    pub fn changes(&self, new: &Settings) -> Vec<String> {
        let mut changes = Vec::new();
        diff_discovery(&self.discovery, &new.discovery, &mut changes);
        diff_metering(&self.metering, &new.metering, &mut changes);
        diff_credentials(&self.snmp, &new.snmp, &mut changes);
        diff_http(self, new, &mut changes);
        diff_logins(self, new, &mut changes);
        diff_alerts(self, new, &mut changes);
        diff_alerts_section(self, new, &mut changes);
        diff_placements(self, new, &mut changes);
        diff_mail(self.mail.as_ref(), new.mail.as_ref(), &mut changes);
        diff_value("upstream.mode", self.upstream.mode.as_str(), new.upstream.mode.as_str(), &mut changes);
        diff_duration("upstream.check_in", self.upstream.check_in_ms, new.upstream.check_in_ms, &mut changes);
        diff_site_sections(self, new, &mut changes);
        changes
    }
}

fn diff_discovery(old: &DiscoverySettings, new: &DiscoverySettings, changes: &mut Vec<String>) {
    diff_sets("segment", &segment_labels(&old.segments), &segment_labels(&new.segments), changes);
    changes.extend(old.labels.changes(&new.labels));

    let hops = |hops: Option<u32>| hops.map_or_else(|| "unset".to_owned(), |hops| hops.to_string());
    diff_value("discovery.hops", hops(old.hops), hops(new.hops), changes);
    diff_value("discovery.accept", old.accept.as_str(), new.accept.as_str(), changes);
    diff_sets("exclusion", &texts(&old.exclude), &texts(&new.exclude), changes);
    diff_sets("hidden prefix", &texts(&old.hide), &texts(&new.hide), changes);

    diff_value("discovery.schedule", &old.schedule, &new.schedule, changes);
    diff_value(
        "discovery.time_zone",
        old.schedule.time_zone().name(),
        new.schedule.time_zone().name(),
        changes,
    );
    diff_value("discovery.rate", old.rate, new.rate, changes);
    diff_value("discovery.rate_per", old.rate_per.as_str(), new.rate_per.as_str(), changes);
    diff_value("discovery.local", old.local, new.local, changes);
    diff_value("discovery.port", old.port, new.port, changes);
    diff_value("discovery.without_snmp", old.without_snmp, new.without_snmp, changes);
    diff_value("discovery.ping", old.ping, new.ping, changes);

    let sources = |words: Vec<&str>| if words.is_empty() { "none".to_owned() } else { words.join(", ") };
    diff_value("discovery.hints", sources(old.hints.words()), sources(new.hints.words()), changes);
    let routers = |hints: &super::HintSettings| hints.routers.iter().map(ToString::to_string).collect();
    diff_sets("router", &routers(&old.hints), &routers(&new.hints), changes);
    diff_value("discovery.trap_port", old.hints.trap_port, new.hints.trap_port, changes);
}

fn diff_metering(old: &MeteringSettings, new: &MeteringSettings, changes: &mut Vec<String>) {
    diff_duration("metering.every", old.every_ms, new.every_ms, changes);
    diff_duration("metering.expire_after", old.expire_after_ms, new.expire_after_ms, changes);
    diff_value("metering.hours", &old.hours, &new.hours, changes);

    let status = |every_ms: Option<u64>| every_ms.map_or_else(|| "off".to_owned(), format_duration_ms);
    diff_value("metering.status_every", status(old.status_every_ms), status(new.status_every_ms), changes);
}

fn diff_http(old: &Settings, new: &Settings, changes: &mut Vec<String>) {
    diff_value("http.ports", format!("{:?}", old.http.ports), format!("{:?}", new.http.ports), changes);
    diff_value("http.chromium", old.http.chromium, new.http.chromium, changes);
}

fn diff_site_sections(old: &Settings, new: &Settings, changes: &mut Vec<String>) {
    let list = |words: &[&str]| format!("{words:?}");
    let may_lift = |settings: &Settings| match settings.remote.is_set {
        true => list(&settings.remote.may_lift()),
        false => "unset".to_owned(),
    };

    diff_value("remote.deny", list(&old.remote.deny), list(&new.remote.deny), changes);
    diff_value("remote.may_lift", may_lift(old), may_lift(new), changes);
    diff_value("update.window", &old.update.window, &new.update.window, changes);
    diff_value("update.rate", old.update.rate, new.update.rate, changes);
    diff_value("remote.private_targets", old.remote.private_targets, new.remote.private_targets, changes);
    diff_value("privacy.mask", list(&old.privacy.words()), list(&new.privacy.words()), changes);
    diff_value("privacy.send_exposure", old.privacy.send_exposure, new.privacy.send_exposure, changes);
    diff_value("exposure.check", old.exposure.check, new.exposure.check, changes);

    let removal = |after_ms: Option<u64>| after_ms.map_or_else(|| "never".to_owned(), format_duration_ms);
    diff_value("cluster.remove_after", removal(old.remove_after_ms), removal(new.remove_after_ms), changes);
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

fn texts(items: &[impl Display]) -> BTreeSet<String> {
    items.iter().map(ToString::to_string).collect()
}

fn segment_labels(segments: &[Segment]) -> BTreeSet<String> {
    let label = |segment: &Segment| match segment.zone.as_str() {
        ANY_ZONE => segment.name(),
        zone => format!("{} in zone {zone}", segment.name()),
    };
    segments.iter().map(label).collect()
}

fn diff_sets(what: &str, old: &BTreeSet<String>, new: &BTreeSet<String>, changes: &mut Vec<String>) {
    changes.extend(new.difference(old).map(|item| format!("{what} added: {item}")));
    changes.extend(old.difference(new).map(|item| format!("{what} removed: {item}")));
}

/// Describes a credential without its secrets.
fn describe(credential: &SnmpCredential) -> String {
    match credential {
        SnmpCredential::V1(_) => "v1 community".to_owned(),
        SnmpCredential::V2c(_) => "v2c community".to_owned(),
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

fn diff_credentials(old: &[SnmpCredential], new: &[SnmpCredential], changes: &mut Vec<String>) {
    // No one set the default credentials, so they count as none.
    let by_default = super::credentials::defaults();
    let old: &[SnmpCredential] = if old == by_default { &[] } else { old };
    let new: &[SnmpCredential] = if new == by_default { &[] } else { new };

    for n in 0..old.len().max(new.len()) {
        let number = n + 1;
        match (old.get(n), new.get(n)) {
            (Some(old), None) => changes.push(format!("snmp[{number}] removed: {}", describe(old))),
            (None, Some(new)) => changes.push(format!("snmp[{number}] added: {}", describe(new))),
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

fn diff_logins(old: &Settings, new: &Settings, changes: &mut Vec<String>) {
    let names = |settings: &Settings| -> BTreeSet<String> {
        settings.http_logins.iter().map(super::HttpLogin::label).collect()
    };
    let before = names(old);
    let after = names(new);

    diff_sets("login", &before, &after, changes);
    if before == after && old.http_logins != new.http_logins {
        changes.push("http_login: a password or the order changed".to_owned());
    }
}

fn diff_placements(old: &Settings, new: &Settings, changes: &mut Vec<String>) {
    let labels = |settings: &Settings| settings.placements.iter().map(Placement::label).collect();
    let before = labels(old);
    let after = labels(new);

    diff_sets("placement", &before, &after, changes);
    if before == after && old.placements != new.placements {
        changes.push("placement: the order changed".to_owned());
    }
}

fn diff_alerts(old: &Settings, new: &Settings, changes: &mut Vec<String>) {
    let names = |settings: &Settings| -> BTreeSet<String> {
        settings.alerts.iter().map(|rule| rule.name.clone()).collect()
    };
    let count_before = changes.len();

    diff_sets("alert", &names(old), &names(new), changes);
    for rule in &new.alerts {
        if old.alerts.iter().any(|before| before.name == rule.name && before != rule) {
            changes.push(format!("alert changed: {}", rule.name));
        }
    }

    if changes.len() == count_before && old.alerts != new.alerts {
        changes.push("alert: order changed".to_owned());
    }
}

fn diff_alerts_section(old: &Settings, new: &Settings, changes: &mut Vec<String>) {
    diff_value("alerts.builtin", old.builtin_alerts, new.builtin_alerts, changes);
    if old.default_targets != new.default_targets {
        changes.push("alerts: the default targets changed".to_owned());
    }

    let url = |settings: &Settings| settings.console_url.as_deref().unwrap_or("none").to_owned();
    diff_value("alerts.console_url", url(old), url(new), changes);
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
