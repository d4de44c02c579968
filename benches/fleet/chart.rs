//! The chart of this benchmark: the rates under both kinds of load.

use std::path::Path;

use crate::common::charts::{Drawn, Panel, canvas};
use crate::contender::ContenderKind;
use crate::figures::{RATE, Series};

pub(crate) fn draw(folder: &Path, contenders: &[ContenderKind], all: &[Series]) -> Drawn {
    std::fs::create_dir_all(folder)?;
    let file = folder.join("fleet.svg");
    let names: Vec<String> = contenders.iter().map(|who| who.name().to_owned()).collect();
    let (root, left) = canvas(
        &file,
        "Grants per second among many clients (median of the rounds)",
        &names,
    )?;
    let panels = [("names that collide", false), ("clients on one name", true)];
    for (area, (x, one_name)) in left.split_evenly((1, 2)).iter().zip(panels) {
        let here = || all.iter().filter(|series| (series.load.names == 1) == one_name);
        let point = |series: &Series| {
            let load = series.load;
            let size = if one_name { load.clients } else { load.names };
            (size as f64, series.median(RATE))
        };
        let line = |&who| here().filter(|series| series.who == who).map(point).collect();
        Panel {
            x,
            y: "grants per second; more is better",
            top: 1.15 * here().map(|series| series.median(RATE)).fold(1.0, f64::max),
            lines: contenders.iter().map(line).collect(),
        }
        .draw(area)?;
    }
    Ok(root.present()?)
}
