//! Tests of the measured and reported paths to segments.

use quire_proto::oid::Oid;
use quire_snmp::sim::serve;
use quire_snmp::{SnmpOptions, SnmpRequest, SnmpResponse, SnmpValue, VarBind};

use super::*;

#[test]
fn loopback_is_zero_hops_away_and_routed_unless_its_link_is_down() {
    let links = routes::links();
    assert_eq!(topology::hops_from_links(&links, "127.2.0.0/16".parse().unwrap()), Some(0), "{links:?}");

    let net = "127.2.0.0/16".parse().unwrap();
    assert!(routes::is_routed(net, &[]));
    assert!(!routes::is_routed(net, &["127.0.0.1".parse().unwrap()]), "over a dead link");
}

#[test]
fn segment_without_a_route_is_unreachable_whatever_was_measured() {
    let own: IpNet = "10.1.0.0/24".parse().unwrap();
    let far: IpNet = "10.2.0.0/24".parse().unwrap();
    let targets =
        TargetSegments { router_hops: [(own, None), (far, None)].into(), ..TargetSegments::default() };
    let distances: Distances = [(far, (Some(2), clock::monotonic()))].into();
    let reported = ReportedPaths::from([(own.to_string(), Reach { hops: Some(0), ..Reach::default() })]);
    let paths = |links: &[IpNet], has_route: bool| -> Vec<(Option<u32>, bool)> {
        let reaches = current_paths(&targets, links, links, &distances, &reported, |_| has_route);
        reaches.into_iter().map(|reach| (reach.hops, reach.reachable)).collect()
    };

    assert_eq!(paths(&[own], true), [(Some(0), true), (Some(2), true)]);
    assert_eq!(paths(&[], false), [(None, false), (Some(2), false)]);
}

#[test]
fn segment_around_an_own_link_reports_that_link_and_whether_the_rest_is_reachable() {
    let wide: IpNet = "10.1.0.0/16".parse().unwrap();
    let own: IpNet = "10.1.0.0/24".parse().unwrap();
    let links: [IpNet; 2] = [own, "10.1.200.0/24".parse().unwrap()];
    let targets = TargetSegments { router_hops: [(wide, None)].into(), ..TargetSegments::default() };
    let reported = ReportedPaths::from([(wide.to_string(), Reach { hops: Some(3), ..Reach::default() })]);
    let is_on_link = |to: IpNet| own.contains(&to.addr());

    let path = current_paths(&targets, &links, &[own], &Distances::new(), &reported, is_on_link).remove(0);

    assert_eq!((path.hops, path.reachable, path.links), (None, false, vec![own.to_string()]));
}

#[test]
fn segment_hop_count_stays_until_a_measurement_or_a_router_gives_another() {
    let far: IpNet = "10.2.0.0/24".parse().unwrap();
    let reported = ReportedPaths::from([(far.to_string(), Reach { hops: Some(3), ..Reach::default() })]);
    let hops = |from_routers: Option<u32>, measured: &[Option<u32>]| {
        let targets =
            TargetSegments { router_hops: [(far, from_routers)].into(), ..TargetSegments::default() };
        let distances: Distances = measured.iter().map(|hops| (far, (*hops, clock::monotonic()))).collect();
        current_paths(&targets, &[], &[], &distances, &reported, |_| true)[0].hops
    };

    assert_eq!(hops(None, &[]), Some(3), "after a restart");
    assert_eq!(hops(None, &[None]), Some(3), "nobody answers now");
    assert_eq!(hops(None, &[Some(2)]), Some(2));
    assert_eq!(hops(Some(1), &[Some(2)]), Some(1), "routers know it");
}

#[tokio::test]
async fn hop_count_comes_from_snmp_answers_when_traceroute_gives_none() {
    let device = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let at = device.local_addr().unwrap();
    let answering = async {
        let nothing = |oid: &Oid| VarBind { oid: oid.clone(), value: SnmpValue::NoSuchObject };
        let answer = |request: &SnmpRequest| match request {
            SnmpRequest::Get(oids) => {
                Some(SnmpResponse { varbinds: oids.iter().map(nothing).collect(), ..SnmpResponse::default() })
            }
            SnmpRequest::GetNext(_) | SnmpRequest::GetBulk { .. } => None,
        };
        let mut datagram = [0; 2048];
        loop {
            let (length, from) = device.recv_from(&mut datagram).await.unwrap();
            if let Some(answer) = serve(&datagram[..length], answer) {
                device.send_to(&answer, from).await.unwrap();
            }
        }
    };

    let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
    let public = Arc::new(quire_snmp::Credential::v2c("public").unwrap());
    let measurement = DistanceMeasurement {
        by_datagrams: Box::pin(async { Ok(None) }),
        devices: vec![at],
        to_probe: vec![(at, public)],
        snmp,
    };

    tokio::select! {
        hops = measurement.run() => {
            assert_eq!(hops, Some(0));
        }
        () = answering => (),
    }
}

