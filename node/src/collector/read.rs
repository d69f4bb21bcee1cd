//! Reads of known devices: the way that worked last, else the other communities of its protocol.
//!
//! Architecture Invariant: an SNMPv3 user is offered here to a device that let it in last, whoever read it then, and that has
//! not refused it since. All others are tried as a sweep does it (`trials`), because devices lock users.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use quire_proto::id::Epoch;
use quire_proto::reading::Facts;
use quire_proto::shared::Shared;
use quire_proto::store::observation::What;
use quire_proto::store::{DeviceRow, Observation, Refusal, Silence};
use quire_proto::{address, convert};

use super::addresses::Addresses;
use super::usm_attempts::{self, Left};
use super::{Ended, Tools, multi_device, web};
use crate::clock;
use crate::device::{self, Miss, ReadPlan};
use crate::snmp::{Credential, Patience, Request, Snmp};

/// Plans that are kept, those of silent devices among them: at rest one takes some 400 octets, so 7 MB. Beyond, those that
/// came first stay: reads go round, so whichever was read longest ago would be needed next. The others are read in full
/// every time.
const PLANS: usize = 16_384;

/// How a device was reached last, so that a repeat read needs no trying: forgotten with the process.
#[derive(Clone)]
pub(super) struct Way {
    pub(super) credential: Arc<Credential>,
    pub(super) plan: ReadPlan,
    /// The device has answered to it.
    pub(super) proven: bool,
}

/// An SNMPv3 user whom a known device has ignored since it let one in, or did not know: he has another password there by now, or
/// was deleted, or packets get lost, or the device starts.
struct Ignored {
    user: Arc<Credential>,
    /// In so many reads, one after the other; a sweep that tried him counts as one.
    reads: u32,
    /// He is not offered before.
    until: Instant,
}

/// How long a user is not offered who was ignored in two reads; then twice as long each time, as devices lock users. One read
/// says nothing: of every fifty on a bad line one ends like that.
const REST: Duration = Duration::from_secs(600);
const LONGEST_REST: Duration = Duration::from_secs(12 * 3600);

/// How long a user is not offered who was ignored in so many reads.
fn rest(reads: u32) -> Duration {
    match reads.checked_sub(2) {
        Some(more) => REST.saturating_mul(1 << more.min(10)).min(LONGEST_REST),
        None => Duration::ZERO,
    }
}

/// Ways by address. Credentials are shared: some 16 octets a device that the node owns.
#[derive(Clone, Default)]
pub(crate) struct Ways(Arc<Mutex<Known>>);

#[derive(Default)]
struct Known {
    credentials: Addresses<Arc<Credential>>,
    plans: Addresses<ReadPlan>,
    /// SNMPv3 users that known devices refused, as few as there are users a device.
    refused: HashMap<SocketAddr, Vec<Arc<Credential>>>,
    ignored: HashMap<SocketAddr, Ignored>,
}

