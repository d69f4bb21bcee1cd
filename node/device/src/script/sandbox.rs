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
use std::sync::{Arc, LazyLock, Mutex, PoisonError};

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
/// Elements of one array: a table of counters has some hundred rows.
const MAX_ARRAY_LEN: usize = 8 * 1024;
/// Entries of one map.
const MAX_MAP_LEN: usize = 1024;
/// Variables alive at a time.
const MAX_VARIABLES: usize = 256;
/// Size limit for all variables of one call together. The limits above do not see values inserted by index
/// (`m[k] = s`), so everything is added up at every `MEASURE_EVERY`th use of a variable. A script can hold at
/// most `MAX_CALL_DEPTH` times this, plus `MEASURE_EVERY` strings: about 150 MB if it tries, 1 MB otherwise.
const MAX_SCOPE_BYTES: usize = 8 << 20;
const MEASURE_EVERY: usize = 64;
/// Calls inside calls. In an unoptimised build a level takes some 20 KB of stack, a blocking thread has 2 MB.
const MAX_CALL_DEPTH: usize = 16;
/// Expressions inside expressions, outside and inside of functions.
const MAX_EXPR_DEPTHS: (usize, usize) = (32, 24);
/// Functions of one script.
const MAX_FUNCTIONS: usize = 64;

/// What one run may use. Reaching any of them ends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptLimits {
    /// Steps of the interpreter; a million takes about 50 ms.
    pub operations: u64,
    /// SNMP questions and pages.
    pub requests: u32,
    /// Octets received; what `html` and `xml` take apart counts as well.
    pub bytes: usize,
    /// Wall clock, without waits for SNMP and for a browser; kept by the shell.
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
    /// Steps.
    Operations,
    /// Calls inside calls.
    Depth,
    /// Text, arrays, maps.
    Memory,
    /// Questions.
    Requests,
    /// Octets.
    Bytes,
    /// Wall clock.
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
    /// A budget was exceeded, in this line where the interpreter tells.
    Budget(ScriptBudget, Option<usize>),
    /// The script itself failed, or said what cannot be.
    Script(String),
    /// The device stopped answering SNMP.
    Unanswered(RequestMiss),
}

impl ScriptFailure {
    /// True if the same run may succeed a moment later, so that nothing may stand in for its values.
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
    /// SNMP questions and pages.
    pub requests: u32,
    /// Octets received and taken apart.
    pub bytes: usize,
}

/// The result of one run.
#[derive(Clone, Debug)]
pub(crate) struct ScriptRun {
    /// The reading with what the script added.
    pub(crate) result: Result<Reading, ScriptFailure>,
    pub(crate) cost: ScriptCost,
    /// The instances that it asked for, and whether they were there.
    pub(crate) asked: Vec<(Oid, bool)>,
    /// The device ignored a request for an object, which the script then saw as absent.
    pub(crate) has_ignored: bool,
    /// What it logged.
    pub(crate) log: Vec<String>,
}

impl ScriptRun {
    /// A run that failed outside the script.
    pub(super) fn failed(why: ScriptFailure) -> ScriptRun {
        let (cost, asked, log) = Default::default();
        ScriptRun { result: Err(why), cost, asked, has_ignored: false, log }
    }
}

/// Compiles a source; the text of an error is for its author.
pub(super) fn compile(source: &str) -> Result<AST, String> {
    // A variable to the compiler, so that it is known and its value is not built in; a constant when it runs.
    let mut scope = Scope::new();
    scope.push("reading", Dynamic::UNIT);
    base_engine().compile_with_scope(&scope, source).map_err(|error| error.to_string())
}

