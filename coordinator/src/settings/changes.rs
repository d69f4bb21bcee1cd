//! Comparison of two settings: the list of changes for the operator and the audit log, and their effect on
//! sweeps. No message contains a secret.
//!
//! New credentials, another port, lifted exclusions and `without_snmp` start a sweep of everything at once
//! ([`Settings::needs_resweep`]): the operator who applies them waits for the result, and the next scheduled
//! sweep may be days away. Settings that change how devices are queried start running sweeps over
//! ([`Settings::queries_like`]).

use std::collections::BTreeSet;
use std::fmt::Display;

use ipnet::IpNet;
use quire_proto::id::ANY_ZONE;

use super::{
    AcceptPolicy, KeyExtension, MailSettings, NotifyTarget, Placement, Segment, Settings, SnmpCredential,
    format_duration_ms,
};

impl Settings {
    /// Whether a sweep under `new` may find devices in the same segments that one under these settings could
    /// not.
    pub fn needs_resweep(&self, new: &Settings) -> bool {
        let (old_d, new_d) = (&self.discovery, &new.discovery);
        let still = |old: &IpNet| new_d.exclude.iter().any(|exclusion| exclusion.contains(old));
        // Network and broadcast address of a prefix that is a range now.
        let has_more_hosts = |part: &Segment| {
            let was_there = |old: &Segment| old.prefix == part.prefix && old.zone == part.zone;
            part.range.is_some()
                && part.prefix.prefix_len() < 31
                && old_d.segments.iter().any(was_there)
                && !old_d.is_in_range(&part.zone, &part.prefix)
        };
        // A read offers a device only the user that it let in last: whose user is gone waits for a sweep to find another.
        let is_user = |credential: &&SnmpCredential| credential.community().is_none();
        let has_lost = self.snmp.iter().filter(is_user).any(|user| !new.snmp.contains(user));
        let has_more_web_ports = new.http.ports.iter().any(|port| !self.http.ports.contains(port));
        new.snmp.iter().any(|credential| !self.snmp.contains(credential))
            || has_lost && new.snmp.iter().any(|credential| is_user(&credential))
            || new_d.segments.iter().any(has_more_hosts)
            || old_d.port != new_d.port
            || new_d.without_snmp && (!old_d.without_snmp || has_more_web_ports)
            || !old_d.exclude.iter().all(still)
    }

    /// Whether `new` queries devices in the same way as these settings. Running sweeps then continue, and no
    /// SNMPv3 user is tried again.
    pub fn queries_like(&self, new: &Settings) -> bool {
        let (old_d, new_d) = (&self.discovery, &new.discovery);
        (&self.snmp, &old_d.segments, &old_d.exclude) == (&new.snmp, &new_d.segments, &new_d.exclude)
            && (old_d.port, old_d.hops, old_d.without_snmp) == (new_d.port, new_d.hops, new_d.without_snmp)
            && (!new_d.without_snmp || self.http.ports == new.http.ports)
    }

    /// What to know beside the changes before `new` is applied over these. `asked` is the mode that the Web Admin's last
    /// job about it set, empty for none.
    pub fn notes(&self, new: &Settings, asked: &str) -> Vec<String> {
        let mut said = Vec::new();
        let mail = |notify: &NotifyTarget| matches!(notify, NotifyTarget::Mail(_));
        if new.mail.is_none() && new.alerts.iter().any(|rule| rule.notify.iter().any(mail)) {
            said.push("note: nobody gets mail until [mail] names a relay and a sender".to_owned());
        }
        if new.targets().any(|target| new.masks_for(target) && !self.masks_for(target)) {
            let reach = if new.remote.private_targets {
                ""
            } else {
                ", and need public addresses unless it sets [remote] private_targets"
            };
            said.push(format!(
                "note: webhooks and mail from the Web Admin follow the site's privacy settings{reach}"
            ));
        }
        if let (None, Some(hops)) = (self.discovery.hops, new.discovery.hops) {
            let and_routers = if hops == 0 { "" } else { ", and those that routers name" };
            let becomes = match new.discovery.accept {
                AcceptPolicy::Ask => "are listed by `quire segments` for you to accept",
                AcceptPolicy::Private | AcceptPolicy::All => "are swept, too: `quire segments` lists them",
            };
            said.push(format!("note: the segments on the nodes' own links{and_routers} {becomes}"));
        }
        let mode = new.upstream.mode.as_str();
        if !asked.is_empty() && asked != mode {
            let word = if mode == "service" { "on" } else { "off" };
            said.push(format!(
                "note: the link to the Web Admin stays in {asked} mode: its job set that, and counts more than \
                 upstream.mode; `quire-admin job SITE service-mode {word}` changes it"
            ));
        }
        said
    }

