//! The device list of all sites or of one, and its CSV download. The database searches, sorts and pages it.

use askama::Template;
use quire_admin::clock;
use quire_admin::database::fold_case;
use quire_admin::fleet::filter::DeviceFilter;
use quire_admin::list::columns::device_columns;
use quire_admin::list::writer::ListingFormat;
use quire_admin::list::{ListFilter, ListPage};
use quire_admin::model::href::{device_href, site_href};
use quire_admin::model::{DeviceLine, SiteKey, SiteLine};
use quire_admin::store::AdminStore;
use quire_admin::store::device_query::DeviceQuery;
use quire_coordinator::privacy::PrivacyMask;
use quire_proto::id::Millis;
use quire_proto::reading::Status;
use quire_web::JsonRow;
use quire_web::columns::NETWORK_LABELS;
use quire_web::list::filter_options;

use crate::console::list::{CsvDownload, ListAddress, ListPager, ListRequest, TableColumn, TableHead};
use crate::console::pages::{FormResult, render};
use crate::console::site::networks::SiteNetworks;
use crate::console::site::why::SiteAnswers;
use crate::console::{AdminCaller, PageError, PageFrame};

/// A drop-down filter.
struct FilterChoice {
    name: &'static str,
    label: &'static str,
    /// Value and label of each option.
    options: Vec<(String, String)>,
    chosen: String,
}

impl FilterChoice {
    /// Adds the chosen value to the options if it is not among them, ignoring case.
    fn new(name: &'static str, label: &'static str, mut values: Vec<String>, chosen: Option<&str>) -> Self {
        let typed = chosen.unwrap_or_default();
        let known = values.iter().find(|value| fold_case(value) == fold_case(typed)).cloned();
        if known.is_none() {
            values.extend(chosen.map(str::to_owned));
        }

        let options = values.into_iter().map(|value| (value.clone(), value));
        let options = [(String::new(), "All".to_owned())].into_iter().chain(options).collect();
        FilterChoice { name, label, options, chosen: known.unwrap_or_else(|| typed.to_owned()) }
    }
}

struct ListedDevice {
    line: DeviceLine,
    row: JsonRow,
    shown_site: String,
    /// The supplies in which the search found a part number.
    found_supplies: Vec<String>,
    /// `overdue` or `revoked`, if its site is. Set only in the list of all sites.
    site_absence: Option<String>,
}

impl ListedDevice {
    fn new(
        store: &AdminStore,
        line: DeviceLine,
        row: JsonRow,
        terms: &[String],
        absent_sites: &[(SiteKey, String)],
    ) -> Self {
        let title = row.title().to_lowercase();
        let is_part_number =
            |term: &&String| term.contains(|c: char| c.is_ascii_digit()) && !title.contains(*term);
        let is_found = |name: &String| {
            terms.iter().filter(is_part_number).any(|term| name.to_lowercase().contains(term))
        };
        let supply_names = line.supplies.iter().map(|supply| supply.name.to_string());

        let absent_site = absent_sites.iter().find(|(key, _)| *key == line.key);
        let site_absence = absent_site.map(|(_, absence)| absence.clone());
        ListedDevice {
            found_supplies: supply_names.filter(is_found).take(2).collect(),
            shown_site: store.shown_site(&line.site),
            site_absence,
            line,
            row,
        }
    }

    /// The text below the device's status.
    fn remarks(&self) -> String {
        let absence = self.site_absence.iter().map(|absence| format!("site {absence}"));
        let expired = self.line.expired_at.iter().map(|_| "expired".to_owned());
        absence.chain(expired).chain(self.row.words("conditions")).collect::<Vec<_>>().join(", ")
    }
}

/// The filters, one page of devices, and the links to other pages.
#[derive(Template)]
#[template(path = "fleet/list.html")]
pub(crate) struct DeviceList {
    now: Millis,
    can_operate: bool,
    address: ListAddress,
    filter: DeviceFilter,
    shows_sites: bool,
    /// True if the list is of one site, and that site is overdue or revoked.
    is_past: bool,
    mask: PrivacyMask,
    choices: Vec<FilterChoice>,
    devices: Vec<ListedDevice>,
    page: ListPage,
    total: u64,
    answers: SiteAnswers,
}

