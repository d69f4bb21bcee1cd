//! An in-memory SNMP responder for tests, built from the lines of an `.snmprec` file.
//!
//! It answers GET, GETNEXT and GETBULK as RFC 3416 specifies, or with the deviations of real devices.

use std::path::Path;
use std::sync::{Arc, Mutex};

use quire_proto::oid::Oid;
use quire_proto::reading::Via;
use quire_snmp::{SnmpRequest, SnmpResponse, SnmpValue, VarBind};

use crate::read::answers::has_value;
use crate::script::{
    self, PriorAnswers, ProfileRegistry, Recording, ScriptDevice, ScriptPage, ScriptPageError, WebPath,
};
use crate::{DeviceRead, ReadOutcome, ReadPlan, RequestMiss};

/// How a responder behaves.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum ResponderQuirk {
    Good,
    /// Speaks SNMPv1: errors instead of exceptions.
    V1,
    /// GETBULK brings an empty answer.
    NoBulk,
    /// At most this many variable bindings, else tooBig.
    Small(usize),
    /// Refuses GETBULK, and more than so many names, with this error-status, and says that it is for the first name.
    Refusing(usize, u32),
}

#[derive(Clone)]
pub struct MemoryResponder {
    recording: Recording,
    pub quirk: ResponderQuirk,
}

#[derive(Default)]
pub struct ResponderTraffic {
    pub packets: usize,
    pub bytes: usize,
}

impl MemoryResponder {
    pub fn load(path: &Path) -> MemoryResponder {
        MemoryResponder::parse(&String::from_utf8_lossy(&std::fs::read(path).unwrap()))
    }

    /// Builds a responder from the lines of an `.snmprec` file.
    pub fn parse(text: &str) -> MemoryResponder {
        MemoryResponder { recording: Recording::parse(text), quirk: ResponderQuirk::Good }
    }

    /// A print server with two printers, CNB1001 and CNB1002; the second one has counted so much.
    pub fn print_server(total: u32) -> MemoryResponder {
        MemoryResponder::printers(&[(1, "CNB1001", 900), (2, "CNB1002", total)])
    }

    /// Printers behind one responder: the hrDeviceIndex, serial number and total of each.
    pub fn printers(printers: &[(u32, &str, u32)]) -> MemoryResponder {
        let printer = |(n, serial, total): &(u32, &str, u32)| {
            format!(
                "1.3.6.1.2.1.25.3.2.1.2.{n}|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.25.3.2.1.3.{n}|4|HP LaserJet {n}000\n\
                 1.3.6.1.2.1.25.3.5.1.1.{n}|2|3\n1.3.6.1.2.1.43.5.1.1.17.{n}|4|{serial}\n\
                 1.3.6.1.2.1.43.10.2.1.4.{n}.1|65|{total}\n"
            )
        };
        MemoryResponder::parse(&printers.iter().map(printer).collect::<String>())
    }

    pub fn get(&self, oid: &Oid) -> VarBind {
        self.recording.get(oid)
    }

    pub fn answer(&self, request: &SnmpRequest) -> SnmpResponse {
        let varbinds = match request {
            SnmpRequest::GetBulk { .. } if self.quirk == ResponderQuirk::NoBulk => Vec::new(),
            SnmpRequest::GetBulk { .. } => {
                assert!(self.quirk != ResponderQuirk::V1, "GETBULK does not exist in SNMPv1");
                self.recording.answer(request).varbinds
            }
            SnmpRequest::Get(_) | SnmpRequest::GetNext(_) => self.recording.answer(request).varbinds,
        };
        let failed =
            |error_status, error_index| SnmpResponse { varbinds: Vec::new(), error_status, error_index };
        let (SnmpRequest::Get(asked)
        | SnmpRequest::GetNext(asked)
        | SnmpRequest::GetBulk { oids: asked, .. }) = request;
        match self.quirk {
            ResponderQuirk::Refusing(most, error)
                if asked.len() > most || matches!(request, SnmpRequest::GetBulk { .. }) =>
            {
                failed(error, 1)
            }
            ResponderQuirk::Small(most) if varbinds.len() > most => failed(1, 0),
            ResponderQuirk::V1 => match varbinds.iter().position(|v| !has_value(&v.value)) {
                Some(at) => failed(2, u32::try_from(at + 1).unwrap()),
                None => SnmpResponse { varbinds, error_status: 0, error_index: 0 },
            },
            ResponderQuirk::Good
            | ResponderQuirk::NoBulk
            | ResponderQuirk::Small(_)
            | ResponderQuirk::Refusing(..) => SnmpResponse { varbinds, error_status: 0, error_index: 0 },
        }
    }

    /// A read as a node does it: the standard, then the profiles that ship with the program.
    pub fn read(&self, via: Via, plan: Option<ReadPlan>) -> (ReadOutcome, ResponderTraffic) {
        self.read_losing(via, plan, |_, _| false)
    }

