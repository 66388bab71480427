// Section 6: membership and roles.

import { actsIn, computeRoleHistories, mixedEntries, placesOf, secondKeys } from './admins.js'
import { inOrder } from './clock.js'

const FOUNDER = ['admin', 'observe', 'submit', 'work']

/** The members of a clock's coterie and their role histories. `former` lists former members. */
export class Membership {
  #roleHistories = new Map()
  former = []

  constructor (clock) {
    const events = [...clock.events.values()]
    const entries = events.filter(({ prev }) => prev === null).sort(inOrder)
    const rules = countingRules(events)
    if (rules.length === 0) {
      this.members = admitEarliestEntries(entries) // by peer ID: `{entry, roles}`
      return
    }
    const acts = actsIn(clock)
    const out = leftOut(entries, rules)
    const entered = allInvited(entries, new Set([...out, ...mixedEntries(allInvited(entries, out), acts)]))
    this.members = new Map([...entered].map(([peer, [entry]]) => [peer, { entry: entry.cid, roles: rolesOf(entered.get(peer)) }]))
    const owners = secondKeys(entered, acts)
    const places = placesOf(entered, owners)
    entered.forEach((_, peer) => places.has(peer) || this.members.delete(peer))
    this.#roleHistories = computeRoleHistories(entered, owners, acts, clock)
    for (const [peer, { isGone, now }] of this.#roleHistories) {
      if (isGone) this.former.push(peer)
      if (isGone) this.members.delete(peer)
      else this.members.get(peer).roles = now
    }
  }

  /** The roles that the author of an event had when writing it. */
  rolesAt (event) {
    return this.#roleHistories.get(event.author)?.at(event) ?? this.members.get(event.author)?.roles ?? []
  }
}

/** The lowest `lamport` of a valid `rules` op, or null. Version 2 rules apply to events above it. */
export function rulesFrom (events) {
  const rules = countingRules(events)
  return rules.length === 0 ? null : Math.min(...rules.map(({ lamport }) => lamport))
}

/** The events with a `rules` op whose authors joined as admins. */
function countingRules (events) {
  const admins = new Set(events.filter(({ prev, ops: [first] }) =>
    prev === null && (first.op === 'genesis' || first.certificate.roles.includes('admin'))).map(({ author }) => author))
  return events.filter(({ author, ops }) => admins.has(author) && ops.some((each) => each.op === 'rules'))
}

function admitEarliestEntries (entries) {
  const members = new Map()
  const admitted = new Map()
  for (const event of entries) {
    if (members.has(event.author)) continue
    const [first] = event.ops
    if (first.op === 'genesis') {
      members.set(event.author, { entry: event.cid, roles: FOUNDER })
      continue
    }
    const { issuer, invite, uses, roles } = first.certificate
    const used = admitted.get(invite) ?? 0
    if (!members.get(issuer)?.roles.includes('admin') || used >= uses) continue
    admitted.set(invite, used + 1)
    members.set(event.author, { entry: event.cid, roles: [...new Set(roles)].sort() })
  }
  return members
}

/** The valid entry events, by author. */
function allInvited (entries, out) {
  const entered = new Map()
  for (const event of entries) {
    const { author, cid, ops: [first] } = event
    const isInvited = first.op === 'genesis' || rolesOf(entered.get(first.certificate.issuer) ?? []).includes('admin')
    if (isInvited && !out.has(cid)) entered.set(author, [...entered.get(author) ?? [], event])
  }
  return entered
}

function rolesOf (entries) {
  const roles = entries.flatMap(({ ops: [first] }) => first.op === 'genesis' ? FOUNDER : first.certificate.roles)
  return [...new Set(roles)].sort()
}

/** The entry events named by a `void` op whose invitation was already used up. */
function leftOut (entries, rules) {
  if (rules.some(({ coterie }) => coterie === null)) return new Set()
  const named = new Set(rules.flatMap(({ ops }) => ops.filter((each) => each.op === 'rules').flatMap((each) => each.void)))
  const joins = entries.filter(({ ops: [first] }) => first.op === 'join')
  return new Set(joins.filter(({ cid, author, ops: [{ certificate }] }, place) => {
    const before = joins.slice(0, place).filter((other) => other.ops[0].certificate.invite === certificate.invite)
    return named.has(cid) && new Set(before.map((other) => other.author).filter((other) => other !== author)).size >= certificate.uses
  }).map(({ cid }) => cid))
}
