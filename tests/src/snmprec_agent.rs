//! An SNMPv1 and v2c agent that serves the lines of an `.snmprec` file and records the requested OIDs.
//!
//! API: [`SnmprecAgent::start`] serves until dropped, and [`SnmprecAgent::requested`] lists the OIDs of all requests.

use crate::ber::{self, BerRequest, BerValue, pdu, tag};
use anyhow::{Context, Result, bail};
use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;

/// How often the thread checks whether to stop.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The most repetitions in one response to GETBULK.
const MAX_REPETITIONS: i64 = 30;
const IP_ADDRESS: u8 = 0x40;
const NO_SUCH_NAME: i64 = 2;

/// The encoded variable binding of each OID.
type Varbinds = BTreeMap<Vec<u32>, Vec<u8>>;

/// A running agent.
#[derive(Debug)]
pub struct SnmprecAgent {
    pub address: SocketAddr,
    requested: Arc<Mutex<Vec<String>>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl SnmprecAgent {
    /// Serves `lines` to one community. Port 0 picks a free one.
    pub fn start(address: SocketAddr, community: &str, lines: &str) -> Result<SnmprecAgent> {
        let objects =
            lines.lines().map(|line| parse(line).context(line.to_owned())).collect::<Result<Varbinds>>()?;

        let socket = UdpSocket::bind(address).context("listen for SNMP")?;
        socket.set_read_timeout(Some(POLL_INTERVAL))?;
        let address = socket.local_addr()?;

        let requested = Arc::new(Mutex::new(Vec::new()));
        let stop = Arc::new(AtomicBool::new(false));
        let thread_requested = Arc::clone(&requested);
        let thread_stop = Arc::clone(&stop);
        let community = community.as_bytes().to_vec();
        let thread =
            std::thread::spawn(move || serve(&socket, &objects, &community, &thread_requested, &thread_stop));
        Ok(SnmprecAgent { address, requested, stop, thread: Some(thread) })
    }

    /// The OIDs that requests have named so far.
    #[must_use]
    pub fn requested(&self) -> Vec<String> {
        self.requested.lock().clone()
    }
}

impl Drop for SnmprecAgent {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::SeqCst);
        if let Some(thread) = self.thread.take() {
            drop(thread.join());
        }
    }
}

/// Answers requests until `stop` is set, and appends their OIDs to `requested`.
fn serve(
    socket: &UdpSocket,
    objects: &Varbinds,
    community: &[u8],
    requested: &Mutex<Vec<String>>,
    stop: &AtomicBool,
) {
    let mut packet = [0; 4096];
    let mut request = BerRequest::default();
    while !stop.load(Ordering::SeqCst) {
        let Ok((length, from)) = socket.recv_from(&mut packet) else { continue };
        if request.read(&packet[..length]).is_none() || request.community != community {
            continue;
        }

        let dotted = |n| request.name(n).iter().map(u32::to_string).collect::<Vec<_>>().join(".");
        requested.lock().extend((0..request.len()).map(dotted));
        drop(socket.send_to(&answer(objects, &request), from));
    }
}

/// Parses one line of a recording into its OID and its encoded varbind.
fn parse(line: &str) -> Result<(Vec<u32>, Vec<u8>)> {
    let arcs = |text: &str| text.split('.').map(str::parse).collect::<Result<Vec<u32>, _>>();
    let [name, kind, text] = line.splitn(3, '|').collect::<Vec<_>>()[..] else { bail!("not OID|TAG|VALUE") };
    let name = arcs(name)?;

    let mut varbind = Vec::new();
    let mut push = |value: BerValue<'_>| ber::push_varbind(&mut varbind, &ber::encode_oid(&name), value);
    match kind {
        "2" => push(BerValue::Int(text.parse()?)),
        "4" => push(BerValue::Octets(text.as_bytes())),
        "4x" => {
            let octet = |at: usize| u8::from_str_radix(text.get(at..at + 2).unwrap_or_default(), 16);
            push(BerValue::Octets(&(0..text.len()).step_by(2).map(octet).collect::<Result<Vec<u8>, _>>()?));
        }
        "6" => push(BerValue::Oid(&ber::encode_oid(&arcs(text)?))),
        "64" => {
            push(BerValue::Octets(&text.parse::<std::net::Ipv4Addr>()?.octets()));
            // An IpAddress is an OCTET STRING with another tag. The tag precedes the length and the four address
            // bytes.
            let at = varbind.len() - 6;
            varbind[at] = IP_ADDRESS;
        }
        unsigned => push(BerValue::Unsigned(unsigned.parse()?, text.parse()?)),
    }
    Ok((name, varbind))
}

fn answer(objects: &Varbinds, request: &BerRequest) -> Vec<u8> {
    let mut cursors: Vec<&[u32]> = (0..request.len()).map(|n| request.name(n)).collect();
    let is_bulk = request.kind == pdu::GETBULK;
    let non_repeaters = if is_bulk { request.non_repeaters as usize } else { 0 };
    let rounds = if is_bulk { request.max_repetitions.clamp(1, MAX_REPETITIONS) } else { 1 };

    let mut varbinds = Vec::new();
    let mut out = Vec::new();
    for round in 0..rounds {
        let first = if round == 0 { 0 } else { non_repeaters };
        for (n, cursor) in cursors.iter_mut().enumerate().skip(first) {
            let (found, exception) = match request.kind {
                pdu::GET => (objects.get_key_value(*cursor), tag::NO_SUCH_OBJECT),
                _ => {
                    let after = (Bound::Excluded(*cursor), Bound::Unbounded);
                    (objects.range::<[u32], _>(after).next(), tag::END_OF_MIB_VIEW)
                }
            };

            match found {
                Some((name, varbind)) => {
                    varbinds.extend(varbind);
                    *cursor = name;
                }
                None if request.version == ber::V1 => {
                    ber::write_response(&mut out, request, NO_SUCH_NAME, n as i64 + 1, &request.raw_varbinds);
                    return out;
                }
                None => {
                    ber::push_varbind(&mut varbinds, &ber::encode_oid(cursor), BerValue::Empty(exception))
                }
            }
        }
    }

    ber::write_response(&mut out, request, 0, 0, &varbinds);
    out
}
