//! Bills over time. `months` has the charts of *Home* and of a customer's page, `comparison` is the page that explains
//! a change, and `api` has both in JSON.

mod api;
mod comparison;
pub(in crate::console) mod months;

use quire_admin::billing::money::Money;

use crate::console::RouteTable;

pub(super) fn routes() -> RouteTable {
    RouteTable::default().merge(api::routes()).merge(comparison::routes())
}

/// `1 250.00 EUR`.
fn amount_text(amount: Money, currency: &str) -> String {
    format!("{}\u{a0}{currency}", amount.shown(currency))
}

/// `+126.33`, `−4.00` or `0.00`.
fn amount_change_text(change: Money, currency: &str) -> String {
    format!("{}{}", if change > Money::default() { "+" } else { "" }, change.shown(currency))
}

/// `+1 200`, `−40` or `0`.
fn pages_change_text(change: i64) -> String {
    format!("{}{}", if change > 0 { "+" } else { "" }, quire_web::grouped_signed(&change))
}

/// Whether the figures of a period may still change, in words.
fn state_text(is_final: bool, is_running: bool) -> &'static str {
    match (is_final, is_running) {
        (true, _) => "Final",
        (false, true) => "So far",
        (false, false) => "Not final",
    }
}
