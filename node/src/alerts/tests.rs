//! Tests of alert delivery from a one-node cluster.
//!
//! They use a webhook that refuses requests before it accepts them, and a mail relay that never answers. The
//! file also provides a TLS server with an untrusted certificate for the webhook and mail tests.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use axum::routing::post;
use quire_cluster::test_support::init;
use quire_coordinator::store::tables::TableReadExt as _;
use quire_proto::store::{AlertRow, Claim};
use rustls_pki_types::PrivatePkcs8KeyDer;
use tokio::net::TcpListener;

use super::*;

/// The idempotency keys that a webhook received, in order.
type IdempotencyKeys = Arc<Mutex<Vec<String>>>;

/// Starts a webhook that refuses the first `refusals` requests.
async fn start_webhook(refusals: usize) -> (SocketAddr, IdempotencyKeys) {
    let keys = IdempotencyKeys::default();
    let received = Arc::clone(&keys);
    let handler = move |headers: HeaderMap| async move {
        let mut keys = received.lock().unwrap();
        keys.push(headers.get("idempotency-key").unwrap().to_str().unwrap().to_owned());
        if keys.len() > refusals { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE }
    };

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move { axum::serve(listener, Router::new().route("/secret", post(handler))).await });
    (address, keys)
}

/// Replaces the settings with one alert rule that notifies the webhook at `address`.
async fn put_rule(cluster: &Cluster, address: SocketAddr, name: &str, when: &str) {
    let text = format!(
        "[[alert]]\nname = \"{name}\"\nwhen = '{when}'\nnotify = [\"webhook:http://{address}/secret\"]\n"
    );
    let (settings, _) = cluster.seal_settings(&text, "test").unwrap();
    assert!(!settings.toml.contains("secret\""), "{}", settings.toml);
    cluster.propose(Kind::PutSettings(settings), Duration::from_secs(20)).await.unwrap();
}

async fn commit_claim(cluster: &Cluster) -> Epoch {
    let claim = Claim { node: cluster.me().id.0, ..Claim::default() };
    let outcome = cluster.propose(Kind::Claim(claim), Duration::from_secs(20)).await.unwrap();
    match outcome.result {
        Some(Answer::Epoch(epoch)) => Epoch(epoch),
        other => panic!("{other:?}"),
    }
}

