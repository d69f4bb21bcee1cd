//! Device identity resolution: which faces belong to one device.
//!
//! This folder matches readings to devices. A *face* is one combination of serial number, MAC address (a "card") and
//! SNMP engine ID.
//!
//! - `evidence` extracts these from a reading, and `faces` maintains the rows.
//! - `addresses` tracks which device is at which address, and `displaced` finds devices that lost theirs.
//! - `review` and `overrides` apply operators' decisions and values.
//! - `merged_meters` carries usage through merges and splits.
//! - `lookup` resolves the names that users type.
//! - `controller` recognises print controllers, and `billed_agent` chooses between the counters of a press and of its
//!   controller.
//! - `epson` and `serial_suffix` link serial numbers that were stored in a wrong form.
//!
//! Invariant: devices are a pure function ([`resolve`]) of the set of faces and the operators' decisions in
//! force. The order of observations therefore does not matter, and an undone decision leaves no trace.
//! Strong evidence links faces, contradictions split them, and self-contradictory evidence links nothing:
//!
//! 1. Faces with the same serial number and vendor are one device, whatever their MAC addresses: boards are
//!    swapped, and a device can have a wired and a wireless card. A serial that several machines show at the
//!    same time is no evidence: three cards at once, two models, or two cards whose counters diverge. A
//!    print controller is not a separate machine: it belongs to the one press with its serial that it can drive.
//! 2. A face without a serial belongs to the device of its card, unless that card was seen with several
//!    serials. One serial on one card is one device, even if the vendor's name differs or only the end of the
//!    serial is reported.
//! 3. A face that its card does not identify belongs to the device of its engine ID, under the same rule. An
//!    engine ID alone at several addresses at the same time is several devices; at one address after another,
//!    it is one device that moved.
//! 4. A face without strong evidence belongs to the face that it later became, or else stands alone. So does the face
//!    of a less reliable serial number that a printer shows on its cable.
//! 5. Operators' decisions apply last, oldest first. A merge joins two devices. A split separates the faces
//!    that show the named evidence from those that do not.
//!
//! Rules 1 to 3 ignore *common* evidence. `faces` marks evidence as common, permanently, when too many faces show it,
//! or when machines of two models showed it at the same time.

pub(crate) mod addresses;
pub mod billed_agent;
pub mod controller;
pub(crate) mod credentials;
pub mod displaced;
pub(crate) mod epson;
pub mod evidence;
pub(crate) mod faces;
pub mod lookup;
pub(crate) mod merged_meters;
pub(crate) mod merged_months;
pub(crate) mod observation;
pub mod overrides;
pub(crate) mod review;
pub(crate) mod serial_suffix;
pub(crate) mod vendor_change;

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::message::{self, SiteMessage};

use crate::identity::controller::ControllerMatch;
use crate::identity::evidence::models_agree;

pub use crate::identity::evidence::standalone_id;
pub use crate::identity::faces::uuids::{device_of_uuid, show_one_counter};

/// Two cards seen within this time count as present at the same time. A board cannot be swapped and read
/// again so quickly, and a sweep reaches both faces of a device within it.
const CONCURRENT_WINDOW_MS: u64 = 15 * 60_000;

/// Largest counter gap between two cards of one device that were read at about the same time: the pages printed in
/// between (100 a minute make 1,500 in [`CONCURRENT_WINDOW_MS`]). The counters of two separate devices differ by their
/// lifetime usage.
const MAX_GAP_SEQUENTIAL: u64 = 1_500;

/// The same limit if the cards were read alternately. One device's counter ranges then overlap, unless a card caches
/// its answer for a minute, which puts them up to this far apart.
const MAX_GAP_INTERLEAVED: u64 = 100;

/// Cards of one device that can be up at once: one wired and one wireless.
const MAX_CONCURRENT_CARDS: usize = 2;

/// Shortest serial number that may match the end of a longer one. Most vendors use 8 to 15 characters.
const MIN_SERIAL_SUFFIX_LEN: usize = 6;

