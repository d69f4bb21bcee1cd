//! Tests of the editor through its pages: each one posts the fields that a browser would find in the HTML.

use std::fmt::Write as _;

use super::*;

const STORED: &str = r#"# Acme Berlin

[[snmp]]
version = "2c" # the old printers
community = "…"

[[snmp]]
version = "2c"
community = "…"

[[snmp]]
version = "3"
user = "meter"
auth = "SHA-256"
auth_pass = "…"
permission = "J. <Doe>"

[discovery]
segments = [
  "10.1.0.0/16", # office
  # across the road
  { prefix = "192.168.7.0/24", zone = "warehouse" }, # stock
  "10.9.0.0/24" # lab
]
exclude = ['10.1.0.5', "masked:0123456789ab"]
rate = 1_000 # agreed with the network team

[[alert]]
name = "low toner"
when = """supply.kind == "toner" &&
  supply.percent < 15"""
notify = ["webhook:https://hooks.example/…", "mailto:it@example.org", "upstream", "webhook:https://hooks.example/…"]

[mail]
relay = "smtps://mail.example.org"
from = "quire@example.org"
user = "quire"
password = "…"
"#;

const EDITOR: SettingsEditor<'static> = SettingsEditor {
    action: "/settings",
    owner: "ann",
    current: STORED,
    version: 7,
    mode: EditorMode::Site,
    read_only: false,
    normalize: |text| Zeroizing::new(text.to_owned()),
    credential_uses: &[],
};

fn unescape(html: &str) -> String {
    [("&#34;", "\""), ("&#39;", "'"), ("&#60;", "<"), ("&#62;", ">"), ("&#38;", "&")]
        .iter()
        .fold(html.to_owned(), |text, (entity, plain)| text.replace(entity, plain))
}

/// The fields that a browser would post from a page, with some of them replaced or added.
fn fields(page: &str, changes: &[(&str, &str)]) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut select = String::new();
    for element in page.split('<') {
        let (tag, content) = element.split_once('>').unwrap_or_default();
        let attribute =
            |name: &str| Some(unescape(tag.split_once(&format!(" {name}=\""))?.1.split('"').next()?));
        let name = attribute("name").unwrap_or_default();
        let value = attribute("value").unwrap_or_default();
        match tag.split(' ').next().unwrap() {
            "input" if !tag.contains("checkbox") || tag.contains(" checked") => found.push((name, value)),
            "textarea" => found.push((name, unescape(&content[1..]).replace('\n', "\r\n"))),
            "select" => select = name,
            "option" if tag.contains(" selected") => found.push((select.clone(), value)),
            _ => {}
        }
    }

    found.retain(|(name, _)| changes.iter().all(|(changed, _)| changed != name));
    found.extend(changes.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())));
    found
}

fn page(step: EditorStep) -> String {
    let EditorStep::Page(_, html) = step else { panic!("expected a page") };
    html
}

fn draft(step: EditorStep) -> SettingsDraft {
    match step {
        EditorStep::Check(draft) | EditorStep::Save(draft) => draft,
        EditorStep::Page(status, html) => panic!("expected a draft, got {status}: {html:.900}"),
    }
}

fn edit(editor: SettingsEditor<'_>, changes: &[(&str, &str)]) -> EditorStep {
    editor.submit(fields(&editor.show(&EditorQuery::default()), changes))
}

/// The lines that a draft removes and adds.
fn changed_lines(draft: &SettingsDraft) -> String {
    let diff = similar::TextDiff::from_lines(draft.before.as_str(), draft.text());
    let changes = diff.iter_all_changes().filter(|change| change.tag() != similar::ChangeTag::Equal);
    changes.filter(|change| !change.value().trim().is_empty()).fold(String::new(), |mut lines, change| {
        write!(lines, "{}{}", change.tag(), change.value()).unwrap();
        lines
    })
}

