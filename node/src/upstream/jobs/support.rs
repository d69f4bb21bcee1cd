//! The leader's side of the support jobs: `try`, `record`, `diagnose` and `log`.
//!
//! Each commits only a row of the audit log, and runs again if it is repeated. The test of a credential does not, because
//! a device may lock a user after a few wrong passwords.

use std::net::IpAddr;

use quire_cluster::{Cluster, clock};
use quire_coordinator::identity::lookup;
use quire_coordinator::privacy::hidden::HiddenNetworks;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_device::script::{Profile, WebPath};
use quire_proto::cluster::PagePaths;
use quire_proto::cluster::learn_request::Support;
use quire_proto::id::{Millis, NodeId};
use quire_proto::job_type::{JobType, MAX_RECORDED_PAGES};
use quire_proto::message;
use quire_proto::reading::Via;
use quire_proto::store::ask::What as AskWhat;
use quire_proto::store::command::Kind;
use quire_proto::store::{Ask, AuditRow, DeviceRow};
use quire_proto::upstream::{
    DiagnoseJob, JobOutput, JobResult, RecordJob, SaveCredentialJob, SettingsJob, TryJob, settings_job,
};
use quire_proto::{address, convert};
use zeroize::Zeroizing;

use super::tested_credentials::{AcceptedCredential, is_used_everywhere};
use super::{Accepted, JobFailure, JobRunner, checked_name, denied_kinds, refusal};
use crate::learn;
use crate::support::{self, ConsoleQuestion};

/// Credentials that may be tested on one address within [`TEST_WINDOW_MS`].
const MAX_TESTS: usize = 3;
const TEST_WINDOW_MS: u64 = 60 * 60 * 1_000;

/// The most counters that a result names in words.
const MAX_NAMED_COUNTERS: usize = 6;

impl JobRunner {
    pub(super) async fn start_try(
        &mut self,
        id: &str,
        by: String,
        job: TryJob,
    ) -> Result<Accepted, JobFailure> {
        let (device, owner) = self.find_owned(&job.device)?;
        let profile = Profile::parse(&job.source)
            .map_err(|error| refusal(format!("the profile is invalid: {error}")))?;

        // The hash identifies the source, which the site does not store.
        let hash = data_encoding::HEXLOWER.encode(&profile.sha256[..6]);
        self.audit(id, by, format!("asked to try profile `{}` ({hash}) on device {device}", profile.name))
            .await?;

        self.run_on_owner(id, device, owner, Support::TrySource(job.source));
        Ok(Accepted::Reading)
    }

    pub(super) async fn start_record(
        &mut self,
        id: &str,
        by: String,
        job: RecordJob,
    ) -> Result<Accepted, JobFailure> {
        let (device, owner) = self.find_owned(&job.device)?;
        if job.pages.len() > MAX_RECORDED_PAGES {
            return Err(refusal(format!("name at most {MAX_RECORDED_PAGES} pages")));
        }
        if let Some(path) = job.pages.iter().find(|path| WebPath::new(path).is_none()) {
            let path = checked_name(path)?;
            return Err(refusal(format!(
                "`{path}` is not a path on the printer: write it like /status.html"
            )));
        }

        let pages =
            if job.pages.is_empty() { String::new() } else { format!(", with {}", job.pages.join(" ")) };
        self.audit(id, by, format!("asked to record device {device}{pages}")).await?;

        self.run_on_owner(id, device, owner, Support::Record(PagePaths { paths: job.pages }));
        Ok(Accepted::Reading)
    }

    /// `is_repeat` says that the job was committed before.
    pub(super) async fn start_diagnosis(
        &mut self,
        id: &str,
        by: String,
        job: DiagnoseJob,
        is_repeat: bool,
    ) -> Result<Accepted, JobFailure> {
        self.reads.check_room()?;
        let ip = job
            .address
            .parse::<IpAddr>()
            .map_err(|_| refusal("this is not an IP address: write it like 10.1.0.5"))?;
        let ip = ip.to_canonical();
        if self.cluster.is_search_paused() {
            return Err(refusal(message::search_paused()));
        }

        if let Some(encrypted) = &job.credential {
            if is_repeat {
                return Err(refusal(
                    "the test was interrupted, and a credential is not sent twice: test it again",
                ));
            }
            return self.start_credential_test(id, by, ip, encrypted).await;
        }

        let may_sweep = JobType::Sweep.denial_in(&denied_kinds(&self.cluster)?).is_none();
        self.audit(id, by.clone(), format!("asked for a diagnosis of {ip}")).await?;

        let answer = (self.context.console)(ConsoleQuestion::Address { ip, by, may_sweep });
        self.finish_later(id, answer);
        Ok(Accepted::Reading)
    }

