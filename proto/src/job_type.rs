//! The kinds of job that the Web Admin sends to a site, with all that both must agree on.

use std::fmt;

use crate::upstream::job::What;

/// The most pages of one `record` job.
pub const MAX_RECORDED_PAGES: usize = 8;

/// Defines the kinds from rows of the form `Variant: word, [denied by], label, noun;`.
macro_rules! job_types {
    ($($kind:ident: $word:literal, [$($denier:ident),+], $label:literal, $noun:literal;)*) => {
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
    Sweep: "sweep", [Sweep], "Sweep the networks", "sweeps";
    Read: "read", [Read], "Read a printer now", "reading a device";
    Settings: "settings", [Settings], "Change settings", "changes to its settings";
    Script: "script", [Script], "Upload profiles", "profile uploads";
    Bundle: "bundle", [Bundle], "Get a support bundle", "support bundles";
    ServiceMode: "service-mode", [ServiceMode], "Switch ServiceMode", "switching ServiceMode";
    Segment: "segment", [Segment], "Accept or refuse found networks", "decisions on found networks";
    Device: "device", [Device], "Edit devices", "editing devices";
    Identity: "identity", [Identity], "Merge and split devices", "merging and splitting devices";
    Update: "update", [Update], "Install new releases", "updates";
    Node: "node", [Node], "Drain and resume nodes", "draining and resuming collectors";
    Address: "address", [Settings], "Change the Web Admin's address", "a new address of the Web Admin";
    Profile: "profile", [Script], "Stop or remove a profile", "stopping and removing profiles";
    // It reads a printer at once, and its result is a profile.
    Learn: "learn", [Learn, Script, Read], "Learn the meters of a model", "learning meters";
    Try: "try", [Try, Script, Read], "Try a profile on a printer", "trying profiles";
    Record: "record", [Record, Read], "Record a printer's objects", "recording printers";
    Diagnose: "diagnose", [Diagnose, Read], "Ask an address, or test a credential", "asking addresses";
    Credential: "credential", [Settings], "Save a tested credential", "saving credentials";
    // A bundle has the same lines.
    Log: "log", [Bundle], "Get the last lines of the log", "requests for its log";
}

impl JobType {
    /// The kinds that `[remote] deny` can name.
    pub const DENIABLE: [JobType; 15] = [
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
        JobType::Try,
        JobType::Record,
        JobType::Diagnose,
    ];

    /// The kinds that need cluster version 18.
    pub const SINCE_VERSION_18: [JobType; 5] =
        [JobType::Try, JobType::Record, JobType::Diagnose, JobType::Credential, JobType::Log];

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
            What::Settings(_) => JobType::Settings,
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
            What::TryProfile(_) => JobType::Try,
            What::Record(_) => JobType::Record,
            What::Diagnose(_) => JobType::Diagnose,
            What::SaveCredential(_) => JobType::Credential,
            What::Log(_) => JobType::Log,
        }
    }

    /// The words of all kinds.
    pub fn words() -> Vec<String> {
        JobType::ALL.map(|kind| kind.to_string()).into()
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
}
