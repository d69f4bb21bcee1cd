//! Construction of a read plan: which instances a reading was built from, and the role of each.

use std::collections::BTreeMap;
use std::ops::Range;

use quire_proto::oid::Oid;
use quire_proto::reading::{CounterField, Reading, Status};

use super::counter::CounterTerms;
use super::{OidRole, PlannedOid};
use crate::mib::{brand, localization, oids, supply};
use crate::read::answers::{SnmpAnswers, number};

/// A read plan under construction. Values are identified by their position in the answers.
pub(crate) struct ReadPlanBuilder<'a> {
    answers: &'a SnmpAnswers,
    reading: &'a Reading,
    /// The instances to request, by the position of their value.
    instances: BTreeMap<usize, InstanceUse>,
    fields: Vec<(CounterField, CounterTerms<usize>)>,
    /// The terms of each outranked value, or `None` if it is not a plain sum.
    others: Vec<Option<CounterTerms<usize>>>,
}

struct InstanceUse {
    role: OidRole,
    /// Every read requests it, not only a thorough one.
    is_frequent: bool,
}

/// The instances of a plan in the order of their requests: the singles, the run, then the occasional ones.
pub(crate) struct RequestOrder {
    pub(crate) instances: Vec<PlannedOid>,
    /// The position of each instance's value in the answers.
    pub(crate) positions: Vec<usize>,
    /// The number of singles plus `run_length`.
    pub(crate) frequent_count: usize,
    pub(crate) run_length: usize,
}

