//! Conversion between instants and the days and times of a time zone.
//!
//! Zones come from the database that is compiled in, so all nodes of a release agree and nothing is read from
//! disk. A time that daylight saving skips is moved forward by the length of the gap. A time that it repeats
//! means the first occurrence.

use jiff::civil::Date;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Span, Timestamp};
use quire_proto::id::Millis;

/// The time zone of the schedule and of working hours.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SiteTimeZone(pub TimeZone);

impl Default for SiteTimeZone {
    fn default() -> Self {
        SiteTimeZone(TimeZone::UTC)
    }
}

impl SiteTimeZone {
    /// Looks up an IANA name such as `Europe/Berlin`, ignoring case.
    ///
    /// If the text names only a city, the error message suggests that city's zone.
    pub fn parse(text: &str) -> Result<SiteTimeZone, String> {
        let database = TimeZoneDatabase::bundled();
        let name = text.trim().replace(' ', "_");
        if let Some(zone) = database.get(&name).ok().filter(|zone| !zone.is_unknown()) {
            return Ok(SiteTimeZone(zone));
        }

        let city = format!("/{}", name.rsplit('/').next().unwrap_or_default().to_lowercase());
        let similar = database.available().find(|known| known.as_str().to_lowercase().ends_with(&city));
        let example = similar.as_ref().map_or("Europe/Berlin", |known| known.as_str());
        Err(format!("`{text}` is not a time zone: write an IANA name such as \"{example}\", or \"UTC\""))
    }

    /// Its IANA name.
    pub fn name(&self) -> &str {
        self.0.iana_name().unwrap_or("UTC")
    }

    /// The local days at the offsets `first..=last` from the day of `now`. Days beyond the year 9999 are left out.
    pub(super) fn days_around(
        &self,
        now: Millis,
        first: i64,
        last: i64,
    ) -> impl Iterator<Item = LocalDay<'_>> {
        let instant = i64::try_from(now.0).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
        let today = instant.map(|instant| self.0.to_datetime(instant).date());

        (first..=last).filter_map(move |offset| {
            let span = Span::new().try_days(offset).ok()?;
            let date = today?.checked_add(span).ok()?;
            Some(LocalDay { zone: &self.0, date })
        })
    }
}

/// One day of a time zone.
#[derive(Clone, Copy)]
pub(super) struct LocalDay<'z> {
    zone: &'z TimeZone,
    date: Date,
}

impl LocalDay<'_> {
    /// 0 for Monday.
    pub(super) fn weekday(self) -> usize {
        usize::from(self.date.weekday().to_monday_zero_offset().unsigned_abs())
    }

    /// The instant at which clocks show this many minutes after midnight; 1440 and more are on the next day.
    pub(super) fn at(self, minute: u64) -> Option<Millis> {
        let since_midnight = Span::new().try_minutes(i64::try_from(minute).ok()?).ok()?;
        let time = self.date.at(0, 0, 0, 0).checked_add(since_midnight).ok()?;
        let instant = self.zone.to_timestamp(time).ok()?;
        u64::try_from(instant.as_millisecond()).ok().map(Millis)
    }
}
