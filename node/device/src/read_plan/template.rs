//! The data of a read plan, and the construction of a reading from that data and new values.
//!
//! A small part belongs to the device itself. Most of it is the same for all devices of a kind, and is
//! interned so that it is stored once.

use std::collections::HashMap;
use std::collections::hash_map::DefaultHasher;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, LazyLock, Mutex, OnceLock, PoisonError, Weak};

use quire_proto::convert;
use quire_proto::oid::Oid;
use quire_proto::reading::{AlternativeValue, Counters, Facts, Reading, Supply, Via};
use quire_proto::shared::{Shared, Sources};
use quire_snmp::{PreparedRequest, SnmpRequest, ValueRef};

use super::counter::{CounterField, CounterTerms};
use super::delta::ReadDelta;
use super::{OidRole, PlannedOid};
use crate::mib::{standard, supply, text};
use crate::script::{MatchSubject, ProfileSet};

/// Pool size from which entries that no plan uses are removed.
const PRUNE_THRESHOLD: usize = 256;

/// Values by their digests, each as long as a plan has it: devices of one kind differ in little, and there are very many.
type Pool<T> = LazyLock<Mutex<HashMap<u64, Weak<T>>>>;

pub(crate) static TEMPLATES: Pool<PlanTemplate> = LazyLock::new(Mutex::default);
pub(crate) static FIXED_VALUES: Pool<FixedValues> = LazyLock::new(Mutex::default);
pub(crate) static SUBJECTS: Pool<MatchSubject> = LazyLock::new(Mutex::default);
/// The panel's text and where it came from.
pub(crate) static PANELS: Pool<(String, String)> = LazyLock::new(Mutex::default);

/// The part of a plan that is specific to one device.
#[derive(Debug)]
pub(crate) struct LearntDevice {
    pub(crate) template: Arc<PlanTemplate>,
    pub(crate) fixed: Arc<FixedValues>,
    /// As they are stored: a third of what they take to be worked with.
    pub(crate) facts: Box<[u8]>,
    pub(crate) subject: Arc<MatchSubject>,
    /// Those that the reading was understood with.
    pub(crate) profiles: ProfileSet,
    /// Hash of the change markers that every read requests.
    pub(crate) frequent_hash: u64,
    pub(crate) thorough_hash: u64,
}

/// The other parts of a reading that only a full read changes. They are separate from the template because
/// they may include a counter that is specific to the device.
#[derive(Debug, PartialEq, Eq, Hash)]
pub(crate) struct FixedValues {
    /// Without those that every read brings, but for a total of 0.
    counters: Counters,
    via: Vec<Via>,
    /// 0 in place of values that every read brings.
    others: Vec<AlternativeValue>,
    /// The character set of the panel.
    charset: Option<i64>,
    /// False if the full read had no reason to request `charset`.
    pub(crate) knows_charset: bool,
}

impl FixedValues {
    /// Of a reading whose plan has this shape.
    pub(crate) fn of(
        reading: &Reading,
        shape: &PlanTemplate,
        charset: Option<i64>,
        knows_charset: bool,
    ) -> FixedValues {
        let (mut counters, mut others) = (reading.counters.clone(), reading.others.clone());
        for (field, _) in &shape.sums {
            let counter = field.get_mut(&mut counters);
            *counter = counter.filter(|value| *value == 0 && *field == CounterField::Total);
        }
        for (other, _) in others.iter_mut().zip(&shape.others).filter(|(_, terms)| terms.is_some()) {
            other.value = 0;
        }
        FixedValues { counters, via: reading.via.clone(), others, charset, knows_charset }
    }
}

/// What devices of one kind have in common.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PlanTemplate {
    /// Asked every time, singles before the run; then what is asked now and then.
    pub(crate) asks: Vec<PlannedOid>,
    pub(crate) frequent: usize,
    /// Of those asked every time, the last so many are rows of one column, one after the other.
    pub(crate) run: usize,
    /// The counters with the positions of their terms.
    pub(crate) sums: Vec<(CounterField, CounterTerms<u16>)>,
    /// The same of the outranked values, in their order; `None` for one that is computed otherwise.
    pub(crate) others: Vec<Option<CounterTerms<u16>>>,
    pub(crate) supplies: Vec<Supply>,
    pub(crate) sources: Sources,
    /// The GETBULK of every read, without and with the check of an empty alert table.
    pub(crate) prepared_bulk: [DerivedCell<Arc<PreparedRequest>>; 2],
    /// The GETs of the occasional instances.
    pub(crate) prepared_gets: DerivedCell<Vec<Arc<PreparedRequest>>>,
}

