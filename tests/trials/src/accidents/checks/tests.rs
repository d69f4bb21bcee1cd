//! Tests of the history checks: each must accept a clean history and reject a forged one.

use super::*;
use crate::accidents::history::{AcceptedLink, ExcludedAddresses, HistoryEvent, UpstreamReading};
use crate::accidents::switch::CapturedPacket;
use std::net::Ipv4Addr;

fn event(at: u64, node: &str, kind: HistoryEventKind) -> HistoryEvent {
    HistoryEvent { at: Duration::from_millis(at), node: node.to_owned(), kind }
}

fn status(applied: u64, claim: u64, holder: &str) -> HistoryEventKind {
    HistoryEventKind::Status { applied, claim, holder: holder.to_owned() }
}

fn unit(owner: &str, epoch: u64) -> HistoryEventKind {
    HistoryEventKind::Unit { unit: "u".to_owned(), owner: owner.to_owned(), epoch }
}

fn reading(id: &str) -> HistoryEventKind {
    HistoryEventKind::Reading { id: id.to_owned() }
}

fn stored(id: &str, seq: u64) -> UpstreamReading {
    UpstreamReading { id: id.to_owned(), seq, device: "d".to_owned(), at: Duration::from_secs(seq) }
}

fn packet(at: u64, port: usize) -> CapturedPacket {
    CapturedPacket { at: Duration::from_millis(at), port, to: Ipv4Addr::new(10, 76, 0, 17) }
}

fn clean_history() -> History {
    History {
        events: vec![
            event(1, "n1", status(5, 3, "n1")),
            event(2, "n2", status(4, 3, "n1")),
            event(3, "n1", unit("n1", 4)),
            event(4, "n2", unit("n1", 4)),
            event(5, "n1", unit("n2", 7)),
            event(6, "n1", reading("a")),
            event(7, "n2", reading("b")),
        ],
        upstream: vec![stored("a", 1), stored("b", 3)],
        links: vec![
            AcceptedLink { node: 1, epoch: 3 },
            AcceptedLink { node: 1, epoch: 3 },
            AcceptedLink { node: 2, epoch: 8 },
        ],
        requests: (0..10).map(|n| packet(n * 100, 0)).collect(),
        responses: (0..10).map(|n| packet(n * 100 + 20, 0)).collect(),
        excluded: Some(ExcludedAddresses {
            since: Duration::ZERO,
            addresses: vec![Ipv4Addr::new(10, 76, 0, 18)],
        }),
        rate: 10,
        ..History::default()
    }
}

type Forgery = fn(&mut History);

#[test]
#[ignore = "full tier"]
fn fault_history_checker_accepts_a_clean_history_and_rejects_each_forged_one() {
    all(&clean_history()).unwrap();

    let forgeries: [(&str, Forgery); 14] = [
        ("claim 3", |history| history.events.push(event(9, "n3", status(4, 3, "n2")))),
        ("under epoch 7", |history| history.events.push(event(9, "n3", unit("n3", 7)))),
        ("goes back", |history| history.events.push(event(9, "n1", status(4, 3, "n1")))),
        ("goes back", |history| history.events.push(event(9, "n1", unit("n1", 4)))),
        ("accepts", |history| history.links.push(AcceptedLink { node: 1, epoch: 3 })),
        ("accepts", |history| history.links.push(AcceptedLink { node: 1, epoch: 8 })),
        ("upstream twice", |history| history.upstream.push(stored("a", 4))),
        ("arrived after", |history| history.upstream.reverse()),
        ("is not upstream", |history| history.events.push(event(9, "n1", reading("c")))),
        ("ever showed", |history| history.upstream.push(stored("c", 9))),
        ("which is excluded", |history| {
            history.requests.push(CapturedPacket { to: Ipv4Addr::new(10, 76, 0, 18), ..packet(2_000, 0) });
        }),
        ("the limit is", |history| history.requests.extend((0..10).map(|n| packet(n * 100, 0)))),
        ("SET", |history| history.devices.sets = 1),
        ("neither requests", |history| history.devices.foreign = 1),
    ];

    for (expected_error, forge) in forgeries {
        let mut history = clean_history();
        forge(&mut history);
        let error = all(&history).unwrap_err().to_string();
        assert!(error.contains(expected_error), "{expected_error}: {error}");
    }
}

