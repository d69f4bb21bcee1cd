//! The site and the events of a seed.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::meters::Meters;
use super::shape::{Shape, SiteKind};
use super::world::{Fault, Habit, Incident, Printer, Reply, Subnet, World};
use super::{DAY, HOUR, MINUTE, START, clock, trace};

const ZONES: [i64; 3] = [-8, 1, 9];
const MAX_SUBNETS: usize = 250;
const CLOSURE_DAYS: u64 = 40;
/// Two incidents in one subnet are this far apart, so that the ledger knows which of them a mail is about.
const INCIDENT_GAP: u64 = 4 * DAY;

/// SplitMix64.
pub(super) struct Random(pub(super) u64);

impl Random {
    pub(super) fn within(&mut self, range: Range<u64>) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        range.start + (mixed ^ (mixed >> 31)) % (range.end - range.start)
    }

    pub(super) fn chance(&mut self, percent: u64) -> bool {
        self.within(0..100) < percent
    }

    pub(super) fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.within(0..choices.len() as u64) as usize]
    }

    pub(super) fn span(&mut self, from: u64, lengths: Range<u64>) -> Range<u64> {
        from..from + self.within(lengths)
    }
}

pub(super) fn draw(seed: u64) -> World {
    let mut random = Random(seed);
    let shape = Shape::draw(seed, &mut random);
    let home_zone = random.pick(&ZONES);

    // A short life begins on a morning from Tuesday to Thursday, so that it has a first evening.
    let begins_at = if shape.life < 7 * DAY {
        (START + random.within(1..4) * DAY + random.within(9 * HOUR..11 * HOUR))
            .saturating_add_signed(-home_zone * HOUR as i64)
    } else {
        START + random.within(DAY..5 * DAY)
    };
    let world = World { seed, shape, begins_at, ends_at: begins_at + shape.life, ..World::default() };
    let mut scenario = Scenario { world, random, home_zone };

    scenario.draw_holidays();
    scenario.draw_site();
    scenario.draw_people_at_home();
    scenario.draw_incidents();
    scenario.draw_harmless_events();

    let mut world = scenario.world;
    world.meters = Meters::draw(&world, &mut scenario.random);
    trace(|| describe(&world));
    world
}

struct Scenario {
    world: World,
    random: Random,
    home_zone: i64,
}

impl Scenario {
    /// The days from [`START`] to the end.
    fn days(&self) -> u64 {
        (self.world.ends_at - START) / DAY
    }

    fn draw_holidays(&mut self) {
        let weeks = self.days() / 7;
        let random = &mut self.random;
        if self.world.shape.kind == SiteKind::Closure {
            let monday = 7 * random.within(1..3);
            self.world.closure = monday..monday + CLOSURE_DAYS;
            return self.world.holidays.extend(self.world.closure.clone());
        }

        for _ in 0..random.within(0..3) {
            let monday = 7 * random.within(1..weeks.max(2));
            let days = match random.within(0..6) {
                0 => vec![monday + 4, monday + 7],
                1 => Vec::from_iter(monday..monday + random.pick(&[5, 12])),
                _ => vec![monday + random.within(0..5)],
            };
            self.world.holidays.extend(days);
        }
    }

    fn draw_site(&mut self) {
        let mut left = self.world.shape.printers;
        let is_large = self.world.shape.kind == SiteKind::Large;
        let branch_percent = self.random.pick(&[0, 30, 70, 100]);
        let is_global = self.random.chance(25);

        while left > 0 {
            let has_room = self.world.subnets.len() + (left as usize).div_ceil(20) < MAX_SUBNETS;
            let is_branch = has_room && self.random.chance(branch_percent);
            let count = if is_branch {
                1
            } else if is_large {
                self.random.within(20..100).min(left)
            } else {
                self.random.within(if has_room { 2..40 } else { 20..40 }).min(left)
            };
            let zone = if is_global { self.random.pick(&ZONES) } else { self.home_zone };

            self.add_subnet(zone, count);
            left -= count;
        }
    }

