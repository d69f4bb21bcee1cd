//! The page of what to check before a period becomes final.

use std::collections::BTreeSet;

use askama::Template;
use axum::extract::{Form, State};
use jiff::tz::TimeZone;
use quire_admin::billing::changes::answer_unnamed;
use quire_admin::billing::checks::{
    CheckAcceptance, CheckKind, CheckLine, PriceRemedy, accept_check, billing_checks,
};
use quire_admin::billing::machine::placement::GapPayer;
use quire_admin::billing::schedule::billing_schedules;
use quire_admin::clock;
use quire_admin::list::ListFilter;
use quire_admin::list::columns::CHECK_COLUMNS;
use quire_admin::model::ActionError;
use quire_admin::model::choice::parse_choice;
use quire_admin::model::href::{device_href, percent_encode, site_href};
use quire_admin::model::period::{Month, shorten_months};
use quire_admin::store::device_query::DeviceQuery;
use quire_web::{Notice, counted, grouped};

use crate::console::billing::{
    check_counts, customer_choices, local_time, machine_href, meters_href, own_href,
};
use crate::console::job_view::return_href;
use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::manage::rights::{PostedFields, field};
use crate::console::manage::wording::actor_words;
use crate::console::pages::{FormResult, refuse_at, render};
use crate::console::{AdminCaller, AdminConsoleState, PageFrame, RouteAccess, RouteTable};

/// The page searches and sorts in memory, so it shows at most this many findings, and says so. The API and the command
/// line list all.
const MAX_FINDINGS: usize = 20_000;

/// A larger fleet's page begins with the counts by customer.
const MAX_LISTED_DEVICES: u64 = 10_000;

/// The value of the filter `kind` for the findings that hold a bill.
const HOLDING: &str = "holding";
/// The banner names this many customers whose bills are on hold.
const MAX_NAMED_CUSTOMERS: usize = 5;

const COLUMNS: &[TableColumn] = &[
    ("title", "Device", ""),
    ("customer", "Customer", "extra"),
    ("kind", "Finding", ""),
    ("final_at", "Final on", "extra"),
    ("", "", ""),
];

pub(super) fn routes() -> RouteTable {
    RouteTable::default().get("/usage/checks", RouteAccess::Viewer, show).post(
        "/usage/checks",
        RouteAccess::Operator,
        accept,
    )
}

#[derive(Template)]
#[template(path = "billing/checks.html")]
struct ChecksPage {
    frame: PageFrame,
    zone: TimeZone,
    customers: Vec<(String, String)>,
    /// For each kind, the number of findings that are not accepted.
    open: Vec<(CheckKind, u64)>,
    /// The number of findings that hold a bill.
    holding: u64,
    /// The customers whose bills are on hold.
    held_customers: BTreeSet<String>,
    /// There are more than [`MAX_FINDINGS`].
    is_cut: bool,
    /// The months of the open periods, and of the findings.
    months: BTreeSet<Month>,
    /// The link to the usage of the earliest open period.
    usage_href: String,
    table: TableView<CheckLine>,
}

/// `January 2027` for `2027-01`.
fn month_name(month: &str) -> String {
    month.parse().map(Month::long).unwrap_or_default()
}

impl ChecksPage {
    fn heading(&self) -> String {
        match Vec::from_iter(&self.months)[..] {
            [] => "Check the open period".to_owned(),
            [only] => format!("Check {}", only.long()),
            [first, last] => format!("Check {} and {}", first.long(), last.long()),
            [first, .., last] => format!("Check {} to {}", first.long(), last.long()),
        }
    }

    fn count_of(&self, wanted: CheckKind) -> u64 {
        self.open.iter().find(|(kind, _)| *kind == wanted).map_or(0, |(_, count)| *count)
    }

    fn replaced_count(&self) -> u64 {
        self.count_of(CheckKind::Replaced)
    }

    fn unnamed_count(&self) -> u64 {
        self.count_of(CheckKind::Unnamed)
    }

    /// `2 bills are on hold: Acme, Bolt`.
    fn hold_summary(&self) -> String {
        let count = self.held_customers.len();
        let verb = if count == 1 { "is" } else { "are" };
        let named = Vec::from_iter(self.held_customers.iter().take(MAX_NAMED_CUSTOMERS).map(String::as_str));
        let more = if count > named.len() { " and others" } else { "" };

        format!("{} {verb} on hold: {}{more}", counted(&(count as u64), "bill"), named.join(", "))
    }

