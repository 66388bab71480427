// Section 3: event acceptance, and properties of the whole event set.

import { checkpointsOf, Cut, lasts } from './cut.js'
import { isIssued, isProven } from './invites.js'
import { cidBytes, compareTexts, sha256 } from './values.js'

const WAITING_MAX = 100_000
const MODULUS = 1n << 256n
const LEAP_MAX = 2 ** 20

/** The accepted events of one coterie, and those waiting for missing dependencies. */
export class Clock {
  #waiting = new Map()
  #children = new Set()
  #sum = 0n
  #places = new Set() // `author seq` of each event
  #forked = new Set() // authors of two events with the same seq
  #named = new Map() // events by the hash prefix used in wire frontiers

  #latest = 0
  #peersHavePruned = false

  /** With `checkpoints` (events), the clock receives a state transfer that is pruned below their horizon. */
  constructor (coterie, checkpoints = []) {
    this.coterie = coterie
    this.events = new Map() // by CID, parents first
    this.cut = new Cut(checkpoints)
    this.takesAll = checkpoints.length > 0
    this.#peersHavePruned = this.takesAll
    this.#latest = Math.max(0, ...checkpoints.map(({ lamport }) => lamport))
  }

  /** Replaces the contents of this clock with those of another. */
  become (other) {
    for (const key of ['events', 'cut']) this[key] = other[key]
    this.#waiting = other.#waiting
    this.#children = other.#children
    this.#sum = other.#sum
    this.#places = other.#places
    this.#forked = other.#forked
    this.#named = other.#named
    this.#latest = other.#latest
    this.#peersHavePruned = other.#peersHavePruned
  }

