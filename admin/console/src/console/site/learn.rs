//! "Learn the meters" of one device. A `learn` job finds them, and a `script` job puts its profile in use.
//!
//! The page's query has the job that it follows, the typed meters, and the list of checks that led here.

use askama::Template;
use axum::extract::{Form, Path, Query};
use quire_admin::jobs::JobKind;
use quire_admin::model::href::percent_encode;
use quire_admin::model::{ActionError, JobState};
use quire_proto::job_type::JobType;
use quire_web::learn::{LearnStep, LearnView, PanelForm, PreviewChoice, REPLACEMENT_UNCONFIRMED};
use quire_web::{JsonRow, Notice};
use serde::Deserialize;

use crate::console::job_view::{FollowedJob, JobView, return_href};
use crate::console::pages::render_again;
use crate::console::site::{SiteHeader, SiteResult, actions, device, render};
use crate::console::{AdminCaller, PageError, PageFrame};

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct LearnOrigin {
    back: String,
}

#[derive(Template)]
#[template(path = "site/learn.html")]
struct LearnPage {
    frame: PageFrame,
    head: SiteHeader,
    device: JsonRow,
    learn: LearnView,
    checks_href: String,
    /// The site has the profile, so the page says what follows.
    is_uploaded: bool,
}

impl LearnPage {
    async fn load(
        caller: &AdminCaller,
        (site, id): (String, String),
        origin: &LearnOrigin,
        followed: FollowedJob,
    ) -> Result<LearnPage, PageError> {
        let (head, line) = device::load(caller, &site, &id, &followed).await?;
        let device = JsonRow::of(&line);
        let checks_href = match return_href(&origin.back) {
            Some(back) => back.to_owned(),
            None => format!("/usage/checks?site={}", percent_encode(&head.site.name)),
        };

        let learn = LearnView {
            device_href: head.back.clone(),
            query: format!("?back={}", percent_encode(&checks_href)),
            job: followed.job,
            typed: PanelForm::first(&device),
            step: head
                .why_not(JobType::Learn.word())
                .map_or_else(|| LearnStep::first(&device), LearnStep::Unavailable),
        };
        let mut page =
            LearnPage { frame: caller.frame(), head, device, learn, checks_href, is_uploaded: false };

        if let Some(view) = page.head.followed.take() {
            page.follow(view, &line.id);
        }
        Ok(page)
    }

    /// Moves to the step that a job has reached. A job of another kind or device changes nothing.
    fn follow(&mut self, view: JobView, device: &str) {
        let job = &view.job;
        let is_trial = job.trial_device.as_deref() == Some(device);
        let is_search = job.job_type() == Some(JobType::Learn) && job.argument == device;

        if let Some(learned) = job.learned.as_ref().filter(|learned| learned.device == device) {
            self.learn.step = LearnStep::preview(learned.clone());
        } else if is_trial && job.state == JobState::Done {
            self.is_uploaded = true;
            self.head.followed = Some(view);
        } else if (is_trial || is_search) && job.is_open() {
            self.learn.step = if is_trial { LearnStep::Applying } else { LearnStep::Waiting };
            self.head.followed = Some(view);
        } else if is_trial || is_search {
            self.learn.step = LearnStep::Form(Some(view.text));
        }
    }

    fn href(&self) -> String {
        format!("{}/learn{}", self.learn.device_href, self.learn.query)
    }

    /// The page's URL with the meters that the form shows again if the job fails.
    fn href_with(&self, mono: u64, color: u64) -> String {
        format!("{}&mono={mono}&color={color}", self.href())
    }
}

pub(super) async fn show(
    caller: AdminCaller,
    Path(path): Path<(String, String)>,
    Query(origin): Query<LearnOrigin>,
    Query(followed): Query<FollowedJob>,
    Query(typed): Query<PanelForm>,
) -> SiteResult {
    let mut page = LearnPage::load(&caller, path, &origin, followed).await?;
    if !typed.mono.is_empty() {
        page.learn.typed = typed;
    }
    render(&page)
}

pub(super) async fn submit(
    caller: AdminCaller,
    Path(path): Path<(String, String)>,
    Query(origin): Query<LearnOrigin>,
    Form(typed): Form<PanelForm>,
) -> SiteResult {
    let mut page = LearnPage::load(&caller, path, &origin, FollowedJob::default()).await?;

    match typed.parse() {
        Ok((mono, color)) => {
            let job = JobKind::Learn { device: page.device.text("id"), mono, color, test_page: None };
            actions::start(&caller, &page.head.site, &job, &page.href_with(mono, color)).await
        }
        Err(why) => render_again(ActionError::Invalid(why), |problem| {
            page.learn.typed = typed;
            page.learn.step = LearnStep::Form(Some(problem));
            page
        }),
    }
}

pub(super) async fn submit_trial(
    caller: AdminCaller,
    Path(path): Path<(String, String)>,
    Query(origin): Query<LearnOrigin>,
    Form(choice): Form<PreviewChoice>,
) -> SiteResult {
    let search = FollowedJob { job: choice.job.clone() };
    let page = LearnPage::load(&caller, path, &origin, search).await?;
    let LearnStep::Preview(learned) = &page.learn.step else {
        return Ok(Notice::error("That search has no result for this printer. Start it again.")
            .redirect(&page.href()));
    };

    let device = learned.device.clone();
    let source = learned.source.clone();
    let job = if choice.test_page {
        JobKind::Learn { device, mono: learned.mono, color: learned.color, test_page: Some(source) }
    } else if choice.may_use(learned) {
        JobKind::Trial { source, device }
    } else {
        let preview = format!("{}&job={}", page.href(), percent_encode(&choice.job));
        return Ok(Notice::error(REPLACEMENT_UNCONFIRMED).redirect(&preview));
    };
    actions::start(&caller, &page.head.site, &job, &page.href_with(learned.mono, learned.color)).await
}