#[test]
fn submitting_an_unchanged_settings_form_changes_nothing() {
    let inline = "snmp = [{ version = '1', community = '…' }]\r\nmetering.every = '5m'\r\n[[discovery.segments]]\r\nprefix = '10.0.0.0/8'";
    for (current, mode) in [
        (STORED, EditorMode::Site),
        (inline, EditorMode::Remote),
        ("", EditorMode::Site),
        ("", EditorMode::Merge),
    ] {
        let editor = SettingsEditor { current, mode, ..EDITOR };
        for view in ["", "text"] {
            let shown = editor.show(&EditorQuery { view: view.to_owned() });
            assert!(
                page(editor.submit(fields(&shown, &[]))).contains("Nothing was changed."),
                "{mode:?} {view}"
            );
        }
    }

    assert!(
        page(edit(EDITOR, &[("snmp.rows", "1 2 3 n1")])).contains("Nothing was changed."),
        "an empty new row"
    );
}

#[test]
fn settings_form_writes_only_the_changed_keys() {
    let changes = [
        ("discovery.rate", "200"),
        ("discovery.exclude", "10.1.0.5\r\n10.1.9.0 255.255.255.0, 10.2.0.1"),
        ("discovery.local", ""),
        ("metering.every", " 4h "),
        ("http.ports", ""),
    ];
    assert_eq!(
        changed_lines(&draft(edit(EDITOR, &changes))),
        r#"-exclude = ['10.1.0.5', "masked:0123456789ab"]
-rate = 1_000 # agreed with the network team
+exclude = ['10.1.0.5', "10.1.9.0 255.255.255.0", "10.2.0.1"]
+rate = 200 # agreed with the network team
+local = false
+[metering]
+every = "4h"
+[http]
+ports = []
"#
    );
}

#[test]
fn rows_edited_in_the_settings_form_keep_their_toml_comments() {
    let changes = [
        ("discovery.segments.rows", "1 3 n1"),
        ("discovery.segments.1.zone", "hq"),
        ("discovery.segments.n1.prefix", "10.4.0.0/24"),
    ];

    let edited = draft(edit(EDITOR, &changes));
    let list = "segments = [\n  { prefix = \"10.1.0.0/16\", zone = \"hq\" }, # office\n  \"10.9.0.0/24\", # lab\n  \"10.4.0.0/24\",\n]\n";
    assert!(edited.text().contains(list), "{}", edited.text());
}

#[test]
fn settings_form_keeps_the_right_stored_secret_after_a_row_is_removed() {
    let removed = page(edit(EDITOR, &[("remove", "snmp.1")]));
    let edited = draft(EDITOR.submit(fields(&removed, &[("alert.1.webhook", "https://hooks.example/…2")])));

    let text = edited.text();
    assert!(
        text.starts_with("# Acme Berlin\n\n[[snmp]]\nversion = \"2c\"\ncommunity = \"…@snmp[2].community\""),
        "{text}"
    );
    let notify = r#"notify = ["webhook:https://hooks.example/…@alert[1].notify[4]", "mailto:it@example.org", "upstream"]"#;
    assert!(text.contains(notify) && text.contains("…@mail[1].password"), "{text}");

    assert!(!EDITOR.review(edited, &ReviewNotes::default()).contains("…@"));
}

#[test]
fn settings_form_removes_keys_that_no_longer_apply() {
    let changes = [
        ("snmp.3.version", "1"),
        ("snmp.3.community", "new one"),
        ("mail.relay", ""),
        ("mail.from", ""),
        ("mail.user", ""),
    ];

    let edited = draft(edit(EDITOR, &changes));
    assert!(
        edited.text().contains("version = \"1\"\ncommunity = \"new one\"\n\n[discovery]"),
        "{}",
        edited.text()
    );
    assert!(!edited.text().contains("[mail]"));

    let last = SettingsEditor { current: "snmp = [{ version = '1', community = '…' }]\n", ..EDITOR };
    let emptied = draft(edit(last, &[("snmp.rows", "")]));
    assert_eq!(emptied.text(), "");
    let review = last.review(emptied, &ReviewNotes::default());
    assert!(review.contains("This removes every entry under “SNMP credentials”."));
}

