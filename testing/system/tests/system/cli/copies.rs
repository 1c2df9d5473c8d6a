//! All commands that copy a file follow one rule (R155). The tests of `pandofs` and of the S3 gateway have the rows of their calls.

use crate::cli::mount_scripts::run_script;

/// The original is a sparse setuid and setgid program of the user 7:8, with an ACL and capabilities. `local` has it on this
/// machine, and `m/d` in the cluster. `check PATH FACTS` compares a copy.
const ORIGINALS: &str = include_str!("copies/originals.sh");

const EXACT: &str = "7:8 6775 acl capability";

#[test]
fn r155_a_copy_keeps_holes_and_gets_privileges_only_with_their_owner() {
    let table = [
        ("pando cp /d/.snapshots/v1/program /d/copy", "m/d/copy", "0:0 755"),
        ("other cp /d/program /d/copy", "m/d/copy", "9:9 755"),
        ("owner cp /d/program /d/copy", "m/d/copy", "7:8 6755"),
        ("touch m/d/copy; pando cp /d/program /d/copy", "m/d/copy", "0:0 644"),
        ("pando put local/program /d/copy", "m/d/copy", "0:0 755"),
        ("pando put -p local/program /d/copy", "m/d/copy", "7:8 6775 acl"),
        ("pando put -rp local /d/copy", "m/d/copy/program", "7:8 6775 acl"),
        ("other put -p local/program /d/copy", "m/d/copy", "9:9 775 acl"),
        ("pando get /d/program local/copy", "local/copy", "0:0 755"),
        ("pando get -p /d/program local/copy", "local/copy", "7:8 6775 acl"),
        ("pando get -rp /d/.snapshots/v1 local/copy", "local/copy/program", "7:8 6775 acl"),
        ("as_user ./pando get -p /d/program local/copy", "local/copy", "1234:1234 775 acl"),
        ("pando clone /d/.snapshots/v1/program /d/copy", "m/d/copy", EXACT),
        ("other clone --own /d/.snapshots/v1/program /d/copy", "m/d/copy", "9:9 775 acl"),
        ("pando mirror run /d pando://$PANDO_MONS/mirror", "m/mirror/program", EXACT),
        ("pando trash on /d; pando rm /d/program; pando trash restore /d/program --to /d/copy", "m/d/copy", EXACT),
        ("other trash restore /d/program --to /d/copy", "m/d/copy", "9:9 775 acl"),
    ];
    let rows =
        table.map(|(command, copy, facts)| format!("{command}; check {copy} '{facts}'; rm -rf m/d/copy local/copy\n"));
    run_script(&format!("{ORIGINALS}{}", rows.concat()));
}

#[test]
fn r155_a_failed_copy_leaves_no_foreign_bytes_in_a_setuid_program() {
    run_script(
        r#"start_cluster; pando mkdir /bin; echo old | pando put - /bin/program; pando chmod 4755 /bin/program
        head -c 30M /dev/urandom | pando put - /large; pando quota set /bin --bytes 1M
        wait_for says quota pando cp /large /bin/other; says quota pando cp /large /bin/program
        [ "$(pando cat /bin/program)" = old ]; fails grep pando-put <(pando ls /bin)"#,
    );
}

#[test]
fn r175_put_and_cp_keep_the_permissions_and_attributes_of_their_target() {
    run_script(include_str!("copies/r175_put_and_cp_keep_the_permissions_and_attributes_of_their_target.sh"));
}
