//! Tests of the lockout guard: one engine at several addresses, which accepts or refuses users.

use std::net::Ipv4Addr;

use quire_snmp::sim::V3TestAgent;
use quire_snmp::{AuthProtocol, PrivProtocol, SnmpOptions, UsmConfig};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

use super::*;

const WRONG: &str = "wrong authentication password";

fn user(name: &str, password: &str) -> Arc<Credential> {
    let auth = Some((AuthProtocol::Sha256, password));
    Arc::new(Credential::v3(UsmConfig { user: name, auth, ..UsmConfig::default() }).unwrap())
}

/// Why a user is not tried that the engine has refused at this address.
fn elsewhere(at: SocketAddr) -> UsmRejection {
    let ip = at.ip();
    UsmRejection::AtOtherAddress(format!(
        "not tried: {ip} shows the same engine ID and refuses the user: {WRONG}"
    ))
}

/// Lets an engine answer at so many addresses, as long as the tasks live.
async fn serve(engine: &Arc<Mutex<V3TestAgent>>, count: u8) -> (Vec<SocketAddr>, JoinSet<()>) {
    let (mut addresses, mut serving) = (Vec::new(), JoinSet::<()>::new());
    for host in 1..=count {
        let socket = UdpSocket::bind((Ipv4Addr::new(127, 0, 0, host), 0)).await.unwrap();
        addresses.push(socket.local_addr().unwrap());
        let engine = engine.clone();
        serving.spawn(async move {
            let mut datagram = [0; 2048];
            loop {
                let (length, from) = socket.recv_from(&mut datagram).await.unwrap();
                let answer = engine.lock().unwrap().answer(&datagram[..length]);
                if let Some(answer) = answer {
                    socket.send_to(&answer, from).await.unwrap();
                }
            }
        });
    }
    (addresses, serving)
}

#[tokio::test]
async fn a_router_hears_a_wrong_password_once_a_round_whichever_address_is_asked() {
    let users = [user("meter", "wrong password"), user("meter", "right password")];
    let engine = Arc::new(Mutex::new(V3TestAgent::reporting(&users[1])));
    let (addresses, _serving) = serve(&engine, 5).await;
    let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
    let (engines, id) = (LockoutGuard::default(), Bytes::from_static(b"router"));
    let here = UsmRejection::Denied(WRONG.to_owned());
    let round = UsmRound::default();
    let all = addresses.iter().map(|address| engines.try_users(&snmp, round, *address, &id, &users[..1]));
    let mut refused = Vec::new();
    for admission in futures::future::join_all(all).await {
        assert!(admission.accepted.is_none());
        refused.extend(admission.refused.into_iter().map(|(_, why)| why));
    }
    let asked = refused.iter().position(|why| *why == here).unwrap();
    assert_eq!(refused.remove(asked), here);
    assert_eq!(refused, vec![elsewhere(addresses[asked]); 4], "each is told what the first one said");
    let again = engines.try_users(&snmp, round, addresses[asked], &id, &users[..1]).await;
    assert_eq!(again.refused, [("meter".to_owned(), here.clone())], "its own word");
    assert_eq!(engine.lock().unwrap().refused(), 1);
    let next = UsmRound { began: Millis(1), ..round };
    let elsewhere = elsewhere(addresses[0]);
    for (address, why) in addresses.iter().zip([&here].into_iter().chain([&elsewhere; 4])) {
        let admission = engines.try_users(&snmp, next, *address, &id, &users).await;
        let (right, _) = admission.accepted.unwrap();
        assert!(Arc::ptr_eq(&right, &users[1]), "who is let in at one address is offered at all");
        assert_eq!(admission.refused, [("meter".to_owned(), why.clone())]);
    }
    assert_eq!(engine.lock().unwrap().refused(), 2, "a new round tries once more");
}

