//! Remote rendering: a node without Chromium has a peer render the pages that need JavaScript.
//!
//! The owner asks for the rendered page (`Show`, between members), not for a reading, and keeps the device
//! and its reading. Ownership, plan and profile stay where they are, the log carries nothing, and no node
//! needs to know in advance which devices have such pages.
//!
//! The owner ends its own visit first. The peer then makes one visit to the device under the cluster's
//! settings (ports, login, exclusions), and never forwards the request to a third node. It renders at most
//! [`MAX_CONCURRENT_RENDERS`] pages at a time; the queue before that is bounded in
//! `quire_cluster::rpc::collector_queue`.

use std::net::IpAddr;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use quire_cluster::{Cluster, PeerRenderRequest};
use quire_coordinator::network::{printer_reach, topology};
use quire_coordinator::planner::{NodeView, unit_index};
use quire_coordinator::settings::Placement;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableReadExt as _};
use quire_device::script::WebPath;
use quire_device::web::browser::{Browser, BrowserError, BrowserOutput};
use quire_device::web::http::{Fingerprint, HttpResponse, WebError};
use quire_device::web::{DevicePages, PageRenderError, RemoteRenderOutcome, RemoteRenderer, WebFindings};
use quire_proto::cluster::show_miss::Why;
use quire_proto::cluster::show_reply::Result as ShowResult;
use quire_proto::cluster::{ShowMiss, ShowReply, ShowRequest, ShownPage};
use quire_proto::id::{ANY_ZONE, Millis, NodeId};
use quire_proto::store::ReachRow;
use tokio::sync::mpsc;
use tonic::Code;

use super::capability::CHROMIUM;
use crate::collector::shared::context::TaskContext;
use crate::collector::shared::web::CertPin;

/// Peers that are tried in turn for one page. The second covers for a first one that has just gone down.
const MAX_PEERS_TRIED: usize = 2;

/// Pages rendered for peers at a time: as many as the browser renders at once, and as many again waiting for
/// it.
pub(super) const MAX_CONCURRENT_RENDERS: usize = 4;

/// Renders pages on other nodes of the cluster.
#[derive(Debug)]
pub(crate) struct PeerRenderer(pub(crate) Cluster);

impl RemoteRenderer for PeerRenderer {
    fn render(
        &self,
        ip: IpAddr,
        path: String,
        max_bytes: usize,
        pin: Option<Fingerprint>,
    ) -> BoxFuture<'static, Option<RemoteRenderOutcome>> {
        request_render(self.0.clone(), ip, path, max_bytes, pin).boxed()
    }
}

async fn request_render(
    cluster: Cluster,
    ip: IpAddr,
    path: String,
    max_bytes: usize,
    pin: Option<Fingerprint>,
) -> Option<RemoteRenderOutcome> {
    let peers = candidate_peers(&cluster, ip).unwrap_or_else(|fault| {
        tracing::error!(%fault, "cannot look up the nodes with a browser in the database, so a device's page is not rendered");
        Vec::new()
    });
    let certificate = pin.map(|pin| pin.0.to_vec()).unwrap_or_default();

    let mut refusals = Vec::new();
    for node in peers.into_iter().take(MAX_PEERS_TRIED) {
        let request = ShowRequest {
            envelope: None,
            address: ip.to_string(),
            path: path.clone(),
            most: u32::try_from(max_bytes).unwrap_or(u32::MAX),
            certificate: certificate.clone().into(),
        };
        match cluster.render_on_peer(node, request).await {
            Ok(reply) => {
                metrics::counter!("quire_pages_handed_over_total").increment(1);
                return Some(decode_reply(reply));
            }
            Err(status) => {
                tracing::debug!(%node, %status, "another node cannot render a page now");
                refusals.push(status.code());
            }
        }
    }

    let page = Err(PageRenderError::Browser(refusal_error(&refusals)?));
    Some(RemoteRenderOutcome { page, findings: WebFindings::default() })
}

/// Maps the peers' refusals to an error. `None` if no peer was asked.
fn refusal_error(refusals: &[Code]) -> Option<BrowserError> {
    if refusals.is_empty() {
        None
    } else if refusals.contains(&Code::ResourceExhausted) {
        Some(BrowserError::Busy)
    } else {
        Some(BrowserError::NoPeerAnswered)
    }
}

