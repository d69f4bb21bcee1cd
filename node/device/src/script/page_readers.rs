//! Profiles that read a device's web pages without SNMP.
//!
//! A page reader has `pages: FAMILY | FAMILY` in its header. It runs where a reading has gaps, starts from an
//! empty reading, and its result only fills those gaps. Where the brand is unknown, every page reader may be
//! tried on a web server, so each must first recognise its own pages.
//!
//! A profile with `match` lines also runs for a device without SNMP, if it requests pages. Its values then override
//! all others, as they do after an SNMP read.

use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use quire_proto::reading::Reading;

use super::live::{report_failure, run_live};
use super::{
    MatchSubject, Profile, ProfileRegistry, ProfileSet, ScriptFailure, ScriptPageError, marks, trial,
};
use crate::mib::color_split;
use crate::mib::vendor::VENDORS;
use crate::web::{DevicePages, SplitSearch, WebFindings, WebReadOptions, ews};

static BUILT_IN: LazyLock<ProfileRegistry> = LazyLock::new(ProfileRegistry::built_in);

/// Why a run gave no reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PageReaderMiss {
    /// The web server did not answer.
    NoAnswer,
    /// The pages are not those that the profile reads, or the script failed.
    NoData,
}

fn registry(options: &WebReadOptions) -> &ProfileRegistry {
    options.profiles.as_ref().unwrap_or(&BUILT_IN)
}

/// The active page readers, highest priority first.
pub(crate) fn in_force(options: &WebReadOptions) -> Vec<Arc<Profile>> {
    let mut readers = registry(options).active();
    readers.retain(|profile| !profile.pages.is_empty());
    readers.sort_by_key(|profile| std::cmp::Reverse(profile.priority));
    readers
}

/// Whether a page reader names this vendor's family, or the vendor itself where `vendors.toml` has none.
pub(crate) fn is_for(reader: &Profile, vendor: &str) -> bool {
    let family = VENDORS.brand_by_prefix(vendor).and_then(|brand| brand.family.as_deref());
    reader.pages.iter().any(|name| name.eq_ignore_ascii_case(family.unwrap_or(vendor)))
}

/// Returns a page reader's reading if it has any data, with the vendor filled in. The vendor is the one that the
/// script set, else the one that the model implies, else that of the first family in the header.
pub(super) fn accept(reader: &Profile, mut reading: Reading) -> Option<Reading> {
    if !ews::has_data(&reading) {
        return None;
    }

    color_split::omit_impossible_color(&mut reading);

    let default = reader.pages.first().and_then(|family| VENDORS.default_brand(family));
    ews::name_vendor(&mut reading, default.map(|brand| brand.name.as_str()));
    Some(reading)
}

/// Runs one page reader.
pub(crate) async fn read(
    reader: &Arc<Profile>,
    ip: IpAddr,
    options: &WebReadOptions,
    findings: &mut WebFindings,
) -> Result<Reading, PageReaderMiss> {
    let reading = run(reader, &Reading::default(), ip, options, findings).await?;
    accept(reader, reading).ok_or(PageReaderMiss::NoData)
}

/// Runs the profiles that match a device without SNMP and request pages, each on the result of the one before.
pub(crate) async fn apply_matching(
    reading: &mut Reading,
    ip: IpAddr,
    options: &WebReadOptions,
    findings: &mut WebFindings,
) {
    let on_trial = registry(options).trial();
    let subject = MatchSubject::of_facts(&reading.facts);
    let is_tried =
        on_trial.versions.iter().any(|version| version.matches(&subject) && requests_pages(version));
    let mut tried = is_tried.then(|| reading.clone());

    apply_set(&registry(options).profiles(), reading, ip, options, findings).await;

    if let Some(tried) = &mut tried {
        let (options, _) = options.after(findings).with_new_log();
        let mut tried_findings = WebFindings::default();
        Box::pin(apply_set(&on_trial.all, tried, ip, &options, &mut tried_findings)).await;

        trial::keep_login_findings(findings, &tried_findings);
        trial::note_counters(reading, tried);
    }
}

