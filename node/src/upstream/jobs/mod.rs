//! Execution of the Web Admin's jobs on the leader.
//!
//! This file checks `[remote] deny` and runs each kind of job. `read` waits for meters without blocking the link, and
//! `identity` checks identity decisions against hidden devices. `drain` checks that other nodes can take over. `support`
//! has the jobs with which a dealer examines a printer.
//!
//! Invariant: a job takes effect once. It is committed under its id, and when the Web Admin sends it again,
//! because the stream broke or the leader died, the stored outcome is the answer.
//!
//! Invariant: for a job, a hidden device or network does not exist.

mod drain;
mod identity;
mod read;
mod support;
mod tested_credentials;
mod update;

use std::collections::VecDeque;

use quire_cluster::{Cluster, ProposeError, PutSettingsError, SettingsChange, SettingsError};
use quire_coordinator::discovery::segments::{ACCEPTED, REFUSED};
use quire_coordinator::identity::lookup;
use quire_coordinator::privacy::hidden::HiddenNetworks;
use quire_coordinator::privacy::site::unresolved_token;
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::settings::{SettingsOrigin, UpstreamMode, redact};
use quire_coordinator::store::tables::{Table, TableError, TableReadExt as _};
use quire_coordinator::store::{rows, settings_text};
use quire_coordinator::version::VERSION_18;
use quire_device::script;
use quire_proto::job_type::JobType;
use quire_proto::message::{self, SiteMessage};
use quire_proto::store::ask::What as AskWhat;
use quire_proto::store::command::Kind;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{
    Ask, DecideIdentity, DecideSegment, JobRow, RemoveScript, SelfUpdate, SetDevice, SetUpstreamMode, Typed,
    UpdateUpstream, update_upstream,
};
use quire_proto::text::sanitize;
use quire_proto::upstream::job::What as JobWhat;
use quire_proto::upstream::{
    DeviceJob, Job, JobResult, JobSupport, SegmentJob, SettingsJob, TrialJob, settings_job,
};

use super::report::{keep_comments, restore_withheld};
use super::{UpstreamContext, enroll, session};
use crate::learn;
use read::PendingReads;
pub(crate) use tested_credentials::TestedCredentials;

/// Length limit of a job's id and of a segment's or device's name, because every node stores them, even for a refused
/// job.
const MAX_NAME_BYTES: usize = 256;

/// The kinds of job that this cluster accepts now.
pub(super) fn support(cluster: &Cluster) -> Result<JobSupport, TableError> {
    let mut kinds = JobType::ALL.to_vec();
    if rows::meta(&cluster.view())?.cluster_version < VERSION_18 {
        kinds.retain(|kind| !JobType::SINCE_VERSION_18.contains(kind));
    }

    Ok(JobSupport {
        kinds: kinds.iter().map(JobType::to_string).collect(),
        denied: denied_kinds(cluster)?,
        settings_options: true,
        public_key: cluster.job_public_key().unwrap_or_default().into(),
    })
}

/// The kinds in `[remote] deny`. The list also applies while this node cannot decrypt the settings' secrets.
fn denied_kinds(cluster: &Cluster) -> Result<Vec<String>, TableError> {
    if let Ok(settings) = cluster.settings() {
        return Ok(settings.unwrap_or_default().remote.deny.iter().map(JobType::to_string).collect());
    }

    let stored: toml::Table = settings_text::toml(&cluster.view())?.parse().unwrap_or_default();
    Ok(match stored.get("remote").and_then(|remote| remote.get("deny")) {
        None => Vec::new(),
        Some(toml::Value::Array(kinds)) if kinds.is_empty() => Vec::new(),
        // Only the settings parser knows all spellings of the kinds, so a list that is not empty denies them all.
        Some(_) => JobType::DENIABLE.map(|kind| kind.to_string()).to_vec(),
    })
}

/// Whether a job runs again when it is repeated: it continues after its first commit, or its result does not depend
/// on that.
fn runs_again(what: &JobWhat) -> bool {
    match JobType::of(what) {
        JobType::Read | JobType::Learn | JobType::Bundle | JobType::Sweep | JobType::ServiceMode => true,
        JobType::Try | JobType::Record | JobType::Diagnose | JobType::Log => true,
        JobType::Script => matches!(what, JobWhat::Trial(_)),
        JobType::Settings
        | JobType::Segment
        | JobType::Device
        | JobType::Identity
        | JobType::Update
        | JobType::Node
        | JobType::Address
        | JobType::Credential
        | JobType::Profile => false,
    }
}

