"""Serves /srv/mirror as an APT repository and a read-only image registry."""

import os
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer


class Handler(SimpleHTTPRequestHandler):
    def guess_type(self, path: object) -> str:
        return "application/vnd.oci.image.manifest.v1+json" if "/manifests/" in str(path) else "text/plain"


os.chdir("/srv/mirror")
ThreadingHTTPServer(("127.0.0.1", 5000), Handler).serve_forever()
