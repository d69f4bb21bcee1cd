//! Tests of amounts and of the pricing of one bill.

use jiff::civil::{Date, date};
use proptest::prelude::*;

use crate::billing::ledger::days::LineDays;
use crate::billing::money::Money;
use crate::billing::prices::book::AmountSum;
use crate::billing::prices::lookup::{CustomerPlans, MachinePlan};
use crate::billing::prices::rating::{self, ChargeKind, LinePrice, PriceCharge, RatedLine, rate_late};
use crate::billing::prices::terms::{PagePrices, PlanTerms, PriceStep};
use crate::billing::statement::charges::{ChargeRow, charge_rows};

const FIRST: Date = date(2026, 11, 1);

/// 1,000 mono pages are included, 500 more cost 0.05, and the rest 0.02.
fn terms(base_fee: &str, shared: bool) -> PlanTerms {
    let mono = PagePrices::parse("1,000", "500 at 0.05; 0,02").unwrap();
    PlanTerms { base_fee: base_fee.parse().unwrap(), shared, mono, ..PlanTerms::default() }
}

fn plans(terms: PlanTerms) -> CustomerPlans {
    CustomerPlans { currency: "EUR".to_owned(), general: [(FIRST, terms)].into(), ..CustomerPlans::default() }
}

fn line(machine: &str, first: i8, days: u32, mono: i64) -> RatedLine {
    RatedLine {
        machine: machine.to_owned(),
        days: LineDays { first: date(2026, 11, first), count: days },
        pages: [mono, 0, 0],
    }
}

fn prices(plans: &CustomerPlans, lines: &[RatedLine], charges: Vec<Vec<PriceCharge>>) -> Vec<LinePrice> {
    lines.iter().zip(charges).map(|(line, charges)| LinePrice::new(plans, line, charges)).collect()
}

fn rate(
    plans: &CustomerPlans,
    billing_day: i8,
    lines: &[RatedLine],
    closing: &[LinePrice],
) -> Vec<LinePrice> {
    prices(plans, lines, rating::rate(plans, billing_day, lines, closing))
}

fn amounts(prices: &[LinePrice]) -> String {
    prices.iter().map(|price| price.amount.to_string()).collect::<Vec<_>>().join(" ")
}

#[test]
fn money_amount_is_parsed_exactly_or_refused() {
    for (typed, written) in
        [("35", "35.00"), ("0,008", "0.008"), (" 0.000001", "0.000001"), ("-1,5", "-1.50")]
    {
        assert_eq!(typed.parse::<Money>().unwrap().to_string(), written);
    }

    for typed in ["", "1,000", "1.250,00", "0.0000001", "1e3", "+1", "99999999999999"] {
        assert!(typed.parse::<Money>().is_err(), "{typed}");
    }
}

#[test]
fn typed_amount_with_an_ambiguous_separator_is_refused() {
    for (typed, advice) in
        [("1.000", "1000 or 1.00"), (" 1,000", "1000 or 1.00"), ("12.125", "12125 or 12.1250")]
    {
        assert!(Money::parse_typed(typed).unwrap_err().ends_with(advice), "{typed}");
    }

    assert!(PagePrices::parse("", "500 at 1.000; 0.02").is_err());

    for stored in ["0.008", "12.125", "1000.00", "1250.125"] {
        let amount: Money = stored.parse().unwrap();
        assert_eq!(Money::parse_typed(&amount.typed()), Ok(amount));
    }
}

#[test]
fn typed_amount_may_have_thousands_separators_and_a_currency() {
    for (amount, spellings) in [
        ("1234.50", &["1.234,50", "1,234.50", "1 234,50", "1'234.50", "EUR 1234,5"][..]),
        ("0.0085", &[".0085", ",0085"]),
        ("49.90", &["49,90 €", "$49.90", "49.90 CHF"]),
        ("1000.00", &["1.000,-", "1 000"]),
        ("1234567.00", &["1.234.567"]),
    ] {
        for typed in spellings {
            assert_eq!(Money::parse_typed(typed).unwrap().to_string(), amount, "{typed}");
        }
    }

    for typed in ["", "€", "-", ".", "0,85 ct", "500 0.05", "1.23,50", "1.000 €", "1,234.567,8", "0.008.5"]
    {
        assert!(Money::parse_typed(typed).is_err(), "{typed}");
    }
}

