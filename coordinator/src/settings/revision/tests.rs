//! Tests of sequences of changes: masked secrets, merging, the history, and the limits on the Web Admin.

use quire_proto::store::{DecideSegment, FoundSegment, Member, Meta, PutSettings, SegmentRow, SegmentWay};

use super::SettingsOrigin::{Site, WebAdmin};
use super::*;
use crate::discovery::credential_scope::{CredentialScope, credential_warnings};
use crate::discovery::segments::apply_decision;
use crate::settings::{NotifyTarget, check_masked, history, show};
use crate::state::put_settings::put_settings;
use crate::store::tables::{MemoryTables, Table};
use crate::store::{rows, settings_text};

const NETWORK: &str = "[discovery]\nsegments = [\"10.1.0.0/16\"] # head office\nexclude = [\"10.1.0.5\"]\n";
const LOGIN: &str =
    "[[http_login]]\nsegment = \"10.0.0.0/8\"\nuser = \"viewer\"\npassword = \"login secret\"\n";
const MAIL: &str = "[mail]\nrelay = \"smtps://mail.example\"\nfrom = \"q@example\"\nuser = \"q\"\npassword = \"mail secret\"\n";

fn community(secret: &str) -> String {
    format!("[[snmp]]\nversion = \"2c\"\ncommunity = \"{secret}\"\n")
}

fn rule(name: &str, target: &str) -> String {
    format!(
        "[[alert]]\nname = \"{name}\"\nwhen = 'supply.percent < {}'\nnotify = [\"{target}\"]\n",
        name.len()
    )
}

/// The tables of a cluster with one node in zone `hq`. Its secrets are stored in clear.
struct TestSite {
    tables: MemoryTables,
    settings: Settings,
}

impl TestSite {
    fn new(text: &str) -> TestSite {
        let cluster_version = quire_proto::CLUSTER_VERSION;
        let mut site = TestSite { tables: MemoryTables::default(), settings: Settings::default() };
        site.tables.change(|tables| {
            rows::put_meta(tables, &Meta { cluster_version, ..Meta::default() });
            tables.put(
                Table::Members,
                &rows::number_key(1),
                &Member { id: 1, zone: "hq".into(), ..Member::default() },
            );
        });
        site.apply(Site, text).unwrap();
        site
    }

    fn meta(&self) -> Meta {
        rows::meta(&self.tables).unwrap()
    }

    fn text(&self) -> String {
        settings_text::toml(&self.tables).unwrap()
    }

    /// Revises and stores the settings. Returns the warnings or the error message.
    fn change(&mut self, origin: SettingsOrigin, text: &str, merge: bool) -> Result<Vec<String>, String> {
        let meta = self.meta();
        let in_force = SettingsInForce {
            text: &self.text(),
            settings: &self.settings,
            version: history::current_version(&meta),
            cluster_version: meta.cluster_version,
            is_upgraded_site: true,
        };
        let file = SettingsFile { text, origin, merge, force: false, is_edit: false };
        let next = in_force.revise(file).map_err(|error| error.to_string())?;

        let origins = next.settings.provenance().encode();
        assert_eq!(
            Provenance::of_stored(Some(&origins), "", "", &next.settings),
            *next.settings.provenance()
        );

        let put =
            PutSettings { toml: next.text.to_string(), origins: Some(origins), ..PutSettings::default() };
        self.tables.change(|tables| put_settings(tables, meta.settings_index + 10, 0, &put)).unwrap();
        self.settings = next.settings;
        Ok([next.warnings, credential_warnings(&self.tables, &self.settings).unwrap()].concat())
    }

    fn apply(&mut self, origin: SettingsOrigin, text: &str) -> Result<Vec<String>, String> {
        self.change(origin, text, false)
    }

    fn merge(&mut self, origin: SettingsOrigin, text: &str) -> Result<Vec<String>, String> {
        self.change(origin, text, true)
    }

    /// Applies the output of `settings show` with one replacement.
    fn edit(&mut self, origin: SettingsOrigin, from: &str, to: &str) -> Result<Vec<String>, String> {
        let shown = show(&self.meta(), &self.text());
        assert!(shown.contains(from), "{shown}");
        self.apply(origin, &shown.replacen(from, to, 1))
    }

