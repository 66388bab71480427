"""An ordinary Crawlee crawler, which knows nothing about being resumed."""

import asyncio  # noqa: TID251
import os

from crawlee.crawlers import ParselCrawler


async def handle(context) -> None:
    await context.push_data({"title": context.selector.css("h1::text").get()})
    await context.enqueue_links()


asyncio.run(ParselCrawler(request_handler=handle).run([os.environ["START_URL"]]))
