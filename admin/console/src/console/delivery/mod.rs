//! The pages under Notifications, on which admins set the mail relay and the destinations, and read the delivery log.
//!
//! This file has the two lists, `destination` and `relay` the forms, and `api` the same in JSON.
//!
//! Invariant: no response holds a password, a secret or a webhook's URL, not even a form that is shown again.

mod api;
mod destination;
mod relay;

use askama::Template;
use jiff::tz::TimeZone;
use quire_admin::delivery::destinations::{self, DESTINATION_COLUMNS, DestinationKind, DestinationLine};
use quire_admin::delivery::log::{DELIVERY_COLUMNS, DeliveryFilter, DeliveryLine, DeliveryState, deliveries};
use quire_admin::delivery::relay::mail_relay;
use quire_admin::model::ActionError;
use quire_admin::model::choice::parse_choice;
use quire_admin::model::period::local_time;

use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::pages::{FormResult, render};
use crate::console::{AdminCaller, PageFrame, RouteAccess, RouteTable, sentence};

const LIST_HREF: &str = "/notifications";
/// How many of the newest log lines the page searches and sorts.
const MAX_LOG_LINES: u32 = 5000;

const DESTINATION_HEADS: &[TableColumn] = &[
    ("name", "Destination", ""),
    ("sends", "Receives", "extra"),
    ("customers", "Customers", "extra"),
    ("last_sent_at", "State", ""),
    ("", "", ""),
];
const LOG_HEADS: &[TableColumn] = &[
    ("about", "Message", ""),
    ("destination", "Destination", "extra"),
    ("queued_at", "Queued", "extra"),
    ("state", "State", ""),
    ("", "", ""),
];

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get(LIST_HREF, RouteAccess::Admin, list)
        .get("/notifications/log", RouteAccess::Admin, log)
        .merge(destination::routes())
        .merge(relay::routes())
        .merge(api::routes())
}

#[derive(Template)]
#[template(path = "delivery/list.html")]
struct DestinationsPage {
    frame: PageFrame,
    zone: TimeZone,
    table: TableView<DestinationLine>,
    /// True if there are mail destinations, and no relay.
    lacks_relay: bool,
}

async fn list(caller: AdminCaller, list: ListRequest) -> FormResult {
    let lines = destinations::destinations(list.store(), None).await?;
    let has_mail = lines.iter().any(|line| line.kind == DestinationKind::Mail);
    let page = DestinationsPage {
        frame: caller.frame(),
        zone: caller.store.zone(),
        table: TableView::new(lines, &list, DESTINATION_HEADS).await?,
        lacks_relay: has_mail && !mail_relay(&caller.store).await?.configured,
    };
    page.table.export("destinations", DESTINATION_COLUMNS)?.map_or_else(|| render(&page), Ok)
}

#[derive(Template)]
#[template(path = "delivery/log.html")]
struct DeliveryLogPage {
    frame: PageFrame,
    zone: TimeZone,
    table: TableView<DeliveryLine>,
    /// Id and name of each destination, after the entry for all.
    destinations: Vec<(String, String)>,
    /// The page has reached [`MAX_LOG_LINES`].
    is_cut: bool,
}

impl DeliveryLogPage {
    const STATES: [(&str, &str); 4] =
        [("", "All"), ("pending", "Waiting"), ("sent", "Sent"), ("failed", "Failed")];
}

async fn log(caller: AdminCaller, list: ListRequest) -> FormResult {
    let store = &caller.store;
    let filter = log_filter(&caller, &list).await?;
    let lines = deliveries(list.store(), &filter, MAX_LOG_LINES).await?;
    let is_cut = lines.len() >= MAX_LOG_LINES as usize;
    let table = TableView::new(lines, &list, LOG_HEADS).await?;

    let mut destinations = vec![(String::new(), "All".to_owned())];
    let all_destinations = destinations::destinations(store, None).await?;
    destinations.extend(all_destinations.into_iter().map(|line| (line.id, line.name)));

    let page = DeliveryLogPage { frame: caller.frame(), zone: store.zone(), table, destinations, is_cut };
    page.table.export("deliveries", DELIVERY_COLUMNS)?.map_or_else(|| render(&page), Ok)
}

/// Parses the log's parameters `destination` and `state`.
async fn log_filter(caller: &AdminCaller, list: &ListRequest) -> Result<DeliveryFilter, ActionError> {
    let state = parse_choice("state", list.address.value("state"))?;
    let destination = match list.address.value("destination") {
        "" => None,
        id_or_name => {
            Some(quire_admin::delivery::destinations::destination(&caller.store, id_or_name).await?.id)
        }
    };
    Ok(DeliveryFilter { destination, state, before: None })
}
