//! The fields for role and customers that the forms of users and tokens share.

use clap::ValueEnum as _;
use quire_admin::database::AdminStoreError;
use quire_admin::model::ActionError;
use quire_admin::store::accounts::{AccountRights, AdminRole, GrantedCustomers};

use crate::console::AdminCaller;

/// A posted form, in which a name can repeat.
pub(crate) type PostedFields = Vec<(String, String)>;

/// The first value of a field; empty if it is missing.
pub(crate) fn field<'f>(fields: &'f PostedFields, name: &str) -> &'f str {
    fields.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
}

/// The state of the role and customer fields, which `manage/parts.html` renders.
pub(crate) struct RightsFields {
    pub(crate) role: String,
    pub(crate) all_customers: bool,
    chosen: Vec<String>,
    /// The caller's customers.
    known: Vec<String>,
    pub(crate) offers_all: bool,
}

impl RightsFields {
    /// Fills the fields from a posted form; `fields` is empty for a new form. A new form preselects the only customer
    /// of a caller who is restricted to one.
    pub(crate) async fn posted(caller: &AdminCaller, fields: &PostedFields) -> Result<Self, AdminStoreError> {
        let known: Vec<String> =
            caller.store.customers().await?.into_iter().map(|customer| customer.name).collect();
        let offers_all = caller.store.is_unrestricted();

        let chosen = if fields.is_empty() && !offers_all && known.len() == 1 {
            known.clone()
        } else {
            fields.iter().filter(|(key, _)| key == "customer").map(|(_, name)| name.clone()).collect()
        };
        let all_customers = !field(fields, "all_customers").is_empty();

        Ok(RightsFields { role: field(fields, "role").to_owned(), all_customers, chosen, known, offers_all })
    }

    /// Fills the fields with an account's current rights.
    pub(crate) fn with_rights(self, role: AdminRole, granted: &GrantedCustomers) -> Self {
        RightsFields {
            role: role.to_string(),
            all_customers: granted.all_customers,
            chosen: granted.customers.clone(),
            ..self
        }
    }

    /// Each customer, and whether it is chosen.
    pub(crate) fn customers(&self) -> Vec<(&str, bool)> {
        self.known.iter().map(|name| (name.as_str(), self.chosen.contains(name))).collect()
    }

    pub(crate) fn roles(&self) -> [(&'static str, &'static str); 3] {
        [
            ("viewer", "Viewer: reads"),
            ("operator", "Operator: also works on sites"),
            ("admin", "Admin: also manages sites and users"),
        ]
    }

    pub(crate) fn rights(&self) -> Result<AccountRights, ActionError> {
        let role = AdminRole::from_str(&self.role, true)
            .map_err(|_| ActionError::invalid_field("role", "choose a role"))?;
        if self.all_customers && !self.chosen.is_empty() {
            return Err(ActionError::invalid("choose either all customers or single ones"));
        }

        Ok(AccountRights { role, customers: (!self.all_customers).then(|| self.chosen.clone()) })
    }
}
