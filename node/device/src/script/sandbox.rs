//! The sandbox: a Rhai engine under resource limits that can only calculate, compare and process text.
//!
//! It must never have a clock, files, sockets, modules or `eval`. The caller enforces the time limit by
//! cancelling the run's token. A script's requests to its device go through `host`.
//!
//! Rhai is built without time and modules. Its core package is left out, because no limit can interrupt its
//! `sleep`. Rhai's size limits do not see values inserted by index (`m[k] = s`), so the sandbox measures all
//! variables periodically.

use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, LazyLock};

use parking_lot::Mutex;
use quire_proto::oid::Oid;
use quire_proto::reading::Reading;
use rhai::packages::{
    ArithmeticPackage, BasicArrayPackage, BasicBlobPackage, BasicFnPackage, BasicIteratorPackage,
    BasicMapPackage, BasicMathPackage, BasicStringPackage, BitFieldPackage, LogicPackage, MoreStringPackage,
    Package as _,
};
use rhai::{
    AST, Array, Blob, Dynamic, Engine, EvalAltResult, FnPtr, ImmutableString, Map, Module, OptimizationLevel,
    Position, Scope,
};
use tokio_util::sync::CancellationToken;

use super::host::{self, ScriptHost};
use super::{PriorAnswers, Profile, ScriptDevice};
use crate::RequestMiss;

/// Size limit of one string. The longest page of a known printer has about 100 KB.
const MAX_STRING_BYTES: usize = 256 * 1024;
/// Maximum length of one array. A table of counters has a few hundred rows.
const MAX_ARRAY_LEN: usize = 8 * 1024;
const MAX_MAP_LEN: usize = 1024;
/// Maximum number of variables in scope at a time.
const MAX_VARIABLES: usize = 256;
/// Size limit for all variables of one call together. The limits above do not see values inserted by index (`m[k] =
/// s`), so everything is added up at every `MEASURE_EVERY`th use of a variable. A script can hold at most
/// `MAX_CALL_DEPTH` times this, plus `MEASURE_EVERY` strings: about 150 MB for a hostile script, 1 MB for a normal
/// one.
const MAX_SCOPE_BYTES: usize = 8 << 20;
const MEASURE_EVERY: usize = 64;
/// In an unoptimised build one call level takes about 20 KB of stack, and a blocking thread has 2 MB.
const MAX_CALL_DEPTH: usize = 16;
/// Maximum nesting of expressions outside functions.
const MAX_EXPR_DEPTH: usize = 32;
const MAX_FUNCTION_EXPR_DEPTH: usize = 24;
const MAX_FUNCTIONS: usize = 64;

/// The limits of one run. Reaching any of them ends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptLimits {
    /// Steps of the interpreter; a million takes about 50 ms.
    pub operations: u64,
    /// SNMP and page requests.
    pub requests: u32,
    /// Bytes received, plus those that the `html` and `xml` functions parse.
    pub bytes: usize,
    /// Wall-clock time, without waits for SNMP and for a browser. The caller enforces it.
    pub seconds: u32,
}

impl Default for ScriptLimits {
    fn default() -> Self {
        ScriptLimits { operations: 1_000_000, requests: 64, bytes: 2 << 20, seconds: 20 }
    }
}

/// What a script ran out of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptBudget {
    Operations,
    /// Call depth.
    Depth,
    /// The size of strings, arrays and maps.
    Memory,
    Requests,
    Bytes,
    Seconds,
}

impl fmt::Display for ScriptBudget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ScriptBudget::Operations => "operations",
            ScriptBudget::Depth => "call depth",
            ScriptBudget::Memory => "memory",
            ScriptBudget::Requests => "requests",
            ScriptBudget::Bytes => "bytes",
            ScriptBudget::Seconds => "seconds",
        })
    }
}

/// Why a script run failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScriptFailure {
    /// A budget was exceeded. Includes the line number if the interpreter reports one.
    Budget(ScriptBudget, Option<usize>),
    /// The script raised an error, or set an invalid value.
    Script(String),
    /// The device stopped answering SNMP.
    Unanswered(RequestMiss),
}

impl ScriptFailure {
    /// True if the same run may succeed a moment later. No other source may then replace the script's values.
    pub(crate) fn cuts_read_short(&self) -> bool {
        matches!(self, ScriptFailure::Unanswered(_) | ScriptFailure::Budget(ScriptBudget::Seconds, _))
    }
}

