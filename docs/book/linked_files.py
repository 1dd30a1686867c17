"""An mdBook preprocessor that adds a page for every repository file to which the manual links.

The manual links to examples, scripts and READMEs by their relative paths. Without these pages,
such links would work only in the repository.
"""

import json
import os
import re
import sys
from pathlib import Path
from typing import Any

DOCS = Path(__file__).resolve().parent.parent
ROOT = DOCS.parent
# Matches code blocks too, so that what looks like a link inside them is skipped.
LINK = re.compile(r"^```.*?^```|\]\(([^):#\s]+)(?=[#)])", re.DOTALL | re.MULTILINE)

Item = dict[str, Any]


def chapter(name: str, path: str, content: str) -> Item:
    fields = {"name": name, "path": path, "source_path": path, "content": content}
    return {"Chapter": {**fields, "sub_items": [], "parent_names": []}}


def render(file: Path) -> str:
    """Returns a file or a directory as Markdown."""
    if file.suffix == ".md":
        return file.read_text(encoding="utf-8")
    text = (
        "\n".join(sorted(os.listdir(file))) if file.is_dir() else file.read_text(encoding="utf-8")
    )
    return f"# `{file.relative_to(ROOT)}`\n\n`````{file.suffix[1:]}\n{text.rstrip()}\n`````\n"


def relink(page: Item, source: Path, added: dict[Path, Item]) -> None:
    """Points the links of a page and its subpages into the book, and adds the missing targets."""

    def replace(link: re.Match[str]) -> str:
        if link[1] is None:
            return link[0]
        target = (source.parent / link[1]).resolve()
        if not target.exists():
            sys.stderr.write(f"{source}: the link to {link[1]} is broken\n")
            return link[0]
        if DOCS not in target.parents or target.suffix not in (".md", ".svg", ".png"):
            name = str(target.relative_to(ROOT))
            path = f"files/{name.removesuffix('.md')}.md"
            if target not in added:
                added[target] = chapter(name, path, render(target))
                if target.suffix == ".md":
                    relink(added[target]["Chapter"], target, added)
            target = DOCS / path
        return "](" + os.path.relpath(target, (DOCS / page["path"]).parent)

    page["content"] = LINK.sub(replace, page["content"])
    for item in page["sub_items"]:
        relink(item["Chapter"], DOCS / item["Chapter"]["path"], added)


def main() -> None:
    _context, book = json.load(sys.stdin)
    added: dict[Path, Item] = {}
    for item in book["items"]:
        if "Chapter" in item:
            relink(item["Chapter"], DOCS / item["Chapter"]["path"], added)

    text = "# Linked files\n\nThis section has the repository files to which the manual links.\n"
    index = chapter("Linked files", "files/index.md", text)
    index["Chapter"].update(number=[0], sub_items=[added[file] for file in sorted(added)])
    # The sidebar nests chapters by their numbers.
    for number, item in enumerate(index["Chapter"]["sub_items"], start=1):
        item["Chapter"]["number"] = [0, number]
    book["items"].append(index)
    json.dump(book, sys.stdout)


# mdBook first asks whether a renderer is supported, and takes exit code 0 for yes.
if __name__ == "__main__" and "supports" not in sys.argv:
    main()
