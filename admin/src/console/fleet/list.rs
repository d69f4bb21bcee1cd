//! The device list of all sites or of one, and its CSV download. The database searches, sorts and pages it.

use std::io::{BufWriter, Seek as _, Write as _};

use anyhow::Context as _;
use askama::Template;
use axum::body::Body;
use axum::extract::Query;
use axum::response::{Html, IntoResponse as _, Response};
use quire_coordinator::privacy::PrivacyMask;
use quire_proto::id::Millis;
use quire_proto::reading::Status;
use quire_web::JsonRow;
use serde::Deserialize;

use crate::clock;
use crate::console::table::{TableHead, csv_headers};
use crate::console::{AdminCaller, PageError, PageFrame};
use crate::database::fold_case;
use crate::export::spool::stream_file;
use crate::fleet::filter::DeviceFilter;
use crate::list::columns::device_columns;
use crate::list::writer::{ListingFormat, ListingWriter, UTF8_BOM};
use crate::model::href::{device_href, site_href};
use crate::model::{DeviceLine, SiteLine};
use crate::store::device_query::DeviceQuery;

const ROWS_PER_PAGE: u32 = 100;

/// The parameters of the page beside its [`DeviceFilter`].
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct DeviceListPaging {
    page: u32,
    /// `csv` downloads all matching devices.
    pub(crate) format: String,
}

/// A drop-down filter.
struct FilterChoice {
    name: &'static str,
    label: &'static str,
    /// Value and label of each option, and whether it is the chosen one.
    options: Vec<(String, String, bool)>,
}

impl FilterChoice {
    /// The chosen value is always among the options.
    fn new(name: &'static str, label: &'static str, values: Vec<String>, chosen: Option<&str>) -> Self {
        let folded = chosen.map(fold_case);
        let option = |value: String| {
            let is_chosen = folded.as_ref().is_some_and(|chosen| *chosen == fold_case(&value));
            (value.clone(), value, is_chosen)
        };
        let mut options: Vec<_> = values.into_iter().map(option).collect();
        if !options.iter().any(|option| option.2) {
            options.extend(chosen.map(str::to_owned).map(option));
        }
        FilterChoice { name, label, options }
    }
}

struct ListedDevice {
    line: DeviceLine,
    row: JsonRow,
    /// The supplies in which the search found a part number.
    found_supplies: Vec<String>,
    /// `overdue` or `revoked`, if its site is. Set only in the list of all sites.
    site_absence: Option<String>,
}

impl ListedDevice {
    fn new(line: DeviceLine, terms: &[String], absent_sites: &[(i64, String)]) -> Self {
        let row = JsonRow::of(&line);
        let title = row.title().to_lowercase();
        let is_part = |term: &&String| term.contains(|c: char| c.is_ascii_digit()) && !title.contains(*term);
        let is_found =
            |name: &String| terms.iter().filter(is_part).any(|term| name.to_lowercase().contains(term));
        let names = line.supplies.iter().map(|supply| supply.name.to_string());
        let site_absence = absent_sites.iter().find(|site| site.0 == line.key).map(|site| site.1.clone());
        ListedDevice { found_supplies: names.filter(is_found).take(2).collect(), site_absence, line, row }
    }
}

/// The filters, one page of devices, and the links to other pages.
#[derive(Template)]
#[template(path = "fleet/list.html")]
pub(crate) struct DeviceList {
    now: Millis,
    can_operate: bool,
    /// Without the site, on a site's own page.
    filter: DeviceFilter,
    shows_sites: bool,
    /// True if the one site is overdue or revoked.
    is_past: bool,
    mask: PrivacyMask,
    choices: Vec<FilterChoice>,
    devices: Vec<ListedDevice>,
    offset: u32,
    total: u64,
}

impl DeviceList {
    /// The list of all sites in scope, or of `site` with its mask.
    pub(crate) async fn load(
        caller: &AdminCaller,
        site: Option<(&SiteLine, PrivacyMask)>,
        filter: DeviceFilter,
        paging: &DeviceListPaging,
    ) -> Result<DeviceList, PageError> {
        let (store, (site, mask)) = (&caller.store, site.unzip());
        let (filter, query) = parse(caller, site, filter).await?;
        let offset = paging.page.saturating_mul(ROWS_PER_PAGE);
        let mut query = DeviceQuery { limit: ROWS_PER_PAGE, offset, ..query };
        let names = async { if site.is_some() { Ok(Vec::new()) } else { store.sites_with_devices().await } };
        let makes = store.device_makes(site.map(|site| site.key));
        let ((lines, total), names, makes) = tokio::try_join!(store.device_page(&mut query), names, makes)?;
        let mut choices = if site.is_some() { Vec::new() } else { place_choices(names, &filter) };
        let statuses = Status::ALL.iter().map(|status| status.word().to_owned()).collect();
        let managed = [(true, "Managed"), (false, "Not managed")]
            .map(|(value, label)| (value.to_string(), label.to_owned(), filter.managed == Some(value)));
        choices.extend([
            FilterChoice::new("make", "Make", makes, filter.make.as_deref()),
            FilterChoice::new("status", "Status", statuses, filter.status.as_deref()),
            FilterChoice { name: "managed", label: "Managed", options: managed.into() },
        ]);
        let absent = if site.is_some() { Vec::new() } else { store.absent_sites(clock::now()).await? };
        let terms = quire_web::search::terms(filter.q.as_deref().unwrap_or_default());
        Ok(DeviceList {
            now: clock::now(),
            can_operate: caller.can_operate(),
            filter,
            shows_sites: site.is_none(),
            is_past: site.is_some_and(|site| !site.is_alive()),
            mask: mask.unwrap_or_default(),
            choices,
            devices: lines.into_iter().map(|line| ListedDevice::new(line, &terms, &absent)).collect(),
            offset: query.offset,
            total,
        })
    }

