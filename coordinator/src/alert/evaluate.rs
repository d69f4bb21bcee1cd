//! Rules over the tables: what holds of what, and what therefore is to be raised or cleared. Writes nothing.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::Reading;
use quire_proto::store::{AlertChange, AlertRow, AuditRow, DeviceRow, Member, Meta, UnitRow};

use super::field::Scope;
use super::subject::{CLUSTER, Device, Subject, of_device, supply_index};
use super::{CLEARED, OPEN, key, pending};
use crate::metering::expiry;
use crate::settings::{AlertRule, Notify};
use crate::store::rows;
use crate::store::tables::{Fault, Read, ReadExt as _, Table, after};

/// Alerts that wait for their `for`, at most: some 2 MB. Others wait for their next judgement.
const WAITING: usize = 10_000;

/// A node that joined is heard within seconds; only after so long its silence means something.
const JOINING_MS: u64 = 60_000;

/// One that has spoken for itself was there, but the claim that names it may come after its word: claims are renewed
/// every second.
const SPOKEN_MS: u64 = 5_000;

/// For so long a new leader takes nodes for alive that it has not heard yet (7.5 s at the slowest beat), and its claims have no
/// word of the Web Admin.
const NEW_MS: u64 = 10_000;

/// What a rule says of a subject.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Verdict {
    /// What to propose, once it is to be raised or cleared.
    change: AlertChange,
    holds: Option<bool>,
    open: bool,
    /// How long it must hold.
    for_ms: u64,
    /// For how long it has, where leaders before wrote that down.
    held_ms: Option<u64>,
}

/// Judges by the tables of one moment.
pub struct Judge<'a, T: Read + ?Sized> {
    rules: &'a [AlertRule],
    tables: &'a T,
    meta: Meta,
    /// Of nodes.
    names: BTreeMap<u64, String>,
}

impl<'a, T: Read + ?Sized> Judge<'a, T> {
    /// Of these rules, by these tables.
    ///
    /// # Errors
    /// When the store fails or a row is damaged.
    pub fn new(rules: &'a [AlertRule], tables: &'a T) -> Result<Self, Fault> {
        let names = rows::members(tables)?.into_iter().map(|member| (member.id, member.name)).collect();
        Ok(Judge { rules, tables, meta: rows::meta(tables)?, names })
    }

    /// All that the rules say of a device and its supplies. One that is gone, or left the reports, has no alerts.
    fn device(&self, id: &str) -> Result<Vec<Verdict>, Fault> {
        let row: Option<DeviceRow> = self.tables.row(Table::Devices, id.as_bytes())?;
        let row = row.filter(|row| row.expired_at_ms == 0);
        let mut open = self.open(&of_device(id))?;
        open.retain(|alert| alert.device == id);
        let Some(row) = row else {
            return Ok(open.iter().map(|alert| gone(alert, "the device left the reports")).collect());
        };
        let reading = convert::decode(&row.reading).unwrap_or_default();
        let silent_ms = expiry::idle_ms(self.tables, &self.meta, &row)?;
        let node = self.names.get(&row.node).map(String::as_str);
        let device = Device { row: &row, reading: &reading, node, silent_ms };
        let mut verdicts = Vec::new();
        for rule in self.rules {
            match rule.condition.scope() {
                Scope::Device => verdicts.push(self.verdict(rule, Subject::Device(&device), &open)),
                Scope::Supply => {
                    let supplies = reading.supplies.iter();
                    verdicts.extend(
                        supplies.map(|supply| self.verdict(rule, Subject::Supply(&device, supply), &open)),
                    );
                }
                Scope::Unit | Scope::Node | Scope::Cluster => {}
            }
        }
        for verdict in &mut verdicts {
            verdict.change.device = id.to_owned();
            (verdict.change.metered_at_ms, verdict.change.misses) = (row.metered_at_ms, row.misses);
        }
        self.leftovers(&mut verdicts, &open, |alert| still_there(alert, &reading));
        Ok(verdicts)
    }

