//! The data of a read plan, and the construction of a reading from that data and new values.
//!
//! A small part belongs to the device itself. Most of it is the same for all devices of a kind, and is
//! interned so that it is stored once.

use std::collections::HashMap;
use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, LazyLock, OnceLock, Weak};

use parking_lot::Mutex;
use quire_proto::convert;
use quire_proto::oid::Oid;
use quire_proto::reading::{AlternativeValue, CounterField, Counters, Facts, Reading, Supply, Via};
use quire_proto::shared::{Shared, Sources};
use quire_snmp::{PreparedRequest, SnmpRequest, ValueRef};

use super::counter::CounterTerms;
use super::delta::ReadDelta;
use super::{OidRole, PlannedOid};
use crate::mib::{standard, supply, text};
use crate::script::{MatchSubject, ProfileSet};

/// Pool size from which entries that no plan uses are removed.
const PRUNE_THRESHOLD: usize = 256;

/// Interned values by their hash, each alive as long as a plan holds it. Devices are very many, and those of one kind
/// differ little.
type Pool<T> = LazyLock<Mutex<HashMap<u64, Weak<T>>>>;

pub(crate) static TEMPLATES: Pool<PlanTemplate> = LazyLock::new(Mutex::default);
pub(crate) static FIXED_VALUES: Pool<FixedValues> = LazyLock::new(Mutex::default);
pub(crate) static SUBJECTS: Pool<MatchSubject> = LazyLock::new(Mutex::default);
pub(crate) static PANELS: Pool<PanelText> = LazyLock::new(Mutex::default);

/// The text on a device's panel, and its source.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct PanelText {
    text: String,
    source: String,
}

impl PanelText {
    pub(crate) fn from_reading(reading: &Reading) -> Option<PanelText> {
        Some(PanelText { text: reading.display.clone()?, source: reading.sources.get("display")?.clone() })
    }
}

/// The part of a plan that is specific to one device.
#[derive(Debug)]
pub(crate) struct LearntDevice {
    pub(crate) template: Arc<PlanTemplate>,
    pub(crate) fixed: Arc<FixedValues>,
    /// Encoded as for storage, which takes a third of the memory of the decoded form.
    pub(crate) facts: Box<[u8]>,
    pub(crate) subject: Arc<MatchSubject>,
    /// The profiles that the reading was interpreted with.
    pub(crate) profiles: ProfileSet,
    /// Hash of the change markers that every read requests.
    pub(crate) frequent_hash: u64,
    /// Hash of all change markers.
    pub(crate) thorough_hash: u64,
}

/// The other parts of a reading that only a full read changes. They are separate from the template because
/// they may include a counter that is specific to the device.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct FixedValues {
    /// Without the counters that every read fetches, except for a total of 0.
    counters: Counters,
    via: Vec<Via>,
    /// With 0 in place of the values that every read fetches.
    others: Vec<AlternativeValue>,
    /// The character set of the panel.
    charset: Option<i64>,
    /// False if the full read had no reason to request `charset`.
    pub(crate) knows_charset: bool,
}

impl FixedValues {
    pub(crate) fn of(
        reading: &Reading,
        template: &PlanTemplate,
        charset: Option<i64>,
        knows_charset: bool,
    ) -> FixedValues {
        let mut counters = reading.counters.clone();
        for (field, _) in &template.sums {
            let counter = field.get_mut(&mut counters);
            *counter = counter.filter(|value| *value == 0 && *field == CounterField::Total);
        }

        let mut others = reading.others.clone();
        for (other, _) in others.iter_mut().zip(&template.others).filter(|(_, terms)| terms.is_some()) {
            other.value = 0;
        }

        FixedValues { counters, via: reading.via.clone(), others, charset, knows_charset }
    }
}

