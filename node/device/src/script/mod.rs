//! Profile scripts: Rhai programs that add knowledge of a device family to the standard reading, each in a
//! sandbox.
//!
//! Entry points: [`Profile::parse`] (a source with its header), [`ProfileRegistry`] (the profiles in force on
//! this node), [`apply_profiles`] (after a read, over the network) and [`dry_run`] (on a recording, without a
//! node). The same source, identified by its hash, runs on every node. The read plan learns which instances a
//! script requests, and the next read requests them along with the rest.
//!
//! `page_readers` has the profiles that `web` runs, with or without SNMP.
//!
//! Invariant: a script holds a budget, never a socket. The sandbox has no clock, files or network, and is stopped from
//! outside. Through `host` it queries the one `ScriptDevice` that it was started for: every request is a read, or on its
//! approved list, and is counted, and every value is validated as if the device had reported it. If a script fails in any way, all of its
//! changes are dropped and the reading stays as it was. The counters that it usually sets are then not taken from any
//! other source; the coordinator's `metering::meters` enforces that. If the device stops answering or the script runs
//! out of time, the read is incomplete, unless the caller allows it to skip a stalled profile (`unread_counters`).

mod attempt;
pub(super) mod fuzz;
mod host;
mod live;
pub(crate) mod marks;
mod matching_devices;
pub(crate) mod page_readers;
mod pages;
mod precheck;
mod profile;
mod recording;
mod sandbox;
mod scripts;
mod supply_map;
mod trial;
mod unread_counters;

#[cfg(test)]
mod escape_tests;
#[cfg(test)]
mod login_tests;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use quire_proto::oid::Oid;
use quire_proto::reading::{Reading, Via};
use quire_snmp::{SnmpRequest, SnmpResponse};

use crate::read::answers::SnmpAnswers;
use crate::web::browser::session::SessionStep;
use crate::{ReadOutcome, RequestMiss};

pub use attempt::{ProfileAttempt, SnmpLogin};
pub use live::apply_profiles;
pub use matching_devices::matching_devices;
pub use precheck::{MAX_RECORDING_BYTES, PrecheckError, precheck_profile};
pub use profile::{MatchSubject, Profile, ProfileParseError};
pub use recording::{DryRunEntry, DryRunReport, Recording, dry_run};
pub use sandbox::{ScriptBudget, ScriptCost, ScriptFailure, ScriptLimits};
pub use scripts::{ProfileRegistry, ProfileRunStats, ProfileSet};
pub use unread_counters::omit_unread_counters;

/// Runs a profile with the default limits and without a timeout.
#[cfg(any(test, feature = "test-support"))]
pub(crate) fn run(
    profile: &Profile,
    reading: &Reading,
    prior: PriorAnswers,
    device: Box<dyn ScriptDevice>,
) -> sandbox::ScriptRun {
    let stop = tokio_util::sync::CancellationToken::new();
    sandbox::run(profile, reading, prior, device, ScriptLimits::default(), &stop)
}

/// Applies the result of a script run to the read before it. The caller has taken `reading` out of `finished`.
pub(crate) fn apply_run(finished: &mut ReadOutcome, reading: &mut Reading, run: sandbox::ScriptRun) {
    finished.plan.ignores_objects |= run.has_ignored;
    finished.profile_failed |= run.has_ignored || run.result.is_err();

    match run.result {
        Ok(improved) => {
            *reading = improved;
            finished.plan.add_script_oids(run.asked);
        }
        Err(failure) => {
            finished.complete &= !failure.cuts_read_short();
            if let ScriptFailure::Unanswered(miss) = failure {
                finished.usm_rejection = (miss != RequestMiss::Silent).then_some(miss);
            }
        }
    }
}

/// What a read passes on to the profile scripts that follow it.
#[derive(Clone, Debug, Default)]
pub(crate) struct PriorAnswers {
    /// The values that the read just received.
    pub(crate) answers: SnmpAnswers,
    /// The OIDs that the device is known not to have.
    pub(crate) absent: BTreeSet<Oid>,
    /// GETBULK returned nothing during the read.
    pub(crate) no_bulk: bool,
}

