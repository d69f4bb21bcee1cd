//! The cost centres that users give to machines. Like a machine's plans, they belong to one customer.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::billing::calendar::lock_billing;
use crate::billing::machine::list::{MachineLine, machines};
use crate::billing::prices::lookup::CustomerPlans;
use crate::billing::prices::plans::{customer_machines, find_machine, machine_name, plans_by_customer};
use crate::database::AdminStoreError;
use crate::model::ActionError;
use crate::store::audit::AuditEvent;
use crate::store::customers::checked_name;
use crate::store::scope::CustomerScope;
use crate::store::{AdminStore, ListScope};

/// A machine and its cost centre.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct CostCentreLine {
    pub customer: String,
    pub site: String,
    /// The machine's id.
    pub machine: String,
    /// Make and model.
    pub title: String,
    pub serial: Option<String>,
    pub cost_centre: Option<String>,
}

/// The cost centre of a machine in all open periods.
#[derive(Clone, Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct CostCentreChange {
    pub customer: String,
    /// Its id, serial number or equipment ID.
    pub machine: String,
    /// Empty for none.
    pub cost_centre: String,
}

/// The machines of a list, with the cost centres that they have after all recorded replacements.
pub async fn cost_centres(scope: &ListScope) -> Result<Vec<CostCentreLine>, AdminStoreError> {
    let customers: BTreeMap<String, CustomerPlans> = plans_by_customer(&scope.store).await?;

    let mut lines = Vec::new();
    for MachineLine { id, title, serial, customer, site, .. } in machines(scope).await? {
        let cost_centre =
            customers.get(&customer).and_then(|plans| plans.cost_centre_on(&id, jiff::civil::Date::MAX));
        lines.push(CostCentreLine { customer, site, machine: id, title, serial, cost_centre });
    }
    Ok(lines)
}

/// Sets or removes the cost centres of some machines: all of them, or none. Final bills keep theirs.
pub async fn set_cost_centres(store: &AdminStore, changes: &[CostCentreChange]) -> Result<(), ActionError> {
    let mut checked = Vec::new();
    for of_customer in changes.chunk_by(|one, next| one.customer == next.customer) {
        let customer = store.customer(&of_customer[0].customer).await?;
        let machines = customer_machines(store, &customer.name).await?;

        for change in of_customer {
            let machine = find_machine(&machines, &customer.name, &change.machine)?;
            let field = format!("cost_centre-{}-{}", customer.name, machine.id);
            let name = match change.cost_centre.trim() {
                "" => String::new(),
                name => {
                    checked_name("cost centre", name).map_err(|error| error.quoting(name).in_field(&field))?
                }
            };
            checked.push((customer.clone(), machine, name));
        }
    }

    let mut tx = store.begin().await?;
    lock_billing(&mut tx).await?;
    for (customer, machine, name) in checked {
        let put = sqlx::query(
            "INSERT INTO cost_centres (customer, machine, name) VALUES ($1, $2, $3)
             ON CONFLICT (customer, machine) DO UPDATE SET name = excluded.name",
        );
        put.bind(customer.key).bind(&machine.id).bind(&name).execute(&mut *tx).await?;

        let detail = &format!("{}: {}", machine_name(&machine), if name.is_empty() { "none" } else { &name });
        let concerns = &CustomerScope::one(customer.key);
        let event = AuditEvent { action: "price.cost-centre", target: &customer.name, detail, concerns };
        store.audit_in(&mut tx, event).await?;
    }

    // An empty name is needed only to hide that of a predecessor.
    let unused =
        "DELETE FROM cost_centres WHERE name = '' AND machine NOT IN (SELECT machine FROM machine_links)";
    sqlx::query(unused).execute(&mut *tx).await?;
    Ok(tx.commit().await?)
}
