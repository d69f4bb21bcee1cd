//! The support bundle: one archive of diagnostics for remote support.
//!
//! [`stream`] makes one on a running node; [`write()`] makes one from a [`BundleInput`] that the caller has
//! gathered. A bundle is a zstd-compressed tar. Its last file is a manifest with the size and SHA-256 of
//! every other file.
//!
//! Invariant: a bundle contains no secret. No key, token or sealed text goes into it; sealed settings are
//! opened only in memory. Settings pass through `mask`, and all text is searched for the settings' secrets
//! before it is written. A bundle includes the last lines of each node's log, which `telemetry` keeps in
//! memory (1 MiB), so a secret must never be logged.
//!
//! Data that identifies devices is included only if an operator on site asks for it. Hidden devices and
//! addresses, and the values that `[privacy]` masks, are never in a bundle for the Web Admin.

mod archive;
mod content;
mod mask;

use std::io;
use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use quire_coordinator::store::rows;
use quire_proto::id::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::ConsoleState;
use super::objects::StatusObject;
use super::recovery::{MAX_QUEUED_CHUNKS, write_chunked};
use crate::cluster::{Cluster, ClusterKeys, DbView};
use crate::doctor::DoctorFinding;
use crate::privacy::SiteMasker;
use crate::telemetry;

pub(crate) use archive::{ManifestEntry, verify};
use mask::Scrubber;

/// Selects what a bundle includes.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(crate) struct BundleOptions {
    /// What identifies devices: addresses, serial numbers, names.
    #[serde(default)]
    pub(crate) with_devices: bool,
    /// It leaves the site: what is hidden stays.
    #[serde(skip)]
    pub(crate) upstream: bool,
}

/// The data that a bundle is made from, gathered before the first byte is written.
pub(crate) struct BundleInput {
    pub(crate) wanted: BundleOptions,
    /// The node's name.
    pub(crate) node: String,
    pub(crate) doctor: Vec<DoctorFinding>,
    /// The tables, where they can be read.
    pub(crate) view: Option<DbView>,
    /// Opens what the settings keep sealed, so that it can be kept out.
    pub(crate) keys: Option<ClusterKeys>,
    /// Of a node that runs.
    pub(crate) status: Option<StatusObject>,
    pub(crate) metrics: Option<String>,
    pub(crate) log: Vec<String>,
    /// The other nodes by name, with the last lines of their logs or why those are missing.
    pub(crate) other_logs: Vec<(String, Result<Vec<String>, String>)>,
}

/// Writes a bundle. Blocks on the disk, and on `out`.
pub(crate) fn write(known: &BundleInput, out: impl io::Write) -> io::Result<()> {
    let meta = match &known.view {
        Some(view) => rows::meta(view).map_err(io::Error::other)?,
        None => quire_proto::store::Meta::default(),
    };
    let secrets = match &known.keys {
        Some(keys) => crate::cluster::settings_secrets(keys, &meta.settings_toml),
        None => Vec::new(),
    };
    let hide: &[String] = if known.wanted.upstream { &meta.hide } else { &[] };
    let mut scrubber = Scrubber::new(&secrets, &meta.settings_toml, hide);
    if let Some(view) = known.view.as_ref().filter(|_| known.wanted.upstream) {
        scrubber.privacy = SiteMasker::load(view, &meta).map_err(io::Error::other)?;
    }
    content::write(known, &meta, &scrubber, out)
}

/// Runs the doctor's checks and streams a bundle through [`write_chunked`].
pub(crate) fn stream(site: &Arc<ConsoleState>, wanted: BundleOptions) -> mpsc::Receiver<io::Result<Bytes>> {
    let (pieces, taken) = mpsc::channel(MAX_QUEUED_CHUNKS);
    let site = Arc::clone(site);
    tokio::spawn(async move {
        let (doctor, other_logs) =
            tokio::join!(site.doctor.run_checks_for_bundle(wanted.upstream), fetch_logs(&site.cluster));
        site.update_metrics();
        let known = BundleInput {
            wanted,
            node: site.cluster.me().name.clone(),
            doctor,
            view: Some(site.cluster.view()),
            keys: Some(site.cluster.keys()),
            status: StatusObject::of(&site.cluster).ok(),
            metrics: Some(site.metrics.render()),
            log: telemetry::last_lines(),
            other_logs,
        };
        write_chunked(pieces, move |out| write(&known, out)).await;
    });
    taken
}

async fn fetch_logs(cluster: &Cluster) -> Vec<(String, Result<Vec<String>, String>)> {
    let others = rows::members(&cluster.view()).unwrap_or_default().into_iter();
    let fetches = others.filter(|member| member.id != cluster.me().id.0).map(|member| async move {
        let log = cluster.fetch_log(NodeId(member.id)).await.map_err(|status| match status.code() {
            tonic::Code::Unimplemented => "it runs an earlier release".to_owned(),
            _ => format!("it does not answer ({})", status.message()),
        });
        (member.name, log)
    });
    futures::future::join_all(fetches).await
}

/// Over the control socket.
pub(super) async fn serve(
    State(site): State<Arc<ConsoleState>>,
    Json(wanted): Json<BundleOptions>,
) -> Response {
    Body::from_stream(ReceiverStream::new(stream(&site, wanted))).into_response()
}
