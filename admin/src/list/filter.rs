//! The filters that every list takes, and the SQL that selects one page of a list.

use std::str::FromStr;

use quire_web::list::ListPage;
use serde::Deserialize;

use crate::database::SqlConditions;
use crate::model::choice::parse_managed;

/// Rows of a list that another page summarises, such as Home.
pub const SUMMARY_ROWS: u32 = 5;

/// Which devices' rows are listed. A row that is not about a device counts as managed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum ManagedFilter {
    #[default]
    All,
    Yes,
    No,
}

impl ManagedFilter {
    pub(crate) fn admits(self, is_managed: bool) -> bool {
        self == Self::All || is_managed == (self == Self::Yes)
    }

    /// Adds the filter to a query. `flag` is an SQL expression that is 1 for a managed device.
    pub(crate) fn narrow(self, conditions: &mut SqlConditions, flag: &str) {
        if self != Self::All {
            conditions.and(format!("{flag} = {}", i64::from(self == Self::Yes)));
        }
    }

    pub fn word(self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Yes => "yes",
            Self::No => "no",
        }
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
    /// A copy in which an empty name means "all", as the lists of alerts and supplies expect.
    pub fn without_blanks(&self) -> Self {
        let non_empty = |name: &Option<String>| name.clone().filter(|name| !name.is_empty());
        ListFilter { site: non_empty(&self.site), customer: non_empty(&self.customer), managed: self.managed }
    }
}

/// The `LIMIT` and `OFFSET` clause for a page. Binds both numbers in `conditions`.
pub(crate) fn limit_sql(page: ListPage, conditions: &mut SqlConditions) -> String {
    let limit = conditions.bind(i64::from(page.limit));
    let offset = conditions.bind(i64::from(page.offset));
    format!("LIMIT {limit} OFFSET {offset}")
}
