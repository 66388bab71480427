// Section 3: individual events.

import { bytes, eventLink, INTEGER_MAX, integer, list, orNull, peer, record } from './fields.js'
import { verified } from './identity.js'
import { op } from './ops.js'
import { decode, encode, eventCid, link, refuse } from './values.js'

export const EVENT_BYTES_MAX = 65_536

const DOMAIN = 'coterie/event/1\n'
const TAIL = Buffer.from('697369676e61747572655840', 'hex') // the key `signature` and the header of a 64-byte string

const event = record({
  v: integer(1, 1),
  coterie: orNull(eventLink),
  author: peer,
  seq: integer(1, INTEGER_MAX),
  prev: orNull(eventLink),
  parents: list(8, eventLink),
  lamport: integer(1, INTEGER_MAX),
  time: integer(0, INTEGER_MAX),
  ops: list(64, op),
  signature: bytes
}, true)

/** Decodes an event and adds its `cid`; throws `BadMessage` if every peer must reject it. */
export function decodeEvent (data) {
  if (data.length > EVENT_BYTES_MAX) refuse('an event that is too long')
  const parsed = event(decode(data, 'signature'))
  const isGenesis = parsed.coterie === null
  if (isGenesis !== (parsed.parents.length === 0)) refuse('parents, or none, of the wrong event')
  if (isGenesis && parsed.lamport !== 1) refuse('a genesis with a past')
  if ((parsed.prev === null) !== (parsed.seq === 1)) refuse('prev and seq do not fit')
  if (new Set(parsed.parents).size !== parsed.parents.length) refuse('a parent twice')
  if (parsed.ops.filter((each) => each.op === 'claim').length > 1) refuse('two claims')
  if (!verified(parsed.author, parsed.signature, DOMAIN, signedPart(data))) refuse('not signed by its author')
  return { ...parsed, cid: eventCid(data), bytes: data }
}

function signedPart (data) {
  const body = Buffer.from(data.subarray(0, data.length - TAIL.length - 64))
  body[0] -= 1
  return body
}

/** Encodes a new event, signed by `identity`, from all fields except `author` and `signature` (CIDs as strings). */
export function writeEvent (identity, { coterie, seq, prev, parents, lamport, time, ops }) {
  const linked = (cid) => cid === null ? null : link(cid)
  const body = Buffer.from(encode({
    v: 1, coterie: linked(coterie), author: identity.peer, seq, prev: linked(prev), parents: parents.map(link), lamport, time, ops
  }))
  const signature = identity.sign(DOMAIN, body)
  body[0] += 1
  return Buffer.concat([body, TAIL, signature])
}
