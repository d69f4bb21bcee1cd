//! The charts and the events of a device's page.

use askama::Template;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use quire_admin::fleet::history::{DeviceHistory, HISTORY_PERIODS, LevelHistory, PagesUsed};
use quire_admin::model::period::local_time;
use quire_proto::id::Millis;
pub(in crate::console) use quire_web::PagesChart;
use quire_web::{Chart, PagesBar, TimeAxis, date};

use crate::console;
use crate::console::machine::MachineTab;

/// How many events the template shows. The API and the command line list all.
const EVENTS_SHOWN: usize = 50;

struct LevelChart {
    name: String,
    class: String,
    /// When or how often the supply was replaced, in words.
    replaced: String,
    chart: Chart,
}

/// A link that shows the history over another period.
struct PeriodLink {
    /// The value of the parameter `period`, such as "30d".
    word: &'static str,
    /// The text of the link, such as "30 days".
    label: &'static str,
    is_chosen: bool,
}

/// A device's history as the card of one tab: its pages, its supply levels or its events.
#[derive(Template)]
#[template(path = "fleet/charts.html")]
pub(crate) struct DeviceCharts {
    pub(crate) history: DeviceHistory,
    pub(crate) zone: TimeZone,
    pub(crate) days: i32,
    pub(in crate::console) tab: MachineTab,
    /// The link to that tab.
    pub(crate) href: String,
}

/// The monochrome, colour and unclassified pages.
fn amounts(used: &PagesUsed) -> [u64; 3] {
    let unclassified = used.unclassified.and_then(|pages| u64::try_from(pages).ok());
    [used.mono, used.color, unclassified].map(|pages| pages.unwrap_or(0))
}

/// A bar chart of pages. `axis_format` labels the axis, and `title_format` each bar's title. Returns `None` if the
/// device was never read in that time.
pub(in crate::console) fn pages_chart(
    title: String,
    periods: &[PagesUsed],
    axis_format: fn(Date) -> String,
    title_format: fn(Date) -> String,
) -> Option<PagesChart> {
    let bar = |used: &PagesUsed| PagesBar {
        label: axis_format(used.first_day),
        title: title_format(used.first_day),
        total: used.total,
        parts: amounts(used),
    };
    PagesChart::of(title, &Vec::from_iter(periods.iter().map(bar)))
}

impl DeviceCharts {
    /// The links to all periods, shortest first.
    fn periods(&self) -> Vec<PeriodLink> {
        let mut periods = HISTORY_PERIODS;
        periods.sort_by_key(|(_, (days, _))| *days);
        periods
            .into_iter()
            .map(|(word, (days, label))| PeriodLink { word, label, is_chosen: days == self.days })
            .collect()
    }

    fn pages(&self) -> Vec<PagesChart> {
        // Titles read "Pages a day". `sentence` gives the capital letter, and also a full stop, which is removed.
        let unit = console::sentence(self.history.unit.as_deref().unwrap_or("pages"));
        let title = |each: &str| format!("{} a {each}", unit.trim_end_matches('.'));
        let day_format = if self.days > 180 { date::month } else { date::day_and_month };

        let by_day = pages_chart(title("day"), &self.history.days, day_format, date::civil);
        let by_month = pages_chart(title("month"), &self.history.months, date::month, date::month);
        by_day.into_iter().chain(by_month).collect()
    }

    fn levels(&self) -> Vec<LevelChart> {
        let millis = |at: &str| at.parse::<Millis>().unwrap_or_default();
        let axis =
            TimeAxis { from: millis(&self.history.from), to: millis(&self.history.to), zone: &self.zone };

        let chart = |supply: &LevelHistory| {
            let levels: Vec<_> =
                supply.levels.iter().map(|point| (millis(&point.at), point.percent.into())).collect();
            let marks = supply.replaced.iter().map(|at| (millis(at), format!("Replaced {}", self.time(at))));
            let ink = supply
                .color
                .as_deref()
                .filter(|color| ["black", "cyan", "magenta", "yellow"].contains(color));
            LevelChart {
                name: supply.name.clone(),
                class: format!("level {}", ink.unwrap_or("plain")),
                replaced: match supply.replaced.as_slice() {
                    [] => String::new(),
                    [at] => format!("Replaced {}", self.time(at)),
                    all => format!("Replaced {} times", all.len()),
                },
                chart: Chart::level(format!("Level of {}", supply.name), axis, &levels, marks.collect()),
            }
        };
        self.history.supplies.iter().map(chart).collect()
    }

    fn time(&self, at: &str) -> String {
        local_time(at, &self.zone)
    }
}
