//! Generator and check for `docs/devices.md`, the table of which value comes from which source.
//!
//! The table is derived from the code, so that it stays true. With `QUIRE_WRITE_DOCS=1` the test rewrites the
//! file; otherwise it compares.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use serde_json::Value as Json;

use crate::mib::family::COUNTERS;
use crate::mib::vendor::VENDORS;
use crate::script::{Profile, ProfileRegistry};
use crate::web::ews::PARSERS;

const FACTS: [&str; 6] = ["model", "serial", "firmware", "name", "asset", "display"];

/// The written part of the page, above the generated tables.
const HEAD: &str = include_str!("source_table_head.txt");

fn header(profile: &Profile) -> Vec<(&str, &str)> {
    let lines = profile.source.lines().map_while(|line| line.strip_prefix("//!"));
    lines.filter_map(|line| line.split_once(':')).map(|(key, value)| (key.trim(), value.trim())).collect()
}

/// The brands whose devices a profile is for.
fn brands(profile: &Profile) -> Vec<&'static str> {
    let family = |key: &str, value: &str| key == "match" && value == format!("family {}", profile.name);
    let matched = header(profile).iter().any(|(key, value)| family(key, value));
    let of = |brand: &&crate::mib::vendor::Brand| {
        matched && brand.family.as_deref() == Some(profile.name.as_str())
    };
    VENDORS.brand.iter().filter(of).map(|brand| brand.name.as_str()).collect()
}

/// The sources of the page readers that are written in Rust, by family. They are searched for field names.
const PAGES: [(&str, &str); 7] = [
    ("brother", include_str!("../web/ews/brother.rs")),
    ("epson", include_str!("../web/ews/epson.rs")),
    ("hp", include_str!("../web/ews/hp.rs")),
    ("kyocera", include_str!("../web/ews/kyocera.rs")),
    ("ricoh", include_str!("../web/ews/ricoh.rs")),
    ("samsung", include_str!("../web/ews/samsung.rs")),
    ("xerox", include_str!("../web/ews/xerox.rs")),
];

fn on_pages(profile: &Profile, field: &str) -> bool {
    let mut readers = ProfileRegistry::shipped().iter().filter(|reader| reader.pages.contains(&profile.name));
    if readers.any(|reader| sets(reader, field)) {
        return true;
    }
    let text = PAGES.iter().find(|(family, _)| *family == profile.name).map_or("", |(_, text)| *text);
    let code = text.split("#[cfg(test)]").next().unwrap_or_default();
    if COUNTERS.contains(&field) {
        return code.split(|c: char| !c.is_alphanumeric()).any(|word| word == field.to_uppercase());
    }
    if field == "supplies" {
        return code.contains("suppl");
    }
    code.contains(&format!("\"{field}\""))
        || code.contains(&format!("facts.{field}"))
        || code.contains(&format!(".{field}("))
}

/// Whether a profile's script sets the field.
fn sets(profile: &Profile, field: &str) -> bool {
    let code: String = profile.source.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    match field {
        "supplies" => code.contains("supply("),
        counter if COUNTERS.contains(&counter) => {
            code.contains("meter(") && code.contains(&format!("\"{counter}\""))
        }
        fact => code.contains(&format!("fact(\"{fact}\"")),
    }
}

fn snmp_profiles() -> impl Iterator<Item = &'static Profile> {
    ProfileRegistry::shipped().iter().map(|profile| &**profile).filter(|profile| profile.pages.is_empty())
}

/// `V` if the header lists objects for the field, `R` if the script sets it, `W` if a page reader does.
fn cell(profile: &Profile, field: &str) -> String {
    let key = if field == "name" { "name-from" } else { field };
    // An IEEE 1284 id holds both.
    let in_id = |known: &str| known == "device-id" && matches!(field, "model" | "serial");
    let named = header(profile).iter().any(|(known, _)| {
        *known == key
            || in_id(known)
            || known.split_once(' ').is_some_and(|(kind, of)| kind != "column" && of == key)
    });
    let marks = [("V", named), ("R", sets(profile, field)), ("W", on_pages(profile, field))];
    marks.iter().filter(|(_, holds)| *holds).map(|(mark, _)| *mark).collect::<Vec<_>>().join(" ")
}

fn matrix(out: &mut String) {
    let fields: Vec<&str> = FACTS.into_iter().chain(COUNTERS).chain(["supplies"]).collect();
    *out += "\n## Fields by make\n\nSources in addition to the standard MIBs: `V` objects in the header of the profile \
             (`node/profiles/`), `R` the profile's script,\n`W` the device's web pages. An empty cell means the \
             standard source or none. `samsung-engine` applies to every printer\nthat Samsung built, also under the \
             names HP, Xerox, Dell and Ricoh.\n\n| profile | brands |";
    fields.iter().for_each(|field| *out += &format!(" {field} |"));
    *out += "\n|---|---|";
    fields.iter().for_each(|_| *out += "---|");
    for profile in snmp_profiles() {
        write!(out, "\n| {} | {} |", profile.name, brands(profile).join(", ")).unwrap();
        fields.iter().for_each(|field| *out += &format!(" {} |", cell(profile, field)));
    }
    *out += "\n\n";
}

