//! The statement of a machine or a customer, as a page to print, as a file for a mail, and as CSV.

use askama::Template;
use axum::extract::Form;
use data_encoding::BASE64;
use futures::future::BoxFuture;
use quire_admin::billing::pages::AdjustedPages;
use quire_admin::billing::prices::book::{AmountGroup, AmountSum, PriceBook};
use quire_admin::billing::report::{UsageCursor, UsageReport};
use quire_admin::billing::statement::charges::charge_rows;
use quire_admin::billing::statement::replaced::ReplacedMachines;
use quire_admin::billing::statement::{
    StatementEntryKind, StatementLine, StatementMeter, final_day, with_meters,
};
use quire_admin::billing::usage::{SiteUsage, UsageLine};
use quire_admin::clock;
use quire_admin::database::AdminStoreError;
use quire_admin::delivery::statement::{is_subscribed, set_subscribed};
use quire_admin::list::PAGE_ROWS;
use quire_admin::model::ActionError;
use quire_admin::model::href::percent_encode;
use quire_admin::model::period::{Month, long_day};
use quire_admin::store::AdminStore;
use quire_admin::store::brand::{DealerBrand, logo_type};
use quire_admin::store::details::AccountDetails;
use quire_web::Notice;
use quire_web::columns::Column;
use serde::{Deserialize, Serialize};

use crate::console::billing::{
    UsageParams, count_text, cursor_of, customer_choices, day_text, local_time, month_choices, month_href,
    pinned_report, signed_text,
};
use crate::console::list::{CsvDownload, ListAddress, ListRequest, parse_cursor};
use crate::console::pages::{FormResult, refuse_at, render};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable};

const COLUMNS: &[Column] = &[
    ("CUSTOMER", "customer"),
    ("SITE", "site"),
    ("SERIAL", "serial"),
    ("EQUIPMENT ID", "equipment_id"),
    ("ENTRY", "entry"),
    ("AT", "at"),
    ("TOTAL", "total"),
    ("MONO", "mono"),
    ("COLOR", "color"),
    ("NOTE", "note"),
];

/// More lines would not fit into a mail.
const MAX_FILE_LINES: usize = 10_000;

pub(super) fn routes() -> RouteTable {
    RouteTable::default().get("/usage/statement", RouteAccess::Viewer, show).post(
        "/account/statements",
        RouteAccess::User,
        subscribe,
    )
}

#[derive(Template)]
#[template(path = "billing/statement.html")]
struct StatementPage {
    frame: PageFrame,
    brand: DealerBrand,
    is_subscribed: bool,
    address: ListAddress,
    month: Month,
    customers: Vec<(String, String)>,
    body: StatementBody,
    next_href: Option<String>,
}

impl StatementPage {
    /// The page that sends this statement, if it is a customer's whole and final one.
    fn send_href(&self) -> Option<String> {
        let customer = self.body.sum.customer.as_ref()?;
        let is_whole = !self.address.has_any(["site", "device", "from", "to", "q", "only"])
            && self.address.value("managed") == "yes";

        (self.frame.can_operate && self.body.is_final && is_whole).then(|| {
            format!(
                "/usage/send-statements?month={}&customer={}",
                self.month.short(),
                percent_encode(customer)
            )
        })
    }
}

/// A statement as a file for a mail. It needs no other file.
#[derive(Template)]
#[template(path = "billing/statement_file.html")]
struct StatementFile {
    dealer: String,
    /// A `data:` URL.
    logo: Option<String>,
    body: StatementBody,
}

/// What the page and the file share. The default is for a month that has not begun.
#[derive(Default, Template)]
#[template(path = "billing/statement_body.html")]
struct StatementBody {
    /// The days of the period, and whether it is final.
    status: String,
    is_final: bool,
    sum: SiteUsage,
    /// Empty for several customers.
    recipient: AccountDetails,
    /// The day on which the statement became final, or else today.
    date: String,
    /// The amounts of the customers that have lines on this page.
    amounts: Vec<AmountSum>,
    lines: Vec<StatementLine>,
    replaced: ReplacedMachines,
}

impl StatementBody {
    /// Adds all else to some lines of a report.
    async fn load(
        store: &AdminStore,
        report: &UsageReport,
        prices: &PriceBook,
        mut lines: Vec<StatementLine>,
    ) -> Result<Self, ActionError> {
        let now = clock::now();
        let sum = report.sums().await?.pop().unwrap_or_default();
        let final_day = final_day(report).await?;
        let mut amounts = prices.sums(report, AmountGroup::Customer).await?;
        amounts.retain(|sum| lines.iter().any(|line| line.usage.customer.as_ref() == Some(&sum.customer)));

        let usage: Vec<&UsageLine> = lines.iter().map(|line| &line.usage).collect();
        let replaced = ReplacedMachines::load(report, &usage).await?;

        let sites = store.short_site_names().await?;
        for line in &mut lines {
            line.usage.site = sites.of(&line.usage.site);
        }

        let recipient = match &sum.customer {
            Some(customer) => store.customer_details(customer).await?,
            None => AccountDetails::default(),
        };

        Ok(StatementBody {
            status: report.status_text(now).unwrap_or_default(),
            is_final: final_day.is_some(),
            date: final_day.map_or_else(|| long_day(now, &store.zone()), quire_web::date::civil),
            sum,
            recipient,
            amounts,
            lines,
            replaced,
        })
    }

