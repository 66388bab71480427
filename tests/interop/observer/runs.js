// Sections 6 and 7: the state of members, runs and registered workflows, derived from all accepted events.

import { base32 } from 'multiformats/bases/base32'
import { Membership, rulesFrom } from './members.js'
import { needed } from './ops.js'
import { selectValidRegistrations, entrantsOf, mayCancel } from './rights.js'
import { isAbout, verdictOf } from './tasks.js'
import { compareTexts, sha256 } from './values.js'
import { causeOf } from './reasons.js'

const TASKS_MAX = 1024
const RUN_CHARACTERS = 26
const OF_TASKS = { claim: 'claims', release: 'releases', done: 'dones', expand: 'expands' }

/** The current state of a clock; rebuilt when new events arrive. */
export class State {
  constructor (clock) {
    this.clock = clock
    const events = [...clock.events.values()]
    this.membership = new Membership(clock)
    this.members = this.membership.members
    this.rulesFrom = rulesFrom(events)
    this.runs = new Map() // by ID, in order of first mention
    this.entrants = [] // everything that has ever named a concurrency group
    const ops = events.flatMap((event) => event.ops.map((op, index) => ({ ...op, event, index })))
    const { cut } = clock
    this.registrations = selectValidRegistrations(ops.filter(({ op }) => op === 'register' || op === 'unregister'), this)
    this.registered = new Map([...this.registrations].flatMap(([name, registrations]) => registrations.slice(-1).map((registration) => [name, registration])))
    ops.filter((op) => !cut.covers(op.event) || cut.kept.has(runOf(op))).forEach((op) => this.#read(op))
    for (const [id, run] of this.runs) if (cut.lamport > 0 && run.submission === null) this.runs.delete(id) // pruned
    for (const run of this.runs.values()) run.look(this)
    this.#settleOccasions()
  }

  /** Whether a peer currently has a role. */
  may (peer, role) {
    return this.members.get(peer)?.roles.includes(role) ?? false
  }

  /** Whether the author of an event had a role when writing it. */
  allows (event, role) {
    return this.membership.rolesAt(event).includes(role)
  }

  #read (op) {
    const id = runOf(op)
    if (id === undefined) return
    if (!this.runs.has(id)) this.runs.set(id, new Run(id))
    this.runs.get(id).read(op)
    if (op.op === 'submit' || op.op === 'expand') this.entrants.push(...entrantsOf(op, id))
  }

  /** Among runs with the same trigger key, marks all but one as replaced. */
  #settleOccasions () {
    const first = new Map()
    for (const run of this.runs.values()) {
      if (!run.submission?.occasion || !this.allows(run.submission.event, 'submit')) continue
      const occasion = JSON.stringify(run.submission.occasion)
      const other = first.get(occasion)
      const [kept, replaced] = other === undefined || comesBefore(run, other) ? [run, other] : [other, run]
      first.set(occasion, kept)
      replaced?.replace()
    }
    const { time, kept } = this.clock.cut
    for (const run of first.values()) if (run.submission.event.time <= time && run.isUndecided && !kept.has(run.id)) run.replace()
  }
}

/** One run: the current state of its tasks, and the ops for every task, including unknown ones. */
class Run {
  constructor (id) {
    this.id = id
    this.submission = null
    this.taskOps = new Map()
    this.cancels = new Map()
    this.tasks = []
    this.isReplaced = false
  }

  /** Applies an op; if one event has several ops for the same target, the last one wins. */
  read (op) {
    if (op.op === 'submit') this.submission = op
    else if (op.op === 'cancel') this.cancels.set(`${op.event.cid} ${op.task}`, op)
    else {
      if (!this.taskOps.has(op.task)) this.taskOps.set(op.task, nothing())
      this.taskOps.get(op.task)[OF_TASKS[op.op]].set(op.event.cid, op)
    }
  }