impl fmt::Display for ScriptFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ScriptFailure::Budget(budget, None) => write!(f, "the budget of {budget} is used up"),
            ScriptFailure::Budget(budget, Some(line)) => {
                write!(f, "the budget of {budget} is used up in line {line}")
            }
            ScriptFailure::Script(text) => f.write_str(text),
            ScriptFailure::Unanswered(_) => f.write_str("the device stopped answering"),
        }
    }
}

impl std::error::Error for ScriptFailure {}

/// The resources that a run used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct ScriptCost {
    /// Steps of the interpreter.
    pub operations: u64,
    /// SNMP and page requests.
    pub requests: u32,
    /// Bytes received and parsed.
    pub bytes: usize,
}

/// The result of one run.
#[derive(Clone, Debug)]
pub(crate) struct ScriptRun {
    /// The reading with what the script added.
    pub(crate) result: Result<Reading, ScriptFailure>,
    pub(crate) cost: ScriptCost,
    /// The instances that the script requested, and whether each existed.
    pub(crate) asked: Vec<(Oid, bool)>,
    /// The device ignored a request for an object, which the script then saw as absent.
    pub(crate) has_ignored: bool,
    pub(crate) log: Vec<String>,
}

impl ScriptRun {
    /// A run that failed outside the script.
    pub(super) fn failed(failure: ScriptFailure) -> ScriptRun {
        ScriptRun {
            result: Err(failure),
            cost: ScriptCost::default(),
            asked: Vec::new(),
            has_ignored: false,
            log: Vec::new(),
        }
    }
}

/// Compiles a source. The error message is meant for the script's author.
pub(super) fn compile(source: &str) -> Result<AST, String> {
    // `reading` is declared as a variable, so that the compiler knows it but does not inline its value. At run time it
    // is a constant.
    let mut scope = Scope::new();
    scope.push("reading", Dynamic::UNIT);
    base_engine().compile_with_scope(&scope, source).map_err(|error| error.to_string())
}

/// Runs a profile on a device's reading so far. Blocks until the script ends, a limit is reached or `stop` is
/// cancelled.
pub(crate) fn run(
    profile: &Profile,
    reading: &Reading,
    prior: PriorAnswers,
    device: Box<dyn ScriptDevice>,
    limits: ScriptLimits,
    stop: &CancellationToken,
) -> ScriptRun {
    let host = Arc::new(Mutex::new(ScriptHost::new(reading, prior, device, limits, stop.clone())));
    let operations = Arc::new(AtomicU64::new(0));

    let mut engine = base_engine();
    engine.set_max_operations(limits.operations);
    host::register(&mut engine, &host);
    let counter = Arc::clone(&operations);
    let token = stop.clone();
    engine.on_progress(move |count| {
        counter.store(count, Ordering::Relaxed);
        token.is_cancelled().then_some(Dynamic::UNIT)
    });
    limit_memory(&mut engine);

    let mut scope = Scope::new();
    scope.push_constant("reading", host::reading_map(reading));
    let outcome = engine.run_ast_with_scope(&mut scope, &profile.program);
    drop(scope);
    drop(engine);

    let mut host = host.lock();
    let result = match (host.unanswered(), outcome) {
        (Some(miss), _) => Err(ScriptFailure::Unanswered(miss)),
        // An exceeded budget fails the run even if the script caught the error and went on.
        (None, Ok(())) => match host.exhausted() {
            Some(budget) => Err(ScriptFailure::Budget(budget, None)),
            None => Ok(host.take_draft()),
        },
        (None, Err(error)) => Err(to_failure(&error, host.exhausted(), stop)),
    };

    let cost = ScriptCost { operations: operations.load(Ordering::Relaxed), ..host.cost() };
    ScriptRun {
        result,
        cost,
        asked: host.requested_oids(),
        has_ignored: host.has_ignored(),
        log: host.take_log(),
    }
}

fn to_failure(
    error: &EvalAltResult,
    exhausted: Option<ScriptBudget>,
    stop: &CancellationToken,
) -> ScriptFailure {
    let cause = error.unwrap_inner();
    let exceeded = exhausted.or(match cause {
        EvalAltResult::ErrorTerminated(..) if stop.is_cancelled() => Some(ScriptBudget::Seconds),
        EvalAltResult::ErrorTooManyOperations(_) => Some(ScriptBudget::Operations),
        EvalAltResult::ErrorStackOverflow(_) => Some(ScriptBudget::Depth),
        EvalAltResult::ErrorDataTooLarge(..) | EvalAltResult::ErrorTooManyVariables(_) => {
            Some(ScriptBudget::Memory)
        }
        _ => None,
    });

    match exceeded {
        Some(budget) => ScriptFailure::Budget(budget, cause.position().line()),
        None => ScriptFailure::Script(error.to_string()),
    }
}

