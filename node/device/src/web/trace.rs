//! The list of the web requests of one run, for a profile's author.

use parking_lot::Mutex;

/// Later requests are not listed.
const MAX_REQUESTS: usize = 200;

/// What became of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestOutcome {
    /// The device answered with this status.
    Answered(u16),
    Unanswered,
    /// It did not leave the node.
    Blocked,
    /// The profile's list lacks it. It was sent because the site has opened the printer, and got this status.
    Unlisted(u16),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageRequest {
    /// The request as a header line declares it, with `*` for secrets, tokens and typed values.
    pub line: String,
    pub outcome: RequestOutcome,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PageReport {
    /// In their order. A blocked request appears once.
    pub requests: Vec<PageRequest>,
    /// The id of the profile's request list, unless the site has approved it.
    pub needs_approval: Option<String>,
}

/// Collects a [`PageReport`].
#[derive(Debug, Default)]
pub struct PageTrace(Mutex<PageReport>);

impl PageTrace {
    pub fn report(&self) -> PageReport {
        self.0.lock().clone()
    }

    pub(super) fn add(&self, line: String, outcome: RequestOutcome) {
        let request = PageRequest { line, outcome };
        let requests = &mut self.0.lock().requests;

        // An open printer's logout is blocked before it is recognised.
        if matches!(outcome, RequestOutcome::Unlisted(_)) {
            requests.retain(|known| known.outcome != RequestOutcome::Blocked || known.line != request.line);
        }

        let is_repeated = outcome == RequestOutcome::Blocked && requests.contains(&request);
        if !is_repeated && requests.len() < MAX_REQUESTS {
            requests.push(request);
        }
    }

    pub(super) fn set_needs_approval(&self, id: String) {
        self.0.lock().needs_approval = Some(id);
    }
}
