//! Read-only inspection of the data directory of a stopped node, for `doctor` and support bundles.
//!
//! Invariant: inspection changes nothing. It takes no lock, creates and writes no file, opens the database
//! read-only, and never shows the content of a secret file.

use std::path::{Path, PathBuf};

use quire_proto::id::Millis;

use super::data_dir::{
    self, CA_CERTIFICATE, CLUSTER_KEY, DB, LOCK, NODE_CERTIFICATE, NODE_JSON, NODE_KEY, NodeMetadata,
    UPSTREAM_KEY,
};
use super::db::{DbView, NodeDb, key};
use super::disk_space;
use crate::OpenError;
use crate::admission::refusal;
use crate::lifecycle::start::db_owner_tag;
use crate::pki::cluster_key::ClusterKeys;
use crate::pki::trust_roots::TrustRoots;

/// The files with which anyone could impersonate this node or read its cluster's secrets.
pub const SECRET_FILES: [&str; 3] = [NODE_KEY, CLUSTER_KEY, UPSTREAM_KEY];

/// The contents and condition of a data directory.
pub struct DataDirInspection {
    path: PathBuf,
    metadata: Option<NodeMetadata>,
    /// The problems with its files, worded as a start would report them.
    pub damage: Vec<String>,
    /// Whether a process holds its lock. `None` if the kernel does not say.
    pub locked: Option<bool>,
    store: Option<NodeDb>,
}

impl DataDirInspection {
    /// Inspects `path`, and opens the database unless a process holds the lock. Blocks.
    pub fn open(path: &Path) -> DataDirInspection {
        let mut damage = Vec::new();
        let metadata = data_dir::read_metadata(path).map_err(|error| damage.push(error.to_string())).ok();
        if let Some(metadata) = &metadata {
            let files = [NODE_KEY, NODE_CERTIFICATE, CA_CERTIFICATE, CLUSTER_KEY, UPSTREAM_KEY];
            let errors = files.iter().filter_map(|name| data_dir::read_file(path, metadata, name).err());
            damage.extend(errors.map(|error| error.to_string()));
        }
        damage.extend(refusal::check_damage(path).err().map(|error| error.to_string()));

        let locked = is_data_dir_locked(path);
        if locked != Some(true) {
            damage.extend(disk_space::check_start(path).err().map(|error| error.to_string()));
        }

        let mut inspection =
            DataDirInspection { path: path.to_owned(), metadata, damage, locked, store: None };
        if locked != Some(true) && path.join(NODE_JSON).exists() {
            match inspection.open_database() {
                Ok(store) => inspection.store = Some(store),
                Err(why) => inspection.damage.push(why),
            }
        }
        inspection
    }

    fn open_database(&self) -> Result<NodeDb, String> {
        let db = self.path.join(DB);
        let unreadable = |reason: String| OpenError::unreadable_database(db.clone(), reason).to_string();
        if !db.join("CURRENT").exists() {
            return Err(unreadable("the database is missing or was wiped".to_owned()));
        }

        let store = NodeDb::open_read_only(&db).map_err(|error| unreadable(error.to_string()))?;
        let owner =
            store.meta(key::OWNER).map_err(|error| unreadable(error.to_string()))?.unwrap_or_default();
        match &self.metadata {
            Some(metadata) if db_owner_tag(metadata).as_bytes() != owner => {
                Err(OpenError::Foreign(db, String::from_utf8_lossy(&owner).into_owned()).to_string())
            }
            _ => Ok(store),
        }
    }

    /// The node's name and zone, if `node.json` is readable.
    pub fn name(&self) -> Option<(&str, &str)> {
        self.metadata.as_ref().map(|metadata| (metadata.name.as_str(), metadata.zone.as_str()))
    }

    /// The address on which the node listens for other nodes.
    pub fn listen(&self) -> Option<&str> {
        self.metadata.as_ref().map(|metadata| metadata.listen.as_str())
    }

    /// The node's certificate and the CAs' certificates, each with its file's name. Damaged files are left out.
    pub fn certificates(&self) -> Vec<(&'static str, Vec<u8>)> {
        let Some(metadata) = &self.metadata else { return Vec::new() };
        let read = |name: &str| data_dir::read_file(&self.path, metadata, name).ok();
        let trust_roots = read(CA_CERTIFICATE).and_then(|bytes| TrustRoots::parse(&bytes));

        let mut certificates = Vec::new();
        certificates.extend(read(NODE_CERTIFICATE).map(|bytes| (NODE_CERTIFICATE, bytes.to_vec())));
        if let Some(trust_roots) = trust_roots {
            certificates.extend(trust_roots.roots().into_iter().map(|root| (CA_CERTIFICATE, root.to_vec())));
        }
        certificates
    }

    /// The cluster key. It decrypts the settings, so that their secrets can be removed from the output.
    pub fn keys(&self) -> Option<ClusterKeys> {
        ClusterKeys::from_bytes(&data_dir::read_file(&self.path, self.metadata.as_ref()?, CLUSTER_KEY).ok()?)
    }

    /// The tables as the node left them.
    pub fn view(&self) -> Option<DbView> {
        self.store.as_ref()?.view().ok()
    }

    /// How often the node was started.
    pub fn start_count(&self) -> Option<u64> {
        let view = self.view()?;
        view.meta(key::BOOT).ok()??.try_into().ok().map(u64::from_be_bytes)
    }
}

/// Whether a process holds the data directory's lock. `None` if the kernel does not say.
pub fn is_data_dir_locked(data_dir: &Path) -> Option<bool> {
    quire_platform::files::is_locked(&data_dir.join(LOCK))
}

/// When the tables were last known to be current: the leader's last renewal.
pub fn last_claim_renewal(view: &DbView) -> Option<Millis> {
    let meta = quire_coordinator::store::rows::meta(view).ok()?;
    (meta.claim_renewed_at_ms > 0).then_some(Millis(meta.claim_renewed_at_ms))
}
