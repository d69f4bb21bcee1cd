//! A printer's habit: the hours of the week in which it is usually silent, by its earlier absences.
//!
//! All hours are those of UTC, so no setting needs to be right. The margin around an absence covers daylight saving.

use std::ops::Range;

use quire_proto::id::Millis;
use quire_proto::store::{Absence, DeviceRow, PrinterSilence};

use super::cause::{self, Cause};
use crate::calendar::hours::WorkingHours;
use crate::store::rows::DAY_MS;
use crate::version::VERSION_18;

pub(super) const MINUTE_MS: u64 = 60_000;
pub(crate) const HOUR_MS: u64 = 60 * MINUTE_MS;
const WEEK_HOURS: u64 = 7 * 24;
const WEEK_MS: u64 = 7 * DAY_MS;
/// Hours of the week count from Thursday, 00:00, as Unix time does.
const SATURDAY: u64 = 2 * 24;
const WEEKEND: Range<u64> = SATURDAY..SATURDAY + 48;
/// Every weekend of the world has an hour between Saturday, 18:00 and Sunday, 06:00.
const WEEKEND_CORE: Range<u64> = SATURDAY + 18..SATURDAY + 30;

/// A shorter absence marks no hours.
const MIN_ABSENCE_MS: u64 = 2 * HOUR_MS;
const MAX_NIGHT_MS: u64 = 20 * HOUR_MS;
/// With daily reads, the retry that ends a weekend's silence comes 82 hours after its first miss.
const MAX_WEEKEND_MS: u64 = 83 * HOUR_MS;
const MARGIN_HOURS: u64 = 1;
/// The time in which the next night or weekend follows, also with a holiday in between.
const NIGHT_RECURS_MS: u64 = WEEK_MS;
const WEEKEND_RECURS_MS: u64 = 3 * WEEK_MS;

/// A row keeps the nights of two weeks, and the longer absences of six.
const MAX_NIGHTS: usize = 10;
const MAX_LONGER_ABSENCES: usize = 8;
const MEMORY_MS: u64 = 6 * WEEK_MS;

/// A printer with a shorter day has no hours in which to expect it.
const MIN_DAY_HOURS: u64 = 2;
/// The usual silence of such a printer, and of one that is away for days more often than not.
const IRREGULAR_SILENCE_MS: u64 = WEEK_MS;
const RARELY_USED_SILENCE_MS: u64 = 3 * WEEK_MS;

/// A printer that has been on for this long does not become rarely used by one absence.
const REGULAR_USE_MS: u64 = 3 * DAY_MS;

/// The leader opens an alert, whatever the cause, once a printer has been silent on this many days on which it usually answers.
pub const SILENT_DAYS: f64 = 3.0;

/// A set of hours of the week.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WeekHours([bool; WEEK_HOURS as usize]);

impl WeekHours {
    /// The hours of the week before `now` in which no printer is read.
    pub fn outside(hours: &WorkingHours, now: Millis) -> WeekHours {
        let mut outside = WeekHours([false; WEEK_HOURS as usize]);
        let this_hour = now.0 / HOUR_MS;
        for hour in this_hour.saturating_sub(WEEK_HOURS)..this_hour {
            if !hours.contains(Millis(hour * HOUR_MS + HOUR_MS / 2)) {
                outside.insert(hour);
            }
        }
        outside
    }

    /// `hour` may count from any Thursday.
    fn contains(&self, hour: u64) -> bool {
        self.0[(hour % WEEK_HOURS) as usize]
    }

    fn insert(&mut self, hour: u64) {
        self.0[(hour % WEEK_HOURS) as usize] = true;
    }

    /// Adds the hours that the absences cover in each period. One outage must not become a habit: among several absences an hour
    /// needs two, and one or two absences count only if the latest has ended after `recent_ms`.
    fn add_recurring(&mut self, absences: &[&Absence], period_hours: u64, recent_ms: u64) {
        let are_several = absences.len() > 2;
        if !are_several && absences.last().is_none_or(|latest| to_ms(latest) < recent_ms) {
            return;
        }

        let mut counts = [0u8; WEEK_HOURS as usize];
        for absence in absences {
            let first = (from_ms(absence) / HOUR_MS).saturating_sub(MARGIN_HOURS);
            let end = to_ms(absence).div_ceil(HOUR_MS) + MARGIN_HOURS;
            for hour in (first..end).take(period_hours as usize) {
                counts[(hour % period_hours) as usize] += 1;
            }
        }

        let needed = if are_several { 2 } else { 1 };
        let recurring = (0..WEEK_HOURS).filter(|hour| counts[(hour % period_hours) as usize] >= needed);
        recurring.for_each(|hour| self.insert(hour));
    }

