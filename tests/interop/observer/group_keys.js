// Section 12: the group key, and the secret aliases of a coterie and of a pair of members.

import sodium from 'libsodium-wrappers'
import { peerKey } from './identity.js'
import { sha256 } from './values.js'

/** The alias of a coterie for holders of this group key. */
export function aliasOf (coterie, secret) {
  return sha256(['coterie/alias/1', coterie, secret].join('\n')).toString('hex')
}

/** The `without` value of a group key that excludes these former members. */
export function withoutThese (former) {
  return sha256([...former].sort().join('\n')).toString('hex')
}

/** The alias that two peers share, derived from the private key of one and the ID of the other. */
export function pairAlias (identity, peer) {
  const theirs = sodium.crypto_sign_ed25519_pk_to_curve25519(peerKey(peer))
  const own = sodium.crypto_sign_ed25519_sk_to_curve25519(identity.privateKey)
  return sha256('coterie/pair/1\n', Buffer.from(sodium.crypto_box_beforenm(theirs, own))).toString('hex')
}

/** The alias for the best key that members offer, or null if there is none. `offers` maps peers to keys. */
export function aliasToUse (coterie, { members, former }, offers) {
  if (former.length === 0) return coterie
  const without = withoutThese(former)
  const good = [...offers].filter(([peer, key]) => members.has(peer) && key.without === without).map(([, key]) => key)
  const [best] = good.sort((one, other) => other.n - one.n || (other.secret > one.secret ? 1 : -1))
  return best === undefined ? null : aliasOf(coterie, best.secret)
}
