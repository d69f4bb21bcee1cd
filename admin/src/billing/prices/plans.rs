//! The price plans that users enter.
//!
//! A machine's plans belong to one customer. They follow the machine between that customer's sites, and no other
//! customer has them.

use std::collections::BTreeMap;

use jiff::ToSpan as _;
use jiff::civil::Date;
use quire_proto::id::Millis;
use serde::{Deserialize, Serialize};
use sqlx::AnyConnection;
use utoipa::ToSchema;

use crate::billing::calendar::{every_site, lock_billing};
use crate::billing::effect::{BillChange, BillEffect};
use crate::billing::machine::list::{MachineLine, machines};
use crate::billing::prices::lookup::{CustomerPlans, decode_terms};
use crate::billing::prices::terms::{PlanTerms, checked};
use crate::database::{AdminStoreError, fold_case};
use crate::list::ListFilter;
use crate::model::{ActionError, CustomerKey, period};
use crate::secret;
use crate::store::audit::AuditEvent;
use crate::store::customers::CustomerLine;
use crate::store::scope::CustomerScope;
use crate::store::sites::lock_site;
use crate::store::{AdminStore, ListScope};

/// The months of the longest period.
const MAX_PERIOD_MONTHS: i32 = 6;

/// A plan to save. It replaces the one with the same customer, machine and first day.
#[derive(Clone, Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewPricePlan {
    pub customer: String,
    /// A machine's id, serial number or equipment ID. Without one, the plan is for all machines that have none of their own.
    pub machine: Option<String>,
    /// By default that of the present billing month; for a customer's first plan, the first day that is not billed.
    pub first_day: Option<String>,
    /// Only for a machine's plan. After it, the machine has the customer's plan.
    pub last_day: Option<String>,
    pub terms: PlanTerms,
    /// Only show the effect on the bills.
    #[serde(default)]
    pub preview: bool,
}

/// A price plan. It holds until the first day of the next one, and not after its last day.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct PricePlanLine {
    pub id: String,
    pub customer: String,
    /// The id of its machine; absent for the customer's plan.
    pub machine: Option<String>,
    /// That machine's serial number, or else its model, while the customer has it.
    pub machine_name: Option<String>,
    /// The machines that have this plan because they replaced that one, or were merged with it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub successors: Vec<String>,
    pub first_day: String,
    pub last_day: Option<String>,
    pub terms: PlanTerms,
}

/// A plan as it is stored, and what it changes.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct SavedPricePlan {
    #[serde(flatten)]
    pub plan: PricePlanLine,
    pub effects: Vec<BillEffect>,
}

pub(super) fn machine_name(machine: &MachineLine) -> String {
    machine.serial.clone().unwrap_or_else(|| machine.title.clone())
}

pub(super) async fn customer_machines(
    store: &AdminStore,
    customer: &str,
) -> Result<Vec<MachineLine>, ActionError> {
    let filter = ListFilter { site: None, customer: Some(customer.to_owned()), managed: None };

    Ok(machines(&ListScope::of(store, &filter).await?).await?)
}

/// One of a customer's machines by its id, its serial number or its equipment ID.
pub(super) fn find_machine(
    machines: &[MachineLine],
    customer: &str,
    wanted: &str,
) -> Result<MachineLine, ActionError> {
    let folded = fold_case(wanted);
    let is_wanted = |machine: &&MachineLine| {
        machine.id == wanted
            || fold_case(&machine_name(machine)) == folded
            || machine.equipment_id.as_deref().is_some_and(|id| fold_case(id) == folded)
    };
    let mut found: Vec<MachineLine> = machines.iter().filter(is_wanted).cloned().collect();

    match found.pop() {
        Some(last) if found.iter().all(|other| other.id == last.id) => Ok(last),
        Some(_) => Err(ActionError::invalid_field(
            "machine",
            format!("several machines are called `{wanted}`: give an equipment ID that only one has"),
        )),
        None => Err(ActionError::invalid_field(
            "machine",
            format!("{customer} has no machine with the serial number or equipment ID `{wanted}`"),
        )),
    }
}

