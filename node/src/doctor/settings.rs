//! Checks for settings that are valid but probably unintended. No finding quotes a secret.

use std::collections::BTreeSet;
use std::sync::Arc;

use ipnet::IpNet;
use quire_cluster::{Cluster, SettingsError};
use quire_coordinator::discovery::credential_scope::withheld_credentials;
use quire_coordinator::discovery::segments;
use quire_coordinator::planner;
use quire_coordinator::settings::{AuthProtocol, PrivProtocol, Segment, Settings, SnmpCredential};
use quire_coordinator::store::rows;
use quire_proto::id::ANY_ZONE;
use quire_proto::message::{self, SiteMessage};
use quire_proto::store::Member;

use super::{DoctorFinding, pluralize};

const CHECK: &str = "settings";

/// Checks the cluster's settings, as far as this node can unseal them.
pub(super) fn check(
    cluster: &Cluster,
    settings: &Result<Option<Arc<Settings>>, SettingsError>,
) -> Vec<DoctorFinding> {
    match settings {
        Err(error) => vec![DoctorFinding::problem(
            CHECK,
            message::settings_unusable(error),
            "apply the settings again, or upgrade this node",
        )],
        Ok(None) => vec![DoctorFinding::note(CHECK, message::no_settings(), "`quire settings apply FILE`")],
        Ok(Some(settings)) => {
            let view = cluster.view();
            let mut found = lint(settings, &ClusterNames::of(&rows::members(&view).unwrap_or_default()));

            for note in segments::warnings(&rows::segments(&view).unwrap_or_default(), &settings.discovery) {
                found.push(DoctorFinding::note(CHECK, note.what, note.fix).about(note.about));
            }
            for what in withheld_credentials(&view, settings).unwrap_or_default() {
                let fix = "`quire settings adopt`, if you agree with the Web Admin's choice";
                found.push(DoctorFinding::note(CHECK, what, fix));
            }
            found
        }
    }
}

/// The zones and nodes that the settings may refer to.
struct ClusterNames {
    /// The zones that have a node that collects.
    zones: BTreeSet<String>,
    nodes: BTreeSet<String>,
}

impl ClusterNames {
    fn of(members: &[Member]) -> ClusterNames {
        let collectors = members.iter().filter(|member| !member.witness);
        ClusterNames {
            zones: collectors.map(|member| member.zone.clone()).collect(),
            nodes: members.iter().map(|member| member.name.clone()).collect(),
        }
    }
}

fn lint(settings: &Settings, site: &ClusterNames) -> Vec<DoctorFinding> {
    let mut found = lint_discovery(settings, site);
    found.extend(lint_credentials(settings));
    for warning in settings.scope_warnings(Some(&site.zones)) {
        found.push(DoctorFinding::note(CHECK, warning.what, warning.fix).about(warning.about));
    }
    found.extend(lint_placements(settings, site));

    if found.is_empty() {
        let segments = pluralize(settings.discovery.entries().count() as u64, "network", "networks");
        let credentials = pluralize(settings.snmp.len() as u64, "SNMP credential", "SNMP credentials");
        found.push(DoctorFinding::ok(CHECK, format!("{segments}, {credentials}")));
    }
    found
}

