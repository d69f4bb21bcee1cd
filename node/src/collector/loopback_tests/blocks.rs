//! Tests of the search of a block.

use quire_coordinator::network::block::OctetSet;
use quire_coordinator::store::ranges;
use quire_proto::store::{Ask, BlockGrant, ask};

use super::*;

const NETWORK: &str = "127.76.0.0/15";
const BLOCK: &str = "127.77.40.0/23";
const PRINTER: &str = "1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.43.5.1.1.17.1|4|A1\n\
                       1.3.6.1.2.1.43.10.2.1.4.1.1|65|900\n";

/// Replaces the fixture's unit by a block.
async fn grant_block(fixture: &mut Fixture, prefix: &str) {
    let mut searched = OctetSet::default();
    searched.insert_touched(prefix.parse().unwrap());

    let block = UnitId::new("any", prefix.parse().unwrap());
    let grant = Grant {
        unit: block.to_string(),
        node: 1,
        zone: "any".into(),
        prefix: prefix.into(),
        segment: NETWORK.into(),
        block: Some(BlockGrant { ranges: searched.encode(), ..BlockGrant::default() }),
        ..Grant::default()
    };
    let claim = rows::meta(&fixture.cluster.view()).unwrap().claim_epoch;
    let drop_units = vec![std::mem::replace(&mut fixture.unit, block).to_string()];
    fixture.propose(Kind::Plan(Plan { claim, grants: vec![grant], drop_units })).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn search_of_a_block_reads_its_printer_and_sends_each_address_the_packets_of_a_sweep() {
    let mut net = SilentNetwork::new([127, 77, 41]);
    let printer = MemoryResponder::parse(PRINTER);
    let socket = net.sockets.remove(&7).unwrap();
    let more = "rate = 20000\nexclude = [\"127.77.41.14\"]\n[metering]\nevery = \"1m\"";

    let mut fixture = Fixture::new("127.77.42.0/28", &settings(NETWORK, net.port, more)).await;
    grant_block(&mut fixture, BLOCK).await;
    let reporter = fixture.start_reporter();
    fixture.start_collector(reporter).await;

    let swept = async {
        fixture.wait_until("the block is swept", is_swept).await;
        fixture.unit = "any:127.77.41.0/24".parse().unwrap();
        fixture.wait_until("the printer's range is swept", is_swept).await;
    };
    tokio::select! {
        () = swept => {}
        () = answer_at(socket, |datagram| serve(datagram, |request| Some(printer.answer(request)))) => unreachable!(),
    }
    assert_eq!(fixture.device().address, format!("127.77.41.7:{}", net.port));

    let credentials = credentials::numbered(
        &fixture.cluster.settings().unwrap().unwrap(),
        &rows::meta(&fixture.cluster.view()).unwrap(),
    )
    .0;
    let per_address = quire_snmp::Sweep::packets_when_silent(&credentials, &SnmpOptions::default()) as usize;
    assert_eq!(net.packets(), [vec![per_address; 12], vec![0]].concat());

    let empty = "any:127.77.40.0/24".parse().unwrap();
    assert_eq!(rows::unit(&fixture.cluster.view(), &empty).unwrap(), None);
    assert!(is_swept(&ranges::unit(&fixture.cluster.view(), &empty).unwrap().unwrap()));
    fixture.shutdown().await;
}

/// Searches a /16 block, and waits for a printer that loses the packet with this number. The block must still be in its first pass.
async fn read_during_search(third: u8, host: u8, lost_packet: u32, is_requested: bool) {
    let mut net = SilentNetwork::new([127, 76, third]);
    let socket = net.sockets.remove(&host).unwrap();
    let mut fixture = Fixture::new("127.77.42.0/28", &settings(NETWORK, net.port, "ping = false")).await;
    grant_block(&mut fixture, "127.76.0.0/16").await;

    let range: UnitId = format!("any:127.76.{third}.0/24").parse().unwrap();
    let reporter = fixture.start_reporter();
    fixture.start_collector(reporter).await;
    fixture.wait_until("the search has begun", |row| row.sweep.is_some()).await;
    if is_requested {
        let what = Some(ask::What::SweepSegment(range.to_string()));
        fixture.propose(Kind::Ask(Ask { by: "op".into(), what })).await;
    }

    let printer = MemoryResponder::parse(PRINTER);
    let mut packets = 0;
    let answer = |datagram: &[u8]| {
        packets += 1;
        serve(datagram, |request| Some(printer.answer(request))).filter(|_| packets != lost_packet)
    };
    let is_read = |_: &UnitRow| rows::meta(&fixture.cluster.view()).unwrap().devices == 1;
    tokio::select! {
        () = fixture.wait_until("the printer is read", is_read) => {}
        () = answer_at(socket, answer) => unreachable!(),
    }

    assert!(!fixture.unit_row().sweep.unwrap().passes.unwrap().first_done);
    fixture.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn address_that_answered_a_blocks_search_is_probed_again_with_retries() {
    read_during_search(1, 1, 2, false).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn requested_range_gets_its_second_pass_during_a_blocks_search() {
    read_during_search(201, 7, 1, true).await;
}
