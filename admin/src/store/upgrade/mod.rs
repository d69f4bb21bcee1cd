//! Upgrades of old rows that SQL alone cannot make.

mod refold;
mod search_backfill;
