//! The percentage of pages that are colour, with two decimals. No I/O.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize, Serializer};

/// 100 %, in hundredths of a percent.
const WHOLE: u16 = 10_000;
const EXPECTED: &str = "the colour percentage is a number from 0 to 100, such as 25 or 21.5";

/// A percentage from 0 to 100, in hundredths. In JSON it is a number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(try_from = "f64")]
pub struct ColorPercent(pub(super) u16);

impl ColorPercent {
    /// The colour meter's part of both; `None` if both are 0.
    pub fn from_meters(mono: u64, color: u64) -> Option<Self> {
        let total = u128::from(mono) + u128::from(color);
        let hundredths = (u128::from(color) * u128::from(WHOLE) + total / 2).checked_div(total)?;
        hundredths.try_into().ok().map(ColorPercent)
    }

    /// What is left of 100 %.
    pub fn rest(self) -> Self {
        ColorPercent(WHOLE.saturating_sub(self.0))
    }

    /// The colour pages among `pages`. A fraction of a page is mono.
    pub(super) fn of(self, pages: i64) -> i64 {
        i64::try_from(i128::from(pages) * i128::from(self.0) / i128::from(WHOLE)).unwrap_or(pages)
    }

    fn number(self) -> f64 {
        f64::from(self.0) / 100.0
    }
}

impl TryFrom<f64> for ColorPercent {
    type Error = &'static str;

    fn try_from(percent: f64) -> Result<Self, Self::Error> {
        if !(0.0..=100.0).contains(&percent) {
            return Err(EXPECTED);
        }
        format!("{:.0}", percent.abs() * 100.0).parse().map(ColorPercent).map_err(|_| EXPECTED)
    }
}

impl FromStr for ColorPercent {
    type Err = &'static str;

    /// Takes a decimal point or comma, and a percent sign.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let number = text.trim().trim_matches(['%', '％']).trim().replace(',', ".");
        number.parse::<f64>().map_err(|_| EXPECTED)?.try_into()
    }
}

impl fmt::Display for ColorPercent {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} %", self.number())
    }
}

impl Serialize for ColorPercent {
    /// A whole percentage is an integer, as clients of release 0.7.0 expect.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 % 100 {
            0 => serializer.serialize_u16(self.0 / 100),
            _ => serializer.serialize_f64(self.number()),
        }
    }
}
