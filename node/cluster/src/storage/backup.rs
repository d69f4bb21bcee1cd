//! Backup files: a consistent copy of the tables, and its restore as a new one-node cluster.
//!
//! ```text
//! "quire backup 1\n"  then, compressed with zstd, length-delimited `BackupPart`s: head, rows..., end
//! ```
//!
//! The rows are the same stream as in a snapshot. Secrets in them are sealed with the cluster key. That key
//! is in the head, either sealed with a passphrase or in clear. In the second case the file is as secret as a
//! node's data directory.
//!
//! Invariant: a partial backup never passes for a complete one. Restored rows take effect only after the end
//! part has been read and its digest matches.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::num::NonZeroU32;
use std::path::Path;

use bytes::Bytes;
use prost::Message;
use quire_coordinator::raft::rotation;
use quire_coordinator::state::recover;
use quire_coordinator::store::rows;
use quire_proto::cluster::backup_part::Part;
use quire_proto::cluster::{BackupHead, BackupPart};
use quire_proto::store::{Member, Meta, Recover, command};
use ring::pbkdf2;
use rocksdb::WriteBatch;

use super::data_dir::DataDir;
use super::db::{DbView, META, NodeDb, key};
use crate::lifecycle::addresses::{NodeAddresses, name_and_zone};
use crate::lifecycle::join::certificate_names;
use crate::lifecycle::launch::commit_alone;
use crate::lifecycle::node_identity::{NewNodeIdentity, NodeIdentity};
use crate::lifecycle::recover::single_voter_membership;
use crate::lifecycle::start::open_database;
use crate::pki::cluster_key::{self, ClusterKeys};
use crate::pki::renewal::certificate_expiry;
use crate::pki::trust_roots::TrustRoots;
use crate::raft::snapshot::{IncomingSnapshot, SnapshotReader, SnapshotStaging};
use crate::raft::wire;
use crate::raft::{LeaderId, LogId, RaftTuning, StoredMembership, Vote, run_blocking};
use crate::tls::ClusterCa;
use crate::{LocalNode, OpenError, StartOptions};

const MAGIC: &[u8] = b"quire backup 1\n";
/// Size limit of a part. It must hold a batch of rows plus one row of up to 4 MiB, the size of a proposal.
const MAX_PART_BYTES: usize = 8 << 20;
/// zstd's default: rows shrink to a quarter at some 200 MB/s.
const ZSTD_LEVEL: i32 = 3;
/// OWASP's figure for PBKDF2-HMAC-SHA256 (2023). One attempt takes half a second.
const PBKDF2_ROUNDS: NonZeroU32 = NonZeroU32::new(600_000).unwrap();

const ERROR_CONTEXT: &str = "restore the backup";

fn invalid_data(reason: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.into())
}

fn derive_key(passphrase: &str, salt: &[u8]) -> io::Result<ClusterKeys> {
    let mut bytes = zeroize::Zeroizing::new([0; 32]);
    pbkdf2::derive(
        pbkdf2::PBKDF2_HMAC_SHA256,
        PBKDF2_ROUNDS,
        salt,
        passphrase.as_bytes(),
        bytes.as_mut_slice(),
    );
    ClusterKeys::from_bytes(bytes.as_slice()).ok_or_else(|| invalid_data("a key has 32 bytes"))
}

fn seal_purpose(cluster_id: &[u8]) -> Vec<u8> {
    [b"quire backup ".as_slice(), cluster_id].concat()
}

fn build_head(view: &DbView, keys: &ClusterKeys, passphrase: Option<&str>) -> io::Result<BackupHead> {
    let meta = rows::meta(view).map_err(io::Error::other)?;
    let generation = rotation::current_generation(&rotation::row(view).map_err(io::Error::other)?);
    if keys.key(generation).is_none() {
        return Err(invalid_data(
            "this node has not got the cluster key yet: back up on another one, or wait",
        ));
    }

    let applied = wire::decode_log_id("the id of the last applied log entry", view.meta(key::APPLIED)?)?;
    let applied = applied.ok_or_else(|| invalid_data("this node has nothing to back up yet"))?;

    let mut head = BackupHead {
        cluster_name: meta.cluster_name,
        numbered: applied.index.max(meta.outbox_next),
        term: applied.leader_id.term,
        at_ms: crate::clock::now().0,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        ..BackupHead::default()
    };

    match passphrase {
        None => head.cluster_key = Bytes::copy_from_slice(&keys.to_bytes()),
        Some(passphrase) => {
            let salt = cluster_key::random::<16>().map_err(io::Error::other)?;
            let purpose = seal_purpose(&meta.cluster_id);
            let sealed = derive_key(passphrase, salt.as_slice())?.seal(
                cluster_key::FIRST_GENERATION,
                &keys.to_bytes(),
                &purpose,
            );
            head.cluster_key_sealed = sealed.map_err(io::Error::other)?.into();
            head.salt = Bytes::copy_from_slice(salt.as_slice());
        }
    }

    head.cluster_id = meta.cluster_id;
    Ok(head)
}

