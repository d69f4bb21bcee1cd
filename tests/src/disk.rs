//! Small tmpfs file systems that a test can fill up.

use anyhow::{Context, Result};
use std::fs::OpenOptions;
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

/// A small file system, unmounted on drop.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    /// `None` where none can be mounted.
    ///
    /// # Errors
    /// When there is no room for a directory.
    pub fn mount(at: &Path, megabytes: u64) -> Result<Option<SmallDisk>> {
        std::fs::create_dir(at).context("make a place for a disk")?;
        let mounted = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &format!("size={megabytes}m,mode=0700"), "quire-test"])
            .arg(at)
            .output()
            .context("run mount")?;
        Ok(mounted.status.success().then(|| SmallDisk(at.to_owned())))
    }

    /// Leaves so many MB; 0: nothing at all. Takes more where there is more again.
    ///
    /// # Errors
    /// When it cannot be looked at or written.
    pub fn fill(&self, left: u64) -> Result<()> {
        let stat =
            Command::new("df").args(["--output=avail", "-B1M"]).arg(&self.0).output().context("run df")?;
        let free =
            String::from_utf8_lossy(&stat.stdout).lines().nth(1).unwrap_or_default().trim().parse::<u64>()?;
        let some = vec![1_u8; usize::try_from(free.saturating_sub(left))? << 20];
        let path = self.0.join("somebody-else");
        let mut file = OpenOptions::new().create(true).append(true).open(path).context("fill the disk")?;
        match file.write_all(&some) {
            // `df` rounds up.
            Err(error) if error.kind() != ErrorKind::StorageFull => Err(error).context("fill the disk"),
            _ => Ok(()),
        }
    }

    /// Takes away what filled it.
    ///
    /// # Errors
    /// When nothing did.
    pub fn clear(&self) -> Result<()> {
        std::fs::remove_file(self.0.join("somebody-else")).context("make room")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).output();
    }
}
