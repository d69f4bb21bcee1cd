//! Validation of a supply that a script describes: a map of strings and numbers becomes a [`Supply`] or is
//! refused.
//!
//! Sentinel levels become typed states here, as they do when the standard supplies table is read.

use quire_proto::reading::{Supply, SupplyKind, SupplyState, percent};
use quire_proto::shared::SharedStr;
use rhai::Map;

use super::host::{MAX_TEXT_CHARS, RhaiResult, script_error};
use crate::mib::{supply, text};

pub(super) fn string_field(fields: &Map, key: &str) -> RhaiResult<Option<String>> {
    let Some(value) = fields.get(key).filter(|value| !value.is_unit()) else { return Ok(None) };
    let text = value.clone().into_string().map_err(|_| script_error(&format!("`{key}` must be a text")))?;
    Ok(text::clean(text.as_bytes(), None).filter(|text| text.chars().count() <= MAX_TEXT_CHARS))
}

pub(super) fn integer_field(fields: &Map, key: &str) -> RhaiResult<Option<i64>> {
    let Some(value) = fields.get(key).filter(|value| !value.is_unit()) else { return Ok(None) };
    value.as_int().map(Some).map_err(|_| script_error(&format!("`{key}` must be an integer")))
}

/// Builds a supply from a script's map. Fields that the map lacks are taken from `previous`, the row that it replaces.
/// A level of -1, -2 or -3 becomes the state that it stands for (RFC 3805 prtMarkerSuppliesLevel); any other negative
/// number is refused.
pub(super) fn supply_from_map(fields: &Map, index: u32, previous: Option<&Supply>) -> RhaiResult<Supply> {
    const KNOWN: [&str; 10] =
        ["index", "name", "kind", "color", "level", "max", "percent", "unit", "state", "source"];
    if let Some(key) = fields.keys().find(|key| !KNOWN.contains(&key.as_str())) {
        return Err(script_error(&format!("supply: `{key}` is unknown")));
    }

    let name = string_field(fields, "name")?
        .map(SharedStr::from)
        .or_else(|| previous.map(|supply| supply.name.clone()));
    let kind = match string_field(fields, "kind")? {
        Some(word) => {
            let unknown = || script_error(&format!("supply: `{word}` is not a kind"));
            Some(SupplyKind::from_word(&word).ok_or_else(unknown)?)
        }
        None => previous.map(|supply| supply.kind),
    };
    let color = string_field(fields, "color")?
        .map(SharedStr::from)
        .or_else(|| previous.and_then(|supply| supply.color.clone()));

    let mut supply = Supply {
        index,
        name: name.ok_or_else(|| script_error("supply: a `name` is missing"))?,
        kind: kind.ok_or_else(|| script_error("supply: a `kind` is missing"))?,
        color,
        level: previous.and_then(|supply| supply.level),
        max: previous.and_then(|supply| supply.max),
        unit: string_field(fields, "unit")?
            .map(SharedStr::from)
            .or_else(|| previous.and_then(|supply| supply.unit.clone())),
        percent: previous.and_then(|supply| supply.percent),
        state: previous.map_or(SupplyState::Unknown, |supply| supply.state),
    };

    apply_level(fields, &mut supply)?;
    if let Some(word) = string_field(fields, "state")? {
        supply.state = SupplyState::from_word(&word)
            .ok_or_else(|| script_error("supply: the value of `state` is unknown"))?;
    }
    Ok(supply)
}

fn apply_level(fields: &Map, supply: &mut Supply) -> RhaiResult<()> {
    let amount = |n: i64, what: &str| {
        u64::try_from(n).map_err(|_| script_error(&format!("supply: {what} {n} must not be negative")))
    };
    let is_implausible = |max: u64, level: i64| {
        u64::try_from(level).is_ok_and(|level| max > 0 && !supply::is_plausible(level, max))
    };

    if let Some(max) = integer_field(fields, "max")? {
        supply.max = Some(amount(max, "max")?);
    }

    if let Some(level) = integer_field(fields, "level")? {
        supply.level = None;
        supply.percent = None;
        supply.state = match level {
            -1 => SupplyState::Unlimited,
            -2 => SupplyState::Unknown,
            -3 => SupplyState::Some,
            level if supply.max.is_some_and(|max| is_implausible(max, level)) => SupplyState::Unknown,
            level => {
                let level = amount(level, "level")?;
                supply.level = Some(level);
                supply.percent = supply.max.and_then(|max| percent(level, max));
                // With a large capacity, the last pages round to 0 %. Such a supply is not empty yet.
                let percent_left = supply.percent.map(|percent_left| percent_left.max(u8::from(level > 0)));
                percent_left.map_or(SupplyState::Unknown, supply::state_of_percent)
            }
        };
    }

    if let Some(percent_left) = integer_field(fields, "percent")? {
        let percent_left = u8::try_from(percent_left).ok().filter(|percent_left| *percent_left <= 100);
        let percent_left = percent_left.ok_or_else(|| script_error("supply: `percent` is 0 to 100"))?;
        supply.percent = Some(percent_left);
        supply.state = supply::state_of_percent(percent_left);
    }

    Ok(())
}