    async fn start_credential_test(
        &mut self,
        id: &str,
        by: String,
        ip: IpAddr,
        encrypted: &[u8],
    ) -> Result<Accepted, JobFailure> {
        let toml = self.cluster.decrypt_job(id, encrypted)?.map(Zeroizing::new).ok_or_else(|| {
            refusal("the credential was encrypted to a key that the site no longer has: test it again")
        })?;

        let description = format!("asked to test an SNMP credential on {ip}");
        let wait = minutes_until_next_test(&self.cluster.view(), &description, clock::now())?;
        if let Some(minutes) = wait {
            let why = format!(
                "an address gets {MAX_TESTS} tests an hour, so that no user is locked: try again in {minutes} min"
            );
            return Err(self.refuse_and_audit(id, &by, why.into()).await);
        }
        self.audit(id, by, description).await?;

        let answer = (self.context.console)(ConsoleQuestion::Credential { ip, toml: toml.clone() });
        let tested = self.context.tested_credentials.clone();
        let test = id.to_owned();
        self.finish_later(id, async move {
            let output = answer.await?;
            if let Some(finding) = output.diagnosis.as_ref().filter(|it| it.accepted == Some(true)) {
                tested.keep(AcceptedCredential {
                    test,
                    at: clock::now(),
                    ip,
                    network: finding.network.clone(),
                    toml,
                });
            }
            Ok(output)
        });
        Ok(Accepted::Reading)
    }

    pub(super) async fn save_credential(
        &self,
        id: &str,
        by: &str,
        job: SaveCredentialJob,
    ) -> Result<Accepted, JobFailure> {
        let kept = self.context.tested_credentials.settings_of(&job.test, job.whole_network, clock::now());
        let text = kept.ok_or_else(|| {
            refusal("the site no longer has this credential, because a day has passed or its leader changed: test it again")
        })?;

        if is_used_everywhere(&self.cluster.settings()?.unwrap_or_default(), &text) {
            return Err(refusal(
                "nothing was saved, because the site has this credential already, for all its networks",
            ));
        }

        let text = Some(settings_job::Text::Toml(text.to_string()));
        self.change_settings(id, by, SettingsJob { text, merge: true, base_version: None }, false).await
    }

    pub(super) async fn start_log(&mut self, id: &str, by: String) -> Result<Accepted, JobFailure> {
        self.reads.check_room()?;
        self.audit(id, by, "asked for the last lines of the log".to_owned()).await?;

        let answer = (self.context.console)(ConsoleQuestion::Log);
        self.finish_later(id, answer);
        Ok(Accepted::Reading)
    }

    async fn audit(&self, id: &str, by: String, description: String) -> Result<(), JobFailure> {
        self.commit(id, Kind::Ask(Ask { by, what: Some(AskWhat::SupportJob(description)) })).await.map(drop)
    }

    /// The id of the device that a job names, and the node that reads it.
    fn find_owned(&self, text: &str) -> Result<(String, NodeId), JobFailure> {
        let device = self.reads.find_readable(checked_name(text)?)?;
        let row: DeviceRow = self.cluster.view().row(Table::Devices, device.as_bytes())?.unwrap_or_default();

        if convert::decode(&row.reading).unwrap_or_default().via.contains(&Via::Usb) {
            return Err(refusal("the printer is attached by a cable, where no profile runs"));
        }
        if let Some((_, 1..)) = address::parse_endpoint(&row.address) {
            return Err(refusal(
                "the printer shares its address with another one: use a printer of this model with its own",
            ));
        }

        let owner = learn::owner_of(&self.cluster, &device)?;
        let owner = owner.ok_or_else(|| refusal(message::device_unassigned(&device, &row.address)))?;
        Ok((device, owner))
    }

