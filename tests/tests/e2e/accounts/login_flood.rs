//! Many wrong logins at once, under a memory cap.

use anyhow::{Result, ensure};
use quire_test_support::memory::MemoryCap;

use super::{ADMIN, Dealer, PASSWORD};

/// Room for two password hashes of 19 MB each, and for the connections.
const MAX_GROWTH_MB: u64 = 80;

#[test]
#[ignore = "full tier"]
fn login_flood_takes_bounded_memory_and_a_known_browser_can_still_log_in() -> Result<()> {
    let dealer = Dealer::new(None)?;
    dealer.add_admin()?;
    let server = dealer.serve("admin.log")?;

    quire_proto::tls::install_provider();
    let client = reqwest::Client::builder()
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .tls_certs_only([])
        .build()?;
    let log_in = |email: &str, cookie: &str| {
        let request =
            client.post(dealer.url("/login")).header("content-type", "application/x-www-form-urlencoded");
        request.header("cookie", cookie).body(format!("email={email}&password={PASSWORD}")).send()
    };

    tokio::runtime::Runtime::new()?.block_on(async {
        let first = log_in(ADMIN, "").await?;
        let cookies: Vec<_> =
            first.headers().get_all("set-cookie").iter().filter_map(|line| line.to_str().ok()).collect();

        let cap = MemoryCap::set(server.id(), MAX_GROWTH_MB);
        let wrong =
            futures::future::try_join_all((0..100).map(|at| log_in(&format!("user{at}@example.com"), "")));
        let (wrong, known) = futures::try_join!(wrong, log_in(ADMIN, &cookies.join("; ")))?;

        let count = |status: u16| wrong.iter().filter(|reply| reply.status() == status).count();
        ensure!(count(403) >= 63 && count(403) + count(429) == 100, "{} and {}", count(403), count(429));
        ensure!(known.status() == 303, "{known:?}");
        ensure!(log_in(&"x".repeat(9000), "").await?.status() == 413, "a long form is read");
        cap.check();
        Ok(())
    })?;
    dealer.cluster.finish()
}