    /// What applying `new` over these would change; empty when nothing.
    pub fn changes(&self, new: &Settings) -> Vec<String> {
        let mut said = Vec::new();
        let (old_d, new_d) = (&self.discovery, &new.discovery);
        diff_sets("segment", &labels(&old_d.segments), &labels(&new_d.segments), &mut said);
        said.extend(old_d.labels.changes(&new_d.labels));
        let hops = |hops: Option<u32>| hops.map_or_else(|| "unset".to_owned(), |hops| hops.to_string());
        diff_value("discovery.hops", hops(old_d.hops), hops(new_d.hops), &mut said);
        diff_value("discovery.accept", old_d.accept.as_str(), new_d.accept.as_str(), &mut said);
        diff_sets("exclusion", &texts(&old_d.exclude), &texts(&new_d.exclude), &mut said);
        diff_sets("hidden prefix", &texts(&old_d.hide), &texts(&new_d.hide), &mut said);
        diff_value("discovery.schedule", &old_d.schedule, &new_d.schedule, &mut said);
        let (old_zone, new_zone) = (old_d.schedule.time_zone(), new_d.schedule.time_zone());
        diff_value("discovery.time_zone", old_zone.name(), new_zone.name(), &mut said);
        diff_value("discovery.rate", old_d.rate, new_d.rate, &mut said);
        diff_value("discovery.rate_per", old_d.rate_per.as_str(), new_d.rate_per.as_str(), &mut said);
        diff_value("discovery.local", old_d.local, new_d.local, &mut said);
        diff_value("discovery.port", old_d.port, new_d.port, &mut said);
        diff_value("discovery.without_snmp", old_d.without_snmp, new_d.without_snmp, &mut said);
        let sources = |words: Vec<&str>| if words.is_empty() { "none".to_owned() } else { words.join(", ") };
        diff_value("discovery.hints", sources(old_d.hints.words()), sources(new_d.hints.words()), &mut said);
        let routers = |hints: &super::HintSettings| hints.routers.iter().map(ToString::to_string).collect();
        diff_sets("router", &routers(&old_d.hints), &routers(&new_d.hints), &mut said);
        diff_value("discovery.trap_port", old_d.hints.trap_port, new_d.hints.trap_port, &mut said);
        let (old_m, new_m) = (&self.metering, &new.metering);
        diff_value(
            "metering.every",
            format_duration_ms(old_m.every_ms),
            format_duration_ms(new_m.every_ms),
            &mut said,
        );
        diff_value(
            "metering.expire_after",
            format_duration_ms(old_m.expire_after_ms),
            format_duration_ms(new_m.expire_after_ms),
            &mut said,
        );
        diff_value("metering.hours", &old_m.hours, &new_m.hours, &mut said);
        let status = |every_ms: Option<u64>| every_ms.map_or_else(|| "off".to_owned(), format_duration_ms);
        diff_value(
            "metering.status_every",
            status(old_m.status_every_ms),
            status(new_m.status_every_ms),
            &mut said,
        );
        credentials(&self.snmp, &new.snmp, &mut said);
        diff_value(
            "http.ports",
            format!("{:?}", self.http.ports),
            format!("{:?}", new.http.ports),
            &mut said,
        );
        diff_value("http.chromium", self.http.chromium, new.http.chromium, &mut said);
        logins(self, new, &mut said);
        alerts(self, new, &mut said);
        diff_value("alerts.builtin", self.builtin_alerts, new.builtin_alerts, &mut said);
        placements(self, new, &mut said);
        mail(self.mail.as_ref(), new.mail.as_ref(), &mut said);
        diff_value("upstream.mode", self.upstream.mode.as_str(), new.upstream.mode.as_str(), &mut said);
        let (old_u, new_u) = (self.upstream.check_in_ms, new.upstream.check_in_ms);
        diff_value("upstream.check_in", format_duration_ms(old_u), format_duration_ms(new_u), &mut said);
        site_sections(self, new, &mut said);
        said
    }
}

