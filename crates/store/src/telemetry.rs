//! The log of the program on stderr, and traces of requests over OTLP.
//!
//! Owns their formats and destinations.

use std::io::IsTerminal as _;

use almadia_http::axum::http::HeaderMap;
use tracing_subscriber::filter::{Directive, LevelFilter};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{EnvFilter, Layer};

/// The `tracing` target of the spans for requests. The program can send these spans as traces over
/// OTLP. By default, its log on stderr does not contain them.
pub(crate) const TRACED: &str = "requests";

/// The levels of the log, unless `RUST_LOG` sets others.
const LEVELS: [(&str, &str); 4] = [
    ("almadia_store", "info"),
    ("almadia_host", "info"),
    ("almadia_http", "warn"),
    ("opentelemetry", "warn"),
];

/// Adds the default levels for the targets that the operator has not set.
fn directives(wanted: &str) -> String {
    let wanted: Vec<&str> = wanted
        .split(',')
        .map(str::trim)
        .filter(|it| !it.is_empty())
        .collect();
    let is_set = |target: &str| {
        let covers = |it: &&str| {
            it.parse::<LevelFilter>().is_ok()
                || target.starts_with(it.split('=').next().unwrap_or(it))
        };
        wanted
            .iter()
            .filter(|it| it.parse::<Directive>().is_ok())
            .any(covers)
    };
    let defaults = LEVELS
        .iter()
        .filter(|it| !is_set(it.0))
        .map(|(target, level)| format!("{target}={level}"));
    defaults
        .chain(wanted.iter().map(ToString::to_string))
        .collect::<Vec<_>>()
        .join(",")
}

/// The format of the log.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum LogFormat {
    /// Text for people.
    Text,
    /// One JSON object per line.
    Json,
}

/// The options for the log and the traces.
#[derive(clap::Args)]
pub(crate) struct Telemetry {
    /// The format of the log.
    #[arg(long, global = true, value_enum, default_value = "text")]
    log_format: LogFormat,
    /// Send traces of requests to this address over HTTP, for example
    /// `http://127.0.0.1:4318/v1/traces`.
    #[cfg(feature = "otlp")]
    #[arg(long, global = true, value_name = "URL")]
    otlp_endpoint: Option<String>,
}

/// The running log and traces. When this value is dropped, it sends the last traces.
pub(crate) struct Running {
    #[cfg(feature = "otlp")]
    traces: Option<opentelemetry_sdk::trace::SdkTracerProvider>,
}

impl Telemetry {
    /// Starts the log and the traces. Must be called outside of the Tokio runtime.
    ///
    /// # Errors
    ///
    /// If the log or the traces cannot be started.
    pub(crate) fn start(&self) -> Result<Running, Box<dyn std::error::Error>> {
        let filter = EnvFilter::new(directives(&std::env::var("RUST_LOG").unwrap_or_default()));
        let log = tracing_subscriber::fmt::layer()
            .with_ansi(std::io::stderr().is_terminal())
            .with_writer(|| almadia_http::LogWriter);
        let log = match self.log_format {
            LogFormat::Text => log.with_filter(filter).boxed(),
            LogFormat::Json => log.json().with_filter(filter).boxed(),
        };
        let registry = tracing_subscriber::registry().with(log);
        #[cfg(feature = "otlp")]
        {
            let endpoint = self.otlp_endpoint.as_deref();
            let traces = endpoint.map(traces).transpose()?;
            let layer = traces.as_ref().map(|traces| {
                use opentelemetry::trace::TracerProvider as _;
                tracing_opentelemetry::layer()
                    .with_tracer(traces.tracer("almadia-store"))
                    .with_filter(tracing_subscriber::filter::filter_fn(|about| {
                        about.target() == TRACED
                    }))
            });
            registry.with(layer).try_init()?;
            Ok(Running { traces })
        }
        #[cfg(not(feature = "otlp"))]
        {
            registry.try_init()?;
            Ok(Running {})
        }
    }
}

/// Makes the spans of `work` a part of the trace that the header `traceparent` names.
#[cfg(feature = "otlp")]
pub(crate) fn continue_trace<F: Future>(
    headers: &HeaderMap,
    work: F,
) -> impl Future<Output = F::Output> + use<F> {
    use opentelemetry::context::FutureExt as _;
    use opentelemetry::propagation::TextMapPropagator as _;
    let propagator = opentelemetry_sdk::propagation::TraceContextPropagator::new();
    let header = |name: &str| {
        let value = headers.get(name)?.to_str().ok()?;
        Some((name.to_owned(), value.to_owned()))
    };
    let fields: std::collections::HashMap<_, _> = propagator.fields().filter_map(header).collect();
    work.with_context(propagator.extract(&fields))
}

#[cfg(not(feature = "otlp"))]
pub(crate) const fn continue_trace<F: Future>(_: &HeaderMap, work: F) -> F {
    work
}

#[cfg(feature = "otlp")]
fn traces(
    endpoint: &str,
) -> Result<opentelemetry_sdk::trace::SdkTracerProvider, Box<dyn std::error::Error>> {
    if endpoint.starts_with("https:") {
        let text = "--otlp-endpoint: only http is supported; send the traces to a collector on this machine";
        return Err(text.into());
    }
    use opentelemetry_otlp::WithExportConfig as _;
    let exporter = opentelemetry_otlp::SpanExporter::builder()
        .with_http()
        .with_endpoint(endpoint)
        .build()
        .map_err(|error| format!("--otlp-endpoint {endpoint}: {error}"))?;
    let resource = opentelemetry_sdk::Resource::builder()
        .with_service_name("almadia-store")
        .build();
    Ok(opentelemetry_sdk::trace::SdkTracerProvider::builder()
        .with_batch_exporter(exporter)
        .with_resource(resource)
        .build())
}

impl Drop for Running {
    fn drop(&mut self) {
        #[cfg(feature = "otlp")]
        if let Some(traces) = self.traces.take()
            && let Err(error) = traces.shutdown()
        {
            tracing::warn!(%error, "cannot send some of the traces");
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_level_for_one_target_keeps_the_other_messages() {
        for (wanted, all) in [
            (
                "",
                "almadia_store=info,almadia_host=info,almadia_http=warn,opentelemetry=warn",
            ),
            (
                "almadia_host=debug",
                "almadia_store=info,almadia_http=warn,opentelemetry=warn,almadia_host=debug",
            ),
            (
                "almadia=error, hyper",
                "opentelemetry=warn,almadia=error,hyper",
            ),
            ("off", "off"),
        ] {
            assert_eq!(super::directives(wanted), all);
        }
    }
}
