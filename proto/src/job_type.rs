//! The kinds of job that the Web Admin sends to a site, with all that both must agree on.

use std::fmt;

use crate::upstream::job::What;

/// Defines the kinds from rows of the form `Variant: word, cluster version, [denied by], label, noun;`.
macro_rules! job_types {
    ($($kind:ident: $word:literal, $version:literal, [$($denier:ident),+], $label:literal, $noun:literal;)*) => {
        /// A kind of job, without its arguments.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum JobType {
            $(#[doc = $label] $kind,)*
        }

        impl JobType {
            /// Every kind.
            pub const ALL: [JobType; [$($word),*].len()] = [$(JobType::$kind),*];

            /// The name in listings, the API and the database.
            pub const fn word(self) -> &'static str {
                match self { $(JobType::$kind => $word,)* }
            }

            /// The first cluster version that accepts it.
            pub const fn cluster_version(self) -> u32 {
                match self { $(JobType::$kind => $version,)* }
            }

            /// The entries of `[remote] deny` of which each refuses it.
            pub const fn denied_by(self) -> &'static [JobType] {
                match self { $(JobType::$kind => &[$(JobType::$denier),+],)* }
            }

            /// What it does, in the imperative.
            pub const fn label(self) -> &'static str {
                match self { $(JobType::$kind => $label,)* }
            }

            /// The words that complete "This site refuses".
            pub const fn noun(self) -> &'static str {
                match self { $(JobType::$kind => $noun,)* }
            }
        }
    };
}

job_types! {
    Sweep: "sweep", 8, [Sweep], "Sweep the networks", "sweeps";
    Read: "read", 8, [Read], "Read a printer now", "reading a device";
    Settings: "settings", 8, [Settings], "Change settings", "changes to its settings";
    Script: "script", 8, [Script], "Upload profiles", "profile uploads";
    Bundle: "bundle", 8, [Bundle], "Get a support bundle", "support bundles";
    ServiceMode: "service-mode", 8, [ServiceMode], "Switch ServiceMode", "switching ServiceMode";
    Segment: "segment", 9, [Segment], "Accept or refuse found networks", "decisions on found networks";
    Device: "device", 9, [Device], "Edit devices", "editing devices";
    Identity: "identity", 9, [Identity], "Merge and split devices", "merging and splitting devices";
    Update: "update", 10, [Update], "Install new releases", "updates";
    Node: "node", 10, [Node], "Drain and resume nodes", "draining and resuming collectors";
    Address: "address", 10, [Settings], "Change the Web Admin's address", "a new address of the Web Admin";
    Profile: "profile", 11, [Script], "Stop or remove a profile", "stopping and removing profiles";
    // It reads a printer at once, and its result is a profile.
    Learn: "learn", 14, [Learn, Script, Read], "Learn the meters of a model", "learning meters";
}

impl JobType {
    /// The kinds that `[remote] deny` can name.
    pub const DENIABLE: [JobType; 12] = [
        JobType::Sweep,
        JobType::Read,
        JobType::Settings,
        JobType::Script,
        JobType::Bundle,
        JobType::ServiceMode,
        JobType::Segment,
        JobType::Device,
        JobType::Identity,
        JobType::Update,
        JobType::Node,
        JobType::Learn,
    ];

    /// The word and label of each of [`JobType::DENIABLE`].
    pub const DENIABLE_OPTIONS: [(&'static str, &'static str); JobType::DENIABLE.len()] = {
        let mut options = [("", ""); JobType::DENIABLE.len()];
        let mut index = 0;
        while index < options.len() {
            let kind = JobType::DENIABLE[index];
            options[index] = (kind.word(), kind.label());
            index += 1;
        }
        options
    };

    /// `None` for a word of a later release.
    pub fn from_word(word: &str) -> Option<JobType> {
        JobType::ALL.into_iter().find(|kind| kind.word() == word)
    }

    /// The kind of a job on the wire.
    pub fn of(what: &What) -> JobType {
        match what {
            What::SweepSegment(_) => JobType::Sweep,
            What::ReadDevice(_) => JobType::Read,
            What::SettingsToml(_) | What::Settings(_) => JobType::Settings,
            What::ScriptSource(_) | What::Trial(_) => JobType::Script,
            What::Bundle(_) => JobType::Bundle,
            What::ServiceMode(_) => JobType::ServiceMode,
            What::Segment(_) => JobType::Segment,
            What::Device(_) => JobType::Device,
            What::Identity(_) => JobType::Identity,
            What::Update(_) => JobType::Update,
            What::Node(_) => JobType::Node,
            What::Address(_) => JobType::Address,
            What::Profile(_) => JobType::Profile,
            What::Learn(_) => JobType::Learn,
        }
    }

    /// The words of the kinds that a cluster of this version accepts.
    pub fn words_at(cluster_version: u32) -> Vec<String> {
        let accepted = JobType::ALL.into_iter().filter(|kind| kind.cluster_version() <= cluster_version);
        accepted.map(|kind| kind.to_string()).collect()
    }

    /// Whether `words` has this kind's word.
    pub fn is_in(self, words: &[String]) -> bool {
        words.iter().any(|word| word == self.word())
    }

    /// The entry of a site's `[remote] deny` that refuses this kind.
    pub fn denial_in(self, denied: &[String]) -> Option<JobType> {
        self.denied_by().iter().copied().find(|entry| entry.is_in(denied))
    }
}

impl fmt::Display for JobType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_can_name_exactly_the_job_kinds_that_deny_one() {
        for kind in JobType::ALL {
            let denies_one = JobType::ALL.iter().any(|other| other.denied_by().contains(&kind));
            assert_eq!(JobType::DENIABLE.contains(&kind), denies_one, "{kind}");
        }
    }

    #[test]
    fn each_cluster_version_accepts_the_job_kinds_of_its_release() {
        let added = |version| JobType::words_at(version)[JobType::words_at(version - 1).len()..].join(" ");

        assert_eq!(added(8), "sweep read settings script bundle service-mode");
        assert_eq!(
            [9, 10, 11, 12, 13, 14].map(added),
            ["segment device identity", "update node address", "profile", "", "", "learn"]
        );
    }
}
