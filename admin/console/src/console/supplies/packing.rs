//! The packing list as a page to print, as CSV, as a mail and in the API.

use askama::Template;
use axum::Json;
use axum::extract::Form;
use quire_admin::clock;
use quire_admin::delivery::mail_now;
use quire_admin::model::href::percent_encode;
use quire_admin::model::{ActionError, period};
use quire_admin::store::AdminStore;
use quire_admin::store::brand::DealerBrand;
use quire_admin::supplies::packing::{PartSum, SupplyShipment, audit_packing_list, packing_list, part_sums};
use quire_admin::supplies::{OrderAction, SupplyLine, SupplyName, change_orders};
use quire_web::Notice;
use quire_web::api::ApiErrorBody;
use quire_web::columns::Column;
use quire_web::routes;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{NOTHING_SELECTED, PostedSupplies, SUPPLIES_PATH, posted_supplies};
use crate::console::error::ManageResult;
use crate::console::list::{CsvDownload, ListRequest};
use crate::console::manage::rights::field;
use crate::console::pages::{FormResult, render, render_again};
use crate::console::{AdminCaller, PageFrame, RouteAccess, RouteTable};

const COLUMNS: &[Column] = &[
    ("CUSTOMER", "customer"),
    ("ACCOUNT NUMBER", "account_number"),
    ("SITES", "sites"),
    ("ADDRESS", "address"),
    ("CONTACT", "contact"),
    ("PART NUMBER", "part_number"),
    ("NAME", "name"),
    ("QUANTITY", "quantity"),
    ("MACHINES", "machines"),
];

const SUM_COLUMNS: &[Column] =
    &[("PART NUMBER", "part_number"), ("NAME", "name"), ("MODEL", "model"), ("QUANTITY", "quantity")];

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .post("/supplies/packing-list", RouteAccess::Operator, show)
        .api(RouteAccess::Operator, routes!(make_packing_list))
        .api(RouteAccess::Operator, routes!(sum_parts))
}

#[derive(Template)]
#[template(path = "supplies/packing.html")]
struct PackingPage {
    frame: PageFrame,
    brand: DealerBrand,
    today: String,
    shipments: Vec<SupplyShipment>,
    mail_to: String,
    done: String,
    problem: String,
}

impl PackingPage {
    fn sums(&self) -> Vec<PartSum> {
        part_sums(&self.shipments)
    }

    fn supplies(&self) -> impl Iterator<Item = &SupplyLine> {
        self.shipments.iter().flat_map(|shipment| &shipment.items).flat_map(|item| &item.supplies)
    }

    fn unordered(&self) -> Vec<SupplyName> {
        self.supplies()
            .filter(|line| line.ordered_at.is_none())
            .map(|line| line.place.clone())
            .map(|place| SupplyName { site: place.site, device: place.device, index: place.index })
            .collect()
    }
}

#[derive(Serialize)]
struct PackingRow<'s> {
    customer: &'s str,
    account_number: &'s Option<String>,
    sites: String,
    address: Option<String>,
    contact: String,
    part_number: &'s Option<String>,
    name: &'s str,
    quantity: u32,
    machines: String,
}

fn download(store: &AdminStore, shipments: &[SupplyShipment]) -> FormResult {
    let mut file = CsvDownload::new(store, COLUMNS)?;
    for shipment in shipments {
        for item in &shipment.items {
            file.line(&PackingRow {
                customer: &shipment.customer,
                account_number: &shipment.account_number,
                sites: shipment.sites.join(", "),
                address: shipment.address.as_ref().map(|address| address.replace('\n', ", ")),
                contact: shipment.contact(),
                part_number: &item.part_number,
                name: &item.name,
                quantity: item.quantity,
                machines: item.machines().join("; "),
            })?;
        }
    }

    file.finish("packing-list")
}

fn download_sums(store: &AdminStore, shipments: &[SupplyShipment]) -> FormResult {
    let mut file = CsvDownload::new(store, SUM_COLUMNS)?;
    for sum in part_sums(shipments) {
        file.line(&sum)?;
    }

    file.finish("parts")
}

