//! The browser of a scan, for profiles whose pages need JavaScript.
//!
//! A scan has no data directory, so Chromium gets a private temporary one. It starts only when a profile asks for a page.

use std::path::PathBuf;

use quire_device::web::browser::Browser;

/// A browser and its directory, which is removed when this is dropped.
pub(super) struct ScanBrowser {
    browser: Browser,
    dir: PathBuf,
}

impl ScanBrowser {
    /// `None` where Chromium is not installed or no temporary directory can be made.
    pub(super) fn create() -> Option<ScanBrowser> {
        if !Browser::is_installed() {
            return None;
        }

        let dir = std::env::temp_dir().join(format!("quire-discover-{:016x}", getrandom::u64().ok()?));
        quire_platform::files::create_private_dir(&dir).ok()?;
        Some(ScanBrowser { browser: Browser::new(&dir), dir })
    }

    pub(super) fn handle(&self) -> Browser {
        self.browser.clone()
    }

    /// Ends Chromium, if it runs.
    pub(super) async fn close(self) {
        self.browser.close().await;
    }
}

impl Drop for ScanBrowser {
    fn drop(&mut self) {
        if let Err(error) = std::fs::remove_dir_all(&self.dir) {
            tracing::debug!(%error, dir = %self.dir.display(), "cannot remove the browser's temporary directory");
        }
    }
}
