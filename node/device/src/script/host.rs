//! The script API: the functions with which a script queries its device and sets values in the reading.
//!
//! Everything is validated here. A sentinel becomes a typed state or is refused, a value must name a source
//! that was really queried, and a request is counted before it is sent. Changes go to a draft, which is used
//! only if the script succeeds.

mod browse;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quire_proto::oid::Oid;
use quire_proto::reading::{Condition, CounterField, Reading, Status, Via};
use quire_snmp::{OtherValue, SnmpRequest, SnmpResponse, ValueRef};
use rhai::{Array, Blob, Dynamic, Engine, EvalAltResult, Map, Position};
use tokio_util::sync::CancellationToken;

use super::pages::{self, Html, Xml};
use super::sandbox::{ScriptBudget, ScriptCost, ScriptLimits};
use super::supply_map::{integer_field, string_field, supply_from_map};
use super::{PriorAnswers, ScriptDevice, ScriptPage, ScriptPageError, WebPath};
use crate::mib::color_split::BLACK_ONLY;
use crate::mib::oids;
use crate::mib::text;
use crate::read::answers::{SnmpAnswers, number, octets};
use crate::read::recovery::{MAX_IGNORED, Recovery, RecoveryOutcome};
use crate::read::walk::Walk;
use crate::{DeviceListingInfo, MAX_REQUESTS, RequestMiss, device_json};

/// Maximum number of OIDs in one GET, and of columns in one walk.
const MAX_OIDS_PER_REQUEST: usize = 24;
const MAX_WALK_ROWS: u16 = 512;
/// The rows that one GETBULK of a walk requests.
const REPETITIONS: u8 = 20;
const MAX_SUPPLIES: usize = 64;
const MAX_COOKIE_CHARS: usize = 64;
const MAX_LOG_LINES: usize = 50;
const MAX_LOG_LINE_CHARS: usize = 200;
/// Maximum length of a name, source or other text that a script sets.
pub(super) const MAX_TEXT_CHARS: usize = 400;

type RhaiError = Box<EvalAltResult>;
pub(super) type RhaiResult<T> = Result<T, RhaiError>;

/// The state of one script run.
pub(super) struct ScriptHost {
    draft: Reading,
    /// The values that the read and the script have received so far, cached for the rest of the run.
    answers: SnmpAnswers,
    /// The OIDs that were requested or are known to be absent. They are not requested again.
    already_asked: BTreeSet<Oid>,
    /// Every OID that the script wanted to GET, whether it was cached or not.
    wanted: BTreeSet<Oid>,
    device: Box<dyn ScriptDevice>,
    limits: ScriptLimits,
    stop: CancellationToken,
    requests: u32,
    bytes: usize,
    exhausted: Option<ScriptBudget>,
    /// Why the run was ended, if the device stopped answering.
    unanswered: Option<RequestMiss>,
    /// See [`Recovery::ignored`].
    ignored: u8,
    /// If set, an unanswered GETBULK starts no recovery. GETBULK is still tried first, because GETNEXTs may use up the
    /// script's request budget.
    no_bulk: bool,
    /// Counts the requests that recoveries may still send. They are not charged to the script, because packet loss
    /// could then make it fail.
    recovery_requests: Range<usize>,
    pages: Vec<FetchedPage>,
    log: Vec<String>,
}

/// A page that the script has loaded, and may therefore name as a source.
struct FetchedPage {
    /// The path that the script requested.
    path: String,
    url: String,
}

impl ScriptHost {
    pub(super) fn new(
        reading: &Reading,
        prior: PriorAnswers,
        device: Box<dyn ScriptDevice>,
        limits: ScriptLimits,
        stop: CancellationToken,
    ) -> ScriptHost {
        ScriptHost {
            draft: reading.clone(),
            answers: prior.answers,
            already_asked: prior.absent,
            wanted: BTreeSet::new(),
            device,
            limits,
            stop,
            requests: 0,
            bytes: 0,
            exhausted: None,
            unanswered: None,
            ignored: 0,
            no_bulk: prior.no_bulk,
            recovery_requests: 0..MAX_REQUESTS,
            pages: Vec::new(),
            log: Vec::new(),
        }
    }

