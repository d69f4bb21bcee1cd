//! Replicated record of the SNMPv3 users that an engine has refused.
//!
//! Devices lock users out after failed attempts, and a device with many addresses, such as a router, is the
//! same engine at all of them. A node that is refused commits the refusal, and the other nodes of its zone
//! then skip that user at that engine for this round of sweeps. Two nodes that try at the same moment do not
//! know of each other, and both send.
//!
//! Memory: a row takes about 100 bytes, so 100,000 devices that refuse a user take 10 MB. Each write deletes rows
//! older than a day that directly follow it in key order, so the table holds little more than a day's refusals.

use prost::Message as _;
use quire_proto::store::EngineRefusal;
use quire_proto::store::outcome::Result as Answer;

use crate::store::outcome::refuse;
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _, key_after};

/// A row is deleted if its round began this long before the current one. A sweep may take longer than a round.
const KEEP_MS: u64 = rows::DAY_MS;

/// How many rows after the written one are checked for expiry: more than one, so that the number of old rows shrinks.
const PRUNE_SCAN_ROWS: usize = 2;

fn key(refusal: &EngineRefusal) -> Vec<u8> {
    [refusal.zone.as_bytes(), &[0], &refusal.engine, &refusal.user.to_be_bytes()].concat()
}

/// Why the engine refused the user in the round of `sought` or a later one, under the same settings; `None`
/// if no node has reported that. The reason in `sought` is ignored.
pub fn refusal_reason(
    tables: &(impl TableRead + ?Sized),
    sought: &EngineRefusal,
) -> Result<Option<String>, TableError> {
    let stored: Option<EngineRefusal> = tables.row(Table::Engines, &key(sought))?;
    let applies = |stored: &EngineRefusal| {
        stored.settings_index == sought.settings_index && stored.round_ms >= sought.round_ms
    };
    Ok(stored.filter(applies).map(|stored| stored.reason))
}

/// Stores a refusal. A repeated report, from the same node or another, changes nothing.
pub(crate) fn record_refusal(
    tables: &mut Overlay<'_>,
    led_at_ms: u64,
    refusal: &EngineRefusal,
) -> Result<Answer, TableError> {
    if rows::query_settings_index(&rows::meta(tables)?) != refusal.settings_index {
        return Ok(refuse("the settings have changed meanwhile"));
    }

    // A round from a clock that is ahead must not block the user in all rounds until that time.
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

    fn report(tables: &mut MemoryTables, refusal: &EngineRefusal) -> Answer {
        tables.change(|overlay| record_refusal(overlay, NOW, refusal)).unwrap()
    }

    #[test]
    fn snmpv3_refusal_applies_only_to_its_zone_engine_user_round_and_settings() {
        let mut tables = MemoryTables::default();
        let is_refused =
            |tables: &MemoryTables, sought: EngineRefusal| refusal_reason(tables, &sought).unwrap().is_some();
        assert!(!is_refused(&tables, refusal()));

        // The second report comes from a node that tried at the same moment, or follows a lost reply.
        for _ in 0..2 {
            assert_eq!(report(&mut tables, &refusal()), Answer::Done(true));
            assert_eq!(tables.range(Table::Engines, &[], 10).unwrap().len(), 1);
        }

        let sought = EngineRefusal { reason: String::new(), ..refusal() };
        assert_eq!(refusal_reason(&tables, &sought).unwrap().unwrap(), refusal().reason);
        assert!(
            is_refused(&tables, EngineRefusal { round_ms: ROUND - 1, ..refusal() }),
            "a sweep that began before"
        );

        for (what, other) in [
            ("the next round", EngineRefusal { round_ms: ROUND + 1, ..refusal() }),
            ("another network", EngineRefusal { zone: "plant".into(), ..refusal() }),
            ("another device", EngineRefusal { engine: Bytes::from_static(b"printer"), ..refusal() }),
            ("another user", EngineRefusal { user: 2, ..refusal() }),
            ("other settings may have the right password", EngineRefusal { settings_index: 7, ..refusal() }),
        ] {
            assert!(!is_refused(&tables, other), "{what}");
        }
    }

    #[test]
    fn snmpv3_refusal_is_clamped_if_future_dated_and_rejected_under_old_settings() {
        let mut tables = MemoryTables::default();
        report(&mut tables, &EngineRefusal { round_ms: u64::MAX, ..refusal() });
        assert!(refusal_reason(&tables, &refusal()).unwrap().is_some());
        assert!(
            refusal_reason(&tables, &EngineRefusal { round_ms: NOW + 1, ..refusal() }).unwrap().is_none()
        );

        tables.change(|overlay| rows::put_meta(overlay, &Meta { settings_index: 7, ..Meta::default() }));
        let current = EngineRefusal { settings_index: 7, ..refusal() };
        assert_eq!(report(&mut tables, &current), Answer::Done(true));
        assert!(
            matches!(report(&mut tables, &refusal()), Answer::Rejected(_)),
            "reported under the old settings"
        );
        assert!(refusal_reason(&tables, &current).unwrap().is_some());
    }

    #[test]
    fn old_snmpv3_refusals_are_pruned_as_new_ones_arrive() {
        let mut tables = MemoryTables::default();
        let mut refused_by = |engine: u64, round_ms| {
            let engine = Bytes::from(engine.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes().to_vec());
            report(&mut tables, &EngineRefusal { engine, round_ms, ..refusal() });
            tables.range(Table::Engines, &[], 10_000).unwrap().len()
        };

        // Like a responder that uses a new engine ID for each request.
        let rounds = (0..10).map(|round| {
            let began = NOW - (10 - round) * 2 * KEEP_MS;
            (0..200).map(|n| refused_by(round * 200 + n, began)).max().unwrap()
        });
        let most = rounds.max().unwrap();

        assert!(most <= 300, "{most} rows of 200 engines a round");
    }
}
