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
//! networks, and the values that `[privacy]` masks, are never in a bundle for the Web Admin.

mod archive;
mod content;
mod mask;
pub(super) mod site_log;

use std::io;
use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use quire_cluster::{Cluster, ClusterKeys, DbView, recent_log};
use quire_coordinator::privacy::hidden::HiddenNetworks;
use quire_coordinator::store::{rows, settings_text};
use quire_proto::id::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::ConsoleState;
use super::objects::StatusObject;
use super::recovery::{MAX_QUEUED_CHUNKS, write_chunked};
use crate::doctor::DoctorFinding;
use crate::privacy;

pub(crate) use archive::{ManifestEntry, verify};
use mask::Scrubber;

/// Selects what a bundle includes.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize)]
pub(crate) struct BundleOptions {
    /// Includes the data that identifies devices: addresses, serial numbers and names.
    #[serde(default)]
    pub(crate) with_devices: bool,
    /// The bundle goes to the Web Admin, so hidden data is left out.
    #[serde(skip)]
    pub(crate) upstream: bool,
}

/// The data that a bundle is made from, gathered before the first byte is written.
pub(crate) struct BundleInput {
    pub(crate) options: BundleOptions,
    /// The node's name.
    pub(crate) node: String,
    pub(crate) doctor: Vec<DoctorFinding>,
    /// A view of the tables, if they can be read.
    pub(crate) view: Option<DbView>,
    /// The keys to the sealed settings, so that their secrets can be found and removed.
    pub(crate) keys: Option<ClusterKeys>,
    /// Only present if the node is running.
    pub(crate) status: Option<StatusObject>,
    pub(crate) metrics: Option<String>,
    pub(crate) log: Vec<String>,
    /// The other nodes by name, with the last lines of their logs or why those are missing.
    pub(crate) other_logs: Vec<(String, Result<Vec<String>, String>)>,
}

impl BundleInput {
    /// The stored text of the settings; empty if the database cannot be opened.
    fn sealed_settings(&self) -> io::Result<String> {
        let Some(view) = &self.view else { return Ok(String::new()) };
        settings_text::toml(view).map_err(io::Error::other)
    }
}

/// Writes a bundle. Blocks on the disk, and on `out`.
pub(crate) fn write(input: &BundleInput, out: impl io::Write) -> io::Result<()> {
    let meta = match &input.view {
        Some(view) => rows::meta(view).map_err(io::Error::other)?,
        None => quire_proto::store::Meta::default(),
    };

    let settings = input.sealed_settings()?;
    let secrets = match &input.keys {
        Some(keys) => quire_cluster::settings_secrets(keys, &settings),
        None => Vec::new(),
    };
    let mut scrubber = Scrubber::new(&secrets, &settings);
    if input.options.upstream
        && let Some(view) = &input.view
    {
        scrubber.hidden = HiddenNetworks::load(view, &meta).map_err(io::Error::other)?;
        scrubber.privacy = privacy::site_masker(view, &meta).map_err(io::Error::other)?;
    }

    content::write(input, &meta, &scrubber, out)
}

/// Runs the doctor's checks and streams a bundle through [`write_chunked`].
pub(crate) fn stream(state: &Arc<ConsoleState>, options: BundleOptions) -> mpsc::Receiver<io::Result<Bytes>> {
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_CHUNKS);
    let state = Arc::clone(state);
    tokio::spawn(async move {
        let (doctor, other_logs) =
            tokio::join!(state.doctor.run_checks_for_bundle(options.upstream), fetch_logs(&state.cluster));

        state.update_metrics();
        let input = BundleInput {
            options,
            node: state.cluster.me().name.clone(),
            doctor,
            view: Some(state.cluster.view()),
            keys: Some(state.cluster.keys()),
            status: StatusObject::of(&state.cluster).ok(),
            metrics: Some(state.metrics.render()),
            log: recent_log::last_lines(),
            other_logs,
        };

        write_chunked(sender, move |out| write(&input, out)).await;
    });

    receiver
}

async fn fetch_logs(cluster: &Cluster) -> Vec<(String, Result<Vec<String>, String>)> {
    let others = rows::members(&cluster.view()).unwrap_or_default().into_iter();
    let fetches = others.filter(|member| member.id != cluster.me().id.0).map(|member| async move {
        let log = cluster
            .fetch_log(NodeId(member.id))
            .await
            .map_err(|status| format!("it does not answer ({})", status.message()));
        (member.name, log)
    });

    futures::future::join_all(fetches).await
}

/// The control socket's handler that streams a bundle.
pub(super) async fn serve(
    State(state): State<Arc<ConsoleState>>,
    Json(options): Json<BundleOptions>,
) -> Response {
    Body::from_stream(ReceiverStream::new(stream(&state, options))).into_response()
}
