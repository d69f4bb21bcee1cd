//! Validation of a supply that a script describes: a map of strings and numbers becomes a [`Supply`] or is
//! refused.
//!
//! Sentinel levels become typed states here, as they do when the standard supplies table is read.

use quire_proto::reading::{Supply, SupplyKind, SupplyState, percent};
use quire_proto::shared::SharedStr;
use rhai::Map;

use super::host::{MAX_TEXT_CHARS, RhaiResult, script_error};
use crate::mib::{supply, text};

pub(super) fn string(said: &Map, key: &str) -> RhaiResult<Option<String>> {
    let Some(value) = said.get(key).filter(|value| !value.is_unit()) else { return Ok(None) };
    let text = value.clone().into_string().map_err(|_| script_error(&format!("`{key}` is a text")))?;
    Ok(text::clean(text.as_bytes(), None).filter(|text| text.chars().count() <= MAX_TEXT_CHARS))
}

pub(super) fn integer(said: &Map, key: &str) -> RhaiResult<Option<i64>> {
    let Some(value) = said.get(key).filter(|value| !value.is_unit()) else { return Ok(None) };
    value.as_int().map(Some).map_err(|_| script_error(&format!("`{key}` is an integer")))
}

/// A supply as a script describes it, over the row that it replaces. A level of -1, -2 or -3 becomes its word
/// (RFC 3805 prtMarkerSuppliesLevel); any other negative number is refused.
pub(super) fn supply_from_map(said: &Map, index: u32, before: Option<&Supply>) -> RhaiResult<Supply> {
    const KNOWN: [&str; 10] =
        ["index", "name", "kind", "color", "level", "max", "percent", "unit", "state", "source"];
    if let Some(key) = said.keys().find(|key| !KNOWN.contains(&key.as_str())) {
        return Err(script_error(&format!("supply: `{key}` is unknown")));
    }
    let name =
        string(said, "name")?.map(SharedStr::from).or_else(|| before.map(|supply| supply.name.clone()));
    let kind = match string(said, "kind")? {
        Some(word) => {
            let unknown = || script_error(&format!("supply: `{word}` is no kind"));
            Some(SupplyKind::from_word(&word).ok_or_else(unknown)?)
        }
        None => before.map(|supply| supply.kind),
    };
    let color = string(said, "color")?
        .map(SharedStr::from)
        .or_else(|| before.and_then(|supply| supply.color.clone()));
    let mut supply = Supply {
        index,
        name: name.ok_or_else(|| script_error("supply: a `name` is missing"))?,
        kind: kind.ok_or_else(|| script_error("supply: a `kind` is missing"))?,
        color,
        level: before.and_then(|supply| supply.level),
        max: before.and_then(|supply| supply.max),
        unit: string(said, "unit")?
            .map(SharedStr::from)
            .or_else(|| before.and_then(|supply| supply.unit.clone())),
        percent: before.and_then(|supply| supply.percent),
        state: before.map_or(SupplyState::Unknown, |supply| supply.state),
    };
    apply_level(said, &mut supply)?;
    if let Some(word) = string(said, "state")? {
        supply.state =
            SupplyState::from_word(&word).ok_or_else(|| script_error("supply: no such `state`"))?;
    }
    Ok(supply)
}

fn apply_level(said: &Map, supply: &mut Supply) -> RhaiResult<()> {
    let size = |n: i64, what: &str| {
        u64::try_from(n).map_err(|_| script_error(&format!("supply: {what} {n} is no amount")))
    };
    let is_far_above = |(max, level): (u64, u64)| max > 0 && !supply::is_plausible(level, max);
    if let Some(max) = integer(said, "max")? {
        supply.max = Some(size(max, "max")?);
    }
    if let Some(level) = integer(said, "level")? {
        (supply.level, supply.percent) = (None, None);
        supply.state = match level {
            -1 => SupplyState::Unlimited,
            -2 => SupplyState::Unknown,
            -3 => SupplyState::Some,
            level if supply.max.zip(u64::try_from(level).ok()).is_some_and(is_far_above) => {
                SupplyState::Unknown
            }
            level => {
                let level = size(level, "level")?;
                supply.level = Some(level);
                supply.percent = supply.max.and_then(|max| percent(level, max));
                // Of many pages the last ones are 0 %.
                let share = supply.percent.map(|share| share.max(u8::from(level > 0)));
                share.map_or(SupplyState::Unknown, supply::state_of_percent)
            }
        };
    }
    if let Some(share) = integer(said, "percent")? {
        let share = u8::try_from(share).ok().filter(|share| *share <= 100);
        let share = share.ok_or_else(|| script_error("supply: `percent` is 0 to 100"))?;
        supply.percent = Some(share);
        supply.state = supply::state_of_percent(share);
    }
    Ok(())
}
