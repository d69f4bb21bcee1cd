//! Exact amounts of money, their rounding and their division. No I/O.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

const MILLION: u64 = 1_000_000;

/// ISO 4217 currencies without a minor unit, and those with three decimals.
const WHOLE_CURRENCIES: &str = "BIF CLP DJF GNF ISK JPY KMF KRW PYG RWF UGX VND VUV XAF XOF XPF";
const MILLI_CURRENCIES: &str = "BHD IQD JOD KWD LYD OMR TND";

/// An exact decimal number with up to six decimals, such as `35.00`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(into = "String", try_from = "String")]
#[schema(value_type = String)]
pub struct Money(pub(super) i64);

/// Refuses a number in which one of `marks` could separate either thousands or decimals.
fn require_unambiguous(text: &str, marks: &[char]) -> Result<(), String> {
    let (whole, rest) = text.split_once(marks).unwrap_or_default();
    let is_group = rest.len() == 3 && rest.bytes().all(|byte| byte.is_ascii_digit());
    if is_group && matches!(whole.parse::<i16>(), Ok(-999..=-1 | 1..=999)) {
        let decimals = rest.strip_suffix('0').map_or_else(|| format!("{rest}0"), str::to_owned);
        return Err(format!("`{text}` can mean two amounts: type {whole}{rest} or {whole}.{decimals}"));
    }
    Ok(())
}

fn not_an_amount(text: &str) -> String {
    format!("`{text}` is not an amount: type it as in 1250.00 or 0.0085, with at most six decimals")
}

/// Strips a currency sign or code from an amount, and replaces the dash of `49,-` with zeros.
fn without_currency(text: &str) -> String {
    let is_code = |word: &str| word.len() == 3 && word.bytes().all(|byte| byte.is_ascii_uppercase());

    let mut text = text.trim();
    if let Some((code, rest)) = text.split_at_checked(3)
        && is_code(code)
    {
        text = rest;
    }
    if let Some((rest, code)) = text.split_at_checked(text.len().saturating_sub(3))
        && is_code(code)
    {
        text = rest;
    }
    let text = text.trim_matches(|letter: char| letter.is_whitespace() || "€$£¥".contains(letter));

    match text.strip_suffix(['-', '–']).filter(|rest| rest.ends_with(['.', ','])) {
        Some(rest) => format!("{rest}00"),
        None => text.replace('−', "-"),
    }
}

/// The digits before and after the decimal mark, which is the last point or comma unless that occurs twice.
fn split_decimals(digits: &str) -> (&str, &str) {
    let Some(at) = digits.rfind(['.', ',']) else { return (digits, "0") };
    let (whole, rest) = digits.split_at(at);
    let (mark, decimals) = rest.split_at(1);

    if whole.contains(mark) { (digits, "0") } else { (whole, decimals) }
}

/// A whole number without its thousands separators; `None` if they are in the wrong places.
fn without_groups(whole: &str) -> Option<String> {
    let is_separator = |letter: char| letter.is_whitespace() || ".,'’".contains(letter);
    let Some(separator) = whole.chars().find(|letter| is_separator(*letter)) else {
        return Some(format!("0{whole}"));
    };

    let groups: Vec<&str> = whole.split(separator).collect();
    let has_valid_first_group = (1..=3).contains(&groups[0].len()) && !groups[0].starts_with('0');
    (has_valid_first_group && groups[1..].iter().all(|group| group.len() == 3)).then(|| groups.concat())
}

impl Money {
    /// Parses an amount as a person writes it, perhaps with a currency and thousands separators. Unlike in JSON, a
    /// point may separate thousands.
    pub fn parse_typed(text: &str) -> Result<Self, String> {
        let number = without_currency(text);
        require_unambiguous(&number, &['.', ','])?;

        let (sign, digits) = number.strip_prefix('-').map_or(("", &*number), |rest| ("-", rest));
        let (whole, decimals) = split_decimals(digits);
        let plain = without_groups(whole).map(|whole| format!("{sign}{whole}.{decimals}"));

        plain
            .filter(|_| !digits.is_empty())
            .and_then(|plain| plain.parse().ok())
            .ok_or_else(|| not_an_amount(text.trim()))
    }