/// Waits until the only alert of a rule is in this state and its webhook has been notified.
async fn wait_delivered(cluster: &Cluster, rule: &str, open: bool) -> AlertRow {
    let poll = async {
        loop {
            let mut rows: Vec<AlertRow> = cluster.view().all(Table::Alerts, &[]).unwrap();
            rows.retain(|row| row.rule == rule);
            let is_delivered =
                |row: &&AlertRow| row.open == open && row.deliveries.iter().any(|d| d.serial == row.serial);
            if let Some(row) = rows.iter().find(is_delivered) {
                assert_eq!(rows.len(), 1);
                return row.clone();
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), poll).await.expect("delivered within a minute")
}

#[tokio::test(flavor = "multi_thread")]
async fn no_leader_alert_is_sent_after_five_minutes_and_cleared_once_across_a_restart() {
    use no_leader::LeaderState::{MissingFor, Working};
    use no_leader::NoLeaderAlert;
    use quire_proto::id::Millis;

    quire_proto::tls::install_provider();
    let dir = tempfile::tempdir().unwrap();
    let cluster = init(&dir, "n1").await;
    let (address, keys) = start_webhook(1).await;
    put_rule(&cluster, address, "any rule", "cluster.pending > 5").await;
    let sent = || keys.lock().unwrap().iter().map(|key| key.replace("no-leader-1-", "")).collect::<Vec<_>>();

    let mut alert = NoLeaderAlert::open(cluster.clone(), dir.path());
    alert.step(MissingFor(299_000), Millis(1_000)).await;
    assert!(sent().is_empty());

    for now in [2_000, 10_000, 20_000] {
        alert.step(MissingFor(300_000), Millis(now)).await;
    }
    assert_eq!(sent(), ["2000-1", "2000-1"], "the first request was refused");

    let mut restarted = NoLeaderAlert::open(cluster.clone(), dir.path());
    for state in [MissingFor(0), MissingFor(300_000), Working, Working] {
        restarted.step(state, Millis(400_000)).await;
    }
    assert_eq!(sent(), ["2000-1", "2000-1", "2000-2"]);
    assert!(!dir.path().join("no-leader.json").exists());

    cluster.health().set_problem(quire_coordinator::health::ProblemKind::Waiting, Some("choose a state"));
    restarted.step(MissingFor(30_000), Millis(500_000)).await;
    assert_eq!(sent()[3..], ["500000-1"], "a node that waits for an operator alerts sooner");
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_alert_webhook_is_retried_with_the_same_id_and_an_accepted_one_is_not() {
    quire_proto::tls::install_provider();
    let dir = tempfile::TempDir::new().unwrap();
    let cluster = init(&dir, "n1").await;
    let (address, keys) = start_webhook(1).await;
    put_rule(&cluster, address, "link", "cluster.upstream == \"disabled\"").await;
    let (held, claims) = watch::channel(Some(commit_claim(&cluster).await));
    let stop = CancellationToken::new();
    let evaluator = tokio::spawn(run_evaluator(cluster.clone(), claims.clone(), stop.clone()));
    let notifier = tokio::spawn(run_notifier(cluster.clone(), String::new(), claims, stop.clone()));

    let raised = wait_delivered(&cluster, "link", true).await;
    assert_eq!(
        *keys.lock().unwrap(),
        [format!("{}-{}", raised.id, raised.serial), format!("{}-{}", raised.id, raised.serial)]
    );
    assert!(!raised.deliveries[0].target.contains("secret"), "{raised:?}");

    // A new claim sends nothing more, until the rule's condition stops holding.
    held.send_replace(Some(commit_claim(&cluster).await));
    put_rule(&cluster, address, "link", "cluster.upstream == \"connected\"").await;
    let cleared = wait_delivered(&cluster, "link", false).await;
    assert_eq!(cleared.id, raised.id);
    let keys = keys.lock().unwrap().clone();
    assert_eq!(keys[2..], [format!("{}-{}", cleared.id, cleared.serial)]);

    // A renamed rule is a new rule. The targets of the old rule's alert are still notified that it has cleared.
    put_rule(&cluster, address, "before", "cluster.upstream == \"disabled\"").await;
    let raised = wait_delivered(&cluster, "before", true).await;
    put_rule(&cluster, address, "after", "cluster.upstream == \"disabled\"").await;
    assert_eq!(wait_delivered(&cluster, "before", false).await.id, raised.id);

    stop.cancel();
    evaluator.await.unwrap().unwrap();
    notifier.await.unwrap().unwrap();
    cluster.shutdown().await;
}

#[test]
fn many_low_cartridges_are_one_short_paragraph_below_the_lost_meters() {
    let alert = |rule: &str| {
        notifier::OutgoingAlert::plain(AlertRow { rule: rule.into(), open: true, ..AlertRow::default() })
    };
    let alerts = Vec::from_iter(["low toner"; 426].into_iter().chain(["meters lost"; 3]).map(alert));

    let text = mail::text(&alerts);

    assert!(text.starts_with("open: meters lost") && text.lines().count() < 50, "{text}");
    assert!(text.contains("426 open: low toner (info)") && text.contains("and 406 more"), "{text}");
    assert_eq!(mail::subject("hq", &alerts), "[Quire hq] 429 open: meters lost, low toner");
}

#[tokio::test(flavor = "multi_thread")]
async fn next_leader_ends_a_snooze_and_only_a_recipients_webhook_gets_its_alerts_in_one_request() {
    quire_proto::tls::install_provider();
    let dir = tempfile::TempDir::new().unwrap();
    let cluster = init(&dir, "n1").await;
    let (old, single_keys) = start_webhook(0).await;
    let (new, grouped_keys) = start_webhook(0).await;
    let mut text = format!(
        "[[recipient]]\nname = 'New'\nseverity = 'warning'\nnotify = ['webhook:http://{new}/secret']\n"
    );
    for name in ["a", "b", "c"] {
        text += &format!(
            "[[alert]]\nname = '{name}'\nwhen = 'cluster.upstream == \"disabled\"'\nnotify = ['webhook:http://{old}/secret']\n"
        );
    }
    cluster.put_settings(&text, "test", "", Duration::from_secs(20)).await.unwrap();
    commit_claim(&cluster).await;
    let all = quire_proto::store::AlertSnooze { until_ms: clock::now().0 + 1_000, ..Default::default() };
    cluster.propose(Kind::Snooze(all), Duration::from_secs(20)).await.unwrap();

    let (_held, claims) = watch::channel(Some(commit_claim(&cluster).await));
    let stop = CancellationToken::new();
    let evaluator = tokio::spawn(run_evaluator(cluster.clone(), claims.clone(), stop.clone()));
    let notifier = tokio::spawn(run_notifier(cluster.clone(), String::new(), claims, stop.clone()));

    let counts = || [&single_keys, &grouped_keys].map(|keys| keys.lock().unwrap().len());
    let delivered = async {
        while counts().contains(&0) || counts()[0] < 3 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), delivered).await.unwrap();
    assert_eq!(counts(), [3, 1]);
    assert_eq!(snooze::list(&cluster.view()).unwrap(), []);

    stop.cancel();
    evaluator.await.unwrap().unwrap();
    notifier.await.unwrap().unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_mail_relay_does_not_delay_webhooks() {
    quire_proto::tls::install_provider();
    let dir = tempfile::TempDir::new().unwrap();
    let cluster = init(&dir, "n1").await;
    let (hook, _) = start_webhook(0).await;
    let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mail =
        format!("[mail]\nrelay = \"smtp://{}\"\nfrom = \"a@example.org\"\n", relay.local_addr().unwrap());

    let rule = |name: &str, target: &str| {
        format!(
            "[[alert]]\nname = \"{name}\"\nwhen = 'cluster.upstream == \"disabled\"'\nnotify = [\"{target}\"]\n"
        )
    };
    // More mailboxes than are served concurrently.
    let mailboxes: Vec<String> = (0..16).map(|n| format!("mailto:it{n}@example.org")).collect();
    let mailed = rule("mailed", &mailboxes.join("\", \""));
    let put = async |text: String| cluster.put_settings(&text, "test", "", Duration::from_secs(20)).await;
    put([mailed.as_str(), &mail].concat()).await.unwrap();

    let (_held, claims) = watch::channel(Some(commit_claim(&cluster).await));
    let stop = CancellationToken::new();
    let evaluator = tokio::spawn(run_evaluator(cluster.clone(), claims.clone(), stop.clone()));
    let notifier = tokio::spawn(run_notifier(cluster.clone(), String::new(), claims, stop.clone()));

    let _connection = relay.accept().await.unwrap();
    put([mailed, rule("hooked", &format!("webhook:http://{hook}/secret")), mail].concat()).await.unwrap();
    wait_delivered(&cluster, "hooked", true).await;

    stop.cancel();
    evaluator.await.unwrap().unwrap();
    notifier.await.unwrap().unwrap();
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn test_message_reports_the_result_of_each_target_without_its_secret() {
    quire_proto::tls::install_provider();
    let dir = tempfile::TempDir::new().unwrap();
    let cluster = init(&dir, "n1").await;
    let (hook, keys) = start_webhook(1).await;
    let send = || send_test_message(cluster.clone(), String::new());
    assert!(send().await.unwrap_err().starts_with("nobody to notify"));

    let text = format!("[alerts]\nnotify = ['webhook:http://{hook}/secret']\n");
    cluster.put_settings(&text, "test", "", Duration::from_secs(20)).await.unwrap();
    let refused = send().await.unwrap_err();
    assert!(refused.contains(": 503") && !refused.contains("secret"), "{refused}");
    assert!(send().await.unwrap().starts_with(&format!("sent to webhook:{hook}#")));
    assert_eq!(keys.lock().unwrap().len(), 2);

    let text = "[alerts]\nnotify = ['mailto:it@example.org']\n";
    cluster.put_settings(text, "test", "", Duration::from_secs(20)).await.unwrap();
    assert_eq!(send().await.unwrap_err(), "not sent to mailto:it@example.org: the settings have no [mail]");

    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stale_mailbox_stops_no_other_alert_mail() {
    quire_proto::tls::install_provider();
    let dir = tempfile::TempDir::new().unwrap();
    let cluster = init(&dir, "n1").await;
    let smtp = quire_test_support::smtp::SmtpMock::start("127.0.0.1:0").unwrap();
    let text = format!(
        "[alerts]\nnotify = ['mailto:unknown@example.org', 'mailto:desk@example.org']\n\
         [mail]\nrelay = 'smtp+insecure://127.0.0.1:{}'\nfrom = 'quire@example.org'\n",
        smtp.port
    );
    cluster.put_settings(&text, "test", "", Duration::from_secs(20)).await.unwrap();

    let result = send_test_message(cluster.clone(), String::new()).await.unwrap_err();

    assert!(
        result.starts_with("not sent to mailto:unknown@") && result.contains("no such mailbox"),
        "{result}"
    );
    assert_eq!(
        Vec::from_iter(smtp.mails().into_iter().flat_map(|mail| mail.recipients)),
        ["desk@example.org"]
    );
    cluster.shutdown().await;
}

/// Starts a server with a self-signed certificate. Its task returns whether a client sent data after the
/// handshake. It panics if the client offers a cipher suite that rustls lacks: only printers may get the system's TLS.
pub(super) async fn untrusted_tls_server() -> (SocketAddr, tokio::task::JoinHandle<bool>) {
    quire_proto::tls::install_provider();
    let certified = rcgen::generate_simple_self_signed(vec!["127.0.0.1".to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(certified.signing_key.serialize_der());
    let config = rustls::ServerConfig::builder_with_provider(quire_proto::tls::provider().into())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certified.cert.der().clone()], key.into())
        .unwrap();

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();

    let accepting = async move {
        let (stream, _) = listener.accept().await.unwrap();
        let start = tokio_rustls::LazyConfigAcceptor::new(Default::default(), stream).await.unwrap();
        let offered = start.client_hello().cipher_suites().to_vec();
        let own = quire_proto::tls::provider().cipher_suites;
        let mut foreign = offered.into_iter().filter(|suite| own.iter().all(|own| own.suite() != *suite));
        assert!(foreign.all(|suite| suite == rustls::CipherSuite::TLS_EMPTY_RENEGOTIATION_INFO_SCSV));

        match start.into_stream(Arc::new(config)).await {
            Err(_) => false,
            // In TLS 1.3 the server's handshake can finish before the client has verified it. No request may follow.
            Ok(mut stream) => {
                let mut first = [0; 1];
                matches!(tokio::io::AsyncReadExt::read(&mut stream, &mut first).await, Ok(1))
            }
        }
    };
    (address, tokio::spawn(accepting))
}

#[tokio::test]
async fn link_to_the_web_admin_uses_rustls_like_webhooks_and_mail() {
    let (address, received) = untrusted_tls_server().await;
    let connector = quire_cluster::tls::Connector::pinned([0; 32]);

    let opened = quire_cluster::net::route::open(&format!("https://{address}"), &connector, None).await;

    assert!(opened.is_err());
    assert!(!received.await.unwrap());
}
