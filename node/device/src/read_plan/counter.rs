//! The counters of a reading in a read plan, and how each is computed from the requested values.

use quire_proto::reading::Counters;
use quire_snmp::ValueRef;

use crate::read::answers::total;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum CounterField {
    Total,
    Mono,
    Color,
    Prints,
    Copies,
    Faxes,
    Scans,
    Duplex,
    Large,
    LargeMono,
    LargeColor,
}

impl CounterField {
    pub(crate) const ALL: [(CounterField, &str); 11] = [
        (CounterField::Total, "counters.total"),
        (CounterField::Mono, "counters.mono"),
        (CounterField::Color, "counters.color"),
        (CounterField::Prints, "counters.prints"),
        (CounterField::Copies, "counters.copies"),
        (CounterField::Faxes, "counters.faxes"),
        (CounterField::Scans, "counters.scans"),
        (CounterField::Duplex, "counters.duplex"),
        (CounterField::Large, "counters.large"),
        (CounterField::LargeMono, "counters.large_mono"),
        (CounterField::LargeColor, "counters.large_color"),
    ];

    pub(crate) fn get_mut(self, counters: &mut Counters) -> &mut Option<u64> {
        match self {
            CounterField::Total => &mut counters.total,
            CounterField::Mono => &mut counters.mono,
            CounterField::Color => &mut counters.color,
            CounterField::Prints => &mut counters.prints,
            CounterField::Copies => &mut counters.copies,
            CounterField::Faxes => &mut counters.faxes,
            CounterField::Scans => &mut counters.scans,
            CounterField::Duplex => &mut counters.duplex,
            CounterField::Large => &mut counters.large,
            CounterField::LargeMono => &mut counters.large_mono,
            CounterField::LargeColor => &mut counters.large_color,
        }
    }
}

/// A count as the sum of some values minus the sum of others. `T` identifies a value.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct CounterTerms<T> {
    pub(crate) added: Vec<T>,
    pub(crate) subtracted: Vec<T>,
}

impl<T> CounterTerms<T> {
    /// The same terms with their identifiers mapped, or `None` if one cannot be mapped.
    pub(crate) fn try_map<U>(&self, map: impl Fn(&T) -> Option<U>) -> Option<CounterTerms<U>> {
        let all = |terms: &[T]| terms.iter().map(&map).collect::<Option<Vec<U>>>();
        Some(CounterTerms { added: all(&self.added)?, subtracted: all(&self.subtracted)? })
    }

    /// The count, or `None` if a value is not a count or the result would be negative.
    pub(crate) fn evaluate<'a>(&self, value: impl Fn(&T) -> ValueRef<'a>) -> Option<u64> {
        let sum = |terms: &[T]| terms.iter().try_fold(0u64, |sum, term| sum.checked_add(total(value(term))?));
        sum(&self.added)?.checked_sub(sum(&self.subtracted)?)
    }
}
