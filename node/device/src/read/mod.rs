//! One read of one device: which questions to ask, in which order, and when to stop. Sans-IO.
//!
//! Phases: who is it, what does it count, and the first of its supplies (one GETBULK), the rest of its supplies (one
//! more, as long as their number is known to be by then), the vendor's own objects (one or two GETs), and what is left
//! open. Names take most of the octets, so the table of supplies is asked for by one name, and what a probe has brought
//! is not asked again. What was learnt becomes a [`ReadPlan`]; the next read then asks for the instances that may change alone,
//! and starts over in full when one of them is gone or the device turns out to be another.

pub(super) mod answers;
pub(super) mod driver;
pub(super) mod get;
pub(super) mod usm_lockout;
pub(super) mod walk;

use std::sync::Arc;

use quire_proto::oid::Oid;
use quire_proto::reading::{Reading, Status, Via};
use quire_snmp::{Expected, Question, Request, Response};

use crate::mib::alert_table;
use crate::mib::classify::{Verdict, has_printer_mib, judge_answers};
use crate::mib::family::Family;
use crate::mib::multi_device::{self, Several};
use crate::mib::vendor::{Private, TABLE};
use crate::mib::{brand, oids, standard, supply};
use crate::read::answers::{Answers, has_value};
use crate::read::get::Fetch;
use crate::read::walk::Walk;
use crate::read_plan::Patched;
pub use crate::read_plan::ReadPlan;
use crate::read_plan::lazy_answers::{Fresh, Undecoded};
use crate::script::{Profiles, Subject};

/// The most questions of one read: 4 to 6 are usual, GETNEXT over 14 supplies takes about 30, and over a vendor's table of
/// counters up to `NAMED_ROWS` more. At the bound the read ends with what is known and is not complete.
pub const MAX_REQUESTS: usize = 160;

/// Instances in one GET: at about 30 octets each on the wire 40 stay below an Ethernet frame of 1,500.
const GET_WIDTH: usize = 40;
/// A vendor's instances in one GET: names of private objects are longer, and their text too.
const VENDOR_GET_WIDTH: usize = 24;
/// Rows at a time of supplies where columns are asked side by side.
const SUPPLY_REPETITIONS: u8 = 5;
/// Cells of supplies in the first question, when nobody knows how many there are: the kinds of eleven, or the kinds of
/// five, their names, and two cells of the next column; none is asked in vain unless there are fewer than three.
const FIRST_CELLS: u8 = 12;
/// Cells of supplies in one answer: at about 24 octets they fill an Ethernet frame of 1,500.
const MOST_CELLS: u8 = 50;
/// Most rows of interfaces, and of devices, that are looked at.
const WHO_ROWS: u16 = 8;
/// Most lines of a panel.
const CONSOLE_ROWS: u16 = 64;
/// Most supplies of one device.
const SUPPLY_ROWS: u16 = 64;
/// Most rows of a vendor's table of named counters.
const NAMED_ROWS: u16 = 120;
const NAMED_REPETITIONS: u8 = 20;
/// Rows of prtAlertTable at a time: most devices have one or two.
const ALERT_REPETITIONS: u8 = 3;

/// Why a question has no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Miss {
    /// Nothing came, retries included.
    Silent,
    /// The device or the network refused: wrong credential, ICMP unreachable.
    Refused,
    /// The device is there, and silent to the SNMPv3 user ([`Failure::Ignored`](crate::snmp::Failure::Ignored)).
    Ignored,
    /// The device does not know the SNMPv3 user: somebody deleted it, or the device is starting.
    Unknown,
}

/// How a read ended.
#[derive(Clone, Debug)]
pub struct Finished {
    /// `None`: not a printer; or nothing heard at all, when not `complete`. Behind a pointer, because a task that reads has room
    /// for its end from the beginning.
    pub reading: Option<Box<Reading>>,
    /// For the next read.
    pub plan: ReadPlan,
    /// False when a packet was lost or the bound reached: what is there is right, something may be missing.
    pub complete: bool,
    /// Why an SNMPv3 user was not let in, where the device showed that it is there.
    pub shut: Option<Miss>,
    /// A profile failed: what it usually tells is missing, or told by another source.
    pub failed: bool,
    /// Who it is, for the match rules of profiles.
    pub(crate) subject: Arc<Subject>,
    /// What was heard in this read, for the profiles that go on from it.
    pub(crate) fresh: Fresh,
}

