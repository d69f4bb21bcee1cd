//! The packing list: chosen supplies by delivery address and part. Nothing is stored.

use std::collections::BTreeMap;

use quire_proto::id::Millis;
use serde::Serialize;
use utoipa::ToSchema;

use crate::model::{ActionError, SiteKey};
use crate::store::AdminStore;
use crate::store::details::{AccountDetails, ContactPerson};
use crate::supplies::orders::{SupplyKey, find_supplies};
use crate::supplies::{SupplyLine, SupplyName, device_supplies};

/// What goes to one address of one customer.
#[serde_with::skip_serializing_none]
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct SupplyShipment {
    pub customer: String,
    pub account_number: Option<String>,
    /// That of the site, or else of the customer.
    pub address: Option<String>,
    /// The sites at this address, and the main contact of each.
    pub sites: Vec<String>,
    pub contacts: Vec<ContactPerson>,
    pub items: Vec<ShipmentItem>,
    #[serde(skip)]
    pub(crate) site_keys: Vec<SiteKey>,
    /// `sites` as the customer knows them.
    #[serde(skip)]
    pub short_sites: Vec<String>,
}

/// One part in a shipment.
#[serde_with::skip_serializing_none]
#[derive(Debug, Serialize, ToSchema)]
pub struct ShipmentItem {
    pub part_number: Option<String>,
    /// The description of the first supply.
    pub name: String,
    pub quantity: u32,
    /// The supplies that it replaces.
    pub supplies: Vec<SupplyLine>,
}

/// How many of one part all shipments need together.
#[serde_with::skip_serializing_none]
#[derive(Debug, Serialize, ToSchema)]
pub struct PartSum {
    pub part_number: Option<String>,
    /// The description of the first supply.
    pub name: String,
    /// The make and model, for a part without a number.
    pub model: Option<String>,
    pub quantity: u32,
}

impl PartSum {
    /// The sum as a line of a mail.
    pub fn text(&self) -> String {
        format!(
            "  {} x {}\n",
            self.quantity,
            join_known([&self.part_number, &Some(self.name.clone()), &self.model])
        )
    }
}

/// Sums shipments by part number, as a picking list for the warehouse. Parts without a number come last.
pub fn part_sums(shipments: &[SupplyShipment]) -> Vec<PartSum> {
    let mut parts: Vec<(&ShipmentItem, u32)> = Vec::new();
    for item in shipments.iter().flat_map(|shipment| &shipment.items) {
        let Some(line) = item.supplies.first() else { continue };
        match parts.iter_mut().find(|(known, _)| known.is_for(line)) {
            Some((_, quantity)) => *quantity += item.quantity,
            None => parts.push((item, item.quantity)),
        }
    }

    let mut sums = Vec::new();
    for (item, quantity) in parts {
        let model =
            item.supplies.first().filter(|_| item.part_number.is_none()).map(|line| line.place.title());
        sums.push(PartSum {
            part_number: item.part_number.clone(),
            name: item.name.clone(),
            model,
            quantity,
        });
    }
    sums.sort_by_cached_key(|sum| (sum.model.clone(), sum.part_number.clone(), sum.name.clone()));
    sums
}

/// Joins the texts that are present into one line.
fn join_known<'t>(texts: impl IntoIterator<Item = &'t Option<String>>) -> String {
    texts
        .into_iter()
        .flatten()
        .map(String::as_str)
        .collect::<Vec<_>>()
        .join(", ")
        .replace(char::is_control, " ")
}

impl ShipmentItem {
    /// Whether `line` needs the same part as this item. Kind and colour must agree too, because some devices describe all
    /// their cartridges with the number of the series. Without a part number, only the same supply of the same model is
    /// the same part.
    fn is_for(&self, line: &SupplyLine) -> bool {
        let Some(first) = self.supplies.first() else { return false };
        let one = &first.place;
        let other = &line.place;
        if one.part_number != other.part_number || one.kind != other.kind || one.color != other.color {
            return false;
        }

        one.part_number.is_some()
            || (one.model.is_some() && one.model == other.model && one.name == other.name)
    }

