//! The parameters of the device list. The page, the API and the command take the same ones.

use clap::builder::BoolishValueParser;
use quire_proto::id::Millis;
use quire_proto::reading::Status;
use serde::{Deserialize, Deserializer};

use crate::console::listing::{DeviceOrder, DeviceQuery, OVERDUE_GRACE_MS};
use crate::console::pages::percent_encode;
use crate::store::{ActionError, AdminStore, AdminStoreError, int};

/// Makes that the filter offers, at most.
const MAX_MAKES: i64 = 200;

/// The makes in scope. It goes from one make to the next in the index, and so does not read every device.
const MAKES_SQL: &str = "SELECT m.make FROM (
        WITH RECURSIVE makes (make) AS (
            SELECT min(make) FROM device_list
            UNION ALL
            SELECT (SELECT min(x.make) FROM device_list x WHERE x.make > makes.make) FROM makes WHERE make IS NOT NULL)
        SELECT make FROM makes WHERE make IS NOT NULL) m
    WHERE (SELECT x.site FROM device_list x WHERE x.make = m.make
           AND x.site IN (SELECT key FROM sites WHERE $1 IS NULL OR key = $1) ORDER BY x.site LIMIT 1) IS NOT NULL
    ORDER BY lower(m.make) LIMIT $2";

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

/// The choice that a parameter names, in any case.
pub(super) fn choose<T>(
    name: &str,
    word: Option<&str>,
    choices: impl Iterator<Item = (&'static str, T)> + Clone,
) -> Result<Option<T>, ActionError> {
    let Some(word) = word else { return Ok(None) };
    let words: Vec<&str> = choices.clone().map(|choice| choice.0).collect();
    let chosen = choices.into_iter().find(|choice| choice.0.eq_ignore_ascii_case(word));
    let wrong = || ActionError::Invalid(format!("`{name}` is one of {}", words.join(", ")));
    chosen.map(|choice| Some(choice.1)).ok_or_else(wrong)
}

impl AdminStore {
    /// The makes of the devices in scope, or of one site's.
    pub(crate) async fn device_makes(&self, site: Option<i64>) -> Result<Vec<String>, AdminStoreError> {
        let makes = sqlx::query_scalar(self.scoped(MAKES_SQL)).bind(site).bind(MAX_MAKES);
        let mut makes: Vec<String> = makes.fetch_all(&self.read).await?;
        makes.dedup_by(|one, other| one.eq_ignore_ascii_case(other));
        Ok(makes)
    }

    /// The key of each site in scope whose devices' statuses are out of date, with `overdue` or `revoked`.
    pub(crate) async fn absent_sites(&self, now: Millis) -> Result<Vec<(i64, String)>, AdminStoreError> {
        let sites = sqlx::query_as(self.scoped(
            "SELECT s.key, CASE WHEN s.revoked_at_ms IS NULL THEN 'overdue' ELSE 'revoked' END
             FROM sites s LEFT JOIN live_links l ON l.site = s.key
             WHERE s.revoked_at_ms IS NOT NULL
                OR (l.site IS NULL AND coalesce(s.last_message_ms, s.enrolled_at_ms) < $1 - coalesce(s.check_in_ms, 0))",
        ));
        Ok(sites.bind(int(now.0.saturating_sub(OVERDUE_GRACE_MS))?).fetch_all(&self.read).await?)
    }

    /// The name of each site in scope that has devices, and of its customer.
    pub(crate) async fn sites_with_devices(&self) -> Result<Vec<(String, String)>, AdminStoreError> {
        let names = sqlx::query_as(self.scoped(format!(
            "SELECT s.name, c.name FROM sites s JOIN customers c ON c.key = s.customer
             WHERE s.device_count > 0 AND {} ORDER BY s.folded",
            crate::store::selection::CURRENT_SITES_SQL
        )));
        Ok(names.fetch_all(&self.read).await?)
    }
}
