//! The parameters of the device list. The page, the API and the command take the same ones.

use quire_proto::reading::Status;
use serde::Deserialize;

use crate::model::ActionError;
use crate::model::choice::choose;
use crate::store::ListScope;
use crate::store::device_query::{DeviceOrder, DeviceQuery};

#[derive(Clone, Debug, Default, clap::Args, Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub struct DeviceFilter {
    /// Words that must all occur, in any order: make, model, serial, part number, condition, customer, equipment ID
    #[arg(long = "search", value_name = "WORDS")]
    pub q: Option<String>,
    /// Only this status: idle, printing, warmup, stopped, offline or unknown
    #[arg(long)]
    pub status: Option<String>,
    /// Only this make, such as HP
    #[arg(long)]
    pub make: Option<String>,

    /// Only devices that are offline or were not read for three days
    #[arg(long)]
    #[serde(default)]
    pub silent: bool,
    /// Only devices that were first seen in the last seven days
    #[arg(long)]
    #[serde(default)]
    pub new: bool,
    /// Include expired devices, which have not been read for too long
    #[arg(long)]
    #[serde(default)]
    pub all: bool,
    /// Order by id, model, address, serial, location, status, total, supplies, metered, site, customer, equipment_id or first_seen
    #[arg(long, value_name = "KEY")]
    pub sort: Option<String>,
    /// Reverse the order
    #[arg(long)]
    #[serde(default)]
    pub desc: bool,
}

impl DeviceFilter {
    /// The query for [`ListScope::caller`], without a limit. It fails for an unknown status or sort key.
    pub fn query(&self, scope: &ListScope) -> Result<DeviceQuery, ActionError> {
        let statuses = Status::ALL.iter().map(|status| (status.word(), *status));
        Ok(DeviceQuery {
            site: scope.site.clone(),
            customer: scope.customer,
            managed: scope.managed.unwrap_or_default(),
            text: self.q.clone().filter(|text| !text.trim().is_empty()),
            status: choose("status", self.status.as_deref(), statuses)?,
            make: self.make.clone(),
            silent: self.silent,
            new: self.new,
            all: self.all,
            order: choose("sort", self.sort.as_deref(), DeviceOrder::ALL.into_iter())?.unwrap_or_default(),
            descending: self.desc,
            ..DeviceQuery::default()
        })
    }
}
