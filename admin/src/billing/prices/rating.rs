//! The prices of a bill's lines, as a function of their pages, their days and the customer's plans. No I/O.
//!
//! A *pool* has the pages with one base fee and one allowance: those of a machine under one plan, or of all machines under a shared
//! one. Each charge of a pool is rounded once, and then divided among its lines.

use std::collections::{BTreeMap, BTreeSet};

use jiff::ToSpan as _;
use jiff::civil::Date;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::billing::ledger::days::LineDays;
use crate::billing::money::{Money, divide, minor_unit, split};
use crate::billing::prices::lookup::{CustomerPlans, PlanKey};
use crate::billing::prices::terms::{PagePrices, PlanTerms};

/// The parts of a month: a multiple of 28, 29, 30 and 31, so that each day is a whole number of them.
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
    /// The kind in the words of a page.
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

impl PriceCharge {
    /// Whether it has pages, and not only an amount.
    pub fn has_pages(&self) -> bool {
        !matches!(self.kind, ChargeKind::BaseFee | ChargeKind::Adjustment)
    }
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
            amount: charges.iter().fold(Money::default(), |sum, it| sum.plus(it.amount)),
            cost_centre: plans.cost_centre_on(&line.machine, line.days.last()),
            first_day: line.days.first.to_string(),
            days: line.days.count,
            charges,
        }
    }

    pub(super) fn billed_days(&self) -> Option<LineDays> {
        Some(LineDays { first: self.first_day.parse().ok()?, count: self.days })
    }

    /// The pages that the amount lacks.
    pub(crate) fn unpriced_pages(&self) -> i64 {
        self.charges.iter().filter(|it| it.kind == ChargeKind::Unpriced).map(|it| it.pages).sum()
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

/// A plan, and the machine unless the plan is shared.
type PoolKey<'a> = (PlanKey<'a>, Option<&'a str>);

/// The parts of its billing month that a day is.
fn parts_of(day: Date, billing_day: i8) -> i128 {
    let begins = |later: i32| {
        let first = day.first_of_month().saturating_add(later.months());
        first.with().day(billing_day).build().unwrap_or_else(|_| first.last_of_month())
    };
    let month = if day < begins(0) { -1 } else { 0 };
    MONTH_PARTS / i128::from((begins(month + 1) - begins(month)).get_days().max(1))
}

pub(super) fn charge(kind: ChargeKind, pages: i128, price: Option<Money>, millionths: i128) -> PriceCharge {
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

struct Pool<'a> {
    terms: &'a PlanTerms,
    days: BTreeSet<Date>,
    /// The position of each line in the bill, with its days, mono pages and colour pages under this plan.
    members: Vec<(usize, [i128; 3])>,
    /// What other bills have charged for the same days.
    earlier: Vec<PriceCharge>,
}

impl Pool<'_> {
    fn weights(&self, of: usize) -> Vec<i128> {
        self.members.iter().map(|member| member.1[of]).collect()
    }

    /// The pages and the millionths of the earlier charges of a kind.
    fn charged(&self, kind: ChargeKind) -> (i128, i128) {
        let of_kind = self.earlier.iter().filter(|it| it.kind == kind);
        of_kind.fold((0, 0), |sum, it| (sum.0 + i128::from(it.pages), sum.1 + i128::from(it.amount.0)))
    }

    /// What further pages at one price add to the rounded amount of the earlier ones, in the currency's smallest unit.
    fn units_for(&self, kind: ChargeKind, pages: i128, price: Option<Money>, unit: i128) -> i128 {
        let same = self.earlier.iter().filter(|it| it.kind == kind && it.price == price);
        let before: i128 = same.map(|it| i128::from(it.pages)).sum();
        let units = |pages: i128| divide(pages.saturating_mul(i128::from(price.unwrap_or_default().0)), unit);

        units(before + pages) - units(before)
    }

    /// Divides pages into included ones and steps. A credit has the price of the first step.
    fn graduate(
        &self,
        prices: &PagePrices,
        [included, further]: [ChargeKind; 2],
        mut pages: i128,
        parts: i128,
    ) -> Vec<(ChargeKind, i128, Option<Money>)> {
        let allowance = divide(i128::from(prices.included) * parts, MONTH_PARTS) - self.charged(included).0;
        let mut found = vec![(included, pages.min(allowance).max(0), None)];
        pages -= found[0].1;
        let (months, mut before) = (divide(parts, MONTH_PARTS).max(1), self.charged(further).0.max(0));
        for step in &prices.steps {
            let size = step.pages.map_or(i128::MAX, |size| i128::from(size) * months);
            let taken = pages.min((size - before).max(0));
            found.push((further, taken, Some(step.price)));
            pages -= taken;
            before = (before - size).max(0);
        }
        found.push((ChargeKind::Unpriced, pages, None));
        found.retain(|step| step.1 != 0);
        found
    }

    /// Each charge with the position of its line. `unit` is the currency's smallest amount.
    fn charges(&self, billing_day: i8, unit: i128) -> Vec<(usize, PriceCharge)> {
        let parts: i128 = self.days.iter().map(|day| parts_of(*day, billing_day)).sum();
        let (base_fee, mut found) = (self.terms.base_fee, Vec::new());
        let fee = divide(i128::from(base_fee.0) * parts, MONTH_PARTS * unit)
            - self.charged(ChargeKind::BaseFee).1 / unit;
        for (member, units) in self.members.iter().zip(split(fee.max(0), &self.weights(0))) {
            if base_fee.0 > 0 && member.1[0] > 0 {
                found.push((member.0, charge(ChargeKind::BaseFee, 0, Some(base_fee), units * unit)));
            }
        }
        for (of, prices, kinds) in [
            (1, &self.terms.mono, [ChargeKind::MonoIncluded, ChargeKind::Mono]),
            (2, &self.terms.color, [ChargeKind::ColorIncluded, ChargeKind::Color]),
        ] {
            let mut left = self.weights(of);
            for (kind, pages, price) in self.graduate(prices, kinds, left.iter().sum(), parts) {
                let shares = split(pages, &left);
                let amounts = split(self.units_for(kind, pages, price, unit), &shares);
                for (n, member) in self.members.iter().enumerate().filter(|(n, _)| shares[*n] != 0) {
                    left[n] -= shares[n];
                    found.push((member.0, charge(kind, shares[n], price, amounts[n].saturating_mul(unit))));
                }
            }
        }
        found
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
    fn of(plans: &'a CustomerPlans, lines: &'a [RatedLine]) -> Self {
        let unpriced = lines.iter().map(|line| i128::from(line.pages[2].max(0))).collect();
        let mut pools = Pools { plans, pools: BTreeMap::new(), unpriced };

        for (n, line) in lines.iter().enumerate() {
            pools.add(n, line);
        }
        pools
    }

    /// Divides the pages of line `n` among its plans by their days.
    fn add(&mut self, n: usize, line: &'a RatedLine) {
        let days = LineDays { count: line.days.count.max(1), ..line.days }.each();
        let days: Vec<_> = days.map(|day| (day, self.plans.plan_on(&line.machine, day))).collect();
        let runs: Vec<_> = days.chunk_by(|one, next| one.1.map(|it| it.0) == next.1.map(|it| it.0)).collect();
        let lengths: Vec<i128> = runs.iter().map(|run| run.len() as i128).collect();
        let mono = split(i128::from(line.pages[0]), &lengths);
        let color = split(i128::from(line.pages[1]), &lengths);

        for (at, run) in runs.into_iter().enumerate() {
            let Some((plan, terms)) = run[0].1 else {
                self.unpriced[n] += mono[at] + color[at];
                continue;
            };

            let key = (plan, (!terms.shared).then_some(line.machine.as_str()));
            let empty = Pool { terms, days: BTreeSet::new(), members: Vec::new(), earlier: Vec::new() };
            let pool = self.pools.entry(key).or_insert(empty);
            let own_days = if line.days.count == 0 { &run[..0] } else { run };
            pool.days.extend(own_days.iter().map(|day| day.0));
            pool.members.push((n, [own_days.len() as i128, mono[at], color[at]]));
        }
    }

    /// Deducts what a line of a closing bill had of the shared plans.
    fn deduct_closing(&mut self, line: &LinePrice) {
        let general = &self.plans.general;
        let begun = |day: Date| general.range(..=day).next_back().map(|plan| *plan.0);

        for ((plan, _), pool) in self.pools.iter_mut().filter(|(key, _)| key.1.is_none()) {
            let name = Some(plan.first_day.to_string());
            let shares = line.charges.iter().filter(|it| it.shared_plan == name && it.late_period.is_none());
            let before = pool.earlier.len();
            pool.earlier.extend(shares.cloned());

            if pool.earlier.len() > before {
                let days = line.billed_days().into_iter().flat_map(LineDays::each);
                pool.days.extend(days.filter(|day| begun(*day) == Some(plan.first_day)));
            }
        }
    }

    /// The charges of each line.
    fn charges(self, billing_day: i8) -> Vec<Vec<PriceCharge>> {
        let mut charges = vec![Vec::new(); self.unpriced.len()];
        for ((plan, machine), pool) in self.pools {
            let shared_plan = machine.is_none().then(|| plan.first_day.to_string());
            for (n, found) in pool.charges(billing_day, minor_unit(&self.plans.currency)) {
                charges[n].push(PriceCharge { shared_plan: shared_plan.clone(), ..found });
            }
        }

        for (charges, pages) in charges.iter_mut().zip(self.unpriced) {
            charges.extend((pages != 0).then(|| charge(ChargeKind::Unpriced, pages, None, 0)));
        }
        charges
    }
}

/// The charges of each line of one bill. `closing` are the lines of the customer's closing bills within its period: what they had of a
/// shared base fee and allowance is not given again.
pub(super) fn rate(
    plans: &CustomerPlans,
    billing_day: i8,
    lines: &[RatedLine],
    closing: &[LinePrice],
) -> Vec<Vec<PriceCharge>> {
    let mut pools = Pools::of(plans, lines);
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
    let billed = Pools::of(plans, billed);
    let mut late = Pools::of(plans, late);

    for (key, pool) in &mut late.pools {
        let Some(before) = billed.pools.get(key) else { continue };
        let charges = before.charges(billing_day, minor_unit(&plans.currency));
        pool.earlier.extend(charges.into_iter().map(|(_, charge)| charge));
        pool.days.extend(&before.days);
    }
    late.charges(billing_day)
}
