//! Made-up printers with the habits of common login pages.

use std::io::Read as _;
use std::sync::Arc;

use axum::Router;
use axum::http::{HeaderMap, Method, StatusCode, Uri, header};
use axum::response::{Html, IntoResponse, Redirect, Response};
use flate2::Compression;
use flate2::read::GzEncoder;
use parking_lot::Mutex;
use serde_json::{Value, json};

pub(super) const PASSWORD: &str = "p&ss \"w0rd\"";
const TOKEN: &str = "7f3a90c41be2";

/// What a printer has seen.
#[derive(Debug, Default)]
pub(super) struct PrinterLog {
    /// Method and path of each request.
    pub(super) requests: Vec<String>,
    pub(super) changes: u32,
    pub(super) logins: u32,
    pub(super) refusals: u32,
    pub(super) has_session: bool,
}

impl PrinterLog {
    fn log_in(&mut self, is_right: bool) -> bool {
        self.has_session = is_right;
        self.logins += u32::from(is_right);
        self.refusals += u32::from(!is_right);
        is_right
    }

    fn log_out(&mut self) -> Response {
        self.has_session = false;
        page("Goodbye")
    }

    fn change(&mut self) -> Response {
        self.changes += 1;
        page("Saved")
    }
}

pub(super) struct Received {
    /// Method, path and query.
    line: String,
    headers: HeaderMap,
    body: String,
}

pub(super) type Habits = fn(&mut PrinterLog, &Received) -> Response;

pub(super) async fn serve(habits: Habits) -> (u16, Arc<Mutex<PrinterLog>>) {
    let log = Arc::new(Mutex::new(PrinterLog::default()));
    let shared = Arc::clone(&log);
    let router = Router::new().fallback(move |method: Method, uri: Uri, headers: HeaderMap, body: String| {
        let mut log = shared.lock();
        log.requests.push(format!("{method} {}", uri.path()));
        std::future::ready(habits(&mut log, &Received { line: format!("{method} {uri}"), headers, body }))
    });

    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move { axum::serve(listener, router).await });
    (port, log)
}

fn page(body: &str) -> Response {
    Html(format!("<!DOCTYPE html><title>Printer</title>{body}").replace("TOKEN", TOKEN)).into_response()
}

fn compressed(text: &str) -> Response {
    let mut body = Vec::new();
    GzEncoder::new(text.as_bytes(), Compression::fast()).read_to_end(&mut body).unwrap();
    ([(header::CONTENT_ENCODING, "gzip"), (header::CONTENT_TYPE, "text/javascript")], body).into_response()
}

const APP: &str = "
    const main = document.querySelector('main');
    let key;
    const call = async message => {
        const headers = key ? {'X-Key': key} : {};
        return (await fetch('/rpc', {method: 'POST', headers, body: JSON.stringify(message)})).json();
    };
    go.onclick = async () => {
        const {shift} = await call({op: 'nonce'});
        const proof = [...word.value].map(c => c.charCodeAt(0) + shift).join('.');
        const reply = await call({op: 'login', name: who.value, proof});
        if (!reply.key) return alert(reply.error);

        key = reply.key;
        main.innerHTML = '<span id=meters>Meters</span> <span id=wipe>Wipe</span> <span id=bye>Sign out</span><p id=out>';
        wipe.onclick = () => call({op: 'wipe'});
        bye.onclick = () => confirm('Really?') && call({op: 'logout', key});
        meters.onclick = async () => {
            await fetch('/rpc', {method: 'POST', body: JSON.stringify({op: 'remember', tab: 'meters'})});
            const {total} = await call({op: 'meters'});
            setTimeout(() => out.innerHTML = `<b id=total>${total}</b>`, 900);
        };
    };";

/// One compressed script, which encrypts the password and posts everything to one path. There is room for one session.
pub(super) fn single_page(log: &mut PrinterLog, request: &Received) -> Response {
    let message: Value = serde_json::from_str(&request.body).unwrap_or_default();
    let is_known = log.has_session && request.headers.get("x-key").is_some_and(|key| *key == TOKEN);
    let proof: Vec<String> = PASSWORD.bytes().map(|byte| (byte + 3).to_string()).collect();
    let reply = |value: Value| value.to_string().into_response();

    match (request.line.as_str(), message["op"].as_str().unwrap_or_default()) {
        ("GET /", _) => page(
            "<main><input id=who><input id=word type=password><button id=go>Sign in</button></main>\
             <script src=app.js></script>",
        ),
        ("GET /app.js", _) => compressed(APP),
        ("POST /rpc", "nonce") => reply(json!({"shift": 3})),
        ("POST /rpc", "login") if log.has_session => reply(json!({"error": "Another user is logged in."})),
        ("POST /rpc", "login") => {
            match log.log_in(message["name"] == "meter" && message["proof"] == proof.join(".")) {
                true => reply(json!({"key": TOKEN})),
                false => reply(json!({"error": "No."})),
            }
        }
        ("POST /rpc", "meters") if is_known => reply(json!({"total": 4711})),
        ("POST /rpc", "logout") if is_known && message["key"] == TOKEN => log.log_out(),
        _ => log.change(),
    }
}

