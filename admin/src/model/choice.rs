//! The words for the values of an enum, in forms, commands and the database.

use clap::ValueEnum;

use crate::model::error::ActionError;

/// The word for a choice in forms, commands and the database.
pub(crate) fn word_of(choice: &impl ValueEnum) -> String {
    choice.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// Parses such a word; `None` if it is empty.
pub(crate) fn parse_choice<T: ValueEnum>(field: &str, word: &str) -> Result<Option<T>, ActionError> {
    let wrong = |_| {
        let known: Vec<String> = T::value_variants().iter().map(word_of).collect();
        ActionError::Invalid(format!("`{field}` is one of {}", known.join(", ")))
    };
    (!word.is_empty()).then(|| T::from_str(word, true).map_err(wrong)).transpose()
}

/// The choice that a parameter names, in any case.
pub(crate) fn choose<T>(
    name: &str,
    word: Option<&str>,
    choices: impl Iterator<Item = (&'static str, T)> + Clone,
) -> Result<Option<T>, ActionError> {
    let Some(word) = word else { return Ok(None) };
    let words: Vec<&str> = choices.clone().map(|choice| choice.0).collect();
    let chosen = choices.into_iter().find(|choice| choice.0.eq_ignore_ascii_case(word));
    let wrong = || ActionError::Invalid(format!("`{name}` is one of {}", words.join(", ")));
    chosen.map(|choice| Some(choice.1)).ok_or_else(wrong)
}
