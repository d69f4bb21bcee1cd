//! Small tmpfs file systems that a test can fill up.

use anyhow::{Context, Result};
use std::fs::OpenOptions;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

const FILLER_FILE: &str = "somebody-else";

/// A small file system, unmounted on drop.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Creates the directory `at` and mounts a tmpfs there. Returns `None` if the host does not allow that.
    pub fn mount(at: &Path, megabytes: u64) -> Result<Option<SmallDisk>> {
        std::fs::create_dir(at).context("make a place for a disk")?;
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={megabytes}m,mode=0700"), "quire-test"])
            .arg(at)
            .output()
            .context("run mount")?;
        Ok(mounted.status.success().then(|| SmallDisk(at.to_owned())))
    }

    /// Fills the disk until `keep_free_mb` are left. A further call also fills space that was freed in between.
    pub fn fill(&self, keep_free_mb: u64) -> Result<()> {
        let df =
            Command::new("df").args(["--output=avail", "-B1M"]).arg(&self.0).output().context("run df")?;
        let output = String::from_utf8_lossy(&df.stdout);
        let free_mb: u64 = output.lines().nth(1).unwrap_or_default().trim().parse()?;

        let filler = vec![1_u8; usize::try_from(free_mb.saturating_sub(keep_free_mb))? << 20];
        let path = self.0.join(FILLER_FILE);
        let mut file = OpenOptions::new().create(true).append(true).open(path).context("fill the disk")?;
        match file.write_all(&filler) {
            // `df` rounds up, so the filler may not quite fit.
            Err(error) if error.kind() == ErrorKind::StorageFull => Ok(()),
            result => result.context("fill the disk"),
        }
    }

    /// Frees the space that [`SmallDisk::fill`] took. Fails if the disk was not filled.
    pub fn clear(&self) -> Result<()> {
        std::fs::remove_file(self.0.join(FILLER_FILE)).context("make room")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).output();
    }
}
