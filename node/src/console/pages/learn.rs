//! "Learn the meters" of one device: the form, the wait, the preview, and the use of the profile.
//!
//! An attempt is kept in the memory of the node whose console started it.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use askama::Template;
use axum::Router;
use axum::extract::{Form, Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect};
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::store::rows;
use quire_device::learn::PanelMeters;
use quire_device::script;
use quire_proto::convert;
use quire_proto::store::command::Kind;
use quire_proto::upstream::LearnResult;
use quire_web::learn::{
    LearnStep, LearnView, PanelForm, PreviewChoice, REPLACEMENT_UNCONFIRMED, TRIAL_NOT_READ,
    describe_trial_read,
};
use quire_web::routing::{get, post};
use quire_web::{ExpiringStore, JsonRow, Notice};
use serde::Deserialize;

use super::devices::{as_json, find, not_found};
use super::{Operator, PageHeader, PageResult, render_form, render_page, sentence, show_result};
use crate::console::ConsoleState;
use crate::console::control::{ApiError, bad_request};
use crate::learn::LearnTarget;
use crate::read_now::{self, READ_TIMEOUT};

/// The latest attempts. A further one replaces the oldest.
static ATTEMPTS: ExpiringStore<Arc<Attempt>> = ExpiringStore::new(64, Duration::from_secs(24 * 3_600));

const EXPIRED: &str = "This node does not have the result of that search. Start it again.";

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/devices/{id}/learn", get(show).merge(post(submit)))
        .route("/devices/{id}/learn/trial", post(submit_trial))
}

