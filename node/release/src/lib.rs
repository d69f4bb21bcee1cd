//! Signed release manifests of Quire.
