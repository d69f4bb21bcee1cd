//! The job that one card of a page shows, with its output.

use quire_admin::jobs::{job_output, latest_job};
use quire_admin::model::JobState;
use quire_proto::job_type::JobType;
use quire_proto::upstream::JobOutput;

use crate::console::job_view::{self, JobView};
use crate::console::site::SiteHeader;
use crate::console::{AdminCaller, PageError};

/// A `record`, `try` or `log` job. The default stands for no job.
#[derive(Default)]
pub(in crate::console::site) struct JobOutcome {
    pub(in crate::console::site) view: Option<JobView>,
    /// Empty while the job is open, and once the Web Admin has deleted it.
    pub(in crate::console::site) output: JobOutput,
    /// The button that led here created the job, so the browser scrolls to it.
    pub(in crate::console::site) is_followed: bool,
}

impl JobOutcome {
    /// Takes the job that the page follows if it is of this kind and device, and else loads the latest that is.
    pub(in crate::console::site) async fn load(
        caller: &AdminCaller,
        head: &mut SiteHeader,
        kind: JobType,
        device: &str,
    ) -> Result<JobOutcome, PageError> {
        if let Some(view) = head.followed.take_if(|view| view.job.job_type() == Some(kind)) {
            let followed = JobOutcome::of(caller, view, true).await?;
            if followed.is_about(device) {
                return Ok(followed);
            }
        }

        let latest = latest_job(&caller.store, head.site.key, kind, device).await?;
        match job_view::views(caller, latest.into_iter().collect()).await?.pop() {
            Some(view) => JobOutcome::of(caller, view, false).await,
            None => Ok(JobOutcome::default()),
        }
    }

    async fn of(caller: &AdminCaller, view: JobView, is_followed: bool) -> Result<JobOutcome, PageError> {
        let output = job_output(&caller.store, &view.job.id).await?.unwrap_or_default();
        Ok(JobOutcome { view: Some(view), output, is_followed })
    }

    /// A command can name a device by its serial number, but the output always has its id.
    fn is_about(&self, device: &str) -> bool {
        self.view.as_ref().is_some_and(|view| view.job.argument == device)
            || self.output.tried.as_ref().is_some_and(|tried| tried.device == device)
            || self.output.recording.as_ref().is_some_and(|recording| recording.device == device)
    }

    pub(in crate::console::site) fn is_open(&self) -> bool {
        self.view.as_ref().is_some_and(|view| view.job.is_open())
    }

    pub(in crate::console::site) fn is_done(&self) -> bool {
        self.view.as_ref().is_some_and(|view| view.job.state == JobState::Done)
    }

    /// The file of a `record` job.
    pub(super) fn snmprec(&self) -> Option<&str> {
        self.output.recording.as_ref().map(|recording| recording.snmprec.as_str())
    }
}
