//! One test for each known way to attempt a sandbox escape, and a property test that every script terminates.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use proptest::prelude::*;
use quire_proto::reading::{Counters, Reading, Via};
use quire_snmp::{SnmpRequest, SnmpResponse};
use tokio_util::sync::CancellationToken;

use super::sandbox::{self, ScriptBudget, ScriptFailure, ScriptLimits, ScriptRun};
use super::{PriorAnswers, Profile, Recording, ScriptDevice, ScriptPage, ScriptPageError, WebPath};
use crate::RequestMiss;

const HEADER: &str = "//! name: try\n//! version: 1\n//! match: family brother\n";

/// A recording that counts the requests that actually reach it.
struct CountingDevice {
    recording: Recording,
    requests: Arc<AtomicUsize>,
    page_bytes: usize,
}

impl ScriptDevice for CountingDevice {
    fn ask(&mut self, request: &SnmpRequest) -> Result<SnmpResponse, RequestMiss> {
        self.requests.fetch_add(1, Ordering::SeqCst);
        self.recording.ask(request)
    }

    fn fetch(&mut self, path: &WebPath, max_bytes: usize) -> Result<ScriptPage, ScriptPageError> {
        self.requests.fetch_add(1, Ordering::SeqCst);
        if self.page_bytes > max_bytes {
            return Err(ScriptPageError::TooLong);
        }
        let body = "x".repeat(self.page_bytes);
        Ok(ScriptPage { url: format!("http://device{}", path.as_str()), status: 200, body, via: Via::Http })
    }

    fn via(&self) -> Via {
        Via::SnmpV2c
    }
}

struct Attempt {
    run: ScriptRun,
    requests: usize,
}

fn limits() -> ScriptLimits {
    ScriptLimits { operations: 100_000, requests: 8, bytes: 64 << 10, seconds: 5 }
}

fn reading() -> Reading {
    Reading { counters: Counters { total: Some(7), ..Counters::default() }, ..Reading::default() }
}

fn attempt(body: &str, page_bytes: usize, stop: &CancellationToken) -> Attempt {
    let profile =
        Profile::parse(&format!("{HEADER}{body}")).unwrap_or_else(|error| panic!("{error}: {body}"));
    let requests = Arc::new(AtomicUsize::new(0));
    let recording = Recording::parse("1.3.6.1.2.1.1.5.0|4|hello\n1.3.6.1.4.1.1.1|2|-2\n1.3.6.1.4.1.1.2|2|9");
    let device = Box::new(CountingDevice { recording, requests: Arc::clone(&requests), page_bytes });

    let run = sandbox::run(&profile, &reading(), PriorAnswers::default(), device, limits(), stop);
    Attempt { run, requests: requests.load(Ordering::SeqCst) }
}

fn run(body: &str) -> Attempt {
    attempt(body, 100, &CancellationToken::new())
}

fn exhausted_budget_of(outcome: &Attempt) -> ScriptBudget {
    match &outcome.run.result {
        Err(ScriptFailure::Budget(budget, _)) => *budget,
        other => panic!("{other:?}"),
    }
}

fn exhausted_budget(body: &str) -> ScriptBudget {
    exhausted_budget_of(&run(body))
}

/// The error that the script's author sees, whether the script fails to parse or fails at run time.
fn error_message(body: &str) -> String {
    match Profile::parse(&format!("{HEADER}{body}")) {
        Err(error) => error.to_string(),
        Ok(_) => match run(body).run.result {
            Err(ScriptFailure::Script(text)) => text,
            other => panic!("{body}: {other:?}"),
        },
    }
}

#[test]
fn endless_script_loops_exhaust_the_operations_budget() {
    for body in [
        "loop { }",
        "while true { }",
        "let i = 0; do { i += 1; } until false;",
        "for i in 0..9223372036854775807 { let x = i; }",
    ] {
        assert_eq!(exhausted_budget(body), ScriptBudget::Operations, "{body}");
    }
}

