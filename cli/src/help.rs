//! The parts of `--help` that clap does not derive from `args.rs`: the groups of commands, and the examples.

use std::fmt::Write as _;

use clap::builder::{StyledStr, Styles};
use clap::{Command, CommandFactory as _};

use crate::args::Args;

/// The headings of `pando --help` with their commands, the everyday ones first.
const GROUPS: &[(&str, &str)] = &[
    ("Everyday commands", "up mount umount status health df run workspace"),
    ("Files, without a mount", "ls cat put get cp mv rm mkdir ln stat find du chmod chown xattr"),
    ("Snapshots, backups and quotas", "snapshot diff clone trash backup mirror quota expiry"),
    ("Mounts and gateways", "update-mount warm bench s3 csi"),
    ("Monitoring and repair", "top slow console cache fsck scrub"),
    ("Hosts", "init join token host leave"),
    ("Security", "secure user session"),
    ("Cluster administration", "daemon mon osd rank pool pg subtree balancer inline setting config"),
    ("Shell integration", "completion man"),
];

/// Each example is shown in the help of the command that it runs.
const EXAMPLES: &str = "\
pando up --mount /tmp/pando
pando up --demo
pando mount --background / /mnt/pando
pando mount -o ro,allow_other 10.0.0.1:7100:/datasets /mnt/datasets
pando umount /mnt/pando
pando status --mons 10.0.0.1,10.0.0.2,10.0.0.3
pando health || echo 'needs attention'
pando df --json
pando run /ci/base --at /src -- make test
pando run /ci/base --at /src --promote -- make
pando ls -l /projects
pando cat /projects/README.md
pando put report.pdf /docs
pando put -rp ./src /projects
pando get -r /projects/src .
pando cp /docs/report.pdf /docs/draft.pdf
pando mv /docs/draft.pdf /archive
pando rm -r /scratch/old
pando mkdir -p /projects/web/assets
pando ln -s releases/v2 /projects/current
pando stat /docs/report.pdf
pando find /logs --name '*.gz' --mtime +30
pando du -d 1 /home
pando chmod 750 /projects/web
pando chown 1000:1000 /home/dev
pando xattr set /docs/report.pdf user.state final
pando snapshot create /projects before-upgrade
pando snapshot schedule /projects --every 1h --keep 7d
pando snapshot rollback /projects before-upgrade
pando diff /projects before-upgrade
pando clone /projects/web /scratch/web --keep 2h
pando workspace open /ci/topic --fallback /ci/main --at /src
pando workspace exec /src -- make test
pando workspace close /src --promote --skip-if-changed
pando trash on /home --keep 7d
pando trash ls /home/dev
pando trash restore /home/dev/src
pando backup /home -- restic backup -x ..
pando mirror run /home pando://b1,b2,b3/home --every 1m
pando mirror status
pando quota set /home/dev --bytes 500G --files 5M
pando expiry set /ci/cache --age 7d --size 400G
pando expiry set /scratch --age 30d --dry-run
pando update-mount /mnt/pando -o cache_bytes=1G
pando warm /mnt/pando/datasets/train
pando bench /mnt/pando --seconds 30
pando s3 key add ci --as-user 1000:1000 >>~/.aws/credentials
pando s3 serve /buckets --keys /etc/pando/s3
pando csi controller --socket /csi/csi.sock
pando top --interval 5s
pando slow --since 30m
pando console --credential admin.root.pem
pando cache mds.0
pando fsck
pando fsck --repair
pando fsck --repair --yes
pando scrub start --wait
pando init --disk /srv/a
pando join TOKEN --disk /srv/a
pando join TOKEN --client /srv/pando
pando token create --uses 2
pando token create --client ci --path /builds --rw
pando host ls
pando host drain node2
pando leave
pando secure init
pando user add ci --path /ci --rw
pando session ls
pando daemon osd --config /etc/pando/osd.toml
pando mon add 4 10.0.0.4:7100
pando osd ok-to-stop --host node2
pando osd drain osd.3
pando rank drain mds.1
pando pool replicas 3
pando pool grow
pando pg ls --pool metadata
pando subtree explain /projects/web
pando subtree split /projects
pando subtree move /projects mds.1
pando balancer log
pando inline set /thumbnails 256K
pando setting set compression on
pando config export >config.json
pando completion bash >~/.local/share/bash-completion/completions/pando
pando man ~/.local/share/man/man1";

/// Returns the command line of `pando` with its complete help.
pub fn command() -> Command {
    let command = Args::command().mut_subcommands(with_examples);
    let template = overview(&command);
    command.help_template(template)
}

fn with_examples(command: Command) -> Command {
    let header = *Styles::default().get_header();
    let mut text = format!("{header}Examples:{header:#}");
    for example in EXAMPLES.lines().filter(|example| example.split(' ').nth(1) == Some(command.get_name())) {
        let _ = write!(text, "\n  {example}");
    }
    command.after_help(text)
}

/// Returns the template of `pando --help`. clap itself can list commands only under a single heading.
fn overview(command: &Command) -> StyledStr {
    let header = command.get_styles().get_header();
    let literal = command.get_styles().get_literal();
    let width = command.get_subcommands().map(|inner| inner.get_name().len()).max().unwrap_or_default();
    let mut text = StyledStr::from("{about-with-newline}\n{usage-heading} {usage}\n");
    for (heading, names) in GROUPS {
        let _ = writeln!(text, "\n{header}{heading}:{header:#}");
        for name in names.split(' ') {
            let about = command.find_subcommand(name).and_then(Command::get_about).cloned().unwrap_or_default();
            let _ = writeln!(text, "  {literal}{name:width$}{literal:#}  {about}");
        }
    }
    let _ = write!(text, "\n{header}Options:{header:#}\n{{options}}\n\n");
    text.push_str("`pando help COMMAND` shows the options of a command, with examples.");
    text
}