/// What devices of one kind have in common.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PlanTemplate {
    /// The singles, the run, then the occasional instances.
    pub(crate) instances: Vec<PlannedOid>,
    /// The number of singles plus `run_length`.
    pub(crate) frequent_count: usize,
    pub(crate) run_length: usize,
    /// The counters, with their terms as indices into `instances`.
    pub(crate) sums: Vec<(CounterField, CounterTerms<u16>)>,
    /// The terms of the outranked values, in their order. `None` for one that is not a plain sum.
    pub(crate) others: Vec<Option<CounterTerms<u16>>>,
    pub(crate) supplies: Vec<Supply>,
    /// The indexes of the supplies whose capacity is 0.
    pub(crate) without_capacity: Vec<u32>,
    pub(crate) sources: Sources,
    /// The GETBULK of every read, without and with the check of an empty alert table.
    pub(crate) prepared_bulk: [DerivedCell<Arc<PreparedRequest>>; 2],
    /// The GETs of the occasional instances.
    pub(crate) prepared_gets: DerivedCell<Vec<Arc<PreparedRequest>>>,
}

/// Hashes only the fields that distinguish kinds of device.
impl Hash for PlanTemplate {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.instances, &self.sums, &self.sources, &self.supplies).hash(state);
    }
}

/// A value that is derived from the other fields on first use, and is therefore ignored in comparisons.
#[derive(Debug)]
pub(crate) struct DerivedCell<T>(pub(crate) OnceLock<T>);

impl<T> Default for DerivedCell<T> {
    fn default() -> Self {
        DerivedCell(OnceLock::new())
    }
}

impl<T> PartialEq for DerivedCell<T> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl<T> Eq for DerivedCell<T> {}

impl LearntDevice {
    pub(crate) fn facts(&self) -> Option<Shared<Facts>> {
        convert::decode_facts(&self.facts).ok().map(Shared::from)
    }

