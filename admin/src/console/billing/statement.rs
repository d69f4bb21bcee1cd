//! The statement of a machine or a customer, as a page to print and as CSV.

use askama::Template;
use axum::extract::Form;
use quire_web::Notice;
use quire_web::columns::Column;
use serde::{Deserialize, Serialize};

use crate::billing::pages::AdjustedPages;
use crate::billing::prices::book::{AmountGroup, AmountSum, PriceBook};
use crate::billing::prices::rating::ChargeKind;
use crate::billing::report::{UsageCursor, UsageReport};
use crate::billing::statement::{StatementEntryKind, StatementLine, StatementMeter, final_day, with_meters};
use crate::billing::usage::{SiteUsage, UsageLine};
use crate::clock;
use crate::console::billing::{
    UsageParams, count_text, cursor_of, customer_choices, day_text, local_time, month_choices, month_href,
    pinned_report, signed_text,
};
use crate::console::list::{CsvDownload, ListAddress, ListRequest, parse_cursor};
use crate::console::pages::{FormResult, refuse_at, render};
use crate::console::{AdminCaller, PageFrame, RouteAccess, RouteTable};
use crate::database::AdminStoreError;
use crate::delivery::statement::{is_subscribed, set_subscribed};
use crate::list::PAGE_ROWS;
use crate::model::ActionError;
use crate::model::period::{Month, long_day};
use crate::store::AdminStore;
use crate::store::brand::DealerBrand;
use crate::store::details::AccountDetails;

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
    standing: String,
    sum: SiteUsage,
    /// Empty for several customers.
    recipient: AccountDetails,
    /// The day on which it became final, or else today.
    date: String,
    /// Of the customers that have lines on this page.
    amounts: Vec<AmountSum>,
    lines: Vec<StatementLine>,
    next_href: Option<String>,
}

impl StatementPage {
    fn has_unclassified(&self) -> bool {
        self.lines.iter().any(|line| line.usage.unclassified_reason.is_some())
    }

    /// Why the lines on this page have adjustments in money on a customer's bill.
    fn adjustment_reasons(&self, bill: &AmountSum) -> String {
        let lines = self.lines.iter().filter(|line| line.usage.customer.as_ref() == Some(&bill.customer));
        let adjusted = lines.filter_map(|line| line.usage.adjusted.as_ref()).filter(|it| it.amount.is_some());

        adjusted.map(|it| it.reason.as_str()).collect::<Vec<_>>().join("; ")
    }

    /// The sum of a statement with one customer and currency.
    fn total_amount(&self) -> Option<String> {
        let [sum] = &self.amounts[..] else { return None };
        self.sum.customer.is_some().then(|| format!("{} {}", sum.amount.shown(&sum.currency), sum.currency))
    }
}

/// Up to `limit` lines behind `after`, with their prices and meters.
async fn statement(
    (report, prices): (&UsageReport, &PriceBook),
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

fn row<'a, T>(line: &'a UsageLine, [entry, at, note]: [&'a str; 3], pages: &'a T) -> StatementRow<'a, T> {
    let UsageLine { customer, site, serial, equipment_id, .. } = line;
    StatementRow { customer, site, serial, equipment_id, entry, at, pages, note }
}

