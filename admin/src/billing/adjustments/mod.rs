//! Adjustments: pages or money that a user credits or adds on a machine's line in the open period.

pub(super) mod rows;

use quire_proto::id::Millis;
use quire_proto::input::normalize_name;
use serde::Deserialize;
use utoipa::ToSchema;

use crate::billing::adjustments::rows::AdjustmentRow;
use crate::billing::effect::{BillChange, BillEffect};
use crate::billing::money::{Money, minor_unit};
use crate::billing::prices::lookup::CustomerPlans;
use crate::billing::prices::terms::PRICE_LIMIT;
use crate::billing::typed_meters::{metered_device, surrounding_meters};
use crate::database::int;
use crate::model::ActionError;
use crate::store::AdminStore;

const MAX_PAGES: u64 = 999_999_999;
const MAX_REASON_CHARS: usize = 200;

/// Pages or money to credit or to add.
#[derive(Clone, Debug, Default, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct NewAdjustment {
    /// The site's name
    pub site: String,
    /// The device's id or serial number
    pub device: String,
    /// Monochrome pages to add; negative for a credit
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub mono: Option<i64>,
    /// Colour pages to add; negative for a credit
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub color: Option<i64>,
    /// Money to add, in the currency of the customer's plans; negative for a credit
    #[arg(long, value_name = "AMOUNT", allow_hyphen_values = true, value_parser = Money::parse_typed)]
    pub amount: Option<Money>,
    /// The reason, which is shown on the bill
    #[arg(long, value_name = "TEXT")]
    pub reason: String,
    /// Only show the effect on the bills
    #[arg(long)]
    #[serde(default)]
    pub preview: bool,
}

/// Adds an adjustment to the first period that is not final and has a meter of the device.
///
/// # Errors
/// [`ActionError`] if the device is unknown, the pages or the reason are missing, or no such period will be billed.
pub async fn adjust(
    store: &AdminStore,
    new: &NewAdjustment,
    now: Millis,
) -> Result<Vec<BillEffect>, ActionError> {
    let device = metered_device(store, &new.site, &new.device).await?;
    let mono = new.mono.unwrap_or(0);
    let color = new.color.unwrap_or(0);
    let amount = new.amount.unwrap_or_default();
    let reason = normalize_name(&new.reason);

    let pages = mono.unsigned_abs().max(color.unsigned_abs());
    let too_large = [
        ("mono", mono.unsigned_abs() > MAX_PAGES),
        ("color", color.unsigned_abs() > MAX_PAGES),
        ("amount", amount.max(amount.negated()) >= PRICE_LIMIT),
    ];
    let too_large = too_large.into_iter().find_map(|(field, is_too_large)| is_too_large.then_some(field));
    let is_empty = pages == 0 && amount.0 == 0;
    if let Some(field) = too_large.or(is_empty.then_some("mono")) {
        let why = "give the monochrome or colour pages, or an amount, with at most 9 digits";
        return Err(ActionError::invalid_field(field, why));
    }
    if !(1..=MAX_REASON_CHARS).contains(&reason.chars().count()) || reason.contains(char::is_control) {
        let why = format!("give a reason: one line of at most {MAX_REASON_CHARS} characters");
        return Err(ActionError::invalid_field("reason", why));
    }

    let mut change = BillChange::begin(store, &|site| site.key == device.site.key, now).await?;
    let Some(first_meter) = surrounding_meters(&mut change.tx, &device, 0).await?.next else {
        return Err(ActionError::invalid("the device is on no bill yet: type in a meter first"));
    };

    let first_meter_ms = first_meter.tally.at_ms;
    let open = change.sites.iter().find_map(|site| {
        site.upcoming().find(|open| open.customer.is_some() && first_meter_ms <= open.period.to.0)
    });
    let ended = || ActionError::invalid(format!("the site `{}` gets no further bill", device.site.name));
    let open = open.ok_or_else(ended)?;
    let period_ms = int(open.period.from.0)?;

    let currency = CustomerPlans::load(&mut change.tx, open.customer_key).await?.currency;
    let money = describe_amount(amount, &currency)?;

    let row = AdjustmentRow {
        period_ms,
        mono,
        color,
        amount: amount.0,
        reason: &reason,
        ..AdjustmentRow::default()
    };
    rows::insert(&mut change.tx, device.site.key, &device.id, &row).await?;

    let detail = format!("device {}: mono {mono:+}, colour {color:+}, {money}{reason}", device.id);
    store.audit_site_in(&mut change.tx, device.site.key, "billing.adjust", &detail).await?;
    Ok(change.finish(new.preview).await?)
}

/// Formats an amount for the audit log. Refuses it if the customer has no currency, or if it has too many decimals.
fn describe_amount(amount: Money, currency: &str) -> Result<String, ActionError> {
    if amount.0 == 0 {
        return Ok(String::new());
    }
    if currency.is_empty() {
        let why = "the customer's bills have no amounts: add a price plan first, or adjust pages";
        return Err(ActionError::invalid_field("amount", why));
    }
    if i128::from(amount.0) % minor_unit(currency) != 0 {
        let why = format!("{amount} has more decimals than {currency}: round it");
        return Err(ActionError::invalid_field("amount", why));
    }

    Ok(format!("{} {currency}, ", amount.in_currency(currency)))
}
