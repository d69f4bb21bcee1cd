//! The problems that a node reports about itself or a peer. It stores them in its member row, where the built-in alert
//! rules and the consoles find them.

use std::collections::BTreeMap;

use quire_proto::id::Millis;
pub use quire_proto::store::node_problem::Kind as ProblemKind;
use quire_proto::store::{Member, MemberCondition, NodeProblem};

use super::NodeHealth;

/// How long a problem that is known only from events lasts after the latest one.
const EVENT_TTL_MS: u64 = 120_000;
/// Longer texts are cut. Parts of them come from other machines.
const MAX_TEXT_CHARS: usize = 400;

#[derive(Clone, Debug)]
struct OpenProblem {
    what: String,
    ends_at: Option<Millis>,
}

/// At most one problem of each kind.
#[derive(Clone, Debug, Default)]
pub(super) struct OwnProblems {
    open: BTreeMap<ProblemKind, OpenProblem>,
    backup_at: Option<Millis>,
}

impl OwnProblems {
    fn insert(&mut self, kind: ProblemKind, what: &str, ends_at: Option<Millis>) -> bool {
        let what: String = what.chars().filter(|c| !c.is_control()).take(MAX_TEXT_CHARS).collect();
        let before = self.open.insert(kind, OpenProblem { what: what.clone(), ends_at });
        before.is_none_or(|before| before.what != what)
    }
}

impl NodeHealth {
    /// Raises this node's problem of a kind, or with `None` ends it. The text names the cause and the fix. Returns whether
    /// that is a change.
    pub fn set_problem(&mut self, kind: ProblemKind, what: Option<&str>) -> bool {
        match what {
            Some(what) => self.problems.insert(kind, what, None),
            None => self.problems.open.remove(&kind).is_some(),
        }
    }

    /// Like [`NodeHealth::set_problem`], for an event such as a refused join. It ends two minutes after the latest call.
    pub fn note_problem(&mut self, kind: ProblemKind, what: &str, now: Millis) -> bool {
        self.problems.insert(kind, what, Some(Millis(now.0 + EVENT_TTL_MS)))
    }

    /// Records when this node wrote its latest daily backup.
    pub fn set_backup_time(&mut self, at: Millis) {
        self.problems.backup_at = Some(at);
    }

    /// What this node's row, `member`, should say now.
    pub fn own_condition(&mut self, member: &Member, now: Millis) -> MemberCondition {
        let stored_at_ms = member.condition.as_ref().map_or(0, |stored| stored.backup_at_ms);
        let backup_at_ms = self.problems.backup_at.map_or(stored_at_ms, |at| at.0);
        MemberCondition { problems: self.own_problems(now), backup_at_ms }
    }

    /// This node's open problems.
    pub fn own_problems(&mut self, now: Millis) -> Vec<NodeProblem> {
        self.problems.open.retain(|_, problem| problem.ends_at.is_none_or(|end| now < end));

        let open = self.problems.open.iter();
        open.map(|(kind, problem)| NodeProblem { kind: (*kind).into(), what: problem.what.clone() }).collect()
    }
}

/// The problem of a kind that a member has stored; empty if there is none.
pub fn stored_problem(member: &Member, kind: ProblemKind) -> &str {
    let mut problems = member.condition.iter().flat_map(|condition| &condition.problems);
    problems.find(|problem| problem.kind == i32::from(kind)).map_or("", |problem| &problem.what)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn problem_from_an_event_ends_by_itself_and_others_stay_until_they_are_cleared() {
        let mut health = NodeHealth::default();
        assert!(health.set_problem(ProblemKind::Backup, Some("disk\u{1b} full")));
        assert!(health.note_problem(ProblemKind::Join, "n4 was refused", Millis(0)));
        assert!(!health.note_problem(ProblemKind::Join, "n4 was refused", Millis(1_000)));

        let mut open_at = |ms| Vec::from_iter(health.own_problems(Millis(ms)).into_iter().map(|it| it.what));
        assert_eq!(open_at(EVENT_TTL_MS), ["disk full", "n4 was refused"]);
        assert_eq!(open_at(EVENT_TTL_MS + 1_000), ["disk full"]);

        assert!(health.set_problem(ProblemKind::Backup, None));
        assert!(health.own_problems(Millis(0)).is_empty());
    }
}
