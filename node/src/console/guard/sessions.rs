//! One-time login links and the browser sessions that they start.
//!
//! A change takes effect on this node at once, so an operator can log in without a quorum.
//! It holds on the other nodes once it is committed. Only hashes of the secrets are kept.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use data_encoding::{BASE64URL_NOPAD, HEXLOWER};
use parking_lot::{Mutex, MutexGuard};
use quire_cluster::{Cluster, ProposeError};
use quire_coordinator::state::logins;
use quire_proto::id::Millis;
use quire_proto::input::HostPort;
use quire_proto::store::command::Kind;
use quire_proto::store::{ConsoleLogin, ConsoleLogins};

use super::{TokenRole, session_files};

/// The start of a session cookie's name. Every node accepts all such cookies, but sets one with a suffix of its own:
/// browsers share cookies between the ports of a host, as with SSH tunnels to several clusters.
pub(super) const COOKIE_PREFIX: &str = "quire_session_";

/// How long an unused login link works.
pub(in crate::console) const LINK_LIFETIME_MINUTES: u64 = 15;

const SESSION_LIFETIME_SECONDS: u64 = 30 * 86_400;

const MAX_NAME_CHARS: usize = 64;

/// How long a login or a logout waits for its commit.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The pause between attempts to commit the pending changes.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// The nodes on which this node's changes have taken effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::console) enum LoginReach {
    AllNodes,
    /// This node, until it can commit.
    AwaitsQuorum,
}

/// The cluster's links and sessions, as this node knows them.
pub(crate) struct ConsoleSessions {
    cluster: Cluster,
    data_dir: PathBuf,
    /// This node's changes that its tables may lack. Lock it before reading those, because a commit empties it.
    pending: Mutex<ConsoleLogins>,
}

impl ConsoleSessions {
    pub(crate) fn open(data_dir: &Path, cluster: &Cluster) -> ConsoleSessions {
        let pending = Mutex::new(session_files::load(data_dir));
        ConsoleSessions { cluster: cluster.clone(), data_dir: data_dir.to_owned(), pending }
    }

    pub(in crate::console) fn cookie_name(&self) -> String {
        let suffix = HEXLOWER.encode(self.cluster.me().incarnation.get(..4).unwrap_or_default());
        format!("{COOKIE_PREFIX}{suffix}")
    }

    /// Returns the `Set-Cookie` value for a session's secret. An empty secret deletes the cookie.
    pub(in crate::console) fn cookie(&self, secret: &str, forwarded_proto: Option<&str>) -> String {
        let seconds = if secret.is_empty() { 0 } else { SESSION_LIFETIME_SECONDS };
        format!(
            "{}; Max-Age={seconds}",
            quire_web::login_cookie(&self.cookie_name(), secret, forwarded_proto)
        )
    }

    /// Returns the code of a new login link.
    pub(in crate::console) fn create_link(
        &self,
        name: &str,
        role: TokenRole,
        now: Millis,
    ) -> io::Result<String> {
        let code = random_secret()?;
        let expires_at_ms = now.0 + LINK_LIFETIME_MINUTES * 60_000;
        let link = ConsoleLogin { expires_at_ms, ..self.new_login(&code, name, role, now)? };

        logins::merge(&mut self.lock(), &ConsoleLogins { links: vec![link], ..ConsoleLogins::default() });
        Ok(code)
    }

    /// Returns the link with this code, if it is still valid.
    pub(in crate::console) fn find_link(&self, code: &str, now: Millis) -> Option<ConsoleLogin> {
        find_valid(self.current(&self.lock()).ok()?.links, code, now)
    }

    /// Consumes a link and returns the secret of the new session. `None` if the link is not valid.
    pub(in crate::console) fn redeem_link(&self, code: &str, now: Millis) -> io::Result<Option<String>> {
        let mut pending = self.lock();
        let Some(link) = find_valid(self.current(&pending)?.links, code, now) else { return Ok(None) };

        let secret = random_secret()?;
        let ended = vec![link.secret_sha256.clone()];
        let session = ConsoleLogin {
            secret_sha256: hash(&secret),
            link_sha256: link.secret_sha256.clone(),
            expires_at_ms: now.0 + SESSION_LIFETIME_SECONDS * 1000,
            ..link
        };

        logins::merge(
            &mut pending,
            &ConsoleLogins { sessions: vec![session], ended, ..ConsoleLogins::default() },
        );
        self.store_or_warn(&pending);
        Ok(Some(secret))
    }

