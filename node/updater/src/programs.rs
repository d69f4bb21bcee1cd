//! The node's program and the two copies beside it. They share a file system, so a switch is a rename and needs no space.

use std::env::consts::EXE_SUFFIX;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use quire_platform::{files, update};
use quire_release::{ManifestError, ReleaseFile};
use serde::{Deserialize, Serialize};

use crate::client::remove_if_present;

const MB: u64 = 1_000_000;
/// Space that the copies must leave, because the node's database is often on the same disk.
const SPARE_BYTES: u64 = 200 * MB;

/// The checksums of both programs of an update, by which the updater recognises a third one from a package.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ProgramChange {
    pub(crate) from: ReleaseFile,
    pub(crate) to: ReleaseFile,
}

/// Which program the service would start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ProgramInPlace {
    Previous,
    New,
    /// There is no program. On Windows, a switch can take two renames, and be interrupted between them.
    Missing,
    /// A third program, from a package.
    Other,
}

pub(crate) struct ProgramFiles {
    directory: PathBuf,
    pub(crate) current: PathBuf,
    pub(crate) new: PathBuf,
    pub(crate) previous: PathBuf,
}

impl ProgramFiles {
    pub(crate) fn in_directory(directory: &Path) -> ProgramFiles {
        let [current, new, previous] = ["quire", "quire-new", "quire-previous"]
            .map(|name| directory.join(format!("{name}{EXE_SUFFIX}")));
        ProgramFiles { directory: directory.to_owned(), current, new, previous }
    }

    /// Makes verified copies of the staged program and of the current one.
    pub(crate) fn prepare(&self, staged: File, expected: &ReleaseFile) -> Result<ProgramChange> {
        self.remove_copies()?;

        let from = ReleaseFile::describe("quire", File::open(&self.current)?)?;
        let needed = from.length + expected.length + SPARE_BYTES;
        let free = files::disk_stats(&self.directory)?.free;
        ensure!(
            free >= needed,
            "the disk of {} has {} MB free, and the update needs {} MB",
            self.directory.display(),
            free / MB,
            needed.div_ceil(MB)
        );

        copy_verified(staged, &self.new, expected).context("cannot copy the new program")?;
        copy_verified(File::open(&self.current)?, &self.previous, &from)
            .context("cannot back up the current program")?;
        files::sync_dir(&self.directory)?;
        Ok(ProgramChange { from, to: expected.clone() })
    }

    pub(crate) fn in_place(&self, change: &ProgramChange) -> io::Result<ProgramInPlace> {
        match File::open(&self.current).and_then(|file| ReleaseFile::describe("quire", file)) {
            Ok(found) if found.sha256 == change.to.sha256 => Ok(ProgramInPlace::New),
            Ok(found) if found.sha256 == change.from.sha256 => Ok(ProgramInPlace::Previous),
            Ok(_) => Ok(ProgramInPlace::Other),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(ProgramInPlace::Missing),
            Err(error) => Err(error),
        }
    }

    pub(crate) fn switch_to(&self, copy: &Path) -> Result<()> {
        update::replace_program(copy, &self.current)
            .and_then(|()| files::sync_dir(&self.directory))
            .with_context(|| format!("cannot replace {}", self.current.display()))
    }

    pub(crate) fn remove_copies(&self) -> io::Result<()> {
        remove_if_present(&self.new).and(remove_if_present(&self.previous))
    }
}

/// Verifies the copy and not the source, which the node can change at any moment.
fn copy_verified(source: File, target: &Path, expected: &ReleaseFile) -> Result<(), ManifestError> {
    let mut copy = update::create_program(target)?;
    io::copy(&mut source.take(expected.length + 1), &mut copy)?;
    copy.sync_all()?;
    drop(copy);

    expected.verify(File::open(target)?)?;
    Ok(update::make_executable(target)?)
}
