//! The pages of supplies and of replaced cartridges, and the buttons that order. `api` offers the same, and `cells` has
//! what the rows of these pages share with a device's page.

mod api;
pub(super) mod cells;

use std::io::{BufWriter, Seek as _, Write as _};

use anyhow::Context as _;
use askama::Template;
use axum::body::Body;
use axum::extract::{Form, Query};
use axum::response::{Html, IntoResponse as _, Response};
use quire_proto::reading::SupplyKind;
use quire_web::{JsonRow, Notice, grouped};

use crate::clock;
use crate::console::supplies::cells::PageClock;
use crate::console::table::{TableHead, csv_headers};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable, sentence};
use crate::export::spool::stream_file;
use crate::list::columns::{CARTRIDGES, SUPPLIES};
use crate::list::writer::{ListingFormat, ListingWriter, UTF8_BOM};
use crate::model::ActionError;
use crate::model::href::{device_href, percent_encode};
use crate::supplies::{
    self, CartridgeLine, EARLY_PERCENT, OrderAction, SupplyCount, SupplyFilter, SupplyLine, SupplyName,
    SupplySort, SupplyStage, change_orders, each_cartridge, each_supply, has_uncomputed_supplies,
};

const ROWS_PER_PAGE: u32 = 100;
const SUPPLIES_PATH: &str = "/supplies";
const CARTRIDGES_PATH: &str = "/supplies/cartridges";

type SupplyPageResult = Result<Response, PageError>;
type PostedSupplies = Form<Vec<(String, String)>>;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get(SUPPLIES_PATH, RouteAccess::Viewer, |caller, filter| show(caller, filter, SUPPLIES_PATH))
        .get(CARTRIDGES_PATH, RouteAccess::Viewer, |caller, filter| show(caller, filter, CARTRIDGES_PATH))
        .post("/supplies/order", RouteAccess::Operator, |caller, filter, form| {
            change(caller, filter, form, OrderAction::Order)
        })
        .post("/supplies/undo-order", RouteAccess::Operator, |caller, filter, form| {
            change(caller, filter, form, OrderAction::Undo)
        })
        .merge(api::routes())
}

/// Either list: one of `supplies` and `cartridges` is empty.
#[derive(Template)]
#[template(path = "supplies/list.html")]
struct SuppliesPage {
    frame: PageFrame,
    clock: PageClock,
    path: &'static str,
    filter: SupplyFilter,
    customers: Vec<String>,
    supplies: Vec<SupplyLine>,
    cartridges: Vec<CartridgeLine>,
    count: SupplyCount,
    is_computing: bool,
}

/// A `<select>` of the filter form: its name, its label, and each option's value and label.
type FilterChoice = (&'static str, &'static str, Vec<(String, String)>);

impl SuppliesPage {
    fn lists_cartridges(&self) -> bool {
        self.path == CARTRIDGES_PATH
    }

    fn is_stage(&self, stage: SupplyStage) -> bool {
        !self.lists_cartridges() && self.filter.show.unwrap_or_default() == stage
    }

    fn value(&self, name: &str) -> String {
        self.filter.pairs().into_iter().find(|pair| pair.0 == name).map(|pair| pair.1).unwrap_or_default()
    }

    /// Whether a filter hides rows.
    fn is_narrowed(&self) -> bool {
        let names = ["q", "customer", "site", "device", "kind", "within", "after"];
        names.iter().any(|name| !self.value(name).is_empty()) || self.value("managed") == "no"
    }

    fn unfiltered_href(&self) -> String {
        let filter =
            SupplyFilter { show: self.filter.show, early: self.filter.early, ..SupplyFilter::default() };
        href(self.path, &filter)
    }

    /// Address and label of each list, and whether it is this one. The filters stay.
    fn tabs(&self) -> Vec<(String, &'static str, bool)> {
        let base = SupplyFilter { after: None, sort: None, desc: false, within: None, ..self.filter.clone() };
        let supplies = |stage, label| {
            let filter = SupplyFilter { show: Some(stage), early: false, ..base.clone() };
            (href(SUPPLIES_PATH, &filter), label, self.is_stage(stage))
        };
        let cartridges = |early, label| {
            let filter = SupplyFilter { show: None, early, ..base.clone() };
            (href(CARTRIDGES_PATH, &filter), label, self.lists_cartridges() && self.filter.early == early)
        };
        vec![
            supplies(SupplyStage::Open, "Not ordered"),
            supplies(SupplyStage::Due, "To order"),
            supplies(SupplyStage::Ordered, "Ordered"),
            cartridges(false, "Replaced"),
            cartridges(true, "Replaced early"),
        ]
    }

