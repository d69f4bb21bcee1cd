//! Tests that plant markers in what a site can type, and search the link's messages and the support bundle for them.

use quire_coordinator::store::settings_text;
use quire_coordinator::store::tables::TableReadExt as _;
use quire_proto::store::{CreateApiToken, DeviceRow, SetDevice, SetUpstreamProxy, Typed, UpstreamProxy};

use super::*;
use crate::console::bundle::{BundleInput, BundleOptions, write as write_bundle};

/// The name, location and addresses of a network. Every free text has them.
const TEXT: &str = "zq-ward zq-town 127.9.8.x";
const NETWORK_MARKERS: [&str; 3] = ["zq-ward", "zq-town", "127.9.8"];
/// What only a mask withholds.
const OTHER_MARKERS: [&str; 11] = [
    "zq-hook",
    "zq-console",
    "zq-relay",
    "zq-login",
    "zq-proxy",
    "zq-room",
    "zq-panel",
    "zq-name",
    "zq-place",
    "zq-user",
    "127.9.7",
];
/// What never leaves the site.
const NEVER_SENT: &str = "zq-never";

fn marked_settings(hide: &str, mask: &str) -> String {
    format!(
        r#"# {NEVER_SENT}
        [discovery]
        segments = [{{ prefix = "127.9.8.0/24", name = "zq-ward", location = "zq-town" }}]
        exclude = ["127.9.8.5-9"]
        routers = ["127.9.8.1"]
        hide = [{hide}]
        [[snmp]]
        version = "3"
        user = "{TEXT}"
        context = "{TEXT}"
        permission = "{TEXT}"
        auth = "sha256"
        auth_pass = "{NEVER_SENT}-auth"
        [[http_login]]
        segment = "127.9.8.0/25"
        user = "{TEXT}"
        password = "{NEVER_SENT}-web"
        [[placement]]
        segment = "127.9.8.0/24"
        pin = "zq-ward"
        forbid = ["zq-town"]
        [[alert]]
        name = "{TEXT}"
        when = 'device.address == "127.9.8.x" || device.model == "{TEXT}"'
        notify = ["upstream", "mailto:zq-ward@mail.invalid"]
        [[alert]]
        name = "panel"
        when = '"zq-room" in device.location || display contains "zq-panel"'
        notify = ["webhook:https://zq-hook.invalid#{NEVER_SENT}-hook"]
        [alerts]
        console_url = "https://zq-console.invalid"
        [mail]
        relay = "smtps://zq-relay.invalid"
        from = "zq-town@mail.invalid"
        user = "{TEXT}"
        client_id = "{TEXT}"
        client_secret = "{NEVER_SENT}-mail"
        token_url = "https://zq-login.invalid/token"
        scope = "{TEXT}"
        [privacy]
        mask = [{mask}]
        "#
    )
}

/// Types a device's labels, a token's name and a proxy that is removed again, and raises an alert.
async fn plant_markers(cluster: &Cluster, epoch: Epoch) {
    let by = || "operator, zq-user".to_owned();

    propose(cluster, reading(1)).await;
    let device = cluster.view().all::<DeviceRow>(Table::Devices, &[]).unwrap().remove(0).id;
    let labels = [("name", "zq-name"), ("location", "zq-place"), ("asset", "zq-place 127.9.7.x")];
    let values =
        labels.map(|(field, value)| Typed { field: field.into(), value: value.into(), ..Typed::default() });
    propose(cluster, Kind::SetDevice(SetDevice { device, by: by(), values: values.to_vec() })).await;

    let name = format!("Ann`s {NEVER_SENT}");
    let token = CreateApiToken { id: "t".into(), name, by: by(), ..CreateApiToken::default() };
    propose(cluster, Kind::CreateApiToken(token)).await;

    let key_generation = cluster.seal_settings("", "test").unwrap().0.key_generation;
    let proxy = UpstreamProxy { url: "http://zq-proxy.invalid:3128".into(), ..UpstreamProxy::default() };
    for proxy in [Some(proxy), None] {
        propose(cluster, Kind::SetUpstreamProxy(SetUpstreamProxy { proxy, key_generation, by: by() })).await;
    }

    let change = AlertChange {
        rule: TEXT.into(),
        subject: "node/1".into(),
        raised: true,
        upstream: true,
        ..AlertChange::default()
    };
    let settings_index = rows::meta(&cluster.view()).unwrap().settings_index;
    propose(cluster, Kind::Alert(Alert { claim: epoch.0, settings_index, changes: vec![change] })).await;
}

/// The decompressed support bundle for the Web Admin.
fn bundle_for_web_admin(cluster: &Cluster) -> Vec<u8> {
    let input = BundleInput {
        options: BundleOptions { with_devices: false, upstream: true },
        node: "n1".to_owned(),
        doctor: Vec::new(),
        view: Some(cluster.view()),
        keys: Some(cluster.keys()),
        status: None,
        metrics: None,
        log: vec![format!("{TEXT} at zq-relay.invalid")],
        other_logs: Vec::new(),
    };

    let mut archive = Vec::new();
    write_bundle(&input, &mut archive).unwrap();
    zstd::decode_all(archive.as_slice()).unwrap()
}

