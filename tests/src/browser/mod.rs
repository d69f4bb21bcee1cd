//! Blocking harness that uses the consoles in Chromium as a person does: by labels and visible text.
//!
//! Every call waits for its element, and panics with the page's URL and text if it does not appear. Chromium reaches
//! only 127.0.0.0/8. The name `quire.test` resolves to 127.0.0.1, for tests that need an origin which browsers do not
//! treat as secure. With `QUIRE_SCREENSHOTS=DIR`, [`TestBrowser::inspect`] saves screenshots.

mod devtools;

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use quire_test_support::{Need, skip};
use serde_json::{Value, json};
use tempfile::TempDir;

use devtools::DevTools;

const PROGRAMS: [&str; 4] = [
    "/usr/lib/chromium/chromium-headless-shell",
    "/usr/lib/chromium/chromium",
    "/usr/bin/chromium",
    "/usr/bin/google-chrome-stable",
];
const PAGE_SCRIPT: &str = include_str!("page.js");
const TIMEOUT: Duration = Duration::from_secs(30);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(200);
const DESKTOP_WIDTH: u32 = 1280;
const PHONE_WIDTH: u32 = 390;
/// A4 without Chromium's margins.
const PAPER_WIDTH: u32 = 718;
const WINDOW_HEIGHT: u64 = 900;
const MAX_SCREENSHOT_HEIGHT: u64 = 8000;

/// One Chromium with one page.
pub struct TestBrowser {
    tools: RefCell<DevTools>,
    timeout: Duration,
    directory: TempDir,
}

/// The whole page, or the smallest row, list item, fieldset, form or section that contains both `text` and the wanted
/// element.
#[derive(Clone, Copy)]
pub struct PageScope<'a> {
    browser: &'a TestBrowser,
    text: Option<&'a str>,
}

impl TestBrowser {
    /// Starts Chromium, or reports the test as skipped if it is not installed.
    pub fn start() -> Option<TestBrowser> {
        let Some(program) = PROGRAMS.iter().map(Path::new).find(|path| path.is_file()) else {
            skip(Need::Tool, "Chromium is not installed");
            return None;
        };

        let directory = TempDir::new().expect("create Chromium's directory");
        let tools = DevTools::launch(program, directory.path()).expect("start Chromium");
        let browser = TestBrowser { tools: RefCell::new(tools), timeout: TIMEOUT, directory };
        browser.resize(DESKTOP_WIDTH, WINDOW_HEIGHT);
        Some(browser)
    }