/// The first day of a plan for which the user gave none. A month that has ended keeps its plan, even while its bill is
/// open.
async fn default_first_day(
    store: &AdminStore,
    customer: &CustomerLine,
    now: Millis,
) -> Result<Date, sqlx::Error> {
    let mut db = store.read.acquire().await?;
    let mut sites = every_site(store, &mut db).await?;
    sites.retain(|site| site.is_paid_by(customer.key));

    let today = period::local(now, &customer.zone).date();
    let begun = sites.iter().flat_map(|site| site.upcoming().take_while(|open| open.period.has_begun(now)));
    let periods: Vec<_> = begun.filter(|open| open.customer_key == customer.key).collect();
    let Some(first) = periods.iter().min_by_key(|open| open.first_day) else {
        return Ok(today.first_of_month());
    };

    // A customer's first plan begins with the first day that is not billed.
    if !first.has_plans {
        let imported = sqlx::query_scalar(
            "SELECT min(t.day) FROM typed_meters t JOIN sites s ON s.key = t.site WHERE s.customer = $1 AND t.opening = 1 AND t.locked = 0",
        );
        let imported: Option<String> = imported.bind(customer.key).fetch_one(&mut *db).await?;
        let unbilled = imported.and_then(|day| day.parse::<Date>().ok()?.tomorrow().ok());
        return Ok(unbilled.map_or(first.first_day, |day| day.min(first.first_day)));
    }

    // A later plan begins with the present month of the running period.
    let running = periods.iter().filter(|open| now <= open.period.to).map(|open| open.first_day).min();
    let running = running.unwrap_or(today.first_of_month());
    let months = (0..MAX_PERIOD_MONTHS).map(|later| running.saturating_add(later.months()));
    Ok(months.take_while(|day| *day <= today).last().unwrap_or(running))
}

/// Whether a customer in scope has a plan or a priced bill.
pub(crate) async fn has_prices(store: &AdminStore) -> Result<bool, AdminStoreError> {
    let any = sqlx::query(store.scoped(
        "SELECT c.key FROM customers c WHERE EXISTS (SELECT 1 FROM price_plans p WHERE p.customer = c.key)
             OR EXISTS (SELECT 1 FROM bill_prices b WHERE b.customer = c.key) LIMIT 1",
    ));
    Ok(any.fetch_optional(&store.read).await?.is_some())
}

/// The plans, cost centres and links of each customer in scope that has a machine's plan or a cost centre, by customer
/// name.
pub(super) async fn plans_by_customer(
    store: &AdminStore,
) -> Result<BTreeMap<String, CustomerPlans>, sqlx::Error> {
    let mut db = store.read.acquire().await?;
    let customers = sqlx::query_as::<_, (CustomerKey, String)>(store.scoped(
        "SELECT key, name FROM customers
         WHERE key IN (SELECT customer FROM price_plans WHERE machine <> '' UNION SELECT customer FROM cost_centres)",
    ));

    let mut plans = BTreeMap::new();
    for (key, name) in customers.fetch_all(&mut *db).await? {
        plans.insert(name, CustomerPlans::load(&mut db, key).await?);
    }
    Ok(plans)
}

/// The plans in scope, by customer, machine and first day.
pub async fn price_plans(store: &AdminStore) -> Result<Vec<PricePlanLine>, AdminStoreError> {
    let rows = sqlx::query_as(store.scoped(
        "SELECT p.id, c.name, p.machine, p.first_day, p.last_day, p.terms FROM price_plans p JOIN customers c ON c.key = p.customer
         ORDER BY c.folded, p.machine, p.first_day",
    ));
    let rows: Vec<(String, String, String, String, Option<String>, String)> =
        rows.fetch_all(&store.read).await?;

    let mut names = BTreeMap::new();
    let mut successors = BTreeMap::<(String, String), Vec<String>>::new();
    let has_machine_plans = rows.iter().any(|(_, _, machine, ..)| !machine.is_empty());
    if has_machine_plans {
        let customers = plans_by_customer(store).await?;
        for machine in machines(&ListScope::new(store, None)).await? {
            let plan =
                customers.get(&machine.customer).and_then(|plans| plans.plan_on(&machine.id, Date::MAX));
            if let Some(owner) = plan.and_then(|(key, _)| key.owner)
                && machine.managed
                && owner != machine.id
            {
                let key = (machine.customer.clone(), owner.to_owned());
                successors.entry(key).or_default().push(machine_name(&machine));
            }
            names.insert((machine.customer.clone(), machine.id.clone()), machine_name(&machine));
        }
    }

    let mut lines = Vec::new();
    for (id, customer, machine, first_day, last_day, terms) in rows {
        let key = (customer.clone(), machine.clone());
        let machine_name = names.get(&key).cloned();
        let successors = successors.get(&key).cloned().unwrap_or_default();
        let machine = Some(machine).filter(|machine| !machine.is_empty());
        lines.push(PricePlanLine {
            id,
            customer,
            machine,
            machine_name,
            successors,
            first_day,
            last_day,
            terms: decode_terms(&terms)?,
        });
    }
    Ok(lines)
}

