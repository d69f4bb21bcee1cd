//! Reasons to refuse a release.

use std::path::PathBuf;

use jiff::Timestamp;
use semver::Version;

use crate::PublisherKey;

/// Why a release, or a key, is refused.
#[derive(Debug, thiserror::Error)]
pub enum ManifestError {
    #[error("a publisher key has 64 hexadecimal digits, as in the release's file publisher.pub")]
    Key,
    #[error(
        "this is not an Ed25519 private key from `quire-admin release keygen`, or one in PEM without a password"
    )]
    PrivateKey,
    #[error("the manifest is not valid: {0}")]
    Malformed(String),
    #[error("the manifest's signature is wrong; get the release from its publisher again")]
    Signature,
    #[error(
        "the signature is by the publisher key {0}, which this node does not trust; the site's admin can add \
         it with `quire-updater enable --key`"
    )]
    Untrusted(PublisherKey),
    #[error("the release is for {offered}, and this node runs on {}", crate::this_platform())]
    Platform { offered: String },
    #[error("the manifest expired at {0}; ask the publisher for a new one, or correct the clock")]
    Expired(Timestamp),
    #[error("release {offered} is not newer than the installed {installed}")]
    NotNewer { offered: Version, installed: Version },
    #[error(
        "the release upgrades {oldest} and later, but {installed} is installed; update to {oldest} first"
    )]
    TooOld { oldest: Version, installed: Version },
    #[error("{0} does not have the length and checksum in its manifest; get the file again")]
    Content(String),
    #[error(
        "no file ends in .manifest.json; `quire-admin release sign DIRECTORY --key FILE` writes one for the packages"
    )]
    NoManifest,
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error("{}: {problem}", path.display())]
    At { path: PathBuf, problem: Box<ManifestError> },
}