/// By what tells kinds apart.
impl Hash for PlanTemplate {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.asks, &self.sums, &self.sources, &self.supplies).hash(state);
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
    /// Who the device said it is.
    pub(crate) fn facts(&self) -> Option<Shared<Facts>> {
        convert::decode_facts(&self.facts).ok().map(Shared::from)
    }

    /// What was learnt with what was heard now; `None` where the plan does not fit any more.
    pub(crate) fn reading(
        &self,
        facts: Shared<Facts>,
        found: &[ValueRef<'_>],
        next: &ReadDelta<'_>,
        display: Option<&(String, String)>,
    ) -> Option<Reading> {
        let (shape, frame) = (&*self.template, &*self.fixed);
        // What it says of errors can be read now, or no longer.
        if next.errors.is_some() != shape.sources.contains_key("conditions") {
            return None;
        }
        let mut reading = Reading {
            facts,
            counters: frame.counters.clone(),
            supplies: shape.supplies.clone(),
            status: standard::status(next.printer, next.device),
            conditions: next.errors.map(|(_, bits)| standard::conditions(bits)).unwrap_or_default(),
            display: display.map(|(text, _)| text.clone()),
            sources: shape.sources.clone(),
            via: frame.via.clone(),
            others: frame.others.clone(),
        };
        let sum = |terms: &CounterTerms<u16>| terms.evaluate(|at| found[usize::from(*at)]);
        for (field, parts) in &shape.sums {
            let value = sum(parts)?;
            // A total of nothing is what some devices say that never count. Where the read in full believed it, it is one.
            if value == 0 && *field == CounterField::Total && frame.counters.total.is_none() {
                return None;
            }
            *field.get_mut(&mut reading.counters) = Some(value);
        }
        for (other, terms) in reading.others.iter_mut().zip(&shape.others) {
            other.value = terms.as_ref().map_or(Some(other.value), sum)?;
        }
        // What says the same now is no other value.
        let counters = &mut reading.counters;
        reading.others.retain(|other| {
            let field = CounterField::ALL.iter().find(|(_, name)| *name == other.field);
            field.is_none_or(|(field, _)| *field.get_mut(counters) != Some(other.value))
        });
        let levels = shape.asks.iter().filter(|ask| matches!(ask.role, OidRole::Level(_)));
        for (ask, raw) in levels.zip(&next.levels) {
            let OidRole::Level(at) = ask.role else { continue };
            let supply = reading.supplies.get_mut(usize::from(at))?;
            if let Some(source) = supply::update_level(supply, *raw, &ask.oid) {
                reading.sources.insert(format!("supplies.{}.level", supply.index), source);
            }
        }
        set_source(&mut reading.sources, "display", display.map(|(_, source)| source));
        Some(reading)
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

    /// The panel's lines and where they came from.
    pub(crate) fn display(&self, next: &ReadDelta<'_>) -> Option<(String, String)> {
        let lines =
            next.display.iter().filter_map(|(oid, text)| Some((text::clean(text, self.fixed.charset)?, oid)));
        let (texts, oids): (Vec<String>, Vec<String>) =
            lines.map(|(text, oid)| (text, oid.to_string())).unzip();
        (!texts.is_empty()).then(|| (texts.join(" "), oids.join("+")))
    }
}

impl PlanTemplate {
    /// The capacities of the supplies whose levels are requested, in request order.
    pub(crate) fn capacities(&self) -> impl Iterator<Item = Option<u64>> {
        self.asks.iter().filter_map(|ask| match ask.role {
            OidRole::Level(at) => Some(self.supplies.get(usize::from(at)).and_then(|supply| supply.max)),
            OidRole::Marker | OidRole::CounterPart | OidRole::PrinterStatus | OidRole::DeviceStatus => None,
            OidRole::Errors | OidRole::Display => None,
        })
    }

    /// The `n`-th GET of the occasional instances, with `width` OIDs in each.
    pub(crate) fn occasional_request(&self, n: usize, width: usize) -> Option<Arc<PreparedRequest>> {
        let prepare = |asks: &[PlannedOid]| {
            let names: Vec<Oid> = asks.iter().map(|ask| ask.oid.clone()).collect();
            Arc::new(PreparedRequest::new(&SnmpRequest::Get(names.clone()), names.into_iter().map(Some)))
        };
        let all = self
            .prepared_gets
            .0
            .get_or_init(|| self.asks[self.frequent..].chunks(width).map(prepare).collect());
        all.get(n).cloned()
    }

    /// True if every read requests an instance with this role.
    pub(crate) fn is_frequent(&self, feed: OidRole) -> bool {
        self.asks[..self.frequent].iter().any(|ask| ask.role == feed)
    }
}

pub(crate) fn set_source(sources: &mut Sources, field: &str, source: Option<&String>) {
    if sources.get(field) == source {
        // Touched, they would be this reading's own, and copied for it.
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
    let mut known = pool.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(same) = known.get(&hasher.finish()).and_then(Weak::upgrade).filter(|same| *same == value) {
        return same;
    }
    if known.len() >= PRUNE_THRESHOLD && known.len().is_power_of_two() {
        known.retain(|_, value| value.strong_count() > 0);
    }
    known.insert(hasher.finish(), Arc::downgrade(&value));
    value
}
