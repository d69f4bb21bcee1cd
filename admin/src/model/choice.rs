//! The words for the values of an enum, in forms, commands and the database.

use clap::ValueEnum;
use quire_proto::input::fold_word;

use crate::model::error::ActionError;

/// The word for a choice in forms, commands and the database.
pub fn word_of(choice: &impl ValueEnum) -> String {
    choice.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
}

/// Parses a word of [`word_of`], in any case; `None` if it is empty.
pub fn parse_choice<T: ValueEnum>(field: &str, word: &str) -> Result<Option<T>, ActionError> {
    if word.is_empty() {
        return Ok(None);
    }

    let invalid = |_| {
        let known: Vec<String> = T::value_variants().iter().map(word_of).collect();
        ActionError::invalid_field(field, format!("`{field}` is one of {}", known.join(", ")))
    };
    T::from_str(word, true).map(Some).map_err(invalid)
}

/// The one of `choices` that `word` names, in any case. `name` is the parameter's name, for the error.
pub fn choose<T>(
    name: &str,
    word: Option<&str>,
    choices: impl Iterator<Item = (&'static str, T)> + Clone,
) -> Result<Option<T>, ActionError> {
    let Some(word) = word else { return Ok(None) };

    if let Some((_, choice)) = choices.clone().find(|(known, _)| known.eq_ignore_ascii_case(word)) {
        return Ok(Some(choice));
    }

    let words: Vec<&str> = choices.map(|(known, _)| known).collect();
    Err(ActionError::invalid(format!("`{name}` is one of {}", words.join(", "))))
}

const YES_WORDS: [&str; 17] = [
    "yes",
    "y",
    "true",
    "t",
    "1",
    "x",
    "on",
    "managed",
    "ja",
    "j",
    "wahr",
    "oui",
    "vrai",
    "si",
    "verdadero",
    "vero",
    "waar",
];

const NO_WORDS: [&str; 16] = [
    "no",
    "n",
    "false",
    "f",
    "0",
    "off",
    "unmanaged",
    "notmanaged",
    "nonmanaged",
    "nein",
    "falsch",
    "non",
    "faux",
    "falso",
    "nee",
    "onwaar",
];

/// Parses yes or no in one of their usual spellings.
pub fn parse_managed(text: &str) -> Result<bool, String> {
    // A spreadsheet format with decimals shows 1 as 1.00. Numbers bypass `fold_word`, so that no other number folds to
    // 1 or 0.
    let number = text.trim().replace(',', ".").parse::<f64>().ok();
    let word = number.map_or_else(|| fold_word(text), |number| number.to_string());

    match text.trim() {
        "✓" | "✔" | "☑" => Ok(true),
        "☐" => Ok(false),
        _ if YES_WORDS.contains(&word.as_str()) => Ok(true),
        _ if NO_WORDS.contains(&word.as_str()) => Ok(false),
        _ => Err(format!("`{text}` does not say whether the device is managed: write yes or no")),
    }
}
