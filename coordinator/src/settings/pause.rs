//! The author of `discovery.paused`, who decides whether the Web Admin may lift the pause.
//!
//! Invariant: the site's own pause keeps its author until the site ends it.

use quire_proto::id::Millis;
use quire_proto::store::SearchPause;
use toml_edit::DocumentMut;

use super::Settings;
use super::origins::WEB_ADMIN_ACTOR;

/// The text whose merge pauses or resumes the search.
pub fn settings_text(is_paused: bool) -> &'static str {
    if is_paused { "[discovery]\npaused = true\n" } else { "[discovery]\npaused = false\n" }
}

/// Whether the site set the pause, and not the Web Admin.
pub fn is_on_site(pause: &SearchPause) -> bool {
    !pause.by.starts_with(WEB_ADMIN_ACTOR)
}

pub(super) fn is_named_in(file: &DocumentMut) -> bool {
    file.get("discovery").is_some_and(|section| section.get("paused").is_some())
}

impl Settings {
    /// Who paused the search, if these stored settings pause it.
    pub fn pause(&self) -> Option<&SearchPause> {
        self.provenance.as_ref()?.pause.as_ref()
    }

    /// The record to store when `by` replaces these settings with `new`.
    pub fn pause_after(&self, new: &Settings, by: &str, now: Millis) -> Option<SearchPause> {
        if !new.discovery.paused {
            return None;
        }

        let kept = self.pause().filter(|pause| is_on_site(pause) || new.pause().is_some());
        Some(kept.cloned().unwrap_or_else(|| SearchPause { by: by.to_owned(), at_ms: now.0 }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{RevisionError, SettingsFile, SettingsInForce, SettingsOrigin};

    const DEALER: &str = "web admin (Di)";
    const ANN: &str = "operator, ann";
    const OTHER_CHANGE: &str = "[discovery]\nrate = 50\n";

    #[derive(Default)]
    struct TestSite {
        text: String,
        settings: Settings,
    }

    impl TestSite {
        /// Returns the author of the pause afterwards, or an empty text.
        fn change(&mut self, by: &str, text: &str, merge: bool) -> Result<String, RevisionError> {
            let in_force = SettingsInForce {
                text: &self.text,
                settings: &self.settings,
                version: 1,
                cluster_version: quire_proto::CLUSTER_VERSION,
                is_upgraded_site: true,
            };
            let origin = if by == DEALER { SettingsOrigin::WebAdmin } else { SettingsOrigin::Site };
            let next = in_force.revise(SettingsFile { text, origin, merge, force: false, is_edit: false })?;
            let pause = self.settings.pause_after(&next.settings, by, Millis(1));

            *self = TestSite { text: next.text.to_string(), settings: next.settings };
            self.settings.provenance.as_mut().unwrap().pause.clone_from(&pause);
            Ok(pause.unwrap_or_default().by)
        }
    }

    #[test]
    fn web_admin_can_neither_lift_nor_take_over_the_sites_pause() {
        let mut site = TestSite::default();
        assert_eq!(site.change(ANN, settings_text(true), true).unwrap(), ANN);

        for merge in [true, false] {
            assert_eq!(site.change(DEALER, settings_text(true), merge).unwrap(), ANN);
            assert_eq!(site.change(DEALER, OTHER_CHANGE, merge).unwrap(), ANN);
            assert!(matches!(
                site.change(DEALER, settings_text(false), merge),
                Err(RevisionError::Denied(_))
            ));
            assert_eq!(site.change("operator, bo", settings_text(true), merge).unwrap(), ANN);
        }
        assert_eq!(site.change(ANN, OTHER_CHANGE, false).unwrap(), "");
    }

    #[test]
    fn web_admin_can_lift_its_own_pause_until_the_site_repeats_it() {
        let mut site = TestSite::default();
        assert_eq!(site.change(DEALER, settings_text(true), true).unwrap(), DEALER);
        assert_eq!(site.change(ANN, OTHER_CHANGE, true).unwrap(), DEALER);
        assert_eq!(site.change(DEALER, settings_text(false), true).unwrap(), "");

        site.change(DEALER, settings_text(true), true).unwrap();
        assert_eq!(site.change(ANN, settings_text(true), true).unwrap(), ANN);
    }

    #[test]
    fn pause_restarts_no_sweep() {
        assert!(Settings::parse("[discovery]\npaused = 'soon'").is_err());

        let paused = Settings::parse(settings_text(true)).unwrap();
        assert!(paused.queries_like(&Settings::default()) && !paused.needs_resweep(&Settings::default()));
    }
}
