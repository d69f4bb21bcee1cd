//! The result of a `try` job, in which every text of the profile has passed the [`TextFilter`].

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use quire_proto::reading::{CounterField, Reading, split_extra_counters};
use quire_proto::upstream::{ProfileTry, TriedRequest, TriedValue};
use quire_snmp::{SnmpRequest, SnmpValue};

use super::AttemptedRead;
use super::trace::TracedRun;
use crate::disclosure::{DeviceDocument, TextFilter, without_phrases};
use crate::script::Profile;
use crate::web::{PageReport, PageRequest, RequestOutcome};

/// The most pages that are outlined: the last ones, which a login and clicks have led to.
const MAX_OUTLINES: usize = 8;
/// The most OIDs that are named of one request.
const MAX_NAMED_OIDS: usize = 8;

/// Fields that the owner fills in. They are listed only if the profile changes them.
const OWNER_FIELDS: [&str; 3] = ["name", "location", "asset"];

pub(super) fn describe(
    profile: &Profile,
    before: &Reading,
    read: &AttemptedRead,
    traced: &TracedRun,
    web: PageReport,
) -> ProfileTry {
    let mut filter = filter_for(profile, before, read.reading.as_ref(), traced);

    let documents =
        Vec::from_iter(traced.documents.iter().map(|(path, body)| (path, body, DeviceDocument::parse(body))));
    for (_, body, document) in &documents {
        document.add_texts_to(body, &mut filter);
    }
    let mut pages = Vec::new();
    for (path, _, document) in &documents[documents.len().saturating_sub(MAX_OUTLINES)..] {
        pages.push(document.outline(filter.text(path), &mut filter));
    }

    let mut requests = Vec::from_iter(
        traced.requests.iter().map(|(request, is_answered)| snmp_request(request, *is_answered, &filter)),
    );
    for path in &traced.paths {
        filter.add_received(&percent_decode_str(path).decode_utf8_lossy());
    }
    for request in &web.requests {
        requests.push(web_request(request, &mut filter));
    }
    let needs_approval = web.needs_approval.unwrap_or_default();
    filter.add_known(&needs_approval);

    let shown = |text: &str| {
        let readings = [Some(before), read.reading.as_ref()].into_iter().flatten();
        filter.text(&readings.fold(text.to_owned(), |text, reading| without_phrases(&text, reading)))
    };

    let run = traced.run.as_ref();
    let failure = run.and_then(|run| run.result.as_ref().err()).map(|why| shown(&why.to_string()));
    ProfileTry {
        profile: profile.name.clone(),
        version: profile.version.clone(),
        error: failure.or_else(|| read.problem.clone()).unwrap_or_default(),
        values: read.reading.as_ref().map(|after| values(before, after, &shown)).unwrap_or_default(),
        log: run.into_iter().flat_map(|run| &run.log).map(|line| shown(line)).collect(),
        requests,
        needs_approval,
        pages,
        operations: run.map_or(0, |run| run.cost.operations),
        bytes: run.map_or(0, |run| run.cost.bytes as u64),
        ..ProfileTry::default()
    }
}

/// A filter that knows the counters, and the texts that the printer gave by SNMP.
fn filter_for(
    profile: &Profile,
    before: &Reading,
    after: Option<&Reading>,
    traced: &TracedRun,
) -> TextFilter {
    let mut filter = TextFilter::new(&profile.source, before);

    for reading in [Some(before), after].into_iter().flatten() {
        let facts = &reading.facts;
        for text in [&facts.name, &facts.location, &facts.asset, &reading.display] {
            filter.add_received(text.as_deref().unwrap_or_default());
        }
        filter.add_counters_of(reading);
    }

    for object in &traced.objects {
        if let SnmpValue::OctetString(bytes) = &object.value {
            filter.add_received(&crate::mib::text::clean(bytes, None).unwrap_or_default());
        }
    }
    filter
}

fn snmp_request(request: &SnmpRequest, is_answered: bool, filter: &TextFilter) -> TriedRequest {
    let (method, oids) = match request {
        SnmpRequest::Get(oids) => ("SNMP GET", oids),
        SnmpRequest::GetNext(oids) => ("SNMP GETNEXT", oids),
        SnmpRequest::GetBulk { oids, .. } => ("SNMP GETBULK", oids),
    };

    let mut named = Vec::from_iter(oids.iter().take(MAX_NAMED_OIDS).map(|oid| filter.text(&oid.to_string())));
    if oids.len() > MAX_NAMED_OIDS {
        named.push(format!("and {} more", oids.len() - MAX_NAMED_OIDS));
    }

    let outcome = if is_answered { "answered" } else { "no answer" };
    TriedRequest {
        method: method.to_owned(),
        target: named.join(" "),
        outcome: outcome.to_owned(),
        blocked: false,
    }
}

