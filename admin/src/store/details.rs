//! The account number, address, contacts and notes of customers and sites.

use std::collections::BTreeMap;

use quire_proto::id::Millis;
use quire_proto::input::normalize_name;
use serde::{Deserialize, Serialize};
use sqlx::{Any, AssertSqlSafe, Decode, Encode, Transaction, Type};
use utoipa::ToSchema;

use crate::database::AdminStoreError;
use crate::model::{ActionError, CustomerKey, SiteKey};
use crate::store::AdminStore;
use crate::store::audit::AuditEvent;
use crate::store::scope::CustomerScope;

pub(crate) const MAX_CONTACTS: usize = 20;

/// A person at a customer.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ContactPerson {
    pub name: Option<String>,
    pub email: Option<String>,
    pub phone: Option<String>,
}

/// What the dealer records about a customer or a site.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct AccountDetails {
    /// Its number in the accounting system.
    pub account_number: Option<String>,
    /// The postal address, in one or more lines.
    pub address: Option<String>,
    /// The first one is the main contact.
    #[serde(default)]
    pub contacts: Vec<ContactPerson>,
    /// For the dealer's staff. Viewers do not get them.
    pub notes: Option<String>,
}

/// Trims a text and checks its size; `None` if it is empty.
fn checked_text(
    field: &str,
    what: &str,
    text: Option<String>,
    max_lines: usize,
    max_chars: usize,
) -> Result<Option<String>, ActionError> {
    let lines: Vec<String> = text
        .unwrap_or_default()
        .trim()
        .lines()
        .map(|line| normalize_name(&line.replace('\t', " ")))
        .collect();
    let text = lines.join("\n");

    if lines.len() > max_lines
        || text.chars().count() > max_chars
        || lines.iter().any(|line| line.contains(char::is_control))
    {
        let lines = if max_lines == 1 { "one line".to_owned() } else { format!("{max_lines} lines") };
        let why = format!("{what} can have at most {lines} and {max_chars} printable characters");
        return Err(ActionError::invalid_field(field, why));
    }

    Ok(Some(text).filter(|text| !text.is_empty()))
}

impl ContactPerson {
    /// `number` is the place of the contact in its list, from 1.
    fn checked(self, number: usize) -> Result<Self, ActionError> {
        let field = |name: &str| format!("{name}-{number}");
        // The error quotes the text, because there may be several contacts.
        let one_line = |name: &str, what, text: Option<String>, max_chars| {
            checked_text(&field(name), what, text.clone(), 1, max_chars)
                .map_err(|error| error.quoting(&text.unwrap_or_default()))
        };

        let email = one_line("email", "an email address", self.email, 254)?;
        if let Some(email) = email.as_ref().filter(|email| email.parse::<lettre::Address>().is_err()) {
            let why =
                format!("`{email}` is not an email address: write one address, such as name@example.com");
            return Err(ActionError::invalid_field(&field("email"), why));
        }

        let name = one_line("contact", "a contact's name", self.name, 100)?;
        Ok(ContactPerson { name, email, phone: one_line("phone", "a phone number", self.phone, 64)? })
    }
}

impl AccountDetails {
    /// Normalises the texts, drops empty contacts, and checks the limits.
    pub(crate) fn checked(self) -> Result<Self, ActionError> {
        let contacts = self.contacts.into_iter().zip(1..).map(|(contact, number)| contact.checked(number));
        let mut contacts = contacts.collect::<Result<Vec<_>, _>>()?;
        contacts.retain(|contact| *contact != ContactPerson::default());
        if contacts.len() > MAX_CONTACTS {
            let why = format!("a customer or a site can have at most {MAX_CONTACTS} contacts");
            return Err(ActionError::invalid_field(&format!("contact-{}", MAX_CONTACTS + 1), why));
        }

        Ok(AccountDetails {
            account_number: checked_text("account_number", "an account number", self.account_number, 1, 64)?,
            address: checked_text("address", "an address", self.address, 8, 400)?,
            contacts,
            notes: checked_text("notes", "notes", self.notes, 100, 4000)?,
        })
    }
}

/// The key of a row that has details.
pub(crate) trait DetailsOwner:
    Copy + Default + Ord + Send + Unpin + Type<Any> + for<'q> Encode<'q, Any> + for<'r> Decode<'r, Any> + 'static
{
    const TABLE: &'static str;
}

impl DetailsOwner for CustomerKey {
    const TABLE: &'static str = "customers";
}

impl DetailsOwner for SiteKey {
    const TABLE: &'static str = "sites";
}