/// Whatever is large in it stands behind a pointer: very many reads wait in the first phase.
#[derive(Debug)]
enum Phase {
    /// What every read asks for, in one GETBULK; the same by exact GETs; what is asked now and then.
    Often,
    Exact(Box<Fetch>),
    Thorough(Box<Fetch>),
    /// The same by prepared questions, so many of which are answered.
    Rest(usize),
    Who(Box<Walk>),
    Supplies(Box<Walk>),
    Private(Box<Fetch>),
    Colors(Box<Fetch>),
    Named(Box<Walk>),
    Names(Box<Walk>),
    /// The rows of prtAlertTable, where there are any.
    Alerts(Box<Walk>),
    Done,
}

/// One read in progress.
#[derive(Debug)]
pub struct Read {
    via: Via,
    plan: ReadPlan,
    /// It goes by the plan, and has not started over.
    planned: bool,
    /// What the plan made of it.
    patched: Option<Box<Reading>>,
    answers: Answers,
    undecoded: Option<Box<Undecoded>>,
    phase: Phase,
    asked: usize,
    heard: bool,
    forgiven: bool,
    /// GETBULK brings nothing here, or silence; the plan remembers it.
    no_bulk: bool,
    complete: bool,
    /// IEEE 1284 ids were asked for.
    named: bool,
    /// Whether the alerts are those that the plan knows, as far as this read has looked.
    same_alerts: Option<bool>,
}

impl Read {
    /// A read over `via`, with what an earlier one learnt, understood with the profiles that ship.
    pub fn new(via: Via, hint: Option<ReadPlan>) -> Read {
        Read::with(via, hint, Profiles::default())
    }

    /// The same with other profiles. What was learnt with others counts no more.
    pub fn with(via: Via, hint: Option<ReadPlan>, profiles: Profiles) -> Read {
        let mut plan = hint.unwrap_or_default();
        plan.understand_with(&profiles);
        // It may have been a packet that was lost: a read in full tries GETBULK again.
        let no_bulk = plan.no_bulk && !plan.is_spent() || via == Via::SnmpV1;
        let mut read = Read {
            via,
            planned: !plan.is_spent(),
            plan,
            patched: None,
            answers: Answers::with(profiles),
            undecoded: None,
            phase: Phase::Often,
            asked: 0,
            heard: false,
            forgiven: false,
            no_bulk,
            complete: true,
            named: false,
            same_alerts: None,
        };
        if !read.planned {
            read.start_over();
        } else if no_bulk || !read.plan.has_bulk() {
            read.phase = read.exact();
        }
        read
    }

    fn alerts(&self) -> Phase {
        let columns = alert_table::COLUMNS.map(oids::oid);
        Phase::Alerts(Box::new(Walk::new(&[], &columns, alert_table::ROWS, ALERT_REPETITIONS, !self.no_bulk)))
    }

    fn exact(&self) -> Phase {
        Phase::Exact(Box::new(Fetch::new(self.plan.often().cloned().collect(), GET_WIDTH, false)))
    }

    /// The next question, prepared where it was asked before; `None` when the read has finished.
    pub fn poll_question(&mut self) -> Option<Question> {
        let prepared = if let Phase::Rest(answered) = self.phase {
            self.plan.rest_question(answered, GET_WIDTH)
        } else if matches!(self.phase, Phase::Often) {
            self.plan.prepared()
        } else {
            None
        };
        if let Some(prepared) = prepared.filter(|_| self.asked < MAX_REQUESTS) {
            self.asked += 1;
            return Some(Question::Prepared(prepared));
        }
        self.poll_request().map(Question::Plain)
    }

    /// The next question; `None` when the read has finished.
    pub fn poll_request(&mut self) -> Option<Request> {
        loop {
            let request = match &mut self.phase {
                Phase::Often => self.plan.bulk(),
                Phase::Exact(fetch) | Phase::Thorough(fetch) => fetch.request(),
                Phase::Rest(answered) => {
                    let rest = self.plan.rest().into_iter().skip(*answered * GET_WIDTH).take(GET_WIDTH);
                    Some(Request::Get(rest.collect()))
                }
                Phase::Private(fetch) | Phase::Colors(fetch) => fetch.request(),
                Phase::Who(walk) | Phase::Supplies(walk) => walk.request(),
                Phase::Named(walk) | Phase::Names(walk) | Phase::Alerts(walk) => walk.request(),
                Phase::Done => return None,
            };
            if request.is_some() && self.asked >= MAX_REQUESTS {
                self.complete = false;
                self.phase = Phase::Done;
                return None;
            }
            if request.is_some() {
                self.asked += 1;
                return request;
            }
            self.advance();
        }
    }