    /// Builds a reading from what was learnt and the new `values`. Returns `None` if the plan no longer fits.
    pub(crate) fn reading(
        &self,
        facts: Shared<Facts>,
        values: &[ValueRef<'_>],
        delta: &ReadDelta<'_>,
        display: Option<&PanelText>,
    ) -> Option<Reading> {
        let template = &*self.template;
        let fixed = &*self.fixed;
        // hrPrinterDetectedErrorState has become readable, or unreadable.
        if delta.errors.is_some() != template.sources.contains_key("conditions") {
            return None;
        }

        let mut reading = Reading {
            facts,
            counters: fixed.counters.clone(),
            supplies: template.supplies.clone(),
            status: standard::status(delta.printer, delta.device),
            conditions: delta.errors.map(|(_, bits)| standard::conditions(bits)).unwrap_or_default(),
            display: display.map(|panel| panel.text.clone()),
            sources: template.sources.clone(),
            via: fixed.via.clone(),
            others: fixed.others.clone(),
        };
        self.fill_counters(&mut reading, values)?;
        self.fill_levels(&mut reading, &delta.levels)?;
        supply::discard_zero_levels(&mut reading, &template.without_capacity);
        set_source(&mut reading.sources, "display", display.map(|panel| &panel.source));
        Some(reading)
    }

    /// Computes the counters and the outranked values. Returns `None` if one of them needs a full read.
    fn fill_counters(&self, reading: &mut Reading, values: &[ValueRef<'_>]) -> Option<()> {
        let sum = |terms: &CounterTerms<u16>| terms.evaluate(|at| values[usize::from(*at)]);
        for (field, terms) in &self.template.sums {
            let value = sum(terms)?;
            // Some devices that never count report a total of 0. It is valid only if the full read accepted it.
            if value == 0 && *field == CounterField::Total && self.fixed.counters.total.is_none() {
                return None;
            }
            *field.get_mut(&mut reading.counters) = Some(value);
        }

        for (other, terms) in reading.others.iter_mut().zip(&self.template.others) {
            if let Some(terms) = terms {
                other.value = sum(terms)?;
            }
        }

        // An outranked value that now equals its counter is no longer reported.
        reading.others.retain(|other| {
            let field = CounterField::ALL.iter().find(|field| field.path() == other.field);
            field.is_none_or(|field| field.get(&reading.counters) != Some(other.value))
        });
        Some(())
    }

    /// Sets the supplies' levels from the raw `levels`, which are in request order.
    fn fill_levels(&self, reading: &mut Reading, levels: &[i64]) -> Option<()> {
        let instances =
            self.template.instances.iter().filter(|instance| matches!(instance.role, OidRole::Level(_)));
        for (instance, raw) in instances.zip(levels) {
            let OidRole::Level(at) = instance.role else { continue };
            let supply = reading.supplies.get_mut(usize::from(at))?;
            if let Some(source) = supply::update_level(supply, *raw, &instance.oid) {
                reading.sources.insert(format!("supplies.{}.level", supply.index), source);
            }
        }
        Some(())
    }

    /// True if the reading that this was learnt from had a value that `reading` lacks, or had a counter or
    /// the serial number from another source: a fallback object may count differently, or name another
    /// device. The panel's text does not count, because it may be blank at any time.
    pub(crate) fn had_more_than(&self, reading: &Reading) -> bool {
        self.template.sources.iter().any(|(field, source)| match reading.sources.get(field) {
            Some(now) => now != source && (field == "serial" || field.starts_with("counters.")),
            None => field != "display",
        })
    }

    /// The panel's lines, decoded and joined.
    pub(crate) fn display(&self, delta: &ReadDelta<'_>) -> Option<PanelText> {
        let lines = delta
            .display
            .iter()
            .filter_map(|(oid, text)| Some((text::clean(text, self.fixed.charset)?, oid)));
        let (texts, oids): (Vec<String>, Vec<String>) =
            lines.map(|(text, oid)| (text, oid.to_string())).unzip();
        (!texts.is_empty()).then(|| PanelText { text: texts.join(" "), source: oids.join("+") })
    }
}

impl PlanTemplate {
    /// The number of frequent instances before the run.
    pub(crate) fn singles_count(&self) -> usize {
        self.frequent_count - self.run_length
    }

    /// The number of instances that a read requests.
    pub(crate) fn requested_count(&self, thorough: bool) -> usize {
        if thorough { self.instances.len() } else { self.frequent_count }
    }

    pub(crate) fn occasional_instances(&self) -> &[PlannedOid] {
        &self.instances[self.frequent_count..]
    }

    /// The capacities of the supplies whose levels are requested, in request order.
    pub(crate) fn capacities(&self) -> impl Iterator<Item = Option<u64>> {
        self.instances.iter().filter_map(|instance| match instance.role {
            OidRole::Level(at) => Some(self.supplies.get(usize::from(at)).and_then(|supply| supply.max)),
            OidRole::Marker | OidRole::CounterPart | OidRole::PrinterStatus | OidRole::DeviceStatus => None,
            OidRole::Errors | OidRole::Display => None,
        })
    }

    /// The `n`-th GET of the occasional instances, with `width` OIDs in each.
    pub(crate) fn occasional_request(&self, n: usize, width: usize) -> Option<Arc<PreparedRequest>> {
        let prepare = |instances: &[PlannedOid]| {
            let oids: Vec<Oid> = instances.iter().map(|instance| instance.oid.clone()).collect();
            Arc::new(PreparedRequest::new(&SnmpRequest::Get(oids.clone()), oids.into_iter().map(Some)))
        };
        let all = self
            .prepared_gets
            .0
            .get_or_init(|| self.occasional_instances().chunks(width).map(prepare).collect());
        all.get(n).cloned()
    }

    /// True if every read requests an instance with this role.
    pub(crate) fn is_frequent(&self, role: OidRole) -> bool {
        self.instances[..self.frequent_count].iter().any(|instance| instance.role == role)
    }
}

/// Sets or removes the source of a field.
pub(crate) fn set_source(sources: &mut Sources, field: &str, source: Option<&String>) {
    if sources.get(field) == source {
        // The sources are copy-on-write, so a needless write would copy them for this reading.
        return;
    }

    match source {
        Some(source) => drop(sources.insert(field.to_owned(), source.clone())),
        None => drop(sources.remove(field)),
    }
}

/// An equal value from the pool if one is in use, else this value, which is added to the pool.
pub(crate) fn intern<T: Eq + Hash>(pool: &Pool<T>, value: Arc<T>) -> Arc<T> {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);

    let mut entries = pool.lock();
    if let Some(same) = entries.get(&hasher.finish()).and_then(Weak::upgrade).filter(|same| *same == value) {
        return same;
    }

    if entries.len() >= PRUNE_THRESHOLD && entries.len().is_power_of_two() {
        entries.retain(|_, value| value.strong_count() > 0);
    }
    entries.insert(hasher.finish(), Arc::downgrade(&value));
    value
}
