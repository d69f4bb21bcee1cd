//! The three ways to start a node: `init` for a new cluster, `join`, and `open` for every later start.
//!
//! The order matters. `node.json` is written only when everything else is in place. Raft does not contact
//! other nodes until the database is known to belong to the node that `node.json` names.
//!
//! `open` refuses tables of a cluster version that this program does not support.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use prost::Message as _;
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::raft::upgrade;
use quire_coordinator::store::rows;
use quire_coordinator::version;
use quire_platform::files::is_environment_error;
use quire_proto::cluster::{JoinReply, JoinRequest, RaftNode};
use quire_proto::id::NodeId;
use quire_proto::store::{Bootstrap, Member, Meta, UpdateMember, command};
use rocksdb::WriteBatch;

use super::addresses::{NodeAddresses, PeerHosts, name_and_zone, replacement_address, unspecified_for};
use super::join::{self, ca_key_purpose, certificate_names, check_name};
use super::join_retry::JoinRetry;
use super::launch::{RunningNode, commit_alone, launch};
use super::node_identity::{NewNodeIdentity, NodeIdentity, random_id};
use super::origin;
use crate::admission::AdmissionState;
use crate::admission::refusal;
use crate::pki::cluster_key::{self, ClusterKeys};
use crate::pki::cluster_secret::ClusterSecret;
use crate::pki::join_token::JoinToken;
use crate::pki::renewal::{certificate_expiry, renew_if_overdue};
use crate::pki::trust_roots::TrustRoots;
use crate::raft::propose::propose;
use crate::raft::proposer::Proposer;
use crate::raft::{RaftPeer, RaftTuning, run_blocking};
use crate::rpc::client::CloneSigns;
use crate::storage::data_dir::{DB, DataDir, NodeMetadata, SET_ASIDE};
use crate::storage::db::{DbView, META, NodeDb, NodeDbError, key};
use crate::storage::{disk_space, inherited};
use crate::tls::ClusterCa;
use crate::{LocalNode, OpenError, StartOptions};

const VERSION: &str = env!("CARGO_PKG_VERSION");
const OPEN_DATABASE: &str = "open the database";
/// Lets the members form their quorum first, if they boot together with a clone.
const SUSPECTED_CLONE_DELAY: Duration = Duration::from_secs(10);

/// The text with which a database names the node that it belongs to.
pub(crate) fn db_owner_tag(metadata: &NodeMetadata) -> String {
    format!("cluster {} node {} incarnation {}", metadata.cluster_id, metadata.id, metadata.incarnation)
}

/// Opens the database. A new one is tagged as this node's; an existing one must carry that tag.
pub(crate) async fn open_database(
    path: &Path,
    metadata: &NodeMetadata,
    is_new: bool,
) -> Result<NodeDb, OpenError> {
    let path = path.to_owned();
    let owner = db_owner_tag(metadata);
    let opened = run_blocking(move || Ok(open_database_blocking(&path, &owner, is_new)));
    opened.await.map_err(OpenError::during(OPEN_DATABASE))?
}

fn open_database_blocking(path: &Path, owner: &str, is_new: bool) -> Result<NodeDb, OpenError> {
    let damaged = |reason: String| OpenError::unreadable_database(path.to_owned(), reason);
    if let Some(data_dir) = path.parent() {
        disk_space::release_reserve_for_start(data_dir)?;
    }
    if !is_new && !path.join("CURRENT").exists() {
        return Err(damaged("the database is missing or was wiped".into()));
    }

    let store = match NodeDb::open(path) {
        Ok(store) => store,
        Err(error) if is_environment_error(&error.reason) => {
            let reason = format!("{}: its files are kept; fix this and start again", error.reason);
            return Err(OpenError::Start(OPEN_DATABASE, reason));
        }
        Err(error) => return Err(damaged(error.to_string())),
    };

    if is_new {
        store_owner_tag(&store, owner).map_err(OpenError::during(OPEN_DATABASE))?;
        return Ok(store);
    }

    let found = store.meta(key::OWNER).map_err(OpenError::during(OPEN_DATABASE))?.unwrap_or_default();
    if found != owner.as_bytes() {
        return Err(OpenError::Foreign(path.to_owned(), String::from_utf8_lossy(&found).into_owned()));
    }
    Ok(store)
}

