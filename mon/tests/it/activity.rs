//! The history and the list of waits, on simulated time.

use std::time::Duration;

use pando_mon_client::Awaited;
use pando_proto::mon::{GetActivityRequest, GetHistoryRequest};
use tokio::time::sleep;

use crate::simulated::{Disk, MONS, client, env, run_mon};

const SECOND: Duration = Duration::from_secs(1);

fn simulate(test: impl Future<Output = turmoil::Result> + 'static) {
    let mut sim =
        turmoil::Builder::new().rng_seed(1).simulation_duration(120 * SECOND).max_message_latency(SECOND / 200).build();
    for (id, mon) in (1..).zip(MONS) {
        let disk = Disk::default();
        sim.host(mon, move || run_mon(id, disk.clone(), 1));
    }
    sim.client("client", async {
        sleep(5 * SECOND).await;
        test.await
    });
    sim.run().unwrap();
}

#[test]
fn a_new_leader_has_the_events_that_only_other_mons_knew() {
    simulate(async {
        let links = [(MONS[0], MONS[1]), (MONS[1], MONS[2]), (MONS[0], MONS[2])];
        for change in [turmoil::hold, turmoil::release] {
            for (one, other) in links {
                change(one, other);
            }
            sleep(7 * SECOND).await;
        }
        let events = client().admin().history(GetHistoryRequest::default()).await?.events;
        assert_eq!(events.iter().filter(|event| event.text.contains("found no quorum")).count(), 3, "{events:?}");
        Ok(())
    });
}

#[test]
fn r59_a_wait_is_not_shown_after_its_end() {
    simulate(async {
        let client = client();
        let (session, _) = client.register_client("waiter").await?;
        client.report_links(session, env().shutdown);
        let waiting = client.waits().begin(Awaited::Database);
        sleep(3 * SECOND).await;
        assert_eq!(client.admin().activity(GetActivityRequest::default()).await?.waits.len(), 1);
        drop(waiting);
        sleep(SECOND).await;
        assert_eq!(client.admin().activity(GetActivityRequest::default()).await?.waits, []);
        Ok(())
    });
}
