//! Draws the benchmark results as an SVG chart: latency by percentile, alone and under load, and throughput.
//!
//! A latency's x axis counts nines: 90 %, 99 % and 99.9 % are equally far apart. On a linear axis, the tail latencies, which
//! matter most, would be squeezed against the right edge.

use std::fmt::Display;
use std::fs::Permissions;
use std::io::Write;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use plotters::coord::Shift;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};
use tempfile::NamedTempFile;

use super::Results;
use super::tally::Latencies;
use super::text::{format_rate, title};
use crate::exit::Failure;

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;
type Drawn = Result<(), DrawingAreaErrorKind<std::io::Error>>;

const SIZE: (u32, u32) = (1_200, 900);
const LABEL_FONT: (&str, u32) = ("sans-serif", 15);
const CAPTION_FONT: (&str, u32) = ("sans-serif", 19);
/// The x axis ends at five nines (99.999 %) at most.
const MAX_NINES: f64 = 5.0;

/// The chart's output file. The SVG is written to a temporary file and then renamed to `path`, so that a failed run
/// leaves an existing chart intact.
#[derive(Debug)]
pub(crate) struct Chart {
    file: NamedTempFile,
    path: PathBuf,
}

impl Chart {
    pub(crate) fn open(path: &Path) -> Result<Chart, Failure> {
        let extension = path.extension().unwrap_or_default();
        if !extension.eq_ignore_ascii_case("svg") {
            return Err(invalid_path(
                &"the chart is an SVG, so its name has to end in .svg",
            ));
        }
        let folder = path.parent().filter(|folder| !folder.as_os_str().is_empty());
        let file = tempfile::Builder::new()
            // Use the permissions of an ordinary new file (the umask still applies), not the private default of 0o600.
            .permissions(Permissions::from_mode(0o666))
            .tempfile_in(folder.unwrap_or(Path::new(".")))
            // The error's own text would quote the path.
            .map_err(|error| invalid_path(&error.kind()))?;
        Ok(Chart {
            file,
            path: path.to_owned(),
        })
    }

    pub(crate) fn draw(mut self, results: &Results) -> Result<(), Failure> {
        let mut svg = String::new();
        draw(&mut svg, results).map_err(|error| draw_failure(&error))?;
        let written = self.file.write_all(svg.as_bytes());
        written.map_err(|error| draw_failure(&error))?;
        let placed = self.file.persist(self.path);
        placed.map(drop).map_err(|error| draw_failure(&error))
    }
}

fn invalid_path(reason: &dyn Display) -> Failure {
    Failure::usage(format!("cannot write the file of --chart: {reason}"))
}

fn draw_failure(error: &dyn Display) -> Failure {
    Failure::system("draw the chart", error)
}

fn draw(svg: &mut String, results: &Results) -> Drawn {
    let area = SVGBackend::with_string(svg, SIZE).into_drawing_area();
    area.fill(&WHITE)?;
    let heading = format!("quorlock bench: {}", title(results));
    let panels = area
        .margin(12, 0, 0, 0)
        .titled(&heading, ("sans-serif", 22))?
        .split_evenly((2, 2));
    let (mut acquires, mut releases) = (Vec::new(), Vec::new());
    for load in &results.loads {
        let name = load.name();
        if load.is_contended {
            releases.push(("handover: released to next grant".to_owned(), &load.gap));
        } else {
            acquires.push((format!("{name}: acquire"), &load.acquire));
            releases.push((format!("{name}: release"), &load.release));
        }
    }
    let round_trips = results
        .nodes
        .iter()
        .map(|node| (node.name.to_string(), &node.unfenced));
    draw_throughput(&panels[0], results)?;
    draw_latencies(&panels[1], "Round trip to each node", round_trips.collect())?;
    draw_latencies(&panels[2], "Acquire", acquires)?;
    draw_latencies(&panels[3], "Release and handover", releases)?;
    area.present()
}