/// The properties of a face that identity resolution uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Face {
    /// Its key in the faces table.
    pub key: String,
    /// `serial:…`.
    pub serial: Option<String>,
    /// The maker, in lowercase.
    pub vendor: Option<String>,
    /// `mac:…`.
    pub mac: Option<String>,
    /// `engine:…`.
    pub engine: Option<String>,
    /// The `address:…` key of the address at which it was last seen.
    pub address_key: String,
    /// See [`crate::identity::evidence::normalize_model`]. May be empty.
    pub model: String,
    /// All known models that it has reported.
    pub models: Vec<String>,
    /// First and last seen, in milliseconds.
    pub seen: (u64, u64),
    /// Lowest and highest total.
    pub total: Option<(u64, u64)>,
    /// The range of totals per month. The lifetime ranges of two devices with one serial may overlap, but not their
    /// ranges in every month.
    pub months: Vec<CounterRange>,
    /// Those of its keys that are common, and so do not count as evidence.
    pub common: Vec<String>,
    /// The key of the face that it became (rule 4).
    pub attached: Option<String>,
    /// Present for a print controller: see [`controller::press_model`].
    pub controller_of: Option<String>,
    /// The `serial:…` that counts instead of `serial`, which was stored in a wrong form.
    pub corrected_serial: Option<String>,
}

/// The range of totals that a card reported during a period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CounterRange {
    /// First and last seen, in milliseconds.
    pub seen: (u64, u64),
    /// Lowest and highest total.
    pub total: (u64, u64),
}

impl CounterRange {
    /// Whether two cards that were present at the same time cannot have reported the same counter.
    fn diverges_from(&self, other: &CounterRange) -> bool {
        let is_interleaved = periods_overlap(self.seen, other.seen, 0);
        let max_gap = if is_interleaved { MAX_GAP_INTERLEAVED } else { MAX_GAP_SEQUENTIAL };

        periods_overlap(self.seen, other.seen, CONCURRENT_WINDOW_MS) && gap(self.total, other.total) > max_gap
    }
}

/// An operator's decision about device identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IdentityDecision {
    /// A merge: the devices of these two faces are one.
    Same(String, String),
    /// A split of this face's device: the faces that show any of these keys become a separate device.
    Apart(String, Vec<String>),
    /// The assumption of the review case with this id is confirmed.
    Settled(String),
}

/// An ambiguous case for an operator to review.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReviewCase {
    /// The kind of case and its evidence key, as in [`review_case_ids`].
    pub id: String,
    /// What was observed.
    pub what: SiteMessage,
    /// The reason for the assumption that was made.
    pub why: SiteMessage,
    /// Indices of the faces concerned, at least one per candidate device.
    pub faces: Vec<usize>,
}

/// The result of [`resolve`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IdentityResolution {
    /// Each device as the indices of its faces, in ascending order.
    pub devices: Vec<Vec<usize>>,
    /// The open review cases.
    pub doubts: Vec<ReviewCase>,
}

/// The ids that a review case about this evidence key can have.
pub fn review_case_ids(key: &str) -> [String; 3] {
    [format!("shared/{key}"), format!("cards/{key}"), format!("moved/{key}")]
}

/// Groups faces into devices.
///
/// `faces` must be closed: it includes every face that shares a key with one of them, unless the key is common, and
/// every face that a decision names together with one of them.
pub fn resolve(faces: &[Face], decisions: &[IdentityDecision]) -> IdentityResolution {
    let mut resolver =
        Resolver { faces, groups: UnionFind::new(faces.len()), cases: Vec::new(), controllers: Vec::new() };

    let has_serial = resolver.link_by_serial();
    resolver.link_by_mac(&has_serial);
    resolver.link_by_engine(&has_serial);
    resolver.link_controllers();
    resolver.link_attached();

    let Resolver { mut groups, cases, .. } = resolver;
    apply_decisions(faces, &mut groups, decisions);

    let doubts = open_cases(cases, &mut groups, decisions);
    IdentityResolution { devices: groups.into_sorted(), doubts }
}

