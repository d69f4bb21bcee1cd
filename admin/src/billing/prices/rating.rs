//! The prices of a bill's lines, as a function of their pages, their days and the customer's plans. No I/O.
//!
//! A *pool* is the pages that share one base fee and one allowance: those of a machine under one plan, or of all
//! machines under a shared plan. Each charge of a pool is rounded once, and then divided among its lines.

use std::collections::{BTreeMap, BTreeSet};

use jiff::ToSpan as _;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::billing::ledger::days::LineDays;
use crate::billing::money::{Money, divide, minor_unit, split};
use crate::billing::prices::lookup::{CustomerPlans, PlanKey};
use crate::billing::prices::terms::{PagePrices, PlanTerms};

/// Fractions of a month are counted in this many parts. It is a multiple of 28, 29, 30 and 31, so each day is a whole
/// number of parts.
const MONTH_PARTS: i128 = 377_580;

/// What a charge is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ChargeKind {
    BaseFee,
    MonoIncluded,
    Mono,
    ColorIncluded,
    Color,
    Unpriced,
    Adjustment,
}

impl ChargeKind {
    /// The text that users see for this kind.
    pub fn explain(self) -> &'static str {
        match self {
            Self::BaseFee => "Base fee",
            Self::MonoIncluded => "Monochrome pages, included",
            Self::Mono => "Further monochrome pages",
            Self::ColorIncluded => "Colour pages, included",
            Self::Color => "Further colour pages",
            Self::Unpriced => "Pages without a price",
            Self::Adjustment => "Credits and further charges",
        }
    }
}

/// A base fee, pages at one price, or an adjustment in money.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PriceCharge {
    pub kind: ChargeKind,
    /// Negative for a credit, and 0 for a base fee.
    pub pages: i64,
    /// That of a page, or the base fee of a whole month.
    pub price: Option<Money>,
    pub amount: Money,
    /// The first day of its plan, if it is a machine's part of a shared plan's charge.
    pub shared_plan: Option<String>,
    /// The last day of the final period that it belongs to, if its readings arrived after that bill.
    pub late_period: Option<String>,
}

/// What a line of a bill costs.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct LinePrice {
    pub currency: String,
    /// The sum of its charges.
    pub amount: Money,
    pub cost_centre: Option<String>,
    /// The first of its days, and their number.
    pub first_day: String,
    pub days: u32,
    pub charges: Vec<PriceCharge>,
}

impl LinePrice {
    pub(super) fn new(plans: &CustomerPlans, line: &RatedLine, charges: Vec<PriceCharge>) -> Self {
        LinePrice {
            currency: plans.currency.clone(),
            amount: charges.iter().fold(Money::default(), |sum, charge| sum.plus(charge.amount)),
            cost_centre: plans.cost_centre_on(&line.machine, line.days.last()),
            first_day: line.days.first.to_string(),
            days: line.days.count,
            charges,
        }
    }

    pub(super) fn billed_days(&self) -> Option<LineDays> {
        Some(LineDays { first: self.first_day.parse().ok()?, count: self.days })
    }

    /// The priced mono and colour pages of the line's own period or, with `late_period`, its late pages of that
    /// period.
    pub(super) fn pages(&self, late_period: Option<&str>) -> [i64; 3] {
        let of_period = self.charges.iter().filter(|charge| charge.late_period.as_deref() == late_period);
        let sum = |kinds: [ChargeKind; 2]| {
            of_period.clone().filter(|charge| kinds.contains(&charge.kind)).map(|charge| charge.pages).sum()
        };

        [
            sum([ChargeKind::MonoIncluded, ChargeKind::Mono]),
            sum([ChargeKind::ColorIncluded, ChargeKind::Color]),
            0,
        ]
    }

    /// The pages that have no price, and so are not in the amount.
    pub(crate) fn unpriced_pages(&self) -> i64 {
        self.charges
            .iter()
            .filter(|charge| charge.kind == ChargeKind::Unpriced)
            .map(|charge| charge.pages)
            .sum()
    }
}

