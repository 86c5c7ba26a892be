"""Headless Chromium."""

import contextlib
import os
import pathlib
import shutil
from collections.abc import AsyncIterator

from playwright.async_api import Browser, async_playwright, expect

from .waiting import DEADLINE_S

SCREENSHOTS = pathlib.Path(os.environ.get("ORBWEB_SCREENSHOTS", "target/screenshots"))
# Runs Chromium as root in a container, without background network traffic.
FLAGS = [
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
]
expect.set_options(timeout=DEADLINE_S * 1000)


@contextlib.asynccontextmanager
async def chromium() -> AsyncIterator[Browser]:
    """Starts a browser, and closes it on exit."""
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=shutil.which("chromium"), args=FLAGS)
        try:
            yield browser
        finally:
            await browser.close()
