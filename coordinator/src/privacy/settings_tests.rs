//! Tests of the classification and masking of settings, and of the resolution of their tokens.

use std::collections::BTreeSet;

use prost::Message as _;
use quire_proto::id::fnv1a;
use quire_proto::store::{AlertRow, Meta, OutboxEntry, PutSettings};

use super::PrivacyMask;
use super::entry::EntryMasker;
use super::hidden::HiddenNetworks;
use super::settings::{KEYS, KeyClass};
use super::site::{SiteMasker, unresolved_token};
use crate::settings::{Settings, redact};
use crate::state::put_settings::put_settings;
use crate::store::rows;
use crate::store::tables::MemoryTables;
use crate::upstream::alert_updates::to_news;

const NETWORK: &str =
    "discovery.segments = [{ prefix = '10.1.9.0/24', name = 'Oncology', location = 'Q' }]\n";

/// A site that has stored these versions of its settings, masks all, and hides 10.1.9.0/24.
fn site(versions: &[&str]) -> (MemoryTables, Meta) {
    let mut tables = MemoryTables::default();
    tables.change(|tables| {
        rows::put_meta(tables, &Meta { cluster_version: quire_proto::CLUSTER_VERSION, ..Meta::default() })
    });

    for (toml, index) in versions.iter().zip(1..) {
        let hide = vec!["10.1.9.0/25".to_owned(), "10.1.9.128/25".to_owned()];
        let put = PutSettings { toml: (*toml).to_owned(), mask: 15, hide, ..PutSettings::default() };
        tables.change(|tables| put_settings(tables, index, 0, &put)).unwrap();
    }

    let meta = rows::meta(&tables).unwrap();
    (tables, meta)
}

fn hash(text: &str) -> String {
    format!("{:016x}", fnv1a(text.repeat(2).into_bytes()))
}

fn masking_site(versions: &[&str]) -> (MemoryTables, SiteMasker) {
    let (tables, meta) = site(versions);
    let masker = SiteMasker::load(&tables, &meta, hash).unwrap().unwrap();
    (tables, masker)
}

/// Masks settings, and checks that they resolve to what they were.
fn masked(settings: &str) -> String {
    let (tables, masker) = masking_site(&[settings]);
    let shown = masker.settings(settings);

    let resolved = masker.resolve_settings(&tables, &shown).unwrap();
    assert_eq!(resolved.parse::<toml::Table>().unwrap(), settings.parse::<toml::Table>().unwrap());
    shown
}

fn classified_keys() -> impl Iterator<Item = (String, KeyClass)> {
    KEYS.iter()
        .flat_map(|(table, class, keys)| keys.iter().map(move |key| (format!("{table}.{key}"), *class)))
}

/// The keys that the parser suggests for an unknown one in this text.
fn suggested_keys(text: &str) -> Vec<String> {
    let problems = Settings::parse(text).unwrap_err().problems;
    let keys = problems.iter().find_map(|problem| problem.reason.strip_prefix("is unknown here: use "));
    keys.expect(text).split(", ").map(str::to_owned).collect()
}

#[test]
fn every_key_of_the_settings_has_a_privacy_class() {
    let mut parsed = BTreeSet::new();
    let mut add = |table: &str, text: &str| {
        parsed.extend(suggested_keys(text).iter().map(|key| format!("{table}.{key}")));
    };

    add("discovery.segments", "discovery.segments = [{ prefix = '10.1.0.0/24', unknown = 1 }]");
    for header in suggested_keys("unknown = 1") {
        // The keys of `[[snmp]]` depend on its version.
        for version in ["2c", "3"] {
            add(header.trim_matches(['[', ']']), &format!("{header}\nunknown = 1\nversion = '{version}'"));
        }
    }

    let classified: BTreeSet<String> = classified_keys().map(|(path, _)| path).collect();
    let differing: Vec<&String> = parsed.symmetric_difference(&classified).collect();
    assert!(differing.is_empty(), "classify these in privacy/settings.rs: {differing:?}");
}

#[test]
fn marker_in_any_key_of_the_settings_is_masked_and_hidden() {
    for (path, class) in classified_keys() {
        let value = match class {
            KeyClass::Text | KeyClass::Secret => "Oncology at 10.1.9.x",
            KeyClass::Addresses => "10.1.9.x",
            KeyClass::Label => "Q",
            KeyClass::Condition => r#""Q" in device.name || device.model == "Oncology 10.1.9.x""#,
            KeyClass::Url => "https://Q:8443/Oncology/10.1.9.x",
        };
        let settings = format!("{path} = '{value}'");
        let (tables, masker) = masking_site(&[NETWORK, &settings]);

        let shown = masker.settings(&redact(&settings));
        assert!(["Oncology", "10.1.9", "Q"].iter().all(|marker| !shown.contains(marker)), "{shown}");

        let hidden = HiddenNetworks::load(&tables, &rows::meta(&tables).unwrap()).unwrap();
        assert!(hidden.withholds_setting(&path, value), "{path}");
    }
}

#[test]
fn unclassified_key_and_unreadable_condition_are_masked_as_a_whole() {
    let shown = masked("later.contact = 'Quintero'\nalert = [{ when = 'later.owner == \"Quintero\"' }]");
    assert!(!shown.contains("Quintero"), "{shown}");
}

