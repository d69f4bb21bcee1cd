//! The demo's keys, which kill, freeze, destroy and revive nodes.

use std::collections::BTreeSet;
use std::io::{IsTerminal as _, Read as _};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::Signal;
use nix::sys::termios::{LocalFlags, SetArg, Termios, tcgetattr, tcsetattr};
use quire_tests::cluster::{ParsedStatus, TestCluster};

use crate::NODE_NAMES;

/// The file with the cluster secret, in the demo's directory.
const SECRET_FILE: &str = "cluster-secret";

/// Gives the cluster a secret, with which an empty node joins by itself.
pub(crate) fn set_secret(cluster: &TestCluster) -> Result<()> {
    let file = cluster.scratch(SECRET_FILE);
    let secret = cluster.programs().quire(&["secret", "create"])?.ok()?;
    std::fs::write(&file, secret).context("write the secret")?;

    cluster.quire_any(&["secret", "set", &format!("@{}", file.display())])?.ok().map(drop)
}

/// Starts a node with the options that a VM template would give all nodes. It needs no data.
fn boot_from_template(cluster: &mut TestCluster, name: &str) -> Result<()> {
    let peers = Vec::from_iter(cluster.nodes().iter().map(|node| node.listen.to_string())).join(",");
    let secret = format!("@{}", cluster.scratch(SECRET_FILE).display());
    cluster.spawn_new(name, &["--cluster", "demo", "--peers", &peers, "--secret", &secret])
}

/// Whether the cluster has exactly its three members, and all of them are online and vote.
fn is_whole(status: &ParsedStatus) -> bool {
    let voters = status.members.iter().filter(|member| member.alive && member.role == "voter");
    status.quorum && status.members.len() == NODE_NAMES.len() && voters.count() == NODE_NAMES.len()
}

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
    destroyed: Option<DestroyedNode>,
}

/// A node that has lost its disk, and does not vote again yet.
struct DestroyedNode {
    name: String,
    /// The member that it was.
    id: u64,
    at: Instant,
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
                format!("{name} is chosen. Now k kills it, f freezes it, and d destroys its disk.")
            }
            b'k' => {
                let name = self.target(leader)?;
                cluster.kill(&name)?;
                self.frozen.remove(&name);
                format!("{name} is killed. Press r to revive it.")
            }
            b'f' => {
                let name = self.target(leader)?;
                cluster.signal(&name, Signal::SIGSTOP)?;
                self.frozen.insert(name.clone());
                format!("{name} is frozen. Press r to revive it.")
            }
            b'd' => {
                let name = self.target(leader)?;
                self.destroy(cluster, &name)?;
                format!("{name} has lost its disk, and starts empty. The cluster heals by itself.")
            }
            b'r' => self.revive(cluster)?,
            _ => return Ok(None),
        };
        Ok(Some(message))
    }

    /// Kills a node, deletes its data, and starts it again. After the loss of a second voter, only an operator could
    /// recover the cluster.
    fn destroy(&mut self, cluster: &mut TestCluster, name: &str) -> Result<()> {
        const NOT_WHOLE: &str = "no disk is destroyed until all three nodes run and vote";
        let all_run = NODE_NAMES.iter().all(|name| cluster.ensure_running(name).is_ok());
        ensure!(all_run && self.frozen.is_empty() && self.destroyed.is_none(), NOT_WHOLE);
        let status = cluster.status()?;
        ensure!(is_whole(&status), NOT_WHOLE);

        let member = status.members.iter().find(|member| member.name == name).context("it is no member")?;
        cluster.kill(name)?;
        std::fs::remove_dir_all(&cluster.node(name)?.data).context("delete its data")?;

        self.destroyed = Some(DestroyedNode { name: name.to_owned(), id: member.id, at: Instant::now() });
        boot_from_template(cluster, name)
    }

    /// Says once that the destroyed node has replaced its former self.
    pub(crate) fn take_healed(&mut self, status: &ParsedStatus) -> Option<String> {
        let is_replaced = |node: &mut DestroyedNode| status.members.iter().all(|member| member.id != node.id);
        let DestroyedNode { name, at, .. } =
            self.destroyed.take_if(|node| is_whole(status) && is_replaced(node))?;
        Some(format!("{name} has the data and votes again, after {:.1} s.", at.elapsed().as_secs_f64()))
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
                boot_from_template(cluster, &name)?;
                revived.push(name);
            }
        }

        Ok(if revived.is_empty() {
            "All nodes run.".to_owned()
        } else {
            format!("Revived {}.", revived.join(", "))
        })
    }
}
