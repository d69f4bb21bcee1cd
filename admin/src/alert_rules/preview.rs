//! Previews the alerts that a rule would open, by running the sites' evaluation code on the latest readings and
//! reports.

use futures::TryStreamExt as _;
use quire_coordinator::alert;
use quire_coordinator::condition::field::{Field, FieldValue, RuleScope};
use quire_coordinator::settings::AlertRule;
use quire_proto::id::Millis;
use quire_proto::input::same_name;
use quire_proto::store::{DeviceRow, Typed};
use quire_proto::upstream::ReportedNode;
use serde::Serialize;
use utoipa::ToSchema;

use crate::alert_rules::draft::AlertRuleDraft;
use crate::alert_rules::{AlertRuleSites, ReportedRules, chosen_sites, rule_site_status};
use crate::database::uint;
use crate::model::{ActionError, SiteLine};
use crate::store::AdminStore;

/// A preview lists at most this many alerts, but counts all of them.
const MAX_LISTED: usize = 100;

/// What a rule would open now, whatever its `for`.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct AlertRulePreview {
    /// The rule's condition.
    pub when: String,
    /// Alerts at the sites that take the rule.
    pub count: u64,
    /// The devices or nodes that were evaluated.
    pub checked: u64,
    /// The first 100 alerts.
    pub alerts: Vec<PreviewedAlert>,
    /// What the sender should know, such as which sites do not take the rule.
    pub warnings: Vec<String>,
}

/// An alert that a rule would open.
#[serde_with::skip_serializing_none]
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct PreviewedAlert {
    pub site: String,
    /// The device's id, where it is about one.
    pub device: Option<String>,
    pub serial: Option<String>,
    pub location: Option<String>,
    /// The alert's text.
    pub what: String,
}

impl AlertRulePreview {
    fn add(&mut self, alert: PreviewedAlert) {
        self.count += 1;
        if self.alerts.len() < MAX_LISTED {
            self.alerts.push(alert);
        }
    }

    fn add_node(&mut self, rule: &AlertRule, site: &str, node: &ReportedNode) {
        let value = |field: Field| match field.name() {
            "node.name" => FieldValue::Text(node.name.as_str().into()),
            "node.zone" => FieldValue::Text(node.zone.as_str().into()),
            "node.version" => FieldValue::Text(node.version.as_str().into()),
            "node.alive" => FieldValue::Truth(node.alive),
            "node.draining" => FieldValue::Truth(node.draining),
            _ => FieldValue::Unknown,
        };

        self.checked += 1;
        if rule.condition.holds(&value) == Some(true) {
            let what = format!("node {}: {}", node.name, rule.condition.describe_values(&value));
            self.add(PreviewedAlert { site: site.to_owned(), what, ..PreviewedAlert::default() });
        }
    }
}

#[derive(sqlx::FromRow)]
struct PreviewRow {
    id: String,
    zone: String,
    address: String,
    status: Option<String>,
    serial: Option<String>,
    location: Option<String>,
    typed_name: Option<String>,
    typed_asset: Option<String>,
    node: Option<String>,
    silent_ms: i64,
    reading: Vec<u8>,
}

impl PreviewRow {
    /// Rebuilds the device's row at its site, with the fields that conditions read.
    fn device(&mut self) -> DeviceRow {
        let typed = [("name", &self.typed_name), ("location", &self.location), ("asset", &self.typed_asset)];
        let typed = typed.into_iter().filter_map(|(field, value)| {
            Some(Typed { field: field.to_owned(), value: value.clone()?, ..Typed::default() })
        });

        DeviceRow {
            id: self.id.clone(),
            zone: self.zone.clone(),
            // A masked address must not be empty, which would make the status unknown.
            address: self
                .address
                .parse()
                .map_or("masked".to_owned(), |ip| std::net::SocketAddr::new(ip, 161).to_string()),
            misses: if self.status.as_deref() == Some("offline") { u32::MAX } else { 0 },
            unasked: self.status.as_deref() == Some("unknown"),
            typed: typed.collect(),
            reading: std::mem::take(&mut self.reading).into(),
            ..DeviceRow::default()
        }
    }
}