/// Draws one bar for each measurement, in the colour of its curves.
fn draw_throughput(area: &Area<'_>, results: &Results) -> Drawn {
    let loads = &results.loads;
    let highest = loads.iter().map(|load| load.per_second).fold(10.0, f64::max);
    // The right third stays free for the longest bar's label.
    let mut chart = ChartBuilder::on(area)
        .caption("Throughput", CAPTION_FONT)
        .margin(16)
        .margin_left(88)
        .margin_right(40)
        .x_label_area_size(46)
        .build_cartesian_2d(0.0..highest * 1.5, 0.0..loads.len().max(1) as f64)?;
    chart
        .configure_mesh()
        .disable_mesh()
        .x_labels(6)
        .x_label_formatter(&|rate| format_rate(*rate))
        .x_desc("locks a second")
        .label_style(LABEL_FONT)
        .draw()?;
    let font = TextStyle::from(LABEL_FONT).pos(Pos::new(HPos::Left, VPos::Center));
    for (number, load) in loads.iter().enumerate() {
        let (rate, middle) = (load.per_second, (loads.len() - number) as f64 - 0.5);
        let corners = [(0.0, middle - 0.3), (rate, middle + 0.3)];
        let label = format!("{}: {}", load.name(), format_rate(rate));
        chart.draw_series([Rectangle::new(corners, Palette99::pick(number).filled())])?;
        chart.draw_series([Text::new(label, (rate + highest / 50.0, middle), &font)])?;
    }
    Ok(())
}

/// Draws one curve for each histogram, with its name in the legend.
fn draw_latencies(area: &Area<'_>, caption: &str, named: Vec<(String, &Latencies)>) -> Drawn {
    let curves: Vec<(String, Vec<(f64, f64)>)> = named
        .into_iter()
        .filter(|(_, latencies)| latencies.count() > 0)
        .map(|(name, latencies)| (name, curve(latencies)))
        .collect();
    let points = curves.iter().flat_map(|(_, points)| points);
    let min_ms = points.clone().map(|point| point.1).fold(f64::INFINITY, f64::min);
    let max_ms = points.clone().map(|point| point.1).fold(1e-3, f64::max);
    let nines = points.map(|point| point.0).fold(1.0, f64::max).ceil();
    // The y axis starts a factor of ten below the lowest point, to leave room for the legend in the lower right corner.
    let mut chart = ChartBuilder::on(area)
        .caption(caption, CAPTION_FONT)
        .margin(16)
        .margin_right(40)
        .x_label_area_size(46)
        .y_label_area_size(72)
        .build_cartesian_2d(0.0..nines, (min_ms.min(max_ms) / 10.0..max_ms * 2.0).log_scale())?;
    chart
        .configure_mesh()
        .max_light_lines(0)
        .x_labels(nines as usize + 1)
        .x_label_formatter(&|nines| format!("{} %", 100.0 * (1.0 - 10_f64.powf(-nines))))
        .x_desc("percentile")
        .y_desc("milliseconds")
        .label_style(LABEL_FONT)
        .draw()?;
    for (number, (name, points)) in curves.iter().enumerate() {
        let style = Palette99::pick(number).stroke_width(2);
        chart
            .draw_series(LineSeries::new(points.iter().copied(), style))?
            .label(name)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], style));
    }
    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::LowerRight)
        .background_style(WHITE.mix(0.8))
        .border_style(BLACK.mix(0.2))
        .label_font(LABEL_FONT)
        .draw()
}

/// Returns the points of a curve as (nines, milliseconds), where 1 nine is 90 % and 2 nines are 99 %. The sample count
/// limits the nines: 1,000 samples resolve only three.
fn curve(latencies: &Latencies) -> Vec<(f64, f64)> {
    let max_nines = (latencies.count() as f64).log10().min(MAX_NINES);
    latencies
        .quantiles()
        .map(|(quantile, took)| {
            (
                (-(1.0 - quantile).log10()).min(max_nines),
                took.as_secs_f64() * 1e3,
            )
        })
        .collect()
}
