//! The parsing of the command line.

use std::ffi::OsString;

use clap::{CommandFactory as _, Parser as _};
use pando::for_tests::{
    Args, Command, Comparison, DEFAULT_DATA, FileType, MirrorTarget, SubtreeName, UpArgs, parse_days, parse_mode,
    parse_place, parse_size, parse_subtree, parse_target, with_long_flags,
};
use pando_grammar::limit::{parse_bytes, parse_files};

#[test]
fn the_definitions_are_consistent() {
    Args::command().debug_assert();
}

#[test]
fn modes_are_octal() {
    assert_eq!(parse_mode("1755"), Ok(0o1755));
    assert!(parse_mode("8").is_err() && parse_mode("77777").is_err());
}

#[test]
fn find_refuses_patterns_that_would_select_other_files_than_in_the_shell() {
    let parse = |pattern| Args::try_parse_from(["pando", "find", "--name", pattern]).map_err(|error| error.to_string());
    for (pattern, advice) in
        [("[^a]*", "[!a-z]"), (r"a\*", "[*]"), ("[a", "[[]"), ("a**b", "*.[ch]"), ("[[:upper:]]", "[A-Z]")]
    {
        assert!(parse(pattern).unwrap_err().contains(advice), "{pattern}");
    }
    let many_stars = "a*".repeat(100) + "b";
    for (pattern, name, other) in
        [("[!a]?", "bß", "ab"), (r"[*][\]", r"*\", r"a\"), (&many_stars, &("a".repeat(254) + "b"), &"a".repeat(255))]
    {
        let Some(Command::Find(find)) = parse(pattern).unwrap().command else { panic!("no find") };
        assert!(find.name.is_some_and(|parsed| parsed.matches(name) && !parsed.matches(other)), "{pattern}");
    }
}

#[test]
fn find_understands_the_flags_that_users_know() {
    let line = ["pando", "find", "/a", "-name", "*.rs", "-type", "f", "-size", "+1k", "-mtime", "-7", "-print0"];
    let Some(Command::Find(find)) = Args::parse_from(with_long_flags(line.into_iter().map(OsString::from))).command
    else {
        panic!("no find")
    };
    assert_eq!((find.name, find.kind, find.print0), ("*.rs".parse().ok(), Some(FileType::File), true));
    assert_eq!((find.size, find.mtime), (Some(Comparison::More(1024)), Some(Comparison::Less(7))));
    assert_eq!(parse_size("10c"), Ok(Comparison::Equal(10)));
    assert!(parse_size("+").is_err() && parse_days("x").is_err() && parse_size("").is_err());
}

#[test]
fn only_the_flags_of_the_command_find_are_changed() {
    let changed = |line: &str| {
        with_long_flags(line.split(' ').map(OsString::from)).collect::<Vec<_>>().join(std::ffi::OsStr::new(" "))
    };
    for line in [
        "pando backup /d -- find -name x",
        "pando xattr set find x -name",
        "pando --credential find ls -name",
        "pando find -- -name",
    ] {
        assert_eq!(changed(line), line);
    }
    assert_eq!(changed("pando -v --uid 5 find / -name -type -type f"), "pando -v --uid 5 find / --name -type --type f");
}

#[test]
fn a_target_has_mons_and_a_directory() {
    let mons = vec!["b1:7100".to_owned(), "[::1]:9".to_owned()];
    assert_eq!(parse_target("pando://b1,[::1]:9/a b/c".into()), Ok(MirrorTarget { mons, dir: "/a b/c".into() }));
    for bad in
        ["/home", "b1:/home", "pando://b1", "pando:///home", "s3://b1/home", "pando://b 1/home", "pando://,/home"]
    {
        assert!(parse_target(bad.into()).is_err(), "{bad}");
    }
}

#[test]
fn limits_are_read_as_people_write_them() {
    assert_eq!(["5M", " 20k", "1_000", "None"].map(parse_files), [Ok(5_000_000), Ok(20_000), Ok(1000), Ok(0)]);
    assert_eq!(["1T", "unlimited"].map(parse_bytes), [Ok(1 << 40), Ok(0)]);
    assert_eq!(["1.5M", "0.25k"].map(parse_files), [Ok(1_500_000), Ok(250)]);
    for wrong in ["", "1.2345k", "1.2.3M", "0", "-1", "1.5", "M", "5 files", "99999999999999G"] {
        assert!(parse_files(wrong).is_err(), "{wrong}");
    }
}

#[test]
fn subtrees_go_by_path_and_number() {
    use std::os::unix::ffi::OsStringExt as _;
    let odd = || OsString::from_vec(b"/a/\xff".to_vec());
    let parse = |text: &str| parse_subtree(text.into());
    assert_eq!(parse("/a/b"), Ok(SubtreeName::Path("/a/b".into())));
    assert_eq!((parse("7"), parse("subtree.7")), (Ok(SubtreeName::Id(7)), Ok(SubtreeName::Id(7))));
    assert!(parse("0").is_err() && parse("a/b").is_err() && parse("").is_err());
    assert_eq!(parse_subtree(odd()), Ok(SubtreeName::Path(odd().into())));
    assert!(parse_subtree(OsString::from_vec(b"7\xff".to_vec())).is_err());
    assert_eq!((parse_place("7".into()), parse_place("subtree.7".into())), (SubtreeName::Id(7), SubtreeName::Id(7)));
    assert_eq!(
        (parse_place("a".into()), parse_place(odd())),
        (SubtreeName::Path("a".into()), SubtreeName::Path(odd().into()))
    );
}

#[test]
fn no_command_means_up_with_its_defaults() {
    assert!(Args::parse_from(["pando"]).command.is_none());
    let up = UpArgs::default();
    assert_eq!((up.osds, up.mon_port, up.mds_cache_bytes), (3, 7100, 256 << 20));
}

#[test]
fn the_number_of_mons_has_a_flag_of_its_own() {
    let mons = |line: &[&str]| {
        let args = Args::parse_from([&["pando"], line].concat());
        let Some(Command::Up(up)) = args.command else { panic!("no up") };
        up.checked(args.mons.as_deref()).map(|up| up.mons_count)
    };
    assert_eq!(mons(&["up"]), Ok(1));
    assert_eq!(mons(&["up", "--mons-count", "3"]), Ok(3));
    assert_eq!(mons(&["up", "--mons", "3"]), Ok(3));
    assert!(mons(&["up", "--mons", "2"]).unwrap_err().contains("1, 3 or 5"));
    assert!(mons(&["up", "--mons", "3", "--mons-count", "5"]).is_err());
    assert!(mons(&["--mons", "10.0.0.1:7100", "up"]).is_err());
}

#[test]
fn only_a_cluster_in_memory_has_no_directory_of_its_own() {
    let data = |line: &[&str]| {
        let Some(Command::Up(up)) = Args::parse_from([&["pando", "up"], line].concat()).command else {
            panic!("no up")
        };
        up.data()
    };
    assert_eq!(data(&[]), Some(DEFAULT_DATA.into()));
    assert_eq!(data(&["--engine", "memory"]), None);
    assert_eq!(data(&["--engine", "memory", "--data", "x"]), Some("x".into()));
}