    fn kinds(&self) -> Vec<(&'static str, String)> {
        let kinds = self
            .open
            .iter()
            .map(|(kind, count)| (kind.word(), format!("{} ({})", kind.label(), grouped(count))));
        let holding = format!("Those that hold a bill ({})", grouped(&self.holding));
        [("", "All findings".to_owned()), (HOLDING, holding)].into_iter().chain(kinds).collect()
    }

    /// The label and the link of each remedy for pages without a price, the best first. Each leads back to this page.
    fn remedies(&self, line: &CheckLine) -> Vec<(&'static str, String)> {
        let device = device_href(&line.site, &line.device);
        let back = percent_encode(&self.table.address.current_href());
        let divide = ("Divide the pages", format!("{device}/divide?back={back}"));

        match line.remedy {
            Some(PriceRemedy::Learn) => {
                vec![("Learn the meters", format!("{device}/learn?back={back}")), divide]
            }
            Some(PriceRemedy::Divide) => vec![divide],
            Some(PriceRemedy::Charge) => {
                vec![("Charge an amount", format!("{device}/adjust?way=add&back={back}"))]
            }
            Some(PriceRemedy::Plan(day)) => {
                let customer = percent_encode(&line.customer);
                let machine = percent_encode(line.serial.as_ref().unwrap_or(&line.title));
                let query = format!("customer={customer}&unpriced={machine}&since={day}&back={back}");
                vec![("Add the price", format!("/usage/prices/plan?{query}"))]
            }
            None => Vec::new(),
        }
    }

    fn open_count(&self) -> u64 {
        self.open.iter().map(|(_, count)| count).sum()
    }
}

/// Whether the filter `kind` admits such a finding.
pub(super) fn is_chosen(list: &ListRequest, kind: CheckKind, holds_bill: bool) -> bool {
    let chosen = list.address.value("kind");
    chosen.is_empty() || chosen == kind.word() || (chosen == HOLDING && holds_bill)
}

async fn show(
    State(console): State<AdminConsoleState>,
    caller: AdminCaller,
    list: ListRequest,
) -> FormResult {
    let store = &caller.store;
    let now = clock::now();
    let ListFilter { site, customer, .. } = list.filter.clone();

    let is_whole_scope = site.is_none() && customer.is_none();
    if is_whole_scope && !list.address.is_csv() && !list.address.has_any(["all"]) {
        let devices = store.count_devices(&DeviceQuery::default()).await?;
        if devices > MAX_LISTED_DEVICES {
            return Box::pin(check_counts::show(&console, &caller, &list, devices)).await;
        }
    }

    let mut lines = billing_checks(store, site, customer, now).await?;
    if is_whole_scope {
        console.check_counts.update(store, &lines, now);
    }

    let count_open =
        |kind| lines.iter().filter(|line| line.kind == kind && line.accepted_by.is_none()).count() as u64;
    let open = CheckKind::ALL.map(|kind| (kind, count_open(kind))).into();
    let holding = lines.iter().filter(|line| line.holds_bill).count() as u64;
    let held_customers = lines.iter().filter(|line| line.on_hold).map(|line| line.customer.clone()).collect();

    let schedules = billing_schedules(list.store(), now).await?;
    let months = schedules.iter().map(|line| &line.month).chain(lines.iter().map(|line| &line.month));
    let months: BTreeSet<Month> = months.filter_map(|month| month.parse().ok()).collect();

    lines.retain(|line| is_chosen(&list, line.kind, line.holds_bill));
    let is_cut = lines.len() > MAX_FINDINGS;
    lines.truncate(MAX_FINDINGS);

    let table = TableView::new(lines, &list, COLUMNS).await?;
    if let Some(file) = table.export("checks", CHECK_COLUMNS)? {
        return Ok(file);
    }

    let month = months.first().map(|month| month.short()).unwrap_or_default();
    let usage_href = list.address.at("/usage").href(&[
        ("month", month.as_str()),
        ("kind", ""),
        ("q", ""),
        ("sort", ""),
        ("desc", ""),
        ("all", ""),
    ]);

    let customers = customer_choices(store).await?;
    render(&ChecksPage {
        frame: caller.frame(),
        zone: store.zone(),
        customers,
        open,
        holding,
        held_customers,
        is_cut,
        months,
        usage_href,
        table,
    })
}