    fn communities(&self) -> Vec<&str> {
        self.settings.snmp.iter().filter_map(|entry| Some(entry.credential.community()?.expose())).collect()
    }

    fn webhooks(&self) -> Vec<&str> {
        let targets = self.settings.alerts.iter().flat_map(|rule| &rule.notify);
        let urls = targets.filter_map(|target| match target {
            NotifyTarget::Webhook { url, .. } => Some(url.expose()),
            NotifyTarget::Upstream | NotifyTarget::Mail(_) => None,
        });
        urls.collect()
    }

    fn scope(&self) -> CredentialScope {
        CredentialScope::read(&self.tables, &self.settings, "hq").unwrap()
    }

    /// Whether the site's credentials are offered at this address.
    fn offers_at(&self, peer: &str) -> bool {
        self.scope().allows(peer.parse().unwrap())
    }

    fn add_found_segment(&mut self, prefix: &str, hops: u32) {
        let found = Some(FoundSegment { prefix: prefix.into(), hops, ..FoundSegment::default() });
        let paths = vec![SegmentWay { node: 1, found }];
        let row =
            SegmentRow { zone: "hq".into(), prefix: prefix.into(), ways: paths, ..SegmentRow::default() };
        self.tables.change(|tables| tables.put(Table::Segments, &rows::segment_key("hq", prefix), &row));
    }

    fn decide(&mut self, origin: SettingsOrigin, prefix: &str, decision: &str) {
        let decide = DecideSegment {
            prefix: prefix.into(),
            decision: decision.into(),
            from_web_admin: origin == WebAdmin,
            ..DecideSegment::default()
        };
        self.tables.change(|tables| apply_decision(tables, 1, 0, 0, &decide)).unwrap();
    }
}

#[test]
fn masked_communities_are_restored_by_marker_or_reference_and_never_guessed() {
    let text = ["a", "b", "c"].map(community).concat();
    let mut site = TestSite::new(&text);

    site.apply(Site, &show(&site.meta(), &site.text())).unwrap();
    assert_eq!((site.text(), site.meta().settings_version), (text, 1), "nothing changed");
    assert_eq!(check_masked(&show(&site.meta(), &site.text())), Ok(()));

    let shown = show(&site.meta(), &site.text());
    let entries: Vec<String> =
        shown.split("[[snmp]]").skip(1).map(|entry| format!("[[snmp]]{entry}")).collect();
    site.apply(Site, &[entries[2].clone(), community("d"), entries[0].clone()].concat()).unwrap();
    assert_eq!(site.communities(), ["c", "d", "a"]);
    assert!(!site.text().contains('#'));

    for ambiguous in [entries[0].clone(), community("…"), community("…").repeat(4)] {
        let refused = site.apply(Site, &ambiguous).unwrap_err();
        assert!(refused.starts_with("line 3: snmp[1].community: is masked, and could mean"), "{refused}");
    }

    site.apply(Site, &[community("e"), community("…").repeat(3)].concat()).unwrap();
    assert_eq!(site.communities(), ["e", "c", "d", "a"]);

    site.apply(Site, &community("…@snmp[3].community")).unwrap();
    site.edit(Site, "\"2c\"", "\"1\"").unwrap();
    assert_eq!(site.communities(), ["d"]);
}

#[test]
fn masked_password_is_restored_only_for_the_same_user_and_setting() {
    let user = |name: &str, pass: &str| {
        format!(
            "[[snmp]]\nversion = \"3\"\nuser = \"{name}\"\nauth = \"sha\"\nauth_pass = \"{pass}\"\npermission = \"p\"\n"
        )
    };
    let mut site =
        TestSite::new(&[user("ann", "password a"), user("bob", "password b"), MAIL.into()].concat());

    for moved in
        [user("eve", "…"), community("…"), community("…@mail[1].password"), community("…@snmp[1].auth_pass")]
    {
        assert!(site.apply(WebAdmin, &moved).unwrap_err().contains("no such secret to keep"), "{moved}");
    }

    site.apply(Site, &user("bob", "…")).unwrap();
    assert_eq!(site.text(), user("bob", "password b"));
}