    pub(super) fn exhausted(&self) -> Option<ScriptBudget> {
        self.exhausted
    }

    pub(super) fn unanswered(&self) -> Option<RequestMiss> {
        self.unanswered
    }

    pub(super) fn has_ignored(&self) -> bool {
        self.ignored > 0
    }

    pub(super) fn take_draft(&mut self) -> Reading {
        self.draft.via.sort_unstable();
        self.draft.supplies.sort_by_key(|supply| supply.index);
        std::mem::take(&mut self.draft)
    }

    /// The instances that the script requested by OID, and whether each existed.
    pub(super) fn requested_oids(&self) -> Vec<(Oid, bool)> {
        self.wanted.iter().map(|oid| (oid.clone(), self.answers.get(oid).is_some())).collect()
    }

    pub(super) fn take_log(&mut self) -> Vec<String> {
        std::mem::take(&mut self.log)
    }

    pub(super) fn cost(&self) -> ScriptCost {
        ScriptCost { operations: 0, requests: self.requests, bytes: self.bytes }
    }

    /// Ends the script with an error that `try` cannot catch.
    fn abort(&mut self, budget: ScriptBudget) -> RhaiError {
        self.exhausted = Some(budget);
        Box::new(EvalAltResult::ErrorTerminated(Dynamic::UNIT, Position::NONE))
    }

    /// Like `abort`, for a device that has stopped answering.
    fn cut_short(&mut self, miss: RequestMiss) -> RhaiError {
        self.unanswered = Some(miss);
        Box::new(EvalAltResult::ErrorTerminated(Dynamic::UNIT, Position::NONE))
    }

    fn charge_request(&mut self) -> RhaiResult<()> {
        if self.stop.is_cancelled() {
            return Err(self.abort(ScriptBudget::Seconds));
        }
        if self.requests >= self.limits.requests {
            return Err(self.abort(ScriptBudget::Requests));
        }

        self.requests += 1;
        Ok(())
    }

    fn charge_bytes(&mut self, bytes: usize) -> RhaiResult<()> {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > self.limits.bytes { Err(self.abort(ScriptBudget::Bytes)) } else { Ok(()) }
    }

    /// Charges and sends a request, with recovery if it times out. Returns `None` if the device is reachable but
    /// ignores the request.
    fn ask(&mut self, request: &SnmpRequest) -> RhaiResult<Option<SnmpResponse>> {
        self.charge_request()?;
        if self.ignored > MAX_IGNORED {
            return Err(ignored_requests_error());
        }

        let response = match self.send(request)? {
            Some(response) => Some(response),
            None if self.no_bulk && matches!(request, SnmpRequest::GetBulk { .. }) => None,
            None => self.recover(request)?,
        };

        let bytes = response.iter().flat_map(|response| &response.varbinds).map(varbind_size).sum();
        self.charge_bytes(bytes)?;
        Ok(response)
    }

    /// Sends one request. Returns `None` on a timeout.
    fn send(&mut self, request: &SnmpRequest) -> RhaiResult<Option<SnmpResponse>> {
        let result = match self.unanswered {
            Some(miss) => Err(miss),
            None => self.device.ask(request),
        };
        if self.stop.is_cancelled() {
            return Err(self.abort(ScriptBudget::Seconds));
        }

        match result {
            Ok(response) => Ok(Some(response)),
            Err(RequestMiss::Silent) => Ok(None),
            Err(miss) => Err(self.cut_short(miss)),
        }
    }

    fn recover(&mut self, missed: &SnmpRequest) -> RhaiResult<Option<SnmpResponse>> {
        let mut recovery = Recovery::by_name(missed.clone(), self.ignored);
        while self.recovery_requests.next().is_some() {
            let response = self.send(&recovery.request())?;
            let outcome = recovery.handle(response.as_ref());
            self.ignored = recovery.ignored();

            match outcome {
                Some(RecoveryOutcome::Answered(response)) => return Ok(Some(response)),
                Some(RecoveryOutcome::Ignored) => return Ok(None),
                Some(RecoveryOutcome::Silent) => break,
                None => {}
            }
        }

        Err(self.cut_short(RequestMiss::Silent))
    }

