// Section 6: member removals and role changes, and which of them are valid.

import { inOrder, isUpTo } from './clock.js'
import { INTEGER_MAX } from './fields.js'
import { cidBytes } from './values.js'

const FOUNDER = ['admin', 'observe', 'submit', 'work']
const CID_PREFIX_BYTES = 16

/** All `remove`, `role` and `heir` ops of a clock, in order, each with its `event`. */
export function actsIn (clock) {
  return [...clock.events.values()].sort(inOrder)
    .flatMap((event) => event.ops.filter(({ op }) => ['remove', 'role', 'heir'].includes(op)).map((op) => ({ ...op, event })))
}

/** All `recovery` ops, in order, each with its `event`. */
function recoveryKeysIn (clock) {
  return [...clock.events.values()].sort(inOrder)
    .flatMap((event) => event.ops.filter(({ op }) => op === 'recovery').map((op) => ({ ...op, event })))
}

/** Maps each secondary key to the member that owns it. */
export function secondKeys (entries, acts) {
  return new Map([...entries].map(([peer, [entry]]) => [peer, ownerOf(entry, acts)]).filter(([, owner]) => owner))
}

/** The CIDs of the entries that would make a key secondary although it is a member, or has another owner. */
export function mixedEntries (entries, acts) {
  return [...entries.values()].filter((own) => new Set(own.map((entry) => ownerOf(entry, acts))).size > 1)
    .flatMap((own) => own.filter((entry) => ownerOf(entry, acts)).map(({ cid }) => cid))
}

/** The member whose secondary key an entry admits, if any. */
function ownerOf ({ ops: [{ certificate: used }] }, acts) {
  return used?.expires !== INTEGER_MAX
    ? undefined
    : acts.find(({ op, member, certificate }) => op === 'role' && member === used.invite &&
      certificate?.signature.equals(used.signature) && Buffer.compare(certificate.signed, used.signed) === 0)?.member
}

/** The role history of each peer, empty if there are no admin ops; `entries` are the valid entry events, by author. */
export function computeRoleHistories (entries, owners, acts, clock) {
  if (acts.length === 0) return new Map()
  const found = passThrough(entries, owners, acts, clock)
  if ([...found.values()].some((each) => each.now.includes('admin'))) return found
  const left = [...found.values()].filter((each) => each.rolesIgnoringRemoval.includes('admin') &&
    each.removals.every(({ event }) => event.author === each.peer))
  const first = ({ removals }) => [...removals].sort((one, other) => inOrder(one.event, other.event))[0].event
  const [last] = left.sort((one, other) => inOrder(first(other), first(one)))
  return passThrough(entries, owners, acts.filter(({ op, member, event }) =>
    !(op === 'remove' && member === last.peer && event.author === last.peer)), clock)
}

/** Evaluates the peers in order of seniority. */
function passThrough (entries, owners, acts, clock) {
  const places = placesOf(entries, owners)
  const about = new Map([...places.keys()].map((peer) => [peer, []]))
  const admins = new Map()
  const passed = new Set()
  const keys = recoveryKeysIn(clock)
  const all = { about, acts, places, owners, admins, passed, clock, keys }
  const buildHistory = (peer, isAdmin) => new RoleHistory(peer, entries.get(peer), isAdmin, all)
  for (const peer of places.keys()) {
    const visited = new Set()
    for (const waiting = [peer]; waiting.length > 0;) {
      const next = waiting.at(-1)
      if (places.has(next) && !passed.has(next) && !visited.has(next)) {
        visited.add(next)
        waiting.push(...recovered(next, buildHistory(next, true), entries, all).reverse())
        continue
      }
      waiting.pop()
      if (!places.has(next) || passed.has(next)) continue
      passed.add(next)
      const history = buildHistory(next, true)
      const adminActs = history.wasAdmin ? acts.filter(({ event }) => event.author === next && history.at(event).includes('admin')) : []
      if (history.wasAdmin) admins.set(next, history)
      for (const act of adminActs) {
        if (act.op !== 'heir' && !admins.has(act.member) && isValidAct(act, clock)) about.get(act.member)?.push(act)
      }
      waiting.push(...adminActs.filter(({ op }) => op === 'heir').slice(-1).map(({ member }) => member))
    }
  }
  return new Map([...places.keys()].map((peer) => [peer, admins.get(peer) ?? buildHistory(peer, false)]))
}

/** The peers admitted by a peer's currently valid recovery keys, in key order. */
function recovered (creator, history, entries, { owners, keys }) {
  const isGuest = (invite) => ({ ops: [{ certificate }] }) => certificate?.invite === invite &&
    certificate.roles.includes('admin') && (owners.get(certificate.issuer) ?? certificate.issuer) === creator
  return keys.filter(({ event }) => event.author === creator && history.wasAdmin && history.at(event).includes('admin'))
    .flatMap(({ invite }) => [...entries].filter(([, own]) => own.some(isGuest(invite))).map(([peer]) => peer).sort())
}