/// The cases whose assumption still holds in `groups`, and which no operator has settled.
fn open_cases(
    cases: Vec<TentativeCase>,
    groups: &mut UnionFind,
    decisions: &[IdentityDecision],
) -> Vec<ReviewCase> {
    let is_settled = |id: &str| {
        decisions.iter().any(|decision| matches!(decision, IdentityDecision::Settled(case) if case == id))
    };

    let mut open = Vec::new();
    for TentativeCase { case, assumes_one_device } in cases {
        let is_one_device = groups.roots(&case.faces).len() == 1;
        if is_one_device == assumes_one_device && !is_settled(&case.id) {
            open.push(case);
        }
    }
    open
}

/// Disjoint sets of indices.
struct UnionFind(Vec<usize>);

impl UnionFind {
    fn new(len: usize) -> Self {
        UnionFind((0..len).collect())
    }

    fn root(&mut self, mut n: usize) -> usize {
        while self.0[n] != n {
            self.0[n] = self.0[self.0[n]];
            n = self.0[n];
        }
        n
    }

    fn roots(&mut self, members: &[usize]) -> BTreeSet<usize> {
        members.iter().map(|n| self.root(*n)).collect()
    }

    fn join(&mut self, one: usize, other: usize) {
        let one = self.root(one);
        let other = self.root(other);
        self.0[one.max(other)] = one.min(other);
    }

    fn join_all(&mut self, members: &[usize]) {
        members.windows(2).for_each(|pair| self.join(pair[0], pair[1]));
    }

    fn into_sorted(mut self) -> Vec<Vec<usize>> {
        let mut groups: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for n in 0..self.0.len() {
            groups.entry(self.root(n)).or_default().push(n);
        }
        groups.into_values().collect()
    }
}

/// A review case, before the later rules and the operators' decisions have had a chance to close it.
struct TentativeCase {
    case: ReviewCase,
    /// Whether the case is open while its faces are one device, or while they are several.
    assumes_one_device: bool,
}

/// The state of [`resolve`] while it applies rules 1 to 4. A face is known by its index in `faces`.
struct Resolver<'f> {
    faces: &'f [Face],
    groups: UnionFind,
    cases: Vec<TentativeCase>,
    controllers: Vec<ControllerMatch>,
}