#[test]
fn masked_webhooks_are_matched_by_rule_and_never_move_to_another_host() {
    let hook = |name, rest: &str| rule(name, &format!("webhook:https://{rest}"));
    let mut site = TestSite::new(
        &[hook("a", "h.example/1"), hook("bb", "h.example/2"), hook("ccc", "q.example?t=3")].concat(),
    );
    assert!(!show(&site.meta(), &site.text()).contains("t=3"));

    site.edit(Site, "name = \"bb\"", "name = \"renamed\"").unwrap();
    assert_eq!(site.webhooks(), ["https://h.example/1", "https://h.example/2", "https://q.example?t=3"]);

    assert!(site.merge(Site, &hook("dddd", "h.example/…")).unwrap_err().contains("more than one webhook"));
    for stolen in ["evil.example/…", "evil.example/…@alert[1].notify[1]", "h.example:8443/…"] {
        assert!(site.merge(WebAdmin, &hook("a", stolen)).unwrap_err().contains("no such secret"), "{stolen}");
    }

    site.apply(Site, &[hook("eeeee", "q.example?…"), hook("renamed", "h.example/…")].concat()).unwrap();
    assert_eq!(site.webhooks(), ["https://q.example?t=3", "https://h.example/2"]);
}

#[test]
fn settings_merge_adds_and_replaces_entries_keeps_comments_and_is_idempotent() {
    let before = format!(
        "# ours\n[discovery]\nsegments = [\n    \"10.1.0.0/24\", # office\n]\nrate = 100 # slow\n\n{}\n# first\n{}\n{LOGIN}",
        community("a"),
        rule("low", "upstream")
    );
    let addition = format!(
        "discovery.segments = [\"10.1.0.1-254\",\n \"10.2.0.0/24\" # depot\n]\ndiscovery.rate = 200\nhttp = {{ ports = [8443] }}\n{}{}{}{}{}",
        community("b"),
        community("a"),
        rule("low", "mailto:it@example"),
        rule("new", "upstream"),
        LOGIN.replace("10.0.0.0/8", "10.2.0.0/24")
    );
    let mut site = TestSite::new(&before);

    site.merge(Site, &addition).unwrap();

    let text = site.text();
    let settings = &site.settings;
    let head = "# ours\n[discovery]\nsegments = [\n    \"10.1.0.0/24\", # office\n    \"10.2.0.0/24\", # depot\n]\nrate = 200 # slow\n";
    assert!(text.starts_with(head) && text.contains("# first\n[[alert]]"), "{text}");
    assert_eq!(site.communities(), ["a", "b"]);
    assert_eq!(settings.http.ports, [80, 443, 8080, 8443]);
    assert_eq!(settings.alerts.iter().map(|rule| rule.name.as_str()).collect::<Vec<_>>(), ["low", "new"]);
    assert_eq!(settings.alerts[0].notify, [NotifyTarget::Mail("it@example".into())]);
    assert_eq!(settings.http_logins[0].segment.to_string(), "10.2.0.0/24", "the narrower login comes first");

    for again in [addition, show(&site.meta(), &site.text())] {
        site.merge(Site, &again).unwrap();
        assert_eq!((&site.text(), site.meta().settings_version), (&text, 2));
    }

    let refused =
        site.merge(Site, "[[alert]]\nname = \"third\"\nwhen = 'nothing'\nnotify = []\n").unwrap_err();
    assert!(refused.starts_with("line 3: alert[1].when: "), "{refused}");
}

#[test]
fn settings_merge_keeps_the_default_community_and_reads_inline_tables() {
    let mut site = TestSite::new("# inline\ndiscovery = { segments = [\"10.1.0.0/24\"] }\nalert = []\n");

    site.merge(Site, &format!("[discovery]\nrate = 5 # low\n{}{}", community("a"), rule("r", "upstream")))
        .unwrap();

    assert_eq!((site.communities(), site.settings.alerts.len()), (vec!["public", "public", "a"], 1));
    assert!(site.text().contains("# inline\n[discovery]"), "{}", site.text());
}