    fn choices(&self) -> Vec<FilterChoice> {
        let options = |pairs: &[(&str, &str)]| {
            pairs.iter().map(|(value, label)| ((*value).into(), (*label).into())).collect()
        };
        let all = || std::iter::once((String::new(), "All".to_owned()));
        let customers = self.customers.iter().map(|name| (name.clone(), name.clone()));
        let kinds =
            SupplyKind::ALL.iter().map(|kind| (kind.word().to_owned(), kind.word().replace('-', " ")));
        let times =
            [("", "Any time"), ("7d", "7 days"), ("14d", "14 days"), ("30d", "30 days"), ("90d", "90 days")];
        let mut choices: Vec<FilterChoice> = vec![
            ("customer", "Customer", all().chain(customers).collect()),
            ("kind", "Kind", all().chain(kinds).collect()),
            (
                "within",
                if self.lists_cartridges() { "Replaced within" } else { "Empty within" },
                options(&times),
            ),
            ("managed", "Devices", options(&[("yes", "Managed"), ("no", "Not managed"), ("all", "All")])),
        ];
        for (name, _, options) in &mut choices {
            // A value that was typed into the address stays selected.
            let value = self.value(name);
            if !value.is_empty() && !options.iter().any(|option| option.0 == value) {
                options.push((value.clone(), value));
            }
        }
        choices
    }

    fn heads(&self) -> Vec<TableHead> {
        let own: &[_] = match self.lists_cartridges() {
            true => &[
                (SupplySort::Pages, "Pages", "number"),
                (SupplySort::Level, "Left", "number"),
                (SupplySort::Date, "Replaced", "extra"),
            ],
            false => &[(SupplySort::Level, "Level", "extra"), (SupplySort::Date, "Days left", "")],
        };
        let shared = [
            (SupplySort::Part, "Supply", ""),
            (SupplySort::Device, "Device", "extra"),
            (SupplySort::Customer, "Customer", "extra"),
            (SupplySort::Location, "Location", "extra"),
        ];
        let head = |&(sort, label, class): &(SupplySort, &'static str, &'static str)| {
            let is_sorted = self.filter.sort.unwrap_or_default() == sort;
            let other = SupplyFilter {
                sort: Some(sort),
                desc: is_sorted && !self.filter.desc,
                after: None,
                ..self.filter.clone()
            };
            // Replacements begin with the latest.
            let falls = self.filter.desc != (self.lists_cartridges() && sort == SupplySort::Date);
            let direction = if falls { "descending" } else { "ascending" };
            TableHead {
                label,
                class,
                href: href(self.path, &other),
                sorted: if is_sorted { direction } else { "none" },
            }
        };
        shared.iter().chain(own).map(head).collect()
    }

    fn summary(&self) -> String {
        let SupplyCount { count, capped } = self.count;
        let (one, many) =
            if self.lists_cartridges() { ("cartridge", "cartridges") } else { ("supply", "supplies") };
        let which = match (self.lists_cartridges(), self.filter.early, self.filter.show.unwrap_or_default()) {
            (true, true, _) => format!(" replaced with {EARLY_PERCENT} % or more left"),
            (true, false, _) => " replaced".to_owned(),
            (false, _, SupplyStage::Due) => {
                " to order: empty within 14 days, or low without a forecast".to_owned()
            }
            (false, _, SupplyStage::Ordered) => " ordered and not yet replaced".to_owned(),
            (false, _, SupplyStage::Open | SupplyStage::All) => String::new(),
        };
        let more = if capped { "More than " } else { "" };
        format!("{more}{} {}{which}", grouped(&count), if count == 1 { one } else { many })
    }

    fn csv_href(&self) -> String {
        href(
            self.path,
            &SupplyFilter { download: Some("csv".to_owned()), after: None, ..self.filter.clone() },
        )
    }

    fn previous_href(&self) -> Option<String> {
        let after = self.filter.after.filter(|after| *after > 0)?.saturating_sub(ROWS_PER_PAGE);
        Some(href(self.path, &SupplyFilter { after: (after > 0).then_some(after), ..self.filter.clone() }))
    }