/// Runs a profile on what is known of a device so far. Blocks; ends when a limit is reached or `stop` is cancelled.
pub(crate) fn run(
    profile: &Profile,
    reading: &Reading,
    known: PriorAnswers,
    device: Box<dyn ScriptDevice>,
    limits: ScriptLimits,
    stop: &CancellationToken,
) -> ScriptRun {
    let host = Arc::new(Mutex::new(ScriptHost::new(reading, known, device, limits, stop.clone())));
    let operations = Arc::new(AtomicU64::new(0));
    let mut engine = base_engine();
    engine.set_max_operations(limits.operations);
    host::register(&mut engine, &host);
    let (counted, token) = (Arc::clone(&operations), stop.clone());
    engine.on_progress(move |count| {
        counted.store(count, Ordering::Relaxed);
        token.is_cancelled().then_some(Dynamic::UNIT)
    });
    limit_memory(&mut engine);
    let mut scope = Scope::new();
    scope.push_constant("reading", host::reading_map(reading));
    let ended = engine.run_ast_with_scope(&mut scope, &profile.program);
    drop(scope);
    drop(engine);
    let mut host = host.lock().unwrap_or_else(PoisonError::into_inner);
    let result = match (host.unanswered(), ended) {
        (Some(miss), _) => Err(ScriptFailure::Unanswered(miss)),
        // A budget that a script caught and went on from stays exceeded.
        (None, Ok(())) => host
            .exhausted()
            .map_or_else(|| Ok(host.take_draft()), |budget| Err(ScriptFailure::Budget(budget, None))),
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

/// Built once: a package is some hundred functions, which take longer to register than most profiles to run.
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

/// The language without the host: no time, no modules, no `eval`, no printing.
fn base_engine() -> Engine {
    let mut engine = Engine::new_raw();
    for package in PACKAGES.iter() {
        engine.register_global_module(package.clone());
    }
    // The core package stays out: its `sleep` is there even without `no_time`, and nothing here could wake it. `this`
    // is no variable, so that what a method puts into it could not be weighed.
    for word in ["eval", "print", "debug", "sleep", "timestamp", "import", "export", "this"] {
        engine.disable_symbol(word);
    }
    engine
        .set_max_call_levels(MAX_CALL_DEPTH)
        .set_max_expr_depths(MAX_EXPR_DEPTHS.0, MAX_EXPR_DEPTHS.1)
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
#[expect(deprecated, reason = "not deprecated, its authors mark it as likely to change")]
fn limit_memory(engine: &mut Engine) {
    let uses = AtomicUsize::new(0);
    engine.on_var(move |_, _, context| {
        if uses.fetch_add(1, Ordering::Relaxed) % MEASURE_EVERY == MEASURE_EVERY - 1 {
            let mut left = MAX_SCOPE_BYTES;
            let fits = context.scope().iter_raw().all(|(_, _, value)| charge_value(value, &mut left, 0));
            if !fits {
                return Err(Box::new(EvalAltResult::ErrorDataTooLarge("memory".to_owned(), Position::NONE)));
            }
        }
        Ok(None)
    });
}

/// Subtracts a value's size from `left`. Returns false if too little is left, or if the value nests too
/// deeply: dropping it could then overflow the stack.
fn charge_value(value: &Dynamic, left: &mut usize, depth: usize) -> bool {
    const OVERHEAD_BYTES: usize = 32;
    const MAX_VALUE_DEPTH: usize = 64;
    let own = match value.read_lock::<ImmutableString>() {
        Some(text) => text.len(),
        None => value.read_lock::<Blob>().map_or(0, |blob| blob.len()),
    };
    match left.checked_sub(own + OVERHEAD_BYTES) {
        Some(rest) if depth < MAX_VALUE_DEPTH => *left = rest,
        Some(_) | None => return false,
    }
    if let Some(items) = value.read_lock::<Array>() {
        return items.iter().all(|item| charge_value(item, left, depth + 1));
    }
    if let Some(entries) = value.read_lock::<Map>() {
        return entries.values().all(|entry| charge_value(entry, left, depth + 1));
    }
    let closure = value.read_lock::<FnPtr>();
    closure.is_none_or(|closure| closure.iter_curry().all(|held| charge_value(held, left, depth + 1)))
}
