"""An ordinary Scrapy spider, which knows nothing about being resumed."""

import os

import scrapy


class Pages(scrapy.Spider):
    name = "pages"
    start_urls = (os.environ["START_URL"],)

    def parse(self, response):
        yield {"title": response.css("h1::text").get()}
        yield from response.follow_all(css="a")
