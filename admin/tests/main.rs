//! The Web Admin's tests, as one program. `suite` runs on both databases, `postgres` and `failover` on PostgreSQL, and
//! the others on SQLite.

#![allow(clippy::unwrap_used, reason = "a test may stop at what it did not expect")]

#[macro_use(apply)]
extern crate macro_rules_attribute;

/// Makes a test for each of the named databases, such as `NAME::on_sqlite`, from an async function.
macro_rules! test_on {
    ([$($(#[$tier:meta])? $database:ident),+] $(#[$attribute:meta])* async fn $name:ident() $body:block) => {
        $(#[$attribute])*
        async fn $name() $body

        mod $name {
            $(#[test]
            $(#[$tier])?
            fn $database() {
                crate::site::database::$database(Box::pin(super::$name()));
            })+
        }
    };
}

macro_rules! test_on_both {
    ($($function:tt)*) => { test_on!([on_sqlite, #[ignore = "full tier"] on_postgres] $($function)*); };
}

macro_rules! slow_test_on_both {
    ($($function:tt)*) => {
        test_on!([#[ignore = "full tier"] on_sqlite, #[ignore = "full tier"] on_postgres] $($function)*);
    };
}

macro_rules! test_on_sqlite {
    ($($function:tt)*) => { test_on!([on_sqlite] $($function)*); };
}

macro_rules! slow_test_on_sqlite {
    ($($function:tt)*) => { test_on!([#[ignore = "full tier"] on_sqlite] $($function)*); };
}

macro_rules! test_on_postgres {
    ($($function:tt)*) => { test_on!([#[ignore = "full tier"] on_postgres] $($function)*); };
}

mod commands;
mod console;
mod failover;
mod postgres;
mod site;
mod suite;
mod width;