    fn add_subnet(&mut self, zone: i64, count: u64) {
        use Habit::{AlwaysOn, DeepSleep, OffAtNight, OffAtWeekends, RarelyUsed};
        let random = &mut self.random;
        let has_nat = random.chance(8);
        let subnet = Subnet {
            zone,
            reports_absent_hosts: !has_nat && random.chance(60),
            has_autostate: !has_nat && random.chance(20),
            has_nat,
            only_node: random.chance(8).then(|| random.within(2..4)),
            printers: Vec::new(),
            by_host: BTreeMap::new(),
        };
        self.world.subnets.push(subnet);

        let common = random.pick(&[AlwaysOn, AlwaysOn, OffAtNight, OffAtNight, OffAtWeekends, DeepSleep]);
        let exception_percent = random.pick(&[0, 25]);
        let v3_percent = random.pick(&[0, 0, 0, 30, 100]);
        let closes_for_holidays = random.chance(30) || !self.world.closure.is_empty();
        for host in 10..10 + count as u8 {
            let is_exception = self.random.chance(exception_percent);
            let exception = self.random.pick(&[AlwaysOn, OffAtNight, OffAtWeekends, DeepSleep, RarelyUsed]);
            let habit = match if is_exception { exception } else { common } {
                // Reads that are further apart than a printer's hours may never meet it.
                RarelyUsed if self.world.shape.every > HOUR => OffAtWeekends,
                OffAtNight | DeepSleep if self.world.shape.every > 4 * HOUR => AlwaysOn,
                habit => habit,
            };

            let printer = Printer {
                subnet: self.world.subnets.len() - 1,
                host,
                renumbered: None,
                life: 0..u64::MAX,
                habit,
                awake: self.draw_hours(habit, closes_for_holidays),
                phones: Vec::new(),
                uses_v3: self.random.chance(v3_percent),
                without_community: self.random.pick(&[Reply::Engine, Reply::PingAndPort, Reply::OnlyPing]),
            };
            self.add_printer(printer);
        }
    }

    fn add_printer(&mut self, printer: Printer) {
        let subnet = &mut self.world.subnets[printer.subnet];
        subnet.printers.push(self.world.printers.len());
        subnet.by_host.entry(printer.host).or_default().push(self.world.printers.len());
        self.world.printers.push(printer);
    }

    /// The hours of a printer in the latest subnet.
    fn draw_hours(&mut self, habit: Habit, closes_for_holidays: bool) -> Vec<Range<u64>> {
        let days = self.days();
        let subnet = self.world.subnets.last().unwrap();
        let random = &mut self.random;
        let is_holiday = |day: u64| self.world.holidays.contains(&day);
        let is_working = |day: u64| day % 7 < 5 && !is_holiday(day);

        let mut awake: Vec<Range<u64>> = Vec::new();
        let mut next_use = random.within(1..6);
        for day in 0..days + 30 {
            let midnight = subnet.midnight(day);
            let morning = midnight + random.within(7 * HOUR..8 * HOUR + 30 * MINUTE);
            let evening = midnight + random.within(16 * HOUR + 30 * MINUTE..19 * HOUR);
            let is_on = |day: u64| match habit {
                Habit::AlwaysOn => !(closes_for_holidays && is_holiday(day)),
                _ => is_working(day),
            };

            let hours = match habit {
                _ if !is_on(day) => continue,
                Habit::AlwaysOn | Habit::OffAtWeekends => {
                    let from = if day == 0 || is_on(day - 1) { midnight } else { morning };
                    from..if is_on(day + 1) { midnight + DAY } else { evening }
                }
                Habit::OffAtNight | Habit::DeepSleep => morning..evening,
                Habit::RarelyUsed if day < next_use => continue,
                Habit::RarelyUsed => {
                    next_use = day + random.within(4..12);
                    random.span(morning + HOUR, 3 * HOUR..7 * HOUR)
                }
            };
            match awake.last_mut() {
                Some(last) if last.end == hours.start => last.end = hours.end,
                _ => awake.push(hours),
            }
        }
        awake
    }

