//! The problem of a slow search: when a node reports it, and what the site's alert says.

use quire_proto::id::Millis;
use quire_proto::store::{Member, Meta};

use super::{ProblemKind, stored_problem};
use crate::settings::builtin_rules::SEARCH_SLOWED_AFTER_MS;
use crate::store::rows::{self, DAY_MS};

/// How the problem of a node begins if only some ranges delay it.
const IN_SOME_RANGES: &str = "in some ranges, ";

/// Spans the time between two daily sweeps, so that a firewall which slows each of them is one problem.
const HOLD_MS: u64 = DAY_MS + 3_600_000;

/// What delays a node's search now, with the cause and the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SearchDelay {
    /// It concerns the whole search.
    Everywhere(String),
    /// Some ranges are silent or refused. *Coverage* lists those, and lost printers have their own alert.
    InRanges(String),
}

/// One node's problem, which outlasts the pauses of its search while the rate stays lowered.
#[derive(Clone, Debug, Default)]
pub struct SlowSearchWatch {
    delayed_since: Option<Millis>,
    /// The latest text of a delay that has lasted long enough for the alert, and its time.
    held: Option<(String, Millis)>,
}

impl SlowSearchWatch {
    /// Returns the text of the node's problem.
    pub fn update(
        &mut self,
        delay: Option<SearchDelay>,
        is_rate_lowered: bool,
        now: Millis,
    ) -> Option<String> {
        let in_ranges = match delay {
            Some(SearchDelay::Everywhere(text)) => {
                let since = *self.delayed_since.get_or_insert(now);
                if self.held.is_some() || since.has_lasted(SEARCH_SLOWED_AFTER_MS, now) {
                    self.held = Some((text.clone(), now));
                }
                return Some(text);
            }
            Some(SearchDelay::InRanges(text)) => Some(format!("{IN_SOME_RANGES}{text}")),
            None => None,
        };

        self.delayed_since = None;
        self.held.take_if(|(_, at)| !is_rate_lowered || at.has_lasted(HOLD_MS, now));
        self.held.as_ref().map(|(text, _)| text.clone()).or(in_ranges)
    }
}

/// The value of `cluster.slow_search`: the first cause, with the nodes whose whole search is slow. Empty if there are none.
pub(crate) fn describe(members: &[Member], meta: &Meta) -> String {
    let searching =
        members.iter().filter(|member| !member.draining && rows::node_liveness(meta, member.id).is_some());
    let slowed: Vec<(&str, &str)> = searching
        .map(|member| (member.name.as_str(), stored_problem(member, ProblemKind::SlowSearch)))
        .filter(|(_, problem)| !problem.is_empty() && !problem.starts_with(IN_SOME_RANGES))
        .collect();

    match slowed[..] {
        [] => String::new(),
        [(name, problem)] => format!("on {name}, {problem}"),
        [(name, problem), ..] => format!("on {name} and {} more, {problem}", slowed.len() - 1),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: u64 = 60_000;

    fn slowed() -> Option<SearchDelay> {
        Some(SearchDelay::Everywhere("slowed".to_owned()))
    }

    #[test]
    fn lasting_delay_stays_a_problem_between_daily_sweeps_until_the_rate_is_back() {
        let mut watch = SlowSearchWatch::default();
        for day in [0, DAY_MS] {
            watch.update(slowed(), true, Millis(day));
            watch.update(slowed(), true, Millis(day + 3 * MINUTE));
            assert_eq!(watch.update(None, true, Millis(day + DAY_MS - MINUTE)).as_deref(), Some("slowed"));
        }

        assert_eq!(watch.clone().update(None, false, Millis(2 * DAY_MS)), None);
        assert_eq!(watch.update(None, true, Millis(3 * DAY_MS)), None, "no sweep has noticed the lower rate");
    }

    #[test]
    fn brief_delay_ends_with_its_search() {
        let mut watch = SlowSearchWatch::default();
        assert!(watch.update(slowed(), true, Millis(0)).is_some());
        assert!(watch.update(slowed(), true, Millis(MINUTE)).is_some());
        assert_eq!(watch.update(None, true, Millis(5 * MINUTE)), None);
    }
}