#[test]
fn time_a_segment_fell_silent_is_kept_across_other_path_changes_and_a_restart() {
    let path = |hops, measured_at_ms| Reach { hops, measured_at_ms, ..Reach::default() };
    let silence_of = |path: &Reach| (path.silent, path.turned_ms);
    let silent_segments = BTreeSet::from([String::new()]);

    let first = with_silence(path(None, 7), None, None);
    let silent = with_silence(path(None, 8), Some(&first), Some(&silent_segments));
    assert_eq!((silence_of(&first), silence_of(&silent)), ((false, 7), (true, 8)));

    assert_eq!(silence_of(&with_silence(path(Some(2), 9), Some(&silent), None)), (true, 8));
    assert_eq!(
        silence_of(&with_silence(path(Some(2), 9), Some(&silent), Some(&BTreeSet::new()))),
        (false, 9)
    );
}

#[test]
fn hop_count_of_every_segment_is_measured_even_when_the_first_are_due_again() {
    /// Long enough that the first segment is due again well before the last is measured.
    const EACH: Duration = Duration::from_secs(10);
    let net = |n: u32| IpNet::new(Ipv4Addr::from(0x0a00_0000 + (n << 8)).into(), 24).unwrap();
    let segments: Vec<IpNet> = (0..1_000).map(net).collect();

    let mut distances = Distances::new();
    let mut now = clock::monotonic();
    for _ in &segments {
        distances.insert(due_segments(&segments, &distances, now)[0], (None, now));
        now += EACH;
    }

    assert_eq!(distances.len(), segments.len());
}

#[test]
fn hop_count_probe_goes_to_a_device_once_an_hour_even_for_several_segments() {
    let at = |host: u8| SocketAddr::from(([10, 2, 0, host], 161));
    let mut recent = RecentProbes::new();
    let start = clock::monotonic();
    let mut probed = |hosts: &[u8], minutes: u64| {
        let devices: Vec<SocketAddr> = hosts.iter().map(|host| at(*host)).collect();
        take_unprobed(&mut recent, &devices, start + Duration::from_secs(60 * minutes))
    };

    assert_eq!(probed(&[1, 2], 0), [at(1), at(2)]);
    assert_eq!(probed(&[2, 3], 5), [at(3)]);
    assert_eq!(probed(&[1, 2, 3], 60), [at(1), at(2)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn reachability_monitor_skips_segments_of_other_zones() {
    let dir = tempfile::TempDir::new().unwrap();
    let cluster = quire_cluster::test_support::init(&dir, "n1").await;
    let text = r#"[discovery]
            segments = ["10.1.0.0/24", { prefix = "10.2.0.0/24", zone = "hq" }, { prefix = "10.3.0.0/24", zone = "other" }]"#;

    let host: Host = Arc::new(cluster.clone());
    let targets = TargetSegments::load(&host, &Settings::parse(text).unwrap()).unwrap();

    assert!(
        targets.router_hops.keys().map(IpNet::to_string).eq(["10.1.0.0/24", "10.2.0.0/24"]),
        "{:?}",
        targets.router_hops
    );
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_the_reachability_monitor_cancels_its_hop_count_measurement() {
    let dir = tempfile::TempDir::new().unwrap();
    let cluster = quire_cluster::test_support::init(&dir, "n1").await;
    let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
    let monitor = ReachMonitor::new(Arc::new(cluster.clone()), snmp);
    let stop_measuring = monitor.stop_measuring.clone();
    let stop = CancellationToken::new();

    stop.cancel();
    monitor.run(stop).await.unwrap();

    assert!(stop_measuring.is_cancelled());
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rtt_and_loss_stats_do_not_count_as_reported_when_their_commit_fails() {
    let dir = tempfile::TempDir::new().unwrap();
    let cluster = quire_cluster::test_support::init(&dir, "n1").await;
    let text = "[discovery]\nsegments = [\"10.2.0.0/24\"]\n";
    let settings = Kind::PutSettings(cluster.seal_settings(text, "test").unwrap().0);
    cluster.propose(settings, Duration::from_secs(20)).await.unwrap();
    let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
    let mut monitor = ReachMonitor::new(Arc::new(cluster.clone()), snmp);

    // Nothing is committed any more; the tables can still be read.
    cluster.shutdown().await;
    monitor.report().await.unwrap();

    assert_eq!(monitor.stats_reported_at, None);
}
