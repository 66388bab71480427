// Section 7: the reasons that programs compare.

const CAUSES = [
  ['no-machine', 'skipped', /^no Windows or macOS machine$/],
  ['withheld', 'skipped', /^it could publish an incomplete release$/],
  ['timeout', 'cancelled', /the job (timed out after|took more than its) \S+ minutes$/],
  ['deadlock', 'cancelled', /(^|: )deadlock: concurrency group /],
  ['artifact-unavailable', 'failure', /Unable to download the artifact/]
]

export const causeOf = (status, reason) => CAUSES.find(([, its, text]) => its === status && text.test(reason))?.[0] ?? null
