//! The page that explains why a customer's bill differs from the one before.

use askama::Template;
use axum::extract::Path;
use quire_admin::billing::money::Money;
use quire_admin::billing::overview::comparison::{
    BillComparison, ComparedPeriod, ComparisonParams, MachineDifference, compare_periods,
};
use quire_admin::clock;
use quire_admin::model::href::percent_encode;
use quire_admin::model::period::Month;
use quire_web::columns::Column;
use quire_web::list::{ListTable, SortKey};
use quire_web::{counted, date};

use crate::console::billing::overview::{amount_change_text, amount_text, pages_change_text, state_text};
use crate::console::billing::{machine_href, month_choices, month_href};
use crate::console::list::{CsvDownload, ListAddress, ListRequest, TableColumn};
use crate::console::pages::{FormResult, render, render_again};
use crate::console::{AdminCaller, PageFrame, RouteAccess, RouteTable};

const PRICED_COLUMNS: &[TableColumn] = &[
    ("title", "Machine", ""),
    ("amount_change", "Change", "number"),
    ("", "Why", ""),
    ("pages", "Pages", "number extra"),
    ("amount", "Amount", "number extra"),
];
const UNPRICED_COLUMNS: &[TableColumn] = &[
    ("title", "Machine", ""),
    ("pages_change", "Change", "number"),
    ("", "Why", ""),
    ("pages", "Pages", "number extra"),
];
const CSV_COLUMNS: &[Column] = &[
    ("SITE", "site"),
    ("DEVICE", "device"),
    ("MODEL", "title"),
    ("SERIAL", "serial"),
    ("EQUIPMENT ID", "equipment_id"),
    ("LOCATION", "location"),
    ("PAGES BEFORE", "pages_before"),
    ("PAGES", "pages"),
    ("PAGES CHANGE", "pages_change"),
    ("AMOUNT BEFORE", "amount_before"),
    ("AMOUNT", "amount"),
    ("AMOUNT CHANGE", "amount_change"),
    ("CURRENCY", "currency"),
    ("WHY", "why"),
];

pub(super) fn routes() -> RouteTable {
    RouteTable::default().get("/customers/{customer}/changes", RouteAccess::Viewer, show)
}

/// One of the two periods, in words.
struct PeriodOnPage {
    days: String,
    state: &'static str,
    /// Empty without prices.
    amount: String,
    pages: String,
    unpriced_pages: i64,
    /// Empty unless it is one bill.
    statement_href: String,
}

impl PeriodOnPage {
    fn new(period: &ComparedPeriod, customer: &str) -> Self {
        let days = period.first_day.parse().ok().zip(period.last_day.parse().ok());
        let amount = period.amount.zip(period.currency.as_deref());
        let statement =
            |month: &str| format!("/usage/statement?month={month}&customer={}", percent_encode(customer));

        PeriodOnPage {
            days: days.map(|(first, last)| date::days(first, last)).unwrap_or_default(),
            state: state_text(period.is_final, period.is_running),
            amount: amount.map(|(amount, currency)| amount_text(amount, currency)).unwrap_or_default(),
            pages: quire_web::counted_signed(&period.total, "page"),
            unpriced_pages: period.unpriced_pages,
            statement_href: period.month.as_deref().map(statement).unwrap_or_default(),
        }
    }
}

#[derive(Template)]
#[template(path = "billing/comparison.html")]
struct ComparisonPage {
    frame: PageFrame,
    customer_name: String,
    /// The month that the filter shows.
    month: Month,
    /// Whether days were asked for, instead of a month.
    has_days: bool,
    /// The values of the form for days.
    first_day: String,
    last_day: String,
    problem: String,
    /// Without its machines, which are in `table`.
    comparison: BillComparison,
    /// That of the changes; empty if only pages are compared.
    currency: String,
    table: ListTable<MachineDifference>,
}

impl ComparisonPage {
    /// The earlier period first.
    fn periods(&self) -> Vec<PeriodOnPage> {
        let periods = self.comparison.previous.iter().chain(&self.comparison.period);
        periods.map(|period| PeriodOnPage::new(period, &self.customer_name)).collect()
    }

    /// The answer in one sentence.
    fn verdict(&self) -> String {
        let Some((period, previous)) = self.comparison.period.as_ref().zip(self.comparison.previous.as_ref())
        else {
            return "There is no earlier bill to compare with.".to_owned();
        };
        let so_far = if period.is_running { "So far, the" } else { "The" };

        let Some(change) = self.comparison.amount_change else {
            let change = period.total.saturating_sub(previous.total);
            let pages = counted(&change.unsigned_abs(), "page");
            return match change.signum() {
                0 => format!("{so_far} machines printed as many pages as in the period before."),
                1 => format!("{so_far} machines printed {pages} more than in the period before."),
                _ => format!("{so_far} machines printed {pages} fewer than in the period before."),
            };
        };

        let size = amount_text(change.max(change.negated()), &self.currency);
        match change.millionths().signum() {
            0 => format!("{so_far} amount is the same as in the period before."),
            1 => format!("{so_far} amount is {size} higher than in the period before."),
            _ => format!("{so_far} amount is {size} lower than in the period before."),
        }
    }