    /// On some days, up to three in a hundred printers are switched off at noon, and stay off on the next day.
    fn draw_people_at_home(&mut self) {
        let most = self.world.printers.len() / 30;
        let weeks = self.days() / 7;
        for week in (1..weeks).filter(|_| most >= 3) {
            // Rare reads may miss a Monday morning, and the printer then seems to be off since Friday.
            let day = 7 * week + self.random.within(0..3).max((self.world.shape.every > HOUR).into());
            if self.random.chance(50) || self.world.holidays.iter().any(|holiday| holiday.abs_diff(day) < 5) {
                continue;
            }

            let offices = self.world.subnets.iter().filter(|subnet| subnet.printers.len() >= 8);
            for subnet in offices.take(most) {
                let number = self.random.pick(&subnet.printers);
                let printer = &mut self.world.printers[number];
                if matches!(printer.habit, Habit::DeepSleep | Habit::RarelyUsed) {
                    continue;
                }

                let off = subnet.midnight(day) + 12 * HOUR..subnet.midnight(day + 2) + 7 * HOUR;
                let parts = |awake: &Range<u64>| {
                    [awake.start..awake.end.min(off.start), awake.start.max(off.end)..awake.end]
                };
                printer.awake =
                    printer.awake.iter().flat_map(parts).filter(|part| !part.is_empty()).collect();
                self.world.at_home.push((off, number));
            }
        }
    }

    fn any_time(&mut self) -> u64 {
        let World { begins_at, ends_at, shape, .. } = self.world;
        self.random.within(begins_at + shape.read_slack()..ends_at - (shape.life / 4).min(3 * DAY))
    }

    /// A time at which most printers are being switched off, and none has a habit yet.
    fn first_evening(&mut self) -> u64 {
        let earliest = self.world.begins_at + self.world.shape.read_slack();
        let time_of_day = self.random.within(17 * HOUR..21 * HOUR);
        let evening =
            |day: u64| (START + day * DAY + time_of_day).saturating_add_signed(-self.home_zone * HOUR as i64);
        (0..).map(evening).find(|at| *at >= earliest).unwrap()
    }

    /// A time that follows the closure and an ordinary week.
    fn after_closure(&mut self) -> u64 {
        START + (self.world.closure.end + 9) * DAY + self.random.within(0..3 * DAY)
    }

    fn any_subnet(&mut self) -> usize {
        self.any_printer_and_subnet().1
    }

    fn any_printer_and_subnet(&mut self) -> (usize, usize) {
        let printer = self.random.within(0..self.world.printers.len() as u64) as usize;
        (printer, self.world.printers[printer].subnet)
    }

    fn draw_incidents(&mut self) {
        use Fault::{Community, Drop, NetworkLeft, NodeDead, Password, Reject, Unplugged};
        let shape = self.world.shape;
        let first_faults: &[Fault] = match shape.kind {
            SiteKind::Large => &[NetworkLeft, Community],
            SiteKind::Closure => &[Drop, Unplugged],
            SiteKind::FrequentReads => &[Community, Drop],
            SiteKind::RareReads => &[Community],
            SiteKind::Ordinary => &[],
        };

        for number in 0..self.random.within(2..8) as usize {
            let any_fault = self.random.pick(&[
                Community,
                Community,
                Password,
                Reject,
                Drop,
                Drop,
                NetworkLeft,
                Unplugged,
                NodeDead,
            ]);

            let fault = first_faults.get(number).copied().unwrap_or(any_fault);

            let previous = self.world.incidents.last().map(|incident| incident.time.start);
            let start = match (previous, self.random.within(0..10), shape.kind) {
                (_, _, SiteKind::Closure) if number < first_faults.len() => self.after_closure(),
                (None, 0..3, _) | (None, _, SiteKind::Large) => self.first_evening(),
                (Some(previous), 0..3, _) => previous + self.random.within(0..MINUTE),
                (Some(previous), 3..6, _) => previous + self.random.within(0..(shape.life / 12).min(2 * DAY)),
                _ => self.any_time(),
            };
            let lengths = shape.read_slack()..shape.read_slack() + (shape.life / 2).min(6 * DAY);
            let time = if fault == Unplugged { start..u64::MAX } else { self.random.span(start, lengths) };

            if self.random.chance(15) && shape.life > 7 * DAY {
                let pause_start = start - self.random.within(0..HOUR);
                self.world.pauses.push(self.random.span(pause_start, 12 * HOUR..3 * DAY));
            }
            self.add_incident(fault, time);
        }
    }