    /// The most hours of one day that are not in the set.
    fn longest_day_outside(&self) -> u64 {
        let outside = |day: &[bool]| day.iter().filter(|is_in| !**is_in).count() as u64;
        self.0.chunks(24).map(outside).max().unwrap_or(0)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AbsenceKind {
    Night,
    Weekend,
    /// A holiday, a repair, or the time between two uses.
    Other,
    /// A fault, which hid the habit.
    Mended,
}

impl AbsenceKind {
    fn of(absence: &Absence) -> AbsenceKind {
        let mut hours = from_ms(absence) / HOUR_MS..to_ms(absence) / HOUR_MS;
        if has_any(absence, &[Cause::Credentials, Cause::Refused]) {
            AbsenceKind::Mended
        } else if length_ms(absence) <= MAX_NIGHT_MS {
            AbsenceKind::Night
        } else if length_ms(absence) <= MAX_WEEKEND_MS
            && hours.any(|hour| WEEKEND_CORE.contains(&(hour % WEEK_HOURS)))
        {
            AbsenceKind::Weekend
        } else {
            AbsenceKind::Other
        }
    }
}

fn from_ms(absence: &Absence) -> u64 {
    u64::from(absence.from_minute) * MINUTE_MS
}

fn length_ms(absence: &Absence) -> u64 {
    u64::from(absence.minutes) * MINUTE_MS
}

fn to_ms(absence: &Absence) -> u64 {
    from_ms(absence) + length_ms(absence)
}

fn has_any(absence: &Absence, causes: &[Cause]) -> bool {
    causes.iter().any(|cause| absence.causes & cause::bit(*cause) != 0)
}

/// How long an absence is remembered. The longest one does not count, so that a closure erases no habit.
fn memory_ms(absences: &[Absence], cluster_version: u32) -> u64 {
    let longest_ms = absences.iter().map(length_ms).max().unwrap_or(0);
    if cluster_version >= VERSION_18 && longest_ms > WEEK_MS { MEMORY_MS + longest_ms } else { MEMORY_MS }
}

/// The beginnings of the absences in which a printer has missed a working day or two.
pub(super) fn days_off(absences: &[Absence]) -> impl Iterator<Item = u64> {
    let is_day_off = |absence: &&Absence| {
        length_ms(absence) <= MAX_WEEKEND_MS && AbsenceKind::of(absence) == AbsenceKind::Other
    };
    absences.iter().filter(is_day_off).map(from_ms)
}

/// Adds an absence to a printer's row, unless it says nothing about a habit, and drops the oldest ones.
pub(super) fn remember(absences: &mut Vec<Absence>, time_ms: Range<u64>, causes: u32, cluster_version: u32) {
    let minutes = |ms: u64| u32::try_from(ms / MINUTE_MS).unwrap_or(u32::MAX);
    let duration_ms = time_ms.end.saturating_sub(time_ms.start);
    let absence = Absence { from_minute: minutes(time_ms.start), minutes: minutes(duration_ms), causes };

    let may_be_harmless = has_any(
        &absence,
        &[Cause::IgnoresSnmp, Cause::SnmpOff, Cause::NoRoute, Cause::Dropped, Cause::CutOff],
    );
    let is_telling = match AbsenceKind::of(&absence) {
        AbsenceKind::Mended => duration_ms > MAX_NIGHT_MS,
        _ => duration_ms >= MIN_ABSENCE_MS || may_be_harmless,
    };
    if !is_telling {
        return;
    }

    let memory_ms = memory_ms(absences, cluster_version);
    absences.retain(|earlier| to_ms(earlier) + memory_ms > time_ms.start);
    absences.push(absence);

    let is_night = |absence: &Absence| AbsenceKind::of(absence) == AbsenceKind::Night;
    let is_alike = |other: &Absence| is_night(other) == is_night(&absence);
    let limit = if is_night(&absence) { MAX_NIGHTS } else { MAX_LONGER_ABSENCES };
    if absences.iter().filter(|other| is_alike(other)).count() > limit
        && let Some(oldest) = absences.iter().position(is_alike)
    {
        absences.remove(oldest);
    }
}

/// The time from which a silence is compared with the habit. A printer that was behind a fault may have been off only since.
pub fn counted_from_ms(silence: &PrinterSilence) -> u64 {
    silence.since_ms.max(silence.path_open_since_ms).min(silence.missed_at_ms)
}

/// When a printer is expected to answer.
#[derive(Clone, Debug)]
pub struct Habit {
    silent_hours: WeekHours,
    /// Set if it has no regular hours: the silence that is usual for it.
    usual_silence_ms: Option<u64>,
    /// The causes that the probes found in its usual absences.
    causes: u32,
    /// The end of the latest long absence, which may have hidden a weekend; 0 if its weekends are known.
    hidden_until_ms: u64,
}

/// How far a silence departs from the habit.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Overdue {
    /// The first moment at which the printer was expected.
    pub since_ms: Option<u64>,
    /// For how long it was expected.
    pub expected_ms: u64,
    /// The time for which it is expected on one of its days.
    pub day_ms: u64,
    /// The beginning of the latest hours in a row in which it was expected.
    pub latest_since_ms: u64,
    /// Whether it is expected at the end.
    pub is_expected: bool,
}

impl Overdue {
    /// How many of its days the printer has missed.
    pub fn days(&self) -> f64 {
        self.expected_ms as f64 / self.day_ms.max(1) as f64
    }
}

impl Habit {
    /// The habit before the silence that began at `since_ms`. `unread` are the hours without reads.
    pub fn of(device: &DeviceRow, since_ms: u64, unread: &WeekHours) -> Habit {
        let memory_ms = memory_ms(&device.absences, VERSION_18);
        let remembered = device.absences.iter().filter(|absence| to_ms(absence) + memory_ms > since_ms);
        let kinds = Vec::from_iter(remembered.map(|absence| (AbsenceKind::of(absence), absence)));
        let of_kind = |wanted: AbsenceKind| {
            let absences = kinds.iter().filter(|(kind, _)| *kind == wanted).map(|(_, absence)| *absence);
            Vec::from_iter(absences.filter(|absence| length_ms(absence) >= MIN_ABSENCE_MS))
        };

        let before_closure_ms = since_ms.saturating_sub(memory_ms - MEMORY_MS);
        let mut silent_hours = *unread;
        silent_hours.add_recurring(
            &of_kind(AbsenceKind::Night),
            24,
            before_closure_ms.saturating_sub(NIGHT_RECURS_MS),
        );
        let without_weekends = silent_hours;
        silent_hours.add_recurring(
            &of_kind(AbsenceKind::Weekend),
            WEEK_HOURS,
            before_closure_ms.saturating_sub(WEEKEND_RECURS_MS),
        );

        let long = kinds.iter().filter(|(kind, _)| matches!(kind, AbsenceKind::Other | AbsenceKind::Mended));
        let long_until_ms = long.map(|(_, absence)| to_ms(absence)).max();
        let hidden_until_ms = long_until_ms.filter(|_| silent_hours == without_weekends).unwrap_or(0);

        let mended_ms: u64 = of_kind(AbsenceKind::Mended).into_iter().map(length_ms).sum();
        let known_ms = since_ms.saturating_sub(device.first_seen_ms).min(memory_ms).saturating_sub(mended_ms);
        let is_rarely_used = is_rarely_used(&of_kind(AbsenceKind::Other), known_ms);
        let usual_silence_ms = if is_rarely_used {
            Some(RARELY_USED_SILENCE_MS)
        } else {
            (silent_hours.longest_day_outside() < MIN_DAY_HOURS).then_some(IRREGULAR_SILENCE_MS)
        };

        let usual = kinds.iter().filter(|(kind, _)| match kind {
            AbsenceKind::Night | AbsenceKind::Weekend => true,
            AbsenceKind::Other => is_rarely_used,
            AbsenceKind::Mended => false,
        });
        let causes = usual.fold(0, |causes, (_, absence)| causes | absence.causes);
        Habit { silent_hours, usual_silence_ms, causes, hidden_until_ms }
    }

