//! What a node remembers of a device's web server, so that the next read asks only for the useful documents.
//!
//! A visit skips the sources that the device has answered without data. It asks the others in the usual order, so it
//! gives the same reading as a full search.
//!
//! Invariant: a source that got no answer, or that has recently given data, is never skipped. If a visit that skipped
//! sources gives other fields than the one before, or another device's, the same read searches all sources.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use quire_proto::reading::Reading;

use super::merge::{has_gaps, lacks_split};
use super::request_log::ServerHabits;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// Longer than a printer takes to start. Meanwhile it may serve only some of its documents.
const START_TIME: Duration = Duration::from_secs(15 * 60);

/// One thing that a visit can ask a port for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WebSource {
    /// A path of a page parser.
    Page(&'static str),
    /// A page reader, by the start of its hash, so that a new version is tried at once.
    Reader([u8; 8]),
    /// A path of IPP.
    Ipp(&'static str),
}

/// Sources with their ports. Their number is bounded by the paths, profiles and ports that exist.
type Sources = BTreeSet<(u16, WebSource)>;

/// The result of the earlier visits to one address: about 2 KB. The default is that of an unknown device.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WebMemory {
    /// Answered without data, and therefore skipped.
    empty: Sources,
    /// Gave data since the last full search began.
    useful: Sources,
    /// Gave data before that.
    formerly_useful: Sources,
    pub(super) habits: ServerHabits,
    /// See [`outline_of`].
    outline: u64,
    /// The last read was complete, and left no gap.
    has_everything: bool,
    /// The last reading had the total and, on a colour printer, mono and colour.
    has_meters: bool,
}

impl WebMemory {
    /// How long skipped sources may stay unasked.
    pub fn lifetime(&self) -> Duration {
        let is_first_search = self.formerly_useful.is_empty();
        if is_first_search && !self.has_meters {
            return START_TIME;
        }

        if self.has_everything { 7 * DAY } else { DAY }
    }

    /// Whether the last reading had all meters that are billed.
    pub fn has_meters(&self) -> bool {
        self.has_meters
    }

    /// The memory for a visit that asks all sources, and finds out whether the device still needs a gap.
    pub fn expired(&self) -> WebMemory {
        // A device that has given nothing since the last search may only be asleep.
        let formerly_useful = if self.useful.is_empty() { &self.formerly_useful } else { &self.useful };
        WebMemory {
            useful: Sources::new(),
            formerly_useful: formerly_useful.clone(),
            habits: ServerHabits { gap: Duration::ZERO, ..self.habits.clone() },
            ..self.without_skips()
        }
    }

    /// The memory for a visit that asks all sources.
    pub fn without_skips(&self) -> WebMemory {
        WebMemory { empty: Sources::new(), ..self.clone() }
    }

    /// Whether a source has given data. Otherwise the memory is not worth keeping.
    pub(super) fn has_useful_source(&self) -> bool {
        !self.useful.is_empty() || !self.formerly_useful.is_empty()
    }

    pub(super) fn skips(&self, port: u16, source: WebSource) -> bool {
        self.empty.contains(&(port, source))
    }

    pub(super) fn record_useful(&mut self, port: u16, source: WebSource) {
        self.useful.insert((port, source));
    }

    /// Records that the device answered without data. A source that had data may be back in the next read.
    pub(super) fn record_empty(&mut self, port: u16, source: WebSource) {
        let key = (port, source);
        if !self.useful.contains(&key) && !self.formerly_useful.contains(&key) {
            self.empty.insert(key);
        }
    }

    /// Records the result of a read: `None` if it was cut short, or got no response.
    pub(super) fn record_reading(&mut self, reading: Option<&Reading>) {
        self.has_everything = reading.is_some_and(|reading| !has_gaps(reading));
        if let Some(reading) = reading {
            self.has_meters = reading.counters.total.is_some() && !lacks_split(reading);
            self.outline = outline_of(reading);
        }
    }

    /// Whether the sources that this memory skipped may have data after all, now that a visit has led to `later`.
    pub(super) fn is_outdated_by(&self, later: &WebMemory) -> bool {
        !self.empty.is_empty() && self.outline != later.outline
    }
}

/// A hash of what stays the same from read to read: the device, the sources of its counters, and whether it has supplies.
fn outline_of(reading: &Reading) -> u64 {
    let mut hasher = DefaultHasher::new();
    reading.facts.model.hash(&mut hasher);
    reading.facts.serial.hash(&mut hasher);
    reading.supplies.is_empty().hash(&mut hasher);

    for counter_source in reading.sources.iter().filter(|(field, _)| field.starts_with("counters.")) {
        counter_source.hash(&mut hasher);
    }
    hasher.finish()
}
