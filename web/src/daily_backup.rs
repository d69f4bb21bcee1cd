//! The names, the day and the expiry of both programs' daily backups.

use std::fs;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use jiff::civil::Date;
use jiff::tz::TimeZone;

const PREFIX: &str = "daily-";

/// The daily backups of one installation.
pub struct DailyFiles {
    pub dir: PathBuf,
    /// What follows the date in a name. It keeps the files of other installations from being removed.
    pub suffix: String,
}

impl DailyFiles {
    pub fn path(&self, day: Date) -> PathBuf {
        self.dir.join(format!("{PREFIX}{day}{}", self.suffix))
    }

    /// The days that have a file, oldest first.
    pub fn days(&self) -> Vec<Date> {
        let day_of = |name: String| name.strip_prefix(PREFIX)?.strip_suffix(&self.suffix)?.parse().ok();
        let mut days: Vec<Date> = file_names(&self.dir).filter_map(day_of).collect();
        days.sort();
        days
    }

    /// The files beyond the latest `keep`, oldest first. Files of later days, which a wrong clock wrote, displace none.
    pub fn expired(&self, today: Date, keep: usize) -> Vec<PathBuf> {
        let mut days = self.days();
        days.retain(|day| *day <= today);
        days.truncate(days.len().saturating_sub(keep.max(1)));
        days.into_iter().map(|day| self.path(day)).collect()
    }
}

/// The latest day on which `hour` has begun.
pub fn backup_day(now: Timestamp, zone: &TimeZone, hour: i8) -> Result<Date, jiff::Error> {
    let local = zone.to_datetime(now);
    if local.hour() >= hour { Ok(local.date()) } else { local.date().yesterday() }
}

pub fn file_names(dir: &Path) -> impl Iterator<Item = String> + use<> {
    fs::read_dir(dir).into_iter().flatten().filter_map(|entry| entry.ok()?.file_name().into_string().ok())
}
