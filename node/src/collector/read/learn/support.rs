//! The owner's side of the jobs `try` and `record`, and of the test of a credential. None reports a reading.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use quire_cluster::clock;
use quire_coordinator::settings::{self, Settings};
use quire_device::script::{Profile, ProfileAttempt, SnmpLogin, WebPath};
use quire_device::web::WebFindings;
use quire_device::{DeviceClass, classify_probe, probe_oids};
use quire_proto::cluster::CredentialTest;
use quire_proto::reading::{Reading, Via};
use quire_proto::store::{DeviceRow, Meta};
use quire_proto::upstream::{AddressFinding, DeviceRecording, JobOutput};
use quire_proto::{CLUSTER_VERSION, convert};
use quire_snmp::{Credential, RetryPolicy, SnmpRequest};
use zeroize::Zeroizing;

use super::{SILENT, wake};
use crate::collector::shared::context::TaskContext;
use crate::collector::shared::credentials;
use crate::collector::shared::devices::is_excluded;
use crate::collector::shared::web::CertPin;
use crate::recorder;

/// prtConsoleDisplayBufferTable.
const PANEL_LINES: &str = "1.3.6.1.2.1.43.16.";

/// A device of this node that has just answered, or that has no SNMP.
pub(super) struct ExaminedDevice {
    /// Has only the credentials that the device may be offered.
    context: TaskContext,
    row: DeviceRow,
    peer: SocketAddr,
    before: Reading,
    credential: Option<Arc<Credential>>,
}

impl ExaminedDevice {
    pub(super) async fn open(
        context: &TaskContext,
        row: DeviceRow,
        peer: SocketAddr,
    ) -> Result<Self, String> {
        let context = context.for_read(&row, false);
        let before = convert::decode(&row.reading).unwrap_or_default();

        let has_snmp = before.via.iter().any(|via| matches!(via, Via::SnmpV1 | Via::SnmpV2c | Via::SnmpV3));
        let credential = if has_snmp { Some(wake(&context, &row, peer).await?) } else { None };
        Ok(ExaminedDevice { context, row, peer, before, credential })
    }

    fn pin(&self) -> CertPin {
        CertPin::from_stored(&self.row.certificate)
    }

    fn attempt(&self) -> ProfileAttempt<'_> {
        let context = &self.context;
        ProfileAttempt {
            registry: &context.scripts,
            peer: self.peer,
            login: self.credential.as_ref().map(|credential| SnmpLogin { snmp: &context.snmp, credential }),
            options: context.web.read_options(&context.settings, self.peer.ip(), &self.pin()),
            before: &self.before,
        }
    }

    /// Keeps only a refused login. The other findings would change how the next reading is metered.
    fn keep_refusal(&self, findings: &WebFindings) {
        if findings.login_refused {
            let refusal = WebFindings { login_refused: true, ..WebFindings::default() };
            self.context.web.record_findings(self.peer.ip(), &refusal, &mut self.pin());
        }
    }

    pub(super) async fn try_profile(&self, source: &str) -> Result<JobOutput, String> {
        let profile = Profile::parse(source).map_err(|error| error.to_string())?;

        let started = clock::monotonic_millis();
        let (mut tried, findings) = Box::pin(self.attempt().try_profile(profile)).await;
        self.keep_refusal(&findings);

        tried.device.clone_from(&self.row.id);
        tried.milliseconds = clock::monotonic_millis().0.saturating_sub(started.0);
        Ok(JobOutput { tried: Some(tried), ..JobOutput::default() })
    }

    pub(super) async fn record(&self, paths: &[String]) -> Result<JobOutput, String> {
        let mut recording = DeviceRecording { device: self.row.id.clone(), ..DeviceRecording::default() };

        if let Some(credential) = &self.credential {
            let secrets = self.secrets();
            let recorded = recorder::record(&self.context.snmp, self.peer, credential, secrets, Vec::new());
            let outcome = Box::pin(recorded).await.map_err(|_| SILENT)?;

            recording.object_id =
                self.before.facts.sys_object_id.as_ref().map(ToString::to_string).unwrap_or_default();
            recording.snmprec = without_panel_text(&outcome.text, &self.before);
            recording.removed = outcome.removed as u64;
            recording.warnings = outcome.warnings;
        } else if paths.is_empty() {
            return Err(
                "the printer is read without SNMP, so it has no objects: name a page, such as /".to_owned()
            );
        }

        let paths = Vec::from_iter(paths.iter().filter_map(|path| WebPath::new(path)));
        let (pages, problems, findings) = Box::pin(self.attempt().outline_pages(&paths)).await;
        self.keep_refusal(&findings);

        recording.pages = pages;
        recording.warnings.extend(problems);
        Ok(JobOutput { recording: Some(recording), ..JobOutput::default() })
    }

    /// The communities, users and passwords that the device may have among its objects.
    fn secrets(&self) -> Vec<Zeroizing<String>> {
        let mut secrets = Vec::new();
        for entry in &self.context.settings.snmp {
            secrets.extend(entry.credential.community().map(|community| community.expose()));
            if let settings::SnmpCredential::V3(user) = &entry.credential {
                secrets.push(user.user.as_str());
                secrets.extend(user.auth.iter().map(|(_, pass)| pass.expose()));
                secrets.extend(user.privacy.iter().map(|(_, pass)| pass.expose()));
            }
        }
        secrets.extend(self.context.settings.http_logins.iter().map(|login| login.password.expose()));

        secrets.into_iter().map(|secret| Zeroizing::new(secret.to_owned())).collect()
    }
}

