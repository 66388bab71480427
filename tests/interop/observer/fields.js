// Validators for map fields. Each takes a decoded value and returns it validated, or throws `BadMessage`.

import { CID } from 'multiformats/cid'
import { peerKey } from './identity.js'
import { Float, refuse } from './values.js'

export const INTEGER_MAX = 2 ** 53

const EVENT = /^bafyrei[a-z2-7]{52}$/
const BLOB = /^baf(kr|yb)ei[a-z2-7]{52}$/

/** An integer in the given range. */
export const integer = (least, greatest) => (value) => {
  const number = typeof value === 'bigint' && value <= INTEGER_MAX ? Number(value) : value
  if (!Number.isInteger(number) || number < least || number > greatest) refuse(`no integer of ${least} to ${greatest}`)
  return number
}

/** An integer or float in the given range. */
export const number = (least, greatest) => (value) => {
  const plain = value instanceof Float ? value.value : Number(integer(-INTEGER_MAX, INTEGER_MAX)(value))
  if (plain < least || plain > greatest) refuse(`no number of ${least} to ${greatest}`)
  return plain
}

/** A string with a maximum length in code points. */
export const text = (most) => (value) => {
  if (typeof value !== 'string' || [...value].length > most) refuse(`no text of at most ${most}`)
  return value
}

/** Lowercase hex that encodes the given number of bytes. */
export const hex = (size) => (value) => {
  if (typeof value !== 'string' || value.length !== 2 * size || !/^[0-9a-f]*$/.test(value)) refuse(`no hex of ${size} bytes`)
  return Buffer.from(value, 'hex')
}

/** A boolean. */
export function flag (value) {
  if (typeof value !== 'boolean') refuse('neither true nor false')
  return value
}

/** One of the given strings. */
export const choice = (...texts) => (value) => {
  if (!texts.includes(value)) refuse(`none of ${texts.join(', ')}`)
  return value
}

const cid = (pattern) => (value) => {
  if (typeof value !== 'string' || !pattern.test(value)) refuse('no CID of its kind')
  try {
    if (CID.parse(value).toString() === value) return value
  } catch {}
  return refuse('no CID')
}

/** The CID of an event, as a string. */
export const event = cid(EVENT)

/** The CID of a blob, as a string. */
export const blob = cid(BLOB)

/** A link to an event; returns its CID as a string. */
export function eventLink (value) {
  return CID.asCID(value) === null ? refuse('no link') : event(value.toString())
}

/** A peer ID, as a string. */
export function peer (value) {
  peerKey(value)
  return value
}

/** A byte string. */
export function bytes (value) {
  return value instanceof Uint8Array ? value : refuse('no byte string')
}

/** Null, or a value that `read` accepts; a missing field is also null. */
export const orNull = (read) => optional(null, (value) => value === null ? null : read(value))

/** A list with a maximum length. */
export const list = (most, read, least = 0) => (value) => {
  if (!Array.isArray(value) || value.length < least || value.length > most) refuse(`no list of ${least} to ${most}`)
  return value.map(read)
}

/** A tuple with exactly these items. */
export const tuple = (...reads) => (value) => {
  if (!Array.isArray(value) || value.length !== reads.length) refuse(`no list of ${reads.length}`)
  return reads.map((read, index) => read(value[index]))
}

/** A map with a maximum size. */
export const mapOf = (most, readKey, read) => (value) => {
  if (!(value instanceof Map) || value.size > most) refuse(`no map of at most ${most}`)
  return new Map([...value].map(([key, inner]) => [readKey(key), read(inner)]))
}

/** An optional field. */
export const optional = (absent, read) => Object.assign((value) => read(value), { absent })

/** A map with these fields; unknown fields are ignored, or rejected if `isExact` is set. */
export const record = (shape, isExact = false) => (value) => {
  if (!(value instanceof Map)) refuse('no map')
  if (isExact && value.size !== Object.keys(shape).length) refuse('a key too many, or one too few')
  const parsed = {}
  for (const [key, read] of Object.entries(shape)) {
    if (value.has(key)) parsed[key] = read(value.get(key))
    else if ('absent' in read) parsed[key] = read.absent
    else refuse(`${key} is missing`)
  }
  return parsed
}