    /// Takes the answer to the last question, or that there is none.
    pub fn handle(&mut self, answer: Result<Response, Miss>) {
        if let (Ok(_) | Err(Miss::Silent), Phase::Rest(answered)) = (&answer, &self.phase) {
            // Not as expected: the general way goes on from here.
            let mut fetch = Fetch::new(self.plan.rest().split_off(*answered * GET_WIDTH), GET_WIDTH, false);
            fetch.request();
            self.phase = Phase::Thorough(Box::new(fetch));
            self.decode();
        }
        match answer {
            Ok(response) if matches!(self.phase, Phase::Often) => self.handle_often(response),
            Ok(response) => self.handle_response(&response),
            Err(Miss::Refused | Miss::Ignored | Miss::Unknown) => self.give_up(),
            Err(Miss::Silent) => self.handle_silence(),
        }
    }

    /// Takes the answer to the last question, which was prepared, where it is just what that expects.
    pub fn handle_expected(&mut self, answer: Expected) {
        let due = self.plan.is_watching();
        if matches!(self.phase, Phase::Often) {
            self.same_alerts = self.plan.see_watched(&answer);
            let watched = self.plan.watched_places();
            self.undecoded = Some(Box::new(Undecoded { often: answer, watched, rest: Vec::new() }));
        } else if let (Phase::Rest(answered), Some(heard)) = (&mut self.phase, &mut self.undecoded) {
            heard.rest.push(answer);
            *answered += 1;
            if self.plan.rest_question(*answered, GET_WIDTH).is_some() {
                return;
            }
        } else {
            return self.handle(Ok(answer.decode()));
        }
        self.heard = true;
        let Some(heard) = &self.undecoded else { return };
        let thorough = !heard.rest.is_empty();
        let patched = self.plan.patch_expected(&heard.often, &heard.rest);
        if matches!(patched, Patched::Thorough) && self.plan.rest_question(0, GET_WIDTH).is_some() {
            self.phase = Phase::Rest(0);
            return;
        }
        self.phase = self.settle(patched, due, thorough);
        if !matches!(self.phase, Phase::Done) {
            self.decode();
        }
    }

    /// Decodes what was heard, because more is to be asked beside it; what is read anew asks for all of it again.
    fn decode(&mut self) {
        if let Some(heard) = self.undecoded.take().filter(|_| self.planned) {
            heard.join(&mut self.answers);
        }
    }

    /// What is known now.
    pub fn finish(mut self) -> Finished {
        if !matches!(self.phase, Phase::Done) {
            self.complete = false;
        }
        if self.planned {
            let subject = self.plan.subject();
            let mut reading = self.patched;
            reading.iter_mut().for_each(|reading| self.plan.alert(reading));
            let fresh = Fresh::new(self.answers, self.undecoded);
            let (plan, complete) = (self.plan, self.complete);
            return Finished { reading, plan, complete, shut: None, failed: false, subject, fresh };
        }
        let several = Several::part(&mut self.answers).map(Arc::new);
        let subject = match &several {
            Some(several) if several.is_server() => Arc::default(),
            Some(_) | None => self.answers.subject().clone(),
        };
        let reading = standard::reading(&self.answers, self.via, self.plan.own_card()).map(Box::new);
        let mut plan = match &reading {
            Some(reading) if self.complete => {
                let mut plan = ReadPlan::learn(&self.answers, reading, subject.clone());
                plan.succeed(&self.plan, reading);
                plan.several = several;
                plan
            }
            Some(_) | None => self.plan,
        };
        plan.no_bulk = self.no_bulk && self.via != Via::SnmpV1;
        let fresh = Fresh::new(self.answers, None);
        Finished { reading, plan, complete: self.complete, shut: None, failed: false, subject, fresh }
    }

