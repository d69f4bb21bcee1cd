//! Life cycle of the node in the Windows service. It calls no Windows API, so its tests run on Linux.
//!
//! Before the machine sleeps, the supervisor stops the node, which hands over its leadership and its readings. It starts the
//! node again when the machine resumes. A fast shutdown hibernates services, so they see it as a sleep.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};

use tokio::sync::watch;

/// Time limit for handing over and closing the database. The service control manager waits 30 s for a handler.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(25);
/// The same for a node that is still starting: it has nothing to hand over, and may be waiting for other members.
const STOP_TIMEOUT_WHILE_STARTING: Duration = Duration::from_secs(3);
/// A machine that is awake this long after it announced a sleep counts as resumed.
const RESUME_TIMEOUT: Duration = Duration::from_secs(120);
/// When the queue is full, the sender waits.
const MAX_EVENTS: usize = 8;

/// Runs the node until it is stopped. Returns false after a failure.
pub(crate) type NodeMain = Arc<dyn Fn() -> bool + Send + Sync>;

enum Event {
    Stop,
    /// The supervisor drops the sender to signal that the machine may sleep.
    Suspend(SyncSender<()>),
    Resume,
    Ended {
        succeeded: bool,
    },
}

/// Passes the system's requests to a [`NodeSupervisor`].
pub(crate) struct SupervisorHandle(SyncSender<Event>);

impl SupervisorHandle {
    pub(crate) fn stop(&self) {
        drop(self.0.send(Event::Stop));
    }

    /// Blocks until the node has handed over, or until [`STOP_TIMEOUT`].
    pub(crate) fn suspend(&self) {
        let (done, finished) = sync_channel(0);
        drop(self.0.send(Event::Suspend(done)));
        let _ = finished.recv_timeout(STOP_TIMEOUT);
    }

    pub(crate) fn resume(&self) {
        drop(self.0.send(Event::Resume));
    }
}

pub(crate) struct NodeSupervisor {
    node: NodeMain,
    /// The node subscribes to this once it has started.
    stop: watch::Sender<bool>,
    sender: SyncSender<Event>,
    events: Receiver<Event>,
}

impl NodeSupervisor {
    pub(crate) fn new(node: NodeMain, stop: watch::Sender<bool>) -> (NodeSupervisor, SupervisorHandle) {
        let (sender, events) = sync_channel(MAX_EVENTS);
        (NodeSupervisor { node, stop, sender: sender.clone(), events }, SupervisorHandle(sender))
    }

    /// Supervises the node until the service must exit. Returns false if the node has failed. Calls `on_stop` before
    /// it waits for the node to stop.
    pub(crate) fn run(self, on_stop: impl FnOnce()) -> io::Result<bool> {
        let mut running = false;
        let mut asleep = false;
        let mut sleep_blocker: Option<SyncSender<()>> = None;

        loop {
            if !running && !asleep {
                self.start_node()?;
                running = true;
            }

            match self.events.recv_timeout(RESUME_TIMEOUT).unwrap_or(Event::Resume) {
                Event::Stop => {
                    on_stop();
                    if running {
                        self.stop_node();
                    }
                    // A service that was asked to stop must not count as failed, or it would be started again.
                    return Ok(true);
                }
                Event::Suspend(blocker) if running && self.has_started() => {
                    tracing::info!("the machine goes to sleep; the node stops until it resumes");
                    self.stop.send_replace(true);
                    asleep = true;
                    sleep_blocker = Some(blocker);
                }
                Event::Suspend(_) => {}
                Event::Resume => asleep = false,
                Event::Ended { succeeded } => match sleep_blocker.take() {
                    Some(_) => running = false,
                    None => return Ok(succeeded),
                },
            }
        }
    }

    fn has_started(&self) -> bool {
        self.stop.receiver_count() > 0 || *self.stop.borrow()
    }

    fn start_node(&self) -> io::Result<()> {
        self.stop.send_replace(false);

        let node = Arc::clone(&self.node);
        let sender = self.sender.clone();
        std::thread::Builder::new().name("node".to_owned()).stack_size(8 << 20).spawn(move || {
            let succeeded = catch_unwind(AssertUnwindSafe(&*node)).unwrap_or(false);
            drop(sender.send(Event::Ended { succeeded }));
        })?;
        Ok(())
    }

    fn stop_node(&self) {
        let timeout = if self.has_started() { STOP_TIMEOUT } else { STOP_TIMEOUT_WHILE_STARTING };
        let deadline = Instant::now() + timeout;
        self.stop.send_replace(true);

        let next_event = || self.events.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        while next_event().is_ok_and(|event| !matches!(event, Event::Ended { .. })) {}
    }
}

#[cfg(test)]
mod tests {
    use std::thread::JoinHandle;

    use super::*;

    struct Service {
        system: SupervisorHandle,
        reports: Receiver<&'static str>,
        thread: JoinHandle<bool>,
    }

    /// Supervises a node that reports each start and each hand-over.
    fn supervise() -> Service {
        let stop = watch::Sender::new(false);
        let (report, reports) = sync_channel(8);
        let signal = stop.clone();
        let node = move || {
            let mut signal = signal.subscribe();
            report.send("started").unwrap();
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            drop(runtime.block_on(signal.wait_for(|stop| *stop)).unwrap());
            report.send("handed over").is_ok()
        };

        let (supervisor, system) = NodeSupervisor::new(Arc::new(node), stop);
        Service { system, reports, thread: std::thread::spawn(|| supervisor.run(|| ()).unwrap()) }
    }

    #[test]
    fn windows_service_node_hands_over_before_each_suspend_and_starts_once_on_resume() {
        let Service { system, reports, thread } = supervise();
        assert_eq!(reports.recv_timeout(STOP_TIMEOUT), Ok("started"));

        for _ in 0..3 {
            system.suspend();
            assert_eq!(reports.try_recv(), Ok("handed over"));
            // Windows sends a second event when a user has woken the machine.
            system.resume();
            system.resume();
            assert_eq!(reports.recv_timeout(STOP_TIMEOUT), Ok("started"));
        }

        system.stop();
        assert!(thread.join().unwrap());
        assert_eq!(reports.iter().collect::<Vec<_>>(), ["handed over"]);
    }

    #[test]
    fn suspended_windows_service_stops_without_restarting_the_node() {
        let Service { system, reports, thread } = supervise();
        assert_eq!(reports.recv_timeout(STOP_TIMEOUT), Ok("started"));

        system.suspend();
        system.stop();

        assert!(thread.join().unwrap());
        assert_eq!(reports.iter().collect::<Vec<_>>(), ["handed over"]);
    }

    #[test]
    fn node_panic_makes_the_windows_service_report_failure() {
        let (supervisor, _system) =
            NodeSupervisor::new(Arc::new(|| panic!("on purpose")), watch::Sender::new(false));
        assert!(!supervisor.run(|| ()).unwrap());
    }
}
