//! The address that the user watches. Any node can become the leader and so the target of a key, so this address belongs to
//! none: like a load balancer, it forwards each connection to the console of a working node.

use std::net::SocketAddr;

use anyhow::{Context as _, Result};
use quire_tests::cluster::{ParsedStatus, TestCluster};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;

use crate::keys::NodeFaults;

pub(crate) struct ConsoleFront {
    pub(crate) address: SocketAddr,
    /// The consoles of the nodes that run, the preferred one first.
    consoles: watch::Sender<Vec<SocketAddr>>,
    _runtime: Runtime,
}

impl ConsoleFront {
    pub(crate) fn start(address: SocketAddr, cluster: &TestCluster) -> Result<ConsoleFront> {
        let runtime =
            Builder::new_multi_thread().worker_threads(1).enable_io().build().context("start a runtime")?;
        let listener =
            runtime.block_on(TcpListener::bind(address)).with_context(|| format!("listen on {address}"))?;

        // The first node leads at the start, so the page of the last one shows the first fail-over without a break.
        let (consoles, receiver) =
            watch::channel(cluster.nodes().iter().rev().map(|node| node.console).collect());
        runtime.spawn(async move {
            while let Ok((browser, _)) = listener.accept().await {
                tokio::spawn(forward(browser, receiver.clone()));
            }
        });
        Ok(ConsoleFront { address, consoles, _runtime: runtime })
    }

    /// Prefers a node that is ready, and returns its status. A node that catches up would show a past cluster. If none is
    /// ready, as during an election, the order stays, and the status is that of the first node that answers.
    pub(crate) fn follow(&self, cluster: &TestCluster, faults: &NodeFaults) -> Option<ParsedStatus> {
        let mut nodes = Vec::from_iter(cluster.nodes());
        nodes.retain(|node| node.process_id().is_some() && !faults.is_frozen(&node.name));

        let order = self.consoles.borrow().clone();
        nodes.sort_by_key(|node| {
            order.iter().position(|console| *console == node.console).unwrap_or(usize::MAX)
        });
        let mut consoles = Vec::from_iter(nodes.iter().map(|node| node.console));
        // Asking for a status can take long, and a frozen node must lose its connections at once.
        self.consoles.send_replace(consoles.clone());

        let mut unready = None;
        for (position, node) in nodes.iter().enumerate() {
            let Ok(status) = cluster.status_of(&node.name) else { continue };
            if status.not_ready.is_none() {
                consoles[..=position].rotate_right(1);
                self.consoles.send_replace(consoles);
                return Some(status);
            }
            unready.get_or_insert(status);
        }
        unready
    }
}

/// Copies between a browser and the first console that accepts, until one of them closes or the node stops running.
async fn forward(mut browser: TcpStream, mut consoles: watch::Receiver<Vec<SocketAddr>>) {
    let candidates = consoles.borrow().clone();
    for console in candidates {
        let Ok(mut node) = TcpStream::connect(console).await else { continue };

        tokio::select! {
            _ = tokio::io::copy_bidirectional(&mut browser, &mut node) => {}
            _ = consoles.wait_for(|running| !running.contains(&console)) => {}
        }
        return;
    }
}
