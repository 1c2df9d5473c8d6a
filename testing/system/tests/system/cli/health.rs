//! `pando health` and the first sentence of `pando status`.

use pando_test_support::wait::wait_until;

use crate::cli::{Up, objects, pando, stdout};

/// Returns the verdict of `pando health`, as soon as the command ends with this code and prints these words.
fn verdict(mons: &str, code: i32, words: &str) -> String {
    let mut text = String::new();
    wait_until(&format!("the verdict has `{words}`"), || {
        let output = pando(mons, &["health", "--timeout", "2"]);
        text = String::from_utf8_lossy(&output.stdout).into_owned();
        output.status.code() == Some(code) && text.contains(words)
    });
    text
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn the_exit_code_says_whether_something_is_wrong() {
    let dir = tempfile::tempdir().unwrap();
    let up = Up::start(&dir.path().join("data"));
    let mons = up.mons.clone();
    let healthy = verdict(&mons, 0, "Healthy");
    assert!(healthy.starts_with("Healthy") && stdout(&pando(&mons, &["status"])).starts_with(&healthy), "{healthy}");

    let start = stdout(&pando(&mons, &["mon", "add", "2", "127.0.0.1:1"]));
    assert!(start.contains("pando-mon --id 2"), "{start}");
    let wrong = verdict(&mons, 1, "mon 2");
    assert!(wrong.starts_with("Not healthy"), "{wrong}");

    stdout(&pando(&mons, &["mon", "rm", "2"]));
    assert_eq!(verdict(&mons, 0, "Healthy"), healthy);
    assert_eq!(objects(&stdout(&pando(&mons, &["health", "--json"])))[0]["is_healthy"], true);

    assert_eq!(up.stop(), Some(0));
    let gone = verdict(&mons, 1, "healthy");
    assert!(gone.starts_with("Not healthy"), "{gone}");
}
