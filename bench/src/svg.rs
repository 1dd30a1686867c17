//! Charts as SVG. The background is transparent, and every colour has a contrast of about 4:1 on
//! both white and black, because an image cannot know the theme of its page.

use std::fmt::Write as _;

use crate::page::number;

pub(crate) const BLUE: &str = "#2f7fdb";
pub(crate) const ORANGE: &str = "#c8650f";
pub(crate) const GREEN: &str = "#27905f";
pub(crate) const GREY: &str = "#757c85";
pub(crate) const WIDTH: f64 = 720.0;
/// Height of a line of text or a bar, with its spacing.
pub(crate) const ROW: f64 = 24.0;

/// A position, in pixels from the top left corner.
pub(crate) type Point = (f64, f64);
/// A bar's name, colour and value.
pub(crate) type Bar = (&'static str, &'static str, Option<f64>);

/// A drawing in progress. Texts are not escaped.
#[derive(Default)]
pub(crate) struct Svg {
    elements: String,
    height: f64,
}

impl Svg {
    /// `anchor` is `start`, `middle` or `end`.
    pub(crate) fn text(&mut self, (x, y): Point, anchor: &str, colour: &str, text: &str) {
        self.height = self.height.max(y + ROW / 2.0);
        let _ = writeln!(
            self.elements,
            r#"<text x="{x:.0}" y="{y:.0}" dy="4" text-anchor="{anchor}" fill="{colour}">{text}</text>"#
        );
    }

    pub(crate) fn heading(&mut self, at: Point, text: &str) {
        self.elements.push_str(r#"<g font-weight="bold">"#);
        self.text(at, "start", GREY, text);
        self.elements.push_str("</g>");
    }

    pub(crate) fn line(&mut self, (x1, y1): Point, (x2, y2): Point, colour: &str, width: f64) {
        let _ = writeln!(
            self.elements,
            r#"<path d="M{x1:.1} {y1:.1}L{x2:.1} {y2:.1}" stroke="{colour}" stroke-width="{width}"/>"#
        );
    }

    pub(crate) fn polyline(&mut self, points: impl Iterator<Item = Point>, colour: &str) {
        let points: Vec<String> = points.map(|(x, y)| format!("{x:.1},{y:.1}")).collect();
        let _ = writeln!(
            self.elements,
            r#"<polyline points="{}" fill="none" stroke="{colour}" stroke-width="2"/>"#,
            points.join(" ")
        );
    }

    pub(crate) fn dot(&mut self, (x, y): Point, colour: &str) {
        let _ =
            writeln!(self.elements, r#"<circle cx="{x:.1}" cy="{y:.1}" r="3.5" fill="{colour}"/>"#);
    }

    /// Draws bars below `at`, in half of the width. A bar of the value `full` takes all the room.
    pub(crate) fn bars(&mut self, at: Point, bars: &[Bar], full: f64) {
        let (x, mut y) = (at.0 + 155.0, at.1);
        for &(name, colour, value) in bars {
            let Some(value) = value else { continue };
            y += ROW;
            let end = x + 135.0 * value / full.max(f64::MIN_POSITIVE);
            self.text((x - 8.0, y), "end", GREY, name);
            self.line((x, y), (end, y), colour, 15.0);
            self.text((end + 6.0, y), "start", GREY, &number(value));
        }
    }

    pub(crate) fn finish(self, title: &str) -> String {
        let Self { elements, height } = self;
        format!(
            r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}"
 role="img" font-family="sans-serif" font-size="13">
<title>{title}</title>
{elements}</svg>
"#
        )
    }
}
