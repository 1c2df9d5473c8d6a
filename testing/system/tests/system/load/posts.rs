//! `loadgen experiment all`.

use loadgen::report::Report;

use crate::load::ranks::loadgen;

#[test]
#[ignore = "slow: .ci/run runs it"]
fn each_post_gets_its_question_both_figures_and_a_chart() {
    if !crate::cli::can_mount() {
        return;
    }
    let _cgroups = crate::load::interrupted::lock_cgroups();
    let dir = tempfile::tempdir().unwrap();
    let words = "experiment all --smoke --data . --json report.json";
    let mut output = loadgen(words, dir.path());
    // A container may have no cgroup that it can write.
    let has_cgroups = !String::from_utf8_lossy(&output.stderr).contains("--rank-cpu needs a cgroup directory");
    if !has_cgroups {
        output = loadgen(&format!("{words} --posts 2012,2013,2014"), dir.path());
    }
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let page = std::fs::read_to_string(dir.path().join("experiments.html")).unwrap();
    let expected =
        [("2012", "2 on one disk"), ("2013", "mount, 1 ms away"), ("2014", "Pando, file"), ("2016", "no cache")];
    let posts = 3 + usize::from(has_cgroups);
    for (year, of_pando) in &expected[..posts] {
        let section = page.split(&format!("<h2>{year}")).nth(1).unwrap().split("<details>").next().unwrap();
        for part in ["?</p>", "Ceph", of_pando, "<svg"] {
            assert!(section.contains(part), "{year} lacks `{part}`");
        }
    }
    let report = Report::read(&dir.path().join("report.json")).unwrap();
    assert_eq!((report.mismatches, report.extra["parts"].as_array().unwrap().len()), (0, posts));
    assert_eq!(report.extra["inline_rows"].as_array().unwrap().len(), 12);
}
