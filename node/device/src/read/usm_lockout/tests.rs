//! Tests of the lockout guard: one engine at several addresses, which accepts or refuses users.

use std::net::Ipv4Addr;

use quire_snmp::sim::V3TestAgent;
use quire_snmp::{AuthProtocol, PrivProtocol, SnmpOptions, UsmConfig};
use tokio::net::UdpSocket;
use tokio::task::JoinSet;

use super::*;

const WRONG_PASSWORD: &str = "wrong authentication password";

fn user(name: &str, password: &str) -> Arc<Credential> {
    let auth = Some((AuthProtocol::Sha256, password));
    Arc::new(Credential::v3(UsmConfig { user: name, auth, ..UsmConfig::default() }).unwrap())
}

/// The rejection at other addresses of a user that the engine has refused at this address.
fn rejection_elsewhere(at: SocketAddr) -> UsmRejection {
    let ip = at.ip();
    UsmRejection::AtOtherAddress(format!(
        "not tried: {ip} shows the same engine ID and refuses the user: {WRONG_PASSWORD}"
    ))
}

/// Serves an engine at `count` addresses, for as long as the returned tasks live.
async fn serve(engine: &Arc<Mutex<V3TestAgent>>, count: u8) -> (Vec<SocketAddr>, JoinSet<()>) {
    let mut addresses = Vec::new();
    let mut serving = JoinSet::<()>::new();
    for host in 1..=count {
        let socket = UdpSocket::bind((Ipv4Addr::new(127, 0, 0, host), 0)).await.unwrap();
        addresses.push(socket.local_addr().unwrap());
        let engine = engine.clone();
        serving.spawn(async move {
            let mut datagram = [0; 2048];
            loop {
                let (length, from) = socket.recv_from(&mut datagram).await.unwrap();
                let answer = engine.lock().answer(&datagram[..length]);
                if let Some(answer) = answer {
                    socket.send_to(&answer, from).await.unwrap();
                }
            }
        });
    }
    (addresses, serving)
}

#[tokio::test]
async fn wrong_snmpv3_password_reaches_an_engine_once_per_round_across_all_its_addresses() {
    let users = [user("meter", "wrong password"), user("meter", "right password")];
    let engine = Arc::new(Mutex::new(V3TestAgent::reporting(&users[1])));
    let (addresses, _serving) = serve(&engine, 5).await;
    let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
    let guard = LockoutGuard::default();
    let id = Bytes::from_static(b"router");
    let denied = UsmRejection::Denied(WRONG_PASSWORD.to_owned());

    // Only one of five concurrent attempts is sent.
    let round = UsmRound::default();
    let attempts = addresses.iter().map(|address| guard.try_users(&snmp, round, *address, &id, &users[..1]));
    let mut refused = Vec::new();
    for outcome in futures::future::join_all(attempts).await {
        assert!(outcome.accepted.is_none());
        refused.extend(outcome.refused.into_iter().map(|(_, why)| why));
    }
    let tried = refused.iter().position(|why| *why == denied).unwrap();
    assert_eq!(refused.remove(tried), denied);
    assert_eq!(
        refused,
        vec![rejection_elsewhere(addresses[tried]); 4],
        "the others report the first one's refusal"
    );

    let again = guard.try_users(&snmp, round, addresses[tried], &id, &users[..1]).await;
    assert_eq!(again.refused, [("meter".to_owned(), denied.clone())], "the address's own refusal is cached");
    assert_eq!(engine.lock().refused(), 1);

    let next_round = UsmRound { began: Millis(1), ..round };
    let elsewhere = rejection_elsewhere(addresses[0]);
    for (address, why) in addresses.iter().zip([&denied].into_iter().chain([&elsewhere; 4])) {
        let outcome = guard.try_users(&snmp, next_round, *address, &id, &users).await;
        let (accepted, _) = outcome.accepted.unwrap();
        assert!(Arc::ptr_eq(&accepted, &users[1]), "a user accepted at one address is offered at all");
        assert_eq!(outcome.refused, [("meter".to_owned(), why.clone())]);
    }
    assert_eq!(engine.lock().refused(), 2, "a new round tries once more");
}

