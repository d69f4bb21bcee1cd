//! Supplies: forecasts, orders and replaced cartridges.
//!
//! `refresh` follows the readings in the background. It keeps a thinned `history` of each device, runs the pure `forecast` on
//! it, and stores the `rows` of each supply and each replaced cartridge. `list` and `selection` query those rows by a `filter`, and `orders`
//! marks supplies as ordered. `packing` groups them by address, and `model_parts` has the dealer's part numbers.
//!
//! Invariant: all but the orders and those numbers can be computed again from the readings, and storing a reading costs nothing here.

mod filter;
pub mod forecast;
mod history;
mod list;
pub(crate) mod model_parts;
mod orders;
pub(crate) mod packing;
mod part_number;
mod refresh;
mod rows;
mod selection;

pub(crate) use self::filter::SupplyFilter;
pub use self::list::{CartridgeLine, DueSupplies, SupplyLine, SupplyPlace, supplies_due};
pub(crate) use self::list::{
    cartridges, device_supplies, each_cartridge, each_supply, has_uncomputed_supplies, supplies,
};
pub(crate) use self::orders::{OrderAction, SupplyName, change_orders, move_orders};
pub use self::refresh::refresh_supplies;
pub(crate) use self::refresh::{forget_names, refresh_supplies_of, request_rebuild, run_refresh};
pub(crate) use self::selection::{EARLY_PERCENT, SupplyCount, SupplyQuery, SupplyStage};
