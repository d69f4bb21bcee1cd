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

    pub(crate) fn one_of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.0.random_range(0..choices.len())]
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
    /// It is switched off for days.
    Off,
    /// It leaves something out of its next answers.
    IncompleteAnswers,
    /// Its counters are set to 0.
    Reset,
    /// It gets a used board whose counters are lower.
    LowerBoard,
    /// It gets a used board whose counters are much higher.
    HigherBoard,
    /// It gets a used board that is [`NEAR_BOARD_LEAD`] ahead. Only a new network card, or a lower colour count,
    /// distinguishes those pages from printed ones.
    NearBoard,
    /// The usual source of its total fails for a while, and another object reports a different count.
    OtherSource,
}

/// How far ahead a nearly equal board is: less than a jump (`docs/identity.md`, Counters), with a few pages of each
/// kind.
const NEAR_BOARD_LEAD: PageCounts = [5_000, 1_000, 4_000, 3_000, 1_900, 100, 500];

/// What is missing or wrong in a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AnswerDefect {
    /// The printer is booting, and reports 0 for every counter.
    Booting,
    NoTotal,
    NoColour,
    /// One counter is 0, and the rest are right.
    ZeroTotal,
    ZeroColour,
    NoSerial,
}

/// The value at which a Counter32 wraps to 0.
const WRAP: u64 = 1 << 32;

/// All counters of a board with this total and this colour count.
fn board_counters(total: u64, colour: u64) -> PageCounts {
    let copies = total / 4;
    let faxes = total / 20;
    [total, colour, total - colour, total - copies - faxes, copies, faxes, total / 5]
}

#[derive(Clone, Debug)]
pub(crate) struct BilledPrinter {
    /// The name that it reports, by which its line in a report is found.
    pub(crate) name: String,
    /// The addresses at which it answers, each with its own network card.
    pub(crate) addresses: Vec<String>,
    pub(crate) ledger: Ledger,
    number: u8,
    /// It reports neither a MAC address nor a serial number.
    is_nameless: bool,
    /// How many boards with their own network cards it has had. It is part of each MAC address.
    boards: u8,
    /// The incidents that can happen to it.
    incidents: &'static [PrinterIncident],
    next_incident_ms: u64,
    last_reset_ms: u64,
    off_until_ms: u64,
    /// The most pages in an hour, apart from large jobs.
    pages_per_hour: u64,
    /// Set for a press, which prints nothing until this time.
    press_from_ms: Option<u64>,
    /// What its counters show.
    counts: PageCounts,
    /// What it has really printed since the run began.
    pub(crate) printed: PageCounts,
    /// The defects of its next answers, one for each.
    defects: Vec<AnswerDefect>,
    /// How far the other source of the total differs from the usual one.
    other_source_offset: i64,
    /// How many more answers take the total from the other source.
    other_source_answers: u32,
}

impl BilledPrinter {
    /// A printer that has been in use for years before `now_ms`.
    pub(crate) fn new(
        number: u8,
        now_ms: u64,
        incidents: &'static [PrinterIncident],
        rng: &mut SeededRng,
    ) -> BilledPrinter {
        let total = rng.within(150_000..400_000);
        let offsets = [-100_000, -20_000, -300, 300, 20_000, 100_000];
        BilledPrinter {
            name: format!("printer-{number:02}"),
            addresses: Vec::new(),
            ledger: Ledger::default(),
            number,
            is_nameless: false,
            boards: 1,
            incidents,
            next_incident_ms: now_ms + rng.within(4..10) * DAY,
            last_reset_ms: 0,
            off_until_ms: 0,
            pages_per_hour: rng.one_of(&[1, 3, 10, 40, 120]),
            press_from_ms: None,
            counts: board_counters(total, total * rng.within(10..40) / 100),
            printed: PageCounts::default(),
            defects: Vec::new(),
            other_source_offset: rng.one_of(&offsets),
            other_source_answers: 0,
        }
    }

    /// Makes it a printer that identifies itself only by its SNMP engine ID.
    pub(crate) fn nameless(self) -> BilledPrinter {
        BilledPrinter { is_nameless: true, ..self }
    }

    /// Makes it a printer whose total wraps at 2^32 after some weeks.
    pub(crate) fn near_wrap(mut self, rng: &mut SeededRng) -> BilledPrinter {
        self.counts[0] = WRAP - rng.within(6_000..12_000);
        self.pages_per_hour = 10;
        self
    }

    /// Makes it a press that is idle until `from_ms`, and has no incidents.
    pub(crate) fn into_press(self, from_ms: u64) -> BilledPrinter {
        BilledPrinter { press_from_ms: Some(from_ms), next_incident_ms: u64::MAX, ..self }
    }

