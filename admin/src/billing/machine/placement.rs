//! Placements: which sources are one machine, and at which of them it is billed at each time. No I/O.
//!
//! The *holder* is the source at which a machine is billed. It stays the holder while it reads the machine. A
//! *silence* is the time between two of its meters, or after its last one. Another source takes over with meters that
//! fall into a silence and continue the holder's meters. A source whose meters contradict the holder's is another
//! machine.
//!
//! Invariant: a meter typed by a user who has only some customers neither takes a managed machine from another
//! customer, nor keeps it from one.
//!
//! Invariant: the result depends on the meters, and not on the order in which sites deliver them.

use quire_proto::store::Tally;
use serde::Deserialize;

use crate::billing::typed_input::{DEFAULT_PAGES_PER_DAY, is_unusual};
use crate::equipment::terms::{ContractState, ContractTerms};
use crate::model::period::DAY_MS;
use crate::model::tally::{TOTAL, stand_of};
use crate::model::{CustomerKey, SiteKey};
use crate::secret;

const HOUR_MS: u64 = DAY_MS / 24;
/// Readings at two sites within this time mean that both reach the machine. Their clocks may differ by as much.
const MIN_TRAVEL_MS: u64 = HOUR_MS / 6;
/// Pages by which two such readings may be out of order.
const SKEW_PAGES: u64 = 100;
/// The holder's silence after which an observer of the same customer takes over, or a source with a reset counter.
const FAILOVER_MS: u64 = 3 * HOUR_MS;
/// The holder's silence after which a source of another customer takes over.
const CUSTOMER_CHANGE_MS: u64 = 12 * HOUR_MS;
/// A machine that returns sooner from another site of its customer has not moved.
const MIN_STAY_MS: u64 = 3 * DAY_MS;
/// An observer that has not read the machine for this long no longer reaches it.
const OBSERVER_TIMEOUT_MS: u64 = 35 * DAY_MS;
/// A meter continues an earlier one if it is higher by at most this, plus [`MAX_PAGES_PER_DAY`].
const MAX_PAGES: u64 = 10_000;
const MAX_PAGES_PER_DAY: u64 = 5_000;

/// A source's role for its machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SourceRole {
    Holder,
    /// The machine went elsewhere.
    Former,
    /// It reads the machine while that is billed elsewhere.
    Observer,
}

/// Who pays the pages between the last meter of one placement and the first of the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, utoipa::ToSchema, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum GapPayer {
    /// They stay listed as an open billing check
    Undecided,
    /// The site that the machine left
    Earlier,
    /// The site that it came to
    Later,
    /// They are not billed
    Neither,
}

/// A source's machine and role from the time of a meter on.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct MachinePlacement {
    pub(crate) machine: String,
    pub(crate) role: SourceRole,
    /// The key of the source that the machine came from, went to, or is billed at.
    pub(crate) other: Option<i64>,
    /// The meter with which the placement begins.
    pub(crate) meter: Tally,
    /// The meter before that, from which the pages in between count.
    pub(crate) previous: Tally,
    pub(crate) payer: GapPayer,
}

/// Where a meter comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MeterOrigin {
    Read,
    Typed,
    /// Typed by a user who has only some customers.
    Claim,
    /// The second meter of a [`RecordedMove`].
    Arrival,
}

/// The values that a source showed at one time.
#[derive(Clone, Debug)]
pub(super) struct SourceMeter {
    pub(super) tally: Tally,
    pub(super) origin: MeterOrigin,
}

/// A move that a user recorded: the same meter, typed at the site that the machine left and at the one that it came to.
///
/// Their times are consecutive. That orders them, lets no reading come between them, and identifies the pair in stored meters.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecordedMove {
    pub(crate) departure_ms: u64,
    pub(crate) arrival_ms: u64,
}

impl RecordedMove {
    pub(crate) fn departing_at(departure_ms: u64) -> Self {
        RecordedMove { departure_ms, arrival_ms: departure_ms + 1 }
    }

    /// The latest move that is complete before a time.
    pub(crate) fn before(at_ms: u64) -> Self {
        let arrival_ms = at_ms.saturating_sub(1);
        Self::departing_at(arrival_ms.saturating_sub(1))
    }

    fn is_pair(departure: &Tally, arrival: &Tally) -> bool {
        Self::departing_at(departure.at_ms).arrival_ms == arrival.at_ms
    }
}