/// A managed line of a bill.
#[derive(Clone, Debug)]
pub(super) struct RatedLine {
    pub(super) machine: String,
    pub(super) days: LineDays,
    /// Mono, colour and unclassified.
    pub(super) pages: [i64; 3],
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PoolKey<'a> {
    plan: PlanKey<'a>,
    /// `None` if the plan is shared.
    machine: Option<&'a str>,
}

/// How many of the [`MONTH_PARTS`] of its billing month a day has.
fn day_parts(day: Date, billing_day: i8) -> i128 {
    let month_start = |months_later: i32| {
        let first = day.first_of_month().saturating_add(months_later.months());
        first.with().day(billing_day).build().unwrap_or_else(|_| first.last_of_month())
    };

    let month = if day < month_start(0) { -1 } else { 0 };
    let month_days = (month_start(month + 1) - month_start(month)).get_days();
    MONTH_PARTS / i128::from(month_days.max(1))
}

pub(super) fn new_charge(
    kind: ChargeKind,
    pages: i128,
    price: Option<Money>,
    millionths: i128,
) -> PriceCharge {
    let pages = i64::try_from(pages).unwrap_or(i64::MAX);
    PriceCharge {
        kind,
        pages,
        price,
        amount: Money::from_millionths(millionths),
        shared_plan: None,
        late_period: None,
    }
}

/// A line's days and pages under one plan.
struct PoolMember {
    /// The position of the line in the bill.
    line: usize,
    days: i128,
    mono: i128,
    color: i128,
}

/// Pages of a pool that have one price: the included ones, those of one step, or those without a price.
struct PageTier {
    kind: ChargeKind,
    pages: i128,
    price: Option<Money>,
}

struct Pool<'a> {
    terms: &'a PlanTerms,
    days: BTreeSet<Date>,
    members: Vec<PoolMember>,
    /// What other bills have charged for the same days.
    earlier: Vec<PriceCharge>,
}

