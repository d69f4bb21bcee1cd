//! The settings of a meter feed, and the times at which it is due.

use jiff::ToSpan as _;
use jiff::civil::{Date, Time};
use jiff::tz::TimeZone;
use quire_proto::id::Millis;
use serde::{Deserialize, Serialize};
use sqlx::{Any, Transaction};
use utoipa::ToSchema;

use crate::database::uint;
use crate::export::feed::{DEFAULT_MAX_AGE_DAYS, parse_max_age};
use crate::model::{ActionError, period};
use crate::store::delivery_queue::now_ms;

const WEEKDAYS: [&str; 7] = ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"];

/// When a meter feed is sent, and which readings it has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FeedSettings {
    /// `daily`, a weekday such as `monday`, a day of the month from `1` to `28`, or `last`.
    pub day: String,
    /// In the server's time zone.
    pub hour: u8,
    /// Machines whose latest reading is older are left out.
    pub max_age_days: u16,
}

/// The changes of a feed's settings. What is left out stays as it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, ToSchema, clap::Args)]
#[serde(deny_unknown_fields)]
pub struct FeedChange {
    /// When meters are sent: daily, a weekday, a day of the month from 1 to 28, or last [default: daily]
    #[arg(long)]
    pub day: Option<String>,
    /// The hour at which meters are sent, in the server's time zone [default: 6]
    #[arg(long)]
    pub hour: Option<u8>,
    /// Leave out machines whose latest reading is older [default: 7]
    #[arg(long, value_name = "DAYS")]
    pub max_age_days: Option<u16>,
}

impl Default for FeedSettings {
    fn default() -> Self {
        FeedSettings { day: "daily".to_owned(), hour: 6, max_age_days: DEFAULT_MAX_AGE_DAYS }
    }
}

impl FeedSettings {
    /// Each value of `day` with its label.
    pub fn days() -> Vec<(String, String)> {
        let mut days = vec![("daily".to_owned(), "every day".to_owned())];
        days.extend(WEEKDAYS.map(|name| (name.to_lowercase(), format!("every {name}"))));
        days.extend((1..=28).map(|day| (day.to_string(), format!("on day {day} of each month"))));
        days.push(("last".to_owned(), "on the last day of each month".to_owned()));
        days
    }

    fn day_label(&self) -> Option<String> {
        Self::days().into_iter().find(|(value, _)| *value == self.day).map(|(_, label)| label)
    }

    pub(super) fn summary(&self) -> String {
        format!("Meters {} at {:02}:00", self.day_label().unwrap_or_default(), self.hour)
    }

    /// Applies `change` and validates the result.
    pub(super) fn with(self, change: &FeedChange) -> Result<Self, ActionError> {
        let changed = FeedSettings {
            day: change.day.as_ref().map_or(self.day, |day| day.trim().to_lowercase()),
            hour: change.hour.unwrap_or(self.hour),
            max_age_days: parse_max_age(&change.max_age_days.unwrap_or(self.max_age_days).to_string())?,
        };

        let (field, reason) = match (changed.day_label(), changed.hour) {
            (None, _) => (
                "day",
                "the day of a feed is `daily`, a weekday such as `monday`, a number from 1 to 28, or `last`",
            ),
            (_, 24..) => ("hour", "the hour of a feed is a number from 0 to 23"),
            _ => return Ok(changed),
        };
        Err(ActionError::invalid_field(field, reason))
    }

    fn is_due_on(&self, date: Date) -> bool {
        match self.day.as_str() {
            "daily" => true,
            "last" => date == date.last_of_month(),
            day => day.parse() == Ok(date.day()) || date.strftime("%A").to_string().eq_ignore_ascii_case(day),
        }
    }

    /// The first scheduled time after `after_ms`.
    pub(super) fn next_ms(&self, after_ms: i64, zone: &TimeZone) -> Option<i64> {
        let time = Time::new(i8::try_from(self.hour).ok()?, 0, 0, 0).ok()?;
        let dates = period::local(Millis(uint(after_ms)), zone).date().series(1.day()).take(33);
        let times = dates
            .filter(|date| self.is_due_on(*date))
            .filter_map(|date| zone.to_timestamp(date.to_datetime(time)).ok());
        times.map(|at| at.as_millisecond()).find(|at_ms| *at_ms > after_ms)
    }
}

/// Stores a feed's settings. If they changed, its schedule starts again from now.
pub(super) async fn write_feed(
    tx: &mut Transaction<'_, Any>,
    destination_id: &str,
    feed: &FeedSettings,
) -> Result<(), sqlx::Error> {
    let update = sqlx::query(
        "UPDATE destinations SET feed = $1, feed_after_ms = $2 WHERE id = $3 AND coalesce(feed, '') <> $1",
    );
    update
        .bind(serde_json::json!(feed).to_string())
        .bind(now_ms())
        .bind(destination_id)
        .execute(&mut **tx)
        .await
        .map(drop)
}
