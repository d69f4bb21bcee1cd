//! Generator and check for `docs/devices.md`, the table of which value comes from which source.
//!
//! The table is derived from the code, so that it stays true. With `QUIRE_WRITE_DOCS=1` the test rewrites the
//! file; otherwise it compares.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use quire_proto::reading::CounterField;
use serde_json::Value as Json;

use crate::mib::vendor::VENDORS;
use crate::script::{Profile, ProfileRegistry};
use crate::web::ews::PARSERS;

/// The fixed text of the page, above the generated lists.
const HEAD: &str = include_str!("source_table_head.txt");

/// The start of the page's last section, which only the recordings of real devices can generate.
const TESTED_ON: &str = "\n## Tested on\n";

fn header(profile: &Profile) -> Vec<(&str, &str)> {
    let lines = profile.source.lines().map_while(|line| line.strip_prefix("//!"));
    lines.filter_map(|line| line.split_once(':')).map(|(key, value)| (key.trim(), value.trim())).collect()
}

/// The brands whose devices a profile is for.
fn brands(profile: &Profile) -> Vec<&'static str> {
    let family_rule = format!("family {}", profile.name);
    if !header(profile).iter().any(|(key, value)| *key == "match" && *value == family_rule) {
        return Vec::new();
    }

    let brands = VENDORS.brand.iter().filter(|brand| brand.family.as_deref() == Some(profile.name.as_str()));
    brands.map(|brand| brand.name.as_str()).collect()
}

/// The sources of the page readers that are written in Rust, by family. They are searched for counter names.
const PAGES: [(&str, &str); 7] = [
    ("brother", include_str!("../web/ews/brother.rs")),
    ("epson", include_str!("../web/ews/epson/usage.rs")),
    ("hp", include_str!("../web/ews/hp.rs")),
    ("kyocera", include_str!("../web/ews/kyocera.rs")),
    ("ricoh", include_str!("../web/ews/ricoh.rs")),
    ("samsung", include_str!("../web/ews/samsung.rs")),
    ("xerox", include_str!("../web/ews/xerox.rs")),
];

/// Whether a page reader of the profile's family, in Rhai or in Rust, reads the counter.
fn is_on_pages(profile: &Profile, counter: &str) -> bool {
    let mut readers = ProfileRegistry::shipped().iter().filter(|reader| reader.pages.contains(&profile.name));
    if readers.any(|reader| script_sets(reader, counter)) {
        return true;
    }

    let text = PAGES.iter().find(|(family, _)| *family == profile.name).map_or("", |(_, text)| *text);
    let code = text.split("#[cfg(test)]").next().unwrap_or_default();
    code.split(|c: char| !c.is_alphanumeric()).any(|word| word == counter.to_uppercase())
}

/// Whether a profile's script sets the counter.
fn script_sets(profile: &Profile, counter: &str) -> bool {
    // Some terms of `means` are also names of counters.
    let may_set = |line: &&str| !line.trim_start().starts_with("//") && !line.contains("means(");
    let code: String = profile.source.lines().filter(may_set).collect();
    code.contains("meter(") && code.contains(&format!("\"{counter}\""))
}

fn snmp_profiles() -> impl Iterator<Item = &'static Profile> {
    ProfileRegistry::shipped().iter().map(|profile| &**profile).filter(|profile| profile.pages.is_empty())
}

/// Whether the profile's header lists objects for the counter.
fn is_in_header(profile: &Profile, counter: &str) -> bool {
    header(profile).iter().any(|(key, _)| {
        *key == counter || key.split_once(' ').is_some_and(|(kind, name)| kind != "column" && name == counter)
    })
}

/// Whether the profile's header or script gives any counter.
pub(super) fn names_a_counter(profile: &Profile) -> bool {
    CounterField::NAMES.into_iter().any(|name| is_in_header(profile, name) || script_sets(profile, name))
}

