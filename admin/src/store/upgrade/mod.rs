//! Upgrades of old rows that SQL alone cannot make.

mod readings;
mod refold;
mod search_backfill;