/// A source with all input for its placements.
#[derive(Clone, Debug, Default)]
pub(super) struct MachineSource {
    /// Lower for a source that the Web Admin knew earlier.
    pub(super) key: i64,
    pub(super) own_machine: String,
    pub(super) customer: CustomerKey,
    /// The site's folded name.
    pub(super) site: String,
    pub(super) site_key: SiteKey,
    /// When the source's cluster was replaced; 0 if it was not. With `site_key`, it identifies the cluster.
    pub(super) replaced_at_ms: i64,
    /// Folded; empty if unknown.
    pub(super) make: String,
    pub(super) model: String,
    pub(super) has_serial: bool,
    /// When it left its site's reports.
    pub(super) expired_ms: Option<u64>,
    pub(super) is_revoked: bool,
    /// The pages up to its first meter were billed before there were machines.
    pub(super) is_billed: bool,
    /// If empty, it takes those of the machine that it joins.
    pub(super) terms: ContractTerms,
    /// In time order.
    pub(super) meters: Vec<SourceMeter>,
    pub(super) placements: Vec<MachinePlacement>,
}

impl MachineSource {
    pub(super) fn machine(&self) -> &str {
        self.placements.last().map_or(&self.own_machine, |last| &last.machine)
    }

    pub(super) fn role(&self) -> SourceRole {
        self.placements.last().map_or(SourceRole::Holder, |last| last.role)
    }

    fn is_managed(&self, at_ms: u64) -> bool {
        self.terms.at(at_ms) == ContractState::Managed
    }

    fn is_same_site(&self, other: &Self) -> bool {
        self.customer == other.customer && self.site == other.site
    }

    /// Whether make, model and site allow two sources to be one machine. Devices that one cluster listed at the same time are two
    /// machines, because the cluster knows more about them.
    fn may_be_same_machine(&self, other: &Self) -> bool {
        let matches = |one: &str, other: &str| one.ends_with(other) || other.ends_with(one);
        let is_same_model = matches(&self.make, &other.make) && matches(&self.model, &other.model);
        let is_recognisable = self.has_serial || self.is_same_site(other);

        let is_same_cluster = self.site_key == other.site_key && self.replaced_at_ms == other.replaced_at_ms;
        let appeared_later =
            other.expired_ms.is_some_and(|expired_ms| self.meters_until(expired_ms).is_empty());

        is_same_model && is_recognisable && (!is_same_cluster || appeared_later)
    }

    fn meters_until(&self, at_ms: u64) -> &[SourceMeter] {
        &self.meters[..self.meters.partition_point(|meter| meter.tally.at_ms <= at_ms)]
    }
}

/// An id that is the same whenever it is derived from the same text.
pub(crate) fn derived_id(text: &str) -> String {
    data_encoding::BASE32_DNSSEC.encode(&secret::sha256(text.as_bytes())[..10])
}

/// By how much the total of a meter is above that of an earlier one.
pub(crate) fn pages_between(earlier: &Tally, later: &Tally) -> u64 {
    stand_of(earlier, TOTAL)
        .zip(stand_of(later, TOTAL))
        .map_or(0, |(from, to)| to.value.saturating_sub(from.value))
}

/// Whether none of total, mono and colour fell.
pub(crate) fn rises(earlier: &Tally, later: &Tally) -> bool {
    let slack = if earlier.at_ms.abs_diff(later.at_ms) < MIN_TRAVEL_MS { SKEW_PAGES } else { 0 };
    let mut both = (0..3).filter_map(|counter| stand_of(earlier, counter).zip(stand_of(later, counter)));
    both.all(|(from, to)| from.value <= to.value.saturating_add(slack) && from.unit == to.unit)
}

/// Whether no counter fell, and the total rose by no more than a machine can print in that time.
fn continues(earlier: &Tally, later: &Tally) -> bool {
    let hours = later.at_ms.saturating_sub(earlier.at_ms) / HOUR_MS;
    rises(earlier, later) && pages_between(earlier, later) <= MAX_PAGES + hours * MAX_PAGES_PER_DAY / 24
}

/// A meter of a source that is not the holder, and the holder's silence into which it falls.
struct Sighting<'a> {
    holder: &'a MachineSource,
    source: &'a MachineSource,
    /// The position of `meter` among the source's meters.
    index: usize,
    meter: &'a Tally,
    /// The source's last meter in this silence.
    last: &'a Tally,
    /// The holder's meters around the silence.
    before: &'a Tally,
    after: Option<&'a Tally>,
    before_origin: MeterOrigin,
}

