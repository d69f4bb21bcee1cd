//! Masking of the messages on the upstream link, and resolution of the tokens that come back in jobs.
//!
//! Messages are matched without a wildcard, so a new message or report field does not compile until it is
//! decided here whether it can hold a masked value.

use quire_coordinator::privacy::entry::FACE_PSEUDONYM_PREFIX;
use quire_coordinator::privacy::{PrivacyMask, has_token};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_proto::message;
use quire_proto::store::{DeviceRow, Meta};
use quire_proto::upstream::from_site::What as Up;
use quire_proto::upstream::identity_job::What as IdentityWhat;
use quire_proto::upstream::job::What as JobWhat;
use quire_proto::upstream::settings_job::Text;
use quire_proto::upstream::{IdentityJob, Job, SettingsJob, SiteReport, SplitDevice};

use super::{keyed_hash, site_masker};

/// The mask of one stream.
pub(crate) struct OutboundMask {
    /// The mask that the stream's `Hello` announced.
    pub(crate) bits: u32,
}

impl OutboundMask {
    pub(crate) fn new(meta: &Meta) -> Self {
        OutboundMask { bits: PrivacyMask::of_site(meta).bits() }
    }

    /// Whether the site still has this mask.
    pub(crate) fn is_current(&self, meta: &Meta) -> bool {
        self.bits == PrivacyMask::of_site(meta).bits()
    }

    /// Masks a message with the mask in force.
    pub(crate) fn apply(&self, tables: &impl TableRead, message: &mut Up) -> Result<(), TableError> {
        match message {
            Up::JobResult(result) => {
                // The result may quote a value that was typed a moment ago. A learned profile has only the model and
                // its counters, which no mask covers.
                let meta = rows::meta(tables)?;
                if let Some(masker) = site_masker(tables, &meta)? {
                    message::redact(&mut result.detail, result.coded.as_mut(), &|text| masker.text(text));
                    if let Some(output) = &mut result.output {
                        output.redact(&|text| masker.text(text));
                    }
                }

                // The Web Admin knows the address that it asked, and would learn whose it is.
                if PrivacyMask::of_site(&meta).address
                    && let Some(finding) = result.output.as_mut().and_then(|output| output.diagnosis.as_mut())
                {
                    finding.device.clear();
                }
            }
            // These are masked where they are built: in `outbox_batch`, `replay`, `mask_report` and the bundle's
            // writer.
            Up::Batch(_)
            | Up::DeltaBatch(_)
            | Up::History(_)
            | Up::Status(_)
            | Up::ReportDelta(_)
            | Up::Bundle(_) => {}
            // These contain only bytes that came from the Web Admin.
            Up::Removals(_) | Up::ReleaseRequest(_) => {}
            Up::Hello(_) | Up::CheckIn(_) | Up::Sign(_) | Up::Goodbye(_) | Up::OpenAlerts(_) => {}
        }
        Ok(())
    }
}

/// Masks a site report with the mask in force. Reads every device.
pub(crate) fn mask_report(tables: &impl TableRead, report: &mut SiteReport) -> Result<(), TableError> {
    let Some(masker) = site_masker(tables, &rows::meta(tables)?)? else { return Ok(()) };
    let SiteReport {
        cluster: _,
        version: _,
        cluster_version: _,
        sweep: _,
        pause: _,
        coverage: _,
        failure_tolerance: _,
        truncated: _,
        nodes,
        networks,
        doctor,
        duplicates,
        decisions,
        profiles,
        settings,
        update,
        exposure,
        activity,
        timeline,
        doubts,
        snmp_uses,
        profile_errors,
    } = report;

    for label in networks.iter_mut().flat_map(|network| [&mut network.name, &mut network.location]) {
        *label = masker.label(label);
    }
    for outcome in networks.iter_mut().flat_map(|network| &mut network.last_sweep) {
        outcome.reason = masker.text(&outcome.reason);
        outcome.fix = masker.text(&outcome.fix);
        // A list of tokens is useless to a reader, so masked addresses are only counted.
        if outcome.addresses.iter().any(|address| masker.text(address) != *address) {
            outcome.addresses = Vec::new();
            outcome.unlisted = outcome.count;
        }
    }

    for network in snmp_uses.iter_mut().flat_map(|line| &mut line.networks) {
        *network = masker.text(network);
    }
    for doubt in doubts {
        doubt.network = masker.text(&doubt.network);
        doubt.name = masker.label(&doubt.name);
        doubt.what = masker.text(&doubt.what);
        doubt.addresses.retain(|address| masker.text(address) == *address);
    }

    // Messages that have both a text and a code with arguments.
    let findings = doctor.iter_mut().flat_map(|doctor| &mut doctor.findings);
    let cases = duplicates
        .iter_mut()
        .flat_map(|case| [(&mut case.what, &mut case.what_coded), (&mut case.why, &mut case.why_coded)]);
    let messages = cases
        .chain(findings.map(|finding| (&mut finding.what, &mut finding.coded)))
        .chain(networks.iter_mut().map(|network| (&mut network.why, &mut network.coded)))
        .chain(decisions.iter_mut().map(|decision| (&mut decision.what, &mut decision.coded)))
        .chain(profiles.iter_mut().map(|profile| (&mut profile.why, &mut profile.coded)))
        .chain(update.iter_mut().map(|update| (&mut update.detail, &mut update.coded)));
    for (text, coded) in messages {
        message::redact(text, coded.as_mut(), &|text| masker.text(text));
    }

    // Plain texts.
    let findings = doctor.iter_mut().flat_map(|doctor| &mut doctor.findings);
    let node_texts = nodes.iter_mut().flat_map(|node| [&mut node.address, &mut node.trouble]);
    let network_texts = networks.iter_mut().flat_map(|network| [&mut network.id, &mut network.network]);
    let texts = node_texts
        .chain(network_texts)
        .chain(timeline.iter_mut().flat_map(|event| event.ranges.iter_mut().chain([&mut event.why])))
        .chain(findings.flat_map(|finding| [&mut finding.about, &mut finding.fix]))
        .chain(duplicates.iter_mut().map(|case| &mut case.id))
        .chain(update.iter_mut().flat_map(|update| &mut update.nodes).map(|node| &mut node.detail))
        .chain(activity.iter_mut().flat_map(|activity| &mut activity.networks))
        .chain(exposure.iter_mut().flat_map(|exposure| &mut exposure.groups).map(|group| &mut group.detail))
        .chain(profile_errors.iter_mut().map(|failed| &mut failed.error))
        .chain(profiles.iter_mut().map(|profile| &mut profile.error));
    for text in texts {
        *text = masker.text(text);
    }

    if let Some(settings) = settings {
        settings.toml = masker.settings(&settings.toml);
    }
    Ok(())
}