/// The findings that a form names: the selected rows, each as `kind/device/site`, or else the row whose button was
/// pressed.
fn acceptances(fields: &PostedFields) -> Result<Vec<CheckAcceptance>, ActionError> {
    let undo = field(fields, "undo") == "true";
    let payer = parse_choice("payer", field(fields, "payer"))?;

    let selected = fields.iter().filter(|(name, _)| name == "finding");
    let mut findings: Vec<Vec<&str>> = selected.map(|(_, value)| value.splitn(3, '/').collect()).collect();
    if findings.is_empty() {
        findings.push(["kind", "device", "site"].map(|name| field(fields, name)).into());
    }

    let none_selected = || ActionError::invalid("select at least one finding");
    let parse = |parts: Vec<&str>| {
        let [kind, device, site] = parts[..] else { return Err(none_selected()) };
        let kind = parse_choice("kind", kind)?.ok_or_else(none_selected)?;
        Ok(CheckAcceptance { site: site.to_owned(), device: device.to_owned(), kind, undo, payer })
    };
    findings.into_iter().map(parse).collect()
}

/// The unnamed printers that a form answers for, each as its site and id. With `all_unnamed`, those are all of the list that it
/// was posted from.
async fn unnamed_printers(
    caller: &AdminCaller,
    fields: &PostedFields,
) -> Result<Vec<(String, String)>, ActionError> {
    let shown_count = field(fields, "all_unnamed");
    if shown_count.is_empty() {
        let selected = acceptances(fields)?;
        if selected.iter().any(|finding| finding.kind != CheckKind::Unnamed) {
            return Err(ActionError::invalid(
                "Not ours is only for printers that are not in the import: select only those",
            ));
        }
        return Ok(selected.into_iter().map(|finding| (finding.site, finding.device)).collect());
    }

    let filter = |name| Some(field(fields, name).to_owned()).filter(|value| !value.is_empty());
    let mut lines = billing_checks(&caller.store, filter("site"), filter("customer"), clock::now()).await?;
    lines.retain(|line| line.kind == CheckKind::Unnamed && line.accepted_by.is_none());
    if shown_count != lines.len().to_string() {
        return Err(ActionError::conflict(
            "the list has changed meanwhile, so nothing is saved: review it again",
        ));
    }
    Ok(lines.into_iter().map(|line| (line.site, line.device)).collect())
}

/// Answers for unnamed printers, and returns the notice.
async fn answer(caller: &AdminCaller, fields: &PostedFields, is_ours: bool) -> Result<String, ActionError> {
    let printers = Box::pin(unnamed_printers(caller, fields)).await?;
    Box::pin(answer_unnamed(&caller.store, &printers, is_ours, clock::now())).await?;

    let count = counted(&(printers.len() as u64), "printer");
    Ok(match is_ours {
        true => format!("Marked {count} as managed, and billed from the first reading."),
        false => format!(
            "Marked {count} as not managed, and not billed. To undo that, mark them as managed under Devices."
        ),
    })
}

async fn accept(caller: AdminCaller, Form(fields): Form<PostedFields>) -> FormResult {
    let back = return_href(field(&fields, "back")).unwrap_or("/usage/checks");
    let is_ours = field(&fields, "not_ours") != "true";
    if !is_ours || !field(&fields, "all_unnamed").is_empty() {
        return match answer(&caller, &fields, is_ours).await {
            Ok(message) => Ok(Notice::success(message).redirect(back)),
            Err(error) => refuse_at(back, error),
        };
    }

    let acceptances = acceptances(&fields)?;
    for (accepted, acceptance) in (0..).zip(&acceptances) {
        match accept_check(&caller.store, acceptance).await {
            Ok(()) => {}
            Err(why @ (ActionError::NotFound(_) | ActionError::Unknown(..) | ActionError::Conflict(_)))
                if accepted > 0 =>
            {
                let message = format!("accepted only {}: {why}", counted(&accepted, "finding"));
                return refuse_at(back, ActionError::conflict(message));
            }
            Err(error) => return refuse_at(back, error),
        }
    }

    let message = match &acceptances[..] {
        [CheckAcceptance { undo: true, .. }, ..] => "The finding is open again.".to_owned(),
        [CheckAcceptance { payer: Some(GapPayer::Earlier | GapPayer::Later), .. }] => {
            "The pages go on that site's next bill.".to_owned()
        }
        [CheckAcceptance { kind: CheckKind::Replaced, .. }] => {
            "Noted that it was no replacement. The old machine stays on the bill.".to_owned()
        }
        [CheckAcceptance { kind: CheckKind::Unnamed, .. }] => {
            "The printer is billed from its first reading.".to_owned()
        }
        [_] => "Accepted. The device is billed with the meters that it has.".to_owned(),
        _ => {
            format!(
                "Accepted {} findings. The devices are billed with the meters that they have.",
                acceptances.len()
            )
        }
    };
    Ok(Notice::success(message).redirect(back))
}
