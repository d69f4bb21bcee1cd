//! A case: a folder with what a device answers, and the values that Quire must read from it.
//!
//! `docs/development.md` describes the format, under "Add a printer model".

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::{Html, IntoResponse as _};
use quire_proto::reading::{Reading, Via};
use serde::Deserialize;
use serde_json::Value as Json;
use tokio_util::sync::CancellationToken;

use super::recordings::files;
use crate::responder::{MemoryResponder, ResponderQuirk};
use crate::script::{DryRunReport, Profile, ProfileRegistry, Recording, ScriptLimits, dry_run};
use crate::web::http::tests::serve;
use crate::web::merge::fill_split;
use crate::web::{WebReadOptions, fill_gaps, read_without_snmp};
use crate::{DeviceListingInfo, device_json, lacks_essentials, merge};

mod ipp_answer;

/// genErr of RFC 3416 section 3.
const GENERAL_ERROR: u32 = 5;

/// `case.json`. Its other keys, such as `what`, are for people.
#[derive(Deserialize)]
struct CaseFile {
    expect: BTreeMap<String, Json>,
    /// The file of each path.
    #[serde(default)]
    pages: BTreeMap<String, PathBuf>,
    /// The syntax of each attribute, followed by its values.
    #[serde(default)]
    ipp: BTreeMap<String, Vec<Json>>,
    #[serde(default)]
    serve: AgentHabits,
}

/// How the device's SNMP agent deviates from the standard.
#[derive(Default, Deserialize)]
#[serde(default)]
struct AgentHabits {
    silent: bool,
    v1_only: bool,
    /// `error` if it refuses GETBULK.
    getbulk: String,
}

pub(super) struct Case {
    /// The values by key, such as `counters.mono`. Null means absent.
    pub(super) expect: BTreeMap<String, Json>,
    /// The text of each path.
    pub(super) pages: BTreeMap<String, String>,
    /// What the IPP parser makes of the attributes.
    pub(super) by_ipp: Option<Reading>,
    /// The file and its objects; `None` for a device without SNMP.
    snmp: Option<(PathBuf, Recording)>,
    habits: AgentHabits,
    /// The case's own profile, which is used like an uploaded one.
    profile: Option<Profile>,
}

/// The folders of the cases at or below `folder`, sorted. A folder without subfolders counts even if it lacks
/// `case.json`, so that loading it fails.
pub(super) fn folders(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    let mut below: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    below.retain(|path| path.is_dir());
    below.sort();

    if folder.join("case.json").is_file() || below.is_empty() || !files(folder).is_empty() {
        return vec![folder.to_owned()];
    }
    below.iter().flat_map(|path| folders(path)).collect()
}

/// The value of a key such as `counters.mono` or `supplies[name=Drum].percent`; null if it is absent.
pub(super) fn value_of(reading: Option<&Reading>, key: &str) -> Json {
    match (key, reading) {
        ("device", _) => Json::from(reading.is_some()),
        ("devices", _) => Json::from(u8::from(reading.is_some())),
        (_, Some(reading)) => look_up(&device_json(&DeviceListingInfo::default(), reading), key),
        (_, None) => Json::Null,
    }
}

fn look_up(device: &Json, key: &str) -> Json {
    let at_path = |json: &Json, path: &str| {
        path.split('.').filter(|step| !step.is_empty()).fold(json, |json, step| &json[step]).clone()
    };
    let Some((list, field, wanted, rest)) = split_selector(key) else { return at_path(device, key) };

    let is_wanted =
        |row: &&Json| row[field] == wanted || row[field].as_u64().is_some_and(|n| wanted.parse() == Ok(n));
    let list = at_path(device, list);
    list.as_array().and_then(|rows| rows.iter().find(is_wanted)).map_or(Json::Null, |row| at_path(row, rest))
}

/// The four parts of `LIST[FIELD=WANTED]REST`.
fn split_selector(key: &str) -> Option<(&str, &str, &str, &str)> {
    let (list, rest) = key.split_once('[')?;
    let (selector, rest) = rest.split_once(']')?;
    let (field, wanted) = selector.split_once('=')?;
    Some((list, field, wanted, rest))
}

fn read_text(folder: &Path, file: &Path) -> Result<String, String> {
    std::fs::read_to_string(folder.join(file)).map_err(|error| format!("{}: {error}", file.display()))
}

fn load_recording(folder: &Path) -> Result<Option<(PathBuf, Recording)>, String> {
    let mut paths = files(folder);
    let Some(path) = paths.pop() else { return Ok(None) };
    if !paths.is_empty() {
        return Err("it has several recordings: give each a folder".to_owned());
    }

    let bytes = std::fs::read(&path).map_err(|error| error.to_string());
    let recording = bytes.and_then(|bytes| Recording::from_file(&bytes));
    let recording = recording.map_err(|why| format!("{}: {why}", path.file_name().unwrap().display()))?;
    Ok(Some((path, recording)))
}

fn load_profile(folder: &Path) -> Result<Option<Profile>, String> {
    let file = Path::new("profile.rhai");
    if !folder.join(file).exists() {
        return Ok(None);
    }
    Profile::parse(&read_text(folder, file)?).map(Some).map_err(|why| format!("profile.rhai: {why}"))
}

