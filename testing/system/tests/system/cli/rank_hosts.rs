//! Several ranks in one process (`--ranks`).

use crate::cli::mount_scripts::run_script;

const HELPERS: &str = r#"
# ranks_are 'RANK:HOST:STATE ...'
ranks_are() { [ "$(pando --json rank ls | jq -r '"\(.rank):\(.host):\(.state)"' | xargs)" = "$1" ]; }
"#;

#[test]
fn r13_the_ranks_of_a_host_keep_their_numbers_and_fail_over_together() {
    run_script(
        &[HELPERS, include_str!("rank_hosts/r13_the_ranks_of_a_host_keep_their_numbers_and_fail_over_together.sh")]
            .concat(),
    );
}

#[test]
fn r73_the_credential_of_a_host_covers_only_its_ranks() {
    run_script(&[HELPERS, include_str!("rank_hosts/r73_the_credential_of_a_host_covers_only_its_ranks.sh")].concat());
}

#[test]
fn up_forgets_only_its_own_former_ranks() {
    run_script(&[HELPERS, include_str!("rank_hosts/up_forgets_only_its_own_former_ranks.sh")].concat());
}

#[test]
fn the_only_host_returns_with_fewer_ranks() {
    run_script(&[HELPERS, include_str!("rank_hosts/the_only_host_returns_with_fewer_ranks.sh")].concat());
}