/// This covers devices that ship with the same engine ID, and an address at which the only datagram is lost.
#[tokio::test]
async fn snmpv3_timeout_or_unknown_user_does_not_block_the_user_at_other_addresses() {
    let meter = user("meter", "right password");
    let silent = V3TestAgent::new(&user("meter", "other password"));
    let without_user = V3TestAgent::reporting(&user("other", "right password"));
    let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
    let guard = LockoutGuard::default();
    let id = Bytes::from_static(b"clone");

    for (device, expected) in [
        (silent, Some("no answer to this user")),
        (without_user, Some("unknown user")),
        (V3TestAgent::reporting(&meter), None),
    ] {
        let (addresses, _serving) = serve(&Arc::new(Mutex::new(device)), 1).await;
        let result = guard.try_user(&snmp, UsmRound::default(), addresses[0], &id, 0, &meter).await;
        assert_eq!(result.err().map(|refused| refused.to_string()).as_deref(), expected);
    }
}

#[tokio::test]
async fn snmpv3_user_without_read_access_is_rejected_and_the_next_is_tried() {
    let auth = Some((AuthProtocol::Sha256, "right password"));
    let users = [None, Some((PrivProtocol::Aes128, "privacy password"))].map(|privacy| {
        Arc::new(Credential::v3(UsmConfig { user: "meter", auth, privacy, ..UsmConfig::default() }).unwrap())
    });
    let (addresses, _serving) =
        serve(&Arc::new(Mutex::new(V3TestAgent::denying_without_privacy(&users[1]))), 1).await;
    let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
    let guard = LockoutGuard::default();
    let id = Bytes::from_static(b"router");

    // The second time, the guard already knows that both users authenticate.
    for _ in 0..2 {
        let outcome = guard.try_users(&snmp, UsmRound::default(), addresses[0], &id, &users).await;
        assert!(Arc::ptr_eq(&outcome.accepted.unwrap().0, &users[1]));
        let reason = UsmRejection::Denied("access denied, ask with privacy".to_owned());
        assert_eq!(outcome.refused, [("meter".to_owned(), reason)]);
    }
}

/// Simulates another node, at which the engine has refused the first user.
#[derive(Default)]
struct FakeExchange(Mutex<Vec<EngineRefusal>>);

impl RefusalExchange for FakeExchange {
    fn known_refusal(&self, sought: EngineRefusal) -> Option<String> {
        (sought.user == 0).then(|| WRONG_PASSWORD.to_owned())
    }

    fn publish(&self, refusal: EngineRefusal) {
        self.0.lock().push(refusal);
    }
}

#[tokio::test]
async fn snmpv3_refusal_from_another_node_is_honoured_and_a_new_one_is_published() {
    let users =
        ["wrong password", "another wrong one", "right password"].map(|password| user("meter", password));
    let engine = Arc::new(Mutex::new(V3TestAgent::reporting(&users[2])));
    let (addresses, _serving) = serve(&engine, 1).await;
    let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
    let exchange = Arc::new(FakeExchange::default());
    let id = Bytes::from_static(b"router");
    let guard = LockoutGuard::with_exchange(exchange.clone());
    let round = UsmRound { settings_index: 7, began: Millis(5) };

    let outcome = guard.try_users(&snmp, round, addresses[0], &id, &users).await;

    assert!(outcome.accepted.is_some());
    let already = format!("not tried: this engine ID has refused the user already: {WRONG_PASSWORD}");
    let refusals = [UsmRejection::AtOtherAddress(already), UsmRejection::Denied(WRONG_PASSWORD.to_owned())];
    assert_eq!(outcome.refused, refusals.map(|why| ("meter".to_owned(), why)), "it is reported here, too");
    assert_eq!(engine.lock().refused(), 1);

    let published = EngineRefusal {
        zone: String::new(),
        engine: id,
        user: 1,
        round_ms: 5,
        settings_index: 7,
        reason: WRONG_PASSWORD.to_owned(),
    };
    assert_eq!(*exchange.0.lock(), [published], "only the new refusal is published");
}