#[test]
fn settings_history_keeps_50_versions_and_a_stale_change_is_refused() {
    let mut site = TestSite::new(NETWORK);
    for rate in 1..=60 {
        site.merge(Site, &format!("discovery.rate = {rate}")).unwrap();
    }

    let kept = history::versions(&site.tables, &site.meta()).unwrap();
    assert!(kept.iter().map(|row| row.version).eq(12..=61));
    assert!(kept[0].toml.contains("rate = 11") && kept[49].toml.contains("rate = 60"));

    let stale = PutSettings { base_index: Some(10), ..PutSettings::default() };
    let answer = site.tables.change(|tables| put_settings(tables, 9_000, 0, &stale)).unwrap();
    assert!(crate::raft::rotation::is_transient(&answer) && site.meta().settings_version == 61);
}

#[test]
fn web_admin_cannot_add_an_alert_rule_on_a_privacy_masked_field() {
    let rule = |name, field| {
        format!("[[alert]]\nname = '{name}'\nwhen = 'device.{field} == \"{name}\"'\nnotify = ['upstream']\n")
    };
    let mut site = TestSite::new(&format!("[privacy]\nmask = ['location']\n{}", rule("own", "location")));

    assert!(site.merge(WebAdmin, &rule("guess", "location")).unwrap_err().contains("keeps private"));
    site.merge(WebAdmin, &rule("open", "name")).unwrap();

    // The panel's text stays on site by default, and with the mask of names.
    let on_display = rule("guess", "display").replace("device.", "");
    let allowed = "[privacy]\nsend_display = true\n";
    for (privacy, is_refused) in
        [("[privacy]".to_owned(), true), (format!("{allowed}mask = ['name']"), true), (allowed.into(), false)]
    {
        let mut site = TestSite::new("[privacy]");
        site.merge(Site, &privacy).unwrap();

        let refusal = site.merge(WebAdmin, &on_display).err();
        assert_eq!(refusal.is_some_and(|why| why.contains("uses display, which")), is_refused, "{privacy}");
    }
}

#[test]
fn web_admin_cannot_add_a_rule_that_reveals_an_address_but_keeps_a_stored_one() {
    for (mask, field) in [
        ("address", "device.address"),
        ("address", "unit.id"),
        ("address", "unit.segment"),
        ("address", "network.name"),
        ("address", "network.rejected"),
        ("address", "display"),
        ("mac", "device.name"),
    ] {
        let guess =
            format!("[[alert]]\nname = 'guess'\nwhen = '{field} contains \"10.1\"'\nnotify = ['upstream']\n");
        let mut site = TestSite::new(&format!("[privacy]\nmask = ['{mask}']\n"));

        let refused = site.merge(WebAdmin, &guess).unwrap_err();
        assert!(refused.contains(&format!("uses {field}, which the site keeps private")), "{refused}");

        site.merge(Site, &guess).unwrap();
        site.merge(WebAdmin, &rule("low", "upstream")).unwrap();
        assert_eq!(site.settings.alerts.len(), 2);
    }
}

