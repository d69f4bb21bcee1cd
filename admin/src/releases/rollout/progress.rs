//! One site's progress in a roll-out, as a function of what the site reports. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message as _;
use quire_coordinator::update::UpdateState;
use quire_proto::id::Millis;
use quire_proto::message::{self, CodedMessage, SiteMessage};
use quire_proto::upstream::ReportedUpdate;
use quire_web::counted;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Size limit of a detail text, which may come from the site.
const MAX_DETAIL_BYTES: usize = 1000;
/// An older reading does not show that a printer was switched on when the installation began.
const MAX_EVIDENCE_AGE_MS: u64 = 15 * 60_000;
/// If at least this many printers are silent, and they are most of a site's printers, they must be read again even if
/// nothing shows that they were switched on.
const MIN_SUSPECT_PRINTERS: usize = 3;

/// Where a site is in a roll-out. Only `updating` and `observing` hold the next wave back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum RolloutSiteState {
    /// A later wave takes it.
    #[default]
    Waiting,
    /// It cannot take the release now, and waits again once it can.
    Skipped,
    /// It has the release or a later one without this roll-out.
    Current,
    Updating,
    /// Still updating after the time limit.
    Late,
    /// It runs the release, and its printers must be read again.
    Observing,
    Updated,
    /// It could not install the release.
    Failed,
    RolledBack,
    /// Printers that were read before the update no longer are.
    PrintersLost,
    Cancelled,
}

impl RolloutSiteState {
    /// The state's label on pages, and its CSS class.
    pub fn label(self) -> (&'static str, &'static str) {
        match self {
            Self::Waiting => ("Waiting for a wave", "off"),
            Self::Skipped => ("Skipped", "warn"),
            Self::Current => ("Already up to date", "good"),
            Self::Updating => ("Updating", "off"),
            Self::Late => ("Late", "warn"),
            Self::Observing => ("Checking printers", "off"),
            Self::Updated => ("Updated", "good"),
            Self::Failed => ("Failed", "bad"),
            Self::RolledBack => ("Rolled back", "bad"),
            Self::PrintersLost => ("Printers no longer read", "bad"),
            Self::Cancelled => ("Cancelled", "off"),
        }
    }

    pub(crate) fn is_failure(self) -> bool {
        matches!(self, Self::Failed | Self::RolledBack | Self::PrintersLost)
    }

    pub(super) fn is_final(self) -> bool {
        self.is_failure() || matches!(self, Self::Current | Self::Updated | Self::Cancelled)
    }

    pub(super) fn has_job(self) -> bool {
        matches!(self, Self::Updating | Self::Late)
    }

    pub(super) fn holds_wave(self) -> bool {
        matches!(self, Self::Updating | Self::Observing)
    }
}

/// The stored state of a site. Fields may be added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct SiteProgress {
    pub(super) state: RolloutSiteState,
    pub(super) detail: String,
    pub(super) coded: Option<CodedMessage>,
    /// 0 for a canary.
    pub(super) wave: Option<u32>,
    /// The id of the site's update job. `None` in the state `Updating` means that the job has yet to be created.
    pub(super) job: Option<String>,
    /// Whether the site was told to cancel that job.
    pub(super) is_withdrawn: bool,
    /// When the site got its job, or when its observation began.
    pub(super) since_ms: u64,
    /// The printers that must be read again, each with the time of its last reading before the update. Any other time
    /// counts as a new reading, so the site's clock does not matter.
    pub(super) printers: BTreeMap<String, u64>,
    /// When the times in `printers` were last refreshed, before the installation.
    pub(super) noted_ms: u64,
    /// The printers that gave no reading between `noted_ms` and the end of the installation. They may have been
    /// switched off.
    pub(super) unconfirmed: BTreeSet<String>,
}

