//! The place of the clone of `pando run`.

use clap::Parser as _;
use pando::for_tests::{Args, Command, text_of};

use pando::for_tests::ClonePlace as Place;

#[test]
fn the_clone_lies_outside_of_its_base() {
    let place = |words: &[&str]| {
        let line = Args::parse_from([&["pando", "run", "--at", "/src"], words, &["--", "true"]].concat());
        let Some(Command::Run(args)) = line.command else { panic!("no job") };
        Place::of(&args.tree, 7).map(|place| text_of(&place.parent.join(place.name(0)))).unwrap_or_default()
    };
    assert_eq!(place(&["ci/base/"]), "/ci/base.run-7");
    assert_eq!(place(&["/ci/base/.snapshots/v1/sub"]), "/ci/base.run-7");
    assert_eq!(place(&["/.snapshots/v1", "--in", "/jobs"]), "/jobs/root.run-7");
    for refused in [&["/"][..], &["/ci/base/.."], &["/ci/base", "--in", "ci/base/jobs"]] {
        assert_eq!(place(refused), "", "{refused:?}");
    }
}
