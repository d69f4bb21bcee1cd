//! The parameters of the lists of supplies and cartridges, which pages, API and commands share.

use quire_proto::input::parse_duration_ms;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::IntoParams;

use crate::model::ActionError;
use crate::model::href::percent_encode;
use crate::supplies::selection::{ManagedChoice, SupplyQuery, SupplySort, SupplyStage};

/// A list as a user asks for it. An empty text is the same as none.
#[derive(Clone, Debug, Default, Deserialize, Serialize, IntoParams, clap::Args)]
#[serde(default, deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct SupplyFilter {
    /// Of this site alone
    #[arg(long, value_name = "NAME")]
    pub(crate) site: Option<String>,
    /// Of this customer alone
    #[arg(long, value_name = "NAME")]
    pub(crate) customer: Option<String>,
    /// Of the device with this id alone
    #[arg(long, value_name = "ID")]
    pub(crate) device: Option<String>,
    /// Words that must all occur in the supply, its device, site or customer
    #[arg(long = "search", value_name = "WORDS")]
    pub(crate) q: Option<String>,
    /// Of this kind alone: toner, ink, drum, waste-toner, fuser, transfer, maintenance-kit, staples or other
    #[arg(long)]
    pub(crate) kind: Option<String>,
    /// Supplies that are empty within this time, or cartridges that were replaced within it: 14d
    #[arg(long, value_name = "TIME", value_parser = checked_duration)]
    pub(crate) within: Option<String>,
    /// Of managed devices, of the others, or of both [default: yes]
    #[arg(long, value_enum)]
    #[param(inline)]
    pub(crate) managed: Option<ManagedChoice>,
    /// The order [default: date]
    #[arg(long, value_enum)]
    #[param(inline)]
    pub(crate) sort: Option<SupplySort>,
    /// Reverses the order
    #[arg(long)]
    #[param(required = false)]
    pub(crate) desc: bool,
    #[arg(skip)]
    #[param(ignore)]
    pub(crate) show: Option<SupplyStage>,
    #[arg(skip)]
    #[param(ignore)]
    pub(crate) early: bool,
    /// Objects on a page: 1,000 by default, 10,000 at most
    #[arg(skip)]
    pub(crate) limit: Option<u32>,
    /// Where to continue, from the `Link` header of the page before
    #[arg(skip)]
    pub(crate) after: Option<u32>,
    /// `csv` makes a page a download.
    #[arg(skip)]
    #[param(ignore)]
    #[serde(rename = "format")]
    pub(crate) download: Option<String>,
}

fn checked_duration(text: &str) -> Result<String, String> {
    parse_duration_ms(text).map(|_| text.to_owned())
}

impl SupplyFilter {
    /// The query for up to `limit` rows.
    pub(crate) fn query(&self, limit: Option<u32>) -> Result<SupplyQuery, ActionError> {
        let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        let within = given(&self.within).map(|text| parse_duration_ms(&text)).transpose();
        Ok(SupplyQuery {
            customer: given(&self.customer),
            site: given(&self.site),
            device: given(&self.device),
            text: self.q.clone().unwrap_or_default(),
            kind: given(&self.kind),
            managed: self.managed.unwrap_or_default(),
            view: self.show.unwrap_or_default(),
            within_ms: within.map_err(|why| ActionError::Invalid(format!("`within`: {why}")))?,
            early: self.early,
            sort: self.sort.unwrap_or_default(),
            descending: self.desc,
            limit,
            offset: self.after.filter(|_| limit.is_some()).unwrap_or(0),
        })
    }

    /// The parameters that have a value, by name.
    pub(crate) fn pairs(&self) -> Vec<(String, String)> {
        let Ok(Value::Object(fields)) = serde_json::to_value(self) else { return Vec::new() };
        let text = |value: Value| match value {
            Value::Null | Value::Bool(false) => None,
            Value::String(text) => Some(text).filter(|text| !text.is_empty()),
            other => Some(other.to_string()),
        };
        fields.into_iter().filter_map(|(name, value)| Some((name, text(value)?))).collect()
    }

    /// Without the question mark.
    pub(crate) fn query_string(&self) -> String {
        let pairs =
            self.pairs().into_iter().map(|(name, value)| format!("{name}={}", percent_encode(&value)));
        pairs.collect::<Vec<_>>().join("&")
    }
}
