//! The thread that stores the simulated history while the Web Admin and the cluster already run.

use std::net::Ipv4Addr;
use std::path::Path;
use std::thread::JoinHandle;

use anyhow::{Context as _, Result, bail};
use quire_admin::sim::EnrolledSite;
use quire_admin::store::AdminStore;
use quire_tests::history::HistoryPrinter;
use quire_tests::history::demo::load_demo;
use tokio::runtime::Runtime;
use tokio::sync::oneshot;

use crate::Options;

/// Dropping it cancels the thread and waits for it, so that nothing writes to a directory that is being removed.
pub(crate) struct HistoryLoader {
    thread: Option<JoinHandle<Result<EnrolledSite>>>,
    cancel: Option<oneshot::Sender<()>>,
    /// The demo's site, once all history is stored.
    site: Option<EnrolledSite>,
    store: AdminStore,
    runtime: Runtime,
}

impl HistoryLoader {
    /// Begins to fill the database of the Web Admin in `data`. A server finalizes no bill in its first hour, so none
    /// is made from a part of the history.
    pub(crate) fn start(
        runtime: Runtime,
        data: &Path,
        printers: Vec<HistoryPrinter>,
        options: &Options,
    ) -> Result<HistoryLoader> {
        let store = runtime.block_on(AdminStore::open(data, None))?;
        let [_, second, third, fourth] = options.base.octets();
        let spare_base = Ipv4Addr::new(127, second ^ 64, third, fourth);
        let is_continued = !options.history_only;
        let days = options.days;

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

        Ok(HistoryLoader { thread: Some(thread), cancel: Some(cancel), site: None, store, runtime })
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
        let site = self.site.take().context("the history is not stored")?;
        self.runtime.block_on(site.hand_over(enroll))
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