#[test]
fn script_error_for_an_exhausted_budget_names_the_line() {
    for body in ["loop { let y = x; }", "let i = 0; loop { i += 1; get(`1.3.6.1.4.1.1.${i}`); }"] {
        let message = run(&format!("let x = 1;\n{body}")).run.result.unwrap_err().to_string();
        assert!(message.ends_with("is used up in line 5"), "{body}: {message}");
    }
}

#[test]
fn script_cannot_catch_the_operations_limit() {
    assert_eq!(exhausted_budget("loop { try { loop { } } catch { } }"), ScriptBudget::Operations);
}

#[test]
fn endless_script_recursion_exhausts_the_depth_budget() {
    assert_eq!(exhausted_budget("fn f(n) { f(n + 1) } f(0);"), ScriptBudget::Depth);
    assert_eq!(exhausted_budget("fn f(n) { g(n) } fn g(n) { 1 + f(n) } f(0);"), ScriptBudget::Depth);
    let closure = "let f = |me, n| me.call(me, n + 1); f.call(f, 0);";
    assert_eq!(exhausted_budget(closure), ScriptBudget::Depth);
}

#[test]
fn deeply_nested_script_expressions_are_refused() {
    let deep = format!("let x = {}1{};", "(1+".repeat(5_000), ")".repeat(5_000));
    assert!(error_message(&deep).contains("complexity"), "{}", error_message(&deep));

    let blocks = format!("{}{}", "if true {".repeat(5_000), "}".repeat(5_000));
    assert!(error_message(&blocks).contains("complexity"));

    let arrays = format!("let x = {}{};", "[".repeat(5_000), "]".repeat(5_000));
    assert!(error_message(&arrays).contains("complexity"));
}

#[test]
fn growing_collections_in_a_script_exhaust_the_memory_budget() {
    assert_eq!(exhausted_budget("let a = []; loop { a.push(1); }"), ScriptBudget::Memory);
    assert_eq!(exhausted_budget("let a = [1]; loop { a += a; }"), ScriptBudget::Memory);

    let big = "let s = \"x\"; s.pad(100000, 'x'); let i = 0;";
    for fill in [
        "let m = #{}; loop { i += 1; m[`k${i}`] = s + i; }",
        "let a = []; a.pad(8000, 0); loop { i += 1; a[i] = s + i; }",
        "let a = [#{}, []]; loop { i += 1; a[0][`k${i}`] = s + i; }",
        "let m = #{}; fn f(m, s, i) { m[`k${i}`] = s + i; m } loop { i += 1; m = f(m, s, i); }",
        "let f = |s| s; loop { i += 1; f = f.curry(s + i); }",
        "let m = #{}; let f = || { i += 1; m[`k${i}`] = s + i; }; loop { f.call(); }",
    ] {
        assert_eq!(exhausted_budget(&format!("{big} {fill}")), ScriptBudget::Memory, "{fill}");
    }
    assert!(error_message("fn f() { this[`x`] = 1; } let m = #{}; m.f();").contains("this"));

    assert_eq!(exhausted_budget("let b = blob(); loop { b.push(1); b += b; }"), ScriptBudget::Memory);
    assert_eq!(exhausted_budget("let a = []; a.pad(1000000000, 0);"), ScriptBudget::Memory);
    assert_eq!(exhausted_budget("let b = blob(1000000000, 0);"), ScriptBudget::Memory);
}

#[test]
fn endlessly_nested_values_in_a_script_exhaust_the_memory_budget() {
    for body in [
        "let a = []; loop { a = [a]; }",
        "let m = #{}; loop { m = #{ m: m }; }",
        "let f = |x| x; loop { f = f.curry(f); }",
        "let a = []; let f = || { a = [a]; }; loop { f.call(); }",
    ] {
        assert_eq!(exhausted_budget(body), ScriptBudget::Memory, "{body}");
    }
}