/// Built once: a package has a few hundred functions, and registering them takes longer than most profiles run.
static PACKAGES: LazyLock<[Arc<Module>; 11]> = LazyLock::new(|| {
    [
        LogicPackage::new().as_shared_module(),
        ArithmeticPackage::new().as_shared_module(),
        BasicMathPackage::new().as_shared_module(),
        BitFieldPackage::new().as_shared_module(),
        BasicStringPackage::new().as_shared_module(),
        MoreStringPackage::new().as_shared_module(),
        BasicIteratorPackage::new().as_shared_module(),
        BasicFnPackage::new().as_shared_module(),
        BasicArrayPackage::new().as_shared_module(),
        BasicBlobPackage::new().as_shared_module(),
        BasicMapPackage::new().as_shared_module(),
    ]
});

/// An engine without the script API, and without time, modules, `eval` or printing.
fn base_engine() -> Engine {
    let mut engine = Engine::new_raw();
    for package in PACKAGES.iter() {
        engine.register_global_module(package.clone());
    }

    // The core package is left out: it has `sleep` even with the `no_time` feature, and nothing here could interrupt
    // that. `this` is disabled because it is not a variable, so `limit_memory` could not measure what a method stores
    // in it.
    for word in ["eval", "print", "debug", "sleep", "timestamp", "import", "export", "this"] {
        engine.disable_symbol(word);
    }

    engine
        .set_max_call_levels(MAX_CALL_DEPTH)
        .set_max_expr_depths(MAX_EXPR_DEPTH, MAX_FUNCTION_EXPR_DEPTH)
        .set_max_string_size(MAX_STRING_BYTES)
        .set_max_array_size(MAX_ARRAY_LEN)
        .set_max_map_size(MAX_MAP_LEN)
        .set_max_variables(MAX_VARIABLES)
        .set_max_functions(MAX_FUNCTIONS)
        .set_optimization_level(OptimizationLevel::None)
        .set_allow_looping(true)
        .set_strict_variables(true);
    engine
}

/// Measures all variables periodically, and ends the script if they hold too much.
fn limit_memory(engine: &mut Engine) {
    let uses = AtomicUsize::new(0);
    engine.on_var(move |_, _, context| {
        if uses.fetch_add(1, Ordering::Relaxed) % MEASURE_EVERY == MEASURE_EVERY - 1 {
            let mut bytes_left = MAX_SCOPE_BYTES;
            let fits =
                context.scope().iter_raw().all(|(_, _, value)| charge_value(value, &mut bytes_left, 0));
            if !fits {
                return Err(Box::new(EvalAltResult::ErrorDataTooLarge("memory".to_owned(), Position::NONE)));
            }
        }
        Ok(None)
    });
}

/// Subtracts a value's size from `bytes_left`. Returns false if too little is left, or if the value nests too
/// deeply: dropping it could then overflow the stack.
fn charge_value(value: &Dynamic, bytes_left: &mut usize, depth: usize) -> bool {
    const OVERHEAD_BYTES: usize = 32;
    const MAX_VALUE_DEPTH: usize = 64;

    let own_bytes = match value.read_lock::<ImmutableString>() {
        Some(text) => text.len(),
        None => value.read_lock::<Blob>().map_or(0, |blob| blob.len()),
    };
    match bytes_left.checked_sub(own_bytes + OVERHEAD_BYTES) {
        Some(rest) if depth < MAX_VALUE_DEPTH => *bytes_left = rest,
        Some(_) | None => return false,
    }

    if let Some(items) = value.read_lock::<Array>() {
        return items.iter().all(|item| charge_value(item, bytes_left, depth + 1));
    }
    if let Some(entries) = value.read_lock::<Map>() {
        return entries.values().all(|entry| charge_value(entry, bytes_left, depth + 1));
    }
    let closure = value.read_lock::<FnPtr>();
    closure.is_none_or(|closure| closure.iter_curry().all(|held| charge_value(held, bytes_left, depth + 1)))
}