fn store_owner_tag(store: &NodeDb, owner: &str) -> Result<(), NodeDbError> {
    let mut batch = WriteBatch::default();
    batch.put_cf(store.family(META)?, key::OWNER, owner.as_bytes());
    store.write_synced(batch)
}

/// Closes the database, so that this process can open it again. Blocks for up to `timeout`, while tasks that are ending
/// still have handles.
pub(super) fn close_database(store: NodeDb, timeout: Duration) {
    const POLL_INTERVAL: Duration = Duration::from_millis(10);

    // A compaction that frees disk space would keep the database open for minutes.
    store.db().cancel_all_background_work(false);

    let mut waited = Duration::ZERO;
    while store.handle_count() > 1 && waited < timeout {
        std::thread::sleep(POLL_INTERVAL);
        waited += POLL_INTERVAL;
    }
}

/// Creates a cluster with this node as its only member, and launches the node.
pub(crate) async fn init(
    start: StartOptions,
    cluster_name: &str,
    tuning: RaftTuning,
) -> Result<RunningNode, OpenError> {
    check_cluster_name("--init", cluster_name)?;
    name_and_zone(&start)?;
    let directory = DataDir::lock(&start.data_dir, true)?;
    found(start, directory, cluster_name, None, tuning).await
}

pub(super) fn check_cluster_name(option: &str, name: &str) -> Result<(), OpenError> {
    if name.is_empty() || name.len() > 100 || name.chars().any(char::is_control) {
        return Err(OpenError::Address(format!("{option} needs a name of 1 to 100 printable characters")));
    }
    Ok(())
}

/// Like [`init`], in a directory that is locked already.
pub(super) async fn found(
    start: StartOptions,
    directory: DataDir,
    cluster_name: &str,
    secret: Option<&ClusterSecret>,
    tuning: RaftTuning,
) -> Result<RunningNode, OpenError> {
    let (name, zone) = name_and_zone(&start)?;
    directory.prepare_for_new_node()?;
    let addresses = NodeAddresses::bind_for(&start).await?;

    let new_node = NewNodeIdentity::new(name, zone, start.witness, start.vote)?;
    let (mut identity, mut bootstrap) = generate_cluster(cluster_name, new_node, &addresses, &tuning)?;
    let sealed = secret.map(|secret| secret.seal(&identity.keys, cluster_key::FIRST_GENERATION));
    bootstrap.secret = sealed.transpose().map_err(OpenError::during("seal the cluster secret"))?;

    let store = open_database(&directory.db(), &identity.metadata, true).await?;
    let me = identity.local_node(addresses.listen)?;
    let founder = RaftPeer { address: me.address.clone(), incarnation: me.incarnation.clone() };
    let command = command::Kind::Bootstrap(bootstrap);
    commit_alone(&me, &identity.trust_roots, &store, command, Some(founder), &tuning).await?;

    identity.save(&directory)?;
    origin::store_host_name(directory.path());
    launch(identity, directory, addresses, store, &tuning, AdmissionState::Open, CloneSigns::default()).await
}

