//! A Chromium process that reaches only loopback, and a blocking DevTools connection to its one page.
//!
//! Commands go out as JSON on chromiumoxide's bare connection. Its page model is not used: it enables every event
//! domain, and addresses execution contexts that a navigation invalidates.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use chromiumoxide::Connection;
use chromiumoxide::types::{CdpJsonEventMessage, Message};
use futures::StreamExt as _;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use crate::process::{ChildProcess, wait};

/// Timeout of the start and of each command, on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);

const FLAGS: &[&str] = &[
    "--headless",
    "--no-sandbox",
    "--remote-debugging-port=0",
    // Everything but loopback goes to a closed port, and no other name resolves.
    "--proxy-server=http://127.0.0.1:9",
    "--proxy-bypass-list=<-loopback>;127.0.0.0/8;quire.test",
    "--host-resolver-rules=MAP quire.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.*",
    "--disable-quic",
    // Tests make their own certificates.
    "--ignore-certificate-errors",
    "--disable-background-networking",
    "--disable-breakpad",
    "--disable-component-extensions-with-background-pages",
    "--disable-component-update",
    "--disable-default-apps",
    "--disable-dev-shm-usage",
    "--disable-extensions",
    "--disable-gpu",
    "--disable-site-isolation-trials",
    "--disable-software-rasterizer",
    "--disable-sync",
    "--disable-features=AutofillServerCommunication,BackForwardCache,HttpsUpgrades,MediaRouter,OptimizationHints,\
     PasswordLeakDetection,RenderDocument,SpareRendererForSitePerProcess,Translate,WebUIOmniboxPopup",
    "--enable-automation",
    "--hide-scrollbars",
    "--log-level=3",
    "--no-first-run",
    "--password-store=basic",
];

pub(super) struct DevTools {
    connection: Connection<CdpJsonEventMessage>,
    session: Option<String>,
    /// The number of navigations that have ended, including those that ended in an error or a download.
    pub(super) loads: u64,
    runtime: Runtime,
    process: ChildProcess,
}

impl DevTools {
    /// Starts Chromium with its profile and log in `directory`.
    pub(super) fn launch(program: &Path, directory: &Path) -> Result<DevTools> {
        let profile = directory.join("profile");
        let profile_flag = format!("--user-data-dir={}", profile.display());
        let args = [FLAGS, &[profile_flag.as_str(), "about:blank"]].concat();
        let home = [("HOME", directory), ("TMPDIR", directory)];
        let mut process =
            ChildProcess::start_with("chromium", program, &args, &directory.join("log"), &home)?;

        let url = wait("Chromium's DevTools port", TIMEOUT, || {
            process.ensure_running()?;
            let text = std::fs::read_to_string(profile.join("DevToolsActivePort"))?;
            let (port, path) = text.split_once('\n').context("the file is incomplete")?;
            Ok(format!("ws://127.0.0.1:{port}{}", path.trim()))
        })?;

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let connection = runtime.block_on(Connection::connect(url)).context("connect to Chromium")?;
        let mut tools = DevTools { connection, session: None, loads: 0, runtime, process };

        let downloads = json!({ "behavior": "allow", "downloadPath": directory.join("downloads") });
        tools.call("Browser.setDownloadBehavior", downloads)?;
        tools.attach_to_first_page()?;
        Ok(tools)
    }

    /// Directs all further commands to the page that Chromium opens at its start.
    fn attach_to_first_page(&mut self) -> Result<()> {
        let page = wait("Chromium's first page", TIMEOUT, || {
            let targets = self.call("Target.getTargets", json!({}))?;
            let page =
                targets["targetInfos"].as_array().into_iter().flatten().find(|info| info["type"] == "page");
            Ok(page.context("there is none")?["targetId"].clone())
        })?;
        let attached = self.call("Target.attachToTarget", json!({ "targetId": page, "flatten": true }))?;
        self.session = attached["sessionId"].as_str().map(str::to_owned);

        self.call("Page.enable", json!({}))?;
        self.call("Emulation.setFocusEmulationEnabled", json!({ "enabled": true }))?;
        Ok(())
    }

    /// Sends a command and waits for its result.
    pub(super) fn call(&mut self, method: &'static str, params: Value) -> Result<Value> {
        let id =
            self.connection.submit_command(method.into(), self.session.clone().map(Into::into), params)?;

        let connection = &mut self.connection;
        let loads = &mut self.loads;
        let answer = async {
            while let Some(message) = connection.next().await {
                match message {
                    Ok(Message::Response(response)) if response.id == id => match response.error {
                        Some(error) => bail!("{method}: {error}"),
                        None => return Ok(response.result.unwrap_or_default()),
                    },
                    Ok(Message::Event(event)) if event.method == "Page.frameStoppedLoading" => *loads += 1,
                    Ok(_) | Err(chromiumoxide::error::CdpError::InvalidMessage(..)) => {}
                    Err(error) => bail!("{method}: {error}"),
                }
            }
            bail!("{method}: Chromium closed the connection")
        };

        let answer = self.runtime.block_on(async { tokio::time::timeout(TIMEOUT, answer).await });
        answer.with_context(|| format!("{method}: Chromium does not answer"))?
    }

    /// Evaluates JavaScript in the page, and returns the DevTools description of the result.
    pub(super) fn evaluate(&mut self, expression: &str, by_value: bool) -> Result<Value> {
        let params = json!({ "expression": expression, "returnByValue": by_value, "awaitPromise": true, "userGesture": true });
        let mut answer = self.call("Runtime.evaluate", params)?;

        if let Some(exception) = answer.pointer("/exceptionDetails/exception") {
            let description = exception["description"].as_str().or(exception["value"].as_str());
            bail!("{}", description.unwrap_or("exception"));
        }
        Ok(answer["result"].take())
    }
}

impl Drop for DevTools {
    fn drop(&mut self) {
        // Chromium leads a process group of its own, with its helper processes.
        if self.process.exit_status().is_none()
            && let Ok(id) = i32::try_from(self.process.id())
        {
            let _ = killpg(Pid::from_raw(id), Signal::SIGKILL);
        }
    }
}
