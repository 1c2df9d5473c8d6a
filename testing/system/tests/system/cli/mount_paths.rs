//! Commands that get a path as it is on a mount.

use crate::cli::mount_scripts::run_script;

#[test]
fn a_change_refuses_a_relative_path_that_means_another_directory() {
    run_script(
        r#"start_cluster; start_mount m; top=$PWD; mkdir -p m/a/{sub,gone} m/b part bound; sync m
        pando trash on /; echo work | pando put - /b/f; pando rm /b/f; echo x >local
        says() { ! "${@:2}" 2>$top/message && grep -e "$1" $top/message; }
        cd m/a
        for change in "trash empty" "trash restore" "quota set --bytes 1G" "snapshot create" "rm -r" "chmod 700" "du --track" \
          "put $top/local" "mv /b" "clone /b" "ln -s text" "trash restore /b/f --to" "user add ann --path" "subtree split"; do
          says 'use /a$' pando $change .
        done
        says 'use /a$' pando backup . -- true; says 'use /a/sub/new$' pando mkdir sub/new
        says 'out of this mount' pando mkdir ../../new
        pando trash ls /b | grep /b/f
        # These paths have one meaning, or are no paths in the cluster, or change nothing.
        pando mkdir ../c; pando put ../../local /c/f; pando ln -s sub /c/link; pando ls b; (cd ..; pando mkdir d)
        (cd $top; pando mkdir e); [ "$(pando ls / | xargs)" = "a b c d e" ]
        cd gone; rmdir ../gone; says 'use /a/gone$' pando trash restore .
        cd $top; pando mount --background /a part; mount --bind part/sub bound
        (cd part; says 'use /a/x$' pando mkdir x); (cd bound; says 'use /a/sub/x$' pando mkdir x)

        ln -s m/b link
        for line in "trash restore" cat "quota set --files 1" "subtree merge"; do
          for path in $top/m/b/f $top/link/f; do says 'on a mount: use /b/f$' pando $line $path; done
        done
        { pando trash ls $top/m/b 2>&1 || true; } | grep 'on a mount: use /b$'
        says 'no such file' pando cat $top/missing"#,
    );
}

#[test]
fn a_command_that_can_delete_takes_only_the_real_path() {
    run_script(
        r#"start_cluster; mkdir src; pando mkdir -p /data/sub /team; echo x | pando put - /data/sub/f; pando ln -s /data /team/link
        pando snapshot create /data/sub v1; pando trash on /data/sub
        says() { ! "${@:2}" 2>message && grep -e "$1" message; }
        for line in "rm -r PATH" "expiry set PATH --age 1s" "expiry rm PATH" "trash on PATH" "trash empty PATH" "snapshot rm PATH v1" \
          "snapshot rollback PATH v1" "snapshot schedule PATH --every 1s --keep 1s" "clone --keep 1s PATH" "mirror promote PATH" \
          "run PATH --at src --promote -- rm f"; do
          for path in . data/sub '' /team/../data/sub; do fails pando ${line%PATH*} "$path" ${line#*PATH}; done
          says 'whole path' pando ${line/PATH/data/sub}; says symlink pando ${line/PATH//team/link/sub}
        done
        says symlink pando expiry set /team/link --age 1s; says symlink pando mirror run /team "pando://$PANDO_MONS/team/link/sub"
        says 'not in the job' pando run /team --at src -- "$PANDO" mkdir new
        fails pando rm -r /team/link/; pando rm -r /team/link; fails pando stat /team/link
        [ "$(pando cat /data/sub/f /data/sub/.snapshots/v1/f | xargs)" = 'x x' ]; [ -z "$(pando --json expiry ls)" ]"#,
    );
}
