//! Device identity resolution: which faces belong to one device.
//!
//! This folder matches readings to devices. A *face* is one combination of serial number, MAC address (a
//! "card") and SNMP engine ID. `evidence` extracts these, `faces` maintains the rows and `addresses` tracks
//! which device is at which address. `review` and `overrides` apply operators' decisions and values,
//! `merged_meters` carries usage through merges and splits, `displaced` finds devices that lost their
//! address, and `lookup` resolves names that users type. `controller` recognises print controllers,
//! `billed_agent` chooses between the counters of a press and of its controller, and `epson` and
//! `serial_suffix` link serial numbers that were stored in a wrong form.
//!
//! Invariant: devices are a pure function ([`resolve`]) of the set of faces and the operators' decisions in
//! force. The order of observations therefore does not matter, and an undone decision leaves no trace.
//! Strong evidence links faces, contradictions split them, and self-contradictory evidence links nothing:
//!
//! 1. Faces with the same serial number and vendor are one device, whatever their MAC addresses: boards are
//!    swapped, and a device can have a wired and a wireless card. A serial that several machines show at the
//!    same time is no evidence: three cards at once, two models, or two cards whose counters diverge. A
//!    print controller is no machine of its own: it belongs to the one press with its serial that it can drive.
//! 2. A face without a serial belongs to the device of its card, unless that card was seen with several
//!    serials. One serial on one card is one device, even if the vendor's name differs or only the end of the
//!    serial is reported.
//! 3. A face that its card does not identify belongs to the device of its engine ID, under the same rule. An
//!    engine ID alone at several addresses at the same time is several devices; at one address after another,
//!    it is one device that moved.
//! 4. A face without strong evidence belongs to the face that it later became, or else stands alone.
//! 5. Operators' decisions apply last, oldest first. A merge joins two devices. A split separates the faces
//!    that show the named evidence from those that do not.
//!
//! Rules 1 to 3 ignore *common* evidence, which `faces` marks for good: too many faces show it, or machines of
//! two models did at the same time.

pub(crate) mod addresses;
pub mod billed_agent;
pub mod controller;
pub mod displaced;
pub(crate) mod epson;
pub mod evidence;
pub(crate) mod faces;
pub mod lookup;
pub(crate) mod merged_meters;
pub(crate) mod observation;
pub mod overrides;
pub(crate) mod review;
pub(crate) mod serial_suffix;

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::message::{self, SiteMessage};

use crate::identity::evidence::models_agree;

pub use crate::identity::evidence::standalone_id;
pub use crate::identity::faces::uuids::{device_of_uuid, show_one_counter};

/// Two cards seen within this time count as present at the same time. A board cannot be swapped and read
/// again so quickly, and a sweep reaches both faces of a device within it.
const CONCURRENT_WINDOW_MS: u64 = 15 * 60_000;

/// Largest counter gap between two cards of one device that were read at about the same time: the pages
/// printed in between (100 a minute make 1,500 in [`CONCURRENT_WINDOW_MS`]). The counters of two devices
/// differ by their whole lives.
const MAX_GAP_SEQUENTIAL: u64 = 1_500;

/// The same limit if the cards were read alternately. One device's counter ranges then overlap, except that a
/// card that caches an answer for a minute puts them this far apart.
const MAX_GAP_INTERLEAVED: u64 = 100;

/// Cards of one device that can be up at once: one wired and one wireless.
const MAX_CONCURRENT_CARDS: usize = 2;

/// Shortest serial number that may match the end of a longer one. Most vendors use 8 to 15 characters.
const MIN_SERIAL_SUFFIX_LEN: usize = 6;

