//! Downloaded release files in the data directory, each named by the SHA-256 that it has when it is complete.
//!
//! A file only grows, so its length is the offset at which a download resumes. All calls block on the disk.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};

use quire_platform::files;
use quire_proto::store::UpdateFile;

use super::disk_space::resume_threshold;

/// Size limit of one part of a file, between nodes and from the Web Admin.
pub const MAX_RELEASE_PART_BYTES: u32 = 256 << 10;

/// The directory of the release files.
#[derive(Clone)]
pub struct ReleaseCache(PathBuf);

impl ReleaseCache {
    pub fn of(data_dir: &Path) -> Self {
        ReleaseCache(data_dir.join("releases"))
    }

    /// The path of a file. The name may come from a peer.
    pub fn path(&self, sha256: &str) -> io::Result<PathBuf> {
        match sha256.len() == 64 && sha256.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            true => Ok(self.0.join(sha256)),
            false => Err(io::Error::new(io::ErrorKind::InvalidInput, "not a SHA-256")),
        }
    }

    /// How many bytes of a file are downloaded.
    pub fn stored_bytes(&self, file: &UpdateFile) -> u64 {
        self.path(&file.sha256).and_then(fs::metadata).map_or(0, |metadata| metadata.len())
    }

    /// Reads up to `length` bytes from `offset`. Returns none if they are not downloaded.
    pub fn read(&self, sha256: &str, offset: u64, length: u32) -> io::Result<Vec<u8>> {
        let mut file = match File::open(self.path(sha256)?) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            opened => opened?,
        };

        file.seek(SeekFrom::Start(offset))?;
        let mut data = Vec::new();
        file.take(length.min(MAX_RELEASE_PART_BYTES).into()).read_to_end(&mut data)?;
        Ok(data)
    }

    /// Appends durably, unless the rest of the file would leave the node too little space to collect.
    pub fn append(&self, file: &UpdateFile, data: &[u8]) -> io::Result<()> {
        files::create_private_dir_all(&self.0)?;
        let disk = files::disk_stats(&self.0)?;
        let needed = file.length.saturating_sub(self.stored_bytes(file)) + resume_threshold(disk.size);
        if disk.free < needed {
            let why = format!(
                "{} MB of disk space are free, and it needs {} MB",
                disk.free >> 20,
                needed.div_ceil(1 << 20)
            );
            return Err(io::Error::new(io::ErrorKind::StorageFull, why));
        }

        let mut stored = File::options().create(true).append(true).open(self.path(&file.sha256)?)?;
        stored.write_all(data)?;
        stored.sync_data()
    }

    /// Deletes all files but these.
    pub fn retain(&self, sha256s: &[String]) -> io::Result<()> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        entries
            .filter(|entry| !sha256s.iter().any(|kept| entry.file_name() == kept.as_str()))
            .try_for_each(|entry| fs::remove_file(entry.path()))
    }
}
