//! Lists and changes the alert rules of all sites.
//!
//! The Web Admin stores no rules. It reads them from the sites' reports, and changes them with settings jobs, so
//! `[remote] deny` and a site's history apply. `draft` translates the form, and `preview` evaluates a rule here.

pub mod draft;
pub mod preview;

use std::collections::BTreeMap;

use prost::Message as _;
use quire_coordinator::alert::{BUILTIN_ALERTS, rules_in_force, severity_or_default};
use quire_coordinator::settings::{self, Settings};
use quire_coordinator::version::MIN_WORKING_VERSION;
use quire_proto::id::Millis;
use quire_proto::message::severity::AlertSeverity;
use quire_proto::upstream::SiteReport;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::alert_rules::draft::AlertRuleDraft;
use crate::alerts::overdue::{OVERDUE_SEVERITY, SITE_OVERDUE};
use crate::database::{AdminStoreError, fold_case};
use crate::jobs::{JobKind, JobLine, SettingsUpdate, SiteStatus, add_job, settings_jobs, site_status};
use crate::list::PAGE_ROWS;
use crate::model::{ActionError, SiteLine, SiteState, UnknownName};
use crate::store::AdminStore;

pub use self::preview::preview_alert_rule;

/// The name that stands for the Web Admin in a rule's `notify` list.
const UPSTREAM: &str = "upstream";

const SITE_OVERDUE_DESCRIPTION: &str = "The site has missed its contact with the Web Admin by two minutes";

/// A rule, and the sites that have it in this form.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct AlertRuleLine {
    pub name: String,
    /// What it watches, in words.
    pub description: String,
    /// Its condition. Absent for a built-in rule.
    pub when: Option<String>,
    /// How long the condition must hold.
    #[serde(rename = "for")]
    pub delay: Option<String>,
    pub severity: AlertSeverity,
    pub builtin: bool,
    /// Whether its alerts reach the Web Admin.
    pub upstream: bool,
    /// The sites' names.
    pub sites: Vec<String>,
    /// How many they are.
    pub site_count: u64,
}

impl AlertRuleLine {
    /// A built-in rule that is not attributed to any site yet.
    fn new(name: &str, description: &str) -> AlertRuleLine {
        AlertRuleLine {
            name: name.to_owned(),
            description: description.to_owned(),
            when: None,
            delay: None,
            severity: severity_or_default(0, name),
            builtin: true,
            upstream: true,
            sites: Vec::new(),
            site_count: 0,
        }
    }
}

/// What one site got of a change.
#[serde_with::skip_serializing_none]
#[derive(Debug, Serialize, ToSchema)]
pub struct AlertRuleDispatch {
    /// The site's name.
    pub site: String,
    /// The id of its settings job.
    pub job: Option<String>,
    /// Why it got none.
    pub error: Option<String>,
}

/// An `[[alert]]` entry of the settings that a site reported. Its webhooks are masked.
#[derive(Clone, Debug, Deserialize)]
struct ReportedRule {
    name: String,
    when: String,
    #[serde(rename = "for")]
    delay: Option<String>,
    severity: Option<String>,
    notify: Vec<String>,
}

impl ReportedRule {
    fn draft(&self) -> AlertRuleDraft {
        AlertRuleDraft::from_condition(self.name.trim(), &self.when, self.delay.as_deref())
    }
}

/// The parts of reported settings that are about alerts.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct ReportedRules {
    alert: Vec<ReportedRule>,
    alerts: toml::Table,
}

impl ReportedRules {
    fn from_report(report: Option<&SiteReport>) -> ReportedRules {
        let settings = report.and_then(|report| report.settings.as_ref());
        settings.and_then(|settings| toml::from_str(&settings.toml).ok()).unwrap_or_default()
    }

    fn find(self, name: &str) -> Option<ReportedRule> {
        self.alert.into_iter().find(|rule| rule.name.trim() == name.trim())
    }

    /// The names of the built-in rules that are in force alongside the site's own rules.
    fn builtin_names(&self) -> Vec<String> {
        let alerts = self.alert.iter().filter_map(|rule| rule.draft().parse().ok()).collect();
        let builtin_alerts = self.alerts.get("builtin").and_then(toml::Value::as_bool) != Some(false);
        let settings = Settings { alerts, builtin_alerts, ..Settings::default() };

        let rules = rules_in_force(&settings);
        rules.into_iter().filter(|rule| rule.builtin.is_some()).map(|rule| rule.name).collect()
    }
}

