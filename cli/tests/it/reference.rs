//! Generator of `docs/reference.md`, and the test that the page is current.
//!
//! The sources are the definitions of the arguments and settings, the paragraphs about JSON in the comments of the
//! modules, and the descriptors of the services.

use std::path::Path;

use clap::{Arg, Command};
use pando_cluster_map::settings::{self, Definition, Unit};
use pando_grammar::{duration, size};
use prost::Message as _;
use prost_types::FileDescriptorSet;

use crate::help::examples_of;

const INTRODUCTION: &str = "# Reference

`PANDO_UPDATE_REFERENCE=1 cargo test --workspace the_reference` generates this page from the code.

[Values](#values) · [Exit codes](#exit-codes) · [Variables](#variables) · [Settings](#settings) · [Commands](#commands) ·
[JSON](#json) · [gRPC](#grpc)

## Values

Flags, configuration files, settings and `loadgen` all accept these formats.

| kind | examples | notes |
|---|---|---|
| size | `4096`, `64K`, `1.5G`, `2Gi`, `64.0 KiB` | All units, even `KB`, are powers of 1024. A plain number uses the flag's default unit, usually bytes. |
| duration | `500ms`, `2s`, `1.5h`, `1h 30m`, `7d`, `6mo`, `1y` | A plain number uses the default unit of the flag or setting, usually seconds. `m` means minutes, and `M` is refused. A month is 30.44 days. |
| address | `10.0.0.1:7100`, `mon1`, `[::1]:7100` | A mon's default port is 7100. Separate several mons with commas. |
| path in the cluster | `/ml/data` | Starts at the cluster's root, even without a leading `/`, and [even inside a mount](mount.md#commands-inside-a-mount). |
| local path in a flag or file | `/srv/mon`, `~/mon` | `~` is your home directory. Write `./~/mon` for a directory with the name `~`. |

`--config` takes a TOML file whose keys are the daemon's flags, with `_` for `-`. `--bootstrap`, `--recover`,
`--accept-data-loss` and `--stop-with-stdin` are flags only. [by-hand.md](by-hand.md) has examples.

## Exit codes

| code | meaning |
|---|---|
| 0 | success |
| 1 | an operation failed |
| 2 | usage error |
| 3 | the cluster is unreachable |
| 129, 130, 143 | interrupted by SIGHUP, SIGINT or SIGTERM; `pando up` and the daemons instead shut down and exit with 0 |

## Variables

| variable | meaning |
|---|---|
| `PANDO_MONS` | mon addresses for commands, OSDs and ranks, unless a flag or configuration file sets them |
| `PANDO_CREDENTIAL` | the [credential](security.md) file for commands and daemons, unless a flag or configuration file sets it |
| `PANDO_TRUSTED_NETWORK` | `true` means [`--trusted-network`](security.md#run-without-credentials), unless a configuration file sets it |
| `PANDO_ROOT` | a directory that stands for `/` in the paths of [`pando init` and `join`](deploy.md#without-systemd) |
| `RUST_LOG` | what to [log](troubleshoot.md#logs) |
| `PG*`, `AWS_*` | access to [external stores](stores.md) |
";

fn cell(text: impl ToString) -> String {
    text.to_string().replace('|', "\\|").replace('\n', " ")
}

fn settings_section() -> String {
    let mut text =
        "\n## Settings\n\n`pando setting set NAME VALUE` changes them while the cluster runs.\n\n".to_owned();
    text += "| setting | in a new cluster | range | meaning |\n|---|---|---|---|\n";
    for setting in &settings::ALL {
        let show = |value| match setting.unit {
            Unit::Bytes => size::show(value),
            Unit::Millis => duration::show(std::time::Duration::from_millis(value)),
            Unit::Count => setting.text(value),
        };
        let Definition { name, min, max, help, words, .. } = setting;
        let range = if words.is_empty() { format!("{} to {}", show(*min), show(*max)) } else { words.join(", ") };
        text += &format!("| `{name}` | {} | {range} | {help} |\n", show(setting.initial()));
    }
    text
}

fn argument_row(argument: &Arg) -> String {
    let short = argument.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    let mut help = argument.get_long_help().or(argument.get_help()).map(cell).unwrap_or_default();
    if argument.get_action().takes_values() {
        let choices: Vec<_> = argument.get_possible_values().iter().map(|value| value.get_name().to_owned()).collect();
        if !choices.is_empty() {
            help += &format!(" [one of: {}]", choices.join(", "));
        }
        let defaults: Vec<_> = argument.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
        if !defaults.is_empty() {
            help += &format!(" [default: {}]", defaults.join(" "));
        }
    }
    format!("| `{short}{}` | {help} |\n", cell(argument))
}

fn command_sections(command: &Command, name: &str) -> String {
    let about = command.get_long_about().or(command.get_about()).map(ToString::to_string).unwrap_or_default();
    let mut text = format!("\n### {name}\n\n{}.\n", about.trim_end_matches('.'));
    let examples = examples_of(command);
    if !examples.is_empty() {
        text += &format!("\n```sh\n{}\n```\n", examples.join("\n"));
    }
    let is_shown = |argument: &&Arg| {
        let is_inherited = argument.is_global_set() && name.contains(' ');
        !argument.is_hide_set() && !is_inherited && argument.get_id() != "help"
    };
    let rows: String = command.get_arguments().filter(is_shown).map(argument_row).collect();
    if !rows.is_empty() {
        text += &format!("\n| argument | meaning |\n|---|---|\n{rows}");
    }
    for inner in command.get_subcommands().filter(|inner| inner.get_name() != "help") {
        text += &command_sections(inner, &format!("{name} {}", inner.get_name()));
    }
    text
}

fn json_section(sources: &Path) -> String {
    let mut text = "\n## JSON\n\nWith `--json`, each line is one object. Later versions keep the keys.\n\n".to_owned();
    let mut files: Vec<_> = sources.join("verbs").read_dir().unwrap().map(|entry| entry.unwrap().path()).collect();
    let folders: Vec<_> = files.iter().filter_map(|file| file.read_dir().ok()).collect();
    files.extend(folders.into_iter().flatten().map(|entry| entry.unwrap().path()));
    files.sort();
    let general = ["output.rs", "failure.rs", "snapshot_usage.rs"].map(|name| sources.join(name));
    for file in general.iter().chain(&files).filter(|file| file.is_file()) {
        let source = std::fs::read_to_string(file).unwrap();
        let comment: Vec<&str> = source.lines().map_while(|line| line.strip_prefix("//!")).map(str::trim).collect();
        let paragraphs = comment.split(|line| line.is_empty()).map(|lines| lines.join(" "));
        for paragraph in paragraphs.filter(|paragraph| paragraph.contains("JSON") && paragraph.contains('`')) {
            let name = file.file_stem().unwrap().display();
            let is_named = paragraph.contains("`pando ") || !file.parent().unwrap().ends_with("verbs");
            text += &if is_named { format!("- {paragraph}\n") } else { format!("- `pando {name}`. {paragraph}\n") };
        }
    }
    text
}

fn grpc_section() -> String {
    let mut text =
        "\n## gRPC\n\nEach daemon offers reflection and health checks. `grpcurl -plaintext HOST:PORT describe NAME` \
                    shows the fields of a method,\nand [grpcurl.md](grpcurl.md) has examples.\n\n"
            .to_owned();
    text += "| service | methods |\n|---|---|\n";
    for file in FileDescriptorSet::decode(pando_proto::FILE_DESCRIPTOR_SET).unwrap().file {
        for service in &file.service {
            let methods: Vec<&str> = service.method.iter().map(|method| method.name()).collect();
            text += &format!("| `{}.{}` | {} |\n", file.package(), service.name(), methods.join(", "));
        }
    }
    text
}

#[test]
fn the_reference_describes_this_program() {
    let crate_dir = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut command = pando::for_tests::command();
    command.build();
    let commands = format!("\n## Commands\n{}", command_sections(&command, "pando"));
    let json = json_section(&crate_dir.join("src"));
    let page = [INTRODUCTION, &settings_section(), &commands, &json, &grpc_section()].concat();
    let path = crate_dir.join("../docs/reference.md");
    if std::env::var_os("PANDO_UPDATE_REFERENCE").is_some() {
        std::fs::write(&path, &page).unwrap();
    }
    assert!(
        std::fs::read_to_string(path).unwrap() == page,
        "docs/reference.md is outdated: its first line says what to do"
    );
}
