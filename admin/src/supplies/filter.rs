//! The parameters of the lists of supplies and cartridges, which pages, API and commands share.

use quire_proto::input::parse_duration_ms;
use serde::Deserialize;
use utoipa::IntoParams;

use crate::list::ListPage;
use crate::model::ActionError;
use crate::supplies::selection::{SupplyQuery, SupplySort, SupplyStage};

/// A list as a user asks for it. An empty text is the same as none.
#[derive(Clone, Debug, Default, Deserialize, IntoParams, clap::Args)]
#[serde(default)]
#[into_params(parameter_in = Query)]
pub struct SupplyFilter {
    /// Only the device with this id
    #[arg(long, value_name = "ID")]
    pub device: Option<String>,
    /// Words that must all occur in the supply, its device, site or customer
    #[arg(long = "search", value_name = "WORDS")]
    pub q: Option<String>,
    /// Only this kind: toner, ink, drum, waste-toner, fuser, transfer, maintenance-kit, staples or other
    #[arg(long)]
    pub kind: Option<String>,
    /// Supplies that are empty within this time, or cartridges that were replaced within it: 14d
    #[arg(long, value_name = "TIME", value_parser = checked_duration)]
    pub within: Option<String>,

    /// The order [default: date]
    #[arg(long, value_enum)]
    #[param(inline)]
    pub sort: Option<SupplySort>,
    /// Reverses the order
    #[arg(long)]
    #[param(required = false)]
    pub desc: bool,
    #[arg(skip)]
    #[param(ignore)]
    pub show: Option<SupplyStage>,
    #[arg(skip)]
    #[param(ignore)]
    pub early: bool,
}

fn checked_duration(text: &str) -> Result<String, String> {
    parse_duration_ms(text).map(|_| text.to_owned())
}

impl SupplyFilter {
    pub fn query(&self, page: ListPage) -> Result<SupplyQuery, ActionError> {
        let given = |text: &Option<String>| text.clone().filter(|text| !text.is_empty());
        let within = given(&self.within).map(|text| parse_duration_ms(&text)).transpose();

        Ok(SupplyQuery {
            device: given(&self.device),
            text: self.q.clone().unwrap_or_default(),
            kind: given(&self.kind),
            view: self.show.unwrap_or_default(),
            within_ms: within.map_err(|why| ActionError::invalid(format!("`within`: {why}")))?,
            early: self.early,
            sort: self.sort.unwrap_or_default(),
            descending: self.desc,
            page,
        })
    }
}
