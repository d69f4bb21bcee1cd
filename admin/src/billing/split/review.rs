//! The findings about unproven and relearned meters and withdrawn profiles, and the record of those that a user has settled.

use std::collections::BTreeMap;

use futures::TryStreamExt as _;
use quire_proto::id::Millis;
use quire_proto::store::{ProfilePages, SplitState};
use quire_proto::upstream::{ReportedProfile, SiteReport};
use sqlx::AnyConnection;

use crate::billing::usage::UsageLine;
use crate::database::uint;
use crate::model::{SiteKey, period, profile_pages, tally};

/// The latest state of a device's mono and colour, which may be later than the open period.
pub(crate) struct DeviceSplit {
    pub(super) model: Option<String>,
    pub(super) serial: Option<String>,
    pub(super) state: SplitState,
    /// The meters were relearned, and no user has decided about the earlier pages.
    pub(super) needs_review: bool,
    /// The uploaded versions whose pages neither a reading has confirmed, nor a user has settled.
    profiles: Vec<ProfilePages>,
    last_read_ms: u64,
}

#[derive(sqlx::FromRow)]
struct ReviewRow {
    id: String,
    model: Option<String>,
    serial: Option<String>,
    tally: Vec<u8>,
    relearned_ms: Option<i64>,
    withdrawn_ms: Option<i64>,
}

/// The devices of a site whose meters are unproven, were relearned or come from an uploaded profile, by id.
pub(crate) async fn load(
    db: &mut AnyConnection,
    site: SiteKey,
) -> Result<BTreeMap<String, DeviceSplit>, sqlx::Error> {
    let rows = sqlx::query_as::<_, ReviewRow>(
        "SELECT d.id, d.model, d.serial, d.tally, r.relearned_ms, r.withdrawn_ms FROM devices d
         LEFT JOIN split_reviews r ON r.site = d.site AND r.device = d.id WHERE d.site = $1 AND d.tally IS NOT NULL",
    );
    let mut rows = rows.bind(site).fetch(db);

    let mut devices = BTreeMap::new();
    while let Some(row) = rows.try_next().await? {
        let latest = tally::decode(&row.tally);
        let state = latest.split.unwrap_or_default();
        let mut profiles = latest.profiles;
        profiles.retain(|version| {
            profile_pages::has_pages(version) && version.until_ms > row.withdrawn_ms.map_or(0, uint)
        });

        if state.is_unproven || state.relearned_ms > 0 || !profiles.is_empty() {
            let needs_review = state.relearned_ms > row.relearned_ms.map_or(0, uint);
            let ReviewRow { id, model, serial, .. } = row;
            devices.insert(
                id,
                DeviceSplit { model, serial, state, needs_review, profiles, last_read_ms: latest.at_ms },
            );
        }
    }
    Ok(devices)
}

/// Settles the changes of a device's meters up to a time. 0 reopens them.
pub(crate) async fn settle(
    db: &mut AnyConnection,
    site: SiteKey,
    device: &str,
    relearned_ms: u64,
) -> Result<(), sqlx::Error> {
    let put = sqlx::query(
        "INSERT INTO split_reviews (site, device, relearned_ms) VALUES ($1, $2, $3)
         ON CONFLICT (site, device) DO UPDATE SET relearned_ms = excluded.relearned_ms",
    );
    put.bind(site).bind(device).bind(relearned_ms.cast_signed()).execute(db).await.map(drop)
}

/// Settles the pages that withdrawn profiles have counted for a device up to a time. 0 reopens them.
pub(crate) async fn settle_withdrawn(
    db: &mut AnyConnection,
    site: SiteKey,
    device: &str,
    until_ms: u64,
) -> Result<(), sqlx::Error> {
    let put = sqlx::query(
        "INSERT INTO split_reviews (site, device, relearned_ms, withdrawn_ms) VALUES ($1, $2, 0, $3)
         ON CONFLICT (site, device) DO UPDATE SET withdrawn_ms = excluded.withdrawn_ms",
    );
    put.bind(site).bind(device).bind(until_ms.cast_signed()).execute(db).await.map(drop)
}

