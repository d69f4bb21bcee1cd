//! File input and output of commands: size-limited reads and atomic writes.
//!
//! An output file is written completely or not at all, is readable by its owner only, and replaces an
//! existing file only with `--force`.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail};
use quire_platform::files;
use quire_platform::owner::as_caller;

/// Reads a text file, or standard input for `-`.
pub(super) fn read_text(path: &Path, max_bytes: usize) -> anyhow::Result<String> {
    Ok(quire_web::input_file::read_text(path, max_bytes)?)
}

/// Builds the error for a rejected file, which changed nothing. Several mistakes get one line each.
pub(super) fn rejected_file_error(path: &Path, why: &anyhow::Error) -> anyhow::Error {
    let why = format!("{why:#}");
    let separator = if why.contains('\n') { '\n' } else { ' ' };
    anyhow!("{} changes nothing:{separator}{why}", path.display())
}

/// A file that is written under a temporary name. Dropped before [`AtomicFile::persist`], it is deleted.
pub(super) struct AtomicFile<'p> {
    path: &'p Path,
    temp_path: PathBuf,
    force: bool,
    create: fn(&Path) -> io::Result<File>,
}

impl<'p> AtomicFile<'p> {
    /// Fails if the file exists and `force` is false.
    pub(super) fn new(path: &'p Path, force: bool) -> anyhow::Result<AtomicFile<'p>> {
        if !force && as_caller(path, || fs::symlink_metadata(path)).is_ok() {
            bail!("{}", exists_message(path));
        }

        let mut unfinished = path.as_os_str().to_owned();
        unfinished.push(".unfinished");
        Ok(AtomicFile { path, temp_path: unfinished.into(), force, create: files::create_new_private })
    }

    /// For a file without secrets: on Windows, the user who created it can then read it without elevation.
    pub(super) fn for_user(mut self) -> AtomicFile<'p> {
        self.create = files::create_new_for_user;
        self
    }

    /// The file's path until it is persisted.
    pub(super) fn temp_path(&self) -> &Path {
        &self.temp_path
    }

    pub(super) fn create(&self) -> anyhow::Result<File> {
        // Permissions are set only when a file is created, so a leftover one is removed first.
        drop(as_caller(self.path, || fs::remove_file(&self.temp_path)));
        let created = as_caller(self.path, || (self.create)(&self.temp_path));
        created.with_context(|| format!("write {}", self.temp_path.display()))
    }

    /// Renames the finished file to its final path and returns its size in bytes.
    pub(super) fn persist(self) -> anyhow::Result<u64> {
        let bytes = as_caller(self.path, || fs::metadata(&self.temp_path))
            .context("cannot read the size of the written file")?
            .len();

        let renamed = as_caller(self.path, || match self.force {
            true => files::rename(&self.temp_path, self.path),
            // Another process may have made the file meanwhile.
            false => files::rename_no_replace(&self.temp_path, self.path),
        });
        renamed.map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => anyhow!(exists_message(self.path)),
            _ => anyhow!(error).context(format!("write {}", self.path.display())),
        })?;

        Ok(bytes)
    }
}

impl Drop for AtomicFile<'_> {
    fn drop(&mut self) {
        // This fails harmlessly after `persist`, which has renamed the file.
        drop(as_caller(self.path, || fs::remove_file(&self.temp_path)));
    }
}

fn exists_message(path: &Path) -> String {
    format!("{} already exists: name another file, or add --force", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write as _;

    #[test]
    fn rejected_file_error_puts_several_mistakes_on_separate_lines() {
        let message = |why: &str| rejected_file_error(Path::new("a"), &anyhow!("{why}")).to_string();
        assert_eq!(message("line 2: no"), "a changes nothing: line 2: no");
        assert_eq!(message("line 2: no\nline 4: no"), "a changes nothing:\nline 2: no\nline 4: no");
    }

    #[test]
    fn read_text_refuses_a_file_over_the_size_limit() {
        let why = read_text(Path::new("/dev/zero"), 1_000).unwrap_err().to_string();
        assert!(why.contains("1000 bytes"), "{why}");

        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("a");
        fs::write(&path, "à la\nmode").unwrap();
        assert_eq!(read_text(&path, 10).unwrap(), "à la\nmode");
        assert!(read_text(&path, 9).is_err());
    }

    #[test]
    fn atomic_file_overwrites_only_with_force_and_leaves_no_temporary_file() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("a");
        let write = |force, text: &str| -> anyhow::Result<u64> {
            let file = AtomicFile::new(&path, force)?;
            file.create()?.write_all(text.as_bytes())?;
            file.persist()
        };

        assert_eq!(write(false, "one").unwrap(), 3);
        assert!(write(false, "two").unwrap_err().to_string().contains("--force"));
        assert_eq!(write(true, "three").unwrap(), 5);
        assert_eq!(fs::read_to_string(&path).unwrap(), "three");

        // Another process creates the file while this one is being written.
        let other = dir.path().join("b");
        let late = AtomicFile::new(&other, false).unwrap();
        drop(late.create().unwrap());
        fs::write(&other, "theirs").unwrap();
        assert!(late.persist().is_err());

        let mut left: Vec<_> =
            fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name()).collect();
        left.sort();
        assert_eq!(left, ["a", "b"]);
    }
}
