//! The result of an experiment for people: tables for a terminal, and the same with charts as a web page. The page is one
//! file, and needs neither a network nor scripts.

use std::fmt::Write as _;
use std::path::Path;

use crate::output;

/// Style sheet with a light and a dark version, and a plain one for paper.
const STYLE: &str = "\
:root{color-scheme:light dark;--ink:#1c2430;--soft:#556070;--line:#dde2e8;--page:#fff;--bad:#b3261e}\
@media screen and (prefers-color-scheme:dark){:root{--ink:#e4e8ee;--soft:#a3adba;--line:#39424e;--page:#14181e;--bad:#ff8a80}}\
body{font:15px/1.45 system-ui,sans-serif;margin:2rem auto;max-width:64rem;padding:0 1rem;color:var(--ink);background:var(--page)}\
h1{font-size:1.4rem;line-height:1.25}h2{font-size:1.15rem;margin:2rem 0 .5rem}p{max-width:46rem}\
summary{color:var(--soft);cursor:pointer}div.wide{overflow-x:auto}table{border-collapse:collapse;margin:.5rem 0 1rem}\
th,td{padding:.2rem .7rem;text-align:left;vertical-align:top;border-bottom:1px solid var(--line);font-variant-numeric:tabular-nums}\
th{color:var(--soft);font-weight:600}.n{text-align:right}p.bad{color:var(--bad);font-weight:600}\
svg{display:block;width:100%;height:auto;margin:.5rem 0 1rem}svg text{fill:var(--soft)}\
.pictures{display:grid;grid-template-columns:repeat(auto-fit,minmax(min(24rem,100%),1fr));gap:0 1.5rem}\
@media print{body{max-width:none}svg,tr{break-inside:avoid}}";

/// Page that is being written.
pub struct Page {
    body: String,
    title: String,
    /// The lines and tables, for a terminal.
    plain: String,
}

/// Escapes text for HTML.
pub fn escaped(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        match c {
            '&' => out.push_str("&amp;"),
            '<' => out.push_str("&lt;"),
            '>' => out.push_str("&gt;"),
            '"' => out.push_str("&quot;"),
            '\'' => out.push_str("&#39;"),
            c if c.is_control() => out.push(' '),
            c => out.push(c),
        }
    }
    out
}

impl Page {
    /// Creates a page with a title.
    pub fn new(title: &str) -> Self {
        Self { body: String::new(), title: title.to_owned(), plain: String::new() }
    }

    /// Adds a heading.
    pub fn heading(&mut self, text: &str) -> &mut Self {
        let _ = writeln!(self.body, "<h2>{}</h2>", escaped(text));
        self
    }

    /// Adds a paragraph.
    pub fn text(&mut self, text: &str) -> &mut Self {
        let _ = writeln!(self.body, "<p>{}</p>", escaped(text));
        self
    }

    /// Adds a paragraph that a terminal shows too.
    pub fn line(&mut self, text: &str) -> &mut Self {
        let _ = writeln!(self.plain, "{text}");
        self.text(text)
    }

    /// Returns the form for a terminal: the lines and the tables that have a head.
    pub fn plain(&self) -> &str {
        &self.plain
    }

    /// Adds a paragraph about an error.
    pub fn bad(&mut self, text: &str) -> &mut Self {
        let _ = writeln!(self.body, "<p class=\"bad\">{}</p>", escaped(text));
        self
    }

    /// Adds a table. The head may be empty. Cells are plain text; columns of numbers are right-aligned.
    pub fn table(&mut self, head: &[&str], rows: &[Vec<String>]) -> &mut Self {
        let numeric = |column: usize| {
            let mut cells = rows.iter().filter_map(|row| row.get(column)).map(String::as_str);
            cells.all(|cell| cell == "-" || cell.starts_with(|c: char| c.is_ascii_digit()))
        };
        let cells = |tag: &str, cells: &mut dyn Iterator<Item = &str>| {
            let class = |column| if numeric(column) { " class=\"n\"" } else { "" };
            let cell = |(column, cell)| format!("<{tag}{}>{}</{tag}>", class(column), escaped(cell));
            cells.enumerate().map(cell).collect::<String>()
        };
        self.body.push_str("<div class=\"wide\"><table>");
        if !head.is_empty() {
            self.plain += &text_table(head, rows);
            let _ = writeln!(self.body, "<thead><tr>{}</tr></thead>", cells("th", &mut head.iter().copied()));
        }
        self.body.push_str("<tbody>\n");
        for row in rows {
            let _ = writeln!(self.body, "<tr>{}</tr>", cells("td", &mut row.iter().map(String::as_str)));
        }
        self.body.push_str("</tbody></table></div>\n");
        self
    }

