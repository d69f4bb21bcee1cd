//! Tests of scheduled reads that are cut short.

use super::*;

/// The device falls silent at its script's request, and answers again when the next read begins.
#[tokio::test(flavor = "multi_thread")]
async fn device_read_interrupted_during_its_profile_script_is_repeated() {
    let printer = MemoryResponder::parse(&format!(
        "1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.2435.2.3.9.1\n1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n\
         1.3.6.1.2.1.43.5.1.1.17.1|4|A1\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|1279\n\
         1.3.6.1.4.1.2435.1.0|2|1\n{BLOCK}|4x|000104000003daff\n"
    ));

    let mut net = SilentNetwork::new([127, 77, 150]);
    let settings = settings("127.77.150.0/28", net.port, "[http]\nports = []");
    let mut fixture = Fixture::new("127.77.150.0/28", &settings).await;
    spool_known_device(&fixture, &format!("127.77.150.1:{}", net.port), "", None).await;
    let reporter = fixture.start_reporter();
    fixture.wait_until("known and swept", is_swept).await;
    let before = fixture.device();
    fixture.start_collector(reporter).await;

    let mut outages = 0;
    let mut is_silent = false;
    let mut answer = |request: &SnmpRequest| {
        match request {
            SnmpRequest::Get(oids) if outages == 0 && oids.contains(&BLOCK.parse().unwrap()) => {
                outages = 1;
                is_silent = true;
            }
            SnmpRequest::Get(_) => {}
            SnmpRequest::GetNext(_) | SnmpRequest::GetBulk { .. } => is_silent = false,
        }
        (!is_silent).then(|| printer.answer(request))
    };

    let mut changes = fixture.cluster.changes();
    let metered = async {
        while fixture.device().metered_at_ms == before.metered_at_ms {
            changes.changed().await;
            let _ = changes.take();
        }
    };
    let socket = net.sockets.remove(&1).unwrap();
    let read = async {
        tokio::select! {
            () = metered => (),
            () = answer_at(socket, |datagram| serve(datagram, &mut answer)) => (),
        }
    };
    assert!(tokio::time::timeout(HANG_TIMEOUT, read).await.is_ok(), "{:?}", fixture.device());

    let device = fixture.device();
    let total = convert::decode(&device.reading).unwrap().counters.total;
    assert_eq!((total, outages, device.misses), (Some(986), 1, 0));
    fixture.shutdown().await;
}

/// The profile would take the total from a web server that is always busy.
#[tokio::test(flavor = "multi_thread")]
async fn device_whose_profile_script_keeps_stalling_is_read_with_supplies_but_no_counters() {
    let printer = MemoryResponder::parse(
        "1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.99999.1\n1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n\
         1.3.6.1.2.1.43.5.1.1.17.1|4|A1\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|1279\n\
         1.3.6.1.2.1.43.11.1.1.5.1.1|2|3\n1.3.6.1.2.1.43.11.1.1.6.1.1|4|Black Cartridge\n\
         1.3.6.1.2.1.43.11.1.1.8.1.1|2|100\n1.3.6.1.2.1.43.11.1.1.9.1.1|2|61\n",
    );

    let source = "//! name: mine\n//! version: 1\n//! match: object-id E.99999\n\
        try { meter(`total`, count(http_get(`/total`).body), `/total`); } catch {}";
    let listener = tokio::net::TcpListener::bind("127.77.151.1:0").await.unwrap();
    let http = format!("[http]\nports = [{}]", listener.local_addr().unwrap().port());
    let busy = axum::Router::new().fallback(async || axum::http::StatusCode::SERVICE_UNAVAILABLE);
    tokio::spawn(async move { axum::serve(listener, busy).await });

    let mut net = SilentNetwork::new([127, 77, 151]);
    let mut fixture = Fixture::new("127.77.151.0/28", &settings("127.77.151.0/28", net.port, &http)).await;
    spool_known_device(&fixture, &format!("127.77.151.1:{}", net.port), "", None).await;
    let reporter = fixture.start_reporter();
    fixture.wait_until("known and swept", is_swept).await;
    let before = fixture.device();

    let collector = fixture.new_collector(reporter).await;
    collector.work.context.scripts.set_overrides(vec![script::Profile::parse(source).unwrap()]);
    fixture.tasks.spawn(collector.run(fixture.stop.clone()));

    let mut changes = fixture.cluster.changes();
    let metered = async {
        while fixture.device().metered_at_ms == before.metered_at_ms {
            changes.changed().await;
            let _ = changes.take();
        }
    };
    let socket = net.sockets.remove(&1).unwrap();
    let read = async {
        tokio::select! {
            () = metered => (),
            () = answer_at(socket, |datagram| serve(datagram, |request| Some(printer.answer(request)))) => (),
        }
    };
    assert!(tokio::time::timeout(HANG_TIMEOUT, read).await.is_ok(), "{:?}", fixture.device());

    let reading = convert::decode(&fixture.device().reading).unwrap();
    assert_eq!((reading.counters.total, reading.supplies[0].level), (None, Some(61)));
    assert!(fixture.device().meters.is_empty());
    fixture.shutdown().await;
}