    fn start_over(&mut self) {
        self.planned = false;
        self.plan.mute_alerts = false;
        self.answers = self.plan.take_seen().understood_with(self.answers.profiles().clone());
        let seen = |root: &[u32]| self.answers.first(root).is_some();
        let mut once: Vec<Oid> =
            WHO_ONCE.iter().filter(|root| !seen(root)).map(|root| oids::oid(root)).collect();
        if !has_printer_mib(&self.answers) {
            once.push(oids::oid(oids::PRINT_MIB));
        }
        // Who names its brand in sysDescr needs its IEEE 1284 id later, if at all.
        let branded = brand::is_branded(&self.answers) && judge_answers(&self.answers) == Verdict::Printer;
        self.named = !branded;
        if self.named {
            once.extend(names());
        }
        let mut walk = Walk::new(&once, &[], 0, MOST_CELLS, !self.no_bulk);
        let typed = standard::printer_row(&self.answers) == Some(1);
        for root in WHO_MANY.iter().filter(|root| !(typed && **root == oids::HR_DEVICE_TYPE)) {
            walk.row_by_row(&oids::oid(root), WHO_ROWS);
        }
        multi_device::look_behind(&mut walk, 1);
        // One row tells whether there are any.
        walk.row_by_row(&oids::oid(oids::ALERT_CODE), 1);
        if !self.no_bulk {
            walk.row_by_row(&oids::oid(oids::CONSOLE_TEXT), CONSOLE_ROWS);
            walk.span(&oids::oid(oids::SUPPLY_ENTRY), &oids::oid(oids::SUPPLY_TYPE), SUPPLY_ROWS * 5);
            walk.want(FIRST_CELLS);
        }
        self.phase = Phase::Who(Box::new(walk));
    }

    fn handle_response(&mut self, response: &Response) {
        self.heard = true;
        match &mut self.phase {
            Phase::Exact(fetch) | Phase::Thorough(fetch) => {
                fetch.handle(response, &mut self.answers);
                if fetch.missing {
                    self.start_over();
                }
            }
            Phase::Who(walk) => {
                multi_device::hear_who(walk, response, &mut self.answers);
                self.look_around();
            }
            Phase::Supplies(walk) | Phase::Named(walk) | Phase::Names(walk) | Phase::Alerts(walk) => {
                walk.handle(response, &mut self.answers);
                self.no_bulk |= !walk.bulk();
            }
            Phase::Private(fetch) | Phase::Colors(fetch) => fetch.handle(response, &mut self.answers),
            Phase::Often | Phase::Rest(_) | Phase::Done => {}
        }
    }

    /// Ends what need not be asked further, as far as is known who it is.
    fn look_around(&mut self) {
        let Phase::Who(walk) = &mut self.phase else { return };
        if walk.scalars_are_done() && judge_answers(&self.answers) != Verdict::Printer {
            walk.stop(&[]);
        }
        if standard::device_row_is_known(&self.answers) && !walk.is_untouched(oids::HR_DEVICE_STATUS) {
            walk.stop(HR_DEVICE_ENTRY);
        }
        // What stands behind many processors and disks is not reached row by row.
        if let Some(own) = multi_device::first(&self.answers).filter(|own| *own > u32::from(WHO_ROWS)) {
            walk.skip_to(HR_DEVICE_ENTRY, own);
        }
        if standard::mac_is_known(&self.answers, self.plan.own_card()) {
            walk.stop(IF_ENTRY);
        }
        if !walk.is_untouched(oids::ALERT_CODE) {
            walk.stop(oids::ALERT_CODE);
        }
        self.no_bulk |= !walk.bulk();
        if self.no_bulk {
            // Row by row is no way to read tables: they are read by columns then, side by side.
            walk.stop(oids::SUPPLY_ENTRY);
            walk.stop(oids::CONSOLE_TEXT);
            return;
        }
        match supply::cells_left(&self.answers, FIRST_CELLS.into()) {
            0 => walk.stop(oids::SUPPLY_ENTRY),
            left => walk.want(u8::try_from(left).unwrap_or(MOST_CELLS)),
        }
    }

    /// Takes the one GETBULK of a planned read, where it brought exactly what was expected.
    fn handle_often(&mut self, response: Response) {
        self.heard = true;
        let mut response = response;
        self.same_alerts = self.plan.take_watched(&mut response.varbinds);
        let mut came = response.varbinds.iter();
        let expected =
            |oid: &Oid| came.next().is_some_and(|varbind| varbind.oid == *oid && has_value(&varbind.value));
        if response.error_status != 0 || !self.plan.often().all(expected) {
            (self.plan.exact, self.same_alerts) = (true, None);
            self.phase = self.exact();
            return;
        }
        let often = self.plan.often().count();
        self.answers = Answers::with(self.answers.profiles().clone());
        response.varbinds.iter().take(often).for_each(|varbind| self.answers.insert(varbind));
        self.phase = self.patch(false);
    }

