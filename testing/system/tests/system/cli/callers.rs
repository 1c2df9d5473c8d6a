//! The user as whom commands act, and the rights of a new user.

use crate::cli::mount_scripts::run_script;

const USERS: &str = r#"cp "$PANDO" pando
member() (umask 077; setpriv --reuid 1234 --regid 1234 --groups 50 ./pando "$@")
has() { [ "$(printf '%s:%s %o' $(pando --json stat $1 | jq -r '.uid, .gid, .mode'))" = "$2" ]; }
"#;

#[test]
fn r172_commands_act_as_their_caller_with_its_groups_and_umask() {
    run_script(&format!(
        "{USERS}\n{}",
        include_str!("callers/r172_commands_act_as_their_caller_with_its_groups_and_umask.sh")
    ));
}

#[test]
fn r172_a_new_cluster_belongs_to_the_user_who_has_started_it() {
    run_script(&format!(
        r#"{USERS} install -d -o 1234 own
        member up --json --osds 1 --data own/data --mon-port $port --http off >up.json & wait_for test -s up.json
        export PANDO_MONS=127.0.0.1:$port
        has / '1234:1234 755'; echo hello | member put - /hello; member snapshot create / v1"#
    ));
}

#[test]
fn r172_a_new_user_has_only_the_named_rights_and_a_squash_replaces_the_caller() {
    run_script(&format!(
        r#"{USERS} start_cluster --secure; export PANDO_CREDENTIAL=$PWD/data/credentials/admin.root.pem; pando mkdir -m 777 /builds
        pando user add ci | grep 'may use nothing'; install -o 1234 -m 600 data/credentials/ci.pem .
        ci() {{ member --credential ci.pem "$@"; }}
        says 'no right' ci ls /; pando user add ci --path /builds --rw | grep -F 'may use /builds (rw),'; says 'no right' ci ls /
        pando user add ci --root-squash; ci mkdir /builds/own; has /builds/own '1234:1234 700'
        says 'user 65534:65534, and the credential' ci --uid 0 ls /builds/own
        pando user add ci --as-user 7:8; ci mkdir /builds/mapped; has /builds/mapped '7:8 700'; says 'user 7:8' ci ls /builds/own
        says 'path / --rw' pando user add anonymous"#
    ));
}
