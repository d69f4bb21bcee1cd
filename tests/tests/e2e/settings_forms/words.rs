//! Tests of the plain-language review of a settings change, and of the generated reference, against the settings'
//! parser.
//!
//! With `QUIRE_WRITE_DOCS=1` the test of `docs/settings.md` rewrites the file.

use quire_coordinator::settings::{Settings, normalize, removal_warnings};
use quire_proto::job_type::JobType;
use quire_web::settings_form::{
    EditorMode, EditorStep, FormProblem, SettingsEditor, diff, outcome_in_words, reference,
};

/// The lines of a review above its folded TOML, without the headings.
fn review(old: &str, new: &str, mode: EditorMode) -> Vec<String> {
    let html = diff(old, new, mode);
    assert!(!html.contains("hush"), "{html}");
    let lines = html.split("<details").next().unwrap().lines().filter(|line| !line.contains("<ul>"));
    let text = |line: &str| line.split(['<', '>']).step_by(2).collect::<String>();
    lines.map(text).filter(|line| !line.is_empty()).collect()
}

#[test]
fn settings_review_describes_each_change_with_the_forms_labels_and_values() {
    let cases: [(&str, &str, &[&str]); 10] = [
        (
            "discovery.segments = ['10.2.0.0/16', { prefix = '10.3.0.0/16', zone = 'hq' }]",
            "discovery.segments = ['10.1.0.0/16', { prefix = '10.2.0.0/16' }]",
            &["Adds the network 10.1.0.0/16", "Removes the network 10.3.0.0/16 in zone hq"],
        ),
        (
            "discovery.hide = ['masked:0123456789ab']",
            "discovery.exclude = ['10.1.0.5']",
            &["Adds 10.1.0.5 to “Never contact”", "Removes (hidden by the site) from “Keep on site”"],
        ),
        ("metering.every = '1h30m'", "discovery.rate = 500", &["Read every: 90 minutes → 1 hour"]),
        ("", "alerts.builtin = false", &["Use the built-in rules: Yes → No"]),
        (
            "remote.deny = ['Service_Mode']",
            "remote.deny = ['node']",
            &["The site refuses to: Switch ServiceMode → Drain and resume collectors"],
        ),
        (
            "snmp = [{ community = '…@snmp[1].community' }, { community = '…@snmp[2].community' }]",
            "snmp = [{ version = '1', community = '…@snmp[2].community' }]",
            &[
                "Changes an SNMP community (credential 2)",
                "SNMP version: v2c (community) → v1 (community)",
                "Removes an SNMP community (credential 1)",
            ],
        ),
        (
            "mail.password = '…'",
            "mail.password = 'hush'\nalert = [{ name = '<node>', notify = ['webhook:https://a.example/hush'] }]",
            &[
                "Adds the alert rule “&#60;node&#62;”",
                "Webhooks: https://a.example/… (new)",
                "Mail password: New, not shown",
            ],
        ),
        (
            "placement = [{ segment = '10.0.0.0/8' }, { segment = '10.1.0.0/16' }]",
            "placement = [{ segment = '10.1.0.0/16' }, { segment = '10.0.0.0/8' }]",
            &["Changes the order of the entries"],
        ),
        ("", "snmp = []", &["Stops trying the community “public”"]),
        ("", "[[snmp]\ncommunity = hush", &[]),
    ];

    for (old, new, wanted) in cases {
        assert_eq!(review(old, new, EditorMode::Remote), wanted, "{new}");
    }
}

#[test]
fn settings_review_of_a_merge_shows_no_old_values_and_includes_default_values() {
    let lines = review("", "metering.every = '1h'\nhttp.ports = [81]", EditorMode::Merge);
    assert_eq!(lines, ["Read every: 1 hour", "Adds 81 to “Web ports”"]);
}

#[test]
fn settings_review_truncates_a_long_list_and_still_shows_other_sections() {
    let networks: Vec<String> = (0..20_000).map(|n| format!("10.{}.{}.0/24", n / 256, n % 256)).collect();
    let old = format!("discovery.segments = {:?}", &networks[..10_000]);
    let new = format!("discovery.segments = {networks:?}\nmetering.every = '2h'");

    let lines = review(&old, &new, EditorMode::Site);
    assert_eq!(lines[50..], ["And 9950 more, shown in the text below.", "Read every: 1 hour → 2 hours"]);
}

#[test]
fn nodes_summary_of_a_settings_change_is_reworded_with_the_forms_labels() {
    let new = "discovery = { segments = ['10.1.0.0/16'], hops = 0 }\nprivacy.mask = ['name', 'mac']\n\
        metering.hours = 'Mon 07:00-19:00; Sat 08:00-12:00'\nsnmp = [{ version = '1', community = 'hush' }]";
    let old = Settings::default();
    let new = Settings::parse(new).unwrap();
    let summary = [old.changes(&new), old.notes(&new, "normal")].concat().join("; ");

    let wanted = [
        "Added the network 10.1.0.0/16.",
        "Router hops to search: None → 0.",
        "Working hours: always → Mon 07:00-19:00; Sat 08:00-12:00.",
        "Added SNMP credential 1: v1 community.",
        "Never send to the Web Admin: None → Printer names, MAC addresses.",
        "The networks on the collectors' own links are swept, too.",
        "The link to the Web Admin stays in normal mode: the choice at the Web Admin overrides this setting.",
    ];
    assert_eq!(outcome_in_words(&summary, EditorMode::Remote), wanted);
}