    /// Makes the reading of what a planned read brought; `thorough`: of all that it can ask for.
    fn patch(&mut self, thorough: bool) -> Phase {
        let due = self.plan.is_watching();
        let patched = self.plan.patch(&self.answers, thorough);
        self.settle(patched, due, thorough)
    }

    /// What is to be done after patching; `due`: the alerts were to be looked at.
    fn settle(&mut self, patched: Patched, due: bool, thorough: bool) -> Phase {
        match patched {
            Patched::Reading(reading) => {
                let ails = !reading.conditions.is_empty() || reading.status == Some(Status::Stopped);
                self.patched = Some(reading);
                // As far as they were watched; else when they are due, or something is wrong since the last read.
                let other = match self.same_alerts {
                    Some(same) => !same,
                    None => due || thorough && ails && !self.plan.mute_alerts,
                };
                if other { self.alerts() } else { Phase::Done }
            }
            Patched::Thorough => Phase::Thorough(Box::new(Fetch::new(self.plan.rest(), GET_WIDTH, false))),
            Patched::Anew => {
                self.start_over();
                std::mem::replace(&mut self.phase, Phase::Done)
            }
        }
    }

    /// A device that was just heard of may choke on GETBULK alone (some never answer a large one), and so may one that did
    /// before: one second chance with GETNEXT. Another with a plan that stays silent from the start is off or asleep.
    fn handle_silence(&mut self) {
        let suspect = self.heard || self.plan.is_empty() || self.plan.no_bulk;
        let retry = !self.forgiven && !self.no_bulk && suspect;
        match &mut self.phase {
            Phase::Who(walk) | Phase::Supplies(walk) | Phase::Named(walk) | Phase::Names(walk) if retry => {
                walk.without_bulk();
                self.no_bulk = true;
                self.forgiven = true;
                self.look_around();
            }
            Phase::Exact(fetch) | Phase::Thorough(fetch) | Phase::Private(fetch) | Phase::Colors(fetch)
                if self.heard && fetch.is_long() =>
            {
                fetch.shorten();
            }
            Phase::Often | Phase::Exact(_) | Phase::Thorough(_) | Phase::Rest(_) => self.give_up(),
            Phase::Who(_) | Phase::Supplies(_) | Phase::Named(_) | Phase::Names(_) => self.give_up(),
            Phase::Private(_) | Phase::Colors(_) => self.give_up(),
            Phase::Alerts(walk) if walk.bulk() => walk.without_bulk(),
            Phase::Alerts(_) => {
                // All else is known: a table that silences the device costs its alerts, not its counters.
                // One that has told some does not choke on it: they hold until it says otherwise.
                self.plan.mute_alerts = !self.planned || self.plan.known_alerts().is_empty();
                self.phase = Phase::Done;
            }
            Phase::Done => {}
        }
    }

    fn give_up(&mut self) {
        self.complete = false;
        self.phase = Phase::Done;
    }

    fn advance(&mut self) {
        self.phase = match std::mem::replace(&mut self.phase, Phase::Done) {
            Phase::Exact(_) => self.patch(false),
            Phase::Thorough(_) => self.patch(true),
            Phase::Who(_) if judge_answers(&self.answers) != Verdict::Printer => Phase::Done,
            Phase::Who(_) if self.no_bulk && has_printer_mib(&self.answers) => {
                let columns = supply::COLUMNS.iter().chain([&oids::CONSOLE_TEXT]);
                let many: Vec<Oid> = columns.map(|root| oids::oid(root)).collect();
                Phase::Supplies(Box::new(Walk::new(&[], &many, SUPPLY_ROWS, SUPPLY_REPETITIONS, false)))
            }
            Phase::Who(_) | Phase::Supplies(_) => Phase::Private(Box::new(Fetch::new(
                self.private(),
                VENDOR_GET_WIDTH,
                self.via == Via::SnmpV1,
            ))),
            Phase::Private(_) => {
                let by_next = self.via == Via::SnmpV1;
                Phase::Colors(Box::new(Fetch::new(supply::colorants(&self.answers), GET_WIDTH, by_next)))
            }
            Phase::Colors(_) => {
                let families = brand::families(&self.answers);
                let named = families.iter().flat_map(|family| family.columns());
                let columns: Vec<Oid> =
                    multi_device::columns(&self.answers).into_iter().flatten().chain(named).collect();
                let fit = usize::from(MOST_CELLS) / columns.len().max(1);
                let rows = u8::try_from(fit).unwrap_or(1).clamp(1, NAMED_REPETITIONS);
                Phase::Named(Box::new(Walk::new(&[], &columns, NAMED_ROWS, rows, !self.no_bulk)))
            }
            Phase::Named(_) => {
                Phase::Names(Box::new(Walk::new(&self.last_names(), &[], 0, 1, !self.no_bulk)))
            }
            Phase::Names(_) if self.answers.first(oids::ALERT_CODE).is_some() => self.alerts(),
            Phase::Alerts(_) if self.planned => {
                let supplies = self.patched.as_ref().map_or(&[][..], |reading| &reading.supplies);
                self.plan.learn_alerts(&self.answers, supplies);
                Phase::Done
            }
            Phase::Often | Phase::Rest(_) | Phase::Names(_) | Phase::Alerts(_) | Phase::Done => Phase::Done,
        };
    }