    /// All that the rules say of a unit.
    fn unit(&self, id: &str) -> Result<Vec<Verdict>, Fault> {
        let row: Option<UnitRow> = self.tables.row(Table::Units, id.as_bytes())?;
        let open = self.open_of(&format!("unit/{id}"))?;
        let mut verdicts = Vec::new();
        if let Some(row) = &row {
            let rules = self.rules.iter().filter(|rule| rule.condition.scope() == Scope::Unit);
            verdicts.extend(rules.map(|rule| self.verdict(rule, Subject::Unit(row), &open)));
        }
        self.leftovers(&mut verdicts, &open, |_| false);
        Ok(verdicts)
    }

    /// All that the rules say of nodes and the cluster.
    fn cluster(&self) -> Result<Vec<Verdict>, Fault> {
        let mut open = self.open("node/")?;
        open.extend(self.open_of(CLUSTER)?);
        let mut verdicts = Vec::new();
        let mut members = Vec::new();
        if self.rules.iter().any(|rule| rule.condition.scope() == Scope::Node) {
            for member in rows::members(self.tables)? {
                members.push((self.is_new(&member)?, member));
            }
        }
        for rule in self.rules {
            match rule.condition.scope() {
                Scope::Node => {
                    verdicts.extend(
                        members.iter().map(|(is_new, member)| self.node(rule, (member, *is_new), &open)),
                    );
                }
                Scope::Cluster => verdicts.push(self.verdict(rule, Subject::Cluster(&self.meta), &open)),
                Scope::Device | Scope::Supply | Scope::Unit => {}
            }
        }
        self.leftovers(&mut verdicts, &open, |_| false);
        Ok(verdicts)
    }

    fn node(&self, rule: &AlertRule, (member, is_new): (&Member, bool), open: &[AlertRow]) -> Verdict {
        // The first that a node says, at once, is which CA it is known by: the join does not have that.
        let has_spoken = !member.ca_sha256.is_empty();
        let subject = Subject::Node(member, &self.meta, is_new && !has_spoken);
        let verdict = self.verdict(rule, subject, open);
        let least_ms = if is_new && has_spoken { SPOKEN_MS } else { 0 };
        Verdict { for_ms: verdict.for_ms.max(least_ms), ..verdict }
    }

    fn is_new(&self, member: &Member) -> Result<bool, Fault> {
        // The entry that let it in has its number.
        let joined: Option<AuditRow> = self.tables.row(Table::Audit, &rows::number_key(member.id))?;
        let now = Millis(self.meta.claim_renewed_at_ms);
        Ok(joined.is_some_and(|row| !Millis(row.at_ms).has_lasted(JOINING_MS, now)))
    }

    /// All that the rules say of the subject of this name, and of what belongs to it.
    ///
    /// # Errors
    /// When the store fails or a row is damaged.
    pub fn subject(&self, name: &str) -> Result<Vec<Verdict>, Fault> {
        let mut verdicts = match name.split_once('/') {
            Some(("device", rest)) => self.device(rest.split_once("/supply/").map_or(rest, |(id, _)| id)),
            Some(("unit", id)) => self.unit(id),
            Some(_) | None => self.cluster(),
        }?;
        for verdict in verdicts.iter_mut().filter(|verdict| verdict.change.waits > 0) {
            verdict.held_ms = pending::held_ms(self.tables, &self.meta, &verdict.change)?;
        }
        Ok(verdicts)
    }

    /// The subjects of open alerts from a key on, and the key of the next page.
    ///
    /// # Errors
    /// When the store fails or a row is damaged.
    pub fn open_subjects(&self, from: &[u8], most: usize) -> Result<(Vec<String>, Option<Vec<u8>>), Fault> {
        let from = if from.is_empty() { OPEN } else { from };
        let page = self.tables.between(Table::Alerts, from, CLEARED, most)?;
        let next = page.last().filter(|_| page.len() == most).map(|(key, _)| after(key));
        let subject = |key: &[u8]| {
            let rest = key.strip_prefix(OPEN)?;
            let end = rest.iter().position(|octet| *octet == 0)?;
            Some(String::from_utf8_lossy(&rest[..end]).into_owned())
        };
        let mut subjects: Vec<String> = page.iter().filter_map(|(key, _)| subject(key)).collect();
        subjects.dedup();
        Ok((subjects, next))
    }

    /// Open alerts of subjects whose names begin so.
    fn open(&self, start: &str) -> Result<Vec<AlertRow>, Fault> {
        if self.meta.alerts_open == 0 {
            return Ok(Vec::new());
        }
        self.tables.all(Table::Alerts, &[OPEN, start.as_bytes()].concat())
    }

