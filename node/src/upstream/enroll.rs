//! Enrolment of the cluster at a Web Admin, with a one-time code and the pin (SHA-256) of the Web Admin's CA.

use std::time::Duration;

use anyhow::{Context as _, bail};
use quire_coordinator::store::rows;
use quire_coordinator::upstream::proxy::check_supported;
use quire_proto::store::command::Kind;
use quire_proto::store::{Enroll, Meta, UpstreamIdentity};
use quire_proto::text::sanitize;
use quire_proto::upstream::enrollment_client::EnrollmentClient;
use quire_proto::upstream::{CertificateRequest, RegisterRequest};
use tonic::transport::{Channel, Uri};
use tonic::{Code, Response, Status};

use crate::cluster::Cluster;
use crate::net::proxy::{self, HttpProxy};
use crate::net::route::dial;
use crate::net::{EnrollRequest, dns, host_of, route};
use crate::tls::{Connector, pin};

/// Timeout for committing an enrolment.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for registering a site. The Web Admin signs and stores a certificate for each node.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(30);

/// Registers all nodes at once, so that whichever leads next has a certificate, and commits
/// the result; answers the site's name. With `replace` it may leave a Web Admin that it is connected to.
///
/// # Errors
/// When the Web Admin cannot be trusted, refuses, or the result cannot be committed.
pub(crate) async fn enroll(cluster: Cluster, request: EnrollRequest) -> anyhow::Result<String> {
    let url = request.upstream.trim().to_owned();
    check_url(&url)?;
    let expected = parse_pin(request.pin.trim())?;
    let (code, by) = (extract_code(&request.code).to_owned(), request.by.clone());
    let (meta, members) = {
        let tables = cluster.view();
        (rows::meta(&tables)?, rows::members(&tables)?)
    };
    if !request.replace {
        check_may_switch(&meta, &expected)?;
    }
    let (channel, new_proxy) = connect(&cluster, &meta, &request, &Connector::pinned(expected)).await?;
    let requests = members
        .iter()
        .filter(|member| !member.upstream_csr_der.is_empty())
        .map(|member| CertificateRequest {
            node: member.id,
            name: member.name.clone(),
            csr_der: member.upstream_csr_der.clone(),
        })
        .collect();
    let request = RegisterRequest {
        code,
        cluster_id: meta.cluster_id.clone(),
        cluster_name: meta.cluster_name.clone(),
        requests,
    };
    let reply = await_reply(EnrollmentClient::new(channel).register(request), REGISTER_TIMEOUT).await?;
    if pin(&reply.ca_certificate_der) != expected {
        bail!("the Web Admin answered with another CA than the pinned one");
    }
    let site = sanitize(&reply.site);
    let identities = reply
        .certificates
        .iter()
        .map(|issued| UpstreamIdentity { node: issued.node, certificate_der: issued.certificate_der.clone() })
        .collect();
    let command = Enroll {
        identities,
        url,
        pin_sha256: expected.to_vec().into(),
        site: site.clone(),
        ca_certificate_der: reply.ca_certificate_der,
        by,
    };
    if let Some(proxy) = &new_proxy {
        cluster.set_upstream_proxy(Some(proxy), &command.by).await?;
    }
    cluster.propose(Kind::Enroll(command), COMMIT_TIMEOUT).await?;
    Ok(site)
}

/// Connects to the Web Admin, and returns the proxy that the cluster must store to connect the same way.
async fn connect(
    cluster: &Cluster,
    meta: &Meta,
    request: &EnrollRequest,
    connector: &Connector,
) -> anyhow::Result<(Channel, Option<HttpProxy>)> {
    let url = request.upstream.trim();
    let given = request.proxy.as_deref().filter(|text| !text.trim().is_empty());
    let given = given.map(HttpProxy::parse).transpose().map_err(anyhow::Error::msg)?;
    if given.is_some() {
        check_supported(meta).map_err(anyhow::Error::msg)?;
    }
    let proxy = if given.is_some() { given.clone() } else { cluster.upstream_proxy()? };
    let authority = route::authority_of(url).unwrap_or_default();
    if proxy.is_some() || proxy::from_environment(url).is_none() {
        dns::revalidate(proxy.as_ref().map_or(host_of(&authority), HttpProxy::host)).await;
    }
    let mut why = match dial(url, connector, proxy.as_ref()).await {
        Ok(channel) => return Ok((channel, given)),
        Err(error) => format!("{error:#}"),
    };
    let is_untried = |text: &&String| proxy.is_none() && proxy::from_environment(url).as_ref() != Some(*text);
    let shell = request.shell_proxy.as_ref().filter(is_untried).and_then(|text| HttpProxy::parse(text).ok());
    if let Some(shell) = shell.filter(|_| check_supported(meta).is_ok()) {
        match dial(url, connector, Some(&shell)).await {
            Ok(channel) => return Ok((channel, Some(shell))),
            Err(error) => why = format!("{why}; HTTPS_PROXY of this shell: {error:#}"),
        }
    }
    let hint = match (&given, &proxy) {
        (None, None) => ". If this network requires a proxy, give it with --proxy",
        (None, Some(_)) => ". `quire proxy` changes or removes the cluster's proxy",
        (Some(_), _) => "",
    };
    bail!(
        "the Web Admin at {url} cannot be trusted or reached: {why}. Also check --upstream and --pin, and the clocks of both \
         machines{hint}"
    )
}

