//! The filters that every list takes, and the part of a list that is shown at a time.

use std::str::FromStr;

use quire_web::list::ListPage;
use serde::Deserialize;

use crate::database::SqlConditions;
use crate::model::choice::parse_managed;

/// Rows of a list that another page summarises, such as Home.
pub(crate) const SUMMARY_ROWS: u32 = 5;

/// Which devices' rows are listed. A row that is not about a device counts as managed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum ManagedFilter {
    /// Managed or not.
    #[default]
    All,
    /// Only managed ones.
    Yes,
    /// Only the others.
    No,
}

impl ManagedFilter {
    pub(crate) fn admits(self, is_managed: bool) -> bool {
        self == Self::All || is_managed == (self == Self::Yes)
    }

    /// Adds the condition on a `flag` that is 1 for a managed device.
    pub(crate) fn narrow(self, conditions: &mut SqlConditions, flag: &str) {
        if self != Self::All {
            conditions.and(format!("{flag} = {}", i64::from(self == Self::Yes)));
        }
    }

    pub(crate) fn word(self) -> &'static str {
        ["all", "yes", "no"][self as usize]
    }
}

impl FromStr for ManagedFilter {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match (text.to_ascii_lowercase().as_str(), parse_managed(text)) {
            ("all", _) => Ok(Self::All),
            (_, Ok(true)) => Ok(Self::Yes),
            (_, Ok(false)) => Ok(Self::No),
            (_, Err(_)) => Err("`managed` is `yes`, `no` or `all`".to_owned()),
        }
    }
}

impl TryFrom<String> for ManagedFilter {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

/// The filters of every list.
#[derive(Clone, Debug, Default, Deserialize, clap::Args, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub struct ListFilter {
    /// Only the site of this name
    #[arg(long, value_name = "NAME")]
    pub site: Option<String>,
    /// Only the customer of this name
    #[arg(long, value_name = "NAME")]
    pub customer: Option<String>,
    /// Only managed devices (yes or true), only the others (no or false), or all
    #[arg(long, value_name = "yes|no|all", num_args = 0..=1, default_missing_value = "yes")]
    #[arg(
        help = "Only managed devices (yes or true), only the others (no or false), or all\n[possible values: yes, no, all]"
    )]
    #[param(value_type = Option<String>)]
    pub managed: Option<ManagedFilter>,
}

impl ListFilter {
    /// With an empty name taken for "all", as alerts and supplies do.
    pub(crate) fn without_blanks(&self) -> Self {
        let given = |name: &Option<String>| name.clone().filter(|name| !name.is_empty());
        ListFilter { site: given(&self.site), customer: given(&self.customer), managed: self.managed }
    }
}

/// The end of a statement that selects the rows of a page.
pub(crate) fn limit_sql(page: ListPage, conditions: &mut SqlConditions) -> String {
    let [limit, offset] = [page.limit, page.offset].map(|number| conditions.bind(i64::from(number)));
    format!("LIMIT {limit} OFFSET {offset}")
}