#[test]
fn nodes_notes_and_warnings_name_no_command_or_key_on_a_page() {
    let old = Settings::parse("discovery.segments = ['10.1.0.0/16']").unwrap();
    let new =
        Settings::parse("discovery = { hops = 0, accept = 'ask' }\nalerts.notify = ['mailto:a@b']").unwrap();
    let summary =
        format!("{}; warning: {}", old.notes(&new, "").join("; "), removal_warnings(&old, &new).concat());

    let wanted = [
        "Nobody gets mail until a mail server and a sender address are set.",
        "The networks on the nodes' own links are listed under Networks for you to accept.",
        "This removes all networks.",
    ];
    assert_eq!(outcome_in_words(&summary, EditorMode::Site), wanted);
}

/// The page that answers a refused form. `posted` has the form `name=value&…`, without escapes.
fn refused_form(posted: &str) -> String {
    let editor = SettingsEditor {
        action: "/settings",
        owner: "ann",
        current: "",
        version: 1,
        mode: EditorMode::Site,
        read_only: false,
        normalize,
        credential_uses: &[],
    };
    let fields = posted.split('&').filter_map(|field| field.split_once('=')).chain([("version", "1")]);
    let step = editor.submit(fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect());
    let EditorStep::Check(draft) = step else { panic!("no draft for {posted}") };

    let problems = Settings::parse_new(draft.text()).unwrap_err().problems.into_iter();
    let problems = problems.map(|problem| FormProblem {
        line: None,
        key: problem.key,
        reason: problem.reason,
        target: problem.target,
    });
    editor.reject(draft, &problems.collect::<Vec<_>>())
}

#[test]
fn refused_settings_form_keeps_its_input_and_marks_only_the_field_to_correct() {
    let mail = "mail.relay=smtps://h&mail.from=a@b";
    let user = "snmp.rows=n1&snmp.n1.version=3&snmp.n1.user=u&snmp.n1.permission=Ann";
    let rule = "alert.rows=n1&alert.n1.name=low&alert.n1.when=supply.percent < 5";
    let networks = "discovery.segments.rows=n1 n2 n3&discovery.segments.n1.prefix=10.1.0.0/24, 10.2.0.0/24&\
                    discovery.segments.n3.prefix=10.3.0.0/24";

    for (valid, mistake, wanted) in [
        (mail, "mail.user=u", "mail.password"),
        (mail, "mail.password=hush", "mail.user"),
        (mail, "mail.client_secret=hush", "mail.client_id"),
        (user, "snmp.n1.auth=sha", "snmp.n1.auth_pass"),
        (user, "snmp.n1.auth_pass=hush hush", "snmp.n1.auth"),
        (rule, "alert.n1.mailto=it", "alert.n1.mailto"),
        (rule, "alert.n1.webhook=ftp://h", "alert.n1.webhook"),
        (networks, "discovery.segments.n2.prefix=10.4.0.0/44", "discovery.segments.n2.prefix"),
        ("", "alerts.notify=it", "alerts.notify"),
        ("", "alerts.webhook=ftp://h", "alerts.webhook"),
        ("", "update.rate=-1", "update.rate"),
    ] {
        let html = refused_form(&format!("{valid}&{mistake}&metering.every=7 hours"));

        let invalid = html.split('<').filter(|tag| tag.contains("aria-invalid"));
        let marked: Vec<&str> =
            invalid.filter_map(|tag| tag.split_once(" id=\"")?.1.split('"').next()).collect();
        assert_eq!(marked, [wanted], "{mistake}");
        assert!(html.contains("value=\"7 hours\"") && !html.contains("hush"), "{mistake}");
    }
}

#[test]
fn settings_reference_in_the_docs_is_up_to_date() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/settings.md");
    if std::env::var_os("QUIRE_WRITE_DOCS").is_some() {
        std::fs::write(path, reference()).unwrap();
    }

    let is_current = std::fs::read_to_string(path).unwrap() == reference();
    assert!(is_current, "docs/settings.md is behind the code: run this test with QUIRE_WRITE_DOCS=1");
}

/// The keys that the parser suggests for an unknown one below these lines.
fn known_keys(lines: &str) -> Vec<String> {
    let problems = Settings::parse(&format!("{lines}\nunknown = 1")).unwrap_err().problems;
    let keys = problems.iter().find_map(|problem| problem.reason.strip_prefix("is unknown here: use "));
    keys.unwrap_or_else(|| panic!("{lines}: {problems:?}")).split(", ").map(str::to_owned).collect()
}

#[test]
fn settings_reference_lists_every_key_and_default_of_the_parser() {
    let page = reference();
    for table in known_keys("") {
        let section = page.split("\n## ").find(|section| section.starts_with(&table)).unwrap();
        let keys = match table.as_str() {
            "[[snmp]]" => {
                ["1", "3"].map(|version| known_keys(&format!("{table}\nversion = '{version}'"))).concat()
            }
            _ => known_keys(&table),
        };

        for key in keys {
            let (_, entry) =
                section.split_once(&format!("- `{key}`")).unwrap_or_else(|| panic!("{table} {key}"));
            let default = entry.strip_prefix(" (`").and_then(|rest| rest.split('`').next());
            if let Some(default) = default
                && !table.starts_with("[[")
            {
                let with_default = Settings::parse(&format!("{table}\n{key} = {default}")).unwrap();
                assert_eq!(with_default, Settings::parse(&table).unwrap(), "{table} {key}");
            }
        }
    }

    assert!(JobType::DENIABLE.iter().all(|kind| page.contains(&format!("`\"{kind}\"` ("))));
}