impl Ways {
    fn known(&self) -> MutexGuard<'_, Known> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn get(&self, peer: SocketAddr) -> Option<Way> {
        let credential = self.known().credentials.get(peer)?.clone();
        Some(Way { credential, plan: self.plan(peer), proven: true })
    }

    /// What was learnt of whoever answered there last, also where no credential is known to be right by now.
    fn plan(&self, peer: SocketAddr) -> ReadPlan {
        self.known().plans.get(peer).cloned().unwrap_or_default()
    }

    /// The way to this device, which lives there. Who asks for a read of it wants all of it, and not what a plan says.
    fn of(&self, device: &DeviceRow, peer: SocketAddr) -> Option<Way> {
        let mut way = self.get(peer)?;
        if device.asked_at_ms > device.metered_at_ms {
            way.plan.end();
        }
        Some(way)
    }

    /// True for a device that was read here before.
    pub(super) fn knows(&self, peer: SocketAddr) -> bool {
        self.known().credentials.get(peer).is_some()
    }

    pub(super) fn put(&self, peer: SocketAddr, mut way: Way) {
        way.plan.pack();
        let mut known = self.known();
        known.credentials.insert(peer, way.credential);
        known.refused.remove(&peer);
        known.ignored.remove(&peer);
        if known.plans.len() < PLANS || known.plans.get(peer).is_some() {
            known.plans.insert(peer, way.plan);
        }
    }

    /// No printer answered: the next read tries all credentials that may be right.
    fn forget(&self, peer: SocketAddr) {
        let mut known = self.known();
        known.credentials.remove(peer);
        if let Some(plan) = known.plans.get(peer).cloned() {
            known.plans.insert(peer, plan.after_silence());
        }
    }

    /// A known device was not read by this credential; gives what is to be made of that: a user who is ignored for the first
    /// time was not heard.
    pub(super) fn miss(
        &self,
        peer: SocketAddr,
        credential: &Arc<Credential>,
        why: Miss,
        now: Instant,
    ) -> Miss {
        match why {
            Miss::Refused => self.refuse(peer, credential),
            Miss::Silent | Miss::Ignored | Miss::Unknown => self.forget(peer),
        }
        match matches!(why, Miss::Ignored | Miss::Unknown) && self.ignore(peer, credential, now) < 2 {
            true => Miss::Silent,
            false => why,
        }
    }

    /// Notes that a device ignores a user; gives in how many reads it did.
    fn ignore(&self, peer: SocketAddr, user: &Arc<Credential>, now: Instant) -> u32 {
        let mut known = self.known();
        let before = known.ignored.get(&peer).filter(|before| Arc::ptr_eq(&before.user, user));
        let reads = before.map_or(0, |before| before.reads) + 1;
        known.ignored.insert(peer, Ignored { user: user.clone(), reads, until: now + rest(reads) });
        reads
    }

    /// True for a user who is not offered to a device just now, because it ignored him.
    pub(super) fn rests(&self, peer: SocketAddr, user: &Arc<Credential>, now: Instant) -> bool {
        let known = self.known();
        known
            .ignored
            .get(&peer)
            .is_some_and(|ignored| Arc::ptr_eq(&ignored.user, user) && now < ignored.until)
    }

    /// A known device does not let a user in, whatever it did before.
    pub(super) fn refuse(&self, peer: SocketAddr, user: &Arc<Credential>) {
        let mut known = self.known();
        if known.credentials.get(peer).is_some_and(|right| Arc::ptr_eq(right, user)) {
            known.credentials.remove(peer);
        }
        let refused = known.refused.entry(peer).or_default();
        refused.retain(|other| !Arc::ptr_eq(other, user));
        refused.push(user.clone());
    }

    /// A new sweep of a prefix may try all users there.
    pub(super) fn forgive(&self, prefix: IpNet) {
        let mut known = self.known();
        known.refused.retain(|peer, _| !prefix.contains(&peer.ip()));
        // How often they were ignored still counts: a device that ignores them again is soon left alone.
        let now = clock::steady();
        known
            .ignored
            .iter_mut()
            .filter(|(peer, _)| prefix.contains(&peer.ip()))
            .for_each(|(_, by)| by.until = now);
    }

    pub(super) fn refuses(&self, peer: SocketAddr, credential: &Arc<Credential>) -> bool {
        let known = self.known();
        known
            .refused
            .get(&peer)
            .is_some_and(|refused| refused.iter().any(|other| Arc::ptr_eq(other, credential)))
    }

    /// Keeps those of these addresses alone.
    pub(super) fn retain(&self, keep: impl Fn(SocketAddr) -> bool) {
        let mut known = self.known();
        known.credentials.retain(&keep);
        known.plans.retain(&keep);
        known.refused.retain(|peer, _| keep(*peer));
        known.ignored.retain(|peer, _| keep(*peer));
    }
}

/// What a device said of itself last.
pub(super) fn facts(device: &DeviceRow) -> Shared<Facts> {
    convert::facts_of(&device.reading).unwrap_or_default().into()
}

