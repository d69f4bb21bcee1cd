//! Profiles that read a device's web pages without SNMP.
//!
//! A page reader has `pages: FAMILY | FAMILY` in its header. It runs where a reading has gaps, starts from an
//! empty reading, and its result only fills those gaps. Where the brand is unknown, every page reader may be
//! tried on a web server, so each must first recognise its own pages.
//!
//! A profile with `match` lines also runs for a device without SNMP, if it requests pages. It then has the last
//! word, as it has after an SNMP read.

use std::net::IpAddr;
use std::sync::{Arc, LazyLock};

use quire_proto::reading::Reading;

use super::live::{report_failure, run_live};
use super::{MatchSubject, Profile, ProfileRegistry, ScriptFailure, ScriptPageError};
use crate::mib::vendor::VENDORS;
use crate::web::{DevicePages, WebFindings, WebReadOptions, ews};

static BUILT_IN: LazyLock<ProfileRegistry> = LazyLock::new(ProfileRegistry::built_in);

/// Why a run gave no reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PageReaderMiss {
    /// The web server did not answer.
    NoAnswer,
    /// The pages are not the profile's, or it failed.
    NoData,
}

fn registry(asking: &WebReadOptions) -> &ProfileRegistry {
    asking.profiles.as_ref().unwrap_or(&BUILT_IN)
}

/// The page readers in force, the highest priority first.
pub(crate) fn in_force(asking: &WebReadOptions) -> Vec<Arc<Profile>> {
    let mut readers = registry(asking).active();
    readers.retain(|profile| !profile.pages.is_empty());
    readers.sort_by_key(|profile| std::cmp::Reverse(profile.priority));
    readers
}

/// Whether a page reader names this vendor's family, or the vendor itself where `vendors.toml` has none.
pub(crate) fn is_for(reader: &Profile, vendor: &str) -> bool {
    let family = VENDORS.brand_by_prefix(vendor).and_then(|brand| brand.family.as_deref());
    reader.pages.iter().any(|name| name.eq_ignore_ascii_case(family.unwrap_or(vendor)))
}

/// A page reader's result, if it says anything. The vendor is the script's, else the model's, else that of the
/// first family in the header.
pub(super) fn accept(reader: &Profile, mut reading: Reading) -> Option<Reading> {
    if !ews::has_data(&reading) {
        return None;
    }
    let default = reader.pages.first().and_then(|family| VENDORS.default_brand(family));
    ews::name_vendor(&mut reading, default.map(|brand| brand.name.as_str()));
    Some(reading)
}

/// Runs one page reader.
pub(crate) async fn read(
    reader: &Arc<Profile>,
    ip: IpAddr,
    asking: &WebReadOptions,
    learnt: &mut WebFindings,
) -> Result<Reading, PageReaderMiss> {
    let reading = run(reader, &Reading::default(), ip, asking, learnt).await?;
    accept(reader, reading).ok_or(PageReaderMiss::NoData)
}

/// Runs the profiles that match a device without SNMP and request pages, each on the result of the one before.
pub(crate) async fn apply_matching(
    reading: &mut Reading,
    ip: IpAddr,
    asking: &WebReadOptions,
    learnt: &mut WebFindings,
) {
    let matching = registry(asking).matching(&MatchSubject::of_facts(&reading.facts));
    for profile in matching.iter().filter(|profile| requests_pages(profile)) {
        match run(profile, reading, ip, &asking.after(learnt), learnt).await {
            Ok(better) => *reading = better,
            Err(_) => learnt.profile_failed = true,
        }
    }
}

fn requests_pages(profile: &Profile) -> bool {
    let mut code = profile.source.lines().filter(|line| !line.trim_start().starts_with("//"));
    code.any(|line| line.contains("http_get(") || line.contains("page("))
}

/// One run, counted for the profile's trial unless the web server or a busy browser made it fail.
async fn run(
    profile: &Arc<Profile>,
    reading: &Reading,
    ip: IpAddr,
    asking: &WebReadOptions,
    learnt: &mut WebFindings,
) -> Result<Reading, PageReaderMiss> {
    let scripts = registry(asking);
    let live = run_live(scripts, profile, reading, None, DevicePages::new(ip, asking)).await;
    learnt.add(&live.web.findings);
    let is_out_of_time = live.run.result.as_ref().is_err_and(ScriptFailure::cuts_read_short);
    if let Some(log) = asking.log.as_ref().filter(|_| is_out_of_time) {
        log.record_out_of_time();
    }
    // A page reader is also run on devices that lack its pages, so it says nothing of their counters.
    if (is_out_of_time || live.browser_busy) && profile.pages.is_empty() {
        learnt.unread_counters.extend(super::unread_counters::counters_of(profile));
    }
    match (live.run.result, live.web.miss) {
        (Ok(reading), _) => {
            scripts.count_run(profile, None);
            Ok(reading)
        }
        (Err(_), Some(ScriptPageError::NoAnswer)) => Err(PageReaderMiss::NoAnswer),
        (Err(_), Some(ScriptPageError::OffDevice | ScriptPageError::TooLong)) => Err(PageReaderMiss::NoData),
        (Err(why), None | Some(ScriptPageError::Browser(_))) => {
            learnt.profile_failed = true;
            if !live.browser_busy {
                report_failure(
                    scripts,
                    profile,
                    profile.pages.first().map_or("other", String::as_str),
                    &ip,
                    &why,
                );
            }
            Err(PageReaderMiss::NoData)
        }
    }
}

#[cfg(test)]
mod tests;
