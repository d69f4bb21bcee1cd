//! Client of the DevTools protocol over a pair of pipes, with chromiumoxide's message types.
//!
//! Each message is JSON followed by a zero byte. Anonymous pipes of Windows have no asynchronous I/O, so one thread reads and
//! one writes. A page decides how large its events are, so the reader stops when the traffic of an open page exceeds a limit.

use std::collections::HashMap;
use std::io::{self, BufRead as _, BufReader, PipeReader, Read as _, Write as _};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use chromiumoxide::cdp::browser_protocol::target::{AttachToTargetParams, TargetId};
use chromiumoxide::{Command, MethodType};
use parking_lot::{Mutex, MutexGuard};
use quire_platform::DevToolsPipes;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::BrowserError;

/// DevTools traffic allowed while one page is open. About sixteen other pages may open and close during a slow one, and their
/// traffic counts, too.
const MAX_BYTES_PER_PAGE: usize = 16 << 20;
/// Limit on the unhandled events of one session. Exceeding it counts as too much traffic.
const MAX_QUEUED_EVENTS: usize = 4096;
/// When the queue is full, the caller waits.
const MAX_QUEUED_COMMANDS: usize = 8;

/// Why a command has no result.
#[derive(Debug, thiserror::Error)]
pub(super) enum DevToolsError {
    #[error("the browser refused a command: {0}")]
    Refused(String),
    #[error("a DevTools message has an unknown form: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error("the browser has ended, or closed its DevTools pipe")]
    Closed,
}

impl From<DevToolsError> for BrowserError {
    fn from(error: DevToolsError) -> BrowserError {
        BrowserError::Broken(error.to_string())
    }
}

/// A reply, which has an id, or an event.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct DevToolsMessage {
    id: Option<u64>,
    session_id: Option<String>,
    method: String,
    #[serde(alias = "result")]
    params: Value,
    error: Option<Value>,
}

impl DevToolsMessage {
    /// Whether this is the event `E`.
    pub(super) fn is<E: MethodType>(&self) -> bool {
        self.method == E::method_id()
    }

    /// The event `E`, if this is one.
    pub(super) fn event<E: MethodType + DeserializeOwned>(&self) -> Option<E> {
        self.is::<E>().then(|| E::deserialize(&self.params).ok()).flatten()
    }
}

/// The events of a session. The channel closes with the pipe.
pub(super) type DevToolsEvents = mpsc::Receiver<DevToolsMessage>;

/// Sends commands to the browser itself, or to one of its pages.
#[derive(Clone)]
pub(super) struct DevToolsSession {
    /// `None` for the browser.
    id: Option<String>,
    commands: mpsc::Sender<String>,
    dispatcher: Arc<Dispatcher>,
}

impl DevToolsSession {
    /// Opens the browser's own session. The reader thread exits with the browser, and the writer thread when the last
    /// session is dropped.
    pub(super) fn connect(pipes: DevToolsPipes) -> io::Result<(DevToolsSession, DevToolsEvents)> {
        let DevToolsPipes { commands: mut writer, messages } = pipes;
        let (commands, mut queue) = mpsc::channel::<String>(MAX_QUEUED_COMMANDS);
        let dispatcher = Arc::<Dispatcher>::default();
        let events = dispatcher.subscribe(None);
        let reader = Arc::clone(&dispatcher);

        std::thread::Builder::new().name("devtools-write".to_owned()).spawn(move || {
            while let Some(command) = queue.blocking_recv() {
                if writer.write_all(command.as_bytes()).is_err() {
                    break;
                }
            }
        })?;
        std::thread::Builder::new().name("devtools-read".to_owned()).spawn(move || reader.run(messages))?;

        Ok((DevToolsSession { id: None, commands, dispatcher }, events))
    }

    /// Opens a session with a page.
    pub(super) async fn attach(
        &self,
        page: TargetId,
    ) -> Result<(DevToolsSession, DevToolsEvents), DevToolsError> {
        let mut attach = AttachToTargetParams::new(page);
        attach.flatten = Some(true);
        let id = Some(self.execute(attach).await?.session_id.inner().clone());

        let events = self.dispatcher.subscribe(id.clone());
        Ok((DevToolsSession { id, ..self.clone() }, events))
    }