    /// Sets how long each call waits. The default is 30 s.
    pub fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout;
    }

    /// Opens a URL, and tries again while the server does not accept connections.
    #[track_caller]
    pub fn goto(&self, url: &str) {
        self.retry(&format!("open {url}"), |tools| {
            let answer = tools.call("Page.navigate", json!({ "url": url }))?;
            ensure!(answer["errorText"].as_str().is_none_or(str::is_empty), "{}", answer["errorText"]);
            Ok(())
        });
        self.text();
    }

    /// Limits the next call to the part of the page that has this text.
    pub fn within<'a>(&'a self, text: &'a str) -> PageScope<'a> {
        PageScope { browser: self, text: Some(text) }
    }

    fn page(&self) -> PageScope<'_> {
        PageScope { browser: self, text: None }
    }

    /// See [`PageScope::fill`].
    #[track_caller]
    pub fn fill(&self, label: &str, text: &str) {
        self.page().fill(label, text);
    }

    /// See [`PageScope::check`].
    #[track_caller]
    pub fn check(&self, label: &str, checked: bool) {
        self.page().check(label, checked);
    }

    /// See [`PageScope::click`].
    #[track_caller]
    pub fn click(&self, text: &str) {
        self.page().click(text);
    }

    /// Opens a collapsed section. One that the server sent open stays open, whereas a click would close it.
    #[track_caller]
    pub fn expand(&self, summary: &str) {
        self.page().run("expand", &[json!(summary)]);
    }

    /// Shows a group of the settings through its link.
    #[track_caller]
    pub fn open_group(&self, id: &str) {
        self.eval(&format!("document.querySelector('.index a[href=\"#{id}\"]').click()"));
    }

    /// See [`PageScope::confirm`].
    #[track_caller]
    pub fn confirm(&self, label: &str) {
        self.page().confirm(label);
    }

    /// See [`PageScope::value`].
    #[track_caller]
    pub fn value(&self, label: &str) -> String {
        self.page().value(label)
    }

    /// See [`PageScope::link`].
    #[track_caller]
    pub fn link(&self, text: &str) -> String {
        self.page().link(text)
    }

    /// The visible text of the page.
    #[track_caller]
    pub fn text(&self) -> String {
        self.page().text()
    }

    /// See [`PageScope::wait_for_text`].
    #[track_caller]
    pub fn wait_for_text(&self, text: &str) {
        self.page().wait_for_text(text);
    }

    /// Waits until the page no longer shows a text.
    #[track_caller]
    pub fn wait_for_no_text(&self, text: &str) {
        self.page().wait_until_shown(text, false);
    }

    /// Chooses a file in a file field.
    #[track_caller]
    pub fn upload(&self, label: &str, file: &Path) {
        self.retry(&format!("choose a file for {label:?}"), |tools| {
            let field = tools.evaluate(&self.page().script("field", &[json!(label)]), false)?;
            tools.call("DOM.setFileInputFiles", json!({ "objectId": field["objectId"], "files": [file] }))
        });
    }

    /// Waits for a download that a click has started, and returns its name and content.
    #[track_caller]
    pub fn download(&self) -> (String, Vec<u8>) {
        self.retry("receive a download", |_| {
            let mut files = std::fs::read_dir(self.directory.path().join("downloads"))?.flatten();
            let file = files.next().context("there is none")?;
            let name = file.file_name().to_string_lossy().into_owned();
            ensure!(!name.ends_with(".crdownload") && !name.starts_with('.'), "it is incomplete");

            let content = std::fs::read(file.path())?;
            ensure!(!content.is_empty(), "it is still empty");
            std::fs::remove_file(file.path())?;
            Ok((name, content))
        })
    }

    /// Requests a path with the page's cookies, and returns status and body.
    #[track_caller]
    pub fn fetch(&self, path: &str) -> (u16, Vec<u8>) {
        serde_json::from_value(self.page().run("fetch", &[json!(path)])).expect("a status and a body")
    }

    /// Presses `Tab`, `Enter`, `Escape`, `Space` or `/`, and waits for the next page if the key loads one.
    #[track_caller]
    pub fn press(&self, key: &str) {
        let (name, code, text) = match key {
            "Tab" => (key, 9, ""),
            "Enter" => (key, 13, "\r"),
            "Escape" => (key, 27, ""),
            "Space" => (" ", 32, " "),
            "/" => (key, 191, key),
            _ => panic!("the harness does not know the key {key}"),
        };

        self.page().run("watch", &[]);
        let loads = self.tools.borrow().loads;
        for (kind, text) in [("keyDown", text), ("keyUp", "")] {
            let event = json!({ "type": kind, "key": name, "code": key, "windowsVirtualKeyCode": code, "text": text });
            self.retry("press a key", |tools| tools.call("Input.dispatchKeyEvent", event.clone()));
        }
        self.wait_for_navigation(loads);
    }

    /// The page's markup as it is now.
    #[track_caller]
    pub fn html(&self) -> String {
        into_text(&self.eval("document.documentElement.outerHTML"))
    }

    #[track_caller]
    pub fn url(&self) -> String {
        into_text(&self.eval("location.href"))
    }

    /// Evaluates JavaScript, and retries while it throws.
    #[track_caller]
    pub fn eval(&self, script: &str) -> Value {
        self.retry(&format!("evaluate {script}"), |tools| Ok(tools.evaluate(script, true)?["value"].take()))
    }

    /// Forgets all logins.
    #[track_caller]
    pub fn clear_cookies(&self) {
        self.retry("clear the cookies", |tools| tools.call("Network.clearBrowserCookies", json!({})));
    }

    /// Asserts, at phone and desktop width, that the page does not overflow and that every field has a label.
    /// Saves `NAME-phone.png` and `NAME-desktop.png`, and both with `-dark`, if `QUIRE_SCREENSHOTS` names a directory.
    #[track_caller]
    pub fn inspect(&self, name: &str) {
        let directory = std::env::var_os("QUIRE_SCREENSHOTS").map(PathBuf::from);
        let mut faults = Vec::new();
        for (device, width) in [("phone", PHONE_WIDTH), ("desktop", DESKTOP_WIDTH)] {
            self.resize(width, WINDOW_HEIGHT);
            let found = self.page().run("faults", &[json!(width)]);
            faults.extend(found.as_array().into_iter().flatten().map(|fault| format!("{device}: {fault}")));

            if let Some(directory) = &directory {
                for (scheme, suffix) in [("dark", "-dark"), ("light", "")] {
                    let media = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
                    self.retry("change the colour scheme", |tools| {
                        tools.call("Emulation.setEmulatedMedia", media.clone())
                    });
                    self.screenshot(width, &directory.join(format!("{name}-{device}{suffix}.png")));
                }
            }
        }

        assert!(faults.is_empty(), "{name} at {}:\n{}", self.url(), faults.join("\n"));
    }

    /// The page's text as it is printed on A4. Saves `NAME-print.png` if `QUIRE_SCREENSHOTS` names a directory.
    #[track_caller]
    pub fn printout(&self, name: &str) -> String {
        let emulate = |media: &str| {
            self.retry("change the medium", |tools| {
                tools.call("Emulation.setEmulatedMedia", json!({ "media": media }))
            });
        };

        emulate("print");
        self.resize(PAPER_WIDTH, WINDOW_HEIGHT);
        let text = self.text();
        if let Some(directory) = std::env::var_os("QUIRE_SCREENSHOTS").map(PathBuf::from) {
            self.screenshot(PAPER_WIDTH, &directory.join(format!("{name}-print.png")));
        }

        emulate("");
        self.resize(DESKTOP_WIDTH, WINDOW_HEIGHT);
        text
    }

    #[track_caller]
    fn screenshot(&self, width: u32, file: &Path) {
        let height = self.eval("document.documentElement.scrollHeight").as_u64().unwrap_or(WINDOW_HEIGHT);
        self.resize(width, height.min(MAX_SCREENSHOT_HEIGHT));
        self.retry("save a screenshot", |tools| {
            let image = tools.call("Page.captureScreenshot", json!({ "optimizeForSpeed": true }))?;
            let png = data_encoding::BASE64.decode(into_text(&image["data"]).as_bytes())?;
            std::fs::create_dir_all(file.parent().context("no directory")?)?;
            Ok(std::fs::write(file, png)?)
        });
        self.resize(width, WINDOW_HEIGHT);
    }

    #[track_caller]
    fn resize(&self, width: u32, height: u64) {
        let metrics = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.retry("resize the window", |tools| {
            tools.call("Emulation.setDeviceMetricsOverride", metrics.clone())?;
            ensure!(tools.evaluate("innerWidth", true)?["value"] == width, "it has the old width");
            Ok(())
        });
    }

    /// Waits until the page that set `quireLeaving` is replaced, or its navigation has ended in a download.
    #[track_caller]
    fn wait_for_navigation(&self, loads_before: u64) {
        self.retry("load the next page", |tools| {
            let done = tools.evaluate("!window.quireLeaving && document.readyState === 'complete'", true)?;
            ensure!(done["value"] == true || tools.loads > loads_before, "it is still loading");
            Ok(())
        });
    }

    /// Calls `attempt` until it succeeds. After the timeout, panics with the page's URL and text.
    #[track_caller]
    fn retry<T>(&self, what: &str, mut attempt: impl FnMut(&mut DevTools) -> Result<T>) -> T {
        let tools = &mut *self.tools.borrow_mut();
        let deadline = Instant::now() + self.timeout;
        let mut interval = Duration::from_millis(10);
        let error = loop {
            match attempt(tools) {
                Ok(value) => return value,
                Err(error) if Instant::now() >= deadline => break error,
                Err(_) => std::thread::sleep(interval),
            }
            interval = (interval * 3 / 2).min(MAX_POLL_INTERVAL);
        };

        let page = tools.evaluate("`${location.href}\n${document.body.innerText.slice(0, 4000)}`", true);
        panic!("cannot {what}: {error:#}\n{}", into_text(&page.unwrap_or_default()["value"]));
    }
}