/// The peers that may render a page of the device at `ip`, nearest first. They are alive, have Chromium,
/// reach the segment and are not forbidden there. If the unit has a zone they are in it: elsewhere the
/// address is another device's.
fn candidate_peers(cluster: &Cluster, ip: IpAddr) -> Result<Vec<NodeId>, TableError> {
    let view = cluster.view();
    let me = cluster.me().id.0;
    let units = unit_index::units_around(&view, &cluster.me().zone, ip)?;
    let Some(unit) = units.iter().find(|unit| unit.node == me || printer_reach::reader_at(unit, ip) == me)
    else {
        return Ok(Vec::new());
    };

    let meta = rows::meta(&view)?;
    let results = printer_reach::results_at(unit.prefix.parse().unwrap_or_default(), &unit.printers, ip);
    let hops = |node: u64| {
        if let Some(result) = printer_reach::result_of(results, node) {
            return result.answers.then_some(result.hops.unwrap_or(u32::MAX));
        }

        let row: ReachRow = view.row(Table::Reach, &rows::reach_key(NodeId(node), &unit.segment)).ok()??;
        let path = row.reach.filter(|reach| !reach.silent)?;
        let (hops, reachable) = topology::reach_of_unit(&path, &unit.prefix);
        reachable.then_some(hops.unwrap_or(u32::MAX))
    };

    let settings = cluster.settings().ok().flatten();
    let applies = |placement: &&Placement| {
        unit.prefix.parse().is_ok_and(|prefix| placement.applies_to(&unit.zone, prefix))
    };
    let placement = settings.iter().flat_map(|settings| &settings.placements).find(applies);

    let mut peers: Vec<(u32, u64)> = rows::members(&view)?
        .iter()
        .filter(|member| member.id != me && member.capabilities.iter().any(|name| name == CHROMIUM))
        .filter(|member| {
            let is_alive = rows::node_liveness(&meta, member.id).is_some();
            NodeView::of(member, is_alive, Millis(0)).is_eligible()
        })
        .filter(|member| unit.zone == ANY_ZONE || member.zone == unit.zone)
        .filter(|member| placement.is_none_or(|placement| !placement.forbid.contains(&member.name)))
        .filter_map(|member| Some((hops(member.id)?, member.id)))
        .collect();

    peers.sort_unstable();
    Ok(peers.into_iter().map(|(_, id)| NodeId(id)).collect())
}

fn decode_reply(reply: ShowReply) -> RemoteRenderOutcome {
    let fingerprint = reply.certificate.as_ref().try_into().ok().map(Fingerprint);
    let findings = WebFindings {
        fingerprint,
        login_refused: reply.login_refused,
        login_withheld: reply.login_withheld,
        ..WebFindings::default()
    };

    let page = match reply.result {
        Some(ShowResult::Page(page)) => decode_page(page).ok_or(PageRenderError::Web(WebError::Garbled)),
        Some(ShowResult::Miss(miss)) => Err(decode_miss(&miss)),
        None => Err(PageRenderError::Web(WebError::Garbled)),
    };
    RemoteRenderOutcome { page, findings }
}

fn decode_page(page: ShownPage) -> Option<(HttpResponse, BrowserOutput)> {
    let response = HttpResponse {
        url: page.url.parse().ok()?,
        status: u16::try_from(page.status).ok()?,
        content_type: Some("text/html; charset=utf-8".to_owned()),
        location: None,
        cookies: Vec::new(),
        bytes: page.html.clone().into_bytes(),
    };
    Some((response, BrowserOutput { html: page.html, text: page.text, refused: 0 }))
}

fn decode_miss(miss: &ShowMiss) -> PageRenderError {
    match miss.why() {
        Why::Browser => PageRenderError::Browser(BrowserError::Broken(miss.detail.clone())),
        Why::Busy => PageRenderError::Browser(BrowserError::Busy),
        Why::Silent => PageRenderError::Web(WebError::NoAnswer),
        Why::TooMuch => PageRenderError::Web(WebError::LimitExceeded),
        Why::Elsewhere => PageRenderError::Web(WebError::OffDevice),
        Why::Login => PageRenderError::Web(WebError::WantsLogin),
    }
}

pub(super) async fn next_request(
    requests: &mut Option<mpsc::Receiver<PeerRenderRequest>>,
) -> Option<PeerRenderRequest> {
    requests.as_mut()?.recv().await
}

/// Renders a page for a peer, unless the peer cancels the request first.
pub(super) async fn serve_render(context: TaskContext, request: PeerRenderRequest) {
    let PeerRenderRequest { message: page, mut reply } = request;
    let rendered = tokio::select! {
        biased;
        () = reply.closed() => return,
        rendered = render_for_peer(&context, &page) => rendered,
    };

    // The peer may be gone by now.
    drop(reply.send(rendered));
}