    /// Why only pages are compared; empty if amounts are, or if there are no prices.
    fn why_no_amounts(&self) -> &'static str {
        let mut periods = self.comparison.previous.iter().chain(&self.comparison.period);
        if !self.comparison.is_billed {
            "These days are not whole billing periods, so they have no amounts."
        } else if self.currency.is_empty() && periods.any(|period| period.amount.is_some()) {
            "Only pages are compared, because the periods do not both have prices in one currency."
        } else {
            ""
        }
    }

    /// Each cause with the number of its machines, and its amount.
    fn causes(&self) -> Vec<(&'static str, String, String)> {
        let mut causes = Vec::new();
        for cause in &self.comparison.causes {
            let amount = amount_change_text(cause.amount, &self.currency);
            causes.push((cause.kind.explain(), counted(&cause.machines, "machine"), amount));
        }
        causes
    }
}

/// The change by which a machine is ranked.
fn change_text(machine: &MachineDifference) -> String {
    match machine.amount_change.zip(machine.currency.as_deref()) {
        Some((change, currency)) => amount_change_text(change, currency),
        None => pages_change_text(machine.pages_change),
    }
}

/// Each reason's text, and its amount if the machine has several reasons.
fn reason_texts(machine: &MachineDifference) -> Vec<(String, String)> {
    let currency = machine.currency.as_deref().unwrap_or_default();
    let mut texts = Vec::new();
    for reason in &machine.reasons {
        let amount = reason.amount.filter(|_| machine.reasons.len() > 1);
        let amount = amount.map(|amount| amount_change_text(amount, currency));
        texts.push((reason.text.clone(), amount.unwrap_or_default()));
    }
    texts
}

fn sort_key(machine: &MachineDifference, column: &str) -> SortKey {
    match column {
        "amount_change" => SortKey::number(machine.amount_change.map(Money::millionths)),
        "amount" => SortKey::number(machine.amount.map(Money::millionths)),
        "pages_change" => SortKey::number(Some(machine.pages_change)),
        "pages" => SortKey::number(Some(machine.pages)),
        _ => SortKey::text(&machine.title),
    }
}

fn machine_table(
    machines: Vec<MachineDifference>,
    address: ListAddress,
    is_priced: bool,
) -> ListTable<MachineDifference> {
    // Amounts are texts in JSON, so the list's own order would not be that of their values.
    let matching = ListTable::new(machines, address.clone(), &[]).into_rows();
    ListTable::sorted(matching, address, if is_priced { PRICED_COLUMNS } else { UNPRICED_COLUMNS }, sort_key)
}

async fn show(caller: AdminCaller, Path(name): Path<String>, list: ListRequest) -> FormResult {
    let store = &caller.store;
    let now = clock::now();
    let customer = store.customer(&name).await?;
    let params: ComparisonParams = list.address.parse()?;
    let outcome = Box::pin(compare_periods(store, &name, &params, now)).await;

    let mut page = ComparisonPage {
        frame: caller.frame(),
        month: params.month.parse().unwrap_or_else(|_| Month::last_complete(&customer.zone, now)),
        customer_name: customer.name,
        has_days: list.address.has_any(["first_day", "last_day"]),
        first_day: params.first_day,
        last_day: params.last_day,
        problem: String::new(),
        comparison: BillComparison::default(),
        currency: String::new(),
        table: machine_table(Vec::new(), list.address.clone(), false),
    };
    let mut comparison = match outcome {
        Ok(comparison) => comparison,
        Err(error) => return render_again(error, |problem| ComparisonPage { problem, ..page }),
    };

    let mut address = list.address;
    if let Some(period) = comparison.period.as_ref().filter(|_| !page.has_days) {
        // The links of the page name the month, also if the request did not.
        let month = period.month.as_deref().unwrap_or_default();
        address.set("month", month);
        page.month = month.parse().unwrap_or(page.month);
        page.first_day.clone_from(&period.first_day);
        page.last_day.clone_from(&period.last_day);
    }

    let machines = std::mem::take(&mut comparison.machines);
    page.currency = machines.first().and_then(|machine| machine.currency.clone()).unwrap_or_default();
    page.table = machine_table(machines, address, !page.currency.is_empty());
    page.comparison = comparison;

    if page.table.address.is_csv() {
        return CsvDownload::of(store, "changes", CSV_COLUMNS, page.table.all_rows());
    }
    render(&page)
}
