//! The console's certificate from an ACME server (RFC 8555), with the HTTP-01 challenge.
//!
//! Key and certificate are one file in the data directory, which `https` reloads. Until the first order succeeds the file holds a
//! self-signed certificate, so that a failing order never keeps the sites from reporting.
//!
//! If several servers share a database and a host name, one of them orders. All answer its challenge, because the name
//! may resolve to any of them, and all take the certificate from the database.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use axum::Router;
use axum::http::Uri;
use axum::routing::get;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, Identifier, NewAccount, NewOrder, Order, OrderStatus,
    RetryPolicy,
};
use quire_admin::authority::write_private;
use quire_admin::database::DatabaseKind;
use quire_admin::jobs::{ServerJobKey, encrypt_to_server};
use quire_admin::store::AdminStore;
use quire_admin::store::acme_orders::{self, AcmeOrderState, ORDER_TIMEOUT};
use quire_admin::{clock, secret};
use quire_web::{LimitedListener, MAX_CONSOLE_CONNECTIONS};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::console::https::ConsoleTlsFiles;

const FOLDER: &str = "acme";
/// Exists while the last order has failed.
const FAILURE_MARKER: &str = "failed";
/// How soon a server notices another one's challenge or certificate. A poll is one short query.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// How the console gets its certificate by ACME.
#[derive(Clone, Debug)]
pub struct AcmeOptions {
    /// The URL of the ACME server's directory.
    pub directory: String,
    /// The PEM certificate that the ACME server is verified with, instead of the system's.
    pub ca: Option<PathBuf>,
    /// The address that answers challenges. It is open only during an order.
    pub listen: SocketAddr,
}

/// Orders and renews the certificate of one host name.
pub(crate) struct AcmeRenewal {
    options: AcmeOptions,
    host: String,
    folder: PathBuf,
}

/// What a server remembers between two polls.
struct RenewalProgress {
    /// True until the certificate is found to be fresh, or this server orders.
    has_just_started: bool,
    /// Set while this server answers the challenge of another server's order.
    responder: Option<ChallengeResponder>,
}

/// The answer to a challenge, and the task that serves it.
struct ChallengeResponder {
    answer: String,
    task: AbortOnDropHandle<()>,
}

/// When to renew, in seconds since 1970: after two thirds of the certificate's lifetime. `None` for the self-signed one.
fn renewal_time(certificate: &CertificateDer<'_>) -> Option<u64> {
    let (_, certificate) = x509_parser::parse_x509_certificate(certificate).ok()?;
    if certificate.issuer() == certificate.subject() {
        return None;
    }

    let not_before = certificate.validity().not_before.timestamp();
    let not_after = certificate.validity().not_after.timestamp();
    u64::try_from(not_after - (not_after - not_before) / 3).ok()
}

fn is_due(renewal_time: Option<u64>) -> bool {
    renewal_time.is_none_or(|due| clock::now().0 / 1000 >= due)
}

/// The warning that pages show while the certificate cannot be obtained.
pub(super) fn warning(data_dir: &Path) -> Option<String> {
    let text = "The HTTPS certificate could not be obtained or renewed. The log says why. The server tries again within a day, or within an hour of a restart.";
    data_dir.join(FOLDER).join(FAILURE_MARKER).exists().then(|| text.to_owned())
}

impl AcmeRenewal {
    /// Writes a self-signed certificate unless [`Self::files`] can be loaded already. Returns `None` without options.
    pub(crate) fn prepare(
        data_dir: &Path,
        options: Option<&AcmeOptions>,
        console_url: Option<&str>,
    ) -> anyhow::Result<Option<Self>> {
        let folder = data_dir.join(FOLDER);
        let _ = fs::remove_file(folder.join(FAILURE_MARKER));
        let Some(options) = options else { return Ok(None) };

        let url = console_url
            .and_then(|url| url.parse::<Uri>().ok())
            .filter(|url| url.scheme_str() == Some("https"));
        let host =
            url.as_ref().and_then(Uri::host).context("--acme needs --console-url https://NAME[:PORT]")?;

        fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
        let renewal = AcmeRenewal { options: options.clone(), host: host.to_ascii_lowercase(), folder };
        if renewal.files().load().is_err() {
            let self_signed = rcgen::generate_simple_self_signed([renewal.host.clone()])?;
            write_private(
                &renewal.files().key,
                &(self_signed.cert.pem() + &self_signed.signing_key.serialize_pem()),
            )?;
        }
        Ok(Some(renewal))
    }