impl<'a> Sighting<'a> {
    fn new(holder: &'a MachineSource, source: &'a MachineSource, index: usize) -> Option<Self> {
        let meter = &source.meters.get(index)?.tally;

        // The holder's claims do not count against a source of another customer, unless they precede that source's first meter or
        // are part of a recorded move.
        let counts = |held: &&SourceMeter| {
            held.origin != MeterOrigin::Claim
                || holder.customer == source.customer
                || held.tally.at_ms < source.meters[0].tally.at_ms
                || RecordedMove::is_pair(&held.tally, meter)
        };
        let earlier = holder.meters_until(meter.at_ms);
        let before = earlier.iter().rfind(counts)?;
        let after = holder.meters[earlier.len()..].iter().find(counts).map(|after| &after.tally);

        let end_ms =
            after.map_or(u64::MAX, |after| after.at_ms.saturating_sub(MIN_TRAVEL_MS)).max(meter.at_ms);
        let last = &source.meters_until(end_ms).last()?.tally;

        Some(Sighting {
            holder,
            source,
            index,
            meter,
            last,
            before: &before.tally,
            after,
            before_origin: before.origin,
        })
    }

    fn is_same_customer(&self) -> bool {
        self.holder.customer == self.source.customer
    }

    fn origin(&self) -> MeterOrigin {
        self.source.meters[self.index].origin
    }