/// A form with a hidden token, redirects, frames, and the session in each URL. Its refusal has no form and no known word.
pub(super) fn frames(log: &mut PrinterLog, request: &Received) -> Response {
    let form = reqwest::Url::parse(&format!("http://printer/?{}", request.body)).unwrap();
    let has = |name: &str, value: &str| form.query_pairs().any(|pair| pair.0 == name && pair.1 == value);

    match request.line.replace(TOKEN, "TOKEN").as_str() {
        "GET /" => Redirect::to("/entry.html").into_response(),
        "GET /entry.html" => page(
            "<form method=post action=/language><button>English</button></form>\
             <form method=post action=/check.cgi><input type=hidden name=once value=TOKEN>\
             <select name=account><option>admin<option>meter</select>\
             <select id=loginMode><option>Local<option>Network</select><input type=password name=word>\
             <input type=submit value=OK></form>",
        ),
        "POST /check.cgi" => {
            match log.log_in(has("once", TOKEN) && has("account", "meter") && has("word", PASSWORD)) {
                true => Redirect::to(&format!("/s/{TOKEN}/top.html")).into_response(),
                false => page("Ei käy. <a href=/>Takaisin</a>"),
            }
        }
        "GET /s/TOKEN/top.html" => {
            page("<frameset cols='30%,*'><frame src=menu.html><frame name=body src=jobs.html></frameset>")
        }
        "GET /s/TOKEN/menu.html" => page(
            "<a id=usage target=body href=usage.html>Usage</a> <a id=print target=_top href=print.cgi>Print</a>\
             <form method=post action=/leave.cgi><input type=hidden name=ticket value=TOKEN><button>Logout</button></form>",
        ),
        "GET /s/TOKEN/jobs.html" => page("payroll.pdf"),
        "GET /s/TOKEN/usage.html" if log.has_session => page(&format!(
            "<b id=total>4711</b><input type=hidden value='{}'>",
            PASSWORD.replace('&', "&amp;")
        )),
        "POST /leave.cgi" if has("ticket", TOKEN) => log.log_out(),
        _ => log.change(),
    }
}

/// Its login page ends any earlier session, its report opens in a second window, and its logout asks again.
pub(super) fn windows(log: &mut PrinterLog, request: &Received) -> Response {
    match request.line.replace(TOKEN, "TOKEN").as_str() {
        "GET /" => page(
            "<script>fetch('/quit', {method: 'POST', body: 'k=0'})</script>\
             <form method=post action=/in><input type=password name=word><button>OK</button></form>",
        ),
        "POST /in" if log.log_in(request.body.starts_with("word=p%26ss")) => {
            Redirect::to(&format!("/home?k={TOKEN}")).into_response()
        }
        "GET /home?k=TOKEN" => {
            page("<a href=/ask?k=TOKEN>Log out</a> <a id=report target=_blank href=/report>Report</a>")
        }
        "GET /report" => page(
            "<select onchange='total.textContent = this.value'><option>0<option id=all value=4711>All</select>\
             <b id=total></b>",
        ),
        "GET /help" => page("Help"),
        "GET /ask?k=TOKEN" => page(
            "<form method=post action=/quit onsubmit='this.k.value = 6 * 7'><input type=hidden name=k>\
             <button>Yes</button></form>",
        ),
        "POST /quit" if request.body == "k=42" => log.log_out(),
        "POST /quit" => page("No session"),
        _ => log.change(),
    }
}

/// A guest login by POST, which sets a cookie.
pub(super) fn guest(log: &mut PrinterLog, request: &Received) -> Response {
    let is_known =
        log.has_session && request.headers.get(header::COOKIE).is_some_and(|cookie| *cookie == "id=g1");

    match request.line.as_str() {
        "GET /" => {
            page("<form method=post action=/enter><button name=as value=guest>Public user</button></form>")
        }
        "GET /password" => {
            page("<form method=post action=/enter><input type=password><input type=password></form>")
        }
        "POST /enter" if log.log_in(request.body == "as=guest") => {
            ([(header::SET_COOKIE, "id=g1")], page("Welcome")).into_response()
        }
        "GET /meters" if is_known => page("<b id=total>4711</b>"),
        "GET /moved" => Redirect::to("/restart").into_response(),
        "GET /exit" if is_known => log.log_out(),
        "GET /wrong" => StatusCode::NOT_FOUND.into_response(),
        _ => log.change(),
    }
}
