//! Tests of `login()` and `click()`, with real Chromium and made-up printers.

mod printers;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, ready};
use parking_lot::Mutex;
use quire_proto::reading::Reading;
use quire_proto::request_list::RequestList;
use quire_proto::store::{LoginAttempt, LoginProgress};
use quire_test_support::has_sandboxed_chromium;

use self::printers::{Habits, PASSWORD, PrinterLog};
use super::live::run_live;
use super::{Profile, ProfileRegistry, ScriptLimits};
use crate::web::browser::Browser;
use crate::web::http::{DeviceLogin, Fingerprint};
use crate::web::{DevicePages, ListApproval, LoginGate, PageTrace, RequestOutcome, WebReadOptions};

const APPROVED: ListApproval = ListApproval { is_approved: true, is_open: false };
const OPEN: ListApproval = ListApproval { is_approved: false, is_open: true };

const SINGLE_PAGE: &str = r#"//! allow: GET /
//! allow: POST /rpc {"op":"nonce"}
//! allow: POST /rpc {"op":"meters"}
//! login: POST /rpc {"op":"login","name":"*","proof":"*"}
//! logout: POST /rpc {"op":"logout","key":"*"}
"#;
const FRAMES: &str = "//! allow: GET /\n//! allow: GET /entry.html\n//! login: POST /check.cgi\n";
const FRAMES_AFTER_LOGIN: &str = "//! allow: GET /s/*/top.html\n//! allow: GET /s/*/menu.html\n\
                                  //! allow: GET /s/*/usage.html\n//! logout: POST /leave.cgi ticket=*\n";
const GUEST: &str = "//! allow: GET /\n//! allow: GET /meters\n//! allow: GET /moved\n//! allow: GET /password\n\
                     //! login: POST /enter as=guest\n";
const WINDOWS: &str = "//! allow: GET /\n//! allow: GET /home?k=*\n//! allow: GET /ask?k=*\n//! allow: GET /report\n\
                       //! allow: GET /help\n//! login: POST /in\n//! logout: POST /quit k=*\n";
const SET_TOTAL: &str = "meter(`total`, count(html(p.html).select(`#total`)[0].text), p.path);";

/// Bars the login after any attempt that the cluster would keep.
#[derive(Debug)]
struct TestGate {
    approval: ListApproval,
    results: Mutex<Vec<LoginProgress>>,
}

impl LoginGate for TestGate {
    fn approval(&self, _: IpAddr, _: &RequestList) -> ListApproval {
        self.approval
    }

    fn ask<'a>(&'a self, _: IpAddr, _: &'a str, _: &'a RequestList) -> BoxFuture<'a, ()> {
        ready(()).boxed()
    }

    fn begin<'a>(
        &'a self,
        _: IpAddr,
        _: &'a str,
        _: Option<&'a DeviceLogin>,
    ) -> BoxFuture<'a, Result<LoginAttempt, String>> {
        let is_barred =
            matches!(self.results.lock().last(), Some(LoginProgress::Refused | LoginProgress::Unclear));
        ready(if is_barred { Err("barred".to_owned()) } else { Ok(LoginAttempt::default()) }).boxed()
    }

    fn end(&self, attempt: LoginAttempt) -> BoxFuture<'_, ()> {
        self.results.lock().push(attempt.progress());
        ready(()).boxed()
    }
}

struct Site {
    options: WebReadOptions,
    gate: Arc<TestGate>,
    printer: Arc<Mutex<PrinterLog>>,
    limits: ScriptLimits,
    _dir: tempfile::TempDir,
}

struct Tried {
    result: Result<Reading, String>,
    requests: Vec<(String, RequestOutcome)>,
    log: Vec<String>,
}

impl Tried {
    fn total(&self) -> Option<u64> {
        self.result.as_ref().unwrap_or_else(|why| panic!("{why}: {:?}", self.requests)).counters.total
    }

    fn assert_error(&self, part: &str) {
        assert!(
            self.result.as_ref().is_err_and(|why| why.contains(part)),
            "{:?} {:?}",
            self.result,
            self.requests
        );
    }

    fn blocked(&self) -> Vec<&str> {
        let blocked = self.requests.iter().filter(|(_, outcome)| *outcome == RequestOutcome::Blocked);
        blocked.map(|(line, _)| line.as_str()).collect()
    }
}

