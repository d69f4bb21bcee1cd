//! Replicated record of the SNMPv3 users that an engine has refused.
//!
//! Devices lock users out after failed attempts, and a device with many addresses, such as a router, is the
//! same engine at all of them. A node that is refused commits the refusal, and the other nodes of its zone
//! then skip that user at that engine for this round of sweeps. Two nodes that try at the same moment do not
//! know of each other, and both send.
//!
//! Memory: a row takes some 100 bytes, so 100,000 devices that refuse a user take 10 MB. Each write deletes
//! rows older than a day that directly follow it in key order, so the table holds little more than a day's
//! refusals.

use prost::Message as _;
use quire_proto::store::EngineRefusal;
use quire_proto::store::outcome::Result as Answer;

use crate::store::outcome::refuse;
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _, key_after};

/// Rows of rounds that began so long before the present one are forgotten. A sweep may take longer than a round.
const KEEP_MS: u64 = rows::DAY_MS;

/// How many rows after the written one are checked for expiry: more than one, so that old rows get fewer.
const PRUNE_SCAN_ROWS: usize = 2;

fn key(refusal: &EngineRefusal) -> Vec<u8> {
    [refusal.zone.as_bytes(), &[0], &refusal.engine, &refusal.user.to_be_bytes()].concat()
}

/// Why the engine refused the user in the round of `sought` or a later one, under the same settings; `None`
/// if no node has reported that. The reason in `sought` is ignored.
///
/// # Errors
/// When the store fails or the row is damaged.
pub fn refusal_reason(
    tables: &(impl TableRead + ?Sized),
    sought: &EngineRefusal,
) -> Result<Option<String>, TableError> {
    let known: Option<EngineRefusal> = tables.row(Table::Engines, &key(sought))?;
    let stands = |known: &EngineRefusal| {
        known.settings_index == sought.settings_index && known.round_ms >= sought.round_ms
    };
    Ok(known.filter(stands).map(|known| known.reason))
}

/// Stores a refusal. A repeated report, from the same node or another, changes nothing.
pub(crate) fn record_refusal(
    tables: &mut Overlay<'_>,
    led_at_ms: u64,
    refusal: &EngineRefusal,
) -> Result<Answer, TableError> {
    if rows::query_settings_index(&rows::meta(tables)?) != refusal.settings_index {
        return Ok(refuse("the settings are others by now"));
    }
    // A round of a calendar that is ahead must not stand for all until then.
    let refusal = EngineRefusal { round_ms: refusal.round_ms.min(led_at_ms), ..refusal.clone() };
    if refusal_reason(tables, &refusal)?.is_none() {
        let key = key(&refusal);
        tables.put(Table::Engines, &key, &refusal);
        forget_old(tables, &key, refusal.round_ms)?;
    }
    Ok(Answer::Done(true))
}

fn forget_old(tables: &mut Overlay<'_>, key: &[u8], round_ms: u64) -> Result<(), TableError> {
    for (key, stored) in tables.range(Table::Engines, &key_after(key), PRUNE_SCAN_ROWS)? {
        let row = EngineRefusal::decode(stored);
        let row = row.map_err(|reason| TableError::Damaged { table: Table::Engines, reason })?;
        if row.round_ms.saturating_add(KEEP_MS) < round_ms {
            tables.delete(Table::Engines, &key);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quire_proto::store::Meta;

    use super::*;
    use crate::store::tables::MemoryTables;

    const NOW: u64 = 1_000 * rows::DAY_MS;
    const ROUND: u64 = NOW - 1_000;

    fn refusal() -> EngineRefusal {
        EngineRefusal {
            zone: "hq".into(),
            engine: Bytes::from_static(b"router"),
            user: 1,
            round_ms: ROUND,
            settings_index: 0,
            reason: "wrong authentication password".into(),
        }
    }

    fn tell(tables: &mut MemoryTables, refusal: &EngineRefusal) -> Answer {
        tables.change(|overlay| record_refusal(overlay, NOW, refusal)).unwrap()
    }

    #[test]
    fn a_refusal_stands_for_its_zone_engine_user_and_round() {
        let mut tables = MemoryTables::default();
        let stands =
            |tables: &MemoryTables, sought: EngineRefusal| refusal_reason(tables, &sought).unwrap().is_some();
        assert!(!stands(&tables, refusal()));
        // The second time by a node that asked at the same moment, or because the first answer was lost.
        for _ in 0..2 {
            assert_eq!(tell(&mut tables, &refusal()), Answer::Done(true));
            assert_eq!(tables.range(Table::Engines, &[], 10).unwrap().len(), 1);
        }
        let sought = EngineRefusal { reason: String::new(), ..refusal() };
        assert_eq!(refusal_reason(&tables, &sought).unwrap().unwrap(), refusal().reason);
        assert!(
            stands(&tables, EngineRefusal { round_ms: ROUND - 1, ..refusal() }),
            "a sweep that began before"
        );
        for (what, other) in [
            ("the next round", EngineRefusal { round_ms: ROUND + 1, ..refusal() }),
            ("another network", EngineRefusal { zone: "plant".into(), ..refusal() }),
            ("another device", EngineRefusal { engine: Bytes::from_static(b"printer"), ..refusal() }),
            ("another user", EngineRefusal { user: 2, ..refusal() }),
            ("other settings may have the right password", EngineRefusal { settings_index: 7, ..refusal() }),
        ] {
            assert!(!stands(&tables, other), "{what}");
        }
    }

    #[test]
    fn neither_old_settings_nor_a_calendar_that_is_ahead_hold_anybody_up() {
        let mut tables = MemoryTables::default();
        tell(&mut tables, &EngineRefusal { round_ms: u64::MAX, ..refusal() });
        assert!(refusal_reason(&tables, &refusal()).unwrap().is_some());
        assert!(
            refusal_reason(&tables, &EngineRefusal { round_ms: NOW + 1, ..refusal() }).unwrap().is_none()
        );
        tables.change(|overlay| rows::put_meta(overlay, &Meta { settings_index: 7, ..Meta::default() }));
        let now = EngineRefusal { settings_index: 7, ..refusal() };
        assert_eq!(tell(&mut tables, &now), Answer::Done(true));
        assert!(matches!(tell(&mut tables, &refusal()), Answer::Rejected(_)), "told late");
        assert!(refusal_reason(&tables, &now).unwrap().is_some());
    }

    #[test]
    fn engines_that_are_gone_are_forgotten() {
        let mut tables = MemoryTables::default();
        let mut meet = |engine: u64, round_ms| {
            let engine = Bytes::from(engine.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes().to_vec());
            tell(&mut tables, &EngineRefusal { engine, round_ms, ..refusal() });
            tables.range(Table::Engines, &[], 10_000).unwrap().len()
        };
        // As somebody does who has another ID for each question.
        let rounds = (0..10).map(|round| {
            let began = NOW - (10 - round) * 2 * KEEP_MS;
            (0..200).map(|n| meet(round * 200 + n, began)).max().unwrap()
        });
        let most = rounds.max().unwrap();
        assert!(most <= 300, "{most} rows of 200 engines a round");
    }
}
