//! A recorded device: an `.snmprec` file or the output of `snmpwalk`, and optionally a directory of its
//! pages.
//!
//! A recording answers GET, GETNEXT and GETBULK as RFC 3416 specifies, without any I/O. `quire script test`
//! and the tests run profiles against it.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use quire_proto::input::text_lines;
use quire_proto::oid::Oid;
use quire_proto::reading::{Reading, Via};
use quire_snmp::{SnmpRequest, SnmpResponse, SnmpValue, VarBind};
use tokio_util::sync::CancellationToken;

use super::page_readers;
use super::sandbox::{self, ScriptCost, ScriptFailure, ScriptLimits};
use super::{
    PriorAnswers, Profile, ProfileSet, RenderedScriptPage, ScriptDevice, ScriptPage, ScriptPageError, WebPath,
};
use crate::mib::color_split;
use crate::web::browser::session::SessionStep;
use crate::web::merge::fill_split;
use crate::{DeviceRead, RequestMiss, has_gaps, lacks_essentials, merge};

/// The recorded SNMP objects and web pages of a device.
#[derive(Clone, Debug, Default)]
pub struct Recording {
    objects: Arc<BTreeMap<Oid, SnmpValue>>,
    /// By path, the query included.
    pages: Arc<BTreeMap<String, String>>,
}

impl From<BTreeMap<Oid, SnmpValue>> for Recording {
    fn from(objects: BTreeMap<Oid, SnmpValue>) -> Recording {
        Recording { objects: Arc::new(objects), pages: Arc::default() }
    }
}

impl Recording {
    pub fn objects(&self) -> &BTreeMap<Oid, SnmpValue> {
        &self.objects
    }

    /// Parses the lines of an `.snmprec` file (`OID|TAG|VALUE`), or the output of `snmpwalk -m '' -Onx
    /// --hexOutputLength=0`. Other lines are skipped.
    pub fn parse(text: &str) -> Recording {
        let objects = text.lines().filter_map(parse_line).collect();
        Recording { objects: Arc::new(objects), pages: Arc::default() }
    }

    /// Reads a file with any line ends, also one in UTF-16 with a byte order mark. The bytes of a text value are kept as they are, so
    /// that they are decoded like those of a live device.
    ///
    /// # Errors
    /// Names the first line that is neither an object, a comment nor blank.
    pub fn from_file(bytes: &[u8]) -> Result<Recording, String> {
        let mut objects = BTreeMap::new();
        for (number, line) in (1..).zip(text_lines(bytes).map_err(|why| why.to_string())?) {
            let text = String::from_utf8_lossy(&line);
            // snmpwalk ends its output with "No more variables".
            if text.trim().is_empty() || text.trim().starts_with('#') || text.contains(" = No more variables")
            {
                continue;
            }

            let (oid, mut value) = parse_line(&text).ok_or_else(|| {
                format!("line {number} is not OID|TAG|VALUE, nor what `snmpwalk -m '' -Onx --hexOutputLength=0` prints")
            })?;
            if let [_, tag, raw] = line.splitn(3, |byte| *byte == b'|').collect::<Vec<_>>()[..]
                && tag.trim_ascii() == b"4"
            {
                value = SnmpValue::OctetString(raw.to_vec().into());
            }
            objects.insert(oid, value);
        }

        Ok(Recording { objects: Arc::new(objects), pages: Arc::default() })
    }

    /// Adds web pages, keyed by path (`/status.html`).
    pub fn with_pages(self, pages: BTreeMap<String, String>) -> Recording {
        Recording { pages: Arc::new(pages), ..self }
    }

    pub(crate) fn get(&self, oid: &Oid) -> VarBind {
        VarBind {
            oid: oid.clone(),
            value: self.objects.get(oid).cloned().unwrap_or(SnmpValue::NoSuchInstance),
        }
    }

    fn next(&self, oid: &Oid) -> VarBind {
        let mut after = self.objects.range((Bound::Excluded(oid.clone()), Bound::Unbounded));
        match after.next() {
            Some((oid, value)) => VarBind { oid: oid.clone(), value: value.clone() },
            None => VarBind { oid: oid.clone(), value: SnmpValue::EndOfMibView },
        }
    }