#[test]
fn secrets_typed_in_the_settings_form_survive_every_step_and_appear_in_no_page() {
    let editor = SettingsEditor { owner: "secrets", ..EDITOR };
    let typed = [
        ("snmp.1.community", "hu\"sh 1"),
        ("alert.1.webhook", "https://chat.example/hush2"),
        ("add", "alert.0"),
    ];

    let added = page(edit(editor, &typed));
    let problem = FormProblem {
        line: Some(3),
        key: "alert[2].name".to_owned(),
        reason: "is <taken>".to_owned(),
        target: None,
    };
    let rejected =
        editor.reject(draft(editor.submit(fields(&added, &[("metering.every", "2h")]))), &[problem]);
    assert!(rejected.contains(r##"<a href="#alert.n1.name">Rule 2, Rule name</a>: is &#60;taken&#62;"##));

    let review = editor.review(draft(editor.submit(fields(&rejected, &[]))), &ReviewNotes::default());
    assert!(unescape(&review).contains(r#"community = "… (new)""#), "{review}");

    let back = page(editor.submit(fields(&review, &[("step", "back")])));
    for html in [&added, &rejected, &review, &back] {
        assert!(!html.contains("hush") && !html.contains("sh 1"));
    }

    let save = fields(&review, &[("step", "save")]);
    for other in [SettingsEditor { owner: "bob", ..editor }, SettingsEditor { action: "/other", ..editor }] {
        assert!(page(other.submit(save.clone())).contains("expired"));
        assert!(page(other.submit(fields(&back, &[]))).contains("Enter them again"));
    }

    let EditorStep::Save(saved) = editor.submit(save.clone()) else { panic!("not saved") };
    let document: DocumentMut = saved.text().parse().unwrap();
    assert_eq!(document["snmp"][0]["community"].as_str(), Some("hu\"sh 1"));
    assert_eq!(document["alert"][0]["notify"][0].as_str(), Some("webhook:https://chat.example/hush2"));
    assert_eq!(document["alert"][1]["notify"][0].as_str(), Some("upstream"));
    assert_eq!(document["metering"]["every"].as_str(), Some("2h"));

    assert!(page(editor.submit(save)).contains("already submitted"));
}

#[test]
fn settings_editor_takes_three_dots_for_the_stored_secret() {
    let editor = SettingsEditor { owner: "pasted", ..EDITOR };
    let shown = editor.show(&EditorQuery { view: "text".to_owned() });
    let edited = STORED.replace("1_000", "50");

    let pasted = draft(editor.submit(fields(&shown, &[("text", &edited.replace('…', "..."))])));

    assert_eq!(pasted.text(), edited);
}

#[test]
fn settings_editor_masks_secrets_in_invalid_toml_and_keeps_them_in_the_draft() {
    let editor = SettingsEditor { owner: "text", ..EDITOR };
    let shown = editor.show(&EditorQuery { view: "text".to_owned() });
    for line in [
        "community = \"hush\" # ours",
        "community=hush hush",
        "\"community\" = 'hush",
        "Comunity = “hush”",
        "password: hush",
        "password = \"a\"hush\"",
        "auth_pass = \"\"\"a\nhush\"\"\"",
        "priv_pass = \"…hush\"",
        "snmp = [{ version = \"1\", community = \"hu\\\"hush\" }",
        "notify = [\n  \"upstream\",\n  'webhook:https://chat.example?hush',\n  \"https://chat.example/hush\"]",
        "relay = \"smtps://quire:hush@mail.example\"",
    ] {
        let text = format!("[[snmp]\n{line}\n");
        let first = draft(editor.submit(fields(&shown, &[("text", &text)])));
        let rejected = editor.reject(first, &[FormProblem::general("this is not TOML")]);
        assert!(!rejected.contains("hush") && !diff("", &text, EditorMode::Site).contains("hush"), "{line}");
        assert_eq!(draft(editor.submit(fields(&rejected, &[]))).text(), text);
    }
}

#[test]
fn concurrent_settings_change_shows_a_conflict_with_both_diffs() {
    let current = STORED.replace("1_000", "50");
    let later = SettingsEditor { current: &current, version: 8, owner: "conflict", ..EDITOR };
    let editor = SettingsEditor { owner: "conflict", ..EDITOR };
    let form = fields(&editor.show(&EditorQuery::default()), &[("metering.every", "3h")]);
    let review = editor.review(draft(editor.submit(form.clone())), &ReviewNotes::default());

    for posted in [form, fields(&review, &[("step", "save")])] {
        let EditorStep::Page(StatusCode::CONFLICT, html) = later.submit(posted) else {
            panic!("no conflict")
        };
        let html = unescape(&html);
        assert!(html.contains("<ins>rate = 50") && html.contains("<ins>every = \"3h\""), "{html:.2000}");
    }
}

#[test]
fn remote_and_privacy_settings_can_only_be_changed_on_site() {
    let changes = [("remote.deny", "script"), ("remote.deny", "bundle"), ("privacy.mask", "mac")];
    assert_eq!(
        changed_lines(&draft(edit(EDITOR, &changes))),
        "+[remote]\n+deny = [\"script\", \"bundle\"]\n+[privacy]\n+mask = [\"mac\"]\n"
    );

    assert!(
        page(edit(SettingsEditor { mode: EditorMode::Remote, ..EDITOR }, &changes))
            .contains("Nothing was changed.")
    );

    let viewer = SettingsEditor { read_only: true, ..EDITOR };
    assert!(matches!(edit(viewer, &changes), EditorStep::Page(StatusCode::FORBIDDEN, _)));
}

const WITH_DEFAULT: SettingsEditor<'static> =
    SettingsEditor { current: "discovery.segments = ['10.1.0.0/24']\n", owner: "default", ..EDITOR };
const NEW_COMMUNITY: [(&str, &str); 2] = [("snmp.rows", "n1"), ("snmp.n1.community", "hush")];
const ENDS_DEFAULT: &str = "This ends the use of the community “public”.";

/// The version and the community of each credential in a draft.
fn communities(draft: &SettingsDraft) -> Vec<String> {
    let settings: DocumentMut = draft.text().parse().unwrap();
    let rows = (0..).map_while(|index: usize| settings["snmp"].get(index));
    rows.map(|row| ["version", "community"].map(|key| row[key].as_str().unwrap()).join(" ")).collect()
}

#[test]
fn default_community_is_a_row_with_its_printers_and_stays_beside_a_first_credential() {
    let uses = [SnmpEntryUse { positions: vec![1, 2], printers: 24, ..SnmpEntryUse::default() }];
    for mode in [EditorMode::Site, EditorMode::Remote] {
        let editor = SettingsEditor { mode, credential_uses: &uses, ..WITH_DEFAULT };
        assert!(page(edit(editor, &[("add", "snmp.")])).contains("Used by 24 printers"));

        let edited = draft(edit(editor, &NEW_COMMUNITY));

        assert_eq!(communities(&edited), ["2c public", "1 public", "2c hush"]);
        let review = editor.review(edited, &ReviewNotes::default());
        assert!(
            review.contains("Keeps the community “public”") && !review.contains(ENDS_DEFAULT),
            "{review}"
        );
        assert_eq!(review.matches("Adds an SNMP community").count(), 1, "{review}");
    }
}

#[test]
fn default_community_ends_with_a_warning_once_its_row_is_removed() {
    let removed = page(edit(WITH_DEFAULT, &[("remove", "snmp.default")]));

    let alone = draft(WITH_DEFAULT.submit(fields(&removed, &[])));
    let replaced = draft(WITH_DEFAULT.submit(fields(&removed, &NEW_COMMUNITY)));

    assert!(alone.text().contains("snmp = []"), "{}", alone.text());
    assert_eq!(communities(&replaced), ["2c hush"]);
    for edited in [alone, replaced] {
        assert!(WITH_DEFAULT.review(edited, &ReviewNotes::default()).contains(ENDS_DEFAULT));
    }
}

#[test]
fn settings_text_keeps_the_default_community_only_if_it_lists_it() {
    let shown = WITH_DEFAULT.show(&EditorQuery { view: "text".to_owned() });
    for (community, is_ended) in [("hush", true), ("public", false)] {
        let text = format!("{}[[snmp]]\nversion = '2c'\ncommunity = '{community}'\n", WITH_DEFAULT.current);

        let edited = draft(WITH_DEFAULT.submit(fields(&shown, &[("text", &text)])));

        assert_eq!(edited.text(), text);
        assert_eq!(WITH_DEFAULT.review(edited, &ReviewNotes::default()).contains(ENDS_DEFAULT), is_ended);
    }
}

#[test]
fn problem_of_a_first_credential_is_marked_in_its_own_row() {
    let problem = FormProblem { key: "snmp[3].community".to_owned(), ..FormProblem::general("is wrong") };

    let html = WITH_DEFAULT.reject(draft(edit(WITH_DEFAULT, &NEW_COMMUNITY)), &[problem]);

    assert!(html.contains(r##"<a href="#snmp.n1.community">Credential 1, Community</a>"##), "{html:.900}");
}

#[test]
fn back_to_editing_opens_the_card_that_was_changed() {
    let review = EDITOR.review(draft(edit(EDITOR, &[("metering.every", "3h")])), &ReviewNotes::default());
    assert!(review.contains(r#"value="back" formaction="/settings#readings""#), "{review}");
}

#[test]
fn settings_form_in_merge_mode_drafts_only_the_filled_in_fields() {
    let editor = SettingsEditor { current: "", mode: EditorMode::Merge, ..EDITOR };
    let edited = draft(edit(editor, &[("metering.every", "1h"), ("discovery.without_snmp", "false")]));
    assert_eq!(edited.text(), "[discovery]\nwithout_snmp = false\n\n[metering]\nevery = \"1h\"\n");
}

#[test]
fn settings_form_keeps_the_input_that_a_concurrent_change_did_not_touch() {
    let editor = SettingsEditor { owner: "kept", ..EDITOR };
    let current =
        STORED.replace("1_000", "50").replace("10.9.0.0", "10.8.0.0").replace("//mail.", "//other.");
    let later = SettingsEditor { current: &current, version: 8, ..editor };
    let kept = [("discovery.port", "1161"), ("snmp.rows", "1 2 3 n1"), ("snmp.n1.community", "hush")];
    let lost = [("discovery.rate", "7"), ("discovery.segments.3.name", "Lab"), ("mail.password", "hush2")];

    let conflict = page(later.submit(fields(&editor.show(&EditorQuery::default()), &[kept, lost].concat())));

    assert!(!conflict.contains("hush"));
    assert_eq!(
        changed_lines(&draft(later.submit(fields(&conflict, &[])))),
        "+[[snmp]]\n+version = \"2c\"\n+community = \"hush\"\n+port = 1161\n"
    );
}

#[test]
fn settings_page_has_eight_groups_and_every_released_fragment() {
    let html = EDITOR.show(&EditorQuery::default());
    let released = "networks exclusions snmp search hints readings builtin-alerts alerts mail web-pages web-logins \
                    placement upstream remote privacy exposure cluster update";

    assert_eq!(html.matches("<a href=\"#").count(), 8);
    for id in released.split(' ') {
        assert_eq!(html.matches(&format!(" id=\"{id}\"")).count(), 1, "{id}");
    }
}

#[test]
fn one_button_limits_a_credential_to_the_networks_of_its_printers() {
    let networks = vec!["10.1.0.0/16".to_owned(), "10.9.0.0/24".to_owned()];
    let uses =
        [SnmpEntryUse { positions: vec![1, 2], networks, can_narrow: true, ..SnmpEntryUse::default() }];
    for mode in [EditorMode::Site, EditorMode::Remote] {
        let editor = SettingsEditor { mode, credential_uses: &uses, ..EDITOR };
        assert!(editor.show(&EditorQuery::default()).contains(r#"name="narrow" value="1""#));

        let narrowed = draft(edit(editor, &[("narrow", "1")]));

        assert_eq!(changed_lines(&narrowed), "+segments = [\"10.1.0.0/16\", \"10.9.0.0/24\"]\n".repeat(2));
        assert!(page(edit(editor, &[("narrow", "3")])).contains("Nothing was changed."));
    }
}

#[test]
fn emptying_a_credentials_networks_and_zone_removes_their_keys() {
    let current = "[[snmp]]\nversion = '2c'\ncommunity = '…'\nsegments = ['10.1.0.0/16']\nzone = 'lyon'\n";
    let edited =
        draft(edit(SettingsEditor { current, ..EDITOR }, &[("snmp.1.segments", ""), ("snmp.1.zone", "")]));

    assert_eq!(changed_lines(&edited), "-segments = ['10.1.0.0/16']\n-zone = 'lyon'\n");
}
