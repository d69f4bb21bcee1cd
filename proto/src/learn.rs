//! The words in a `LearnResult`, and the mark on a reading with learned meters.

/// The key in a reading's `sources` that marks its mono and colour as learned. Its value is [`UNPROVEN`] or [`CONFIRMED`].
pub const LEARNED_SPLIT: &str = "learned_split";
/// Only the typed numbers say which meter is colour.
pub const UNPROVEN: &str = "unproven";
pub const CONFIRMED: &str = "confirmed";

/// The values of `LearnResult::proof`.
pub mod proof {
    pub const NONE: &str = "none";
    /// The printer's labels name the colour modes.
    pub const LABELS: &str = "labels";
    /// A profile that is not unproven gives the same values.
    pub const PROFILE: &str = "profile";
    /// Only the colour meter moved with a colour page.
    pub const COLOR_MOVED: &str = "color-moved";
    /// Only the mono meter moved, so the result has the two exchanged.
    pub const MONO_MOVED: &str = "mono-moved";
    pub const BOTH_MOVED: &str = "both-moved";
    pub const NEITHER_MOVED: &str = "neither-moved";

    /// Whether this value shows which meter is colour.
    pub fn confirms(proof: &str) -> bool {
        [LABELS, PROFILE, COLOR_MOVED].contains(&proof)
    }
}
