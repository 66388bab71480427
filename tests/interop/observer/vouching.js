// Section 10, failure detection: handles other peers' probes and acknowledgements. This peer never starts a probe.

const DOMAIN = 'coterie/vouch/1\n'

/** The data that a peer signs to acknowledge a probe. */
export function vouched (coterie, { by, n }) {
  return [DOMAIN, `${coterie}\n${by}\n${n}`]
}

/** The response to a `probe` or a `vouch` from `sender`: `[peer, frame]`, or null. `peers` are the connected peers. */
export function passOn (frame, sender, identity, coterie, peers) {
  const { kind, about, by, n } = frame
  const vouch = (signature) => ({ kind: 'vouch', about, by, n, signature: signature?.toString('hex') ?? null })
  if (kind === 'vouch') return peers.includes(by) ? [by, vouch(frame.signature)] : null
  if (about === identity.peer) return [sender, vouch(identity.sign(...vouched(coterie, frame)))]
  if (!peers.includes(about)) return [sender, vouch(null)]
  return sender === by ? [about, frame] : null
}
