//! The pages and names that the kernel keeps for a mount, and `pando warm`.

use crate::cli::mount_scripts::run_script;

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r44_warm_fills_pages_that_stay_for_more_files_than_the_budget_holds() {
    run_script(include_str!("mount_caches/r44_warm_fills_pages_that_stay_for_more_files_than_the_budget_holds.sh"));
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