#[test]
fn an_amount_has_the_decimals_of_its_currency() {
    let amount: Money = "5247".parse().unwrap();

    assert_eq!(
        ["JPY", "EUR", "KWD"].map(|currency| amount.in_currency(currency)),
        ["5247", "5247.00", "5247.000"]
    );
}

#[test]
fn overage_pages_are_priced_in_tiers_after_a_prorated_allowance() {
    for (base_fee, billing_day, line, wanted) in [
        ("0", 1, line("a", 1, 30, 2_000), "35.00"),
        ("30", 1, line("a", 16, 15, 600), "20.00"),
        // From 15 November to 14 December, and a quarter.
        ("30", 15, line("a", 15, 30, 1_000), "30.00"),
        ("30", 1, line("a", 1, 92, 6_000), "195.00"),
        // A credit, and late pages.
        ("30", 1, line("a", 1, 30, -100), "25.00"),
        ("30", 1, line("a", 30, 0, 100), "5.00"),
    ] {
        assert_eq!(amounts(&rate(&plans(terms(base_fee, false)), billing_day, &[line], &[])), wanted);
    }

    let yen = CustomerPlans { currency: "JPY".to_owned(), ..plans(terms("100", false)) };
    assert_eq!(amounts(&rate(&yen, 1, &[line("a", 1, 10, 0)], &[])), "33.00");
}

#[test]
fn machines_share_an_allowance_unless_they_have_their_own_plan() {
    let lines = [line("a", 1, 30, 1_200), line("b", 1, 30, 800), line("c", 1, 30, 1_100)];
    let mut plans = plans(terms("20", true));
    let own_plan = MachinePlan { terms: terms("1", false), last_day: None };
    plans.own.insert("c".to_owned(), [(FIRST, own_plan)].into());

    assert_eq!(amounts(&rate(&plans, 1, &lines, &[])), "31.00 24.00 6.00");
}

#[test]
fn closing_bill_and_next_bill_share_one_base_fee_and_allowance() {
    let plans = plans(terms("30", true));
    let closing = rate(&plans, 1, &[line("sold", 1, 15, 400)], &[]);
    let regular = rate(&plans, 1, &[line("kept", 1, 30, 1_600)], &closing);

    assert_eq!([amounts(&closing), amounts(&regular)], ["15.00", "50.00"]);
}

#[test]
fn pages_printed_before_the_first_price_plan_have_no_price() {
    let mut plans = plans(terms("30", false));
    plans.general = [(date(2026, 11, 16), terms("30", false))].into();

    assert_eq!(rate(&plans, 1, &[line("a", 1, 15, 10)], &[])[0].unpriced_pages(), 10);

    let prices = rate(&plans, 1, &[line("a", 1, 30, 1_200)], &[]);
    let last = prices[0].charges.last().unwrap();
    assert_eq!((amounts(&prices).as_str(), last.kind, last.pages), ("20.00", ChargeKind::Unpriced, 600));
}

fn statement_rows(prices: &[LinePrice]) -> Vec<ChargeRow> {
    let mut bill = AmountSum { currency: prices[0].currency.clone(), ..AmountSum::default() };
    for price in prices {
        bill.add(price);
    }
    charge_rows(&bill)
}

/// The rows of a statement that have an amount.
fn statement(prices: &[LinePrice]) -> String {
    let text = |row: &ChargeRow| match row.price {
        Some(price) => Some(format!("{} × {price} = {}", row.quantity, row.amount?)),
        None => Some(format!("{} {}", row.label, row.amount?)),
    };

    statement_rows(prices).iter().filter_map(text).collect::<Vec<_>>().join("; ")
}

