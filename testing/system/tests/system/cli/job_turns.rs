//! Jobs at one path take turns, unless they are isolated (R177).

use crate::cli::workspaces::run;

#[test]
fn r177_jobs_at_one_path_take_turns() {
    run(include_str!("job_turns/r177_jobs_at_one_path_take_turns.sh"));
}

/// `serve` answers at each kind of address with the file of its own job. `outside` is a further machine.
const SERVERS: &str = include_str!("job_turns/servers.sh");

#[test]
fn r177_isolated_jobs_share_no_address_and_reach_other_machines() {
    if !pando_test_support::has_program("slirp4netns") {
        return;
    }
    run(&format!(
        r#"cat >in_network <<'SCRIPT'
ip link set lo up; ip address add 198.18.0.1 dev lo; start_cluster; make_base; admit_users; pando chmod 777 /ci
mknod -m 666 /run/tun c 10 200; mount --bind /run/tun /dev/net/tun; mkdir -m 777 /run/{{marks,runtime}} temporary
export XDG_RUNTIME_DIR=/run/runtime SSH_AUTH_SOCK=$here/agent TMPDIR=$here/temporary
{SERVERS}
{}SCRIPT
        unshare --net bash -eux -o pipefail -c "$(declare -f); . ./in_network""#,
        include_str!("job_turns/r177_isolated_jobs_share_no_address_and_reach_other_machines.sh")
    ));
}