fn lint_discovery(settings: &Settings, site: &ClusterNames) -> Vec<DoctorFinding> {
    let mut found = Vec::new();
    let discovery = &settings.discovery;
    if discovery.paused {
        found.push(DoctorFinding::note(CHECK, message::discovery_paused(), "`quire sweep --resume`"));
    }
    if discovery.segments.is_empty() && discovery.hops.is_none() {
        found.push(DoctorFinding::note(
            CHECK,
            message::no_networks(),
            "list the printers' networks in [discovery] segments",
        ));
    }

    let excluded = |part: &Segment| discovery.exclude.iter().any(|exclude| exclude.contains(&part.prefix));
    for parts in discovery.entries() {
        let Some(segment) = parts.first() else { continue };
        if parts.iter().all(excluded) {
            let fix = "take it out of [discovery] segments or exclude";
            found.push(
                DoctorFinding::note(CHECK, message::network_wholly_excluded(), fix).about(segment.name()),
            );
        }
        if segment.zone != ANY_ZONE && !site.zones.contains(&segment.zone) {
            let what = message::zone_without_node(&segment.zone);
            let fix = "start one with --zone, or correct the zone in [discovery] segments";
            found.push(DoctorFinding::problem(CHECK, what, fix).about(segment.name()));
        }
    }

    for segment in discovery.shadowed_entries().into_iter().filter_map(<[Segment]>::first) {
        let what = message::network_shadowed();
        let fix = "if it is another network, add its zone; otherwise remove it from [discovery] segments";
        found.push(DoctorFinding::problem(CHECK, what, fix).about(segment.name()));
    }

    for zone in discovery.rules.zone_names().filter(|zone| !site.zones.contains(*zone)) {
        let fix = "correct the name in [[zone]], or start a node with --zone";
        found.push(DoctorFinding::problem(CHECK, message::zone_settings_unused(zone), fix));
    }

    if discovery.rate == 0 || site.zones.iter().any(|zone| discovery.rate_in(zone) == 0) {
        let fix = "set a limit in [discovery] rate, unless the networks can take the load";
        found.push(DoctorFinding::note(CHECK, message::rate_unlimited(), fix));
    }
    found
}

fn lint_credentials(settings: &Settings) -> Vec<DoctorFinding> {
    let mut found = Vec::new();
    for (n, entry) in settings.snmp.iter().enumerate() {
        found.extend(describe_weak_usm(&entry.credential).map(|why| {
            let fix = "use sha256 and aes where the devices support them";
            DoctorFinding::note(CHECK, why, fix).about(format!("snmp[{}]", n + 1))
        }));
    }

    for (n, login) in settings.http_logins.iter().enumerate() {
        if !is_searched(settings, &login.segment) {
            let what = message::web_login_unused(login.segment);
            found.push(
                DoctorFinding::note(CHECK, what, "correct the network in its `segment`")
                    .about(format!("http_login[{}]", n + 1)),
            );
        }
    }
    found
}

fn lint_placements(settings: &Settings, site: &ClusterNames) -> Vec<DoctorFinding> {
    if settings.placements.is_empty() {
        return Vec::new();
    }

    // A placement of a /24 or more contains whole ranges, and a /8 has too many to list for nothing.
    let may_be_too_small = settings.placements.iter().any(|placement| placement.segment.prefix_len() > 24);
    let units = if may_be_too_small { planner::units(settings) } else { Default::default() };
    let mut found = Vec::new();
    for (n, placement) in settings.placements.iter().enumerate() {
        let is_inside_a_unit = units.values().any(|unit| unit.prefix.contains(&placement.segment));
        let covers_a_unit = units.values().any(|unit| placement.segment.contains(&unit.prefix));
        if is_inside_a_unit && !covers_a_unit {
            let what = message::placement_too_small(placement.segment);
            let fix = "name it in [discovery] segments, too: then it is an address range";
            found.push(DoctorFinding::note(CHECK, what, fix).about(format!("placement[{}]", n + 1)));
        }

        for name in placement.pin.iter().chain(&placement.forbid).filter(|name| !site.nodes.contains(*name)) {
            let what = message::placement_node_unknown(name);
            let fix = "correct the name; `quire members` lists them";
            found.push(DoctorFinding::note(CHECK, what, fix).about(format!("placement[{}]", n + 1)));
        }
    }
    found
}

fn is_searched(settings: &Settings, prefix: &IpNet) -> bool {
    let overlaps = |other: &IpNet| other.contains(prefix) || prefix.contains(other);
    settings.discovery.hops.is_some()
        || settings.discovery.segments.iter().any(|segment| overlaps(&segment.prefix))
}