fn site_sections(old: &Settings, new: &Settings, said: &mut Vec<String>) {
    let list = |words: &[&str]| format!("{words:?}");
    let may_lift = |settings: &Settings| match settings.remote.is_set {
        true => list(&settings.remote.may_lift()),
        false => "unset".to_owned(),
    };
    diff_value("remote.deny", list(&old.remote.deny), list(&new.remote.deny), said);
    diff_value("remote.may_lift", may_lift(old), may_lift(new), said);
    diff_value("update.window", &old.update.window, &new.update.window, said);
    diff_value("update.rate", old.update.rate, new.update.rate, said);
    diff_value("remote.private_targets", old.remote.private_targets, new.remote.private_targets, said);
    diff_value("privacy.mask", list(&old.privacy.words()), list(&new.privacy.words()), said);
    diff_value("privacy.send_exposure", old.privacy.send_exposure, new.privacy.send_exposure, said);
    diff_value("exposure.check", old.exposure.check, new.exposure.check, said);
}

fn diff_value(key: &str, old: impl Display, new: impl Display, said: &mut Vec<String>) {
    let (old, new) = (old.to_string(), new.to_string());
    if old != new {
        said.push(format!("{key}: {old} -> {new}"));
    }
}

fn texts(items: &[impl Display]) -> BTreeSet<String> {
    items.iter().map(ToString::to_string).collect()
}

fn labels(segments: &[Segment]) -> BTreeSet<String> {
    let label = |segment: &Segment| match segment.zone.as_str() {
        ANY_ZONE => segment.name(),
        zone => format!("{} in zone {zone}", segment.name()),
    };
    segments.iter().map(label).collect()
}

fn diff_sets(what: &str, old: &BTreeSet<String>, new: &BTreeSet<String>, said: &mut Vec<String>) {
    said.extend(new.difference(old).map(|item| format!("{what} added: {item}")));
    said.extend(old.difference(new).map(|item| format!("{what} removed: {item}")));
}

/// A credential without its secrets.
fn label(credential: &SnmpCredential) -> String {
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

fn credentials(old: &[SnmpCredential], new: &[SnmpCredential], said: &mut Vec<String>) {
    // What is tried where the settings name none, nobody has set.
    let by_default = super::credentials::defaults();
    let old: &[SnmpCredential] = if old == by_default { &[] } else { old };
    let new: &[SnmpCredential] = if new == by_default { &[] } else { new };
    for n in 0..old.len().max(new.len()) {
        let place = n + 1;
        match (old.get(n), new.get(n)) {
            (Some(old), None) => said.push(format!("snmp[{place}] removed: {}", label(old))),
            (None, Some(new)) => said.push(format!("snmp[{place}] added: {}", label(new))),
            (Some(old), Some(new)) if label(old) != label(new) => {
                said.push(format!("snmp[{place}]: {} -> {}", label(old), label(new)));
            }
            (Some(old), Some(new)) if old != new => {
                said.push(format!("snmp[{place}]: secret or permission of the {} changed", label(new)));
            }
            _ => {}
        }
    }
}

fn logins(old: &Settings, new: &Settings, said: &mut Vec<String>) {
    let names = |settings: &Settings| -> BTreeSet<String> {
        settings.http_logins.iter().map(super::HttpLogin::label).collect()
    };
    let (before, after) = (names(old), names(new));
    diff_sets("login", &before, &after, said);
    if before == after && old.http_logins != new.http_logins {
        said.push("http_login: a password or the order changed".to_owned());
    }
}

fn placements(old: &Settings, new: &Settings, said: &mut Vec<String>) {
    let labels = |settings: &Settings| settings.placements.iter().map(Placement::label).collect();
    let (before, after) = (labels(old), labels(new));
    diff_sets("placement", &before, &after, said);
    if before == after && old.placements != new.placements {
        said.push("placement: the order changed".to_owned());
    }
}

fn alerts(old: &Settings, new: &Settings, said: &mut Vec<String>) {
    let names = |settings: &Settings| -> BTreeSet<String> {
        settings.alerts.iter().map(|rule| rule.name.clone()).collect()
    };
    let before = said.len();
    diff_sets("alert", &names(old), &names(new), said);
    for rule in &new.alerts {
        let changed = old.alerts.iter().any(|before| before.name == rule.name && before != rule);
        said.extend(changed.then(|| format!("alert changed: {}", rule.name)));
    }
    if said.len() == before && old.alerts != new.alerts {
        said.push("alert: order changed".to_owned());
    }
}

fn mail(old: Option<&MailSettings>, new: Option<&MailSettings>, said: &mut Vec<String>) {
    let relay = |mail: Option<&MailSettings>| {
        mail.map_or_else(|| "none".to_owned(), |mail| format!("{}:{}", mail.host, mail.port))
    };
    let before = said.len();
    diff_value("mail.relay", relay(old), relay(new), said);
    if said.len() == before && old != new {
        said.push("mail: sender, protection or login changed".to_owned());
    }
}
