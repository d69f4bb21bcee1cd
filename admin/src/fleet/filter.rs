//! The parameters of the device list. The page, the API and the command take the same ones.

use clap::builder::BoolishValueParser;
use quire_proto::reading::Status;
use serde::{Deserialize, Deserializer};

use crate::model::ActionError;
use crate::model::choice::choose;
use crate::model::href::percent_encode;
use crate::store::AdminStore;
use crate::store::device_query::{DeviceOrder, DeviceQuery};

#[derive(Clone, Debug, Default, clap::Args, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(crate) struct DeviceFilter {
    /// Only the site of this name
    #[arg(long, value_name = "NAME")]
    pub(crate) site: Option<String>,
    /// Only the customer of this name
    #[arg(long, value_name = "NAME")]
    pub(crate) customer: Option<String>,
    /// Words that must all occur, in any order: make, model, serial, part number, condition, customer, equipment ID
    #[arg(long = "search", value_name = "WORDS")]
    pub(crate) q: Option<String>,
    /// Only this status: idle, printing, warmup, stopped, offline or unknown
    #[arg(long)]
    pub(crate) status: Option<String>,
    /// Only this make, such as HP
    #[arg(long)]
    pub(crate) make: Option<String>,
    /// Only managed devices, or only the others
    #[arg(long, value_name = "yes|no", value_parser = BoolishValueParser::new(), hide_possible_values = true)]
    #[serde(default, deserialize_with = "yes_or_no")]
    pub(crate) managed: Option<bool>,
    /// Only devices that are offline or were not read for three days
    #[arg(long)]
    #[serde(default)]
    pub(crate) silent: bool,
    /// Only devices that were first seen in the last seven days
    #[arg(long)]
    #[serde(default)]
    pub(crate) new: bool,
    /// Also those that left the reports because they were not read for too long
    #[arg(long)]
    #[serde(default)]
    pub(crate) all: bool,
    /// Order by id, model, address, serial, location, status, total, supplies, metered, site, customer, equipment_id or first_seen
    #[arg(long, value_name = "KEY")]
    pub(crate) sort: Option<String>,
    /// Reverse the order
    #[arg(long)]
    #[serde(default)]
    pub(crate) desc: bool,
}

/// A form sends an empty value for "any".
fn yes_or_no<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<bool>, D::Error> {
    match String::deserialize(deserializer)?.as_str() {
        "" => Ok(None),
        "yes" | "true" => Ok(Some(true)),
        "no" | "false" => Ok(Some(false)),
        _ => Err(serde::de::Error::custom("expected yes or no")),
    }
}

impl DeviceFilter {
    /// Each parameter, with its value if that is set.
    pub(crate) fn pairs(&self) -> [(&'static str, Option<&str>); 11] {
        let flag = |is_set: bool| is_set.then_some("true");
        [
            ("site", self.site.as_deref()),
            ("customer", self.customer.as_deref()),
            ("all", flag(self.all)),
            ("q", self.q.as_deref()),
            ("status", self.status.as_deref()),
            ("make", self.make.as_deref()),
            ("managed", self.managed.map(|managed| if managed { "true" } else { "false" })),
            ("silent", flag(self.silent)),
            ("new", flag(self.new)),
            ("sort", self.sort.as_deref()),
            ("desc", flag(self.desc)),
        ]
    }

    /// The parameters that are set, each followed by `&`.
    pub(crate) fn query_string(&self) -> String {
        let pair = |(name, value): (&str, Option<&str>)| Some(format!("{name}={}&", percent_encode(value?)));
        self.pairs().into_iter().filter_map(pair).collect()
    }

    /// Without the fields that a form sent empty.
    pub(crate) fn without_empty(mut self) -> Self {
        for field in [
            &mut self.site,
            &mut self.customer,
            &mut self.q,
            &mut self.status,
            &mut self.make,
            &mut self.sort,
        ] {
            field.take_if(|value| value.trim().is_empty());
        }
        self
    }

    /// The query, without a limit. It fails for an unknown word, and for a site or customer that is not in scope.
    pub(crate) async fn query(&self, store: &AdminStore) -> Result<DeviceQuery, ActionError> {
        let statuses = Status::ALL.iter().map(|status| (status.word(), *status));
        let status = choose("status", self.status.as_deref(), statuses)?;
        let order = choose("sort", self.sort.as_deref(), DeviceOrder::ALL.into_iter())?;
        if let Some(site) = &self.site
            && !store.knows_site(site).await?
        {
            return Err(ActionError::no_site(site));
        }
        if let Some(customer) = &self.customer {
            store.customer(customer).await?;
        }
        Ok(DeviceQuery {
            site: self.site.clone(),
            customer: self.customer.clone(),
            text: self.q.clone().filter(|text| !text.trim().is_empty()),
            status,
            make: self.make.clone(),
            managed: self.managed,
            silent: self.silent,
            new: self.new,
            all: self.all,
            order: order.unwrap_or_default(),
            descending: self.desc,
            ..DeviceQuery::default()
        })
    }
}