    fn add_incident(&mut self, fault: Fault, time: Range<u64>) {
        let is_near = |other: &&Incident| {
            other.fault != Fault::Unplugged
                && other.time.start < time.end.saturating_add(INCIDENT_GAP)
                && time.start < other.time.end + INCIDENT_GAP
        };
        let near = Vec::from_iter(self.world.incidents.iter().filter(is_near).cloned());

        // Most faults meet a printer that is on.
        let drawn = [(); 3].map(|()| self.any_printer_and_subnet());
        let is_on =
            |(printer, _): &(usize, usize)| self.world.printers[*printer].is_awake(time.start + 3 * HOUR);
        let (printer, subnet) = drawn.into_iter().find(is_on).unwrap_or(drawn[0]);
        let node = if fault == Fault::NodeDead { self.random.within(2..4) } else { 0 };

        let all = 0..self.world.subnets.len();
        let mut subnets = match (fault, self.random.within(0..4)) {
            (Fault::Unplugged, _) => Vec::new(),
            (Fault::NodeDead, _) => {
                all.filter(|other| self.world.subnets[*other].only_node == Some(node)).collect()
            }
            (Fault::NetworkLeft, _) | (_, 0 | 1) => vec![subnet],
            (_, 2) => all.filter(|_| self.random.chance(40)).collect(),
            _ => all.collect(),
        };

        let is_taken = |subnet: &usize| near.iter().any(|other| other.subnets.contains(subnet));
        if fault == Fault::NodeDead
            && (subnets.iter().any(is_taken) || near.iter().any(|other| other.node > 0))
        {
            return;
        }
        subnets.retain(|subnet| !is_taken(subnet));

        let mut victims = BTreeSet::from_iter(
            subnets.iter().flat_map(|subnet| self.world.subnets[*subnet].printers.clone()),
        );
        victims.retain(|victim| match fault {
            Fault::Community => !self.world.printers[*victim].uses_v3,
            Fault::Password => self.world.printers[*victim].uses_v3,
            _ => true,
        });
        if fault == Fault::Community && subnets.len() > 1 && self.random.chance(40) {
            victims.retain(|_| self.random.chance(25));
        }
        victims.extend((fault == Fault::Unplugged).then_some(printer));

        if !victims.is_empty() || fault == Fault::NodeDead {
            let spares_gateway = self.random.chance(50);
            self.world.incidents.push(Incident { fault, time, subnets, victims, node, spares_gateway });
        }
    }

    fn draw_harmless_events(&mut self) {
        for _ in 0..self.random.within(0..12) {
            let start = self.any_time();
            let behind = self.random.chance(60).then(|| self.any_subnet());
            let length = self.world.shape.brief(self.random.within(48_000..12 * MINUTE));
            self.world.router_restarts.push((start..start + length, behind));
        }
        for _ in 0..self.random.within(0..4) {
            let at = self.any_time();
            self.world.fail_overs.push(at);
        }
        // One comes while a loss is new.
        let during = self
            .world
            .incidents
            .first()
            .map(|incident| incident.time.start + self.random.within(0..3 * HOUR));
        self.world.fail_overs.extend(during);

        for _ in 0..self.random.within(0..3) {
            let start = self.any_time();
            let is_near = |incident: &Incident| {
                incident.node > 0 && incident.time.start < start + DAY && start < incident.time.end + DAY
            };
            if !self.world.incidents.iter().any(is_near) {
                self.world.patches.push((start..start + HOUR, self.random.within(2..4)));
            }
        }

        (0..self.random.within(0..20)).for_each(|_| self.add_phones());
        if self.days() > 14 {
            (0..self.random.within(0..3)).for_each(|_| self.replace_or_renumber());
        }
    }