/// Refuses a change after which an open adjustment in money would have another currency than `currency`, or none.
async fn require_currency_of_adjustments(
    db: &mut AnyConnection,
    customer: &CustomerLine,
    currency: &str,
) -> Result<(), ActionError> {
    let open = sqlx::query(
        "SELECT 1 FROM adjustments a JOIN sites s ON s.key = a.site WHERE s.customer = $1 AND a.period_ms >= s.ended_ms
         GROUP BY a.site, a.device HAVING sum(a.amount) <> 0",
    );
    let has_amounts = open.bind(customer.key).fetch_optional(&mut *db).await?.is_some();

    if has_amounts && CustomerPlans::load(db, customer.key).await?.currency != currency {
        let why = format!(
            "an open bill of {} has a credit or a charge in {currency}: keep a plan in that currency until the bill is final",
            customer.name
        );
        return Err(ActionError::conflict(why).in_field("currency"));
    }
    Ok(())
}

/// Refuses a plan in `currency` if the customer has plans in another one, apart from the plan that it replaces.
async fn require_one_currency(
    db: &mut AnyConnection,
    customer: &CustomerLine,
    machine_id: &str,
    first_day: Date,
    currency: &str,
) -> Result<(), ActionError> {
    let other = sqlx::query_scalar(
        "SELECT terms FROM price_plans WHERE customer = $1 AND NOT (machine = $2 AND first_day = $3) LIMIT 1",
    );
    let other: Option<String> =
        other.bind(customer.key).bind(machine_id).bind(first_day.to_string()).fetch_optional(db).await?;

    if let Some(other) = other.as_deref().map(decode_terms).transpose()?
        && other.currency != currency
    {
        let why = format!(
            "the plans of {} are in {}: use that currency, or remove them first",
            customer.name, other.currency
        );
        return Err(ActionError::conflict(why).in_field("currency"));
    }
    Ok(())
}

/// The last day of a new plan as it is stored, if it has one.
fn checked_last_day(
    new: &NewPricePlan,
    customer: &CustomerLine,
    first_day: Date,
    now: Millis,
) -> Result<Option<String>, ActionError> {
    let Some(text) = &new.last_day else { return Ok(None) };
    let last_day = period::parse_day(text, &customer.zone, now)
        .map_err(|why| ActionError::invalid_field("last_day", why))?;

    if new.machine.is_none() {
        let why = "only the plan of one machine has a last day: name it, or add the next plan";
        return Err(ActionError::invalid_field("last_day", why));
    }
    if last_day < first_day {
        let why = "the last day is before the first: choose a later one";
        return Err(ActionError::invalid_field("last_day", why));
    }
    Ok(Some(last_day.to_string()))
}