/// The versions that a site lists. `None` if the report has only a part of them.
pub(crate) fn reported_profiles(report: SiteReport) -> Option<Vec<ReportedProfile>> {
    (!report.truncated.iter().any(|list| list == "profiles")).then_some(report.profiles)
}

impl DeviceSplit {
    /// Whether a version is out of use, and nothing has confirmed its pages. `reported` are the site's versions.
    fn is_withdrawn(&self, version: &ProfilePages, reported: Option<&[ReportedProfile]>) -> bool {
        let Some(reported) = reported else { return version.is_contradicted };
        let of_profile = || reported.iter().filter(|listed| listed.name == version.name);

        // A reading can arrive before the report that ends its version's trial.
        let state =
            of_profile().find(|listed| listed.mark == version.mark).map(|listed| listed.state.as_str());
        match state {
            Some(state) => state == "taken-back",
            // After an update, the next reading usually confirms the pages.
            None => {
                version.until_ms < self.last_read_ms || of_profile().all(|listed| listed.state != "active")
            }
        }
    }

    /// The finding for the pages of withdrawn versions.
    pub(crate) fn withdrawn_finding(
        &self,
        line: &UsageLine,
        reported: Option<&[ReportedProfile]>,
    ) -> Option<String> {
        let describe = |version: &ProfilePages| {
            let counted = ["pages in all", "monochrome", "colour"].into_iter().zip(&version.pages);
            let counted = counted
                .filter(|(_, pages)| **pages > 0)
                .map(|(kind, pages)| format!("{} {kind}", quire_web::grouped(pages)));
            let [since, until] =
                [version.since_ms, version.until_ms].map(|at_ms| period::long_day(Millis(at_ms), &line.zone));
            let days =
                if since == until { format!("on {since}") } else { format!("from {since} to {until}") };
            format!(
                "The profile “{}”, version {}, is no longer in use. It counted these pages {days}: {}.",
                version.name,
                version.mark,
                Vec::from_iter(counted).join(", ")
            )
        };

        let withdrawn = self.profiles.iter().filter(|version| self.is_withdrawn(version, reported));
        let sentences: Vec<String> = withdrawn.map(describe).collect();
        (!sentences.is_empty()).then(|| {
            format!(
                "{} They are billed as read. If they are wrong, credit or charge the difference.",
                sentences.join(" ")
            )
        })
    }

    /// The finding for the first bill that depends on unproven meters, by its pages or by their ratio.
    pub(crate) fn unproven_finding(&self, line: &UsageLine) -> Option<String> {
        let has_pages = |state: SplitState| state.has_unproven_pages && state.since_ms == self.state.since_ms;
        let was_billed = line.basis.was_billed && has_pages(line.basis.start_split);
        let is_used = has_pages(line.basis.end_split) || line.basis.extra.classified[2] != 0;

        (self.state.is_unproven && is_used && !was_billed).then(|| {
            let [_, mono, color] = line.used.pages().map(|pages| quire_web::grouped_signed(&pages));
            format!(
                "{mono} monochrome and {color} colour pages are billed by learned meters, which may be swapped. \
                 One colour page proves them for all printers of this model at the site."
            )
        })
    }

    /// The finding for earlier pages that may need a correction.
    pub(crate) fn relearned_finding(&self, line: &UsageLine) -> Option<String> {
        self.needs_review.then(|| {
            let day = period::long_day(Millis(self.state.relearned_ms), &line.zone);
            let change = if self.state.was_swapped { "exchanged" } else { "replaced" };
            format!(
                "The monochrome and colour meters were {change} on {day}. Earlier pages are billed by the former meters \
                 until you correct them."
            )
        })
    }
}