/// Why a job was not done.
#[derive(Debug)]
enum JobFailure {
    /// The job has failed permanently.
    Refused(SiteMessage),
    /// The leader changed, or the commit timed out. The job may still take effect.
    Unknown(String),
}

fn refusal(why: impl Into<SiteMessage>) -> JobFailure {
    JobFailure::Refused(why.into())
}

impl From<ProposeError> for JobFailure {
    fn from(error: ProposeError) -> Self {
        let why = error.to_string();
        match error {
            ProposeError::Rejected(why) => refusal(why),
            ProposeError::TooLong(_) | ProposeError::AwaitsUpgrade(_) => refusal(why),
            ProposeError::NoQuorum | ProposeError::Timeout | ProposeError::Stopped(_) => {
                JobFailure::Unknown(why)
            }
        }
    }
}

impl From<TableError> for JobFailure {
    fn from(error: TableError) -> Self {
        refusal(error.to_string())
    }
}

impl From<SettingsError> for JobFailure {
    fn from(error: SettingsError) -> Self {
        if error.is_transient() { JobFailure::Unknown(error.to_string()) } else { refusal(error.to_string()) }
    }
}

/// What the session has to do after [`JobRunner::start`].
pub(super) enum JobProgress {
    /// Send this result, after a new report.
    Ended(Box<JobResult>),
    /// Upload a support bundle for the job with this id.
    Bundle(String),
    /// Nothing: [`JobRunner::take_result`] will have the result.
    Deferred,
    /// End the stream. The outcome is unknown, and the Web Admin sends the job again on the next one.
    Interrupted,
}

/// What remains to do after a job was accepted.
enum Accepted {
    Done(SiteMessage),
    /// Done, and its result must follow the device updates that it put into the outbox.
    DoneAfterOutbox(SiteMessage),
    /// The support bundle must be uploaded.
    Bundle,
    /// The result follows when the device read has ended.
    Reading,
}

/// A result that must wait for outbox entries.
struct DeferredResult {
    /// The last outbox entry that must be sent before it.
    after_seq: u64,
    result: JobResult,
}

/// The jobs of one stream.
pub(super) struct JobRunner {
    cluster: Cluster,
    context: UpstreamContext,
    reads: PendingReads,
    /// The Web Admin sends a job once per stream, so these are at most as many as its open jobs.
    deferred: VecDeque<DeferredResult>,
}

impl JobRunner {
    pub(super) fn new(context: UpstreamContext) -> Self {
        let cluster = context.cluster.clone();
        JobRunner { reads: PendingReads::new(cluster.clone()), cluster, context, deferred: VecDeque::new() }
    }

    /// Whether every job has been answered.
    pub(super) fn is_idle(&self) -> bool {
        self.reads.is_empty() && self.deferred.is_empty()
    }

    /// Waits until a read has ended. Cancel safe.
    pub(super) async fn wait_for_read(&mut self) {
        let result = self.reads.next().await;
        self.defer(result);
    }

    /// The next deferred result, once `has_sent` is true for the outbox entries that precede it.
    pub(super) fn take_result(&mut self, has_sent: impl Fn(u64) -> bool) -> Option<JobResult> {
        self.deferred.pop_front_if(|deferred| has_sent(deferred.after_seq)).map(|deferred| deferred.result)
    }

    fn defer(&mut self, result: JobResult) {
        let next = rows::meta(&self.cluster.view()).map_or(0, |meta| meta.outbox_next);
        self.deferred.push_back(DeferredResult { after_seq: next.saturating_sub(1), result });
    }

    /// Replaces a job's encrypted settings with their text. A job that cannot be decrypted stays as it is, and
    /// [`JobRunner::start`] says why.
    pub(super) fn decrypt(&self, mut job: Job) -> Job {
        if let Some(JobWhat::Settings(settings)) = &mut job.what
            && let Some(settings_job::Text::Encrypted(encrypted)) = &settings.text
            && let Ok(Some(text)) = self.cluster.decrypt_job(&job.id, encrypted)
        {
            settings.text = Some(settings_job::Text::Toml(text));
        }
        job
    }

