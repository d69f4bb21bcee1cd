//! The effect on the bills of a merge, a split or an undo, computed before the site is asked to do it.
//!
//! A preview predicts which faces the site will move to which device, moves their readings as the site's update would,
//! and rolls that back. As at the site, the device with the oldest face keeps its id.

use std::collections::BTreeSet;

use quire_proto::id::Millis;
use quire_proto::message::{self, CodedMessage};
use quire_proto::store::DeviceNews;
use quire_proto::upstream::ReportedDecision;

use crate::billing::effect::{BillChange, BillEffect};
use crate::billing::typed_meters::{MeteredDevice, metered_device};
use crate::database::uint;
use crate::intake::identity::reassign_faces;
use crate::jobs::{DevicePart, device_parts};
use crate::model::{ActionError, LinkError};
use crate::store::AdminStore;
use crate::store::reading_origins::of_device_sql;

/// Placeholder for the id that the site will give a new device.
const NEW_DEVICE: &str = "(new device)";

const LATER_DECISION: &str =
    "a later decision concerns the same device. Undo that one first to see the effect";
const UNKNOWN_READINGS: &str = "the Web Admin does not know which readings will move";

/// What a decision on identity would do to the bills.
pub enum DecisionEffect {
    Known(Vec<BillEffect>),
    /// The effect is known only once the site has acted, for this reason.
    Unknown(&'static str),
}

/// A face of a device, as its first reading shows it.
#[derive(sqlx::FromRow)]
struct StoredFace {
    face: String,
    first_ms: i64,
    /// See the column `reading_origins.former_devices`.
    former_devices: String,
}

/// The faces of a device, the oldest first.
async fn faces_of(store: &AdminStore, device: &MeteredDevice) -> Result<Vec<StoredFace>, sqlx::Error> {
    let query = sqlx::query_as::<_, StoredFace>(concat!(
        "SELECT face, min(at_ms) AS first_ms, coalesce(former_devices, '') AS former_devices FROM packed_readings WHERE ",
        of_device_sql!("$2", "$1"),
        " AND face <> '' GROUP BY 1, 3 ORDER BY 2, 1"
    ));

    let mut faces: Vec<StoredFace> = Vec::new();
    for row in query.bind(&device.id).bind(device.site.key).fetch_all(&store.read).await? {
        if faces.iter().all(|known| known.face != row.face) {
            faces.push(row);
        }
    }
    Ok(faces)
}

/// The reported device with this id, if the site has it.
async fn find_device(store: &AdminStore, site: &str, id: &str) -> Result<Option<MeteredDevice>, ActionError> {
    match metered_device(store, site, id).await {
        Err(ActionError::NotFound(_) | ActionError::Unknown(..)) => Ok(None),
        device => Ok(Some(device?).filter(|device| device.id == id)),
    }
}

/// The effect of moving some faces of a device to the device with the id `to`.
async fn preview_move(
    store: &AdminStore,
    from: &MeteredDevice,
    faces: Vec<StoredFace>,
    to: &str,
    now: Millis,
) -> Result<DecisionEffect, ActionError> {
    let mut bills = BillChange::begin(store, &|site| site.folded == from.site.folded, now).await?;
    let faces = faces.into_iter().map(|stored| stored.face).collect();
    let news = DeviceNews { device: to.to_owned(), faces, ..DeviceNews::default() };

    let sources = BTreeSet::from([from.id.clone()]);
    match Box::pin(reassign_faces(&mut bills.tx, from.site.key, &news, &sources)).await {
        Ok(_) => Ok(DecisionEffect::Known(bills.finish(true).await?)),
        Err(LinkError::Store(error)) => Err(error.into()),
        Err(LinkError::Refused(why)) => Err(ActionError::invalid(why.to_string())),
    }
}

/// The effect of a merge of two devices.
pub async fn preview_merge(
    store: &AdminStore,
    site: &str,
    devices: [&str; 2],
    now: Millis,
) -> Result<DecisionEffect, ActionError> {
    let mut both =
        [metered_device(store, site, devices[0]).await?, metered_device(store, site, devices[1]).await?];
    both.sort_by_key(|device| device.first_seen_ms);
    let [kept, merged] = both;
    if kept.id == merged.id || kept.first_seen_ms.is_none() || kept.site.key != merged.site.key {
        return Err(ActionError::invalid("choose two devices that the site reports"));
    }

    let faces = faces_of(store, &merged).await?;
    preview_move(store, &merged, faces, &kept.id, now).await
}

/// The effect of splitting the `chosen` faces off a device.
pub async fn preview_split(
    store: &AdminStore,
    site: &str,
    device: &str,
    chosen: &[&str],
    now: Millis,
) -> Result<DecisionEffect, ActionError> {
    let device = metered_device(store, site, device).await?;
    let mut faces = faces_of(store, &device).await?;

    // The side with the oldest face keeps the id, so the other side moves.
    let is_chosen = |stored: &StoredFace| chosen.contains(&stored.face.as_str());
    let oldest_is_chosen = faces.first().is_some_and(is_chosen);
    faces.retain(|stored| is_chosen(stored) != oldest_is_chosen);

    let Some(oldest) = faces.first() else {
        return Err(ActionError::invalid(
            "these readings cannot be split off any more: open the device and choose again",
        ));
    };

    // A face that began as a device of its own gets that id back, and with it the contract.
    let mut id = NEW_DEVICE.to_owned();
    for former in oldest.former_devices.split_whitespace().rev() {
        if find_device(store, site, former).await?.is_none() {
            former.clone_into(&mut id);
            break;
        }
    }

    preview_move(store, &device, faces, &id, now).await
}

/// The kind and the arguments of a decision. One that a site stored before cluster version 11 has only its text.
pub fn decision_code(decision: &ReportedDecision) -> CodedMessage {
    let from_text = || {
        let (verb, rest) = decision.what.split_once(' ')?;
        match verb {
            "merged" => {
                let (into, from) = rest.strip_prefix("devices ")?.split_once(" and ")?;
                message::devices_merged(into, from).coded
            }
            "split" => {
                let (evidence, device) = rest.rsplit_once(" from device ")?;
                message::device_split(evidence, device).coded
            }
            "settled" => message::case_settled(rest.strip_suffix(" as it stands")?).coded,
            _ => None,
        }
    };

    decision.coded.clone().or_else(from_text).unwrap_or_default()
}

/// The effect of undoing one of the `decisions` in a site's report.
pub async fn preview_undo(
    store: &AdminStore,
    site: &str,
    decision: &ReportedDecision,
    decisions: &[ReportedDecision],
    now: Millis,
) -> Result<DecisionEffect, ActionError> {
    let is_settled = |reported: &ReportedDecision| decision_code(reported).code == "case_settled";
    if is_settled(decision) {
        return Ok(DecisionEffect::Known(Vec::new()));
    }

    let coded = decision_code(decision);
    let argument = |name: &str| coded.arguments.get(name).map(String::as_str);
    let merged = argument("into").zip(argument("from"));
    let mut devices = decision.devices.clone();
    if let Some(id) = argument("device") {
        // The report may name only one of the two devices.
        for id in [Some(id.to_owned()), store.merged_into(site, id).await?].into_iter().flatten() {
            if devices.len() < 2 && !devices.contains(&id) {
                devices.push(id);
            }
        }
    }

    let is_later = |reported: &&ReportedDecision| reported.id > decision.id && !is_settled(reported);
    if decisions
        .iter()
        .filter(is_later)
        .any(|reported| reported.devices.iter().any(|id| devices.contains(id)))
    {
        return Ok(DecisionEffect::Unknown(LATER_DECISION));
    }

    let mut found = Vec::new();
    for id in &devices {
        found.push(find_device(store, site, id).await?);
    }
    match (merged, &found[..]) {
        (Some(ids), [Some(device)]) => preview_unmerge(store, device, ids.into(), &decision.at, now).await,
        (None, [Some(one), Some(other)]) => preview_merge(store, site, [&one.id, &other.id], now).await,
        _ => Ok(DecisionEffect::Unknown(UNKNOWN_READINGS)),
    }
}

/// The effect of undoing the merge of the two `ids` into `device`, which happened at `merged_at`.
async fn preview_unmerge(
    store: &AdminStore,
    device: &MeteredDevice,
    ids: [&str; 2],
    merged_at: &str,
    now: Millis,
) -> Result<DecisionEffect, ActionError> {
    let Ok(merged_at) = merged_at.parse::<Millis>() else {
        return Ok(DecisionEffect::Unknown(UNKNOWN_READINGS));
    };
    if !ids.contains(&device.id.as_str()) {
        return Ok(DecisionEffect::Unknown(UNKNOWN_READINGS));
    }
    let merged_id = if ids[0] == device.id { ids[1] } else { ids[0] };

    let (earlier, later): (Vec<_>, Vec<_>) =
        faces_of(store, device).await?.into_iter().partition(|face| uint(face.first_ms) <= merged_at.0);
    let (mut moved, mut kept): (Vec<_>, Vec<_>) =
        earlier.into_iter().partition(|face| face.former_devices.split(' ').any(|id| id == merged_id));

    // Releases before migration 0023 did not record what they moved.
    if moved.is_empty() && kept.len() == 2 {
        moved.extend(kept.pop());
    }
    if moved.is_empty() || kept.is_empty() {
        return Ok(DecisionEffect::Unknown(UNKNOWN_READINGS));
    }

    // A face that appeared after the merge goes to the only side that has its serial number or MAC address.
    let parts = device_parts(store, device.site.key, &device.id).await?;
    let part = |face: &StoredFace| parts.iter().find(|part| part.evidence == face.face);
    for face in later {
        let shares_key = |side: &[StoredFace], key: fn(&DevicePart) -> &Option<String>| {
            let value = part(&face).map(key).filter(|value| value.is_some());
            value.is_some() && side.iter().any(|other| part(other).map(key) == value)
        };
        let keys: [fn(&DevicePart) -> &Option<String>; 2] = [|part| &part.serial, |part| &part.mac];
        match keys.into_iter().find(|key| shares_key(&moved, *key) != shares_key(&kept, *key)) {
            Some(key) if shares_key(&moved, key) => moved.push(face),
            Some(_) => kept.push(face),
            None => return Ok(DecisionEffect::Unknown(UNKNOWN_READINGS)),
        }
    }

    preview_move(store, device, moved, merged_id, now).await
}