    /// Answers as a conforming agent would.
    pub(crate) fn answer(&self, request: &SnmpRequest) -> SnmpResponse {
        let varbinds = match request {
            SnmpRequest::Get(oids) => oids.iter().map(|oid| self.get(oid)).collect(),
            SnmpRequest::GetNext(oids) => oids.iter().map(|oid| self.next(oid)).collect(),
            SnmpRequest::GetBulk { non_repeaters, max_repetitions, oids } => {
                self.bulk(usize::from(*non_repeaters), usize::from(*max_repetitions), oids)
            }
        };
        SnmpResponse { varbinds, error_status: 0, error_index: 0 }
    }

    fn bulk(&self, non_repeaters: usize, repetitions: usize, oids: &[Oid]) -> Vec<VarBind> {
        let (single, repeating) = oids.split_at(non_repeaters.min(oids.len()));
        let mut varbinds: Vec<VarBind> = single.iter().map(|oid| self.next(oid)).collect();

        let mut cursors = repeating.to_vec();
        for _ in 0..repetitions {
            for cursor in &mut cursors {
                let varbind = self.next(cursor);
                *cursor = varbind.oid.clone();
                varbinds.push(varbind);
            }
        }

        varbinds
    }
}

impl ScriptDevice for Recording {
    fn ask(&mut self, request: &SnmpRequest) -> Result<SnmpResponse, RequestMiss> {
        Ok(self.answer(request))
    }

    fn fetch(&mut self, path: &WebPath, max_bytes: usize) -> Result<ScriptPage, ScriptPageError> {
        let body = self.pages.get(path.as_str());
        let (status, body) = body.map_or((404, String::new()), |body| (200, body.clone()));
        if body.len() > max_bytes {
            return Err(ScriptPageError::TooLong);
        }
        Ok(ScriptPage { url: format!("http://device{}", path.as_str()), status, body, via: Via::Http })
    }

    /// Returns the page as it was recorded, without running its JavaScript.
    fn render(&mut self, path: &WebPath, max_bytes: usize) -> Result<RenderedScriptPage, ScriptPageError> {
        let page = self.fetch(path, max_bytes)?;
        let text = super::pages::text_of(&page.body);
        Ok(RenderedScriptPage { page, text })
    }

    /// The page after `login` is `/login`, and that after `click("#tab-2")` is `/click/tab-2`.
    fn browse(&mut self, step: &SessionStep) -> Result<(String, RenderedScriptPage), ScriptPageError> {
        let path = match step {
            SessionStep::Fetch(path) | SessionStep::Open(path) => path.clone(),
            SessionStep::Login(_) => "/login".to_owned(),
            SessionStep::Click { selector, .. } => {
                let words =
                    selector.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
                format!("/click/{}", words.collect::<Vec<_>>().join("-"))
            }
        };

        let page = self.render(&WebPath::new(&path).ok_or(ScriptPageError::OffDevice)?, usize::MAX)?;
        Ok((path, page))
    }

    fn via(&self) -> Via {
        Via::SnmpV2c
    }
}

fn parse_line(line: &str) -> Option<(Oid, SnmpValue)> {
    let (oid, tag, text) = match line.split_once('|') {
        Some((oid, value)) => value.split_once('|').map(|(tag, text)| (oid, tag, text.to_owned()))?,
        None => parse_snmpwalk_line(line)?,
    };
    let oid: Oid = oid.trim().parse().ok()?;
    let tag = tag.trim();

    // Surrounding spaces are significant only in a text value.
    let text = if tag == "4" { text.as_str() } else { text.trim() };
    let bytes = match tag.strip_suffix('x') {
        Some(_) => data_encoding::HEXLOWER_PERMISSIVE.decode(text.get(..text.len() & !1)?.as_bytes()).ok()?,
        None => text.as_bytes().to_vec(),
    };

    let low_32_bits =
        |text: &str| text.parse::<u64>().ok().map(|n| u32::try_from(n & 0xffff_ffff).unwrap_or(0));
    let value = match tag.trim_end_matches('x') {
        "2" => SnmpValue::Integer(text.parse().ok()?),
        "4" => SnmpValue::OctetString(bytes.into()),
        "64" => SnmpValue::IpAddress(match <[u8; 4]>::try_from(bytes.as_slice()) {
            Ok(raw_bytes) if tag.ends_with('x') => raw_bytes.into(),
            _ => text.parse().ok()?,
        }),
        "5" => SnmpValue::Null,
        "6" => SnmpValue::ObjectId(text.parse().ok()?),
        "65" => SnmpValue::Counter32(low_32_bits(text)?),
        "66" => SnmpValue::Gauge32(low_32_bits(text)?),
        "67" => SnmpValue::TimeTicks(low_32_bits(text)?),
        "70" => SnmpValue::Counter64(text.parse().ok()?),
        other if other.starts_with(|c: char| c.is_ascii_digit()) => SnmpValue::Opaque(bytes.into()),
        _ => return None,
    };
    Some((oid, value))
}

