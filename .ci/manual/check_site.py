"""Checks that each link within a built site leads to a file, and to a heading in it. Takes the site's directory."""

import html.parser
import pathlib
import sys
import urllib.parse


class Page(html.parser.HTMLParser):
    def __init__(self, path: pathlib.Path) -> None:
        super().__init__()
        self.ids: set[str] = set()
        self.links: set[str] = set()
        self.feed(path.read_text())

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.ids.update(value for name, value in attrs if name == "id" and value)
        if tag in ("a", "img"):
            self.links.update(value for name, value in attrs if name in ("href", "src") and value)


def resolves(link: str, path: pathlib.Path, pages: dict[pathlib.Path, Page]) -> bool:
    url = urllib.parse.urlsplit(link)
    if url.scheme:
        return True
    target = (path.parent / urllib.parse.unquote(url.path)).resolve() if url.path else path
    heading = urllib.parse.unquote(url.fragment)
    return target.is_file() and (not heading or (target in pages and heading in pages[target].ids))


def main(site: pathlib.Path) -> None:
    pages = {path: Page(path) for path in site.rglob("*.html")}
    links = [(path, link) for path, page in pages.items() for link in sorted(page.links)]
    broken = [f"{path.relative_to(site)}: {link}" for path, link in links if not resolves(link, path, pages)]
    if broken:
        sys.exit("broken links:\n" + "\n".join(broken))
    if not any(site.glob("searchindex*.js")):
        sys.exit(f"{site} has no search index")
    print(f"{len(pages)} pages with {len(links)} links in {site}")


main(pathlib.Path(sys.argv[1]).resolve())
