//! A browser's session on the nodes of a cluster, through a fail-over and without a quorum.

use anyhow::{Result, ensure};
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster};
use quire_tests::process::wait;

use super::{Client, code_of};

/// The same browser, once the console's name leads to this node.
fn moved(cluster: &TestCluster, client: &Client, node: &str) -> Result<Client> {
    Ok(Client { cookie: client.cookie.clone(), ..Client::new(cluster, node)? })
}

fn await_status(cluster: &TestCluster, client: &Client, nodes: &[&str], status: u16) -> Result<()> {
    for node in nodes {
        let client = moved(cluster, client, node)?;
        wait(&format!("{status} from {node}"), TRANSITION_TIMEOUT, || {
            client.get("/access")?.expect(status, "")
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn console_session_holds_and_ends_on_every_node_also_after_a_lost_quorum() -> Result<()> {
    const ALL: [&str; 3] = ["n1", "n2", "n3"];
    let mut cluster = TestCluster::start(&ALL)?;
    cluster.await_voters(3)?;
    let ann = Client::log_in(&cluster, &["--user", "Ann"])?;

    // One node's link works on another, and then on none.
    let link = cluster.quire("n1", &["login-link", "--user", "Bo"])?.ok()?;
    let code = [("code", code_of(&link))];
    let mut bo = Client::new(&cluster, "n2")?;
    let reply =
        wait("the link on n2", TRANSITION_TIMEOUT, || bo.post("/login/link", &code)?.expect(303, ""))?;
    bo.keep_login(&reply)?;
    await_status(&cluster, &bo, &ALL, 200)?;
    Client::new(&cluster, "n1")?.post("/login/link", &code)?.expect(403, "used already")?;

    // The node of the login is down during the logout.
    cluster.kill("n1")?;
    await_status(&cluster, &ann, &["n2", "n3"], 200)?;
    let reply = moved(&cluster, &ann, "n2")?.post("/logout", &[])?;
    let cookie_name = ann.cookie.split('=').next().unwrap_or_default();
    ensure!(reply.head.contains(&format!("{cookie_name}=;")), "{reply:?}");
    await_status(&cluster, &ann, &["n2", "n3"], 403)?;
    cluster.restart("n1")?;
    await_status(&cluster, &ann, &ALL, 403)?;
    cluster.await_voters(3)?;

    // Without a quorum, both take effect here at once, and on the others later.
    cluster.kill("n2")?;
    cluster.kill("n3")?;
    wait("the loss of the quorum", TRANSITION_TIMEOUT, || ann.get("/")?.expect(200, "no-quorum"))?;
    let cy = Client::log_in(&cluster, &["--user", "Cy"])?;
    cy.get("/access")?.expect(200, "Cy")?;
    let bo = moved(&cluster, &bo, "n1")?;
    bo.post("/logout", &[])?.expect(303, "")?;
    bo.get("/access")?.expect(403, "")?;

    cluster.restart("n2")?;
    cluster.restart("n3")?;
    await_status(&cluster, &cy, &ALL, 200)?;
    await_status(&cluster, &bo, &ALL, 403)?;

    cluster.quire("n3", &["login-link", "--log-out-all"])?.ok()?;
    await_status(&cluster, &cy, &ALL, 403)?;
    cluster.finish()
}