async fn render_for_peer(context: &TaskContext, page: &ShowRequest) -> ShowReply {
    let refused = |detail: &str| {
        let miss = ShowMiss { why: Why::Browser.into(), detail: detail.to_owned() };
        ShowReply { result: Some(ShowResult::Miss(miss)), ..ShowReply::default() }
    };
    let Ok(ip) = page.address.parse::<IpAddr>() else { return refused("the page's address is not valid") };
    let Some(path) = WebPath::new(&page.path) else { return refused("the page's address is not valid") };
    let units = unit_index::units_around(&context.host.view(), &context.host.me().zone, ip);
    let is_in_a_unit = units.is_ok_and(|units| !units.is_empty());
    if !is_in_a_unit || !Browser::is_installed() {
        return refused("the other node has no browser, or does not search this address");
    }

    let context = context.for_web_pages(ip);
    let mut options =
        context.web.script_options(&context.settings, ip, &CertPin::from_stored(&page.certificate));
    options.remote_renderer = None;
    let mut pages = DevicePages::new(ip, &options);
    let rendered = pages.render(path.as_str(), usize::try_from(page.most).unwrap_or(usize::MAX)).await;

    let findings = pages.findings();
    ShowReply {
        result: Some(encode_result(rendered)),
        certificate: findings.fingerprint.map(|found| found.0.to_vec()).unwrap_or_default().into(),
        login_refused: findings.login_refused,
        login_withheld: findings.login_withheld,
    }
}

fn encode_result(rendered: Result<(HttpResponse, BrowserOutput), PageRenderError>) -> ShowResult {
    let miss = |why: Why, detail: String| ShowResult::Miss(ShowMiss { why: why.into(), detail });
    match rendered {
        Ok((response, output)) => ShowResult::Page(ShownPage {
            url: response.url.to_string(),
            status: u32::from(response.status),
            html: output.html,
            text: output.text,
        }),
        Err(PageRenderError::Browser(BrowserError::Busy)) => miss(Why::Busy, String::new()),
        Err(PageRenderError::Browser(browser)) => miss(Why::Browser, browser.to_string()),
        Err(PageRenderError::Web(error)) => match error {
            WebError::NoAnswer | WebError::Garbled | WebError::Status(_) => miss(Why::Silent, String::new()),
            WebError::LimitExceeded => miss(Why::TooMuch, String::new()),
            WebError::OffDevice => miss(Why::Elsewhere, String::new()),
            WebError::WantsLogin | WebError::LoginRefused => miss(Why::Login, String::new()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rendered_page_and_errors_survive_encoding_and_decoding() {
        let response = HttpResponse {
            url: "https://10.0.0.5/status?x=1".parse().unwrap(),
            status: 200,
            content_type: None,
            location: None,
            cookies: Vec::new(),
            bytes: b"before".to_vec(),
        };
        let output = BrowserOutput { html: "<p>ä 7</p>".to_owned(), text: "ä 7".to_owned(), refused: 1 };
        let reply = ShowReply {
            result: Some(encode_result(Ok((response, output)))),
            certificate: vec![7; 32].into(),
            login_refused: true,
            login_withheld: true,
        };

        let decoded = decode_reply(reply);
        let (page, output) = decoded.page.unwrap();
        assert_eq!((page.url.as_str(), page.status), ("https://10.0.0.5/status?x=1", 200));
        assert_eq!((page.text().as_str(), output.text.as_str()), ("<p>ä 7</p>", "ä 7"));
        let findings = decoded.findings;
        assert_eq!(findings.fingerprint, Some(Fingerprint([7; 32])));
        assert!(findings.login_refused && findings.login_withheld);

        let round_trip = |miss| match encode_result(Err(miss)) {
            ShowResult::Miss(miss) => decode_miss(&miss),
            ShowResult::Page(_) => panic!("a miss is no page"),
        };
        for error in [WebError::NoAnswer, WebError::LimitExceeded, WebError::OffDevice, WebError::WantsLogin]
        {
            let decoded_error = round_trip(PageRenderError::Web(error.clone()));
            assert!(
                matches!(&decoded_error, PageRenderError::Web(inner) if *inner == error),
                "{decoded_error:?}"
            );
        }
        assert!(matches!(
            round_trip(PageRenderError::Browser(BrowserError::TooSlow)),
            PageRenderError::Browser(_)
        ));
        let busy = round_trip(PageRenderError::Browser(BrowserError::Busy));
        assert!(matches!(busy, PageRenderError::Browser(BrowserError::Busy)), "{busy:?}");
        assert!(decode_reply(ShowReply::default()).page.is_err());
    }

    #[test]
    fn remote_page_render_fails_as_busy_only_if_a_peer_was_busy() {
        assert_eq!(refusal_error(&[]), None);
        assert_eq!(
            refusal_error(&[Code::Unavailable, Code::DeadlineExceeded]),
            Some(BrowserError::NoPeerAnswered)
        );
        assert_eq!(refusal_error(&[Code::Unavailable, Code::ResourceExhausted]), Some(BrowserError::Busy));
    }
}
