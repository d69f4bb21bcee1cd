//! Which alerts a destination gets, and whether a webhook gets many in one request. `store::delivery_queue` applies the
//! choice when it queues an alert.

use quire_proto::input::same_name;
use quire_proto::message::severity::AlertSeverity;
use serde::Serialize;
use utoipa::ToSchema;

use crate::alert_rules::alert_rules;
use crate::alerts::dealer::{BILLING_ON_HOLD, ROLLOUT_STOPPED};
use crate::database::AdminStoreError;
use crate::delivery::destinations::DestinationChange;
use crate::model::ActionError;
use crate::store::AdminStore;

/// A destination with neither `severity` nor `rules` gets all alerts.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct AlertChoice {
    /// The least severity that it gets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub severity: Option<AlertSeverity>,
    /// The rules that it gets at any severity.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<String>,
    /// Whether a webhook gets many alerts in one request.
    pub grouped: bool,
}

impl AlertChoice {
    /// `Alerts`, or `Alerts (critical, toner empty)`.
    pub(super) fn summary(&self) -> String {
        let severity = self.severity.map(|least| match least {
            AlertSeverity::Critical => "critical",
            AlertSeverity::Warning => "critical, warning",
            AlertSeverity::Info => "all",
        });
        let chosen = Vec::from_iter(severity.into_iter().chain(self.rules.iter().map(String::as_str)));
        if chosen.is_empty() { "Alerts".to_owned() } else { format!("Alerts ({})", chosen.join(", ")) }
    }

    pub(super) async fn apply(
        &mut self,
        store: &AdminStore,
        change: &DestinationChange,
    ) -> Result<(), ActionError> {
        self.grouped = change.grouped.unwrap_or(self.grouped);
        if let Some(word) = &change.severity {
            let parsed = (!word.is_empty()).then(|| word.parse::<AlertSeverity>()).transpose();
            self.severity = parsed.map_err(|why| ActionError::invalid_field("severity", why))?;
        }

        let Some(names) = &change.rules else { return Ok(()) };
        let known = self.choosable_rules(store).await?;
        if let Some(name) = names.iter().find(|name| !known.iter().any(|rule| same_name(rule, name))) {
            let why = format!("no rule is named `{name}`: choose from {}", known.join(", "));
            return Err(ActionError::invalid_field("rules", why));
        }
        self.rules =
            known.into_iter().filter(|rule| names.iter().any(|name| same_name(rule, name))).collect();
        Ok(())
    }

    /// The names of all rules, and the chosen ones that no site has any more.
    pub async fn choosable_rules(&self, store: &AdminStore) -> Result<Vec<String>, AdminStoreError> {
        let of_sites = alert_rules(store).await?.into_iter().map(|rule| rule.name);
        let own = [ROLLOUT_STOPPED, BILLING_ON_HOLD].map(str::to_owned);

        let mut names = Vec::from_iter(of_sites.chain(own).chain(self.rules.iter().cloned()));
        names.sort_by_cached_key(|name| name.to_lowercase());
        names.dedup_by(|one, other| one.eq_ignore_ascii_case(other));
        Ok(names)
    }
}