impl<'a> ReadPlanBuilder<'a> {
    /// Collects the instances that `reading` was built from. An instance keeps the first role that it is given.
    pub(crate) fn from_reading(answers: &'a SnmpAnswers, reading: &'a Reading) -> ReadPlanBuilder<'a> {
        let mut builder = ReadPlanBuilder {
            answers,
            reading,
            instances: BTreeMap::new(),
            fields: Vec::new(),
            others: Vec::new(),
        };
        builder.add_counters();
        builder.add_outranked();
        builder.add_levels();
        builder.add_status();
        builder.add_display();
        builder.add_markers();
        builder
    }

    fn sources(&self, field: &str) -> Vec<Oid> {
        self.reading.sources.get(field).map(|source| oids::of_source(source)).unwrap_or_default()
    }

    fn add(&mut self, oid: &Oid, role: OidRole, is_frequent: bool) {
        self.add_at(self.answers.position(oid), role, is_frequent);
    }

    fn add_at(&mut self, position: Option<usize>, role: OidRole, is_frequent: bool) {
        if let Some(position) = position {
            self.instances.entry(position).or_insert(InstanceUse { role, is_frequent });
        }
    }

    fn add_counters(&mut self) {
        for field in CounterField::ALL {
            let Some(value) = field.get(&self.reading.counters) else { continue };
            let source = self.reading.sources.get(field.path()).map_or("", String::as_str);
            if let Some(terms) = self.add_sum(source, value) {
                self.fields.push((field, terms));
            }
        }
    }

    /// A value that another source outranks is reported next to it, so every read requests it.
    fn add_outranked(&mut self) {
        for other in &self.reading.others {
            let sum = self.add_sum(&other.source, other.value);
            self.others.push(sum);
        }
    }

    /// Makes every read request the OIDs of a source such as `A+B-C`, and returns their positions if they give
    /// `value`. Any other derived value needs a full read when one of its parts changes.
    fn add_sum(&mut self, source: &str, value: u64) -> Option<CounterTerms<usize>> {
        let (added, subtracted) = source.split_once('-').unwrap_or((source, ""));
        let terms = CounterTerms { added: oids::of_source(added), subtracted: oids::of_source(subtracted) };
        let answers = self.answers;
        let plain_sum = terms.try_map(|oid| answers.position(oid)).filter(|positions| {
            !positions.added.is_empty() && positions.evaluate(|at| answers.value_at(*at)) == Some(value)
        });

        let role = if plain_sum.is_some() { OidRole::CounterPart } else { OidRole::Marker };
        for oid in terms.added.iter().chain(&terms.subtracted) {
            self.add(oid, role, true);
        }
        plain_sum
    }

    fn add_levels(&mut self) {
        for (at, (_, [name, level, max])) in
            self.answers.table_positions(supply::KEY_COLUMNS).into_iter().enumerate()
        {
            let Ok(at) = u16::try_from(at) else { return };
            self.add_at(level, OidRole::Level(at), true);
            self.add_at(max, OidRole::Marker, false);
            self.add_at(name, OidRole::Marker, false);
        }
    }

    fn add_status(&mut self) {
        let first = |root| self.answers.first(root).map(|(oid, value)| (oid, number(value)));
        let printer = first(oids::HR_PRINTER_STATUS);
        let errors = first(oids::HR_PRINTER_ERRORS);
        let device =
            brand::device_index(self.answers).map(|index| oids::oid(oids::HR_DEVICE_STATUS).child(&[index]));

        // RFC 3805 appendix E: a printer that is idle, printing or warming up is running. Only in other states does
        // hrDeviceStatus add anything. It is also requested whenever hrPrinterStatus changes.
        let is_running =
            matches!(self.reading.status, Some(Status::Idle | Status::Printing | Status::Warmup))
                && matches!(printer, Some((_, Some(3..=5))));

        if let Some((oid, _)) = printer {
            self.add(&oid, OidRole::PrinterStatus, true);
        }
        if let Some((oid, _)) = errors {
            self.add(&oid, OidRole::Errors, true);
        }
        if let Some(oid) = device {
            self.add(&oid, OidRole::DeviceStatus, !is_running);
        }
    }

    fn add_display(&mut self) {
        let sources = self.sources("display");
        let is_console = sources.iter().any(|oid| oid.arcs().starts_with(oids::CONSOLE_TEXT));
        let lines: Vec<Oid> = if is_console {
            // All lines, including those that are blank now.
            let rows = self.answers.rows(oids::CONSOLE_TEXT);
            rows.map(|(row, _)| oids::oid(oids::CONSOLE_TEXT).child(row.arcs())).collect()
        } else {
            sources
        };

        for oid in &lines {
            self.add(oid, OidRole::Display, false);
        }
    }

    /// Adds all other sources of the reading as change markers. Every read requests one of them: the serial
    /// number, else the MAC address, else sysObjectID and sysName.
    fn add_markers(&mut self) {
        // Conditions come from what add_status() requests, and from alert rows that come and go.
        const UNMARKED_FIELDS: [&str; 4] = ["vendor", "model", "mac", "conditions"];

        let mut identity = self.sources("serial");
        if identity.is_empty() {
            identity = self.sources("mac");
        }
        if identity.is_empty() {
            identity = vec![oids::scalar(oids::SYS_OBJECT_ID), oids::scalar(oids::SYS_NAME)];
        }
        for oid in &identity {
            self.add(oid, OidRole::Marker, true);
        }

        self.add(&oids::scalar(oids::SYS_OBJECT_ID), OidRole::Marker, false);
        for (oid, _) in localization::SELECTORS.into_iter().filter_map(|column| self.answers.first(column)) {
            self.add(&oid, OidRole::Marker, false);
        }

        // add_levels() has added the markers of supplies.
        let needs_marker = |field: &str| !UNMARKED_FIELDS.contains(&field) && !field.starts_with("supplies.");
        for (_, source) in self.reading.sources.iter().filter(|(field, _)| needs_marker(field)) {
            for oid in oids::of_source(source) {
                self.add(&oid, OidRole::Marker, false);
            }
        }
    }

    pub(crate) fn order(&self) -> RequestOrder {
        let frequent = self.instances.iter().filter(|(_, usage)| usage.is_frequent);
        let occasional = self.instances.iter().filter(|(_, usage)| !usage.is_frequent);
        let frequent_count = frequent.clone().count();

        let mut instances = Vec::with_capacity(self.instances.len());
        let mut positions = Vec::with_capacity(self.instances.len());
        for (position, usage) in frequent.chain(occasional) {
            instances.push(PlannedOid { oid: self.answers.oid_at(*position), role: usage.role });
            positions.push(*position);
        }

        // Move the run to the end of the frequent instances.
        let run = longest_run(&instances[..frequent_count]);
        instances[run.start..frequent_count].rotate_left(run.len());
        positions[run.start..frequent_count].rotate_left(run.len());
        RequestOrder { instances, positions, frequent_count, run_length: run.len() }
    }

    /// The counters, with their terms as indices into [`RequestOrder::positions`].
    pub(crate) fn sums(&self, positions: &[usize]) -> Vec<(CounterField, CounterTerms<u16>)> {
        self.fields
            .iter()
            .filter_map(|(field, terms)| Some((*field, to_indices(terms, positions)?)))
            .collect()
    }

    /// Like `sums`, for the outranked values.
    pub(crate) fn outranked(&self, positions: &[usize]) -> Vec<Option<CounterTerms<u16>>> {
        self.others.iter().map(|terms| to_indices(terms.as_ref()?, positions)).collect()
    }
}

/// Replaces each term, which is a position in the answers, with its index in `positions`.
fn to_indices(terms: &CounterTerms<usize>, positions: &[usize]) -> Option<CounterTerms<u16>> {
    let index_of = |term: &usize| u16::try_from(positions.iter().position(|position| position == term)?).ok();
    terms.try_map(index_of)
}

/// The longest series of consecutive rows of one column.
fn longest_run(instances: &[PlannedOid]) -> Range<usize> {
    let follows =
        |a: &PlannedOid, b: &PlannedOid| match (a.oid.arcs().split_last(), b.oid.arcs().split_last()) {
            (Some((a, column)), Some((b, other))) => column == other && a.checked_add(1) == Some(*b),
            _ => false,
        };

    let mut longest = 0..instances.len().min(1);
    let mut start = 0;
    for at in 1..instances.len() {
        if !follows(&instances[at - 1], &instances[at]) {
            start = at;
        }
        if at + 1 - start > longest.len() {
            longest = start..at + 1;
        }
    }
    longest
}
