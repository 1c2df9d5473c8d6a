//! A size never covers an append that is not written (R60).

use pando_client::{File, OpenOptions};

use super::*;

impl World {
    /// Moves `x` to objects, and opens it on A and B. C's grant keeps the mounts from buffering their appends (R34).
    async fn open_x_everywhere(&self) -> File {
        self.c.write(X, large("o")).await.unwrap();
        let file = OpenOptions::new().append(true).open(&self.c, X).await.unwrap();
        file.append_at_end("c").await.unwrap();
        for (mount, record) in [(&self.a, "a"), (&self.b, "b")] {
            ok(mount, Open(0, X)).await;
            ok(mount, Write(0, None, record)).await;
        }
        file
    }

    /// Returns the part of `x` after the records of `open_x_everywhere`.
    async fn appended(&self) -> String {
        let content = self.c.read(X).await.unwrap();
        String::from_utf8_lossy(&content[large("o").len() + "cab".len()..]).into_owned()
    }
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s36_a_stuck_append_leaves_no_zeros_and_is_repeated_at_the_end() {
    scenario(async |world @ World { a, b, .. }| {
        let _file = world.open_x_everywhere().await;
        world.hold_requests_of("a").await;
        let others = async {
            sleep(CALL_TIME).await;
            takes(..4 * SECOND, ok(b, Write(0, None, "BB"))).await;
            assert_eq!(world.appended().await, "BB");
            world.deliver_requests().await;
        };
        tokio::join!(ok(a, Write(0, None, "AAAA")), others);
        assert_eq!(world.appended().await, "BBAAAA");
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s36_a_later_append_waits_for_one_that_is_a_little_slow() {
    scenario(async |world @ World { a, b, .. }| {
        let _file = world.open_x_everywhere().await;
        world.hold_requests_of("a").await;
        let later = async {
            sleep(CALL_TIME).await;
            ok(b, Write(0, None, "BB")).await
        };
        let observer = async {
            sleep(2 * CALL_TIME).await;
            assert_eq!(world.appended().await, "");
            world.deliver_requests().await;
        };
        takes(..2 * SECOND, async { tokio::join!(ok(a, Write(0, None, "AAAA")), later, observer) }).await;
        assert_eq!(world.appended().await, "AAAABB");
    });
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn s37_an_append_that_is_given_up_leaves_no_zeros_before_other_writes() {
    for fails_over in [false, true] {
        scenario(async move |world @ World { a, b, .. }| {
            let _file = world.open_x_everywhere().await;
            world.hold_requests_of("b").await;
            world.hold_requests_of("a").await;
            // A gives its append up while it waits for the answer with the range.
            world.inject_between(Fault::PauseReadsFrom, "a", RANK).await;
            tokio::time::timeout(CALL_TIME, a.call(Write(0, None, "AAAA"))).await.unwrap_err();
            world.inject(Fault::ResumeReads, "a").await;
            let others = async {
                sleep(CALL_TIME).await;
                if fails_over {
                    world.fail_over().await;
                }
                world.deliver_requests().await;
            };
            tokio::join!(ok(b, Write(0, None, "BB")), others);
            assert_eq!(world.appended().await, "BB");
        });
    }
}
