//! The device list of all sites or of one, and its CSV download. The database searches, sorts and pages it.

use askama::Template;
use quire_coordinator::privacy::PrivacyMask;
use quire_proto::id::Millis;
use quire_proto::reading::Status;
use quire_web::JsonRow;
use quire_web::columns::NETWORK_LABELS;
use quire_web::list::filter_options;

use crate::clock;
use crate::console::list::{CsvDownload, ListAddress, ListPager, ListRequest, TableColumn, TableHead};
use crate::console::pages::{FormResult, render};
use crate::console::site::networks::SiteNetworks;
use crate::console::site::why::SiteAnswers;
use crate::console::{AdminCaller, PageError, PageFrame};
use crate::database::fold_case;
use crate::fleet::filter::DeviceFilter;
use crate::list::columns::device_columns;
use crate::list::writer::ListingFormat;
use crate::list::{ListFilter, ListPage};
use crate::model::href::{device_href, site_href};
use crate::model::{DeviceLine, SiteLine};
use crate::store::AdminStore;
use crate::store::device_query::DeviceQuery;

/// A drop-down filter.
struct FilterChoice {
    name: &'static str,
    label: &'static str,
    /// Value and label of each option.
    options: Vec<(String, String)>,
    chosen: String,
}

impl FilterChoice {
    /// The chosen value is always among the options.
    fn new(name: &'static str, label: &'static str, mut values: Vec<String>, chosen: Option<&str>) -> Self {
        let typed = chosen.unwrap_or_default();
        let known = values.iter().find(|value| fold_case(value) == fold_case(typed)).cloned();
        values.extend(chosen.filter(|_| known.is_none()).map(str::to_owned));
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
        absent_sites: &[(i64, String)],
    ) -> Self {
        let title = row.title().to_lowercase();
        let is_part = |term: &&String| term.contains(|c: char| c.is_ascii_digit()) && !title.contains(*term);
        let is_found =
            |name: &String| terms.iter().filter(is_part).any(|term| name.to_lowercase().contains(term));
        let names = line.supplies.iter().map(|supply| supply.name.to_string());
        let site_absence = absent_sites.iter().find(|site| site.0 == line.key).map(|site| site.1.clone());
        ListedDevice {
            found_supplies: names.filter(is_found).take(2).collect(),
            shown_site: store.shown_site(&line.site),
            site_absence,
            line,
            row,
        }
    }

    /// The line below its status.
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
    /// True if the one site is overdue or revoked.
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
        site: Option<(&SiteLine, PrivacyMask)>,
        networks: &SiteNetworks,
        mut list: ListRequest,
    ) -> Result<DeviceList, PageError> {
        // Silent and new devices are those that Home counts, unless others are asked for.
        let prefers_managed = ["silent", "new"].iter().any(|key| list.address.value(key) == "true");
        if prefers_managed {
            list.prefer_managed();
        }
        let (store, (site, mask)) = (&caller.store, site.unzip());
        let (list, filter, query) = parse(list, site, networks)?;
        let ListPage { limit, offset } = list.address.page();
        let mut query = DeviceQuery { limit, offset, ..query };
        let names = async { if site.is_some() { Ok(Vec::new()) } else { store.sites_with_devices().await } };
        let makes = store.device_makes(site.map(|site| site.key));
        let ((lines, total), names, makes) = tokio::try_join!(store.device_page(&mut query), names, makes)?;
        let mut choices = if site.is_some() { Vec::new() } else { place_choices(store, names, &list.filter) };
        choices.extend(network_choices(networks, &list.address));
        let statuses = Status::ALL.iter().map(|status| status.word().to_owned()).collect();
        let managed = [(if prefers_managed { "all" } else { "" }, "All"), ("yes", "Yes"), ("no", "No")]
            .map(|(value, label)| (value.to_owned(), label.to_owned()));
        let chosen = list.address.value("managed").to_owned();
        choices.extend([
            FilterChoice::new("make", "Make", makes, filter.make.as_deref()),
            FilterChoice::new("status", "Status", statuses, filter.status.as_deref()),
            FilterChoice { name: "managed", label: "Managed", options: managed.into(), chosen },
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
            mask: mask.unwrap_or_default(),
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
        let head = |column: TableColumn| self.address.head(&column);
        shown
            .map(|(_, first, second)| (head(first), second.map(|(key, label)| head((key, label, "")))))
            .collect()
    }

    fn pager(&self) -> ListPager {
        self.address.pager(self.page, u64::from(self.page.offset) + u64::from(self.page.limit) < self.total)
    }

    fn summary(&self) -> String {
        let (shown, from) = (self.devices.len() as u64, u64::from(self.page.offset));
        let all = quire_web::counted(&self.total, "device");
        let [first, last] = [from + 1, from + shown].map(|number| quire_web::grouped(&number));
        if shown == self.total { all } else { format!("{first} to {last} of {all}") }
    }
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
    // Only their full names tell the sites of several customers apart.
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

    let choice = |(name, label, values): (&'static str, &'static str, Vec<&str>)| {
        let chosen = address.value(name);
        let options = filter_options(values.into_iter(), chosen);
        (options.len() > 2 || !chosen.is_empty()).then(|| FilterChoice {
            name,
            label,
            options,
            chosen: chosen.to_owned(),
        })
    };
    [("location", "Location", locations), ("network", "Network", names)]
        .into_iter()
        .filter_map(choice)
        .collect()
}

/// The request with the page's default order and its `site`, its filter, and its query.
fn parse(
    mut list: ListRequest,
    site: Option<&SiteLine>,
    networks: &SiteNetworks,
) -> Result<(ListRequest, DeviceFilter, DeviceQuery), PageError> {
    if list.address.value("sort").is_empty() {
        list.address.set("sort", "model");
    }
    list.scope.site = site.map(|site| site.name.clone()).or(list.scope.site);
    let filter: DeviceFilter = list.address.parse()?;
    let addresses = networks.chosen(list.address.value("network"), list.address.value("location"));
    let query = DeviceQuery { addresses, ..filter.query(&list.scope)? };
    Ok((list, filter, query))
}

/// All matching devices in the order of the page.
pub(crate) async fn download(
    list: ListRequest,
    site: Option<&SiteLine>,
    networks: &SiteNetworks,
) -> FormResult {
    let (list, _, query) = parse(list, site, networks)?;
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
        list: DeviceList::load(&caller, None, &networks, list).await?,
    })
}
