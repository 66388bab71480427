"""Tests that blob CIDs match the IPFS importer with the options of `ipfs add --cid-version=1`."""

import json

import pytest

from coterie_protocols.formats.unixfs import LEAF_BYTES, LINKS_MAX, compute_file_cid
from support.node_packages import install_node_packages, run_node

SIZES = (0, 1, LEAF_BYTES, LEAF_BYTES + 1, LEAF_BYTES * LINKS_MAX, LEAF_BYTES * LINKS_MAX + 1)
SCRIPT = """
import { importer } from 'ipfs-unixfs-importer'
import { fixedSize } from 'ipfs-unixfs-importer/chunker'
import { balanced } from 'ipfs-unixfs-importer/layout'
const discardingStore = { put: async (cid) => cid, get: async () => { throw new Error('not kept') } }
const options = {
  cidVersion: 1, rawLeaves: true, reduceSingleLeafToSelf: true, wrapWithDirectory: false,
  chunker: fixedSize({ chunkSize: 262144 }), layout: balanced({ maxChildrenPerNode: 174 })
}
const names = []
for (const size of JSON.parse(process.argv[2])) {
  const content = new Uint8Array(size).map((_, at) => at % 251)
  for await (const file of importer([{ content }], discardingStore, options)) names.push(file.cid.toString())
}
console.log(JSON.stringify(names))
"""


@pytest.mark.nightly
def test_cids_match_the_importer() -> None:
    directory = install_node_packages("ipfs-unixfs-importer@15.4.0")
    importer_cids = json.loads(run_node(directory, SCRIPT, json.dumps(SIZES)))
    cycle = bytes(range(251))
    assert importer_cids == [compute_file_cid((cycle * (size // 251 + 1))[:size]) for size in SIZES]