#[test]
fn statement_multiplies_quantities_and_has_the_rounding_in_its_own_row() {
    let mono = PagePrices::parse("", "0.072").unwrap();
    let plans = plans(PlanTerms { mono, ..terms("9", false) });

    for (pages, wanted) in [
        (100, "200 × 0.072 = 14.40"),
        (103, "206 × 0.072 = 14.83; Rounding by machine 0.01"),
        (102, "204 × 0.072 = 14.69; Rounding by machine -0.01"),
        (-103, "−206 × 0.072 = -14.83; Rounding by machine -0.01"),
    ] {
        let prices = rate(&plans, 1, &[line("a", 1, 30, pages), line("b", 1, 30, pages)], &[]);
        assert_eq!(statement(&prices), format!("2 × 1 month × 9.00 = 18.00; {wanted}"));
    }
}

#[test]
fn statement_gives_the_months_of_each_base_fee() {
    let mut plans = plans(terms("100", false));
    for (billing_day, first, days, wanted) in [
        (1, 21, 10, "1 × 10/30 month × 100.00 = 33.33"),
        (15, 5, 10, "1 × 10/31 month × 100.00 = 32.26"),
        (1, 1, 92, "1 × 3 months × 100.00 = 300.00"),
        (1, 21, 72, "1 × (2 + 10/30) months × 100.00 = 233.33"),
        // 10/30 and 10/31.
        (1, 21, 20, "1 × 0.6559 month × 100.00 = 65.59"),
    ] {
        assert_eq!(statement(&rate(&plans, billing_day, &[line("a", first, days, 0)], &[])), wanted);
    }

    plans.general.insert(date(2026, 11, 11), terms("60", false));
    assert_eq!(
        statement(&rate(&plans, 1, &[line("a", 1, 30, 0), line("b", 1, 30, 0)], &[])),
        "2 × 10/30 month × 100.00 = 66.67; 2 × 20/30 month × 60.00 = 80.00; Rounding by machine -0.01"
    );
}

#[test]
fn statement_has_a_shared_fee_once_or_the_part_of_its_machines() {
    let lines = ["a", "b", "c", "d"].map(|machine| line(machine, 1, 30, 0));
    let prices = rate(&plans(terms("20", true)), 1, &lines, &[]);

    assert_eq!(statement(&prices), "1 month × 20.00 = 20.00");
    assert_eq!(statement(&prices[..1]), "0.25 month × 20.00 = 5.00");
}

#[test]
fn statement_needs_only_what_released_versions_stored() {
    let stored = r#"{"currency": "JPY", "amount": "4312.00", "first_day": "2026-11-01", "days": 30, "charges": [
        {"kind": "base-fee", "pages": 0, "price": "2500.00", "amount": "2500.00"},
        {"kind": "mono", "pages": 3, "price": "1.50", "amount": "5.00"},
        {"kind": "base-fee", "pages": 0, "price": "2500.00", "amount": "2097.00", "late_period": "2026-10-31"},
        {"kind": "adjustment", "pages": 0, "amount": "-290.00"}]}"#;

    assert_eq!(
        statement(&[serde_json::from_str(stored).unwrap()]),
        "1 × 1 month × 2500.00 = 2500.00; 3 × 1.50 = 5.00; Credits and further charges -290.00; \
         1 × 26/31 month × 2500.00 = 2097.00"
    );
}

