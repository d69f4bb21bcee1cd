//! The state of updates in the cluster's status.

use quire_coordinator::update::UpdateState;
use quire_proto::upstream::ReportedUpdate;
use quire_web::api::{non_empty, non_empty_list};
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

/// Whether the Web Admin may update the nodes, and its latest update.
#[skip_serializing_none]
#[derive(Default, Deserialize, Serialize, ToSchema)]
#[schema(as = Update)]
pub(crate) struct UpdateObject {
    /// Whether every node has opted in, and the settings do not deny updates.
    enabled: bool,
    /// The nodes that have not opted in.
    disabled_nodes: Option<Vec<String>>,
    /// When nodes may install.
    window: String,
    /// The release of the latest update.
    version: Option<String>,
    /// `none`, `downloading`, `waiting`, `installing`, `updated`, `cancelled`, `failed` or `rolled-back`.
    state: String,
    /// What the update waits for, or why it ended.
    detail: Option<String>,
    /// All of this in one line.
    pub(crate) summary: String,
}

impl From<ReportedUpdate> for UpdateObject {
    fn from(update: ReportedUpdate) -> Self {
        let ReportedUpdate { enabled, version, state, detail, window, nodes, .. } = update;
        let disabled: Vec<String> =
            nodes.into_iter().filter(|node| !node.enabled).map(|node| node.name).collect();

        let consent = match enabled {
            true => format!("on (window: {window})"),
            false if disabled.is_empty() => "off: the settings deny them".to_owned(),
            false => format!("off until `quire-updater enable` is run on {}", disabled.join(", ")),
        };
        let summary = match UpdateState::parse(&state) {
            Some(UpdateState::None) => consent,
            Some(UpdateState::RolledBack) => format!("{consent}; {detail}"),
            _ if detail.is_empty() => format!("{consent}; release {version}: {state}"),
            _ => format!("{consent}; release {version}: {state} ({detail})"),
        };

        UpdateObject {
            enabled,
            disabled_nodes: non_empty_list(disabled),
            window,
            version: non_empty(&version),
            state,
            detail: non_empty(&detail),
            summary,
        }
    }
}
