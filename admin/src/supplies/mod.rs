//! Supplies: forecasts, orders and replaced cartridges.
//!
//! `refresh` follows the readings in the background. It keeps a thinned `history` of each device, runs the pure `forecast` on
//! it, and stores one row for each supply and each replaced cartridge. `list` and `selection` query those rows by a `filter`, and `orders`
//! marks supplies as ordered.
//!
//! Invariant: all but the orders can be computed again from the readings, and storing a reading costs nothing here.

mod filter;
pub mod forecast;
mod history;
mod list;
mod orders;
mod part_number;
mod refresh;
mod selection;

pub(crate) use filter::SupplyFilter;
pub use list::{CartridgeLine, DueSupplies, SupplyLine, SupplyPlace};
pub(crate) use orders::{OrderAction, SupplyName, move_orders};
pub(crate) use refresh::{forget_names, request_rebuild, run_refresh};
pub(crate) use selection::{EARLY_PERCENT, ManagedChoice, SupplyCount, SupplyQuery, SupplySort, SupplyStage};
