//! The modules of a crate, and their imports.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// Returns the text of each source file that is not only for tests, by the path of its module.
pub(crate) fn sources_in(root: &Path) -> BTreeMap<String, String> {
    let (mut paths, mut sources) = (vec![root.to_owned()], BTreeMap::new());
    while let Some(path) = paths.pop() {
        if path.ends_with("testing") || path.ends_with("tests") {
            continue;
        }
        if path.is_dir() {
            paths.extend(fs::read_dir(path).unwrap().map(|it| it.unwrap().path()));
        } else if path.extension().is_some_and(|it| it == "rs")
            && !path.ends_with("tests.rs")
            && !path.ends_with("testing.rs")
        {
            let module = path.strip_prefix(root).unwrap().with_extension("");
            let module = module.to_str().unwrap().replace('/', "::");
            sources.insert(module, fs::read_to_string(path).unwrap());
        }
    }
    assert!(sources.len() > 20, "the sources are found");
    sources
}

/// Returns the lines of a file without its comments and its unit tests.
pub(crate) fn code(text: &str) -> impl Iterator<Item = &str> {
    let lines = text
        .split("#[cfg(test)]\nmod tests {")
        .next()
        .unwrap()
        .lines();
    lines.filter(|line| !line.trim_start().starts_with("//"))
}

/// Returns the paths in a file. `a::{b, c}` counts as `a::b` and `a::c`.
fn paths(text: &str) -> Vec<String> {
    let text = Vec::from_iter(code(text)).join(" ");
    let (mut paths, mut prefixes) = (Vec::new(), vec![String::new()]);
    let is_end = |it: char| !it.is_alphanumeric() && !"_:".contains(it);
    for piece in text.split_inclusive(is_end) {
        let path = format!(
            "{}{}",
            prefixes.last().unwrap(),
            piece.trim_end_matches(is_end)
        );
        if piece.ends_with("::{") {
            prefixes.push(path);
            continue;
        }
        if piece.ends_with('}') && prefixes.len() > 1 {
            prefixes.pop();
        }
        paths.extend(Some(path).filter(|it| it.contains("::") && !it.ends_with(':')));
    }
    paths
}

/// Returns the modules whose items a module names with `crate::` or `super::`, also through the
/// exports of the crate.
pub(crate) fn imports(module: &str, sources: &BTreeMap<String, String>) -> BTreeSet<String> {
    let exports = paths(&sources["lib"]);
    let resolve = |word: &String| {
        let mut path: Vec<&str> = module.split("::").collect();
        for (position, part) in word.split("::").enumerate() {
            match part {
                "crate" => path.clear(),
                "super" => drop(path.pop()),
                _ if position == 0 => return None,
                _ => path.push(part),
            }
        }
        let item = path.first().filter(|it| !sources.contains_key(**it));
        if let Some(export) =
            item.and_then(|item| exports.iter().find(|it| it.ends_with(&format!("::{item}"))))
        {
            path = Vec::from_iter(
                export
                    .split("::")
                    .filter(|it| !["crate", "self"].contains(it)),
            );
        }
        let mut candidates = (1..=path.len())
            .rev()
            .map(|length| path[..length].join("::"));
        candidates.find(|it| sources.contains_key(it))
    };
    paths(&sources[module]).iter().filter_map(resolve).collect()
}

/// Returns the imports that form circles, among those that `counts` accepts. A module and its
/// submodules are one unit, for example a type and further methods. So this compares siblings.
pub(crate) fn circles(
    sources: &BTreeMap<String, String>,
    counts: impl Fn(&str, &str) -> bool,
) -> BTreeSet<(String, String)> {
    let mut edges = BTreeSet::new();
    for module in sources.keys().filter(|it| *it != "lib") {
        for other in imports(module, sources)
            .iter()
            .filter(|it| counts(module, it))
        {
            let (from, to): (Vec<_>, Vec<_>) =
                (module.split("::").collect(), other.split("::").collect());
            if let Some(depth) = from.iter().zip(&to).position(|(a, b)| a != b) {
                edges.insert((from[..=depth].join("::"), to[..=depth].join("::")));
            }
        }
    }
    assert!(edges.len() > 20, "the imports are found");
    loop {
        let (importers, imported): (BTreeSet<_>, BTreeSet<_>) = edges.iter().cloned().unzip();
        let count = edges.len();
        edges.retain(|(from, to)| imported.contains(from) && importers.contains(to));
        if edges.len() == count {
            break;
        }
    }
    edges
}
