//! The figures: the costs against the number of groups, and the goodput.

use std::error::Error;
use std::path::Path;

use plotters::prelude::*;

/// A title, and for two named sorts the measured value for each number of groups.
pub(crate) type Panel = (String, [(&'static str, Vec<(f64, f64)>); 2]);

/// Draws six panels. Both axes are logarithmic.
pub(crate) fn draw(path: &Path, panels: &[Panel]) -> Result<(), Box<dyn Error>> {
    let root = SVGBackend::new(path, (1140, 520)).into_drawing_area();
    root.fill(&WHITE)?;
    for (area, (title, lines)) in root.split_evenly((2, 3)).iter().zip(panels) {
        let largest = lines
            .iter()
            .flat_map(|it| &it.1)
            .map(|it| it.1)
            .fold(0.01, f64::max);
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
        for ((name, points), color) in lines.iter().zip([BLUE, RED]) {
            let line = LineSeries::new(points.clone(), color.filled()).point_size(3);
            let mark = move |at| Circle::new(at, 3, color.filled());
            chart.draw_series(line)?.label(*name).legend(mark);
        }
        let mut legend = chart.configure_series_labels();
        legend.position(SeriesLabelPosition::LowerRight).draw()?;
    }
    Ok(root.present()?)
}

/// The goodput of the hosts and of etcd, in per cent of the capacity.
pub(crate) struct Plot {
    title: &'static str,
    axis: &'static str,
    points: Vec<(f64, [f64; 2])>,
}

impl Plot {
    pub(crate) const fn new(title: &'static str, axis: &'static str) -> Self {
        Self {
            title,
            axis,
            points: Vec::new(),
        }
    }

    pub(crate) fn add(&mut self, at: f64, goodputs: [f64; 2]) {
        self.points.push((at, goodputs));
    }
}

pub(crate) fn draw_goodput(path: &Path, plots: &[Plot; 2]) -> Result<(), Box<dyn Error>> {
    let root = SVGBackend::new(path, (1000, 340)).into_drawing_area();
    root.fill(&WHITE)?;
    for (area, plot) in root.split_evenly((1, 2)).iter().zip(plots) {
        let end = plot.points.last().map_or(1.0, |&(at, _)| at);
        let mut chart = ChartBuilder::on(area)
            .caption(plot.title, ("sans-serif", 18))
            .margin(14)
            .x_label_area_size(40)
            .y_label_area_size(50)
            .build_cartesian_2d(0.0..end, 0.0..130.0)?;
        let (mut mesh, plain) = (chart.configure_mesh(), |value: &f64| format!("{value:.0}"));
        mesh.x_label_formatter(&plain)
            .y_label_formatter(&plain)
            .label_style(("sans-serif", 15));
        mesh.max_light_lines(0)
            .x_desc(plot.axis)
            .y_desc("goodput, in % of the capacity")
            .draw()?;
        for (side, (name, color)) in [("almadia", BLUE), ("etcd", RED)].into_iter().enumerate() {
            let line = LineSeries::new(
                plot.points.iter().map(|(at, it)| (*at, it[side])),
                color.filled(),
            )
            .point_size(2);
            chart
                .draw_series(line)?
                .label(name)
                .legend(move |at| Circle::new(at, 3, color.filled()));
        }
        chart
            .configure_series_labels()
            .label_font(("sans-serif", 15))
            .position(SeriesLabelPosition::UpperRight)
            .draw()?;
    }
    Ok(root.present()?)
}
