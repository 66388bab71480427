#!/usr/bin/env node
// Evaluates events for differential tests against another implementation. Prints one JSON line per input line.
//   {"events": [HEX, …]}                        whether each event is valid in isolation: [true, …]
//   {"coterie": CID, "events": [HEX, …]}        the state of a clock that receives the events in this order

import { createInterface } from 'node:readline'
import { Clock } from './clock.js'
import { digestOf } from './digest.js'
import { decodeEvent } from './events.js'
import { State } from './runs.js'
import { BadMessage } from './values.js'

function isTaken (data) {
  try {
    return Boolean(decodeEvent(data))
  } catch (error) {
    if (error instanceof BadMessage) return false
    throw error
  }
}

function outcome (coterie, events) {
  const clock = new Clock(coterie)
  for (const data of events) clock.insert(decodeEvent(data))
  const state = new State(clock)
  const tasks = [...state.runs.values()].flatMap((run) => run.tasks.map(({ id, status, ready }) => [run.id, id, status, ready]))
  return { fingerprint: clock.fingerprint, heads: clock.heads, digest: digestOf(state), tasks: tasks.sort() }
}

for await (const line of createInterface({ input: process.stdin })) {
  const { coterie, events } = JSON.parse(line)
  const all = events.map((data) => Buffer.from(data, 'hex'))
  console.log(JSON.stringify(coterie === undefined ? all.map(isTaken) : outcome(coterie, all)))
}