impl Case {
    pub(super) fn load(folder: &Path) -> Result<Case, String> {
        let text = read_text(folder, Path::new("case.json"))?;
        let file: CaseFile = serde_json::from_str(&text).map_err(|error| format!("case.json: {error}"))?;

        let mut pages = BTreeMap::new();
        for (path, page) in file.pages {
            pages.insert(path, read_text(folder, &page)?);
        }

        let by_ipp = crate::web::ipp::read(&ipp_answer::encode(&file.ipp)?, "ipp:/ipp/print");
        let snmp = if file.serve.silent { None } else { load_recording(folder)? };
        let profile = load_profile(folder)?;
        Ok(Case { expect: file.expect, pages, by_ipp, snmp, habits: file.serve, profile })
    }

    /// Runs these profiles on the case, as `quire script test` does.
    pub(super) fn dry_run(&self, profiles: &[Arc<Profile>]) -> DryRunReport {
        let objects = self.snmp.as_ref().map(|(_, objects)| objects.clone()).unwrap_or_default();
        let recording = objects.with_pages(self.pages.clone());
        dry_run(&recording, profiles, ScriptLimits::default(), &CancellationToken::new())
    }

    /// Reads the device by SNMP, from its pages and by IPP. Fails if a profile does.
    pub(super) async fn read(&self) -> Result<Option<Reading>, String> {
        let registry = ProfileRegistry::built_in();
        registry.set_overrides(self.profile.iter().cloned().collect());

        let mut profiles = registry.active();
        profiles.retain(|profile| profile.pages.is_empty());
        let report = self.dry_run(&profiles);
        for run in &report.runs {
            run.result.as_ref().map_err(|why| format!("the profile {} fails: {why}", run.name))?;
        }

        let reading = self.add_pages(report.reading, registry).await?;
        Ok(self.add_ipp(reading))
    }

    /// Serves the pages, so that the node's own choice of parsers and page readers is tested too.
    async fn add_pages(
        &self,
        standard: Option<Reading>,
        registry: ProfileRegistry,
    ) -> Result<Option<Reading>, String> {
        if self.pages.is_empty() {
            return Ok(standard);
        }

        let pages = self.pages.clone();
        let port = serve(move |request: Request| match pages.get(&request.uri().to_string()) {
            Some(page) => Html(page.clone()).into_response(),
            None => StatusCode::NOT_FOUND.into_response(),
        });
        let ports = vec![port.await];
        let options = WebReadOptions { ports, profiles: Some(registry.clone()), ..WebReadOptions::default() };

        let ip = Ipv4Addr::LOCALHOST.into();
        let reading = match standard {
            Some(standard) => Some(fill_gaps(standard, ip, &options).await.0),
            None => read_without_snmp(ip, &options).await.0,
        };

        let failure = registry.take_runs().into_iter().find_map(|runs| Some((runs.name, runs.error?.0)));
        failure.map_or(Ok(reading), |(name, why)| Err(format!("the profile {name} fails: {why}")))
    }

    /// IPP is not served, because a node would first ask port 631 of the machine that runs the test.
    fn add_ipp(&self, reading: Option<Reading>) -> Option<Reading> {
        let Some(by_ipp) = self.by_ipp.clone() else { return reading };

        let mut reading = reading.unwrap_or_default();
        if lacks_essentials(&reading) {
            return Some(merge(reading, Reading::default(), by_ipp));
        }
        fill_split(&mut reading, &by_ipp);
        Some(reading)
    }

    /// Describes every value of a reading that is not as expected.
    pub(super) fn mismatches(&self, reading: Option<&Reading>) -> Vec<String> {
        let describe = |(key, expected): (&String, &Json)| {
            let found = value_of(reading, key);
            (found != *expected).then(|| format!("{key} is {found}, not {expected}"))
        };
        self.expect.iter().filter_map(describe).collect()
    }

    /// The mismatches of three reads in a row, of which the later ones follow a read plan. Only for a case that needs
    /// nothing but SNMP and the built-in profiles.
    pub(super) fn mismatches_of_repeated_reads(&self) -> Vec<String> {
        let is_plain = self.profile.is_none() && self.pages.is_empty() && self.by_ipp.is_none();
        let Some((path, _)) = self.snmp.as_ref().filter(|_| is_plain) else { return Vec::new() };

        let mut responder = MemoryResponder::load(path);
        let mut via = Via::SnmpV2c;
        if self.habits.v1_only {
            responder.quirk = ResponderQuirk::V1;
            via = Via::SnmpV1;
        } else if self.habits.getbulk == "error" {
            responder.quirk = ResponderQuirk::Refusing(usize::MAX, GENERAL_ERROR);
        }

        let mut wrong = Vec::new();
        let mut plan = None;
        for read in 1..=3 {
            let (outcome, _) = responder.read(via, plan);
            let reading = outcome.reading.filter(|_| outcome.complete);
            wrong.extend(self.mismatches(reading.as_deref()).iter().map(|how| format!("read {read}: {how}")));
            plan = Some(outcome.plan);
        }
        wrong
    }
}
