//! Environment variables (`QUIRE_<OPTION>`) as fallbacks for long command-line options.

use clap::{Arg, ArgAction, Command, Id};

/// Lets `QUIRE_<OPTION>` stand in for every long option, but for those that one on the command line excludes. An empty
/// variable says nothing.
pub fn with_environment(command: Command) -> Command {
    let typed: Vec<String> = std::env::args_os().map(|arg| arg.to_string_lossy().into_owned()).collect();
    let excluded = conflicting_options(&command, &typed);
    let command = command.mut_args(|arg| match arg.get_long() {
        Some(long) if !matches!(long, "help" | "version") && !excluded.contains(arg.get_id()) => {
            let variable = format!("QUIRE_{}", long.replace('-', "_").to_uppercase());
            match std::env::var_os(&variable).filter(|said| !said.is_empty()) {
                Some(said) if matches!(arg.get_action(), ArgAction::SetTrue) => {
                    flag_from_env(arg, variable, &said.to_string_lossy())
                }
                Some(_) => arg.env(variable).hide_env(true),
                None => arg,
            }
        }
        _ => arg,
    });
    command.mut_subcommands(with_environment)
}

/// The options that conflict with one given on the command line.
fn conflicting_options(command: &Command, typed: &[String]) -> Vec<Id> {
    let is_typed = |arg: &Arg| {
        let mut names = typed.iter().filter_map(|word| word.strip_prefix("--")?.split('=').next());
        arg.get_long().is_some_and(|long| names.any(|name| name == long))
    };
    let mut excluded = Vec::new();
    for one in command.get_arguments() {
        // Only one of the two names the other.
        for other in command.get_arg_conflicts_with(one) {
            excluded.extend(is_typed(one).then(|| other.get_id().clone()));
            excluded.extend(is_typed(other).then(|| one.get_id().clone()));
        }
    }
    excluded
}

/// Sets a flag from its variable. If the variable says no, the flag counts as not given: it neither
/// conflicts with another option nor stands in for one.
fn flag_from_env(arg: Arg, variable: String, said: &str) -> Arg {
    if yes_or_no(said) == Some(false) {
        return arg;
    }
    let wrong = format!("{variable} takes 1 or 0, yes or no, true or false");
    let parser = move |text: &str| yes_or_no(text).ok_or_else(|| wrong.clone());
    arg.env(variable).hide_env(true).value_parser(parser)
}

/// What a variable says that stands in for a flag.
fn yes_or_no(text: &str) -> Option<bool> {
    match text.to_lowercase().as_str() {
        "1" | "yes" | "true" | "on" => Some(true),
        "0" | "no" | "false" | "off" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_say_yes_and_no_as_people_do() {
        let said = |texts: [&str; 4]| texts.map(yes_or_no);
        assert_eq!(said(["1", "yes", "True", "on"]), [Some(true); 4]);
        assert_eq!(said(["0", "NO", "false", "off"]), [Some(false); 4]);
        assert_eq!(yes_or_no("perhaps"), None);
    }
}
