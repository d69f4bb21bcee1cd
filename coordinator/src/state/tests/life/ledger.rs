//! What needed a person and by when, from the [`World`] alone, and the comparison of each mail with that.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use quire_proto::store::AlertRow;
use quire_proto::text::counted;

use super::looks::{self, Look};
use super::meters::MeterLedger;
use super::world::{Fault, GATEWAY_HOST, Habit, Incident, Reply, World};
use super::{DAY, HOUR, MINUTE, clock, trace};

const RARELY_USED_SILENCE: u64 = 21 * DAY;
/// A printer that is silent for this long leaves the reports, as one does that is removed during a closure.
const EXPIRY: u64 = 42 * DAY;

/// One notification. The notifier may put several into one mail, so this counts more mails than people get.
pub(super) struct SentMail {
    pub(super) at: u64,
    pub(super) alert: AlertRow,
    /// The printers that the alert counts for its cause.
    pub(super) printers: Vec<usize>,
}

/// The reads of one printer.
#[derive(Clone, Default)]
struct ReadHistory {
    first_answer: Option<u64>,
    last_answer: u64,
    /// The looks of its present silence, each with its first and latest time.
    looks: BTreeMap<Look, (u64, u64)>,
    latest_look: Option<Look>,
    /// The looks of its earlier silences, each with whether that was longer than a night.
    earlier: BTreeSet<(Look, bool)>,
    has_had_long_gap: bool,
    /// The end of its latest silence that was longer than a night.
    long_silence_until: u64,
    /// The end of the latest such silence in a holiday or an incident, which has hidden its habit.
    hidden_until: u64,
    /// The looks that probes have had in its present silence.
    probed: BTreeSet<Look>,
}

/// A printer that an open alert has to count at some time.
struct Deadline {
    at: u64,
    incident: usize,
    printer: usize,
    why: &'static str,
}

/// An alert that was mailed, and has not been cleared.
struct MailedAlert {
    incident: Option<usize>,
    at: u64,
    /// Those of its latest mail.
    latest: BTreeSet<usize>,
    /// Those that it has counted at any time.
    printers: BTreeSet<usize>,
}

pub(super) struct Ledger<'w> {
    world: &'w World,
    pub(super) failures: Vec<String>,
    pub(super) counts: BTreeMap<String, u64>,
    reads: Vec<ReadHistory>,
    meters: MeterLedger,
    begun: BTreeSet<usize>,
    deadlines: Vec<Deadline>,
    mailed: BTreeMap<String, MailedAlert>,
    /// The incidents that have had their mail, for each look of their printers.
    told: BTreeSet<(usize, Option<Look>)>,
    /// How often each excuse for a mail has been used, by its name and occasion.
    excuses: BTreeMap<(&'static str, String), usize>,
    /// The alerts whose count has been found false, which is reported once.
    miscounted: BTreeSet<String>,
}

