//! Handles the buttons of a site's pages: turns the posted form into a job, and redirects back to the page.

use std::time::Duration;

use axum::extract::{Form, Path};
use axum::response::{IntoResponse as _, Redirect};
use quire_admin::clock;
use quire_admin::jobs::{
    IdentityAction, JobKind, SegmentChoice, SegmentVerb, SettingsUpdate, add_job, wait_for_job,
};
use quire_admin::model::href::site_href;
use quire_admin::model::{ActionError, SiteLine};
use quire_coordinator::settings::pause;
use quire_web::Notice;

use crate::console::job_view::{return_href, with_job};
use crate::console::pages::find_site;
use crate::console::site::SiteResult;
use crate::console::{AdminCaller, sentence};

/// How long a button waits for a connected site, so that the next page already has the result. A later result
/// arrives by live refresh.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// The fields of a button: `action`, its `target` (twice for a merge), a `detail`, and the page to go `back` to.
struct ButtonForm(Vec<(String, String)>);

impl ButtonForm {
    fn values(&self, name: &str) -> Vec<String> {
        self.0.iter().filter(|(field, _)| field == name).map(|(_, value)| value.clone()).collect()
    }

    /// The last value of a field; empty if it is missing.
    fn value(&self, name: &str) -> String {
        self.values(name).pop().unwrap_or_default()
    }

    fn job(&self) -> Result<JobKind, &'static str> {
        let action = self.value("action");
        let target = self.value("target").trim().to_owned();
        let decide = |decision| {
            JobKind::Segment(SegmentChoice {
                segment: target.clone(),
                zone: self.value("detail"),
                decision,
                confirm_large: action == "accept-large",
            })
        };

        Ok(match action.as_str() {
            "sweep" => JobKind::Sweep(target),
            "pause-search" | "resume-search" => JobKind::Settings(SettingsUpdate {
                text: pause::settings_text(action == "pause-search").to_owned(),
                merge: true,
                force: false,
                base_version: None,
            }),
            "read" => JobKind::Read(target),
            "drain" => JobKind::Drain(target),
            "resume" => JobKind::Resume(target),
            "stop-trial" => JobKind::StopTrial(target),
            "remove-profile" => JobKind::RemoveProfile(target),
            "bundle" => JobKind::Bundle,
            "service-mode-on" => JobKind::ServiceMode(true),
            "service-mode-off" => JobKind::ServiceMode(false),
            "accept" | "accept-large" => decide(SegmentVerb::Accept),
            "refuse" => decide(SegmentVerb::Refuse),
            "reset" => decide(SegmentVerb::Reset),
            "merge" => {
                let [into, from] = <[String; 2]>::try_from(self.values("target"))
                    .map_err(|_| "Choose the two devices that are the same printer.")?;
                JobKind::Identity(IdentityAction::Merge { into, from })
            }
            "split" => {
                JobKind::Identity(IdentityAction::Split { device: target, evidence: self.values("detail") })
            }
            "keep-apart" => JobKind::Identity(IdentityAction::KeepApart { case: target }),
            "undo" => JobKind::Identity(IdentityAction::Undo {
                decision: target.parse().map_err(|_| "Choose a decision from the list.")?,
            }),
            _ => return Err("This button is not known. Reload the page and try again."),
        })
    }
}

pub(super) async fn submit(
    caller: AdminCaller,
    Path(site): Path<String>,
    Form(fields): Form<Vec<(String, String)>>,
) -> SiteResult {
    let site = find_site(&caller, &site).await?;
    let form = ButtonForm(fields);
    let back = return_href(&form.value("back")).map_or_else(|| site_href(&site.name), str::to_owned);

    match form.job() {
        Ok(job) => start(&caller, &site, &job, &back).await,
        Err(why) => Ok(Notice::error(why).redirect(&back)),
    }
}

/// Creates a job and redirects to the page `back`, which shows the job's state or why it was not created.
pub(super) async fn start(caller: &AdminCaller, site: &SiteLine, job: &JobKind, back: &str) -> SiteResult {
    let id = match add_job(&caller.store, site.key, job, clock::now()).await {
        Ok(id) => id,
        Err(ActionError::Invalid(why) | ActionError::Conflict(why)) => {
            return Ok(Notice::error(sentence(&why.text)).redirect(back));
        }
        Err(error) => return Err(error.into()),
    };

    if site.connected {
        wait_for_job(&caller.store, &id, ANSWER_TIMEOUT).await?;
    }
    Ok(Redirect::to(&with_job(back, &id)).into_response())
}
