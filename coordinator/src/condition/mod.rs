//! Parser, type checker and evaluator for alert conditions.
//!
//! A condition is parsed once and checked against the known fields. It evaluates to true, false or unknown
//! (`None`) by Kleene's three-valued logic: an expression that depends on an unknown value is unknown, unless
//! the rest decides it. There are no loops, calls or arithmetic, so evaluation is linear in its length.

pub(crate) mod describe;
pub mod field;
mod lexer;
mod literals;
mod spelling;

use quire_proto::id::fnv1a;
use quire_proto::input::{normalize_name, same_name};

use self::describe::describe_field;
use self::field::{DeviceField, Field, FieldType, FieldValue, RuleScope};
use self::lexer::{ConditionToken, tokenize};
use self::spelling::{TextPattern, never_matches};

pub use lexer::ConditionError;
pub(crate) use literals::map_literals;
pub(crate) use spelling::normalize_condition;
pub use spelling::parse_networks;

/// Length limit of a condition. Typical ones have about 60 characters.
const MAX_CONDITION_CHARS: usize = 1_000;
/// Nesting limit for parentheses and `!`.
const MAX_DEPTH: usize = 32;

/// The condition under which an alert rule fires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AlertCondition {
    expr: Expr,
    scope: RuleScope,
    /// The fields that it uses, without duplicates, in text order.
    fields: Vec<Field>,
    hash: u64,
    never_matches: Option<String>,
}

/// The parsed condition. Alert rows store a hash of its `Debug` text, so the variants of this type, `Op`,
/// `Operand` and `Field` must keep their names.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Expr {
    All(Vec<Expr>),
    Any(Vec<Expr>),
    Not(Box<Expr>),
    Is(Field),
    Compare(Field, Op, Operand),
    /// A comparison with a text that has several spellings. It replaces a `Compare` after the hash is taken.
    Match(Field, Op, String, TextPattern),
}

