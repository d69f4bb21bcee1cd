//! The customers and sites of an import: those in scope, and those that the file adds.

use std::collections::HashMap;

use jiff::tz::TimeZone;
use quire_proto::input::{fold_word, same_name};

use crate::database::{AdminStoreError, fold_case};
use crate::import::contacts::contacts_of;
use crate::import::rows::RowGroup;
use crate::model::{CustomerKey, SiteKey};
use crate::sheet::SheetColumn;
use crate::sheet::values::check_identifier;
use crate::store::AdminStore;
use crate::store::customers::checked_name;
use crate::store::details::{AccountDetails, ContactPerson, MAX_CONTACTS};

/// Limit on the customers and sites that one import adds. Further rows are not used.
const MAX_NEW_PLACES: usize = 10_000;

/// A customer or a site, with a key of type `K`.
#[derive(Clone, Default)]
pub(super) struct ImportPlace<K> {
    /// `None` until it is stored. For a site, the key of its latest registration.
    pub(super) key: Option<K>,
    /// For a site, the name within its customer.
    pub(super) name: String,
    /// For a site, the index of its customer.
    pub(super) customer: usize,
    /// The contract has ended, or the site is revoked.
    is_closed: bool,
    zone: Option<TimeZone>,
    pub(super) details: AccountDetails,
    pub(super) has_new_details: bool,
    /// The rows that gave the account number, the address and the notes.
    given_in: [Option<String>; 3],
}

/// An edited copy of a place. It is kept only if the whole row can be used.
pub(super) struct PlaceDraft<K> {
    /// `None` for a place that this row adds.
    pub(super) index: Option<usize>,
    pub(super) place: ImportPlace<K>,
    changes: Vec<String>,
}

impl<K: Clone + Default> PlaceDraft<K> {
    fn of(places: &[ImportPlace<K>], index: usize) -> Self {
        PlaceDraft { index: Some(index), place: places[index].clone(), changes: Vec::new() }
    }

    fn new(what: &str, name: &str) -> Result<Self, String> {
        let name = checked_name(what, name).map_err(|error| error.to_string())?;
        Ok(PlaceDraft {
            index: None,
            place: ImportPlace { name, ..ImportPlace::default() },
            changes: vec![format!("new {what}")],
        })
    }

    /// Merges the values that a row gives. Contacts are added; other values must agree with those of earlier rows.
    /// Returns whether there was room for all contacts.
    fn merge(&mut self, account: Option<&str>, given: AccountDetails, row: &str) -> Result<bool, String> {
        let changes_before = self.changes.len();
        self.merge_fields(account, given.address, given.notes, row)?;
        let has_room = self.merge_contacts(given.contacts);

        if self.changes.len() > changes_before {
            let details = std::mem::take(&mut self.place.details);
            self.place.details = details.checked().map_err(|error| error.to_string())?;
            self.place.has_new_details = true;
        }
        Ok(has_room)
    }

    /// The first row that gives a value sets it. A later row that gives a different one is an error.
    fn merge_fields(
        &mut self,
        account: Option<&str>,
        address: Option<String>,
        notes: Option<String>,
        row: &str,
    ) -> Result<(), String> {
        let ImportPlace { name, details, given_in, .. } = &mut self.place;
        let stored = details.account_number.as_deref();
        let account = account.map(|text| check_identifier("account number", text, stored).map(str::to_owned));
        let fields = [
            ("account number", &mut details.account_number, account.transpose()?),
            ("address", &mut details.address, address),
            ("notes", &mut details.notes, notes),
        ];

        for ((what, own, value), first_row) in fields.into_iter().zip(given_in) {
            let Some(value) = value else { continue };
            if let Some(first) = first_row.as_deref() {
                let differs =
                    own.as_deref().is_some_and(|own| own != value && fold_word(own) != fold_word(&value));
                if differs {
                    return Err(format!(
                        "the row disagrees with {first} on the {what} of `{name}`: correct one"
                    ));
                }
                continue;
            }

            *first_row = Some(row.to_owned());
            if own.as_ref() != Some(&value) {
                self.changes.push(format!("{what} {}", value.replace('\n', ", ")));
                *own = Some(value);
            }
        }
        Ok(())
    }

