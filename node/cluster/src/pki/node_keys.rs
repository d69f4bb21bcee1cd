//! A running node's certificate, private key, trusted CAs and cluster keys.
//!
//! Each change is written to the data directory first, and only then takes effect in memory and in the TLS
//! acceptor and connector.

use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use zeroize::Zeroizing;

use super::cluster_key::{ClusterKeys, KeyBytes};
use super::trust_roots::TrustRoots;
use crate::OpenError;
use crate::lifecycle::node_identity::NodeIdentity;
use crate::storage::data_dir::{
    CA_CERTIFICATE, CLUSTER_KEY, DataDir, NODE_CERTIFICATE, NODE_KEY, NodeMetadata,
};
use crate::tls::{Acceptor, Connector, TlsError, TlsIdentity, TlsKeyPair, TrustStore, pin};

/// A running node's own certificate and keys; holds the directory's lock.
pub(crate) struct NodeKeys {
    directory: DataDir,
    keys: ClusterKeys,
    identity: Arc<TlsIdentity>,
    trust: Arc<TrustStore>,
    files: Mutex<KeyFiles>,
}

struct KeyFiles {
    metadata: NodeMetadata,
    /// PKCS#8.
    key: Zeroizing<Vec<u8>>,
    certificate: Vec<u8>,
    trust_roots: TrustRoots,
}

fn invalid_data(reason: TlsError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

impl NodeKeys {
    pub(crate) fn new(node: &NodeIdentity, directory: DataDir) -> Result<Self, OpenError> {
        let (identity, trust) = node.tls()?;
        let files = KeyFiles {
            metadata: node.metadata.clone(),
            key: node.node_key.to_pkcs8(),
            certificate: node.certificate.clone(),
            trust_roots: node.trust_roots.clone(),
        };
        Ok(NodeKeys { directory, keys: node.keys.clone(), identity, trust, files: Mutex::new(files) })
    }

    fn files(&self) -> MutexGuard<'_, KeyFiles> {
        self.files.lock()
    }

    /// The TLS acceptor and connector for connections between nodes. Both follow later changes of certificate and CAs.
    pub(crate) fn tls(&self) -> (Acceptor, Connector) {
        let acceptor = Acceptor::new(self.identity.clone(), self.trust.clone());
        (acceptor, Connector::new(Some(self.identity.clone()), self.trust.clone()))
    }

    pub(crate) fn path(&self) -> &std::path::Path {
        self.directory.path()
    }

    pub(crate) fn keys(&self) -> &ClusterKeys {
        &self.keys
    }

    pub(crate) fn trust(&self) -> Arc<TrustStore> {
        self.trust.clone()
    }

    /// The certificate that this node presents.
    pub(crate) fn certificate(&self) -> Vec<u8> {
        self.files().certificate.clone()
    }

    pub(crate) fn trust_roots(&self) -> TrustRoots {
        self.files().trust_roots.clone()
    }

    /// SHA-256 of the CA that signed this node's certificate. A peer must trust that CA to reach this node; a newer
    /// one is not enough.
    pub(crate) fn ca_pin(&self) -> [u8; 32] {
        let files = self.files();
        pin(files.trust_roots.signer_of(&files.certificate).unwrap_or_default())
    }

    /// The private key of this node's certificate.
    pub(crate) fn private_key(&self) -> Result<TlsKeyPair, TlsError> {
        TlsKeyPair::from_pkcs8(&self.files().key)
    }

    /// Trusts only these CAs from now on. Blocks on the disk.
    pub(crate) fn set_trust_roots(&self, trust_roots: TrustRoots) -> io::Result<()> {
        let mut files = self.files();
        let key = TlsKeyPair::from_pkcs8(&files.key).map_err(invalid_data)?;
        self.directory.write_atomically(&mut files.metadata, &[(CA_CERTIFICATE, &trust_roots.to_bytes())])?;

        self.trust.replace(&trust_roots.roots()).map_err(invalid_data)?;
        self.identity.replace(&trust_roots.chain(&files.certificate), &key).map_err(invalid_data)?;
        files.trust_roots = trust_roots;
        Ok(())
    }

    /// Presents this certificate from the next connection on. Blocks on the disk.
    pub(crate) fn set_certificate(&self, certificate: Vec<u8>, key: &TlsKeyPair) -> io::Result<()> {
        let mut files = self.files();
        let pkcs8 = key.to_pkcs8();
        self.directory
            .write_atomically(&mut files.metadata, &[(NODE_KEY, &pkcs8), (NODE_CERTIFICATE, &certificate)])?;

        self.identity.replace(&files.trust_roots.chain(&certificate), key).map_err(invalid_data)?;
        files.key = pkcs8;
        files.certificate = certificate;
        Ok(())
    }

    /// Stores another generation of the cluster key. Blocks on the disk.
    pub(crate) fn add_cluster_key(&self, generation: u64, key: KeyBytes) -> io::Result<()> {
        self.change_keys(|keys| keys.add(generation, key))
    }

    /// Drops the cluster keys before `generation`, provided that this node has that one. Blocks on the disk.
    pub(crate) fn forget_before(&self, generation: u64) -> io::Result<()> {
        self.change_keys(|keys| keys.forget_before(generation))
    }

    fn change_keys(&self, change: impl FnOnce(&ClusterKeys)) -> io::Result<()> {
        let mut files = self.files();
        let next = self.keys.deep_copy();
        change(&next);

        self.directory.write_atomically(&mut files.metadata, &[(CLUSTER_KEY, &next.to_bytes())])?;
        self.keys.replace_with(&next);
        Ok(())
    }
}
