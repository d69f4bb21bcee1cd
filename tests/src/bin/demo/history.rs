//! The thread that stores the simulated history while the Web Admin and the cluster already run.
//!
//! A printer of a branch gets its id only when the search finds it. Its history is stored under another id, and moved then.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::Path;
use std::thread::JoinHandle;

use anyhow::{Context as _, Result, bail};
use quire_admin::sim::EnrolledSite;
use quire_admin::store::AdminStore;
use quire_proto::store::DeviceNews;
use quire_tests::history::demo::load_demo;
use quire_tests::history::{HistoryPrinter, now};
use tokio::runtime::Runtime;
use tokio::sync::oneshot;

use crate::Options;

/// The demo reads no key during a call.
const MAX_JOINS_PER_CALL: usize = 8;

/// Dropping it cancels the thread and waits for it, so that nothing writes to a directory that is being removed.
pub(crate) struct HistoryLoader {
    thread: Option<JoinHandle<Result<EnrolledSite>>>,
    cancel: Option<oneshot::Sender<()>>,
    /// The demo's site, once all history is stored.
    site: Option<EnrolledSite>,
    /// The printers that the cluster has not found yet, by the id of their history.
    unfound: BTreeMap<String, HistoryPrinter>,
    store: AdminStore,
    runtime: Runtime,
}

impl HistoryLoader {
    /// Begins to fill the database of the Web Admin in `data`. A server finalizes no bill in its first hour, so none
    /// is made from a part of the history. The cluster knows `printers`, and is yet to find `unfound`.
    pub(crate) fn start(
        runtime: Runtime,
        data: &Path,
        mut printers: Vec<HistoryPrinter>,
        unfound: Vec<HistoryPrinter>,
        options: &Options,
    ) -> Result<HistoryLoader> {
        let store = runtime.block_on(AdminStore::open(data, None))?;
        let [_, second, third, fourth] = options.base.octets();
        let spare_base = Ipv4Addr::new(127, second ^ 64, third, fourth);
        let is_continued = !options.history_only;
        let days = options.days;

        printers.extend_from_slice(&unfound);
        let unfound = unfound.into_iter().map(|printer| (printer.id.clone(), printer)).collect();

        let (cancel, cancelled) = oneshot::channel();
        let handle = runtime.handle().clone();
        let thread_store = store.clone();
        let load = move || {
            handle.block_on(async {
                tokio::select! {
                    site = load_demo(&thread_store, printers, is_continued, spare_base, days) => site,
                    _ = cancelled => bail!("cancelled"),
                }
            })
        };
        let thread = std::thread::Builder::new().name("history".to_owned()).spawn(load)?;

        Ok(HistoryLoader { thread: Some(thread), cancel: Some(cancel), site: None, unfound, store, runtime })
    }

    /// Takes the result once storing has ended.
    pub(crate) fn poll(&mut self) -> Result<()> {
        let Some(thread) = self.thread.take_if(|thread| thread.is_finished()) else { return Ok(()) };

        let site = thread.join().unwrap_or_else(|_| bail!("its thread panicked"));
        self.site = Some(site.context("simulate the history")?);
        Ok(())
    }

    pub(crate) fn is_stored(&self) -> bool {
        self.site.is_some()
    }

    /// Gives the stored site to the cluster, which `enroll` enrols.
    pub(crate) fn hand_over(&mut self, enroll: impl FnOnce() -> Result<()>) -> Result<()> {
        let site = self.site.clone().context("the history is not stored")?;
        self.runtime.block_on(site.hand_over(enroll))
    }

    /// Moves histories to the devices that the cluster has reported at their addresses since the last call.
    pub(crate) fn join_found_printers(&mut self) -> Result<()> {
        let Some(site) = self.site.as_ref().filter(|_| !self.unfound.is_empty()) else { return Ok(()) };

        let pairs = self.runtime.block_on(site.devices_at_one_address())?;
        let mut joined = Vec::new();
        let found = pairs.into_iter().filter_map(|(past, device)| Some((self.unfound.get(&past)?, device)));
        for (printer, device) in found.take(MAX_JOINS_PER_CALL) {
            let row = printer.row();
            let news =
                DeviceNews { device, faces: vec![row.face], address: row.address, ..DeviceNews::default() };
            self.runtime.block_on(site.update_device(&news, now()))?;
            joined.push(printer.id.clone());
        }

        self.unfound.retain(|id, _| !joined.contains(id));
        Ok(())
    }
}

impl Drop for HistoryLoader {
    fn drop(&mut self) {
        drop(self.cancel.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }

        self.runtime.block_on(self.store.close());
    }
}