    /// DHCP gives the addresses of a few printers to phones, until they are switched on again.
    fn add_phones(&mut self) {
        let subnet = self.any_subnet();
        let at = self.any_time();
        for number in
            self.world.subnets[subnet].printers.clone().into_iter().take(self.random.within(1..5) as usize)
        {
            let printer = &mut self.world.printers[number];
            let off_at = printer.next_awake(at).map_or(u64::MAX, |awake| awake.end);
            let Some(on_at) = printer.next_awake(off_at).map(|awake| awake.start) else { continue };

            if printer.habit != Habit::DeepSleep {
                let reply = self.random.pick(&[Reply::ClosedPort, Reply::ClosedPort, Reply::OnlyPing]);
                printer.phones.push((off_at + self.random.within(0..3 * HOUR)..on_at, reply));
            }
        }
    }

    /// Somebody replaces or renumbers the printers of a subnet that are on.
    fn replace_or_renumber(&mut self) {
        let subnet = self.any_subnet();
        let last_day = self.days() - 3;
        let day = self.random.within(7..last_day);
        let at = self.world.subnets[subnet].midnight(day) + 11 * HOUR;
        let is_replacement = self.random.chance(50);

        // The search that finds a renumbered printer needs an open path, and does not run in a pause.
        let is_near = |time: &Range<u64>| time.start < at + DAY && at < time.end.saturating_add(DAY);
        let is_disturbed =
            |incident: &Incident| is_near(&incident.time) && incident.subnets.contains(&subnet);
        if self.world.incidents.iter().any(is_disturbed) || self.world.pauses.iter().any(is_near) {
            return;
        }

        for number in self.world.subnets[subnet].printers.clone() {
            let printer = self.world.printers[number].clone();
            let is_unplugged = |incident: &Incident| {
                incident.fault == Fault::Unplugged && incident.victims.contains(&number)
            };
            let is_untouched = printer.life == (0..u64::MAX) && printer.renumbered.is_none();
            let stays_on = printer.is_awake(at - 2 * HOUR) && printer.is_awake(at + 4 * HOUR);
            if !stays_on || !is_untouched || self.world.incidents.iter().any(is_unplugged) {
                continue;
            }

            if !is_replacement {
                self.world.printers[number].renumbered = Some((at, printer.host + 100));
                self.world.subnets[subnet].by_host.entry(printer.host + 100).or_default().push(number);
                continue;
            }

            let successor = self.world.printers.len();
            self.world.printers[number].life.end = at;
            let delivered_at = at + self.world.shape.brief(self.random.within(10 * MINUTE..40 * MINUTE));
            self.add_printer(Printer { life: delivered_at..u64::MAX, ..printer });
            for incident in self.world.incidents.iter_mut().filter(|incident| incident.time.start > at) {
                if incident.victims.remove(&number) {
                    incident.victims.insert(successor);
                }
            }
        }
    }
}

fn describe(world: &World) -> String {
    let span = |time: &Range<u64>| format!("{} to {}", clock(time.start), clock(time.end.min(world.ends_at)));
    let mut lines = vec![format!(
        "seed {}: {:?} from {}, holidays {:?}",
        world.seed,
        world.shape,
        clock(world.begins_at),
        world.holidays
    )];

    for (number, subnet) in world.subnets.iter().enumerate() {
        let habits = Vec::from_iter(subnet.printers.iter().map(|printer| world.printers[*printer].habit));
        let subnet = Subnet { by_host: BTreeMap::new(), ..subnet.clone() };
        lines.push(format!("  {}: {subnet:?} {habits:?}", World::prefix(number)));
    }
    for Incident { fault, time, subnets, victims, .. } in &world.incidents {
        lines.push(format!("  {fault:?} {} in {subnets:?} of {victims:?}", span(time)));
    }
    lines.extend(world.pauses.iter().map(|pause| format!("  pause {}", span(pause))));
    lines.extend(world.at_home.iter().map(|(time, printer)| format!("  {printer} is off {}", span(time))));
    lines.join("\n")
}
