// Section 9.1: the pruning horizon of a coterie, according to the applied checkpoints.

const LASTING = ['rules', 'remove', 'role', 'heir', 'recovery', 'register', 'unregister']

/** The combined pruning horizon of several checkpoints. */
export class Cut {
  constructor (checkpoints) {
    this.checkpoints = checkpoints // the events that contain them
    this.seqs = new Map()
    this.lamport = 0
    this.time = 0
    this.kept = new Set()
    for (const { cut, lamport, time, kept } of checkpoints.flatMap(checkpointsOf)) {
      for (const [author, seq] of cut) this.seqs.set(author, Math.max(seq, this.seqs.get(author) ?? 0))
      if (time >= this.time) this.kept = new Set([...kept, ...(time === this.time ? this.kept : [])])
      this.lamport = Math.max(this.lamport, lamport)
      this.time = Math.max(this.time, time)
    }
  }

  /** Whether an author's events up to this one may be pruned. */
  reaches (author, seq) {
    return seq <= (this.seqs.get(author) ?? 0)
  }

  /** Whether an event is below the horizon; an author's first event never is. */
  covers ({ author, seq, prev }) {
    return prev !== null && this.reaches(author, seq)
  }

  /** Whether a checkpoint is redundant. */
  includes ({ cut }) {
    return [...cut].every(([author, seq]) => this.reaches(author, seq))
  }
}

/** The checkpoints in an event. */
export function checkpointsOf ({ ops }) {
  return ops.filter(({ op, cut }) => op === 'checkpoint' && cut !== undefined)
}

/** Whether an event is retained below the horizon because it affects membership or registered workflows. */
export function lasts ({ ops }) {
  return ops.some(({ op }) => LASTING.includes(op))
}