/// Replaces the details of a row with checked ones.
pub(crate) async fn write_details<K: DetailsOwner>(
    tx: &mut Transaction<'_, Any>,
    key: K,
    details: &AccountDetails,
) -> Result<(), sqlx::Error> {
    let contacts =
        if details.contacts.is_empty() { None } else { serde_json::to_string(&details.contacts).ok() };

    let sql = format!(
        "UPDATE {} SET account_number = $1, address = $2, contacts = $3, notes = $4 WHERE key = $5",
        K::TABLE
    );
    sqlx::query(AssertSqlSafe(sql))
        .bind(details.account_number.clone())
        .bind(details.address.clone())
        .bind(contacts)
        .bind(details.notes.clone())
        .bind(key)
        .execute(&mut **tx)
        .await?;
    Ok(())
}

impl AdminStore {
    /// The details in scope by key: all, or those of one row.
    pub(crate) async fn details<K: DetailsOwner>(
        &self,
        key: Option<K>,
    ) -> Result<BTreeMap<K, AccountDetails>, AdminStoreError> {
        type Row<K> = (K, Option<String>, Option<String>, Option<String>, Option<String>);
        let sql = format!(
            "SELECT key, account_number, address, contacts, notes FROM {} WHERE $1 IN (0, key)",
            K::TABLE
        );
        let rows: Vec<Row<K>> =
            sqlx::query_as(self.scoped(sql)).bind(key.unwrap_or_default()).fetch_all(&self.read).await?;

        let entry = |(key, account_number, address, contacts, notes): Row<K>| {
            let contacts = contacts.and_then(|json| serde_json::from_str(&json).ok()).unwrap_or_default();
            (key, AccountDetails { account_number, address, contacts, notes })
        };
        Ok(rows.into_iter().map(entry).collect())
    }

    /// The details of each site in scope by key, without notes. A site that has no account number, address or contacts
    /// gets those of its customer.
    pub async fn effective_site_details(&self) -> Result<BTreeMap<SiteKey, AccountDetails>, AdminStoreError> {
        let customers = self.details::<CustomerKey>(None).await?;
        let mut sites = self.details::<SiteKey>(None).await?;
        let owners: Vec<(SiteKey, CustomerKey)> =
            sqlx::query_as(self.scoped("SELECT key, customer FROM sites")).fetch_all(&self.read).await?;

        let effective = |(key, customer): (SiteKey, CustomerKey)| {
            let site = sites.remove(&key)?;
            let customer = customers.get(&customer)?.clone();
            let details = AccountDetails {
                account_number: site.account_number.or(customer.account_number),
                address: site.address.or(customer.address),
                contacts: if site.contacts.is_empty() { customer.contacts } else { site.contacts },
                notes: None,
            };
            Some((key, details))
        };
        Ok(owners.into_iter().filter_map(effective).collect())
    }

    /// The details of a customer in scope.
    pub async fn customer_details(&self, name: &str) -> Result<AccountDetails, ActionError> {
        let key = self.customer(name).await?.key;
        Ok(self.details(Some(key)).await?.remove(&key).unwrap_or_default())
    }

    /// The details of a site in scope, without those of its customer.
    pub async fn site_details(&self, name: &str, now: Millis) -> Result<AccountDetails, ActionError> {
        let key = self.site(name, now).await?.key;
        Ok(self.details(Some(key)).await?.remove(&key).unwrap_or_default())
    }

    /// Replaces the details of a customer in scope.
    pub async fn set_customer_details(&self, name: &str, details: AccountDetails) -> Result<(), ActionError> {
        let customer = self.customer(name).await?;
        let details = details.checked()?;

        let mut tx = self.begin().await?;
        write_details(&mut tx, customer.key, &details).await?;
        let concerns = &CustomerScope::one(customer.key);
        let event = AuditEvent { action: "customer.details", target: &customer.name, detail: "", concerns };
        self.audit_in(&mut tx, event).await?;
        Ok(tx.commit().await?)
    }

    /// Replaces the details of a site in scope.
    pub async fn set_site_details(
        &self,
        name: &str,
        details: AccountDetails,
        now: Millis,
    ) -> Result<(), ActionError> {
        let key = self.site(name, now).await?.key;
        let details = details.checked()?;

        let mut tx = self.begin().await?;
        write_details(&mut tx, key, &details).await?;
        self.audit_site_in(&mut tx, key, "site.details", "").await?;
        Ok(tx.commit().await?)
    }
}