/// The link is TLS, whatever somebody writes before the host.
pub(super) fn check_url(url: &str) -> anyhow::Result<()> {
    let uri: Option<Uri> = url.parse().ok();
    if uri.is_some_and(|uri| uri.scheme_str() == Some("https") && uri.host().is_some()) {
        return Ok(());
    }
    bail!(
        "`{url}` is not the address of a Web Admin: expected https://HOST:PORT, with the port of its --listen"
    )
}

/// Whether the cluster may enrol at the Web Admin with this pin. Its current Web Admin decides for itself
/// whether it still wants the site, and one that is lost or has moved cannot be asked. But a connected one
/// must not lose a site to another by mistake.
fn check_may_switch(meta: &Meta, pin: &[u8]) -> anyhow::Result<()> {
    let connected = meta.link.as_ref().is_some_and(|link| link.state == "connected");
    match &meta.upstream {
        Some(before) if connected && before.pin_sha256 != *pin => bail!(
            "the cluster reports to another Web Admin, {}, as site {}: to leave it for this one, add --replace",
            before.url,
            before.site
        ),
        Some(_) | None => Ok(()),
    }
}

/// Waits for the Web Admin's reply, with a timeout.
async fn await_reply<T>(
    reply: impl Future<Output = Result<Response<T>, Status>>,
    within: Duration,
) -> anyhow::Result<T> {
    let Ok(reply) = tokio::time::timeout(within, reply).await else {
        bail!(
            "the Web Admin took the connection and has not answered for {} s: look at its log, and run the same command again",
            within.as_secs()
        );
    };
    Ok(reply.map_err(refused)?.into_inner())
}

fn refused(status: Status) -> anyhow::Error {
    let fix = if status.code() == Code::AlreadyExists { ": revoke that site there first" } else { "" };
    anyhow::anyhow!("the Web Admin refuses: {}{fix}", sanitize(status.message()))
}

/// Extracts the code from the output of `quire-admin site add`, which people save unchanged.
fn extract_code(text: &str) -> &str {
    text.lines().find_map(|line| line.trim().strip_prefix("code:")).unwrap_or(text).trim()
}

fn parse_pin(text: &str) -> anyhow::Result<[u8; 32]> {
    let hex = text.strip_prefix("sha256:").unwrap_or_default();
    data_encoding::HEXLOWER_PERMISSIVE
        .decode(hex.as_bytes())
        .ok()
        .and_then(|bytes| bytes.try_into().ok())
        .with_context(|| format!("`{text}` is not a pin: expected sha256: and 64 hexadecimal digits"))
}

#[cfg(test)]
mod tests {
    use quire_proto::store::Link;

    use super::*;

    #[test]
    fn a_site_leaves_a_web_admin_that_is_gone_and_none_that_is_connected() {
        let at = |state: &str| Meta {
            upstream: Some(Enroll { pin_sha256: vec![1; 32].into(), ..Enroll::default() }),
            link: Some(Link { state: state.to_owned(), ..Link::default() }),
            ..Meta::default()
        };
        let (same, other) = ([1; 32], [2; 32]);
        assert!(check_may_switch(&Meta::default(), &other).is_ok(), "never enrolled");
        for state in ["", "connecting", "refused"] {
            assert!(check_may_switch(&at(state), &other).is_ok(), "{state}");
        }
        let why = check_may_switch(&at("connected"), &other).unwrap_err().to_string();
        assert!(why.contains("--replace"), "{why}");
        assert!(
            check_may_switch(&at("connected"), &same).is_ok(),
            "it says itself whether the site was revoked"
        );
    }

    #[tokio::test]
    async fn a_web_admin_that_never_answers_is_not_waited_for() {
        let mute = std::future::pending::<Result<Response<()>, Status>>();
        let why = await_reply(mute, Duration::ZERO).await.unwrap_err().to_string();
        assert!(why.contains("has not answered"), "{why}");
        let refusal = async { Err::<Response<()>, _>(Status::not_found("no\u{1b}[2Jsite")) };
        let why = await_reply(refusal, COMMIT_TIMEOUT).await.unwrap_err().to_string();
        assert_eq!(why, "the Web Admin refuses: no [2Jsite");
    }

    #[test]
    fn only_https_leads_to_a_web_admin() {
        assert!(check_url("https://admin.example").is_ok() && check_url("https://[::1]:8443").is_ok());
        for bad in ["http://admin.example:443", "admin.example:443", "admin.example", "https://", ""] {
            assert!(check_url(bad).unwrap_err().to_string().contains("https://HOST:PORT"), "{bad}");
        }
    }

    #[test]
    fn a_code_may_be_saved_as_it_was_printed() {
        for text in ["abcd-efgh", "abcd-efgh\n", "code: abcd-efgh\npin: sha256:00\n"] {
            assert_eq!(extract_code(text), "abcd-efgh");
        }
    }

    #[test]
    fn pins_are_parsed_at_the_door() {
        assert_eq!(parse_pin(&format!("sha256:{}", "0f".repeat(32))).unwrap(), [0x0f; 32]);
        for bad in ["", "0f0f", "sha256:", "sha256:zz", "md5:0f", &format!("sha256:{}", "0f".repeat(31))] {
            assert!(parse_pin(bad).is_err(), "{bad}");
        }
    }
}