struct Attempt {
    device: String,
    typed: PanelForm,
    /// The preview or the error, once the walk has ended.
    outcome: OnceLock<LearnStep>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AttemptKey {
    job: String,
}

impl AttemptKey {
    /// The input and the present step of the attempt.
    fn load(&self, device: &str) -> (PanelForm, LearnStep) {
        match ATTEMPTS.get(&self.job).filter(|attempt| attempt.device == device) {
            Some(attempt) => {
                (attempt.typed.clone(), attempt.outcome.get().cloned().unwrap_or(LearnStep::Waiting))
            }
            None => (PanelForm::default(), LearnStep::Form(Some(EXPIRED.to_owned()))),
        }
    }
}

#[derive(Template)]
#[template(path = "learn.html")]
struct LearnPage {
    head: PageHeader,
    device: JsonRow,
    learn: LearnView,
}

impl LearnPage {
    fn new(state: &ConsoleState, head: PageHeader, id: &str) -> Result<LearnPage, ApiError> {
        let device = as_json(state, id)?;
        let learn = LearnView {
            device_href: format!("/devices/{id}"),
            query: String::new(),
            job: String::new(),
            typed: PanelForm::first(&device),
            step: LearnStep::first(&device),
        };
        Ok(LearnPage { head, device, learn })
    }
}

async fn show(
    State(state): State<Arc<ConsoleState>>,
    _: Operator,
    head: PageHeader,
    Path(id): Path<String>,
    Query(key): Query<AttemptKey>,
) -> PageResult {
    let Some(row) = find(&state, &id)? else { return Ok(not_found(head)) };

    let mut page = LearnPage::new(&state, head, &row.id)?;
    if !key.job.is_empty() {
        (page.learn.typed, page.learn.step) = key.load(&row.id);
        page.learn.job = key.job;
    }

    page.head.live = matches!(page.learn.step, LearnStep::Waiting);
    Ok(render_page(&page))
}

async fn submit(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    head: PageHeader,
    Path(id): Path<String>,
    Form(typed): Form<PanelForm>,
) -> PageResult {
    let Some(row) = find(&state, &id)? else { return Ok(not_found(head)) };

    match start(&state, &row.id, &typed, None, &caller.by).await {
        Ok(key) => Ok(Redirect::to(&format!("/devices/{}/learn?job={key}", row.id)).into_response()),
        Err(error) => {
            let mut page = LearnPage::new(&state, head, &row.id)?;
            page.learn.typed = typed;
            page.learn.step = LearnStep::Form(Some(sentence(error.message())));
            Ok((StatusCode::BAD_REQUEST, render_form(&page, error.field())).into_response())
        }
    }
}

/// Starts the walk in the background, and returns the key of the attempt.
async fn start(
    state: &ConsoleState,
    id: &str,
    typed: &PanelForm,
    test_page: Option<String>,
    by: &str,
) -> Result<String, ApiError> {
    let (mono, color) = typed.parse()?;
    let target = LearnTarget::find(&state.cluster, id)?.map_err(bad_request)?;
    state.cluster.propose(target.audit_command(by), LONG_COMMIT_TIMEOUT).await?;

    let attempt = Arc::new(Attempt { device: id.to_owned(), typed: typed.clone(), outcome: OnceLock::new() });
    let key = ATTEMPTS
        .insert(Arc::clone(&attempt))
        .ok_or_else(|| ApiError::internal("the system gives no random numbers"))?;

    let cluster = state.cluster.clone();
    let stop = state.stop.clone();
    tokio::spawn(async move {
        let walk = target.learn(&cluster, PanelMeters { mono, color }, test_page);
        let step = match stop.run_until_cancelled(walk).await {
            Some(Ok(learned)) => LearnStep::Preview(Box::new(learned)),
            Some(Err(why)) => LearnStep::Form(Some(sentence(&why.text))),
            None => LearnStep::Form(Some(EXPIRED.to_owned())),
        };
        attempt.outcome.get_or_init(|| step);
    });
    Ok(key)
}

async fn submit_trial(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    head: PageHeader,
    Path(id): Path<String>,
    Form(choice): Form<PreviewChoice>,
) -> PageResult {
    let Some(row) = find(&state, &id)? else { return Ok(not_found(head)) };
    let path = format!("/devices/{}", row.id);
    let key = AttemptKey { job: choice.job.clone() };
    let (_, LearnStep::Preview(learned)) = key.load(&row.id) else {
        return Ok(Notice::error(EXPIRED).redirect(&format!("{path}/learn")));
    };

    let preview = format!("{path}/learn?job={}", key.job);
    if choice.test_page {
        let typed = PanelForm { mono: learned.mono.to_string(), color: learned.color.to_string() };
        return Ok(match start(&state, &row.id, &typed, Some(learned.source), &caller.by).await {
            Ok(key) => Redirect::to(&format!("{path}/learn?job={key}")).into_response(),
            Err(error) => show_result(&preview, Err(error)),
        });
    }
    if !choice.may_use(&learned) {
        return Ok(Notice::error(REPLACEMENT_UNCONFIRMED).redirect(&preview));
    }

    Ok(match try_profile(&state, &learned, &caller.by).await {
        Ok(notice) => notice.redirect(&path),
        Err(error) => show_result(&preview, Err(error)),
    })
}

/// Puts the profile in use, and reads the device.
async fn try_profile(state: &ConsoleState, learned: &LearnResult, by: &str) -> Result<Notice, ApiError> {
    let cluster = &state.cluster;
    let committed = rows::scripts(&cluster.view())?;
    let checked =
        script::precheck_profile(&state.scripts, &committed, learned.source.clone(), by, false).await;
    let (put, _) = checked.map_err(|refused| bad_request(refused.to_string()))?;

    cluster.propose(Kind::PutScript(put), LONG_COMMIT_TIMEOUT).await?;
    let saved = format!("The profile “{}” is saved, and all nodes use it.", learned.name);

    let Ok(row) = read_now::read_and_wait(cluster, &learned.device, by, READ_TIMEOUT).await?.into_result()
    else {
        return Ok(Notice::warning(format!("{TRIAL_NOT_READ} {saved}")));
    };
    let counters = convert::decode(&row.reading).unwrap_or_default().counters;
    let split = counters.mono.zip(counters.color);

    let text = format!("{} {saved}", describe_trial_read(split));
    Ok(if split.is_some() { Notice::success(text) } else { Notice::warning(text) })
}