/// What is known of a site now.
#[derive(Default)]
pub(super) struct RolloutSiteFacts {
    /// Whether all its nodes run the release or a later one.
    pub(super) is_current: bool,
    pub(super) is_offline: bool,
    /// Why it cannot take the release.
    pub(super) obstacle: Option<SiteMessage>,
    /// The site's report on this roll-out's job.
    pub(super) update: Option<ReportedUpdate>,
    /// Why that job failed, if it did.
    pub(super) refusal: Option<SiteMessage>,
    /// The time of each printer's last reading; `None` if it is offline or gave no meter.
    pub(super) printers: BTreeMap<String, Option<u64>>,
    /// The time of each offline printer's last reading.
    pub(super) silent: BTreeMap<String, u64>,
    pub(super) read_interval_ms: u64,
}

/// The current time and the roll-out's time limits.
#[derive(Clone, Copy)]
pub(super) struct RolloutTiming {
    pub(super) now: Millis,
    pub(super) observe_ms: u64,
    pub(super) wait_ms: u64,
}

impl SiteProgress {
    pub(super) fn set(&mut self, state: RolloutSiteState, detail: impl Into<SiteMessage>) {
        let SiteMessage { mut text, coded } = detail.into();
        text.truncate(text.floor_char_boundary(MAX_DETAIL_BYTES));
        self.state = state;
        self.detail = text;
        self.coded = coded.filter(|coded| coded.encoded_len() <= MAX_DETAIL_BYTES);
    }

    /// Starts or restarts the site's update. Saving the roll-out then creates a new job.
    pub(super) fn begin(&mut self, now: Millis) {
        self.job = None;
        self.is_withdrawn = false;
        self.since_ms = now.0;
        self.set(RolloutSiteState::Updating, "the site has not picked up the job yet");
    }

    pub(super) fn advance(&mut self, facts: &RolloutSiteFacts, timing: RolloutTiming) {
        use RolloutSiteState::{Current, Late, Observing, Skipped, Updating, Waiting};
        match (self.state, &facts.obstacle) {
            (Waiting | Skipped, _) if facts.is_current => self.set(Current, ""),
            (Waiting | Skipped, Some(why)) => self.set(Skipped, why.clone()),
            (Waiting | Skipped, None) => self.set(Waiting, ""),
            (Updating | Late, _) => self.follow_update(facts, timing),
            (Observing, _) => self.observe(facts, timing),
            _ => {}
        }
    }

    /// Keeps `printers` up to date until the installation begins. A printer that is offline by then is dropped,
    /// because it says nothing about the release.
    fn note_printers(&mut self, facts: &RolloutSiteFacts, now: Millis) {
        let is_refresh_due = now.0.saturating_sub(self.noted_ms) > MAX_EVIDENCE_AGE_MS;
        self.printers.retain(|id, read_ms| {
            let Some(latest_ms) = facts.printers.get(id).copied().flatten() else { return false };
            if is_refresh_due {
                *read_ms = latest_ms;
            }
            true
        });

        if is_refresh_due {
            self.noted_ms = now.0;
        }
    }

    /// Advances a site that has an update job.
    fn follow_update(&mut self, facts: &RolloutSiteFacts, timing: RolloutTiming) {
        use RolloutSiteState::{Failed, Late, PrintersLost, RolledBack};
        let is_late = timing.now.0.saturating_sub(self.since_ms) > timing.wait_ms;
        let Some(update) = &facts.update else {
            self.note_printers(facts, timing.now);
            return self.follow_unreported_update(facts, is_late);
        };

        let state = UpdateState::parse(&update.state);
        let has_begun = facts.is_on_trial()
            || update.nodes.iter().any(|node| UpdateState::parse(&node.state) == Some(UpdateState::Updated));
        if !has_begun && matches!(state, Some(UpdateState::Downloading | UpdateState::Waiting)) {
            self.note_printers(facts, timing.now);
        }

        let is_complete = state == Some(UpdateState::Updated)
            || (state == Some(UpdateState::Cancelled) && facts.is_current && !facts.is_on_trial());
        let detail = SiteMessage { text: update.detail.clone(), coded: update.coded.clone() };
        let pending = if is_late { Late } else { self.state };
        match state {
            _ if is_complete => self.begin_observing(facts, timing),
            Some(UpdateState::RolledBack) => self.set(RolledBack, detail),
            Some(UpdateState::Failed) => self.set(Failed, detail),
            _ if is_late && facts.is_offline && has_begun => {
                self.set(PrintersLost, "the site has not reported since it began to install")
            }
            _ if self.is_withdrawn => self.state = pending,
            Some(UpdateState::Cancelled) => self.set(Failed, "the update was cancelled at the site"),
            _ => self.set(pending, if detail.is_empty() { update.state.as_str().into() } else { detail }),
        }
    }