impl DeviceList {
    /// The list of all sites in scope, or of `site` with its mask and its networks.
    pub(crate) async fn load(
        caller: &AdminCaller,
        site: Option<&SiteLine>,
        mask: PrivacyMask,
        networks: &SiteNetworks,
        mut list: ListRequest,
    ) -> Result<DeviceList, PageError> {
        // The lists of silent and of new devices default to the managed ones, which Home counts.
        let prefers_managed = ["silent", "new"].iter().any(|key| list.address.value(key) == "true");
        if prefers_managed {
            list.prefer_managed();
        }

        let store = &caller.store;
        let (filter, query) = prepare_query(&mut list, site, networks)?;
        let ListPage { limit, offset } = list.address.page();
        let mut query = DeviceQuery { limit, offset, ..query };

        let names = async { if site.is_some() { Ok(Vec::new()) } else { store.sites_with_devices().await } };
        let makes = store.device_makes(site.map(|site| site.key));
        let ((lines, total), names, makes) = tokio::try_join!(store.device_page(&mut query), names, makes)?;

        let mut choices = if site.is_some() { Vec::new() } else { place_choices(store, names, &list.filter) };
        choices.extend(network_choices(networks, &list.address));
        let statuses = Status::ALL.iter().map(|status| status.word().to_owned()).collect();
        choices.extend([
            FilterChoice::new("make", "Make", makes, filter.make.as_deref()),
            FilterChoice::new("status", "Status", statuses, filter.status.as_deref()),
            managed_choice(&list.address, prefers_managed),
        ]);

        let absent = if site.is_some() { Vec::new() } else { store.absent_sites(clock::now()).await? };
        let terms = quire_web::search::terms(filter.q.as_deref().unwrap_or_default());
        let answers = SiteAnswers::load(caller, &list.scope, list.address.value("q")).await?;
        let listed = |line: DeviceLine| {
            let row = networks.labelled(&line);
            ListedDevice::new(store, line, row, &terms, &absent)
        };

        Ok(DeviceList {
            answers,
            now: clock::now(),
            can_operate: caller.can_operate(),
            address: list.address,
            filter,
            shows_sites: site.is_none(),
            is_past: site.is_some_and(|site| !site.is_alive()),
            mask,
            choices,
            devices: lines.into_iter().map(listed).collect(),
            page: ListPage { limit, offset: query.offset },
            total,
        })
    }

    /// Whether there are no devices although nothing is filtered.
    pub(crate) fn is_blank(&self) -> bool {
        self.devices.is_empty() && self.address.kept(["sort", "desc"]).is_empty()
    }

    /// The heading of each column, and that of its second line.
    fn heads(&self) -> Vec<(TableHead, Option<TableHead>)> {
        let single = |column: TableColumn| (self.address.head(&column), None);
        let double = |first: TableColumn, second: TableColumn| {
            (self.address.head(&first), Some(self.address.head(&second)))
        };

        let mut heads = vec![single(("model", "Device", ""))];
        if self.shows_sites {
            heads.push(double(("site", "Site", "extra"), ("customer", "Customer", "")));
        }
        heads.push(double(("serial", "Serial", "extra"), ("equipment_id", "Equipment ID", "")));
        if !self.mask.address {
            heads.push(single(("address", "Address", "extra")));
        }
        if !self.mask.location {
            heads.push(single(("location", "Location", "extra")));
        }
        heads.push(single(("status", "Status", "")));
        heads.push(single(("supplies", "Supplies", "")));
        heads.push(double(("total", "Total", "number extra"), ("metered", "Last read", "")));
        heads
    }

    fn pager(&self) -> ListPager {
        let has_next = u64::from(self.page.offset) + u64::from(self.page.limit) < self.total;
        self.address.pager(self.page, has_next)
    }

    fn summary(&self) -> String {
        let shown = self.devices.len() as u64;
        let all = quire_web::counted(&self.total, "device");
        if shown == self.total {
            return all;
        }

        let offset = u64::from(self.page.offset);
        let first = quire_web::grouped(&(offset + 1));
        let last = quire_web::grouped(&(offset + shown));
        format!("{first} to {last} of {all}")
    }
}