    /// Adds the contacts that the place does not have yet. Returns whether there was room for all of them.
    fn merge_contacts(&mut self, given: Vec<ContactPerson>) -> bool {
        let contacts = &mut self.place.details.contacts;
        let mut has_room = true;
        for contact in given {
            if contacts.iter().any(|own| covers_contact(own, &contact)) {
                continue;
            }
            if contacts.len() >= MAX_CONTACTS {
                has_room = false;
                continue;
            }

            let parts: Vec<&str> = [&contact.name, &contact.email, &contact.phone]
                .into_iter()
                .filter_map(Option::as_deref)
                .collect();
            self.changes.push(format!("contact {}", parts.join(", ")));
            contacts.push(contact);
        }
        has_room
    }

    /// Writes the draft into `places`, appends its changes to `changes`, and returns its index.
    fn keep(self, places: &mut Vec<ImportPlace<K>>, changes: &mut Vec<String>) -> usize {
        changes.extend(self.changes);
        match self.index {
            Some(index) => places[index] = self.place,
            None => places.push(self.place),
        }
        self.index.unwrap_or(places.len() - 1)
    }
}

/// Whether the contact `own` already has every value of `given`.
fn covers_contact(own: &ContactPerson, given: &ContactPerson) -> bool {
    let covers = |own: &Option<String>, given: &Option<String>| {
        given.as_ref().is_none_or(|given| own.as_ref().is_some_and(|own| same_name(own, given)))
    };
    covers(&own.name, &given.name) && covers(&own.email, &given.email) && covers(&own.phone, &given.phone)
}

/// The customer and the site of a row.
pub(super) struct RowPlace {
    customer: PlaceDraft<CustomerKey>,
    pub(super) site: Option<PlaceDraft<SiteKey>>,
    /// False if a contact, an email address or a phone number is left out.
    pub(super) has_all_contacts: bool,
}

/// All customers and sites, indexed by their names in lower case.
pub(super) struct ImportPlaces {
    pub(super) customers: Vec<ImportPlace<CustomerKey>>,
    pub(super) sites: Vec<ImportPlace<SiteKey>>,
    customer_names: HashMap<String, usize>,
    site_names: HashMap<String, Vec<usize>>,
    /// Maps the key of each registration to the index of its site.
    registrations: HashMap<SiteKey, usize>,
    zone: TimeZone,
    may_add_customers: bool,
    /// How many customers and sites the import has added so far.
    added: usize,
}

impl ImportPlaces {
    pub(super) async fn load(store: &AdminStore) -> Result<Self, AdminStoreError> {
        let mut details = store.details::<CustomerKey>(None).await?;
        let mut customers = Vec::new();
        for line in store.customers().await? {
            customers.push(ImportPlace {
                key: Some(line.key),
                name: line.name,
                is_closed: line.ends_at.is_some(),
                zone: Some(line.zone),
                details: details.remove(&line.key).unwrap_or_default(),
                ..ImportPlace::default()
            });
        }

        let mut places = ImportPlaces {
            customer_names: customers.iter().map(|customer| fold_case(&customer.name)).zip(0..).collect(),
            customers,
            sites: Vec::new(),
            site_names: HashMap::new(),
            registrations: HashMap::new(),
            zone: store.zone(),
            may_add_customers: store.is_unrestricted(),
            added: 0,
        };
        places.load_sites(store).await?;
        Ok(places)
    }