#[test]
fn web_admin_cannot_change_site_only_settings_or_remove_exclusions() {
    let sections = "[remote]\ndeny = [\"script\"]\n[privacy]\nmask = [\"mac\"]\n";
    let mut site = TestSite::new(&format!("{NETWORK}hide = [\"10.1.9.0/24\"]\n{sections}"));

    for change in
        ["[remote]\ndeny = [\"read\"]", "[remote]\nmay_lift = [\"hide\"]", "privacy.mask = [\"name\"]"]
    {
        assert!(
            site.merge(WebAdmin, change).unwrap_err().starts_with("only the site can change"),
            "{change}"
        );
    }
    assert!(site.apply(WebAdmin, "[privacy]\n").unwrap_err().contains("[privacy]"));

    site.merge(WebAdmin, "discovery.exclude = [\"10.1.0.6\"]").unwrap();
    let warnings = site.apply(WebAdmin, "discovery.segments = [\"10.1.0.0/16\"]").unwrap();
    assert!(
        warnings[0].starts_with("discovery.exclude keeps 10.1.0.5/32:") && warnings.len() == 2,
        "{warnings:?}"
    );
    let Settings { remote, privacy, discovery, .. } = &site.settings;
    assert!(
        remote.denies(quire_proto::job_type::JobType::Script)
            && !remote.denies(quire_proto::job_type::JobType::Read)
            && privacy.mac
    );
    assert_eq!(
        (discovery.exclude.len(), discovery.hide.len()),
        (1, 1),
        "only the Web Admin's own exclusion was lifted"
    );

    site.merge(Site, "remote.may_lift = [\"hide\"]").unwrap();
    site.apply(WebAdmin, "discovery.rate = 5").unwrap();
    assert_eq!((site.settings.discovery.exclude.len(), site.settings.discovery.hide.len()), (1, 0));

    let mut unchosen = TestSite::new(NETWORK);
    unchosen.apply(WebAdmin, "discovery.rate = 5").unwrap();
    assert!(unchosen.settings.discovery.exclude.is_empty(), "an upgraded site without [remote] allows it");
    assert!(unchosen.merge(WebAdmin, "[remote]").is_err());
    assert!(unchosen.apply(Site, "remote.deny = [\"reboot\"]").unwrap_err().contains("one of sweep, read"));
}

#[test]
fn site_credentials_are_offered_only_at_addresses_that_the_site_chose() {
    let mut site = TestSite::new(&[NETWORK, &community("site"), LOGIN].concat());

    let warnings =
        site.merge(WebAdmin, &format!("discovery.segments = [\"10.2.0.0/24\"]\n{}", community("dealer")));
    assert!(warnings.unwrap()[0].contains("not offered in 10.2.0.0/24"));
    let restricted = site.settings.without_site_credentials();
    assert_eq!((restricted.snmp.as_slice(), restricted.http_logins.len()), (&site.settings.snmp[1..], 0));

    site.edit(WebAdmin, "\"10.1.0.5\"", "").unwrap();
    site.edit(WebAdmin, "10.1.0.0/16", "10.0.0.0/12").unwrap();
    // The site saves its settings without touching the Web Admin's parts.
    site.edit(Site, "[discovery]", "[discovery]\nrate = 9").unwrap();
    site.merge(Site, &community("another")).unwrap();

    for (peer, is_offered) in
        [("10.1.0.6:161", true), ("10.1.0.5:161", false), ("10.2.0.1:161", false), ("10.3.0.1:161", false)]
    {
        assert_eq!(site.offers_at(peer), is_offered, "{peer}");
    }
    assert_eq!([0, 1, 2].map(|index| site.settings.is_site_credential(index)), [true, false, true]);

    site.merge(WebAdmin, "discovery.port = 1161\nhttp.ports = [8081]").unwrap();
    assert!(!site.offers_at("10.1.0.6:1161"));
    assert_eq!(site.settings.http_ports_with(site.settings.http_logins.first()), [80, 443, 8080]);

    let before = site.settings.clone();
    site.merge(Site, "discovery.port = 1161\ndiscovery.segments = [\"10.2.0.0/24\"]").unwrap();
    assert!(site.offers_at("10.2.0.1:1161") && !site.offers_at("10.3.0.1:1161"));
    assert_eq!(before.adopted_in(&site.settings), ["10.2.0.0/24", "discovery.port"]);
}

#[test]
fn site_credentials_are_withheld_from_a_network_that_the_web_admin_moves_to_another_zone() {
    let text = "discovery.segments = [{ prefix = \"10.1.0.0/24\", zone = \"depot\" }]\n";
    let mut site = TestSite::new(&[text, &community("site")].concat());
    assert_eq!(site.edit(WebAdmin, "depot", "hq").unwrap().len(), 1);
    assert!(!site.offers_at("10.1.0.1:161"));
}