    fn open_of(&self, subject: &str) -> Result<Vec<AlertRow>, Fault> {
        let mut open = self.open(subject)?;
        open.retain(|alert| alert.subject == subject);
        Ok(open)
    }

    fn verdict(&self, rule: &AlertRule, subject: Subject<'_>, open: &[AlertRow]) -> Verdict {
        let value = |field| subject.value(field);
        let name = subject.name();
        let is = |alert: &&AlertRow| alert.rule == rule.name && alert.subject == name;
        let open = open.iter().any(|alert| is(&alert));
        let holds = rule.condition.holds(&value);
        // Nobody reads the text of what stays as it is.
        let what = match holds {
            Some(holds) if holds != open => format!("{}: {}", subject.label(), rule.condition.values(&value)),
            _ => String::new(),
        };
        let waits = pending::waits(rule).filter(|_| !open).unwrap_or(0);
        let change = AlertChange {
            rule: rule.name.clone(),
            subject: name,
            what,
            upstream: rule.notify.contains(&Notify::Upstream),
            waits,
            ..AlertChange::default()
        };
        Verdict { change, holds, open, for_ms: rule.for_ms, held_ms: None }
    }

    /// Clears what is open and was not judged: its rule is gone, or its subject unless `stays` says otherwise.
    fn leftovers(&self, verdicts: &mut Vec<Verdict>, open: &[AlertRow], stays: impl Fn(&AlertRow) -> bool) {
        for alert in open {
            let judged = |verdict: &Verdict| {
                verdict.change.rule == alert.rule && verdict.change.subject == alert.subject
            };
            if verdicts.iter().any(judged) {
                continue;
            }
            if !self.rules.iter().any(|rule| rule.name == alert.rule) {
                verdicts.push(gone(alert, "the rule is gone"));
            } else if !stays(alert) {
                verdicts
                    .push(gone(alert, "what it was about is gone, or the rule is about something else now"));
            }
        }
    }
}

/// A reading without any supplies says nothing of them.
fn still_there(alert: &AlertRow, reading: &Reading) -> bool {
    supply_index(&alert.subject).is_some() && reading.supplies.is_empty()
}

fn gone(alert: &AlertRow, why: &str) -> Verdict {
    let change = AlertChange {
        rule: alert.rule.clone(),
        subject: alert.subject.clone(),
        what: why.to_owned(),
        ..AlertChange::default()
    };
    Verdict { change, holds: Some(false), open: true, for_ms: 0, held_ms: None }
}

/// Turns verdicts into changes; remembers what must hold for longer. In memory: another leader counts anew, but for what must
/// hold for long (`since`).
#[derive(Clone, Debug, Default)]
pub struct Watch {
    /// When what holds will have held for long enough, by key.
    waiting: BTreeMap<Vec<u8>, (Millis, String)>,
    /// When the claim began, while it is new.
    began: Option<Millis>,
}

impl Watch {
    /// Of a claim that begins now. Until its holder has looked around, nothing ends that holds of nodes or the cluster.
    pub fn new(now: Millis) -> Watch {
        Watch { began: Some(now), ..Watch::default() }
    }

    /// What to propose after a verdict at `now`, if anything.
    pub fn settle(&mut self, verdict: Verdict, now: Millis) -> Option<AlertChange> {
        let Verdict { change, holds, open, for_ms, held_ms } = verdict;
        let key = key(true, &change.subject, &change.rule);
        self.began.take_if(|began| began.has_lasted(NEW_MS, now));
        let is_early =
            self.began.is_some() && (change.subject == CLUSTER || change.subject.starts_with("node/"));
        match (holds, open) {
            (Some(true), false) => {
                let known = self.waiting.get(&key).map(|(until, _)| *until);
                let rest_ms = for_ms.saturating_sub(held_ms.unwrap_or(0));
                let until = known.unwrap_or(Millis(now.0.saturating_add(rest_ms)));
                if until <= now {
                    self.waiting.remove(&key);
                    return Some(AlertChange { raised: true, waits: 0, ..change });
                }
                if known.is_some() || self.waiting.len() >= WAITING {
                    return None;
                }
                self.waiting.insert(key, (until, change.subject.clone()));
                // Said once: where there is no room for it, the table stays as it is.
                (change.waits > 0 && held_ms.is_none()).then_some(AlertChange { raised: true, ..change })
            }
            (Some(true) | None, true) => None,
            (Some(false) | None, _) => {
                // What is not known has not held.
                self.waiting.remove(&key);
                (!is_early && (open || held_ms.is_some())).then_some(AlertChange { raised: false, ..change })
            }
        }
    }

