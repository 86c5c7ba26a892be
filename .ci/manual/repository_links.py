"""A preprocessor for mdbook. The pages link as files in the repository do, and this adapts the links that a site can't
follow: those to directories and to files outside docs/ lead to the repository, and a README.md becomes an index."""

import json
import os
import pathlib
import re
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
REPOSITORY = os.environ.get("REPOSITORY_FILES", ROOT.as_uri())


def adapt(link: str, page: pathlib.Path) -> str:
    file, mark, heading = link.partition("#")
    if not file or "://" in file:
        return link
    target = (page.parent / file).resolve()
    if target.is_dir() or not target.is_relative_to(DOCS):
        return f"{REPOSITORY}/{target.relative_to(ROOT)}{mark}{heading}"
    return link.replace("README.md", "index.md")


def adapt_chapter(chapter: dict) -> None:
    page = DOCS / chapter["source_path"]
    chapter["content"] = re.sub(r"(?<=\]\()[^)\s]+(?=\))", lambda link: adapt(link[0], page), chapter["content"])
    adapt_items(chapter["sub_items"])


def adapt_items(items: list) -> None:
    for item in items:
        if "Chapter" in item:
            adapt_chapter(item["Chapter"])


# mdbook first asks with arguments whether this supports its renderer.
if len(sys.argv) == 1:
    _, book = json.load(sys.stdin)
    adapt_items(book["items"])
    json.dump(book, sys.stdout)
