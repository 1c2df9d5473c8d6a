//! The pages and names that the kernel keeps for a mount, and `pando warm`.

use crate::cli::mount_scripts::run_script;

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r44_warm_fills_pages_that_stay_for_more_files_than_the_budget_holds() {
    run_script(
        r#"start_cluster; mkdir -p tree/{0..5} a
        for dir in tree/*; do head -c 1M /dev/urandom >one; split -a 3 -n 1000 one $dir/; done
        head -c 3M /dev/urandom >tree/large; ln -s /dev/zero tree/link
        pando put -r tree /tree
        pando mount --background --options cache_bytes=16M / a
        [ "$(pando warm a/tree)" = 'read 6001 files (9.0 MiB)' ]
        # An open keeps the pages, so fincore finds them.
        [ "$(find a/tree -type f -print0 | xargs -0 fincore --noheadings --output PAGES | grep -cx ' *0')" -lt 600 ]
        diff -r --no-dereference tree a/tree
        fails pando warm tree 2>error; grep 'not on a Pando mount' error
        fails pando warm a/missing"#,
    );
}

#[test]
fn a_listing_gives_the_attributes_of_a_lookup() {
    run_script(
        r#"start_cluster; start_mount a; start_mount b; mkdir a/dir a/dir/below; ln -s x a/dir/link
        echo content >a/dir/file; chown 5:6 a/dir/file; chmod 4751 a/dir/file
        touch -m -d '1960-01-01 00:00:00.25' a/dir/file; touch -a -d '2040-01-01 00:00:00.75' a/dir/file; sync a/dir
        format='%f %i %y %m %n %U %G %s %b %A@ %T@ %C@\n'
        [ "$(find b/dir -printf "$format" | sort)" = "$(find a/dir/* a/dir -maxdepth 0 -printf "$format" | sort)" ]"#,
    );
}