    /// Advances a site that has not reported on its update job.
    fn follow_unreported_update(&mut self, facts: &RolloutSiteFacts, is_late: bool) {
        use RolloutSiteState::{Failed, Late, Skipped};
        if self.is_withdrawn {
            return;
        }

        match (&facts.refusal, &facts.obstacle) {
            (Some(_), Some(why)) if !facts.is_offline => self.set(Skipped, why.clone()),
            (Some(why), _) => self.set(Failed, why.clone()),
            (None, _) if is_late || facts.is_offline => self.state = Late,
            (None, _) => {}
        }
    }

    /// Notes each printer's last reading at the end of the installation, and starts to wait for a newer one.
    fn begin_observing(&mut self, facts: &RolloutSiteFacts, timing: RolloutTiming) {
        for (id, read_ms) in &mut self.printers {
            let latest_ms = facts.printers.get(id).copied().flatten();
            if latest_ms.or_else(|| facts.silent.get(id).copied()) == Some(*read_ms) {
                self.unconfirmed.insert(id.clone());
            }
            *read_ms = latest_ms.unwrap_or(*read_ms);
        }

        self.since_ms = timing.now.0;
        self.set(RolloutSiteState::Observing, "");
        self.observe(facts, timing);
    }

    /// Checks whether the printers of an updated site have been read again.
    fn observe(&mut self, facts: &RolloutSiteFacts, timing: RolloutTiming) {
        use RolloutSiteState::{Observing, PrintersLost, Updated};
        let elapsed_ms = timing.now.0.saturating_sub(self.since_ms);

        // A device that was merged or hidden is not listed any more, and does not count.
        let mut unread = self.printers.clone();
        unread.retain(|id, before| {
            facts.printers.get(id).is_some_and(|read| read.is_none_or(|at| at == *before))
        });

        // A site finds a printer offline only at its next reads, which may be hours after it was switched off.
        let (maybe_off, mut unread): (BTreeMap<String, u64>, BTreeMap<String, u64>) = unread
            .into_iter()
            .partition(|(id, before)| self.unconfirmed.contains(id) && facts.silent.get(id) == Some(before));
        let is_lost = |id: &String| facts.printers.get(id) == Some(&None) && !maybe_off.contains_key(id);
        if maybe_off.len() >= MIN_SUSPECT_PRINTERS
            && maybe_off.len() > facts.printers.values().flatten().count()
        {
            unread.extend(maybe_off.clone());
        }

        let printers = |count: usize| counted(&(count as u64), "printer");
        let detail = match unread.len() {
            _ if facts.is_offline => message::rollout_site_lost(),
            0 if maybe_off.is_empty() => SiteMessage::default(),
            0 => format!("{} offline, perhaps since before the update", printers(maybe_off.len())).into(),
            count => format!("{} not read since the update", printers(count)).into(),
        };
        if elapsed_ms < timing.observe_ms {
            return self.set(Observing, detail);
        }

        self.printers = unread;
        if self.printers.keys().any(is_lost) {
            self.printers.retain(|id, _| is_lost(id));
            self.set(PrintersLost, message::rollout_printers_lost(printers(self.printers.len())));
        } else if self.printers.is_empty() && !facts.is_offline {
            self.set(Updated, detail);
        } else {
            let is_late = elapsed_ms > timing.wait_ms.max(facts.read_interval_ms.saturating_mul(2));
            self.set(if is_late { PrintersLost } else { Observing }, detail);
        }
    }
}

impl RolloutSiteFacts {
    /// Whether a node may still roll back.
    pub(super) fn is_on_trial(&self) -> bool {
        self.update.iter().flat_map(|update| &update.nodes).any(|node| {
            matches!(UpdateState::parse(&node.state), Some(UpdateState::Installing | UpdateState::Trial))
        })
    }
}
