//! What a run of a version on trial leaves behind. Its counters are only shown, so no meter and no bill depends on them.

use quire_proto::reading::profile_mark::TRIAL_PREFIX;
use quire_proto::reading::{AlternativeValue, CounterField, Reading};

use crate::web::WebFindings;

/// Lists the counters of `tried` that differ from those of `reading` among its `others`.
pub(super) fn note_counters(reading: &mut Reading, tried: &Reading) {
    for field in CounterField::ALL {
        let Some(value) = field.get(&tried.counters) else { continue };
        let source = tried.sources.get(field.path());
        if field.get(&reading.counters) == Some(value) && reading.sources.get(field.path()) == source {
            continue;
        }

        reading.others.push(AlternativeValue {
            field: format!("{TRIAL_PREFIX}{}", field.name()),
            value,
            source: source.cloned().unwrap_or_default(),
            why: "a profile on trial gives it; it counts once that profile is in use".to_owned(),
        });
    }
}

/// Keeps what a trial has shown of the device's certificate and login, so that a refused password is not repeated.
pub(super) fn keep_login_findings(findings: &mut WebFindings, tried: &WebFindings) {
    findings.fingerprint = findings.fingerprint.or(tried.fingerprint);
    findings.login_refused |= tried.login_refused;
}