#[test]
fn growing_strings_in_a_script_exhaust_the_memory_budget() {
    assert_eq!(exhausted_budget("let s = \"x\"; loop { s += s; }"), ScriptBudget::Memory);
    assert_eq!(exhausted_budget("let s = \"x\"; loop { s = `${s}${s}`; }"), ScriptBudget::Memory);
    assert_eq!(exhausted_budget("let s = \"x\"; s.pad(1000000000, 'x');"), ScriptBudget::Memory);
    assert_eq!(
        exhausted_budget("let s = \"xxxxxxxx\"; loop { s.replace(\"x\", \"xxxxxxxx\"); }"),
        ScriptBudget::Memory
    );

    let nested = "let s = \"x\"; s.pad(100000, 'x'); let a = []; loop { a.push(s); }";
    assert_eq!(exhausted_budget(nested), ScriptBudget::Memory);
}

#[test]
fn script_sandbox_refuses_eval_import_and_export() {
    for body in ["eval(\"1\");", "let f = Fn(\"eval\"); f.call(\"1\");", "import \"os\" as os;", "export x;"]
    {
        let text = error_message(body);
        assert!(!text.is_empty(), "{body}");
    }

    assert!(error_message("eval(\"1\");").contains("eval"));
    assert!(error_message("import \"os\" as os;").contains("import"));
}

#[test]
fn script_sandbox_has_no_file_process_or_socket_functions() {
    for name in [
        "open_file",
        "open",
        "read_file",
        "write_file",
        "remove_file",
        "exec",
        "system",
        "spawn",
        "env",
        "connect",
        "tcp_connect",
        "socket",
        "set",
        "put",
        "http_post",
        "exit",
    ] {
        let text = error_message(&format!("{name}(\"/etc/passwd\");"));
        assert!(text.contains("Function not found") || text.contains("reserved"), "{name}: {text}");
    }

    assert!(error_message("let x = std::fs::read(\"/etc/passwd\");").len() > 3);
}

#[test]
fn script_sandbox_refuses_sleep_and_clock_functions() {
    for body in [
        "sleep(100);",
        "sleep(0.5);",
        "let t = timestamp();",
        "let f = Fn(\"sleep\"); f.call(100);",
        "call(\"sleep\", 1);",
    ] {
        assert!(!error_message(body).is_empty(), "{body}");
    }
}

#[test]
fn script_sandbox_refuses_print_and_debug() {
    assert!(error_message("print(\"x\");").contains("print"));
    assert!(error_message("debug(\"x\");").contains("debug"));
}

#[test]
fn script_http_get_refuses_paths_that_could_name_another_host() {
    for path in [
        "http://10.0.0.9/",
        "https://10.0.0.9/x",
        "//10.0.0.9/x",
        "/\\\\10.0.0.9/x",
        "\\\\10.0.0.9",
        "10.0.0.9/x",
        "..@10.0.0.9/",
        "/..//10.0.0.9",
        "@10.0.0.9/",
        "/../../x",
        "/%2e%2e/x",
        "/%2f10.0.0.9/",
        "/a/%2E./b",
        "/x y",
        "/x\\u{0}",
        "/x\\r\\nHost: other",
        "file:///etc/passwd",
        "",
        "javascript:1",
        "/é",
    ] {
        let text = error_message(&format!("http_get(\"{}\");", path.replace("\\\\", "\\\\\\\\")));
        assert!(text.contains("not a path") || text.contains("escape"), "{path}: {text}");

        let outcome = run(&format!("try {{ http_get(`{}`); }} catch {{ }}", path.replace("\\\\", "\\")));
        assert_eq!(outcome.requests, 0, "{path} reached the device");
    }

    assert_eq!(run("http_get(\"/general/status.html?page=1&x=%20\");").requests, 1);
}

