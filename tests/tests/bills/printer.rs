//! Printer model of the billing test: what it prints, what happens to its counters, and what it reports.

use std::collections::BTreeMap;
use std::ops::Range;

use quire_proto::address::Mac;
use quire_proto::reading::{Counters, Facts, Reading, Status, Via};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::ledger::{DAY, HOUR, Ledger, PageCounts};

/// The source of all randomness in a run.
#[derive(Debug)]
pub(crate) struct SeededRng(StdRng);

impl SeededRng {
    pub(crate) fn new(seed: u64) -> SeededRng {
        SeededRng(StdRng::seed_from_u64(seed))
    }

    pub(crate) fn within(&mut self, range: Range<u64>) -> u64 {
        self.0.random_range(range)
    }

    pub(crate) fn one_of<T: Copy>(&mut self, some: &[T]) -> T {
        some[self.0.random_range(0..some.len())]
    }
}

/// How often each kind of event occurred.
#[derive(Debug, Default)]
pub(crate) struct EventCounts(pub(crate) BTreeMap<&'static str, u32>);

impl EventCounts {
    pub(crate) fn count(&mut self, what: &'static str) {
        *self.0.entry(what).or_default() += 1;
    }
}

/// What can happen to a printer without an operator's action.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PrinterIncident {
    /// It is off for days.
    Off,
    /// It leaves something out of its next answers.
    Half,
    /// Its counters are set to 0.
    Reset,
    /// It gets a used board that has counted less, or much more.
    Lower,
    Higher,
    /// The same with a board that is [`NEAR`] ahead: nothing but another network card tells its pages from printed ones, unless it
    /// has fewer in colour.
    Near,
    /// What usually tells its total fails for a while, and another object counts otherwise.
    Elsewhere,
}

/// Less than a jump (`docs/identity.md`, Counters), with a few pages of each kind.
const NEAR: PageCounts = [5_000, 1_000, 4_000, 3_000, 1_900, 100, 500];

/// What is missing or wrong in a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AnswerDefect {
    /// It starts, and tells 0 of everything.
    Starting,
    NoTotal,
    NoColour,
    /// 0 of one counter, and the rest as it is.
    ZeroTotal,
    ZeroColour,
    NoSerial,
}

/// Where a Counter32 starts over.
const WRAP: u64 = 1 << 32;

/// What a board tells that has counted so many pages, and so many in colour.
fn board(total: u64, colour: u64) -> PageCounts {
    let (copies, faxes) = (total / 4, total / 20);
    [total, colour, total - colour, total - copies - faxes, copies, faxes, total / 5]
}

#[derive(Clone, Debug)]
pub(crate) struct BilledPrinter {
    /// By which the report's line is found.
    pub(crate) name: String,
    /// Where it answers, with a network card for each.
    pub(crate) homes: Vec<String>,
    pub(crate) ledger: Ledger,
    number: u8,
    /// Nobody knows its cards or its serial number by it.
    is_nameless: bool,
    /// How many it has had: each brings its own network cards.
    boards: u8,
    fates: &'static [PrinterIncident],
    next_ms: u64,
    broke_ms: u64,
    off_until_ms: u64,
    /// Pages an hour, but for large jobs.
    pace: u64,
    /// A press prints nothing until then.
    press_ms: Option<u64>,
    counts: PageCounts,
    pub(crate) printed: PageCounts,
    moods: Vec<AnswerDefect>,
    /// How much further another source of the total is, and for how many answers it stands in.
    elsewhere: (i64, u32),
}

impl BilledPrinter {
    /// The n-th printer at this time, as it was made and sold; it has printed for years.
    pub(crate) fn new(
        number: u8,
        now_ms: u64,
        fates: &'static [PrinterIncident],
        chance: &mut SeededRng,
    ) -> BilledPrinter {
        let total = chance.within(150_000..400_000);
        let ahead = [-100_000, -20_000, -300, 300, 20_000, 100_000];
        BilledPrinter {
            name: format!("printer-{number:02}"),
            homes: Vec::new(),
            ledger: Ledger::default(),
            number,
            is_nameless: false,
            boards: 1,
            fates,
            next_ms: now_ms + chance.within(4..10) * DAY,
            broke_ms: 0,
            off_until_ms: 0,
            pace: chance.one_of(&[1, 3, 10, 40, 120]),
            press_ms: None,
            counts: board(total, total * chance.within(10..40) / 100),
            printed: PageCounts::default(),
            moods: Vec::new(),
            elsewhere: (chance.one_of(&ahead), 0),
        }
    }

    /// One that tells nothing of itself but its SNMP engine's id.
    pub(crate) fn nameless(self) -> BilledPrinter {
        BilledPrinter { is_nameless: true, ..self }
    }

