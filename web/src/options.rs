//! Environment variables (`QUIRE_<OPTION>`) as fallbacks for long command-line options.

use clap::{Arg, ArgAction, Command, Id};

/// Makes `QUIRE_<OPTION>` the fallback of every long option, except those that conflict with an option on the command
/// line. An empty variable is ignored.
pub fn with_environment(command: Command) -> Command {
    let typed: Vec<String> = std::env::args_os().map(|arg| arg.to_string_lossy().into_owned()).collect();
    let excluded = conflicting_options(&command, &typed);

    let command =
        command.mut_args(|arg| if excluded.contains(arg.get_id()) { arg } else { with_variable(arg) });
    command.mut_subcommands(with_environment)
}

/// Connects a long option to its environment variable, if that is set.
fn with_variable(arg: Arg) -> Arg {
    let variable = match arg.get_long() {
        None | Some("help" | "version") => return arg,
        Some(long) => format!("QUIRE_{}", long.replace('-', "_").to_uppercase()),
    };
    let Some(value) = std::env::var_os(&variable).filter(|value| !value.is_empty()) else { return arg };

    if matches!(arg.get_action(), ArgAction::SetTrue) {
        flag_from_env(arg, variable, &value.to_string_lossy())
    } else {
        arg.env(variable).hide_env(true)
    }
}

/// The options that conflict with one given on the command line.
fn conflicting_options(command: &Command, typed: &[String]) -> Vec<Id> {
    let is_typed = |arg: &Arg| {
        let mut names = typed.iter().filter_map(|word| word.strip_prefix("--")?.split('=').next());
        arg.get_long().is_some_and(|long| names.any(|name| name == long))
    };

    let mut excluded = Vec::new();
    for arg in command.get_arguments() {
        // Only one of two conflicting options declares the conflict, so check both directions.
        for other in command.get_arg_conflicts_with(arg) {
            if is_typed(arg) {
                excluded.push(other.get_id().clone());
            }
            if is_typed(other) {
                excluded.push(arg.get_id().clone());
            }
        }
    }
    excluded
}

/// Sets a flag from its variable. If the variable says no, the flag counts as not given: it neither
/// conflicts with another option nor stands in for one.
fn flag_from_env(arg: Arg, variable: String, value: &str) -> Arg {
    if yes_or_no(value) == Some(false) {
        return arg;
    }

    let error = format!("{variable} takes 1 or 0, yes or no, true or false");
    let parser = move |text: &str| yes_or_no(text).ok_or_else(|| error.clone());
    arg.env(variable).hide_env(true).value_parser(parser)
}

/// Whether a flag's variable says no, as opposed to being unset.
pub fn is_turned_off(variable: &str) -> bool {
    std::env::var(variable).is_ok_and(|value| yes_or_no(&value) == Some(false))
}

/// Parses the value of a flag's variable.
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
    fn boolean_environment_variables_accept_the_usual_words_for_yes_and_no() {
        let parse = |texts: [&str; 4]| texts.map(yes_or_no);
        assert_eq!(parse(["1", "yes", "True", "on"]), [Some(true); 4]);
        assert_eq!(parse(["0", "NO", "false", "off"]), [Some(false); 4]);
        assert_eq!(yes_or_no("perhaps"), None);
    }
}