    /// GETs the OIDs that are not cached. SNMPv1 fails a whole GET for one missing OID, so it gets one at a time.
    fn fetch(&mut self, oids: &[Oid]) -> RhaiResult<()> {
        let is_uncached = |oid: &&Oid| self.answers.get(oid).is_none() && !self.already_asked.contains(*oid);
        let uncached: Vec<Oid> = oids.iter().filter(is_uncached).cloned().collect();
        self.wanted.extend(oids.iter().cloned());

        let oids_per_request = if self.device.via() == Via::SnmpV1 { 1 } else { MAX_OIDS_PER_REQUEST };
        for chunk in uncached.chunks(oids_per_request) {
            let response = self.ask(&SnmpRequest::Get(chunk.to_vec()))?.ok_or_else(ignored_requests_error)?;
            self.already_asked.extend(chunk.iter().cloned());
            if response.error_status == 0 {
                for varbind in response.varbinds.iter().filter(|varbind| chunk.contains(&varbind.oid)) {
                    self.answers.insert(varbind);
                }
            }
        }
        Ok(())
    }

    fn walk(&mut self, columns: &[Oid]) -> RhaiResult<()> {
        let bulk = self.device.via() != Via::SnmpV1;
        let mut walk = Walk::new(&[], columns, MAX_WALK_ROWS, REPETITIONS, bulk);

        while let Some(request) = walk.request() {
            match self.ask(&request)? {
                Some(response) => walk.handle(&response, &mut self.answers),
                None if walk.uses_bulk() => {
                    walk.disable_bulk();
                    self.no_bulk = true;
                }
                None => return Err(ignored_requests_error()),
            }
        }
        Ok(())
    }

    /// Validates a source that the script names, and returns it in its stored form. Valid are OIDs that have a
    /// value, pages that were loaded, and the sources that the reading already has.
    fn resolve_source(&self, text: &str) -> RhaiResult<String> {
        // Checked before the length: the source of a sum of many rows is longer than `MAX_TEXT_CHARS`.
        if self.draft.sources.values().any(|known| known == text) {
            return Ok(text.to_owned());
        }
        if text.is_empty() || text.chars().count() > MAX_TEXT_CHARS {
            return Err(script_error(
                "a value needs a source: the OIDs joined by `+`, or the path of a page",
            ));
        }

        let (path, fragment) = match text.split_once('#') {
            Some((path, fragment)) => (path, format!("#{fragment}")),
            None => (text, String::new()),
        };
        if let Some(FetchedPage { url, .. }) = self.pages.iter().find(|page| page.path == path) {
            return Ok(format!("{url}{fragment}"));
        }

        // These two were requested in the device's first read, so they are valid even if this read skipped them.
        let identity = [oids::scalar(oids::SYS_DESCR), oids::scalar(oids::SYS_OBJECT_ID)];
        let has_value = |part: &str| {
            part.parse::<Oid>().is_ok_and(|oid| self.answers.get(&oid).is_some() || identity.contains(&oid))
        };
        if text.split('+').all(has_value) {
            return Ok(text.trim_start_matches('.').to_owned());
        }

        Err(script_error(&format!("`{text}` is not a valid source: this read got no value from it")))
    }

    fn set_meter(&mut self, name: &str, value: &Dynamic, source: &str) -> RhaiResult<()> {
        // Negative values are refused: -1, -2 and -3 are sentinels in RFC 3805, not counts.
        let count = value.as_int().ok().and_then(|n| u64::try_from(n).ok());
        let problem = || match value {
            value if value.is_unit() => "there is no value".to_owned(),
            value if value.is_string() => {
                format!("`{value}` is a text: convert it to a number with parse_int")
            }
            value => format!("`{value}` is not a count"),
        };
        let count = count.ok_or_else(|| script_error(&format!("meter {name}: {}", problem())))?;
        let source = self.resolve_source(source)?;
        let slot = self.draft.counters.named_mut(name).ok_or_else(|| {
            script_error(&format!("`{name}` is not a meter: there are {}", CounterField::NAMES.join(", ")))
        })?;

        *slot = Some(count);
        if name == "total" {
            self.draft.counters.unit = None;
        }
        self.draft.sources.insert(format!("counters.{name}"), source);
        Ok(())
    }