    /// Formats the amount so that [`Self::parse_typed`] reads it back. A trailing zero resolves an ambiguous one.
    pub fn typed(self) -> String {
        let text = self.to_string();
        if Self::parse_typed(&text).is_ok() { text } else { text + "0" }
    }

    pub(super) fn from_millionths(millionths: i128) -> Self {
        Money(i64::try_from(millionths).unwrap_or(if millionths < 0 { -i64::MAX } else { i64::MAX }))
    }

    /// The amount as a number, for sorting.
    pub fn millionths(self) -> i64 {
        self.0
    }

    pub fn negated(self) -> Self {
        Money(self.0.saturating_neg())
    }

    pub fn plus(self, other: Money) -> Self {
        Money(self.0.saturating_add(other.0))
    }

    /// The decimal mark and the decimals: at least `min_decimals`, and more if the amount has them.
    fn fraction(self, min_decimals: usize) -> String {
        let digits = format!("{:06}", self.0.unsigned_abs() % MILLION);
        let digits = format!("{:0<min_decimals$}", digits.trim_end_matches('0'));

        if digits.is_empty() { digits } else { format!(".{digits}") }
    }

    fn plain(self, min_decimals: usize) -> String {
        let sign = if self.0 < 0 { "-" } else { "" };

        format!("{sign}{}{}", self.0.unsigned_abs() / MILLION, self.fraction(min_decimals))
    }

    /// Formats the amount for files, with the decimals of a currency.
    pub fn in_currency(self, currency: &str) -> String {
        self.plain(decimals_of(currency))
    }

    /// Formats the amount for web pages, with the decimals of a currency and thousands separators.
    pub fn shown(self, currency: impl AsRef<str>) -> String {
        let sign = if self.0 < 0 { "−" } else { "" };
        let whole = quire_web::grouped(&(self.0.unsigned_abs() / MILLION));

        format!("{sign}{whole}{}", self.fraction(decimals_of(currency.as_ref())))
    }
}

impl fmt::Display for Money {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.plain(2))
    }
}

impl FromStr for Money {
    type Err = String;

    /// The decimal mark is a point or a comma. `1,000` could mean either, and is refused.
    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        require_unambiguous(text, &[','])?;

        let (sign, digits) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
        let (whole, decimals) = digits.split_once(['.', ',']).unwrap_or((digits, "0"));
        let is_number = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
        let is_valid = is_number(whole) && is_number(decimals) && decimals.len() <= 6;

        match format!("{whole}{decimals:0<6}").parse::<i64>() {
            Ok(millionths) if is_valid => Ok(Money(sign * millionths)),
            _ => Err(not_an_amount(text)),
        }
    }
}

impl TryFrom<String> for Money {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<Money> for String {
    fn from(money: Money) -> Self {
        money.to_string()
    }
}

fn decimals_of(currency: &str) -> usize {
    let is_among = |list: &str| list.split(' ').any(|code| code == currency);
    if is_among(WHOLE_CURRENCIES) {
        0
    } else if is_among(MILLI_CURRENCIES) {
        3
    } else {
        2
    }
}

/// The smallest amount on a bill in a currency, in millionths.
pub(super) fn minor_unit(currency: &str) -> i128 {
    (decimals_of(currency)..6).map(|_| 10).product()
}

/// Divides and rounds to the nearest integer, with halves away from zero. Returns 0 if the divisor is 0.
pub(super) fn divide(dividend: i128, divisor: i128) -> i128 {
    let size = dividend.saturating_abs().saturating_add(divisor.abs() / 2).checked_div(divisor.abs());
    size.unwrap_or(0) * dividend.signum() * divisor.signum()
}

/// Splits `total` into whole parts in proportion to the weights, which may be negative. The parts add up to it unless the weights add
/// up to 0.
pub(super) fn split(total: i128, weights: &[i128]) -> Vec<i128> {
    let weight_sum: i128 = weights.iter().sum();
    let mut weight_so_far = 0_i128;
    let mut given = 0_i128;

    // Rounding the running total, and not each part, keeps the rounding errors from adding up.
    let part = |weight: &i128| {
        weight_so_far += *weight;
        let due = divide(total.saturating_mul(weight_so_far), weight_sum);
        due - std::mem::replace(&mut given, due)
    };
    weights.iter().map(part).collect()
}