/// The filter by the managed flag. Where the list defaults to managed devices, "All" needs a value of its own.
fn managed_choice(address: &ListAddress, prefers_managed: bool) -> FilterChoice {
    let all = if prefers_managed { "all" } else { "" };
    let options = [(all, "All"), ("yes", "Yes"), ("no", "No")]
        .map(|(value, label)| (value.to_owned(), label.to_owned()));
    let chosen = address.value("managed").to_owned();
    FilterChoice { name: "managed", label: "Managed", options: options.into(), chosen }
}

/// The filters by customer and by site. With a chosen customer, only its sites are offered.
fn place_choices(store: &AdminStore, names: Vec<(String, String)>, filter: &ListFilter) -> Vec<FilterChoice> {
    let mut customers: Vec<String> = names.iter().map(|(_, customer)| customer.clone()).collect();
    customers.sort_by_cached_key(|name| name.to_lowercase());
    customers.dedup();

    let chosen = filter.customer.as_deref();
    let sites =
        names.into_iter().filter(|(_, owner)| chosen.is_none_or(|name| fold_case(name) == fold_case(owner)));
    let mut sites =
        FilterChoice::new("site", "Site", sites.map(|(site, _)| site).collect(), filter.site.as_deref());
    // The sites of several customers keep their full names, because the short ones could be equal.
    if customers.len() <= 1 || chosen.is_some() {
        for (_, label) in &mut sites.options {
            *label = store.shown_site(label);
        }
    }

    vec![FilterChoice::new("customer", "Customer", customers, chosen), sites]
}

/// The filters by the location and the name of a network, if there is anything to choose.
fn network_choices(networks: &SiteNetworks, address: &ListAddress) -> Vec<FilterChoice> {
    let location = address.value("location");
    let locations = Vec::from_iter(networks.labels().map(|label| label.location.as_str()));
    let at_location = networks.labels().filter(|label| location.is_empty() || label.location == location);
    let names = Vec::from_iter(at_location.map(|label| label.title()));

    let choice = |name: &'static str, label: &'static str, values: Vec<&str>| {
        let chosen = address.value(name);
        let options = filter_options(values.into_iter(), chosen);
        let is_useful = options.len() > 2 || !chosen.is_empty();
        is_useful.then(|| FilterChoice { name, label, options, chosen: chosen.to_owned() })
    };
    choice("location", "Location", locations).into_iter().chain(choice("network", "Network", names)).collect()
}

/// Gives the request the page's default order and its `site`. Returns its filter, and the query for the database.
fn prepare_query(
    list: &mut ListRequest,
    site: Option<&SiteLine>,
    networks: &SiteNetworks,
) -> Result<(DeviceFilter, DeviceQuery), PageError> {
    if list.address.value("sort").is_empty() {
        list.address.set("sort", "model");
    }
    if let Some(site) = site {
        list.scope.site = Some(site.name.clone());
    }

    let filter: DeviceFilter = list.address.parse()?;
    let addresses = networks.chosen(list.address.value("network"), list.address.value("location"));
    let query = DeviceQuery { addresses, ..filter.query(&list.scope)? };
    Ok((filter, query))
}

/// The CSV file of all matching devices, in the order of the page.
pub(crate) async fn download(
    mut list: ListRequest,
    site: Option<&SiteLine>,
    networks: &SiteNetworks,
) -> FormResult {
    let (_, query) = prepare_query(&mut list, site, networks)?;
    let mut columns = device_columns(ListingFormat::Csv);
    let has_labels = networks.labels().any(|label| !label.description().is_empty());
    if has_labels {
        columns.extend(NETWORK_LABELS);
    }

    let mut file = CsvDownload::new(list.store(), &columns)?;
    let write =
        |line: &DeviceLine| if has_labels { file.line(&networks.labelled(line).0) } else { file.line(line) };
    list.scope.caller.each_device(&query, write).await?;
    file.finish("devices")
}

#[derive(Template)]
#[template(path = "fleet/devices.html")]
struct AllDevicesPage {
    frame: PageFrame,
    list: DeviceList,
}

pub(super) async fn show(caller: AdminCaller, list: ListRequest) -> FormResult {
    let networks = SiteNetworks::default();
    if list.address.is_csv() {
        return download(list, None, &networks).await;
    }

    render(&AllDevicesPage {
        frame: caller.frame(),
        list: DeviceList::load(&caller, None, PrivacyMask::default(), &networks, list).await?,
    })
}
