//! The codes that begin the text of a refused link, as in `revoked: this site may no longer connect`.
//!
//! Invariant: a released code never changes, because sites of every release act on it. The rest of the text may.

use std::fmt;

/// The refusals that a site tells apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalCode {
    /// The Web Admin was restored from a backup without the site.
    Unknown,
    /// The site's certificate has expired.
    Expired,
    /// The Web Admin has accepted a higher epoch.
    Epoch,
    /// A newer stream of the site took this one's place.
    Replaced,
    /// The node was removed from its cluster.
    Removed,
    /// The site was revoked.
    Revoked,
}

impl RefusalCode {
    /// The code that a refusal's text begins with.
    pub fn of(text: &str) -> Option<RefusalCode> {
        let (word, _) = text.split_once(':')?;
        let all = [Self::Unknown, Self::Expired, Self::Epoch, Self::Replaced, Self::Removed, Self::Revoked];
        all.into_iter().find(|code| code.to_string() == word)
    }
}

impl fmt::Display for RefusalCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Unknown => "unknown",
            Self::Expired => "expired",
            Self::Epoch => "epoch",
            Self::Replaced => "replaced",
            Self::Removed => "removed",
            Self::Revoked => "revoked",
        })
    }
}