/// Converts a line of `snmpwalk` output to the OID, tag and value of an `.snmprec` line.
fn parse_snmpwalk_line(line: &str) -> Option<(&str, &str, String)> {
    let (oid, value) = line.split_once(" = ")?;
    let (kind, text) = value.split_once(':').unwrap_or((value, ""));
    let tag = match kind {
        "INTEGER" => "2",
        "Hex-STRING" => "4x",
        "\"\"" => "4",
        "NULL" => "5",
        "OID" => "6",
        "IpAddress" => "64",
        "Counter32" => "65",
        "Gauge32" => "66",
        "Timeticks" => "67",
        "Opaque" => "68",
        "Counter64" => "70",
        _ => return None,
    };

    // Hex bytes are separated by spaces. Ticks are in parentheses, followed by the same duration in words.
    let words = if tag == "4x" { usize::MAX } else { 1 };
    let text: String = text.split_whitespace().take(words).collect();
    Some((oid, tag, text.trim_matches(['(', ')']).to_owned()))
}

/// One profile's run on a recording.
#[derive(Clone, Debug)]
pub struct DryRunEntry {
    /// The profile's name.
    pub name: String,
    pub result: Result<(), ScriptFailure>,
    pub cost: ScriptCost,
    pub log: Vec<String>,
}

/// The result of running profiles on a recording.
#[derive(Clone, Debug)]
pub struct DryRunReport {
    /// The final reading; `None` if the device is not a printer.
    pub reading: Option<Reading>,
    /// One entry for each profile that ran, in order.
    pub runs: Vec<DryRunEntry>,
    /// The number of SNMP requests of the standard read.
    pub read_requests: usize,
}

/// Reads a recording with these profiles, in their order, as a node would. Blocks. Cancelling `stop` ends the running
/// script.
pub fn dry_run(
    recording: &Recording,
    profiles: &[Arc<Profile>],
    limits: ScriptLimits,
    stop: &CancellationToken,
) -> DryRunReport {
    let mut read = DeviceRead::with_profiles(Via::SnmpV2c, None, ProfileSet::of(profiles.to_vec()));
    let mut read_requests = 0;
    while let Some(request) = read.poll_request() {
        read_requests += 1;
        read.handle(Ok(recording.answer(&request)));
    }
    let finished = read.finish();

    let prior = PriorAnswers::of(&finished);
    let mut reading = finished.reading.map(|reading| *reading);
    let mut runs = Vec::new();
    let mut run = |profile: &Profile, before: &mut Reading, prior: PriorAnswers| {
        let misfit = profile.family.split_check.as_ref().and_then(|check| check.apply(before).err());
        let mut run = sandbox::run(profile, before, prior, Box::new(recording.clone()), limits, stop);
        run.log.extend(misfit.map(|why| format!("the split is left out: {why}")));

        let result = run.result.as_ref().map(drop).map_err(Clone::clone);
        runs.push(DryRunEntry { name: profile.name.clone(), result, cost: run.cost, log: run.log });
        run.result.ok()
    };

    if let Some(reading) = &mut reading {
        for profile in profiles.iter().filter(|profile| profile.matches(&finished.subject)) {
            if let Some(improved) = run(profile, reading, prior.clone()) {
                *reading = improved;
            }
        }
        color_split::complete(reading);
    }

    for reader in profiles.iter().rev().filter(|profile| !profile.pages.is_empty()) {
        let vendor = reading.as_ref().and_then(|reading| reading.facts.vendor.as_deref());
        let is_due = reading.as_ref().is_none_or(has_gaps)
            && vendor.is_none_or(|vendor| page_readers::is_for(reader, vendor));
        if recording.pages.is_empty() || !is_due {
            continue;
        }

        let found = run(reader, &mut Reading::default(), PriorAnswers::default());
        let Some(found) = found.and_then(|found| page_readers::accept(reader, found)) else { continue };
        match &mut reading {
            Some(reading) if !lacks_essentials(reading) => fill_split(reading, &found),
            _ => reading = Some(merge(reading.unwrap_or_default(), found, Reading::default())),
        }
    }

    DryRunReport { reading, runs, read_requests }
}