impl<'w> Ledger<'w> {
    pub(super) fn new(world: &'w World) -> Ledger<'w> {
        Ledger {
            world,
            failures: Vec::new(),
            counts: BTreeMap::new(),
            reads: vec![ReadHistory::default(); world.printers.len()],
            meters: MeterLedger::default(),
            begun: BTreeSet::new(),
            deadlines: Vec::new(),
            mailed: BTreeMap::new(),
            told: BTreeSet::new(),
            excuses: BTreeMap::new(),
            miscounted: BTreeSet::new(),
        }
    }

    fn count(&mut self, name: impl Into<String>) {
        *self.counts.entry(name.into()).or_default() += 1;
    }

    fn fail(&mut self, check: &str, at: u64, what: &str) {
        let failure = format!("{check}: {}: {what}", clock(at));
        trace(|| format!("FAILED {failure}"));
        self.count(format!("failed: {check}"));
        self.failures.push(failure);
    }

    /// Accepts a mail that needs no person, or repeats another, up to `limit` times for one occasion.
    fn excuse(&mut self, name: &'static str, occasion: String, limit: usize, mail: &SentMail) {
        self.count(format!("mails about {name}"));
        let used = self.excuses.entry((name, occasion.clone())).or_default();
        *used += 1;

        if *used > limit {
            let what = format!("more than {limit} about {name}, {occasion}: {:.200}", mail.alert.what);
            self.fail("too many excuses", mail.at, &what);
        }
    }

    fn zone_of(&self, printer: usize) -> i64 {
        self.world.subnets[self.world.printers[printer].subnet].zone
    }

    fn look(&self, printer: usize, reply: Reply) -> Option<Look> {
        let has_nat = self.world.subnets[self.world.printers[printer].subnet].has_nat;
        Some(match reply {
            Reply::Printer(_) => return None,
            Reply::RejectsLogin => Look::RejectsLogin,
            Reply::OnlyPing if has_nat => Look::Nothing,
            Reply::Engine | Reply::PingAndPort | Reply::OnlyPing => Look::OnWithoutSnmp,
            Reply::ClosedPort => Look::ClosedPort,
            Reply::NoHost => Look::Absent,
            Reply::NoRoute => Look::NoRoute,
            Reply::Prohibited => Look::Prohibited,
            Reply::Nothing => Look::Nothing,
        })
    }

    pub(super) fn handle_reading(&mut self, printer: usize, at: u64) {
        self.meters.handle_reading(self.world, printer, at);
    }

    pub(super) fn watches_meters_of(&self, printer: usize) -> bool {
        self.meters.watches(printer)
    }

    pub(super) fn check_successor(&mut self, printer: usize, has_successor: bool) {
        if has_successor {
            self.count("replaced printers");
        }
        if has_successor != (self.world.printers[printer].life.end < self.world.ends_at) {
            self.fail(
                "true cause",
                self.world.ends_at,
                &format!("printer {printer} has a successor: {has_successor}"),
            );
        }
    }

    /// A probe may show what no read does: a router's restart, an error that is held back, or no route to the gateway.
    pub(super) fn handle_probe(&mut self, node: u64, ip: Ipv4Addr, is_unanswered: bool, at: u64) {
        let subnet = World::subnet_of(ip);
        let reply = self.world.reply(node, ip, at);
        let at_gateway = self.world.reply(node, World::address(subnet, GATEWAY_HOST), at);

        let is_held_back =
            is_unanswered && matches!(reply, Reply::NoHost | Reply::NoRoute | Reply::Prohibited);
        let replies = [
            Some(reply),
            is_held_back.then_some(Reply::Nothing),
            (reply == Reply::Nothing && at_gateway == Reply::NoRoute).then_some(at_gateway),
        ];
        for &printer in &self.world.subnets[subnet].by_host[&ip.octets()[3]] {
            let looks = Vec::from_iter(replies.iter().filter_map(|reply| self.look(printer, (*reply)?)));
            self.reads[printer].probed.extend(looks);
        }
    }

    pub(super) fn handle_read(&mut self, printer: usize, reply: Reply, at: u64) {
        let look = self.look(printer, reply);
        let was_probed = |from: u64, to: u64| {
            to >= from + 2 * HOUR
                && !self.world.pauses.iter().any(|pause| pause.start < to && from < pause.end)
        };
        let last_answer = self.reads[printer].last_answer;
        let was_hidden = look.is_none()
            && at > last_answer + 20 * HOUR
            && (self.holiday_of(printer, at).is_some() || self.incident_since_answer(printer, at).is_some());

        let reads = &mut self.reads[printer];
        reads.latest_look = look;
        if let Some(look) = look {
            reads.looks.entry(look).or_insert((at, at)).1 = at;
            return;
        }

        let silence = at - reads.last_answer;
        let late_reads = 2 * self.world.shape.every.saturating_sub(HOUR);
        let was_mended = reads.looks.contains_key(&Look::Prohibited)
            || self.world.credential(printer, at) != self.world.credential(printer, reads.last_answer);
        reads.probed.clear();
        for (look, (from, to)) in std::mem::take(&mut reads.looks) {
            // A holiday, or any other absence of several days, is no habit.
            if was_probed(from, to) && !was_mended && !was_hidden && silence < 3 * DAY + late_reads {
                reads.earlier.insert((look, silence > DAY));
            }
        }
        let was_closed = !self.world.closure.is_empty()
            && silence > (self.world.closure.end - self.world.closure.start) * DAY;
        reads.has_had_long_gap |=
            reads.first_answer.is_some() && silence > 3 * DAY && !was_mended && !was_closed;
        if silence > 20 * HOUR {
            reads.long_silence_until = at;
        }
        if was_hidden {
            reads.hidden_until = at;
        }
        reads.first_answer.get_or_insert(at);
        reads.last_answer = at;
    }

    /// `counted` has the printers of each open alert.
    pub(super) fn advance(&mut self, now: u64, counted: &BTreeMap<String, Vec<usize>>) {
        for (number, incident) in self.world.incidents.iter().enumerate() {
            if incident.time.start <= now && self.begun.insert(number) {
                self.set_deadlines(number, incident);
            }
            let due_at = incident.time.start + self.world.shape.reaction();
            let is_due = (due_at..due_at + self.world.shape.tick()).contains(&now);
            if incident.fault == Fault::NodeDead && is_due && !self.told.contains(&(number, None)) {
                self.fail("told in time", now, "a dead node");
            }
        }

        let due = Vec::from_iter(self.deadlines.extract_if(.., |deadline| deadline.at <= now));
        let all_counted = BTreeSet::from_iter(counted.values().filter(|_| !due.is_empty()).flatten());
        let mut missed = BTreeSet::new();
        for Deadline { incident, printer, why, .. } in due {
            let fault = self.world.incidents[incident].fault;
            self.count(format!("due {why}"));
            let has_expired = now > self.reads[printer].last_answer + EXPIRY;

            // Probes cannot find the fault at a printer that is off, so an open alert for its incident is enough.
            let tells =
                |alert: &MailedAlert| alert.incident == Some(incident) || alert.printers.contains(&printer);
            let is_told_and_off =
                !self.world.printers[printer].is_awake(now) && self.mailed.values().any(tells);
            if !all_counted.contains(&printer)
                && !has_expired
                && !is_told_and_off
                && missed.insert((incident, why))
            {
                let is_told = self.mailed.values().any(|alert| alert.incident == Some(incident));
                let check = if is_told { "true count" } else { "told in time" };
                self.fail(check, now, &format!("{fault:?}: no alert counts printer {printer} {why}"));
                self.deadlines.retain(|other| other.incident != incident || other.why != why);
            }
        }
        self.check_endings(now, counted);

        if let Some((check, what)) = self.meters.advance(now) {
            self.fail(check, now, &what);
        }
    }

    /// The time at which `days` working days of a printer have passed since `from`.
    fn after_working_days(&self, printer: usize, from: u64, days: u64) -> u64 {
        let placed = &self.world.printers[printer];
        let subnet = &self.world.subnets[placed.subnet];
        let reads = &self.reads[printer];

        // Weekends count for a printer that has been seen to answer at all times.
        let hidden_until = if placed.habit == Habit::AlwaysOn { reads.long_silence_until } else { 0 };
        let is_watched =
            reads.first_answer.is_some_and(|first| first.max(hidden_until) + 7 * DAY < from) || days > 1;
        let has_weekends = placed.habit == Habit::AlwaysOn
            && is_watched
            && !reads.earlier.iter().any(|(_, is_long)| *is_long);
        let is_weekend =
            |at: u64| subnet.day_at(at) % 7 >= 5 || (!is_watched && (at - super::START) / DAY % 7 >= 5);

        // Three days are counted by the hours in which the printer is surely on, which Friday evening and Monday morning are not.
        let is_near_weekend = |at: u64| days > 1 && (is_weekend(at + 9 * HOUR) || is_weekend(at - 11 * HOUR));

        let is_counted = |at: &u64| has_weekends || !(is_weekend(*at) || is_near_weekend(*at));
        let hours = (1..).map(|hour| from + hour * HOUR).filter(is_counted);
        // The last read of a printer's third day comes shortly before that day ends, and the next one on the next morning.
        let slack = if days > 1 && placed.habit != Habit::AlwaysOn {
            self.world.shape.same_morning()
        } else {
            self.world.shape.read_slack()
        };
        hours.take((days * 24) as usize).last().unwrap() + slack
    }

    /// The look that a fault gives a printer that is on.
    fn look_of(&self, fault: Fault, printer: usize) -> Look {
        match fault {
            Fault::Community => self.look(printer, self.world.printers[printer].without_community).unwrap(),
            Fault::Password => Look::RejectsLogin,
            Fault::Reject => Look::Prohibited,
            Fault::NetworkLeft => Look::NoRoute,
            Fault::Drop | Fault::Unplugged | Fault::NodeDead => Look::Nothing,
        }
    }

    /// When probes have shown a fault at a printer; `None` if it looks like something that the printer does anyway.
    fn shown_at(&self, incident: &Incident, printer: usize) -> Option<u64> {
        let placed = &self.world.printers[printer];
        let start = incident.time.start;
        let awake = placed.next_awake(start)?;
        let was_on = awake.start + 2 * HOUR <= start;
        let due = if was_on {
            start + self.world.shape.second_read()
        } else {
            start.max(awake.start) + self.world.shape.same_morning()
        };

        let look = self.look_of(incident.fault, printer);
        let subnet = &self.world.subnets[placed.subnet];
        let is_new = !self.reads[printer].earlier.iter().any(|(earlier, _)| *earlier == look);
        let is_shown = match (look, placed.without_community) {
            (Look::RejectsLogin | Look::Prohibited, _) | (Look::OnWithoutSnmp, Reply::Engine) => true,
            (Look::OnWithoutSnmp, Reply::PingAndPort) => {
                is_new && placed.habit != Habit::DeepSleep && placed.phones.is_empty()
            }
            // Any phone answers ping, so this shows a fault only where no printer is ever off.
            (Look::OnWithoutSnmp, _) => {
                subnet.printers.iter().all(|other| self.world.printers[*other].awake.len() == 1)
                    && self.reads[printer].earlier.is_empty()
            }
            (Look::NoRoute, _) => is_new && was_on && !subnet.has_autostate,
            _ => false,
        };

        // A restart or a patch delays the confirmation by a read.
        let is_during = |time: &std::ops::Range<u64>| {
            time.start < due && start < time.end + self.world.shape.every.max(HOUR)
        };
        let is_disturbed = self.world.router_restarts.iter().any(|(time, _)| is_during(time))
            || self.world.patches.iter().any(|(time, _)| is_during(time));
        let due = if is_disturbed { due + 2 * self.world.shape.every.max(HOUR) } else { due };

        let is_paused = look != Look::RejectsLogin && self.world.pauses.iter().any(is_during);
        (is_shown && !is_paused && awake.end > due).then_some(due)
    }

    fn set_deadlines(&mut self, number: usize, incident: &Incident) {
        self.count_circumstances(incident);

        let start = incident.time.start;
        let is_unplugged = |printer: usize| {
            let others = self.world.incidents.iter().filter(|other| other.fault == Fault::Unplugged);
            incident.fault != Fault::Unplugged
                && others
                    .into_iter()
                    .any(|other| other.victims.contains(&printer) && other.time.start < incident.time.end)
        };
        let is_known =
            |printer: &usize| self.reads[*printer].first_answer.is_some() && !is_unplugged(*printer);
        let victims = Vec::from_iter(incident.victims.iter().copied().filter(is_known));

        let mut deadlines = Vec::new();
        let mut shown: BTreeMap<Look, Vec<(u64, usize)>> = BTreeMap::new();
        let mut regular: BTreeMap<Look, Vec<(u64, usize)>> = BTreeMap::new();
        for &printer in &victims {
            let placed = &self.world.printers[printer];
            let look = self.look_of(incident.fault, printer);
            shown.entry(look).or_default().extend(self.shown_at(incident, printer).map(|due| (due, printer)));

            // After long holidays on which others are on, a printer that is new to the site looks as if it were rarely used.
            let reads = &self.reads[printer];
            if placed.habit == Habit::RarelyUsed
                || (reads.has_had_long_gap && self.is_mostly_holiday(printer, start))
            {
                deadlines.push((
                    start + RARELY_USED_SILENCE + self.world.shape.read_slack(),
                    printer,
                    "after three weeks",
                ));
                continue;
            }

            let noticeable_from = self.noticeable_from(incident, printer);
            let missed_from = placed
                .next_awake(noticeable_from)
                .map_or(noticeable_from, |awake| awake.start.max(noticeable_from));
            // A printer that is in its first night is overdue before the incident begins.
            if placed.is_awake(start) || !reads.earlier.is_empty() {
                let due = self.after_working_days(printer, missed_from, 1);
                regular.entry(look).or_default().push((due, printer));
            }
            deadlines.push((self.after_working_days(printer, missed_from, 3), printer, "after three days"));
        }

        for group in shown.into_values() {
            deadlines
                .extend(self.once_several(group).map(|(due, printer)| (due, printer, "by the second read")));
        }
        for group in regular.into_values().filter(|group| self.is_beyond_chance(group)) {
            deadlines.extend(
                self.once_several(group).map(|(due, printer)| (due, printer, "within a working day")),
            );
        }

        let lasting =
            deadlines.into_iter().filter(|(at, ..)| *at + self.world.shape.tick() < incident.time.end);
        self.deadlines.extend(lasting.map(|(at, printer, why)| Deadline {
            at,
            incident: number,
            printer,
            why,
        }));
    }

    /// Lets a test require that its seeds have the hard cases.
    fn count_circumstances(&mut self, incident: &Incident) {
        let start = incident.time.start;
        let is_at_once =
            |other: &Incident| other.fault != incident.fault && other.time.start.abs_diff(start) < MINUTE;
        let closure = &self.world.closure;

        let circumstances = [
            ("faults in one minute", self.world.incidents.iter().any(is_at_once)),
            ("faults on the first day", start < self.world.begins_at + DAY),
            ("faults after a closure", !closure.is_empty() && start > super::START + closure.end * DAY),
        ];
        circumstances.into_iter().filter(|(_, holds)| *holds).for_each(|(name, _)| self.count(name));
    }

    /// Another fault at the same printer hides that it is unplugged, until that fault ends.
    fn noticeable_from(&self, incident: &Incident, printer: usize) -> u64 {
        let start = incident.time.start;
        let hides = |other: &&Incident| {
            incident.fault == Fault::Unplugged
                && other.fault != Fault::Unplugged
                && other.victims.contains(&printer)
                && other.time.start < self.after_working_days(printer, start, 3)
        };
        self.world.incidents.iter().filter(hides).map(|other| other.time.end).fold(start, u64::max)
    }

    fn is_mostly_holiday(&self, printer: usize, at: u64) -> bool {
        let closure = &self.world.closure;
        let closed_days = closure.clone().filter(|day| super::START + day * DAY < at).count() as u64;
        let known_days =
            ((at - self.reads[printer].first_answer.unwrap_or(at)) / DAY).saturating_sub(closed_days);
        let is_past = |day: &&u64| super::START + **day * DAY < at && !closure.contains(day);
        let is_past_victim =
            |incident: &&Incident| incident.victims.contains(&printer) && incident.time.end < at;
        let faulty_days: u64 = self
            .world
            .incidents
            .iter()
            .filter(is_past_victim)
            .map(|it| (it.time.end - it.time.start) / DAY + 3)
            .sum();

        // Each run of holidays may join a weekend.
        let past = BTreeSet::from_iter(self.world.holidays.iter().filter(is_past));
        let runs = past.iter().filter(|day| !past.contains(&(**day + 1))).count().max(1);
        2 * ((past.len() + 3 * runs) as u64 + faulty_days) > known_days
    }

    /// Three printers, or two that have a subnet to themselves.
    fn several_of(&self, group: &[(u64, usize)]) -> usize {
        let has_all = |subnet: &super::world::Subnet| {
            subnet.printers.iter().all(|printer| group.iter().any(|(_, it)| it == printer))
        };
        let is_pair = group.len() == 2
            && self.world.subnets.iter().any(|subnet| subnet.printers.len() == 2 && has_all(subnet));
        if is_pair || self.world.printers.len() == 2 { 2 } else { 3 }
    }

    /// The deadlines of a group, none of which is before the time at which several are due.
    fn once_several(&self, mut group: Vec<(u64, usize)>) -> impl Iterator<Item = (u64, usize)> + use<> {
        group.sort_unstable();
        let several_at = group.get(self.several_of(&group) - 1).map_or(u64::MAX - DAY, |(due, _)| *due);
        group.into_iter().map(move |(due, printer)| (due.max(several_at), printer))
    }

    /// A few printers that stay off for a day, among many that answer, look like users who stayed at home.
    fn is_beyond_chance(&self, group: &[(u64, usize)]) -> bool {
        let in_subnet = |subnet: usize| {
            group.iter().filter(|(_, printer)| self.world.printers[*printer].subnet == subnet).count()
        };
        let is_half = |(number, subnet): (usize, &super::world::Subnet)| {
            in_subnet(number) >= 3 && 2 * in_subnet(number) >= subnet.printers.len()
        };
        group.len() * 20 >= self.world.printers.len() || self.world.subnets.iter().enumerate().any(is_half)
    }

    /// The incident that keeps a printer from being read, or did until its next read.
    fn incident_of(&self, printer: usize, at: u64) -> Option<usize> {
        let concerns = |incident: &Incident| {
            incident.victims.contains(&printer)
                && incident.time.start <= at
                && at < incident.time.end.saturating_add(self.world.shape.next_read())
        };
        let all = self.world.incidents.iter().enumerate().filter(|(_, incident)| concerns(incident));
        all.min_by_key(|(_, incident)| incident.fault == Fault::Unplugged).map(|(number, _)| number)
    }

    /// An incident of a printer that has lasted into its present silence.
    fn incident_since_answer(&self, printer: usize, at: u64) -> Option<usize> {
        self.world.incidents.iter().position(|incident| {
            incident.victims.contains(&printer)
                && incident.time.start <= at
                && self.reads[printer].last_answer < incident.time.end
        })
    }

    /// Checks an alert's text whenever an alert or a loss has changed.
    pub(super) fn handle_alert(&mut self, alert: &AlertRow, printers: &[usize], now: u64) {
        if !alert.open || !alert.subject.starts_with("network/") || printers.is_empty() {
            return;
        }

        if let Some(what) = self.false_count(&alert.what, printers)
            && self.miscounted.insert(alert.id.clone())
        {
            self.fail("counts only its cause", now, &format!("{what}: {:.200}", alert.what));
        }
        if let Some(mailed) = self.mailed.get_mut(&alert.id) {
            mailed.printers.extend(printers);
        }
    }

    /// What is wrong with the number in a text, or with a printer that it counts.
    fn false_count(&self, text: &str, printers: &[usize]) -> Option<String> {
        if !text.starts_with(&format!("{} ", counted(&(printers.len() as u64), "printer"))) {
            return Some(format!("{} printers are meant", printers.len()));
        }
        let Some(claimed) = looks::claimed_by(text) else { return Some("no known cause".to_owned()) };

        let has_shown = |printer: usize| {
            let reads = &self.reads[printer];
            reads.looks.keys().chain(&reads.probed).any(|look| claimed.contains(look))
        };
        let others = Vec::from_iter(printers.iter().filter(|printer| !has_shown(**printer)));
        let first = **others.first()?;
        Some(format!(
            "{} never showed it, such as {first} with {:?}",
            others.len(),
            self.reads[first].looks.keys()
        ))
    }

    pub(super) fn handle_mail(&mut self, mail: &SentMail) {
        let SentMail { at, alert, printers } = mail;
        let state = if alert.open { "open" } else { "cleared" };
        trace(|| {
            let first = &printers[..printers.len().min(60)];
            format!("{} {state}: {} {first:?}: {:.170} {}", clock(*at), alert.rule, alert.what, alert.why)
        });
        self.count("mails");

        if alert.rule == "meters lost" {
            self.count("told: meters lost");
            if let Some((check, what)) = self.meters.handle_mail(self.world, printers[0], mail) {
                self.fail(check, *at, &what);
            }
            return;
        }

        if !alert.open {
            return self.check_cleared(mail);
        }
        if self.mailed.contains_key(&alert.id) {
            return self.check_growth(mail);
        }

        let incident = match alert.rule.as_str() {
            "node down" => self.check_node_down(mail),
            "printer silent" => self.check_single_printer(mail),
            "login rejected" if printers.is_empty() => self.check_unknown_printer(mail),
            "printers lost" | "login rejected" => self.check_loss(mail),
            _ => self.fail_needless(mail),
        };
        let latest = BTreeSet::from_iter(printers.iter().copied());
        self.mailed
            .insert(alert.id.clone(), MailedAlert { incident, at: *at, printers: latest.clone(), latest });
    }

    /// An alert is mailed again only if it has doubled, and by printers that its previous mail could not count.
    fn check_growth(&mut self, mail: &SentMail) {
        let mailed = self.mailed.get_mut(&mail.alert.id).unwrap();
        let before = std::mem::replace(&mut mailed.latest, mail.printers.iter().copied().collect());
        let mailed_at = std::mem::replace(&mut mailed.at, mail.at);
        let incident = mailed.incident.map(|number| &self.world.incidents[number]);

        let is_new = |printer: &usize| !before.contains(printer);
        let added = Vec::from_iter(mail.printers.iter().copied().filter(is_new));
        let was_countable = |printer: &&usize| {
            incident.is_some_and(|incident| {
                let awake = self.world.printers[**printer].next_awake(incident.time.start);
                incident.victims.contains(*printer)
                    && mailed_at >= self.countable_at(incident, **printer)
                    && awake.is_some_and(|awake| awake.start <= incident.time.start && mailed_at < awake.end)
            })
        };
        let is_repeated = 2 * added.iter().filter(was_countable).count() > added.len();

        if mail.printers.len() < 2 * before.len() || is_repeated {
            self.fail(
                "one mail",
                mail.at,
                &format!("repeated after {}: {:.200}", before.len(), mail.alert.what),
            );
        } else {
            let zones = BTreeSet::from_iter(mail.printers.iter().map(|printer| self.zone_of(*printer)));
            // The printers that are off at weekends follow on Monday.
            let is_weekend = self.spans_weekend(mail.printers[0], mail.at);
            self.excuse("growth", mail.alert.id.clone(), zones.len() + usize::from(is_weekend), mail);
        }
    }

    /// The earliest time at which a mail can count a printer that was on when an incident began.
    fn countable_at(&self, incident: &Incident, printer: usize) -> u64 {
        let start = incident.time.start;
        if self.look_of(incident.fault, printer) != Look::Nothing && !self.world.is_paused(start) {
            return start + self.world.shape.every.min(HOUR);
        }

        // Without a cause, a printer in its first week may be off for the night.
        let reads = &self.reads[printer];
        let is_watched =
            reads.first_answer.is_some_and(|first| first.max(reads.hidden_until) + 7 * DAY < start);
        if is_watched {
            start + self.world.shape.read_slack() + self.world.shape.reaction()
        } else {
            self.after_working_days(printer, start, 1) - self.world.shape.read_slack()
        }
    }

    fn fail_needless(&mut self, mail: &SentMail) -> Option<usize> {
        self.fail(
            "needs a person",
            mail.at,
            &format!(
                "{} {:?}: {:.200}",
                mail.alert.rule,
                &mail.printers[..mail.printers.len().min(9)],
                mail.alert.what
            ),
        );
        None
    }

    fn record_told(&mut self, incident: usize, look: Option<Look>, mail: &SentMail) {
        self.count(format!("told: {:?}", self.world.incidents[incident].fault));
        if !self.told.insert((incident, look)) {
            self.fail(
                "one mail",
                mail.at,
                &format!("a second one for incident {incident}: {}", mail.alert.what),
            );
        }
    }

    fn check_node_down(&mut self, mail: &SentMail) -> Option<usize> {
        let is_dead = |incident: &Incident| {
            format!("node/{}", incident.node) == mail.alert.subject && incident.time.contains(&mail.at)
        };
        let Some(incident) = self.world.incidents.iter().position(is_dead) else {
            return self.fail_needless(mail);
        };
        self.record_told(incident, None, mail);
        Some(incident)
    }

    fn check_single_printer(&mut self, mail: &SentMail) -> Option<usize> {
        let printer = mail.printers[0];
        let reads = &self.reads[printer];
        if reads.latest_look.is_none() || mail.at < reads.last_answer + 3 * DAY {
            return self.fail_needless(mail);
        }

        // Whether it belongs into a loss is checked by its deadline.
        if let Some(incident) = self.incident_of(printer, mail.at) {
            self.count(format!("told: {:?}", self.world.incidents[incident].fault));
        } else if self.world.printers[printer].habit == Habit::RarelyUsed
            && self.is_first_time(printer, mail.at)
        {
            let occasion = format!("printer {printer} after {}", self.fresh_starts(printer));
            self.excuse("a rarely used printer", occasion, 1, mail);
        } else if let Some(holiday) = self.holiday_of(printer, mail.at) {
            // More that went off on one day would be several, which share an alert.
            let day = self.world.subnets[self.world.printers[printer].subnet].day_at(reads.last_answer);
            self.excuse(
                "a printer on holiday",
                format!("{holiday:?} {:?} {day}", reads.latest_look),
                2,
                mail,
            );
        } else if let Some(incident) = self.incident_since_answer(printer, mail.at) {
            let occasion = format!("incident {incident} {:?}", reads.latest_look);
            self.excuse("a printer that is off after a fault", occasion, 2, mail);
        } else {
            self.fail_needless(mail);
        }
        None
    }

    /// A sweep has met a printer that it never read, and that has the new password.
    fn check_unknown_printer(&mut self, mail: &SentMail) -> Option<usize> {
        let is_unknown = |victim: &usize| self.reads[*victim].first_answer.is_none();
        let explains = |incident: &Incident| {
            incident.fault == Fault::Password
                && incident.time.contains(&mail.at)
                && incident.victims.iter().any(is_unknown)
        };
        if self.world.incidents.iter().any(explains) { None } else { self.fail_needless(mail) }
    }

    fn check_loss(&mut self, mail: &SentMail) -> Option<usize> {
        let mut by_incident: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
        for printer in &mail.printers {
            if let Some(incident) = self.incident_of(*printer, mail.at) {
                by_incident.entry(incident).or_default().push(*printer);
            }
        }

        let main = by_incident.into_iter().max_by_key(|(_, victims)| victims.len());
        let main = main.filter(|(_, victims)| 2 * victims.len() >= mail.printers.len());
        let look = self.common_look(mail);
        let is_habit = |(number, victims): &(usize, Vec<usize>)| {
            let fault = self.world.incidents[*number].fault;
            fault == Fault::Unplugged
                || victims.iter().all(|victim| Some(self.look_of(fault, *victim)) != look)
        };

        match main {
            Some(main) if !is_habit(&main) => {
                // A mail from a pause has no cause, which a second one may add.
                let has_cause = !mail.alert.what.contains("No probe has found");
                self.record_told(main.0, look.filter(|_| has_cause), mail);
                self.check_cause(mail, self.world.incidents[main.0].fault);
                self.check_bystanders(mail);
                Some(main.0)
            }
            // The printers of an incident may be off for the night or a holiday, and then look like that.
            Some((number, _)) => {
                self.excuse("printers that are lost and off", format!("incident {number} {look:?}"), 1, mail);
                self.check_bystanders(mail);
                None
            }
            None => {
                self.check_look_alike(mail, look);
                None
            }
        }
    }

    /// Beside a fault's printers, a mail counts only those whose silence is new, and so cannot be told from the fault.
    fn check_bystanders(&mut self, mail: &SentMail) {
        let is_bystander = |printer: &&usize| {
            self.incident_of(**printer, mail.at).is_none()
                && !self.is_first_time(**printer, mail.at)
                && !self.is_at_home(**printer, mail.at)
                && self.holiday_of(**printer, mail.at).is_none()
        };
        let bystanders = Vec::from_iter(mail.printers.iter().filter(is_bystander));

        if let Some(first) = bystanders.first() {
            let what =
                format!("{} are off as usual, such as {first}: {:.200}", bystanders.len(), mail.alert.what);
            self.fail("counts only its cause", mail.at, &what);
        }
    }

    /// The look that a mail is about. Its printers may have got another since their probes.
    fn common_look(&self, mail: &SentMail) -> Option<Look> {
        match looks::claimed_by(&mail.alert.what) {
            Some([only]) => Some(*only),
            _ => most_common(mail.printers.iter().filter_map(|printer| self.reads[*printer].latest_look)),
        }
    }

    fn check_cause(&mut self, mail: &SentMail, fault: Fault) {
        let words: &[&str] = match fault {
            Fault::Community => &["community"],
            Fault::Password => &["password", "SNMPv3 user"],
            Fault::Reject | Fault::Drop => &["firewall"],
            Fault::NetworkLeft => &["route"],
            Fault::NodeDead => &["offline", "firewall"],
            Fault::Unplugged => &["switched off"],
        };
        if !words.iter().any(|word| mail.alert.what.contains(word)) {
            self.fail("true cause", mail.at, &format!("{fault:?}: {}", mail.alert.what));
        }
    }

    /// Fails a mail about printers without a fault, unless their habit shows for the first time or their holiday looks like a fault.
    fn check_look_alike(&mut self, mail: &SentMail, look: Option<Look>) {
        let is_long_off = mail.printers.iter().any(|printer| {
            mail.at > self.reads[*printer].last_answer + 3 * DAY - self.world.shape.read_slack()
        });
        let at = mail.at;
        let half = mail.printers.len().div_ceil(2);
        let is_new = |printer: &usize| self.is_first_time(*printer, at) && !self.is_at_home(*printer, at);
        let new_habits = Vec::from_iter(mail.printers.iter().copied().filter(is_new));
        let holidays =
            Vec::from_iter(mail.printers.iter().filter_map(|printer| self.holiday_of(*printer, at)));

        // A route goes for a whole range, also for its printers whose habit is known.
        let is_new_route = look == Some(Look::NoRoute) && new_habits.len() >= 3;

        let holiday = format!("{:?} {look:?}", most_common(holidays.iter()));
        let is_holiday_told = self.excuses.contains_key(&("a holiday", holiday.clone()));

        if look == Some(Look::Absent) && !is_long_off && !self.world.is_paused(at) {
            self.fail_needless(mail);
        } else if holidays.len() >= half && (!is_holiday_told || new_habits.len() < half) {
            self.excuse("a holiday", holiday, 1, mail);
        } else if new_habits.len() >= half || is_new_route {
            let occasion = |printer: &usize| {
                let habit = self.world.printers[*printer].habit;
                // The weekend of a printer that is on at night begins on Friday evening.
                let lead = if habit == Habit::OffAtWeekends { 8 * HOUR } else { 0 };
                let is_weekend = self.spans_weekend(*printer, at + lead);
                (
                    self.zone_of(*printer),
                    is_weekend,
                    habit == Habit::RarelyUsed,
                    self.fresh_starts(*printer),
                    self.incident_since_answer(*printer, at),
                    self.was_found_late(*printer),
                )
            };
            let occasion = most_common(new_habits.iter().map(occasion));
            self.excuse("a new habit", format!("{occasion:?} {look:?}"), 1, mail);
        } else {
            self.fail_needless(mail);
        }

        if !["switched off", "deep sleep", "other devices"].iter().any(|word| mail.alert.what.contains(word))
        {
            self.fail("true cause", mail.at, &format!("they are only off: {}", mail.alert.what));
        }
    }

    /// Whether a printer has never been silent in its present way.
    fn is_first_time(&self, printer: usize, at: u64) -> bool {
        let reads = &self.reads[printer];
        if self.world.printers[printer].habit == Habit::RarelyUsed {
            return !reads.has_had_long_gap;
        }

        let has_had_weekend = reads.earlier.iter().any(|(_, is_long)| *is_long);
        let is_new_look =
            reads.latest_look.is_some_and(|look| !reads.earlier.iter().any(|(earlier, _)| *earlier == look));
        is_new_look || (self.spans_weekend(printer, at) && !has_had_weekend)
    }

    /// How often a printer's habit may have gone unlearned: a fault, a pause or a holiday has hidden it, the printer has replaced
    /// another, or a closure has outlasted the memory of it.
    fn fresh_starts(&self, printer: usize) -> usize {
        let World { incidents, pauses, closure, .. } = self.world;
        let at = self.reads[printer].last_answer;

        let has_hidden =
            |incident: &&Incident| incident.time.start < at && incident.victims.contains(&printer);
        let is_successor = self.world.printers[printer].life.start > 0;
        let is_after_closure = !closure.is_empty() && at > super::START + closure.end * DAY;
        incidents.iter().filter(has_hidden).count()
            + pauses.iter().filter(|pause| pause.start < at).count()
            + usize::from(self.reads[printer].hidden_until > 0)
            + usize::from(is_successor)
            + usize::from(is_after_closure)
    }

    /// Whether a printer was off when the site began, so that its first night comes later.
    fn was_found_late(&self, printer: usize) -> bool {
        self.reads[printer]
            .first_answer
            .is_some_and(|at| at > self.world.begins_at + self.world.shape.read_slack())
    }

    fn spans_weekend(&self, printer: usize, at: u64) -> bool {
        let subnet = &self.world.subnets[self.world.printers[printer].subnet];
        (subnet.day_at(self.reads[printer].last_answer)..=subnet.day_at(at)).any(|day| day % 7 >= 5)
    }

    /// Whether a printer has not answered since its user went home.
    fn is_at_home(&self, printer: usize, at: u64) -> bool {
        let last_answer = self.reads[printer].last_answer;
        let is_now = |time: &std::ops::Range<u64>| time.start <= at && last_answer < time.end;
        self.world.at_home.iter().any(|(time, other)| *other == printer && is_now(time))
    }

    /// The first holiday since a printer's last answer, and its time zone. It begins on the evening before.
    fn holiday_of(&self, printer: usize, at: u64) -> Option<(u64, i64)> {
        let subnet = &self.world.subnets[self.world.printers[printer].subnet];
        let mut days = subnet.day_at(self.reads[printer].last_answer)..=subnet.day_at(at + 8 * HOUR);
        days.find(|day| self.world.holidays.contains(day)).map(|day| (day, subnet.zone))
    }

    fn check_cleared(&mut self, mail: &SentMail) {
        let Some(mailed) = self.mailed.remove(&mail.alert.id) else { return };
        self.postpone_unplugged(&mailed.printers, mail.at);
        let Some(incident) = mailed.incident.map(|number| &self.world.incidents[number]) else { return };

        let is_untold = |printer: &&usize| {
            incident.victims.contains(printer)
                && !self.mailed.values().any(|other| other.printers.contains(printer))
        };
        let still_lost = mailed.printers.iter().filter(is_untold).count();
        if incident.time.contains(&mail.at) && (still_lost >= 3 || incident.fault == Fault::NodeDead) {
            self.fail(
                "one mail",
                mail.at,
                &format!("cleared while it lasts: {} {}", mail.alert.what, mail.alert.why),
            );
        }
    }

    /// A route that goes with its last port hides that a printer is unplugged, as a fault does.
    fn postpone_unplugged(&mut self, printers: &BTreeSet<usize>, at: u64) {
        for position in 0..self.deadlines.len() {
            let Deadline { incident, printer, at: due, .. } = self.deadlines[position];
            if self.world.incidents[incident].fault == Fault::Unplugged
                && printers.contains(&printer)
                && self.reads[printer].looks.contains_key(&Look::NoRoute)
            {
                self.deadlines[position].at = due.max(self.after_working_days(printer, at, 3));
            }
        }
    }

    /// An alert ends within a working day after its fault is mended, unless its printers have other reasons to be silent.
    fn check_endings(&mut self, now: u64, counted: &BTreeMap<String, Vec<usize>>) {
        let is_late = |(id, mailed): (&String, &MailedAlert)| {
            let mended_at = self.world.incidents[mailed.incident?].time.end;
            let printers = counted.get(id)?;
            let has_no_excuse = |printer: &usize| {
                let own = self
                    .world
                    .incidents
                    .iter()
                    .filter(|it| it.victims.contains(printer) && it.time.end <= now);
                let latest_end = own.map(|incident| incident.time.end).fold(mended_at, u64::max);
                self.incident_of(*printer, now).is_none()
                    && self.holiday_of(*printer, now).is_none()
                    && now > self.after_working_days(*printer, latest_end, 1)
            };
            (now > mended_at + DAY && printers.iter().all(has_no_excuse)).then(|| id.clone())
        };

        for id in Vec::from_iter(self.mailed.iter().filter_map(is_late)) {
            self.fail("one mail", now, &format!("none says that it has ended: {:?}", counted[&id]));
            self.mailed.get_mut(&id).unwrap().incident = None;
        }
    }
}

fn most_common<T: Ord>(items: impl Iterator<Item = T>) -> Option<T> {
    let mut counts: BTreeMap<T, usize> = BTreeMap::new();
    items.for_each(|item| *counts.entry(item).or_default() += 1);
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(item, _)| item)
}
