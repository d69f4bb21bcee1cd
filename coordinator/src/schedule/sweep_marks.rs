//! Per-address progress of a unit's sweep, so that the unit's next owner can resume it without missing a
//! device.
//!
//! Progress is a bitmap with one bit per address, set when nothing is left to do there; for a printer, that is after
//! its reading is reported. Addresses finish in any order, so a low watermark would be held back by one slow printer
//! early in the unit. The owner reports its progress in a *mark* ([`SweepMark`]).
//!
//! Invariant: a sweep outlives its owner. The bitmap travels in the unit's mark, after the readings in the same spool,
//! so if a bit is committed, its reading is too. The next owner probes the remaining addresses. If a node dies, at
//! most [`ADDRESSES_PER_MARK`] finished addresses and those in progress are probed again. Settings that change how
//! devices are queried restart the sweep. The mark also says whether the unfinished addresses have had their first
//! probe ([`pass_to_run`]).
//!
//! Invariant: a login with an SNMPv3 user fails at most once per device and sweep. Attempts are counted separately, and
//! `Command::Trial` is committed under the grant in force before the packet is sent (`apply_trial`). Only an attempt
//! that is known to have succeeded is repeated in that sweep: losing one is better than locking the user out.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use quire_proto::address;
use quire_proto::id::NodeId;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{EventRow, Observation, PassMark, Refusal, SweepMark, Trial, Tried, UnitRow};

use crate::identity::addresses;
use crate::store::events::{EVENT_RETENTION_MS, IdAllocator};
use crate::store::outcome::refuse;
use crate::store::rows::{self, address_key};
use crate::store::search_log;
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};
use crate::version::{VERSION_15, VERSION_17};

/// A mark is due after this many addresses. So a /24 has about six, and a take-over repeats at most this many
/// finished addresses, besides those in progress and those whose mark waits for its batch.
pub const ADDRESSES_PER_MARK: u32 = 64;

/// A prefix with more host bits than this gets no bitmap, and its sweep starts over. An ordinary unit holds
/// at most 256 addresses.
const MAX_HOST_BITS: u8 = 12;

/// The addresses of a unit that a sweep has finished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SweepBitmap {
    prefix: IpNet,
    covered: Vec<u8>,
    /// Bits set since the last mark.
    unreported: u32,
}

impl SweepBitmap {
    /// An empty bitmap.
    pub fn new(prefix: IpNet) -> Self {
        let host_bits = prefix.max_prefix_len() - prefix.prefix_len();
        let bytes = if host_bits > MAX_HOST_BITS { 0 } else { (1usize << host_bits).div_ceil(8) };
        SweepBitmap { prefix, covered: vec![0; bytes], unreported: 0 }
    }

    /// The bitmap in `mark`, if that belongs to the same unfinished sweep under the same settings; otherwise an
    /// empty one.
    pub fn resume(prefix: IpNet, mark: &SweepMark, started_at_ms: u64, settings_index: u64) -> Self {
        let mut bitmap = SweepBitmap::new(prefix);
        let is_same_sweep = mark.started_at_ms == started_at_ms && mark.settings_index == settings_index;
        if is_same_sweep && !mark.finished && mark.covered.len() == bitmap.covered.len() {
            bitmap.covered.copy_from_slice(&mark.covered);
        }
        bitmap
    }

    /// The address's offset in the unit; `None` outside it. An offset that does not fit in 32 bits is hashed. A
    /// collision confuses two addresses, which at worst skips an attempt with an SNMPv3 user.
    pub fn offset_of(&self, ip: IpAddr) -> Option<u32> {
        if !self.prefix.contains(&ip) {
            return None;
        }

        let number = |ip: IpAddr| match ip {
            IpAddr::V4(ip) => u128::from(u32::from(ip)),
            IpAddr::V6(ip) => u128::from(ip),
        };
        let offset = number(ip).checked_sub(number(self.prefix.network()))?;
        let hash = (0..4)
            .fold(0u32, |hash, word| hash.wrapping_mul(0x0100_0193) ^ (offset >> (96 - 32 * word)) as u32);
        Some(u32::try_from(offset).unwrap_or(hash))
    }