async fn apply_set(
    profiles: &ProfileSet,
    reading: &mut Reading,
    ip: IpAddr,
    options: &WebReadOptions,
    findings: &mut WebFindings,
) {
    let matching = profiles.matching(&MatchSubject::of_facts(&reading.facts));
    for profile in matching.iter().filter(|profile| requests_pages(profile)) {
        match run(profile, reading, ip, &options.after(findings), findings).await {
            Ok(improved) => {
                *reading = improved;
                marks::add(reading, profile);
            }
            Err(_) => findings.profile_failed = true,
        }
    }
}

/// Runs the page readers on trial after a visit that ended with `reading`. Their values fill no gap.
pub(crate) async fn try_versions(
    reading: &mut Reading,
    ip: IpAddr,
    options: &WebReadOptions,
    findings: &mut WebFindings,
) {
    for reader in registry(options).trial().versions.iter().filter(|version| !version.pages.is_empty()) {
        let vendor = reading.facts.vendor.as_deref();
        if !vendor.map_or(options.try_all_families, |vendor| is_for(reader, vendor)) {
            continue;
        }

        let (options, _) = options.after(findings).with_new_log();
        let mut tried_findings = WebFindings::default();
        let tried = Box::pin(read(reader, ip, &options, &mut tried_findings)).await;
        trial::keep_login_findings(findings, &tried_findings);

        if let Ok(tried) = tried {
            trial::note_counters(reading, &tried);
            // The pages have data after all, so the next visit must not be put off for long.
            findings.has_no_data = false;
            if findings.split_search == Some(SplitSearch::Absent) {
                findings.split_search = Some(SplitSearch::Unanswered);
            }
        }
    }
}

fn requests_pages(profile: &Profile) -> bool {
    let mut code = profile.source.lines().filter(|line| !line.trim_start().starts_with("//"));
    profile.requests.is_some() || code.any(|line| line.contains("http_get(") || line.contains("page("))
}

/// Runs a profile once. The run counts towards the profile's trial, unless the web server or a busy browser made it
/// fail.
async fn run(
    profile: &Arc<Profile>,
    reading: &Reading,
    ip: IpAddr,
    options: &WebReadOptions,
    findings: &mut WebFindings,
) -> Result<Reading, PageReaderMiss> {
    let profiles = registry(options);
    let live = run_live(profiles, profile, reading, None, DevicePages::new(ip, options)).await;
    findings.add(&live.web.findings);

    let is_out_of_time = live.run.result.as_ref().is_err_and(ScriptFailure::cuts_read_short);
    if is_out_of_time && let Some(log) = &options.log {
        log.record_out_of_time();
    }
    // Page readers are exempt: they also run on devices that lack their pages, so the counters that they name may not
    // exist there.
    if (is_out_of_time || live.browser_busy) && profile.pages.is_empty() {
        findings.unread_counters.extend(super::unread_counters::counters_of(profile));
    }

    match (live.run.result, live.web.miss) {
        (Ok(improved), _) => {
            profiles.count_run(profile, ip, None);
            Ok(improved)
        }
        (Err(_), Some(ScriptPageError::NoAnswer)) => Err(PageReaderMiss::NoAnswer),
        (Err(_), Some(ScriptPageError::OffDevice | ScriptPageError::TooLong)) => Err(PageReaderMiss::NoData),
        (Err(_), Some(ScriptPageError::Site(why))) => {
            findings.profile_failed = true;
            profiles.note_error(profile, ip, &why);
            Err(PageReaderMiss::NoData)
        }
        (Err(failure), None | Some(ScriptPageError::Browser(_) | ScriptPageError::Profile(_))) => {
            findings.profile_failed = true;
            if !live.browser_busy {
                let family = profile.pages.first().map_or("other", String::as_str);
                report_failure(profiles, profile, family, ip, reading, &failure);
            }
            Err(PageReaderMiss::NoData)
        }
    }
}

#[cfg(test)]
mod tests;
