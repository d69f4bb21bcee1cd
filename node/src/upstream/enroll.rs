//! Enrolment of the cluster at a Web Admin, with a one-time code and the pin (SHA-256) of the Web Admin's CA.

use std::time::Duration;

use quire_cluster::Cluster;
use quire_cluster::net::proxy::{self, HttpProxy};
use quire_cluster::net::route::dial;
use quire_cluster::net::{EnrollError, EnrollRequest, dns, host_of, route};
use quire_cluster::tls::{Connector, pin};
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::store::rows;
use quire_coordinator::store::upstream_state::UpstreamState;
use quire_proto::store::command::Kind;
use quire_proto::store::{Enroll, Meta, UpstreamIdentity};
use quire_proto::text::sanitize;
use quire_proto::upstream::enrollment_client::EnrollmentClient;
use quire_proto::upstream::{CertificateRequest, RegisterRequest};
use tonic::transport::{Channel, Uri};
use tonic::{Code, Response, Status};

/// Timeout for registering a site. The Web Admin signs and stores a certificate for each node.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(30);

/// Registers the site at the Web Admin, commits the enrolment, and returns the site's name. All nodes are registered
/// at once, so that any future leader has a certificate. With `replace`, the cluster may leave a Web Admin that it is
/// connected to.
pub(crate) async fn enroll(cluster: Cluster, request: EnrollRequest) -> Result<String, EnrollError> {
    let url = request.upstream.trim().to_owned();
    check_url(&url)?;
    let expected_pin = parse_pin(request.pin.trim())?;

    let (meta, members) = {
        let tables = cluster.view();
        (rows::meta(&tables)?, rows::members(&tables)?)
    };
    if !request.replace {
        check_may_switch(&meta, &expected_pin)?;
    }

    let (channel, new_proxy) = connect(&cluster, &request, &Connector::pinned(expected_pin)).await?;
    let requests = members
        .iter()
        .filter(|member| !member.upstream_csr_der.is_empty())
        .map(|member| CertificateRequest {
            node: member.id,
            name: member.name.clone(),
            csr_der: member.upstream_csr_der.clone(),
        })
        .collect();
    let registration = RegisterRequest {
        code: extract_code(&request.code).to_owned(),
        cluster_id: meta.cluster_id.clone(),
        cluster_name: meta.cluster_name.clone(),
        requests,
    };
    let reply = await_reply(EnrollmentClient::new(channel).register(registration), REGISTER_TIMEOUT).await?;
    if pin(&reply.ca_certificate_der) != expected_pin {
        return Err(refused(
            "the Web Admin answered with another CA than the pinned one, so the site is not enrolled: check \
             --upstream and --pin",
        ));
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
        pin_sha256: expected_pin.to_vec().into(),
        site: site.clone(),
        ca_certificate_der: reply.ca_certificate_der,
        by: request.by,
    };

    if let Some(proxy) = &new_proxy {
        cluster.set_upstream_proxy(Some(proxy), &command.by).await?;
    }
    cluster.propose(Kind::Enroll(command), LONG_COMMIT_TIMEOUT).await?;
    Ok(site)
}

