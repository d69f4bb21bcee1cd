//! The prices of a plan, and how users type them. No I/O.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::billing::money::Money;
use crate::billing::typed_input::parse_count;
use crate::model::ActionError;

const MAX_STEPS: usize = 10;
/// The lowest price that is refused: a thousand million.
pub(crate) const PRICE_LIMIT: Money = Money(1_000_000_000_000_000);

/// The prices of a plan. Its base fee, included pages and steps are those of one month.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PlanTerms {
    /// Three letters, such as `EUR`.
    pub currency: String,
    #[serde(default)]
    pub base_fee: Money,
    /// The customer's machines have one base fee and one allowance together. Otherwise each has its own.
    #[serde(default)]
    pub shared: bool,
    #[serde(default)]
    pub mono: PagePrices,
    #[serde(default)]
    pub color: PagePrices,
}

/// The prices of monochrome or of colour pages.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PagePrices {
    /// The allowance.
    #[serde(default)]
    pub included: u32,
    /// For the further pages, in order. Without steps they are not priced.
    #[serde(default)]
    pub steps: Vec<PriceStep>,
}

/// The price of each of some further pages.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct PriceStep {
    /// How many; left out in the last step, which has the rest.
    pub pages: Option<u32>,
    pub price: Money,
}

impl PagePrices {
    /// Parses the fields of a form. `steps` is a price, or a list such as `500 at 0.05; 0.02`.
    pub fn parse(included: &str, steps: &str) -> Result<Self, ActionError> {
        let count = |text: &str| {
            let pages = parse_count(text).ok().and_then(|pages| u32::try_from(pages).ok());
            pages.ok_or_else(|| {
                ActionError::invalid(format!(
                    "`{}` is not a number of pages: type it as in 1000",
                    text.trim()
                ))
            })
        };

        let mut prices = PagePrices::default();
        if !included.is_empty() {
            prices.included = count(included)?;
        }
        for step in steps.split(';').filter(|step| !step.trim().is_empty()) {
            let (pages, price) = match step.split_once(" at ") {
                Some((pages, price)) => (Some(count(pages)?), price),
                None => (None, step),
            };
            let price = Money::parse_typed(price).map_err(ActionError::invalid)?;
            prices.steps.push(PriceStep { pages, price });
        }
        Ok(prices)
    }

    /// The steps as [`Self::parse`] reads them.
    pub fn steps_text(&self) -> String {
        let text = |step: &PriceStep| match step.pages {
            Some(pages) => format!("{pages} at {}", step.price.typed()),
            None => step.price.typed(),
        };
        self.steps.iter().map(text).collect::<Vec<_>>().join("; ")
    }

    pub fn describe(&self) -> String {
        let steps = if self.steps.is_empty() { "no price".to_owned() } else { self.steps_text() };
        match self.included {
            0 => steps,
            pages => format!("{} included, then {steps}", quire_web::grouped(&u64::from(pages))),
        }
    }
}

fn check_price(price: Money) -> Result<(), ActionError> {
    if price.0 < 0 || price >= PRICE_LIMIT {
        return Err(ActionError::invalid(
            "a price must be 0 or more, with at most nine digits before its decimals",
        ));
    }
    Ok(())
}

fn check_steps(steps: &[PriceStep]) -> Result<(), ActionError> {
    let is_misplaced = |(n, step): (usize, &PriceStep)| {
        step.pages == Some(0) || step.pages.is_none() != (n + 1 == steps.len())
    };
    if steps.len() > MAX_STEPS || steps.iter().enumerate().any(is_misplaced) {
        return Err(ActionError::invalid(format!(
            "give up to {MAX_STEPS} steps, each but the last with its number of pages, as in 500 at 0.05; 0.02"
        )));
    }

    steps.iter().try_for_each(|step| check_price(step.price))
}

/// Validates a plan's terms, and normalises its currency.
pub(super) fn checked(terms: &PlanTerms, has_machine: bool) -> Result<PlanTerms, ActionError> {
    let currency = terms.currency.trim().to_ascii_uppercase();
    if currency.len() != 3 || !currency.bytes().all(|byte| byte.is_ascii_uppercase()) {
        let why = "give the currency as three letters, such as EUR or USD";
        return Err(ActionError::invalid_field("currency", why));
    }
    if terms.shared && has_machine {
        let why = "the plan of one machine cannot be shared: leave the machine out, or do not share it";
        return Err(ActionError::invalid_field("machine", why));
    }

    check_price(terms.base_fee).map_err(|error| error.naming_field("base_fee"))?;
    check_steps(&terms.mono.steps).map_err(|error| error.naming_field("mono.steps"))?;
    check_steps(&terms.color.steps).map_err(|error| error.naming_field("color.steps"))?;

    Ok(PlanTerms { currency, ..terms.clone() })
}
