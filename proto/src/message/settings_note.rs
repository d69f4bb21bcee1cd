//! Phrases in a node's summary of a settings change, which pages put in their own words.
//!
//! Invariant: a released phrase never changes, because histories and job results of earlier releases contain it.

pub const BY_SEGMENTS_COMMAND: &str = "by `quire segments`";
pub const SEGMENTS_ON: &str = "the segments on";
pub const OF_THE_NODES: &str = "the nodes'";
pub const ALL_SEGMENTS: &str = "all segments";
pub const FILE_REPLACES: &str = ", because a file replaces the settings";
pub const MAIL_IS_SET: &str = "[mail] names a relay and a sender";
pub const ALLOWS_PRIVATE_TARGETS: &str = "sets [remote] private_targets";
pub const JOB_OVERRIDES_MODE: &str = "its job set that, and counts more than upstream.mode";
pub const SWEPT_AGAIN: &str = "everything is swept again, as more may be found";

// Actions on the settings as a whole.
pub const ADOPT: &str = "adopt";
pub const ROLLBACK_TO: &str = "rollback to ";

// The nouns and verbs of `NOUN VERB: ITEM`.
pub const SEGMENT: &str = "segment";
pub const EXCLUSION: &str = "exclusion";
pub const HIDDEN_PREFIX: &str = "hidden prefix";
pub const LOGIN: &str = "login";
pub const PLACEMENT: &str = "placement";
pub const ALERT: &str = "alert";
pub const ADDED: &str = "added";
pub const REMOVED: &str = "removed";
pub const CHANGED: &str = "changed";
