//! Command lines, JSON keys and configuration files of release 0.6, on which scripts rely.

mod metrics;

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use pando_local_cluster::process::{Process, program};
use pando_test_support::wait::DEADLINE;
use serde_json::Value;

use crate::cli::{Up, failure, objects, pando, stdout, up_command};

fn data_lines(file: &str) -> impl Iterator<Item = &str> {
    file.lines().filter(|line| !line.starts_with('#'))
}

/// Adds the path of each key in a value, both alone and with its type: `mons[].id` and `mons[].id:number`.
fn collect_keys(value: &Value, path: &str, keys: &mut BTreeSet<String>) {
    let kind = match value {
        Value::Object(fields) => {
            for (key, field) in fields {
                collect_keys(field, format!("{path}.{key}").trim_start_matches('.'), keys);
            }
            "object"
        }
        Value::Array(items) => {
            for item in items {
                collect_keys(item, &format!("{path}[]"), keys);
            }
            "list"
        }
        Value::Null => "null",
        Value::Bool(_) => "bool",
        Value::Number(_) => "number",
        Value::String(_) => "string",
    };
    keys.extend([path.to_owned(), format!("{path}:{kind}")]);
}

fn missing_keys<'a>(expected: &'a str, values: &[Value]) -> Vec<&'a str> {
    let mut keys = BTreeSet::new();
    for value in values {
        collect_keys(value, "", &mut keys);
    }
    expected.split_whitespace().filter(|key| !keys.contains(*key)).collect()
}