    /// Runs a job up to the point where it would wait for a device or an upload.
    pub(super) async fn start(&mut self, job: Job) -> JobProgress {
        let id = job.id.clone();
        let accepted = self.run(job).await;

        let tables = self.cluster.view();
        let hidden = match rows::meta(&tables).and_then(|meta| HiddenNetworks::load(&tables, &meta)) {
            Ok(hidden) => hidden,
            Err(error) => {
                tracing::warn!(job = id, %error, "cannot check a job's result for hidden networks, so it is not sent yet");
                return JobProgress::Interrupted;
            }
        };
        let result = |ok, what: SiteMessage| {
            let (detail, coded) = hidden.redact_message(what.text, what.coded);
            JobResult { id: id.clone(), ok, detail, coded, ..JobResult::default() }
        };

        match accepted {
            Ok(Accepted::Done(detail)) => JobProgress::Ended(Box::new(result(true, detail))),
            Ok(Accepted::DoneAfterOutbox(detail)) => {
                self.defer(result(true, detail));
                JobProgress::Deferred
            }
            Ok(Accepted::Bundle) => JobProgress::Bundle(id),
            Ok(Accepted::Reading) => JobProgress::Deferred,
            Err(JobFailure::Refused(why)) => JobProgress::Ended(Box::new(result(false, why))),
            Err(JobFailure::Unknown(why)) => {
                tracing::info!(
                    job = id,
                    why,
                    "a job of the Web Admin was interrupted, and waits for the next connection"
                );
                JobProgress::Interrupted
            }
        }
    }

    /// Answers a repeated job from its stored outcome, or else checks and executes it.
    async fn run(&mut self, job: Job) -> Result<Accepted, JobFailure> {
        let id = job.id.as_str();
        if id.len() > MAX_NAME_BYTES {
            return Err(refusal("the job's id is too long"));
        }
        let what = job.what.ok_or_else(|| refusal(message::unknown_request("job")))?;
        let by = audit_actor(&job.by);

        let stored: Option<JobRow> = self.cluster.view().row(Table::Jobs, id.as_bytes())?;
        match &stored {
            Some(row) if !row.rejected.is_empty() => {
                return Err(refusal(SiteMessage { text: row.rejected.clone(), coded: row.coded.clone() }));
            }
            Some(_) if runs_again(&what) => {}
            Some(_) => return Ok(Accepted::Done(message::job_done_before())),
            None => {}
        }

        self.check_allowed(id, &by, &what).await?;
        self.execute(id, by, what, job.force, stored.is_some()).await
    }

    /// Refuses a job that `[remote] deny` forbids, or that the cluster version does not support.
    async fn check_allowed(&self, id: &str, by: &str, what: &JobWhat) -> Result<(), JobFailure> {
        let support = support(&self.cluster)?;
        let kind = JobType::of(what);

        if !kind.is_in(&support.kinds) {
            return Err(refusal(message::unknown_request("job")));
        }

        let denial = match what {
            // Like a profile, it requests any path of the printer.
            JobWhat::Record(job) if !job.pages.is_empty() => {
                kind.denial_in(&support.denied).or(JobType::Script.denial_in(&support.denied))
            }
            JobWhat::Update(job) if job.cancel => None,
            JobWhat::Trial(_) => kind.denial_in(&support.denied).or(JobType::Read.denial_in(&support.denied)),
            _ => kind.denial_in(&support.denied),
        };
        if let Some(denied_as) = denial {
            let why = message::job_denied(denied_as);
            return Err(self.refuse_and_audit(id, by, why).await);
        }

        Ok(())
    }