/// Evaluates a rule for the chosen sites. Nothing is sent.
pub async fn preview_alert_rule(
    store: &AdminStore,
    draft: &AlertRuleDraft,
    choice: &AlertRuleSites,
    now: Millis,
) -> Result<AlertRulePreview, ActionError> {
    let rule = draft.parse().map_err(ActionError::invalid)?;
    let when = draft.condition().map_err(ActionError::invalid)?;
    let mut preview = AlertRulePreview { when, ..AlertRulePreview::default() };
    let scope = rule.condition.scope();

    let uses_unreported_field = ["device.hops", "node.lag"].iter().any(|field| preview.when.contains(field));
    if uses_unreported_field || matches!(scope, RuleScope::Unit | RuleScope::Network | RuleScope::Cluster) {
        let text = "The Web Admin lacks values that this condition uses, so a site may open more alerts.";
        preview.warnings.push(text.to_owned());
    }
    if alert::BUILTIN_ALERTS.iter().any(|builtin| same_name(builtin.name, &rule.name)) {
        preview.warnings.push(format!("This replaces the built-in rule “{}”.", rule.name.to_lowercase()));
    }

    // Sites with the same remark share one warning.
    let mut remarks = std::collections::BTreeMap::<String, Vec<String>>::new();
    for site in chosen_sites(store, choice, now).await? {
        let status = rule_site_status(store, &site).await?;
        if let Some(why) = status.jobs.why_not("settings") {
            remarks.entry(format!("Not sent. {why}")).or_default().push(site.name);
            continue;
        }

        if let Some(replaced) = ReportedRules::from_report(status.report.as_ref()).find(&rule.name) {
            let remark = format!(
                "Replaces the rule of this name: {} → {}.",
                replaced.draft().description(),
                draft.description()
            );
            remarks.entry(remark).or_default().push(site.name.clone());
        }

        match scope {
            RuleScope::Device | RuleScope::Supply => {
                preview_devices(store, &rule, &site, &mut preview).await?
            }
            RuleScope::Node => {
                let nodes = status.report.iter().flat_map(|report| &report.nodes);
                nodes.for_each(|node| preview.add_node(&rule, &site.name, node));
            }
            RuleScope::Unit | RuleScope::Network | RuleScope::Cluster => {}
        }
    }

    let line = |(remark, sites)| format!("{}: {remark}", quire_coordinator::settings::name_list(sites));
    preview.warnings.extend(remarks.into_iter().map(line));
    Ok(preview)
}

async fn preview_devices(
    store: &AdminStore,
    rule: &AlertRule,
    site: &SiteLine,
    preview: &mut AlertRulePreview,
) -> Result<(), ActionError> {
    // Time in which the site itself has not reported does not count as silence of a device.
    let rows = sqlx::query_as::<_, PreviewRow>(store.scoped(
        "SELECT d.id, d.zone, d.address, d.status, d.serial, coalesce(t.location, d.location) AS location,
                t.name AS typed_name, t.asset AS typed_asset, n.name AS node,
                coalesce(s.last_message_ms, 0) - d.metered_at_ms AS silent_ms, d.reading
         FROM devices d JOIN sites s ON s.key = d.site
         LEFT JOIN typed t ON t.site = d.site AND t.device = d.id
         LEFT JOIN nodes n ON n.site = d.site AND n.node = d.node
         WHERE d.site = $1 AND d.expired_at_ms = 0 ORDER BY d.id",
    ));
    let mut rows = rows.bind(site.key).fetch(&store.read);

    while let Some(mut row) = rows.try_next().await? {
        preview.checked += 1;
        let device = row.device();
        for what in alert::preview_device(rule, &device, row.node.as_deref(), uint(row.silent_ms)) {
            preview.add(PreviewedAlert {
                site: site.name.clone(),
                device: Some(row.id.clone()),
                serial: row.serial.clone(),
                location: row.location.clone(),
                what,
            });
        }
    }
    Ok(())
}
