//! Tests of settings that a shell or an editor has decoded in a Windows code page.

use crate::settings::{
    Settings, SettingsFile, SettingsInForce, SettingsOrigin, SettingsRevision, check_masked,
};

/// `…` in the code pages, in those that lose it, after a second conversion, and before a stored place.
const GARBLED_MASKS: &[&str] = &[
    "ظ\u{80}خ",
    "έΑο",
    "ŌĆ”",
    "ÔÇŽ",
    "Рђд",
    "ÔÇĞ",
    "Γאª",
    "ΓÇ³",
    "тАж",
    "θ�Γ",
    "โ€ฆ",
    "窶ｦ",
    "鈥�",
    "вЂ¦",
    "?",
    "???",
    "鈥?",
    "à",
    "GÇª",
    "òÀæ",
    "ÔÇÐ",
    "├ö├ç┼Ż",
    "ÔÇŽ@snmp[1].community",
    "â€¦@snmp[1].community",
];

const GARBLED_NAMES: &[&str] = &[
    "?쒖슱",
    "B├╝ro",
    "Bﾃｼro",
    "B眉ro",
    "BĂĽro",
    "BГјro",
    "BÃ¼ro",
    "┼ü├│d┼║",
    "─░stanbul ┼Şube",
    "╨С╤Г╤Е╨│╨░╨╗╤В╨╡╤А╨╕╤П",
    "ðæÐâÐàð│ð░ð╗ÐéðÁÐÇð©ÐÅ",
    "Р‘СѓС…РіР°Р»С‚РµСЂРёСЏ",
    "譛ｬ遉ｾ",
    "譚ｱ莠ｬ繧ｪ繝輔ぅ繧ｹ",
    "µ¥▒Σ║¼πé¬πâòπéúπé╣",
    "Floor 1 ÔÇô left",
    "Floor 1 тАУ left",
    "Ãœbung",
    "ﾃ彙ung",
    "Süd B├╝ro",
];

/// Many of these are valid UTF-8 when they are encoded in some code page.
const NAMES: &[&str] = &[
    "Büro",
    "Größe",
    "Łódź",
    "Věž",
    "běžný",
    "PÄŤ",
    "DĹŽKA",
    "ORĂŞEL",
    "Şube İzmir",
    "“AMANHÃ”",
    "CAFÉ…",
    "Fuß“",
    "« Café\u{a0}»",
    "сад",
    "рай",
    "цепчик",
    "Её",
    "Ві",
    "Бухгалтерия",
    "Λογιστήριο",
    "東京",
    "本社・3階",
    "ﾃｼ",
    "ﾌﾟﾘﾝﾀ",
    "渡邉",
    "3楼",
    "小学校",
    "联通",
    "창",
    "서울 본사",
    "รถ",
    "מחסן",
    "مكتب",
    "1 – 2 …",
    "┌──┐ ├─ a",
    "20 m² ½ €",
];

fn community(secret: &str) -> String {
    format!("[[snmp]]\nversion = \"2c\"\ncommunity = \"{secret}\"\n")
}

fn network(name: &str) -> String {
    format!("[discovery]\nsegments = [{{ prefix = \"10.1.0.0/24\", name = \"{name}\" }}]\n")
}

fn webhook(secret: &str) -> String {
    format!("[alerts]\nnotify = [\"webhook:https://hooks.example/{secret}\"]\n")
}

fn apply(stored: &str, text: &str) -> Result<SettingsRevision, String> {
    let in_force = SettingsInForce {
        text: stored,
        settings: &Settings::parse(stored).unwrap(),
        version: 1,
        cluster_version: quire_proto::CLUSTER_VERSION,
        is_upgraded_site: false,
    };
    let file =
        SettingsFile { text, origin: SettingsOrigin::Site, merge: false, force: false, is_edit: false };
    in_force.revise(file).map_err(|error| error.to_string())
}

#[test]
fn mask_in_ascii_or_of_an_earlier_release_keeps_the_secret() {
    let stored = community("hush");
    for mask in ["...", "...@snmp[1].community", "…", "â€¦", "ÔÇª", "ΓÇª"] {
        assert_eq!(*apply(&stored, &community(mask)).unwrap().text, stored, "{mask}");
    }
}

#[test]
fn garbled_mask_never_becomes_a_secret() {
    for mask in GARBLED_MASKS {
        for entry in [community, webhook] {
            // The second site has applied such a file under an earlier release.
            for stored in [entry("hush"), community(mask)] {
                let why = apply(&stored, &entry(mask)).err().unwrap_or_else(|| panic!("{mask} is applied"));
                assert!(why.starts_with("line ") && why.contains("--output"), "{why}");
            }
            assert!(check_masked(&entry(mask)).is_err(), "{mask}");
        }
    }
}

#[test]
fn text_that_was_decoded_in_a_code_page_is_refused_with_its_line() {
    for name in GARBLED_NAMES {
        for (text, line) in
            [(network(name), 2), (community(name), 3), (format!("# {name}\n{}", network("a")), 1)]
        {
            let why = apply("", &text).err().unwrap_or_else(|| panic!("{text} is applied"));
            assert!(why.starts_with(&format!("line {line}: ")) && !why.contains(name), "{why}");
        }
    }
}

#[test]
fn names_and_secrets_in_any_script_are_applied() {
    for name in NAMES {
        let text = format!("# {name}\n{}{}", network(name), community(name));
        assert_eq!(apply("", &text).err(), None, "{name}");
    }

    assert_eq!(apply("", &community(r"B\u251C\u255Dro")).err(), None, "escapes cannot be garbled");
}

#[test]
fn garbled_text_that_is_in_force_blocks_no_other_change_and_is_reported() {
    let stored = network("B├╝ro") + &community("ÔÇŽ");

    let next = apply(&stored, &(network("B├╝ro") + "rate = 9\n" + &community("..."))).unwrap();

    let lines = next.warnings.iter().filter_map(|warning| warning.strip_prefix("as before, line ")?.get(..1));
    assert_eq!(Vec::from_iter(lines), ["2", "6"], "{:?}", next.warnings);
}