    /// Loads the sites of `self.customers`. Registrations with the same customer and name are one site, which the latest
    /// of them describes.
    async fn load_sites(&mut self, store: &AdminStore) -> Result<(), AdminStoreError> {
        let mut details = store.details::<SiteKey>(None).await?;
        let rows = store.scoped("SELECT key, customer, folded, coalesce(short_name, name), revoked_at_ms FROM sites ORDER BY key DESC");
        let rows: Vec<(SiteKey, CustomerKey, String, String, Option<i64>)> =
            sqlx::query_as(rows).fetch_all(&store.read).await?;

        for (key, owner, folded, name, revoked) in rows {
            let Some(customer) = self.customers.iter().position(|customer| customer.key == Some(owner))
            else {
                continue;
            };
            if let Some(index) = self.site_named(customer, &folded) {
                self.registrations.insert(key, index);
                continue;
            }

            let index = self.sites.len();
            self.registrations.insert(key, index);
            let short = fold_case(&name);
            if short != folded {
                self.site_names.entry(short).or_default().push(index);
            }
            self.site_names.entry(folded).or_default().push(index);
            self.sites.push(ImportPlace {
                key: Some(key),
                name,
                customer,
                is_closed: revoked.is_some(),
                details: details.remove(&key).unwrap_or_default(),
                ..ImportPlace::default()
            });
        }
        Ok(())
    }

    /// The site to which a registration belongs.
    pub(super) fn site_of(&self, registration: SiteKey) -> Option<usize> {
        self.registrations.get(&registration).copied()
    }

    /// How messages name a site.
    pub(super) fn describe(&self, site: usize) -> String {
        format!("`{}` of `{}`", self.sites[site].name, self.customers[self.sites[site].customer].name)
    }

    /// The time zone of a row's dates.
    pub(super) fn zone<'a>(&'a self, place: &'a RowPlace) -> &'a TimeZone {
        place.customer.place.zone.as_ref().unwrap_or(&self.zone)
    }

    fn sites_named(&self, name: &str) -> &[usize] {
        self.site_names.get(&fold_case(name)).map_or(&[], Vec::as_slice)
    }

    fn site_named(&self, customer: usize, name: &str) -> Option<usize> {
        self.sites_named(name).iter().copied().find(|site| self.sites[*site].customer == customer)
    }

    /// The customer that the rows name, or else the owner of the site `current` or of the only site with the rows' site name.
    fn find_customer(
        &self,
        rows: RowGroup<'_>,
        current: Option<usize>,
    ) -> Result<PlaceDraft<CustomerKey>, String> {
        if let Some(name) = rows.value(SheetColumn::Customer)? {
            return match self.customer_names.get(&fold_case(name)) {
                Some(index) => Ok(PlaceDraft::of(&self.customers, *index)),
                None if self.may_add_customers => PlaceDraft::new("customer", name),
                None => Err(format!(
                    "you have no customer `{name}`, and only an admin of all customers can add one"
                )),
            };
        }

        let named = rows.value(SheetColumn::Site)?.map_or(&[][..], |name| self.sites_named(name));
        // If the file has a customer column, an empty cell may mean "as above", so the site's name must not decide.
        let only = match named {
            [only] if !rows.has(SheetColumn::Customer) => Some(*only),
            _ => None,
        };
        let site = current.or(only).ok_or("the row names no customer: enter it in a column `Customer`")?;
        Ok(PlaceDraft::of(&self.customers, self.sites[site].customer))
    }

    /// The site of a machine whose row names none: its current site, the customer's only site, or a new one with the
    /// customer's name.
    fn implied_site(
        &self,
        rows: RowGroup<'_>,
        customer: &PlaceDraft<CustomerKey>,
        current: Option<usize>,
    ) -> Result<PlaceDraft<SiteKey>, String> {
        let is_own = |site: &usize| Some(self.sites[*site].customer) == customer.index;
        if let Some(site) = current.filter(is_own) {
            return Ok(PlaceDraft::of(&self.sites, site));
        }

        let mut own = (0..self.sites.len()).filter(|site| is_own(site) && !self.sites[*site].is_closed);
        match (own.next(), own.next()) {
            (None, _) => self.named_site(customer, &customer.place.name),
            (Some(only), None) => Ok(PlaceDraft::of(&self.sites, only)),
            _ => {
                let fix = if rows.has(SheetColumn::Site) { "enter one" } else { "add a column `Site`" };
                Err(format!("the row names no site, and `{}` has several: {fix}", customer.place.name))
            }
        }
    }