    /// `is_repeat` says that the job was committed before.
    async fn execute(
        &mut self,
        id: &str,
        by: String,
        what: JobWhat,
        force: bool,
        is_repeat: bool,
    ) -> Result<Accepted, JobFailure> {
        match what {
            JobWhat::SweepSegment(segment) => self.sweep(id, &by, checked_name(&segment)?).await,
            JobWhat::ReadDevice(device) => {
                self.reads.start(id, &by, checked_name(&device)?, is_repeat).await?;
                Ok(Accepted::Reading)
            }
            JobWhat::Bundle(_) => {
                self.commit(id, Kind::Ask(Ask { by, what: Some(AskWhat::Bundle(true)) })).await?;
                Ok(Accepted::Bundle)
            }
            JobWhat::Settings(job) => self.change_settings(id, &by, job, force).await,
            JobWhat::Segment(job) => self.decide_segment(id, by, job).await,
            JobWhat::ServiceMode(is_on) => self.set_service_mode(id, by, is_on).await,
            JobWhat::ScriptSource(source) => {
                self.put_profile(id, &by, source, None).await.map(Accepted::Done)
            }
            JobWhat::Trial(job) => self.try_profile(id, by, job, is_repeat).await,
            JobWhat::Learn(job) => self.reads.start_learning(id, &by, job).await.map(|()| Accepted::Reading),
            JobWhat::TryProfile(job) => self.start_try(id, by, job).await,
            JobWhat::Record(job) => self.start_record(id, by, job).await,
            JobWhat::Diagnose(job) => self.start_diagnosis(id, by, job, is_repeat).await,
            JobWhat::SaveCredential(job) => self.save_credential(id, &by, job).await,
            JobWhat::Log(_) => self.start_log(id, by).await,
            JobWhat::Profile(job) => {
                let name = checked_name(&job.name)?.to_owned();
                let remove = RemoveScript { name, by, trial_only: job.trial_only };
                self.commit(id, Kind::RemoveScript(remove)).await.map(Accepted::Done)
            }
            JobWhat::Address(url) => {
                enroll::check_url(checked_name(&url)?).map_err(|error| refusal(error.to_string()))?;
                let update = UpdateUpstream { by, what: Some(update_upstream::What::NextUrl(url)) };
                self.commit(id, Kind::UpdateUpstream(update)).await.map(Accepted::Done)
            }
            JobWhat::Update(job) => {
                let step = SelfUpdate { by, what: Some(update::validate(id, job)?) };
                self.commit(id, Kind::SelfUpdate(step)).await.map(Accepted::Done)
            }
            JobWhat::Node(job) => {
                let update = drain::resolve(&self.cluster, by, &job)?;
                self.commit(id, Kind::UpdateMember(update)).await?;
                let verb = if job.drain { "drained" } else { "resumed" };
                Ok(Accepted::Done(format!("{verb} node `{}`", job.name).into()))
            }
            JobWhat::Device(job) => {
                let command = self.device_command(by, job)?;
                self.commit_device_change(id, command).await
            }
            JobWhat::Identity(job) => {
                let decision = DecideIdentity { by, what: Some(identity::resolve(&self.cluster, job)?) };
                self.commit_device_change(id, Kind::DecideIdentity(decision)).await
            }
        }
    }

    async fn set_service_mode(&self, id: &str, by: String, is_on: bool) -> Result<Accepted, JobFailure> {
        let mode = if is_on { UpstreamMode::Service } else { UpstreamMode::Normal };
        let command = SetUpstreamMode { mode: mode.as_str().to_owned(), by };
        self.commit(id, Kind::SetUpstreamMode(command)).await?;

        Ok(Accepted::Done(format!("ServiceMode is {}", if is_on { "on" } else { "off" }).into()))
    }

    /// Uploads a profile, and reads the job's device with it.
    async fn try_profile(
        &mut self,
        id: &str,
        by: String,
        job: TrialJob,
        is_repeat: bool,
    ) -> Result<Accepted, JobFailure> {
        let device = self.reads.find_readable(checked_name(&job.device)?)?;
        let uploaded = if is_repeat {
            message::job_done_before()
        } else {
            self.put_profile(id, &by, job.source, Some(&device)).await?
        };

        self.reads.start_after_upload(id, by, device, uploaded).await?;
        Ok(Accepted::Reading)
    }

