//! Completed against offered locks a second, beside `rslock`.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use crate::arrivals::{completion_rate, offer};
use crate::client::Client;
use crate::common::Outcome;
use crate::common::charts::{Panel, canvas};
use crate::common::report::{Report, Row};
use crate::measurement::{Library, Measurement, Setting};

const LIBRARIES: [(Library, &str); 2] = [(Library::Quorlock, "quorlock"), (Library::Rslock, "rslock")];
/// The offered rates, as shares of quorlock's capacity.
const LOADS: [f64; 5] = [0.5, 1.0, 1.5, 2.0, 3.0];
/// A request timeout: no request times out in a queue before that.
const WARM_UP: Duration = Duration::from_secs(3);
const WINDOW: Duration = Duration::from_secs(3);

/// Returns the completed locks a second.
pub(crate) async fn measure(client: &Arc<Client>, setting: &Setting, rate: f64) -> Outcome<f64> {
    offer(client, rate, setting.time(WARM_UP)).await?;
    let samples = offer(client, rate, setting.time(WINDOW)).await?;
    Ok(completion_rate(&samples))
}

pub(crate) async fn add_table(setting: &Setting, charts: Option<&Path>, report: &mut Report) -> Outcome {
    let Some(capacity) = setting.capacity(report).await else {
        return Ok(());
    };
    let mut rows = Vec::new();
    let mut lines = vec![Vec::new(); LIBRARIES.len()];
    for load in LOADS {
        let rate = (load * capacity).ceil();
        let mut row = Row::new(format!("{load:.1}"));
        row.show("offered", "offered", rate, 0);
        for ((library, name), line) in LIBRARIES.into_iter().zip(&mut lines) {
            let completed = Measurement::Steady { library, rate }.run(setting, report).await;
            row.show(name, name, completed.unwrap_or(f64::NAN), 0);
            line.extend(completed.map(|completed| (rate, completed)));
        }
        rows.push(row);
    }
    report.table("completed locks a second", "x capacity", rows);
    match charts {
        Some(folder) => draw(&folder.join("overload.svg"), setting, lines),
        None => Ok(()),
    }
}

fn draw(file: &Path, setting: &Setting, lines: Vec<Vec<(f64, f64)>>) -> Outcome {
    let title = format!("One client under a steady load, {}", setting.name());
    let (root, area) = canvas(file, &title, &LIBRARIES.map(|(_, name)| name.to_owned()))?;
    let highest = lines
        .iter()
        .flatten()
        .map(|(_, completed)| *completed)
        .fold(1.0, f64::max);
    let panel = Panel {
        x: "offered locks a second (logarithmic)",
        y: "completed locks a second",
        top: 1.1 * highest,
        lines,
    };
    panel.draw(&area)?;
    Ok(root.present()?)
}
