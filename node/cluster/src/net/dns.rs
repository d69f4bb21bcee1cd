//! Cache of host names in front of the system resolver, one for the process.
//!
//! A name that was resolved once is answered from the cache at once, also after a restart and while DNS is
//! down. Lookups repeat in the background: periodically, and when a connection to the name fails. Only a
//! successful lookup replaces addresses.
//!
//! Each lookup has its own thread, at most one per name. `getaddrinfo` cannot be cancelled, and on Tokio's blocking
//! pool it would delay the node's exit.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::net::{IpAddr, ToSocketAddrs as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{fs, io};

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

/// The cache's file in the data directory: a JSON object of names and their addresses.
const CACHE_FILE: &str = "dns-cache.json";
/// Age at which addresses are looked up again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);
/// Shortest time between two lookups of a name to which connections fail.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// Longest wait for a lookup. By default glibc gives up on three silent servers after 30 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// A name that was not used for this long is dropped. This bounds the cache to the configured names.
const UNUSED_LIFETIME: Duration = Duration::from_secs(60 * 60);

static CACHE: Mutex<Cache> = Mutex::new(Cache { names: BTreeMap::new(), changed: false });
/// Where the cache is saved. Held while the file is written, so that lookups never wait for the disk.
static FILE: Mutex<Option<PathBuf>> = Mutex::new(None);

struct Cache {
    names: BTreeMap<String, Entry>,
    /// Whether the file is out of date.
    changed: bool,
}

struct Entry {
    state: watch::Sender<NameState>,
    used_at: Instant,
}

/// The cached addresses and the lookup state of one name.
#[derive(Clone, Debug, Default)]
pub struct NameState {
    /// The last good addresses; empty if there never were any.
    pub addresses: Vec<IpAddr>,
    /// Addresses at which a connection was accepted and then failed, the latest last.
    demoted: Vec<IpAddr>,
    /// When the running lookup began.
    pub running_since: Option<Instant>,
    /// The last lookup that ended in this process.
    pub last: Option<FinishedLookup>,
}

impl NameState {
    /// The addresses in the order in which to try them.
    fn best_first(&self) -> Vec<IpAddr> {
        let mut addresses = self.addresses.clone();
        addresses.sort_by_key(|address| self.demoted.iter().position(|demoted| demoted == address));
        addresses
    }

    fn demote(&mut self, failed: IpAddr) {
        self.demoted.retain(|address| *address != failed && self.addresses.contains(address));
        if self.addresses.contains(&failed) {
            self.demoted.push(failed);
        }
    }
}

/// The result of one lookup.
#[derive(Clone, Debug)]
pub struct FinishedLookup {
    pub ended: Instant,
    pub took: Duration,
    pub error: Option<String>,
}

fn cache() -> MutexGuard<'static, Cache> {
    CACHE.lock()
}

impl Cache {
    fn entry(&mut self, name: &str) -> &watch::Sender<NameState> {
        let new = || Entry { state: watch::Sender::default(), used_at: Instant::now() };
        let entry = self.names.entry(name.to_ascii_lowercase()).or_insert_with(new);
        entry.used_at = Instant::now();
        &entry.state
    }
}

/// Parses `host` as an IP address. IPv6 may have brackets and a scope.
pub(crate) fn literal(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).split('%').next()?.parse().ok()
}

/// Loads the cache of a data directory, and saves it there from now on. An unreadable file is ignored.
pub fn persist_in(data_dir: &Path) {
    let path = data_dir.join(CACHE_FILE);
    let stored = fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let stored: BTreeMap<String, Vec<IpAddr>> = stored.unwrap_or_default();
    for (name, addresses) in stored {
        cache().entry(&name).send_modify(|state| state.addresses = addresses);
    }

    *FILE.lock() = Some(path);
}

/// The addresses of `host`. Waits only for a name that was never resolved.
pub async fn resolve(host: &str) -> io::Result<Vec<IpAddr>> {
    if let Some(address) = literal(host) {
        return Ok(vec![address]);
    }

    let cached = refresh(host, REFRESH_INTERVAL).borrow().best_first();
    if !cached.is_empty() {
        return Ok(cached);
    }

    let state = await_lookup(refresh(host, RETRY_INTERVAL), LOOKUP_TIMEOUT).await;
    if !state.addresses.is_empty() {
        return Ok(state.addresses);
    }

    let error = state.last.and_then(|last| last.error);
    let why = error.unwrap_or_else(|| format!("no answer within {} s", LOOKUP_TIMEOUT.as_secs()));
    Err(io::Error::new(io::ErrorKind::NotFound, format!("DNS lookup of {host} failed: {why}")))
}

/// Looks `host` up now, and returns its state when the lookup ends or `timeout` has passed.
pub async fn look_up(host: &str, timeout: Duration) -> NameState {
    await_lookup(refresh(host, Duration::ZERO), timeout).await
}

