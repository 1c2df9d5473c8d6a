//! Renewals that the lease service answers without the actor (R31).

use super::*;

const TICK: Duration = Duration::from_millis(100);

impl Rig {
    /// Renews the leases of A as the service does. Returns the token of the answer, if there is one.
    fn renew_jointly(&self, last_recall: u64) -> Option<u64> {
        let Conditions { now, rank_lease_left, .. } = self.conditions;
        let renewed = self.leases.holders[&A].time.renew(Renew { sent: 0, last_recall }, now, rank_lease_left);
        renewed.map(|renewed| renewed.token_epoch)
    }
}

#[test]
fn r31_a_recall_lasts_for_the_time_of_the_last_joint_renewal_before_it() {
    let mut rig = Rig::new();
    assert_eq!(rig.ask(A, false), GrantDecision::Granted);
    rig.timer_after(10 * TICK);
    assert_eq!(rig.renew_jointly(0), Some(5));
    assert_eq!(rig.change(B), Some(DIR));
    assert_eq!(rig.timer_after(10 * TICK), []);
    assert_eq!(rig.renew_jointly(0), None, "the answer could overtake the recall");
    assert_eq!(rig.renew_jointly(1), Some(5));
    assert_eq!(rig.timer_after(10 * TICK), []);
    assert!(rig.timer_after(TICK).contains(&LeaseEffect::ResumeDirectory(DIR)));
}

#[test]
fn r40_joint_renewals_keep_an_exclusive_lease_and_follow_the_token() {
    let mut rig = Rig::new();
    assert_eq!(rig.ask(A, true), GrantDecision::Granted);
    for _ in 0..2 * EXCLUSIVE_LEASE_TIME.as_secs() {
        rig.conditions.token.0 += 1;
        rig.timer_after(10 * TICK);
        assert_eq!(rig.renew_jointly(0), Some(rig.conditions.token.0));
    }
    assert_eq!(rig.change(B), Some(DIR));
    assert_eq!(rig.timer_after(TICK), []);
    assert!(!rig.leases.holders[&A].is_revoked);
}

#[test]
fn r32_no_joint_renewal_extends_a_stream_that_has_ended() {
    let ends: [fn(&mut Rig); 5] = [
        |rig| rig.leases.revoke(A, "a reason"),
        |rig| rig.leases.end_streams(),
        |rig| drop(rig.receive(A, Request::Detach(true))),
        |rig| rig.conditions.rank_lease_left = Duration::ZERO,
        |rig| {
            rig.streams.remove(&A);
            rig.receive(A, Request::Renew(Renew::default()));
            rig.leases.send_durable(|_| true, Epoch(5));
        },
    ];
    for (number, end) in ends.into_iter().enumerate() {
        let mut rig = Rig::new();
        rig.timer_after(TICK);
        assert!(rig.renew_jointly(0).is_some());
        end(&mut rig);
        assert_eq!(rig.renew_jointly(0), None, "end {number}");
        rig.timer_after(TICK);
        assert_eq!(rig.renew_jointly(0), None, "end {number}");
    }
}
