//! The examples of `docs/grpcurl.md`, with the real grpcurl (R186).

use pando_test_support::has_program;

use crate::cli::mount_scripts::run_script;

fn follow_the_manual(flags: &str) {
    if has_program("grpcurl") {
        run_script(&format!("flags='{flags}'\n{}", include_str!("grpcurl/each_task_is_one_call.sh")));
    }
}

#[test]
fn r186_each_task_is_one_call() {
    follow_the_manual("");
}

#[test]
fn r186_each_task_is_one_call_with_a_credential() {
    follow_the_manual("--secure");
}