    pub fn is_empty(&self) -> bool {
        self.covered.iter().all(|byte| *byte == 0)
    }

    /// Whether nothing is left to do at this address.
    pub fn is_covered(&self, ip: IpAddr) -> bool {
        let Some(offset) = self.offset_of(ip) else { return false };
        self.covered.get(offset as usize / 8).is_some_and(|byte| byte >> (offset % 8) & 1 == 1)
    }

    /// Records that nothing is left to do at this address. Its reading, if it has one, must have been reported.
    pub fn cover(&mut self, ip: IpAddr) {
        if self.is_covered(ip) {
            return;
        }

        let Some(offset) = self.offset_of(ip) else { return };
        if let Some(byte) = self.covered.get_mut(offset as usize / 8) {
            *byte |= 1 << (offset % 8);
            self.unreported += 1;
        }
    }

    pub fn is_mark_due(&self) -> bool {
        self.unreported >= ADDRESSES_PER_MARK
    }

    /// The bitmap for the next mark. It counts as reported from now on.
    pub fn take_mark(&mut self) -> Vec<u8> {
        self.unreported = 0;
        self.covered.clone()
    }
}

/// The state from which the sweep that began at `started_at_ms` runs its next pass, given the unit's latest mark.
///
/// A sweep that follows one without answers, under the same settings, sends its probes in the other order. The two
/// sweeps together then find a lone device of any kind.
pub fn pass_to_run(latest: &SweepMark, started_at_ms: u64, settings_index: u64) -> PassMark {
    let Some(previous) = latest.passes else { return PassMark::default() };
    if latest.settings_index != settings_index {
        return PassMark::default();
    }

    if latest.finished {
        PassMark { alternate: !previous.populated && !previous.alternate, ..PassMark::default() }
    } else if latest.started_at_ms == started_at_ms {
        previous
    } else {
        PassMark { alternate: previous.alternate, ..PassMark::default() }
    }
}

/// The `PassMark.turn` of the sweep that continues or follows the `latest` one.
pub fn turn_to_run(latest: &SweepMark, settings_index: u64) -> u32 {
    let previous = latest.passes.filter(|_| latest.settings_index == settings_index);
    previous.map_or(0, |passes| passes.turn.saturating_add(latest.finished.into()))
}

/// The SNMPv3 users that any node has tried at the address with this `offset`, in the sweep that began at
/// `started_at_ms` under these settings.
pub fn users_tried(row: &UnitRow, started_at_ms: u64, settings_index: u64, offset: u32) -> Tried {
    if (row.tried_at_ms, row.tried_under) != (started_at_ms, settings_index) {
        return Tried::default();
    }
    row.tried.iter().find(|tried| tried.address == offset).copied().unwrap_or_default()
}

/// Records attempts with SNMPv3 users before they are made. Only the node whose command commits may make
/// them, so a user is tried at most once per device and sweep, however often the unit moves. Refused if the
/// unit has another grant by now.
pub(crate) fn apply_trial(tables: &mut Overlay<'_>, trial: &Trial) -> Result<Answer, TableError> {
    let Some(mut unit) = tables.row::<UnitRow>(Table::Units, trial.unit.as_bytes())? else {
        return Ok(refuse(format!("no address range `{}`", trial.unit)));
    };
    let meta = rows::meta(tables)?;

    if meta.cluster_version >= VERSION_17 && !trial.successes.is_empty() {
        record_successes(&mut unit, trial);
        tables.put(Table::Units, trial.unit.as_bytes(), &unit);
        return Ok(Answer::Done(true));
    }

    // Another node must not bring back an earlier sweep, which would clear the attempts of the present one.
    let is_present = trial.started_at_ms >= unit.tried_at_ms || search_log::of(&unit).guest == trial.node;
    let is_admitted = unit.node == trial.node || (meta.cluster_version >= VERSION_15 && is_present);
    if !is_admitted || unit.epoch != trial.epoch {
        return Ok(refuse(format!("unit {} is not node {}'s any more", trial.unit, trial.node)));
    }
    if rows::query_settings_index(&meta) != trial.settings_index {
        return Ok(refuse("the settings have changed meanwhile"));
    }

    let is_same_sweep = unit.tried_at_ms == trial.started_at_ms && unit.tried_under == trial.settings_index;
    if !is_same_sweep {
        unit.tried_at_ms = trial.started_at_ms;
        unit.tried_under = trial.settings_index;
        unit.tried.clear();
    }

    for tried in &trial.tried {
        match unit.tried.iter_mut().find(|known| known.address == tried.address) {
            Some(known) if known.accepted == tried.users => known.accepted = 0,
            // The command was proposed again because its outcome was unknown. The proposer has not made the attempt
            // yet, but another node might.
            Some(known) if known.users >= tried.users => {
                return Ok(refuse(format!("address {} of {} was tried already", tried.address, trial.unit)));
            }
            Some(known) => known.users = tried.users,
            None => unit.tried.push(Tried { accepted: 0, ..*tried }),
        }
    }

    tables.put(Table::Units, trial.unit.as_bytes(), &unit);
    Ok(Answer::Done(true))
}