/// Generates a new cluster's id, CA and key. Returns the identity of its first node, and its first command.
fn generate_cluster(
    cluster_name: &str,
    new_node: NewNodeIdentity,
    addresses: &NodeAddresses,
    tuning: &RaftTuning,
) -> Result<(NodeIdentity, Bootstrap), OpenError> {
    let cluster_id = random_id()?;
    let ca = ClusterCa::generate(&format!("quire {cluster_name}"))
        .map_err(OpenError::during("make the cluster's CA"))?;
    let certificate = ca
        .sign(
            &new_node.csr(&new_node.node_key)?,
            &certificate_names(&cluster_id, 1),
            certificate_expiry(&Meta::default(), tuning.certificate_life),
        )
        .map_err(OpenError::during("sign the node's certificate"))?;

    let keys = ClusterKeys::generate().map_err(OpenError::during("generate the cluster key"))?;
    let sealed = keys
        .seal(cluster_key::FIRST_GENERATION, &ca.private_key(), &ca_key_purpose(&cluster_id))
        .map_err(OpenError::during("seal the CA key"))?;

    let bootstrap = Bootstrap {
        cluster_name: cluster_name.to_owned(),
        cluster_id: cluster_id.clone(),
        ca_certificate_der: ca.certificate().to_vec().into(),
        ca_private_key_sealed: sealed.into(),
        secret: None,
        first: Some(Member {
            id: 1,
            name: new_node.name.clone(),
            zone: new_node.zone.clone(),
            address: addresses.advertise.clone(),
            version: VERSION.to_owned(),
            cluster_version: tuning.cluster_version,
            witness: new_node.witness,
            vote: new_node.vote.stored(),
            incarnation: new_node.incarnation.clone(),
            upstream_csr_der: new_node.csr(&new_node.upstream_key)?.into(),
            certificate_der: certificate.clone().into(),
            ..Member::default()
        }),
    };
    let identity = NodeIdentity {
        metadata: new_node.metadata(1, &cluster_id, cluster_name, addresses),
        keys,
        node_key: new_node.node_key,
        upstream_key: new_node.upstream_key,
        certificate,
        trust_roots: TrustRoots::from_certificates(&[ca.certificate()]).unwrap_or_default(),
    };
    Ok((identity, bootstrap))
}

/// Joins a cluster through the member at `seed`, and launches the node.
pub(crate) async fn join(
    start: StartOptions,
    seed: &str,
    token: &str,
    tuning: RaftTuning,
) -> Result<RunningNode, OpenError> {
    let token = JoinToken::parse(token)?;
    let (name, zone) = name_and_zone(&start)?;
    let directory = DataDir::lock(&start.data_dir, true)?;
    directory.prepare_for_new_node()?;

    let mut retry = JoinRetry::new(start.is_unattended);
    let addresses = loop {
        match NodeAddresses::bind_for(&start).await {
            Err(error) if error.is_network_down() && retry.pause(&error.to_string()).await => {}
            bound => break bound?,
        }
    };

    let joining =
        JoiningNode { identity: NewNodeIdentity::new(name, zone, start.witness, start.vote)?, addresses };
    let reply = join::request_join(seed, &token, joining.request(Some(&token), &tuning)?, retry).await?;
    joining.launch(directory, &reply, Some(&token), &tuning).await
}

/// Lets the stopped node in a data directory join again, as a new member with the options that it had. Its data is set
/// aside only once the cluster has admitted it.
pub(crate) async fn rejoin(
    mut start: StartOptions,
    seed: &str,
    token: &str,
    tuning: RaftTuning,
) -> Result<RunningNode, OpenError> {
    let token = JoinToken::parse(token)?;
    let directory = DataDir::lock(&start.data_dir, false)?;
    if let Ok(former) = directory.read_metadata() {
        inherit_options(&mut start, former);
    }

    let joining = JoiningNode::new(&start).await?;
    let request = joining.request(Some(&token), &tuning)?;
    let reply = join::request_join(seed, &token, request, JoinRetry::new(false)).await?;

    directory.set_aside()?;
    joining.launch(directory, &reply, Some(&token), &tuning).await
}

/// Fills in the options that were not given from the `node.json` of a former member.
pub(super) fn inherit_options(start: &mut StartOptions, former: NodeMetadata) {
    start.name.get_or_insert(former.name);
    start.zone.get_or_insert(former.zone);
    start.vote.get_or_insert(former.vote);
    start.witness |= former.witness;

    if !former.detected && start.listen.is_none() {
        start.listen = former.listen.parse().ok();
        start.advertise.get_or_insert(former.advertise);
    }
}

/// A node that asks a member to admit it.
pub(super) struct JoiningNode {
    identity: NewNodeIdentity,
    addresses: NodeAddresses,
}

impl JoiningNode {
    pub(super) async fn new(start: &StartOptions) -> Result<Self, OpenError> {
        let (name, zone) = name_and_zone(start)?;
        let addresses = NodeAddresses::bind_for(start).await?;
        Ok(JoiningNode { identity: NewNodeIdentity::new(name, zone, start.witness, start.vote)?, addresses })
    }

