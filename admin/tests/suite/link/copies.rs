//! Tests of the link while a cluster has a copy, and after that is deleted.

use quire_admin::sim;
use quire_proto::upstream::{BannedNodes, CheckIn, Goodbye, Hello, from_site, to_site};

use crate::site::{enrolled, entries, now, received};

const RECOVERED: u64 = 1 << 40;

#[apply(test_on_both)]
async fn cluster_resumes_once_its_recovered_copy_is_silent_except_through_a_banned_node() {
    let (_dir, admin, cluster) = enrolled().await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(link.batch(5, 1, entries(1, 2)).await), 2);

    let refusal = async |node: usize, epoch| {
        let mut link = cluster.link(admin.listen, node).await;
        link.send(epoch, cluster.hello(node as u64)).await;
        link.refused().await.0
    };
    let pass_a_minute = async || {
        let update = "UPDATE sites SET stale_since_ms = stale_since_ms - 60000, refused_since_ms = refused_since_ms - 60000,
            last_message_ms = 0";
        sim::execute(&admin.store, sqlx::query(update)).await.unwrap();
    };

    // The copy has recovered on node 3, and an operator had removed node 2.
    let from_site::What::Hello(hello) = cluster.hello(3) else { panic!("no hello") };
    let mut copy = cluster.link(admin.listen, 3).await;
    copy.send(RECOVERED, from_site::What::Hello(Hello { outbox_base: RECOVERED, ..hello })).await;
    assert!(matches!(copy.next().await, Some(to_site::What::Welcome(_))));
    for _ in 0..2 {
        assert!(refusal(1, 5).await.starts_with("epoch:"));
        pass_a_minute().await;
    }

    let banned = Some(BannedNodes { ids: vec![2] });
    let check_in = CheckIn { at_ms: now().0, members: 3, nodes: vec![3], banned, ..CheckIn::default() };
    copy.send(RECOVERED, from_site::What::CheckIn(check_in)).await;
    assert_eq!(copy.next().await, Some(to_site::What::CopyRefused(true)));
    assert!(
        refusal(1, RECOVERED + 9).await.starts_with("epoch:"),
        "a dropped node cannot outbid its cluster"
    );

    copy.send(RECOVERED, from_site::What::Goodbye(Goodbye {})).await;
    assert_eq!(copy.next().await, None);
    pass_a_minute().await;
    assert!(refusal(2, 5).await.starts_with("removed:"));
    assert!(refusal(1, 5).await.starts_with("epoch:"));

    pass_a_minute().await;
    let (mut link, through) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(through, 0, "the copy's mark is not this cluster's");
    assert_eq!(received(link.batch(5, 3, entries(3, 3)).await), 3);
    admin.stop().await;
}
