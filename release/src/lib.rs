//! Signed release manifests: what a publisher signs, and what the Web Admin, the node and the updater verify.
//!
//! A manifest is a JSON file for one version and platform, with a detached Ed25519 signature over its exact bytes. It names
//! its files by length and SHA-256. Fields may be added: installed updaters ignore those that they do not know.
//!
//! Invariant: only [`SignedManifest::accept`] decides whether a node may install a release.

mod directory;
mod error;
mod key;
mod key_file;
mod manifest;
mod replacement;

pub use directory::{DirectoryRelease, read_directory, write_manifest};
pub use error::ManifestError;
pub use key::{PublisherKey, PublisherKeyPair};
pub use key_file::{KeyNotes, PublisherKeyFile};
pub use manifest::{ReleaseFile, ReleaseManifest, SignedManifest, this_platform};
pub use replacement::KeyReplacement;
pub use semver::Version;
