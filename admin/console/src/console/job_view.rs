//! Describes jobs for pages, and loads the job whose state a page follows.

use std::collections::BTreeMap;

use quire_admin::clock;
use quire_admin::jobs::{self, JobLine, SiteStatus, site_status};
use quire_admin::model::JobState;
use quire_admin::model::href::{device_href, percent_encode, site_href};
use quire_admin::privacy::tables;
use quire_proto::id::Millis;
use quire_proto::job_type::JobType;
use quire_web::JsonRow;
use quire_web::learn::{TRIAL_NOT_READ, describe_trial_read};
use quire_web::settings_form::{EditorMode, outcome_in_words};
use serde::Deserialize;

use crate::console::pages::find_device;
use crate::console::site::wording::reword;
use crate::console::{AdminCaller, PageError, sentence};

/// The query parameter that names the job whose state a page shows at its top.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct FollowedJob {
    pub(super) job: String,
}

/// Adds the id of the job to follow to a page's address. An empty id leaves the address as it is.
pub(super) fn with_job(href: &str, id: &str) -> String {
    let separator = if href.contains('?') { '&' } else { '?' };
    if id.is_empty() { href.to_owned() } else { format!("{href}{separator}job={}", percent_encode(id)) }
}

/// The `back` field of a form, if it names a page of this console that has buttons.
pub(super) fn return_href(back: &str) -> Option<&str> {
    let is_local = ["/sites/", "/jobs", "/usage/"].iter().any(|start| back.starts_with(start));
    (is_local && back.bytes().all(|byte| byte.is_ascii_graphic())).then_some(back)
}

/// A job with the texts that a page shows for it.
pub(super) struct JobView {
    pub(super) job: JobLine,
    /// Names devices by model and serial number instead of by id.
    pub(super) title: String,
    /// The page of the job's device.
    pub(super) device_href: Option<String>,
    /// The result, or what an open job waits for.
    pub(super) text: String,
    /// The time that completes `text`, in RFC 3339; empty if it needs none.
    pub(super) due: String,
}

impl JobView {
    /// The CSS class of the state.
    pub(super) fn tone(&self) -> &'static str {
        match self.job.state {
            JobState::Done if self.job.has_failed_profile() => "bad",
            JobState::Done => "good",
            JobState::Failed => "bad",
            _ => "warn",
        }
    }

    /// The page with the preview of a learned profile.
    pub(super) fn preview_href(&self) -> Option<String> {
        let page = device_href(&self.job.site, &self.job.learned.as_ref()?.device);
        Some(with_job(&format!("{page}/learn"), &self.job.id))
    }

    /// The page that shows the output of a support job that has ended.
    pub(super) fn output_href(&self) -> Option<String> {
        let job = &self.job;
        let page = match job.job_type().filter(|_| !job.is_open())? {
            JobType::Try | JobType::Record => {
                format!(
                    "{}/fix",
                    device_href(&job.site, job.device.as_deref().filter(|id| is_device_id(id))?)
                )
            }
            JobType::Diagnose => {
                format!("{}/ask?address={}", site_href(&job.site), percent_encode(&job.argument))
            }
            JobType::Log => format!("{}/log", site_href(&job.site)),
            _ => return None,
        };
        Some(with_job(&page, &job.id))
    }

    pub(super) fn has_bundle(&self) -> bool {
        let forgotten = self.job.detail.as_deref() == Some(tables::FORGOTTEN_RESULT);
        self.job.job_type() == Some(JobType::Bundle) && self.job.state == JobState::Done && !forgotten
    }
}

/// The job that a page follows, if it is in the caller's scope.
pub(super) async fn followed(
    caller: &AdminCaller,
    query: &FollowedJob,
) -> Result<Option<JobView>, PageError> {
    if query.job.is_empty() {
        return Ok(None);
    }

    let job = jobs::job(&caller.store, &query.job).await?;
    Ok(views(caller, job.into_iter().collect()).await?.pop())
}

/// The job's title with the names of its devices, and the link to the last of them that is known.
async fn title_and_device_href(
    caller: &AdminCaller,
    job: &JobLine,
) -> Result<(String, Option<String>), PageError> {
    let ids = named_devices(job);
    let mut names = Vec::new();
    let mut href = None;
    for &id in &ids {
        match find_device(caller, &job.site, id).await? {
            Some(device) => {
                names.push(device_name(&JsonRow::of(&device)));
                href = Some(device_href(&job.site, id));
            }
            None if is_device_id(id) => names.push("an entry that is no longer listed".to_owned()),
            None => names.push(id.to_owned()),
        }
    }

    let mut title = job.title();
    if let Some(verb) = title.strip_suffix(&ids.join(" and ")) {
        title = format!("{verb}{}", names.join(" and "));
    }
    Ok((title, href))
}

/// A device's title, with its serial number or else its address.
fn device_name(row: &JsonRow) -> String {
    let detail = ["serial", "address"].into_iter().map(|key| row.text(key)).find(|text| !text.is_empty());
    format!("{}{}", row.title(), detail.map(|detail| format!(" ({detail})")).unwrap_or_default())
}

