// Section 10: a member's js-libp2p session. It requests the log, and receives and publishes announcements.

import './polyfill.js'
import { noise } from '@chainsafe/libp2p-noise'
import { yamux } from '@chainsafe/libp2p-yamux'
import { privateKeyFromRaw } from '@libp2p/crypto/keys'
import { gossipsub, TopicValidatorResult } from '@libp2p/gossipsub'
import { identify } from '@libp2p/identify'
import { ping } from '@libp2p/ping'
import { tcp } from '@libp2p/tcp'
import { multiaddr } from '@multiformats/multiaddr'
import { createLibp2p } from 'libp2p'
import { Clock } from './clock.js'
import { checkpointsOf } from './cut.js'
import { decodeEvent } from './events.js'
import { decodeFrame, eventFrames, FrameReader, frontierOf, GOSSIP_BYTES_MAX, HEADS_SHOWN_MAX, writeFrame } from './frames.js'
import { aliasToUse } from './group_keys.js'
import { MEMBER_VERSION_MIN } from './invites.js'
import { Membership } from './members.js'
import { State } from './runs.js'
import { BadMessage, encode, link, refuse, sha256 } from './values.js'
import { passOn } from './vouching.js'

export const FRAMES_PROTOCOL = '/coterie/frames/1'

const ANNOUNCE_INTERVAL_MS = 10_000
const REDIAL_INTERVAL_MS = 2_000
const DIAL_TIMEOUT_MS = 10_000
const NEVER_MS = 2 ** 31 - 1
const CHECKPOINTS_SHOWN_MAX = 2

/** The gossip topic of a coterie for one of its aliases. */
export function topicOf (alias) {
  return sha256('coterie/topic/1\n', alias).toString('hex')
}

/** The message ID of an announcement; the library's default differs from that of other implementations. */
function messageId ({ from, sequenceNumber }) {
  const number = Buffer.alloc(8)
  number.writeBigUInt64BE(sequenceNumber)
  return Buffer.concat([from.toMultihash().bytes, number])
}

/** A js-libp2p node with the protocols that all peers support; `listen` is a list of multiaddrs. */
export function makeNode (identity, { listen = [], ...rest } = {}) {
  return createLibp2p({
    privateKey: privateKeyFromRaw(identity.privateKey),
    addresses: { listen },
    transports: [tcp()],
    connectionEncrypters: [noise()],
    streamMuxers: [yamux()],
    services: {
      identify: identify(),
      ping: ping(),
      pubsub: gossipsub({ allowPublishToZeroTopicPeers: true, msgIdFn: messageId })
    },
    ...rest
  })
}

/** Syncs a clock with peers at these addresses. Calls `onUpdate` when it grows, with true once it matches a peer. */
export class Session {
  #boot = Date.now()
  #announced = 0
  #lastAnnouncements = new Map() // [boot, n] of each peer's last announcement
  #outbound = new Map() // a promise of the outbound stream to each peer
  #resync = null // the partially received clock of a state transfer
  #offers = new Map() // the group key that each peer uses
  #timers = []
  #isStopped = false

  constructor ({ clock, identity, join, addresses, name, onUpdate, onRefusal }) {
    Object.assign(this, { clock, identity, join, addresses, name, onUpdate, onRefusal })
    this.alias = clock.coterie
  }

