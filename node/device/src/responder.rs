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
    /// GETBULK returns an empty response.
    NoBulk,
    /// At most this many variable bindings, else tooBig.
    Small(usize),
    /// Refuses GETBULK, and any request with more than this many OIDs. Answers with this error-status and error-index
    /// 1.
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

    /// A print server with two printers, CNB1001 and CNB1002. `total` is the second one's count.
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
        let (SnmpRequest::Get(requested)
        | SnmpRequest::GetNext(requested)
        | SnmpRequest::GetBulk { oids: requested, .. }) = request;
        match self.quirk {
            ResponderQuirk::Refusing(limit, error)
                if requested.len() > limit || matches!(request, SnmpRequest::GetBulk { .. }) =>
            {
                failed(error, 1)
            }
            ResponderQuirk::Small(limit) if varbinds.len() > limit => failed(1, 0),
            ResponderQuirk::V1 => match varbinds.iter().position(|varbind| !has_value(&varbind.value)) {
                Some(at) => failed(2, u32::try_from(at + 1).unwrap()),
                None => SnmpResponse { varbinds, error_status: 0, error_index: 0 },
            },
            ResponderQuirk::Good
            | ResponderQuirk::NoBulk
            | ResponderQuirk::Small(_)
            | ResponderQuirk::Refusing(..) => SnmpResponse { varbinds, error_status: 0, error_index: 0 },
        }
    }

    /// Reads the device as a node does: the standard objects, then the built-in profiles.
    pub fn read(&self, via: Via, plan: Option<ReadPlan>) -> (ReadOutcome, ResponderTraffic) {
        self.read_losing(via, plan, |_, _| false)
    }

    /// Like `read`, but drops the responses for which `is_lost` returns true.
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
            cost.bytes += answer.as_ref().map_or(0, response_bytes);
            read.handle(answer);
        }

        let mut outcome = read.finish();
        let Some(mut reading) = outcome.reading.take() else { return (outcome, cost) };
        for profile in ProfileRegistry::built_in().matching(&outcome.subject) {
            if !outcome.complete || !profile.has_code {
                continue;
            }
            let run = script::run(&profile, &reading, PriorAnswers::of(&outcome), Box::new(device.clone()));
            cost.packets += run.cost.requests as usize;
            cost.bytes += run.cost.bytes;
            if let Some(error) = run.result.as_ref().err().filter(|error| !error.cuts_read_short()) {
                panic!("{}: {error}", profile.name);
            }
            script::apply_run(&mut outcome, &mut reading, run);
        }

        crate::mib::color_split::complete(&mut reading);
        outcome.reading = Some(reading);
        (outcome, cost)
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

/// The size of a BER element with this many bytes of contents, including its tag and length (X.690 section 8.1.3).
fn element_bytes(contents: usize) -> usize {
    let length = match contents {
        0..128 => 1,
        128..256 => 2,
        _ => 3,
    };
    1 + length + contents
}

fn oid_bytes(arcs: &[u32]) -> usize {
    let arc_bytes = |arc: &u32| (32 - arc.leading_zeros()).div_ceil(7).max(1) as usize;
    element_bytes(1 + arcs[2.min(arcs.len())..].iter().map(arc_bytes).sum::<usize>())
}

/// The UDP payload of an SNMPv2c message with community `public` and this many bytes of variable bindings.
fn message_bytes(varbinds: usize) -> usize {
    element_bytes(3 + element_bytes(6) + element_bytes(6 + 3 + 3 + element_bytes(varbinds)))
}

fn varbind_bytes(varbind: &VarBind) -> usize {
    let integer_bytes = |n: i64| (1..8).find(|raw_bytes| n >> (8 * raw_bytes - 1) == n >> 63).unwrap_or(8);
    let value = match &varbind.value {
        SnmpValue::OctetString(bytes) | SnmpValue::Opaque(bytes) => element_bytes(bytes.len()),
        SnmpValue::ObjectId(oid) => oid_bytes(oid.arcs()),
        SnmpValue::Integer(n) => 2 + integer_bytes(*n),
        SnmpValue::Counter32(n) | SnmpValue::Gauge32(n) | SnmpValue::TimeTicks(n) => {
            2 + integer_bytes(i64::from(*n))
        }
        SnmpValue::Counter64(n) => 2 + integer_bytes(i64::try_from(*n).unwrap_or(i64::MAX)),
        SnmpValue::IpAddress(_) => 6,
        SnmpValue::Null | SnmpValue::NoSuchObject | SnmpValue::NoSuchInstance | SnmpValue::EndOfMibView => 2,
    };
    element_bytes(oid_bytes(varbind.oid.arcs()) + value)
}

fn response_bytes(response: &SnmpResponse) -> usize {
    message_bytes(response.varbinds.iter().map(varbind_bytes).sum())
}

fn request_bytes(request: &SnmpRequest) -> usize {
    let (SnmpRequest::Get(oids) | SnmpRequest::GetNext(oids) | SnmpRequest::GetBulk { oids, .. }) = request;
    message_bytes(oids.iter().map(|oid| element_bytes(oid_bytes(oid.arcs()) + 2)).sum())
}