/** The roles of one peer at each position in its log. */
class RoleHistory {
  constructor (peer, entries, isAdmin, all) {
    this.peer = peer
    this.clock = all.clock
    this.isAdmin = isAdmin
    Object.assign(this, collectChanges(peer, all))
    const good = entries.filter((entry) => isKept(entry, all))
    this.isLate = good.length === 0
    this.invited = rolesBy(this.isLate ? entries : good)
    this.wasAdmin = !this.isLate && [this.invited, ...this.changes.map(({ roles }) => roles)].some((roles) => roles.includes('admin'))
    this.rolesIgnoringRemoval = this.#roles(this.changes)
    this.isGone = this.isLate || this.removals.length > 0
    this.now = this.isGone ? [] : this.rolesIgnoringRemoval
  }

  at (event) {
    if (!this.removals.every((act) => isBefore(event, act, this.clock))) return []
    const isNamed = this.removals.some((act) => act.event.author !== this.peer)
    if (this.isLate) return isNamed ? this.invited.filter((role) => role === 'work') : []
    return this.#roles(this.changes.filter((act) => !isBefore(event, act, this.clock)))
  }

  #roles (changes) {
    const last = findLatestChanges(changes)
    const roles = last.length === 0 ? this.invited : FOUNDER.filter((role) => last.every((each) => each.roles.includes(role)))
    return roles.filter((role) => this.isAdmin || role !== 'admin')
  }
}

/** The admin ops accepted so far that target a peer, including its own leave ops. */
function collectChanges (peer, { about, acts, clock }) {
  const removals = about.get(peer).filter(({ op }) => op === 'remove')
  const leaves = acts.filter(({ op, member, event }) => op === 'remove' && member === peer && event.author === peer &&
    removals.every((act) => isBefore(event, act, clock)))
  return { removals: [...removals, ...leaves], changes: about.get(peer).filter(({ op }) => op === 'role') }
}

/** Whether an entry's invitation is valid, along with those in its issuer chain that have not been evaluated yet. */
function isKept (entry, all) {
  for (let event = entry; event.ops[0].op !== 'genesis';) {
    const { certificate } = event.ops[0]
    const issuer = all.owners.get(certificate.issuer) ?? certificate.issuer
    if (!all.places.has(issuer)) return false
    const { removals, changes } = collectChanges(issuer, all)
    const ends = [...removals, ...findLatestChanges(changes).filter(({ roles }) => !roles.includes('admin'))]
    const name = Buffer.from(cidBytes(event.cid)).toString('hex', 4, 4 + CID_PREFIX_BYTES)
    const outlasts = (end) => end.author === issuer && all.keys.some((key) =>
      key.event.author === issuer && key.invite === certificate.invite && isUpTo(all.clock, key.event, end.cid))
    if (!ends.every(({ keep, event: end }) => keep.some((each) => each.toString('hex') === name) || outlasts(end))) return false
    if (all.admins.has(issuer)) return true
    const isPromoted = changes.some(({ roles }) => roles.includes('admin'))
    if (all.passed.has(issuer) || (issuer !== certificate.issuer && !isPromoted)) return false
    event = all.places.get(issuer)
  }
  return true
}

function findLatestChanges (changes) {
  const replaced = new Set(changes.flatMap(({ after }) => after))
  return changes.filter(({ event }) => !replaced.has(event.cid))
}

/** Whether the member wrote an event before an admin op took effect for it. */
function isBefore (event, act, clock) {
  return isUpTo(clock, event, act.member === act.event.author ? act.event.cid : act.last)
}

function isValidAct ({ member, last, seq, event }, clock) {
  if (last === null) return true
  const named = clock.events.get(last)
  return event.parents.includes(last) && named.author === member && named.seq === seq
}

/** The peers in order of seniority, each with the entry event that determines its rank. */
export function placesOf (entries, owners) {
  const places = new Map()
  const guests = []
  const issuerOf = ({ ops: [{ certificate: { issuer } }] }) => owners.get(issuer) ?? issuer
  for (const [peer, own] of entries) {
    if (owners.has(peer)) continue
    const asAdmin = own.filter((entry) => rolesBy([entry]).includes('admin'))
    for (const entry of asAdmin.length > 0 ? asAdmin : own) {
      if (entry.ops[0].op === 'genesis') places.set(peer, entry)
      else guests.push(entry)
    }
  }
  for (let issuers = [...places.keys()]; issuers.length > 0;) {
    const rank = (entry) => {
      const { expires, invite } = entry.ops[0].certificate
      return [issuers.indexOf(issuerOf(entry)), expires, invite, entry.author]
    }
    const found = guests.filter((entry) => !places.has(entry.author) && issuers.includes(issuerOf(entry)))
      .sort((one, other) => compareLists(rank(one), rank(other)))
    issuers = []
    for (const entry of found) {
      if (places.has(entry.author)) continue
      places.set(entry.author, entry)
      issuers.push(entry.author)
    }
  }
  return places
}

function compareLists (one, other) {
  const at = one.findIndex((value, index) => value !== other[index])
  return at === -1 ? 0 : one[at] < other[at] ? -1 : 1
}

function rolesBy (entries) {
  const roles = entries.flatMap(({ ops: [first] }) => first.op === 'genesis' ? FOUNDER : first.certificate.roles)
  return [...new Set(roles)].sort()
}