impl Resolver<'_> {
    /// Groups the faces by one kind of evidence key. Common keys are left out.
    fn faces_by_key(&self, key_of: impl Fn(&Face) -> &Option<String>) -> BTreeMap<String, Vec<usize>> {
        let mut by_key: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (n, face) in self.faces.iter().enumerate() {
            if let Some(key) = key_of(face)
                && !face.common.contains(key)
            {
                by_key.entry(key.clone()).or_default().push(n);
            }
        }
        by_key
    }

    /// Rule 1: links faces with the same serial and vendor. Returns, per face, whether it has a usable serial.
    fn link_by_serial(&mut self) -> Vec<bool> {
        let mut has_serial = vec![false; self.faces.len()];
        for (key, mut members) in self.faces_by_key(Face::effective_serial) {
            // Controllers are linked last, when it is known how many presses there are.
            for found in controller::take_controllers(self.faces, &mut members) {
                has_serial[found.controller] = true;
                self.controllers.push(found);
            }

            for same_vendor in group_by_vendor(self.faces, &members).into_values() {
                match self.count_machines(&same_vendor) {
                    MachineCount::One { doubtful } => {
                        same_vendor.iter().for_each(|n| has_serial[*n] = true);
                        self.groups.join_all(&same_vendor);
                        if doubtful {
                            self.cases.push(two_cards_case(&key, same_vendor));
                        }
                    }
                    MachineCount::Several(why) => self.cases.push(shared_serial_case(&key, why, same_vendor)),
                }
            }
        }
        has_serial
    }

    /// Links each print controller to its press, unless several machines could be that press.
    fn link_controllers(&mut self) {
        for ControllerMatch { controller, engines } in std::mem::take(&mut self.controllers) {
            if let Some(press) = single(&self.groups.roots(&engines)) {
                self.groups.join(controller, press);
            }
        }
    }

    /// Rule 2: links faces without a usable serial to the device of their MAC address.
    fn link_by_mac(&mut self, has_serial: &[bool]) {
        for (key, members) in self.faces_by_key(|face| &face.mac) {
            let (with_serial, without_serial): (Vec<usize>, Vec<usize>) =
                members.iter().partition(|n| has_serial[**n]);
            self.groups.join_all(&without_serial);

            // One serial on one card is one device whatever the vendor, because vendors are guessed and renamed.
            for (position, n) in with_serial.iter().enumerate() {
                for other in &with_serial[..position] {
                    if self.have_same_serial(*other, *n) {
                        self.groups.join(*other, *n);
                    }
                }
            }

            let devices = self.groups.roots(&with_serial);
            if devices.len() > 1 {
                self.cases.push(moved_card_case(&key, members));
            } else if let Some(device) = devices.first()
                && let Some(face) = without_serial.first()
            {
                self.groups.join(*device, *face);
            }
        }
    }

    /// Whether two faces of one card report the same serial number. Other firmware, a web page or another SNMP object
    /// of the device may leave out its beginning.
    fn have_same_serial(&self, one: usize, other: usize) -> bool {
        let Some(one) = self.faces[one].effective_serial() else { return false };
        let Some(other) = self.faces[other].effective_serial() else { return false };

        let one = key_value(one);
        let other = key_value(other);
        let is_end_of =
            |short: &str, long: &str| short.len() >= MIN_SERIAL_SUFFIX_LEN && long.ends_with(short);
        one == other || is_end_of(one, other) || is_end_of(other, one)
    }

    /// Rule 3: links faces that neither serial nor MAC address identifies to the device of their engine ID.
    fn link_by_engine(&mut self, has_serial: &[bool]) {
        // Keep the engine IDs that can belong to one machine.
        let mut engines = self.faces_by_key(|face| &face.engine);
        engines.retain(|_, members| {
            !self.seen_at_several_addresses(members)
                && matches!(self.count_machines(members), MachineCount::One { .. })
        });

        // An engine ID never joins two groups that have a serial. It first joins the groups without one.
        let faces_with_serial: Vec<usize> = (0..self.faces.len()).filter(|n| has_serial[*n]).collect();
        let identified = self.groups.roots(&faces_with_serial);
        for members in engines.values() {
            let unidentified: Vec<usize> =
                members.iter().copied().filter(|n| !identified.contains(&self.groups.root(*n))).collect();
            self.groups.join_all(&unidentified);
        }

        // A group without a serial then joins the group with one, if its engine IDs lead to exactly one.
        let mut candidates: BTreeMap<usize, BTreeSet<usize>> = BTreeMap::new();
        for members in engines.values() {
            let roots = self.groups.roots(members);
            for unidentified in roots.difference(&identified) {
                candidates.entry(*unidentified).or_default().extend(roots.intersection(&identified));
            }
        }
        for (unidentified, devices) in candidates {
            if let Some(device) = single(&devices) {
                self.groups.join(unidentified, device);
            }
        }
    }

    /// Rule 4: links each face to the face that it became.
    fn link_attached(&mut self) {
        for (n, face) in self.faces.iter().enumerate() {
            if let Some(became) = face.attached.as_ref().and_then(|key| position_of(self.faces, key)) {
                self.groups.join(n, became);
            }
        }
    }

    /// Whether faces that show only this engine ID were at different addresses at the same time. Counters are
    /// ignored, because two new devices of one model have similar counts.
    fn seen_at_several_addresses(&self, members: &[usize]) -> bool {
        let faces = members.iter().map(|n| &self.faces[*n]);
        let engine_only: Vec<&Face> =
            faces.filter(|face| face.serial.is_none() && face.mac.is_none()).collect();

        let were_apart = |one: &Face, other: &Face| {
            one.address_key != other.address_key
                && periods_overlap(one.seen, other.seen, CONCURRENT_WINDOW_MS)
        };
        engine_only
            .iter()
            .enumerate()
            .any(|(n, one)| engine_only[n + 1..].iter().any(|other| were_apart(one, other)))
    }

    /// Whether the faces that share a key can belong to one machine.
    fn count_machines(&self, members: &[usize]) -> MachineCount {
        let cards = self.card_histories(members);

        let mut doubtful = false;
        for (n, one) in cards.iter().enumerate() {
            for other in &cards[n + 1..] {
                if !one.may_be_same_model(other) {
                    return MachineCount::Several(message::models_differ());
                }
                if one.counters_diverge(other) {
                    return MachineCount::Several(message::counters_differ());
                }

                let both_have_totals = one.total.is_some() && other.total.is_some();
                doubtful |= !both_have_totals && periods_overlap(one.seen, other.seen, CONCURRENT_WINDOW_MS);
            }
        }

        // The number of cards that are present peaks when one of them appears.
        let present_at = |at_ms: u64| cards.iter().filter(|card| card.was_present_at(at_ms)).count();
        if cards.iter().any(|card| present_at(card.seen.0) > MAX_CONCURRENT_CARDS) {
            return MachineCount::Several(message::too_many_cards());
        }

        MachineCount::One { doubtful }
    }

    /// Combines faces by their MAC address. A face with neither MAC address nor serial counts as a card of its own.
    fn card_histories(&self, members: &[usize]) -> Vec<CardHistory> {
        let mut cards: BTreeMap<&str, CardHistory> = BTreeMap::new();
        for n in members {
            let face = &self.faces[*n];
            let card = match &face.mac {
                Some(mac) => mac,
                None if face.serial.is_none() => &face.key,
                None => continue,
            };
            cards
                .entry(card)
                .and_modify(|history| history.add(face))
                .or_insert_with(|| CardHistory::of(face));
        }
        cards.into_values().collect()
    }
}