fn describe_weak_usm(credential: &SnmpCredential) -> Option<SiteMessage> {
    let SnmpCredential::V3(user) = credential else { return None };
    let auth = match user.auth.as_ref().map(|(kind, _)| *kind) {
        None => Some("no authentication"),
        Some(AuthProtocol::Md5) => Some("md5"),
        Some(
            AuthProtocol::Sha1
            | AuthProtocol::Sha224
            | AuthProtocol::Sha256
            | AuthProtocol::Sha384
            | AuthProtocol::Sha512,
        ) => None,
    };
    let privacy = match user.privacy.as_ref().map(|(kind, _)| *kind) {
        None => None,
        Some(PrivProtocol::Des) => Some("des"),
        Some(PrivProtocol::Aes128 | PrivProtocol::Aes192 | PrivProtocol::Aes256) => None,
    };

    let words: Vec<&str> = auth.into_iter().chain(privacy).collect();
    (!words.is_empty()).then(|| message::snmp_user_weak(words.join(" and ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::FindingState;

    fn findings(text: &str) -> Vec<DoctorFinding> {
        let member = Member { name: "n1".into(), zone: "hq".into(), ..Member::default() };
        lint(&Settings::parse(text).unwrap(), &ClusterNames::of(&[member]))
    }

    #[test]
    fn doctor_reports_suspicious_settings_without_their_secrets() {
        let good = findings(
            "[discovery]\nsegments = [\"10.1.0.0/16\"]\n[[http_login]]\nsegment = \"10.1.2.0/24\"\nuser = \"u\"\npassword = \"hidden-1\"\n",
        );
        assert_eq!((good.len(), good[0].state), (1, FindingState::Ok), "{good:?}");

        let bad = findings(
            "[discovery]\nsegments = [\"10.1.0.0/24\", { prefix = \"10.2.0.0/24\", zone = \"gone\" }]\nexclude = [\"10.1.0.0/16\"]\nrate = 0\n\
             [[snmp]]\nversion = \"3\"\nuser = \"u\"\nauth = \"md5\"\nauth_pass = \"hidden-22\"\npriv = \"des\"\npriv_pass = \"hidden-33\"\npermission = \"p\"\n\
             [[http_login]]\nsegment = \"10.9.0.0/24\"\nuser = \"u\"\npassword = \"hidden-1\"\n\
             [[placement]]\nsegment = \"10.1.0.0/24\"\npin = \"n1\"\nforbid = [\"n7\"]\n",
        );
        let about: Vec<&str> = bad.iter().map(|finding| finding.about.as_str()).collect();
        assert_eq!(about, ["10.1.0.0/24", "10.2.0.0/24", "", "snmp[1]", "http_login[1]", "placement[1]"]);
        assert_eq!(bad.iter().filter(|finding| finding.state == FindingState::Problem).count(), 1, "{bad:?}");
        assert!(bad[3].what.contains("md5 and des"));
        assert!(!format!("{bad:?}").contains("hidden"));

        assert_eq!(findings("")[0].state, FindingState::Note);

        let placed = |more: &str| {
            let place = "[[placement]]\nsegment = \"10.1.2.128/25\"\npin = \"n1\"\n";
            findings(&format!("[discovery]\nsegments = [\"10.1.0.0/16\"{more}]\n{place}")).remove(0)
        };
        assert!(placed("").what.contains("only a part of an address range"), "{:?}", placed(""));
        assert_eq!(placed(", \"10.1.2.128/25\"").state, FindingState::Ok);

        let range = "[discovery]\nsegments = [{ prefix = \"10.1.0.5-90\", zone = \"gone\" }]\nexclude = ";
        let in_part = findings(&format!("{range}[\"10.1.0.32/27\"]"));
        assert_eq!((in_part.len(), in_part[0].about.as_str()), (1, "10.1.0.5-10.1.0.90"), "{in_part:?}");
        assert_eq!(findings(&format!("{range}[\"10.1.0.0/24\"]")).len(), 2, "and all of it is excluded");

        let shadowed =
            "[discovery]\nsegments = [\"10.1.0.0/24\", { prefix = \"10.1.0.0/24\", zone = \"hq\" }]";
        let shadowed = findings(shadowed);
        assert_eq!((shadowed.len(), shadowed[0].state), (1, FindingState::Problem), "{shadowed:?}");
    }
}