/// Reads a known device. Of one that is `elsewhere`, silent to this node and not to others, silence is not reported.
pub(super) async fn known(tools: &Tools, device: &DeviceRow, epoch: Epoch, elsewhere: bool) -> Ended {
    let Some(peer) = address::socket(&device.address) else { return Ended::Done };
    if elsewhere && !usm_attempts::is_there(tools, device, peer).await {
        return Ended::Silent;
    }
    let ways = ways_to(tools, device, peer, elsewhere);
    // Nobody is known whom it lets in.
    let (mut closed, mut shut) = (ways.is_empty(), None);
    for way in ways {
        let credential = way.credential.clone();
        match by(tools, device, (peer, epoch), way).await {
            Ok(ended) => return ended,
            Err(Miss::Silent) => {}
            Err(why) => (closed, shut) = (true, Some((credential, why))),
        }
    }
    if elsewhere {
        return Ended::Silent;
    }
    let left = if closed { usm_attempts::left(tools, &device.unit, epoch, peer).await } else { Left::Nobody };
    if let Left::Right(credential) = &left {
        let way = Way { credential: credential.clone(), plan: tools.ways.plan(peer), proven: true };
        if let Ok(ended) = by(tools, device, (peer, epoch), way).await {
            return ended;
        }
    }
    let report = |what, credential| {
        let observation = tools.reporter.observation(&device.unit, epoch, peer, device.hops, what);
        let address = device.address.clone();
        tools.reporter.report(Observation { address, credential, ..observation });
    };
    // On a bad line two reads in a row may be ignored.
    if let Some((user, why)) = shut.filter(|(_, why)| *why != Miss::Ignored || device.misses > 1) {
        // Only a refusal takes the user from the device.
        let number = if why == Miss::Refused { tools.number_of(&user) } else { 0 };
        report(What::Refusal(shut_out(device, &user, why)), number);
    }
    if matches!(left, Left::All) {
        // That it has no reading now says nothing of it.
        return Ended::Done;
    }
    report(What::Silence(Silence { device: device.id.clone() }), 0);
    Ended::Silent
}

/// What people are told of an SNMPv3 user whom a known device lets in no more.
fn shut_out(device: &DeviceRow, user: &Credential, why: Miss) -> Refusal {
    let now = match why {
        Miss::Unknown => "is unknown now",
        Miss::Ignored | Miss::Silent => "gets no answer now",
        Miss::Refused => "is refused now",
    };
    let reason = format!("user {}: was let in before, and {now}", user.user().unwrap_or_default());
    tracing::warn!(peer = %device.address, %reason, "a known device lets its user in no more");
    Refusal { reason, engine_id: facts(device).engine_id.clone().unwrap_or_default().into() }
}

/// Reads a device in one way, and reports what it says.
async fn by(
    tools: &Tools,
    device: &DeviceRow,
    (peer, epoch): (SocketAddr, Epoch),
    way: Way,
) -> Result<Ended, Miss> {
    if let Err(why) = is_let_in(&tools.snmp, peer, &way).await {
        return Err(tools.ways.miss(peer, &way.credential, why, clock::steady()));
    }
    if let Some((_, index @ 1..)) = address::seat(&device.address) {
        let read = multi_device::read(tools, (device, epoch), ((peer, index), &way.credential)).await;
        return read.map_err(|why| tools.ways.miss(peer, &way.credential, why, clock::steady()));
    }
    let former = facts(device);
    let (Way { credential, plan, .. }, mut pin) = (way, web::Pin::of(&device.certificate));
    let plan = plan.or_known(&former);
    let finished = tools.read(peer, &credential, Some(plan), Patience::Patient, &mut pin).await;
    let reading = match finished.reading {
        Some(reading) if finished.complete => reading,
        // Lost in the middle: half a reading is no reading; the next try asks again.
        Some(_) => return Ok(Ended::Failed),
        None => {
            let why = finished.shut.unwrap_or(Miss::Silent);
            return Err(tools.ways.miss(peer, &credential, why, clock::steady()));
        }
    };
    let (number, others) = (tools.number_of(&credential), finished.plan.others().to_vec());
    tools.ways.put(peer, Way { credential: credential.clone(), plan: finished.plan, proven: true });
    let (usual, failed) = ((&*former, &*device.meters, device.metered_at_ms), finished.failed);
    let reading = tools.complete(*reading, usual, failed, peer.ip(), web::Lane::Read, &mut pin).await;
    let what = What::Reading(convert::encode(&reading));
    let observation = tools.reporter.observation(&device.unit, epoch, peer, device.hops, what);
    let certificate = pin.news();
    tools.reporter.report(Observation { credential: number, certificate, ..observation });
    multi_device::meet(tools, (&device.unit, epoch, device.hops), (peer, &credential), &others).await;
    Ok(Ended::Done)
}

