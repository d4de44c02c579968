//! No label of a picture is cut off at the edge of its canvas.

use std::fs;

use roxmltree::{Document, Node};

use crate::documents::files;
use crate::root;

// The viewer chooses the font, so these are estimates for a wide sans-serif, as shares of the font's size.
const MEAN_CHARACTER_WIDTH: f64 = 0.55;
const SPACE_WIDTH: f64 = 0.3;
const ASCENT: f64 = 0.76;
const DESCENT: f64 = 0.2;
const X_HEIGHT: f64 = 0.5;

/// Parses a list of exactly `N` numbers.
fn numbers<const N: usize>(list: &str) -> [f64; N] {
    let words = list.split([' ', ',']).filter(|word| !word.is_empty());
    let parsed: Vec<f64> = words.map(|word| word.parse().expect(list)).collect();
    parsed.try_into().expect(list)
}

fn number(text: &str) -> f64 {
    text.parse().expect(text)
}

/// Converts a length such as `0.5ex` to pixels.
fn pixels(length: &str, font_size: f64) -> f64 {
    if let Some(ems) = length.strip_suffix("em") {
        number(ems) * font_size
    } else if let Some(exes) = length.strip_suffix("ex") {
        number(exes) * X_HEIGHT * font_size
    } else {
        number(length)
    }
}

/// Applies `rotate(degrees, x, y)`, the only transform that the pictures use.
fn rotated((x, y): (f64, f64), transform: &str) -> (f64, f64) {
    let arguments = transform.strip_prefix("rotate(").expect(transform);
    let [degrees, pivot_x, pivot_y] = numbers::<3>(arguments.trim_end_matches(')'));
    let (sin, cos) = degrees.to_radians().sin_cos();
    let dx = x - pivot_x;
    let dy = y - pivot_y;
    (pivot_x + dx * cos - dy * sin, pivot_y + dx * sin + dy * cos)
}

fn text_of(label: Node<'_, '_>) -> String {
    assert!(
        label.first_element_child().is_none(),
        "only plain text can be measured: {label:?}"
    );
    label.text().unwrap_or_default().trim().to_owned()
}

/// Returns the corners of the box around a label, on the canvas.
fn corners(label: Node<'_, '_>) -> [(f64, f64); 4] {
    let inherited = |name: &'static str| label.ancestors().find_map(|node| node.attribute(name));
    let font_size = number(inherited("font-size").expect("a label needs a font-size"));
    let length = |name: &'static str| pixels(label.attribute(name).unwrap_or("0"), font_size);
    let width_of = |c: char| {
        if c == ' ' {
            SPACE_WIDTH
        } else {
            MEAN_CHARACTER_WIDTH
        }
    };
    let width = text_of(label).chars().map(width_of).sum::<f64>() * font_size;
    let before_anchor = match inherited("text-anchor") {
        Some("middle") => width / 2.0,
        Some("end") => width,
        _ => 0.0,
    };
    let left = length("x") + length("dx") - before_anchor;
    let right = left + width;
    let baseline = length("y") + length("dy");
    let top = baseline - ASCENT * font_size;
    let bottom = baseline + DESCENT * font_size;
    [(left, top), (right, top), (left, bottom), (right, bottom)].map(|corner| {
        let transforms = label.ancestors().filter_map(|node| node.attribute("transform"));
        transforms.fold(corner, rotated)
    })
}

fn cut_off_labels(svg: &str) -> Vec<String> {
    let document = Document::parse(svg).unwrap();
    let canvas = document.root_element().attribute("viewBox").unwrap();
    let [left, top, width, height] = numbers::<4>(canvas);
    let is_inside =
        |(x, y): (f64, f64)| (left..=left + width).contains(&x) && (top..=top + height).contains(&y);
    let labels = document
        .descendants()
        .filter(|node| node.tag_name().name() == "text");
    labels
        .filter(|label| !corners(*label).into_iter().all(is_inside))
        .map(text_of)
        .collect()
}

#[test]
fn labels_lie_within_the_canvas() {
    let pictures = files(&root().join("docs"), "svg");
    assert!(!pictures.is_empty());
    for picture in pictures {
        let cut_off = cut_off_labels(&fs::read_to_string(&picture).unwrap());
        assert!(cut_off.is_empty(), "{}: {cut_off:#?}", picture.display());
    }
}

#[test]
fn a_label_beyond_any_edge_is_found() {
    let sample = r#"<svg viewBox="0 0 100 100" font-size="10">
        <text x="95" y="50" text-anchor="end">fits</text>
        <text x="10" y="50" text-anchor="middle" transform="rotate(270, 10, 50)">fits upright</text>
        <text x="5" y="50" text-anchor="middle">left</text>
        <text x="95" y="50">right</text>
        <text x="50" y="10" transform="rotate(270, 50, 10)">top</text>
        <text x="50" y="95" dy="0.76em">bottom</text>
    </svg>"#;
    assert_eq!(cut_off_labels(sample), ["left", "right", "top", "bottom"]);
}