impl Expr {
    /// Turns text comparisons into patterns where needed. Stores in `never` the reason for the first comparison that
    /// can never match.
    fn prepare(&mut self, never: &mut Option<String>) {
        match self {
            Expr::All(parts) | Expr::Any(parts) => parts.iter_mut().for_each(|part| part.prepare(never)),
            Expr::Not(inner) => inner.prepare(never),
            Expr::Compare(field, op, Operand::Text(text)) => {
                if never.is_none() {
                    *never = never_matches(*field, text, *op == Op::Contains);
                }
                if let Some(pattern) = TextPattern::new(*field, text) {
                    *self = Expr::Match(*field, *op, std::mem::take(text), pattern);
                }
            }
            Expr::Is(_) | Expr::Compare(..) | Expr::Match(..) => {}
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Op {
    Equal,
    Unequal,
    Less,
    AtMost,
    More,
    AtLeast,
    Contains,
}

impl Op {
    /// The operator that means the same when the operands are swapped.
    fn flipped(self) -> Op {
        match self {
            Op::Less => Op::More,
            Op::AtMost => Op::AtLeast,
            Op::More => Op::Less,
            Op::AtLeast => Op::AtMost,
            Op::Equal => Op::Equal,
            Op::Unequal => Op::Unequal,
            Op::Contains => Op::Contains,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Operand {
    Field(Field),
    Truth(bool),
    Number(u64),
    Span(u64),
    Text(String),
}

impl Operand {
    fn kind(&self) -> FieldType {
        match self {
            Operand::Field(field) => field.kind(),
            Operand::Truth(_) => FieldType::Truth,
            Operand::Number(_) => FieldType::Number,
            Operand::Span(_) => FieldType::Span,
            Operand::Text(_) => FieldType::Text,
        }
    }
}

/// An operand and its position in the text.
struct LocatedOperand {
    at: usize,
    operand: Operand,
}

impl AlertCondition {
    /// The first of its fields that can reveal what these words of `[privacy] mask` withhold.
    pub(crate) fn masked_field(&self, mask: &[&str]) -> Option<Field> {
        self.fields.iter().copied().find(|field| field.masks().iter().any(|word| mask.contains(word)))
    }

    /// Parses a condition such as `supply.kind == "toner" && supply.percent < 15`.
    ///
    /// The error gives the position, what is wrong there, and what to write instead.
    pub fn parse(text: &str) -> Result<AlertCondition, ConditionError> {
        if text.chars().count() > MAX_CONDITION_CHARS {
            return Err(ConditionError {
                at: MAX_CONDITION_CHARS,
                what: format!("a condition has {MAX_CONDITION_CHARS} characters at most"),
            });
        }

        let mut parser = Parser { tokens: tokenize(text)?, next: 0, end: text.chars().count() + 1, depth: 0 };
        let mut uses = Vec::new();
        let mut expr = parser.parse_or(&mut uses)?;
        if let Some((at, token)) = parser.tokens.get(parser.next) {
            return Err(ConditionError {
                at: *at,
                what: format!("{token} is not expected here: join conditions by && or ||"),
            });
        }

        let scope = common_scope(&uses)?;
        let mut fields = Vec::new();
        for (_, field) in uses {
            if !fields.contains(&field) {
                fields.push(field);
            }
        }

        let hash = fnv1a(format!("{expr:?}").into_bytes()).max(1);
        let mut never_matches = None;
        expr.prepare(&mut never_matches);
        Ok(AlertCondition { expr, scope, fields, hash, never_matches })
    }

    /// Why one of its texts can never match its field. Stored settings may have such a rule; new ones may not.
    pub fn never_matches(&self) -> Option<&str> {
        self.never_matches.as_deref()
    }

    /// A hash of the parsed condition, never 0. It may differ between releases.
    pub(crate) fn hash(&self) -> u64 {
        self.hash
    }

    /// The kind of subject that the condition is evaluated for, such as each device or each supply.
    pub fn scope(&self) -> RuleScope {
        self.scope
    }

    /// True if the passing of time alone can change the result.
    pub fn depends_on_time(&self) -> bool {
        self.fields.contains(&Field::Device(DeviceField::SilentFor))
    }

    pub(crate) fn uses(&self, field: Field) -> bool {
        self.fields.contains(&field)
    }

    /// Evaluates the condition with the field values that `value` returns. `None` means unknown.
    pub fn holds<'v>(&self, value: &dyn Fn(Field) -> FieldValue<'v>) -> Option<bool> {
        evaluate(&self.expr, value)
    }

    /// The values of the condition's fields, worded for users: `toner, 4 % left`.
    pub fn describe_values<'v>(&self, value: &dyn Fn(Field) -> FieldValue<'v>) -> String {
        let described = self.fields.iter().map(|field| describe_field(*field, &value(*field)));
        described.collect::<Vec<_>>().join(", ")
    }
}

/// The scope that all of the fields fit. Fails if there is no field, or if their scopes cannot be joined.
fn common_scope(uses: &[(usize, Field)]) -> Result<RuleScope, ConditionError> {
    let Some((&(_, first), others)) = uses.split_first() else {
        return Err(ConditionError {
            at: 1,
            what: format!("names no field: there are {}", suggested_fields(None)),
        });
    };

    let mut scope = first.scope();
    for &(at, field) in others {
        scope = scope.join(field.scope()).ok_or_else(|| mixed_scopes_error(at, first, field))?;
    }
    Ok(scope)
}

fn mixed_scopes_error(at: usize, first: Field, other: Field) -> ConditionError {
    let what = format!(
        "`{}` is about {}, but `{}` is about {}: write two rules",
        first.name(),
        first.scope().label(),
        other.name(),
        other.scope().label()
    );
    ConditionError { at, what }
}

/// The field names with the same first word as `near`, or else all of them.
fn suggested_fields(near: Option<&str>) -> String {
    let group = |name: &str| name.split('.').next().unwrap_or_default().to_owned();
    let all = || Field::ALL.iter().map(|field| field.name());

    let similar: Vec<&str> =
        all().filter(|name| near.is_some_and(|near| group(near) == group(name))).collect();
    if similar.is_empty() { all().collect::<Vec<_>>().join(", ") } else { similar.join(", ") }
}

/// A recursive descent parser.
struct Parser {
    /// Each token with its position in the text.
    tokens: Vec<(usize, ConditionToken)>,
    /// The index of the next token.
    next: usize,
    /// Where the text ends.
    end: usize,
    depth: usize,
}

/// The fields that a condition names, with their positions, in text order.
type FieldUses = Vec<(usize, Field)>;

impl Parser {
    /// Consumes the next token if it is `sign`, and returns whether it did.
    fn eat_sign(&mut self, sign: &str) -> bool {
        let matched =
            matches!(self.tokens.get(self.next), Some((_, ConditionToken::Sign(found))) if *found == sign);
        self.next += usize::from(matched);
        matched
    }

    fn position(&self) -> usize {
        self.tokens.get(self.next).map_or(self.end, |(at, _)| *at)
    }

    fn parse_or(&mut self, uses: &mut FieldUses) -> Result<Expr, ConditionError> {
        let mut parts = vec![self.parse_and(uses)?];
        while self.eat_sign("||") {
            parts.push(self.parse_and(uses)?);
        }
        Ok(if parts.len() == 1 { parts.remove(0) } else { Expr::Any(parts) })
    }

    fn parse_and(&mut self, uses: &mut FieldUses) -> Result<Expr, ConditionError> {
        let mut parts = vec![self.parse_unary(uses)?];
        while self.eat_sign("&&") {
            parts.push(self.parse_unary(uses)?);
        }
        Ok(if parts.len() == 1 { parts.remove(0) } else { Expr::All(parts) })
    }

    fn parse_unary(&mut self, uses: &mut FieldUses) -> Result<Expr, ConditionError> {
        let at = self.position();
        if self.depth >= MAX_DEPTH {
            return Err(ConditionError {
                at,
                what: format!("more than {MAX_DEPTH} levels of parentheses and `!`: simplify the condition"),
            });
        }

        self.depth += 1;
        let expr = if self.eat_sign("!") {
            Expr::Not(Box::new(self.parse_unary(uses)?))
        } else if self.eat_sign("(") {
            let inner = self.parse_or(uses)?;
            if !self.eat_sign(")") {
                return Err(ConditionError {
                    at: self.position(),
                    what: "the parenthesis is not closed: write )".to_owned(),
                });
            }
            inner
        } else {
            self.parse_comparison(uses)?
        };
        self.depth -= 1;

        Ok(expr)
    }

    fn parse_comparison(&mut self, uses: &mut FieldUses) -> Result<Expr, ConditionError> {
        let left = self.parse_operand(uses)?;

        let at = self.position();
        let op = match self.tokens.get(self.next) {
            Some((_, ConditionToken::Sign(sign))) => match *sign {
                "==" => Op::Equal,
                "!=" => Op::Unequal,
                "<" => Op::Less,
                "<=" => Op::AtMost,
                ">" => Op::More,
                ">=" => Op::AtLeast,
                _ => return bare_operand(left.at, left.operand),
            },
            Some((_, ConditionToken::Name(name))) if name == "contains" || name == "in" => Op::Contains,
            Some(_) | None => return bare_operand(left.at, left.operand),
        };
        // `a in b` means `b contains a`.
        let swapped =
            matches!(self.tokens.get(self.next), Some((_, ConditionToken::Name(name))) if name == "in");
        self.next += 1;

        let right = self.parse_operand(uses)?;
        match swapped {
            true => check_comparison(at, right, op, left),
            false => check_comparison(at, left, op, right),
        }
    }

    fn parse_operand(&mut self, uses: &mut FieldUses) -> Result<LocatedOperand, ConditionError> {
        let wanted = "expected a field such as supply.percent, or a value";
        let Some((at, token)) = self.tokens.get(self.next).cloned() else {
            return Err(ConditionError { at: self.end, what: format!("ends too early: {wanted}") });
        };
        self.next += 1;

        let operand = match token {
            ConditionToken::Text(text) => Operand::Text(text),
            ConditionToken::Number(number) => Operand::Number(number),
            ConditionToken::Span(ms) => Operand::Span(ms),
            ConditionToken::Sign(sign) => {
                return Err(ConditionError { at, what: format!("found `{sign}`: {wanted}") });
            }
            ConditionToken::Name(name) => match name.as_str() {
                "true" => Operand::Truth(true),
                "false" => Operand::Truth(false),
                "and" => return Err(ConditionError { at, what: "write && for and".to_owned() }),
                "or" => return Err(ConditionError { at, what: "write || for or".to_owned() }),
                "not" => return Err(ConditionError { at, what: "write ! for not".to_owned() }),
                name => match Field::by_name(name) {
                    Some(field) => {
                        uses.push((at, field));
                        Operand::Field(field)
                    }
                    None => {
                        let what =
                            format!("there is no field `{name}`: there are {}", suggested_fields(Some(name)));
                        return Err(ConditionError { at, what });
                    }
                },
            },
        };
        Ok(LocatedOperand { at, operand })
    }
}

/// A field that stands alone must be true or false.
fn bare_operand(at: usize, operand: Operand) -> Result<Expr, ConditionError> {
    match operand {
        Operand::Field(field) if field.kind() == FieldType::Truth => Ok(Expr::Is(field)),
        Operand::Field(field) => {
            let what =
                format!("`{}` is compared with nothing: it is {}", field.name(), field.kind().description());
            Err(ConditionError { at, what })
        }
        Operand::Truth(_) | Operand::Number(_) | Operand::Span(_) | Operand::Text(_) => Err(ConditionError {
            at,
            what: "a value alone is not a condition: compare a field with it".to_owned(),
        }),
    }
}

/// Moves the field to the left and checks that the operator and the other operand suit its type.
fn check_comparison(
    op_at: usize,
    left: LocatedOperand,
    op: Op,
    right: LocatedOperand,
) -> Result<Expr, ConditionError> {
    let (field, op, other) = if let Operand::Field(field) = left.operand {
        (field, op, right)
    } else if let Operand::Field(field) = right.operand
        && op != Op::Contains
    {
        (field, op.flipped(), left)
    } else {
        let what = "both sides are values: compare a field with a value".to_owned();
        return Err(ConditionError { at: left.at, what });
    };
    let name = field.name();
    let kind = field.kind();

    if let Some(why) = operator_mismatch(op, kind) {
        return Err(ConditionError { at: op_at, what: format!("`{name}` {why}") });
    }
    if !types_fit(kind, op, other.operand.kind()) {
        return Err(ConditionError { at: other.at, what: format!("`{name}` is {}", kind.description()) });
    }
    if let Operand::Text(word) = &other.operand
        && let Some(words) = field.allowed_words()
        && !words.contains(&word.as_str())
    {
        let what = format!("`{name}` is never \"{word}\": it is one of {}", words.join(", "));
        return Err(ConditionError { at: other.at, what });
    }

    Ok(Expr::Compare(field, op, other.operand))
}

/// Why `op` cannot be applied to a field of type `kind`. `None` if it can.
fn operator_mismatch(op: Op, kind: FieldType) -> Option<String> {
    match op {
        Op::Contains if matches!(kind, FieldType::Text | FieldType::Words) => None,
        Op::Contains => {
            Some(format!("does not support `contains`: compare it with ==; it is {}", kind.description()))
        }
        Op::Equal | Op::Unequal if kind == FieldType::Words => Some(format!("is {}", kind.description())),
        Op::Equal | Op::Unequal => None,
        Op::Less | Op::AtMost | Op::More | Op::AtLeast
            if matches!(kind, FieldType::Number | FieldType::Span) =>
        {
            None
        }
        Op::Less | Op::AtMost | Op::More | Op::AtLeast => {
            Some("has no order: compare it by == or !=".to_owned())
        }
    }
}

/// Whether `op` can compare a field of type `kind` with an operand of type `other`.
fn types_fit(kind: FieldType, op: Op, other: FieldType) -> bool {
    let textual = |kind: FieldType| matches!(kind, FieldType::Text | FieldType::Word);
    match op {
        Op::Contains => textual(other),
        Op::Equal | Op::Unequal | Op::Less | Op::AtMost | Op::More | Op::AtLeast => {
            kind == other || (textual(kind) && textual(other))
        }
    }
}

fn evaluate<'v>(expr: &Expr, value: &dyn Fn(Field) -> FieldValue<'v>) -> Option<bool> {
    match expr {
        Expr::All(parts) => short_circuit(parts, value, false),
        Expr::Any(parts) => short_circuit(parts, value, true),
        Expr::Not(inner) => evaluate(inner, value).map(|truth| !truth),
        Expr::Is(field) => {
            if let FieldValue::Truth(truth) = value(*field) {
                Some(truth)
            } else {
                None
            }
        }
        Expr::Compare(field, op, with) => {
            let with = match with {
                Operand::Field(other) => value(*other),
                Operand::Truth(truth) => FieldValue::Truth(*truth),
                Operand::Number(number) | Operand::Span(number) => FieldValue::Number(*number),
                Operand::Text(text) => FieldValue::Text(text.as_str().into()),
            };
            compare(&value(*field), *op, &with)
        }
        Expr::Match(field, op, text, pattern) => {
            let FieldValue::Text(found) = value(*field) else { return None };
            let matched = pattern.matches(&found) || (*op == Op::Contains && contains(&found, text));
            negate_if_unequal(Some(matched), *op)
        }
    }
}

/// Evaluates AND (`decisive` is false) or OR (`decisive` is true). A part that equals `decisive` decides; otherwise an unknown
/// part makes the result unknown.
fn short_circuit<'v>(
    parts: &[Expr],
    value: &dyn Fn(Field) -> FieldValue<'v>,
    decisive: bool,
) -> Option<bool> {
    let mut all_known = true;
    for part in parts {
        match evaluate(part, value) {
            Some(truth) if truth == decisive => return Some(decisive),
            Some(_) => {}
            None => all_known = false,
        }
    }
    all_known.then_some(!decisive)
}

fn compare(value: &FieldValue<'_>, op: Op, with: &FieldValue<'_>) -> Option<bool> {
    match (value, with) {
        (FieldValue::Number(a), FieldValue::Number(b)) => Some(match op {
            Op::Equal => a == b,
            Op::Unequal => a != b,
            Op::Less => a < b,
            Op::AtMost => a <= b,
            Op::More => a > b,
            Op::AtLeast => a >= b,
            Op::Contains => return None,
        }),
        (FieldValue::Truth(a), FieldValue::Truth(b)) => negate_if_unequal(Some(a == b), op),
        (FieldValue::Words(all), FieldValue::Text(one)) => Some(all.contains(&one.as_ref())),
        (FieldValue::Text(a), FieldValue::Text(b)) if op == Op::Contains => Some(contains(a, b)),
        (FieldValue::Text(a), FieldValue::Text(b)) => negate_if_unequal(Some(same_name(a, b)), op),
        (FieldValue::Word(word, conclusive), FieldValue::Text(text))
        | (FieldValue::Text(text), FieldValue::Word(word, conclusive)) => {
            // An inconclusive word, such as `unknown`, does not rule out other words.
            let same = if *word == text.as_ref() { Some(true) } else { conclusive.then_some(false) };
            negate_if_unequal(same, op)
        }
        (FieldValue::Word(a, _), FieldValue::Word(b, _)) => negate_if_unequal(Some(a == b), op),
        _ => None,
    }
}

/// Ignores letter case and the Unicode normal form. Spaces at the ends of `part` count.
fn contains(whole: &str, part: &str) -> bool {
    if whole.to_lowercase().contains(&part.to_lowercase()) {
        return true;
    }

    let both_ascii = whole.is_ascii() && part.is_ascii();
    if both_ascii || part.trim() != part {
        return false;
    }

    let folded = |text: &str| normalize_name(text).to_lowercase();
    folded(whole).contains(&folded(part))
}

fn negate_if_unequal(same: Option<bool>, op: Op) -> Option<bool> {
    same.map(|same| if op == Op::Unequal { !same } else { same })
}

#[cfg(test)]
mod tests;
