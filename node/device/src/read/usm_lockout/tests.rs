//! One engine at several addresses, and users that it lets in or not.

use std::net::Ipv4Addr;

use quire_snmp::sim::Mute;
use quire_snmp::{AuthProtocol, Options, PrivProtocol, V3};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

use super::*;

const WRONG: &str = "wrong authentication password";

fn user(name: &str, password: &str) -> Arc<Credential> {
    let auth = Some((AuthProtocol::Sha256, password));
    Arc::new(Credential::v3(V3 { user: name, auth, ..V3::default() }).unwrap())
}

/// Why a user is not tried that the engine has refused at this address.
fn elsewhere(at: SocketAddr) -> Refused {
    let ip = at.ip();
    Refused::Elsewhere(format!("not tried: {ip} shows the same engine ID and refuses the user: {WRONG}"))
}

/// Lets an engine answer at so many addresses, as long as the tasks live.
async fn serve(engine: &Arc<Mutex<Mute>>, count: u8) -> (Vec<SocketAddr>, JoinSet<()>) {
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
    let engine = Arc::new(Mutex::new(Mute::frank(&users[1])));
    let (addresses, _serving) = serve(&engine, 5).await;
    let snmp = Snmp::bind(Options::default()).await.unwrap();
    let (engines, id) = (Engines::default(), Bytes::from_static(b"router"));
    let here = Refused::Known(WRONG.to_owned());
    let round = Round::default();
    let all = addresses.iter().map(|address| engines.admit(&snmp, round, *address, &id, &users[..1]));
    let mut refused = Vec::new();
    for admission in futures::future::join_all(all).await {
        assert!(admission.right.is_none());
        refused.extend(admission.refused.into_iter().map(|(_, why)| why));
    }
    let asked = refused.iter().position(|why| *why == here).unwrap();
    assert_eq!(refused.remove(asked), here);
    assert_eq!(refused, vec![elsewhere(addresses[asked]); 4], "each is told what the first one said");
    let again = engines.admit(&snmp, round, addresses[asked], &id, &users[..1]).await;
    assert_eq!(again.refused, [("meter".to_owned(), here.clone())], "its own word");
    assert_eq!(engine.lock().unwrap().refused(), 1);
    let next = Round { began: Millis(1), ..round };
    let elsewhere = elsewhere(addresses[0]);
    for (address, why) in addresses.iter().zip([&here].into_iter().chain([&elsewhere; 4])) {
        let admission = engines.admit(&snmp, next, *address, &id, &users).await;
        let (right, _) = admission.right.unwrap();
        assert!(Arc::ptr_eq(&right, &users[1]), "who is let in at one address is offered at all");
        assert_eq!(admission.refused, [("meter".to_owned(), why.clone())]);
    }
    assert_eq!(engine.lock().unwrap().refused(), 2, "a new round tries once more");
}

/// Devices that left the factory with one engine ID, or one of whose addresses loses the only datagram.
#[tokio::test]
async fn silence_and_an_unknown_user_say_nothing_of_other_addresses() {
    let meter = user("meter", "right password");
    let silent = Mute::new(&user("meter", "other password"));
    let ignorant = Mute::frank(&user("other", "right password"));
    let snmp = Snmp::bind(Options::default()).await.unwrap();
    let (engines, id) = (Engines::default(), Bytes::from_static(b"clone"));
    for (device, wanted) in [
        (silent, Some("no answer to this user")),
        (ignorant, Some("unknown user")),
        (Mute::frank(&meter), None),
    ] {
        let (addresses, _serving) = serve(&Arc::new(Mutex::new(device)), 1).await;
        let at = (addresses[0], &id);
        let came = engines.try_user(&snmp, Round::default(), at, (0, &meter)).await;
        assert_eq!(came.err().map(|refused| refused.to_string()).as_deref(), wanted);
    }
}

#[tokio::test]
async fn whom_an_engine_tells_nothing_is_refused_and_the_next_one_is_tried() {
    let auth = Some((AuthProtocol::Sha256, "right password"));
    let users = [None, Some((PrivProtocol::Aes128, "privacy password"))].map(|privacy| {
        Arc::new(Credential::v3(V3 { user: "meter", auth, privacy, ..V3::default() }).unwrap())
    });
    let (addresses, _serving) = serve(&Arc::new(Mutex::new(Mute::discreet(&users[1]))), 1).await;
    let snmp = Snmp::bind(Options::default()).await.unwrap();
    let (engines, id) = (Engines::default(), Bytes::from_static(b"router"));
    // The second time it is known that both are let in.
    for _ in 0..2 {
        let admission = engines.admit(&snmp, Round::default(), addresses[0], &id, &users).await;
        assert!(Arc::ptr_eq(&admission.right.unwrap().0, &users[1]));
        let reason = Refused::Known("access denied, ask with privacy".to_owned());
        assert_eq!(admission.refused, [("meter".to_owned(), reason)]);
    }
}

/// Another node, which the engine has refused the first user.
#[derive(Default)]
struct Node(Mutex<Vec<EngineRefusal>>);

impl Others for Node {
    fn reason(&self, sought: EngineRefusal) -> Option<String> {
        (sought.user == 0).then(|| WRONG.to_owned())
    }

    fn tell(&self, refusal: EngineRefusal) {
        self.0.lock().unwrap().push(refusal);
    }
}

#[tokio::test]
async fn whom_another_node_was_refused_is_left_out_and_told_of() {
    let users =
        ["wrong password", "another wrong one", "right password"].map(|password| user("meter", password));
    let engine = Arc::new(Mutex::new(Mute::frank(&users[2])));
    let (addresses, _serving) = serve(&engine, 1).await;
    let snmp = Snmp::bind(Options::default()).await.unwrap();
    let (node, id) = (Arc::new(Node::default()), Bytes::from_static(b"router"));
    let engines = Engines::among(node.clone());
    let round = Round { settings_index: 7, began: Millis(5) };
    let admission = engines.admit(&snmp, round, addresses[0], &id, &users).await;
    assert!(admission.right.is_some());
    let already = format!("not tried: this engine ID has refused the user already: {WRONG}");
    let refusals = [Refused::Elsewhere(already), Refused::Known(WRONG.to_owned())];
    assert_eq!(admission.refused, refusals.map(|why| ("meter".to_owned(), why)), "it is reported here, too");
    assert_eq!(engine.lock().unwrap().refused(), 1);
    let (zone, reason) = (String::new(), WRONG.to_owned());
    let told = EngineRefusal { zone, engine: id, user: 1, round_ms: 5, settings_index: 7, reason };
    assert_eq!(*node.0.lock().unwrap(), [told], "and neither what is known nor who is let in");
}