#[test]
fn site_credentials_reach_found_networks_only_by_the_sites_own_hops_and_decisions() {
    let mut site = TestSite::new(&["discovery.hops = 1\n", &community("site")].concat());
    for (prefix, hops) in [("10.1.0.0/24", 1), ("10.2.0.0/24", 2), ("10.3.0.0/24", 1), ("198.51.100.0/24", 1)]
    {
        site.add_found_segment(prefix, hops);
    }
    site.decide(Site, "10.3.0.0/24", "refused");
    let router = "10.9.9.1:161".parse().unwrap();
    assert!(site.scope().allows_router(router));

    for (prefix, decision) in
        [("10.3.0.0/24", ""), ("10.3.0.0/24", "accepted"), ("198.51.100.0/24", "accepted")]
    {
        site.decide(WebAdmin, prefix, decision);
    }
    assert!(!site.scope().allows_router("198.51.100.1:161".parse().unwrap()));

    site.merge(WebAdmin, "discovery.hops = 3\ndiscovery.accept = \"all\"").unwrap();
    let offered = |site: &TestSite| {
        ["10.1.0.1:161", "10.2.0.1:161", "10.3.0.1:161", "198.51.100.1:161"].map(|peer| site.offers_at(peer))
    };
    assert_eq!(offered(&site), [true, false, false, false]);
    assert!(!site.scope().allows_router(router));

    site.decide(Site, "10.3.0.0/24", "accepted");
    assert_eq!(offered(&site), [true, false, true, false]);
}

#[test]
fn web_admin_cannot_move_site_passwords_to_another_relay_or_segment() {
    let mut site = TestSite::new(&[NETWORK, &LOGIN.replace("10.0.0.0/8", "10.1.1.0/24"), MAIL].concat());

    assert!(
        site.merge(WebAdmin, "mail.relay = \"smtps://evil.example\"").unwrap_err().contains("another relay")
    );
    assert!(site.edit(WebAdmin, "mail.example", "mail.example:25").unwrap_err().contains("another relay"));
    assert!(site.edit(WebAdmin, "10.1.1.0/24", "10.1.2.0/24").unwrap_err().contains("another network"));

    site.merge(WebAdmin, "mail.from = \"dealer@example\"").unwrap();
    site.merge(WebAdmin, "mail.relay = \"smtps://dealer.example\"\nmail.password = \"theirs\"").unwrap();
    assert!(
        site.merge(Site, "mail.password = \"ours\"").unwrap_err().contains("the Web Admin chose mail.relay")
    );

    site.merge(Site, MAIL).unwrap();
}

#[test]
fn settings_that_drop_all_remote_denials_and_privacy_masks_give_warnings() {
    let limits = "[remote]\ndeny = [\"script\"]\n[privacy]\nmask = [\"name\"]\n";
    let mut site = TestSite::new(&format!("{NETWORK}{limits}"));

    let warnings = site.apply(Site, NETWORK).unwrap();

    let removed: Vec<_> = warnings.iter().filter_map(|warning| warning.split(',').next()).collect();
    assert_eq!(removed, ["this removes all denials of [remote]", "this removes all masks of [privacy]"]);
}

#[test]
fn only_the_site_can_set_the_update_window() {
    let mut site = TestSite::new("metering.every = \"2h\"");
    let window = "[update]\nwindow = \"Sat 01:00-05:00\"\n";
    site.apply(Site, window).unwrap();

    assert!(site.apply(WebAdmin, "[update]\n").unwrap_err().contains("only the site can change [update]"));
    site.apply(WebAdmin, &format!("discovery.time_zone = \"Europe/Oslo\"\n{window}")).unwrap();
    site.apply(WebAdmin, "metering.every = \"3h\"").unwrap();
    assert_eq!(site.settings.update.window.to_string(), "Sat 01:00-05:00");
}

/// For each webhook and mailbox: whether it gets masked text, and whether it needs a public address.
fn restrictions(settings: &Settings) -> Vec<(bool, bool)> {
    settings
        .targets()
        .map(|target| (settings.masks_for(target), settings.needs_public_address(target)))
        .collect()
}

