use std::collections::VecDeque;

use pando_rpc::Env;

use pando_proto::mon::GetStatusRequest;
use pando_proto::mon::admin_service_client::AdminServiceClient;

use super::*;

const LIMIT: Duration = Duration::from_secs(10);

fn failed(reason: Reason) -> Error {
    Error::new(reason, "as the test says")
}

/// Runs a call against mons that give these answers in sequence, and repeat the last one. `None` is no answer.
async fn call(answers: impl IntoIterator<Item = Option<Reason>>) -> Error {
    call_as(false, answers).await
}

async fn call_strictly(answers: impl IntoIterator<Item = Option<Reason>>) -> Error {
    call_as(true, answers).await
}

async fn call_as(strictly: bool, answers: impl IntoIterator<Item = Option<Reason>>) -> Error {
    let targets = Targets::new(Env::system().net, vec!["127.0.0.1:1".into(), "127.0.0.1:2".into()]).unwrap();
    let mut answers: VecDeque<_> = answers.into_iter().collect();
    let asked = |_| {
        let answer = if answers.len() > 1 { answers.pop_front().flatten() } else { answers[0] };
        async move {
            match answer {
                Some(reason) => Err::<Response<()>, _>(failed(reason).to_tonic()),
                None => std::future::pending().await,
            }
        }
    };
    let called =
        if strictly { targets.call_with_open_refusals(LIMIT, asked).await } else { targets.call(LIMIT, asked).await };
    called.unwrap_err()
}

/// R11, R12: after "overloaded", a rank continues to serve. So no earlier attempt may still take effect.
#[tokio::test(start_paused = true)]
async fn a_refusal_is_returned_only_if_all_attempts_were_answered() {
    use Reason::{NotOwner, Overloaded, Timeout, Unavailable};
    assert_eq!(call([Some(Overloaded)]).await.reason, Overloaded);
    assert_eq!(call([Some(NotOwner), Some(Overloaded)]).await.reason, Overloaded, "neither was taken");
    for open in [None, Some(Timeout), Some(Unavailable)] {
        for last in [Overloaded, NotOwner] {
            let error = call([Some(Overloaded), open, Some(last)]).await;
            assert_eq!(error.reason, Timeout, "{open:?}, then {last:?}");
            assert!(error.message.contains("may or may not") && error.message.contains("as the test says"), "{error}");
        }
        assert!(has_unknown_outcome(&call([Some(Overloaded), open]).await));
    }
    assert_eq!(call([Some(Unavailable)]).await, failed(Unavailable), "as it was told");
}

/// R11: a split or merge that is refused now may be accepted when an earlier attempt arrives.
#[tokio::test(start_paused = true)]
async fn r11_a_refusal_after_an_unanswered_attempt_is_no_outcome() {
    for refusal in [Reason::StaleEpoch, Reason::InvalidRequest, Reason::InUse, Reason::UnknownId] {
        let began = Instant::now();
        let error = call_strictly([None, Some(refusal)]).await;
        assert!(error.reason == Reason::Timeout && error.message.contains("may or may not"), "{error}");
        assert!(began.elapsed() < LIMIT / 2, "who asks decides what to do about it");
        assert_eq!(call_strictly([Some(Reason::Overloaded), Some(refusal)]).await, failed(refusal), "none is open");
    }
}

/// Other refusals are final after any attempts, because they name ids that are never reused.
#[tokio::test(start_paused = true)]
async fn a_final_refusal_is_returned_at_once() {
    for refusal in [Reason::StaleEpoch, Reason::InvalidRequest, Reason::InUse, Reason::UnknownId] {
        let began = Instant::now();
        assert_eq!(call([None, Some(refusal)]).await, failed(refusal));
        assert!(began.elapsed() < LIMIT / 2);
    }
}

/// One address may belong to a mon of another cluster. The other mons still answer. An unanswered attempt stays unknown
/// (R12).
#[tokio::test(start_paused = true)]
async fn a_mon_of_another_cluster_is_skipped() {
    use Reason::{InUse, Timeout, Unavailable, WrongCluster};
    assert_eq!(call([Some(WrongCluster), Some(InUse)]).await.reason, InUse);
    assert_eq!(call([Some(WrongCluster)]).await, failed(WrongCluster), "all are");
    assert_eq!(call([Some(Unavailable), Some(WrongCluster)]).await.reason, Timeout);
}

/// The address may belong to another daemon, or to any gRPC server.
#[tokio::test]
async fn an_address_without_a_mon_is_skipped_and_named() {
    let env = Env::system();
    let listener = pando_rpc::bind(&env.net, std::net::SocketAddr::from(([127, 0, 0, 1], 0))).await.unwrap();
    let address = listener.local.to_string();
    let routes = pando_rpc::standard_routes("pando.osd.v1").await;
    let serving = tokio::spawn(pando_rpc::serve(listener, routes, env.shutdown.clone()));
    let status = |channel| async move { AdminServiceClient::new(channel).get_status(GetStatusRequest {}).await };
    let alone = Targets::new(Arc::clone(&env.net), vec![address.clone()]).unwrap();
    let (began, error) = (Instant::now(), alone.call(LIMIT, status).await.unwrap_err());
    assert!(error == not_a_mon_error(&address) && error.message.contains(&address), "{error}");
    assert!(began.elapsed() < LIMIT / 2, "it is told at once");

    let both = Targets::new(Arc::clone(&env.net), vec![address, "b:1".into()]).unwrap();
    let mut is_first = true;
    let asked = |channel| {
        let first = std::mem::take(&mut is_first);
        async move { if first { status(channel).await } else { Err(failed(Reason::InUse).to_tonic()) } }
    };
    assert_eq!(both.call(LIMIT, asked).await.unwrap_err(), failed(Reason::InUse), "the other one knows");
    env.shutdown.stop();
    serving.await.unwrap().unwrap();
}