    fn set_black_only(&mut self, source: &str) -> RhaiResult<()> {
        let source = self.resolve_source(source)?;
        if !self.draft.sources.contains_key(BLACK_ONLY) {
            self.draft.sources.insert(BLACK_ONLY.to_owned(), source);
        }
        Ok(())
    }

    fn set_supply(&mut self, fields: &Map) -> RhaiResult<()> {
        let source = self.resolve_source(&string_field(fields, "source")?.unwrap_or_default())?;
        let next_index = self.draft.supplies.iter().map(|supply| supply.index).max().unwrap_or(0) + 1;
        let index = match integer_field(fields, "index")? {
            Some(n) => u32::try_from(n).map_err(|_| script_error("supply: the index must be 1 or more"))?,
            None => next_index,
        };

        let position = self.draft.supplies.iter().position(|supply| supply.index == index);
        let supply = supply_from_map(fields, index, position.map(|at| &self.draft.supplies[at]))?;
        let has_level =
            supply.level.is_some() || self.draft.sources.contains_key(&format!("supplies.{index}.level"));
        let field = if has_level { "level" } else { "percent" };

        match position {
            Some(at) => self.draft.supplies[at] = supply,
            None if self.draft.supplies.len() >= MAX_SUPPLIES => {
                return Err(script_error("supply: the device has too many supplies"));
            }
            None => self.draft.supplies.push(supply),
        }
        self.draft.sources.insert(format!("supplies.{index}.{field}"), source);
        Ok(())
    }

    fn set_status(&mut self, word: &str, source: &str) -> RhaiResult<()> {
        let status =
            Status::from_word(word).ok_or_else(|| script_error(&format!("`{word}` is not a status")))?;
        let source = self.resolve_source(source)?;

        self.draft.status = Some(status);
        self.draft.sources.insert("status".to_owned(), source);
        Ok(())
    }

    fn add_condition(&mut self, word: &str, source: &str) -> RhaiResult<()> {
        let condition = Condition::from_word(word)
            .ok_or_else(|| script_error(&format!("`{word}` is not a condition")))?;
        let source = self.resolve_source(source)?;

        let draft = &mut self.draft;
        // A source that reported no conditions is replaced, because this condition does not come from it.
        if draft.conditions.is_empty() || !draft.sources.contains_key("conditions") {
            draft.sources.insert("conditions".to_owned(), source);
        }
        if !draft.conditions.contains(&condition) {
            draft.conditions.push(condition);
            draft.conditions.sort_unstable();
        }
        Ok(())
    }

    /// Removes a value that an earlier profile or the standard MIBs set, because it has another meaning in this device
    /// family.
    fn forget(&mut self, field: &str) -> RhaiResult<()> {
        let draft = &mut self.draft;
        let counter = field.strip_prefix("counters.");
        let row = field.strip_prefix("supplies.").and_then(|row| row.parse::<u32>().ok());

        match field {
            "vendor" => draft.facts.vendor = None,
            "model" => draft.facts.model = None,
            "serial" => draft.facts.serial = None,
            "name" => draft.facts.name = None,
            "location" => draft.facts.location = None,
            "firmware" => draft.facts.firmware = None,
            "asset" => draft.facts.asset = None,
            "display" => draft.display = None,
            "status" => draft.status = None,
            "conditions" => draft.conditions.clear(),
            _ => match (counter.and_then(|name| draft.counters.named_mut(name)), row) {
                (Some(slot), _) => *slot = None,
                (None, Some(row)) => draft.supplies.retain(|supply| supply.index != row),
                (None, None) => {
                    return Err(script_error(&format!("`{field}` is not a field that can be forgotten")));
                }
            },
        }
        if field == "counters.total" {
            draft.counters.unit = None;
        }

        let prefix = format!("{field}.");
        draft.sources.retain(|known, _| known != field && !known.starts_with(&prefix));
        Ok(())
    }