#[test]
fn alert_target_added_by_the_web_admin_stays_restricted_until_the_site_names_it() {
    let mut site = TestSite::new(&rule("a", "mailto:it@site"));

    site.merge(WebAdmin, &(rule("bb", "mailto:op@dealer") + &rule("ccc", "mailto:it@site"))).unwrap();
    site.edit(Site, "\"bb\"", "\"renamed\"").unwrap();
    assert_eq!(restrictions(&site.settings), [(false, false), (true, false), (false, false)]);

    site.merge(WebAdmin, &rule("ccc", "webhook:https://h.example/1")).unwrap();
    site.merge(Site, &rule("renamed", "mailto:op@dealer")).unwrap();
    assert_eq!(restrictions(&site.settings), [(false, false), (false, false), (true, true)]);

    site.edit(Site, "h.example/…", "h.example/1").unwrap();
    site.merge(WebAdmin, "[mail]\nrelay = \"smtps://dealer\"\nfrom = \"a@b\"").unwrap();
    assert_eq!(restrictions(&site.settings), [(true, true), (true, true), (false, false)]);

    site.merge(Site, MAIL).unwrap();
    assert_eq!(restrictions(&site.settings)[0], (false, false));

    site.merge(WebAdmin, "[mail]\nuser = \"op\"\npassword = \"own account\"").unwrap();
    assert_eq!(restrictions(&site.settings)[0], (true, false));
}

#[test]
fn authors_of_version_9_alert_targets_are_recovered_from_the_settings_history() {
    let mut text = String::new();
    let mut settings = Settings::default();

    for (name, by) in [("a", "console"), ("b", "web admin"), ("c", "console")] {
        text += &rule(name, &format!("webhook:https://h.example/{name}"));
        let mut next = Settings::parse(&text).unwrap();
        next.provenance = Some(Provenance::of_stored(Some(&Default::default()), by, &text, &next));
        assert!(next.lacks_target_origins());
        settings = next.with_target_origins(&settings, by);
    }

    assert_eq!(restrictions(&settings), [(false, false), (true, true), (false, false)]);
}

#[test]
fn web_admin_can_narrow_the_scope_of_a_site_secret_but_not_widen_it() {
    const SCOPE: &str = "segments = [\"10.1.0.0/20\"]\nzone = \"hq\"\n";
    let user = "[[snmp]]\nversion = \"3\"\nuser = \"u\"\nauth = \"sha\"\nauth_pass = \"pass phrase\"\npermission = \"p\"\n";

    for credential in [&community("site secret"), user] {
        let mut site = TestSite::new(&format!("{NETWORK}{credential}{SCOPE}"));
        for (from, to) in [
            (SCOPE, ""),
            ("/20", "/19"),
            ("10.1.0.0/20", "10.1.16.0/20"),
            ("zone = \"hq\"", ""),
            ("\"hq\"", "\"lyon\""),
        ] {
            let error = site.edit(WebAdmin, from, to).unwrap_err();
            assert!(error.contains("is not offered in another network or zone"), "{to}: {error}");
        }

        let copy =
            credential.replace("site secret", "…").replace("pass phrase", "…").replace("\"u\"", "\"v\"");
        assert!(site.merge(WebAdmin, &copy.replace("…", "…@snmp[1].auth_pass")).is_err());
        assert!(site.merge(WebAdmin, &copy).is_err());

        site.edit(WebAdmin, "/20", "/24").unwrap();
        site.edit(Site, "/24", "/16").unwrap();
        site.merge(WebAdmin, &community("the dealer's own")).unwrap();
    }
}

#[test]
fn masked_communities_follow_their_scopes_when_entries_are_reordered() {
    let scoped =
        |secret: &str, third: u8| community(secret) + &format!("segments = [\"10.1.{third}.0/24\"]\n");
    let mut site = TestSite::new(&[NETWORK, &scoped("a", 1), &scoped("b", 2)].concat());

    site.apply(Site, &[NETWORK, &scoped("…", 2), &scoped("…", 1)].concat()).unwrap();
    assert_eq!(site.communities(), ["b", "a"]);

    site.apply(Site, &[NETWORK, &scoped("…", 3), &scoped("…", 4)].concat()).unwrap();
    assert_eq!(site.communities(), ["b", "a"]);
}
