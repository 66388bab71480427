// Section 1: canonical DAG-CBOR, links, and the CIDs of events and blobs.

import { createHash } from 'node:crypto'
import { decodeOptions } from '@ipld/dag-cbor'
import { decode as decodeCbor, encode as encodeCbor, Token, Tokenizer, Type } from 'cborg'
import { CID } from 'multiformats/cid'

const DEPTH_MAX = 32
const EVENT_CID_HEAD = Buffer.from('01711220', 'hex')
const EVENT_HEAD = 0xaa // a map with ten entries
const LINK_TAG = 42

/** Input that violates the specification. It is treated as if it had never been received. */
export class BadMessage extends Error {}

/** Rejects the input with a reason. */
export function refuse (why) {
  throw new BadMessage(why)
}

/** A number encoded as a float, so that `1.0` remains distinct from `1`. */
export class Float {
  constructor (value) {
    this.value = value
  }
}

/** Marks floats, which would otherwise be indistinguishable from integers. */
class Reader extends Tokenizer {
  next () {
    const token = super.next()
    if (token.type !== Type.float) return token
    if (Object.is(token.value, -0)) refuse('minus zero')
    return new Token(Type.float, new Float(token.value), token.encodedLength)
  }
}

const READING = { ...decodeOptions, coerceUndefinedToNull: false, allowUndefined: false, useMaps: true, strictUtf8: true }

const WRITING = {
  float64: true,
  typeEncoders: {
    Object (value) {
      if (value instanceof Float) return [new Token(Type.float, value.value)]
      if (CID.asCID(value) === null) return null
      return [new Token(Type.tag, LINK_TAG), new Token(Type.bytes, Buffer.concat([Buffer.of(0), value.bytes]))]
    }
  }
}

/** Encodes a value canonically: maps (or plain objects), lists, strings, numbers, `Float`s, links and bytes. */
export function encode (value) {
  return encodeCbor(value, WRITING)
}

/** Decodes canonical bytes, with maps as `Map`s; throws `BadMessage`. The key `free` may hold arbitrary bytes. */
export function decode (bytes, free = null) {
  let value
  try {
    value = decodeCbor(bytes, { ...READING, tokenizer: new Reader(bytes, READING) })
  } catch (error) {
    refuse(error.message)
  }
  check(value, 1, free)
  if (!Buffer.from(encode(value)).equals(bytes)) refuse('not in canonical form')
  return value
}

function check (value, depth, free = null) {
  if (value instanceof Map || Array.isArray(value)) {
    if (depth > DEPTH_MAX) refuse('too deep')
    if (value instanceof Map && ![...value.keys()].every((key) => typeof key === 'string')) refuse('a key that is no text')
    for (const [key, inner] of value.entries()) {
      if (key !== free || !(inner instanceof Uint8Array)) check(inner, depth + 1)
    }
  } else if (value instanceof Uint8Array && value[0] !== EVENT_HEAD) {
    refuse('a byte string that is no event')
  } else if (CID.asCID(value) !== null && !isEventCid(value.bytes)) {
    refuse('a link to something that is no event')
  }
}

function isEventCid (bytes) {
  return bytes.length === 36 && EVENT_CID_HEAD.equals(bytes.subarray(0, 4))
}

/** Orders strings by code point; JavaScript's default order is by UTF-16 code unit. */
export function compareTexts (one, other) {
  return Buffer.compare(Buffer.from(one), Buffer.from(other))
}

/** SHA-256 of the concatenated strings and bytes. */
export function sha256 (...parts) {
  const hash = createHash('sha256')
  for (const part of parts) hash.update(part)
  return hash.digest()
}

/** The CID of an event's bytes, as a string. */
export function eventCid (bytes) {
  return CID.decode(Buffer.concat([EVENT_CID_HEAD, sha256(bytes)])).toString()
}

/** The 36 bytes of an event's CID. */
export function cidBytes (text) {
  return CID.parse(text).bytes
}

/** A link to an event, from its CID string. */
export function link (text) {
  return CID.parse(text)
}
