#![cfg_attr(all(feature = "server", feature = "client"), doc = include_str!("../README.md"))]
#![cfg_attr(
    not(all(feature = "server", feature = "client")),
    doc = "An HTTP API, a client and an operator's tool for any service on almadia-host."
)]

#[cfg(any(feature = "server", feature = "cli"))]
mod chunks;
#[cfg(feature = "client")]
mod client;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod ctl;
#[cfg(any(feature = "server", feature = "client"))]
mod error;
#[cfg(any(feature = "server", feature = "client"))]
mod files;
mod json;
#[cfg(feature = "metrics")]
mod metrics;
#[cfg(any(feature = "server", feature = "client"))]
mod protocol;
#[cfg(feature = "server")]
mod server;
#[cfg(feature = "server")]
mod shared_port;
#[cfg(any(feature = "server", feature = "cli"))]
mod signals;
mod stderr;
#[cfg(feature = "server")]
mod throttle;

/// The version of axum that [`Api::routes`] takes.
#[cfg(feature = "server")]
#[doc(no_inline)]
pub use axum;

#[cfg(feature = "client")]
pub use self::client::{Client, ClientBuilder, RemoteGroup, RemoteSubscription, RemoteWatch};
#[cfg(any(feature = "server", feature = "client"))]
pub use self::error::{Error, ErrorKind};
#[doc(hidden)]
pub use self::json::json_mistake;
#[cfg(feature = "metrics")]
pub use self::metrics::Metrics;
#[cfg(feature = "server")]
pub use self::server::{Access, Api, Attempt, Limits, Operation, ServerConfig, Settings};
#[cfg(feature = "server")]
#[doc(hidden)]
pub use self::server::{page_with_map, raise_file_limit};
#[cfg(feature = "server")]
pub use self::shared_port::share_port;
#[doc(hidden)]
pub use self::stderr::LogWriter;