/// Lets each user that has logged in be tried once more, in case the read that follows is interrupted. This needs no
/// grant, because the unit may have moved during the login.
fn record_successes(unit: &mut UnitRow, trial: &Trial) {
    if (unit.tried_at_ms, unit.tried_under) != (trial.started_at_ms, trial.settings_index) {
        return;
    }

    for success in &trial.successes {
        if let Some(known) = unit.tried.iter_mut().find(|known| known.address == success.address) {
            known.accepted = success.accepted;
        }
    }
}

/// How many addresses of a unit get a `needs-credentials` event within the events' retention time: all of a /24, and
/// the first ones of an IPv6 prefix.
const MAX_REPORTED_REFUSALS: usize = 256;

/// Emits an event for a responder that refuses all credentials. Each address gets one event within the events'
/// retention time, however many sweeps reach it. It gets another after a sweep was requested, which new credentials
/// also do.
pub(crate) fn record_refusal(
    tables: &mut Overlay<'_>,
    node: NodeId,
    ids: &mut IdAllocator,
    observation: &Observation,
    refusal: &Refusal,
) -> Result<(), TableError> {
    let stored: Option<UnitRow> = tables.row(Table::Units, observation.unit.as_bytes())?;
    let Some(mut unit) = stored else { return Ok(()) };
    let Some(socket) = address::socket(&observation.address) else { return Ok(()) };
    let Ok(prefix) = unit.prefix.parse::<IpNet>() else { return Ok(()) };
    let Some(offset) = SweepBitmap::new(prefix).offset_of(socket.ip()) else { return Ok(()) };

    let is_old = ids.at_ms.saturating_sub(unit.refused_at_ms) > EVENT_RETENTION_MS;
    if is_old || unit.refused_at_ms < unit.asked_at_ms {
        unit.refused_at_ms = ids.at_ms.max(unit.asked_at_ms);
        unit.refused.clear();
    }

    if unit.refused.len() >= MAX_REPORTED_REFUSALS || unit.refused.contains(&offset) {
        return Ok(());
    }
    unit.refused.push(offset);

    let device = addresses::device_at(tables, &address_key(&unit.zone, &observation.address))?;
    let engine_hex: String = refusal.engine_id.iter().map(|byte| format!("{byte:02x}")).collect();
    let engine = if engine_hex.is_empty() { String::new() } else { format!(" (engine {engine_hex})") };
    let event = EventRow {
        at_ms: observation.at_ms,
        device: device.unwrap_or_default(),
        kind: "needs-credentials".to_owned(),
        what: format!("{}: {}{engine}", observation.address, refusal.reason),
        node: node.0,
        ..EventRow::default()
    };

    ids.put_event(tables, &event);
    tables.put(Table::Units, observation.unit.as_bytes(), &unit);
    Ok(())
}