/// Connects to the Web Admin. If that needs a proxy that the cluster has not stored yet, it returns that proxy too.
async fn connect(
    cluster: &Cluster,
    request: &EnrollRequest,
    connector: &Connector,
) -> Result<(Channel, Option<HttpProxy>), EnrollError> {
    let url = request.upstream.trim();
    let given = request.proxy.as_deref().filter(|text| !text.trim().is_empty());
    let given = given.map(HttpProxy::parse).transpose().map_err(refused)?;
    let proxy = if given.is_some() {
        given.clone()
    } else {
        cluster.upstream_proxy().map_err(EnrollError::ReadProxy)?
    };

    let authority = route::authority_of(url).unwrap_or_default();
    if proxy.is_some() || proxy::from_environment(url).is_none() {
        dns::revalidate(proxy.as_ref().map_or(host_of(&authority), HttpProxy::host)).await;
    }
    let mut why = match dial(url, connector, proxy.as_ref()).await {
        Ok(channel) => return Ok((channel, given)),
        Err(error) => format!("{error:#}"),
    };

    // The last resort is the proxy of the operator's shell, unless the attempt above has used it or another proxy.
    let is_untried = |text: &&String| proxy.is_none() && proxy::from_environment(url).as_ref() != Some(*text);
    let shell = request.shell_proxy.as_ref().filter(is_untried).and_then(|text| HttpProxy::parse(text).ok());
    if let Some(shell) = shell {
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
    Err(refused(format!(
        "the Web Admin at {url} cannot be trusted or reached: {why}. Also check --upstream and --pin, and the clocks of both \
         machines{hint}"
    )))
}

/// Requires `https://` and a host, because the link always uses TLS.
pub(super) fn check_url(url: &str) -> Result<(), EnrollError> {
    let uri: Option<Uri> = url.parse().ok();
    if uri.is_some_and(|uri| uri.scheme_str() == Some("https") && uri.host().is_some()) {
        return Ok(());
    }
    Err(refused(format!(
        "`{url}` is not the address of a Web Admin: expected https://HOST:PORT, with the port of its --listen"
    )))
}

/// Checks that the cluster may enrol at the Web Admin with this pin. Only a switch away from a connected Web Admin is
/// refused, so that it does not lose a site by mistake. The current Web Admin decides itself whether to enrol the site
/// again, and one that is lost or has moved cannot be asked.
fn check_may_switch(meta: &Meta, pin: &[u8]) -> Result<(), EnrollError> {
    let is_connected = UpstreamState::committed(meta) == Some(UpstreamState::Connected);
    match &meta.upstream {
        Some(current) if is_connected && current.pin_sha256 != *pin => Err(refused(format!(
            "the cluster reports to another Web Admin, {}, as site {}: to leave it for this one, add --replace",
            current.url, current.site
        ))),
        Some(_) | None => Ok(()),
    }
}

async fn await_reply<T>(
    reply: impl Future<Output = Result<Response<T>, Status>>,
    timeout: Duration,
) -> Result<T, EnrollError> {
    let Ok(reply) = tokio::time::timeout(timeout, reply).await else {
        return Err(EnrollError::WebAdminFailed(format!(
            "the Web Admin took the connection and has not answered for {} s: look at its log, and run the same command again",
            timeout.as_secs()
        )));
    };
    Ok(reply.map_err(refusal_error)?.into_inner())
}

fn refused(why: impl Into<String>) -> EnrollError {
    EnrollError::Refused(why.into())
}

fn refusal_error(status: Status) -> EnrollError {
    let fix = if status.code() == Code::AlreadyExists { ": revoke that site there first" } else { "" };
    let why = format!("the Web Admin refuses: {}{fix}", sanitize(status.message()));

    match status.code() {
        Code::Internal | Code::Unavailable | Code::Unknown => EnrollError::WebAdminFailed(why),
        _ => refused(why),
    }
}

/// Extracts the code from the output of `quire-admin site add`, which people save unchanged.
fn extract_code(text: &str) -> &str {
    text.lines().find_map(|line| line.trim().strip_prefix("code:")).unwrap_or(text).trim()
}

fn parse_pin(text: &str) -> Result<[u8; 32], EnrollError> {
    let hex = text.strip_prefix("sha256:").unwrap_or_default();
    data_encoding::HEXLOWER_PERMISSIVE
        .decode(hex.as_bytes())
        .ok()
        .and_then(|bytes| bytes.try_into().ok())
        .ok_or_else(|| refused(format!("`{text}` is not a pin: expected sha256: and 64 hexadecimal digits")))
}

#[cfg(test)]
mod tests {
    use quire_proto::store::Link;

    use super::*;

    #[test]
    fn switch_to_another_web_admin_needs_the_replace_flag_only_while_connected() {
        let meta_in_state = |state: &str| Meta {
            upstream: Some(Enroll { pin_sha256: vec![1; 32].into(), ..Enroll::default() }),
            link: Some(Link { state: state.to_owned(), ..Link::default() }),
            ..Meta::default()
        };
        let same = [1; 32];
        let other = [2; 32];

        assert!(check_may_switch(&Meta::default(), &other).is_ok(), "never enrolled");
        for state in ["", "connecting", "refused"] {
            assert!(check_may_switch(&meta_in_state(state), &other).is_ok(), "{state}");
        }

        let why = check_may_switch(&meta_in_state("connected"), &other).unwrap_err().to_string();
        assert!(why.contains("--replace"), "{why}");
        assert!(
            check_may_switch(&meta_in_state("connected"), &same).is_ok(),
            "the same Web Admin decides itself whether the site was revoked"
        );
    }

    #[tokio::test]
    async fn enrollment_times_out_on_a_silent_web_admin_and_sanitizes_its_refusal_text() {
        let mute = std::future::pending::<Result<Response<()>, Status>>();
        let why = await_reply(mute, Duration::ZERO).await.unwrap_err().to_string();
        assert!(why.contains("has not answered"), "{why}");

        let refusal = async { Err::<Response<()>, _>(Status::not_found("no\u{1b}[2Jsite")) };
        let why = await_reply(refusal, LONG_COMMIT_TIMEOUT).await.unwrap_err().to_string();
        assert_eq!(why, "the Web Admin refuses: no [2Jsite");
    }

    #[test]
    fn web_admin_url_must_be_https_with_a_host() {
        assert!(check_url("https://admin.example").is_ok() && check_url("https://[::1]:8443").is_ok());
        for bad in ["http://admin.example:443", "admin.example:443", "admin.example", "https://", ""] {
            assert!(check_url(bad).unwrap_err().to_string().contains("https://HOST:PORT"), "{bad}");
        }
    }

    #[test]
    fn enrollment_code_is_extracted_from_bare_text_or_site_add_output() {
        for text in ["abcd-efgh", "abcd-efgh\n", "code: abcd-efgh\npin: sha256:00\n"] {
            assert_eq!(extract_code(text), "abcd-efgh");
        }
    }

    #[test]
    fn web_admin_ca_pin_must_be_sha256_with_64_hex_digits() {
        assert_eq!(parse_pin(&format!("sha256:{}", "0f".repeat(32))).unwrap(), [0x0f; 32]);
        for bad in ["", "0f0f", "sha256:", "sha256:zz", "md5:0f", &format!("sha256:{}", "0f".repeat(31))] {
            assert!(parse_pin(bad).is_err(), "{bad}");
        }
    }
}