    /// One line for each machine that gets this part.
    pub fn machines(&self) -> Vec<String> {
        let places = self.supplies.iter().map(|line| &line.place);
        places
            .map(|place| {
                join_known([&Some(place.title()), &place.serial, &place.equipment_id, &place.location])
            })
            .collect()
    }
}

impl SupplyShipment {
    fn add(&mut self, site: SiteKey, details: AccountDetails, line: SupplyLine) {
        if !self.site_keys.contains(&site) {
            self.site_keys.push(site);
            self.sites.push(line.place.site.clone());
            if let Some(contact) = details.contacts.into_iter().next()
                && !self.contacts.contains(&contact)
            {
                self.contacts.push(contact);
            }
            self.customer = line.place.customer.clone();
            self.account_number = details.account_number;
            self.address = details.address;
        }

        if let Some(item) = self.items.iter_mut().find(|item| item.is_for(&line)) {
            item.quantity += 1;
            item.supplies.push(line);
        } else {
            let part_number = line.place.part_number.clone();
            let name = line.place.name.clone();
            self.items.push(ShipmentItem { part_number, name, quantity: 1, supplies: vec![line] });
        }
    }

    /// The contacts in one line.
    pub fn contact(&self) -> String {
        self.contacts
            .iter()
            .map(|contact| join_known([&contact.name, &contact.phone, &contact.email]))
            .collect::<Vec<_>>()
            .join("; ")
    }

    /// The shipment as plain text for a mail.
    pub fn text(&self) -> String {
        let address = self.address.as_deref().unwrap_or("No address is recorded");
        let mut text = format!("{} ({})\n{address}\n", self.customer, self.short_sites.join(", "));
        if let Some(number) = &self.account_number {
            text += &format!("Account: {number}\n");
        }
        if !self.contacts.is_empty() {
            text += &format!("Contact: {}\n", self.contact());
        }

        for item in &self.items {
            let part = join_known([&item.part_number, &Some(item.name.clone())]);
            text += &format!("\n  {} x {}\n", item.quantity, part);
            text.extend(item.machines().iter().map(|machine| format!("      for {machine}\n")));
        }
        text
    }
}

/// The shipments for some supplies in scope, by customer. A supply that is named twice counts once.
pub async fn packing_list(
    store: &AdminStore,
    named: &[SupplyName],
    now: Millis,
) -> Result<Vec<SupplyShipment>, ActionError> {
    let found = find_supplies(store, named).await?;
    let details = store.effective_site_details().await?;

    let mut shipments = BTreeMap::<_, SupplyShipment>::new();
    for (SupplyKey { site, device, index }, supply) in found {
        let (lines, _) = device_supplies(store, &supply.site_name, &device, now).await?;
        let gone = || ActionError::NotFound(format!("{} is no longer reported", supply.describe()));
        let line = lines.into_iter().find(|line| line.place.index == index).ok_or_else(gone)?;

        let details = details.get(&site).cloned().unwrap_or_default();
        // A site without an address gets a shipment of its own, because it is not known to be at the same place as
        // another.
        let place = (
            line.place.customer.clone(),
            details.address.clone().ok_or(site),
            details.account_number.clone(),
        );
        shipments.entry(place).or_default().add(site, details, line);
    }

    let names = store.short_site_names().await?;
    for shipment in shipments.values_mut() {
        shipment.short_sites = shipment.sites.iter().map(|site| names.of(site)).collect();
    }
    Ok(shipments.into_values().collect())
}

/// Records in the audit log of each site on a packing list that the list was mailed.
pub async fn audit_packing_list(
    store: &AdminStore,
    shipments: &[SupplyShipment],
    to: &str,
) -> Result<(), ActionError> {
    let mut tx = store.begin().await?;
    for shipment in shipments {
        for site in &shipment.site_keys {
            store.audit_site_in(&mut tx, *site, "supply.packing-list", &format!("to {to}")).await?;
        }
    }
    Ok(tx.commit().await?)
}
