//! Secured clusters as an administrator sets them up.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::{Command, Output};

use pando_local_cluster::process::Process;
use pando_test_support::wait::{DEADLINE, wait_until};
use tempfile::NamedTempFile;

use crate::cli::mount::{Mounted, can_mount};
use crate::cli::mount_scripts::run_script;
use crate::cli::{Up, failure, objects, pando, stdout, up_command};

fn text(path: &Path) -> &str {
    path.to_str().unwrap()
}

fn with(credential: &Path, mons: &str, args: &[&str]) -> Output {
    pando(mons, &[&["--credential", text(credential)], args].concat())
}

/// Returns a local file that takes two objects in a cluster. Everybody may read it.
fn large_file() -> NamedTempFile {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, vec![7; 5 << 20]).unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
    file
}

/// Checks that a command has failed with one line that has this text.
#[track_caller]
fn is_refused(output: &Output, cause: &str) {
    let (code, message) = failure(output);
    assert!(
        code != 0 && message.contains(cause) && message.lines().count() == 1 && !message.contains("--uid"),
        "{code}: {message}"
    );
}

/// Starts a daemon, and returns it with its address.
fn daemon(args: &[&str], credential: &Path) -> (Process, String) {
    let mut command = Command::new(crate::pando_program());
    let process = Process::spawn(command.arg("daemon").args(args).args(["--credential", text(credential)])).unwrap();
    let address = process.wait_for_line(DEADLINE, |line| Some(line.rsplit_once(" on ")?.1.to_owned())).unwrap();
    (process, address)
}

