//! What final bills have charged too much for a machine that was replaced before they ended.
//!
//! The lines of both machines are priced again as if the replacement had been recorded in time. So the old machine loses the
//! allowance of those days with their base fee, and a shared plan gives no credit.

use jiff::civil::Date;
use serde::Serialize;
use sqlx::AnyConnection;
use utoipa::ToSchema;

use crate::billing::calendar::SitePeriod;
use crate::billing::ledger::days::LineDays;
use crate::billing::money::{Money, divide, minor_unit};
use crate::billing::prices::bill::decode_price;
use crate::billing::prices::lookup::CustomerPlans;
use crate::billing::prices::rating::{ChargeKind, LinePrice, PriceCharge, RatedLine, rate};
use crate::database::{AdminStoreError, int};
use crate::model::period;

/// The final prices of the devices `$4` and `$5` of site `$1`, on the bills of customer `$3` that end after `$2`.
const PRICES_SQL: &str = "SELECT b.until_ms, b.device, coalesce(m.machine, b.device), b.price
     FROM bill_periods p JOIN bill_prices b ON b.until_ms = p.until_ms AND b.site = p.site
     LEFT JOIN machine_sources m ON m.site = b.site AND m.device = b.device
     WHERE p.site = $1 AND p.until_ms > $2 AND b.customer = $3 AND b.late_customer = 0 AND b.device IN ($4, $5) ORDER BY b.until_ms";

/// An amount that final bills have charged too much.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Overcharge {
    /// Above zero.
    pub amount: Money,
    pub currency: String,
}

impl Overcharge {
    pub fn shown(&self) -> String {
        format!("{} {}", self.amount.shown(&self.currency), self.currency)
    }
}

/// A replacement on a day whose bill is final.
#[derive(Clone, Copy)]
pub(crate) struct LateReplacement<'a> {
    pub(crate) old_device: &'a str,
    pub(crate) new_device: &'a str,
    pub(crate) day: Date,
    /// The new machine takes over the old one's own plan.
    pub(crate) inherits: bool,
}

/// A final line of the old or the new machine.
struct FinalLine {
    until_ms: i64,
    is_old: bool,
    price: LinePrice,
    rated: RatedLine,
}

impl FinalLine {
    /// Its charges for its own period, without adjustments.
    fn charges(&self) -> impl Iterator<Item = &PriceCharge> {
        self.price
            .charges
            .iter()
            .filter(|charge| charge.late_period.is_none() && charge.kind != ChargeKind::Adjustment)
    }

    /// The line as it would have been after a replacement on `day`.
    fn corrected(&self, day: Date) -> RatedLine {
        let days = self.rated.days;
        let count = days.each().filter(|billed| !self.is_old || *billed < day).count() as u32;

        RatedLine { days: LineDays { count, ..days }, ..self.rated.clone() }
    }

    /// The part of its own base fee that belongs to the days which a replacement on `day` takes away.
    fn fee_from(&self, day: Date) -> Money {
        let fees = self
            .charges()
            .filter(|charge| charge.kind == ChargeKind::BaseFee && charge.shared_plan.is_none());
        let days = self.rated.days.count;
        let lost_days = days - self.corrected(day).days.count;

        let unit = minor_unit(&self.price.currency);
        let units = divide(i128::from(sum(fees).0) * i128::from(lost_days), i128::from(days.max(1)) * unit);
        Money::from_millionths(units * unit)
    }
}

fn sum<'a>(charges: impl Iterator<Item = &'a PriceCharge>) -> Money {
    charges.fold(Money::default(), |sum, charge| sum.plus(charge.amount))
}

async fn final_lines(
    db: &mut AnyConnection,
    open: &SitePeriod,
    late: LateReplacement<'_>,
) -> Result<Vec<FinalLine>, AdminStoreError> {
    let since_ms = int(period::midnight(late.day, &open.zone).0)?;
    let rows =
        sqlx::query_as::<_, (i64, String, String, String)>(PRICES_SQL).bind(open.site.key).bind(since_ms);
    let rows = rows.bind(open.customer_key).bind(late.old_device).bind(late.new_device).fetch_all(db).await?;

    let mut lines = Vec::new();
    for (until_ms, device, machine, json) in rows {
        let price = decode_price(&json)?;
        let days = price.billed_days().unwrap_or(LineDays::none_on(late.day));
        let rated = RatedLine { machine, days, pages: price.pages(None) };
        lines.push(FinalLine { until_ms, is_old: device == late.old_device, price, rated });
    }
    Ok(lines)
}

/// What the final bills before the period `open` have charged its customer too much. `None` if that is nothing.
pub(crate) async fn overcharge(
    db: &mut AnyConnection,
    open: &SitePeriod,
    late: LateReplacement<'_>,
) -> Result<Option<Overcharge>, AdminStoreError> {
    let mut lines = final_lines(db, open, late).await?;
    if lines.is_empty() {
        return Ok(None);
    }

    let mut plans = CustomerPlans::load(db, open.customer_key).await?;
    lines.retain(|line| line.price.currency == plans.currency);
    let billing_day = i8::try_from(open.site.payer_after(open.period.from).schedule.billing_day).unwrap_or(1);
    let price_of = |plans: &CustomerPlans, rated: Vec<RatedLine>| {
        sum(rate(plans, billing_day, &rated, &[]).iter().flatten())
    };

    let mut bills = Vec::new();
    for bill in lines.chunk_by(|one, next| one.until_ms == next.until_ms) {
        let billed = sum(bill.iter().flat_map(FinalLine::charges));
        let is_reproduced = price_of(&plans, bill.iter().map(|line| line.rated.clone()).collect()) == billed;
        bills.push((bill, billed, is_reproduced));
    }

    let machine = |is_old| lines.iter().find(|line| line.is_old == is_old).map(|line| &line.rated.machine);
    if let Some((new, old)) = machine(false).zip(machine(true)).filter(|_| late.inherits) {
        plans.links.assume_replacement(new, old, late.day);
    }

    let mut amount = Money::default();
    for (bill, billed, is_reproduced) in bills {
        // The plans may have changed since that bill, or other machines share them. Then only its base fees are known.
        let excess = if is_reproduced {
            billed
                .plus(price_of(&plans, bill.iter().map(|line| line.corrected(late.day)).collect()).negated())
        } else {
            bill.iter().fold(Money::default(), |fees, line| fees.plus(line.fee_from(late.day)))
        };
        amount = amount.plus(excess);
    }
    Ok((amount.0 > 0).then_some(Overcharge { amount, currency: plans.currency }))
}
