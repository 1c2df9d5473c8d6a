//! Ends of `loadgen torture`: the report of a failed check, and the state of the machine afterwards.

use std::path::{Path, PathBuf};
use std::process::Command;

use loadgen::report::Report;
use pando_local_cluster::process::Process;
use pando_test_support::wait::{DEADLINE, wait_until};
use rustix::process::Signal;

/// Running `loadgen torture`, with its data, its report and its standard error in a directory.
struct Torture {
    process: Process,
    dir: tempfile::TempDir,
}

impl Torture {
    /// Starts a run, and waits for its load. Returns `None` if this machine lacks something, and says so.
    fn start(options: &str) -> Option<Self> {
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new(crate::loadgen_program());
        command.args(["torture", "--minutes", "10", "--json", "report", "--data", "."]).args(options.split(' '));
        command.current_dir(dir.path()).stderr(std::fs::File::create(dir.path().join("stderr")).unwrap());
        let mut torture = Self { process: Process::spawn(&mut command).unwrap(), dir };
        if torture.wait_for_message("the load begins") {
            return Some(torture);
        }
        let message = torture.messages();
        assert!(message.contains("torture needs"), "{message}");
        pando_test_support::skip(format_args!("what torture needs: {}", message.trim()));
        None
    }

    fn messages(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("stderr")).unwrap()
    }

    /// Returns false if the run ends without printing the text.
    fn wait_for_message(&mut self, text: &str) -> bool {
        wait_until(text, || self.process.has_ended() || self.messages().contains(text));
        self.messages().contains(text)
    }

    /// Waits until no process works in the directory, and nothing is mounted there. Returns the directories in it.
    fn wait_for_cleanup(&self) -> Vec<PathBuf> {
        let dir = self.dir.path().canonicalize().unwrap();
        let works_there = |process: &Path| process.join("cwd").read_link().is_ok_and(|cwd| cwd == dir);
        wait_until("the end of all processes", || !entries(Path::new("/proc")).iter().any(|path| works_there(path)));
        let mounts = std::fs::read_to_string("/proc/mounts").unwrap();
        assert!(!mounts.contains(dir.to_str().unwrap()), "{mounts}");
        entries(&dir).into_iter().filter(|path| path.is_dir()).collect()
    }
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    std::fs::read_dir(dir).unwrap().flatten().map(|entry| entry.path()).collect()
}

/// A daemon keeps its lease for 2 s, so a paused one stalls calls for more than 1 s.
#[test]
#[ignore = "slow: .ci/soak runs it"]
fn a_stall_fails_the_run_and_only_the_logs_stay() {
    let Some(mut torture) = Torture::start("--faults pause --paces steady --stall-seconds 1") else { return };
    assert_eq!(torture.process.wait(DEADLINE).unwrap().code(), Some(1), "{}", torture.messages());
    let report = Report::read(&torture.dir.path().join("report")).unwrap();
    assert!(report.first_mismatches[0].got.starts_with("a stall of"), "{:?}", report.first_mismatches);
    let logs = PathBuf::from(report.extra["logs"].as_str().unwrap());
    assert!(logs.join("osd-4.log").is_file());
    assert!(std::fs::read_to_string(logs.join("torture.log")).unwrap().contains("a stall of"));
    assert_eq!(torture.wait_for_cleanup(), [logs]);
}

/// A process that writes to a frozen disk cannot end, so the end of all processes shows that the disk was thawed.
#[test]
#[ignore = "slow: .ci/soak runs it"]
fn a_signal_during_a_hang_leaves_no_process_and_no_mount() {
    for (signal, exit_code, left_directories) in [(Signal::INT, Some(130), 0), (Signal::KILL, None, 1)] {
        let Some(mut torture) = Torture::start("--faults disk-hang --paces steady --stall-seconds 600") else { return };
        assert!(torture.wait_for_message("disk-hang osd"), "{}", torture.messages());
        assert_eq!(torture.process.end_by(signal, DEADLINE).unwrap().code(), exit_code);
        assert_eq!(torture.wait_for_cleanup().len(), left_directories, "{signal:?}");
    }
}