  /** Computes the tasks, each with its `verdict`, `status` and `ready` flag. */
  look (state) {
    if (this.submission === null) return
    this.tasks = this.#unfolded(state)
    this.tasks.forEach((task, place) => this.#evaluate(task, this.tasks.slice(0, place), state))
  }

  get isUndecided () {
    return this.tasks.some((task) => task.status === null)
  }

  /** Another run with the same trigger key supersedes this one. */
  replace () {
    this.isReplaced = true
    for (const task of this.tasks) if (task.status === null) Object.assign(task, { status: 'cancelled', ready: false })
  }

  /** The submitted tasks, with each deferred task replaced by its matrix combinations. */
  #unfolded (state) {
    const { event: submitted, retries, care } = this.submission
    const run = { id: this.id, submitted, retries, isOnce: care === 'at-most-once' }
    const withVerdict = (task) => ({ ...task, verdict: verdictOf(run, task.id, this.taskOps.get(task.id) ?? nothing(), state) })
    const asked = this.submission.tasks
    const ids = new Set(asked.map((task) => task.id))
    const places = new Map()
    let count = asked.length
    for (const [index, spec] of asked.entries()) {
      const task = withVerdict(spec)
      const cells = this.#cellsOf(task, state)
      const isWellFormed = new Set(cells.map((cell) => cell.id)).size === cells.length && !cells.some((cell) => ids.has(cell.id)) &&
        count - 1 + cells.length <= TASKS_MAX
      places.set(spec, cells.length > 0 && isWellFormed ? cells.map(withVerdict) : [{ ...task, isMalformed: !isWellFormed }])
      cells.forEach((cell) => isWellFormed && ids.add(cell.id))
      count += places.get(spec).length - 1
      const needs = spec.needs.flatMap((need) => needed(need, spec, asked.slice(0, index)))
      for (const each of places.get(spec)) each.awaits = needs.flatMap((need) => places.get(need))
    }
    return [...places.values()].flat()
  }

  #cellsOf (task, state) {
    const { result } = task.verdict
    if (!task.deferred || result?.status !== 'success') return []
    const claim = { cid: result.claim, author: result.event.author }
    const expands = [...this.taskOps.get(task.id).expands.values()].filter((expand) => isAbout(expand, claim, state))
    const [first] = expands.sort((one, other) => compareTexts(one.event.cid, other.event.cid))
    return (first?.tasks ?? []).map((cell) => ({ ...cell, job: task.job, if: cell.if || task.if, deferred: false }))
  }

  #evaluate (task, before, state) {
    const { phase, lost } = task.verdict
    const isAwaited = task.awaits.some((need) => need.status === null || need.verdict.phase === 'claimed')
    task.status = this.#computeStatus(task, state)
    if (task.status === null && !isAwaited && !task.if && !task.awaits.every(hasSucceeded)) task.status = 'skipped'
    const unfinished = before.filter((other) => other.job === task.job && other.verdict.result === null && !other.verdict.lost)
    const hasTurn = task.max_parallel === 0 || unfinished.length < task.max_parallel
    task.ready = task.status === null && phase === 'open' && !lost && !isAwaited && hasTurn
  }

  /** The status that a task has regardless of its needs. */
  #computeStatus (task, state) {
    const { result, lost } = task.verdict
    if (task.isMalformed) return 'failure'
    if (result !== null) return result.status
    if ([...this.cancels.values()].some((cancel) => this.#counts(cancel, task, state))) return 'cancelled'
    if (lost) return 'failure'
    const hasFailedSibling = this.tasks.some((other) => other.job === task.job && !other.coe && hasFailed(other))
    return task.fail_fast && hasFailedSibling ? 'cancelled' : null
  }

  #counts (cancel, task, state) {
    const isOfRun = cancel.task === ''
    if (!isOfRun && cancel.task !== task.id) return false
    if (!state.allows(cancel.event, 'submit') && (isOfRun || !state.allows(cancel.event, 'work'))) return false
    if (!mayCancel(cancel, this.submission, isOfRun ? this.submission : task, state)) return false
    return !cancel.waiting || !(isOfRun ? this.tasks : [task]).some(hasStarted)
  }
}

function nothing () {
  return { claims: new Map(), releases: new Map(), dones: new Map(), expands: new Map() }
}

function hasSucceeded (task) {
  if (causeOf(task.status, task.verdict.result?.reason) === 'no-machine') return true
  return task.status === 'success' || (task.coe && task.status === 'failure')
}

function hasFailed ({ verdict }) {
  return verdict.lost || verdict.result?.status === 'failure'
}

function hasStarted ({ verdict }) {
  return verdict.phase !== 'open' || verdict.failures > 0
}

function comesBefore (one, other) {
  const rank = Number(one.isUndecided) - Number(other.isUndecided) || one.submission.event.lamport - other.submission.event.lamport
  return (rank || compareTexts(one.id, other.id)) < 0
}

/** The ID of the run that an op refers to. */
export function runOf (op) {
  return op.op === 'submit' ? runId(op.event.cid, op.index) : op.run
}

function runId (cid, index) {
  return base32.baseEncode(sha256(`${cid}/${index}`)).slice(0, RUN_CHARACTERS)
}