    /// Starts a session without a link, and returns its secret.
    pub(in crate::console) fn start(&self, name: &str, role: TokenRole, now: Millis) -> io::Result<String> {
        let secret = random_secret()?;
        let session = self.new_login(&secret, name, role, now)?;

        let mut pending = self.lock();
        logins::merge(&mut pending, &ConsoleLogins { sessions: vec![session], ..ConsoleLogins::default() });
        self.store_or_warn(&pending);
        Ok(secret)
    }

    /// All valid sessions, oldest first.
    pub(in crate::console) fn list(&self, now: Millis) -> io::Result<Vec<ConsoleLogin>> {
        let mut sessions = self.current(&self.lock())?.sessions;
        sessions.retain(|session| now.0 < session.expires_at_ms);
        Ok(sessions)
    }

    /// Ends the session with this id.
    pub(in crate::console) fn end(&self, id: &str) -> io::Result<()> {
        let mut pending = self.lock();
        let sessions = self.current(&pending)?.sessions.into_iter();
        let ended = sessions.filter(|session| id_of(session) == id).map(|session| session.secret_sha256);

        logins::merge(&mut pending, &ConsoleLogins { ended: ended.collect(), ..ConsoleLogins::default() });
        session_files::store(&self.data_dir, &pending)
    }

    /// Ends all sessions and cancels all links.
    pub(in crate::console) fn end_all(&self, now: Millis) -> io::Result<()> {
        let mut pending = self.lock();
        let change = logins::end_of_all(&self.current(&pending)?, now.0);

        logins::merge(&mut pending, &change);
        session_files::store(&self.data_dir, &pending)
    }

    /// Commits the pending changes, if there are any and the cluster can.
    pub(in crate::console) async fn replicate(&self) -> LoginReach {
        let changes = self.lock().clone();
        if changes == ConsoleLogins::default() {
            return LoginReach::AllNodes;
        }

        let committed = tokio::time::timeout(COMMIT_TIMEOUT, self.commit(changes.clone())).await;
        if let Err(error) = committed.unwrap_or(Err(ProposeError::Timeout)) {
            tracing::debug!(%error, "the other nodes do not have this console's logins yet");
            return LoginReach::AwaitsQuorum;
        }

        // If more has changed meanwhile, the next commit repeats these changes.
        let mut pending = self.lock();
        if *pending == changes {
            *pending = ConsoleLogins::default();
            self.store_or_warn(&pending);
        }
        LoginReach::AllNodes
    }

    /// Commits the changes that had to wait, until it is dropped.
    pub(in crate::console) async fn keep_replicating(&self) {
        loop {
            self.replicate().await;
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns once this node's tables have the changes.
    async fn commit(&self, changes: ConsoleLogins) -> Result<(), ProposeError> {
        let mut status = self.cluster.watch_status();
        if !status.borrow().quorum {
            return Err(ProposeError::NoQuorum);
        }

        let outcome = self.cluster.propose(Kind::MergeLogins(changes), COMMIT_TIMEOUT).await?;
        let applied = status.wait_for(|status| status.applied >= outcome.index).await;
        applied.map(drop).map_err(|error| ProposeError::Stopped(error.to_string()))
    }

    /// A login with the lifetime of a session.
    fn new_login(&self, secret: &str, name: &str, role: TokenRole, now: Millis) -> io::Result<ConsoleLogin> {
        let name: String = name.trim().chars().filter(|c| !c.is_control()).take(MAX_NAME_CHARS).collect();
        // The node that last ended all logins may have a clock that is ahead.
        let issued_at_ms = now.0.max(self.current(&self.lock())?.valid_from_ms);

        Ok(ConsoleLogin {
            secret_sha256: hash(secret),
            name: if name.is_empty() { "operator".to_owned() } else { name },
            role: role.word().to_owned(),
            expires_at_ms: now.0 + SESSION_LIFETIME_SECONDS * 1000,
            issued_at_ms,
            link_sha256: String::new(),
        })
    }

    /// The committed logins with the pending changes.
    fn current(&self, pending: &ConsoleLogins) -> io::Result<ConsoleLogins> {
        let mut all = logins::row(&self.cluster.view()).map_err(io::Error::other)?;
        logins::merge(&mut all, pending);
        Ok(all)
    }

    /// A full disk must not keep the operator from the page that diagnoses it.
    fn store_or_warn(&self, pending: &ConsoleLogins) {
        if let Err(error) = session_files::store(&self.data_dir, pending) {
            tracing::warn!(%error, "the console's sessions cannot be stored, so new ones may end with this process");
        }
    }

    fn lock(&self) -> MutexGuard<'_, ConsoleLogins> {
        self.pending.lock()
    }
}

/// Returns the start of the secret's hash, which identifies a session and is safe to show.
pub(in crate::console) fn id_of(session: &ConsoleLogin) -> &str {
    session.secret_sha256.get(..8).unwrap_or_default()
}

fn find_valid(links: Vec<ConsoleLogin>, code: &str, now: Millis) -> Option<ConsoleLogin> {
    let code_sha256 = hash(code);
    links.into_iter().find(|link| link.secret_sha256 == code_sha256 && now.0 < link.expires_at_ms)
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

    let parts = HostPort::split(advertised);
    let host = if parts.port.is_some() { parts.host } else { "localhost" };
    format!("http://{host}:{}", console.port())
}

#[cfg(test)]
mod tests {
    use quire_cluster::test_support::init;

