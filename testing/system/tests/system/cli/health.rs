//! `pando health` and the first sentence of `pando status`.

use std::time::{Duration, Instant};

use crate::cli::{LIMIT, Up, objects, pando, stdout};

/// Returns the verdict of `pando health`, as soon as the command ends with this code.
fn verdict(mons: &str, code: i32) -> String {
    let deadline = Instant::now() + LIMIT;
    loop {
        let output = pando(mons, &["health", "--timeout", "2"]);
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.code() == Some(code) {
            return text;
        }
        assert!(Instant::now() < deadline, "{output:?}");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn the_exit_code_says_whether_something_is_wrong() {
    let dir = tempfile::tempdir().unwrap();
    let up = Up::start(&dir.path().join("data"));
    let mons = up.mons.clone();
    let healthy = verdict(&mons, 0);
    assert!(healthy.starts_with("Healthy") && stdout(&pando(&mons, &["status"])).starts_with(&healthy), "{healthy}");

    let start = stdout(&pando(&mons, &["mon", "add", "2", "127.0.0.1:1"]));
    assert!(start.contains("pando-mon --id 2"), "{start}");
    let wrong = verdict(&mons, 1);
    assert!(wrong.starts_with("Not healthy") && wrong.contains("mon 2"), "{wrong}");

    stdout(&pando(&mons, &["mon", "rm", "2"]));
    assert_eq!(verdict(&mons, 0), healthy);
    assert_eq!(objects(&stdout(&pando(&mons, &["health", "--json"])))[0]["is_healthy"], true);

    assert_eq!(up.stop(), Some(0));
    let gone = verdict(&mons, 1);
    assert!(gone.starts_with("Not healthy"), "{gone}");
}
