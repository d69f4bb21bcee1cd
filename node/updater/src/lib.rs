//! The program that installs a release on a Quire node, and rolls it back.
