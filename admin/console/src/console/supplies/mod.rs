//! The pages of supplies and of replaced cartridges, and the buttons that order supplies. `api` offers the same, and
//! `cells` has what the rows of these pages share with a device's page.

mod api;
pub(super) mod cells;
mod packing;
mod parts;

use askama::Template;
use axum::extract::Form;
use axum::response::{Html, IntoResponse as _, Response};
use quire_admin::clock;
use quire_admin::list::ListPage;
use quire_admin::list::columns::{CARTRIDGES, SUPPLIES};
use quire_admin::model::ActionError;
use quire_admin::model::choice::word_of;
use quire_admin::model::href::{device_href, percent_encode};
use quire_admin::supplies::{
    CartridgeLine, EARLY_PERCENT, OrderAction, SupplyCount, SupplyFilter, SupplyLine, SupplyName,
    SupplyQuery, SupplyStage, change_orders, count_supplies, each_cartridge, each_supply,
    has_uncomputed_supplies,
};
use quire_proto::reading::SupplyKind;
use quire_web::{Notice, grouped};

use crate::console::list::{CsvDownload, ListAddress, ListPager, ListRequest, TableColumn, TableHead};
use crate::console::supplies::cells::PageClock;
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable, TabLink, sentence};

const NOTHING_SELECTED: &str = "Nothing is selected. Tick the box of each supply first.";
const SUPPLIES_PATH: &str = "/supplies";
const CARTRIDGES_PATH: &str = "/supplies/cartridges";

type SupplyPageResult = Result<Response, PageError>;
type PostedSupplies = Form<Vec<(String, String)>>;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get(SUPPLIES_PATH, RouteAccess::Viewer, show)
        .get(CARTRIDGES_PATH, RouteAccess::Viewer, show)
        .post("/supplies/order", RouteAccess::Operator, |caller, list, form| {
            change(caller, list, form, OrderAction::Order)
        })
        .post("/supplies/undo-order", RouteAccess::Operator, |caller, list, form| {
            change(caller, list, form, OrderAction::Undo)
        })
        .merge(api::routes())
        .merge(packing::routes())
        .merge(parts::routes())
}

/// The page of either list, so at least one of `supplies` and `cartridges` is empty.
#[derive(Template)]
#[template(path = "supplies/list.html")]
struct SuppliesPage {
    frame: PageFrame,
    clock: PageClock,
    address: ListAddress,
    filter: SupplyFilter,
    customers: Vec<String>,
    supplies: Vec<SupplyLine>,
    cartridges: Vec<CartridgeLine>,
    count: SupplyCount,
    /// The length of the list "To order" with the same filters.
    due: Option<SupplyCount>,
    is_computing: bool,
}

/// A `<select>` of the filter form: its name, its label, and each option's value and label.
type FilterChoice = (&'static str, &'static str, Vec<(String, String)>);

impl SuppliesPage {
    /// The query string of this page, to which a button returns.
    fn query(&self) -> String {
        self.address.query(&[("page", self.address.value("page"))])
    }

    fn lists_cartridges(&self) -> bool {
        self.address.path == CARTRIDGES_PATH
    }

    fn is_stage(&self, stage: SupplyStage) -> bool {
        !self.lists_cartridges() && self.filter.show.unwrap_or_default() == stage
    }

    /// Whether a filter hides rows.
    fn is_narrowed(&self) -> bool {
        self.address.has_any(["q", "customer", "site", "device", "kind", "within"])
            || self.address.page().offset > 0
            || self.address.value("managed") == "no"
    }

    fn unfiltered_href(&self) -> String {
        let filters = self.address.kept(["show", "early"]).into_iter().map(|(key, _)| key);
        self.address.without(filters.collect::<Vec<_>>())
    }

