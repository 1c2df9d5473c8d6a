//! Charts as SVG, drawn by `plotters`. Their colours can be seen on light and on dark pages.

use std::path::Path;

use plotters::coord::Shift;
use plotters::prelude::*;

/// The attribute that an SVG file needs, and a picture within a page does not.
const NAMESPACE: &str = " xmlns=\"http://www.w3.org/2000/svg\"";
const WIDE: (u32, u32) = (900, 330);
const SMALL: (u32, u32) = (460, 280);
/// These colours can be distinguished with colour blindness (Okabe and Ito, "Color Universal Design").
const COLOURS: [RGBColor; 6] = [
    RGBColor(0x00, 0x72, 0xb2),
    RGBColor(0xd5, 0x5e, 0x00),
    RGBColor(0x00, 0x9e, 0x73),
    RGBColor(0xcc, 0x79, 0xa7),
    RGBColor(0xe6, 0x9f, 0x00),
    RGBColor(0x56, 0xb4, 0xe9),
];
const GREY: RGBColor = RGBColor(0x80, 0x86, 0x90);
/// The vertical axis ends at this multiple of the largest value, which leaves room for the legend.
const HEADROOM: f64 = 1.25;

type Canvas<'s> = DrawingArea<SVGBackend<'s>, Shift>;
type Drawn = Result<(), DrawingAreaErrorKind<std::io::Error>>;

/// A line through points.
pub struct Curve {
    /// Name in the legend.
    pub name: String,
    /// Points from left to right.
    pub points: Vec<(f64, f64)>,
}

/// Marked moment.
pub struct Mark {
    /// Time in seconds.
    pub at: f64,
    /// The reason is a failure, and not a request.
    pub failure: bool,
}

/// One value for each category.
pub struct Series {
    /// Name in the legend.
    pub name: String,
    /// `None` where there is no value.
    pub values: Vec<Option<f64>>,
}

/// The names of the axes of a chart.
#[derive(Clone, Copy)]
struct Axes<'a> {
    across: &'a str,
    unit: &'a str,
    /// The labels of the positions 0, 1, ... on the horizontal axis. Without any, the axis has numbers.
    categories: &'a [String],
    /// The values are logarithms to the base 10.
    is_logarithmic: bool,
}

impl Axes<'_> {
    fn x_label(&self, position: f64) -> String {
        if self.categories.is_empty() {
            return number_text(position);
        }
        whole_number(position).and_then(|at| self.categories.get(at as usize)).cloned().unwrap_or_default()
    }

    fn y_label(&self, value: f64) -> String {
        if !self.is_logarithmic {
            return number_text(value);
        }
        whole_number(value).map(|exponent| number_text(10f64.powf(exponent.into()))).unwrap_or_default()
    }
}

/// Returns the number at a tick, if it is whole and not negative. The positions of ticks have rounding errors.
fn whole_number(position: f64) -> Option<u32> {
    let number = position.round() as u32;
    ((position - f64::from(number)).abs() < 1e-6).then_some(number)
}

fn number_text(value: f64) -> String {
    match value {
        value if value >= 10_000_000.0 => format!("{}M", value / 1e6),
        value if value >= 10_000.0 => format!("{}k", value / 1e3),
        value => format!("{}", (value * 1e3).round() / 1e3),
    }
}

/// The things that a chart shows.
#[derive(Default)]
struct Content<'c> {
    curves: &'c [Curve],
    marks: &'c [Mark],
    /// The heights of columns at the positions 0, 1, ...
    columns: &'c [f64],
    /// The curves rise, so the legend is on the left.
    is_rising: bool,
}

fn draw(canvas: &Canvas<'_>, axes: Axes<'_>, content: &Content<'_>) -> Drawn {
    let points = || content.curves.iter().flat_map(|curve| &curve.points);
    let rightmost = points().map(|point| point.0).chain(content.marks.iter().map(|mark| mark.at)).fold(1.0, f64::max);
    let highest = points().map(|point| point.1).chain(content.columns.iter().copied()).fold(0.0, f64::max);
    let top = if highest > 0.0 && highest.is_finite() { highest * HEADROOM } else { 1.0 };
    // A logarithmic axis begins below 1, so that a count of 1 is visible too.
    let bottom = if axes.is_logarithmic { -0.3 } else { 0.0 };
    let across = if axes.categories.is_empty() { 0.0..rightmost } else { -0.5..axes.categories.len() as f64 - 0.5 };
    let font = ("sans-serif", 14).into_font().color(&GREY);
    let mut chart = ChartBuilder::on(canvas)
        .margin(12)
        .x_label_area_size(40)
        .y_label_area_size(60)
        .build_cartesian_2d(across, bottom..top)?;
    chart
        .configure_mesh()
        .disable_x_mesh()
        .max_light_lines(0)
        .bold_line_style(GREY.mix(0.25))
        .axis_style(GREY)
        .label_style(font.clone())
        .x_labels(12)
        .x_label_formatter(&|position| axes.x_label(*position))
        .y_label_formatter(&|value| axes.y_label(*value))
        .x_desc(axes.across)
        .y_desc(axes.unit)
        .draw()?;
    let column = |(at, height): (usize, &f64)| {
        Rectangle::new([(at as f64 - 0.45, bottom), (at as f64 + 0.45, height.max(bottom))], COLOURS[0].filled())
    };
    chart.draw_series(content.columns.iter().enumerate().map(column))?;
    let triangle =
        |mark: &Mark| TriangleMarker::new((mark.at, top), 5, if mark.failure { COLOURS[1] } else { GREY }.filled());
    chart.draw_series(content.marks.iter().map(triangle))?;
    for (curve, colour) in content.curves.iter().zip(COLOURS.iter().cycle()) {
        let pen = colour.stroke_width(2);
        let dots = if axes.categories.is_empty() { 0 } else { 3 };
        let line = chart.draw_series(LineSeries::new(curve.points.iter().copied(), pen).point_size(dots))?;
        line.label(&curve.name).legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], pen));
    }
    if !content.curves.is_empty() {
        let corner = if content.is_rising { SeriesLabelPosition::UpperLeft } else { SeriesLabelPosition::UpperRight };
        chart.configure_series_labels().position(corner).label_font(font).draw()?;
    }
    canvas.present()
}

