//! The one builder for the `WHERE` clause of a list.
//!
//! A statement has only the conditions that are set, because neither database uses an index for one of the form `$1 IS
//! NULL OR …`. The text of a condition comes from string literals; user input is always bound as a parameter.

use quire_web::search;
use sqlx::any::{AnyArguments, AnyRow};
use sqlx::query::QueryAs;
use sqlx::{Any, AssertSqlSafe, FromRow};

use crate::database::DatabaseKind;
use crate::database::values::{escaped_pattern, strip_nul};

/// The value of a parameter.
#[derive(Clone, Debug)]
pub(crate) enum SqlValue {
    Number(i64),
    Text(String),
}

impl From<i64> for SqlValue {
    fn from(number: i64) -> Self {
        SqlValue::Number(number)
    }
}

impl From<&str> for SqlValue {
    fn from(text: &str) -> Self {
        SqlValue::Text(strip_nul(text))
    }
}

/// Conditions that must all hold, and the parameters of their statement.
#[derive(Clone, Debug)]
pub(crate) struct SqlConditions {
    kind: DatabaseKind,
    conditions: Vec<String>,
    values: Vec<SqlValue>,
}

impl SqlConditions {
    pub(crate) fn new(kind: DatabaseKind) -> Self {
        SqlConditions { kind, conditions: Vec::new(), values: Vec::new() }
    }

    /// Adds a parameter, and returns its placeholder.
    pub(crate) fn bind(&mut self, value: impl Into<SqlValue>) -> String {
        self.values.push(value.into());
        format!("${}", self.values.len())
    }

    pub(crate) fn and(&mut self, condition: impl Into<String>) {
        self.conditions.push(condition.into());
    }

    /// Adds a condition in which `?` stands for the value, if there is a value.
    pub(crate) fn and_if(&mut self, condition: &str, value: Option<impl Into<SqlValue>>) {
        if let Some(value) = value {
            let placeholder = self.bind(value);
            self.and(condition.replace('?', &placeholder));
        }
    }

    /// [`search::contains`] as an SQL expression. The patterns for accented letters are slow, so they run only on
    /// non-ASCII texts.
    pub(crate) fn contains(&mut self, text: &str, term: &str) -> String {
        let char_count = match self.kind {
            DatabaseKind::Sqlite => format!("length({text})"),
            // Only the form for bytes has a fast path for ASCII.
            DatabaseKind::Postgres => format!("length(textsend({text}), 'UTF8')"),
        };

        let mut alternatives = Vec::new();
        for spelling in search::spellings(term) {
            alternatives.push(self.contains_exactly(text, &spelling));
            if spelling.chars().any(|letter| search::letter_forms(letter).is_some()) {
                let matches = self.contains_any_form(text, &spelling);
                alternatives.push(format!("({char_count} < octet_length({text}) AND {matches})"));
            }
        }

        format!("({})", alternatives.join(" OR "))
    }

    /// Like [`Self::contains`], for the search text of the `device_list` row aliased `list`, in a form that
    /// PostgreSQL's indexes can answer.
    pub(crate) fn contains_indexed(&mut self, list: &str, term: &str) -> String {
        let text = &format!("{list}.search");
        if self.kind == DatabaseKind::Sqlite {
            return self.contains(text, term);
        }

        let mut alternatives = Vec::new();
        for spelling in search::spellings(term) {
            alternatives.push(format!("{text} LIKE {}", self.bind(&*escaped_pattern(&spelling))));
            if spelling.chars().any(|letter| search::letter_forms(letter).is_some()) {
                // Appending '' keeps PostgreSQL from using the trigram index for the slow pattern.
                let matches = self.contains_any_form(&format!("{text} || ''"), &spelling);
                alternatives.push(format!("({list}.has_accents AND {matches})"));
            }
        }

        format!("({})", alternatives.join(" OR "))
    }

    /// Matches `spelling` with each letter in any of its forms, by a pattern of character classes.
    fn contains_any_form(&mut self, text: &str, spelling: &str) -> String {
        let letter_pattern = |letter: char| match (search::letter_forms(letter), self.kind) {
            (Some(forms), _) => format!("[{forms}]"),
            (None, DatabaseKind::Sqlite) if matches!(letter, '*' | '?' | '[') => format!("[{letter}]"),
            (None, DatabaseKind::Postgres) if letter.is_ascii_punctuation() => format!("\\{letter}"),
            (None, _) => letter.to_string(),
        };
        let pattern: String = spelling.chars().take(search::MAX_TERM_CHARS).map(letter_pattern).collect();

        match self.kind {
            DatabaseKind::Sqlite => format!("({text}) GLOB {}", self.bind(&*format!("*{pattern}*"))),
            DatabaseKind::Postgres => format!("({text}) ~ {}", self.bind(&*pattern)),
        }
    }

    /// A plain substring test, in the form that the database evaluates fastest.
    fn contains_exactly(&mut self, text: &str, term: &str) -> String {
        match self.kind {
            DatabaseKind::Sqlite => {
                format!("({text}) LIKE {} ESCAPE '\\'", self.bind(&*escaped_pattern(term)))
            }
            DatabaseKind::Postgres => format!("strpos({text}, {}) > 0", self.bind(term)),
        }
    }

    /// Requires a search term in a text.
    pub(crate) fn and_contains(&mut self, text: &str, term: &str) {
        let condition = self.contains(text, term);
        self.and(condition);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.conditions.is_empty()
    }

    pub(crate) fn has_parameters(&self) -> bool {
        !self.values.is_empty()
    }

    /// What follows `WHERE`.
    pub(crate) fn sql(&self) -> String {
        if self.is_empty() { "1 = 1".to_owned() } else { self.conditions.join(" AND ") }
    }

    /// A statement with the parameters bound.
    pub(crate) fn query<R>(&self, sql: AssertSqlSafe<String>) -> QueryAs<'static, Any, R, AnyArguments>
    where
        R: for<'r> FromRow<'r, AnyRow>,
    {
        self.values.iter().fold(sqlx::query_as(sql), |query, value| match value {
            SqlValue::Number(number) => query.bind(*number),
            SqlValue::Text(text) => query.bind(text.clone()),
        })
    }
}
