//! The bundle's archive format: a zstd-compressed tar that ends with a manifest of sizes and SHA-256 hashes.

use std::fs::File;
use std::io::{self, Read as _, Write};
use std::path::Path;

use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA256, digest};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The directory that everything in the archive is in.
const ROOT_DIR: &str = "quire-bundle";
/// The archive's last file.
const MANIFEST: &str = "manifest.json";
/// zstd's default.
const COMPRESSION_LEVEL: i32 = 3;
/// Size limit for reading a manifest, which has one entry for each file.
const MAX_MANIFEST_BYTES: u64 = 16 << 20;

/// One file of a bundle.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ManifestEntry {
    /// The path below the archive's root directory.
    pub(crate) name: String,
    pub(crate) octets: u64,
    pub(crate) sha256: String,
    /// A description of the content.
    pub(crate) what: String,
}

/// An archive that is being written.
pub(super) struct BundleArchive<W: Write> {
    tar: tar::Builder<zstd::Encoder<'static, W>>,
    entries: Vec<ManifestEntry>,
    /// The modification time of every file, in seconds since the Unix epoch.
    mtime: u64,
}

impl<W: Write> BundleArchive<W> {
    pub(super) fn new(out: W, at_ms: u64) -> io::Result<Self> {
        let mut encoder = zstd::Encoder::new(out, COMPRESSION_LEVEL)?;
        encoder.include_checksum(true)?;
        Ok(BundleArchive { tar: tar::Builder::new(encoder), entries: Vec::new(), mtime: at_ms / 1_000 })
    }

    /// Adds a file and its manifest entry.
    pub(super) fn add(&mut self, name: &str, what: &str, bytes: &[u8]) -> io::Result<()> {
        self.append(name, bytes)?;

        self.entries.push(ManifestEntry {
            name: name.to_owned(),
            octets: bytes.len() as u64,
            sha256: HEXLOWER.encode(digest(&SHA256, bytes).as_ref()),
            what: what.to_owned(),
        });
        Ok(())
    }

    fn append(&mut self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let mut header = tar::Header::new_ustar();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(self.mtime);
        self.tar.append_data(&mut header, format!("{ROOT_DIR}/{name}"), bytes)
    }

    /// Adds the list of files to `manifest`, writes that as the last file, and ends the archive.
    pub(super) fn finish(mut self, mut manifest: Value) -> io::Result<()> {
        manifest["files"] = json!(self.entries);
        self.append(MANIFEST, &serde_json::to_vec_pretty(&manifest)?)?;
        self.tar.into_inner()?.finish()?.flush()
    }
}

/// Reads an archive to its end and returns the entries of its manifest.
///
/// # Errors
/// When the archive is truncated, or a file does not match the manifest.
pub(crate) fn verify(path: &Path) -> io::Result<Vec<ManifestEntry>> {
    let invalid = |why: String| io::Error::new(io::ErrorKind::InvalidData, why);
    let mut tar = tar::Archive::new(zstd::Decoder::new(File::open(path)?)?);

    let mut hashes = std::collections::BTreeMap::new();
    let mut listed = None;
    for entry in tar.entries()? {
        let mut entry = entry?;
        let name = entry.path()?.strip_prefix(ROOT_DIR).unwrap_or(&entry.path()?).display().to_string();
        if name == MANIFEST {
            let mut bytes = Vec::new();
            entry.take(MAX_MANIFEST_BYTES).read_to_end(&mut bytes)?;
            let manifest: Value = serde_json::from_slice(&bytes)?;
            listed = Some(serde_json::from_value::<Vec<ManifestEntry>>(manifest["files"].clone())?);
            continue;
        }

        let mut hash = HashWriter(Context::new(&SHA256));
        io::copy(&mut entry, &mut hash)?;
        hashes.insert(name, HEXLOWER.encode(hash.0.finish().as_ref()));
    }

    // The tar ends before the zstd stream does. Reading on to the end checks the zstd checksum.
    io::copy(&mut tar.into_inner(), &mut io::sink())?;

    let listed = listed.ok_or_else(|| invalid("it ends before its manifest".to_owned()))?;
    for entry in &listed {
        if hashes.remove(&entry.name).as_ref() != Some(&entry.sha256) {
            return Err(invalid(format!("{} is not what the manifest says", entry.name)));
        }
    }
    match hashes.into_keys().next() {
        Some(name) => Err(invalid(format!("{name} is not in the manifest"))),
        None => Ok(listed),
    }
}

/// A writer that hashes its input, of any size.
struct HashWriter(Context);

impl Write for HashWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn support_bundle_check_accepts_a_complete_archive_and_refuses_a_truncated_one() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("b.tar.zst");
        let mut archive = BundleArchive::new(File::create(&path).unwrap(), 1_700_000_000_000).unwrap();
        archive.add("version.json", "the version", b"{}").unwrap();
        archive.add("devices/0001.jsonl", "devices", b"{}\n{}\n").unwrap();
        archive.finish(json!({"node": "n1"})).unwrap();

        let listed = verify(&path).unwrap();
        let names: Vec<_> = listed.iter().map(|entry| (entry.name.as_str(), entry.octets)).collect();
        assert_eq!(names, [("version.json", 2), ("devices/0001.jsonl", 6)]);

        let whole = std::fs::read(&path).unwrap();
        for cut in [whole.len() - 1, whole.len() / 2, 3] {
            std::fs::write(&path, &whole[..cut]).unwrap();
            assert!(verify(&path).is_err(), "cut off at {cut}");
        }
    }
}
