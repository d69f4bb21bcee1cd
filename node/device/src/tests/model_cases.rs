//! Reads the cases in `node/device/cases/`, and checks that every built-in profile and every parser has one.
//!
//! `QUIRE_CASES` names another case, or a folder of them, to read instead.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use quire_proto::reading::{CounterField, Reading};

use super::case::{Case, folders, value_of};
use super::source_table::names_a_counter;
use crate::script::{DryRunReport, Profile, ProfileRegistry};
use crate::web::ews::{EwsPage, EwsParser, PARSERS, ReadingBuilder};

const RECIPE: &str = "see \"Add a printer model\" in docs/development.md";

/// The parsers whose pages have only the identity and the supplies.
const PARSERS_WITHOUT_COUNTERS: [&str; 2] = ["hp-product-information", "syncthru-old"];

fn workspace() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).unwrap()
}

fn own_cases() -> PathBuf {
    workspace().join("node/device/cases")
}

/// Cargo runs a test in its crate's folder, but users give paths from the workspace.
fn other_cases() -> Option<PathBuf> {
    std::env::var_os("QUIRE_CASES").map(|folder| workspace().join(folder))
}

/// Describes everything that is wrong with a case.
async fn faults(folder: &Path) -> Result<Vec<String>, String> {
    let case = Case::load(folder)?;
    let reading = case.read().await?;

    let mut faults = case.mismatches(reading.as_ref());
    for field in CounterField::ALL {
        let value = reading.as_ref().and_then(|reading| field.get(&reading.counters));
        if let Some(value) = value.filter(|_| !case.expect.contains_key(field.path())) {
            faults.push(format!("`expect` lacks \"{}\": {value}", field.path()));
        }
    }
    if case.expect.values().all(serde_json::Value::is_null) {
        faults.push("`expect` has no value".to_owned());
    }

    Ok(if faults.is_empty() { case.mismatches_of_repeated_reads() } else { faults })
}

#[tokio::test]
async fn every_case_yields_its_expected_values() {
    let mut wrong = Vec::new();
    for folder in folders(&other_cases().unwrap_or_else(own_cases)) {
        let faults = faults(&folder).await.unwrap_or_else(|why| vec![why]);
        wrong.extend(faults.iter().map(|fault| format!("{}: {fault}", folder.display())));
    }

    assert!(wrong.is_empty(), "{RECIPE}:\n{}", wrong.join("\n"));
}

/// Whether the case expects a value that `with` has and `without` lacks. With `needs_counter`, only counters count.
fn tells_apart(case: &Case, with: Option<&Reading>, without: Option<&Reading>, needs_counter: bool) -> bool {
    let mut expected = case.expect.iter().filter(|(key, _)| !needs_counter || key.starts_with("counters."));
    expected.any(|(key, value)| value_of(with, key) == *value && value_of(without, key) != *value)
}

/// `report` is that of `snmp_profiles` on the case.
fn tests_profile(
    case: &Case,
    report: &DryRunReport,
    snmp_profiles: &[Arc<Profile>],
    profile: &Arc<Profile>,
) -> bool {
    let mut changed = snmp_profiles.to_vec();
    let needs_counter = names_a_counter(profile);

    if !profile.pages.is_empty() {
        changed.push(Arc::clone(profile));
        return !case.pages.is_empty()
            && tells_apart(
                case,
                case.dry_run(&changed).reading.as_ref(),
                report.reading.as_ref(),
                needs_counter,
            );
    }

    changed.retain(|other| other.name != profile.name);
    report.runs.iter().any(|run| run.name == profile.name)
        && tells_apart(case, report.reading.as_ref(), case.dry_run(&changed).reading.as_ref(), needs_counter)
}

/// What a parser makes of those pages of a case that it would request.
fn parse(parser: &EwsParser, case: &Case) -> Reading {
    let pages = parser.pages.iter().enumerate().filter_map(|(spec_index, spec)| {
        let (path, text) = spec.paths.iter().find_map(|path| case.pages.get_key_value(*path))?;
        Some(EwsPage { spec_index, path: path.clone(), text: text.clone() })
    });

    let mut builder = ReadingBuilder::default();
    (parser.parse)(&pages.collect::<Vec<_>>(), &mut builder);
    parser.finish(builder)
}