fn objects(out: &mut String) {
    *out += "## Vendor objects\n\nThe header lines of each profile, as [profiles.md](profiles.md#header) explains them. \
             `E.` is 1.3.6.1.4.1. `;` separates\nalternatives, best first. `+` adds, and `?` marks a part that may be \
             missing.\n\n| profile | key | value |\n|---|---|---|\n";
    for profile in snmp_profiles() {
        let skipped = ["name", "version", "match", "about", "priority"];
        for (key, value) in header(profile).into_iter().filter(|(key, _)| !skipped.contains(key)) {
            let value = value.replace(" | ", " ; ");
            writeln!(out, "| {} | {key} | {value} |", profile.name).unwrap();
        }
    }
    *out += "\n## Web pages\n\nReaders written in Rust:\n\n| reader | brands | pages |\n|---|---|---|\n";
    for reader in PARSERS {
        let paths: Vec<String> = reader
            .pages
            .iter()
            .map(|ask| ask.paths.iter().map(|path| format!("`{path}`")).collect::<Vec<_>>().join(" or "))
            .collect();
        writeln!(out, "| {} | {} | {} |", reader.id, reader.brands.join(", "), paths.join(", ")).unwrap();
    }
    *out += "\nReaders written as profiles (`node/profiles/pages/`). They follow public software and excerpts of real \
             pages, and are\ntested on made-up pages only.\n\n| profile | families | pages |\n|---|---|---|\n";
    for reader in ProfileRegistry::shipped().iter().filter(|profile| !profile.pages.is_empty()) {
        let about = header(reader).into_iter().filter(|(key, _)| *key == "about");
        let about: Vec<&str> = about.map(|(_, text)| text).collect();
        writeln!(out, "| {} | {} | {} |", reader.name, reader.pages.join(", "), about.join(" ")).unwrap();
    }
}

/// The number of recordings, texts and captures of each brand.
fn tested(folder: &Path) -> String {
    let expected: Json =
        serde_json::from_slice(&std::fs::read(folder.join("expected.json")).unwrap()).unwrap();
    let mut counts: BTreeMap<String, [usize; 5]> = BTreeMap::new();
    for row in expected.as_object().unwrap().values() {
        let entry = counts.entry(row["vendor"].as_str().unwrap_or("-").to_owned()).or_default();
        entry[usize::from(row["identification_only"] == true)] += 1;
    }
    let mut rows = csv::Reader::from_path(folder.join("fingerprints.csv")).unwrap();
    for row in rows.records().map(|row| row.unwrap()).filter(|row| &row[5] == "true") {
        if let Some(brand) = VENDORS.brand_by_prefix(&row[2]) {
            counts.entry(brand.name.clone()).or_default()[2] += 1;
        }
    }
    for (at, what) in [(3, "web"), (4, "ipp")] {
        for entry in std::fs::read_dir(folder.join(what)).unwrap().map(|entry| entry.unwrap()) {
            let name = entry.file_name().to_string_lossy().replace(['-', '_'], " ");
            if let Some(brand) = VENDORS.brand_by_prefix(&name) {
                counts.entry(brand.name.clone()).or_default()[at] += 1;
            }
        }
    }
    let mut out = String::from(
        "\n## Tested on\n\nThe recordings of real devices are outside this repository. The columns count SNMP \
         recordings, recordings that only\nidentify a device, description texts, captured web pages and captured IPP \
         responses. Makes without a row were tested\nonly on made-up devices; `tests/` simulates printers of most \
         families.\n\n\
         | vendor | recordings | identity only | texts | pages | IPP |\n|---|---|---|---|---|---|\n",
    );
    for (vendor, [whole, identity, texts, pages, ipp]) in counts {
        writeln!(out, "| {vendor} | {whole} | {identity} | {texts} | {pages} | {ipp} |").unwrap();
    }
    out
}

#[test]
fn the_documentation_says_what_the_code_does() {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../docs/devices.md");
    let mut wanted = HEAD.to_owned();
    matrix(&mut wanted);
    objects(&mut wanted);
    let recorded = quire_test_support::recordings().map(|folder| tested(&folder));
    if std::env::var_os("QUIRE_WRITE_DOCS").is_some() {
        let all = wanted.clone() + recorded.as_deref().unwrap_or_default();
        std::fs::write(&path, all).unwrap();
    }
    let written = std::fs::read_to_string(&path).unwrap();
    let how = "docs/devices.md is behind the code: run this test with QUIRE_WRITE_DOCS=1";
    assert!(written.starts_with(&wanted), "{how}");
    if let Some(recorded) = recorded {
        assert_eq!(written[wanted.len()..], recorded, "{how}");
    }
}