    fn was_watched_for_a_week(&self, since_ms: u64, watched_from_ms: u64) -> bool {
        since_ms.saturating_sub(watched_from_ms.max(self.hidden_until_ms)) >= WEEK_MS
    }

    /// Whether it was known at `since_ms` if the printer is off at night.
    pub(super) fn knows_nights(&self, since_ms: u64, watched_from_ms: u64) -> bool {
        self.was_watched_for_a_week(since_ms, watched_from_ms) || self.silent_hours.longest_day_outside() < 24
    }

    /// The working days for which a silence has been suspect, if nothing shows its cause.
    ///
    /// A printer that was watched for less than a week may be off at weekends. For any other, the night or weekend after a missed
    /// hour counts too, once the printer is expected again.
    pub(super) fn unexplained_days(&self, silence_ms: Range<u64>, watched_from_ms: u64) -> f64 {
        if !self.was_watched_for_a_week(silence_ms.start, watched_from_ms) {
            let mut cautious = self.clone();
            WEEKEND.for_each(|hour| cautious.silent_hours.insert(hour));
            return cautious.overdue(silence_ms).days();
        }

        let overdue = self.overdue(silence_ms.clone());
        let since_ms = overdue.since_ms.filter(|_| overdue.is_expected).unwrap_or(silence_ms.end);
        let elapsed_days = (silence_ms.end - since_ms) as f64 / DAY_MS as f64;
        overdue.days().max(elapsed_days)
    }