    /// One tab for each list. The URLs keep the filters.
    fn tabs(&self) -> Vec<TabLink> {
        let href = |path, show: &str, early| {
            self.address.at(path).href(&[
                ("sort", ""),
                ("desc", ""),
                ("within", ""),
                ("show", show),
                ("early", early),
            ])
        };
        let supplies = |stage, label: &str| TabLink {
            href: href(SUPPLIES_PATH, &word_of(&stage), ""),
            label: label.to_owned(),
            is_current: self.is_stage(stage),
        };
        let cartridges = |early, label: &str| {
            let is_current = self.lists_cartridges() && self.filter.early == early;
            TabLink {
                href: href(CARTRIDGES_PATH, "", if early { "true" } else { "" }),
                label: label.to_owned(),
                is_current,
            }
        };

        let due = self
            .due
            .as_ref()
            .map(|due| format!("To order ({}{})", grouped(&due.count), if due.capped { "+" } else { "" }));

        vec![
            supplies(SupplyStage::Open, "Not ordered"),
            supplies(SupplyStage::Due, due.as_deref().unwrap_or("To order")),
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

        let within_label = if self.lists_cartridges() { "Replaced within" } else { "Empty within" };

        let mut choices: Vec<FilterChoice> = vec![
            ("customer", "Customer", all().chain(customers).collect()),
            ("kind", "Kind", all().chain(kinds).collect()),
            ("within", within_label, options(&times)),
            ("managed", "Devices", options(&[("yes", "Managed"), ("no", "Not managed"), ("all", "All")])),
        ];

        for (name, _, options) in &mut choices {
            // A value that was typed into the URL stays selected.
            let value = self.address.value(name).to_owned();
            if !value.is_empty() && !options.iter().any(|(known, _)| *known == value) {
                options.push((value.clone(), value));
            }
        }

        choices
    }

    fn heads(&self) -> Vec<TableHead> {
        let own: &[TableColumn] = match self.lists_cartridges() {
            true => {
                &[("pages", "Pages", "number"), ("level", "Left", "number"), ("date", "Replaced", "extra")]
            }
            false => &[("level", "Level", "extra"), ("date", "Days left", "")],
        };
        let shared = [
            ("part", "Supply", ""),
            ("device", "Device", "extra"),
            ("customer", "Customer", "extra"),
            ("location", "Location", "extra"),
        ];

        let mut address = self.address.clone();
        address.set("sort", &word_of(&self.filter.sort.unwrap_or_default()));
        let mut heads: Vec<TableHead> = shared.iter().chain(own).map(|column| address.head(column)).collect();

        // Replacements are listed latest first, so the direction of their date column is reversed.
        if let Some(date) = heads.last_mut()
            && self.lists_cartridges()
            && date.sorted != "none"
        {
            date.sorted = if self.filter.desc { "ascending" } else { "descending" };
        }

        heads
    }

    fn pager(&self) -> ListPager {
        let page = self.address.page();
        let is_full = self.supplies.len() + self.cartridges.len() == page.limit as usize;
        let has_more = self.count.capped || u64::from(page.offset) + u64::from(page.limit) < self.count.count;
        self.address.pager(page, is_full && has_more)
    }

    fn summary(&self) -> String {
        let SupplyCount { count, capped } = self.count;
        let noun = match (self.lists_cartridges(), count) {
            (true, 1) => "cartridge",
            (true, _) => "cartridges",
            (false, 1) => "supply",
            (false, _) => "supplies",
        };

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
        format!("{more}{} {noun}{which}", grouped(&count))
    }
}

async fn show(caller: AdminCaller, list: ListRequest) -> SupplyPageResult {
    let store = &caller.store;
    let now = clock::now();
    let filter = list.address.parse::<SupplyFilter>()?;
    if list.address.is_csv() {
        return download(&list, &filter.query(ListPage::ALL)?).await;
    }

    let query = filter.query(list.address.page())?;
    let rows = async {
        if list.address.path == CARTRIDGES_PATH {
            let (cartridges, count) = quire_admin::supplies::cartridges(&list.scope, &query, now).await?;
            return Ok((Vec::new(), cartridges, count));
        }
        let (supplies, count) = quire_admin::supplies::supplies(&list.scope, &query, now).await?;
        Ok::<_, ActionError>((supplies, Vec::new(), count))
    };
    let ((supplies, cartridges, count), due) =
        tokio::try_join!(Box::pin(rows), Box::pin(count_due(&list, &filter)))?;

    let page = SuppliesPage {
        frame: caller.frame(),
        clock: PageClock { now, zone: store.zone() },
        due,
        address: list.address,
        filter,
        customers: store.customers().await?.into_iter().map(|customer| customer.name).collect(),
        supplies,
        cartridges,
        count,
        is_computing: has_uncomputed_supplies(store).await?,
    };
    Ok(Html(page.render()?).into_response())
}

/// Counts the supplies to order. Returns `None` during a search, which would otherwise take twice as long.
async fn count_due(list: &ListRequest, filter: &SupplyFilter) -> Result<Option<SupplyCount>, ActionError> {
    if filter.q.is_some() {
        return Ok(None);
    }

    let query = SupplyQuery {
        device: filter.device.clone(),
        kind: filter.kind.clone(),
        view: SupplyStage::Due,
        ..SupplyQuery::new(ListPage::first(1))
    };
    Ok(Some(count_supplies(&list.scope, &query, clock::now()).await?))
}

async fn download(list: &ListRequest, query: &SupplyQuery) -> SupplyPageResult {
    let scope = &list.scope;
    let of_cartridges = list.address.path == CARTRIDGES_PATH;
    let (name, columns) = if of_cartridges { ("cartridges", CARTRIDGES) } else { ("supplies", SUPPLIES) };

    let mut file = CsvDownload::new(list.store(), columns.csv)?;
    let written = match of_cartridges {
        true => each_cartridge(scope, query, clock::now(), |line| file.line(line)).await,
        false => each_supply(scope, query, clock::now(), |line| file.line(line)).await,
    };
    written.map_err(|error| error.downcast::<ActionError>().map_or_else(PageError::from, PageError::from))?;

    file.finish(name)
}

/// Parses the value of a `supply` field: `SITE/DEVICE/INDEX`.
fn parse_supply(value: &str) -> Option<SupplyName> {
    let (site_and_device, index) = value.rsplit_once('/')?;
    let (site, device) = site_and_device.rsplit_once('/')?;
    Some(SupplyName { site: site.to_owned(), device: device.to_owned(), index: index.parse().ok()? })
}

fn posted_supplies(fields: &[(String, String)]) -> Result<Vec<SupplyName>, PageError> {
    let named = fields.iter().filter(|(key, _)| key == "supply").map(|(_, value)| parse_supply(value));
    named.collect::<Option<_>>().ok_or(PageError::BadRequest("the form names no supply"))
}

/// Orders supplies or undoes their orders. Then redirects to the list with the same filters, or to the device's page
/// if the form has the field `on_device`.
async fn change(
    caller: AdminCaller,
    list: ListRequest,
    Form(fields): PostedSupplies,
    action: OrderAction,
) -> SupplyPageResult {
    let named = posted_supplies(&fields)?;
    let is_on_device_page = fields.iter().any(|(key, _)| key == "on_device");
    let back = match named.first() {
        Some(supply) if is_on_device_page => {
            format!("{}?tab=supplies", device_href(&supply.site, &supply.device))
        }
        _ => list.address.at(SUPPLIES_PATH).current_href(),
    };

    let notice = match change_orders(&caller.store, action, &named, clock::now()).await {
        Ok(count) => Notice::success(action.report(count)),
        Err(_) if named.is_empty() => Notice::error(NOTHING_SELECTED),
        Err(ActionError::Invalid(why) | ActionError::Conflict(why)) => Notice::error(sentence(&why.text)),
        Err(error) => return Err(error.into()),
    };
    Ok(notice.redirect(&back))
}