impl PageScope<'_> {
    /// Replaces the text of a field, or selects an option by its text or value.
    #[track_caller]
    pub fn fill(self, label: &str, text: &str) {
        self.act("fill", &[json!(label), json!(text)]);
    }

    /// Sets a checkbox or a radio button.
    #[track_caller]
    pub fn check(self, label: &str, checked: bool) {
        self.act("check", &[json!(label), json!(checked)]);
    }

    /// Clicks a button, link or summary, and waits for the next page if the click loads one.
    #[track_caller]
    pub fn click(self, text: &str) {
        self.act("click", &[json!(text)]);
    }

    /// Runs an action, and waits for the next page if it loads one. Even filling a field can: a filter applies as soon
    /// as it is chosen.
    #[track_caller]
    fn act(self, action: &str, arguments: &[Value]) {
        let script = self.script(action, arguments);
        let mut loads = 0;
        let is_leaving = self.browser.retry(&format!("{action} {}", arguments[0]), |tools| {
            // Drains the events of earlier navigations, so that they are not mistaken for this one's.
            tools.evaluate("0", true)?;
            loads = tools.loads;
            Ok(tools.evaluate(&script, true)?["value"] == true)
        });

        if is_leaving {
            self.browser.wait_for_navigation(loads);
        }
    }

    /// Clicks a destructive action, and then its confirmation.
    #[track_caller]
    pub fn confirm(self, label: &str) {
        self.click(label);
        self.click(&format!("Yes, {}", label.to_lowercase()));
    }

    #[track_caller]
    pub fn value(self, label: &str) -> String {
        into_text(&self.run("value", &[json!(label)]))
    }

    /// The absolute URL of a link.
    #[track_caller]
    pub fn link(self, text: &str) -> String {
        into_text(&self.run("link", &[json!(text)]))
    }

    /// The visible text.
    #[track_caller]
    pub fn text(self) -> String {
        into_text(&self.run("text", &[]))
    }

    /// Waits for a text without reloading. All white space counts as one space.
    #[track_caller]
    pub fn wait_for_text(self, text: &str) {
        self.wait_until_shown(text, true);
    }

    #[track_caller]
    fn wait_until_shown(self, text: &str, is_shown: bool) {
        let collapse_spaces = |text: &str| text.split_whitespace().collect::<Vec<_>>().join(" ");
        let script = self.script("text", &[]);
        self.browser.retry(&format!("see {text:?} {}", if is_shown { "appear" } else { "go" }), |tools| {
            let shown = into_text(&tools.evaluate(&script, true)?["value"]);
            ensure!(collapse_spaces(&shown).contains(&collapse_spaces(text)) == is_shown, "it did not");
            Ok(())
        });
    }

    /// Calls a function of `page.js` until it succeeds.
    #[track_caller]
    fn run(self, function: &str, args: &[Value]) -> Value {
        let script = self.script(function, args);
        let what = format!("{function} {}", args.first().unwrap_or(&json!("the page")));
        self.browser.retry(&what, |tools| Ok(tools.evaluate(&script, true)?["value"].take()))
    }

    fn script(self, function: &str, args: &[Value]) -> String {
        format!("{PAGE_SCRIPT}.{function}({}, ...{})", json!(self.text), json!(args))
    }
}

fn into_text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