impl Pool<'_> {
    fn earlier_pages(&self, kind: ChargeKind) -> i128 {
        self.earlier.iter().filter(|charge| charge.kind == kind).map(|charge| i128::from(charge.pages)).sum()
    }

    /// The base fees that other bills have charged, in millionths.
    fn earlier_base_fee(&self) -> i128 {
        let fees = self.earlier.iter().filter(|charge| charge.kind == ChargeKind::BaseFee);
        fees.map(|charge| i128::from(charge.amount.0)).sum()
    }

    /// What a tier adds to the rounded amount of the earlier pages at its price, in the currency's smallest unit.
    fn units_for(&self, tier: &PageTier, unit: i128) -> i128 {
        let same_price =
            self.earlier.iter().filter(|charge| charge.kind == tier.kind && charge.price == tier.price);
        let before: i128 = same_price.map(|charge| i128::from(charge.pages)).sum();
        let price = i128::from(tier.price.unwrap_or_default().0);
        let units = |pages: i128| divide(pages.saturating_mul(price), unit);

        units(before + tier.pages) - units(before)
    }

    /// Divides pages into the allowance and the price steps, for a time of `parts`. A credit has the price of the first step.
    fn tiers(
        &self,
        prices: &PagePrices,
        included: ChargeKind,
        further: ChargeKind,
        mut pages: i128,
        parts: i128,
    ) -> Vec<PageTier> {
        let allowance =
            divide(i128::from(prices.included) * parts, MONTH_PARTS) - self.earlier_pages(included);
        let included_pages = pages.min(allowance).max(0);
        let mut tiers = vec![PageTier { kind: included, pages: included_pages, price: None }];
        pages -= included_pages;

        // Steps grow with whole months, and do not shrink in a shorter period. Earlier pages fill them first.
        let months = divide(parts, MONTH_PARTS).max(1);
        let mut earlier_pages = self.earlier_pages(further).max(0);
        for step in &prices.steps {
            let size = step.pages.map_or(i128::MAX, |size| i128::from(size) * months);
            let taken = pages.min((size - earlier_pages).max(0));
            tiers.push(PageTier { kind: further, pages: taken, price: Some(step.price) });
            pages -= taken;
            earlier_pages = (earlier_pages - size).max(0);
        }

        tiers.push(PageTier { kind: ChargeKind::Unpriced, pages, price: None });
        tiers.retain(|tier| tier.pages != 0);
        tiers
    }

    /// Prorates the base fee to a time of `parts`, and divides it among the members by their days.
    fn base_fee_charges(&self, parts: i128, unit: i128) -> Vec<(usize, PriceCharge)> {
        let base_fee = self.terms.base_fee;
        let due_units =
            divide(i128::from(base_fee.0) * parts, MONTH_PARTS * unit) - self.earlier_base_fee() / unit;
        let days: Vec<i128> = self.members.iter().map(|member| member.days).collect();

        let mut charges = Vec::new();
        for (member, units) in self.members.iter().zip(split(due_units.max(0), &days)) {
            if base_fee.0 > 0 && member.days > 0 {
                charges.push((member.line, new_charge(ChargeKind::BaseFee, 0, Some(base_fee), units * unit)));
            }
        }
        charges
    }

    /// Divides each tier's pages and amount among the members. `pages_left` starts as the pages of each member.
    fn page_charges(
        &self,
        tiers: &[PageTier],
        mut pages_left: Vec<i128>,
        unit: i128,
    ) -> Vec<(usize, PriceCharge)> {
        let mut charges = Vec::new();
        for tier in tiers {
            let shares = split(tier.pages, &pages_left);
            let units = split(self.units_for(tier, unit), &shares);

            for (n, member) in self.members.iter().enumerate().filter(|(n, _)| shares[*n] != 0) {
                pages_left[n] -= shares[n];
                let millionths = units[n].saturating_mul(unit);
                charges.push((member.line, new_charge(tier.kind, shares[n], tier.price, millionths)));
            }
        }
        charges
    }

    /// Each charge with the position of its line. `unit` is the currency's smallest amount, in millionths.
    fn charges(&self, billing_day: i8, unit: i128) -> Vec<(usize, PriceCharge)> {
        let parts: i128 = self.days.iter().map(|day| day_parts(*day, billing_day)).sum();
        let mut charges = self.base_fee_charges(parts, unit);

        let mono: Vec<i128> = self.members.iter().map(|member| member.mono).collect();
        let tiers = self.tiers(
            &self.terms.mono,
            ChargeKind::MonoIncluded,
            ChargeKind::Mono,
            mono.iter().sum(),
            parts,
        );
        charges.extend(self.page_charges(&tiers, mono, unit));

        let color: Vec<i128> = self.members.iter().map(|member| member.color).collect();
        let tiers = self.tiers(
            &self.terms.color,
            ChargeKind::ColorIncluded,
            ChargeKind::Color,
            color.iter().sum(),
            parts,
        );
        charges.extend(self.page_charges(&tiers, color, unit));

        charges
    }
}

/// The pools of some lines.
struct Pools<'a> {
    plans: &'a CustomerPlans,
    pools: BTreeMap<PoolKey<'a>, Pool<'a>>,
    /// The pages of each line that have no plan, or are unclassified.
    unpriced: Vec<i128>,
}

impl<'a> Pools<'a> {
    fn new(plans: &'a CustomerPlans, lines: &'a [RatedLine]) -> Self {
        let unpriced = lines.iter().map(|line| i128::from(line.pages[2].max(0))).collect();
        let mut pools = Pools { plans, pools: BTreeMap::new(), unpriced };

        for (n, line) in lines.iter().enumerate() {
            pools.add(n, line);
        }
        pools
    }