    fn named_site(
        &self,
        customer: &PlaceDraft<CustomerKey>,
        name: &str,
    ) -> Result<PlaceDraft<SiteKey>, String> {
        match customer.index.and_then(|customer| self.site_named(customer, name)) {
            Some(site) => Ok(PlaceDraft::of(&self.sites, site)),
            None => PlaceDraft::new("site", name),
        }
    }

    /// Drafts the customer and the site of some rows, with their details. `current` is the site at which their machine
    /// is stored.
    pub(super) fn draft(
        &self,
        rows: RowGroup<'_>,
        is_machine: bool,
        current: Option<usize>,
    ) -> Result<RowPlace, String> {
        let mut customer = self.find_customer(rows, current)?;
        let named = rows.value(SheetColumn::Site)?;
        if customer.place.is_closed {
            return Err(format!(
                "the contract of `{}` is ended: resume it on the customer's page first",
                customer.place.name
            ));
        }

        let site_account = rows.value(SheetColumn::SiteAccountNumber)?;
        let mut site = match named {
            Some(name) => Some(self.named_site(&customer, name)?),
            None if is_machine || site_account.is_some() => {
                Some(self.implied_site(rows, &customer, current)?)
            }
            None => None,
        };
        if self.added >= MAX_NEW_PLACES && site.as_ref().map_or(customer.index, |site| site.index).is_none() {
            return Err(format!(
                "one import adds at most {MAX_NEW_PLACES} customers and sites: check the columns, or import the file again"
            ));
        }

        let mut details = rows.details()?;
        let row = rows.0[0].place();
        let mut has_all_contacts = true;
        for own in rows.0 {
            let (contacts, is_complete) = contacts_of(own);
            details.contacts.extend(contacts);
            has_all_contacts &= is_complete;
        }

        if let Some(site) = &mut site {
            if site.place.is_closed {
                return Err(format!("the site `{}` is revoked: add it again first", site.place.name));
            }
            // The details belong to the site if the rows name one, and to the customer otherwise.
            let site_details =
                if named.is_some() { std::mem::take(&mut details) } else { AccountDetails::default() };
            has_all_contacts &= site.merge(site_account, site_details, &row)?;
        }
        has_all_contacts &= customer.merge(rows.value(SheetColumn::AccountNumber)?, details, &row)?;
        Ok(RowPlace { customer, site, has_all_contacts })
    }

    /// Keeps a draft, and adds its changes to `changes`. Returns the index of its site.
    pub(super) fn keep(&mut self, place: RowPlace, changes: &mut Vec<String>) -> Option<usize> {
        let RowPlace { customer, site, .. } = place;
        if customer.index.is_none() {
            self.customer_names.insert(fold_case(&customer.place.name), self.customers.len());
            self.added += 1;
        }
        let customer = customer.keep(&mut self.customers, changes);

        let mut site = site?;
        if site.index.is_none() {
            self.site_names.entry(fold_case(&site.place.name)).or_default().push(self.sites.len());
            self.added += 1;
        }
        site.place.customer = customer;
        Some(site.keep(&mut self.sites, changes))
    }

    /// Notes on customers that share an account number or differ only in punctuation.
    pub(super) fn possible_duplicates(&self) -> Vec<String> {
        let mut by_name = HashMap::new();
        let mut by_account = HashMap::<&str, &ImportPlace<CustomerKey>>::new();
        let mut notes = Vec::new();

        for customer in &self.customers {
            if let Some(other) = by_name.insert(fold_word(&customer.name), &customer.name)
                && customer.key.is_none()
            {
                notes.push(format!(
                    "`{other}` and `{}` are nearly the same name: are they one customer?",
                    customer.name
                ));
            }

            if let Some(number) = &customer.details.account_number
                && let Some(other) = by_account.insert(number, customer)
                && (customer.has_new_details || other.has_new_details)
            {
                notes.push(format!(
                    "`{}` and `{}` both have the account number `{number}`: are they one customer?",
                    other.name, customer.name
                ));
            }
        }
        notes
    }
}