    /// The vendor's objects that may tell more, and the cells of supplies that are unclear without.
    fn private(&self) -> Vec<Oid> {
        let answers = &self.answers;
        let families = brand::families(answers);
        let (serial, console) = (standard::has_standard_serial(answers), standard::has_console_text(answers));
        let name = answers.get(&oids::scalar(oids::SYS_NAME)).is_some();
        let known = |family: &Family, oid: &Oid| {
            let is = |list: &[Private]| list.iter().any(|entry| entry.0 == *oid);
            serial && is(&family.serial) || console && is(&family.display) || name && is(&family.name)
        };
        let vendor = families.iter().flat_map(|family| {
            family.instances().into_iter().filter(|oid| !known(family, oid)).collect::<Vec<Oid>>()
        });
        let cells = supply::unclear(answers).into_iter().flat_map(|row| {
            [oids::SUPPLY_COLORANT, oids::SUPPLY_CLASS].map(|root| oids::oid(root).child(row.arcs()))
        });
        vendor.chain(cells).filter(|oid| answers.get(oid).is_none()).collect()
    }

    /// What is asked for last, where it is still open: the character set of texts that need one, and the names of a
    /// device that has not given a better one.
    fn last_names(&self) -> Vec<Oid> {
        let families = brand::families(&self.answers);
        let mut last = Vec::new();
        if standard::needs_charset(&self.answers) {
            last.push(oids::oid(oids::PRT_CHARSET));
        }
        let named = self.named
            || brand::has_private_model(&self.answers, &families)
                && standard::has_serial(&self.answers, &families);
        if !named {
            last.extend(names());
        }
        if brand::model(&self.answers, &families, None).is_none() {
            last.push(oids::oid(oids::PRT_NAME));
        }
        last
    }
}

const HR_DEVICE_ENTRY: &[u32] = &[1, 3, 6, 1, 2, 1, 25, 3, 2, 1];
const IF_ENTRY: &[u32] = &[1, 3, 6, 1, 2, 1, 2, 2, 1];

/// Asked for the first instance: scalars, and the first row of tables with one.
const WHO_ONCE: [&[u32]; 9] = [
    oids::SYS_DESCR,
    oids::SYS_OBJECT_ID,
    oids::SYS_NAME,
    oids::SYS_LOCATION,
    oids::HR_PRINTER_STATUS,
    oids::HR_PRINTER_ERRORS,
    oids::PRT_SERIAL,
    oids::PRT_COUNTER_UNIT,
    oids::PRT_LIFE_COUNT,
];

const WHO_MANY: [&[u32]; 6] = [
    oids::HR_DEVICE_TYPE,
    oids::HR_DEVICE_DESCR,
    oids::HR_DEVICE_STATUS,
    oids::IF_TYPE,
    oids::IF_PHYS_ADDRESS,
    oids::IF_OPER_STATUS,
];

/// What says who it is where nothing better does: IEEE 1284 ids, and whose enterprise's objects it serves.
fn names() -> impl Iterator<Item = Oid> {
    [oids::oid(oids::PPM_DEVICE_ID), oids::oid(oids::ENTERPRISES)].into_iter().chain(common_ids())
}

/// IEEE 1284 ids that any vendor may serve, as names to go on from.
fn common_ids() -> impl Iterator<Item = Oid> {
    TABLE
        .common
        .device_id
        .iter()
        .map(|entry| oids::oid(entry.0.arcs().split_last().map_or(&[][..], |(_, rest)| rest)))
}