    use super::*;

    const NOW: Millis = Millis(1_700_000_000_000);

    fn names(sessions: &ConsoleSessions, now: Millis) -> Vec<String> {
        sessions.list(now).unwrap().into_iter().map(|session| session.name).collect()
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn console_login_links_and_sessions_expire() {
        let dir = tempfile::tempdir().unwrap();
        let sessions = ConsoleSessions::open(dir.path(), &init(&dir, "n1").await);
        let code = sessions.create_link("ann", TokenRole::Operator, NOW).unwrap();
        let late = Millis(NOW.0 + LINK_LIFETIME_MINUTES * 60_000);
        assert!(names(&sessions, NOW).is_empty(), "a link is no session");

        assert_eq!(sessions.redeem_link(&code, late).unwrap(), None);
        sessions.redeem_link(&code, Millis(late.0 - 1)).unwrap().unwrap();

        assert_eq!(names(&sessions, late), ["ann"]);
        assert!(names(&sessions, Millis(late.0 + SESSION_LIFETIME_SECONDS * 1000)).is_empty());
        sessions.cluster.shutdown().await;
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn console_sessions_are_stored_as_hashes_and_uncommitted_changes_survive_a_restart() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = init(&dir, "n1").await;
        cluster.watch_status().wait_for(|status| status.quorum).await.unwrap();
        let open = || ConsoleSessions::open(dir.path(), &cluster);
        let file = || std::fs::read_to_string(dir.path().join("sessions.json")).unwrap();

        let secret = open().start(" ann\n", TokenRole::Viewer, NOW).unwrap();
        assert!(file().contains(&hash(&secret)) && !file().contains(&secret));
        assert_eq!(names(&open(), NOW), ["ann"]);

        assert_eq!(open().replicate().await, LoginReach::AllNodes);
        let committed = logins::row(&cluster.view()).unwrap();
        assert!(!format!("{committed:?}").contains(&secret));
        assert_eq!(*open().lock(), ConsoleLogins::default(), "nothing is left to commit");
        assert_eq!(names(&open(), NOW), ["ann"]);

        open().end(id_of(&committed.sessions[0])).unwrap();
        assert!(names(&open(), NOW).is_empty());

        open().end_all(Millis(NOW.0 + 60_000)).unwrap();
        open().start("slow clock", TokenRole::Viewer, NOW).unwrap();
        assert_eq!(names(&open(), NOW), ["slow clock"]);
        cluster.shutdown().await;
    }

    #[test]
    fn console_url_uses_the_advertised_host_when_listening_on_all_addresses() {
        let url = |console: &str| console_url(console.parse().unwrap(), "vm1.example:7440");
        assert_eq!(url("0.0.0.0:7480"), "http://vm1.example:7480");
        assert_eq!(url("[::1]:7480"), "http://[::1]:7480");
    }
}
