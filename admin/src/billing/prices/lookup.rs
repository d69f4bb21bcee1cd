//! The plan and the cost centre that a machine has on a day: its own, a predecessor's, or the customer's.

use std::collections::BTreeMap;

use jiff::civil::Date;
use sqlx::AnyConnection;

use crate::billing::machine::links::MachineLinks;
use crate::billing::prices::terms::PlanTerms;
use crate::model::CustomerKey;

/// A plan that was entered for one machine.
#[derive(Debug)]
pub(super) struct MachinePlan {
    pub(super) terms: PlanTerms,
    pub(super) last_day: Option<Date>,
}

/// All that decides a customer's prices. Plans are keyed by their first day.
#[derive(Debug, Default)]
pub(crate) struct CustomerPlans {
    /// Empty without a plan.
    pub(crate) currency: String,
    /// The plans for machines that have none of their own.
    pub(super) general: BTreeMap<Date, PlanTerms>,
    /// The machines' own plans, by machine.
    pub(super) own: BTreeMap<String, BTreeMap<Date, MachinePlan>>,
    /// By machine. An empty name hides that of a predecessor.
    pub(super) cost_centres: BTreeMap<String, String>,
    pub(super) links: MachineLinks,
}

/// Identifies a plan among those of a customer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PlanKey<'a> {
    pub(super) first_day: Date,
    /// The machine for which it was entered.
    pub(super) owner: Option<&'a str>,
}

pub(super) fn decode_terms(json: &str) -> Result<PlanTerms, sqlx::Error> {
    serde_json::from_str(json).map_err(|error| sqlx::Error::Decode(error.into()))
}

fn decode_day(text: &str) -> Result<Date, sqlx::Error> {
    text.parse().map_err(|error: jiff::Error| sqlx::Error::Decode(error.into()))
}

impl CustomerPlans {
    pub(crate) async fn load(db: &mut AnyConnection, customer: CustomerKey) -> Result<Self, sqlx::Error> {
        let centres = sqlx::query_as("SELECT machine, name FROM cost_centres WHERE customer = $1");
        let cost_centres = centres.bind(customer).fetch_all(&mut *db).await?.into_iter().collect();
        let links = MachineLinks::load(db, customer).await?;
        let mut plans = CustomerPlans { cost_centres, links, ..CustomerPlans::default() };

        let rows = sqlx::query_as::<_, (String, String, Option<String>, String)>(
            "SELECT machine, first_day, last_day, terms FROM price_plans WHERE customer = $1",
        );
        for (machine, first_day, last_day, terms) in rows.bind(customer).fetch_all(db).await? {
            let first_day = decode_day(&first_day)?;
            let last_day = last_day.as_deref().map(decode_day).transpose()?;
            let terms = decode_terms(&terms)?;

            plans.currency.clone_from(&terms.currency);
            if machine.is_empty() {
                plans.general.insert(first_day, terms);
            } else {
                plans.own.entry(machine).or_default().insert(first_day, MachinePlan { terms, last_day });
            }
        }
        Ok(plans)
    }

    /// Whether the price of a line can depend on other machines.
    pub(crate) fn has_shared(&self) -> bool {
        self.general.values().any(|terms| terms.shared)
    }

    pub(super) fn plan_on<'a>(&'a self, machine: &'a str, day: Date) -> Option<(PlanKey<'a>, &'a PlanTerms)> {
        self.own_plan_on(machine, day).or_else(|| {
            let (first_day, terms) = self.general.range(..=day).next_back()?;
            Some((PlanKey { first_day: *first_day, owner: None }, terms))
        })
    }

    fn own_plan_on<'a>(&'a self, machine: &'a str, day: Date) -> Option<(PlanKey<'a>, &'a PlanTerms)> {
        if self.own.is_empty() {
            return None;
        }

        for linked in self.links.chain(machine, day) {
            let latest = self.own.get(linked.id).and_then(|plans| plans.range(..=day).next_back());
            let Some((first_day, MachinePlan { terms, last_day })) = latest else { continue };

            match last_day.filter(|last| *last < day) {
                None => return Some((PlanKey { first_day: *first_day, owner: Some(linked.id) }, terms)),
                // The plan ended before the machine took another's place, so the predecessor's applies.
                Some(last) if linked.linked_since > Some(last) => {}
                Some(_) => return None,
            }
        }
        None
    }

    pub(super) fn cost_centre_on(&self, machine: &str, day: Date) -> Option<String> {
        if self.cost_centres.is_empty() {
            return None;
        }

        let chain = self.links.chain(machine, day);
        let name = chain.iter().find_map(|linked| self.cost_centres.get(linked.id));
        name.filter(|name| !name.is_empty()).cloned()
    }
}
