//! The Prometheus endpoint `/metrics`.

use std::sync::OnceLock;

use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use quire_admin::alerts::count_open_alerts;
use quire_admin::clock;
use quire_admin::data_dir::DataDiskSpace;
use quire_admin::releases::rollout::stopped_version;
use quire_admin::sites::billing_hold::restore_hold;
use quire_admin::store::delivery_queue::count_delivery_failures;

use crate::console::{AdminCaller, PageError};

/// The name and the help text of each metric.
const METRICS: [(&str, &str); 21] = [
    ("quire_admin_links", "Sites that are connected"),
    ("quire_admin_sites_overdue", "Sites that missed a check-in or lost their permanent connection"),
    ("quire_admin_readings_stored_total", "Readings stored"),
    ("quire_admin_readings_duplicate_total", "Newer entries whose reading was already stored"),
    ("quire_admin_delta_batches_total", "Batches that arrived as differences from stored readings"),
    ("quire_admin_delta_batches_resent_total", "Delta batches that a site had to send again in full"),
    ("quire_admin_readings_skipped_total", "Entries that a site sent again after a lost acknowledgement"),
    ("quire_admin_readings_conflict_total", "Readings with a known id and other content"),
    ("quire_admin_conflicts", "Readings with a known id and other content, as stored in the database"),
    ("quire_admin_delivery_attempts_total", "Attempts to send a mail or call a webhook"),
    ("quire_admin_refused_total", "Site connections that were refused"),
    ("quire_admin_alerts_open", "Open alerts of all sites"),
    ("quire_admin_time_seconds", "The Web Admin's clock"),
    ("quire_admin_destinations_failing", "Destinations with a refused address, or a message to retry"),
    ("quire_admin_deliveries_given_up", "Alerts and bills that were given up in the last 24 hours"),
    ("quire_admin_disk_free_bytes", "Free space on the data directory's disk"),
    ("quire_admin_disk_low", "1 while the data directory's disk is nearly full"),
    ("quire_admin_backup_failed", "1 if the last daily backup failed"),
    ("quire_admin_backup_time_seconds", "When the newest daily backup was written"),
    ("quire_admin_rollout_stopped", "1 while a roll-out has stopped and waits for an admin"),
    ("quire_admin_billing_held", "1 while the recovery from a restore keeps bills back"),
];

/// The process's only recorder, which all its servers share (tests start several). The first call installs it.
pub fn recorder() -> Option<&'static PrometheusHandle> {
    static RECORDER: OnceLock<Option<PrometheusHandle>> = OnceLock::new();
    let install = || {
        let recorder = PrometheusBuilder::new().install_recorder().ok()?;
        for (name, text) in METRICS {
            match name.ends_with("_total") {
                true => metrics::describe_counter!(name, text),
                false => metrics::describe_gauge!(name, text),
            }
        }

        // Present from the start, so that an alert on zero links can fire and `rate()` sees the first increase.
        metrics::gauge!("quire_admin_links").set(0.0);
        for (name, _) in METRICS.into_iter().filter(|(name, _)| name.starts_with("quire_admin_readings_")) {
            metrics::counter!(name).increment(0);
        }
        Some(recorder)
    };

    RECORDER.get_or_init(install).as_ref()
}

/// A caller with only some customers gets the gauges of those customers, and no counters, because these count all
/// sites.
pub(super) async fn show(caller: AdminCaller) -> Result<Response, PageError> {
    let store = &caller.store;
    let now = clock::now();
    let sites = store.sites(now).await?;
    let (failing, given_up) = count_delivery_failures(store).await?;
    let gauges = [
        ("quire_admin_destinations_failing", failing as f64),
        ("quire_admin_deliveries_given_up", given_up as f64),
        ("quire_admin_conflicts", store.count_conflicts().await? as f64),
        ("quire_admin_alerts_open", count_open_alerts(store).await? as f64),
        ("quire_admin_sites_overdue", sites.iter().filter(|site| site.overdue).count() as f64),
        ("quire_admin_time_seconds", now.0 as f64 / 1000.0),
    ];
    let set_gauges = || gauges.iter().for_each(|(name, value)| metrics::gauge!(*name).set(*value));

    let text = if store.is_unrestricted() {
        let stopped = stopped_version(store).await?;
        let hold = restore_hold(store).await?;

        set_gauges();
        metrics::gauge!("quire_admin_rollout_stopped").set(u8::from(stopped.is_some()));
        metrics::gauge!("quire_admin_billing_held").set(u8::from(hold.is_some()));

        if let Some(disk) = DataDiskSpace::of(&store.dir) {
            metrics::gauge!("quire_admin_disk_free_bytes").set(disk.free_bytes as f64);
            metrics::gauge!("quire_admin_disk_low").set(u8::from(disk.is_low()));
        }
        recorder().map(PrometheusHandle::render).unwrap_or_default()
    } else {
        let scoped = PrometheusBuilder::new().build_recorder();
        metrics::with_local_recorder(&scoped, || {
            set_gauges();
            metrics::gauge!("quire_admin_links")
                .set(sites.iter().filter(|site| site.connected).count() as f64);
            METRICS.iter().for_each(|(name, text)| metrics::describe_gauge!(*name, *text));
        });
        scoped.handle().render()
    };

    Ok(([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], text).into_response())
}
