//! The record of one profile's run during a `try` job. It has the printer's own texts, so it stays on the node.

use std::sync::Arc;

use parking_lot::Mutex;
use quire_snmp::{SnmpRequest, SnmpResponse, VarBind};

use crate::script::sandbox::ScriptRun;

/// Limits on what is kept. The rest is not shown. A run's budget bounds the size of each.
const MAX_REQUESTS: usize = 200;
const MAX_DOCUMENTS: usize = 128;

/// What a run has sent and received.
#[derive(Default)]
pub(super) struct TracedRun {
    /// Each request, and whether it was answered.
    pub(super) requests: Vec<(SnmpRequest, bool)>,
    pub(super) objects: Vec<VarBind>,
    /// The paths that the script has named. It may have built them from any text.
    pub(super) paths: Vec<String>,
    /// The path and body of each page.
    pub(super) documents: Vec<(String, String)>,
    /// `None` if no code has run.
    pub(super) run: Option<ScriptRun>,
}

/// A handle to the record of a run. The default records nothing.
#[derive(Clone, Default)]
pub(in crate::script) struct ProfileTrace(Option<Arc<Mutex<TracedRun>>>);

impl ProfileTrace {
    pub(super) fn recording() -> ProfileTrace {
        ProfileTrace(Some(Arc::default()))
    }

    fn update(&self, change: impl FnOnce(&mut TracedRun)) {
        if let Some(traced) = &self.0 {
            change(&mut traced.lock());
        }
    }

    pub(in crate::script) fn snmp(&self, request: &SnmpRequest, response: Option<&SnmpResponse>) {
        self.update(|traced| {
            if traced.requests.len() < MAX_REQUESTS {
                traced.requests.push((request.clone(), response.is_some()));
            }
            traced
                .objects
                .extend(response.into_iter().flat_map(|response| response.varbinds.iter().cloned()));
        });
    }

    pub(in crate::script) fn path(&self, path: &str) {
        self.update(|traced| traced.paths.push(path.to_owned()));
    }

    /// Records a page as the script gets it.
    pub(in crate::script) fn document(&self, path: &str, body: &str) {
        self.update(|traced| {
            if traced.documents.len() < MAX_DOCUMENTS {
                traced.documents.push((path.to_owned(), body.to_owned()));
            }
        });
    }

    pub(in crate::script) fn finish(&self, run: &ScriptRun) {
        self.update(|traced| traced.run = Some(run.clone()));
    }

    pub(super) fn take(&self) -> TracedRun {
        self.0.as_ref().map(|traced| std::mem::take(&mut *traced.lock())).unwrap_or_default()
    }
}
