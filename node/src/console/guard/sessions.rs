//! One-time login links and the browser sessions that they start.
//!
//! Both belong to this node alone, so an operator can log in while the cluster has no quorum. Only hashes of the
//! secrets are kept: those of links in memory, those of sessions in a file of the data directory.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use quire_cluster::{LocalNode, write_file_atomically};
use quire_proto::id::Millis;
use serde::{Deserialize, Serialize};

use super::TokenRole;

const SESSIONS_FILE: &str = "sessions.json";

/// How long an unused login link works.
pub(in crate::console) const LINK_LIFETIME_MINUTES: u64 = 15;

const SESSION_LIFETIME_SECONDS: u64 = 30 * 86_400;

/// Limit on sessions, and separately on unused links. A new one replaces the oldest.
const MAX_LOGINS: usize = 64;

const MAX_NAME_CHARS: usize = 64;

/// What the holder of a link or a session cookie may do, and until when.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::console) struct ConsoleLogin {
    secret_sha256: String,
    /// The person's name, for the audit log.
    pub(in crate::console) name: String,
    pub(in crate::console) role: TokenRole,
    pub(in crate::console) expires_at_ms: u64,
}

impl ConsoleLogin {
    /// Returns the start of the secret's hash, which identifies this login and is safe to show.
    pub(in crate::console) fn id(&self) -> &str {
        self.secret_sha256.get(..8).unwrap_or_default()
    }

    fn accepts(&self, secret: &str, now: Millis) -> bool {
        self.secret_sha256 == hash(secret) && now.0 < self.expires_at_ms
    }
}

/// The links and sessions of one node.
pub(crate) struct ConsoleSessions {
    data_dir: PathBuf,
    cookie_name: String,
    links: Mutex<Vec<ConsoleLogin>>,
    sessions: Mutex<Vec<ConsoleLogin>>,
}

impl ConsoleSessions {
    /// Loads the stored sessions. If their file is damaged, everybody has to log in again.
    pub(crate) fn open(data_dir: &Path, node: &LocalNode) -> ConsoleSessions {
        // Browsers share cookies between the ports of a host, as with SSH tunnels to several nodes.
        let suffix = HEXLOWER.encode(node.incarnation.get(..4).unwrap_or_default());
        ConsoleSessions::with_cookie(data_dir, format!("quire_session_{suffix}"))
    }

    fn with_cookie(data_dir: &Path, cookie_name: String) -> ConsoleSessions {
        let stored = std::fs::read(data_dir.join(SESSIONS_FILE)).unwrap_or_default();
        ConsoleSessions {
            data_dir: data_dir.to_owned(),
            cookie_name,
            links: Mutex::default(),
            sessions: Mutex::new(serde_json::from_slice(&stored).unwrap_or_default()),
        }
    }

    pub(in crate::console) fn cookie_name(&self) -> &str {
        &self.cookie_name
    }

    /// Returns the `Set-Cookie` value for a session's secret. An empty secret deletes the cookie.
    pub(in crate::console) fn cookie(&self, secret: &str, forwarded_proto: Option<&str>) -> String {
        let seconds = if secret.is_empty() { 0 } else { SESSION_LIFETIME_SECONDS };
        format!("{}; Max-Age={seconds}", quire_web::login_cookie(&self.cookie_name, secret, forwarded_proto))
    }

    /// Returns the code of a new login link.
    pub(in crate::console) fn create_link(
        &self,
        name: &str,
        role: TokenRole,
        now: Millis,
    ) -> io::Result<String> {
        add_login(&mut lock(&self.links), name, role, now, LINK_LIFETIME_MINUTES * 60)
    }

    /// Returns the link with this code, if it is still valid.
    pub(in crate::console) fn find_link(&self, code: &str, now: Millis) -> Option<ConsoleLogin> {
        lock(&self.links).iter().find(|link| link.accepts(code, now)).cloned()
    }

    /// Consumes a link and returns the secret of the new session. `None` if the link is not valid.
    pub(in crate::console) fn redeem_link(&self, code: &str, now: Millis) -> io::Result<Option<String>> {
        let mut links = lock(&self.links);
        let Some(index) = links.iter().position(|link| link.accepts(code, now)) else { return Ok(None) };

        let link = links.remove(index);
        self.start(&link.name, link.role, now).map(Some)
    }

    /// Starts a session and returns its secret.
    pub(in crate::console) fn start(&self, name: &str, role: TokenRole, now: Millis) -> io::Result<String> {
        let mut sessions = lock(&self.sessions);
        let secret = add_login(&mut sessions, name, role, now, SESSION_LIFETIME_SECONDS)?;

        // A full disk must not keep the operator from the page that diagnoses it.
        if let Err(error) = self.store(&sessions) {
            tracing::warn!(%error, "a console session cannot be stored, so it ends with this process");
        }
        Ok(secret)
    }

    /// The session with this secret, if it is still valid.
    pub(in crate::console) fn find(&self, secret: &str, now: Millis) -> Option<ConsoleLogin> {
        lock(&self.sessions).iter().find(|session| session.accepts(secret, now)).cloned()
    }