impl Site {
    /// `None` if Chromium cannot run here.
    async fn start(habits: Habits, approval: ListApproval, password: &str) -> Option<Site> {
        if !has_sandboxed_chromium() {
            return None;
        }

        let dir = tempfile::tempdir().unwrap();
        let (port, printer) = printers::serve(habits).await;
        let gate = Arc::new(TestGate { approval, results: Mutex::default() });
        let options = WebReadOptions {
            ports: vec![port],
            browser: Some(Browser::new(dir.path())),
            login: Some(Arc::new(DeviceLogin::new("meter", password))),
            gate: Some(gate.clone() as Arc<dyn LoginGate>),
            ..WebReadOptions::default()
        };
        let limits = ScriptLimits { seconds: 120, ..ScriptLimits::default() };
        Some(Site { options, gate, printer, limits, _dir: dir })
    }

    async fn run(&self, header: &str, code: &str) -> Tried {
        let source = format!("//! name: test\n//! version: 1\n//! match: descr x\n{header}{code}");
        let profile = Arc::new(Profile::parse(&source).unwrap());
        let trace = Arc::new(PageTrace::default());
        let options = WebReadOptions { trace: Some(Arc::clone(&trace)), ..self.options.clone() };

        let pages = DevicePages::new(Ipv4Addr::LOCALHOST.into(), &options);
        let registry = ProfileRegistry::new(None, self.limits);
        let run = run_live(&registry, &profile, &Reading::default(), None, pages).await.run;

        let requests = trace.report().requests.into_iter().map(|request| (request.line, request.outcome));
        Tried {
            result: run.result.map_err(|why| why.to_string()),
            requests: requests.collect(),
            log: run.log,
        }
    }