/// Replaces the tokens and pseudonyms in a job with what they stand for. Settings must be decrypted.
pub(crate) fn resolve_job(tables: &impl TableRead, job: &mut Job) -> Result<(), TableError> {
    let argument = match &mut job.what {
        Some(JobWhat::SweepSegment(network)) => network,
        Some(JobWhat::Segment(segment)) => &mut segment.network,
        Some(JobWhat::Identity(IdentityJob { what: Some(IdentityWhat::KeepApart(case)) })) => case,
        Some(JobWhat::Identity(IdentityJob { what: Some(IdentityWhat::Split(split)) })) => {
            return resolve_faces(tables, split);
        }
        Some(JobWhat::Settings(SettingsJob { text: Some(Text::Toml(text)), .. })) => {
            return resolve_settings(tables, text);
        }
        _ => return Ok(()),
    };

    let meta = rows::meta(tables)?;
    if has_token(argument)
        && let Some(masker) = site_masker(tables, &meta)?
    {
        *argument = masker.resolve_argument(tables, argument)?;
    }
    Ok(())
}

/// Resolves the tokens in a settings text. A text that is not TOML stays as it is, so that its error names the right
/// line.
fn resolve_settings(tables: &impl TableRead, text: &mut String) -> Result<(), TableError> {
    let meta = rows::meta(tables)?;
    if has_token(text)
        && text.parse::<toml::Table>().is_ok()
        && let Some(masker) = site_masker(tables, &meta)?
    {
        *text = masker.resolve_settings(tables, text)?;
    }
    Ok(())
}

/// Replaces the face pseudonyms in a split with the device's real faces.
fn resolve_faces(tables: &impl TableRead, split: &mut SplitDevice) -> Result<(), TableError> {
    let device: Option<DeviceRow> = tables.row(Table::Devices, split.device.as_bytes())?;
    let faces = device.unwrap_or_default().faces;
    let hash = keyed_hash(&rows::meta(tables)?);

    for evidence in &mut split.evidence {
        let Some(digits) = evidence.strip_prefix(FACE_PSEUDONYM_PREFIX) else { continue };
        // Requires all 128 bits, because a short prefix could match any face.
        if digits.len() < 32 {
            continue;
        }

        if let Some(face) = faces.iter().find(|face| hash(face).starts_with(digits)) {
            face.clone_into(evidence);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quire_coordinator::store::tables::MemoryTables;
    use quire_proto::upstream::{
        ReportedChecks, ReportedDecision, ReportedDoubt, ReportedDuplicate, ReportedFinding, ReportedNetwork,
        ReportedProfile, ReportedUpdate,
    };

    use super::*;

    fn report_about(address: &str) -> SiteReport {
        let silent = message::device_silent("d1", address);
        let text = || silent.text.clone();
        let coded = || silent.coded.clone();
        let findings = vec![ReportedFinding { what: text(), coded: coded(), ..Default::default() }];
        SiteReport {
            doctor: Some(ReportedChecks { passed: 0, findings }),
            networks: vec![ReportedNetwork { why: text(), coded: coded(), ..Default::default() }],
            duplicates: vec![ReportedDuplicate {
                what: text(),
                what_coded: coded(),
                why: text(),
                why_coded: coded(),
                ..Default::default()
            }],
            doubts: vec![ReportedDoubt {
                network: format!("{address}/32"),
                what: text(),
                ..Default::default()
            }],
            decisions: vec![ReportedDecision { what: text(), coded: coded(), ..Default::default() }],
            profiles: vec![ReportedProfile { why: text(), coded: coded(), ..Default::default() }],
            update: Some(ReportedUpdate { detail: text(), coded: coded(), ..Default::default() }),
            ..Default::default()
        }
    }

    #[test]
    fn privacy_mask_puts_the_same_token_in_a_report_message_and_its_coded_arguments() {
        let mut tables = MemoryTables::default();
        let meta = Meta { mask: u32::MAX, ..Meta::default() };
        tables.change(|tables| tables.put(Table::Meta, b"meta", &meta));
        let mut report = report_about("10.1.0.7");
        report.doubts[0].addresses.push("10.1.0.7".to_owned());

        mask_report(&tables, &mut report).unwrap();

        assert_eq!(report, report_about(&format!("masked-{:.8}", keyed_hash(&meta)("10.1.0.7"))));
    }
}