/// The counters that a profile adds to the standard MIBs. A dagger marks those that only web pages give.
fn counters(profile: &Profile) -> Vec<String> {
    let label = |counter: &str| {
        if is_in_header(profile, counter) || script_sets(profile, counter) {
            return Some(counter.to_owned());
        }
        is_on_pages(profile, counter).then(|| format!("{counter}†"))
    };
    CounterField::NAMES.into_iter().filter_map(label).collect()
}

fn join(names: &BTreeSet<&str>) -> String {
    names.iter().copied().collect::<Vec<_>>().join(", ")
}

fn write_makes(out: &mut String) {
    for profile in snmp_profiles() {
        let mut others = brands(profile);
        others.retain(|brand| !brand.to_lowercase().starts_with(&profile.name));
        let others = if others.is_empty() { String::new() } else { format!(" ({})", others.join(", ")) };
        let counters = counters(profile).join(", ");
        let counters = if counters.is_empty() { "none" } else { &counters };
        writeln!(out, "- **{}**{others}: {counters}", profile.name).unwrap();
    }

    let in_rust = PARSERS.iter().filter_map(|reader| reader.brands.first().copied()).collect();
    let families = ProfileRegistry::shipped().iter().flat_map(|profile| &profile.pages);
    writeln!(
        out,
        "\nQuire reads the web pages of {}.\nThe profiles in `node/profiles/pages/`, tested only on made-up pages, \
         add pages for {}.",
        join(&in_rust),
        join(&families.map(String::as_str).collect())
    )
    .unwrap();
}

/// The section that lists the brands of which `folder` has full SNMP recordings, web pages and IPP responses.
fn tested_section(folder: &Path) -> String {
    let expected: Json =
        serde_json::from_slice(&std::fs::read(folder.join("expected.json")).unwrap()).unwrap();
    let full = expected.as_object().unwrap().values().filter(|row| row["identification_only"] != true);
    let snmp = join(&full.filter_map(|row| row["vendor"].as_str()).collect());

    let brands_in = |protocol: &str| {
        let brands = std::fs::read_dir(folder.join(protocol)).unwrap().filter_map(|entry| {
            let name = entry.unwrap().file_name().to_string_lossy().replace(['-', '_'], " ");
            VENDORS.brand_by_prefix(&name).map(|brand| brand.name.as_str())
        });
        join(&brands.collect())
    };
    let web = brands_in("web");
    let ipp = brands_in("ipp");

    format!(
        "{TESTED_ON}\nEach profile and parser is tested on a made-up device. The tests also read recordings of real \
         devices of these makes,\nwhich do not have every counter above.\n\n- SNMP: {snmp}\n- Web pages: {web}\n- IPP: {ipp}\n"
    )
}

/// The page as it should be. Without a `tested` section, it keeps the one of the `written` page.
fn page(written: &str, tested: Option<&str>) -> String {
    let mut page = HEAD.to_owned();
    write_makes(&mut page);

    let kept = written.find(TESTED_ON).map(|at| &written[at..]);
    page.push_str(tested.or(kept).expect("docs/devices.md has lost its section \"Tested on\": restore it"));
    page
}

#[test]
fn devices_doc_matches_the_built_in_profiles() {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../docs/devices.md");
    let written = std::fs::read_to_string(&path).unwrap();
    let recordings = quire_test_support::recordings_with(&["expected.json", "web", "ipp"]);
    let expected = page(&written, recordings.map(|folder| tested_section(&folder)).as_deref());

    if std::env::var_os("QUIRE_WRITE_DOCS").is_some() {
        std::fs::write(&path, expected).unwrap();
        return;
    }
    assert!(written == expected, "docs/devices.md is behind the code: run this test with QUIRE_WRITE_DOCS=1");
}

#[test]
fn devices_doc_keeps_its_tested_makes_without_recordings() {
    let tested = format!("{TESTED_ON}\n- SNMP: Acme\n");
    let rewritten = page(&format!("Outdated text.\n{tested}"), None);

    assert!(rewritten.starts_with(HEAD) && rewritten.ends_with(&tested) && !rewritten.contains("Outdated"));
}