    fn set_fact(&mut self, name: &str, value: &str, source: &str) -> RhaiResult<()> {
        let clean = text::clean(value.as_bytes(), None).filter(|text| text.chars().count() <= MAX_TEXT_CHARS);
        let clean = if name == "serial" { clean.and_then(|s| text::serial(&s)) } else { clean };
        let value = clean.ok_or_else(|| script_error(&format!("`{value}` is not a valid {name}")))?;
        let source = self.resolve_source(source)?;

        let facts = &mut self.draft.facts;
        match name {
            "model" => facts.model = Some(value),
            "serial" => facts.serial = Some(value),
            "name" => facts.name = Some(value),
            "location" => facts.location = Some(value),
            "firmware" => facts.firmware = Some(value),
            "asset" => facts.asset = Some(value),
            "display" => self.draft.display = Some(value),
            "vendor" => facts.vendor = Some(value),
            _ => {
                let known = "vendor, model, serial, name, location, firmware, asset, display";
                return Err(script_error(&format!("`{name}` is not a fact: there are {known}")));
            }
        }

        self.draft.sources.insert(name.to_owned(), source);
        Ok(())
    }

    fn http_get(&mut self, path: &str) -> RhaiResult<Map> {
        let page = self.load_page(path, ScriptDevice::fetch)?;
        self.charge_bytes(page.body.len())?;

        let status = ("status".into(), Dynamic::from_int(i64::from(page.status)));
        let body = ("body".into(), page.body.clone().into());
        self.record_page(path, page);
        Ok([status, body].into_iter().collect())
    }

    fn set_cookie(&mut self, name: &str, value: &str) -> RhaiResult<()> {
        let is_word = |text: &str| {
            let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
            (1..=MAX_COOKIE_CHARS).contains(&text.len()) && text.bytes().all(is_allowed)
        };
        if !is_word(name) || !is_word(value) {
            return Err(script_error(&format!(
                "set_cookie: a name or value has 1 to {MAX_COOKIE_CHARS} letters, digits, `-`, `_` or `.`"
            )));
        }

        // Counted as a request, which bounds the number of cookies.
        self.charge_request()?;
        self.device.set_cookie(name, value);
        Ok(())
    }

    fn render_page(&mut self, path: &str) -> RhaiResult<Map> {
        let rendered = self.load_page(path, ScriptDevice::render)?;
        self.page_map(path, rendered)
    }