fn render(size: (u32, u32), axes: Axes<'_>, content: &Content<'_>) -> String {
    let mut svg = String::new();
    draw(&SVGBackend::with_string(&mut svg, size).into_drawing_area(), axes, content).expect("a string takes any text");
    // A page shall name no address.
    svg.replacen(NAMESPACE, "", 1)
}

/// Writes a chart as a file of its own.
pub fn write(svg: &str, file: &Path) -> anyhow::Result<()> {
    crate::output::write(file, &svg.replacen("<svg", &format!("<svg{NAMESPACE}"), 1))
}

/// Returns a chart of curves over time with marked moments. `unit` is the name of the values.
pub fn curves(curves: &[Curve], marks: &[Mark], unit: &str) -> String {
    let axes = Axes { across: "time since the start, in seconds", unit, categories: &[], is_logarithmic: false };
    render(WIDE, axes, &Content { curves, marks, ..Content::default() })
}

/// Returns a chart of columns. `across` and `unit` are the names of the axes.
pub fn bars(columns: &[(String, f64)], across: &str, unit: &str, is_logarithmic: bool) -> String {
    let categories: Vec<String> = columns.iter().map(|(name, _)| name.clone()).collect();
    let columns: Vec<f64> =
        columns.iter().map(|(_, value)| if is_logarithmic { value.log10() } else { *value }).collect();
    let axes = Axes { across, unit, categories: &categories, is_logarithmic };
    render(WIDE, axes, &Content { columns: &columns, ..Content::default() })
}

fn curves_of(series: &[Series]) -> Vec<Curve> {
    let curve = |series: &Series| Curve {
        name: series.name.clone(),
        points: series.values.iter().enumerate().filter_map(|(at, value)| Some((at as f64, (*value)?))).collect(),
    };
    series.iter().map(curve).collect()
}

/// Returns a small chart of curves, with categories on the horizontal axis.
pub fn panel(unit: &str, across: &str, categories: &[String], series: &[Series]) -> String {
    let axes = Axes { across, unit, categories, is_logarithmic: false };
    render(SMALL, axes, &Content { curves: &curves_of(series), ..Content::default() })
}

/// Returns a wide chart of curves that rise from one category to the next.
pub fn rising(unit: &str, across: &str, categories: &[String], series: &[Series]) -> String {
    let axes = Axes { across, unit, categories, is_logarithmic: false };
    render(WIDE, axes, &Content { curves: &curves_of(series), is_rising: true, ..Content::default() })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chart_has_all_names_and_marks() {
        let curve = |number: usize| Curve { name: format!("<rank {number}>"), points: vec![(0.0, 5.0), (9.0, 123.0)] };
        let marks = [2.0, 4.0].map(|at| Mark { at, failure: false });
        let svg = curves(&(0..9).map(curve).collect::<Vec<_>>(), &marks, "operations/s");
        assert_eq!((svg.matches("&lt;rank ").count(), svg.matches("<polygon").count()), (9, 2));
        assert!(svg.contains("operations/s") && !svg.contains("http"), "{svg}");
    }

    #[test]
    fn charts_without_values_are_empty_frames() {
        let zero = [("none".to_owned(), 0.0)];
        let gap = [Series { name: "gap".to_owned(), values: vec![None] }];
        for svg in [
            curves(&[], &[], ""),
            bars(&[], "", "", false),
            bars(&zero, "", "", true),
            panel("", "", &["a".to_owned()], &gap),
        ] {
            assert!(svg.contains("</svg>") && !svg.contains("NaN"), "{svg}");
        }
    }

    #[test]
    fn a_logarithmic_axis_shows_the_counts() {
        let svg = bars(&[("few".to_owned(), 1.0), ("many".to_owned(), 999.0)], "latency", "operations", true);
        assert!(["few", "many", "1000"].iter().all(|label| svg.lines().any(|line| line == *label)), "{svg}");
    }
}