    fn remarks(&self, line: &StatementLine) -> Vec<String> {
        self.replaced.remarks(&line.usage)
    }

    fn has_unclassified(&self) -> bool {
        self.lines.iter().any(|line| line.usage.unclassified_reason.is_some())
    }

    /// The reasons of this page's adjustments in money to a customer's bill.
    fn adjustment_reasons(&self, bill: &AmountSum) -> String {
        let lines = self.lines.iter().filter(|line| line.usage.customer.as_ref() == Some(&bill.customer));
        let adjusted = lines
            .filter_map(|line| line.usage.adjusted.as_ref())
            .filter(|adjustment| adjustment.amount.is_some());

        adjusted.map(|adjustment| adjustment.reason.as_str()).collect::<Vec<_>>().join("; ")
    }

    /// The sum of a statement with one customer and currency.
    fn total_amount(&self) -> Option<String> {
        let [sum] = &self.amounts[..] else { return None };
        self.sum.customer.is_some().then(|| format!("{} {}", sum.amount.shown(&sum.currency), sum.currency))
    }
}

/// Up to `limit` lines that follow `after`, with their prices and meters.
async fn load_lines(
    report: &UsageReport,
    prices: &PriceBook,
    after: Option<UsageCursor>,
    limit: u32,
) -> Result<Vec<StatementLine>, AdminStoreError> {
    let page: Vec<UsageLine> =
        report.page(after, limit).await?.into_iter().map(|line| prices.priced(line)).collect();
    with_meters(report, page).await
}

fn source_words(meter: &StatementMeter) -> &'static str {
    match meter.source.as_str() {
        "read" => "Read",
        "typed" => "Typed in",
        _ => "Typed in after a reset",
    }
}

/// A row of the download: a meter, a correction, an adjustment, or the pages of a line.
#[derive(Serialize)]
struct StatementRow<'a, T> {
    customer: &'a Option<String>,
    site: &'a str,
    serial: &'a Option<String>,
    equipment_id: &'a Option<String>,
    entry: &'a str,
    at: &'a str,
    #[serde(flatten)]
    pages: &'a T,
    note: &'a str,
}

fn row<'a, T>(
    line: &'a UsageLine,
    entry: &'a str,
    at: &'a str,
    pages: &'a T,
    note: &'a str,
) -> StatementRow<'a, T> {
    let UsageLine { customer, site, serial, equipment_id, .. } = line;
    StatementRow { customer, site, serial, equipment_id, entry, at, pages, note }
}

/// Writes one line of the statement: its meters, its corrections, its adjustment, and then what is billed.
fn write_rows(file: &mut CsvDownload, line: &StatementLine) -> anyhow::Result<()> {
    let StatementLine { usage, meters, entries } = line;
    for meter in meters {
        file.line(&row(usage, "meter", &meter.at, &meter.counters, &meter.source))?;
    }

    let corrections = entries
        .iter()
        .filter(|entry| !matches!(entry.kind, StatementEntryKind::Meters | StatementEntryKind::Adjustment));
    for entry in corrections {
        let pages = serde_json::json!({"total": entry.total, "mono": entry.mono, "color": entry.color});
        file.line(&row(usage, "correction", &entry.at, &pages, entry.explain()))?;
    }

    if let Some(adjusted) = &usage.adjusted {
        // The row `billed` has the amount, so that the column adds up.
        let pages = AdjustedPages { amount: None, ..adjusted.clone() };
        file.line(&row(usage, "adjustment", &usage.to, &pages, &adjusted.reason))?;
    }

    let note = usage.billing_meters.map(|meters| meters.describe()).unwrap_or_default();
    let mut billed = serde_json::json!(usage.used);
    if let Some(price) = &usage.price {
        billed["amount"] = serde_json::json!(price.amount.in_currency(&price.currency));
        billed["currency"] = serde_json::json!(price.currency);
    }
    let entry = if usage.managed { "billed" } else { "not managed" };
    file.line(&row(usage, entry, &usage.to, &billed, &note))
}

