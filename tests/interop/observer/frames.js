// Section 10: peer messages other than events, and their framing on a stream.

import { shortTip } from './clock.js'
import { EVENT_BYTES_MAX } from './events.js'
import { bytes, eventLink, flag, hex, INTEGER_MAX, integer, list, optional, orNull, peer, record, text } from './fields.js'
import { decode, encode, refuse } from './values.js'

export const FRAME_BYTES_MAX = 131_072
export const GOSSIP_BYTES_MAX = 16_384
export const HEADS_SHOWN_MAX = 8

const AUTHORS_MAX = 1024
const EVENTS_MAX = 1024
const EVENTS_FRAME_BYTES = 48 * 1024
const LENGTH_BYTES = 4
const FRONTIER_HEAD = 'aa'
const FINGERPRINT_END = 33
const TIP_BYTES = 32

const eventBytes = (value) => bytes(value).length <= EVENT_BYTES_MAX ? value : refuse('an event that is too long')
const events = optional([], list(EVENTS_MAX, eventBytes))
const texts = (most) => optional([], list(most, text(256)))

const KINDS = {
  events: record({ events }),
  want: record({ have: frontier }),
  peers: record({ records: optional([], list(256, text(8192))), set: orNull(hex(32)) }),
  done: record({ have: frontier, reply: flag }),
  probe: record({ about: peer, by: peer, n: integer(0, INTEGER_MAX) }),
  vouch: record({ about: peer, by: peer, n: integer(0, INTEGER_MAX), signature: orNull(hex(64)), machine: optional('', text(256)) }),
  refused: record({ reason: text(512) }),
  forgotten: record({ checkpoints: list(2, eventBytes) }),
  drain: record({ on: flag, keep: flag }),
  key: record({ secret: hex(16), n: integer(1, INTEGER_MAX), made: integer(0, INTEGER_MAX), without: hex(32) }),
  announce: record({
    boot: integer(0, INTEGER_MAX),
    n: integer(0, INTEGER_MAX),
    name: text(64),
    labels: texts(32),
    slots: integer(0, 10_000),
    leaving: flag,
    claims: optional([], list(64, eventLink)),
    addrs: texts(16),
    heads: optional([], list(HEADS_SHOWN_MAX, eventLink)),
    set: hex(32),
    events
  })
}

/** Decodes a peer's frontier: its fingerprint as `set`, and its `tips` in `shortTip` format. */
function frontier (value) {
  const data = Buffer.from(bytes(value))
  const count = (data.length - FINGERPRINT_END) / TIP_BYTES
  if (!Number.isInteger(count) || count < 0 || count > AUTHORS_MAX) refuse('no frontier, or one of too many authors')
  const tips = Array.from({ length: count }, (_, place) => {
    const tip = data.subarray(FINGERPRINT_END + place * TIP_BYTES)
    return [tip.toString('hex', 0, 8), integer(1, INTEGER_MAX)(tip.readBigUInt64BE(8)), tip.toString('hex', 16, 32)]
  })
  return { set: data.toString('hex', 1, FINGERPRINT_END), tips }
}

/** Decodes a frame or an announcement as `{kind, …}`; unknown kinds have no other fields. Throws `BadMessage`. */
export function decodeFrame (data) {
  if (data.length > FRAME_BYTES_MAX) refuse('a frame that is too long')
  const value = decode(data)
  const { kind } = record({ kind: text(16) })(value)
  return Object.hasOwn(KINDS, kind) ? { kind, ...KINDS[kind](value) } : { kind }
}

/** Encodes a frame for a stream: its length, followed by its bytes. */
export function writeFrame (value) {
  const data = encode(value)
  const length = Buffer.alloc(LENGTH_BYTES)
  length.writeUInt32BE(data.length)
  return Buffer.concat([length, data])
}

/** A clock's frontier for a `want` or `done` frame; above the author limit, keeps the highest seqs. */
export function frontierOf ({ frontier, fingerprint }) {
  let all = [...frontier].map(([author, [seq, cid]]) => shortTip({ author, seq, cid }))
  if (all.length > AUTHORS_MAX) all = all.sort(([, one], [, other]) => other - one).slice(0, AUTHORS_MAX)
  const tips = all.map(([author, seq, digest]) => author + seq.toString(16).padStart(16, '0') + digest)
  return { have: Buffer.from([FRONTIER_HEAD, fingerprint, ...tips].join(''), 'hex') }
}

/** The `events` frames that carry these events, parents first. */
export function * eventFrames (all) {
  let batch = []
  let size = 0
  for (const event of all) {
    if (batch.length > 0 && (size + event.bytes.length > EVENTS_FRAME_BYTES || batch.length === EVENTS_MAX)) {
      yield { kind: 'events', events: batch }
      batch = []
      size = 0
    }
    batch.push(event.bytes)
    size += event.bytes.length
  }
  if (batch.length > 0) yield { kind: 'events', events: batch }
}

/** Splits stream chunks into raw frames; throws `BadMessage` if a frame is too long. */
export class FrameReader {
  #left = Buffer.alloc(0)

  /** Consumes a chunk; returns the frames that it completes. */
  take (chunk) {
    this.#left = Buffer.concat([this.#left, chunk])
    const frames = []
    while (this.#left.length >= LENGTH_BYTES) {
      const end = LENGTH_BYTES + this.#left.readUInt32BE()
      if (end - LENGTH_BYTES > FRAME_BYTES_MAX) refuse('a frame that is too long')
      if (this.#left.length < end) break
      frames.push(this.#left.subarray(LENGTH_BYTES, end))
      this.#left = this.#left.subarray(end)
    }
    return frames
  }
}