/// Devices that left the factory with one engine ID, or one of whose addresses loses the only datagram.
#[tokio::test]
async fn silence_and_an_unknown_user_say_nothing_of_other_addresses() {
    let meter = user("meter", "right password");
    let silent = V3TestAgent::new(&user("meter", "other password"));
    let ignorant = V3TestAgent::reporting(&user("other", "right password"));
    let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
    let (engines, id) = (LockoutGuard::default(), Bytes::from_static(b"clone"));
    for (device, wanted) in [
        (silent, Some("no answer to this user")),
        (ignorant, Some("unknown user")),
        (V3TestAgent::reporting(&meter), None),
    ] {
        let (addresses, _serving) = serve(&Arc::new(Mutex::new(device)), 1).await;
        let at = (addresses[0], &id);
        let came = engines.try_user(&snmp, UsmRound::default(), at, (0, &meter)).await;
        assert_eq!(came.err().map(|refused| refused.to_string()).as_deref(), wanted);
    }
}

#[tokio::test]
async fn whom_an_engine_tells_nothing_is_refused_and_the_next_one_is_tried() {
    let auth = Some((AuthProtocol::Sha256, "right password"));
    let users = [None, Some((PrivProtocol::Aes128, "privacy password"))].map(|privacy| {
        Arc::new(Credential::v3(UsmConfig { user: "meter", auth, privacy, ..UsmConfig::default() }).unwrap())
    });
    let (addresses, _serving) =
        serve(&Arc::new(Mutex::new(V3TestAgent::denying_without_privacy(&users[1]))), 1).await;
    let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
    let (engines, id) = (LockoutGuard::default(), Bytes::from_static(b"router"));
    // The second time it is known that both are let in.
    for _ in 0..2 {
        let admission = engines.try_users(&snmp, UsmRound::default(), addresses[0], &id, &users).await;
        assert!(Arc::ptr_eq(&admission.accepted.unwrap().0, &users[1]));
        let reason = UsmRejection::Denied("access denied, ask with privacy".to_owned());
        assert_eq!(admission.refused, [("meter".to_owned(), reason)]);
    }
}

/// Stands in for another node, at which the engine has refused the first user.
#[derive(Default)]
struct FakeExchange(Mutex<Vec<EngineRefusal>>);

impl RefusalExchange for FakeExchange {
    fn known_refusal(&self, sought: EngineRefusal) -> Option<String> {
        (sought.user == 0).then(|| WRONG.to_owned())
    }

    fn publish(&self, refusal: EngineRefusal) {
        self.0.lock().unwrap().push(refusal);
    }
}

#[tokio::test]
async fn whom_another_node_was_refused_is_left_out_and_told_of() {
    let users =
        ["wrong password", "another wrong one", "right password"].map(|password| user("meter", password));
    let engine = Arc::new(Mutex::new(V3TestAgent::reporting(&users[2])));
    let (addresses, _serving) = serve(&engine, 1).await;
    let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
    let (node, id) = (Arc::new(FakeExchange::default()), Bytes::from_static(b"router"));
    let engines = LockoutGuard::with_exchange(node.clone());
    let round = UsmRound { settings_index: 7, began: Millis(5) };
    let admission = engines.try_users(&snmp, round, addresses[0], &id, &users).await;
    assert!(admission.accepted.is_some());
    let already = format!("not tried: this engine ID has refused the user already: {WRONG}");
    let refusals = [UsmRejection::AtOtherAddress(already), UsmRejection::Denied(WRONG.to_owned())];
    assert_eq!(admission.refused, refusals.map(|why| ("meter".to_owned(), why)), "it is reported here, too");
    assert_eq!(engine.lock().unwrap().refused(), 1);
    let (zone, reason) = (String::new(), WRONG.to_owned());
    let told = EngineRefusal { zone, engine: id, user: 1, round_ms: 5, settings_index: 7, reason };
    assert_eq!(*node.0.lock().unwrap(), [told], "and neither what is known nor who is let in");
}