/// Asks a device whether it lets an SNMPv3 user in that this process has not seen it let in. It may sleep, so it is woken
/// first, and then hears the password once (`snmp::exchange`).
async fn is_let_in(snmp: &Snmp, peer: SocketAddr, way: &Way) -> Result<(), Miss> {
    if way.proven || !matches!(*way.credential, Credential::V3(_)) {
        return Ok(());
    }
    let question = Request::Get(device::probe_oids());
    let answer = snmp.ask(peer, &way.credential, question, Patience::Patient).await;
    answer.map(drop).map_err(|failure| device::shut(&failure).unwrap_or(Miss::Silent))
}

fn ways_to(tools: &Tools, device: &DeviceRow, peer: SocketAddr, elsewhere: bool) -> Vec<Way> {
    if let Some(way) = tools.ways.of(device, peer) {
        return vec![way];
    }
    // Where it may be, only its own engine was looked for.
    let last = if elsewhere { None } else { multi_device::read_last(tools, device, peer) };
    let device = last.as_ref().unwrap_or(device);
    let via = convert::decode(&device.reading).map(|reading| reading.via).unwrap_or_default();
    let spoken = |credential: &Credential| via.contains(&device::via(credential));
    suitable(&tools.credentials, tools.credential(device.credential), spoken)
        .into_iter()
        .filter(|credential| !tools.ways.refuses(peer, credential))
        .filter(|credential| !tools.ways.rests(peer, credential, clock::steady()))
        .map(|credential| Way { credential, plan: tools.ways.plan(peer), proven: false })
        .collect()
}

/// The credentials that a read may offer to a device that spoke so last: the one that it answered to first, because a device
/// that does not know a community is silent, and costs the whole patience of a read. Beside that the communities of its
/// protocol; all where the settings no longer hold such a credential, else a site that moves from one to another would fall
/// silent until its next sweep.
fn suitable(
    credentials: &[Arc<Credential>],
    right: Option<&Arc<Credential>>,
    spoken: impl Fn(&Credential) -> bool,
) -> Vec<Arc<Credential>> {
    let is_right = |credential: &Arc<Credential>| right.is_some_and(|right| Arc::ptr_eq(right, credential));
    let is_spoken = credentials.iter().any(|credential| spoken(credential));
    let mut ordered = credentials.to_vec();
    ordered.retain(|credential| match **credential {
        Credential::V3(_) => is_right(credential),
        Credential::V1(_) | Credential::V2c(_) => !is_spoken || spoken(credential),
    });
    ordered.sort_by_key(|credential| !is_right(credential));
    ordered
}

#[cfg(test)]
mod tests {
    use quire_proto::reading::Via;

    use super::*;
    use crate::device::responder::Responder;
    use crate::snmp::sim::Mute;
    use crate::snmp::{AuthProtocol, Options, PrivProtocol, V3};