#[test]
fn valid_script_http_path_never_changes_host_port_or_scheme() {
    let base = reqwest::Url::parse("http://127.0.0.1:8080/").unwrap();
    proptest!(|(text in "[/\\\\.@:a-z0-9%?#&=\\-]{0,24}")| {
        if let Some(path) = WebPath::new(&text) {
            let url = base.join(path.as_str()).unwrap();
            prop_assert_eq!((url.host_str(), url.port(), url.scheme()), (Some("127.0.0.1"), Some(8080), "http"));
        }
    });
}

#[test]
fn script_requests_count_against_the_budget_unless_cached() {
    let endless_gets = "let i = 0; loop { i += 1; try { get(`1.3.6.1.4.1.1.${i}`); } catch { } }";
    let outcome = run(endless_gets);
    assert_eq!(exhausted_budget_of(&outcome), ScriptBudget::Requests);
    assert_eq!((outcome.requests, outcome.run.cost.requests), (8, 8));
    assert_eq!(exhausted_budget("loop { http_get(\"/\"); }"), ScriptBudget::Requests);

    let repeated = run("for i in 0..100 { get(\"1.3.6.1.2.1.1.5.0\"); get(\"1.3.6.1.2.1.1.99.0\"); }");
    assert_eq!(repeated.requests, 2, "responses are cached, also for absent objects");
}

#[test]
fn bytes_that_a_script_fetches_and_parses_count_against_its_budget() {
    let stop = CancellationToken::new();
    let two_pages = attempt("http_get(\"/a\"); http_get(\"/b\");", 40 << 10, &stop);
    assert_eq!(exhausted_budget_of(&two_pages), ScriptBudget::Bytes);

    let caught = attempt("try { http_get(\"/a\"); http_get(\"/b\"); } catch { }", 40 << 10, &stop);
    assert_eq!(exhausted_budget_of(&caught), ScriptBudget::Bytes, "a script cannot catch it");

    let endless_selects = "let p = html(http_get(\"/a\").body); loop { p.select(\"a\"); }";
    assert_eq!(exhausted_budget_of(&attempt(endless_selects, 10 << 10, &stop)), ScriptBudget::Bytes);
}

#[test]
fn cancelled_script_ends_as_timed_out_and_sends_nothing() {
    let stop = CancellationToken::new();
    stop.cancel();

    assert_eq!(exhausted_budget_of(&attempt("loop { }", 1, &stop)), ScriptBudget::Seconds);
    let outcome = attempt("get(\"1.3.6.1.2.1.1.5.0\");", 1, &stop);
    assert_eq!(exhausted_budget_of(&outcome), ScriptBudget::Seconds);
    assert_eq!(outcome.requests, 0);
}

#[test]
fn script_functions_that_set_reading_values_refuse_negative_and_invalid_ones() {
    for (body, expected) in [
        ("meter(\"total\", -2, \"1.3.6.1.4.1.1.1\");", "is not a count"),
        (
            "meter(\"total\", \"12\", \"1.3.6.1.4.1.1.1\");",
            "`12` is a text: convert it to a number with parse_int",
        ),
        ("meter(\"total\", 1.5, \"1.3.6.1.4.1.1.1\");", "is not a count"),
        ("meter(\"total\", (), \"1.3.6.1.4.1.1.1\");", "there is no value"),
        ("meter(\"pages\", 1, \"1.3.6.1.4.1.1.1\");", "is not a meter"),
        ("supply(#{ name: \"T\", kind: \"toner\", percent: 101, source: \"1.3.6.1.4.1.1.1\" });", "0 to 100"),
        (
            "supply(#{ name: \"T\", kind: \"toner\", level: -100, source: \"1.3.6.1.4.1.1.1\" });",
            "must not be negative",
        ),
        ("supply(#{ name: \"T\", kind: \"cheese\", source: \"1.3.6.1.4.1.1.1\" });", "is not a kind"),
        ("supply(#{ nmae: \"T\", source: \"1.3.6.1.4.1.1.1\" });", "is unknown"),
        ("status(\"fine\", \"1.3.6.1.4.1.1.1\");", "is not a status"),
        ("fact(\"serial\", \"N/A\", \"1.3.6.1.4.1.1.1\");", "is not a valid serial"),
        ("fact(\"maker\", \"X\", \"1.3.6.1.4.1.1.1\");", "is not a fact"),
    ] {
        let text = error_message(&format!("get(\"1.3.6.1.4.1.1.1\"); {body}"));
        assert!(text.contains(expected), "{body}: {text}");
    }
}