/// What is known of a face, as far as identity depends on it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Face {
    /// Its name.
    pub key: String,
    /// `serial:…`.
    pub serial: Option<String>,
    /// Maker, in small letters.
    pub vendor: Option<String>,
    /// `mac:…`.
    pub mac: Option<String>,
    /// `engine:…`.
    pub engine: Option<String>,
    /// The `address:…` key of where it was last seen.
    pub address_key: String,
    /// See [`crate::identity::evidence::normalize_model`]. May be empty.
    pub model: String,
    /// All models that it ever told, as far as they are known.
    pub models: Vec<String>,
    /// First and last seen, in milliseconds.
    pub seen: (u64, u64),
    /// Lowest and highest total.
    pub total: Option<(u64, u64)>,
    /// The same of single months: two devices of one serial may come by each other's counts, but not in each month.
    pub months: Vec<CounterRange>,
    /// Keys that so many faces show that they tell nothing.
    pub common: Vec<String>,
    /// The face that it became.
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
        let meanwhile =
            if periods_overlap(self.seen, other.seen, 0) { MAX_GAP_INTERLEAVED } else { MAX_GAP_SEQUENTIAL };
        periods_overlap(self.seen, other.seen, CONCURRENT_WINDOW_MS)
            && gap(self.total, other.total) > meanwhile
    }
}

/// An operator's decision about device identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IdentityDecision {
    /// The devices of these two faces are one.
    Same(String, String),
    /// Of the device of this face, the faces with any of this evidence are another device than those without.
    Apart(String, Vec<String>),
    /// A case of the review list is right as it stands.
    Settled(String),
}

/// An ambiguous case for an operator to review.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReviewCase {
    /// Kind and key.
    pub id: String,
    /// In a sentence.
    pub what: SiteMessage,
    /// Why nothing better was done.
    pub why: SiteMessage,
    /// Faces, one a candidate device at the least.
    pub faces: Vec<usize>,
}

/// The result of [`resolve`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IdentityResolution {
    /// Each device as indices of its faces, in rising order.
    pub devices: Vec<Vec<usize>>,
    /// What is doubtful.
    pub doubts: Vec<ReviewCase>,
}

/// The ids that a review case about this evidence key can have.
pub fn review_case_ids(key: &str) -> [String; 3] {
    [format!("shared/{key}"), format!("cards/{key}"), format!("moved/{key}")]
}