#[test]
#[ignore = "full tier"]
fn history_checker_allows_the_next_snmp_request_only_after_a_response_or_timeout() {
    let requests = vec![packet(0, 0), packet(10, 1), packet(100, 0)];
    let mut history = History { requests, responses: vec![packet(50, 0)], ..History::default() };
    assert_eq!(one_request_at_a_time(&history).unwrap(), 1);

    history.responses.clear();
    assert!(one_request_at_a_time(&history).unwrap_err().to_string().contains("unanswered request"));

    history.requests[2].at = Duration::from_millis(250);
    one_request_at_a_time(&history).unwrap();
}

#[test]
#[ignore = "full tier"]
fn history_checker_allows_an_early_retransmission_only_if_the_node_paused_before_the_request() {
    let check = |sent_at: u64, repeated_at: u64| {
        let to_other_device =
            |n: u8| CapturedPacket { to: Ipv4Addr::new(10, 76, 1, n), ..packet(1_000 + u64::from(n), 0) };
        let mut requests: Vec<_> = (0..10).map(to_other_device).collect();
        requests.extend([packet(sent_at, 0), packet(repeated_at, 0)]);
        one_request_at_a_time(&History { requests, ..History::default() })
    };

    check(1_060, 1_210).unwrap();

    let error = check(1_010, 1_160).unwrap_err().to_string();
    assert!(error.contains("within 155ms of an unanswered request"), "{error}");
}

#[test]
#[ignore = "full tier"]
fn history_checker_allows_exceeding_the_packet_rate_only_during_a_fault() {
    let mut history = clean_history();
    history.requests.extend((0..10).map(|n| packet(n * 100 + 50, 1)));
    // The bursts of two nodes explain at most 8 extra packets.
    history.requests.push(packet(500, 1));
    assert!(packet_rate_is_respected(&history).unwrap_err().to_string().contains("nothing broken"));

    let fault = |is_active| HistoryEventKind::Fault { description: "cut".to_owned(), is_active };
    history.events.insert(0, event(0, "n1", fault(true)));
    history.events.push(event(2_000, "n1", fault(false)));
    packet_rate_is_respected(&history).unwrap();

    history.requests.push(packet(60_000, 1));
    packet_rate_is_respected(&history).unwrap();
    assert_eq!(fault_free_periods(&history), [(Duration::from_secs(7), Duration::MAX)]);
}

fn database(applied: u64, log: &[(u64, &'static [u8])]) -> StoppedNodeDump {
    let log = log.iter().map(|(index, command)| (*index, Some(bytes::Bytes::from_static(command)))).collect();
    StoppedNodeDump { applied, tables: MemoryTables::default(), log }
}

#[test]
#[ignore = "full tier"]
fn replica_tables_are_compared_only_if_log_replay_brings_them_to_the_same_index() {
    let claim = Command {
        at_ms: 7,
        kind: Some(quire_proto::store::command::Kind::Claim(quire_proto::store::Claim {
            node: 1,
            ..quire_proto::store::Claim::default()
        })),
        ..Command::default()
    };

    let behind = database(1, &[(1, b"\xFF")]);
    let mut ahead = database(1, &[(1, b"\xFF"), (2, b"")]);
    ahead.log.insert(2, Some(claim.encode_to_vec().into()));
    let mut overlay = Overlay::new(&behind.tables);
    state::apply(&mut overlay, 2, &claim).unwrap();
    let writes: Vec<_> = overlay.into_writes().collect();
    assert!(!writes.is_empty());
    ahead.tables.commit(writes.into_iter());
    ahead.applied = 2;

    let compare = |a: &StoppedNodeDump, b: &StoppedNodeDump| {
        identical_tables_at_identical_index(&[("n1".to_owned(), a.clone()), ("n2".to_owned(), b.clone())])
    };
    assert_eq!(compare(&behind, &ahead).unwrap(), 2, "the missing entry is applied");

    let mut different = ahead.clone();
    different.tables = MemoryTables::default();
    assert!(compare(&behind, &different).unwrap_err().to_string().contains("other tables"));

    let mut rewritten = behind.clone();
    rewritten.log.insert(1, None);
    assert!(compare(&rewritten, &ahead).unwrap_err().to_string().contains("another entry at 1"));

    let compacted = StoppedNodeDump { log: BTreeMap::new(), ..ahead };
    assert_eq!(compare(&behind, &compacted).unwrap(), 1, "tables that the log cannot update are skipped");
}
