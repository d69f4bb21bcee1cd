//! The quoted texts of a condition, each with the field that it is compared with.

use std::ops::Range;

use super::field::Field;
use super::lexer::{ConditionToken, tokenize_spans};

/// The field that the token at `index` names.
pub(super) fn field_at(tokens: &[(Range<usize>, ConditionToken)], index: Option<usize>) -> Option<Field> {
    match tokens.get(index?) {
        Some((_, ConditionToken::Name(name))) => Field::by_name(name),
        _ => None,
    }
}

/// The field on the other side of the operator beside the text at `index`.
pub(super) fn compared_field(tokens: &[(Range<usize>, ConditionToken)], index: usize) -> Option<Field> {
    let follows_operator = match tokens[..index].last() {
        Some((_, ConditionToken::Sign(sign))) => matches!(*sign, "==" | "!="),
        Some((_, ConditionToken::Name(name))) => name == "in" || name == "contains",
        _ => false,
    };

    field_at(tokens, if follows_operator { index.checked_sub(2) } else { Some(index + 2) })
}

/// The condition with `change` applied to each quoted text. `None` if it cannot be tokenized, or if a text is
/// compared with no field.
pub(crate) fn map_literals(condition: &str, mut change: impl FnMut(Field, &str) -> String) -> Option<String> {
    let chars: Vec<char> = condition.chars().collect();
    let tokens = tokenize_spans(condition).ok()?;

    let mut out = String::new();
    let mut copied_to = 0;
    for (index, (span, token)) in tokens.iter().enumerate() {
        let ConditionToken::Text(text) = token else { continue };
        let changed = change(compared_field(&tokens, index)?, text);
        // Conditions have no escapes.
        let quote = [chars[span.start], '"', '\''].into_iter().find(|quote| !changed.contains(*quote))?;

        out.extend(&chars[copied_to..span.start]);
        out += &format!("{quote}{changed}{quote}");
        copied_to = span.end;
    }

    out.extend(&chars[copied_to..]);
    Some(out)
}
