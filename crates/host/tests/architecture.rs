//! Checks what `docs/host.md` says about the structure of the crate, and that the crates around it
//! have no circles of imports.

#[path = "../../../tests/common/imports.rs"]
mod imports;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;

use tokio::task::yield_now;

use self::imports::{circles, code, imports, sources_in};

/// Names that only the runtime and the handles may use.
const OUTSIDE_WORLD: [&str; 13] = [
    "std::thread",
    "thread::",
    "TcpStream",
    "TcpListener",
    "ToSocketAddrs",
    "tokio::net",
    "tokio::time",
    "tokio::runtime",
    "std::fs",
    "rustix",
    "Instant::now",
    "SystemTime::now",
    ".elapsed()",
];

/// The modules at the top of the crate, and the exports for the simulator. Each one uses only those
/// before it.
const LAYERS: [&str; 30] = [
    "planted",
    "situations",
    "small",
    "escape",
    "clock",
    "jobs",
    "tuning",
    "log",
    "snapshots",
    "membership",
    "event_log",
    "error",
    "status",
    "settings",
    "flow",
    "storage",
    "transport",
    "machine",
    "service",
    "feed",
    "group",
    "cluster",
    "placement",
    "health",
    "recovery",
    "backup",
    "host_engine",
    "runtime",
    "api",
    "host_engine::exports",
];

fn sources() -> BTreeMap<String, String> {
    sources_in(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"))
}

fn is_in(module: &str, outer: &str) -> bool {
    module
        .strip_prefix(outer)
        .is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

#[test]
fn only_the_runtime_and_the_handles_name_the_outside_world() {
    for (module, text) in sources() {
        if !["runtime", "api"].iter().any(|it| is_in(&module, it)) {
            let line = code(&text).find(|line| OUTSIDE_WORLD.iter().any(|it| line.contains(it)));
            assert_eq!(line, None, "in {module}");
        }
    }
}

/// With private fields, only the modules of `host_engine` can reach the parts.
#[test]
fn the_state_of_the_engine_is_private() {
    let engine = sources().remove("host_engine").unwrap();
    let (_, fields) = engine.split_once("pub struct Engine {").unwrap();
    let (fields, _) = fields.split_once("\n}").unwrap();
    assert_eq!(
        code(fields).find(|it| it.trim_start().starts_with("pub")),
        None
    );
}

fn layer(module: &str) -> usize {
    let position = LAYERS.iter().rposition(|it| is_in(module, it));
    position.unwrap_or_else(|| panic!("{module} has no layer"))
}

#[test]
fn each_layer_uses_only_lower_ones() {
    let (sources, mut upwards) = (sources(), Vec::new());
    for module in sources.keys().filter(|it| *it != "lib") {
        let higher = imports(module, &sources)
            .into_iter()
            .filter(|it| layer(it) > layer(module));
        upwards.extend(higher.map(|it| format!("{module} uses {it}")));
    }
    assert!(upwards.is_empty(), "{upwards:#?}");
}

#[test]
fn no_modules_of_a_layer_import_each_other_in_a_circle() {
    let found = circles(&sources(), |module, other| layer(module) == layer(other));
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn the_crates_around_the_host_have_no_circles() {
    for folder in [
        "harness/src",
        "crates/http/src",
        "crates/store/src",
        "crates/raft/src",
    ] {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let found = circles(&sources_in(&root.join(folder)), |_, _| true);
        assert!(found.is_empty(), "{folder}: {found:#?}");
    }
}

#[test]
fn different_types_have_different_names() {
    let (sources, mut modules) = (sources(), BTreeMap::new());
    // The types for Windows take the place of those for Unix.
    for (module, text) in sources.iter().filter(|it| !it.0.ends_with("::windows")) {
        for line in code(text).filter(|it| !it.starts_with(' ')) {
            let words = line.split(|it: char| !it.is_alphanumeric());
            let is_visibility = |it: &&str| ["pub", "crate", "super", ""].contains(it);
            let mut words = words.skip_while(is_visibility);
            let keyword = words
                .next()
                .filter(|it| ["struct", "enum", "trait", "type"].contains(it));
            if let Some(name) = keyword.and(words.next()) {
                let other = modules.insert(name, module);
                // Both types with the name `Work` are released.
                assert!(
                    other.is_none() || name == "Work",
                    "{module} defines another `{name}`"
                );
            }
        }
    }
    assert!(modules.len() > 500, "the types are found");
}

/// The driver yields twice to serve its connections. Tokio does not promise that this is enough,
/// and a further round would add latency.
#[test]
fn two_yields_serve_a_connection_with_data() {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_io().build().unwrap().block_on(async {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut peer = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let stream = listener.accept().await.unwrap().0.into_std().unwrap();
        let copy = stream.try_clone().unwrap();
        let stream = tokio::net::TcpStream::from_std(stream).unwrap();
        let reader = tokio::spawn(async move { stream.readable().await });
        yield_now().await;
        yield_now().await;
        peer.write_all(&[1]).unwrap();
        while copy.peek(&mut [0]).is_err() {}
        assert!(!reader.is_finished());
        yield_now().await;
        yield_now().await;
        assert!(reader.is_finished());
    });
}

#[test]
fn the_manual_lists_each_metric_with_its_type() {
    let mut count = 0;
    for text in sources().values() {
        for kind in ["counter", "gauge", "histogram"] {
            for rest in text.split(&format!("{kind}!(\"")).skip(1) {
                let row = format!("| `{}` | {kind} |", rest.split('"').next().unwrap());
                assert!(include_str!("../METRICS.md").contains(&row), "{row}");
                count += 1;
            }
        }
    }
    assert!(count > 50);
}
