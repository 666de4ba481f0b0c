//! Generates the gRPC service from this description, so that the build needs no `protoc`.

use tonic_build::manual::{Builder, Method, Service};

fn main() {
    let method = |name, route, input, output| {
        Method::builder()
            .name(name)
            .route_name(route)
            .input_type(format!("crate::rpc::{input}"))
            .output_type(format!("crate::rpc::{output}"))
            .codec_path("tonic_prost::ProstCodec")
    };
    let deliver = method("deliver", "Deliver", "Chunk", "Delivered").client_streaming();
    let service = Service::builder()
        .package("store")
        .name("Store")
        .method(method("call", "Call", "Request", "Reply").build())
        .method(deliver.build());
    Builder::new().compile(&[service.build()]);
    println!("cargo::rerun-if-changed=build.rs");
}
