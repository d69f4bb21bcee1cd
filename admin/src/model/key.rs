//! The database keys of sites and customers. Each has its own type, because a swap would cross customers.
//!
//! In SQL, JSON and text, a key is its bare number.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::database::SqlValue;

macro_rules! row_key {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[derive(Serialize, Deserialize, sqlx::Type)]
        #[serde(transparent)]
        #[sqlx(transparent, no_pg_array)]
        pub struct $name(pub(crate) i64);

        impl $name {
            /// The key of no row, for columns and parameters that cannot be `NULL`.
            pub(crate) const NONE: Self = Self(0);
        }

        // The console hashes this form of a scope into its pages, and servers of two releases must agree.
        impl fmt::Debug for $name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&self.0, formatter)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, formatter)
            }
        }

        impl FromStr for $name {
            type Err = ParseIntError;

            fn from_str(text: &str) -> Result<Self, ParseIntError> {
                text.parse().map(Self)
            }
        }

        impl From<$name> for SqlValue {
            fn from(key: $name) -> Self {
                SqlValue::Number(key.0)
            }
        }
    };
}

row_key! {
    /// The key of a row of `sites`.
    SiteKey
}

row_key! {
    /// The key of a row of `customers`.
    CustomerKey
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_is_a_bare_number_in_json_and_text() {
        assert_eq!(serde_json::to_string(&SiteKey(7)).unwrap(), "7");
        assert_eq!(serde_json::from_str::<CustomerKey>("7").unwrap(), CustomerKey(7));
        assert_eq!(format!("{0} {0:?}", CustomerKey(7)), "7 7");
        assert_eq!("7".parse(), Ok(SiteKey(7)));
    }
}