/// Writes the tables of `view` to `out`. Blocks on the disk, and on `out`.
pub(crate) fn write(
    view: DbView,
    keys: &ClusterKeys,
    passphrase: Option<&str>,
    mut out: impl Write,
) -> io::Result<()> {
    let head = build_head(&view, keys, passphrase)?;

    out.write_all(MAGIC)?;
    let mut out = zstd::Encoder::new(out, ZSTD_LEVEL)?;
    out.include_checksum(true)?;

    let mut put = |part| out.write_all(&BackupPart { part: Some(part) }.encode_length_delimited_to_vec());
    put(Part::Head(head))?;
    let mut reader = SnapshotReader::new(view);
    while let Some(rows) = reader.next()? {
        put(Part::Rows(rows))?;
    }
    put(Part::End(reader.end()))?;

    out.finish()?.flush()
}

/// An open backup file whose head has been read.
struct BackupReader {
    head: BackupHead,
    parts: BufReader<zstd::Decoder<'static, BufReader<File>>>,
}

impl BackupReader {
    fn open(path: &Path) -> io::Result<Self> {
        let mut file = BufReader::new(quire_platform::owner::as_caller(path, || File::open(path))?);
        let mut magic = vec![0; MAGIC.len()];
        if file.read_exact(&mut magic).is_err() || magic != MAGIC {
            return Err(invalid_data("it is not a backup that this version of quire wrote"));
        }

        let mut parts = BufReader::new(zstd::Decoder::with_buffer(file)?);
        match read_part(&mut parts)? {
            Some(Part::Head(head)) => Ok(BackupReader { head, parts }),
            _ => Err(invalid_data("it has no header")),
        }
    }

    /// Returns the cluster key, decrypted with the first passphrase that works.
    fn keys(&self, passphrases: &[&str]) -> io::Result<ClusterKeys> {
        let head = &self.head;
        let open = |passphrase: &&str| {
            let key = derive_key(passphrase, &head.salt).ok()?;
            key.open(&head.cluster_key_sealed, &seal_purpose(&head.cluster_id)).ok()
        };

        let bytes = match (passphrases, head.cluster_key_sealed.is_empty()) {
            (_, true) => zeroize::Zeroizing::new(head.cluster_key.to_vec()),
            ([], false) => return Err(invalid_data("it is protected: give --passphrase=@FILE")),
            (_, false) => {
                let opened = passphrases.iter().find_map(open);
                opened.ok_or_else(|| invalid_data("--passphrase is not the one it was written with"))?
            }
        };
        ClusterKeys::from_bytes(&bytes).ok_or_else(|| invalid_data("it holds no cluster key"))
    }

    /// Writes all rows to the inactive state family of `store` and makes it the active one.
    fn load_into(mut self, store: &NodeDb, me: &LocalNode, base: u64) -> io::Result<()> {
        let mut staging = SnapshotStaging::begin(store, &IncomingSnapshot::default(), "")?;
        let staged = loop {
            match read_part(&mut self.parts)? {
                Some(Part::Rows(rows)) => staging.add(&rows)?,
                Some(Part::End(end)) => break staging.finish(&end)?,
                Some(Part::Head(_)) => return Err(invalid_data("it has two headers")),
                None => return Err(invalid_data("it is truncated: it was not written completely")),
            }
        };

        let id = LogId { leader_id: LeaderId { term: self.head.term + 1, node_id: me.id.0 }, index: base };
        let encoded_id = wire::log_id(&id).encode_to_vec();
        let membership = StoredMembership::new(Some(id), single_voter_membership(me)?);
        let vote = Vote { leader_id: id.leader_id, committed: false };

        let family = store.family(META)?;
        let mut batch = WriteBatch::default();
        batch.put_cf(family, key::ACTIVE, [staged.family_number()]);
        batch.put_cf(family, key::APPLIED, &encoded_id);
        batch.put_cf(family, key::PURGED, &encoded_id);
        batch.put_cf(family, key::MEMBERSHIP, wire::stored_membership(&membership).encode_to_vec());
        batch.put_cf(family, key::VOTE, wire::vote(&vote).encode_to_vec());
        Ok(store.write_synced(batch)?)
    }
}

