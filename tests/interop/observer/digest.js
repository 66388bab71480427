// Section 9: a hash of all state that peers must agree on.

import { compareTexts, encode, sha256 } from './values.js'

/** The state digest, as hex. */
export function digestOf (state) {
  const members = sorted([...state.members].map(([peer, { entry, roles }]) => [peer, entry, roles]))
  const runs = sorted([...state.runs])
  const replaced = runs.filter(([, run]) => run.isReplaced).map(([id]) => id)
  const registered = [...state.registered].filter(([, op]) => op.op === 'register').map(([name, op]) => [name, op.event.cid])
  const digests = runs.map(([, run]) => sha256(encode(summaryOf(run))))
  return sha256(encode(members), ...digests, encode([replaced, sorted(registered)])).toString('hex')
}

function summaryOf (run) {
  const taskEntries = new Map()
  for (const [task, { claims, releases, dones, expands }] of run.taskOps) {
    taskEntries.set(task, [claims, releases, dones, expands].map((ops) => [...ops.keys()].sort()))
  }
  for (const { id, verdict: { phase, attempt, claim, result } } of run.tasks) {
    taskEntries.get(id)?.push(phase, attempt, claim, result?.event.cid ?? null)
  }
  const cancels = new Set([...run.cancels.values()].map((cancel) => cancel.event.cid))
  return [run.id, run.submission?.event.cid ?? null, taskEntries, [...cancels].sort()]
}

/** Sorts lists by their first string. */
function sorted (lists) {
  return lists.sort(([one], [other]) => compareTexts(one, other))
}
