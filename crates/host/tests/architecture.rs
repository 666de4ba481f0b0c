//! Checks what `docs/host.md` says about the structure of the crate.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write as _;
use std::path::Path;

use tokio::task::yield_now;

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

/// Returns the text of each source file that is not only for tests, by the path of its module.
fn sources() -> BTreeMap<String, String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let (mut paths, mut sources) = (vec![root.clone()], BTreeMap::new());
    while let Some(path) = paths.pop() {
        if path.ends_with("testing") {
            continue;
        }
        if path.is_dir() {
            paths.extend(fs::read_dir(path).unwrap().map(|it| it.unwrap().path()));
        } else if !path.ends_with("tests.rs") && !path.ends_with("testing.rs") {
            let module = path.strip_prefix(&root).unwrap().with_extension("");
            let module = module.to_str().unwrap().replace('/', "::");
            sources.insert(module, fs::read_to_string(path).unwrap());
        }
    }
    assert!(sources.len() > 50, "the sources are found");
    sources
}

/// Returns the lines of a file without its comments and its unit tests.
fn code(text: &str) -> impl Iterator<Item = &str> {
    let lines = text
        .split("#[cfg(test)]\nmod tests")
        .next()
        .unwrap()
        .lines();
    lines.filter(|line| !line.trim_start().starts_with("//"))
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

/// Returns the modules whose items a module names with `crate::` or `super::`.
fn imports(module: &str, sources: &BTreeMap<String, String>) -> BTreeSet<String> {
    let words = code(&sources[module])
        .flat_map(|line| line.split(|it: char| !it.is_alphanumeric() && !"_:".contains(it)));
    let resolve = |word: &str| {
        let mut path: Vec<&str> = module.split("::").collect();
        for (position, part) in word.split("::").enumerate() {
            match part {
                "crate" => path.clear(),
                "super" => drop(path.pop()),
                _ if position == 0 => return None,
                _ => path.push(part),
            }
        }
        let mut candidates = (1..=path.len())
            .rev()
            .map(|length| path[..length].join("::"));
        candidates.find(|it| sources.contains_key(it))
    };
    words
        .filter(|word| word.contains("::"))
        .filter_map(resolve)
        .collect()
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

/// A module and its submodules are one unit, for example a type and further methods. So this
/// compares siblings in a layer.
#[test]
fn no_modules_import_each_other_in_a_circle() {
    let sources = sources();
    let mut edges = BTreeSet::new();
    for module in sources.keys() {
        for other in imports(module, &sources)
            .into_iter()
            .filter(|it| layer(it) == layer(module))
        {
            let (from, to): (Vec<_>, Vec<_>) =
                (module.split("::").collect(), other.split("::").collect());
            if let Some(depth) = from.iter().zip(&to).position(|(a, b)| a != b) {
                edges.insert((from[..=depth].join("::"), to[..=depth].join("::")));
            }
        }
    }
    assert!(edges.len() > 100, "the imports are found");
    loop {
        let (importers, imported): (BTreeSet<_>, BTreeSet<_>) = edges.iter().cloned().unzip();
        let count = edges.len();
        edges.retain(|(from, to)| imported.contains(from) && importers.contains(to));
        if edges.len() == count {
            break;
        }
    }
    assert!(edges.is_empty(), "{edges:#?}");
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
