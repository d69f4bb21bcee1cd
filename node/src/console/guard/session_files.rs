//! The files in which a node keeps the starts and ends of sessions until they are committed.

use std::io;
use std::path::Path;

use quire_cluster::write_file_atomically;
use quire_proto::store::{ConsoleLogin, ConsoleLogins};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// Releases up to 0.6.0 keep all their sessions in this file, and read it again after a rollback.
const STARTED_FILE: &str = "sessions.json";
const ENDED_FILE: &str = "sessions-ended.json";

#[derive(Serialize, Deserialize)]
#[serde(remote = "ConsoleLogin")]
struct SessionFields {
    secret_sha256: String,
    name: String,
    role: String,
    expires_at_ms: u64,
    #[serde(default)]
    issued_at_ms: u64,
    #[serde(default)]
    link_sha256: String,
}

#[derive(Serialize, Deserialize)]
struct StoredSession(#[serde(with = "SessionFields")] ConsoleLogin);

#[derive(Default, Serialize, Deserialize)]
struct StoredEnds {
    ended: Vec<String>,
    valid_from_ms: u64,
}

pub(super) fn load(data_dir: &Path) -> ConsoleLogins {
    let started: Vec<StoredSession> = read(&data_dir.join(STARTED_FILE));
    let StoredEnds { ended, valid_from_ms } = read(&data_dir.join(ENDED_FILE));

    let sessions = started.into_iter().map(|stored| stored.0).collect();
    ConsoleLogins { sessions, links: Vec::new(), ended, valid_from_ms }
}

/// Stores all but the links, which are short-lived.
pub(super) fn store(data_dir: &Path, pending: &ConsoleLogins) -> io::Result<()> {
    let ends = StoredEnds { ended: pending.ended.clone(), valid_from_ms: pending.valid_from_ms };
    write_file_atomically(data_dir, ENDED_FILE, &serde_json::to_vec(&ends)?)?;

    let started = Vec::from_iter(pending.sessions.iter().cloned().map(StoredSession));
    write_file_atomically(data_dir, STARTED_FILE, &serde_json::to_vec(&started)?)
}

fn read<T: DeserializeOwned + Default>(file: &Path) -> T {
    let parsed = std::fs::read(file).and_then(|stored| Ok(serde_json::from_slice(&stored)?));

    parsed.unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(%error, file = %file.display(), "recent logins or logouts are lost: check the page Access");
        }
        T::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_of_release_0_6_0_are_loaded() {
        let dir = tempfile::tempdir().unwrap();
        let stored = r#"[{"secret_sha256":"ab","name":"ann","role":"admin","expires_at_ms":7}]"#;
        std::fs::write(dir.path().join(STARTED_FILE), stored).unwrap();

        let session = load(dir.path()).sessions.remove(0);
        assert_eq!(
            (session.name.as_str(), session.role.as_str(), session.expires_at_ms),
            ("ann", "admin", 7)
        );
    }
}
