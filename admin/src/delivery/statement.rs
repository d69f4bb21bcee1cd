//! Statements by mail: the text that a customer gets for a final period, and the subscriptions of customers' users.
//!
//! A subscription is a destination with a `subscriber`. It is removed with its user, and gets nothing for a customer that
//! the user no longer sees.

use quire_web::{counted, grouped, grouped_signed};

use crate::billing::prices::book::{AmountGroup, PriceBook};
use crate::billing::report::UsageReport;
use crate::billing::usage::UsageLine;
use crate::database::AdminStoreError;
use crate::delivery::destinations::{
    DeliveryTopic, DestinationLine, audit_destination_in, write_destination,
};
use crate::delivery::has_relay;
use crate::export::ExportFormat;
use crate::model::ActionError;
use crate::store::AdminStore;
use crate::store::sites::ShortSiteNames;

/// The text lists at most this many machines; the attached file has all.
const MAX_LISTED_MACHINES: u32 = 50;

/// The columns of the attached file if the destination has no layout.
pub(super) const STATEMENT_COLUMNS: &[&str] = &[
    "site",
    "model",
    "serial",
    "equipment id",
    "location",
    "first day",
    "last day",
    "start total",
    "end total",
    "total",
    "mono",
    "color",
    "unclassified",
    "adjusted",
    "unit",
];

fn machine_text(line: &UsageLine, sites: &ShortSiteNames) -> String {
    let names = [Some(line.title()), line.serial.clone(), Some(sites.of(&line.site))];
    let names = names.into_iter().flatten().collect::<Vec<_>>().join(", ").replace(char::is_control, " ");
    let used = match line.used.total {
        _ if line.silent && line.adjusted.is_none() => "not read in this period".to_owned(),
        Some(total) => match &line.used.unit {
            Some(unit) => format!("{} {unit}", grouped_signed(&total)),
            None => quire_web::counted_signed(&total, "page"),
        },
        None => "no total reported".to_owned(),
    };
    let price = line
        .price
        .as_ref()
        .map(|price| format!(", {} {}", price.amount.shown(&price.currency), price.currency));

    format!("{names}: {used}{}\n", price.unwrap_or_default())
}

/// The text of a statement: the report's totals, followed by its first machines.
pub(super) async fn statement_text(
    report: &UsageReport,
    sites: &ShortSiteNames,
) -> Result<String, AdminStoreError> {
    let sum = report.sums().await?.pop().unwrap_or_default();
    let unclassified = sum.used.unclassified.filter(|pages| *pages != 0);
    let counts = [
        ("Pages", sum.used.total.or(Some(0))),
        ("Monochrome", sum.used.mono),
        ("Colour", sum.used.color),
        ("Unclassified", unclassified),
    ];

    let mut text = String::new();
    for (label, pages) in counts {
        if let Some(pages) = pages {
            text += &format!("{label}: {}\n", grouped_signed(&pages));
        }
    }
    if let Some(sheets) = sum.by_unit.sheets {
        text += &format!("Sheets: {}\n", grouped(&sheets));
    }

    let prices = PriceBook::load(report).await?;
    for bill in prices.sums(report, AmountGroup::Customer).await? {
        text += &format!("Amount before taxes: {} {}\n", bill.amount.shown(&bill.currency), bill.currency);
    }

    text.push('\n');
    for line in report.page(None, MAX_LISTED_MACHINES).await? {
        text += &machine_text(&prices.priced(line), sites);
    }
    let more = sum.devices.saturating_sub(MAX_LISTED_MACHINES.into());
    if more > 0 {
        text += &format!("and {}\n", counted(&more, "further machine"));
    }
    Ok(text)
}

/// Whether the handle's user gets statements by mail.
pub async fn is_subscribed(store: &AdminStore) -> Result<bool, AdminStoreError> {
    let found = sqlx::query(
        "SELECT d.id FROM destinations d JOIN users u ON u.key = d.subscriber WHERE u.email = $1",
    );
    Ok(found.bind(store.actor()).fetch_optional(&store.read).await?.is_some())
}

/// Subscribes the handle's user to the statements of the customers that the user has now, or unsubscribes them.
pub async fn set_subscribed(store: &AdminStore, wanted: bool) -> Result<(), ActionError> {
    if is_subscribed(store).await? == wanted {
        return Ok(());
    }
    if wanted && store.is_unrestricted() {
        return Err(ActionError::invalid(
            "this is for a customer's users: add a destination under Notifications",
        ));
    }
    if wanted && !has_relay(store).await? {
        return Err(ActionError::conflict(
            "this server cannot send mail yet: ask your dealer to set that up",
        ));
    }

    let user: i64 = sqlx::query_scalar("SELECT key FROM users WHERE email = $1")
        .bind(store.actor())
        .fetch_one(&store.read)
        .await?;
    let customers: Vec<String> =
        sqlx::query_scalar(store.scoped("SELECT name FROM customers")).fetch_all(&store.read).await?;
    let line = DestinationLine {
        id: format!("statements-{user}"),
        name: format!("Statements for {}", store.actor()),
        address: store.actor().to_owned(),
        granted: store.resolve_customers(Some(&customers), "subscribe to all statements").await?,
        format: ExportFormat::Xlsx,
        by_limited_user: true,
        ..DestinationLine::empty(DeliveryTopic::Statements)
    };

    let mut tx = store.begin().await?;
    let (sql, action) = if wanted {
        write_destination(&mut tx, &line).await?;
        ("UPDATE destinations SET subscriber = $1 WHERE id = $2", "destination.add")
    } else {
        ("DELETE FROM destinations WHERE subscriber = $1 AND id = $2", "destination.remove")
    };
    sqlx::query(sql).bind(user).bind(&line.id).execute(&mut *tx).await?;
    audit_destination_in(store, &mut tx, &line, action, "").await?;
    Ok(tx.commit().await?)
}
