//! The demo's keys, which kill, freeze and revive nodes.

use std::collections::BTreeSet;
use std::io::{IsTerminal as _, Read as _};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

use anyhow::{Context as _, Result};
use nix::sys::signal::Signal;
use nix::sys::termios::{LocalFlags, SetArg, Termios, tcgetattr, tcsetattr};
use quire_tests::cluster::TestCluster;

/// The line that explains the keys.
pub(crate) const HELP: &str =
    "keys       k kills and f freezes the leader, or the node chosen with 1, 2 or 3; r revives all; q ends";

/// A reader of key presses. While it exists, the terminal sends each key without waiting for Enter.
pub(crate) struct Keyboard {
    keys: Receiver<u8>,
    /// The terminal's modes to restore on drop.
    modes: Option<Termios>,
}

impl Keyboard {
    pub(crate) fn open() -> Keyboard {
        let stdin = std::io::stdin();
        let (sender, keys) = sync_channel(16);
        // A background job that touches its terminal is stopped.
        if stdin.is_terminal() && nix::unistd::tcgetpgrp(&stdin) != Ok(nix::unistd::getpgrp()) {
            return Keyboard { keys, modes: None };
        }

        let modes = tcgetattr(&stdin).ok();
        if let Some(mut unbuffered) = modes.clone() {
            unbuffered.local_flags.remove(LocalFlags::ICANON | LocalFlags::ECHO);
            // If this fails, a key counts after Enter.
            let _ = tcsetattr(&stdin, SetArg::TCSANOW, &unbuffered);
        }

        std::thread::spawn(move || {
            stdin.lock().bytes().map_while(Result::ok).try_for_each(|key| sender.send(key))
        });
        Keyboard { keys, modes }
    }

    /// Waits for a key, and for the whole `timeout` if there is none.
    pub(crate) fn next(&self, timeout: Duration) -> Option<u8> {
        match self.keys.recv_timeout(timeout) {
            Err(std::sync::mpsc::RecvTimeoutError::Disconnected) => {
                std::thread::sleep(timeout);
                None
            }
            key => key.ok(),
        }
    }
}

impl Drop for Keyboard {
    fn drop(&mut self) {
        if let Some(modes) = &self.modes {
            let _ = tcsetattr(std::io::stdin(), SetArg::TCSANOW, modes);
        }
    }
}

/// What the keys have done to the nodes.
#[derive(Default)]
pub(crate) struct NodeFaults {
    /// The node that the next key acts on, instead of the leader.
    chosen: Option<String>,
    frozen: BTreeSet<String>,
}

impl NodeFaults {
    /// A frozen node accepts a request and never answers it.
    pub(crate) fn is_frozen(&self, name: &str) -> bool {
        self.frozen.contains(name)
    }

    /// Acts on a key, and returns what happened.
    pub(crate) fn press(
        &mut self,
        cluster: &mut TestCluster,
        key: u8,
        leader: Option<&str>,
    ) -> Result<Option<String>> {
        let message = match key.to_ascii_lowercase() {
            b'1'..=b'3' => {
                let name = self.chosen.insert(format!("n{}", char::from(key)));
                format!("{name} is chosen: k kills it, f freezes it")
            }
            b'k' => {
                let name = self.target(leader)?;
                cluster.kill(&name)?;
                self.frozen.remove(&name);
                format!("{name} is killed; r revives it")
            }
            b'f' => {
                let name = self.target(leader)?;
                cluster.signal(&name, Signal::SIGSTOP)?;
                self.frozen.insert(name.clone());
                format!("{name} is frozen; r revives it")
            }
            b'r' => self.revive(cluster)?,
            _ => return Ok(None),
        };
        Ok(Some(message))
    }

    fn target(&mut self, leader: Option<&str>) -> Result<String> {
        let name = self.chosen.take().or(leader.map(str::to_owned));
        name.context("no node leads: choose one with 1, 2 or 3")
    }

    /// Resumes the frozen nodes, and returns their names.
    pub(crate) fn thaw(&mut self, cluster: &TestCluster) -> Result<Vec<String>> {
        let frozen = Vec::from_iter(std::mem::take(&mut self.frozen));
        frozen.iter().try_for_each(|name| cluster.signal(name, Signal::SIGCONT))?;
        Ok(frozen)
    }

    /// Resumes frozen nodes and restarts dead ones, including any that were killed from outside the demo.
    fn revive(&mut self, cluster: &mut TestCluster) -> Result<String> {
        let mut revived = self.thaw(cluster)?;

        for name in Vec::from_iter(cluster.nodes().iter().map(|node| node.name.clone())) {
            if cluster.ensure_running(&name).is_err() {
                cluster.restart(&name)?;
                revived.push(name);
            }
        }

        Ok(if revived.is_empty() {
            "all nodes run".to_owned()
        } else {
            format!("revived {}", revived.join(", "))
        })
    }
}
