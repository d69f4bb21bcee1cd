//! The enrolment service: exchanges a site's one-time code for the client certificates of its nodes.
//!
//! This is the only call that is answered without a client certificate, so it trusts nothing but the code.
//! Wrong codes are rate-limited per peer.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message as _;
use quire_proto::id::Millis;
use quire_proto::upstream::enrollment_server::Enrollment;
use quire_proto::upstream::{CertificateRequest, IssuedCertificate, RegisterReply, RegisterRequest};
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use crate::authority::{self, AdminCa, CsrError};
use crate::intake::admission::MAX_CERT_REQUESTS;
use crate::model::RegisterError;
use crate::sites::enrolment::SiteRegistration;
use crate::sites::register;
use crate::store::AdminStore;
use crate::{clock, secret};

/// Fits [`MAX_CERT_REQUESTS`] requests of about 350 bytes, names included. This much is buffered for each
/// incomplete message, and any peer that reaches the port can begin one.
pub const MAX_ENROLL_MESSAGE_BYTES: usize = 256 << 10;
/// Length limit of node and cluster names.
const MAX_NAME_BYTES: usize = 256;
/// Enough for an operator who mistypes, and useless for guessing 120 bits.
const MAX_WRONG_CODES_PER_MINUTE: u32 = 5;
/// Peers that the rate limit tracks, 64 bytes each. At the limit all are forgotten, which helps only an
/// attacker with as many addresses, who still has to guess 120 bits.
const MAX_TRACKED_PEERS: usize = 4096;
/// Enough for a slow registration, its retry, and another site's.
const MAX_CONCURRENT_REGISTRATIONS: usize = 3;

/// The service that answers `Register`.
#[derive(Debug)]
pub struct EnrollmentService {
    authority: Arc<AdminCa>,
    store: AdminStore,
    wrong_codes: WrongCodeLimiter,
    /// Limits concurrent registrations, which continue after their unauthenticated callers disconnect.
    permits: Arc<Semaphore>,
}

#[tonic::async_trait]
impl Enrollment for EnrollmentService {
    async fn register(&self, request: Request<RegisterRequest>) -> Result<Response<RegisterReply>, Status> {
        let peer = request.remote_addr().map(|address| address.ip());
        let now = clock::now();
        if self.wrong_codes.is_blocked(peer, now) {
            return Err(Status::resource_exhausted("too many wrong codes: wait a minute"));
        }

        let reply = self.enroll(&request.into_inner(), now).await;
        if reply.as_ref().is_err_and(|status| status.code() == tonic::Code::PermissionDenied) {
            self.wrong_codes.record_failure(peer, now);
            tracing::warn!(
                ?peer,
                "enrolment refused: the code is wrong, expired or already used. If the peer is one of your \
                 sites, `quire-admin site code` makes a new one"
            );
        }
        reply.map(Response::new)
    }
}

impl EnrollmentService {
    pub fn new(authority: Arc<AdminCa>, store: AdminStore) -> Self {
        let permits = Arc::new(Semaphore::new(MAX_CONCURRENT_REGISTRATIONS));
        EnrollmentService { authority, store, wrong_codes: WrongCodeLimiter::default(), permits }
    }

    async fn enroll(&self, request: &RegisterRequest, now: Millis) -> Result<RegisterReply, Status> {
        if request.cluster_id.len() != 16 {
            return Err(Status::invalid_argument("a cluster id must have 16 bytes"));
        }
        if request.cluster_name.len() > MAX_NAME_BYTES || request.code.len() > MAX_NAME_BYTES {
            return Err(Status::invalid_argument("the cluster name or the code is too long"));
        }
        if request.requests.is_empty() {
            return Err(Status::invalid_argument("no certificate request"));
        }

        // Verified before the code is spent.
        let verified =
            verify_requests(&self.authority, &request.requests).map_err(Status::invalid_argument)?;
        let (site_id, site) = self.register_site(request, now).await?;

        let mut certificates = Vec::with_capacity(verified.len());
        for csr in &verified {
            let certificate_der = self.authority.sign(csr, &site_id, now).map_err(|error| {
                tracing::error!(
                    error = format!("{error:#}"),
                    site,
                    "cannot sign a certificate: enrolment fails. Check ca.pem in the data directory"
                );
                Status::internal("the Web Admin cannot sign the certificate: see its log")
            })?;
            certificates.push(IssuedCertificate { node: csr.node, certificate_der: certificate_der.into() });
        }

        tracing::info!(site, cluster = request.cluster_name, nodes = certificates.len(), "site enrolled");
        let ca_certificate_der = self.authority.certificate().to_vec().into();
        Ok(RegisterReply { site, ca_certificate_der, certificates })
    }

