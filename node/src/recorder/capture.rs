//! The SNMP requests of a recording: a read as a node makes it, then a bounded walk.
//!
//! The read comes first because some agents hide objects from a walk, and because the walk may end at a bound.
//! The walk covers the subtrees that describe a printer. It jumps over those known to hold jobs, logs or secrets: no
//! request names an object in them, and objects from them that a response includes anyway are dropped.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::ensure;
use quire_cluster::clock;
use quire_device::script::{self, ProfileRegistry};
use quire_device::web::WebReadOptions;
use quire_device::{DeviceRead, RequestMiss};
use quire_proto::oid::Oid;
use quire_proto::reading::Via;
use quire_snmp::{Credential, RetryPolicy, Snmp, SnmpError, SnmpRequest, SnmpResponse, SnmpValue, VarBind};

use super::{Objects, source_oids};

pub(super) const ENTERPRISES: &[u32] = &[1, 3, 6, 1, 4, 1];

/// The subtrees that are walked. The routing, ARP, connection, process and SNMP user tables lie outside them.
const WALKED: &[&[u32]] = &[
    &[1, 3, 6, 1, 2, 1, 1],     // system
    &[1, 3, 6, 1, 2, 1, 2],     // interfaces
    &[1, 3, 6, 1, 2, 1, 4, 20], // ipAddrTable
    &[1, 3, 6, 1, 2, 1, 25, 3], // hrDevice
    &[1, 3, 6, 1, 2, 1, 43],    // Printer MIB and Finisher MIB
    ENTERPRISES,
];

/// Subtrees below [`ENTERPRISES`] that are never walked.
const SKIPPED: &[&[u32]] = &[
    &[11, 2, 3, 9, 1, 1, 13],       // HP: passwords
    &[11, 2, 3, 9, 4, 2, 1, 1, 6],  // HP: jobs
    &[11, 2, 3, 9, 4, 2, 1, 1, 11], // HP: error log
    &[11, 2, 4],                    // HP: network card settings, with communities
    &[77],                          // LAN Manager: users and shares
    &[236, 11, 5, 11, 81],          // Samsung: administrator's login
    &[253, 8, 59],                  // Xerox: jobs
    &[311],                         // Windows, on print controllers
    &[683, 3],                      // ZebraNet: communities and traps
    &[683, 6, 2, 6],                // ZebraNet: job log
    &[1129, 2, 3, 50, 1, 3, 21, 5], // Toshiba: department codes
    &[1248, 1, 1, 3, 1, 2],         // Epson: communities and traps
    &[1347, 40, 26],                // Kyocera: communities and traps
    &[1347, 47],                    // Kyocera: jobs and job log
    &[2021],                        // net-snmp: processes and commands, which a request would run
    &[2699, 1, 1],                  // Job Monitoring MIB (RFC 2707)
    &[8072],                        // net-snmp: access control and commands
    &[10642, 30],                   // Zebra: job log
];

/// Limits of the walk. When it reaches one, it ends with a warning.
const MAX_OBJECTS: usize = 20_000;
const MAX_WALK_REQUESTS: usize = 25_000;
const MAX_WALK_TIME: Duration = Duration::from_secs(600);
/// Limit on the bytes of OIDs and values. Written as text, they stay below the size that `script test` accepts.
const MAX_BYTES: usize = 2 << 20;
/// The walk ends when the device stops answering in this many subtrees in a row.
const MAX_SILENT_SUBTREES: usize = 2;

/// Limit on the objects that share their first [`BRANCH_ARCS`] arcs. The rest of such a branch is skipped, so that one
/// endless table does not crowd out what follows it.
const MAX_BRANCH_OBJECTS: usize = 5_000;
const BRANCH_ARCS: usize = 11;

/// Objects in one GETBULK. Twenty short ones fit into an Ethernet frame.
const REPETITIONS: u8 = 20;

/// error-status of SNMPv1 at the end of the MIB (RFC 1157 section 4.1.3).
const NO_SUCH_NAME: u32 = 2;

/// Reads and walks a device. Returns its objects and warnings about gaps.
pub(super) async fn run(
    snmp: &Snmp,
    peer: SocketAddr,
    credential: &Arc<Credential>,
) -> anyhow::Result<(Objects, Vec<String>)> {
    let mut capture = Capture {
        snmp,
        peer,
        credential,
        objects: Objects::new(),
        warnings: Vec::new(),
        uses_bulk: quire_device::protocol_of(credential) != Via::SnmpV1,
        requests: 0,
        bytes: 0,
        deadline: clock::monotonic() + MAX_WALK_TIME,
    };

    capture.read().await?;
    capture.walk_all().await;
    Ok((capture.objects, capture.warnings))
}

