//! The chart: the rate and the waiting time under the main contended loads, side by side.

use std::path::Path;

use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use crate::common::charts::{Area, COLOURS, Drawn, FONT, canvas};
use crate::common::network::Network::{Loopback, Regions, Zones};
use crate::common::report::number;
use crate::contender::ContenderKind;
use crate::figures::{Figure, P99, RATE, Series};
use crate::load::Load;

/// With the pixels from the left edge to the bars.
const PANELS: [(&str, Figure, i32); 2] = [
    ("grants a second; more is better", RATE, 220),
    ("wait in ms, 99th percentile; less is better", P99, 520),
];
const LONGEST_BAR: f64 = 230.0;
const BAR_HEIGHT: i32 = 20;
const LOAD_HEIGHT: i32 = 78;
const TOP: i32 = 42;
/// The canvas has room for this many loads. The page's table has all.
const LOADS: [Load; 5] = [
    Load::shared(Regions, 16, 2, 16),
    Load::shared(Regions, 16, 2, 512),
    Load::shared(Zones, 16, 2, 16),
    Load::shared(Zones, 16, 2, 512),
    Load::shared(Loopback, 16, 2, 64),
];

pub(crate) fn draw(folder: &Path, contenders: &[ContenderKind], all: &[Series]) -> Drawn {
    std::fs::create_dir_all(folder)?;
    let file = folder.join("fleet.svg");
    let names: Vec<String> = contenders.iter().map(|who| who.name().to_owned()).collect();
    let title = "Contended locks, by network and clients x tasks. Each group of bars has its own scale";
    let (root, area) = canvas(&file, title, &names)?;
    for (heading, _, left) in PANELS {
        write(&area, heading, (left, TOP - 18))?;
    }
    let is_measured = |load: &Load| all.iter().any(|series| series.load == *load);
    for (place, load) in (0..).zip(LOADS.into_iter().filter(is_measured)) {
        let top = TOP + place * LOAD_HEIGHT;
        write(&area, &load.to_string(), (15, top + 3 * BAR_HEIGHT / 2))?;
        for (_, figure, left) in PANELS {
            let value = |&who| Series::find(all, load, who).map_or(f64::NAN, |series| series.median(figure));
            bars(
                &area,
                &contenders.iter().map(value).collect::<Vec<_>>(),
                (left, top),
            )?;
        }
    }
    Ok(root.present()?)
}

/// Scales the bars to the longest, because the loads' figures lie a hundred times apart.
fn bars(area: &Area<'_>, values: &[f64], (left, top): (i32, i32)) -> Drawn {
    let most = values.iter().copied().fold(0.0, f64::max);
    for ((place, &value), colour) in (0..).zip(values).zip(COLOURS) {
        let (right, top) = (
            left + (LONGEST_BAR * value / most) as i32,
            top + place * BAR_HEIGHT,
        );
        area.draw(&Rectangle::new(
            [(left, top), (right, top + BAR_HEIGHT - 2)],
            colour.filled(),
        ))?;
        write(area, &number(value, 0), (right + 6, top + BAR_HEIGHT / 2))?;
    }
    Ok(())
}

fn write(area: &Area<'_>, text: &str, at: (i32, i32)) -> Drawn {
    let style = (FONT, 16)
        .into_text_style(area)
        .pos(Pos::new(HPos::Left, VPos::Center));
    Ok(area.draw(&Text::new(text, at, style))?)
}
