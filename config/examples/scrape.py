"""Print the title of one page as a line of JSON. `make demo` runs this script for each page of a local site:

coterie exec --each urls.txt --rate 20/s -- python3 scrape.py {}
"""

import json
import os
import re
import sys
from urllib.request import ProxyHandler, Request, build_opener

url = sys.argv[1]
machine = os.environ["RUNNER_NAME"]
request = Request(url, headers={"User-Agent": f"coterie-demo/{machine}"})
opener = build_opener(ProxyHandler({}))  # a proxy could not reach a site on loopback
with opener.open(request) as response:
    page = response.read().decode()

[title] = re.findall(r"<title>(.*?)</title>", page)
sys.stdout.write(json.dumps({"url": url, "title": title}) + "\n")