struct Capture<'a> {
    snmp: &'a Snmp,
    peer: SocketAddr,
    credential: &'a Arc<Credential>,
    objects: Objects,
    warnings: Vec<String>,
    uses_bulk: bool,
    requests: usize,
    bytes: usize,
    deadline: Instant,
}

/// How the walk of a subtree ended.
enum WalkEnd {
    Complete,
    Silent,
    AtBound,
}

impl Capture<'_> {
    async fn send(&mut self, request: SnmpRequest) -> Result<SnmpResponse, RequestMiss> {
        self.requests += 1;
        match self.snmp.request(self.peer, self.credential, request, RetryPolicy::Normal).await {
            Ok(answer) => Ok(answer.response),
            Err(SnmpError::Unreachable) => Err(RequestMiss::Refused),
            Err(error) => Err(quire_device::usm_rejection(&error).unwrap_or(RequestMiss::Silent)),
        }
    }

    /// Stores an object. Only its first value is kept, so that counters that belong together are from the same moment.
    fn keep(&mut self, VarBind { oid, value }: VarBind) {
        let size = match &value {
            SnmpValue::NoSuchObject | SnmpValue::NoSuchInstance | SnmpValue::EndOfMibView => return,
            SnmpValue::OctetString(bytes) | SnmpValue::Opaque(bytes) => bytes.len(),
            _ => 8,
        };

        self.bytes += size + 2 * oid.arcs().len();
        self.objects.entry(oid).or_insert(value);
    }

    /// Reads the device as a node does, and keeps the objects that the standard read and the profiles use.
    async fn read(&mut self) -> anyhow::Result<()> {
        let scripts = ProfileRegistry::built_in();
        let mut read =
            DeviceRead::with_profiles(quire_device::protocol_of(self.credential), None, scripts.profiles());
        while let Some(request) = read.poll_request() {
            let is_get = matches!(request, SnmpRequest::Get(_));
            let answer = self.send(request).await;
            for varbind in answer
                .iter()
                .filter(|response| response.error_status == 0)
                .flat_map(|response| &response.varbinds)
            {
                if is_get || is_walked(&varbind.oid) {
                    self.keep(varbind.clone());
                }
            }
            read.handle(answer);
        }

        let mut outcome = read.finish();
        let no_pages = WebReadOptions::default();
        script::apply_profiles(&scripts, self.snmp, self.peer, self.credential, &no_pages, &mut outcome)
            .await;
        ensure!(outcome.complete, "{} stopped answering: try again, or with a longer --timeout", self.peer);

        // Fetch the reading's sources that were not kept yet.
        for oid in outcome.reading.iter().flat_map(|reading| source_oids(reading, |_| true)) {
            if !self.objects.contains_key(&oid)
                && let Ok(SnmpResponse { varbinds, error_status: 0, .. }) =
                    self.send(SnmpRequest::Get(vec![oid])).await
            {
                varbinds.into_iter().for_each(|varbind| self.keep(varbind));
            }
        }
        Ok(())
    }

    async fn walk_all(&mut self) {
        let mut silent_in_a_row = 0;
        for root in WALKED.iter().copied().map(Oid::new) {
            match self.walk(&root).await {
                WalkEnd::Complete => silent_in_a_row = 0,
                WalkEnd::Silent => {
                    self.warnings
                        .push(format!("the device stopped answering below {root}: objects are missing"));
                    silent_in_a_row += 1;
                }
                WalkEnd::AtBound => {
                    self.warnings
                        .push(format!("the walk reached its limit below {root}: objects are missing"));
                    return;
                }
            }

            if silent_in_a_row == MAX_SILENT_SUBTREES {
                return;
            }
        }
    }

    fn is_at_bound(&self) -> bool {
        self.objects.len() >= MAX_OBJECTS
            || self.requests >= MAX_WALK_REQUESTS
            || self.bytes >= MAX_BYTES
            || clock::monotonic() >= self.deadline
    }

    async fn walk(&mut self, root: &Oid) -> WalkEnd {
        let mut cursor = WalkCursor::new(root);
        while cursor.at.starts_with(root) {
            if self.is_at_bound() {
                return WalkEnd::AtBound;
            }

            let oids = vec![cursor.at.clone()];
            let request = match self.uses_bulk {
                true => SnmpRequest::GetBulk { non_repeaters: 0, max_repetitions: REPETITIONS, oids },
                false => SnmpRequest::GetNext(oids),
            };

            match self.send(request).await {
                Ok(SnmpResponse { varbinds, error_status: 0, .. }) if !varbinds.is_empty() => {
                    for varbind in varbinds {
                        if varbind.value == SnmpValue::EndOfMibView || !varbind.oid.starts_with(root) {
                            return WalkEnd::Complete;
                        }
                        if !cursor.advance(&varbind.oid) {
                            break;
                        }
                        self.keep(varbind);
                    }
                }
                // Some agents fail only at GETBULK, so retry with GETNEXT.
                Ok(_) | Err(_) if self.uses_bulk => self.uses_bulk = false,
                Ok(response) if response.error_status == NO_SUCH_NAME => return WalkEnd::Complete,
                Ok(_) => cursor.leave_parent(),
                Err(_) => return WalkEnd::Silent,
            }
        }
        WalkEnd::Complete
    }
}