    /// The same, without the responses for which `is_lost` says so.
    pub fn read_losing(
        &self,
        via: Via,
        plan: Option<ReadPlan>,
        is_lost: impl FnMut(&SnmpRequest, &SnmpResponse) -> bool + Send + 'static,
    ) -> (ReadOutcome, ResponderTraffic) {
        let mut device = self.lossy(via, is_lost);
        let mut read = DeviceRead::new(via, plan);
        let mut cost = ResponderTraffic::default();
        while let Some(request) = read.poll_request() {
            let answer = device.ask(&request);
            cost.packets += 1;
            cost.bytes += request_bytes(&request);
            cost.bytes +=
                answer.as_ref().map_or(0, |response| message(response.varbinds.iter().map(size).sum()));
            read.handle(answer);
        }
        let mut finished = read.finish();
        let Some(mut reading) = finished.reading.take() else { return (finished, cost) };
        for profile in ProfileRegistry::built_in().matching(&finished.subject) {
            if !finished.complete || !profile.has_code {
                continue;
            }
            let run = script::run(&profile, &reading, PriorAnswers::of(&finished), Box::new(device.clone()));
            cost.packets += run.cost.requests as usize;
            cost.bytes += run.cost.bytes;
            if let Some(error) = run.result.as_ref().err().filter(|error| !error.cuts_read_short()) {
                panic!("{}: {error}", profile.name);
            }
            script::apply_run(&mut finished, &mut reading, run);
        }
        crate::mib::color_split::complete(&mut reading);
        finished.reading = Some(reading);
        (finished, cost)
    }

    pub(crate) fn lossy(
        &self,
        via: Via,
        is_lost: impl FnMut(&SnmpRequest, &SnmpResponse) -> bool + Send + 'static,
    ) -> LossyResponder {
        LossyResponder { responder: self.clone(), via, is_lost: Arc::new(Mutex::new(is_lost)) }
    }
}

type LossFilter = dyn FnMut(&SnmpRequest, &SnmpResponse) -> bool + Send;

/// A responder that is queried with one SNMP version, over a path that may lose responses.
#[derive(Clone)]
pub(crate) struct LossyResponder {
    responder: MemoryResponder,
    via: Via,
    is_lost: Arc<Mutex<LossFilter>>,
}

impl ScriptDevice for LossyResponder {
    fn ask(&mut self, request: &SnmpRequest) -> Result<SnmpResponse, RequestMiss> {
        let response = self.responder.answer(request);
        if self.is_lost.lock().unwrap()(request, &response) { Err(RequestMiss::Silent) } else { Ok(response) }
    }

    fn fetch(&mut self, _: &WebPath, _: usize) -> Result<ScriptPage, ScriptPageError> {
        Err(ScriptPageError::NoAnswer)
    }

    fn via(&self) -> Via {
        self.via
    }
}

/// Octets of a length (X.690 section 8.1.3) and what has it.
fn element(contents: usize) -> usize {
    let length = match contents {
        0..128 => 1,
        128..256 => 2,
        _ => 3,
    };
    1 + length + contents
}

fn name(arcs: &[u32]) -> usize {
    let groups = |arc: &u32| (32 - arc.leading_zeros()).div_ceil(7).max(1) as usize;
    element(1 + arcs[2.min(arcs.len())..].iter().map(groups).sum::<usize>())
}

/// An SNMPv2c message with community `public` around these variable bindings, UDP payload.
fn message(varbinds: usize) -> usize {
    element(3 + element(6) + element(6 + 3 + 3 + element(varbinds)))
}

/// What BER makes of a variable binding.
fn size(varbind: &VarBind) -> usize {
    let integer = |n: i64| (1..8).find(|raw_bytes| n >> (8 * raw_bytes - 1) == n >> 63).unwrap_or(8);
    let value = match &varbind.value {
        SnmpValue::OctetString(bytes) | SnmpValue::Opaque(bytes) => element(bytes.len()),
        SnmpValue::ObjectId(oid) => name(oid.arcs()),
        SnmpValue::Integer(n) => 2 + integer(*n),
        SnmpValue::Counter32(n) | SnmpValue::Gauge32(n) | SnmpValue::TimeTicks(n) => {
            2 + integer(i64::from(*n))
        }
        SnmpValue::Counter64(n) => 2 + integer(i64::try_from(*n).unwrap_or(i64::MAX)),
        SnmpValue::IpAddress(_) => 6,
        SnmpValue::Null | SnmpValue::NoSuchObject | SnmpValue::NoSuchInstance | SnmpValue::EndOfMibView => 2,
    };
    element(name(varbind.oid.arcs()) + value)
}

fn request_bytes(request: &SnmpRequest) -> usize {
    let (SnmpRequest::Get(oids) | SnmpRequest::GetNext(oids) | SnmpRequest::GetBulk { oids, .. }) = request;
    message(oids.iter().map(|oid| element(name(oid.arcs()) + 2)).sum())
}