    pub(super) fn request(
        &self,
        token: Option<&JoinToken>,
        tuning: &RaftTuning,
    ) -> Result<JoinRequest, OpenError> {
        let new_node = &self.identity;
        Ok(JoinRequest {
            token_id: token.map(|token| token.id.clone()).unwrap_or_default(),
            token_secret: token.map(|token| Bytes::copy_from_slice(&token.secret)).unwrap_or_default(),
            csr_der: new_node.csr(&new_node.node_key)?.into(),
            name: new_node.name.clone(),
            zone: new_node.zone.clone(),
            address: self.addresses.advertise.clone(),
            version: VERSION.to_owned(),
            witness: new_node.witness,
            vote: new_node.vote.stored(),
            incarnation: new_node.incarnation.clone(),
            upstream_csr_der: new_node.csr(&new_node.upstream_key)?.into(),
            wire_version: quire_proto::WIRE_VERSION,
            cluster_version: tuning.cluster_version,
            ..JoinRequest::default()
        })
    }

    /// Stores the admission in a directory that is prepared for a new node, and launches the node.
    pub(super) async fn launch(
        self,
        directory: DataDir,
        reply: &JoinReply,
        token: Option<&JoinToken>,
        tuning: &RaftTuning,
    ) -> Result<RunningNode, OpenError> {
        let JoiningNode { identity: new_node, addresses } = self;
        let trust_roots = join::verify_reply(token, reply)?;
        let keys = ClusterKeys::from_bytes(&reply.cluster_key)
            .ok_or_else(|| OpenError::Refused("the answer to the join has no cluster key".into()))?;
        let mut identity = NodeIdentity {
            metadata: new_node.metadata(reply.node, &reply.cluster_id, &reply.cluster_name, &addresses),
            keys,
            node_key: new_node.node_key,
            upstream_key: new_node.upstream_key,
            certificate: reply.certificate_der.to_vec(),
            trust_roots,
        };

        let store = open_database(&directory.db(), &identity.metadata, true).await?;
        if let Some(host) = &reply.host {
            store_join_host(&store, host)
                .map_err(OpenError::during("store which member admitted this node"))?;
        }
        inherit_readings(&directory, &store, &identity.metadata).await;
        identity.save(&directory)?;
        origin::store_host_name(directory.path());

        let running = launch(
            identity,
            directory,
            addresses,
            store,
            tuning,
            AdmissionState::Open,
            CloneSigns::default(),
        )
        .await?;
        Ok(running)
    }
}

/// Takes over the readings that wait in data that was set aside. Damaged data must not prevent the join.
async fn inherit_readings(directory: &DataDir, store: &NodeDb, metadata: &NodeMetadata) {
    let former = directory.path().join(SET_ASIDE).join(DB);
    if !former.exists() {
        return;
    }

    let store = store.clone();
    let cluster_id = metadata.cluster_id.clone();
    if let Err(error) = run_blocking(move || Ok(inherited::copy(&former, &store, &cluster_id)?)).await {
        tracing::warn!(%error, "cannot read this node's former data, so readings that waited there are lost");
    }
}

/// Stores the member that handled the join, which is the only peer that the new node knows at first.
fn store_join_host(store: &NodeDb, host: &RaftNode) -> Result<(), NodeDbError> {
    let mut batch = WriteBatch::default();
    batch.put_cf(store.family(META)?, key::HOST, host.encode_to_vec());
    store.write_synced(batch)
}

