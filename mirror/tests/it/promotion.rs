//! Promotions, and the way back.

use pando_cluster_map::mirrors::Role;
use pando_mirror::{Discard, Mirror, MirrorError, Options, Refusal};

use crate::rig::{assert_equal, discarding, mirrored, sites};

#[tokio::test]
async fn r146_the_way_back_and_forth_sends_only_the_changes() {
    let (a, b) = mirrored("1/2/3/4/ 1/file twin=1/file").await;
    let state = a.view("/d").await;
    a.make("unsent 1>moved moved/2/3/4/late").await;
    a.interrupt(&b, 1).await;
    assert_eq!(b.refusal(&a, discarding()).await, Refusal::SourceIsTarget);
    assert!(matches!(a.promote_target(false).await, Err(MirrorError::Refused(Refusal::NoTarget))));

    let kept = b.promote_target(false).await.unwrap().kept.unwrap();
    assert_equal(&state, &b.view("/d").await);
    assert!(b.try_exists(format!("/d/.snapshots/{kept}/unsent")).await.unwrap());
    b.make("work").await;
    assert!(b.promote_target(false).await.unwrap().is_repeated);
    // The old site returns, and its mirror still runs.
    assert_eq!(a.refusal(&b, Options { discard: Discard::Changes, ..Options::default() }).await, Refusal::Promoted);

    assert!(b.listed_changes(&a).await.ends_with("+ unsent"));
    assert_eq!(b.mirror_with(&a, discarding()).await, (1, 4));
    assert_eq!([a.status().await.role, b.status().await.role], [Role::Target, Role::Source]);
    assert_eq!(a.refusal(&b, discarding()).await, Refusal::SourceIsTarget);

    a.promote_target(false).await.unwrap();
    a.make("again").await;
    assert_eq!(a.mirror_to(&b).await, (1, 5));
    assert_eq!([a.status().await.role, b.status().await.role], [Role::Source, Role::Target]);
}

#[tokio::test]
async fn r146_a_promotion_ends_a_running_mirror_and_can_be_undone() {
    let (a, b) = mirrored("file").await;
    let (started, has_started) = tokio::sync::oneshot::channel();
    let running = a.with_mirror(&b, Options::default(), async |mirror: &mut Mirror| {
        started.send(()).unwrap();
        Ok(mirror.watch().await)
    });
    let promoting = async {
        has_started.await.unwrap();
        b.promote_target(false).await.unwrap()
    };
    assert!(matches!(tokio::join!(running, promoting).0, Ok(MirrorError::Refused(Refusal::Promoted))));
    assert_eq!(b.status().await.role, Role::Promoted);
    b.make("trial").await;
    assert_eq!(a.mirror_with(&b, discarding()).await, (0, 0));
    assert_eq!(b.status().await.role, Role::Target);
}

#[tokio::test]
async fn r146_a_first_round_that_has_not_ended_is_no_state() {
    let (a, b) = sites("1/2/3/ file").await;
    a.interrupt(&b, 1).await;
    assert_eq!([a.status().await.complete, b.status().await.complete], [None, None]);
    assert!(matches!(b.promote_target(false).await, Err(MirrorError::Refused(Refusal::NoState))));
    b.promote_target(true).await.unwrap();
    assert_eq!(b.read("/d/file").await.unwrap(), "file");
    assert_eq!(a.refusal(&b, Options::default()).await, Refusal::Promoted);
}