/// The addresses of a unit that were reported for refusing all credentials. Empty for a prefix that is too
/// large for a bitmap.
pub fn refusing_addresses(unit: &UnitRow) -> Vec<IpAddr> {
    let has_bitmap = |prefix: &IpNet| prefix.max_prefix_len() - prefix.prefix_len() <= MAX_HOST_BITS;
    let Some(prefix) = unit.prefix.parse::<IpNet>().ok().filter(has_bitmap) else { return Vec::new() };

    let address_at = |offset: &u32| -> Option<IpAddr> {
        Some(match prefix.network() {
            IpAddr::V4(first) => Ipv4Addr::from(u32::from(first).checked_add(*offset)?).into(),
            IpAddr::V6(first) => Ipv6Addr::from(u128::from(first).checked_add(u128::from(*offset))?).into(),
        })
    };
    unit.refused.iter().filter_map(address_at).filter(|ip| prefix.contains(ip)).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::state;
    use crate::store::tables::MemoryTables;
    use proptest::prelude::*;
    use prost::Message as _;
    use quire_proto::address::ScanTarget;
    use quire_proto::store::command::Kind;
    use quire_proto::store::observation::What;
    use quire_proto::store::{Command, PutSettings, Record};

    fn mark(bitmap: &mut SweepBitmap) -> SweepMark {
        SweepMark {
            started_at_ms: 7,
            settings_index: 3,
            covered: bitmap.take_mark().into(),
            ..SweepMark::default()
        }
    }

    #[test]
    fn sweep_checkpoint_is_resumed_only_for_the_same_sweep_and_settings() {
        let prefix: IpNet = "10.0.0.0/24".parse().unwrap();
        let ip: IpAddr = "10.0.0.255".parse().unwrap();
        let mut bitmap = SweepBitmap::new(prefix);
        bitmap.cover(ip);
        let saved = mark(&mut bitmap);

        assert_eq!(saved.covered.len(), 32);
        assert!(SweepBitmap::resume(prefix, &saved, 7, 3).is_covered(ip));
        assert!(!SweepBitmap::resume(prefix, &saved, 8, 3).is_covered(ip), "another sweep");
        assert!(!SweepBitmap::resume(prefix, &saved, 7, 4).is_covered(ip), "other settings");

        let finished = SweepMark { finished: true, ..saved.clone() };
        assert!(!SweepBitmap::resume(prefix, &finished, 7, 3).is_covered(ip));
        let truncated = SweepMark { covered: saved.covered.slice(..5), ..saved };
        assert!(!SweepBitmap::resume(prefix, &truncated, 7, 3).is_covered(ip), "damaged");

        assert_eq!(bitmap.offset_of("10.0.1.0".parse().unwrap()), None);
        let v6 = SweepBitmap::new("2001:db8::/120".parse().unwrap());
        assert_eq!(v6.offset_of("2001:db8::ff".parse().unwrap()), Some(255));

        let mut wide = SweepBitmap::new("2001:db8::/64".parse().unwrap());
        let offsets: BTreeSet<_> = (0..1_000u128)
            .map(|n| wide.offset_of(std::net::Ipv6Addr::from(0x2001_0db8u128 << 96 | n << 30).into()))
            .collect();
        assert!(offsets.len() > 990 && !offsets.contains(&None), "{}", offsets.len());

        wide.cover("2001:db8::1".parse().unwrap());
        assert!(
            !wide.is_covered("2001:db8::1".parse().unwrap()) && !wide.is_mark_due(),
            "a prefix this large has no bitmap"
        );
    }

    #[test]
    fn sweeps_of_a_silent_range_alternate_and_a_pass_resumes_under_the_same_settings() {
        let latest = |finished, passes| SweepMark {
            started_at_ms: 7,
            settings_index: 3,
            finished,
            passes: Some(passes),
            ..SweepMark::default()
        };
        let fresh = PassMark::default();
        let silent = PassMark { first_done: true, ..PassMark::default() };

        assert_eq!(pass_to_run(&latest(false, silent), 7, 3), silent);
        assert_eq!(pass_to_run(&latest(false, silent), 7, 4), fresh, "other settings");
        assert_eq!(pass_to_run(&latest(false, silent), 8, 3), fresh, "another sweep");

        let next = pass_to_run(&latest(true, silent), 8, 3);
        assert_eq!(next, PassMark { alternate: true, ..fresh });
        assert_eq!(pass_to_run(&latest(true, next), 9, 3), fresh);
        assert_eq!(pass_to_run(&latest(true, PassMark { populated: true, ..silent }), 8, 3), fresh);

        let of_version_8 = SweepMark { passes: None, ..latest(false, silent) };
        assert_eq!(pass_to_run(&of_version_8, 7, 3), fresh);
    }

    #[test]
    fn settings_change_that_queries_devices_the_same_way_keeps_sweeps_resumable() {
        let mut tables = MemoryTables::default();

        let mut put = |index, asks_like| {
            let settings = Kind::PutSettings(PutSettings { asks_like, ..PutSettings::default() });
            let command = Command { kind: Some(settings), ..Command::default() };
            tables.change(|overlay| state::apply(overlay, index, &command)).unwrap();
            rows::query_settings_index(&rows::meta(&tables).unwrap())
        };

        let indices = [(3, 0), (5, 3), (8, 5), (9, 3), (12, 9)].map(|(index, like)| put(index, like));
        assert_eq!(indices, [3, 3, 3, 9, 9], "other settings were stored before the fourth");
    }

    const UNIT: &str = "hq:10.0.0.0/24";

    /// Records a sweep in which two responders refuse all credentials, and returns the times of all events.
    fn events_after(tables: &mut MemoryTables, at_ms: u64) -> Vec<u64> {
        let refusal_from = |host: u64| {
            let reason = "needs credentials".to_owned();
            let observation = Observation {
                seq: at_ms + host,
                unit: UNIT.to_owned(),
                address: format!("10.0.0.{host}:161"),
                at_ms,
                what: Some(What::Refusal(Refusal { reason, ..Refusal::default() })),
                ..Observation::default()
            };
            observation.encode_to_vec().into()
        };

        let record = Kind::Record(Record { node: 1, observations: vec![refusal_from(1), refusal_from(2)] });
        let command = Command { at_ms, kind: Some(record), ..Command::default() };
        tables.change(|overlay| state::apply(overlay, at_ms, &command)).unwrap();
        tables.all::<EventRow>(Table::Events, &[]).unwrap().iter().map(|event| event.at_ms).collect()
    }

    #[test]
    fn needs_credentials_event_is_repeated_only_by_a_requested_sweep() {
        const DAY: u64 = rows::DAY_MS;
        let mut tables = MemoryTables::default();
        let unit = UnitRow { unit: UNIT.into(), prefix: "10.0.0.0/24".into(), ..UnitRow::default() };
        tables.change(|overlay| overlay.put(Table::Units, UNIT.as_bytes(), &unit));

        for day in 1_000..1_050 {
            assert_eq!(events_after(&mut tables, day * DAY), [1_000 * DAY; 2]);
        }

        let row: UnitRow = tables.row(Table::Units, UNIT.as_bytes()).unwrap().unwrap();
        assert_eq!(
            refusing_addresses(&row),
            ["10.0.0.1", "10.0.0.2"].map(|ip| ip.parse::<IpAddr>().unwrap())
        );
        assert!(
            refusing_addresses(&UnitRow { prefix: "fd00::/64".into(), ..row.clone() }).is_empty(),
            "the offsets in a large prefix are hashed"
        );

        let asked = UnitRow { asked_at_ms: 1_050 * DAY, ..row };
        tables.change(|overlay| overlay.put(Table::Units, UNIT.as_bytes(), &asked));
        let expected = [1_000, 1_000, 1_051, 1_051].map(|day| day * DAY);
        assert_eq!(events_after(&mut tables, 1_051 * DAY), expected, "a requested sweep reports them again");
    }

    /// What can happen to a sweep.
    #[derive(Clone, Copy, Debug)]
    enum Step {
        /// The probe of the n-th unfinished address ends.
        Finish(usize),
        /// The n-th reading in progress is reported.
        Report(usize),
        /// The first n observations in the spool are committed.
        Commit(usize),
        /// The owner dies, and another node resumes from what is committed.
        Die,
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let step = prop_oneof![
            20 => any::<usize>().prop_map(Step::Finish),
            8 => any::<usize>().prop_map(Step::Report),
            2 => (1usize..40).prop_map(Step::Commit),
            1 => Just(Step::Die),
        ];
        proptest::collection::vec(step, 0..400)
    }

    #[derive(Clone)]
    enum SpoolItem {
        Reading(IpAddr),
        Mark(SweepMark),
    }

    proptest! {
        /// In whatever order addresses finish, readings lag and owners die: in the end every address was probed and
        /// every printer's reading is committed. An owner's death repeats only the work that no committed mark covers.
        #[test]
        fn sweep_covers_every_address_and_repeats_little_after_owner_deaths(steps in steps(), printers in proptest::collection::btree_set(1u8..255, 0..40)) {
            let prefix: IpNet = "10.0.0.0/24".parse().unwrap();
            let hosts: Vec<IpAddr> = ScanTarget::Prefix(prefix, None).hosts().collect();
            let is_printer = |ip: IpAddr| matches!(ip, IpAddr::V4(ip) if printers.contains(&ip.octets()[3]));
            let mut committed = SweepMark::default();
            let mut readings = BTreeSet::new();
            let mut finished: BTreeMap<IpAddr, u32> = BTreeMap::new();
            let mut deaths = 0;
            let mut steps = steps.into_iter();

            loop {
                let mut bitmap = SweepBitmap::resume(prefix, &committed, 7, 3);
                let mut probing: Vec<IpAddr> = hosts.iter().copied().filter(|ip| !bitmap.is_covered(*ip)).collect();
                let mut reading: Vec<IpAddr> = Vec::new();
                let mut spool: Vec<SpoolItem> = Vec::new();

                let died = loop {
                    let is_over = probing.is_empty() && reading.is_empty() && spool.is_empty();
                    let step = match steps.next() {
                        Some(step) => step,
                        // After the generated steps, the sweep runs to its end.
                        None if !probing.is_empty() => Step::Finish(0),
                        None if !reading.is_empty() => Step::Report(0),
                        None => Step::Commit(usize::MAX),
                    };

                    let mut done = None;
                    match step {
                        Step::Finish(n) if !probing.is_empty() => {
                            let ip = probing.swap_remove(n % probing.len());
                            *finished.entry(ip).or_default() += 1;
                            if is_printer(ip) { reading.push(ip) } else { done = Some(ip) }
                        }
                        Step::Report(n) if !reading.is_empty() => {
                            let ip = reading.swap_remove(n % reading.len());
                            spool.push(SpoolItem::Reading(ip));
                            done = Some(ip);
                        }
                        Step::Commit(n) => for item in spool.drain(..n.min(spool.len())) {
                            match item {
                                SpoolItem::Reading(ip) => { readings.insert(ip); }
                                SpoolItem::Mark(mark) => committed = mark,
                            }
                        },
                        Step::Die => {
                            let kept = SweepBitmap::resume(prefix, &committed, 7, 3);
                            let lost = hosts.iter().filter(|ip| bitmap.is_covered(**ip) && !kept.is_covered(**ip)).count();
                            let marks = spool.iter().filter(|item| matches!(item, SpoolItem::Mark(_))).count();
                            prop_assert!(lost < (marks + 1) * ADDRESSES_PER_MARK as usize + 1, "{lost} with {marks} marks in the spool");
                            break true;
                        }
                        Step::Finish(_) | Step::Report(_) => {}
                    }

                    if let Some(ip) = done {
                        bitmap.cover(ip);
                        let is_complete = probing.is_empty() && reading.is_empty();
                        if bitmap.is_mark_due() || is_complete {
                            spool.push(SpoolItem::Mark(mark(&mut bitmap)));
                        }
                    }
                    if is_over && steps.len() == 0 {
                        break false;
                    }
                };

                deaths += u32::from(died);
                // If a printer's address is covered in a committed mark, its reading is committed too.
                let kept = SweepBitmap::resume(prefix, &committed, 7, 3);
                prop_assert!(hosts.iter().filter(|ip| kept.is_covered(**ip) && is_printer(**ip)).all(|ip| readings.contains(ip)));
                if !died {
                    break;
                }
            }

            prop_assert!(hosts.iter().all(|ip| finished.contains_key(ip)));
            prop_assert!(hosts.iter().filter(|ip| is_printer(**ip)).all(|ip| readings.contains(ip)));
            prop_assert!(finished.values().all(|times| *times <= 1 + deaths));
        }
    }
}