/// Brings a name up to date before a command that connects only once.
pub async fn revalidate(host: &str) {
    if literal(host).is_none() {
        await_lookup(refresh(host, RETRY_INTERVAL), LOOKUP_TIMEOUT).await;
    }
}

/// Starts a lookup because a connection to `host` failed: its address may have changed.
pub fn report_failure(host: &str) {
    if literal(host).is_none() {
        refresh(host, RETRY_INTERVAL);
    }
}

/// Puts an address last among those of its names, because its server accepts connections but does not work.
pub fn demote(address: IpAddr) {
    for entry in cache().names.values() {
        entry.state.send_modify(|state| state.demote(address));
    }
}

/// Starts the lookups that are due for `names`, and drops unused names.
pub(crate) fn keep_fresh(names: &BTreeSet<String>) {
    for name in names {
        refresh(name, REFRESH_INTERVAL);
    }

    let mut cache = cache();
    let before = cache.names.len();
    cache.names.retain(|_, entry| entry.used_at.elapsed() < UNUSED_LIFETIME);
    cache.changed |= cache.names.len() < before;
}

async fn await_lookup(mut state: watch::Receiver<NameState>, timeout: Duration) -> NameState {
    drop(tokio::time::timeout(timeout, state.wait_for(|state| state.running_since.is_none())).await);
    state.borrow().clone()
}

/// Starts a lookup, unless one is running or ended less than `max_age` ago.
fn refresh(name: &str, max_age: Duration) -> watch::Receiver<NameState> {
    let state = cache().entry(name).clone();
    let is_due = state.send_if_modified(|state| {
        let is_due = state.running_since.is_none()
            && state.last.as_ref().is_none_or(|last| last.ended.elapsed() >= max_age);
        if is_due {
            state.running_since = Some(Instant::now());
        }
        is_due
    });

    if is_due {
        let host = name.to_owned();
        let thread_state = state.clone();
        let lookup = move || {
            let found = (host.as_str(), 0).to_socket_addrs();
            let addresses = found.map(|all| all.map(|address| address.ip()).collect());
            finish_lookup(&host, &thread_state, addresses);
            save();
        };
        if let Err(error) = std::thread::Builder::new().name("dns".to_owned()).spawn(lookup) {
            finish_lookup(name, &state, Err(error));
        }
    }
    state.subscribe()
}

fn finish_lookup(name: &str, state: &watch::Sender<NameState>, found: io::Result<Vec<IpAddr>>) {
    let mut changed = false;
    state.send_modify(|state| {
        let took = state.running_since.take().map_or(Duration::ZERO, |since| since.elapsed());
        let error = found.as_ref().err().map(|error| {
            error.to_string().trim_start_matches("failed to lookup address information: ").to_owned()
        });
        state.last = Some(FinishedLookup { ended: Instant::now(), took, error });

        let Ok(addresses) = found else { return };
        // Round-robin DNS changes only the order.
        changed = BTreeSet::from_iter(&addresses) != BTreeSet::from_iter(&state.addresses);
        if changed && !state.addresses.is_empty() {
            tracing::debug!(name, ?addresses, "a host name has new addresses");
        }
        state.addresses = addresses;
    });

    cache().changed |= changed;
}

/// Writes the file if it is out of date. After a failure, the next lookup tries again.
fn save() {
    let file = FILE.lock();
    let Some(path) = file.as_ref() else { return };

    let known: BTreeMap<String, Vec<IpAddr>> = {
        let mut cache = cache();
        if !std::mem::take(&mut cache.changed) {
            return;
        }
        let all =
            cache.names.iter().map(|(name, entry)| (name.clone(), entry.state.borrow().addresses.clone()));
        all.filter(|(_, addresses)| !addresses.is_empty()).collect()
    };

    let temp_path = path.with_extension("tmp");
    let write = || -> io::Result<()> {
        let mut out = quire_platform::files::create_private(&temp_path)?;
        out.write_all(&serde_json::to_vec(&known)?)?;
        out.sync_all()?;
        quire_platform::files::rename(&temp_path, path)
    };
    if let Err(error) = write() {
        tracing::debug!(%error, "the DNS cache cannot be saved");
        cache().changed = true;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dns_cache_puts_failed_addresses_last_in_the_order_of_their_failure() {
        let [one, two, three] = [1, 2, 3].map(|host| IpAddr::from([127, 0, 0, host]));
        let mut state = NameState { addresses: vec![one, two, three], ..NameState::default() };

        state.demote(one);
        assert_eq!(state.best_first(), [two, three, one]);
        state.demote(two);
        state.demote(three);
        state.demote(one);
        assert_eq!(state.best_first(), [two, three, one]);

        state.addresses = vec![three, one, two];
        assert_eq!(state.best_first(), [two, three, one], "round-robin DNS changed the order");
    }
}