    fn next_href(&self) -> Option<String> {
        let after = self.filter.after.unwrap_or(0).checked_add(ROWS_PER_PAGE)?;
        let is_full = self.supplies.len() + self.cartridges.len() == ROWS_PER_PAGE as usize;
        (is_full && (self.count.capped || u64::from(after) < self.count.count))
            .then(|| href(self.path, &SupplyFilter { after: Some(after), ..self.filter.clone() }))
    }
}

fn href(path: &str, filter: &SupplyFilter) -> String {
    format!("{path}?{}", filter.query_string()).trim_end_matches('?').to_owned()
}

async fn show(
    caller: AdminCaller,
    Query(filter): Query<SupplyFilter>,
    path: &'static str,
) -> SupplyPageResult {
    let (store, now, query) = (&caller.store, clock::now(), filter.query(Some(ROWS_PER_PAGE))?);
    if filter.download.is_some() {
        return download(&caller, &filter, path).await;
    }
    let (mut supplies, mut cartridges) = (Vec::new(), Vec::new());
    let count;
    match path {
        CARTRIDGES_PATH => (cartridges, count) = supplies::cartridges(store, &query, now).await?,
        _ => (supplies, count) = supplies::supplies(store, &query, now).await?,
    }
    let page = SuppliesPage {
        frame: caller.frame(),
        clock: PageClock { now, zone: store.zone.clone() },
        path,
        filter,
        customers: store.customers().await?.into_iter().map(|customer| customer.name).collect(),
        supplies,
        cartridges,
        count,
        is_computing: has_uncomputed_supplies(store).await?,
    };
    Ok(Html(page.render()?).into_response())
}

/// The list has no size limit, so it goes through an unnamed file.
async fn download(caller: &AdminCaller, filter: &SupplyFilter, path: &str) -> SupplyPageResult {
    let (store, now, query) = (&caller.store, clock::now(), filter.query(None)?);
    let (name, columns) =
        if path == CARTRIDGES_PATH { ("cartridges", CARTRIDGES) } else { ("supplies", SUPPLIES) };
    let mut file = tempfile::tempfile_in(&store.dir).context("make a file in the data directory")?;
    file.write_all(UTF8_BOM).context("begin the file")?;
    let mut writer = ListingWriter::new(ListingFormat::Csv, columns.csv, BufWriter::new(&mut file))?;
    let written = match path {
        CARTRIDGES_PATH => each_cartridge(store, &query, now, |line| writer.line(line)).await,
        _ => each_supply(store, &query, now, |line| writer.line(line)).await,
    };
    written.map_err(|error| error.downcast::<ActionError>().map_or_else(PageError::from, PageError::from))?;
    writer.finish()?;
    file.rewind().context("go back to the file's beginning")?;
    Ok((csv_headers(name), Body::from_stream(stream_file(file))).into_response())
}

/// The value of a `supply` field: the site's name, the device's id and the index, with slashes between them.
fn parse_supply(value: &str) -> Option<SupplyName> {
    let (place, index) = value.rsplit_once('/')?;
    let (site, device) = place.rsplit_once('/')?;
    Some(SupplyName { site: site.to_owned(), device: device.to_owned(), index: index.parse().ok()? })
}

/// Returns to the list with these filters, or to the device's page if the form has the field `on_device`.
async fn change(
    caller: AdminCaller,
    Query(filter): Query<SupplyFilter>,
    Form(fields): PostedSupplies,
    action: OrderAction,
) -> SupplyPageResult {
    let named = fields.iter().filter(|field| field.0 == "supply").map(|field| parse_supply(&field.1));
    let named: Vec<SupplyName> =
        named.collect::<Option<_>>().ok_or(PageError::BadRequest("the form names no supply"))?;
    let device = named.first().filter(|_| fields.iter().any(|field| field.0 == "on_device"));
    let back = device.map_or_else(|| href(SUPPLIES_PATH, &filter), |one| device_href(&one.site, &one.device));
    let notice = match change_orders(&caller.store, action, &named, clock::now()).await {
        Ok(count) => Notice::success(action.report(count)),
        Err(_) if named.is_empty() => {
            Notice::error("Nothing is selected. Tick the box of each supply first.")
        }
        Err(ActionError::Invalid(why) | ActionError::Conflict(why)) => Notice::error(sentence(&why)),
        Err(error) => return Err(error.into()),
    };
    Ok(notice.redirect(&back))
}