proptest! {
    #[test]
    fn statement_rounding_is_at_most_a_cent_for_each_charge(
        shared: bool,
        base_fee in 1..500_000_000_i64,
        billing_day in 1..=31_i8,
        machines in prop::collection::vec((1..=30_i8, 0..93_u32, -300..5_000_i64), 1..8),
    ) {
        let mono = PagePrices::parse("1000", "500 at 0.0533; 0.0217").unwrap();
        let plans = plans(PlanTerms { base_fee: Money(base_fee), shared, mono, ..PlanTerms::default() });
        let mut lines = Vec::new();
        for (n, (first, days, pages)) in machines.into_iter().enumerate() {
            lines.push(line(&n.to_string(), first, days, pages));
        }
        let prices = rate(&plans, billing_day, &lines, &[]);

        let rows = statement_rows(&prices);
        let products = rows.iter().filter(|row| row.price.is_some()).map(|row| row.amount.unwrap().0);
        let rounding = prices.iter().map(|price| price.amount.0).sum::<i64>() - products.sum::<i64>();
        let charges: usize = prices.iter().map(|price| price.charges.len()).sum();
        prop_assert!(rounding.unsigned_abs() <= charges as u64 * 10_000);
    }

    #[test]
    fn late_reported_pages_cost_what_they_would_have_added_to_their_original_bill(
        shared: bool,
        in_time in prop::array::uniform2(0..2_000_i64),
        late in 0..2_000_i64,
    ) {
        let mono = PagePrices::parse("1000", "500 at 0.0533; 0.0217").unwrap();
        let plans = plans(PlanTerms { mono, ..terms("30", shared) });
        let bill = |more| [line("a", 6, 25, in_time[0] + more), line("b", 1, 30, in_time[1])];
        let sum = |prices: Vec<LinePrice>| prices.iter().map(|price| price.amount.0).sum::<i64>();

        let lines = [line("a", 6, 25, late)];
        let added = sum(prices(&plans, &lines, rate_late(&plans, 1, &lines, &bill(0))));

        prop_assert_eq!(sum(rate(&plans, 1, &bill(0), &[])) + added, sum(rate(&plans, 1, &bill(late), &[])));
    }

    /// However pages are spread over the machines of a shared plan, they cost the same as when they are counted page
    /// by page.
    #[test]
    fn machine_charges_under_a_shared_price_plan_add_up_to_the_page_by_page_price(
        base_fee in 0..500_000_000_i64,
        included in 0..3_000_u32,
        steps in prop::collection::vec((1..1_500_u32, 0..200_000_i64), 1..4),
        machines in prop::collection::vec((1..=30_i8, -300..2_000_i64), 1..8),
    ) {
        let step = |(n, (pages, price)): (usize, &(u32, i64))| PriceStep {
            pages: (n + 1 < steps.len()).then_some(*pages),
            price: Money(*price),
        };
        let mono = PagePrices { included, steps: steps.iter().enumerate().map(step).collect() };
        let terms = PlanTerms { base_fee: Money(base_fee), shared: true, mono, ..PlanTerms::default() };

        let mut lines = Vec::new();
        for (n, (first, pages)) in machines.iter().enumerate() {
            lines.push(line(&n.to_string(), *first, u32::try_from(31 - *first).unwrap(), *pages));
        }
        let prices = rate(&plans(terms), 1, &lines, &[]);

        let days = i64::from(lines.iter().map(|line| line.days.count).max().unwrap());
        let pages: i64 = machines.iter().map(|(_, pages)| pages).sum();
        let mut counts = vec![0_i64; steps.len()];
        let mut at = 0;
        counts[0] = pages.min(0);
        for _ in (i64::from(included) * days + 15) / 30..pages {
            at += usize::from(at + 1 < steps.len() && counts[at] == i64::from(steps[at].0));
            counts[at] += 1;
        }

        let cents = |millionths: i64| (millionths.abs() + 5_000) / 10_000 * millionths.signum();
        let further: i64 = counts.iter().zip(&steps).map(|(count, step)| cents(count * step.1)).sum();
        let wanted = (base_fee * days + 150_000) / 300_000 + further;
        prop_assert_eq!(prices.iter().map(|price| price.amount.0).sum::<i64>(), wanted * 10_000);

        for (line, price) in lines.iter().zip(&prices) {
            prop_assert_eq!(price.charges.iter().map(|charge| charge.amount.0).sum::<i64>(), price.amount.0);
            prop_assert!(price.charges.iter().all(|charge| charge.amount.0 % 10_000 == 0));
            // Pages that a credit on another line cancels have no charge.
            let charged = if pages == 0 { 0 } else { line.pages[0] };
            prop_assert_eq!(price.charges.iter().map(|charge| charge.pages).sum::<i64>(), charged);
        }
    }
}