/// The built-in profiles and the parsers on which no expected value of these cases depends.
fn untested(cases: &[Case]) -> Vec<String> {
    let mut snmp_profiles = ProfileRegistry::built_in().active();
    snmp_profiles.retain(|profile| profile.pages.is_empty());
    let runs: Vec<(&Case, DryRunReport)> =
        cases.iter().map(|case| (case, case.dry_run(&snmp_profiles))).collect();

    let mut untested = Vec::new();
    for profile in ProfileRegistry::shipped() {
        if !runs.iter().any(|(case, report)| tests_profile(case, report, &snmp_profiles, profile)) {
            untested.push(format!("the profile {}", profile.name));
        }
    }

    let adds_value = |case: &Case, report: &DryRunReport, parsed: &Reading, needs_counter: bool| {
        let without = report.reading.clone().unwrap_or_default();
        let with = crate::merge(without.clone(), parsed.clone(), Reading::default());
        tells_apart(case, Some(&with), Some(&without), needs_counter)
    };
    for parser in PARSERS {
        let needs_counter = !PARSERS_WITHOUT_COUNTERS.contains(&parser.id);
        if !runs.iter().any(|(case, report)| adds_value(case, report, &parse(parser, case), needs_counter)) {
            untested.push(format!("the web parser {}", parser.id));
        }
    }
    if !runs
        .iter()
        .any(|(case, report)| case.by_ipp.iter().any(|parsed| adds_value(case, report, parsed, true)))
    {
        untested.push("the IPP parser".to_owned());
    }

    untested
}

#[test]
fn every_built_in_profile_and_parser_has_a_case() {
    let all = other_cases().into_iter().chain([own_cases()]).flat_map(|folder| folders(&folder));
    // The test above reports a case that does not load.
    let cases: Vec<Case> = all.filter_map(|folder| Case::load(&folder).ok()).collect();

    let untested = untested(&cases);
    assert!(untested.is_empty(), "no case expects a counter from {}: {RECIPE}", untested.join(", "));
}

/// A case of an OKI printer with a total in the standard MIB, and a model and a mono count that need the profile.
fn oki_case(expect: &str) -> tempfile::TempDir {
    let recording = "1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.2001.1.1.1.1\n\
                     1.3.6.1.2.1.43.10.2.1.4.1.1|65|900\n\
                     1.3.6.1.4.1.2001.1.1.1.1.11.1.10.25.0|4|C900\n\
                     1.3.6.1.4.1.2001.1.1.1.1.11.1.10.130.0|2|700\n";
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("device.snmprec"), recording).unwrap();
    std::fs::write(folder.path().join("case.json"), format!("{{\"expect\": {{{expect}}}}}")).unwrap();
    folder
}

#[test]
fn case_counts_for_a_profile_only_if_an_expected_counter_depends_on_it() {
    let untested_with = |expect: &str| untested(&[Case::load(oki_case(expect).path()).unwrap()]);
    let all = ProfileRegistry::shipped().len() + PARSERS.len() + 1;

    assert_eq!(untested_with(r#""model": "C900", "counters.total": 900"#).len(), all);

    let rest = untested_with(r#""counters.mono": 700"#);
    assert_eq!(rest.len(), all - 1);
    assert!(!rest.contains(&"the profile oki".to_owned()));
}

#[tokio::test]
async fn case_fails_with_a_wrong_or_unlisted_counter_or_a_failing_profile() {
    let folder = oki_case(r#""counters.total": 901"#);
    let expected = ["counters.total is 900, not 901", "`expect` lacks \"counters.mono\": 700"];
    assert_eq!(faults(folder.path()).await.unwrap(), expected);

    let profile = "//! name: mine\n//! version: 1\n//! match: family oki\nthrow `no luck`;";
    std::fs::write(folder.path().join("profile.rhai"), profile).unwrap();
    let why = faults(folder.path()).await.unwrap_err();
    assert!(why.starts_with("the profile mine fails") && why.contains("no luck"), "{why}");
}
