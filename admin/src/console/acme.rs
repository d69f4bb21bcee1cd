//! The console's certificate from an ACME server (RFC 8555), with the HTTP-01 challenge.
//!
//! Key and certificate are one file in the data directory, which `https` reloads. Until the first order succeeds the file holds a
//! self-signed certificate, so that a failing order never keeps the sites from reporting.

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
use quire_web::{LimitedListener, MAX_CONSOLE_CONNECTIONS};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::authority::write_private;
use crate::console::https::ConsoleTlsFiles;
use crate::{clock, secret};

const FOLDER: &str = "acme";
/// Exists while the last order has failed.
const FAILURE_MARKER: &str = "failed";
const FIRST_RETRY: Duration = Duration::from_secs(120);
const CHECK_INTERVAL: Duration = Duration::from_secs(3600);
const ORDER_TIMEOUT: Duration = Duration::from_secs(300);

/// How the console gets its certificate by ACME.
#[derive(Clone, Debug)]
pub struct AcmeOptions {
    /// The URL of the ACME server's directory.
    pub directory: String,
    /// The PEM certificate that the ACME server is verified with, instead of the system's.
    pub ca: Option<PathBuf>,
    /// Where challenges are answered, only during an order.
    pub listen: SocketAddr,
}

/// Orders and renews the certificate of one host name.
pub(crate) struct AcmeRenewal {
    options: AcmeOptions,
    host: String,
    folder: PathBuf,
}

/// What pages show while the certificate cannot be obtained.
pub(super) fn warning(data_dir: &Path) -> Option<String> {
    let text = "The HTTPS certificate could not be obtained or renewed. The server keeps trying, and its log says why.";
    data_dir.join(FOLDER).join(FAILURE_MARKER).exists().then(|| text.to_owned())
}

impl AcmeRenewal {
    /// Makes sure that [`Self::files`] can be loaded. `None` without options.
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
            let made = rcgen::generate_simple_self_signed([renewal.host.clone()])?;
            write_private(&renewal.files().key, &(made.cert.pem() + &made.signing_key.serialize_pem()))?;
        }
        Ok(Some(renewal))
    }

    pub(crate) fn files(&self) -> ConsoleTlsFiles {
        let path = self.path(&format!("{}.pem", self.host));
        ConsoleTlsFiles { certificate: path.clone(), key: path }
    }

    /// Each ACME server has its own files, so a staging server's certificate does not outlast a change of the option.
    fn path(&self, name: &str) -> PathBuf {
        let server = data_encoding::HEXLOWER.encode(&secret::sha256(self.options.directory.as_bytes())[..4]);
        self.folder.join(format!("{server}-{name}"))
    }

    pub(crate) async fn run(self, stop: CancellationToken) -> (&'static str, anyhow::Result<()>) {
        let renewing = async {
            let (mut retry, marker) = (FIRST_RETRY, self.folder.join(FAILURE_MARKER));
            loop {
                let renewed = tokio::time::timeout(ORDER_TIMEOUT, self.renew_if_due()).await;
                if let Err(error) = renewed.context("the ACME server does not answer").flatten() {
                    let _ = fs::write(&marker, "");
                    tracing::warn!(error = format!("{error:#}"), retry_in = ?retry, "cannot get a certificate by ACME");
                    tokio::time::sleep(retry).await;
                    retry = CHECK_INTERVAL.min(retry * 3);
                } else {
                    let _ = fs::remove_file(&marker);
                    retry = FIRST_RETRY;
                    tokio::time::sleep(CHECK_INTERVAL).await;
                }
            }
        };
        stop.run_until_cancelled(renewing).await;
        ("acme", Ok(()))
    }

    /// After two thirds of the certificate's lifetime, in seconds since 1970. `None` for the self-signed one.
    fn renewal_time(&self) -> Option<u64> {
        let pair = self.files().load().ok()?;
        let (_, certificate) = x509_parser::parse_x509_certificate(pair.cert.first()?).ok()?;
        let (from, to) =
            (certificate.validity().not_before.timestamp(), certificate.validity().not_after.timestamp());
        u64::try_from(to - (to - from) / 3).ok().filter(|_| certificate.issuer() != certificate.subject())
    }

    async fn renew_if_due(&self) -> anyhow::Result<()> {
        if self.renewal_time().is_some_and(|due| clock::now().0 / 1000 < due) {
            return Ok(());
        }
        let account =
            self.account().await.with_context(|| format!("log in at {}", self.options.directory))?;
        let mut order = account.new_order(&NewOrder::new(&[Identifier::Dns(self.host.clone())])).await?;
        let polling = RetryPolicy::new().timeout(ORDER_TIMEOUT / 3);
        self.prove_control(&mut order, &polling).await.with_context(|| {
            format!("port 80 of {} must lead to {} on this server", self.host, self.options.listen)
        })?;
        let key = order.finalize().await?;
        let chain = order.poll_certificate(&polling).await?;
        write_private(&self.files().key, &format!("{chain}\n{key}"))
    }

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
        let new = NewAccount { contact: &[], terms_of_service_agreed: true, only_return_existing: false };
        let (account, credentials) = builder.create(&new, self.options.directory.clone(), None).await?;
        write_private(&path, &serde_json::to_string(&credentials)?)?;
        Ok(account)
    }

    /// Answers the challenge of the order's only name.
    async fn prove_control(&self, order: &mut Order, polling: &RetryPolicy) -> anyhow::Result<()> {
        let mut authorizations = order.authorizations();
        let mut authorization = authorizations.next().await.context("the order has no authorization")??;
        let _responder = match authorization.status {
            AuthorizationStatus::Valid => None,
            AuthorizationStatus::Pending => {
                let mut challenge =
                    authorization.challenge(ChallengeType::Http01).context("no HTTP challenge is offered")?;
                let answer = challenge.key_authorization().as_str().to_owned();
                let router = Router::new().route("/.well-known/acme-challenge/{token}", get(answer));
                let listener =
                    TcpListener::bind(self.options.listen).await.context("listen on --acme-listen")?;
                let serving = axum::serve(LimitedListener::new(listener, MAX_CONSOLE_CONNECTIONS), router);
                let responder = AbortOnDropHandle::new(tokio::spawn(serving.into_future()));
                challenge.set_ready().await?;
                Some(responder)
            }
            status => bail!("the authorization is {status:?}"),
        };
        ensure!(order.poll_ready(polling).await? == OrderStatus::Ready, "the challenge failed");
        Ok(())
    }
}
