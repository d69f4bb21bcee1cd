//! Supplies: forecasts, orders and replaced cartridges.
//!
//! - `refresh` follows the readings in the background. It keeps a thinned `history` of each device, runs the pure
//!   `forecast` on it, and stores `rows` for each supply and each replaced cartridge.
//! - `list` and `selection` query those rows by a `filter`.
//! - `orders` marks supplies as ordered, and `packing` groups them by address.
//! - `model_parts` has the dealer's part numbers.
//!
//! Invariant: everything except the orders and those part numbers can be recomputed from the readings. Storing a
//! reading does no work in this module.

mod filter;
pub mod forecast;
mod history;
mod list;
pub mod model_parts;
mod orders;
pub mod packing;
mod part_number;
mod refresh;
mod rows;
mod selection;

pub use self::filter::SupplyFilter;
pub use self::list::{
    CartridgeLine, DueSupplies, SupplyLine, SupplyPlace, cartridges, count_supplies, device_supplies,
    each_cartridge, each_supply, has_uncomputed_supplies, supplies, supplies_due,
};
pub(crate) use self::orders::move_orders;
pub use self::orders::{OrderAction, SupplyName, change_orders};
pub(crate) use self::refresh::{forget_names, request_rebuild};
pub use self::refresh::{refresh_supplies, refresh_supplies_of, run_refresh};
pub use self::selection::{EARLY_PERCENT, SupplyCount, SupplyQuery, SupplyStage};