impl PriorAnswers {
    pub(crate) fn of(finished: &ReadOutcome) -> PriorAnswers {
        PriorAnswers {
            answers: finished.answers.decode(),
            absent: finished.plan.absent().clone(),
            no_bulk: finished.plan.no_bulk,
        }
    }
}

/// The one device that a script may query. Calls block, and return at once when the script is stopped.
pub(crate) trait ScriptDevice: Send {
    /// Sends one SNMP request and waits for the response.
    fn ask(&mut self, request: &SnmpRequest) -> Result<SnmpResponse, RequestMiss>;

    /// Fetches the device's page at `path`, which may be at most `max_bytes` long.
    fn fetch(&mut self, path: &WebPath, max_bytes: usize) -> Result<ScriptPage, ScriptPageError>;

    /// Like `fetch`, but returns the page as a browser shows it after the page's JavaScript has run.
    fn render(&mut self, path: &WebPath, max_bytes: usize) -> Result<RenderedScriptPage, ScriptPageError> {
        let _ = (path, max_bytes);
        Err(ScriptPageError::Browser("no browser is available".to_owned()))
    }

    /// Logs in or clicks. Returns the path that was opened last, and the page as it is afterwards.
    fn browse(&mut self, _step: &SessionStep) -> Result<(String, RenderedScriptPage), ScriptPageError> {
        Err(ScriptPageError::Browser("no browser is available".to_owned()))
    }

    /// Sends a cookie with the pages that are fetched from now on.
    fn set_cookie(&mut self, _name: &str, _value: &str) {}

    /// The SNMP version in use. It matters because SNMPv1 has no GETBULK.
    fn via(&self) -> Via;
}

/// A web page of the device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ScriptPage {
    /// The final URL after redirects, for the reading's `sources`.
    pub(crate) url: String,
    /// HTTP status.
    pub(crate) status: u16,
    pub(crate) body: String,
    /// HTTP or HTTPS.
    pub(crate) via: Via,
}

/// A rendered page: its body is the document after the page's own scripts have run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RenderedScriptPage {
    pub(crate) page: ScriptPage,
    /// The visible text.
    pub(crate) text: String,
}

/// Why a page could not be loaded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum ScriptPageError {
    /// No port answered.
    #[error("no answer over HTTP")]
    NoAnswer,
    /// The page is longer than the rest of the byte budget.
    #[error("the page is too long")]
    TooLong,
    #[error("the device redirects to another host")]
    OffDevice,
    /// The page exists, but the browser is not available or could not render it.
    #[error("the browser cannot load the page: {0}")]
    Browser(String),
    /// The profile's request list or selectors do not fit the page.
    #[error("{0}")]
    Profile(String),
    /// No fault of the profile: the site must approve its list or correct the login, or the printer is busy.
    #[error("{0}")]
    Site(String),
}

/// A path on the device, with its query. It is validated so that it cannot name another host.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WebPath(String);

impl WebPath {
    /// Maximum length of a path. The longest that any known printer uses are about 200.
    const MAX_PATH_BYTES: usize = 512;

    /// `/path?query` in plain ASCII. Everything else is refused: schemes, `//host`, `..`, backslashes, `@`, controls.
    pub fn new(text: &str) -> Option<WebPath> {
        let is_allowed = |b: u8| b.is_ascii_alphanumeric() || b"/._-~!$&'()*+,;=:?%[]".contains(&b);
        let path = text.split('?').next().unwrap_or_default();
        let decoded = path.to_ascii_lowercase().replace("%2e", ".").replace("%2f", "/").replace("%5c", "\\");

        let is_valid = text.starts_with('/')
            && text.len() <= Self::MAX_PATH_BYTES
            && text.bytes().all(is_allowed)
            && !decoded.contains("//")
            && !decoded.contains('\\')
            && !decoded.split('/').any(|segment| segment == "..");
        is_valid.then(|| WebPath(text.to_owned()))
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}
