//! Transactions in one SQLite database with a rollback journal, from several mounts.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Context as _;

use crate::leftovers::Program;

/// The result of the writers.
pub struct Commits {
    /// The number of commits of each writer.
    pub counts: Vec<u64>,
    /// The time of the slowest commit.
    pub longest: Duration,
}

/// The shell of SQLite with an open database.
struct Shell {
    input: std::process::ChildStdin,
    output: BufReader<std::process::ChildStdout>,
    _program: Program,
}

impl Shell {
    fn open(database: &Path) -> anyhow::Result<Self> {
        let mut command = Command::new("sqlite3");
        command.args(["-bail", "-batch", "-cmd", ".timeout 60000"]).arg(database);
        let (program, input, output) =
            Program::start_with_pipes(&mut command).context("cannot run `sqlite3`: install the package sqlite3")?;
        Ok(Self { input, output: BufReader::new(output), _program: program })
    }

    /// Runs statements that print one line, and returns it.
    fn ask(&mut self, statements: &str) -> anyhow::Result<String> {
        writeln!(self.input, "{statements}")?;
        let mut line = String::new();
        anyhow::ensure!(self.output.read_line(&mut line)? > 0, "`{statements}` has failed");
        Ok(line.trim().to_owned())
    }
}

/// Lets one writer for each path insert rows, each in a transaction. All paths lead to the same new database.
pub fn run(paths: &[impl AsRef<Path> + Sync], duration: Duration) -> anyhow::Result<Commits> {
    let mut first = Shell::open(paths[0].as_ref())?;
    first.ask("CREATE TABLE log (content); SELECT 1;")?;
    let end = Instant::now() + duration;
    let write = |path: &Path| {
        let mut shell = Shell::open(path)?;
        let mut times = Vec::new();
        while Instant::now() < end {
            let began = Instant::now();
            shell.ask("INSERT INTO log VALUES (randomblob(200)); SELECT 1;")?;
            times.push(began.elapsed());
        }
        anyhow::Ok(times)
    };
    let times = std::thread::scope(|scope| {
        let writers: Vec<_> = paths.iter().map(|path| scope.spawn(|| write(path.as_ref()))).collect();
        let joined =
            writers.into_iter().map(|writer| writer.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
        joined.collect::<anyhow::Result<Vec<_>>>()
    })?;
    let counts: Vec<u64> = times.iter().map(|times| times.len() as u64).collect();
    let expected = counts.iter().sum::<u64>().to_string();
    anyhow::ensure!(first.ask("SELECT count(*) FROM log;")? == expected, "the database lacks some of {expected} rows");
    anyhow::ensure!(first.ask("PRAGMA integrity_check;")? == "ok", "the database is damaged");
    Ok(Commits { counts, longest: times.into_iter().flatten().max().unwrap_or_default() })
}