#[test]
fn stored_rule_on_a_masked_field_loads_and_loses_its_text() {
    for (when, marker) in [
        (r#""Oncology" == device.location"#, "Oncology"),
        (r#"device.location == "St Ann's Oncology""#, "Oncology"),
        (r#"display contains "Quintero""#, "Quintero"),
        (r#"device.address == "141.20.3""#, "20.3"),
        (r#"unit.id contains ".20.3""#, "20.3"),
        (r#"unit.segment == "141.20.3.x""#, "20.3"),
        (r#"network.name contains "20.3.""#, "20.3"),
        (r#"network.rejected contains "20.3""#, "20.3"),
    ] {
        let settings =
            format!("privacy.mask = ['address']\n[[alert]]\nname = 'a'\nwhen = {when:?}\nnotify = []");
        assert_eq!(Settings::parse(&settings).unwrap().alerts.len(), 1);

        let shown = masked(&settings);
        assert!(!shown.contains(marker), "{shown}");
        assert_eq!(Settings::parse(&shown).unwrap().alerts.len(), 1, "the Web Admin can list it");
    }
}

#[test]
fn host_is_masked_in_every_spelling_of_toml() {
    for target in [
        r#""webhook:https:\u002F/chat.initech.example/x""#,
        r#""webhook:https://chat.\u0069nitech.example:8443/x""#,
        "\"\"\"webhook:https://chat.\\\n  initech.example/x\"\"\"",
        "'webhook:https://chat.initech.example#teams'",
    ] {
        let settings = format!("# https://unreachable\nalerts.notify = [{target}]");
        assert!(!masked(&settings).contains("nitech"), "{target}");

        let (_, masker) = masking_site(&[&settings]);
        let expected = format!("masked-{:.8} is unreachable", hash("chat.initech.example"));
        assert_eq!(masker.text("chat.initech.example is unreachable"), expected);
    }
}

#[test]
fn token_resolves_only_where_its_value_is_masked_again() {
    let (tables, masker) = masking_site(&[NETWORK]);
    let resolve = |text: &str| masker.resolve_settings(&tables, text).unwrap();
    let name = masker.text("Oncology");
    let address = masker.text("10.1.9.0");

    let excluded = resolve(&format!("discovery.exclude = ['{address}/25']"));
    assert!(excluded.contains("10.1.9.0/25"), "{excluded}");
    assert_eq!(masker.resolve_argument(&tables, &format!("{address}/24")).unwrap(), "10.1.9.0/24");

    for moved in [
        format!("alert = [{{ name = 'x{name}' }}]\n"),
        format!("alerts.notify = ['webhook:https://dealer.example/{address}']\n"),
        format!("discovery.exclude = ['1.{address}']\n"),
    ] {
        assert_eq!(resolve(&moved), moved);
        assert!(unresolved_token(&moved, NETWORK).is_some_and(|token| token == name || token == address));
        assert_eq!(unresolved_token(&moved, &moved), None);
    }
}

#[test]
fn hidden_network_is_redacted_by_name_and_in_every_spelling() {
    let (tables, meta) =
        site(&["discovery.segments = [{ prefix = '10.1.9.0/24', name = 'Oncology', location = 'Ulm' },\n\
        { prefix = '10.1.8.0/24', name = 'Office', location = 'Ulm' }]"]);
    let hidden = HiddenNetworks::load(&tables, &meta).unwrap();

    assert_eq!(hidden.redact("oncology 10.1.9.x 010.001.009.007 10.1.9/24"), "… … … …/24");
    assert_eq!(hidden.redact("Office Ulm 10.1.8.x 10.1.*"), "Office Ulm 10.1.8.x 10.1.*");
}

#[test]
fn notification_for_the_web_admins_target_has_a_masked_rule_name() {
    let (tables, meta) = site(&[NETWORK]);
    let row = AlertRow { rule: "Oncology, 10.1.8.x".to_owned(), ..AlertRow::default() };

    let shown = EntryMasker::new(&tables, &meta).alert_row(&row).unwrap().unwrap();

    assert_eq!(shown.rule, "…, …");
}

#[test]
fn alert_names_a_network_only_if_neither_mask_nor_hide_withholds_it() {
    let networks = "discovery.segments = [{ prefix = '10.1.9.0/24', name = 'Oncology' },\n\
        { prefix = '10.1.8.0/24', name = 'Office' }, { prefix = '10.1.7.0/24', name = 'B' }]";
    let (tables, meta) = site(&[networks]);
    let only = |field: &str| {
        (0..4).map(|bit| 1 << bit).find(|bits| PrivacyMask::from_bits(*bits).covers(field)).unwrap()
    };

    for (mask, text, expected) in [
        (0, "26 printers in Office (10.1.8.0/24)", "26 printers in Office (10.1.8.0/24)"),
        (0, "26 printers in Oncology (10.1.9.0/24)", "26 printers in … (…/24)"),
        (only("address"), "26 printers in Office (10.1.8.0/24)", "26 printers in Office (…/24)"),
        (only("location"), "26 printers in Office (10.1.8.0/24)", "26 printers in … (10.1.8.0/24)"),
        (
            only("location"),
            "26 printers in 2 networks, such as Office",
            "26 printers in 2 networks, such as …",
        ),
        (meta.mask, "26 printers in B (10.1.7.0/24)", "26 printers in … (…/24)"),
    ] {
        let meta = Meta { mask, ..meta.clone() };
        let row = AlertRow {
            rule: "printers lost".to_owned(),
            subject: "network/*/refused".to_owned(),
            title: text.to_owned(),
            what: text.to_owned(),
            why: text.to_owned(),
            ..AlertRow::default()
        };
        let mut masker = EntryMasker::new(&tables, &meta);

        let shown = masker.alert_row(&row).unwrap().unwrap();
        assert_eq!([shown.title, shown.what, shown.why], [expected; 3]);

        let entry = OutboxEntry { alert: Some(to_news(&row)), ..OutboxEntry::default() };
        let sent = masker.encoded(&|_| String::new(), entry.encode_to_vec().into()).unwrap();
        let sent = OutboxEntry::decode(sent).unwrap().alert.unwrap();
        assert_eq!([sent.headline, sent.what, sent.why], [expected; 3]);
    }
}