/// The Web Admin's end of a stream, with all that it has received.
struct RecordedStream {
    stream: Stream,
    received: Vec<u8>,
}

impl RecordedStream {
    async fn receive(&mut self) -> Option<Up> {
        let message = self.stream.0.message().await.unwrap().unwrap();
        self.received.extend(message.encode_to_vec());
        message.what
    }

    /// Receives the outbox and a report, and returns the reported settings.
    async fn receive_settings(&mut self) -> String {
        let is_alert = |entry: &Bytes| OutboxEntry::decode(entry.clone()).unwrap().alert.is_some();

        let mut has_alert = false;
        let mut settings = None;
        while !has_alert || settings.is_none() {
            match self.receive().await {
                Some(Up::Batch(batch)) => has_alert |= batch.entries.iter().any(is_alert),
                Some(Up::Status(status)) => {
                    settings = status.report.and_then(|report| report.settings).or(settings)
                }
                _ => {}
            }
        }
        settings.unwrap().toml
    }

    async fn send_settings(&mut self, id: &str, text: &str) -> JobResult {
        let text = Some(quire_proto::upstream::settings_job::Text::Toml(text.into()));
        let settings = quire_proto::upstream::SettingsJob { text, ..Default::default() };
        let job = Job { id: id.into(), what: Some(JobWhat::Settings(settings)), ..Job::default() };
        self.stream.1.send(to_site(Down::Job(job))).await.unwrap();

        loop {
            if let Some(Up::JobResult(result)) = self.receive().await {
                return result;
            }
        }
    }
}

/// Returns all that a Web Admin gets which fetches bundles, sends the settings back, and then removes them.
async fn act_as_web_admin(cluster: &Cluster, stream: Stream) -> Vec<u8> {
    stream.1.send(to_site(Down::Welcome(Welcome::default()))).await.unwrap();
    let mut admin = RecordedStream { stream, received: bundle_for_web_admin(cluster) };
    let reported = admin.receive_settings().await;

    let stored = || {
        let text = settings_text::toml(&cluster.view()).unwrap();
        quire_coordinator::settings::redact(&text).parse::<toml::Table>().unwrap()
    };
    let before = stored();
    let unchanged = admin.send_settings("1", &reported).await;
    assert!(unchanged.ok, "{unchanged:?}");
    assert_eq!(stored(), before);
    assert!(
        settings_text::toml(&cluster.view()).unwrap().contains(&format!("# {NEVER_SENT}")),
        "the site's comment"
    );

    let unknown = admin.send_settings("2", "discovery.exclude = ['masked-0123abcd']").await;
    assert!(!unknown.ok && unknown.detail.contains("stands for no value in this place"), "{unknown:?}");

    // The result lists the values that the job has removed.
    let removed = admin.send_settings("3", "discovery.rate = 9").await;
    assert!(removed.ok && removed.detail.contains("alert removed"), "{removed:?}");

    [admin.received, bundle_for_web_admin(cluster)].concat()
}

/// The markers that leave a site with these items in `hide` and `mask`.
async fn sent_markers(hide: &str, mask: &str) -> Vec<&'static str> {
    let dir = TempDir::new().unwrap();
    let (context, epoch, mut streams) = start_enrolled_node(&dir).await;
    let cluster = &context.cluster;
    cluster.put_settings(&marked_settings(hide, mask), "test", "", Duration::from_secs(20)).await.unwrap();
    plant_markers(cluster, epoch).await;

    let admin = async { act_as_web_admin(cluster, streams.recv().await.unwrap()).await };
    let link = watch::Sender::new(Link::default());
    let mut published_enroll = None;
    let mut backoff = Backoff::new(1, 1);
    let received = tokio::select! {
        // The timeout only guards against a hang.
        received = tokio::time::timeout(Duration::from_secs(60), admin) => received.unwrap(),
        _ = run_link_once(&context, Some(epoch), &link, &mut published_enroll, &mut backoff) => panic!("{:?}", link.borrow()),
    };
    context.cluster.shutdown().await;

    let received = String::from_utf8_lossy(&received);
    let markers = NETWORK_MARKERS.into_iter().chain(OTHER_MARKERS).chain([NEVER_SENT]);
    markers.filter(|marker| received.contains(*marker)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_marker_leaves_a_site_without_privacy_settings() {
    assert_eq!(sent_markers("", "").await, [&NETWORK_MARKERS[..], &OTHER_MARKERS[..]].concat());
}

#[tokio::test(flavor = "multi_thread")]
async fn no_marker_of_a_hidden_network_leaves_the_site() {
    assert_eq!(sent_markers("'127.9.8.0/24'", "").await, OTHER_MARKERS);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_marker_leaves_a_site_with_a_privacy_mask() {
    for hide in ["", "'127.9.8.0/24'"] {
        let sent = sent_markers(hide, "'name', 'location', 'address'").await;
        assert!(sent.is_empty(), "{sent:?} with hide = [{hide}]");
    }
}