    /// The source's meter before this one.
    fn own_previous(&self) -> Option<&'a Tally> {
        self.source.meters[..self.index].last().map(|meter| &meter.tally)
    }

    /// Whether the source is an observer that still reaches the machine.
    fn is_observer(&self) -> bool {
        self.source.role() == SourceRole::Observer
            && self.own_previous().is_some_and(|own| self.before.at_ms < own.at_ms + OBSERVER_TIMEOUT_MS)
    }

    /// Whether the meter continues the holder's. Within a customer, the holder's last reading suffices: a typed meter may be too high.
    fn continues_holder(&self) -> bool {
        let earlier = self.holder.meters_until(self.meter.at_ms);
        let last_read = earlier.iter().rfind(|meter| meter.origin == MeterOrigin::Read);

        continues(self.before, self.meter)
            || (self.is_same_customer() && last_read.is_some_and(|read| continues(&read.tally, self.meter)))
    }

    /// Whether the holder's next meter continues the source's, and the source does not go on counting below that.
    fn is_continued_by_holder(&self) -> bool {
        let Some(after) = self.after else { return true };

        let next = self.source.meters.get(self.source.meters_until(after.at_ms).len());
        let counts_on_below =
            next.is_some_and(|next| rises(self.last, &next.tally) && !rises(after, &next.tally));
        rises(self.last, after) && !counts_on_below
    }

    /// Whether the source's meters fit between the holder's meters around the silence.
    fn fits(&self) -> bool {
        self.continues_holder() && self.is_continued_by_holder()
    }

    fn is_same_machine(&self) -> bool {
        if self.fits() || (self.source.has_serial && self.source.is_same_site(self.holder)) {
            return true;
        }

        let was_reset = self.after.is_some_and(|after| !rises(self.before, after));
        if self.is_observer() {
            // One reading may be wrong, so the next one decides.
            return was_reset
                || Sighting::new(self.holder, self.source, self.index + 1).is_some_and(|next| next.fits());
        }

        // The machine may have got another board on its way back or, within a customer, on its way here.
        let was_reset_on_way_back = was_reset && self.continues_holder();
        let was_reset_on_way_here =
            self.is_same_customer() && (self.after.is_none() || (was_reset && self.is_continued_by_holder()));
        self.meter.at_ms - self.before.at_ms >= FAILOVER_MS
            && (was_reset_on_way_back || was_reset_on_way_here)
    }

    /// Whether the holder's silence shows that the machine is here now.
    fn has_moved(&self) -> bool {
        let silence_ms = self.last.at_ms - self.before.at_ms;
        if self.after.is_none() && self.holder.is_revoked {
            return true;
        }

        if self.is_same_customer() {
            let min_silence_ms = if self.is_observer() { FAILOVER_MS } else { MIN_TRAVEL_MS };
            return silence_ms >= min_silence_ms
                && self.after.is_none_or(|after| after.at_ms - self.meter.at_ms > MIN_STAY_MS);
        }

        // If the holder reads the machine again later, this source's meters must also show pages.
        let shows_pages = self.last.stands != self.meter.stands || pages_between(self.before, self.meter) > 0;
        !self.is_observer()
            && silence_ms >= CUSTOMER_CHANGE_MS
            && self.after.is_none_or(|after| after.at_ms - self.last.at_ms >= MIN_TRAVEL_MS && shows_pages)
    }

    fn is_managed_at_holder(&self) -> bool {
        self.holder.is_managed(self.meter.at_ms)
    }

    /// A source without terms inherits those of a holder of the same customer.
    fn is_managed_at_source(&self) -> bool {
        let inherits = self.source.terms.0.is_empty() && self.is_same_customer();
        if inherits { self.is_managed_at_holder() } else { self.source.is_managed(self.meter.at_ms) }
    }

    /// Whether a user recorded the machine's arrival with this meter. From another customer, the departure must be recorded too.
    fn is_arrival(&self) -> bool {
        self.origin() == MeterOrigin::Arrival
            && (self.is_same_customer() || RecordedMove::is_pair(self.before, self.meter))
    }

    /// Whether the source becomes the holder with this meter.
    fn takes_over(&self) -> bool {
        let was_managed = self.is_managed_at_holder();
        let is_managed = self.is_managed_at_source();

        let is_placed_now =
            self.holder.placements.last().is_some_and(|last| last.meter.at_ms == self.meter.at_ms);
        let is_claim = matches!(self.origin(), MeterOrigin::Claim | MeterOrigin::Arrival)
            && !self.is_arrival()
            && !self.is_same_customer()
            && was_managed;
        if is_placed_now || is_claim {
            return false;
        }

        // A newer source cannot take a machine off the bill of a site that still reads it.
        let wins_as_older =
            self.source.key < self.holder.key && (self.index == 0 || !self.is_same_customer());
        let has_priority = is_managed && (!was_managed || wins_as_older);
        let has_moved = self.has_moved() && (is_managed || !was_managed || !self.is_observer());

        self.is_arrival() || has_priority || has_moved
    }

    /// The later one of the holder's last managed meter and the source's previous meter.
    fn last_billed_meter(&self) -> &'a Tally {
        let held = self.holder.meters_until(self.meter.at_ms);
        let billed = held.iter().map(|meter| &meter.tally).rfind(|meter| self.holder.is_managed(meter.at_ms));

        billed.into_iter().chain(self.own_previous()).max_by_key(|meter| meter.at_ms).unwrap_or(self.before)
    }

    /// The source's placement with the holder's machine.
    fn placement(&self) -> MachinePlacement {
        let placement = |role: SourceRole, previous: &Tally, payer: GapPayer| MachinePlacement {
            machine: self.holder.machine().to_owned(),
            role,
            other: Some(self.holder.key),
            meter: self.meter.clone(),
            previous: previous.clone(),
            payer,
        };

        if !self.takes_over() {
            return placement(SourceRole::Observer, self.before, GapPayer::Neither);
        }
        if self.source.is_billed && self.index == 0 {
            return placement(SourceRole::Holder, self.before, GapPayer::Neither);
        }

        let is_managed = self.is_managed_at_source();
        if self.is_observer() && is_managed && !self.is_managed_at_holder() && !self.is_arrival() {
            // What the holder read since its contract ended is on no bill.
            let previous = self.last_billed_meter();
            let payer = if continues(previous, self.meter) { GapPayer::Later } else { GapPayer::Neither };
            return placement(SourceRole::Holder, previous, payer);
        }

        placement(SourceRole::Holder, self.before, self.gap_payer(is_managed))
    }

    /// Who pays the pages between the holder's last meter and this one.
    fn gap_payer(&self, is_managed: bool) -> GapPayer {
        let state = self.holder.terms.at(self.meter.at_ms);
        let has_pages = rises(self.before, self.meter) && pages_between(self.before, self.meter) > 0;

        // A digit that a typed meter lacks would pass for printed pages.
        let usual = (self.meter.at_ms - self.before.at_ms).div_ceil(DAY_MS) * DEFAULT_PAGES_PER_DAY;
        let is_doubtful = self.before_origin != MeterOrigin::Read
            && is_unusual(pages_between(self.before, self.meter), usual);

        if self.is_same_customer()
            && self.continues_holder()
            && state != ContractState::Removed
            && !is_doubtful
        {
            GapPayer::Later
        } else if has_pages && (is_managed || state != ContractState::Unmanaged) {
            GapPayer::Undecided
        } else {
            GapPayer::Neither
        }
    }
}

/// The placement of a source that turns out to be a machine of its own. What it printed as an observer is billed now.
fn separate(source: &MachineSource, index: usize) -> Option<MachinePlacement> {
    let last = source.placements.last()?;
    let meter = &source.meters[index].tally;

    let is_recent = meter.at_ms - last.meter.at_ms < OBSERVER_TIMEOUT_MS;
    let previous = if is_recent { &last.meter } else { &source.meters[index.saturating_sub(1)].tally };
    let is_unbilled = last.role == SourceRole::Observer && continues(previous, meter);

    Some(MachinePlacement {
        machine: derived_id(&format!("{} {}", source.own_machine, meter.at_ms)),
        role: SourceRole::Holder,
        other: None,
        meter: meter.clone(),
        previous: previous.clone(),
        payer: if is_unbilled { GapPayer::Later } else { GapPayer::Neither },
    })
}

