//! No name can spoil the text for Prometheus.

use metrics::{counter, describe_gauge, gauge, histogram, with_local_recorder};

use super::*;

fn text_after(record: impl FnOnce()) -> String {
    let metrics = Metrics::default();
    with_local_recorder(&metrics, record);
    metrics.to_string()
}

/// Returns the samples, without the buckets of histograms.
fn samples_after(record: impl FnOnce()) -> Vec<String> {
    let text = text_after(record);
    let is_sample = |line: &&str| !line.starts_with('#') && !line.contains("le=");
    text.lines().filter(is_sample).map(str::to_owned).collect()
}

#[test]
fn each_name_becomes_valid() {
    for (given, written) in [
        ("shop_orders", "shop_orders_total"),
        ("shop.orders", "shop_orders_total"),
        ("shop_orders_total", "shop_orders_total"),
        ("shop.orders.total", "shop_orders_total"),
        ("shop:größe\n{}", "shop:gr__e____total"),
        ("5xx", "_5xx_total"),
        ("", "__total"),
        ("_total", "_total_total"),
    ] {
        let samples = samples_after(|| counter!(given).increment(1));
        assert_eq!(samples, [format!("{written} 1")]);
    }
}

#[test]
fn labels_are_valid_distinct_and_escaped() {
    let samples = samples_after(|| {
        counter!("a", "x.y" => "\"\\\n", "x:y" => "2", "__name__" => "3", "" => "4").increment(1);
        histogram!("b", "le" => "5").record(1);
    });
    let expected = [
        r#"a_total{x_y="\"\\\n",x_y2="2",_name__="3",_="4"} 1"#,
        r#"b_sum{le2="5"} 1.0"#,
        r#"b_count{le2="5"} 1"#,
    ];
    assert_eq!(samples, expected);
}

#[test]
fn each_series_appears_once() {
    let samples = samples_after(|| {
        counter!("a.b").increment(1);
        counter!("a_b_total", "empty" => "").increment(2);
        counter!("a_b", "x" => "1", "y.z" => "2").increment(4);
        counter!("a-b", "y_z" => "2", "x" => "1").increment(8);
    });
    assert_eq!(samples, [r#"a_b_total{x="1",y_z="2"} 12"#, "a_b_total 3"]);
}

#[test]
fn metrics_of_different_types_share_no_name() {
    let samples = samples_after(|| {
        counter!("a").increment(1);
        histogram!("a").record(2);
        for name in ["a", "a_total", "a_histogram_sum", "up"] {
            gauge!(name).set(3);
        }
    });
    let expected = [
        "a_total 1",
        "a_gauge 3.0",
        "a_histogram_sum_gauge 3.0",
        "a_total_gauge 3.0",
        "up_gauge 3.0",
        "a_histogram_sum 2.0",
        "a_histogram_count 1",
    ];
    assert_eq!(samples, expected);
}

#[test]
fn a_help_text_stays_in_its_line() {
    let text = text_after(|| {
        describe_gauge!("a.b", "one\ntwo\0\\");
        gauge!("a.b").set(1);
        gauge!("c\nd").set(1);
    });
    assert!(text.contains("# HELP a_b one two  \n"), "{text}");
    assert!(text.contains("# HELP c_d c d\n"), "{text}");
}

#[cfg(target_os = "linux")]
#[test]
fn the_process_has_the_usual_metrics_unless_the_program_records_them() {
    let metrics = Metrics::default();
    with_local_recorder(&metrics, || gauge!("process_max_fds").set(7));
    assert!(!metrics.to_string().contains("process_open_fds"));
    let text = metrics.with_process().to_string();
    let value = |name: &str| {
        let values = text.lines().filter_map(|it| it.strip_prefix(name));
        let values = Vec::from_iter(values.map(|it| it.trim().parse::<f64>().unwrap()));
        assert_eq!(values.len(), 1, "{name} in {text}");
        values[0]
    };
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    assert!((now - value("process_start_time_seconds")).abs() < 3600.0);
    assert!(value("process_cpu_seconds_total") < 3600.0);
    assert!(value("process_resident_memory_bytes") > 1e6);
    assert!(value("process_open_fds") >= 3.0);
    assert_eq!(value("process_max_fds"), 7.0);
}
