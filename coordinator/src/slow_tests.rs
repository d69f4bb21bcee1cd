//! Property tests that take seconds with all their cases.

/// Like `proptest!`. Each test runs an eighth of the cases, and `NAME::with_all_cases` runs all in the full tier.
macro_rules! slow_proptest {
    (cases = $cases:literal; $($(#[$attribute:meta])* fn $name:ident $arguments:tt $body:block)+) => {$(
        proptest! {
            #![proptest_config(ProptestConfig::with_cases($cases / 8))]
            $(#[$attribute])*
            fn $name $arguments $body
        }

        mod $name {
            use super::*;

            proptest! {
                #![proptest_config(ProptestConfig::with_cases($cases))]
                $(#[$attribute])*
                #[ignore = "full tier"]
                fn with_all_cases $arguments $body
            }
        }
    )+};
}

pub(crate) use slow_proptest;