    pub(crate) fn files(&self) -> ConsoleTlsFiles {
        let path = self.path(&format!("{}.pem", self.host));
        ConsoleTlsFiles { certificate: path.clone(), key: path }
    }

    /// The path of a file in the ACME folder. Each ACME server has its own files, so a staging server's certificate is
    /// dropped when the option changes.
    fn path(&self, name: &str) -> PathBuf {
        let server = data_encoding::HEXLOWER.encode(&secret::sha256(self.options.directory.as_bytes())[..4]);
        self.folder.join(format!("{server}-{name}"))
    }

    /// The key of this certificate's row in `acme_orders`.
    fn name(&self) -> String {
        format!("{} {}", self.host, self.options.directory)
    }

    pub(crate) async fn run(
        self,
        store: AdminStore,
        key: ServerJobKey,
        stop: CancellationToken,
    ) -> (&'static str, anyhow::Result<()>) {
        let renewing = async {
            let mut progress = RenewalProgress { has_just_started: true, responder: None };
            let mut last_logged = String::new();
            loop {
                let problem = self.poll(&store, &key, &mut progress).await.err();
                let problem = problem.map(|error| format!("{error:#}")).unwrap_or_default();
                if !problem.is_empty() && problem != last_logged {
                    tracing::warn!(
                        error = problem,
                        host = %self.host,
                        "cannot get a certificate by ACME for the console: trying again later"
                    );
                }
                last_logged = problem;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        stop.run_until_cancelled(renewing).await;
        ("acme", Ok(()))
    }

    fn own_renewal_time(&self) -> Option<u64> {
        renewal_time(self.files().load().ok()?.cert.first()?)
    }

    /// Takes over another server's certificate and answers its challenge. Then orders, if that is due and allowed.
    async fn poll(
        &self,
        store: &AdminStore,
        key: &ServerJobKey,
        progress: &mut RenewalProgress,
    ) -> anyhow::Result<()> {
        let name = self.name();
        let marker = self.folder.join(FAILURE_MARKER);
        let state = AcmeOrderState::load(store, &name).await?;
        let now = clock::now();

        if let Some(pem) = state.certificate.as_ref().and_then(|encrypted| key.decrypt(&name, encrypted))
            && let Ok(shared) = CertificateDer::from_pem_slice(pem.as_bytes())
            && renewal_time(&shared) > self.own_renewal_time()
        {
            write_private(&self.files().key, &pem)?;
        }

        let answer = state.answer.as_deref().filter(|_| state.is_running(now));
        self.update_responder(progress, answer).await?;

        if !is_due(self.own_renewal_time()) {
            progress.has_just_started = false;
            let _ = fs::remove_file(&marker);
        } else if state.allows_order(now, progress.has_just_started) {
            if state.begin_next(store, &name, now).await? {
                progress.has_just_started = false;
                self.order_or_record_failure(store, &name, state.failures).await?;
            }
        } else if state.failures > 0 && !state.is_running(now) && !marker.exists() {
            let _ = fs::write(&marker, "");
        }
        Ok(())
    }

    /// Starts, replaces or stops the responder, so that it serves `answer`.
    async fn update_responder(
        &self,
        progress: &mut RenewalProgress,
        answer: Option<&str>,
    ) -> anyhow::Result<()> {
        if progress.responder.as_ref().map(|responder| responder.answer.as_str()) == answer {
            return Ok(());
        }

        if let Some(responder) = progress.responder.take() {
            // The port is free only once the task has ended.
            responder.task.abort();
            let _ = responder.task.await;
        }

        if let Some(answer) = answer {
            let task = self.respond(answer).await?;
            progress.responder = Some(ChallengeResponder { answer: answer.to_owned(), task });
        }
        Ok(())
    }

    async fn order_or_record_failure(
        &self,
        store: &AdminStore,
        name: &str,
        earlier_failures: u64,
    ) -> anyhow::Result<()> {
        let ordered = tokio::time::timeout(ORDER_TIMEOUT, self.order(store)).await;
        let Err(error) = ordered.context("the ACME server does not answer").flatten() else { return Ok(()) };

        let failures = earlier_failures + 1;
        acme_orders::record_failure(store, name, failures).await?;
        let minutes = acme_orders::pause_after(failures).as_secs() / 60;
        Err(error.context(format!("the next order is in {minutes} minutes")))
    }

    /// Serves the answer to a challenge, until the handle is dropped.
    async fn respond(&self, answer: &str) -> anyhow::Result<AbortOnDropHandle<()>> {
        let router = Router::new().route("/.well-known/acme-challenge/{token}", get(answer.to_owned()));
        let listener = TcpListener::bind(self.options.listen).await.context("listen on --acme-listen")?;
        let serving =
            axum::serve(LimitedListener::new(listener, MAX_CONSOLE_CONNECTIONS), router).into_future();
        Ok(AbortOnDropHandle::new(tokio::spawn(async move {
            let _ = serving.await;
        })))
    }

    async fn order(&self, store: &AdminStore) -> anyhow::Result<()> {
        let account =
            self.account().await.with_context(|| format!("log in at {}", self.options.directory))?;
        let mut order = account.new_order(&NewOrder::new(&[Identifier::Dns(self.host.clone())])).await?;
        let polling = RetryPolicy::new().timeout(ORDER_TIMEOUT / 3);
        self.prove_control(store, &mut order, &polling).await.with_context(|| {
            format!("port 80 of {} must lead to {} on this server", self.host, self.options.listen)
        })?;

        let key = order.finalize().await?;
        let chain = order.poll_certificate(&polling).await?;
        let name = self.name();
        let pem = format!("{chain}\n{key}");
        let issued = CertificateDer::from_pem_slice(chain.as_bytes()).context("read the new certificate")?;
        ensure!(
            !is_due(renewal_time(&issued)),
            "the new certificate is due for renewal: check this server's clock"
        );

        let shared = match store.kind {
            DatabaseKind::Sqlite => None,
            DatabaseKind::Postgres => Some(encrypt_to_server(store, &name, &pem).await?),
        };
        acme_orders::record_success(store, &name, shared).await?;
        write_private(&self.files().key, &pem)
    }

    /// Logs in with the stored ACME account, or creates and stores one.
    async fn account(&self) -> anyhow::Result<Account> {
        let builder = match &self.options.ca {
            Some(ca) => {
                Account::builder_with_root(ca).with_context(|| format!("--acme-ca {}", ca.display()))?
            }
            None => Account::builder()?,
        };

        let path = self.path("account.json");
        if let Some(stored) = fs::read(&path).ok().and_then(|json| serde_json::from_slice(&json).ok()) {
            return Ok(builder.from_credentials(stored).await?);
        }

        let new_account =
            NewAccount { contact: &[], terms_of_service_agreed: true, only_return_existing: false };
        let (account, credentials) =
            builder.create(&new_account, self.options.directory.clone(), None).await?;
        write_private(&path, &serde_json::to_string(&credentials)?)?;
        Ok(account)
    }

    /// Answers the challenge of the order's only name.
    async fn prove_control(
        &self,
        store: &AdminStore,
        order: &mut Order,
        polling: &RetryPolicy,
    ) -> anyhow::Result<()> {
        let mut authorizations = order.authorizations();
        let mut authorization = authorizations.next().await.context("the order has no authorization")??;
        let _responder = match authorization.status {
            AuthorizationStatus::Valid => None,
            AuthorizationStatus::Pending => {
                let mut challenge =
                    authorization.challenge(ChallengeType::Http01).context("no HTTP challenge is offered")?;
                let answer = challenge.key_authorization().as_str().to_owned();
                let responder = self.respond(&answer).await?;
                if store.kind == DatabaseKind::Postgres {
                    acme_orders::publish_answer(store, &self.name(), &answer).await?;
                    tokio::time::sleep(POLL_INTERVAL * 3).await;
                }
                challenge.set_ready().await?;
                Some(responder)
            }
            status => {
                bail!("the ACME server will not verify this host name: its authorization is {status:?}")
            }
        };

        ensure!(
            order.poll_ready(polling).await? == OrderStatus::Ready,
            "the challenge failed: the ACME server could not verify that this server has the host name"
        );
        Ok(())
    }
}