async fn download(store: &AdminStore, report: &UsageReport) -> FormResult {
    let prices = PriceBook::load(report).await?;
    let mut columns = COLUMNS.to_vec();
    if !prices.is_empty() {
        columns.extend([("AMOUNT", "amount"), ("CURRENCY", "currency")]);
    }

    let mut file = CsvDownload::new(store, &columns)?;
    let mut lines = load_lines(report, &prices, None, PAGE_ROWS).await?;
    while let Some(last) = lines.last() {
        for line in &lines {
            write_rows(&mut file, line)?;
        }
        let after = (last.usage.id.clone(), last.usage.position);
        lines = load_lines(report, &prices, Some(after), PAGE_ROWS).await?;
    }
    file.finish("statement")
}

/// The lines that a request asks for, and the address of the next ones.
async fn load_page(
    store: &AdminStore,
    report: &UsageReport,
    list: &ListRequest,
) -> Result<(StatementBody, Option<String>), PageError> {
    let prices = PriceBook::load(report).await?;
    let mut lines = load_lines(report, &prices, list.cursor(parse_cursor)?, PAGE_ROWS + 1).await?;

    let has_next = list.address.cut(&mut lines).next.is_some();
    let next_href = match lines.last() {
        Some(last) if has_next => Some(list.address.href(&[("after", &cursor_of(&last.usage))])),
        _ => None,
    };
    Ok((StatementBody::load(store, report, &prices, lines).await?, next_href))
}

async fn show(caller: AdminCaller, mut list: ListRequest) -> FormResult {
    let store = &caller.store;
    list.prefer_managed();
    if list.address.is_csv() {
        return download(store, &pinned_report(store, &mut list).await?).await;
    }

    let month = list.address.parse::<UsageParams>()?.month(store)?;
    let now = clock::now();
    let (body, next_href) = match pinned_report(store, &mut list).await {
        Ok(report) => Box::pin(load_page(store, &report, &list)).await?,
        Err(ActionError::Invalid(_)) if !month.period(&store.zone()).has_begun(now) => {
            (StatementBody { date: long_day(now, &store.zone()), ..StatementBody::default() }, None)
        }
        Err(error) => return Err(error.into()),
    };

    render(&StatementPage {
        frame: caller.frame(),
        brand: store.brand().await?,
        is_subscribed: is_subscribed(store).await?,
        month,
        customers: customer_choices(store).await?,
        body,
        next_href,
        address: list.address,
    })
}

/// Leaves out the daily readings that a printed statement hides.
fn keep_printed_meters(line: &mut StatementLine) {
    let last = line.meters.len().saturating_sub(1);
    let has_resets = line.usage.resets > 0;
    let meters = std::mem::take(&mut line.meters).into_iter().enumerate();
    let printed = meters.filter(|(n, meter)| *n == 0 || *n == last || has_resets || meter.source != "read");
    line.meters = printed.map(|(_, meter)| meter).collect();
}

async fn render_file(store: &AdminStore, report: &UsageReport) -> anyhow::Result<Option<String>> {
    let prices = PriceBook::load(report).await?;
    let mut lines = Vec::new();
    let mut page = load_lines(report, &prices, None, PAGE_ROWS).await?;
    while let Some(last) = page.last() {
        let after = (last.usage.id.clone(), last.usage.position);
        page.iter_mut().for_each(keep_printed_meters);
        lines.append(&mut page);
        if lines.len() > MAX_FILE_LINES {
            return Ok(None);
        }
        page = load_lines(report, &prices, Some(after), PAGE_ROWS).await?;
    }

    let as_url =
        |image: Vec<u8>| Some(format!("data:{};base64,{}", logo_type(&image)?, BASE64.encode(&image)));
    let logo = store.logo().await?.and_then(as_url);
    let dealer = store.brand().await?.name;
    let body = StatementBody::load(store, report, &prices, lines).await?;
    Ok(Some(StatementFile { dealer, logo, body }.render()?))
}

/// Renders a report's whole statement for a mail; `None` if it has too many lines.
pub(crate) fn statement_file<'a>(
    store: &'a AdminStore,
    report: &'a UsageReport,
) -> BoxFuture<'a, anyhow::Result<Option<String>>> {
    Box::pin(render_file(store, report))
}

#[derive(Deserialize)]
struct SubscriptionForm {
    by_mail: bool,
}

async fn subscribe(caller: AdminCaller, Form(form): Form<SubscriptionForm>) -> FormResult {
    let message = match set_subscribed(&caller.store, form.by_mail).await {
        Ok(()) if form.by_mail => format!("Each statement is sent to {} when it is final.", caller.name()),
        Ok(()) => "You get no more statements by mail.".to_owned(),
        Err(error) => return refuse_at("/usage/statement", error),
    };
    Ok(Notice::success(message).redirect("/usage/statement"))
}