    /// Validates the path, charges a request, and then loads the page with `load`.
    fn load_page<T>(
        &mut self,
        path: &str,
        load: fn(&mut (dyn ScriptDevice + 'static), &WebPath, usize) -> Result<T, ScriptPageError>,
    ) -> RhaiResult<T> {
        let Some(path) = WebPath::new(path) else {
            return Err(script_error(&format!("`{path}` is not a path on the device: write `/path?query`")));
        };
        self.charge_request()?;

        let bytes_left = self.limits.bytes.saturating_sub(self.bytes);
        let page = load(&mut *self.device, &path, bytes_left);
        if self.stop.is_cancelled() {
            return Err(self.abort(ScriptBudget::Seconds));
        }

        match page {
            Err(ScriptPageError::TooLong) => Err(self.abort(ScriptBudget::Bytes)),
            other => other.map_err(|error| script_error(&error.to_string())),
        }
    }

    /// Records a loaded page, so that the script may name it as a source.
    fn record_page(&mut self, path: &str, page: ScriptPage) {
        if !self.draft.via.contains(&page.via) {
            self.draft.via.push(page.via);
        }
        self.pages.push(FetchedPage { path: path.to_owned(), url: page.url });
    }

    fn log_line(&mut self, line: &str) {
        if self.log.len() < MAX_LOG_LINES {
            self.log.push(line.chars().filter(|c| !c.is_control()).take(MAX_LOG_LINE_CHARS).collect());
        }
    }
}

pub(super) fn script_error(text: &str) -> RhaiError {
    text.into()
}

fn ignored_requests_error() -> RhaiError {
    script_error("the device does not answer requests for these objects")
}

fn varbind_size(varbind: &quire_snmp::VarBind) -> usize {
    varbind.oid.arcs().len() + octets(&varbind.value).map_or(8, <[u8]>::len)
}

/// The reading as a script sees it: the JSON object of device listings, plus `object_id` and `descr`.
pub(super) fn reading_map(reading: &Reading) -> Dynamic {
    let mut json = device_json(&DeviceListingInfo::default(), reading);
    if let Some(object) = json.as_object_mut() {
        let facts = &reading.facts;
        object.insert("object_id".to_owned(), facts.sys_object_id.as_ref().map(ToString::to_string).into());
        object.insert("descr".to_owned(), facts.sys_descr.clone().into());
        for key in ["counters", "sources"] {
            object.entry(key).or_insert_with(|| serde_json::json!({}));
        }
        for key in ["supplies", "conditions"] {
            object.entry(key).or_insert_with(|| serde_json::json!([]));
        }
    }

    pages::from_json(&json)
}

fn to_dynamic(value: ValueRef<'_>) -> Dynamic {
    if let Some(n) = number(value) {
        return Dynamic::from_int(n);
    }
    if let Some(bytes) = octets(value) {
        return text::clean(bytes, None).map_or_else(|| String::new().into(), Dynamic::from);
    }
    match value {
        ValueRef::Other(OtherValue::Ticks(n)) => Dynamic::from_int(i64::from(n)),
        ValueRef::Other(OtherValue::Address(bytes)) => Ipv4Addr::from(bytes).to_string().into(),
        _ => value.object_id().map_or(Dynamic::UNIT, |oid| oid.to_string().into()),
    }
}

fn parse_oid(text: &str) -> RhaiResult<Oid> {
    let oid: Option<Oid> = text.parse().ok();
    oid.filter(|oid| oid.arcs().len() > 2)
        .ok_or_else(|| script_error(&format!("`{text}` is not an object identifier")))
}

fn parse_oids(list: &Array, limit: usize) -> RhaiResult<Vec<Oid>> {
    if list.len() > limit {
        return Err(script_error(&format!("more than {limit} object identifiers")));
    }
    list.iter().map(|item| parse_oid(&item.clone().into_string().unwrap_or_default())).collect()
}

type Shared = Arc<Mutex<ScriptHost>>;

fn lock(host: &Shared) -> MutexGuard<'_, ScriptHost> {
    host.lock()
}

/// Registers the script API with an engine. Rhai treats `ImmutableString` and `&str` parameters alike.
pub(super) fn register(engine: &mut Engine, host: &Shared) {
    register_queries(engine, host);
    register_setters(engine, host);
    register_documents(engine, host);
    browse::register(engine, host);
}

fn register_queries(engine: &mut Engine, host: &Shared) {
    let h = Arc::clone(host);
    engine.register_fn("get", move |name: &str| -> RhaiResult<Dynamic> {
        let mut host = lock(&h);
        let oid = parse_oid(name)?;
        host.fetch(std::slice::from_ref(&oid))?;
        Ok(host.answers.get(&oid).map_or(Dynamic::UNIT, to_dynamic))
    });

    let h = Arc::clone(host);
    engine.register_fn("get", move |names: Array| -> RhaiResult<Array> {
        let mut host = lock(&h);
        let oids = parse_oids(&names, 256)?;
        host.fetch(&oids)?;
        Ok(oids.iter().map(|oid| host.answers.get(oid).map_or(Dynamic::UNIT, to_dynamic)).collect())
    });

    let h = Arc::clone(host);
    engine.register_fn("octets", move |name: &str| -> RhaiResult<Dynamic> {
        let mut host = lock(&h);
        let oid = parse_oid(name)?;
        host.fetch(std::slice::from_ref(&oid))?;
        let found = host.answers.get(&oid).and_then(octets);
        Ok(found.map_or(Dynamic::UNIT, |bytes| Dynamic::from_blob(Blob::from(bytes.to_vec()))))
    });

    let h = Arc::clone(host);
    engine.register_fn("walk", move |name: &str| -> RhaiResult<Array> {
        let mut host = lock(&h);
        let root = parse_oid(name)?;
        host.walk(std::slice::from_ref(&root))?;

        let row = |(index, value): (Oid, ValueRef<'_>)| {
            let oid = root.child(index.arcs()).to_string();
            let cells: [(&str, Dynamic); 3] =
                [("index", index.to_string().into()), ("oid", oid.into()), ("value", to_dynamic(value))];
            Dynamic::from_map(cells.into_iter().map(|(key, value)| (key.into(), value)).collect())
        };
        Ok(host.answers.rows(root.arcs()).map(row).collect())
    });

    // Walking several columns together takes no more packets than walking one. The script then reads the cached cells
    // with `get`, which sends nothing.
    let h = Arc::clone(host);
    engine.register_fn("walk", move |names: Array| -> RhaiResult<()> {
        let columns = parse_oids(&names, MAX_OIDS_PER_REQUEST)?;
        lock(&h).walk(&columns)
    });

    let h = Arc::clone(host);
    engine.register_fn("http_get", move |path: &str| lock(&h).http_get(path));

    let h = Arc::clone(host);
    engine.register_fn("page", move |path: &str| lock(&h).render_page(path));

    let h = Arc::clone(host);
    engine.register_fn("set_cookie", move |name: &str, value: &str| lock(&h).set_cookie(name, value));
}

fn register_setters(engine: &mut Engine, host: &Shared) {
    let h = Arc::clone(host);
    engine.register_fn("meter", move |name: &str, value: Dynamic, source: &str| {
        lock(&h).set_meter(name, &value, source)
    });

    let h = Arc::clone(host);
    engine.register_fn("meter", move |name: &str, value: Dynamic, source: &str, unit: &str| {
        let is_one_word = (1..=20).contains(&unit.len()) && unit.bytes().all(|byte| byte.is_ascii_graphic());
        if name != "total" || !is_one_word {
            return Err(script_error("meter: only the total has a unit, which is one word such as `labels`"));
        }

        let mut host = lock(&h);
        host.set_meter(name, &value, source)?;
        host.draft.counters.unit = (unit != "impressions").then(|| unit.to_owned());
        Ok(())
    });

    let h = Arc::clone(host);
    engine.register_fn("supply", move |fields: Map| lock(&h).set_supply(&fields));

    let h = Arc::clone(host);
    engine.register_fn("status", move |word: &str, source: &str| lock(&h).set_status(word, source));

    let h = Arc::clone(host);
    engine.register_fn("fact", move |name: &str, value: &str, source: &str| {
        lock(&h).set_fact(name, value, source)
    });

    let h = Arc::clone(host);
    engine.register_fn("condition", move |word: &str, source: &str| lock(&h).add_condition(word, source));

    let h = Arc::clone(host);
    engine.register_fn("black_only", move |source: &str| lock(&h).set_black_only(source));

    let h = Arc::clone(host);
    engine.register_fn("forget", move |field: &str| lock(&h).forget(field));

    let h = Arc::clone(host);
    engine.register_fn("log", move |line: &str| lock(&h).log_line(line));
}

fn register_documents(engine: &mut Engine, host: &Shared) {
    let h = Arc::clone(host);
    engine.register_fn("json", move |text: &str| -> RhaiResult<Dynamic> {
        lock(&h).charge_bytes(text.len())?;
        pages::json(text).map_err(|error| script_error(&error))
    });

    let h = Arc::clone(host);
    engine.register_fn("xml", move |text: &str| -> RhaiResult<Xml> {
        lock(&h).charge_bytes(text.len())?;
        Xml::parse(text).map_err(|error| script_error(&error))
    });

    engine.register_fn("html", |text: &str| Html::new(text));
    engine.register_fn("count", pages::count);
    engine.register_fn("percentage", pages::percentage);
    engine.register_fn("supply_kind", pages::supply_kind);
    engine.register_fn("supply_color", pages::supply_color);
    engine.register_fn("means", |label: &str, term: &str| -> RhaiResult<bool> {
        pages::means(label, term).map_err(|error| script_error(&error))
    });

    let h = Arc::clone(host);
    engine.register_fn("rows", move |page: &mut Html, selector: &str| -> RhaiResult<Array> {
        lock(&h).charge_bytes(page.len())?;
        page.rows(selector).map_err(|error| script_error(&error))
    });

    let h = Arc::clone(host);
    engine.register_fn("find", move |page: &mut Xml, name: &str| -> RhaiResult<Array> {
        lock(&h).charge_bytes(page.len())?;
        Ok(page.find(name))
    });

    let h = Arc::clone(host);
    engine.register_fn("select", move |page: &mut Html, selector: &str| -> RhaiResult<Array> {
        lock(&h).charge_bytes(page.len())?;
        page.select(selector).map_err(|error| script_error(&error))
    });
}
