//! The results of the header's search: the first matching customers, sites and devices, each with a link to its list.

use askama::Template;
use quire_admin::billing::manual_devices::manual_devices;
use quire_admin::clock;
use quire_admin::database::fold_case;
use quire_admin::model::href::{customer_href, device_href, percent_encode, site_href};
use quire_admin::store::AdminStore;
use quire_admin::store::device_query::{DeviceOrder, DeviceQuery};
use quire_web::search;

use crate::console::list::ListRequest;
use crate::console::pages::{DeviceOnPage, FormResult, render};
use crate::console::site::why::SiteAnswers;
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable};

const HITS_PER_GROUP: u32 = 8;

pub(super) fn routes() -> RouteTable {
    RouteTable::default().get("/search", RouteAccess::Viewer, show)
}

struct Hit {
    href: String,
    title: String,
    detail: String,
}

impl Hit {
    fn new(href: String, title: String, details: impl IntoIterator<Item = Option<String>>) -> Self {
        Hit { href, title, detail: details.into_iter().flatten().collect::<Vec<_>>().join(" · ") }
    }
}

struct HitGroup {
    title: &'static str,
    list_path: &'static str,
    total: u64,
    first: Vec<Hit>,
}

#[derive(Template)]
#[template(path = "search.html")]
struct SearchPage {
    frame: PageFrame,
    query: String,
    groups: Vec<HitGroup>,
    answers: SiteAnswers,
}

async fn show(caller: AdminCaller, list: ListRequest) -> FormResult {
    let query = list.address.value("q").trim().to_owned();
    let groups = if query.is_empty() { Vec::new() } else { find(list.store(), &query).await? };
    let answers = SiteAnswers::load(&caller, &list.scope, &query).await?;
    render(&SearchPage { frame: caller.frame(), query, groups, answers })
}

/// The groups that have a match. A customer's viewer has no lists of customers and sites.
async fn find(store: &AdminStore, query: &str) -> Result<Vec<HitGroup>, PageError> {
    let terms = search::terms(query);
    let matching = |title, list_path, mut hits: Vec<Hit>| {
        hits.retain(|hit| search::matches(&fold_case(&format!("{} {}", hit.title, hit.detail)), &terms));
        let total = hits.len() as u64;
        hits.truncate(HITS_PER_GROUP as usize);
        HitGroup { title, list_path, total, first: hits }
    };

    let mut groups = Vec::new();
    if store.customer_view.is_none() {
        let customers = store.customers().await?.into_iter();
        let customers =
            customers.map(|line| Hit::new(customer_href(&line.name), line.name, [line.account_number]));
        groups.push(matching("Customers", "/customers", customers.collect()));

        let sites = store.current_sites(clock::now()).await?.into_iter();
        let sites = sites.map(|line| Hit::new(site_href(&line.name), line.name, [Some(line.customer)]));
        groups.push(matching("Sites", "/sites", sites.collect()));
    }

    groups.push(find_devices(store, query).await?);

    let manual = manual_devices(store, None).await?.into_iter().map(|line| {
        let href = format!("{}/machine", device_href(&line.site, &line.device));
        let site = store.shown_site(&line.site);
        Hit::new(href, line.serial, [line.model, line.equipment_id, Some(line.customer), Some(site)])
    });
    groups.push(matching("Machines that no collector reads", "/usage/machines", manual.collect()));

    groups.retain(|group| group.total > 0);
    Ok(groups)
}

async fn find_devices(store: &AdminStore, text: &str) -> Result<HitGroup, PageError> {
    let mut query = DeviceQuery {
        text: Some(text.to_owned()),
        order: DeviceOrder::Model,
        limit: HITS_PER_GROUP,
        ..DeviceQuery::default()
    };
    let (lines, total) = store.device_page(&mut query).await?;

    let hits = lines.iter().map(DeviceOnPage::of).map(|DeviceOnPage { row, href }| {
        let details = ["serial", "equipment_id", "customer", "site", "location"];
        let text = |key: &str| if key == "site" { store.shown_site(&row.text(key)) } else { row.text(key) };
        Hit::new(href, row.title(), details.map(|key| row.known(key).then(|| text(key))))
    });
    Ok(HitGroup { title: "Devices", list_path: "/devices", total, first: hits.collect() })
}