  /** Applies the checkpoints of one more event to the pruning horizon. */
  applyCheckpoint (event) {
    this.cut = new Cut([...this.cut.checkpoints, event])
    const counting = [...this.events.values()].filter((each) => this.#counts(each))
    this.#sum = counting.reduce((sum, each) => (sum + numberOf(each)) % MODULUS, 0n)
  }

  /** Whether all events that the initial checkpoints require to be retained have arrived. */
  get isWhole () {
    return this.cut.checkpoints.every((event) => this.events.has(event.cid) && checkpointsOf(event).every((op) => this.isValidCheckpoint(op)))
  }

  /** Whether a checkpoint accounts for every event that must be retained. */
  isValidCheckpoint ({ cut, lasting }) {
    const isBelow = ({ author, seq, prev }) => prev !== null && seq <= (cut.get(author) ?? 0)
    const below = [...this.events.values()].filter((event) => isBelow(event) && (lasts(event) || this.isForked(event.author)))
    return below.reduce((sum, each) => (sum + numberOf(each)) % MODULUS, 0n) === BigInt(`0x${lasting.toString('hex')}`)
  }

  /** Whether every event that a checkpoint prunes is known. */
  holds ({ cut }) {
    const { frontier } = this
    return [...cut].every(([author, seq]) => (frontier.get(author)?.[0] ?? 0) >= seq)
  }

  /** Whether a peer that reports these tips lacks events that are pruned here. */
  isBehind ({ tips }) {
    const remoteSeqs = new Map(tips.map(([author, seq]) => [author, seq]))
    return [...this.cut.seqs].some(([author, seq]) => (remoteSeqs.get(shortTip({ author, seq, cid: this.coterie })[0]) ?? 0) < seq)
  }

  /** Whether an author is known to have written two events with the same seq. */
  isForked (author) {
    return this.#forked.has(author)
  }

  /** Adds an event decoded by `decodeEvent`; returns the newly accepted events, parents first.
   *  `isAnswer`: the event came in a response, which omits only events that its sender has pruned. */
  insert (event, isAnswer = false) {
    if (this.events.has(event.cid) || this.#waiting.size >= WAITING_MAX) return []
    if (this.cut.covers(event)) return this.takesAll ? [this.#accept(event)] : []
    if (isAnswer && this.#peersHavePruned && this.#mayHavePrunedParents(event)) {
      if (!this.#isAcceptable(event)) return []
      this.#waiting.delete(event.cid)
      return [this.#accept(event), ...this.#wake()]
    }
    this.#waiting.set(event.cid, event)
    return this.#wake()
  }

  #wake () {
    const accepted = []
    let found
    do {
      found = false
      for (const each of this.#waiting.values()) {
        if (!this.#listDependencies(each).every((cid) => this.events.has(cid))) continue
        this.#waiting.delete(each.cid)
        if (this.#isAcceptable(each)) {
          accepted.push(this.#accept(each))
          found = true
        }
      }
    } while (found)
    return accepted
  }

  #listDependencies (event) {
    return this.cut.reaches(event.author, event.seq - 1) ? event.parents : before(event)
  }

  /** Whether an event's parents may have been pruned: its author's previous event is known or below the horizon. */
  #mayHavePrunedParents (event) {
    if (event.prev === null) return event.coterie !== null && this.#isJoining(event)
    return this.cut.reaches(event.author, event.seq - 1) || this.events.has(event.prev)
  }

  #isAcceptable (event) {
    if (event.coterie === null) return event.cid === this.coterie && event.ops[0]?.op === 'genesis'
    if (event.coterie !== this.coterie) return false
    const past = before(event).flatMap((cid) => this.events.get(cid) ?? [])
    if (this.#peersHavePruned) {
      if (event.lamport > this.#latest + LEAP_MAX) return false
    } else if (event.lamport !== 1 + Math.max(...past.map((each) => each.lamport))) return false
    if (event.prev === null) return this.#isJoining(event)
    const prev = this.events.get(event.prev)
    return prev === undefined || (prev.author === event.author && prev.seq === event.seq - 1)
  }

  #isJoining (event) {
    const [join] = event.ops
    if (join?.op !== 'join') return false
    const { certificate } = join
    return certificate.coterie === this.coterie &&
      event.time <= certificate.expires &&
      event.parents.some((cid) => this.events.has(cid) && madeAdmin(this.events.get(cid), certificate.issuer)) &&
      isIssued(certificate) &&
      isProven(join, event.author)
  }

  #accept (event) {
    this.events.set(event.cid, event)
    this.#named.set(shortTip(event)[2], event)
    event.parents.forEach((cid) => this.#children.add(cid))
    const place = `${event.author} ${event.seq}`
    if (this.#places.has(place)) this.#forked.add(event.author)
    this.#places.add(place)
    if (this.#counts(event)) this.#sum = (this.#sum + numberOf(event)) % MODULUS
    this.#latest = Math.max(this.#latest, event.lamport)
    this.#peersHavePruned ||= checkpointsOf(event).length > 0
    return event
  }

  #counts (event) {
    return !this.cut.covers(event) || lasts(event)
  }

  /** CIDs of the events that are not a parent of any event, newest first. */
  get heads () {
    const ends = [...this.events.values()].filter((event) => !this.#children.has(event.cid))
    const above = ends.filter(({ author, seq }) => !this.cut.reaches(author, seq))
    return (above.length > 0 ? above : ends).sort(newestFirst).map((event) => event.cid)
  }

  /** The latest event of each author, as a `Map` of `[seq, cid]`. */
  get frontier () {
    const tips = new Map()
    for (const { author, seq, cid } of this.events.values()) {
      const tip = tips.get(author)
      if (tip === undefined || seq > tip[0] || (seq === tip[0] && cid < tip[1])) tips.set(author, [seq, cid])
    }
    return tips
  }

  /** The fingerprint of all events, as hex. */
  get fingerprint () {
    return this.#sum.toString(16).padStart(64, '0')
  }

  /** Whether a peer that reports these tips has an event that is unknown here. */
  lacks ({ tips }) {
    return tips.some(([, , digest]) => !this.#named.has(digest))
  }

  /** The events missing from a peer that reports these tips and this fingerprint, parents first. */
  missing ({ tips, set }) {
    const last = new Map()
    for (const tip of tips) {
      const event = this.#named.get(tip[2])
      if (event !== undefined && String(shortTip(event)) === String(tip)) last.set(event.author, event.seq)
    }
    const covers = ({ author, seq }) =>
      seq <= (last.get(author) ?? 0) && !(this.#forked.has(author) && set !== this.fingerprint)
    return [...this.events.values()].filter((event) => !covers(event))
  }

  /** Whether one event causally precedes another. Events below the horizon precede all with a greater `lamport`. */
  isPast (earlier, later) {
    const least = this.events.get(earlier).lamport
    if (this.cut.covers(this.events.get(earlier))) return least < this.events.get(later).lamport
    const seen = new Set()
    const ahead = [later]
    while (ahead.length > 0) {
      for (const cid of before(this.events.get(ahead.pop()))) {
        if (cid === earlier) return true
        const event = this.events.get(cid)
        if (seen.has(cid) || event === undefined || event.lamport <= least || this.cut.covers(event)) continue
        seen.add(cid)
        ahead.push(cid)
      }
    }
    return false
  }
}

/** An event's wire frontier entry: the prefix of its author's hash, its seq, and the prefix of its own hash. */
export function shortTip ({ author, seq, cid }) {
  return [sha256(author).toString('hex', 0, 8), seq, Buffer.from(cidBytes(cid)).toString('hex', 4, 20)]
}

/** Whether an event is `last` or an earlier event by the same author; `null` precedes every event. */
export function isUpTo (clock, event, last) {
  let each = last === null ? undefined : clock.events.get(last)
  if (each !== undefined && (event.coterie === null || !clock.isForked(event.author))) return event.seq <= each.seq
  while (each !== undefined && each.seq > event.seq) each = clock.events.get(each.prev)
  return each?.cid === event.cid
}

function numberOf ({ cid }) {
  return BigInt(`0x${Buffer.from(cidBytes(cid).subarray(4)).toString('hex')}`)
}

function before (event) {
  return event.prev === null ? event.parents : [...event.parents, event.prev]
}

/** Orders by (`lamport`, CID string), ascending. */
export function inOrder (one, other) {
  return one.lamport - other.lamport || (other.coterie === null) - (one.coterie === null) || compareTexts(one.cid, other.cid)
}

function newestFirst (one, other) {
  return other.lamport - one.lamport || compareTexts(one.cid, other.cid)
}

function madeAdmin (event, peer) {
  if (event.author !== peer || event.prev !== null) return false
  return event.ops[0].op === 'genesis' || event.ops[0].certificate.roles.includes('admin')
}