    /// Divides the pages of line `n` among its plans by their days.
    fn add(&mut self, n: usize, line: &'a RatedLine) {
        // A line without days has the plan of its `first` day.
        let days = LineDays { count: line.days.count.max(1), ..line.days }.each();
        let days: Vec<_> = days.map(|day| (day, self.plans.plan_on(&line.machine, day))).collect();
        let runs: Vec<_> = days
            .chunk_by(|(_, one), (_, next)| one.map(|(key, _)| key) == next.map(|(key, _)| key))
            .collect();

        let lengths: Vec<i128> = runs.iter().map(|run| run.len() as i128).collect();
        let mono = split(i128::from(line.pages[0]), &lengths);
        let color = split(i128::from(line.pages[1]), &lengths);

        for (at, run) in runs.into_iter().enumerate() {
            let Some((plan, terms)) = run[0].1 else {
                self.unpriced[n] += mono[at] + color[at];
                continue;
            };

            let key = PoolKey { plan, machine: (!terms.shared).then_some(line.machine.as_str()) };
            let empty = Pool { terms, days: BTreeSet::new(), members: Vec::new(), earlier: Vec::new() };
            let pool = self.pools.entry(key).or_insert(empty);

            let own_days = if line.days.count == 0 { &run[..0] } else { run };
            pool.days.extend(own_days.iter().map(|(day, _)| *day));
            pool.members.push(PoolMember {
                line: n,
                days: own_days.len() as i128,
                mono: mono[at],
                color: color[at],
            });
        }
    }

    /// Deducts what a line of a closing bill had of the shared plans.
    fn deduct_closing(&mut self, line: &LinePrice) {
        let general = &self.plans.general;
        let plan_start_on = |day: Date| general.range(..=day).next_back().map(|(first_day, _)| *first_day);

        for (PoolKey { plan, .. }, pool) in self.pools.iter_mut().filter(|(key, _)| key.machine.is_none()) {
            let name = Some(plan.first_day.to_string());
            let shares = line
                .charges
                .iter()
                .filter(|charge| charge.shared_plan == name && charge.late_period.is_none());
            let before = pool.earlier.len();
            pool.earlier.extend(shares.cloned());

            if pool.earlier.len() > before {
                let days = line.billed_days().into_iter().flat_map(LineDays::each);
                pool.days.extend(days.filter(|day| plan_start_on(*day) == Some(plan.first_day)));
            }
        }
    }

    /// The charges of each line.
    fn charges(self, billing_day: i8) -> Vec<Vec<PriceCharge>> {
        let mut charges = vec![Vec::new(); self.unpriced.len()];
        for (PoolKey { plan, machine }, pool) in self.pools {
            let shared_plan = machine.is_none().then(|| plan.first_day.to_string());
            for (n, charge) in pool.charges(billing_day, minor_unit(&self.plans.currency)) {
                charges[n].push(PriceCharge { shared_plan: shared_plan.clone(), ..charge });
            }
        }

        for (charges, pages) in charges.iter_mut().zip(self.unpriced) {
            if pages != 0 {
                charges.push(new_charge(ChargeKind::Unpriced, pages, None, 0));
            }
        }
        charges
    }
}

/// The charges of each line of one bill. `closing` are the lines of the customer's closing bills within its period.
/// Their part of a shared base fee and allowance is not charged or granted again.
pub(super) fn rate(
    plans: &CustomerPlans,
    billing_day: i8,
    lines: &[RatedLine],
    closing: &[LinePrice],
) -> Vec<Vec<PriceCharge>> {
    let mut pools = Pools::new(plans, lines);
    for line in closing.iter().filter(|line| line.currency == plans.currency) {
        pools.deduct_closing(line);
    }

    pools.charges(billing_day)
}

/// What each of the `late` lines would have added to a final period, which had the lines `billed`.
pub(super) fn rate_late(
    plans: &CustomerPlans,
    billing_day: i8,
    late: &[RatedLine],
    billed: &[RatedLine],
) -> Vec<Vec<PriceCharge>> {
    let billed = Pools::new(plans, billed);
    let mut late = Pools::new(plans, late);

    for (key, pool) in &mut late.pools {
        let Some(before) = billed.pools.get(key) else { continue };
        let charges = before.charges(billing_day, minor_unit(&plans.currency));
        pool.earlier.extend(charges.into_iter().map(|(_, charge)| charge));
        pool.days.extend(&before.days);
    }
    late.charges(billing_day)
}