    /// Checks the accepted and the refused logins, and that nothing has changed and no session is left.
    async fn finish(self, logins: u32, refusals: u32) {
        self.options.browser.as_ref().unwrap().close().await;
        let log = self.printer.lock();
        assert_eq!(
            (log.logins, log.refusals, log.changes, log.has_session),
            (logins, refusals, 0, false),
            "{log:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn encrypted_login_and_reads_on_one_path_pass_while_changes_there_are_blocked() {
    let Some(site) = Site::start(printers::single_page, APPROVED, PASSWORD).await else { return };
    let code = format!("login(); click(`#wipe`); let p = click(`#meters`, `#total`); {SET_TOTAL}");

    // The printer has room for one session, so these must take turns.
    let (first, second) = tokio::join!(site.run(SINGLE_PAGE, &code), site.run(SINGLE_PAGE, &code));
    assert_eq!((first.total(), second.total()), (Some(4711), Some(4711)));
    assert_eq!(
        first.blocked(),
        [r#"POST /rpc {"op":"wipe"}"#, r#"POST /rpc {"op":"remember","tab":"meters"}"#]
    );
    assert_eq!(*site.gate.results.lock(), [LoginProgress::Accepted; 2]);
    site.finish(2, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn busy_printer_and_undeclared_login_cost_no_attempt_but_a_refusal_ends_them() {
    let Some(site) = Site::start(printers::single_page, APPROVED, "mistyped").await else { return };

    let undeclared = site.run(&SINGLE_PAGE.replace("proof", "other"), "login();").await;
    undeclared.assert_error("declare it in a `login` line");
    assert_eq!(undeclared.blocked(), [r#"POST /rpc {"op":"login","name":"*","proof":"*"}"#]);

    site.printer.lock().has_session = true;
    site.run(SINGLE_PAGE, "login();").await.assert_error("no free session");
    site.printer.lock().has_session = false;

    let insisting = "try { login(); } catch (why) { log(why); } try { login(); } catch { } click(`#go`);";
    let refused = site.run(SINGLE_PAGE, insisting).await;
    refused.assert_error("the session has ended");
    assert!(refused.log[0].contains("refused the web login"), "{:?}", refused.log);
    site.run(SINGLE_PAGE, "login();").await.assert_error("barred");

    assert_eq!(
        *site.gate.results.lock(),
        [LoginProgress::NotSent, LoginProgress::Busy, LoginProgress::Refused]
    );
    site.finish(0, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn frames_with_tokens_in_urls_are_read_without_showing_the_password_or_a_token() {
    let Some(site) = Site::start(printers::frames, APPROVED, PASSWORD).await else { return };
    let code = format!(
        "login(); try {{ click(`#print`); }} catch (why) {{ log(why); }} let p = click(`#usage`); \
         log(html(p.html).select(`b + input`)[0].attributes.value); {SET_TOTAL}"
    );

    let tried = site.run(&format!("{FRAMES}{FRAMES_AFTER_LOGIN}"), &code).await;
    assert_eq!(tried.total(), Some(4711));
    assert_eq!(tried.blocked(), ["GET /s/*/jobs.html", "GET /s/*/print.cgi"]);
    assert!(tried.log[0].contains("print.cgi` is blocked") && tried.log[1] == "*", "{:?}", tried.log);
    assert_eq!(tried.result.unwrap().sources["counters.total"], "/");
    site.finish(1, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn refusal_without_a_form_or_a_known_word_is_not_repeated() {
    let Some(site) = Site::start(printers::frames, APPROVED, "mistyped").await else { return };
    let header = format!("{FRAMES}{FRAMES_AFTER_LOGIN}");

    drop(site.run(&header, "login();").await);
    site.run(&header, "login();").await.assert_error("barred");
    site.finish(0, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn first_try_on_an_open_printer_names_the_missing_lines_and_logs_out() {
    let Some(site) = Site::start(printers::frames, OPEN, PASSWORD).await else { return };

    let first_draft = site.run("//! allow: GET /\n//! allow: GET /entry.html\n", "login();").await;
    first_draft.assert_error("`POST /check.cgi once=*&account=*&word=*` is blocked");

    let tried = site.run(FRAMES, "login();").await;
    for line in ["allow: GET /s/*/top.html", "allow: GET /s/*/menu.html", "logout: POST /leave.cgi ticket=*"]
    {
        tried.assert_error(line);
    }
    assert_eq!(tried.blocked(), ["GET /s/*/jobs.html"]);
    site.finish(1, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn second_window_is_read_and_a_logout_that_asks_again_is_found_from_another_page() {
    let Some(site) = Site::start(printers::windows, APPROVED, PASSWORD).await else { return };
    let code = format!("login(); click(`#report`); let p = click(`#all`); {SET_TOTAL} page(`/help`);");

    assert_eq!(site.run(WINDOWS, &code).await.total(), Some(4711));
    site.finish(1, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn session_is_logged_out_after_an_error_a_timeout_and_the_browsers_death() {
    let Some(mut site) = Site::start(printers::single_page, APPROVED, PASSWORD).await else { return };

    site.run(SINGLE_PAGE, "login(); throw `broken`;").await.assert_error("broken");
    assert!(!site.printer.lock().has_session);

    site.limits = ScriptLimits { seconds: 3, operations: u64::MAX, ..site.limits };
    site.run(SINGLE_PAGE, "login(); loop { }").await.assert_error("seconds");
    assert!(!site.printer.lock().has_session);

    site.limits.seconds = 120;
    let kill = async {
        // Each run so far has sent five requests. The fifth of this one shows the header that the logout needs.
        while site.printer.lock().requests.len() < 15 {
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        site.options.browser.as_ref().unwrap().kill().await;
    };
    let kill = tokio::time::timeout(std::time::Duration::from_secs(120), kill);
    let (tried, killed) = tokio::join!(site.run(SINGLE_PAGE, "login(); loop { click(`#meters`); }"), kill);
    killed.unwrap();
    tried.assert_error("browser");
    site.finish(3, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn guest_login_shares_its_session_with_http_get_which_follows_only_listed_redirects() {
    let Some(site) = Site::start(printers::guest, APPROVED, PASSWORD).await else { return };
    let header = format!("{GUEST}//! logout: GET /exit\n");
    let code = "login(#{guest: true}); for path in [`/moved`, `/clear`] { try { http_get(path); } catch { } } \
                meter(`total`, count(html(http_get(`/meters`).body).select(`#total`)[0].text), `/meters`);";

    let tried = site.run(&header, code).await;
    assert_eq!(tried.total(), Some(4711));
    assert_eq!(tried.blocked(), ["GET /restart", "GET /clear"]);

    site.run(&header, "login(`/password`);").await.assert_error("more than one password field");
    site.run(GUEST, "login(#{guest: true});").await.assert_error("no `logout` line");
    let wrong = format!("{GUEST}//! logout: GET /wrong\n");
    site.run(&wrong, "login(#{guest: true});").await.assert_error("did not confirm the logout");

    site.printer.lock().has_session = false;
    site.finish(2, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "full tier"]
async fn nothing_is_sent_without_approval_and_no_password_without_the_pinned_certificate() {
    let Some(site) = Site::start(printers::single_page, ListApproval::default(), PASSWORD).await else {
        return;
    };
    for code in ["login();", "page(`/`);", "http_get(`/`);"] {
        site.run(SINGLE_PAGE, code).await.assert_error("quire approvals approve");
    }
    site.run("", "login();").await.assert_error("need a request list");
    assert!(site.printer.lock().requests.is_empty());
    site.finish(0, 0).await;

    let Some(mut site) = Site::start(printers::single_page, APPROVED, PASSWORD).await else { return };
    site.options.pin = Some(Fingerprint([7; 32]));
    site.run(SINGLE_PAGE, "login();").await.assert_error("pinned certificate");
    assert!(site.gate.results.lock().is_empty());
    site.finish(0, 0).await;
}