    /// Call where other settings are in force: of rules that say the same as before, what has held goes on.
    pub fn follow(&mut self, before: &[AlertRule], now: &[AlertRule]) {
        let is_same = |one: &AlertRule, other: &AlertRule| {
            (&one.name, &one.condition, one.for_ms) == (&other.name, &other.condition, other.for_ms)
        };
        let stays = |rule: &&AlertRule| before.iter().any(|old| is_same(old, rule));
        let same: BTreeSet<&[u8]> = now.iter().filter(stays).map(|rule| rule.name.as_bytes()).collect();
        self.waiting.retain(|key, _| {
            let rule = key.rsplit(|octet| *octet == 0).next();
            rule.is_some_and(|rule| same.contains(rule))
        });
    }

    /// Call where changes were not committed: what was to be raised has held for long enough all the same, and what was to be
    /// written down is said again.
    pub fn take_back(&mut self, changes: &[AlertChange], now: Millis) {
        for change in changes.iter().filter(|change| change.raised) {
            let key = key(true, &change.subject, &change.rule);
            match change.waits {
                0 => drop(self.waiting.insert(key, (now, change.subject.clone()))),
                _ => drop(self.waiting.remove(&key)),
            }
        }
    }

    /// Call after the ripe ones were judged: what is still ripe then is about something that is gone.
    pub fn forget_ripe(&mut self, now: Millis) {
        self.waiting.retain(|_, (until, _)| *until > now);
    }

    /// Subjects to judge again, because something of them may have held for long enough.
    pub fn ripe(&self, now: Millis) -> Vec<String> {
        let ripe = self.waiting.values().filter(|(until, _)| *until <= now);
        let mut subjects: Vec<String> = ripe.map(|(_, subject)| subject.clone()).collect();
        subjects.dedup();
        subjects
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;

    #[test]
    fn what_has_held_for_a_while_still_has_when_other_settings_are_applied() {
        const HOUR: u64 = 3_600_000;
        let rules = |percent: u8| {
            let when = format!("when = 'supply.percent < {percent}'\nfor = \"1h\"");
            Settings::parse(&format!("[[alert]]\nname = \"low\"\n{when}\nnotify = []")).unwrap().alerts
        };
        let holds = || {
            let (rule, subject) = ("low".to_owned(), "device/d/supply/1".to_owned());
            let change = AlertChange { rule, subject, ..AlertChange::default() };
            Verdict { change, holds: Some(true), open: false, for_ms: HOUR, held_ms: None }
        };
        let mut watch = Watch::default();
        assert_eq!(watch.settle(holds(), Millis(0)), None);
        watch.follow(&rules(15), &rules(15));
        assert!(watch.clone().settle(holds(), Millis(HOUR)).is_some_and(|change| change.raised));
        watch.follow(&rules(15), &rules(20));
        assert_eq!(watch.settle(holds(), Millis(HOUR)), None, "it means something else");
    }

    #[test]
    fn what_was_not_committed_is_proposed_again() {
        const HOUR: u64 = 3_600_000;
        let holds = || {
            let (rule, subject) = ("low".to_owned(), "device/d".to_owned());
            let change = AlertChange { rule, subject, waits: 7, ..AlertChange::default() };
            Verdict { change, holds: Some(true), open: false, for_ms: HOUR, held_ms: None }
        };
        let mut watch = Watch::default();
        let said = watch.settle(holds(), Millis(0)).unwrap();
        watch.take_back(&[said], Millis(0));
        let again = watch.settle(holds(), Millis(5)).map(|change| change.waits);
        assert_eq!(again, Some(7), "since when it holds");
        for now in [HOUR + 5, HOUR + 6] {
            let raised = watch.settle(holds(), Millis(now)).unwrap();
            assert_eq!((raised.raised, raised.waits), (true, 0), "{now}");
            watch.take_back(&[raised], Millis(now));
        }
    }
}
