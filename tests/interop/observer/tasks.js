// Section 7: the state of one task, derived from its claims, releases and results.

import { combinedOf, nearestFirst, nearness } from './assignment.js'
import { compareTexts } from './values.js'

const LOST_ATTEMPTS = 20

/**
 * A task's state: `{phase, attempt, claim, result, failures, lost}`. `taskOps` has its `claims`, `releases` and `dones`,
 * each a map from event CID to the op with its `event`; `run` has `id`, `submitted` (event), `retries` and `isOnce`.
 */
export function verdictOf (run, task, taskOps, state) {
  const valid = validClaims(taskOps.claims, state)
  let failures = 0
  let last = null // the claim that held the previous attempt
  for (let attempt = 1; ; attempt += 1) {
    const claims = nearestClaims(run, task, attempt, valid)
    if (claims.length === 0) return { phase: 'open', attempt, claim: last, result: null, failures, lost: false }
    const holder = claims[0]
    const hasNext = valid.some((claim) => claim.attempt === attempt + 1)
    const result = resultOf(claims, attempt, taskOps.dones, state)
    if (result !== null) {
      if (result.status !== 'failure' || failures >= run.retries) {
        return { phase: 'ended', attempt, claim: result.claim, result, failures, lost: false }
      }
      failures += 1
    } else if (isReleased(holder, taskOps.releases, state) || !state.may(holder.event.author, 'work')) {
      const isGone = run.isOnce && !hasNext && !isReleased(holder, taskOps.releases, state)
      if (isGone || attempt - failures >= LOST_ATTEMPTS) {
        return { phase: 'open', attempt: attempt + 1, claim: holder.event.cid, result: null, failures, lost: true }
      }
    } else if (!hasNext) {
      return { phase: 'claimed', attempt, claim: holder.event.cid, result: null, failures, lost: false }
    }
    last = holder.event.cid
  }
}

function validClaims (claims, state) {
  const valid = []
  const byAttempt = (one, other) => one.attempt - other.attempt || one.event.lamport - other.event.lamport
  for (const claim of [...claims.values()].sort(byAttempt)) {
    const { cid } = claim.event
    const supersedes = (other) => other.event.cid === claim.supersedes && other.attempt === claim.attempt - 1
    const isLate = (other) => other.attempt === claim.attempt && state.clock.isPast(other.event.cid, cid)
    if (state.allows(claim.event, 'work') && (claim.attempt === 1 || valid.some(supersedes)) && !valid.some(isLate)) valid.push(claim)
  }
  return valid
}

function nearestClaims (run, task, attempt, valid) {
  const claims = valid.filter((claim) => claim.attempt === attempt)
  if (claims.length < 2) return claims
  const combined = combinedOf(run.submitted.parents, run.id, task, attempt)
  const ranked = claims.map((claim) => ({ claim, ...nearness(combined, claim.event.author) }))
  return ranked.sort(nearestFirst).map(({ claim }) => claim)
}

function resultOf (claims, attempt, dones, state) {
  for (const claim of claims) {
    const results = [...dones.values()].filter((done) => isAbout(done, claim.event, state) && done.attempt === attempt)
    if (results.length > 0) return results.sort((one, other) => compareTexts(one.event.cid, other.event.cid))[0]
  }
  return null
}

function isReleased (claim, releases, state) {
  return [...releases.values()].some((release) => isAbout(release, claim.event, state))
}

/** Whether an op refers to this claim and was written by the claim's author while it had the `work` role. */
export function isAbout (op, claim, state) {
  return op.claim === claim.cid && op.event.author === claim.author && state.allows(op.event, 'work')
}