/// Groups `members` by vendor. If only one vendor is known among them, the faces without a vendor join that one.
fn group_by_vendor<'f>(faces: &'f [Face], members: &[usize]) -> BTreeMap<Option<&'f str>, Vec<usize>> {
    let vendors: BTreeSet<&str> = members.iter().filter_map(|n| faces[*n].vendor.as_deref()).collect();
    let only_vendor = single(&vendors);

    let mut by_vendor: BTreeMap<Option<&str>, Vec<usize>> = BTreeMap::new();
    for n in members {
        by_vendor.entry(faces[*n].vendor.as_deref().or(only_vendor)).or_default().push(*n);
    }
    by_vendor
}

/// The element of a set that has exactly one.
fn single<T: Copy>(set: &BTreeSet<T>) -> Option<T> {
    if set.len() == 1 { set.iter().next().copied() } else { None }
}

fn position_of(faces: &[Face], key: &str) -> Option<usize> {
    faces.iter().position(|face| face.key == key)
}

enum MachineCount {
    /// `doubtful` means that two cards were present at once, and a total to compare them is missing.
    One { doubtful: bool },
    /// With the reason.
    Several(SiteMessage),
}

/// What one network card has reported under one evidence key. The fields are those of [`Face`].
struct CardHistory {
    model: String,
    models: Vec<String>,
    seen: (u64, u64),
    total: Option<(u64, u64)>,
    months: Vec<CounterRange>,
}

impl CardHistory {
    fn of(face: &Face) -> Self {
        CardHistory {
            model: face.model.clone(),
            models: face.models.clone(),
            seen: face.seen,
            total: face.total,
            months: face.months.clone(),
        }
    }

    fn add(&mut self, face: &Face) {
        // Keep the longest spelling, and among those the alphabetically first, so that the order of faces does not
        // matter.
        if (face.model.len(), &self.model) > (self.model.len(), &face.model) {
            self.model.clone_from(&face.model);
        }

        self.models.extend(face.models.iter().cloned());
        self.months.extend(&face.months);
        self.seen = enclosing_range(self.seen, face.seen);
        self.total = match (self.total, face.total) {
            (Some(one), Some(other)) => Some(enclosing_range(one, other)),
            (one, other) => one.or(other),
        };
    }

    /// Whether the two cards' counters diverged while both were present, over their lifetimes or in any
    /// month.
    fn counters_diverge(&self, other: &CardHistory) -> bool {
        let lifetime = |card: &CardHistory| card.total.map(|total| CounterRange { seen: card.seen, total });
        if let Some(one) = lifetime(self)
            && let Some(other) = lifetime(other)
            && one.diverges_from(&other)
        {
            return true;
        }

        self.months.iter().any(|one| other.months.iter().any(|other| one.diverges_from(other)))
    }

    fn model_names(&self) -> impl Iterator<Item = &String> {
        self.models.iter().chain([&self.model])
    }

