//! The list of page counters.
//!
//! Invariant: stored tallies name a counter by its position, so a new counter goes to the end.

use super::Counters;

macro_rules! counter_fields {
    ($($variant:ident = $field:ident, $label:literal;)*) => {
        /// One of the [`Counters`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        pub enum CounterField {
            $($variant,)*
        }

        impl CounterField {
            pub const COUNT: usize = [$($label),*].len();
            pub const ALL: [CounterField; Self::COUNT] = [$(CounterField::$variant),*];
            pub const NAMES: [&'static str; Self::COUNT] = [$(stringify!($field)),*];

            /// Its key in a reading's sources, such as `counters.mono`.
            #[inline]
            pub fn path(self) -> &'static str {
                match self { $(CounterField::$variant => concat!("counters.", stringify!($field)),)* }
            }

            /// Its name on pages.
            pub fn label(self) -> &'static str {
                match self { $(CounterField::$variant => $label,)* }
            }

            #[inline]
            pub fn get(self, counters: &Counters) -> Option<u64> {
                match self { $(CounterField::$variant => counters.$field,)* }
            }

            #[inline]
            pub fn get_mut(self, counters: &mut Counters) -> &mut Option<u64> {
                match self { $(CounterField::$variant => &mut counters.$field,)* }
            }

            /// All counters, in the order of [`CounterField::ALL`]. It does not compile if the list lacks one.
            pub fn all_mut(counters: &mut Counters) -> [&mut Option<u64>; Self::COUNT] {
                let Counters { $($field,)* unit: _ } = counters;
                [$($field),*]
            }
        }
    };
}

counter_fields! {
    Total = total, "Total";
    Mono = mono, "Monochrome";
    Color = color, "Colour";
    Prints = prints, "Prints";
    Copies = copies, "Copies";
    Faxes = faxes, "Faxes";
    Scans = scans, "Scans";
    Duplex = duplex, "Two-sided";
    Large = large, "Large format";
    LargeMono = large_mono, "Large format, monochrome";
    LargeColor = large_color, "Large format, colour";
}

impl CounterField {
    /// Its name in JSON, metrics, profile headers and scripts.
    #[inline]
    pub fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    pub fn from_name(name: &str) -> Option<CounterField> {
        Self::ALL.into_iter().find(|field| field.name() == name)
    }
}

impl Counters {
    /// The counter of this name, if there is one.
    pub fn named_mut(&mut self, name: &str) -> Option<&mut Option<u64>> {
        CounterField::from_name(name).map(|field| field.get_mut(self))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_counters_keep_the_positions_that_stored_tallies_use() {
        let released = "total mono color prints copies faxes scans duplex large large_mono large_color";
        assert!(CounterField::NAMES.join(" ").starts_with(released));
    }
}