    fn serial(&self) -> String {
        format!("LIFE{:04}X", self.number)
    }

    fn mac(&self, address_index: usize) -> Option<Mac> {
        let address_index = u8::try_from(address_index).ok()?;
        Mac::new(&[0x00, 0x20, 0x6b, self.number, self.boards, address_index])
    }

    fn engine_id(&self) -> Vec<u8> {
        vec![0x80, 0, 0, 9, 4, b'l', b'i', b'f', b'e', self.number]
    }

    /// The identifiers that all of its faces show, and no other printer's.
    pub(crate) fn evidence(&self) -> Vec<String> {
        if self.is_nameless {
            return vec![self.engine_id().iter().map(|byte| format!("{byte:02x}")).collect()];
        }
        [self.serial()].into_iter().chain(self.mac(0).map(|mac| mac.to_string())).collect()
    }

    pub(crate) fn is_on(&self, now_ms: u64) -> bool {
        self.off_until_ms <= now_ms
    }

    /// Moves it to new addresses, where it has no incident for some days.
    pub(crate) fn move_to(&mut self, addresses: Vec<String>, now_ms: u64) {
        self.ledger.note_event(now_ms, format!("it is at {addresses:?} now"));
        self.addresses = addresses;
        self.next_incident_ms = self.next_incident_ms.max(now_ms + 4 * DAY);
    }

    pub(crate) fn switch_off(&mut self, until_ms: u64) {
        self.off_until_ms = self.off_until_ms.max(until_ms);
    }

    /// Simulates one hour.
    pub(crate) fn advance_hour(&mut self, now_ms: u64, rng: &mut SeededRng, event_counts: &mut EventCounts) {
        if !self.is_on(now_ms) || self.addresses.is_empty() {
            return;
        }

        self.print(now_ms, rng, event_counts);
        if self.next_incident_ms <= now_ms {
            self.next_incident_ms = now_ms + rng.within(5..16) * DAY;
            let incident = rng.one_of(self.incidents);
            self.apply_incident(incident, now_ms, rng, event_counts);
        }
    }

    fn print(&mut self, now_ms: u64, rng: &mut SeededRng, event_counts: &mut EventCounts) {
        // It prints on weekdays from 7:00 until midnight, so also after a day's last reading.
        let hour = now_ms / HOUR % 24;
        // 1 January 1970 was a Thursday.
        let weekday = (now_ms / DAY + 4) % 7;
        if hour < 7 || !(1..=5).contains(&weekday) {
            return;
        }

        let (pages, in_colour) = match self.press_from_ms {
            Some(from_ms) if now_ms < from_ms => return,
            Some(_) => (4_000, 1_000),
            None => {
                let pages = match rng.within(0..100) {
                    0..97 => rng.within(0..self.pages_per_hour + 1),
                    _ => rng.within(100..1_500),
                };
                (pages, pages * rng.within(0..61) / 100)
            }
        };

        // The other counters take no random draws, so that existing seeds keep their meaning.
        let copies = pages * (hour % 4) / 10;
        let faxes = pages / 20;
        let prints = pages - copies - faxes;
        let added: PageCounts =
            [pages, in_colour, pages - in_colour, prints, copies, faxes, copies + hour % 3];
        for (counter, count) in added.into_iter().enumerate() {
            self.printed[counter] += count;
            self.counts[counter] += count;
        }

        if self.counts[0] >= WRAP {
            self.counts[0] -= WRAP;
            event_counts.count("counters past 2^32");
            self.ledger.note_event(now_ms, "its total went past 2^32");
        }
    }