/// Reads the next part, which follows its length as a varint. Returns `None` at the end of the file.
fn read_part(input: &mut impl BufRead) -> io::Result<Option<Part>> {
    let mut length = 0_usize;
    let mut shift = 0;
    loop {
        let mut byte = [0];
        match input.read(&mut byte)? {
            0 if shift == 0 => return Ok(None),
            0 => return Err(invalid_data("it is truncated within a record")),
            _ => length |= usize::from(byte[0] & 0x7f) << shift,
        }
        if byte[0] < 0x80 {
            break;
        }
        shift += 7;
        if shift > 28 {
            return Err(invalid_data("a record has no valid length"));
        }
    }
    if length > MAX_PART_BYTES {
        return Err(invalid_data(format!("a record has an invalid length of {length} bytes")));
    }

    let mut bytes = vec![0; length];
    input.read_exact(&mut bytes)?;
    Ok(wire::decode::<BackupPart>("a part of it", &bytes)?.part)
}

/// Restores the backup in `file` into `start.data_dir`, as the only member of its cluster. Returns the cluster's name.
///
/// All numbering continues far above the backup's, so that the Web Admin treats the restored cluster as the newer one.
pub(crate) async fn restore(
    start: StartOptions,
    file: &Path,
    passphrases: &[&str],
    tuning: &RaftTuning,
) -> Result<String, OpenError> {
    let unusable = |reason: io::Error| OpenError::Backup(file.to_owned(), reason);
    let (name, zone) = name_and_zone(&start)?;
    let backup = BackupReader::open(file).map_err(unusable)?;
    let keys = backup.keys(passphrases).map_err(unusable)?;

    let directory = DataDir::lock(&start.data_dir, true)?;
    directory.prepare_for_new_node()?;
    let addresses = NodeAddresses::bind_for(&start).await?;
    let new_node = NewNodeIdentity::new(name, zone, start.witness, start.vote)?;

    let base = recover::next_base(backup.head.numbered);
    let cluster_id = backup.head.cluster_id.clone();
    let cluster_name = backup.head.cluster_name.clone();
    let metadata = new_node.metadata(base, &cluster_id, &cluster_name, &addresses);
    let store = open_database(&directory.db(), &metadata, true).await?;

    let csr = new_node.csr(&new_node.node_key)?;
    let member = member_row(base, &new_node, &addresses)?;
    let mut identity = NodeIdentity {
        metadata,
        keys,
        node_key: new_node.node_key,
        upstream_key: new_node.upstream_key,
        certificate: Vec::new(),
        trust_roots: TrustRoots::default(),
    };
    let me = identity.local_node(addresses.listen)?;

    let task_store = store.clone();
    let task_node = me.clone();
    run_blocking(move || backup.load_into(&task_store, &task_node, base)).await.map_err(unusable)?;

    let (trust_roots, signing_ca) = load_cas(&store, &identity.keys).map_err(unusable)?;
    identity.certificate = signing_ca
        .sign(
            &csr,
            &certificate_names(&cluster_id, base),
            certificate_expiry(&Meta::default(), tuning.certificate_life),
        )
        .map_err(OpenError::during("sign the node's certificate"))?;
    identity.trust_roots = trust_roots;

    let command = command::Kind::Recover(Recover { base, keep: Some(member), by: "operator".into() });
    commit_alone(&me, &identity.trust_roots, &store, command, None, tuning).await?;
    identity.save(&directory)?;
    Ok(cluster_name)
}

/// The restored node's row in the table of members.
fn member_row(id: u64, node: &NewNodeIdentity, addresses: &NodeAddresses) -> Result<Member, OpenError> {
    Ok(Member {
        id,
        name: node.name.clone(),
        zone: node.zone.clone(),
        address: addresses.advertise.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster_version: quire_proto::CLUSTER_VERSION,
        witness: node.witness,
        incarnation: node.incarnation.clone(),
        upstream_csr_der: node.csr(&node.upstream_key)?.into(),
        ..Member::default()
    })
}

/// The cluster's trust roots and its signing CA, from the tables.
fn load_cas(store: &NodeDb, keys: &ClusterKeys) -> io::Result<(TrustRoots, ClusterCa)> {
    let view = store.view()?;
    let meta = rows::meta(&view).map_err(io::Error::other)?;
    let row = rotation::row(&view).map_err(io::Error::other)?;

    let trust_roots = TrustRoots::from_tables(&meta, &row).ok_or_else(|| invalid_data("it holds no CA"))?;
    let signing_ca = crate::pki::renewal::signing_ca(keys, &meta, &row)
        .map_err(|why| invalid_data(format!("{ERROR_CONTEXT}: {why:#}")))?;
    Ok((trust_roots, signing_ca))
}