/// Launches the node in an existing data directory, and waits a while for the other members to admit it.
pub(crate) async fn open(start: StartOptions, tuning: RaftTuning) -> Result<RunningNode, OpenError> {
    let directory = DataDir::lock(&start.data_dir, false)?;
    let mut identity = NodeIdentity::load(&directory)?;
    let stored_metadata = identity.metadata.clone();
    let addresses = apply_start_options(&start, &mut identity.metadata).await?;

    let store = open_database(&directory.db(), &identity.metadata, false).await?;
    if store.meta(key::RECOVERING).map_err(OpenError::during("check for an interrupted recovery"))?.is_some()
    {
        return Err(OpenError::HalfRecovered);
    }

    let view = store.view().map_err(OpenError::during("read the tables"))?;
    check_tables(&view, &identity.metadata, &stored_metadata.name, tuning.cluster_version)?;
    let is_renewed = renew_expired_certificate(&mut identity, &view, tuning.certificate_life);
    let row =
        rows::member(&view, NodeId(identity.metadata.id)).map_err(OpenError::during("read the tables"))?;
    drop(view);
    if is_renewed || identity.metadata != stored_metadata {
        identity.save(&directory)?;
    }

    let mut signs =
        CloneSigns { was_duplicate: refusal::was_duplicate(&start.data_dir), may_be_clone: false };
    // Only a node with --peers could join under its new name.
    if let Some(row) = row.filter(|_| addresses.peers.count > 0) {
        let origin = origin::data_origin(&start.data_dir, start.name.as_deref(), &row, &addresses).await;
        signs.may_be_clone = !origin.may_keep_name();
    }
    if signs.may_be_clone {
        tracing::warn!(
            "this machine has another name and another address than its data says, so it may be a clone"
        );
        tokio::time::sleep(SUSPECTED_CLONE_DELAY).await;
    }

    let running =
        launch(identity, directory, addresses, store, &tuning, AdmissionState::Waiting, signs).await?;
    if let Err(why) = running.startup.wait_admitted().await {
        running.stop().await;
        running.close().await;
        return Err(OpenError::Fenced(why));
    }

    spawn_update_after_admission(&running, tuning.cluster_version);
    Ok(running)
}

/// Binds the listener, and overwrites the stored `metadata` with the options that were given.
async fn apply_start_options(
    start: &StartOptions,
    metadata: &mut NodeMetadata,
) -> Result<NodeAddresses, OpenError> {
    let stored_listen = metadata.listen.parse::<SocketAddr>().ok();
    let has_address_option =
        start.advertise.is_some() || start.listen.is_some_and(|listen| Some(listen) != stored_listen);
    let peers = PeerHosts::resolve(&start.peers).await;
    if start.advertise.is_none() && start.listen.is_none() && peers.shows_outdated(&metadata.advertise) {
        metadata.detected = true;
    }

    let advertise = if has_address_option {
        start.advertise.clone()
    } else {
        Some(address_to_advertise(metadata, &peers))
    };
    let listen = match (start.listen, stored_listen, &advertise) {
        (None, Some(stored), Some(advertise))
            if metadata.detected || stored.ip() == Ipv4Addr::UNSPECIFIED =>
        {
            Some(SocketAddr::new(unspecified_for(advertise).await, stored.port()))
        }
        _ => start.listen.or(stored_listen),
    };
    let addresses = NodeAddresses::bind(listen, advertise, peers).await?;

    metadata.name = start.name.clone().unwrap_or_else(|| metadata.name.clone());
    metadata.zone = start.zone.clone().unwrap_or_else(|| metadata.zone.clone());
    check_name("--name", &metadata.name).map_err(OpenError::Address)?;
    check_name("--zone", &metadata.zone).map_err(OpenError::Address)?;

    metadata.witness |= start.witness;
    metadata.vote = start.vote.unwrap_or(metadata.vote);
    metadata.detected &= !has_address_option;
    metadata.listen = addresses.listen.to_string();
    metadata.advertise.clone_from(&addresses.advertise);
    Ok(addresses)
}

/// Refuses tables of an unsupported cluster version, and a new name that another member already has.
fn check_tables(
    view: &DbView,
    metadata: &NodeMetadata,
    stored_name: &str,
    cluster_version: u32,
) -> Result<(), OpenError> {
    let meta = rows::meta(view).map_err(OpenError::during("read the tables"))?;
    upgrade::check(&meta, cluster_version).map_err(OpenError::Version)?;

    let members = rows::members(view).map_err(OpenError::during("read the tables"))?;
    let is_renamed = metadata.name != stored_name;
    if is_renamed && members.iter().any(|other| other.id != metadata.id && other.name == metadata.name) {
        let why = format!("another node is named `{}`: choose another --name", metadata.name);
        return Err(OpenError::Address(why));
    }
    Ok(())
}

