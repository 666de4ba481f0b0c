"""A preprocessor of mdBook, which makes the links that leave docs/ work in the book.

Pages link by their paths in the repository, as GitHub needs it. The book contains all that they link to, so it needs no
address of the repository:

* A page outside docs/ is listed in SUMMARY.md, and gets a name beside the other pages.
* A source file or a folder becomes a page of the appendix.
* A picture outside docs/ is embedded.
"""

import base64
import json
import mimetypes
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Json = dict[str, Any]

DOCS = Path(__file__).resolve().parents[1]
ROOT = DOCS.parent
# Code comes first, so that nothing in it counts as a link.
CODE_OR_LINK = re.compile(r"(?ms)(`+).+?\1|(?P<start>\]\(|^\[[^]\n]+\]: )(?P<path>[^)#:\s]+)(?=[)#\n])")
LANGUAGES = {".rs": "rust", ".toml": "toml", ".yaml": "yaml", ".yml": "yaml", ".conf": "nginx"}


def chapters(items: list[Any]) -> Iterator[Json]:
    for item in items:
        if isinstance(item, dict) and "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


def name_in_book(path: Path) -> str:
    if path == DOCS / "SUMMARY.md":
        return "index.md"
    if path.parent == DOCS and path.suffix == ".md":
        return path.name
    return re.sub(r"[/.]", "-", path.relative_to(ROOT).as_posix().removesuffix(".md")).lower() + ".md"


def relink(text: str, page: Path, sources: set[Path]) -> str:
    """Returns a page with links for the book, and adds the linked source files and folders to `sources`."""

    def replace(found: re.Match[str]) -> str:
        if not found["path"]:
            return found[0]
        path = (page.parent / found["path"]).resolve()
        if not path.exists() or not path.is_relative_to(ROOT):
            sys.exit(f"{page} links to {found['path']}, which is not in the repository")
        if path.suffix in (".png", ".svg"):
            if path.is_relative_to(DOCS):
                return found["start"] + path.relative_to(DOCS).as_posix()
            data = base64.b64encode(path.read_bytes()).decode()
            return f"{found['start']}data:{mimetypes.types_map[path.suffix]};base64,{data}"
        if path.suffix != ".md":
            sources.add(path)
        return found["start"] + name_in_book(path)

    return CODE_OR_LINK.sub(replace, text)


def files_in(folder: Path) -> list[Path]:
    return sorted(it for it in folder.iterdir() if it.is_file() and not it.name.startswith("."))


def list_of(paths: list[Path]) -> str:
    return "".join(f"* [`{it.relative_to(ROOT)}`]({name_in_book(it)})\n" for it in paths)


def new_chapter(title: str, name: str, text: str, children: list[Json]) -> Json:
    content = f"# {title}\n\n{text}"
    return {"Chapter": {"name": title, "path": name, "content": content, "sub_items": children, "parent_names": []}}


def appendix(linked: set[Path]) -> Json:
    contained = {file for it in linked if it.is_dir() for file in files_in(it) if file.suffix != ".md"}
    paths = sorted(linked | contained)
    pages = []
    for path in paths:
        if path.is_dir():
            text = list_of(files_in(path))
        else:
            text = f"````{LANGUAGES.get(path.suffix, 'text')},noplayground\n{path.read_text('utf-8').rstrip()}\n````\n"
        pages.append(new_chapter(str(path.relative_to(ROOT)), name_in_book(path), text, []))
    book = new_chapter("Linked files", "linked-files.md", list_of(paths), pages)
    # The sidebar takes the depth of a page from its number.
    for number, page in enumerate(pages, 1):
        page["Chapter"]["number"] = [0, number]
    return book


def main() -> None:
    _, book = json.load(sys.stdin.buffer)
    unlisted = set(DOCS.glob("*.md")) - {DOCS / "SUMMARY.md"}
    sources: set[Path] = set()
    for chapter in chapters(book["items"]):
        page = (DOCS / chapter["path"]).resolve()
        unlisted.discard(page)
        chapter["path"] = name_in_book(page)
        chapter["content"] = relink(chapter["content"], page, sources)
    if unlisted:
        sys.exit(f"docs/SUMMARY.md lacks {', '.join(sorted(it.name for it in unlisted))}")
    book["items"] += ["Separator", appendix(sources)]
    json.dump(book, sys.stdout)


# With arguments, mdBook only asks whether its renderer is supported.
if __name__ == "__main__" and len(sys.argv) == 1:
    main()