    fn run_on_owner(&mut self, id: &str, device: String, owner: NodeId, work: Support) {
        let cluster = self.cluster.clone();
        self.finish_later(id, async move {
            let output = support::run_on(&cluster, owner, &device, work).await;

            // The site may have hidden the device meanwhile.
            let visible =
                lookup::find_device(&cluster.view(), &device, true).map_err(|error| error.to_string())?;
            visible.map_err(|why| why.text).and(output)
        });
    }

    fn finish_later(
        &mut self,
        id: &str,
        work: impl Future<Output = Result<JobOutput, String>> + Send + 'static,
    ) {
        let cluster = self.cluster.clone();
        let id = id.to_owned();
        self.reads.spawn(async move {
            let output = work.await;
            let result = without_hidden(&cluster, output);
            JobResult {
                id,
                ..result
                    .unwrap_or_else(|error| JobResult { detail: error.to_string(), ..JobResult::default() })
            }
        });
    }
}

/// `None` if a credential may be tested now. The audit log counts the tests, so a new leader knows them too.
fn minutes_until_next_test(
    tables: &impl TableRead,
    description: &str,
    now: Millis,
) -> Result<Option<u64>, TableError> {
    let mut ends = Vec::new();
    tables.each(Table::Audit, &[], |_, row: AuditRow| {
        if row.what == description && now.0 < row.at_ms + TEST_WINDOW_MS {
            ends.push(row.at_ms + TEST_WINDOW_MS);
        }
        true
    })?;

    Ok(ends.iter().nth_back(MAX_TESTS - 1).map(|end| (end - now.0).div_ceil(60_000)))
}

/// A job's result, without the addresses and names of hidden networks.
fn without_hidden(cluster: &Cluster, output: Result<JobOutput, String>) -> Result<JobResult, TableError> {
    let tables = cluster.view();
    let hidden = HiddenNetworks::load(&tables, &rows::meta(&tables)?)?;

    Ok(match output {
        Ok(mut output) => {
            output.redact(&|text| hidden.redact(text));
            let (ok, detail) = summarise(&output);
            JobResult { ok, detail, output: Some(output), ..JobResult::default() }
        }
        Err(why) => JobResult { detail: hidden.redact(&why), ..JobResult::default() },
    })
}

/// Whether a job has succeeded, and its result in words.
fn summarise(output: &JobOutput) -> (bool, String) {
    if let Some(tried) = &output.tried {
        let counters =
            tried.counters().take(MAX_NAMED_COUNTERS).map(|(name, count)| format!("{name} {count}"));
        return match Vec::from_iter(counters).join(", ") {
            _ if !tried.error.is_empty() => (false, tried.error.clone()),
            counters if counters.is_empty() => {
                (true, "the profile ran, but the printer would have no counter".to_owned())
            }
            counters => (true, format!("the printer would have {counters}")),
        };
    }
    if let Some(recording) = &output.recording {
        let objects = recording.snmprec.lines().count();
        return (
            true,
            format!(
                "recorded {objects} objects; {} values that may be private are removed",
                recording.removed
            ),
        );
    }

    match &output.diagnosis {
        Some(finding) => (finding.accepted != Some(false), finding.what.clone()),
        None => (true, format!("got {} lines", output.log.len())),
    }
}

#[cfg(test)]
mod tests {
    use quire_coordinator::store::tables::MemoryTables;

    use super::*;

    #[test]
    fn fourth_test_of_an_address_waits_until_the_first_is_an_hour_old() {
        let mut tables = MemoryTables::default();
        for (index, (minute, what)) in (1..).zip([(0, "a"), (10, "a"), (15, "b"), (20, "a")]) {
            let row = AuditRow { at_ms: minute * 60_000, what: what.to_owned(), ..AuditRow::default() };
            tables.change(|tables| tables.put(Table::Audit, &rows::number_key(index), &row));
        }

        let wait = |what: &str, minute: u64| {
            minutes_until_next_test(&tables, what, Millis(minute * 60_000)).unwrap()
        };
        assert_eq!(
            [wait("a", 21), wait("a", 59), wait("a", 60), wait("b", 21)],
            [Some(39), Some(1), None, None]
        );
    }
}
