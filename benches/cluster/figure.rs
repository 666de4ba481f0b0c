//! The figure of the costs against the number of groups.

use std::error::Error;
use std::path::Path;

use plotters::prelude::*;

/// A title, and the measured value for each number of groups.
pub(crate) type Panel = (String, Vec<(f64, f64)>);

/// Draws six panels. Both axes are logarithmic.
pub(crate) fn draw(path: &Path, panels: &[Panel]) -> Result<(), Box<dyn Error>> {
    let root = SVGBackend::new(path, (1140, 520)).into_drawing_area();
    root.fill(&WHITE)?;
    for (area, (title, points)) in root.split_evenly((2, 3)).iter().zip(panels) {
        let largest = points.iter().map(|it| it.1).fold(0.01, f64::max);
        let values = (largest / 300.0..largest * 3.0).log_scale();
        let mut chart = ChartBuilder::on(area)
            .caption(title, ("sans-serif", 16))
            .margin(14)
            .x_label_area_size(36)
            .y_label_area_size(44)
            .build_cartesian_2d((700.0..140_000.0).log_scale(), values)?;
        let mut mesh = chart.configure_mesh();
        let plain = |value: &f64| ((value * 1e4).round() / 1e4).to_string();
        mesh.x_label_formatter(&plain).y_label_formatter(&plain);
        mesh.max_light_lines(0).x_desc("groups").draw()?;
        chart.draw_series(LineSeries::new(points.clone(), BLUE.filled()).point_size(3))?;
    }
    Ok(root.present()?)
}
