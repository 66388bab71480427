// Section 5: event ops, in the order of that section's table.

import {
  blob, choice, event, flag, hex, INTEGER_MAX, integer, list, mapOf, number, optional, orNull, peer, record, text, tuple
} from './fields.js'
import { BadMessage, encode, refuse } from './values.js'

const TASKS_MAX = 1024

const anyText = text(Infinity)
const texts = (most, characters) => list(most, text(characters))
const labels = optional([], texts(32, 256))
const time = integer(0, INTEGER_MAX)
const attempt = { run: text(32), task: text(256), attempt: integer(1, 1000) }
const status = choice('success', 'failure', 'cancelled', 'skipped')
const group = record({
  name: text(400),
  cancel: optional(false, flag),
  pending: optional(1, integer(1, 100))
})

const role = choice('admin', 'submit', 'work', 'observe')
const place = { seq: integer(0, INTEGER_MAX), last: orNull(event), keep: optional([], list(1024, hex(16))) }
const LATER_KINDS = ['rules', 'remove', 'role', 'heir', 'recovery', 'checkpoint'] // unknown to the first release

const certificateFields = record({
  coterie: event,
  issuer: peer,
  invite: peer,
  roles: list(4, role, 1),
  labels,
  expires: time,
  uses: integer(1, 1_000_000),
  signature: hex(64)
}, true)

/** A certificate (section 4), with the bytes that its issuer `signed`. */
export function certificate (value) {
  const parsed = certificateFields(value)
  return { ...parsed, signed: encode(new Map([...value].filter(([key]) => key !== 'signature'))) }
}

const OF_A_TASK = {
  needs: [[], texts(512, 256)],
  labels: [[], labels],
  if: [false, flag],
  coe: [false, flag],
  fail_fast: [false, flag],
  deferred: [false, flag],
  max_parallel: [0, integer(0, TASKS_MAX)],
  group: [null, orNull(group)]
}

/** A list of tasks; a task without a `job` inherits omitted fields from the previous task. */
const tasks = (least) => (value) => {
  const all = []
  for (const map of list(TASKS_MAX, (each) => each, least)(value)) {
    if (!(map instanceof Map)) refuse('a task that is no map')
    const before = map.has('job') ? undefined : all.at(-1) ?? refuse('a cell without a job')
    const job = before?.job ?? text(256)(map.get('job'))
    const id = before === undefined ? optional(job, text(256)) : text(256)
    const shape = { id }
    for (const [key, [absent, read]] of Object.entries(OF_A_TASK)) shape[key] = optional(before?.[key] ?? absent, read)
    all.push({ job, ...record(shape)(map) })
  }
  return all
}

/** The tasks of a submission, which must be well-formed. */
const orderedTasks = (value) => {
  const all = tasks(1)(value)
  if (new Set(all.map((task) => task.id)).size !== all.length) refuse('a task twice')
  all.forEach((task, place) => task.needs.forEach((need) => needed(need, task, all.slice(0, place))))
  return all
}

/** The earlier tasks that one entry of a task's `needs` refers to. */
export function needed (need, task, before) {
  const ofJob = need === task.job ? [] : before.filter((other) => other.job === need)
  const found = ofJob.length > 0 ? ofJob : before.filter((other) => other.id === need)
  return found.length > 0 ? found : refuse(`${task.id} needs ${need}, which does not precede it`)
}

const OPS = {
  genesis: { name: text(64), nonce: hex(16), policy: optional(new Map(), mapOf(32, anyText, text(256))) },
  join: { certificate, proof: hex(64), name: text(64), labels, slots: integer(0, 10_000) },
  rules: { version: integer(2, INTEGER_MAX), void: optional([], list(512, event)) },
  remove: { member: peer, ...place, reason: optional('', text(512)) },
  role: { member: peer, roles: list(4, role, 1), ...place, after: optional([], list(64, event)), certificate: orNull(certificate) },
  heir: { member: peer },
  recovery: { invite: peer },
  submit: {
    workflow: text(256),
    event: text(64),
    plan: blob,
    source: orNull(blob),
    inputs: optional(new Map(), mapOf(64, anyText, text(16_384))),
    priority: number(0, 1000),
    placement: choice('job', 'run'),
    care: choice('normal', 'careful', 'at-most-once'),
    retries: integer(0, 100),
    tasks: orderedTasks,
    group: optional(null, group),
    occasion: optional(null, tuple(text(256), text(256)))
  },
  claim: {
    ...attempt,
    supersedes: orNull(event),
    consumed: optional(new Map(), mapOf(512, anyText, event))
  },
  release: { ...attempt, claim: event, reason: text(512) },
  done: {
    ...attempt,
    claim: event,
    status,
    outputs: optional(new Map(), mapOf(256, anyText, text(16_384))),
    log: orNull(blob),
    started: time,
    ended: time,
    reason: text(512),
    jobs: optional([], list(1024, record({ id: text(256), status, started: time, ended: time }))),
    artifacts: optional([], list(100, record({ name: text(256), blob, size: time }))),
    caches: optional([], list(32, record({ key: text(512), version: text(64), scope: text(256), blob, size: time }))),
    steps: optional(null, blob)
  },
  expand: { ...attempt, claim: event, tasks: optional([], tasks(0)) },
  cancel: {
    run: text(32),
    reason: text(512),
    task: optional('', text(256)), // empty means the whole run
    waiting: optional(false, flag)
  },
  register: {
    name: text(256),
    workflow: blob,
    source: orNull(blob),
    events: optional([], texts(64, 256)),
    schedules: optional([], list(32, tuple(text(256), text(256)))),
    missed: choice('skip', 'latest', 'all'),
    overlap: choice('allow', 'skip', 'cancel')
  },
  unregister: { name: text(256) },
  checkpoint: {
    cut: mapOf(1024, peer, integer(1, INTEGER_MAX)),
    lamport: integer(1, INTEGER_MAX),
    time,
    lasting: hex(32),
    runs: list(256, tuple(anyText, anyText, integer(0, INTEGER_MAX))),
    kept: list(256, anyText)
  }
}

/** Decodes an op as `{op, …}`. Unknown ops, and malformed ops of a kind in `LATER_KINDS`, have no other fields. */
export function op (value) {
  const { op: kind } = record({ op: text(32) })(value)
  if (!Object.hasOwn(OPS, kind)) return { op: kind }
  try {
    return { op: kind, ...record(OPS[kind])(value) }
  } catch (error) {
    if (LATER_KINDS.includes(kind) && error instanceof BadMessage) return { op: '' }
    throw error
  }
}