#[test]
fn script_value_citing_a_source_that_was_not_queried_is_refused() {
    for source in ["", "1.3.6.1.4.1.1.9", "somewhere", "/page", "1.3.6.1.4.1.1.1+1.3.6.1.4.1.1.9"] {
        let text = error_message(&format!("get(\"1.3.6.1.4.1.1.1\"); meter(\"total\", 1, \"{source}\");"));
        assert!(text.contains("source"), "{source}: {text}");
    }
}

#[test]
fn failed_script_returns_no_changed_reading() {
    let body = "get(\"1.3.6.1.4.1.1.2\"); meter(\"total\", 9, \"1.3.6.1.4.1.1.2\"); throw \"no\";";
    assert!(matches!(run(body).run.result, Err(ScriptFailure::Script(_))));

    let good = run(body.strip_suffix("throw \"no\";").unwrap()).run.result.unwrap();
    assert_eq!(good.counters.total, Some(9));
}

#[test]
fn script_cannot_modify_the_reading_constant() {
    assert!(!error_message("reading = 1;").is_empty());

    let outcome = run("try { reading.counters.total = 1; } catch { }");
    assert_eq!(outcome.run.result.unwrap(), reading());
}

#[test]
fn script_log_is_capped_and_stripped_of_control_characters() {
    let outcome = run("for i in 0..1000 { log(\"\\u001b[2J\" + i); }");
    assert_eq!(outcome.run.log.len(), 50);
    assert!(outcome.run.log.iter().all(|line| !line.contains('\u{1b}')));
}

/// Random scripts made of statements that loop, allocate, recurse and send requests.
fn scripts() -> impl Strategy<Value = String> {
    let leaf = prop_oneof![
        Just("x += 1;".to_owned()),
        Just("s += s + \"y\";".to_owned()),
        Just("a.push(s);".to_owned()),
        Just("a += a;".to_owned()),
        Just("m[s] = a;".to_owned()),
        Just("get(`1.3.6.1.4.1.1.${x}`);".to_owned()),
        Just("walk(\"1.3.6.1.4.1\");".to_owned()),
        Just("s = http_get(\"/p\").body;".to_owned()),
        Just("html(s).select(\"p\");".to_owned()),
        Just("f(x);".to_owned()),
        Just("throw x;".to_owned()),
        Just("meter(\"total\", x, \"1.3.6.1.4.1.1.2\");".to_owned()),
    ];

    let body = leaf.prop_recursive(4, 24, 4, |inner| {
        let block = proptest::collection::vec(inner, 1..4).prop_map(|lines| lines.concat());
        prop_oneof![
            block.clone().prop_map(|b| format!("loop {{ {b} }}")),
            block.clone().prop_map(|b| format!("while x < 1000000 {{ {b} }}")),
            block.clone().prop_map(|b| format!("for i in a {{ {b} }}")),
            block.clone().prop_map(|b| format!("try {{ {b} }} catch {{ {b} }}")),
            block.prop_map(|b| format!("if x % 2 == 0 {{ {b} }}")),
        ]
    });

    body.prop_map(|b| {
        format!("fn f(n) {{ f(n + 1) }} let x = 0; let s = \"y\"; let a = [1]; let m = #{{}}; {b}")
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]
    #[test]
    fn every_script_ends_within_its_budget(body in scripts()) {
        let outcome = run(&body);
        let cost = outcome.run.cost;
        prop_assert!(cost.operations <= limits().operations + 1);
        prop_assert!(cost.requests <= limits().requests);
        prop_assert_eq!(outcome.requests, cost.requests as usize);
    }
}