    /// The trial begins on the owner of `device`, if one is given.
    async fn put_profile(
        &self,
        id: &str,
        by: &str,
        source: String,
        device: Option<&str>,
    ) -> Result<SiteMessage, JobFailure> {
        let committed = rows::scripts(&self.cluster.view())?;
        let checked = script::precheck_profile(&self.context.scripts, &committed, source, by, false).await;
        let (mut put, _) = checked.map_err(|error| refusal(error.to_string()))?;

        put.matches = script::matching_devices(self.cluster.view(), &put.source).await?;
        if let Some(device) = device {
            learn::prefer_owner(&self.cluster, device, &mut put.matches)?;
        }
        self.commit(id, Kind::PutScript(put)).await
    }

    /// Commits a command that puts device updates into the outbox.
    async fn commit_device_change(&self, id: &str, command: Kind) -> Result<Accepted, JobFailure> {
        let mut changes = self.commit(id, command).await?;
        // The hint about `quire undo` is for the site's own shell.
        if let Some(hint) = changes.rfind(" (`quire undo ") {
            changes.text.truncate(hint);
        }
        Ok(Accepted::DoneAfterOutbox(changes))
    }

    /// Commits a command under the job's id, and returns what it changed.
    async fn commit(&self, id: &str, command: Kind) -> Result<SiteMessage, JobFailure> {
        let outcome = self.cluster.propose_job(id, command, COMMIT_TIMEOUT).await?;
        Ok(match outcome.result {
            Some(Answer::Changes(text)) => SiteMessage { text, coded: outcome.coded },
            _ => SiteMessage::default(),
        })
    }

    /// Records in the audit log that the site's policy refused a job.
    async fn refuse_and_audit(&self, id: &str, by: &str, why: SiteMessage) -> JobFailure {
        let ask = Ask { by: by.to_owned(), what: Some(AskWhat::RefuseJob(why.text.clone())) };
        if let Err(JobFailure::Unknown(why)) = self.commit(&format!("{id}/refused"), Kind::Ask(ask)).await {
            return JobFailure::Unknown(why);
        }
        JobFailure::Refused(why)
    }

    /// Requests a sweep. One prefix may match units in several zones. Each request is committed under its own job id,
    /// so that a repeated job sweeps none twice.
    async fn sweep(&self, id: &str, by: &str, segment: &str) -> Result<Accepted, JobFailure> {
        if self.cluster.is_search_paused() {
            return Err(refusal(message::search_paused()));
        }

        let mut units = lookup::units_for(&self.cluster.view(), segment)?;
        let settings = session::settings(&self.cluster);
        let hidden = HiddenNetworks::without_labels(&rows::meta(&self.cluster.view())?);
        if segment.parse::<std::net::IpAddr>().is_ok() {
            // The answer must not reveal which addresses are hidden.
            units.retain(|unit| !hidden.covers_network(&unit.prefix));
        } else if hidden.covers_network(segment) {
            return Err(refusal(message::network_not_searched(segment)));
        }

        let (names, summary) = lookup::sweep_targets(&units, &settings.discovery.exclude, segment);
        for (n, name) in names.into_iter().enumerate() {
            let request_id = if n == 0 { id.to_owned() } else { format!("{id}/{n}") };
            let ask = Ask { by: by.to_owned(), what: Some(AskWhat::SweepSegment(name)) };
            self.commit(&request_id, Kind::Ask(ask)).await?;
        }
        Ok(Accepted::Done(summary))
    }

    async fn change_settings(
        &self,
        id: &str,
        by: &str,
        job: SettingsJob,
        force: bool,
    ) -> Result<Accepted, JobFailure> {
        let text = match job.text {
            Some(settings_job::Text::Toml(text)) => Some(text),
            Some(settings_job::Text::Encrypted(encrypted)) => self.cluster.decrypt_job(id, &encrypted)?,
            None => return Err(refusal(message::unknown_request("job"))),
        };
        let text = zeroize::Zeroizing::new(text.ok_or_else(|| {
            refusal("the settings were encrypted to a key that the site no longer has: send them again")
        })?);

        let stored = settings_text::toml(&self.cluster.view())?;
        if let Some(token) = unresolved_token(&text, &stored) {
            return Err(refusal(format!(
                "`{token}` stands for no value in this place: get the settings again, and leave the text that has it \
                 unchanged, or replace all of that text"
            )));
        }

        let text = zeroize::Zeroizing::new(restore_withheld(&self.cluster, &text)?.map_err(refusal)?);
        let text =
            if job.merge { text } else { zeroize::Zeroizing::new(keep_comments(&redact(&stored), &text)) };

        let change = SettingsChange {
            job: id,
            merge: job.merge,
            force,
            base_version: job.base_version,
            ..SettingsChange::new(&text, by, SettingsOrigin::WebAdmin)
        };
        match self.cluster.change_settings(change, COMMIT_TIMEOUT).await {
            Ok(outcome) => Ok(Accepted::Done(outcome.summary().into())),
            Err(PutSettingsError::Settings(SettingsError::Denied(why))) => {
                Err(self.refuse_and_audit(id, by, why.into()).await)
            }
            Err(PutSettingsError::Settings(error)) => Err(error.into()),
            Err(PutSettingsError::Propose(error)) => Err(error.into()),
        }
    }

