//! `loadgen experiment all`: repeats four posts about Ceph, and puts their figures beside those of Pando.
//!
//! Most parts are other commands of loadgen. The page names each one, so that a reader can repeat it alone.

mod inline;
mod ranks;
mod store;
mod streams;

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Instant;

use anyhow::Context as _;
use clap::ValueEnum;
use pando_local_cluster::process::program;
use serde_json::json;

use crate::delay::FarNetwork;
use crate::leftovers::Scratch;
use crate::ranks::quota::Quotas;
use crate::report::page::Page;
use crate::report::{PhaseReport, Report, counted};

/// A post, by its year.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Post {
    /// Many streams.
    #[value(name = "2012")]
    Streams,
    /// Inline data.
    #[value(name = "2013")]
    Inline,
    /// The key-value store.
    #[value(name = "2014")]
    Store,
    /// Several metadata servers.
    #[value(name = "2016")]
    Ranks,
}

/// Options of the experiment.
#[derive(clap::Args)]
pub struct Options {
    /// The posts to repeat [default: all].
    #[arg(long, value_enum, value_name = "YEAR", value_delimiter = ',')]
    posts: Vec<Post>,
    /// Runs each part at a tiny size, to check the set-up. The figures mean nothing.
    #[arg(long)]
    smoke: bool,
    /// Writes the report as a self-contained web page.
    #[arg(long, value_name = "FILE", default_value = "experiments.html", value_parser = pando_grammar::path::parser())]
    pub(crate) html: PathBuf,
    /// Writes the report as JSON at the end of the run.
    #[arg(long, value_name = "FILE", value_parser = pando_grammar::path::parser())]
    pub(crate) json: Option<PathBuf>,
    /// Directory for the clusters' data, in subdirectories that are deleted afterwards [default: the system's temporary
    /// directory].
    #[arg(long, value_name = "DIR", value_parser = pando_grammar::path::parser())]
    data: Option<PathBuf>,
}

/// Runs a command line of loadgen in this process.
type Measure = fn(&[OsString]) -> anyhow::Result<(Report, Page)>;

/// The report while it is written.
struct Run<'o> {
    options: &'o Options,
    measure: Measure,
    report: Report,
    page: Page,
    /// The commands so far, with their reports.
    parts: Vec<serde_json::Value>,
    /// The commands of the present post, with their pages.
    details: Vec<(String, Page)>,
}

impl Run<'_> {
    /// Returns the size for a real run, or the one for `--smoke`.
    fn size<T>(&self, real: T, tiny: T) -> T {
        if self.options.smoke { tiny } else { real }
    }

    /// Begins the section of a post.
    fn ask(&mut self, heading: &str, question: &str) {
        self.page.heading(heading).line(question);
    }

    /// Runs another command of loadgen.
    fn part(&mut self, command: &str) -> anyhow::Result<Report> {
        let command = format!("loadgen {command}");
        pando_rpc::complain!("{command}");
        let mut words = Vec::from_iter(command.split(' ').map(OsString::from));
        words.extend(self.options.data.iter().flat_map(|dir| ["--data".into(), dir.into()]));
        let (report, page) = (self.measure)(&words).with_context(|| format!("`{command}` has failed"))?;
        self.report.add_counts(&report);
        self.parts.push(json!({"command": command, "report": report}));
        self.details.push((command, page));
        Ok(report)
    }
}

/// Fails at once if a later post would.
fn check_needs(posts: &[Post]) -> anyhow::Result<()> {
    if posts.contains(&Post::Inline) {
        program("pando")?;
        FarNetwork::start()?;
        std::fs::metadata("/dev/fuse").context("mounts need /dev/fuse")?;
    }
    if posts.contains(&Post::Ranks) {
        program("pando-mds")?;
        Quotas::find()?;
    }
    Ok(())
}

/// Repeats the posts, in the order of their years. If one fails, the others still run, and its error is the third value.
///
/// # Errors
/// A need is not met.
pub(crate) fn run(options: &Options, measure: Measure) -> anyhow::Result<(Report, Page, Option<anyhow::Error>)> {
    let is_chosen = |post: &Post| options.posts.is_empty() || options.posts.contains(post);
    let posts = Vec::from_iter(Post::value_variants().iter().copied().filter(is_chosen));
    Scratch::new(options.data.as_deref()).context("correct --data")?;
    check_needs(&posts).context("this machine cannot repeat all posts: correct that, or choose others with --posts")?;
    let report = Report::new("experiments", "pando".to_owned(), 1);
    let mut page = Page::new("Four Ceph experiments, repeated with Pando");
    let machine = &report.environment;
    page.text(&format!(
        "Pando {}, {} build. Clients and daemons share one machine with {}. The posts had other hardware, so compare \
         ratios and trends, not absolute figures.",
        machine.version,
        machine.build,
        counted(machine.cores, "core")
    ));
    if options.smoke {
        page.bad("This run has used --smoke, so its figures mean nothing.");
    }
    let mut run = Run { options, measure, report, page, parts: Vec::new(), details: Vec::new() };
    let mut failure = None;
    for post in posts {
        let began = Instant::now();
        let outcome = match post {
            Post::Streams => streams::repeat(&mut run),
            Post::Inline => inline::repeat(&mut run),
            Post::Store => store::repeat(&mut run),
            Post::Ranks => ranks::repeat(&mut run),
        };
        if let Err(error) = outcome {
            run.page.bad(&format!("This part has failed: {error:#}"));
            failure.get_or_insert(error);
        }
        for (command, page) in run.details.drain(..) {
            run.page.details(&command, &page);
        }
        let year = post.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default();
        run.report.phases.push(PhaseReport::new(year, began.elapsed().as_secs_f64(), 1));
    }
    let Run { mut report, mut page, parts, .. } = run;
    if report.mismatches > 0 {
        page.bad(&format!("{} were wrong.", counted(report.mismatches, "result")));
    }
    report.sum_up();
    report.set("parts", parts);
    Ok((report, page, failure))
}

/// Returns a row of a table.
fn row<const N: usize>(cells: [&dyn std::fmt::Display; N]) -> Vec<String> {
    cells.map(ToString::to_string).into()
}
