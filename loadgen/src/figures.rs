//! Named figures of an experiment whose rows have different units.

use serde::{Deserialize, Serialize};

use crate::report::Report;
use crate::report::page::Page;

/// One result.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Figure {
    name: String,
    value: f64,
    unit: String,
}

/// The results of an experiment, in the order of their measurement.
#[derive(Default)]
pub(crate) struct Figures(Vec<Figure>);

impl Figures {
    pub fn add(&mut self, name: impl Into<String>, value: f64, unit: &str) {
        self.0.push(Figure { name: name.into(), value, unit: unit.to_owned() });
    }

    /// Adds the figures to a report, and returns their table.
    pub fn publish(self, title: &str, report: &mut Report) -> anyhow::Result<Page> {
        let cells = |figure: &Figure| {
            let decimals = if figure.value < 100.0 { 2 } else { 0 };
            vec![figure.name.clone(), format!("{:.decimals$}", figure.value), figure.unit.clone()]
        };
        let mut page = Page::new(title);
        page.table(&["work", "result", "unit"], &self.0.iter().map(cells).collect::<Vec<_>>());
        report.set("figures", self.0);
        report.sum_up();
        Ok(page)
    }
}