    /// Whether there are no devices although nothing is filtered.
    pub(crate) fn is_blank(&self) -> bool {
        self.devices.is_empty()
            && self.filter.pairs().iter().all(|(name, value)| value.is_none() || *name == "sort")
    }

    fn value(&self, name: &str) -> &str {
        self.filter
            .pairs()
            .into_iter()
            .find(|pair| pair.0 == name)
            .and_then(|pair| pair.1)
            .unwrap_or_default()
    }

    fn head(&self, key: &str, label: &'static str, class: &'static str) -> TableHead {
        let is_sorted = self.value("sort") == key;
        let desc = is_sorted && !self.filter.desc;
        let next = DeviceFilter { sort: Some(key.to_owned()), desc, ..self.filter.clone() };
        let direction = if self.filter.desc { "descending" } else { "ascending" };
        let href = format!("?{}page=0", next.query_string());
        TableHead { label, class, href, sorted: if is_sorted { direction } else { "none" } }
    }

    /// The heading of each column, and that of its second line.
    fn heads(&self) -> Vec<(TableHead, Option<TableHead>)> {
        let columns = [
            (true, ("model", "Device", ""), None),
            (self.shows_sites, ("site", "Site", "extra"), Some(("customer", "Customer"))),
            (true, ("serial", "Serial", "extra"), Some(("equipment_id", "Equipment ID"))),
            (!self.mask.address, ("address", "Address", "extra"), None),
            (!self.mask.location, ("location", "Location", "extra"), None),
            (true, ("status", "Status", ""), None),
            (true, ("supplies", "Supplies", ""), None),
            (true, ("total", "Total", "number extra"), Some(("metered", "Last read"))),
        ];
        let shown = columns.into_iter().filter(|column| column.0);
        shown
            .map(|(_, (key, label, class), second)| {
                (self.head(key, label, class), second.map(|(key, label)| self.head(key, label, "")))
            })
            .collect()
    }

    fn summary(&self) -> String {
        let (shown, from) = (self.devices.len() as u64, u64::from(self.offset));
        let all = quire_web::counted(&self.total, "device");
        let [first, last] = [from + 1, from + shown].map(|number| quire_web::grouped(&number));
        if shown == self.total { all } else { format!("{first} to {last} of {all}") }
    }

    /// The page before or after this one, if there is one.
    fn neighbour(&self, step: i32) -> Option<String> {
        let page = (self.offset / ROWS_PER_PAGE).checked_add_signed(step)?;
        let exists = u64::from(page) * u64::from(ROWS_PER_PAGE) < self.total;
        exists.then(|| format!("?{}page={page}", self.filter.query_string()))
    }
}

/// The filters by customer and by site. With a chosen customer, only its sites are offered.
fn place_choices(names: Vec<(String, String)>, filter: &DeviceFilter) -> Vec<FilterChoice> {
    let mut customers: Vec<String> = names.iter().map(|(_, customer)| customer.clone()).collect();
    customers.sort_by_cached_key(|name| name.to_lowercase());
    customers.dedup();
    let chosen = filter.customer.as_deref();
    let sites =
        names.into_iter().filter(|(_, owner)| chosen.is_none_or(|name| fold_case(name) == fold_case(owner)));
    vec![
        FilterChoice::new("customer", "Customer", customers, chosen),
        FilterChoice::new("site", "Site", sites.map(|(site, _)| site).collect(), filter.site.as_deref()),
    ]
}

/// The filter as the page's links repeat it, and its query.
async fn parse(
    caller: &AdminCaller,
    site: Option<&SiteLine>,
    filter: DeviceFilter,
) -> Result<(DeviceFilter, DeviceQuery), PageError> {
    let mut filter = filter.without_empty();
    filter.sort.get_or_insert_with(|| "model".to_owned());
    filter.site.take_if(|_| site.is_some());
    let query = filter.query(&caller.store).await?;
    let site = site.map(|site| site.name.clone()).or(filter.site.clone());
    Ok((filter, DeviceQuery { site, ..query }))
}

/// All matching devices in the order of the page. There may be a million, so they go through an unnamed file.
pub(crate) async fn download(
    caller: &AdminCaller,
    site: Option<&SiteLine>,
    filter: DeviceFilter,
) -> Result<Response, PageError> {
    let (_, query) = parse(caller, site, filter).await?;
    let mut file = tempfile::tempfile_in(&caller.store.dir).context("make a file in the data directory")?;
    file.write_all(UTF8_BOM).context("begin the file")?;
    let columns = device_columns(ListingFormat::Csv);
    let mut writer = ListingWriter::new(ListingFormat::Csv, &columns, BufWriter::new(&mut file))?;
    caller.store.each_device(&query, |line| writer.line(line)).await?;
    writer.finish()?;
    file.rewind().context("go back to the file's beginning")?;
    Ok((csv_headers("devices"), Body::from_stream(stream_file(file))).into_response())
}

#[derive(Template)]
#[template(path = "fleet/devices.html")]
struct AllDevicesPage {
    frame: PageFrame,
    list: DeviceList,
}

pub(super) async fn show(
    caller: AdminCaller,
    Query(filter): Query<DeviceFilter>,
    Query(paging): Query<DeviceListPaging>,
) -> Result<Response, PageError> {
    if paging.format == "csv" {
        return download(&caller, None, filter).await;
    }
    let list = DeviceList::load(&caller, None, filter, &paging).await?;
    Ok(Html(AllDevicesPage { frame: caller.frame(), list }.render()?).into_response())
}