/// The placement that meter `index` of source `n` begins, if any. `started` marks the sources that had a meter before.
fn next_placement(
    sources: &[MachineSource],
    started: &[bool],
    n: usize,
    index: usize,
) -> Option<MachinePlacement> {
    let source = &sources[n];
    let others = || {
        let started_sources =
            sources.iter().zip(started).filter(|(_, has_started)| **has_started).map(|(other, _)| other);
        started_sources.filter(|other| other.key != source.key)
    };
    let sightings = || {
        others()
            .filter(|other| other.role() == SourceRole::Holder)
            .filter_map(|holder| Sighting::new(holder, source, index))
    };

    // A recorded move names the machine.
    if source.meters[index].origin == MeterOrigin::Arrival
        && let Some(moved) =
            sightings().find(|sighting| RecordedMove::is_pair(sighting.before, sighting.meter))
    {
        return Some(moved.placement());
    }

    // With its first meter, a source joins the machine that fits best.
    if !started[n] {
        let may_join = |machine: &str| {
            others().all(|other| other.machine() != machine || source.may_be_same_machine(other))
        };
        let candidates =
            sightings().filter(|sighting| may_join(sighting.holder.machine()) && sighting.is_same_machine());
        let best = candidates.min_by_key(|sighting| {
            (!sighting.fits(), !sighting.is_same_customer(), pages_between(sighting.before, sighting.meter))
        });
        return best.map(|sighting| sighting.placement());
    }

    if source.role() == SourceRole::Holder {
        return None;
    }
    match sightings()
        .find(|sighting| sighting.holder.machine() == source.machine())
        .filter(Sighting::is_same_machine)
    {
        Some(sighting) => Some(sighting.placement()).filter(|placement| placement.role != source.role()),
        None => separate(source, index),
    }
}

/// Derives the placements after `since_ms` again, for sources that may be one machine. Each source needs all its
/// meters after that time, and its last one before. Users' decisions about unread pages are kept.
pub(super) fn place(sources: &mut [MachineSource], since_ms: u64) {
    let mut replaced: Vec<MachinePlacement> = Vec::new();
    let mut started = Vec::new();
    // The meters to go through, each as its time, its source and its index there.
    let mut events = Vec::new();
    for (n, source) in sources.iter_mut().enumerate() {
        let kept = source.placements.partition_point(|placement| placement.meter.at_ms <= since_ms);
        replaced
            .extend(source.placements.drain(kept..).filter(|placement| placement.role == SourceRole::Holder));

        let earlier = source.meters_until(since_ms).len();
        started.push(earlier > 0);
        events
            .extend((earlier..source.meters.len()).map(|index| (source.meters[index].tally.at_ms, n, index)));
    }
    events.sort_unstable();

    for (at_ms, n, index) in events {
        let is_later = sources[n].placements.last().is_none_or(|last| last.meter.at_ms < at_ms);
        let next = if is_later { next_placement(sources, &started, n, index) } else { None };
        started[n] = true;
        let Some(mut next) = next else { continue };

        if let Some(holder) = sources.iter().position(|source| Some(source.key) == next.other) {
            if next.payer == GapPayer::Undecided
                && let Some(decided) =
                    replaced.iter().find(|old| old.meter.at_ms == at_ms && old.other == next.other)
            {
                next.payer = decided.payer;
            }
            if sources[n].terms.0.is_empty() {
                sources[n].terms = inherited_terms(&sources[holder], &sources[n]);
            }
            if next.role == SourceRole::Holder {
                let left = MachinePlacement {
                    role: SourceRole::Former,
                    other: Some(sources[n].key),
                    ..next.clone()
                };
                sources[holder].placements.push(left);
            }
        }
        sources[n].placements.push(next);
    }
}

/// A contract follows the machine within its customer. A removal holds for one site.
fn inherited_terms(holder: &MachineSource, source: &MachineSource) -> ContractTerms {
    let mut terms = if holder.customer == source.customer { holder.terms.0.clone() } else { Vec::new() };
    terms.retain(|(_, state)| *state != ContractState::Removed || source.is_same_site(holder));
    ContractTerms(if terms.is_empty() { vec![(0, ContractState::Managed)] } else { terms })
}