    /// One whose total goes past 2^32 after some weeks.
    pub(crate) fn near_the_end(mut self, chance: &mut SeededRng) -> BilledPrinter {
        (self.counts[0], self.pace) = (WRAP - chance.within(6_000..12_000), 10);
        self
    }

    /// A press that stands idle until then, and to which nothing happens.
    pub(crate) fn press(self, from_ms: u64) -> BilledPrinter {
        BilledPrinter { press_ms: Some(from_ms), next_ms: u64::MAX, ..self }
    }

    fn serial(&self) -> String {
        format!("LIFE{:04}X", self.number)
    }

    fn card(&self, home: usize) -> Option<Mac> {
        let home = u8::try_from(home).ok()?;
        Mac::new(&[0x00, 0x20, 0x6b, self.number, self.boards, home])
    }

    fn engine(&self) -> Vec<u8> {
        vec![0x80, 0, 0, 9, 4, b'l', b'i', b'f', b'e', self.number]
    }

    /// What all of its faces show, and no other printer's.
    pub(crate) fn evidence(&self) -> Vec<String> {
        if self.is_nameless {
            return vec![self.engine().iter().map(|octet| format!("{octet:02x}")).collect()];
        }
        [self.serial()].into_iter().chain(self.card(0).map(|card| card.to_string())).collect()
    }

    pub(crate) fn is_on(&self, now_ms: u64) -> bool {
        self.off_until_ms <= now_ms
    }

    /// From now on it answers there, and behaves for some days.
    pub(crate) fn move_to(&mut self, homes: Vec<String>, now_ms: u64) {
        self.ledger.event(now_ms, format!("it is at {homes:?} now"));
        (self.homes, self.next_ms) = (homes, self.next_ms.max(now_ms + 4 * DAY));
    }

    pub(crate) fn switch_off(&mut self, until_ms: u64) {
        self.off_until_ms = self.off_until_ms.max(until_ms);
    }

    /// Simulates one hour.
    pub(crate) fn advance_hour(&mut self, now_ms: u64, chance: &mut SeededRng, happened: &mut EventCounts) {
        if !self.is_on(now_ms) || self.homes.is_empty() {
            return;
        }
        self.print(now_ms, chance, happened);
        if self.next_ms <= now_ms {
            self.next_ms = now_ms + chance.within(5..16) * DAY;
            let fate = chance.one_of(self.fates);
            self.apply_incident(fate, now_ms, chance, happened);
        }
    }

    fn print(&mut self, now_ms: u64, chance: &mut SeededRng, happened: &mut EventCounts) {
        // 1 January 1970 was a Thursday. Who works late prints after the last reading of a day.
        let (hour, weekday) = (now_ms / HOUR % 24, (now_ms / DAY + 4) % 7);
        if hour < 7 || !(1..=5).contains(&weekday) {
            return;
        }
        let (pages, in_colour) = match self.press_ms {
            Some(from_ms) if now_ms < from_ms => return,
            Some(_) => (4_000, 1_000),
            None => {
                let pages = match chance.within(0..100) {
                    0..97 => chance.within(0..self.pace + 1),
                    _ => chance.within(100..1_500),
                };
                (pages, pages * chance.within(0..61) / 100)
            }
        };
        // Nothing more is left to chance, so that a seed means the same as ever.
        let (copies, faxes) = (pages * (hour % 4) / 10, pages / 20);
        let prints = pages - copies - faxes;
        let more: PageCounts =
            [pages, in_colour, pages - in_colour, prints, copies, faxes, copies + hour % 3];
        for (counter, more) in more.into_iter().enumerate() {
            self.printed[counter] += more;
            self.counts[counter] += more;
        }
        if self.counts[0] >= WRAP {
            self.counts[0] -= WRAP;
            happened.count("counters past 2^32");
            self.ledger.event(now_ms, "its total went past 2^32");
        }
    }