/// Works out the devices. `faces` must be closed: whoever shares a key that is not common with a face of it, or is named
/// together with one by a decision, is in it.
pub fn resolve(faces: &[Face], decisions: &[IdentityDecision]) -> IdentityResolution {
    let mut work =
        Resolver { faces, groups: UnionFind::new(faces.len()), doubts: Vec::new(), controllers: Vec::new() };
    let serials = work.link_by_serial();
    work.link_by_mac(&serials);
    work.link_by_engine(&serials);
    work.link_controllers();
    for (n, face) in faces.iter().enumerate() {
        let to = face.attached.as_ref().and_then(|key| faces.iter().position(|other| other.key == *key));
        if let Some(to) = to {
            work.groups.join(n, to);
        }
    }
    apply_decisions(faces, &mut work.groups, decisions);
    let Resolver { mut groups, doubts, .. } = work;
    let settled =
        |id: &str| decisions.iter().any(|d| matches!(d, IdentityDecision::Settled(case) if case == id));
    let mut open = Vec::new();
    for (doubt, together) in doubts {
        let roots: BTreeSet<usize> = doubt.faces.iter().map(|n| groups.root(*n)).collect();
        if (roots.len() == 1) == together && !settled(&doubt.id) {
            open.push(doubt);
        }
    }
    IdentityResolution { devices: groups.into_sorted(), doubts: open }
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

    fn join(&mut self, one: usize, other: usize) {
        let (one, other) = (self.root(one), self.root(other));
        let (low, high) = (one.min(other), one.max(other));
        self.0[high] = low;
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

struct Resolver<'f> {
    faces: &'f [Face],
    groups: UnionFind,
    /// With whether it stands while its faces are one device, or while they are several.
    doubts: Vec<(ReviewCase, bool)>,
    /// Print controllers, each with the faces that can be its engine.
    controllers: Vec<(usize, Vec<usize>)>,
}

impl Resolver<'_> {
    fn usable_key<'k>(&self, n: usize, key: &'k Option<String>) -> Option<&'k str> {
        key.as_deref().filter(|key| !self.faces[n].common.iter().any(|common| common == key))
    }

    /// Faces by a key that counts.
    fn index(&self, of: impl Fn(&Face) -> &Option<String>) -> BTreeMap<String, Vec<usize>> {
        let mut index: BTreeMap<String, Vec<usize>> = BTreeMap::new();
        for (n, face) in self.faces.iter().enumerate() {
            if let Some(key) = self.usable_key(n, of(face)) {
                index.entry(key.to_owned()).or_default().push(n);
            }
        }
        index
    }

    /// Links faces with the same serial. Returns which faces have a usable one.
    fn link_by_serial(&mut self) -> Vec<bool> {
        let mut counts = vec![false; self.faces.len()];
        for (key, mut members) in self.index(Face::effective_serial) {
            let controllers = controller::take_controllers(self.faces, &mut members);
            controllers.iter().for_each(|(n, _)| counts[*n] = true);
            self.controllers.extend(controllers);
            let makers: BTreeSet<&str> =
                members.iter().filter_map(|n| self.faces[*n].vendor.as_deref()).collect();
            // Whoever tells no maker is of the only one that is known.
            let only = (makers.len() == 1).then(|| makers.iter().next().copied()).flatten();
            let mut each: BTreeMap<Option<&str>, Vec<usize>> = BTreeMap::new();
            for n in &members {
                each.entry(self.faces[*n].vendor.as_deref().or(only)).or_default().push(*n);
            }
            for of_maker in each.into_values() {
                match self.count_machines(&of_maker) {
                    MachineCount::One { doubtful } => {
                        of_maker.iter().for_each(|n| counts[*n] = true);
                        self.groups.join_all(&of_maker);
                        if doubtful {
                            self.doubts.push((two_cards_case(&key, of_maker), true));
                        }
                    }
                    MachineCount::Several(why) => {
                        self.doubts.push((shared_serial_case(&key, why, of_maker), false))
                    }
                }
            }
        }
        counts
    }

    /// Links each print controller to its press, unless several machines can be that.
    fn link_controllers(&mut self) {
        for (controller, engines) in std::mem::take(&mut self.controllers) {
            let presses: BTreeSet<usize> = engines.iter().map(|n| self.groups.root(*n)).collect();
            if let (1, Some(press)) = (presses.len(), presses.first()) {
                self.groups.join(controller, *press);
            }
        }
    }

    /// Links faces without a usable serial to the device of their MAC address.
    fn link_by_mac(&mut self, serials: &[bool]) {
        for (key, members) in self.index(|face| &face.mac) {
            let (known, rest): (Vec<usize>, Vec<usize>) = members.iter().partition(|n| serials[**n]);
            self.groups.join_all(&rest);
            // A maker is guessed where a device does not tell it, and renamed.
            for (place, n) in known.iter().enumerate() {
                for other in &known[..place] {
                    if self.show_one_serial(*other, *n) {
                        self.groups.join(*other, *n);
                    }
                }
            }
            let owners: BTreeSet<usize> = known.iter().map(|n| self.groups.root(*n)).collect();
            match (owners.len(), rest.first()) {
                (0, _) | (1, None) => {}
                (1, Some(first)) => known.iter().for_each(|n| self.groups.join(*n, *first)),
                _ => self.doubts.push((moved_card_case(&key, members), false)),
            }
        }
    }

    /// Whether two faces of one card tell one serial number. Firmware, a page or another object of the device may leave out
    /// what stands in front of it.
    fn show_one_serial(&self, one: usize, other: usize) -> bool {
        let (Some(one), Some(other)) =
            (self.faces[one].effective_serial(), self.faces[other].effective_serial())
        else {
            return false;
        };
        let [one, other] = [one, other].map(|key| value(key));
        let (short, long) = if one.len() < other.len() { (one, other) } else { (other, one) };
        let ends = short.len() >= MIN_SERIAL_SUFFIX_LEN;
        short == long || (ends && long.ends_with(short))
    }

    /// Links faces that neither serial nor MAC address identifies to the device of their engine ID.
    fn link_by_engine(&mut self, serials: &[bool]) {
        let mut engines = self.index(|face| &face.engine);
        engines.retain(|_, members| {
            !self.seen_at_several_addresses(members)
                && matches!(self.count_machines(members), MachineCount::One { .. })
        });
        // What holds a serial already is not joined by an engine.
        let held: Vec<usize> = (0..self.faces.len()).filter(|n| serials[*n]).collect();
        let held: BTreeSet<usize> = held.into_iter().map(|n| self.groups.root(n)).collect();
        for members in engines.values() {
            let free: Vec<usize> =
                members.iter().copied().filter(|n| !held.contains(&self.groups.root(*n))).collect();
            self.groups.join_all(&free);
        }
        let mut owners: BTreeMap<usize, BTreeSet<usize>> = BTreeMap::new();
        for members in engines.values() {
            let roots: BTreeSet<usize> = members.iter().map(|n| self.groups.root(*n)).collect();
            for free in roots.difference(&held) {
                owners.entry(*free).or_default().extend(roots.intersection(&held));
            }
        }
        for (free, owners) in owners {
            if let (1, Some(owner)) = (owners.len(), owners.first()) {
                self.groups.join(free, *owner);
            }
        }
    }

    /// Whether faces that show only this engine ID were at different addresses at the same time. Counters are
    /// ignored, because two new devices of one model have similar counts.
    fn seen_at_several_addresses(&self, members: &[usize]) -> bool {
        let faces = members.iter().map(|n| &self.faces[*n]);
        let alone: Vec<&Face> = faces.filter(|face| face.serial.is_none() && face.mac.is_none()).collect();
        let beside = |one: &Face, other: &Face| {
            one.address_key != other.address_key
                && periods_overlap(one.seen, other.seen, CONCURRENT_WINDOW_MS)
        };
        alone.iter().enumerate().any(|(n, one)| alone[n + 1..].iter().any(|other| beside(one, other)))
    }

    /// Whether the faces that share a key can belong to one machine.
    fn count_machines(&self, members: &[usize]) -> MachineCount {
        let mut cards: BTreeMap<&str, CardHistory> = BTreeMap::new();
        for n in members {
            let face = &self.faces[*n];
            // An engine without a card stands for a card of its own.
            let alone = face.serial.is_none().then_some(&face.key);
            if let Some(card) = face.mac.as_ref().or(alone) {
                cards.entry(card).and_modify(|card| card.add(face)).or_insert_with(|| CardHistory::of(face));
            }
        }
        let cards: Vec<CardHistory> = cards.into_values().collect();
        let mut doubtful = false;
        for (n, one) in cards.iter().enumerate() {
            for other in &cards[n + 1..] {
                if !one.may_be_of_model(other) {
                    return MachineCount::Several(message::models_differ());
                }
                if one.counters_diverge(other) {
                    return MachineCount::Several(message::counters_differ());
                }
                let is_told = one.total.is_some() && other.total.is_some();
                doubtful |= !is_told && periods_overlap(one.seen, other.seen, CONCURRENT_WINDOW_MS);
            }
        }
        let most = cards
            .iter()
            .map(|card| cards.iter().filter(|other| other.was_present_at(card.seen.0)).count())
            .max();
        if most.unwrap_or(0) > MAX_CONCURRENT_CARDS {
            return MachineCount::Several(message::too_many_cards());
        }
        MachineCount::One { doubtful }
    }
}