/// A panel's text stays on site even if it has only printing terms, which the anonymiser keeps.
fn without_panel_text(snmprec: &str, reading: &Reading) -> String {
    let source = reading.sources.get("display").map_or("", String::as_str);
    let is_panel_text = |line: &str| {
        let oid = line.split('|').next().unwrap_or_default();
        oid.starts_with(PANEL_LINES) || source.split('+').any(|named| named == oid)
    };
    snmprec.split_inclusive('\n').filter(|line| !is_panel_text(line)).collect()
}

/// Sends one credential to one address. The node keeps nothing of it.
pub(super) async fn test_credential(
    context: &TaskContext,
    test: &CredentialTest,
) -> Result<JobOutput, String> {
    let ip: IpAddr = test.address.parse().map_err(|_| "this is not an IP address")?;
    let discovery = &context.settings.discovery;
    if is_excluded(ip, &discovery.exclude) || !discovery.may_search(&context.host.me().zone, ip, clock::now())
    {
        return Err("nothing was sent, because this address is not searched now".to_owned());
    }

    // A community is tried by each version that the settings would use for it.
    let tested = Settings::parse(&test.toml).ok().filter(|tested| tested.snmp.len() == 1);
    let tested = tested.ok_or("the credential is not one valid [[snmp]] entry")?;
    let (versions, _) =
        credentials::numbered(&tested, &Meta { cluster_version: CLUSTER_VERSION, ..Meta::default() });

    let peer = SocketAddr::new(ip, discovery.port);
    let mut finding = AddressFinding::credential_refused(String::new());
    for credential in &versions {
        let probe = SnmpRequest::Get(probe_oids());
        match context.snmp.request(peer, credential, probe, RetryPolicy::Normal).await {
            Ok(answer) => {
                finding = match credential.access_denied_hint(&answer) {
                    Some(reason) => AddressFinding::credential_refused(reason.to_owned()),
                    None => AddressFinding::credential_accepted(
                        classify_probe(&answer.response.varbinds) == DeviceClass::Printer,
                    ),
                };
                break;
            }
            Err(error) if quire_device::usm_rejection(&error).is_some() => {
                finding = AddressFinding::credential_refused(error.to_string());
            }
            Err(_) => {}
        }
    }
    Ok(JobOutput { diagnosis: Some(finding), ..JobOutput::default() })
}