    /// Sends a command and waits for the reply, without a timeout.
    pub(super) async fn execute<C: Command>(&self, command: C) -> Result<C::Response, DevToolsError> {
        let (id, reply) = self.dispatcher.expect_reply();
        let mut message =
            json!({ "id": id, "method": command.identifier(), "params": serde_json::to_value(&command)? });
        if let Some(session) = &self.id {
            message["sessionId"] = session.as_str().into();
        }

        let exchange = async {
            self.commands.send(format!("{message}\0")).await.ok()?;
            reply.await.ok()
        };
        let exchanged = self.dispatcher.closed.run_until_cancelled(exchange).await;
        let reply = exchanged.flatten().ok_or(DevToolsError::Closed)?;

        match reply.error {
            Some(error) => Err(DevToolsError::Refused(error["message"].to_string())),
            None => Ok(C::response_from_value(reply.params)?),
        }
    }

    /// Counts the DevTools traffic for a newly opened page, until the returned counter is dropped.
    pub(super) fn track_page(&self) -> Arc<AtomicUsize> {
        let bytes = Arc::default();
        self.dispatcher.routes().page_bytes.push(Arc::downgrade(&bytes));
        bytes
    }

    /// Whether the reader has closed the pipe because of too much traffic.
    pub(super) fn has_exceeded_limit(&self) -> bool {
        self.dispatcher.exceeded.load(Ordering::Acquire)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.dispatcher.closed.is_cancelled()
    }
}

/// Passes each message of the browser to the task that waits for it.
#[derive(Default)]
struct Dispatcher {
    routes: Mutex<Routes>,
    exceeded: AtomicBool,
    closed: CancellationToken,
}

#[derive(Default)]
struct Routes {
    last_id: u64,
    replies: HashMap<u64, oneshot::Sender<DevToolsMessage>>,
    sessions: HashMap<Option<String>, mpsc::Sender<DevToolsMessage>>,
    /// For each open page, the bytes received since it was opened.
    page_bytes: Vec<Weak<AtomicUsize>>,
}

impl Dispatcher {
    fn routes(&self) -> MutexGuard<'_, Routes> {
        self.routes.lock()
    }

    fn expect_reply(&self) -> (u64, oneshot::Receiver<DevToolsMessage>) {
        let (sender, reply) = oneshot::channel();

        let mut routes = self.routes();
        routes.last_id += 1;
        let id = routes.last_id;
        routes.replies.retain(|_, caller| !caller.is_closed());
        routes.replies.insert(id, sender);
        (id, reply)
    }

    fn subscribe(&self, session: Option<String>) -> DevToolsEvents {
        let (sender, events) = mpsc::channel(MAX_QUEUED_EVENTS);

        let mut routes = self.routes();
        routes.sessions.retain(|_, listener| !listener.is_closed());
        routes.sessions.insert(session, sender);
        events
    }

    fn run(&self, pipe: PipeReader) {
        let mut pipe = BufReader::new(pipe);
        loop {
            let mut bytes = Vec::new();
            let read = pipe.by_ref().take(MAX_BYTES_PER_PAGE as u64).read_until(0, &mut bytes);
            let Ok(length @ 1..) = read else { break };

            if length == MAX_BYTES_PER_PAGE
                || !self.count_traffic(length)
                || !self.deliver(&bytes[..length - 1])
            {
                self.exceeded.store(true, Ordering::Release);
                break;
            }
        }

        self.closed.cancel();
        self.routes().sessions.clear();
    }

    /// Adds `bytes` to the traffic of the open pages. Returns false if one of them exceeds its limit.
    fn count_traffic(&self, bytes: usize) -> bool {
        let mut routes = self.routes();
        routes.page_bytes.retain(|page| page.strong_count() > 0);

        let mut open = routes.page_bytes.iter().filter_map(Weak::upgrade);
        open.all(|page| page.fetch_add(bytes, Ordering::Relaxed) + bytes <= MAX_BYTES_PER_PAGE)
    }

    /// Passes a message to its receiver. Returns false if the receiver's queue is full.
    fn deliver(&self, json: &[u8]) -> bool {
        // A page can put an unpaired surrogate into a message. That page then times out, and the others continue.
        let Ok(message) = serde_json::from_slice::<DevToolsMessage>(json) else { return true };

        let mut routes = self.routes();
        if let Some(id) = message.id {
            if let Some(caller) = routes.replies.remove(&id) {
                drop(caller.send(message));
            }
            return true;
        }

        let Some(listener) = routes.sessions.get(&message.session_id) else { return true };
        !matches!(listener.try_send(message), Err(mpsc::error::TrySendError::Full(_)))
    }
}