enum MachineCount {
    One { doubtful: bool },
    Several(SiteMessage),
}

/// What one network card has reported under one evidence key.
struct CardHistory {
    model: String,
    models: Vec<String>,
    seen: (u64, u64),
    total: Option<(u64, u64)>,
    months: Vec<CounterRange>,
}

impl CardHistory {
    fn of(face: &Face) -> Self {
        let (model, models, months) = (face.model.clone(), face.models.clone(), face.months.clone());
        CardHistory { model, models, seen: face.seen, total: face.total, months }
    }

    fn add(&mut self, face: &Face) {
        // The longest way to write it, and the first in order, so that no order of faces matters.
        if (face.model.len(), &self.model) > (self.model.len(), &face.model) {
            self.model.clone_from(&face.model);
        }
        self.models.extend(face.models.iter().cloned());
        self.months.extend(&face.months);
        self.seen = (self.seen.0.min(face.seen.0), self.seen.1.max(face.seen.1));
        self.total = match (self.total, face.total) {
            (Some(one), Some(other)) => Some((one.0.min(other.0), one.1.max(other.1))),
            (one, other) => one.or(other),
        };
    }

    /// Whether the two cards' counters diverged while both were present, over their lifetimes or in any
    /// month.
    fn counters_diverge(&self, other: &CardHistory) -> bool {
        let life = |card: &CardHistory| card.total.map(|total| CounterRange { seen: card.seen, total });
        let lives_are = life(self).zip(life(other)).is_some_and(|(one, other)| one.diverges_from(&other));
        lives_are || self.months.iter().any(|one| other.months.iter().any(|other| one.diverges_from(other)))
    }

