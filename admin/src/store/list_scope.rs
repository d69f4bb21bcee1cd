//! The resolved filters from which every list query starts.
//!
//! The filter by customer works by narrowing the customer scope. A list then has the rows that a user of that one
//! customer would see, and also the past of its sold sites, as far as the caller may see that.

use std::collections::HashSet;
use std::sync::Arc;

use serde::Serialize;

use crate::database::{AdminStoreError, SqlConditions, fold_case};
use crate::list::{ListFilter, ManagedFilter};
use crate::model::{ActionError, CustomerKey};
use crate::store::AdminStore;
use crate::store::scope::CustomerScope;
use crate::store::sites::CURRENT_SITES_SQL;

/// What a list may show.
#[derive(Clone, Debug)]
pub struct ListScope {
    /// Restricted to the chosen customer.
    pub store: AdminStore,
    /// The caller's own handle, for a list that must see who owns a site now.
    pub caller: AdminStore,
    /// The key of the chosen customer.
    pub customer: Option<CustomerKey>,
    pub site: Option<String>,
    /// `None` leaves the choice to the list.
    pub managed: Option<ManagedFilter>,
}

impl ListScope {
    /// Everything that a handle sees, or only one site's rows.
    pub fn new(store: &AdminStore, site: Option<&str>) -> Self {
        ListScope {
            store: store.clone(),
            caller: store.clone(),
            customer: None,
            site: site.map(str::to_owned),
            managed: None,
        }
    }

    /// Resolves a user's filter. Fails with [`ActionError::NotFound`] for a site or a customer that the handle does
    /// not see.
    pub async fn of(store: &AdminStore, filter: &ListFilter) -> Result<Self, ActionError> {
        let site = filter.site.as_deref();
        if let Some(site) = site
            && !store.knows_site(site).await?
        {
            return Err(ActionError::no_site(site));
        }

        let mut scope = ListScope { managed: filter.managed, ..ListScope::new(store, site) };
        if let Some(name) = &filter.customer {
            let key = store.customer(name).await?.key;
            scope.store.scope = Arc::new(CustomerScope::one(key));
            scope.customer = Some(key);
        }
        Ok(scope)
    }

    /// The conditions of this scope. `site` is the SQL expression for a row's site key, and `managed` the one that is
    /// 1 for a managed device and 0 otherwise. The statement must go through [`AdminStore::scoped`] and join `sites`.
    pub(crate) fn conditions(&self, site: &str, managed: &str) -> SqlConditions {
        let mut conditions = self.site_conditions(site);
        self.managed.unwrap_or_default().narrow(&mut conditions, managed);
        conditions
    }

    /// [`Self::conditions`] without the filter on `managed`, which the caller must apply.
    pub(crate) fn site_conditions(&self, site: &str) -> SqlConditions {
        let mut conditions = SqlConditions::new(self.store.kind);
        // A subquery, so that an index that begins with the site is used.
        let of_site = format!("{site} IN (SELECT key FROM sites WHERE folded = ?)");
        conditions.and_if(&of_site, self.site.as_deref().map(fold_case).as_deref());
        conditions
    }

    /// Filters lines that were loaded through [`Self::store`], by their JSON keys `site` and `device`.
    pub async fn keep<T: Serialize>(&self, mut lines: Vec<T>) -> Result<Vec<T>, AdminStoreError> {
        let managed = self.managed.unwrap_or_default();
        let wanted_site = self.site.as_deref().map(fold_case);
        if managed == ManagedFilter::All && wanted_site.is_none() {
            return Ok(lines);
        }

        let query = sqlx::query_as(self.store.scoped(format!(
            "SELECT s.name, e.device FROM equipment e JOIN sites s ON s.key = e.site
             WHERE e.managed = 0 AND {CURRENT_SITES_SQL}"
        )));
        let unmanaged: HashSet<(String, String)> =
            query.fetch_all(&self.store.read).await?.into_iter().collect();

        lines.retain(|line| {
            let json = serde_json::to_value(line).unwrap_or_default();
            let [site, device] = ["site", "device"].map(|key| json[key].as_str().map(str::to_owned));
            if let Some(site) = &site
                && let Some(wanted) = &wanted_site
                && fold_case(site) != *wanted
            {
                return false;
            }

            let is_managed = site.zip(device).is_none_or(|device| !unmanaged.contains(&device));
            managed.admits(is_managed)
        });
        Ok(lines)
    }
}