    /// Whether any of their model names agree. Former names count, because firmware renames a device, and a card that
    /// was replaced keeps the old name.
    fn may_be_same_model(&self, other: &CardHistory) -> bool {
        self.model_names().any(|name| other.model_names().any(|other_name| models_agree(name, other_name)))
    }

    fn was_present_at(&self, at_ms: u64) -> bool {
        periods_overlap(self.seen, (at_ms, at_ms), CONCURRENT_WINDOW_MS)
    }
}

/// Whether two periods overlap, or are at most `slack_ms` apart.
fn periods_overlap(one: (u64, u64), other: (u64, u64), slack_ms: u64) -> bool {
    one.0 <= other.1.saturating_add(slack_ms) && other.0 <= one.1.saturating_add(slack_ms)
}

/// The smallest range that contains both.
fn enclosing_range(one: (u64, u64), other: (u64, u64)) -> (u64, u64) {
    (one.0.min(other.0), one.1.max(other.1))
}

/// The distance between two ranges; 0 if they touch or overlap.
fn gap(one: (u64, u64), other: (u64, u64)) -> u64 {
    one.0.saturating_sub(other.1).max(other.0.saturating_sub(one.1))
}

/// Rule 5: applies the merges and splits, oldest first.
fn apply_decisions(faces: &[Face], groups: &mut UnionFind, decisions: &[IdentityDecision]) {
    for decision in decisions {
        match decision {
            IdentityDecision::Same(one, other) => {
                if let Some(one) = position_of(faces, one)
                    && let Some(other) = position_of(faces, other)
                {
                    groups.join(one, other);
                }
            }
            IdentityDecision::Apart(face, keys) => split_group(faces, groups, face, keys),
            IdentityDecision::Settled(_) => {}
        }
    }
}

/// Splits the group of the face `target` into the faces that show any of `keys`, and the rest.
fn split_group(faces: &[Face], groups: &mut UnionFind, target: &str, keys: &[String]) {
    let shows_key = |face: &Face| keys.iter().any(|key| face.shows(key));

    // A union-find cannot split, so all groups are built again.
    let old_groups = std::mem::replace(groups, UnionFind::new(faces.len()));
    for members in old_groups.into_sorted() {
        let is_target = members.iter().any(|n| faces[*n].key == target);
        let (split_off, rest): (Vec<usize>, Vec<usize>) =
            members.into_iter().partition(|n| is_target && shows_key(&faces[*n]));
        groups.join_all(&split_off);
        groups.join_all(&rest);
    }
}

impl Face {
    fn effective_serial(&self) -> &Option<String> {
        if self.corrected_serial.is_some() { &self.corrected_serial } else { &self.serial }
    }

    /// Whether `key` is one of its evidence keys, or its own key.
    pub fn shows(&self, key: &str) -> bool {
        let keys = [Some(&self.key), self.serial.as_ref(), self.mac.as_ref(), self.engine.as_ref()];
        keys.into_iter().flatten().any(|own| own == key)
    }
}

/// An evidence key without its kind, such as `serial:`.
fn key_value(key: &str) -> &str {
    key.split_once(':').map_or(key, |(_, value)| value)
}

fn shared_serial_case(key: &str, why: SiteMessage, faces: Vec<usize>) -> TentativeCase {
    let what = message::serial_shared(key_value(key));
    let case = ReviewCase { id: format!("shared/{key}"), what, why, faces };
    TentativeCase { case, assumes_one_device: false }
}

fn two_cards_case(key: &str, faces: Vec<usize>) -> TentativeCase {
    let what = message::serial_on_two_cards(key_value(key));
    let why = message::wired_and_wireless();
    let case = ReviewCase { id: format!("cards/{key}"), what, why, faces };
    TentativeCase { case, assumes_one_device: true }
}

fn moved_card_case(key: &str, faces: Vec<usize>) -> TentativeCase {
    let what = message::card_with_several_serials(key_value(key));
    let why = message::card_moved();
    let case = ReviewCase { id: format!("moved/{key}"), what, why, faces };
    TentativeCase { case, assumes_one_device: false }
}

#[cfg(test)]
mod tests;