  /** Makes the initial connection; throws if no address responds. */
  async start () {
    this.node = await makeNode(this.identity)
    await this.node.handle(FRAMES_PROTOCOL, (stream, connection) => this.#read(stream, connection))
    this.node.services.pubsub.addEventListener('message', ({ detail }) => this.#handleAnnouncement(detail.from.toString(), decodeFrame(detail.data)))
    this.#listen()
    await this.#connect()
    this.#timers.push(setInterval(() => this.announce(), ANNOUNCE_INTERVAL_MS))
    this.#timers.push(setInterval(() => this.#reconnect(), REDIAL_INTERVAL_MS))
  }

  /** Announces the shutdown and stops. */
  async stop () {
    this.#isStopped = true
    this.#timers.forEach(clearInterval)
    await this.announce(true)
    await this.node.stop()
  }

  /** Publishes a heartbeat with this member's frontier to all members. */
  async announce (leaving = false) {
    const announcement = this.#announcement(leaving)
    try {
      if (this.alias !== null) await this.node.services.pubsub.publish(topicOf(this.alias), encode(announcement))
      else await Promise.all(this.node.getPeers().map((peer) => this.#send(peer, announcement)))
    } catch (error) {
      if (!this.#isStopped) console.error(`not announced: ${error.message}`)
    }
  }

  #announcement (leaving) {
    this.#announced += 1
    const heads = this.clock.heads.slice(0, HEADS_SHOWN_MAX).map(link)
    const about = { boot: this.#boot, n: this.#announced, name: this.name, labels: [], slots: 0, leaving, claims: [], addrs: [] }
    return { kind: 'announce', ...about, heads, set: this.clock.fingerprint, events: [], version: MEMBER_VERSION_MIN }
  }

  /** Publishes and subscribes under the alias of the remaining members. */
  #rename () {
    const alias = aliasToUse(this.clock.coterie, new Membership(this.clock), this.#offers)
    if (alias === this.alias) return
    this.alias = alias
    if (alias !== null) this.#listen()
    this.announce()
  }

  #listen () {
    const { pubsub } = this.node.services
    const topic = topicOf(this.alias)
    pubsub.topicValidators.set(topic, (_, message) => this.#validate(message))
    pubsub.subscribe(topic)
  }

  async #connect () {
    const failures = []
    for (const address of this.addresses) {
      try {
        const connection = await this.node.dial(multiaddr(address), { signal: AbortSignal.timeout(DIAL_TIMEOUT_MS) })
        const peer = connection.remotePeer
        await this.#send(peer, this.#introduction())
        await this.#send(peer, this.#announcement(false))
        await this.#ask(peer)
        return
      } catch (error) {
        failures.push(`${address}: ${error.message}`)
      }
    }
    throw new Error(`no peer answers\n${failures.join('\n')}`)
  }

  /** Our entry event and another peer's event that follows it, so that the invitation need not still be valid. */
  #introduction () {
    const { cid, author } = decodeEvent(this.join)
    const witness = [...this.clock.events.values()].find((event) =>
      event.prev !== null && event.author !== author && event.parents.includes(cid))
    return { kind: 'events', events: [this.join, ...(witness === undefined ? [] : [witness.bytes])] }
  }

  async #reconnect () {
    if (this.#isStopped || this.node.getConnections().length > 0) return
    await this.#connect().catch(() => {}) // retried in the next round
  }

  #ask (peer) {
    return this.#send(peer, { kind: 'want', ...frontierOf(this.clock) })
  }

  #streamTo (peer) {
    const id = peer.toString()
    if (!this.#outbound.has(id)) {
      const opening = this.node.dialProtocol(peer, FRAMES_PROTOCOL)
      const forget = () => this.#outbound.delete(id)
      opening.then((stream) => stream.addEventListener('close', forget), forget)
      this.#outbound.set(id, opening)
    }
    return this.#outbound.get(id)
  }

  async #send (peer, ...frames) {
    const stream = await this.#streamTo(peer)
    stream.inactivityTimeout = NEVER_MS
    for (const frame of frames) if (!stream.send(writeFrame(frame))) await stream.onDrain()
  }

