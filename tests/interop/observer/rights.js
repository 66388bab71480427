// Section 6: who may modify another member's runs and registrations under version 2 rules.

import { inOrder } from './clock.js'
import { compareTexts } from './values.js'

/** The valid `register` and `unregister` ops by name, latest last. */
export function selectValidRegistrations (registrations, state) {
  const counting = new Map()
  for (const op of registrations.sort((one, other) => inOrder(one.event, other.event) || one.index - other.index)) {
    if (!state.allows(op.event, 'submit')) continue
    if (!counting.has(op.name)) counting.set(op.name, [])
    const before = counting.get(op.name)
    const known = before.filter(({ event }) => event === op.event || state.clock.isPast(event.cid, op.event.cid)).at(-1)
    const isFree = known === undefined || known.op === 'unregister' || known.event.author === op.event.author
    if (isFree || isFreeToAll(op.event, state)) before.push(op)
  }
  return counting
}

/** Whether a cancel from a member with the required role is valid; `submission` is the run's submission, and `target` that or the task. */
export function mayCancel (cancel, submission, target, state) {
  const { author } = cancel.event
  return isFreeToAll(cancel.event, state) || submission.event.lamport <= state.clock.cut.lamport || author === submission.event.author || author === registrarOf(submission, state) ||
    isForNextTick(cancel, submission) || (Boolean(target.group) && isSuperseded(cancel, submission, state))
}

function isFreeToAll (event, state) {
  return state.rulesFrom === null || (state.rulesFrom > 1 && event.lamport <= state.rulesFrom) || state.allows(event, 'admin')
}

function registrarOf ({ occasion, event }, state) {
  const registrations = occasion === null ? [] : state.registrations.get(occasion[0]) ?? []
  return registrations.filter((registration) => registration.op === 'register' && registration.event.lamport < event.lamport).at(-1)?.event.author
}

function isForNextTick (cancel, submission) {
  const isTick = (op) => op.op === 'submit' && op.event === 'schedule' && op.occasion !== null
  const [submitOp] = submission.event.ops.slice(submission.index)
  return isTick(submitOp) && cancel.event.ops.some((op) => isTick(op) && op.occasion[0] === submitOp.occasion[0])
}

function isSuperseded (cancel, submission, state) {
  const isKnown = ({ event }) => state.clock.isPast(event.cid, cancel.event.cid)
  const isTarget = ({ run, task }) => run === cancel.run && task === cancel.task
  const isRival = ({ run, task }) => run !== cancel.run || (task !== '' && cancel.task !== '' && task !== cancel.task)
  const isNewer = ({ event, run, isFixed }) =>
    !isFixed || (event.lamport - submission.event.lamport || compareTexts(run, cancel.run)) >= 0
  const groups = state.entrants.filter((each) => isTarget(each) && (each.event === submission.event || isKnown(each)))
  return state.entrants.some((each) => groups.some(({ group }) => group.name === each.group.name) &&
    (cancel.waiting || each.group.cancel) && isRival(each) && isNewer(each) && isKnown(each))
}

/** The groups that a `submit` or an `expand` names, for the run or for one of its tasks. */
export function entrantsOf (op, run) {
  const tasks = op.tasks.map(({ id, group, needs }) => ({ task: id, group, isFixed: op.op === 'submit' && needs.length === 0 }))
  return [{ task: '', group: op.group ?? null, isFixed: true }, ...tasks]
    .filter(({ group }) => group !== null).map((each) => ({ ...each, run, event: op.event }))
}
