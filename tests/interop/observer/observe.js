#!/usr/bin/env node
// Follows a coterie and prints its state.

import { randomBytes } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { parseArgs } from 'node:util'
import { Clock } from './clock.js'
import { digestOf } from './digest.js'
import { decodeEvent } from './events.js'
import { Identity } from './identity.js'
import { decodeToken, writeJoin } from './invites.js'
import { State } from './runs.js'
import { Session } from './session.js'

const USAGE = `Usage: node observe.js [TOKEN] [--state FILE] [--once] [--json] [--name NAME]

Joins a coterie with a token of \`coterie invite --role observe\`, checks every event, and prints heads and digest
as \`coterie clock\` does: now, and whenever they change.

  --state FILE  keeps key and invitation there; without a TOKEN, goes on with them
  --once        ends when it holds what a peer holds
  --json        one line of JSON each time
  --name NAME   what people call this peer (default: observer)`

const QUIET_MS = 100
const ONCE_TIMEOUT_MS = 60_000

/** This peer's identity and admission, loaded from the state file or created from a token. */
function membership (token, file, name) {
  const saved = token === undefined ? JSON.parse(readFileSync(file, 'utf8')) : null
  const tokenText = saved?.token ?? token
  const invitation = decodeToken(tokenText)
  const identity = new Identity(saved ? Buffer.from(saved.seed, 'hex') : randomBytes(32))
  const join = saved ? Buffer.from(saved.join, 'hex') : writeJoin(identity, invitation, { name, time: Date.now() })
  if (!saved && file) {
    const persisted = { token: tokenText, seed: identity.seed.toString('hex'), join: join.toString('hex') }
    writeFileSync(file, JSON.stringify(persisted), { mode: 0o600, flush: true, flag: 'wx' })
  }
  return { identity, invitation, join }
}

function report (clock, peer) {
  const state = new State(clock)
  return {
    peer,
    coterie: clock.coterie,
    digest: digestOf(state),
    fingerprint: clock.fingerprint,
    events: clock.events.size,
    heads: clock.heads,
    frontier: Object.fromEntries(clock.frontier),
    members: state.members.size
  }
}

function print (summary, asJson) {
  if (asJson) return console.log(JSON.stringify(summary))
  console.log(`coterie      ${summary.coterie}, seen by ${summary.peer}`)
  console.log(`digest       ${summary.digest}`)
  console.log(`fingerprint  ${summary.fingerprint}`)
  console.log(`events       ${summary.events}, by ${summary.members} members`)
  console.log(`heads        ${summary.heads.join('\n             ')}\n`)
}

async function main () {
  const { values, positionals: [token] } = parseArgs({
    allowPositionals: true,
    options: {
      state: { type: 'string' },
      once: { type: 'boolean' },
      json: { type: 'boolean' },
      name: { type: 'string', default: 'observer' },
      help: { type: 'boolean', short: 'h' }
    }
  })
  if (values.help || (token === undefined && values.state === undefined)) return console.log(USAGE)
  const { identity, invitation, join } = membership(token, values.state, values.name)
  const clock = new Clock(invitation.certificate.coterie)
  for (const event of [...invitation.events, decodeEvent(join)]) clock.insert(event)

  const answered = Promise.withResolvers()
  let printing
  const onUpdate = (isEqual) => {
    if (isEqual) answered.resolve()
    if (values.once) return
    clearTimeout(printing)
    printing = setTimeout(() => print(report(clock, identity.peer), values.json), QUIET_MS)
  }
  const refused = Promise.withResolvers()
  refused.promise.catch(() => {}) // it may be rejected before it is awaited
  const onRefusal = (reason) => refused.reject(new Error(`not let in: ${reason}`))
  const { addresses } = invitation
  const session = new Session({ clock, identity, join, addresses, name: values.name, onUpdate, onRefusal })
  await session.start()
  const interrupted = new Promise((resolve) => ['SIGINT', 'SIGTERM'].forEach((signal) => process.once(signal, resolve)))
  const late = setTimeout(() => answered.reject(new Error('no peer has answered in time')), ONCE_TIMEOUT_MS)
  await Promise.race(values.once ? [answered.promise, refused.promise, interrupted] : [refused.promise, interrupted])
  clearTimeout(late)
  clearTimeout(printing)
  if (values.once) print(report(clock, identity.peer), values.json)
  await session.stop()
}

main().catch((error) => {
  console.error(`error: ${error.message}`)
  process.exit(1)
})