    /// Adds a [chart](super::chart).
    pub fn picture(&mut self, svg: &str) -> &mut Self {
        self.body.push_str(svg);
        self.body.push('\n');
        self
    }

    /// Adds pictures made by [`panel`](super::chart::panel), beside each other where there is room.
    pub fn pictures(&mut self, svgs: &[String]) -> &mut Self {
        let _ = writeln!(self.body, "<div class=\"pictures\">{}</div>", svgs.join("\n"));
        self
    }

    /// Adds another page, which is folded under a summary.
    pub fn details(&mut self, summary: &str, page: &Self) -> &mut Self {
        let _ = writeln!(self.body, "<details><summary>{}</summary>\n{}</details>", escaped(summary), page.body);
        self
    }

    /// Returns the whole page.
    pub fn text_of_file(&self) -> String {
        format!(
            "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\
             <meta name=\"viewport\" content=\"width=device-width\"><title>{0}</title><style>{STYLE}</style></head>\n\
             <body>\n<h1>{0}</h1>\n{1}</body></html>\n",
            escaped(&self.title),
            self.body
        )
    }

    /// Writes the file.
    pub fn write(&self, file: &Path) -> anyhow::Result<()> {
        output::write(file, &self.text_of_file())
    }
}

/// Formats a time with a suitable unit.
pub fn time_text(micros: f64) -> String {
    match micros {
        micros if micros < 999.5 => format!("{} µs", three_digits(micros)),
        micros if micros < 999_500.0 => format!("{} ms", three_digits(micros / 1e3)),
        micros => format!("{} s", three_digits(micros / 1e6)),
    }
}

/// Formats a number with three digits.
fn three_digits(value: f64) -> String {
    match value {
        value if value >= 99.95 => format!("{value:.0}"),
        value if value >= 9.995 => format!("{value:.1}"),
        value => format!("{value:.2}"),
    }
}

/// Formats right-aligned columns with a heading.
fn text_table(head: &[&str], rows: &[Vec<String>]) -> String {
    let width = |column: usize| {
        let cells = rows.iter().filter_map(|row| row.get(column)).map(|cell| cell.chars().count());
        cells.chain([head[column].chars().count()]).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..head.len()).map(width).collect();
    let line = |cells: &mut dyn Iterator<Item = &str>| {
        let padded: Vec<String> = cells.zip(&widths).map(|(cell, width)| format!("{cell:>width$}")).collect();
        padded.join("  ") + "\n"
    };
    let mut text = line(&mut head.iter().copied());
    for row in rows {
        text += &line(&mut row.iter().map(String::as_str));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_of_numbers_are_to_the_right() {
        let row = |cells: [&str; 3]| cells.map(str::to_owned).to_vec();
        let mut page = Page::new("");
        page.table(&["name", "n", "why"], &[row(["a", "1.5 s", "3 apples"]), row(["2", "-", "none"])]);
        let text = page.text_of_file();
        assert!(text.contains("<th>name</th><th class=\"n\">n</th><th>why</th>"), "{text}");
        assert!(text.contains("<td>2</td><td class=\"n\">-</td><td>none</td>"), "{text}");
        assert_eq!(page.plain(), "name      n       why\n   a  1.5 s  3 apples\n   2      -      none\n");
    }

    #[test]
    fn times_are_shown_in_their_unit() {
        let texts = [0.25, 512.0, 999.7, 8192.0, 131_072.0, 999_999.0, 3_500_000.0, 41_000_000.0].map(time_text);
        assert_eq!(texts, ["0.25 µs", "512 µs", "1.00 ms", "8.19 ms", "131 ms", "1.00 s", "3.50 s", "41.0 s"]);
    }
}