#[test]
fn daemons_with_credentials_admit_only_their_users() {
    let dir = tempfile::tempdir().unwrap();
    let [keys, foreign, mon_dir, osd_dir] = ["keys", "foreign", "mon", "osd"].map(|name| dir.path().join(name));
    is_refused(&pando("", &["secure", "init", "--dir", text(&keys), "mon.one"]), "is no name of an identity");
    for keys in [&keys, &foreign] {
        stdout(&pando("", &["secure", "init", "--dir", text(keys)]));
    }
    let key = |name: &str| keys.join(format!("{name}.pem"));
    let mon_flags = ["mon", "--listen", "127.0.0.1:0", "--data-dir", text(&mon_dir)];
    stdout(&pando("", &[&["daemon"], &mon_flags[..], &["--bootstrap", "--replicas", "1"]].concat()));
    let (mon, mons) = daemon(&mon_flags, &key("mon.1"));
    let _osd = daemon(&["osd", "--mons", &mons, "--data-dir", text(&osd_dir)], &key("osd.1"));
    let _rank = daemon(&["mds", "--mons", &mons], &key("mds.0"));

    let admin = |args: &[&str]| stdout(&with(&key("admin.root"), &mons, args));
    admin(&["user", "add", "ci", "--rw", "--dir", text(&keys)]);
    admin(&["user", "add", "screen", "--viewer", "--dir", text(&keys)]);
    stdout(&with(&key("ci"), &mons, &["put", text(large_file().path()), "/large"]));
    stdout(&with(&key("screen"), &mons, &["cache"]));
    admin(&["mkdir", "/d"]);
    admin(&["subtree", "split", "/d"]);
    admin(&["fsck"]);
    is_refused(&with(&key("ci"), &mons, &["setting", "set", "inline_limit", "0"]), "with the role admin");
    let health = with(&key("ci"), &mons, &["health"]);
    assert!(health.status.code() == Some(1) && health.stdout.starts_with(b"Unknown: "), "{health:?}");
    is_refused(&with(&key("screen"), &mons, &["ls", "/"]), "with the role admin or client");
    is_refused(&pando(&mons, &["ls", "/"]), "this cluster needs a credential");
    is_refused(&with(&foreign.join("admin.root.pem"), &mons, &["status"]), "has another authority");
    is_refused(&with(&key("missing"), &mons, &["ls", "/"]), "does not exist");
    is_refused(&pando(&mons, &["daemon", "mds", "--rank", "1"]), "this cluster needs a credential");
    is_refused(&pando(&mons, &["daemon", "osd", "--engine", "memory"]), "this cluster needs a credential");
    is_refused(&with(&key("mds.0"), &mons, &["daemon", "mds", "--rank", "1"]), "belongs to mds.0");

    let serial = objects(&stdout(&pando("", &["--json", "secure", "show", text(&key("ci"))])))[0]["serial"].clone();
    admin(&["user", "revoke", "--serial", serial.as_str().unwrap()]);
    is_refused(&with(&key("ci"), &mons, &["ls", "/"]), "was revoked");
    stdout(&pando("", &["secure", "issue", "ci", "screen", "--valid-for", "7", "--dir", text(&keys)]));
    stdout(&with(&key("ci"), &mons, &["ls", "/"]));
    let has_warning =
        || stdout(&with(&key("screen"), &mons, &["status"])).contains("the credential of screen expires on");
    assert!(!has_warning());
    // A certificate begins a day before it is made, so this one is in the last sixth of its life.
    pando_rpc::tls::Authority::open(&keys).unwrap().issue("screen", std::time::Duration::from_secs(3600)).unwrap();
    assert!(has_warning());
    let roles: Vec<_> = objects(&admin(&["--json", "user", "ls"])).iter().map(|entry| entry["role"].clone()).collect();
    assert_eq!(roles, ["client", "viewer", "revoked"]);

    drop(mon);
    let log = dir.path().join("log");
    let mut command = Command::new(crate::pando_program());
    let mut open =
        Process::spawn(command.arg("daemon").args(mon_flags).stderr(fs::File::create(&log).unwrap())).unwrap();
    assert!(!open.wait(DEADLINE).expect("a mon without a credential stops").success());
    assert!(fs::read_to_string(log).unwrap().contains("this cluster is secured"));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_cluster_is_secured_below_a_running_mount() {
    if !can_mount() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let up = Up::run(up_command(dir.path(), &["--mds", "1"]));
    let mons = up.mons.clone();
    let old = Mounted::at(&mons, "rw");
    let content = vec![7; 1 << 20];
    fs::write(old.dir.join("before"), &content).unwrap();
    stdout(&pando(&mons, &["user", "add", "anonymous", "--path", "/", "--rw"]));
    let mut forgotten = Command::new(crate::pando_program());
    let mut forgotten = Process::spawn(forgotten.args(["daemon", "mds", "--rank", "1", "--mons", &mons])).unwrap();
    forgotten.wait_for_line(DEADLINE, |line| line.contains("listens on").then_some(())).unwrap();
    assert_eq!(up.stop(), Some(0));

    let _up = Up::run(up_command(dir.path(), &["--secure", "--mds", "1"]));
    let keys = dir.path().join("credentials");
    let admin = |args: &[&str]| stdout(&with(&keys.join("admin.root.pem"), &mons, args));
    forgotten.wait(DEADLINE).expect("a rank without a credential stops");
    fs::write(old.dir.join("during"), &content).unwrap();
    fs::File::open(&old.dir).unwrap().sync_all().unwrap();
    assert!(admin(&["status"]).contains("all files are open"));
    is_refused(&pando(&mons, &["user", "add", "intruder"]), "anonymous has the role client");

    admin(&["user", "add", "ci", "--rw", "--dir", text(&keys)]);
    let new = Mounted::at(&mons, &format!("credential={}", text(&keys.join("ci.pem"))));
    admin(&["user", "revoke", "anonymous"]);
    assert!(!admin(&["status"]).contains("all files are open"));
    wait_until("the old mount fails", || fs::read(old.dir.join("before")).is_err());
    for name in ["before", "during"] {
        assert!(fs::read(new.dir.join(name)).unwrap() == content, "{name}");
    }

    // A mount fails while its credential is refused, and works again with a renewed one.
    let shown = objects(&stdout(&pando("", &["--json", "secure", "show", text(&keys.join("ci.pem"))])));
    admin(&["user", "revoke", "--serial", shown[0]["serial"].as_str().unwrap()]);
    wait_until("the new mount fails", || fs::read(new.dir.join("before")).is_err());
    stdout(&pando("", &["secure", "issue", "ci", "--dir", text(&keys)]));
    wait_until("the new mount works", || fs::read(new.dir.join("before")).is_ok_and(|found| found == content));
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn a_user_gets_and_loses_directories_and_mounts_one_with_root_squash() {
    let dir = tempfile::tempdir().unwrap();
    let up = Up::run(up_command(dir.path(), &["--secure"]));
    let keys = dir.path().join("credentials");
    let admin = |args: &[&str]| with(&keys.join("admin.root.pem"), &up.mons, args);
    let ci = |args: &[&str]| with(&keys.join("ci.pem"), &up.mons, args);
    let add = |args: &[&str]| admin(&[&["user", "add", "ci"], args].concat());
    is_refused(&add(&["--path", "/builds", "--rw"]), "does not exist: create it");
    stdout(&admin(&["mkdir", "-p", "/builds", "/shared/data"]));
    stdout(&add(&["--path", "/builds", "--rw"]));
    stdout(&add(&["--path", "/shared/data"]));
    is_refused(&add(&["--rw"]), "name the directory with --path");
    stdout(&ci(&["mkdir", "-p", "/builds"]));
    assert!(
        stdout(&add(&["--path", "/builds"]))
            .contains("It may use /builds (rw), /shared/data (ro), acting as any user.")
    );
    stdout(&ci(&["put", text(large_file().path()), "/builds/large"]));
    stdout(&ci(&["ls", "/shared/data"]));
    is_refused(&ci(&["ls", "/shared"]), "ci has no right outside of /builds, /shared/data");
    is_refused(&ci(&["mkdir", "/shared/data/new"]), "ci may only read in /shared/data");
    is_refused(&admin(&["rm", "-r", "/shared"]), "pando user withdraw ci");
    is_refused(&admin(&["user", "withdraw", "ci", "--path", "/shared"]), "no right of ci names this directory");
    stdout(&admin(&["user", "withdraw", "ci", "--path", "/shared/data"]));
    stdout(&admin(&["rm", "-r", "/shared"]));

    stdout(&add(&["--root-squash"]));
    let listed = objects(&stdout(&admin(&["--json", "user", "ls"]))).remove(0);
    assert_eq!((&listed["acts_as"], &listed["rights"][0]["path"]), (&"any user but root".into(), &"/builds".into()));
    if can_mount() {
        stdout(&admin(&["chmod", "777", "/builds"]));
        let mount = Mounted::of(
            &format!("{}:/builds", up.mons),
            &format!("allow_other,credential={}", text(&keys.join("ci.pem"))),
        );
        fs::copy(mount.dir.join("large"), mount.dir.join("copy")).unwrap();
        assert_eq!(std::os::unix::fs::MetadataExt::uid(&fs::metadata(mount.dir.join("copy")).unwrap()), 65534);
        // The searches and listings of other users must not run as the squashed root.
        let mut private = Command::new("sh");
        private.args(["-c", "umask 077 && mkdir own && echo text >own/file && ls own"]).current_dir(&mount.dir);
        assert_eq!(stdout(&std::os::unix::process::CommandExt::uid(&mut private, 1000).output().unwrap()), "file\n");
        for outcome in [
            fs::OpenOptions::new().append(true).open(mount.dir.join("large")).map(drop),
            fs::read(mount.dir.join("own/file")).map(drop),
            fs::read_dir(mount.dir.join("own")).map(drop),
        ] {
            assert_eq!(outcome.unwrap_err().kind(), std::io::ErrorKind::PermissionDenied);
        }
        fs::File::open(&mount.dir).unwrap().sync_all().unwrap();
        assert!(stdout(&add(&["--no-squash"])).contains("Its sessions were closed"));
        wait_until("the mount has a new session", || fs::read(mount.dir.join("own/file")).is_ok());
    }
}

#[test]
fn grpcurl_takes_a_credential() {
    if !pando_test_support::has_program("grpcurl") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let up = Up::run(up_command(dir.path(), &["--secure"]));
    let admin = dir.path().join("credentials/admin.root.pem");
    let grpcurl = |flags: &[&str], call: &str| {
        Command::new("grpcurl").args(flags).args([up.mons.as_str(), call]).output().unwrap()
    };
    let flags = ["-cacert", text(&admin), "-cert", text(&admin), "-key", text(&admin), "-authority", "pando.internal"];
    assert!(stdout(&grpcurl(&flags, "list")).contains("pando.mon.v1.AdminService"));
    assert!(stdout(&grpcurl(&flags, "pando.mon.v1.AdminService/GetStatus")).contains("\"osdsUp\": 1"));
    is_refused(&grpcurl(&["-plaintext"], "list"), "this cluster needs a credential");
}

#[test]
fn an_own_intermediate_authority_works_and_its_root_is_not_trusted() {
    if !pando_test_support::has_program("openssl") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let script = include_str!("security/an_own_intermediate_authority_works_and_its_root_is_not_trusted.sh");
    stdout(&Command::new("bash").args(["-eo", "pipefail", "-c", script]).current_dir(dir.path()).output().unwrap());
    let data = dir.path().join("mon");
    let flags = ["mon", "--listen", "127.0.0.1:0", "--data-dir", text(&data)];
    stdout(&pando("", &[&["daemon"], &flags[..], &["--bootstrap"]].concat()));
    let (_mon, mons) = daemon(&flags, &dir.path().join("mon.1.pem"));
    stdout(&with(&dir.path().join("admin.inside.pem"), &mons, &["user", "ls"]));
    is_refused(&with(&dir.path().join("admin.outside.pem"), &mons, &["user", "ls"]), "not signed by an authority");
}

#[test]
fn r173_a_port_beyond_loopback_needs_a_credential_or_a_trusted_network() {
    run_script(include_str!("security/r173_a_port_beyond_loopback_needs_a_credential_or_a_trusted_network.sh"));
}