/// Describes jobs. Looks up the devices that they name, and the sites for which they wait.
pub(super) async fn views(caller: &AdminCaller, jobs: Vec<JobLine>) -> Result<Vec<JobView>, PageError> {
    let mut statuses: BTreeMap<String, Option<SiteStatus>> = BTreeMap::new();
    let mut views = Vec::with_capacity(jobs.len());
    for job in jobs {
        let (title, href) = title_and_device_href(caller, &job).await?;

        if job.is_open() && !statuses.contains_key(&job.site) {
            let status = match caller.store.site_key(&job.site).await? {
                Some(key) => site_status(&caller.store, key).await?,
                None => None,
            };
            statuses.insert(job.site.clone(), status);
        }

        let (text, due) = match statuses.get(&job.site) {
            Some(Some(status)) if job.is_open() => describe_wait(&job, status, clock::now()),
            _ => (describe_result(&job), String::new()),
        };
        views.push(JobView { job, title, device_href: href, text, due });
    }
    Ok(views)
}

/// The devices in a job's argument, as they were given.
fn named_devices(job: &JobLine) -> Vec<&str> {
    match (job.job_type(), job.argument.split_once(' ')) {
        (Some(JobType::Read | JobType::Device | JobType::Learn | JobType::Try | JobType::Record), _) => {
            vec![job.argument.as_str()]
        }
        (Some(JobType::Identity), Some(("merge" | "split", devices))) => devices.split(" and ").collect(),
        _ => Vec::new(),
    }
}

/// Whether a text has the form of an id. Serial numbers have no lower-case letters, as a rule.
fn is_device_id(text: &str) -> bool {
    text.len() == 13
        && text.bytes().all(|byte| byte.is_ascii_digit() || byte.is_ascii_lowercase())
        && text.bytes().any(|byte| byte.is_ascii_lowercase())
}

/// What an open job waits for, and the time that completes the sentence.
fn describe_wait(job: &JobLine, status: &SiteStatus, now: Millis) -> (String, String) {
    let check_in = status.next_check_in.as_deref().filter(|_| !status.connected);
    let is_in_future = check_in.and_then(|at| at.parse::<Millis>().ok()).is_some_and(|at| at > now);

    let text = match check_in {
        None if status.connected && job.job_type() == Some(JobType::Read) => {
            "The site is reading the device."
        }
        None if status.connected => "The site is working on it.",
        _ if !job.can_cancel() => "The site has the job, and reports the result when it connects again.",
        Some(at) if is_in_future => {
            return ("The site picks it up at its next check-in,".to_owned(), at.to_owned());
        }
        Some(at) => {
            return ("The site picks it up when it connects. Its check-in was due".to_owned(), at.to_owned());
        }
        None if status.last_contact.is_none() => "The site picks it up when it first connects.",
        None => "The site is not connected. It picks the job up when it connects again.",
    };
    (text.to_owned(), String::new())
}

/// The result of a job that has ended.
pub(super) fn describe_result(job: &JobLine) -> String {
    let detail = job.detail.as_deref().unwrap_or_default();
    if let Some(learned) = &job.learned {
        return format!("Found the meters of {}.", learned.model);
    }
    if job.trial_device.is_some() && job.state == JobState::Done {
        let read = match &job.result {
            Some(read) => describe_trial_read(
                read.counters.get("mono").copied().zip(read.counters.get("color").copied()),
            ),
            None => TRIAL_NOT_READ.to_owned(),
        };
        return format!("{read} {}", reword(detail, job.coded.as_ref()));
    }
    if let Some(meters) = job.result.as_ref().filter(|meters| !meters.counters.is_empty()) {
        let meters = JsonRow::of(meters).meters();
        let named: Vec<String> =
            meters.iter().map(|meter| format!("{} {}", meter.name, meter.value)).collect();
        let meters = sentence(&named.join(", "));
        return if job.has_failed_profile() {
            format!("{}. {meters}", reword(detail, job.coded.as_ref()).trim_end_matches('.'))
        } else {
            meters
        };
    }

    match (job.job_type(), job.state) {
        (Some(JobType::Settings | JobType::Credential), JobState::Done) => {
            outcome_in_words(detail, EditorMode::Remote).join("\n")
        }
        (Some(JobType::Bundle), JobState::Done) => "The bundle is ready.".to_owned(),
        (Some(JobType::Device), JobState::Done) => {
            sentence(detail.split_once(": ").map_or(detail, |(_, changes)| changes))
        }
        (Some(JobType::Identity), JobState::Done) if job.argument.starts_with("merge ") => {
            "They are one device now.".to_owned()
        }
        (Some(JobType::Identity), JobState::Done) if job.argument.starts_with("split ") => {
            "It is two devices now.".to_owned()
        }
        (Some(JobType::Identity), JobState::Done) if job.argument.starts_with("keep ") => {
            "The case is closed.".to_owned()
        }
        (Some(JobType::Node), JobState::Done) if job.argument.starts_with("drain ") => {
            "The other collectors take over its networks.".to_owned()
        }
        (Some(JobType::Node), JobState::Done) => "It can read printers again.".to_owned(),
        _ => reword(detail, job.coded.as_ref()),
    }
}