    /// Spends the code, and returns the id and the name of its site.
    ///
    /// The work runs in its own task, which continues if the site times out. Moving a large site's data may take that
    /// long, and the site's retry then finds it done.
    async fn register_site(
        &self,
        request: &RegisterRequest,
        now: Millis,
    ) -> Result<(String, String), Status> {
        let without_code = RegisterRequest { code: String::new(), ..request.clone() }.encode_to_vec();
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        let store = self.store.clone();
        let request = request.clone();

        let task = tokio::spawn(async move {
            let _permit = permit;
            let registration = SiteRegistration {
                code: &request.code,
                cluster_id: &request.cluster_id,
                cluster_name: &request.cluster_name,
                request_sha256: &secret::sha256(&without_code),
                nodes: &node_names(&request.requests),
            };
            register(&store, &registration, now).await
        });

        let registered = task.await.map_err(|_| Status::internal("internal error in the Web Admin"))?;
        registered.map_err(refusal_status)
    }
}

/// Verifies the certificate requests of a call. The error describes the first invalid one.
fn verify_requests(
    authority: &AdminCa,
    requests: &[CertificateRequest],
) -> Result<Vec<authority::VerifiedCsr>, String> {
    if requests.len() > MAX_CERT_REQUESTS {
        return Err(format!("more than {MAX_CERT_REQUESTS} certificate requests"));
    }
    if requests
        .iter()
        .any(|request| request.name.len() > MAX_NAME_BYTES || i64::try_from(request.node).is_err())
    {
        return Err("a node's name is too long or its number out of range".to_owned());
    }

    let check = |request: &CertificateRequest| authority.verify_csr(request.node, &request.csr_der);
    requests.iter().map(check).collect::<Result<_, CsrError>>().map_err(|error| error.to_string())
}

/// The ids and names of the nodes that request certificates.
pub(crate) fn node_names(requests: &[CertificateRequest]) -> Vec<(u64, String)> {
    requests.iter().map(|request| (request.node, request.name.clone())).collect()
}

fn refusal_status(error: RegisterError) -> Status {
    match error {
        RegisterError::Wrong | RegisterError::Expired | RegisterError::Used => {
            Status::permission_denied(error.to_string())
        }
        RegisterError::Enrolled(_) => Status::already_exists(error.to_string()),
        RegisterError::Store(error) => {
            tracing::error!(%error, "cannot store a site's enrolment: enrol it again when the database works");
            Status::unavailable("the database failed")
        }
    }
}

/// Rate limit on wrong codes: each peer's count in the current minute.
#[derive(Debug, Default)]
pub(crate) struct WrongCodeLimiter {
    peers: Mutex<HashMap<IpAddr, WrongCodeCount>>,
}

#[derive(Debug)]
struct WrongCodeCount {
    /// Minutes since the Unix epoch.
    minute: u64,
    count: u32,
}

impl WrongCodeLimiter {
    fn is_blocked(&self, peer: Option<IpAddr>, now: Millis) -> bool {
        let peers = self.peers.lock();
        peer.and_then(|peer| peers.get(&network(peer)))
            .is_some_and(|wrong| wrong.count >= MAX_WRONG_CODES_PER_MINUTE && wrong.minute == now.0 / 60_000)
    }

    fn record_failure(&self, peer: Option<IpAddr>, now: Millis) {
        let Some(peer) = peer else { return };
        let minute = now.0 / 60_000;

        let mut peers = self.peers.lock();
        if peers.len() >= MAX_TRACKED_PEERS {
            peers.retain(|_, wrong| wrong.minute == minute);
        }
        if peers.len() >= MAX_TRACKED_PEERS {
            peers.clear();
        }

        let wrong = peers.entry(network(peer)).or_insert(WrongCodeCount { minute, count: 0 });
        if wrong.minute != minute {
            *wrong = WrongCodeCount { minute, count: 0 };
        }
        wrong.count += 1;
    }
}

/// The unit that rate limits count by: one IPv4 address, or one IPv6 /64, which is what one subscriber has.
pub(crate) fn network(peer: IpAddr) -> IpAddr {
    match peer.to_canonical() {
        IpAddr::V4(address) => IpAddr::V4(address),
        IpAddr::V6(address) => IpAddr::V6((address.to_bits() >> 64 << 64).into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn five_wrong_enrolment_codes_block_a_peer_for_the_rest_of_the_minute() {
        let limiter = WrongCodeLimiter::default();
        let peer = Some(IpAddr::from([192, 0, 2, 7]));
        let now = Millis(600_000);

        for _ in 0..5 {
            assert!(!limiter.is_blocked(peer, now));
            limiter.record_failure(peer, now);
        }
        assert!(limiter.is_blocked(peer, now));
        assert!(!limiter.is_blocked(Some(IpAddr::from([192, 0, 2, 8])), now));

        assert!(!limiter.is_blocked(peer, Millis(660_000)));
        limiter.record_failure(peer, Millis(660_000));
        assert!(!limiter.is_blocked(peer, Millis(660_000)));
    }

    #[test]
    fn enrolment_rate_limiter_tracks_a_bounded_number_of_peers() {
        let limiter = WrongCodeLimiter::default();
        for n in 0..3 * MAX_TRACKED_PEERS {
            limiter.record_failure(Some(IpAddr::from((n as u32).to_be_bytes())), Millis(0));
        }

        assert!(limiter.peers.lock().len() <= MAX_TRACKED_PEERS);
    }
}