    /// Whether the printer has shown this cause before, and has come back by itself.
    pub(super) fn includes(&self, cause: Cause) -> bool {
        self.causes & cause::bit(cause) != 0
    }

    /// Compares a silence with the habit.
    pub fn overdue(&self, silence_ms: Range<u64>) -> Overdue {
        if let Some(usual_ms) = self.usual_silence_ms {
            return overdue_after(usual_ms, silence_ms);
        }

        let mut overdue = Overdue {
            day_ms: self.silent_hours.longest_day_outside().max(MIN_DAY_HOURS) * HOUR_MS,
            is_expected: !self.silent_hours.contains(silence_ms.end / HOUR_MS),
            ..Overdue::default()
        };

        // Whole weeks are alike, so only the last one or two are walked.
        let skipped_weeks = (silence_ms.end.saturating_sub(silence_ms.start) / WEEK_MS).saturating_sub(1);
        let skipped_ms = skipped_weeks * WEEK_MS;
        let silence_ms = silence_ms.start + skipped_ms..silence_ms.end;

        let hours = silence_ms.start / HOUR_MS..=silence_ms.end / HOUR_MS;
        for hour in hours.filter(|hour| !self.silent_hours.contains(*hour)) {
            let from_ms = silence_ms.start.max(hour * HOUR_MS);
            let to_ms = silence_ms.end.min((hour + 1) * HOUR_MS);
            if overdue.since_ms.is_none() {
                overdue.since_ms = Some(from_ms - skipped_ms);
                overdue.latest_since_ms = from_ms - skipped_ms;
            } else if self.silent_hours.contains(hour + WEEK_HOURS - 1) {
                overdue.latest_since_ms = from_ms;
            }
            overdue.expected_ms += to_ms.saturating_sub(from_ms);
        }

        let weekly_hours = self.silent_hours.0.iter().filter(|is_silent| !**is_silent).count() as u64;
        overdue.expected_ms += skipped_weeks * weekly_hours * HOUR_MS;
        overdue
    }
}

/// Whether a printer is away for days more often than not. If it has been in regular use, its longest gap counts as a closure,
/// and teaches nothing.
fn is_rarely_used(gaps: &[&Absence], known_ms: u64) -> bool {
    let lengths = gaps.iter().map(|gap| length_ms(gap));
    let away_ms: u64 = lengths.clone().sum();
    let closure_ms = lengths.max().filter(|_| known_ms >= away_ms + REGULAR_USE_MS).unwrap_or(0);
    (away_ms - closure_ms) * 2 > known_ms - closure_ms
}

/// A printer without regular hours has missed all its days at once, when its usual silence is over.
fn overdue_after(usual_ms: u64, silence_ms: Range<u64>) -> Overdue {
    let due_ms = silence_ms.start + usual_ms;
    let Some(late_ms) = silence_ms.end.checked_sub(due_ms) else {
        return Overdue { day_ms: DAY_MS, ..Overdue::default() };
    };

    let expected_ms = SILENT_DAYS as u64 * DAY_MS + late_ms;
    Overdue {
        since_ms: Some(due_ms),
        latest_since_ms: due_ms,
        expected_ms,
        day_ms: DAY_MS,
        is_expected: true,
    }
}
