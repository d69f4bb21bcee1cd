//! The computation of a counter in a read plan from the requested values.

use quire_snmp::ValueRef;

use crate::read::answers::total;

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