    async fn decide_segment(&self, id: &str, by: String, job: SegmentJob) -> Result<Accepted, JobFailure> {
        let decision = match job.decision.as_str() {
            "accept" => ACCEPTED,
            "refuse" => REFUSED,
            "reset" => "",
            _ => return Err(refusal(message::unknown_request("decision"))),
        };
        let typed = checked_name(&job.network)?;
        let prefix = quire_proto::input::canonical_target(typed).unwrap_or_else(|_| typed.to_owned());

        let tables = self.cluster.view();
        let is_found = |network: ipnet::IpNet| {
            let found = rows::segments(&tables)?;
            Ok::<_, TableError>(found.iter().any(|row| row.prefix == network.trunc().to_string()))
        };
        let is_hidden = HiddenNetworks::without_labels(&rows::meta(&tables)?).covers_network(&prefix);
        if let Ok(network) = prefix.parse()
            && (is_hidden || !is_found(network)?)
        {
            return Err(refusal(
                message::network_not_found(prefix).followed_by(": add other networks to the settings"),
            ));
        }
        drop(tables);

        let command = DecideSegment {
            prefix: prefix.clone(),
            zone: checked_name(&job.zone)?.to_owned(),
            decision: decision.to_owned(),
            by,
            confirm_large: job.confirm_large,
            from_web_admin: true,
        };
        let mut changes = self.commit(id, Kind::DecideSegment(command)).await?;

        if decision == ACCEPTED
            && let Some(note) = prefix.parse().ok().and_then(|prefix| self.cluster.credential_note(prefix))
        {
            changes = message::network_accepted_without_credentials(changes, note);
        }
        Ok(Accepted::Done(changes))
    }

    fn device_command(&self, by: String, job: DeviceJob) -> Result<Kind, JobFailure> {
        let device = find_device(&self.cluster, &job.device)?;
        let mut values = Vec::new();
        for (field, value) in [("name", job.name), ("location", job.location), ("asset", job.asset)] {
            values.extend(value.map(|value| Typed { field: field.to_owned(), value, ..Typed::default() }));
        }
        Ok(Kind::SetDevice(SetDevice { device, by, values }))
    }
}

/// The id of the device that a job names.
fn find_device(cluster: &Cluster, text: &str) -> Result<String, JobFailure> {
    lookup::find_device(&cluster.view(), checked_name(text)?, true)?.map_err(JobFailure::Refused)
}

fn checked_name(name: &str) -> Result<&str, JobFailure> {
    match name.len() <= MAX_NAME_BYTES {
        true => Ok(name),
        false => Err(refusal("no network and no device has such a long name")),
    }
}

/// The actor in the site's audit log, for the Web Admin's user or token.
fn audit_actor(user: &str) -> String {
    message::actor::of_web_admin_user(&sanitize(&user[..user.floor_char_boundary(MAX_NAME_BYTES)]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn web_admin_job_counts_as_refused_only_if_its_raft_proposal_definitely_failed() {
        let is_refusal = |error: ProposeError| matches!(JobFailure::from(error), JobFailure::Refused(_));
        assert!(is_refusal(ProposeError::Rejected("no such segment".into())));
        assert!(is_refusal(ProposeError::TooLong(5_000_000)));
        assert!(!is_refusal(ProposeError::NoQuorum) && !is_refusal(ProposeError::Timeout));
    }
}