    /// All valid sessions, oldest first.
    pub(in crate::console) fn list(&self, now: Millis) -> Vec<ConsoleLogin> {
        lock(&self.sessions).iter().filter(|session| now.0 < session.expires_at_ms).cloned().collect()
    }

    /// Ends the session with this id.
    pub(in crate::console) fn end(&self, id: &str) -> io::Result<()> {
        let mut sessions = lock(&self.sessions);
        sessions.retain(|session| session.id() != id);
        self.store(&sessions)
    }

    /// Ends all sessions and cancels all links.
    pub(in crate::console) fn end_all(&self) -> io::Result<()> {
        lock(&self.links).clear();
        let mut sessions = lock(&self.sessions);
        sessions.clear();
        self.store(&sessions)
    }

    fn store(&self, sessions: &[ConsoleLogin]) -> io::Result<()> {
        write_file_atomically(&self.data_dir, SESSIONS_FILE, &serde_json::to_vec(sessions)?)
    }
}

fn lock(logins: &Mutex<Vec<ConsoleLogin>>) -> MutexGuard<'_, Vec<ConsoleLogin>> {
    logins.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Adds a login and returns its secret.
fn add_login(
    logins: &mut Vec<ConsoleLogin>,
    name: &str,
    role: TokenRole,
    now: Millis,
    lifetime_seconds: u64,
) -> io::Result<String> {
    let secret = random_secret()?;

    logins.retain(|login| now.0 < login.expires_at_ms);
    if logins.len() >= MAX_LOGINS {
        logins.remove(0);
    }

    let name: String = name.trim().chars().filter(|c| !c.is_control()).take(MAX_NAME_CHARS).collect();
    logins.push(ConsoleLogin {
        secret_sha256: hash(&secret),
        name: if name.is_empty() { "operator".to_owned() } else { name },
        role,
        expires_at_ms: now.0 + lifetime_seconds * 1000,
    });
    Ok(secret)
}

/// Returns 192 random bits, encoded for use in a URL or a cookie.
pub(in crate::console) fn random_secret() -> io::Result<String> {
    let mut random = [0u8; 24];
    getrandom::fill(&mut random)
        .map_err(|error| io::Error::other(format!("cannot generate random numbers: {error}")))?;
    Ok(BASE64URL_NOPAD.encode(&random))
}

/// Secrets are compared by this hash, so the time of a comparison reveals nothing about them.
pub(in crate::console) fn hash(secret: &str) -> String {
    HEXLOWER.encode(&quire_cluster::tls::pin(secret.as_bytes()))
}

/// Returns the console's URL. If it listens on all addresses, the host is that of the node's `advertised` address.
pub(crate) fn console_url(console: SocketAddr, advertised: &str) -> String {
    if !console.ip().is_unspecified() {
        return format!("http://{console}");
    }

    let host = advertised.rsplit_once(':').map_or("localhost", |(host, _)| host);
    format!("http://{host}:{}", console.port())
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Millis = Millis(1_700_000_000_000);

    #[test]
    fn console_login_links_and_sessions_expire() {
        let dir = tempfile::tempdir().unwrap();
        let logins = ConsoleSessions::with_cookie(dir.path(), "c".into());
        let code = logins.create_link("ann", TokenRole::Operator, NOW).unwrap();
        let late = Millis(NOW.0 + LINK_LIFETIME_MINUTES * 60_000);

        assert_eq!(logins.redeem_link(&code, late).unwrap(), None);
        let secret = logins.redeem_link(&code, Millis(late.0 - 1)).unwrap().unwrap();

        assert!(logins.find(&code, NOW).is_none(), "a link's code is no session");
        assert!(logins.find(&secret, late).is_some());
        assert!(logins.find(&secret, Millis(late.0 + SESSION_LIFETIME_SECONDS * 1000)).is_none());
    }

    #[test]
    fn console_sessions_are_stored_as_hashes_and_survive_a_restart_until_ended() {
        let dir = tempfile::tempdir().unwrap();
        let open = || ConsoleSessions::with_cookie(dir.path(), "c".into());
        let secret = open().start(" ann\n", TokenRole::Viewer, NOW).unwrap();
        assert!(!std::fs::read_to_string(dir.path().join(SESSIONS_FILE)).unwrap().contains(&secret));

        let session = open().find(&secret, NOW).unwrap();
        assert_eq!((session.name.as_str(), session.role), ("ann", TokenRole::Viewer));

        open().end(session.id()).unwrap();
        assert!(open().find(&secret, NOW).is_none());
    }

    #[test]
    fn console_url_uses_the_advertised_host_when_listening_on_all_addresses() {
        let url = |console: &str| console_url(console.parse().unwrap(), "vm1.example:7440");
        assert_eq!(url("0.0.0.0:7480"), "http://vm1.example:7480");
        assert_eq!(url("[::1]:7480"), "http://[::1]:7480");
    }
}
