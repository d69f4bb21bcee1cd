//! `[privacy]`: removal of panel texts, names, locations, addresses and MAC addresses from what the Web Admin gets.
//!
//! `text` and `addresses` find masked values in free text, and `settings` classifies the keys of the settings. `entry`
//! masks outbox entries, `site` masks reports and settings with the values of all devices, and `apply` stores the mask.
//! `hidden` does the like for `[discovery] hide`. The site's own tables are never masked.
//!
//! Invariant: the site masks when it sends, so the mask also covers what was queued before it was set. The Web Admin
//! uses the same functions to erase what it already has, and masking twice changes nothing.
//!
//! Invariant: masking changes no device id, reading id, counter or time, and no source of a counter except for
//! the host in a URL, which meters ignore. Usage is therefore the same with and without a mask.

mod addresses;
pub(crate) mod apply;
pub mod entry;
pub mod hidden;
pub mod settings;
pub mod site;
pub mod text;

#[cfg(test)]
mod settings_tests;
#[cfg(test)]
mod tests;

use quire_proto::store::Meta;

/// Replaces a masked value in a reading or an alert.
pub const MASK_PLACEHOLDER: &str = "…";

/// The prefix of the pseudonym that replaces a masked value in reports, settings and bundles.
pub const TOKEN_PREFIX: &str = "masked-";

/// The prefix of the alias that replaces a hidden value in reported settings.
pub const ALIAS_PREFIX: &str = "masked:";

/// A keyed hash of a text in at least 32 hexadecimal digits. The node provides it.
pub type KeyedHash<'a> = &'a dyn Fn(&str) -> String;

/// Whether a text contains a pseudonym, which only the site can resolve.
pub fn has_token(text: &str) -> bool {
    text.contains(TOKEN_PREFIX)
}

/// An actor of the audit log without the name of the site's user or token: `operator` for `operator, ann`.
pub fn anonymous_actor(by: &str) -> &str {
    match by.split_once(", ") {
        Some((kind @ ("operator" | "console"), _)) => kind,
        _ => by,
    }
}

/// The kinds of value that stay on site.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PrivacyMask {
    /// Device names, reported or entered by a user, and the panel's text, which may name a user or a document.
    pub name: bool,
    /// Device locations, reported or entered by a user.
    pub location: bool,
    /// IP addresses and prefixes.
    pub address: bool,
    pub mac: bool,
    /// The panel's text, which stays on site by default. It is no word of `mask`, and withholds nothing else.
    pub display: bool,
}

/// The bit of [`PrivacyMask::display`] in the stored form.
pub const DISPLAY_BIT: u32 = 16;

impl PrivacyMask {
    /// What a site withholds.
    pub fn of_site(meta: &Meta) -> Self {
        PrivacyMask { display: !meta.sends_display, ..PrivacyMask::from_bits(meta.mask) }
    }

    /// The stored form.
    pub fn bits(self) -> u32 {
        let words = self.flags().iter().rev().fold(0, |bits, flag| bits << 1 | u32::from(*flag));
        if self.display { words | DISPLAY_BIT } else { words }
    }

    /// Reads the stored form, and ignores bits of later versions.
    pub fn from_bits(bits: u32) -> Self {
        let [name, location, address, mac, display] = [1, 2, 4, 8, DISPLAY_BIT].map(|bit| bits & bit != 0);
        PrivacyMask { name, location, address, mac, display }
    }

    /// Whether it has no word of `mask`. The panel's text may still be withheld.
    pub fn is_empty(self) -> bool {
        !self.flags().contains(&true)
    }

    /// The masked fields as the settings spell them.
    pub fn words(self) -> Vec<&'static str> {
        self.select(["name", "location", "address", "mac"])
    }

    /// The masked fields for a page: `names, IP addresses`.
    pub fn describe(self) -> String {
        self.select(["names", "locations", "IP addresses", "MAC addresses"]).join(", ")
    }

    /// Whether the field of this name is masked.
    pub fn covers(self, field: &str) -> bool {
        self.words().contains(&field) || (field == "display" && (self.display || self.name))
    }

    fn flags(self) -> [bool; 4] {
        [self.name, self.location, self.address, self.mac]
    }

    fn select(self, words: [&'static str; 4]) -> Vec<&'static str> {
        words.into_iter().zip(self.flags()).filter_map(|(word, is_set)| is_set.then_some(word)).collect()
    }
}
