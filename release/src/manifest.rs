//! The manifest, and the checks of its signature, its version and its files.

use std::env::consts::{ARCH, OS};
use std::io::{self, Read};

use data_encoding::HEXLOWER;
use jiff::Timestamp;
use ring::digest::{Context, SHA256};
use semver::Version;
use serde::{Deserialize, Serialize};

use crate::{KeyReplacement, ManifestError, PublisherKey};

pub(crate) const MAX_MANIFEST_BYTES: usize = 8192;
const MAX_FILE_BYTES: u64 = 1 << 30;
const MAX_NAME_BYTES: usize = 128;

/// The platform of this program, such as `x86_64-linux` or `x86_64-windows`.
#[must_use]
pub fn this_platform() -> String {
    format!("{ARCH}-{OS}")
}

/// One version of the node for one platform.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseManifest {
    /// The version that the program prints for `quire --version`.
    pub version: Version,
    /// As [`this_platform`] names it.
    pub platform: String,
    /// The oldest version that this one upgrades.
    pub upgrades_from: Version,
    /// From this time on, no node installs the release. Installed nodes keep running.
    pub expires: Timestamp,
    /// The key that signs the manifest.
    pub publisher: PublisherKey,
    /// A second key of the publisher, which a first installation trusts too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spare: Option<PublisherKey>,
    /// The statements that lead from the publisher's earlier keys to the present one, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replacements: Vec<KeyReplacement>,
    /// The executable that the updater installs.
    pub program: ReleaseFile,
    /// The .deb or .msi for a first installation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub installer: Option<ReleaseFile>,
}

impl ReleaseManifest {
    /// The program, then the installer.
    pub fn files(&self) -> impl Iterator<Item = &ReleaseFile> {
        std::iter::once(&self.program).chain(&self.installer)
    }

    /// The keys that a node trusts after it has installed this release, if it trusts `before` now.
    #[must_use]
    pub fn keys_after(&self, before: &[PublisherKey]) -> Vec<PublisherKey> {
        let mut keys = before.to_vec();
        for replacement in &self.replacements {
            replacement.apply(&mut keys);
        }
        keys
    }

    fn validate(&self) -> Result<(), String> {
        check_name(&self.platform)?;

        for file in self.files() {
            check_name(&file.name)?;
            let is_sha256 =
                HEXLOWER.decode(file.sha256.as_bytes()).is_ok_and(|hash| hash.len() == SHA256.output_len());
            if !is_sha256 {
                return Err(format!(
                    "the sha256 of {} must have 64 lower-case hexadecimal digits",
                    file.name
                ));
            }
            if !(1..=MAX_FILE_BYTES).contains(&file.length) {
                return Err(format!("the length of {} must be 1 to {MAX_FILE_BYTES} bytes", file.name));
            }
        }

        Ok(())
    }
}

fn check_name(name: &str) -> Result<(), String> {
    let is_plain = name.len() <= MAX_NAME_BYTES
        && name.starts_with(|first: char| first.is_ascii_alphanumeric())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-+~".contains(&byte));
    if is_plain { Ok(()) } else { Err(format!("{name:?} must be a short name of letters, digits and ._-+~")) }
}

/// A file of a release.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseFile {
    /// The file name, in the manifest's directory. Once verified, it is safe in a path, a header and a shell command.
    pub name: String,
    /// In bytes.
    pub length: u64,
    /// In lower-case hexadecimal digits.
    pub sha256: String,
}

impl ReleaseFile {
    /// Measures and hashes the content.
    pub fn describe(name: &str, mut content: impl Read) -> io::Result<ReleaseFile> {
        let mut hash = Context::new(&SHA256);
        let mut length = 0;
        let mut buffer = vec![0; 1 << 16];
        while let count @ 1.. = content.read(&mut buffer)? {
            hash.update(&buffer[..count]);
            length += count as u64;
        }

        Ok(ReleaseFile { name: name.to_owned(), length, sha256: HEXLOWER.encode(hash.finish().as_ref()) })
    }

    /// Checks the content's length and hash.
    pub fn verify(&self, content: impl Read) -> Result<(), ManifestError> {
        let found = ReleaseFile::describe(&self.name, content.take(self.length.saturating_add(1)))?;
        if found == *self { Ok(()) } else { Err(ManifestError::Content(self.name.clone())) }
    }
}

/// A manifest as it is stored and sent: not verified yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SignedManifest {
    /// The JSON text that was signed.
    pub manifest: Vec<u8>,
    /// The 64 bytes of the signature.
    pub signature: Vec<u8>,
}

impl SignedManifest {
    /// Parses the manifest, and checks that the key which it names has signed it. That detects damage, not forgery.
    pub fn parse(&self) -> Result<ReleaseManifest, ManifestError> {
        if self.manifest.len() > MAX_MANIFEST_BYTES {
            return Err(ManifestError::Malformed(format!("it has more than {MAX_MANIFEST_BYTES} bytes")));
        }

        let manifest: ReleaseManifest = serde_json::from_slice(&self.manifest)
            .map_err(|error| ManifestError::Malformed(error.to_string()))?;

        manifest.publisher.verify(&self.manifest, &self.signature)?;
        manifest.validate().map_err(ManifestError::Malformed)?;
        Ok(manifest)
    }

    /// Like [`parse`](Self::parse), and checks that the key is trusted or replaces one that is, and that the manifest has not
    /// expired.
    pub fn verify(&self, trusted: &[PublisherKey], now: Timestamp) -> Result<ReleaseManifest, ManifestError> {
        let manifest = self.parse()?;

        if !manifest.keys_after(trusted).contains(&manifest.publisher) {
            return Err(ManifestError::Untrusted(manifest.publisher));
        }
        if now >= manifest.expires {
            return Err(ManifestError::Expired(manifest.expires));
        }

        Ok(manifest)
    }

    /// Like [`verify`](Self::verify), and checks that the release can replace `installed` on this machine.
    pub fn accept(
        &self,
        trusted: &[PublisherKey],
        installed: &Version,
        now: Timestamp,
    ) -> Result<ReleaseManifest, ManifestError> {
        let manifest = self.verify(trusted, now)?;

        if manifest.platform != this_platform() {
            return Err(ManifestError::Platform { offered: manifest.platform });
        }
        if manifest.version.cmp_precedence(installed).is_le() {
            return Err(ManifestError::NotNewer { offered: manifest.version, installed: installed.clone() });
        }
        if installed.cmp_precedence(&manifest.upgrades_from).is_lt() {
            return Err(ManifestError::TooOld {
                oldest: manifest.upgrades_from,
                installed: installed.clone(),
            });
        }

        Ok(manifest)
    }
}
