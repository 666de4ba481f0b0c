//! The tool for the operators of any service that serves the routes of `almadia-http`.

#[tokio::main(flavor = "current_thread")]
async fn main() -> std::process::ExitCode {
    almadia_http::ctl::run().await
}