fn command_in(dir: &Path, name: &str) -> Command {
    let mut command = Command::new(program(name).unwrap());
    command.current_dir(dir).env_remove("RUST_LOG");
    command
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn commands_of_0_6_keep_their_exit_codes_and_json_keys() {
    std::thread::scope(|scope| {
        for paragraph in include_str!("../../data/7d2f19a1/commands.txt").split("\n\n") {
            scope.spawn(|| check_commands(paragraph));
        }
    });
}

/// Returns true if `new` has all keys of `old`, with their values.
fn contains(new: &Value, old: &Value) -> bool {
    match (new, old) {
        (Value::Object(_), Value::Object(old)) => old.iter().all(|(key, value)| contains(&new[key], value)),
        (Value::Array(new), Value::Array(old)) => old.iter().all(|old| new.iter().any(|new| contains(new, old))),
        _ => new == old,
    }
}

#[test]
fn the_exported_configuration_of_5e152c7b_is_imported_whole() {
    check_import(include_str!("../../data/5e152c7b/config.json"), &[]);
}

#[test]
fn the_exported_configuration_of_40230585_is_imported_whole() {
    // An import locks only the snapshots that exist.
    let preparations = ["mkdir -p /tree/project/base", "snapshot create /tree/project/base v1"];
    check_import(include_str!("../../data/40230585/config.json"), &preparations);
}

#[test]
fn the_exported_configuration_of_7d2f19a1_is_imported_whole() {
    check_import(include_str!("../../data/7d2f19a1/config.json"), &[]);
}

/// Runs some commands in a new cluster, and imports a configuration. The next export has to contain all of it.
fn check_import(text: &str, preparations: &[&str]) {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("config.json");
    std::fs::write(&file, text).unwrap();
    let up = Up::run(up_command(&dir.path().join("data"), &["--secure"]));
    let admin = dir.path().join("data/credentials/admin.root.pem");
    let run = |args: &[&str]| stdout(&pando(&up.mons, &[&["--credential", admin.to_str().unwrap()], args].concat()));
    for command in preparations {
        run(&Vec::from_iter(command.split(' ')));
    }
    run(&["config", "import", file.to_str().unwrap()]);
    let exported = run(&["config", "export"]);
    assert!(contains(&serde_json::from_str(&exported).unwrap(), &serde_json::from_str(text).unwrap()), "{exported}");
}

/// Runs a paragraph of `commands.txt`. The first line starts the cluster.
fn check_commands(commands: &str) {
    let socket = TcpListener::bind("127.0.0.1:0").unwrap();
    let commands = commands.replace("ADDRESS", &socket.local_addr().unwrap().to_string());
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("local")).unwrap();
    std::fs::write(dir.path().join("local/file"), "text").unwrap();
    let lines = data_lines(&commands).filter(|line| cfg!(feature = "s3") || !line.starts_with("s3 "));
    let mut lines = lines.map(|line| <[&str; 3]>::try_from(Vec::from_iter(line.split('|'))).unwrap());

    let [up, _, up_keys] = lines.next().unwrap();
    let up = format!("{up} --json --mon-port 0 --osds 2 --replicas 1 --mds 2 --data data");
    let up = Process::spawn(command_in(dir.path(), "pando").args(up.split_whitespace())).unwrap();
    let addresses: Value = up.wait_for_line(DEADLINE, |line| serde_json::from_str(line).ok()).unwrap();
    let mon = addresses["mons"][0].as_str().unwrap().to_owned();
    let credential = addresses["credential"].as_str().map(str::to_owned);
    assert_eq!(missing_keys(up_keys, &[addresses]), [""; 0], "pando up");

    for [arguments, exit_code, keys] in lines {
        let mut command = command_in(dir.path(), "pando");
        command.env("PANDO_MONS", &mon).arg("--json").args(arguments.replace("MON", &mon).split_whitespace());
        if let Some(credential) = &credential {
            command.env("PANDO_CREDENTIAL", credential);
        }
        // Some keys appear only after a heartbeat or a round of the balancer.
        let start = Instant::now();
        loop {
            let output = command.output().unwrap();
            let (code, errors) = failure(&output);
            // A new cluster may need a moment to become healthy.
            if arguments.trim() == "health" && code == 1 && start.elapsed() < DEADLINE {
                std::thread::sleep(Duration::from_millis(200));
                continue;
            }
            assert_eq!(code.to_string(), exit_code.trim(), "pando {arguments}: {errors}");
            let missing = missing_keys(keys, &objects(&if code == 0 { stdout(&output) } else { errors }));
            if missing.is_empty() {
                break;
            }
            assert!(start.elapsed() < DEADLINE, "pando {arguments} lacks {missing:?}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}

/// Returns the options that have an entry in a help text. An entry begins like `  -r, --recursive` or `      --json`.
fn options_in_help(help: &str) -> BTreeSet<&str> {
    let entries = help.lines().filter(|line| line.starts_with("  -") || line.starts_with("      --"));
    let names = entries.flat_map(|line| line.split_whitespace().take_while(|word| word.starts_with('-')));
    names.map(|name| name.trim_end_matches(',')).collect()
}

/// An option without an entry in the help may be hidden or an alias, so the program gets it, followed by an unknown
/// option. That one stops the program before it does anything. An option that no longer exists would be named instead.
#[test]
#[ignore = "slow: .ci/run runs it"]
fn subcommands_and_options_of_0_6_still_exist() {
    let dir = tempfile::tempdir().unwrap();
    for line in data_lines(include_str!("../../data/7d2f19a1/options.txt")) {
        let (options, words): (Vec<&str>, Vec<&str>) = line.split(' ').partition(|word| word.starts_with('-'));
        let run = |options: &[&str]| -> Output {
            command_in(dir.path(), words[0]).args(&words[1..]).args(options).output().unwrap()
        };
        let help = stdout(&run(&["--help"]));
        let listed = options_in_help(&help);
        for option in options.into_iter().filter(|option| !listed.contains(option)) {
            let (_, message) = failure(&run(&[option, "--unknown"]));
            assert!(!message.contains(&format!("unexpected argument '{option}'")), "{words:?}: {message}");
        }
        let (_, message) = failure(&run(&["--unknown"]));
        assert!(message.contains("unexpected argument '--unknown'"), "{words:?}: {message}");
    }
}

#[test]
fn configuration_files_of_0_6_keep_their_keys() {
    let common = "listen = '127.0.0.1:0'\nadvertise = 'no address'\ncluster_id = '0123456789abcdef0123456789abcdef'\n\
                  credential = 'daemon.pem'\nhttp = '127.0.0.1:0'\nhttp_name = 'localhost'\nhttp_cert = 'web.pem'";
    let mon = "id = 1\ndata_dir = 'd'\npeers = { 1 = '127.0.0.1:1' }\nexpected_osds = 3\nreplicas = 3\n\
               metadata_pgs = 4\ndata_pgs = 4\nmetadata_store = 'osds'\ndata_store = 'osds'";
    let osd = "mons = ['127.0.0.1:1']\ndata_dir = 'd'\nengine = 'fjall'\nhost = 'h'\nweight = 1000\n\
               cache_bytes = 1048576\nfull_ratio_percent = 90\ndata_threads = 2\nholds = 'all'";
    let mds = "mons = ['127.0.0.1:1']\nrank = 0\ncache_bytes = 1048576";
    let texts = "mons = '127.0.0.1:1,127.0.0.1:2'\ncache_bytes = '64M'";
    for (daemon, settings) in [
        ("pando-mon", mon),
        ("pando-osd", osd),
        ("pando-osd", &format!("{texts}\nholds = 'metadata'")),
        ("pando-osd", &format!("{texts}\nholds = 'data'")),
        ("pando-mds", mds),
        ("pando-mds", texts),
    ] {
        check_configuration(daemon, &format!("{common}\n{settings}\n"));
    }
}

/// Checks that a daemon reads its whole file, and then refuses the value of `advertise`.
fn check_configuration(daemon: &str, text: &str) {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("config"), text).unwrap();
    let (code, message) = failure(&command_in(dir.path(), daemon).args(["--config", "config"]).output().unwrap());
    assert!(code == 2 && message.contains("--advertise: `no address` has no valid host"), "{daemon}: {message}");
}
