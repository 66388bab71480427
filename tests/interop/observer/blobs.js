// Section 1: blob CIDs, which match IPFS file CIDs.

import { createNode, encode as encodeNode } from '@ipld/dag-pb'
import { UnixFS } from 'ipfs-unixfs'
import { CID } from 'multiformats/cid'
import { create as digest } from 'multiformats/hashes/digest'
import { sha256 } from './values.js'

const LEAF_BYTES = 262_144
const LINKS_MAX = 174
const RAW = 0x55
const DAG_PB = 0x70
const SHA2_256 = 0x12

/** The CID of a blob's bytes, as a string. */
export function blobCid (data) {
  let row = []
  for (let start = 0; start === 0 || start < data.length; start += LEAF_BYTES) {
    row.push(leaf(data.subarray(start, start + LEAF_BYTES)))
  }
  while (row.length > 1) {
    const above = []
    for (let start = 0; start < row.length; start += LINKS_MAX) above.push(node(row.slice(start, start + LINKS_MAX)))
    row = above
  }
  return row[0].cid.toString()
}

/** `below` is the total size of all blocks in the tree; `size` is the file size. */
function leaf (data) {
  return { cid: named(RAW, data), size: data.length, below: data.length }
}

function node (children) {
  const file = new UnixFS({ type: 'file', blockSizes: children.map((child) => BigInt(child.size)) })
  const links = children.map(({ cid, below }) => ({ Name: '', Tsize: below, Hash: cid }))
  const block = encodeNode(createNode(file.marshal(), links))
  const sum = (key) => children.reduce((total, child) => total + child[key], 0)
  return { cid: named(DAG_PB, block), size: sum('size'), below: sum('below') + block.length }
}

function named (codec, data) {
  return CID.createV1(codec, digest(SHA2_256, sha256(data)))
}
