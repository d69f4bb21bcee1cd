//! The cache of prefetch hints by device model.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use quire_proto::oid::Oid;
use quire_snmp::SnmpRequest;

use crate::mib::{oids, supply};
use crate::read::answers::{SnmpAnswers, octets};

/// Limit on the models in the cache. Adding another empties the cache.
const MAX_MODELS: usize = 1_024;
/// How many hints are made for one model. The first comes from a read with GETs, which show that the model lacks an
/// object but not what follows it. So that hint probes each such object separately. Its responses show which of them
/// lie in the same gap of the MIB, and the second hint probes each gap once.
const GENERATIONS: u8 = 2;
/// After this many failed requests of a model's hint, its devices are read without it.
const MAX_FAILURES: u8 = 3;

/// The requests that fetch ahead what the first read of a device will need. They are sent after the read's first
/// response, which names the model.
#[derive(Debug)]
pub(super) struct ModelHint {
    pub(super) requests: Vec<SnmpRequest>,
    /// The instances that a read requests with GET, and that the model has. Only if the responses to `requests` contain
    /// them all does a gap in those responses prove that an object is missing.
    pub(super) present: Vec<Oid>,
}

/// A hash of a device's model and of the number of its supplies. A collision costs only requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct ModelKey(u64);

impl ModelKey {
    pub(super) fn of(answers: &SnmpAnswers) -> ModelKey {
        const SERIAL_PREFIX_LEN: usize = 6;

        let text = |root: &[u32]| answers.first(root).and_then(|(_, value)| octets(value));
        let name = text(oids::HR_DEVICE_DESCR).or_else(|| text(oids::SYS_DESCR)).unwrap_or_default();
        // Some devices append their serial number.
        let serial = text(oids::PRT_SERIAL).and_then(|serial| serial.get(..SERIAL_PREFIX_LEN));
        let end = serial.and_then(|serial| name.windows(SERIAL_PREFIX_LEN).position(|part| part == serial));

        let mut hasher = DefaultHasher::new();
        name[..end.unwrap_or(name.len())].hash(&mut hasher);
        answers.cell(oids::SYS_OBJECT_ID, &[0]).hash(&mut hasher);
        supply::COLUMNS.map(|column| answers.rows(column).len()).hash(&mut hasher);
        ModelKey(hasher.finish())
    }
}

/// The exclusive right to make a model's next hint. The number is that hint's generation, and the `Arc` is the lock: if
/// the read fails and drops the lease, the next read gets one.
#[derive(Debug)]
pub(super) struct HintLease(Arc<u8>);

#[derive(Debug, Default)]
struct ModelEntry {
    hint: Option<Arc<ModelHint>>,
    generation: u8,
    failures: u8,
    /// Alive while a read holds the [`HintLease`].
    lease: Weak<u8>,
}

/// The hints of one node or scan. Cheap to clone; all clones share the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct ModelHints(Arc<Mutex<HashMap<ModelKey, ModelEntry>>>);

impl ModelHints {
    fn lock(&self) -> MutexGuard<'_, HashMap<ModelKey, ModelEntry>> {
        self.0.lock()
    }

    /// The model's hint, and a lease if the caller is to make the next one.
    pub(super) fn look_up(&self, key: ModelKey) -> (Option<Arc<ModelHint>>, Option<HintLease>) {
        let mut models = self.lock();
        if models.len() >= MAX_MODELS && !models.contains_key(&key) {
            models.clear();
        }

        let entry = models.entry(key).or_default();
        if entry.failures >= MAX_FAILURES {
            return (None, None);
        }

        let mut lease = None;
        if entry.generation < GENERATIONS && entry.lease.strong_count() == 0 {
            let generation = Arc::new(entry.generation + 1);
            entry.lease = Arc::downgrade(&generation);
            lease = Some(HintLease(generation));
        }
        (entry.hint.clone(), lease)
    }

    pub(super) fn store(&self, key: ModelKey, lease: HintLease, hint: ModelHint) {
        if let Some(entry) = self.lock().get_mut(&key) {
            entry.hint = Some(Arc::new(hint));
            entry.generation = *lease.0;
        }
    }

    pub(super) fn count_failure(&self, key: ModelKey) {
        if let Some(entry) = self.lock().get_mut(&key) {
            entry.failures = entry.failures.saturating_add(1);
        }
    }
}