/// The position of a walk. It only moves forward, whatever the agent answers.
struct WalkCursor {
    at: Oid,
    /// The number of consecutive objects in the branch that `at` is in.
    branch_objects: usize,
}

impl WalkCursor {
    fn new(root: &Oid) -> WalkCursor {
        WalkCursor { at: root.clone(), branch_objects: 0 }
    }

    /// Moves to an object that the agent returned. Returns false if the object must not be kept. The cursor has then
    /// jumped, and the rest of the response must be ignored.
    fn advance(&mut self, oid: &Oid) -> bool {
        if *oid <= self.at {
            self.leave_parent();
            return false;
        }

        let branch = oid.arcs().get(..BRANCH_ARCS).unwrap_or(oid.arcs());
        self.branch_objects = if self.at.arcs().starts_with(branch) { self.branch_objects + 1 } else { 1 };
        match skipped_subtree(oid) {
            Some(subtree) => self.jump_past(subtree),
            None if self.branch_objects > MAX_BRANCH_OBJECTS => self.jump_past(branch),
            None => {
                self.at = oid.clone();
                return true;
            }
        }
        false
    }

    /// Skips the rest of the column or group in which the agent fails.
    fn leave_parent(&mut self) {
        let at = self.at.clone();
        self.jump_past(at.arcs().split_last().map_or(&[], |(_, parent)| parent));
    }

    fn jump_past(&mut self, subtree: &[u32]) {
        let mut arcs = subtree.to_vec();
        while let Some(last) = arcs.pop() {
            if let Some(next) = last.checked_add(1) {
                arcs.push(next);
                break;
            }
        }

        self.at = Oid::new(&arcs);
        self.branch_objects = 0;
    }
}

/// Returns the subtree of [`SKIPPED`] that contains an object.
pub(super) fn skipped_subtree(oid: &Oid) -> Option<&[u32]> {
    let rest = oid.arcs().strip_prefix(ENTERPRISES)?;
    let skipped = SKIPPED.iter().find(|skipped| rest.starts_with(skipped))?;
    oid.arcs().get(..ENTERPRISES.len() + skipped.len())
}

fn is_walked(oid: &Oid) -> bool {
    WALKED.iter().any(|root| oid.arcs().starts_with(root)) && skipped_subtree(oid).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn oid(text: &str) -> Oid {
        text.parse().unwrap()
    }

    #[test]
    fn recorder_snmp_walk_skips_print_job_tables() {
        let mut cursor = WalkCursor::new(&Oid::new(ENTERPRISES));
        assert!(cursor.advance(&oid("1.3.6.1.4.1.1347.46.10.1.1.5.3")));
        assert!(!cursor.advance(&oid("1.3.6.1.4.1.1347.47.6.1.1.4.1")));
        assert_eq!(cursor.at, oid("1.3.6.1.4.1.1347.48"));
    }

    #[test]
    fn recorder_snmp_walk_moves_on_when_an_agent_repeats_an_oid() {
        let root = Oid::new(ENTERPRISES);
        let same = oid("1.3.6.1.4.1.9999.1.4294967295.0");
        let mut cursor = WalkCursor::new(&root);

        let kept = (0..5).filter(|_| cursor.advance(&same)).count();
        assert!(kept == 1 && !cursor.at.starts_with(&root), "{}", cursor.at);
    }

    #[test]
    fn recorder_snmp_walk_leaves_an_endless_table_column_at_the_branch_limit() {
        let mut cursor = WalkCursor::new(&Oid::new(ENTERPRISES));
        let column = oid("1.3.6.1.4.1.9999.1.2.1.5");

        let kept = (1..100_000).take_while(|row| cursor.advance(&column.child(&[*row, 1]))).count();
        assert_eq!((kept, cursor.at), (MAX_BRANCH_OBJECTS, oid("1.3.6.1.4.1.9999.1.2.1.6")));
    }
}