    #[tokio::test]
    async fn a_known_device_may_sleep_and_says_whom_it_refuses() {
        let user = |privacy| {
            let auth = Some((AuthProtocol::Sha256, "right password"));
            let credential = Credential::v3(V3 { user: "meter", auth, privacy, ..V3::default() });
            Way { credential: Arc::new(credential.unwrap()), plan: ReadPlan::default(), proven: false }
        };
        let (right, private) = (user(None), user(Some((PrivProtocol::Aes128, "private password"))));
        let snmp = Snmp::bind(Options::default()).await.unwrap();
        let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let (peer, mut device) = (socket.local_addr().unwrap(), Mute::frank(&right.credential));
        let answering = async {
            let mut datagram = [0; 2048];
            // The first packet finds it asleep.
            socket.recv_from(&mut datagram).await.unwrap();
            loop {
                let (length, from) = socket.recv_from(&mut datagram).await.unwrap();
                if let Some(answer) = device.answer(&datagram[..length]) {
                    socket.send_to(&answer, from).await.unwrap();
                }
            }
        };
        let asking = async {
            assert_eq!(is_let_in(&snmp, peer, &right).await, Ok(()));
            assert_eq!(is_let_in(&snmp, peer, &private).await, Err(Miss::Refused));
        };
        tokio::select! { () = asking => (), () = answering => () }
    }

    #[test]
    fn a_user_who_is_ignored_is_offered_ever_more_rarely_and_never_given_up() {
        let user = |name| Arc::new(Credential::v3(V3 { user: name, ..V3::default() }).unwrap());
        let (ways, peer, meter) = (Ways::default(), SocketAddr::from(([10, 0, 0, 5], 161)), user("meter"));
        let mut now = clock::steady();
        assert_eq!(ways.miss(peer, &meter, Miss::Ignored, now), Miss::Silent);
        let way = Way { credential: meter.clone(), plan: ReadPlan::default(), proven: true };
        ways.put(peer, way);
        assert_eq!(ways.miss(peer, &meter, Miss::Ignored, now), Miss::Silent, "it was a lost packet");
        assert_eq!(ways.miss(peer, &meter, Miss::Silent, now), Miss::Silent, "asleep");
        assert!(!ways.rests(peer, &meter, now));
        for minutes in [10, 20, 40, 80, 160, 320, 640, 720, 720] {
            assert_eq!(ways.miss(peer, &meter, Miss::Ignored, now), Miss::Ignored);
            now += Duration::from_secs(60 * minutes - 1);
            assert!(ways.rests(peer, &meter, now), "{minutes}");
            now += Duration::from_secs(1);
            assert!(!ways.rests(peer, &meter, now), "{minutes}");
        }
        assert!(!ways.refuses(peer, &meter));
        assert_eq!(ways.miss(peer, &meter, Miss::Refused, now), Miss::Refused);
        assert!(ways.refuses(peer, &meter));
    }

    #[test]
    fn a_read_that_somebody_asks_for_is_in_full() {
        let printer = Responder::of(
            "1.3.6.1.2.1.43.5.1.1.17.1|4|SER12345\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|1000\n\
             1.3.6.1.2.1.43.11.1.1.6.1.1|4|Black Toner\n",
        );
        let (ways, peer) = (Ways::default(), SocketAddr::from(([10, 0, 0, 5], 161)));
        let credential = Arc::new(Credential::v2c("a").unwrap());
        let plan = printer.read(Via::SnmpV2c, None).0.plan;
        ways.put(peer, Way { credential, plan, proven: true });
        let octets = |asked_at_ms| {
            let device = DeviceRow { metered_at_ms: 5, asked_at_ms, ..DeviceRow::default() };
            printer.read(Via::SnmpV2c, Some(ways.of(&device, peer).unwrap().plan)).1.octets
        };
        let (usual, asked) = (octets(4), octets(6));
        assert!(2 * usual < asked, "{usual} {asked}");
    }