    fn apply_incident(
        &mut self,
        incident: PrinterIncident,
        now_ms: u64,
        rng: &mut SeededRng,
        event_counts: &mut EventCounts,
    ) {
        let is_reset = matches!(
            incident,
            PrinterIncident::Reset
                | PrinterIncident::LowerBoard
                | PrinterIncident::HigherBoard
                | PrinterIncident::NearBoard
        );
        if is_reset && now_ms < self.last_reset_ms + 10 * DAY {
            // No technician opens it again so soon. It is only switched off briefly.
            return self.switch_off(now_ms + 5 * HOUR);
        }

        let [total, colour, ..] = self.counts;
        let mut brought = PageCounts::default();
        let (what, counts) = match incident {
            PrinterIncident::Off => {
                let days: u64 = rng.one_of(&[1, 5, 12]);
                self.defects = vec![AnswerDefect::Booting; rng.one_of(&[0, 1, 1])];
                self.switch_off(now_ms + days * DAY);
                event_counts.count("days off");
                return self.ledger.note_event(now_ms, format!("off for {days} days"));
            }
            PrinterIncident::IncompleteAnswers => return self.queue_defects(rng),
            PrinterIncident::OtherSource => {
                self.other_source_answers = rng.one_of(&[1, 2, 3, 6]);
                return;
            }
            PrinterIncident::Reset => ("counters reset to 0", PageCounts::default()),
            PrinterIncident::LowerBoard if total < 120_000 => return,
            PrinterIncident::LowerBoard => {
                let total = rng.within(60_000..total - 30_000);
                ("boards with lower counters", board_counters(total, total / rng.one_of(&[3, 10])))
            }
            PrinterIncident::HigherBoard => {
                let total = total + rng.one_of(&[3_000_000, 10_000_000, 30_000_000]);
                let colour = rng.one_of(&[total / 3, colour / 2, colour + 50]);
                ("boards with higher counters", board_counters(total, colour))
            }
            PrinterIncident::NearBoard if 10_000 < colour && total.is_multiple_of(2) => {
                ("used boards below a jump", board_counters(total + NEAR_BOARD_LEAD[0], colour / 2))
            }
            PrinterIncident::NearBoard => {
                brought = NEAR_BOARD_LEAD;
                let counts = std::array::from_fn(|counter| self.counts[counter] + NEAR_BOARD_LEAD[counter]);
                ("used boards below a jump", counts)
            }
        };

        event_counts.count(what);
        self.ledger.note_reset(now_ms, format!("{what}: {:?}, then {counts:?}", self.counts), brought);
        self.counts = counts;
        self.last_reset_ms = now_ms;
        self.restart_after_reset(incident, now_ms, rng);
    }

    /// Simulates the restart after a reset or a new board, which may change its MAC addresses and its next answer.
    fn restart_after_reset(&mut self, incident: PrinterIncident, now_ms: u64, rng: &mut SeededRng) {
        // Some boards have the network card on them.
        if !matches!(incident, PrinterIncident::Reset) && rng.one_of(&[true, false]) {
            self.boards += 1;
        }
        self.switch_off(now_ms + 3 * HOUR);

        // After a reset it reports 0 anyway.
        let reports_zero = !matches!(incident, PrinterIncident::Reset | PrinterIncident::NearBoard)
            && rng.one_of(&[true, false]);
        let defect =
            if self.counts[0].is_multiple_of(2) { AnswerDefect::Booting } else { AnswerDefect::ZeroTotal };
        self.defects = if reports_zero { vec![defect] } else { Vec::new() };
    }

    fn queue_defects(&mut self, rng: &mut SeededRng) {
        use AnswerDefect::{Booting, NoColour, NoSerial, NoTotal, ZeroColour, ZeroTotal};
        let defects = [NoTotal, NoColour, ZeroTotal, ZeroColour, NoSerial, Booting];
        self.defects = vec![rng.one_of(&defects); rng.one_of(&[1, 2])];
    }

    /// Its reading at one of its addresses, and whether the total came from another source than usual.
    pub(crate) fn answer(&mut self, address_index: usize, event_counts: &mut EventCounts) -> (Reading, bool) {
        let defect = self.defects.pop();
        let mut reported = self.counts.map(Some);
        match defect {
            Some(AnswerDefect::Booting) => reported = reported.map(|_| Some(0)),
            Some(AnswerDefect::NoTotal) => reported[0] = None,
            Some(AnswerDefect::NoColour) => reported[1] = None,
            Some(AnswerDefect::ZeroTotal) => reported[0] = Some(0),
            Some(AnswerDefect::ZeroColour) => reported[1] = Some(0),
            Some(AnswerDefect::NoSerial) | None => {}
        }
        let [mut total, color, mono, prints, copies, faxes, scans] = reported;

        match defect {
            Some(AnswerDefect::Booting) => event_counts.count("booting printers"),
            Some(_) => event_counts.count("incomplete answers"),
            None => {}
        }

        let is_other_source = defect.is_none() && self.other_source_answers > 0;
        let mut source = "1.3.6.1.2.1.43.10.2.1.4.1.1";
        if is_other_source {
            self.other_source_answers -= 1;
            source = "1.3.6.1.4.1.11.2.3.9.4.2.1.4.1.2.5.0";
            total = total.map(|total| total.saturating_add_signed(self.other_source_offset));
            event_counts.count("totals from another source");
        }

        let facts = Facts {
            vendor: Some("HP".to_owned()),
            model: Some("HP LaserJet M605".to_owned()),
            serial: (!self.is_nameless && defect != Some(AnswerDefect::NoSerial)).then(|| self.serial()),
            mac: if self.is_nameless { None } else { self.mac(address_index) },
            name: Some(self.name.clone()),
            engine_id: self.is_nameless.then(|| self.engine_id()),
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
        (reading, is_other_source)
    }
}