/// Which sites a change is for.
#[derive(Clone, Debug, Default, clap::Args)]
#[group(required = true)]
pub struct AlertRuleSites {
    /// A site's name; repeat it for more
    #[arg(long = "site", value_name = "NAME")]
    pub names: Vec<String>,
    /// All sites of this customer; repeat it for more
    #[arg(long = "customer", value_name = "NAME")]
    pub customers: Vec<String>,
    /// All sites
    #[arg(long = "all-sites")]
    pub all: bool,
}

/// Lists the built-in rules, then the sites' own rules sorted by name, as the sites last reported them.
pub async fn alert_rules(store: &AdminStore) -> Result<Vec<AlertRuleLine>, AdminStoreError> {
    let reports = sqlx::query_as(store.scoped(
        "SELECT s.name, r.report FROM sites s LEFT JOIN site_reports r ON r.site = s.key
         WHERE s.revoked_at_ms IS NULL AND s.enrolled_at_ms IS NOT NULL ORDER BY s.folded",
    ));
    let reports: Vec<(String, Option<Vec<u8>>)> = reports.fetch_all(&store.read).await?;

    let mut lines =
        Vec::from_iter(BUILTIN_ALERTS.iter().map(|alert| AlertRuleLine::new(alert.name, alert.description)));
    lines.push(AlertRuleLine {
        severity: OVERDUE_SEVERITY,
        ..AlertRuleLine::new(SITE_OVERDUE, SITE_OVERDUE_DESCRIPTION)
    });

    let mut custom_lines = BTreeMap::new();
    for (site, report) in reports {
        let report = report.and_then(|report| SiteReport::decode(report.as_slice()).ok());
        let rules = ReportedRules::from_report(report.as_ref());

        // Only the previous release is known to have the same built-in rules as this one.
        let is_known = report.is_some_and(|report| report.cluster_version >= MIN_WORKING_VERSION);
        let in_force = if is_known { rules.builtin_names() } else { Vec::new() };
        let is_in_force =
            |name: &str| name == SITE_OVERDUE || in_force.iter().any(|rule| rule.starts_with(name));
        for line in lines.iter_mut().filter(|line| is_in_force(&line.name)) {
            line.sites.push(site.clone());
        }

        for rule in rules.alert {
            let draft = rule.draft();
            let upstream = rule.notify.iter().any(|target| target == UPSTREAM);
            let severity = rule.severity.and_then(|word| word.parse().ok());
            let severity = severity.unwrap_or_else(|| severity_or_default(0, &draft.name));
            let key = (
                fold_case(&draft.name),
                draft.name.clone(),
                rule.when.clone(),
                rule.delay.clone(),
                upstream,
                severity,
            );
            let line = AlertRuleLine {
                when: Some(rule.when),
                delay: rule.delay,
                severity,
                builtin: false,
                upstream,
                ..AlertRuleLine::new(&draft.name, &draft.description())
            };
            custom_lines.entry(key).or_insert(line).sites.push(site.clone());
        }
    }

    lines.extend(custom_lines.into_values());
    lines.iter_mut().for_each(|line| line.site_count = line.sites.len() as u64);
    Ok(lines)
}

/// The chosen sites that are not revoked. An unknown name is an error.
async fn chosen_sites(
    store: &AdminStore,
    choice: &AlertRuleSites,
    now: Millis,
) -> Result<Vec<SiteLine>, ActionError> {
    let mut sites = store.sites(now).await?;
    sites.retain(|site| site.state != SiteState::Revoked);

    let is_named = |site: &SiteLine, name: &String| site.folded == fold_case(name);
    let belongs_to = |site: &SiteLine, name: &String| fold_case(&site.customer) == fold_case(name);
    if let Some(name) = choice.names.iter().find(|name| !sites.iter().any(|site| is_named(site, name))) {
        return Err(ActionError::no_site(name));
    }
    if let Some(name) = choice.customers.iter().find(|name| !sites.iter().any(|site| belongs_to(site, name)))
    {
        return Err(ActionError::Unknown(
            UnknownName::Customer,
            format!("no customer named `{name}` has a site"),
        ));
    }

    sites.retain(|site| {
        choice.all
            || choice.names.iter().any(|name| is_named(site, name))
            || choice.customers.iter().any(|name| belongs_to(site, name))
    });
    if sites.is_empty() {
        return Err(ActionError::invalid("choose at least one site"));
    }

    Ok(sites)
}