    #[test]
    fn what_a_device_leaves_out_while_it_starts_is_missing_once() {
        let starting = "1.3.6.1.2.1.43.5.1.1.17.1|4|SER12345\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|1000\n\
                        1.3.6.1.2.1.43.11.1.1.6.1.1|4|Black Toner\n";
        let whole = Responder::of(&format!("{starting}1.3.6.1.2.1.1.6.0|4|Hall 2\n"));
        let (ways, peer) = (Ways::default(), SocketAddr::from(([10, 0, 0, 5], 161)));
        let credential = Arc::new(Credential::v2c("a").unwrap());
        let read = |printer: &Responder| {
            let (finished, _) = printer.read(Via::SnmpV2c, Some(ways.plan(peer)));
            ways.put(peer, Way { credential: credential.clone(), plan: finished.plan, proven: true });
            finished.reading.unwrap().facts.location.clone()
        };
        assert!(read(&whole).is_some());
        ways.forget(peer);
        assert!(ways.get(peer).is_none(), "it may answer to another credential by now");
        assert!(read(&Responder::of(starting)).is_none());
        assert!(read(&whole).is_some());
    }

    #[test]
    fn plans_are_bounded_and_credentials_are_kept() {
        let (ways, credential) = (Ways::default(), Arc::new(Credential::v2c("a").unwrap()));
        let peer = |n: u32| SocketAddr::from((std::net::Ipv4Addr::from(0x0a00_0000 + n), 161));
        let count = u32::try_from(PLANS).unwrap() + 10;
        for n in (0..count).chain(0..count) {
            ways.refuse(peer(n), &credential);
            assert!(ways.refuses(peer(n), &credential));
            let (credential, plan) = (credential.clone(), ReadPlan::default());
            ways.put(peer(n), Way { credential, plan, proven: true });
        }
        let sizes = |known: &Known| (known.plans.len(), known.refused.len());
        assert_eq!(sizes(&ways.known()), (PLANS, 0));
        let by_plan = |n| ways.known().plans.get(peer(n)).is_some();
        assert!((0..10_000).all(by_plan), "as many devices as a large site has");
        assert!((0..count).all(|n| ways.get(peer(n)).is_some()));
        ways.retain(|at| at == peer(1));
        assert!(ways.get(peer(1)).is_some() && ways.get(peer(2)).is_none());
    }

    #[test]
    fn a_device_whose_protocol_left_the_settings_is_tried_with_what_there_is() {
        let (v1, v2c) = (Credential::v1("a").unwrap(), Credential::v2c("b").unwrap());
        let all = [Arc::new(v1), Arc::new(v2c)];
        let is_v1 = |credential: &Credential| matches!(credential, Credential::V1(_));
        assert_eq!(suitable(&all, None, is_v1).len(), 1);
        assert_eq!(suitable(&all[1..], None, is_v1).len(), 1, "the other one");
        let user = Credential::v3(crate::snmp::V3 { user: "meter", ..Default::default() }).unwrap();
        let moved = [all[1].clone(), Arc::new(user)];
        let left = suitable(&moved, None, is_v1);
        assert!(left.len() == 1 && Arc::ptr_eq(&left[0], &all[1]), "users are for sweeps to try");
        let is_user = |credential: &Credential| matches!(credential, Credential::V3(_));
        let right = suitable(&moved, Some(&moved[1]), is_user);
        assert!(right.len() == 1 && Arc::ptr_eq(&right[0], &moved[1]), "nobody hears communities in vain");
        assert!(suitable(&moved, None, is_user).is_empty(), "it was let in by another password");
    }

    #[test]
    fn who_takes_a_device_over_begins_with_what_it_answered_to_last() {
        let all = ["a", "b", "c"].map(|community| Arc::new(Credential::v2c(community).unwrap()));
        let order = |right: Option<usize>| {
            let place = |one: Arc<Credential>| all.iter().position(|other| Arc::ptr_eq(other, &one)).unwrap();
            let right = right.map(|right| &all[right]);
            suitable(&all, right, |_| true).into_iter().map(place).collect::<Vec<_>>()
        };
        assert_eq!([order(Some(0)), order(Some(1)), order(Some(2))], [[0, 1, 2], [1, 0, 2], [2, 0, 1]]);
        assert_eq!(order(None), [0, 1, 2]);
    }
}