async fn download(store: &AdminStore, report: &UsageReport) -> FormResult {
    let (prices, mut columns) = (PriceBook::load(report).await?, COLUMNS.to_vec());
    if !prices.is_empty() {
        columns.extend([("AMOUNT", "amount"), ("CURRENCY", "currency")]);
    }
    let mut file = CsvDownload::new(store, &columns)?;
    let mut lines = statement((report, &prices), None, PAGE_ROWS).await?;
    while let Some(last) = lines.last() {
        for StatementLine { usage, meters, entries } in &lines {
            for meter in meters {
                file.line(&row(usage, ["meter", &meter.at, &meter.source], &meter.counters))?;
            }
            for entry in entries
                .iter()
                .filter(|it| ![StatementEntryKind::Meters, StatementEntryKind::Adjustment].contains(&it.kind))
            {
                let pages =
                    serde_json::json!({"total": entry.total, "mono": entry.mono, "color": entry.color});
                file.line(&row(usage, ["correction", &entry.at, entry.kind.explain()], &pages))?;
            }
            if let Some(adjusted) = &usage.adjusted {
                // The row `billed` has the amount, so that the column adds up.
                let pages = AdjustedPages { amount: None, ..adjusted.clone() };
                file.line(&row(usage, ["adjustment", &usage.to, &adjusted.reason], &pages))?;
            }
            let note = usage.billing_meters.map(|meters| meters.describe()).unwrap_or_default();
            let mut billed = serde_json::json!(usage.used);
            if let Some(price) = &usage.price {
                billed["amount"] = serde_json::json!(price.amount.in_currency(&price.currency));
                billed["currency"] = serde_json::json!(price.currency);
            }
            file.line(&row(
                usage,
                [if usage.managed { "billed" } else { "not managed" }, &usage.to, &note],
                &billed,
            ))?;
        }
        lines = statement((report, &prices), Some((last.usage.id.clone(), last.usage.position)), PAGE_ROWS)
            .await?;
    }
    file.finish("statement")
}

async fn show(caller: AdminCaller, mut list: ListRequest) -> FormResult {
    let store = &caller.store;
    list.prefer_managed();
    if list.address.is_csv() {
        return download(store, &pinned_report(store, &mut list).await?).await;
    }
    let (month, now) = (list.address.parse::<UsageParams>()?.month(store)?, clock::now());
    let (mut lines, standing, sum, mut amounts, day) = match pinned_report(store, &mut list).await {
        Err(ActionError::Invalid(_)) if !month.period(&store.zone()).has_begun(now) => {
            (Vec::new(), None, None, Vec::new(), None)
        }
        Err(error) => return Err(error.into()),
        Ok(report) => {
            let prices = PriceBook::load(&report).await?;
            (
                statement((&report, &prices), list.cursor(parse_cursor)?, PAGE_ROWS + 1).await?,
                report.standing(now),
                report.sums().await?.pop(),
                prices.sums(&report, AmountGroup::Customer).await?,
                final_day(&report).await?,
            )
        }
    };
    let has_next = list.address.cut(&mut lines).next.is_some();
    amounts.retain(|sum| lines.iter().any(|line| line.usage.customer.as_ref() == Some(&sum.customer)));
    let sites = store.short_site_names().await?;
    for line in &mut lines {
        line.usage.site = sites.of(&line.usage.site);
    }
    let recipient = match sum.as_ref().and_then(|sum| sum.customer.as_deref()) {
        Some(customer) => store.customer_details(customer).await?,
        None => AccountDetails::default(),
    };

    render(&StatementPage {
        recipient,
        frame: caller.frame(),
        brand: store.brand().await?,
        is_subscribed: is_subscribed(store).await?,
        month,
        customers: customer_choices(store).await?,
        standing: standing.unwrap_or_default(),
        sum: sum.unwrap_or_default(),
        date: day.map_or_else(|| long_day(now, &store.zone()), quire_web::date::civil),
        amounts,
        next_href: lines
            .last()
            .filter(|_| has_next)
            .map(|last| list.address.href(&[("after", &cursor_of(&last.usage))])),
        lines,
        address: list.address,
    })
}

#[derive(Deserialize)]
struct SubscriptionForm {
    by_mail: bool,
}

async fn subscribe(caller: AdminCaller, Form(form): Form<SubscriptionForm>) -> FormResult {
    let done = match set_subscribed(&caller.store, form.by_mail).await {
        Ok(()) if form.by_mail => format!("Each statement is sent to {} when it is final.", caller.name()),
        Ok(()) => "You get no more statements by mail.".to_owned(),
        Err(error) => return refuse_at("/usage/statement", error),
    };
    Ok(Notice::success(done).redirect("/usage/statement"))
}