    fn names(&self) -> impl Iterator<Item = &String> {
        self.models.iter().chain([&self.model])
    }

    /// Whether both were ever called alike: firmware renames a device, and a card that was replaced keeps the old name.
    fn may_be_of_model(&self, other: &CardHistory) -> bool {
        self.names().any(|name| other.names().any(|its| models_agree(name, its)))
    }

    fn was_present_at(&self, at_ms: u64) -> bool {
        self.seen.0.saturating_sub(CONCURRENT_WINDOW_MS) <= at_ms
            && at_ms <= self.seen.1.saturating_add(CONCURRENT_WINDOW_MS)
    }
}

/// Whether two periods overlap, or are at most `slack_ms` apart.
fn periods_overlap(one: (u64, u64), other: (u64, u64), slack_ms: u64) -> bool {
    one.0 <= other.1.saturating_add(slack_ms) && other.0 <= one.1.saturating_add(slack_ms)
}

/// What lies between two ranges; 0 where they touch.
fn gap(one: (u64, u64), other: (u64, u64)) -> u64 {
    one.0.saturating_sub(other.1).max(other.0.saturating_sub(one.1))
}

fn apply_decisions(faces: &[Face], groups: &mut UnionFind, decisions: &[IdentityDecision]) {
    for decision in decisions {
        match decision {
            IdentityDecision::Same(one, other) => {
                let place = |key: &String| faces.iter().position(|face| face.key == *key);
                if let (Some(one), Some(other)) = (place(one), place(other)) {
                    groups.join(one, other);
                }
            }
            IdentityDecision::Apart(of, keys) => {
                let shows = |face: &Face| keys.iter().any(|key| face.shows(key));
                let mut parted = UnionFind::new(faces.len());
                for members in std::mem::replace(groups, UnionFind::new(0)).into_sorted() {
                    let meant = members.iter().any(|n| faces[*n].key == *of);
                    let (with, without): (Vec<usize>, Vec<usize>) =
                        members.into_iter().partition(|n| meant && shows(&faces[*n]));
                    parted.join_all(&with);
                    parted.join_all(&without);
                }
                *groups = parted;
            }
            IdentityDecision::Settled(_) => {}
        }
    }
}

impl Face {
    fn effective_serial(&self) -> &Option<String> {
        if self.corrected_serial.is_some() { &self.corrected_serial } else { &self.serial }
    }

    /// Whether it shows this key, or is it.
    pub fn shows(&self, key: &str) -> bool {
        let keys = [Some(&self.key), self.serial.as_ref(), self.mac.as_ref(), self.engine.as_ref()];
        keys.into_iter().flatten().any(|own| own == key)
    }
}

fn value(key: &str) -> &str {
    key.split_once(':').map_or(key, |(_, value)| value)
}

fn shared_serial_case(key: &str, why: SiteMessage, faces: Vec<usize>) -> ReviewCase {
    let what = message::serial_shared(value(key));
    ReviewCase { id: format!("shared/{key}"), what, why, faces }
}

fn two_cards_case(key: &str, faces: Vec<usize>) -> ReviewCase {
    let what = message::serial_on_two_cards(value(key));
    let why = message::wired_and_wireless();
    ReviewCase { id: format!("cards/{key}"), what, why, faces }
}

fn moved_card_case(key: &str, faces: Vec<usize>) -> ReviewCase {
    let what = message::card_with_several_serials(value(key));
    let why = message::card_moved();
    ReviewCase { id: format!("moved/{key}"), what, why, faces }
}

#[cfg(test)]
mod tests;
