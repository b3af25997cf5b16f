// SPDX-License-Identifier: Apache-2.0
//! Draws benchmark results as an SVG chart: for each row that has a reference, a bar for Larder's
//! median and one for the reference's. Rows have different units, so each has its own scale.

use std::{fs, path::Path};

use anyhow::{Context, Result};

use super::{
    json::machine,
    row::{Row, Spread},
    table::number,
};

// Lengths in pixels.
const WIDTH: usize = 720;
const MARGIN: usize = 20;
const BAR_LEFT: usize = 170;
const BAR_LENGTH_MAX: f64 = 460.0;
const BAR_HEIGHT: usize = 15;
const LINE_HEIGHT: usize = 20;
/// A title, two bars and a gap.
const ROW_HEIGHT: usize = 3 * LINE_HEIGHT + 14;

const LARDER_COLOUR: &str = "#1f6feb";
const REFERENCE_COLOUR: &str = "#9aa4af";

/// One side of a row.
struct Bar<'a> {
    name: &'a str,
    value: f64,
    colour: &'static str,
}

/// Writes the chart of `rows` to `path`, with a caption that names this machine's kind.
pub fn save(path: &Path, rows: &[Row]) -> Result<()> {
    let machine = machine();
    let model = machine.cpu_model.unwrap_or_else(|| "an unknown CPU".to_owned());
    let kernel = Vec::from_iter(machine.kernel.split('.').take(2)).join(".");
    let caption = format!("{} cores of {model}, Linux {kernel}", machine.cpus);
    fs::write(path, render(rows, &caption))
        .with_context(|| format!("cannot write {}", path.display()))
}

fn render(rows: &[Row], caption: &str) -> String {
    let mut lines = Vec::new();
    let mut top = MARGIN;
    for row in rows {
        let Some(bars) = bars_of(row) else { continue };
        let title = escaped(&format!("{}: {}", row.case, row.figure));
        let baseline = top + BAR_HEIGHT;
        lines.push(format!(
            r#"<text x="{MARGIN}" y="{baseline}" font-weight="bold">{title}</text>"#
        ));
        let longest = bars.iter().map(|bar| bar.value).fold(f64::MIN_POSITIVE, f64::max);
        for (index, bar) in bars.iter().enumerate() {
            lines.push(bar.render(top + (index + 1) * LINE_HEIGHT + 2, longest));
        }
        top += ROW_HEIGHT;
    }
    let baseline = top + BAR_HEIGHT;
    let height = baseline + MARGIN;
    let caption = escaped(caption);
    let body = lines.join("\n");
    format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}"
 viewBox="0 0 {WIDTH} {height}" font-family="sans-serif" font-size="14" fill="#1f2328">
<title>Larder and its references</title>
<rect width="{WIDTH}" height="{height}" rx="8" fill="white"/>
{body}
<text x="{MARGIN}" y="{baseline}" fill="#59636e">{caption}</text>
</svg>
"##
    )
}

/// Returns `None` if the row has no reference.
fn bars_of(row: &Row) -> Option<[Bar<'_>; 2]> {
    let name = row.reference_name.unwrap_or("reference");
    Some([
        Bar { name: "Larder", value: Spread::of(&row.larder)?.median, colour: LARDER_COLOUR },
        Bar { name, value: Spread::of(&row.reference)?.median, colour: REFERENCE_COLOUR },
    ])
}

impl Bar<'_> {
    /// Draws the bar on a scale on which the value `longest` has the full length.
    fn render(&self, top: usize, longest: f64) -> String {
        let length = (BAR_LENGTH_MAX * self.value / longest).max(1.0);
        let baseline = top + BAR_HEIGHT - 3;
        let value_left = BAR_LEFT as f64 + length + 6.0;
        let Self { colour, .. } = self;
        let name = escaped(self.name);
        let value = number(self.value);
        let size = format!(r#"width="{length:.0}" height="{BAR_HEIGHT}""#);
        [
            format!(r#"<text x="{MARGIN}" y="{baseline}">{name}</text>"#),
            format!(r#"<rect x="{BAR_LEFT}" y="{top}" {size} fill="{colour}"/>"#),
            format!(r#"<text x="{value_left:.0}" y="{baseline}">{value}</text>"#),
        ]
        .concat()
    }
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_are_proportional_to_the_medians_of_their_row() {
        let compared = Row {
            case: "files < 4 KiB".into(),
            figure: "seconds",
            larder: vec![1.0, 2.0, 9.0],
            reference: vec![8.0; 3],
            reference_name: Some("a local disk"),
            ..Row::default()
        };
        let alone = Row { case: "alone".into(), larder: vec![1.0], ..Row::default() };
        let chart = render(&[compared, alone], "two cores");
        for part in
            ["files &lt; 4 KiB: seconds", "a local disk", r#"width="115""#, r#"width="460""#]
        {
            assert!(chart.contains(part), "{part} in\n{chart}");
        }
        assert!(!chart.contains("alone"), "{chart}");
    }
}