/// Mails the packing list, and records that in the audit log of each site on it.
async fn send(store: &AdminStore, shipments: &[SupplyShipment], to: &str) -> Result<(), ActionError> {
    let dealer = store.brand().await?.name;
    let subject = format!("[{dealer}] Packing list of {}", period::long_day(clock::now(), &store.zone()));
    let sums: String = part_sums(shipments).iter().map(PartSum::text).collect();
    let text = shipments.iter().map(SupplyShipment::text).collect::<Vec<_>>().join("\n\n");
    mail_now(store, to, &subject, &format!("Sum by part\n\n{sums}\n\n{text}\n-- \n{dealer}\n"))
        .await
        .map_err(|error| error.in_field("mail_to"))?;

    audit_packing_list(store, shipments, to).await
}

async fn show(caller: AdminCaller, list: ListRequest, Form(fields): PostedSupplies) -> FormResult {
    let store = &caller.store;
    let named = posted_supplies(&fields)?;
    let now = clock::now();
    if named.is_empty() {
        return Ok(Notice::error(NOTHING_SELECTED).redirect(&list.address.at(SUPPLIES_PATH).current_href()));
    }

    let mut page = PackingPage {
        frame: caller.frame(),
        brand: store.brand().await?,
        today: period::long_day(now, &store.zone()),
        shipments: packing_list(store, &named, now).await?,
        mail_to: field(&fields, "mail_to").trim().to_owned(),
        done: String::new(),
        problem: String::new(),
    };

    let result = match field(&fields, "do") {
        "csv" => return download(store, &page.shipments),
        "sums" => return download_sums(store, &page.shipments),
        "send" => send(store, &page.shipments, &page.mail_to)
            .await
            .map(|()| format!("Sent the packing list to {}.", page.mail_to)),
        "order" if page.unordered().is_empty() => {
            Err(ActionError::conflict("all these supplies were already ordered"))
        }
        "order" => {
            let ordered = change_orders(store, OrderAction::Order, &page.unordered(), now).await;
            page.shipments = packing_list(store, &named, now).await?;
            ordered.map(|count| OrderAction::Order.report(count))
        }
        _ => Ok(String::new()),
    };

    match result {
        Ok(done) => render(&PackingPage { done, ..page }),
        Err(error) => render_again(error, |problem| PackingPage { problem, ..page }),
    }
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct PackingListRequest {
    /// Between 1 and 500.
    supplies: Vec<SupplyName>,
    /// Also sends the list to this address.
    mail_to: Option<String>,
}

/// Group supplies by delivery address and part. This marks nothing as ordered.
#[utoipa::path(post, path = "/api/v1/supplies/packing-list", tag = "supplies", request_body = PackingListRequest,
    responses((status = 200, description = "One shipment for each address", body = [SupplyShipment]),
              (status = 404, description = "One of the supplies does not exist", body = ApiErrorBody),
              (status = 409, description = "The mail was not sent, or a serial number is not unique", body = ApiErrorBody)))]
async fn make_packing_list(
    caller: AdminCaller,
    Json(body): Json<PackingListRequest>,
) -> ManageResult<Json<Vec<SupplyShipment>>> {
    let shipments = packing_list(&caller.store, &body.supplies, clock::now()).await?;
    if let Some(to) = &body.mail_to {
        send(&caller.store, &shipments, to).await?;
    }

    Ok(Json(shipments))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct PartSumRequest {
    /// Between 1 and 500.
    supplies: Vec<SupplyName>,
}

/// Sum supplies by part, across all addresses. This marks nothing as ordered.
#[utoipa::path(post, path = "/api/v1/supplies/part-sums", tag = "supplies", request_body = PartSumRequest,
    responses((status = 200, description = "By part number", body = [PartSum]),
              (status = 404, description = "One of the supplies does not exist", body = ApiErrorBody),
              (status = 409, description = "A serial number is not unique", body = ApiErrorBody)))]
async fn sum_parts(
    caller: AdminCaller,
    Json(body): Json<PartSumRequest>,
) -> ManageResult<Json<Vec<PartSum>>> {
    let shipments = packing_list(&caller.store, &body.supplies, clock::now()).await?;
    Ok(Json(part_sums(&shipments)))
}
