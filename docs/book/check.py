"""Checks the links, anchors and pictures of the built book. tests/links.rs does this for the pages on GitHub."""

import sys
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit

BOOK = (Path(__file__).resolve().parents[2] / "target/book").resolve()


class Page(HTMLParser):
    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.links: list[str] = []
        self.feed(path.read_text("utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and name in ("href", "src") and tag != "base" and not urlsplit(value).scheme:
                self.links.append(value)


def main() -> None:
    pages = {path: Page(path) for path in sorted(BOOK.rglob("*.html"))}
    if not pages:
        sys.exit("there is no book: run `mdbook build docs`")
    faults = []
    for path, page in pages.items():
        for link in page.links:
            name, _, anchor = unquote(link).partition("#")
            target = (path.parent / name).resolve() if name else path
            if not target.is_file() or not target.is_relative_to(BOOK):
                faults.append(f"{path.name}: {link} is not in the book. List each linked page in docs/SUMMARY.md")
            elif anchor and (target not in pages or anchor not in pages[target].anchors):
                faults.append(f"{path.name}: no heading fits {link}")
    if faults:
        sys.exit("\n".join(faults))
    print(f"{sum(len(it.links) for it in pages.values())} links in {len(pages)} pages work")


if __name__ == "__main__":
    main()
