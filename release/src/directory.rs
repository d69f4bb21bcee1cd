//! A release directory, as `make dist` and `make windows` write it.
//!
//! Each platform has `quire-VERSION-PLATFORM.manifest.json`, its signature `….manifest.sig`, and the files that it names.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use crate::manifest::MAX_MANIFEST_BYTES;
use crate::{ManifestError, ReleaseManifest, SignedManifest};

const MANIFEST_SUFFIX: &str = ".manifest.json";
const SIGNATURE_EXTENSION: &str = "sig";

/// A manifest whose files are all present and intact in its directory.
#[derive(Clone, Debug)]
pub struct DirectoryRelease {
    /// The manifest as it is sent to sites.
    pub signed: SignedManifest,
    /// The parsed content of `signed`.
    pub manifest: ReleaseManifest,
}

/// Reads all manifests of a directory and checks their signatures and files, but not their expiry. Fails if there is
/// none.
pub fn read_directory(directory: &Path) -> Result<Vec<DirectoryRelease>, ManifestError> {
    let paths = manifest_paths(directory).map_err(|error| error_at(directory, error))?;
    if paths.is_empty() {
        return Err(error_at(directory, ManifestError::NoManifest));
    }

    paths.iter().map(|path| read_release(path)).collect()
}

/// Writes a manifest and its signature. The caller writes the files that it names.
pub fn write_manifest(directory: &Path, signed: &SignedManifest) -> Result<(), ManifestError> {
    let ReleaseManifest { version, platform, .. } = signed.parse()?;
    let path = directory.join(format!("quire-{version}-{platform}{MANIFEST_SUFFIX}"));

    fs::write(path.with_extension(SIGNATURE_EXTENSION), &signed.signature)?;
    Ok(fs::write(path, &signed.manifest)?)
}

fn manifest_paths(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory)?;
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<Vec<_>>>()?;

    paths.retain(|path| path.to_string_lossy().ends_with(MANIFEST_SUFFIX));
    paths.sort();
    Ok(paths)
}

fn read_release(path: &Path) -> Result<DirectoryRelease, ManifestError> {
    let signature = read_bounded(&path.with_extension(SIGNATURE_EXTENSION))?;
    let signed = SignedManifest { manifest: read_bounded(path)?, signature };
    let manifest = signed.parse().map_err(|error| error_at(path, error))?;

    for file in manifest.files() {
        let path = path.with_file_name(&file.name);
        let content = File::open(&path).map_err(|error| error_at(&path, error))?;
        file.verify(content).map_err(|error| error_at(&path, error))?;
    }

    Ok(DirectoryRelease { signed, manifest })
}

fn read_bounded(path: &Path) -> Result<Vec<u8>, ManifestError> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_MANIFEST_BYTES as u64 + 1).read_to_end(&mut bytes))
        .map_err(|error| error_at(path, error))?;
    Ok(bytes)
}

fn error_at(path: &Path, problem: impl Into<ManifestError>) -> ManifestError {
    ManifestError::At { path: path.to_owned(), problem: Box::new(problem.into()) }
}