/// Also lets the request's words pass the filter, because errors quote it.
fn web_request(request: &PageRequest, filter: &mut TextFilter) -> TriedRequest {
    let (method, target) = request.line.split_once(' ').unwrap_or((&request.line, ""));
    let target = filter.name(target, "*");
    filter.add_known(&target);

    let outcome = match request.outcome {
        RequestOutcome::Answered(status) => status.to_string(),
        RequestOutcome::Unanswered => "no answer".to_owned(),
        RequestOutcome::Blocked => "blocked".to_owned(),
        RequestOutcome::Unlisted(status) => format!("{status}, not declared"),
    };
    TriedRequest {
        method: method.to_owned(),
        target,
        outcome,
        blocked: request.outcome == RequestOutcome::Blocked,
    }
}

/// A field of a reading.
struct Field {
    name: String,
    value: String,
    source: String,
    /// Whether the value is a text, which may be any text of the printer.
    is_text: bool,
}

/// The fields of both readings: first those of `after`, and then those that it lacks.
fn values(before: &Reading, after: &Reading, shown: &dyn Fn(&str) -> String) -> Vec<TriedValue> {
    let value_of = |field: &Field| if field.is_text { shown(&field.value) } else { field.value.clone() };
    let mut earlier =
        BTreeMap::from_iter(fields(before).into_iter().map(|field| (field.name.clone(), field)));

    let mut values = Vec::new();
    for field in fields(after) {
        let old = earlier.remove(&field.name);
        let is_unchanged = old.as_ref().is_some_and(|old| old.value == field.value);
        if is_unchanged && OWNER_FIELDS.contains(&field.name.as_str()) {
            continue;
        }

        values.push(TriedValue {
            value: value_of(&field),
            before: old.as_ref().map(value_of).unwrap_or_default(),
            source: shown_source(&field.source, shown),
            field: field.name,
        });
    }

    let lost = earlier.into_values().map(|old| TriedValue {
        before: value_of(&old),
        field: old.name,
        ..TriedValue::default()
    });
    values.into_iter().chain(lost).collect()
}

fn fields(reading: &Reading) -> Vec<Field> {
    let field = |name: &str, value: String, is_text: bool| Field {
        name: name.to_owned(),
        value,
        source: reading.sources.get(name).cloned().unwrap_or_default(),
        is_text,
    };

    let facts = &reading.facts;
    let texts = [
        ("vendor", &facts.vendor),
        ("model", &facts.model),
        ("serial", &facts.serial),
        ("firmware", &facts.firmware),
        ("name", &facts.name),
        ("location", &facts.location),
        ("asset", &facts.asset),
    ];
    let mut fields =
        Vec::from_iter(texts.into_iter().filter_map(|(name, text)| Some(field(name, text.clone()?, true))));

    for counter in CounterField::ALL {
        fields.extend(
            counter.get(&reading.counters).map(|count| field(counter.path(), count.to_string(), false)),
        );
    }
    fields.extend(reading.counters.unit.as_ref().map(|unit| field("counters.unit", unit.to_string(), true)));
    for extra in split_extra_counters(reading.others.clone()).1 {
        let name = format!("extra_counters.{}", extra.name);
        fields.push(Field { name, value: extra.value.to_string(), source: extra.source, is_text: false });
    }

    for supply in &reading.supplies {
        let path = format!("supplies.{}", supply.index);
        fields.push(field(&format!("{path}.name"), supply.name.to_string(), true));
        fields.extend(
            supply.percent.map(|percent| field(&format!("{path}.percent"), percent.to_string(), false)),
        );
    }
    fields
}

/// A page's source begins with a slash also if its path stays on site, so that it can be told from an object.
fn shown_source(source: &str, shown: &dyn Fn(&str) -> String) -> String {
    let text = shown(without_origin(source));
    if source.contains('/') && !text.contains('/') { format!("/{text}") } else { text }
}

/// A source without the scheme and address of a URL.
fn without_origin(source: &str) -> &str {
    let rest = source.strip_prefix("http://").or(source.strip_prefix("https://"));
    rest.and_then(|rest| rest.find('/').map(|at| &rest[at..])).unwrap_or(source)
}
