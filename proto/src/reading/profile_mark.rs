//! How a reading names the uploaded profiles that had a part in it.

use data_encoding::HEXLOWER;

/// With a profile's name, the key in a reading's `sources` for a profile that can set its total, mono or colour. The value
/// is [`version_mark`].
pub const PROFILE_PREFIX: &str = "profile.";

/// With a counter's name, the field in a reading's `others` for the value that a profile on trial would give.
pub const TRIAL_PREFIX: &str = "trial.";

/// A version's number and the start of its hash, because two sources may have the same number: `2 (5d41402a)`.
pub fn version_mark(version: &str, sha256: &[u8]) -> String {
    format!("{version} ({:.8})", HEXLOWER.encode(sha256))
}
