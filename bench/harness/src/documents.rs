//! The Markdown documents of the repository, with their code blocks and links, for the tests that
//! run the blocks and follow the links.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// Before a block that no test can run, a comment of this form gives the reason.
const NOT_RUN: (&str, &str) = ("<!-- not run: ", " -->");

/// Pages whose examples are files of their own, with tests of their own.
pub const TESTED_ELSEWHERE: &[&str] = &[
    "docs/start/migrating.md",
    "docs/start/tutorial.md",
    "docs/fencing/README.md",
    "docs/recipes/hot-standby.md",
    "docs/recipes/jobs.md",
    "docs/recipes/streams.md",
    "docs/use/go.md",
    "docs/use/grpc.md",
    "docs/use/low-latency.md",
    "docs/use/testing.md",
];

/// A document.
#[derive(Clone, Debug)]
pub struct Document {
    /// The path from the repository's root.
    pub path: String,
    /// The whole text.
    pub text: String,
}

/// A fenced code block.
#[derive(Clone, Debug)]
pub struct Block {
    /// Document and line, for messages.
    pub place: String,
    /// The language after the opening fence; may be empty.
    pub language: String,
    /// The content.
    pub text: String,
    /// Why no test runs it, if that is so.
    pub not_run: Option<String>,
}

/// Returns the repository's root.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns all files of the repository with one of these extensions, except build output.
pub fn files(extensions: &[&str]) -> io::Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    let mut dirs = vec![root()];
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir)? {
            let entry = entry?;
            let (path, name) = (entry.path(), entry.file_name());
            let name = name.to_string_lossy();
            if entry.file_type()?.is_dir() {
                if !name.starts_with('.') && name != "target" {
                    dirs.push(path);
                }
            } else if path
                .extension()
                .is_some_and(|found| extensions.iter().any(|one| found == *one))
            {
                found.push(path);
            }
        }
    }
    found.sort();
    Ok(found)
}

/// Reads all documents.
pub fn all() -> io::Result<Vec<Document>> {
    let root = root();
    let read = |path: PathBuf| {
        let text = fs::read_to_string(&path)?;
        let path = path.strip_prefix(&root).unwrap_or(&path).display().to_string();
        Ok(Document { path, text })
    };
    files(&["md"])?.into_iter().map(read).collect()
}

impl Document {
    /// Returns the code blocks, in order.
    pub fn blocks(&self) -> Vec<Block> {
        let mut blocks = Vec::new();
        let mut before = "";
        let mut lines = self.text.lines().zip(1..);
        while let Some((line, number)) = lines.next() {
            if let Some(language) = line.strip_prefix("```") {
                let inside = lines.by_ref().map(|(line, _)| line);
                let text = inside
                    .take_while(|line| *line != "```")
                    .fold(String::new(), |text, line| text + line + "\n");
                let reason =
                    before.strip_prefix(NOT_RUN.0).and_then(|rest| rest.strip_suffix(NOT_RUN.1));
                blocks.push(Block {
                    place: format!("{}:{number}", self.path),
                    language: language.to_owned(),
                    text,
                    not_run: reason.map(str::to_owned),
                });
            }
            before = line;
        }
        blocks
    }

    /// Returns the section under a heading of the second level, with its subsections. The title, with its `# `,
    /// names the part before the first such heading. Blocks keep their line numbers.
    pub fn section(&self, heading: &str) -> Option<Self> {
        let mut lines_before = 0;
        for section in self.text.split("\n## ") {
            if section.lines().next() == Some(heading) {
                let text = "\n".repeat(lines_before) + section;
                return Some(Self { path: self.path.clone(), text });
            }
            lines_before += section.split('\n').count();
        }
        None
    }

    /// Returns the text without code blocks.
    fn prose(&self) -> String {
        self.text.split("```").step_by(2).collect()
    }

    /// Returns the targets of all links.
    pub fn links(&self) -> Vec<String> {
        let prose = self.prose();
        let targets = prose.split("](").skip(1);
        targets.filter_map(|rest| Some(rest.split_once(')')?.0.to_owned())).collect()
    }

    /// Returns whether a link may name this part of the document, after `#`.
    pub fn has_anchor(&self, anchor: &str) -> bool {
        let prose = self.prose();
        let heads = prose.lines().filter(|line| line.starts_with('#'));
        heads.map(|head| head.trim_start_matches('#').trim()).any(|head| anchor_of(head) == anchor)
    }
}

/// Returns the anchor that Git hosts give to a heading.
fn anchor_of(head: &str) -> String {
    let kept = head.chars().filter(|letter| letter.is_alphanumeric() || " -_".contains(*letter));
    kept.flat_map(char::to_lowercase)
        .map(|letter| if letter == ' ' { '-' } else { letter })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocks_and_links_are_found() {
        let text = "# One, two\n[a](b.md#c) [d](e)\n<!-- not run: why -->\n```sh\nls [x](y)\n```\n\n```\nz\n```\n";
        let document = Document { path: "f.md".to_owned(), text: text.to_owned() };
        assert_eq!(document.links(), ["b.md#c", "e"]);
        assert!(document.has_anchor("one-two") && !document.has_anchor("one"));
        let blocks = document.blocks();
        assert_eq!(blocks.len(), 2);
        assert_eq!((blocks[0].language.as_str(), blocks[0].text.as_str()), ("sh", "ls [x](y)\n"));
        assert_eq!(
            (blocks[0].not_run.as_deref(), blocks[0].place.as_str()),
            (Some("why"), "f.md:4")
        );
        assert_eq!(blocks[1].not_run, None);
    }

    #[test]
    fn a_section_has_only_its_own_blocks() {
        let text = "# T\n```\n```\n## A\n```\n```\n### B\n```\n```\n\n## A too\n```\n```\n";
        let document = Document { path: "f.md".to_owned(), text: text.to_owned() };
        let places = |heading: &str| -> Vec<String> {
            let blocks = document.section(heading).expect("it is there").blocks();
            blocks.into_iter().map(|block| block.place).collect()
        };
        assert_eq!(places("# T"), ["f.md:2"]);
        assert_eq!(places("A"), ["f.md:5", "f.md:8"]);
        assert_eq!(places("A too"), ["f.md:12"]);
        assert!(document.section("B").is_none());
    }
}