async fn rule_site_status(store: &AdminStore, site: &SiteLine) -> Result<SiteStatus, ActionError> {
    site_status(store, site.key).await?.ok_or_else(|| ActionError::no_site(&site.name))
}

/// Creates the settings job of one site. If `update` is an error, that error is the site's result instead.
/// A failure of the store is the error of the whole call, unless one of the `earlier` sites has got its job.
async fn dispatch(
    store: &AdminStore,
    site: SiteLine,
    update: Result<SettingsUpdate, String>,
    earlier: &[AlertRuleDispatch],
    now: Millis,
) -> Result<AlertRuleDispatch, ActionError> {
    let is_first_job = earlier.iter().all(|result| result.job.is_none());
    let sent = match update {
        Ok(update) => match add_job(store, site.key, &JobKind::Settings(update), now).await {
            Err(error @ ActionError::Store(_)) if is_first_job => return Err(error),
            added => added.map_err(ActionError::into_step_failure),
        },
        Err(why) => Err(why),
    };

    Ok(AlertRuleDispatch { site: site.name, error: sent.as_ref().err().cloned(), job: sent.ok() })
}

/// Sends a rule to the chosen sites. If it replaces a rule of the same name, it keeps that rule's mailboxes and
/// webhooks.
pub async fn send_alert_rule(
    store: &AdminStore,
    draft: &AlertRuleDraft,
    choice: &AlertRuleSites,
    now: Millis,
) -> Result<Vec<AlertRuleDispatch>, ActionError> {
    draft.parse().map_err(ActionError::invalid)?;

    let mut results = Vec::new();
    for site in chosen_sites(store, choice, now).await? {
        let status = rule_site_status(store, &site).await?;
        let replaced = ReportedRules::from_report(status.report.as_ref()).find(&draft.name);
        let mut notify = replaced.map(|rule| rule.notify).unwrap_or_default();
        if !notify.iter().any(|target| target == UPSTREAM) {
            notify.push(UPSTREAM.to_owned());
        }

        let text = match status.jobs.why_not("settings") {
            Some(reason) => Err(reason),
            None => draft.to_toml(&notify).map_err(|why| why.text),
        };
        let update = text.map(|text| SettingsUpdate { text, merge: true, ..SettingsUpdate::default() });
        let result = dispatch(store, site, update, &results, now).await?;
        results.push(result);
    }

    Ok(results)
}

/// Removes a rule from those of the chosen sites that have it. A merge cannot remove, so each job carries the
/// reported settings without the rule, and their version.
pub async fn remove_alert_rule(
    store: &AdminStore,
    name: &str,
    choice: &AlertRuleSites,
    now: Millis,
) -> Result<Vec<AlertRuleDispatch>, ActionError> {
    let mut results = Vec::new();
    for site in chosen_sites(store, choice, now).await? {
        let status = rule_site_status(store, &site).await?;
        if ReportedRules::from_report(status.report.as_ref()).find(name).is_none() {
            continue;
        }
        let Some(reported) = status.report.as_ref().and_then(|report| report.settings.as_ref()) else {
            continue;
        };

        let jobs = settings_jobs(&store.with_past(), Some(&site.name), PAGE_ROWS).await?;
        let text = if let Some(reason) = status.jobs.why_not("settings") {
            Err(reason)
        } else if jobs.iter().any(JobLine::is_open) {
            Err("An earlier change of its settings still waits. Remove the rule when that one is done."
                .to_owned())
        } else {
            settings::without_alert_rule(&reported.toml, name.trim()).map_err(|error| error.to_string())
        };

        let base_version = Some(reported.version);
        let update = text.map(|text| SettingsUpdate { text, merge: false, force: true, base_version });
        let result = dispatch(store, site, update, &results, now).await?;
        results.push(result);
    }

    if results.is_empty() {
        return Err(ActionError::NotFound(format!(
            "none of these sites has its own rule `{name}`; the built-in rules are switched off in a site's settings"
        )));
    }
    Ok(results)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reported_rules_are_read_beside_default_targets() {
        let rules: ReportedRules =
            toml::from_str("[alerts]\nbuiltin = false\nnotify = ['mailto:it@x']").unwrap();
        assert!(rules.builtin_names().is_empty());
    }
}