/// Spawns a task that waits for admission, and then clears an earlier refusal and updates the member row.
fn spawn_update_after_admission(running: &RunningNode, cluster_version: u32) {
    let mut admission = running.startup.admission.subscribe();
    let proposer = running.proposer.clone();
    let me = running.me.clone();
    let data_dir = running.node_keys.path().to_owned();

    running.spawn(async move {
        if admission.wait_for(|state| *state == AdmissionState::Open).await.is_ok() {
            refusal::clear_refusal(&data_dir);
            origin::store_host_name_if_missing(&data_dir);
            update_member_row(proposer, me, cluster_version).await;
        }
    });
}

/// The stored advertised address, unless it was auto-detected and another has replaced it.
fn address_to_advertise(metadata: &NodeMetadata, peers: &PeerHosts) -> String {
    if metadata.detected
        && let Some(replacement) = replacement_address(&metadata.advertise, peers)
    {
        return replacement;
    }
    metadata.advertise.clone()
}

/// Renews a certificate that expired while the node was off, before any peer sees it. Returns true if it did.
pub(crate) fn renew_expired_certificate(identity: &mut NodeIdentity, view: &DbView, life: Duration) -> bool {
    let node = identity.metadata.id;
    match renew_if_overdue(&identity.keys, view, node, &identity.node_key, &identity.certificate, life) {
        Ok(None) => false,
        Ok(Some(certificate)) => {
            tracing::info!("renewed this node's certificate, which had expired or was about to");
            identity.certificate = certificate;
            true
        }
        Err(why) => {
            let why = format!("{why:#}");
            tracing::warn!(
                why,
                "this node's certificate has expired and cannot be renewed: others will refuse it"
            );
            false
        }
    }
}

/// Commits what this start changed about the node, as soon as there is a quorum.
async fn update_member_row(proposer: Proposer, me: LocalNode, cluster_version: u32) {
    /// A node with a new address reports it at once, and retries until the tables have it.
    const RETRY_INTERVAL: Duration = Duration::from_secs(2);

    loop {
        let view = proposer.store.view().ok();
        let stores_votes = view
            .as_ref()
            .and_then(|view| rows::meta(view).ok())
            .is_some_and(|meta| meta.cluster_version >= version::VERSION_11);

        if let Some(row) = view.and_then(|view| rows::member(&view, me.id).ok().flatten()) {
            let matches_except_vote = row.name == me.name
                && row.zone == me.zone
                && row.address == me.address
                && row.version == VERSION
                && row.witness == me.witness
                && row.cluster_version == cluster_version;
            if matches_except_vote && row.vote == me.vote.stored() {
                return;
            }

            let update = command::Kind::UpdateMember(UpdateMember {
                id: row.id,
                name: Some(me.name.clone()),
                zone: Some(me.zone.clone()),
                address: Some(me.address.clone()),
                version: Some(VERSION.to_owned()),
                cluster_version: Some(cluster_version),
                witness: Some(me.witness),
                vote: stores_votes.then(|| me.vote.stored()),
                ..UpdateMember::default()
            });
            if (!matches_except_vote || stores_votes)
                && let Err(reason) = propose(&proposer, update, LONG_COMMIT_TIMEOUT).await
            {
                tracing::info!(%reason, "cannot tell the cluster this node's new options or release yet; retrying");
            }
        }

        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closed_database_opens_again_although_an_ending_task_had_a_view() {
        let dir = tempfile::TempDir::new().unwrap();
        let store = NodeDb::open(dir.path()).unwrap();
        let view = store.view().unwrap();
        std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(100));
            drop(view);
        });

        close_database(store, Duration::from_secs(60));

        NodeDb::open(dir.path()).unwrap();
    }

    #[test]
    fn full_or_read_only_disk_is_not_reported_as_database_damage() {
        for reason in
            ["IO error: While appending to file: Disk quota exceeded", "IO error: Read-only file system"]
        {
            assert!(is_environment_error(reason), "{reason}");
        }
        assert!(!is_environment_error("Corruption: checksum mismatch"));
    }
}