  async #read (stream, connection) {
    stream.inactivityTimeout = NEVER_MS
    const reader = new FrameReader()
    try {
      for await (const chunk of stream) {
        for (const data of reader.take(chunk.subarray())) await this.#take(connection.remotePeer, decodeFrame(data))
      }
    } catch (error) {
      if (error instanceof BadMessage) connection.abort(error)
    }
  }

  async #take (peer, frame) {
    const isResyncing = this.#resync?.sourcePeer === peer.toString()
    if (frame.kind === 'forgotten') this.#startResync(peer.toString(), frame.checkpoints.map(decodeEvent))
    if (frame.kind === 'events' && isResyncing) frame.events.forEach((data) => this.#resync.clock.insert(decodeEvent(data), true))
    else if (frame.kind === 'events') this.#insert(frame.events, true)
    if (frame.kind === 'announce') await this.#follow(peer, frame)
    if (frame.kind === 'want') await this.#answer(peer, frame, this.clock.lacks(frame.have))
    if (frame.kind === 'refused') this.onRefusal(frame.reason)
    if (frame.kind === 'probe' || frame.kind === 'vouch') await this.#vouch(peer, frame)
    if (frame.kind === 'key') {
      this.#offers.set(peer.toString(), frame)
      this.#rename()
    }
    if (frame.kind === 'done') {
      if (isResyncing) this.#finishResync()
      this.onUpdate(frame.have.set === this.clock.fingerprint)
      if (frame.reply) await this.#answer(peer, frame, false)
    }
  }

  async #answer (peer, { have }, reply) {
    const isBehind = this.clock.isBehind(have)
    const checkpoints = this.clock.cut.checkpoints.slice(-CHECKPOINTS_SHOWN_MAX).map(({ bytes }) => bytes)
    const missing = this.clock.missing(isBehind ? { ...have, tips: [] } : have)
    const frames = [...(isBehind ? [{ kind: 'forgotten', checkpoints }] : []), ...eventFrames(missing)]
    await this.#send(peer, ...frames, { kind: 'done', ...frontierOf(this.clock), reply })
  }

  /** Receives a state transfer from a peer that pruned events we lack, then adds our events above its horizon. */
  #startResync (sourcePeer, checkpoints) {
    if (checkpoints.flatMap(checkpointsOf).length === 0) refuse('forgotten by no checkpoint')
    const clock = new Clock(this.clock.coterie, checkpoints)
    for (const event of this.clock.events.values()) if (!clock.cut.covers(event)) clock.insert(event, true)
    this.#resync = { sourcePeer, clock }
  }

  #finishResync () {
    const { clock } = this.#resync
    this.#resync = null
    if (!clock.isWhole) refuse('a clock without all that lasts')
    for (const event of this.clock.events.values()) if (!clock.cut.covers(event)) clock.insert(event, true)
    this.clock.become(clock)
    this.onUpdate(false)
  }

  /** Applies admin checkpoints once all events below them are known. Daemons also wait a further week. */
  #applyCheckpoints () {
    const { clock } = this
    for (const event of clock.events.values()) {
      const isNew = checkpointsOf(event).some((op) => !clock.cut.includes(op) && clock.holds(op) && clock.isValidCheckpoint(op))
      if (isNew && new State(clock).allows(event, 'admin')) clock.applyCheckpoint(event)
    }
  }

  async #vouch (peer, frame) {
    const peers = this.node.getPeers()
    const passed = passOn(frame, peer.toString(), this.identity, this.clock.coterie, peers.map(String))
    if (passed !== null) await this.#send(peers.find((other) => other.toString() === passed[0]), passed[1])
  }

  #insert (events, isAnswer = false) {
    const accepted = events.flatMap((data) => this.clock.insert(decodeEvent(data), isAnswer))
    if (accepted.some((event) => checkpointsOf(event).length > 0)) this.#applyCheckpoints()
    if (accepted.length > 0) this.onUpdate(false)
    if (accepted.some(({ ops }) => ops.some(({ op }) => op === 'remove' || op === 'role'))) this.#rename()
  }

  /** Validates an announcement; only valid announcements are forwarded. */
  #validate ({ data }) {
    try {
      const { kind, events } = decodeFrame(data)
      if (kind === 'announce' && data.length <= GOSSIP_BYTES_MAX && events.every(decodeEvent)) return TopicValidatorResult.Accept
    } catch {}
    return TopicValidatorResult.Reject
  }

  #handleAnnouncement (author, announcement) {
    const [boot, n] = this.#lastAnnouncements.get(author) ?? [0, 0]
    if (announcement.boot < boot || (announcement.boot === boot && announcement.n <= n)) return
    this.#lastAnnouncements.set(author, [announcement.boot, announcement.n])
    this.#insert(announcement.events)
    const [peer] = this.node.getPeers()
    if (peer !== undefined) this.#follow(peer, announcement).catch(() => {}) // retried on the next announcement
  }

  async #follow (peer, { heads }) {
    if (heads.some((cid) => !this.clock.events.has(cid))) await this.#ask(peer)
  }
}
