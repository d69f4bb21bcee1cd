//! A layout's date and number formats, and the meter codes that give each meter a row of its own. No I/O.

use std::collections::BTreeMap;

use clap::ValueEnum;
use quire_proto::reading::EXTRA_COUNTERS;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::export::columns::LayoutColumn;
use crate::model::ActionError;

const MAX_DECIMALS: u8 = 4;
const MAX_TEXT_CHARS: usize = 40;

/// The meters that can have a code, in the order of their rows: key and label.
pub const METERS: [(&str, &str); USUAL_METERS.len() + EXTRA_COUNTERS.len()] = {
    let mut all = [("", ""); USUAL_METERS.len() + EXTRA_COUNTERS.len()];
    let mut index = 0;
    while index < all.len() {
        all[index] = if index < USUAL_METERS.len() {
            USUAL_METERS[index]
        } else {
            EXTRA_COUNTERS[index - USUAL_METERS.len()]
        };
        index += 1;
    }
    all
};

const USUAL_METERS: [(&str, &str); 16] = [
    ("billing_total", "Billing total"),
    ("billing_mono", "Billing monochrome"),
    ("billing_color", "Billing colour"),
    ("billing_unclassified", "Billing unclassified"),
    ("total", "Total"),
    ("mono", "Monochrome"),
    ("color", "Colour"),
    ("unclassified", "Unclassified"),
    ("large", "Large"),
    ("large_mono", "Large monochrome"),
    ("large_color", "Large colour"),
    ("prints", "Prints"),
    ("copies", "Copies"),
    ("faxes", "Faxes"),
    ("scans", "Scans"),
    ("duplex", "Duplex"),
];

/// What separates a number from its decimals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum DecimalMark {
    #[default]
    #[value(alias = ".")]
    Point,
    #[value(alias = ",")]
    Comma,
}

/// The options of a layout beside its columns.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct CellOptions {
    /// Such as `DD.MM.YYYY`; left out for ISO 8601.
    pub date_pattern: Option<String>,
    /// The decimals of numbers in CSV.
    pub decimals: u8,
    pub decimal_mark: DecimalMark,
    /// The dealer's code of each meter that gets a row. Without codes, a machine has one row.
    pub meter_codes: BTreeMap<String, String>,
}

/// A date pattern, translated for the CSV writer (`strftime`) and the xlsx writer (`excel`).
#[derive(Default)]
pub(super) struct DatePattern {
    pub(super) strftime: String,
    pub(super) excel: String,
}

impl DatePattern {
    pub(super) fn parse(text: &str) -> Result<Self, ActionError> {
        let invalid = |why: &str| {
            let why = format!("the date pattern {why}: write it like DD.MM.YYYY or M/D/YY HH:mm:ss");
            ActionError::invalid_field("date_pattern", why)
        };

        let letters: Vec<char> = text.chars().collect();
        if letters.len() > MAX_TEXT_CHARS {
            return Err(invalid("is too long"));
        }

        // A token is a run of one letter, such as `YYYY`, or a single other character.
        let tokens = letters.chunk_by(|one, next| one == next && one.is_alphabetic()).map(String::from_iter);
        let mut pattern = DatePattern::default();
        for token in tokens {
            pattern.strftime.push_str(match token.as_str() {
                "YYYY" | "yyyy" => "%Y",
                "YY" | "yy" => "%y",
                "MM" => "%m",
                "M" => "%-m",
                "DD" | "dd" => "%d",
                "D" | "d" => "%-d",
                "HH" | "hh" => "%H",
                "mm" => "%M",
                "ss" => "%S",
                "." | "/" | "-" | ":" | "," | "_" | " " | "T" => {
                    pattern.strftime.push_str(&token);
                    pattern.excel.extend(["\\", &token]);
                    continue;
                }
                _ => return Err(invalid(&format!("cannot have `{token}`"))),
            });
            pattern.excel.push_str(&token.to_lowercase());
        }

        if !text.starts_with(char::is_alphabetic) {
            return Err(invalid("begins with a separator"));
        }
        if !text.contains('M') {
            return Err(invalid("has no month, which is MM in capitals"));
        }
        if text.contains(":M") {
            return Err(invalid("has a month in its time, where minutes are mm"));
        }
        Ok(pattern)
    }
}

impl CellOptions {
    /// Trims the texts and drops empty ones, then checks the options against each other and the columns.
    pub(super) fn validate(mut self, columns: &[LayoutColumn]) -> Result<Self, ActionError> {
        self.date_pattern =
            self.date_pattern.map(|text| text.trim().to_owned()).filter(|text| !text.is_empty());
        if let Some(pattern) = &self.date_pattern {
            DatePattern::parse(pattern)?;
        }
        if self.decimals > MAX_DECIMALS {
            let why = format!("a number has 0 to {MAX_DECIMALS} decimals");
            return Err(ActionError::invalid_field("decimals", why));
        }

        self.meter_codes.values_mut().for_each(|code| *code = code.trim().to_owned());
        self.meter_codes.retain(|_, code| !code.is_empty());
        for (meter, code) in &self.meter_codes {
            if !METERS.iter().any(|known| known.0 == meter) {
                return Err(ActionError::invalid(format!(
                    "the meter `{meter}` is not one of {}",
                    METERS.map(|known| known.0).join(", ")
                )));
            }
            if code.chars().count() > MAX_TEXT_CHARS || code.contains(char::is_control) {
                let why = format!("the code of `{meter}` is one line of at most {MAX_TEXT_CHARS} characters");
                return Err(ActionError::invalid_field(meter, why).quoting(code));
            }
            if self.meter_codes.values().filter(|other| *other == code).count() > 1 {
                let why = format!("two meters have the code `{code}`: give each its own");
                return Err(ActionError::invalid_field(meter, why));
            }
        }

        let has_column = |name: &str| columns.iter().any(|column| column.column == name);
        match (self.meter_codes.is_empty(), has_column("meter code"), has_column("meter value")) {
            (true, false, false) | (false, true, true) => Ok(self),
            _ => Err(ActionError::invalid_field(
                "column-1",
                "one row for each meter needs the columns `meter code` and `meter value`, and a code for at least one meter",
            )),
        }
    }

    /// The suffix of a whole number in CSV, such as `,00`.
    pub(super) fn fraction(&self) -> String {
        if self.decimals == 0 {
            return String::new();
        }

        let mark = if self.decimal_mark == DecimalMark::Comma { ',' } else { '.' };
        format!("{mark}{}", "0".repeat(self.decimals.into()))
    }

    /// Turns a line's JSON into rows: the line itself or, with meter codes, one row for each meter that has a code and
    /// a value.
    pub(super) fn rows(&self, line: Value) -> Vec<Value> {
        if self.meter_codes.is_empty() {
            return vec![line];
        }

        let meter_row = |meter: &str| {
            let code = self.meter_codes.get(meter)?;
            let value = line["used"][meter].as_i64()?;
            if meter == "unclassified" && value == 0 {
                return None;
            }

            let mut row = line.clone();
            row["meter_code"] = code.as_str().into();
            row["meter_value"] = value.into();
            Some(row)
        };
        let mut rows: Vec<Value> = METERS.iter().filter_map(|meter| meter_row(meter.0)).collect();

        // Only the first row has the line's amount, so that the column adds up.
        for amount in rows.iter_mut().skip(1).filter_map(|row| row.pointer_mut("/price/amount")) {
            *amount = Value::Null;
        }
        rows
    }
}
