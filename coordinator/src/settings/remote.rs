//! The `[remote]`, `[privacy]`, `[update]` and `[exposure]` sections, which only the site can change.

use quire_proto::job_type::JobType;

use super::form::{TomlField, TomlTable};
use crate::calendar::hours::WorkingHours;
use crate::calendar::local_time::SiteTimeZone;
use crate::version::VERSION_18;

/// The sections that settings from the Web Admin never change.
pub(super) const SITE_SECTIONS: [&str; 5] = ["remote", "privacy", "update", "exposure", "cluster"];

const LIFTABLE_LISTS: [&str; 2] = ["exclude", "hide"];
const MASKABLE_FIELDS: [&str; 4] = ["name", "location", "address", "mac"];

/// Section `[remote]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemoteSettings {
    /// Whether the settings have the section.
    pub is_set: bool,
    /// The kinds of job that the site refuses, in the order of [`JobType::DENIABLE`].
    pub deny: Vec<JobType>,
    /// Whether a job may lift an `exclude` that was set on site.
    pub may_lift_exclude: bool,
    /// Whether a job may lift a `hide` that was set on site.
    pub may_lift_hide: bool,
    /// Whether webhooks and a mail relay that the Web Admin added may have private addresses.
    pub private_targets: bool,
}

/// Without the section, no job is denied. Lifting is then allowed only at an upgraded site: see `SettingsInForce`.
impl Default for RemoteSettings {
    fn default() -> Self {
        RemoteSettings {
            is_set: false,
            deny: Vec::new(),
            may_lift_exclude: true,
            may_lift_hide: true,
            private_targets: false,
        }
    }
}

impl RemoteSettings {
    /// Whether the site refuses jobs of this kind.
    pub fn denies(&self, kind: JobType) -> bool {
        kind.denied_by().iter().any(|entry| self.deny.contains(entry))
    }

    /// The words of `may_lift`.
    pub(super) fn may_lift(&self) -> Vec<&'static str> {
        selected(&LIFTABLE_LISTS, &[self.may_lift_exclude, self.may_lift_hide])
    }
}

/// Section `[privacy]`: the fields of a device that do not leave the site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrivacySettings {
    pub name: bool,
    pub location: bool,
    /// The IP address.
    pub address: bool,
    pub mac: bool,
    /// Whether the text on a printer's panel, which may name a user or a document, is sent to the Web Admin.
    pub send_display: bool,
    /// Whether the findings of the exposure report are sent to the Web Admin.
    pub send_exposure: bool,
}

impl PrivacySettings {
    /// The words of `mask`.
    pub fn words(&self) -> Vec<&'static str> {
        selected(&MASKABLE_FIELDS, &[self.name, self.location, self.address, self.mac])
    }

    /// The words of `mask`, and `display` if the panel's text stays on site.
    pub(super) fn withheld(&self) -> Vec<&'static str> {
        let mut words = self.words();
        words.extend((!self.send_display).then_some("display"));
        words
    }
}

/// Section `[exposure]`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExposureSettings {
    /// Whether the web ports, the communities and `public` are tried on known printers once a week.
    pub check: bool,
}

pub(super) fn exposure(mut table: TomlTable<'_>) -> ExposureSettings {
    let check = table.take("check").and_then(|field| field.boolean()) == Some(true);
    table.finish(&["check"]);
    ExposureSettings { check }
}

/// Section `[update]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpdateSettings {
    /// When a node may begin to install a release.
    pub window: WorkingHours,
    /// The limit for downloads of releases, in kbit/s.
    pub rate: u32,
}

impl Default for UpdateSettings {
    fn default() -> Self {
        UpdateSettings { window: WorkingHours::default(), rate: 2_000 }
    }
}

impl UpdateSettings {
    /// Whether the sections differ. The window's time zone belongs to `[discovery]`.
    pub(super) fn differs_from(&self, other: &UpdateSettings) -> bool {
        self.rate != other.rate || self.window.to_string() != other.window.to_string()
    }
}

pub(super) fn update(mut table: TomlTable<'_>, zone: &SiteTimeZone) -> UpdateSettings {
    const EXAMPLE: &str = "\"Mon-Thu 18:00-22:00\"";
    let parse = |text: &str| {
        WorkingHours::parse(text, zone).map_err(|_| {
            format!("`{text}` is not a window: write days and times such as {EXAMPLE}, or \"always\"")
        })
    };

    let window = table.take("window").and_then(|field| field.parsed(EXAMPLE, parse));
    let rate = table.take("rate").and_then(|field| field.number(16..=10_000_000));
    table.finish(&["window", "rate"]);

    let default = UpdateSettings::default();
    UpdateSettings { window: window.unwrap_or(default.window), rate: rate.unwrap_or(default.rate) }
}

fn selected(words: &[&'static str], flags: &[bool]) -> Vec<&'static str> {
    words.iter().zip(flags).filter(|(_, on)| **on).map(|(word, _)| *word).collect()
}

pub(super) fn remote(mut table: TomlTable<'_>) -> RemoteSettings {
    let field = table.take("deny");
    let words = read_words(field.as_ref(), &JobType::DENIABLE.map(JobType::word));
    let deny: Vec<JobType> = words.into_iter().filter_map(JobType::from_word).collect();
    if let Some(field) = field.filter(|field| field.cluster_version() < VERSION_18)
        && let Some(kind) = deny.iter().find(|kind| JobType::SINCE_VERSION_18.contains(kind))
    {
        field.reject_until_upgrade(format_args!("`{kind}`"));
    }

    let may_lift = read_words(table.take("may_lift").as_ref(), &LIFTABLE_LISTS);
    let private_targets = table.take("private_targets").and_then(|field| field.boolean()) == Some(true);
    table.finish(&["deny", "may_lift", "private_targets"]);

    RemoteSettings {
        is_set: true,
        deny,
        may_lift_exclude: may_lift.contains(&"exclude"),
        may_lift_hide: may_lift.contains(&"hide"),
        private_targets,
    }
}

pub(super) fn privacy(mut table: TomlTable<'_>) -> PrivacySettings {
    let mask = read_words(table.take("mask").as_ref(), &MASKABLE_FIELDS);
    let send_exposure = table.take("send_exposure").and_then(|field| field.boolean()) == Some(true);
    let send_display =
        table.take_since(VERSION_18, "send_display").and_then(|field| field.boolean()) == Some(true);
    table.finish(&["mask", "send_display", "send_exposure"]);

    let [name, location, address, mac] = MASKABLE_FIELDS.map(|field| mask.contains(&field));
    PrivacySettings { name, location, address, mac, send_display, send_exposure }
}

/// Reads a list of words from `known`, and returns them in that order. Case does not matter, and `_` or a
/// space may stand for `-`.
fn read_words(list: Option<&TomlField<'_>>, known: &[&'static str]) -> Vec<&'static str> {
    let example = format!("\"{}\"", known[0]);
    let parse_word = |text: &str| {
        let typed = text.trim().replace(['_', ' '], "-");
        let found = known.iter().copied().find(|word| word.eq_ignore_ascii_case(&typed));
        found.ok_or_else(|| format!("`{text}` is unknown: write one of {}", known.join(", ")))
    };

    let items = list.map_or_else(Vec::new, |list| list.list(&format!("a list such as [{example}]")));
    let named: Vec<&str> = items.iter().filter_map(|item| item.parsed(&example, parse_word)).collect();
    known.iter().copied().filter(|word| named.contains(word)).collect()
}