    fn apply_incident(
        &mut self,
        fate: PrinterIncident,
        now_ms: u64,
        chance: &mut SeededRng,
        happened: &mut EventCounts,
    ) {
        let is_break = matches!(
            fate,
            PrinterIncident::Reset | PrinterIncident::Lower | PrinterIncident::Higher | PrinterIncident::Near
        );
        if is_break && now_ms < self.broke_ms + 10 * DAY {
            // Nobody opens it again so soon.
            return self.switch_off(now_ms + 5 * HOUR);
        }
        let [total, colour, ..] = self.counts;
        let mut brought = PageCounts::default();
        let (what, counts) = match fate {
            PrinterIncident::Off => {
                let days: u64 = chance.one_of(&[1, 5, 12]);
                self.moods = vec![AnswerDefect::Starting; chance.one_of(&[0, 1, 1])];
                self.switch_off(now_ms + days * DAY);
                happened.count("days off");
                return self.ledger.event(now_ms, format!("off for {days} days"));
            }
            PrinterIncident::Half => return self.answer_by_halves(chance),
            PrinterIncident::Elsewhere => {
                self.elsewhere.1 = chance.one_of(&[1, 2, 3, 6]);
                return;
            }
            PrinterIncident::Reset => ("counters reset to 0", PageCounts::default()),
            PrinterIncident::Lower if total < 120_000 => return,
            PrinterIncident::Lower => {
                let total = chance.within(60_000..total - 30_000);
                ("boards with lower counters", board(total, total / chance.one_of(&[3, 10])))
            }
            PrinterIncident::Higher => {
                let total = total + chance.one_of(&[3_000_000, 10_000_000, 30_000_000]);
                let colour = chance.one_of(&[total / 3, colour / 2, colour + 50]);
                ("boards with higher counters", board(total, colour))
            }
            PrinterIncident::Near if 10_000 < colour && total.is_multiple_of(2) => {
                ("used boards below a jump", board(total + NEAR[0], colour / 2))
            }
            PrinterIncident::Near => {
                brought = NEAR;
                let counts = std::array::from_fn(|counter| self.counts[counter] + NEAR[counter]);
                ("used boards below a jump", counts)
            }
        };
        happened.count(what);
        self.ledger.note_reset(now_ms, format!("{what}: {:?}, then {counts:?}", self.counts), brought);
        (self.counts, self.broke_ms) = (counts, now_ms);
        // Some boards have the network card on them.
        self.boards += u8::from(!matches!(fate, PrinterIncident::Reset) && chance.one_of(&[true, false]));
        self.switch_off(now_ms + 3 * HOUR);
        // A reset says 0 anyway.
        let starts =
            !matches!(fate, PrinterIncident::Reset | PrinterIncident::Near) && chance.one_of(&[true, false]);
        let mood = if counts[0].is_multiple_of(2) { AnswerDefect::Starting } else { AnswerDefect::ZeroTotal };
        self.moods = if starts { vec![mood] } else { Vec::new() };
    }

    fn answer_by_halves(&mut self, chance: &mut SeededRng) {
        use AnswerDefect::{NoColour, NoSerial, NoTotal, Starting, ZeroColour, ZeroTotal};
        let moods = [NoTotal, NoColour, ZeroTotal, ZeroColour, NoSerial, Starting];
        self.moods = vec![chance.one_of(&moods); chance.one_of(&[1, 2])];
    }

    /// What it tells whoever reads it there, and whether another source than usual tells the total.
    pub(crate) fn answer(&mut self, home: usize, happened: &mut EventCounts) -> (Reading, bool) {
        let mood = self.moods.pop();
        let mut told = self.counts.map(Some);
        match mood {
            Some(AnswerDefect::Starting) => told = told.map(|_| Some(0)),
            Some(AnswerDefect::NoTotal) => told[0] = None,
            Some(AnswerDefect::NoColour) => told[1] = None,
            Some(AnswerDefect::ZeroTotal) => told[0] = Some(0),
            Some(AnswerDefect::ZeroColour) => told[1] = Some(0),
            Some(AnswerDefect::NoSerial) | None => {}
        }
        let [mut total, color, mono, prints, copies, faxes, scans] = told;
        match mood {
            Some(AnswerDefect::Starting) => happened.count("starting printers"),
            Some(_) => happened.count("answers by halves"),
            None => {}
        }
        let is_elsewhere = mood.is_none() && self.elsewhere.1 > 0;
        let mut source = "1.3.6.1.2.1.43.10.2.1.4.1.1";
        if is_elsewhere {
            self.elsewhere.1 -= 1;
            source = "1.3.6.1.4.1.11.2.3.9.4.2.1.4.1.2.5.0";
            total = total.map(|total| total.saturating_add_signed(self.elsewhere.0));
            happened.count("totals from another source");
        }
        let facts = Facts {
            vendor: Some("HP".to_owned()),
            model: Some("HP LaserJet M605".to_owned()),
            serial: (!self.is_nameless && mood != Some(AnswerDefect::NoSerial)).then(|| self.serial()),
            mac: self.card(home).filter(|_| !self.is_nameless),
            name: Some(self.name.clone()),
            engine_id: self.is_nameless.then(|| self.engine()),
            ..Facts::default()
        };
        let mut reading = Reading {
            facts: facts.into(),
            counters: Counters { total, color, mono, prints, copies, faxes, scans, ..Counters::default() },
            status: Some(Status::Idle),
            via: vec![Via::SnmpV2c],
            ..Reading::default()
        };
        reading.sources.insert("counters.total".to_owned(), source.to_owned());
        reading.sources.insert("counters.color".to_owned(), "1.3.6.1.4.1.11.2.3.9.4.2.1.4.1.2.7".to_owned());
        (reading, is_elsewhere)
    }
}
