//! Command lines, JSON keys and configuration files of commit 2d855d9, on which scripts rely.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use pando_local_cluster::process::{Process, program};
use serde_json::Value;

use crate::cli::{LIMIT, failure, objects, stdout};

const COMMANDS: &str = include_str!("../../data/2d855d9/commands.txt");
const OPTIONS: &str = include_str!("../../data/2d855d9/options.txt");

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
fn commands_keep_their_exit_codes_and_json_keys() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir(dir.path().join("local")).unwrap();
    std::fs::write(dir.path().join("local/file"), "text").unwrap();
    let mut lines = data_lines(COMMANDS).map(|line| <[&str; 3]>::try_from(Vec::from_iter(line.split('|'))).unwrap());

    let up = "up --json --mon-port 0 --osds 2 --replicas 1 --mds 2 --data data";
    let up = Process::spawn(command_in(dir.path(), "pando").args(up.split(' '))).unwrap();
    let addresses: Value = up.wait_for_line(LIMIT, |line| serde_json::from_str(line).ok()).unwrap();
    let mon = addresses["mons"][0].as_str().unwrap().to_owned();
    assert_eq!(missing_keys(lines.next().unwrap()[2], &[addresses]), [""; 0], "pando up");

    for [arguments, exit_code, keys] in lines {
        let mut command = command_in(dir.path(), "pando");
        command.env("PANDO_MONS", &mon).arg("--json").args(arguments.split_whitespace());
        // Some keys appear only after a heartbeat or a round of the balancer.
        let start = Instant::now();
        loop {
            let output = command.output().unwrap();
            let (code, errors) = failure(&output);
            assert_eq!(code.to_string(), exit_code.trim(), "pando {arguments}: {errors}");
            let missing = missing_keys(keys, &objects(&if code == 0 { stdout(&output) } else { errors }));
            if missing.is_empty() {
                break;
            }
            assert!(start.elapsed() < LIMIT, "pando {arguments} lacks {missing:?}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}

/// The unknown option at the end stops each program before it does anything. An option that no longer exists would be
/// named instead.
#[test]
fn subcommands_and_options_still_exist() {
    let dir = tempfile::tempdir().unwrap();
    for line in data_lines(OPTIONS) {
        let (options, words): (Vec<&str>, Vec<&str>) = line.split(' ').partition(|word| word.starts_with('-'));
        let run = |options: &[&str]| -> Output {
            command_in(dir.path(), words[0]).args(&words[1..]).args(options).output().unwrap()
        };
        assert!(run(&["--help"]).status.success(), "{words:?}");
        for option in options {
            let (_, message) = failure(&run(&[option, "--unknown"]));
            assert!(!message.contains(&format!("unexpected argument '{option}'")), "{words:?}: {message}");
        }
        let (_, message) = failure(&run(&["--unknown"]));
        assert!(message.contains("unexpected argument '--unknown'"), "{words:?}: {message}");
    }
}

/// Each daemon reads its whole file, and then refuses the value of `advertise`.
#[test]
fn configuration_files_keep_their_keys() {
    let dir = tempfile::tempdir().unwrap();
    let common = "listen = '127.0.0.1:0'\nadvertise = 'no address'\ncluster_id = '0123456789abcdef0123456789abcdef'";
    let mon = "id = 1\ndata_dir = 'd'\npeers = { 1 = '127.0.0.1:1' }\nexpected_osds = 3\nreplicas = 3\n\
               metadata_pgs = 4\ndata_pgs = 4\nmetadata_store = 'osds'\ndata_store = 'osds'";
    let osd = "mons = ['127.0.0.1:1']\ndata_dir = 'd'\nengine = 'fjall'\nhost = 'h'\nweight = 1000\n\
               cache_bytes = 1048576\nfull_ratio_percent = 90";
    let mds = "mons = ['127.0.0.1:1']\nrank = 0\ncache_bytes = 1048576";
    for (daemon, settings) in [("pando-mon", mon), ("pando-osd", osd), ("pando-mds", mds)] {
        std::fs::write(dir.path().join("config"), format!("{common}\n{settings}\n")).unwrap();
        let (code, message) = failure(&command_in(dir.path(), daemon).args(["--config", "config"]).output().unwrap());
        assert!(code == 2 && message.contains("--advertise: `no address` has no valid host"), "{daemon}: {message}");
    }
}
