//! Links between the pages of the documentation lead to something.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use crate::common::pages;

/// Returns the anchors of all headings of a page.
fn anchors(text: &str) -> BTreeSet<String> {
    let (mut is_code, mut anchors) = (false, BTreeSet::new());
    for line in text.lines() {
        is_code ^= line.starts_with("```");
        if is_code || !line.starts_with('#') {
            continue;
        }
        let heading = line.trim_start_matches('#').trim().to_lowercase();
        let is_kept = |it: &char| it.is_alphanumeric() || matches!(it, ' ' | '-' | '_');
        let anchor = heading.chars().filter(is_kept).collect::<String>();
        anchors.insert(anchor.replace(' ', "-"));
    }
    anchors
}

/// Returns where the links of a page lead.
fn targets(text: &str) -> impl Iterator<Item = &str> {
    let inline = text.split("](").skip(1);
    let inline = inline.filter_map(|rest| rest.split(')').next());
    let named = text.lines().filter(|line| line.starts_with('['));
    let named = named.filter_map(|line| line.split_once("]: "));
    inline.chain(named.map(|(_, target)| target.trim()))
}

#[test]
fn all_links_lead_to_a_page_and_its_heading() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut count = 0;
    for (page, text) in pages::pages(root) {
        let folder = page.parent().expect("a page is in a folder");
        for target in targets(&text).filter(|it| !it.contains("://")) {
            count += 1;
            let (path, anchor) = target.split_once('#').unwrap_or((target, ""));
            let file = match path {
                "" => page.clone(),
                path => folder.join(path),
            };
            let from = page.display();
            assert!(
                file.exists(),
                "{from} links to {target}, which does not exist"
            );
            if !anchor.is_empty() {
                let known = anchors(&fs::read_to_string(&file).expect("a page"));
                assert!(known.contains(anchor), "{from}: no heading fits {target}");
            }
        }
    }
    assert!(count > 100, "the links are found");
}
