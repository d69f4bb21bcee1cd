//! A node's identity: metadata, keys and certificates, and their loading from and saving to the data
//! directory.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use data_encoding::HEXLOWER;

use super::addresses::NodeAddresses;
use crate::admission::refusal;
use crate::pki::cluster_key::{self, ClusterKeys};
use crate::pki::trust_roots::TrustRoots;
use crate::storage::data_dir::{
    CA_CERTIFICATE, CLUSTER_KEY, DataDir, NODE_CERTIFICATE, NODE_KEY, NodeMetadata, UPSTREAM_KEY,
    decode_hex16,
};
use crate::tls::{TlsIdentity, TlsKeyPair, TrustStore};
use crate::{LocalNode, OpenError, VoteOption};

/// The metadata, keys and certificates that a node needs to run.
pub(crate) struct NodeIdentity {
    pub(crate) metadata: NodeMetadata,
    pub(crate) keys: ClusterKeys,
    pub(crate) node_key: TlsKeyPair,
    pub(crate) upstream_key: TlsKeyPair,
    pub(crate) certificate: Vec<u8>,
    pub(crate) trust_roots: TrustRoots,
}

/// Name and private keys of a new node, whether it founds a cluster or joins one.
pub(crate) struct NewNodeIdentity {
    pub(crate) name: String,
    pub(crate) zone: String,
    pub(crate) witness: bool,
    pub(crate) vote: VoteOption,
    pub(crate) node_key: TlsKeyPair,
    pub(crate) upstream_key: TlsKeyPair,
    pub(crate) incarnation: Bytes,
}

impl NewNodeIdentity {
    /// Generates the keys and the incarnation.
    pub(crate) fn new(
        name: String,
        zone: String,
        witness: bool,
        vote: Option<VoteOption>,
    ) -> Result<Self, OpenError> {
        let key = || TlsKeyPair::generate().map_err(OpenError::during("generate a key"));
        Ok(NewNodeIdentity {
            name,
            zone,
            witness,
            vote: vote.unwrap_or_default(),
            node_key: key()?,
            upstream_key: key()?,
            incarnation: random_id()?,
        })
    }

    /// A certificate signing request for `key`.
    pub(crate) fn csr(&self, key: &TlsKeyPair) -> Result<Vec<u8>, OpenError> {
        key.signing_request(&self.name).map_err(OpenError::during("write a certificate request"))
    }

    /// The `node.json` of the new node.
    pub(crate) fn metadata(
        &self,
        id: u64,
        cluster_id: &[u8],
        cluster_name: &str,
        addresses: &NodeAddresses,
    ) -> NodeMetadata {
        NodeMetadata {
            format: 0,
            id,
            name: self.name.clone(),
            zone: self.zone.clone(),
            listen: addresses.listen.to_string(),
            advertise: addresses.advertise.clone(),
            detected: addresses.detected,
            witness: self.witness,
            vote: self.vote,
            cluster_id: HEXLOWER.encode(cluster_id),
            cluster_name: cluster_name.to_owned(),
            incarnation: HEXLOWER.encode(&self.incarnation),
            files: BTreeMap::new(),
        }
    }
}

/// 16 random bytes, as the id of a cluster, a data directory or a process.
pub(crate) fn random_id() -> Result<Bytes, OpenError> {
    let bytes = cluster_key::random::<16>().map_err(OpenError::during("generate random bytes"))?;
    Ok(Bytes::copy_from_slice(bytes.as_slice()))
}

impl NodeIdentity {
    /// This node's description when it listens at `listen`.
    pub(crate) fn local_node(&self, listen: SocketAddr) -> Result<LocalNode, OpenError> {
        let decode_id = |hex: &str| {
            decode_hex16(hex)
                .map(|bytes| Bytes::copy_from_slice(&bytes))
                .ok_or_else(|| OpenError::Address("node.json holds a malformed id".into()))
        };

        Ok(LocalNode {
            id: quire_proto::id::NodeId(self.metadata.id),
            name: self.metadata.name.clone(),
            zone: self.metadata.zone.clone(),
            address: self.metadata.advertise.clone(),
            listen,
            witness: self.metadata.witness,
            vote: self.metadata.vote,
            cluster_id: decode_id(&self.metadata.cluster_id)?,
            cluster_name: self.metadata.cluster_name.clone(),
            incarnation: decode_id(&self.metadata.incarnation)?,
        })
    }

    /// The identity that this node presents in TLS, and the CAs that it trusts.
    pub(crate) fn tls(&self) -> Result<(Arc<TlsIdentity>, Arc<TrustStore>), OpenError> {
        let during = || OpenError::during("prepare TLS");
        let chain = self.trust_roots.chain(&self.certificate);
        let identity = TlsIdentity::new(&chain, &self.node_key).map_err(during())?;
        Ok((identity, TrustStore::new(&self.trust_roots.roots()).map_err(during())?))
    }

    /// Writes everything to the directory, which from then on holds a node.
    pub(crate) fn save(&mut self, directory: &DataDir) -> Result<(), OpenError> {
        let node_key = self.node_key.to_pkcs8();
        let upstream_key = self.upstream_key.to_pkcs8();
        let trust_roots = self.trust_roots.to_bytes();
        let keys = self.keys.to_bytes();

        let files: [(&str, &[u8]); 5] = [
            (NODE_KEY, &node_key),
            (NODE_CERTIFICATE, &self.certificate),
            (CA_CERTIFICATE, &trust_roots),
            (CLUSTER_KEY, &keys),
            (UPSTREAM_KEY, &upstream_key),
        ];
        directory
            .write_atomically(&mut self.metadata, &files)
            .map_err(|reason| OpenError::Directory(directory.path().to_owned(), reason))
    }

    /// Reads everything from the directory.
    pub(crate) fn load(directory: &DataDir) -> Result<Self, OpenError> {
        let metadata = directory.read_metadata()?;
        refusal::check_damage(directory.path())?;

        let damaged =
            |name: &str, reason: String| OpenError::Damaged { file: directory.path().join(name), reason };
        let read_key = |name: &str| -> Result<TlsKeyPair, OpenError> {
            TlsKeyPair::from_pkcs8(&directory.read_file(&metadata, name)?)
                .map_err(|error| damaged(name, error.to_string()))
        };

        let keys = ClusterKeys::from_bytes(&directory.read_file(&metadata, CLUSTER_KEY)?)
            .ok_or_else(|| damaged(CLUSTER_KEY, "it holds no key".into()))?;
        let trust_roots = TrustRoots::parse(&directory.read_file(&metadata, CA_CERTIFICATE)?)
            .ok_or_else(|| damaged(CA_CERTIFICATE, "it holds no CA certificate".into()))?;
        Ok(NodeIdentity {
            keys,
            node_key: read_key(NODE_KEY)?,
            upstream_key: read_key(UPSTREAM_KEY)?,
            certificate: directory.read_file(&metadata, NODE_CERTIFICATE)?.to_vec(),
            trust_roots,
            metadata,
        })
    }
}