/// Saves a plan, which prices the open periods from its first day on.
pub async fn save_plan(
    store: &AdminStore,
    new: &NewPricePlan,
    now: Millis,
) -> Result<SavedPricePlan, ActionError> {
    let customer = store.customer(&new.customer).await?;
    let terms = checked(&new.terms, new.machine.is_some())?;
    let machine = match &new.machine {
        Some(wanted) => {
            Some(find_machine(&customer_machines(store, &customer.name).await?, &customer.name, wanted)?)
        }
        None => None,
    };
    let first_day = match &new.first_day {
        Some(text) => period::parse_day(text, &customer.zone, now)
            .map_err(|why| ActionError::invalid_field("first_day", why))?,
        None => default_first_day(store, &customer, now).await?,
    };
    let last_day = checked_last_day(new, &customer, first_day, now)?;
    let machine_id = machine.as_ref().map(|machine| machine.id.clone()).unwrap_or_default();
    let new_id = secret::random_word(12).map_err(AdminStoreError::Random)?;

    let mut bills = BillChange::begin(store, &|site| site.is_paid_by(customer.key), now).await?;
    let tx = &mut bills.tx;
    let old_currency = CustomerPlans::load(tx, customer.key).await?.currency;
    require_one_currency(tx, &customer, &machine_id, first_day, &terms.currency).await?;

    let put = sqlx::query_scalar(
        "INSERT INTO price_plans (id, customer, machine, first_day, last_day, terms) VALUES ($1, $2, $3, $4, $5, $6)
         ON CONFLICT (customer, machine, first_day) DO UPDATE SET last_day = excluded.last_day, terms = excluded.terms RETURNING id",
    );
    let put = put.bind(new_id).bind(customer.key).bind(&machine_id).bind(first_day.to_string());
    let put = put.bind(last_day.as_deref());
    let id: String = put.bind(serde_json::json!(terms).to_string()).fetch_one(&mut **tx).await?;
    require_currency_of_adjustments(tx, &customer, &old_currency).await?;

    let line = PricePlanLine {
        id,
        customer: customer.name,
        machine_name: machine.as_ref().map(machine_name),
        successors: Vec::new(),
        machine: machine.map(|machine| machine.id),
        first_day: first_day.to_string(),
        last_day,
        terms,
    };
    let detail = &line.describe();
    let concerns = &CustomerScope::one(customer.key);
    store.audit_in(tx, AuditEvent { action: "price.set", target: &line.customer, detail, concerns }).await?;

    Ok(SavedPricePlan { plan: line, effects: bills.finish(new.preview).await? })
}

impl PricePlanLine {
    /// The machines that the plan is for, as a text for users.
    pub fn subject(&self) -> &str {
        match (&self.machine_name, &self.machine) {
            (Some(name), _) => name,
            (None, Some(_)) => "A former machine",
            (None, None) if self.terms.shared => "All machines together",
            (None, None) => "Each machine",
        }
    }

    /// `1 Dec 2026`, or `1 Dec 2026 to 15 Jan 2027`.
    pub fn days(&self) -> String {
        let days = std::iter::once(&self.first_day).chain(&self.last_day).filter_map(|day| day.parse().ok());
        days.map(quire_web::date::civil).collect::<Vec<_>>().join(" to ")
    }

    fn describe(&self) -> String {
        let PlanTerms { currency, base_fee, mono, color, .. } = &self.terms;
        let subject = self.subject();
        let mono = mono.describe();
        let color = color.describe();

        format!("{subject} from {}: base fee {base_fee} {currency}, mono {mono}, colour {color}", self.days())
    }
}

/// Removes a plan. Final bills keep its prices.
pub async fn remove_plan(store: &AdminStore, customer: &str, id: &str) -> Result<(), ActionError> {
    let customer = store.customer(customer).await?;
    let line =
        price_plans(store).await?.into_iter().find(|plan| plan.id == id && plan.customer == customer.name);
    let line =
        line.ok_or_else(|| ActionError::NotFound(format!("{} has no such price plan", customer.name)))?;

    let mut tx = store.begin().await?;
    lock_billing(&mut tx).await?;
    // This marks the stored totals of its open bills as invalid.
    for site in every_site(store, &mut tx).await? {
        if site.is_paid_by(customer.key) {
            lock_site(&mut tx, site.key).await?;
        }
    }
    sqlx::query("DELETE FROM price_plans WHERE id = $1").bind(&line.id).execute(&mut *tx).await?;
    require_currency_of_adjustments(&mut tx, &customer, &line.terms.currency).await?;

    let detail = &line.describe();
    let concerns = &CustomerScope::one(customer.key);
    let event = AuditEvent { action: "price.remove", target: &line.customer, detail, concerns };
    store.audit_in(&mut tx, event).await?;
    Ok(tx.commit().await?)
}
