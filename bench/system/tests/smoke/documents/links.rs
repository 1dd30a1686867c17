//! Links and citations lead to files and headings that exist.

use std::fs;
use std::path::Path;

use leasehold_harness::documents::{self, Document};

/// Whether a link in the file `from` leads to a file, and to a heading if it names one.
fn resolves(from: &Path, link: &str) -> bool {
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() { from.to_owned() } else { from.with_file_name(path) };
    let has_anchor = |text| Document { path: path.to_owned(), text }.has_anchor(anchor);
    if anchor.is_empty() {
        target.exists()
    } else {
        fs::read_to_string(target).is_ok_and(has_anchor)
    }
}

#[test]
fn links_lead_to_files_and_headings() {
    let mut broken = Vec::new();
    for document in super::documents() {
        let from = documents::root().join(&document.path);
        for link in document.links() {
            if !link.contains("://") && !resolves(&from, &link) {
                broken.push(format!("{}: {link}", document.path));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

/// Comments, messages, help texts, alerts, units and packages cite pages by their path from the root.
#[test]
fn citations_lead_to_pages_and_headings() {
    let kinds = "rs h hpp c cpp py go proto sh sql lua md toml json yml yaml service conf in";
    let mut files = documents::files(&kinds.split(' ').collect::<Vec<_>>()).expect("readable");
    let others = ["Makefile", "client-c/Makefile", "server/deploy/Dockerfile"];
    files.extend(others.map(|path| documents::root().join(path)));
    // Frozen files cite the pages of their own release.
    files.retain(|file| !file.iter().any(|part| part == "golden"));

    let from = documents::root().join("README.md");
    let mut broken = Vec::new();
    for file in files {
        let text = fs::read_to_string(&file).expect("text");
        for (at, _) in text.match_indices("docs/") {
            let is_part = |letter: char| letter.is_alphanumeric() || "./_-#".contains(letter);
            let cited = text[at..].split(|letter| !is_part(letter)).next().unwrap_or_default();
            let is_url = text[..at].rsplit(char::is_whitespace).next().unwrap().contains("://");
            if cited.contains(".md") && !is_url && !resolves(&from, cited.trim_end_matches('.')) {
                broken.push(format!("{}: {cited}", file.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

/// The list holds the places to which programs and service files send users. It changes together with their pages.
#[test]
fn paths_that_releases_print_lead_to_pages_and_headings() {
    let from = documents::root().join("README.md");
    let printed = include_str!("printed-paths.txt").lines();
    let broken: Vec<_> = printed.filter(|path| !resolves(&from, path)).collect();
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn every_page_is_in_the_book() {
    let (summary, others): (Vec<_>, Vec<_>) =
        super::documents().into_iter().partition(|page| page.path == "docs/SUMMARY.md");
    let listed = summary[0].links();
    let pages = others.iter().filter_map(|page| page.path.strip_prefix("docs/"));
    let missing: Vec<_> = pages.filter(|page| !listed.iter().any(|link| link == page)).collect();
    assert!(missing.is_empty(), "docs/SUMMARY.md lacks {missing:#?}");
}
