//! Tips for the commands and options that users often guess. clap's own suggestions go by spelling, not by meaning.

use clap::error::{ContextKind, ContextValue, Error, ErrorKind};

/// Guessed words with a space between them, and what to type instead.
pub type UsageTip = (&'static str, &'static str);

/// The tips of both programs.
const COMMON_TIPS: &[UsageTip] = &[
    ("printers printer", "the command 'devices' lists the printers"),
    ("meters counters", "the command 'readings' lists the meters"),
    ("version", "'--version' prints the version"),
    ("--json", "listings print JSON with '--format json'"),
    ("--csv", "listings print CSV with '--format csv'"),
    ("--verbose --debug", "the variable RUST_LOG=debug makes the log more detailed"),
    ("-v", "'--version' prints the version, and RUST_LOG=debug makes the log more detailed"),
];

/// Replaces the suggestions for an unknown command or option, if there is a tip for it.
pub fn with_tip(mut error: Error, own_tips: &[UsageTip]) -> Error {
    let unknown = match error.kind() {
        ErrorKind::InvalidSubcommand => error.get(ContextKind::InvalidSubcommand),
        ErrorKind::UnknownArgument => error.get(ContextKind::InvalidArg),
        _ => None,
    };
    let typed = unknown.map(ToString::to_string).unwrap_or_default();
    let is_typed = |word: &str| word.eq_ignore_ascii_case(&typed);
    let found = own_tips.iter().chain(COMMON_TIPS).find(|(words, _)| words.split(' ').any(is_typed));
    let Some(&(_, tip)) = found else { return error };

    // The usage line repeats the option that clap suggested.
    for kind in [ContextKind::SuggestedSubcommand, ContextKind::SuggestedArg, ContextKind::Usage] {
        error.remove(kind);
    }
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}
