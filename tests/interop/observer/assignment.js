// Section 8: the distance between a peer and a task.

import { cidBytes, encode, sha256 } from './values.js'

/** The hash that identifies one attempt at a task of a run; `parents` are those of the submitting event. */
export function combinedOf (parents, run, task, attempt) {
  const head = sha256(...parents.map((cid) => Buffer.from(cidBytes(cid))).sort(Buffer.compare))
  const later = Buffer.alloc(attempt > 1 ? 4 : 0)
  if (attempt > 1) later.writeUInt32BE(attempt)
  return sha256(head, sha256(encode({ run, task })), later)
}

/** A peer's distance, as `{distance, tie}`. */
export function nearness (combined, peer) {
  const other = sha256(peer)
  const distance = combined.reduce((sum, byte, place) => sum + bits(byte ^ other[place]), 0)
  return { distance, tie: sha256(combined, peer) }
}

/** Orders by distance, nearest first. */
export function nearestFirst (one, other) {
  return one.distance - other.distance || Buffer.compare(one.tie, other.tie)
}

function bits (byte) {
  return byte.toString(2).replaceAll('0', '').length
}
