// Section 2: peer identities and signatures.

import sodium from 'libsodium-wrappers'
import { base58btc } from 'multiformats/bases/base58'
import { refuse } from './values.js'

await sodium.ready

const PEER_HEAD = Buffer.from('002408011220', 'hex')
const PEER_CHARACTERS_MAX = 64

// Small-order points by y coordinate, little-endian; 0 and 1 also have a non-canonical encoding. The high bit of the
// last byte is the sign of x.
const SMALL_ORDER = [
  '00'.repeat(32),
  `01${'00'.repeat(31)}`,
  `ec${'ff'.repeat(30)}7f`,
  `ed${'ff'.repeat(30)}7f`,
  `ee${'ff'.repeat(30)}7f`,
  'c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac037a',
  '26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05'
]

/** The public key in a peer ID; throws `BadMessage`. */
export function peerKey (peer) {
  if (typeof peer !== 'string' || peer.length > PEER_CHARACTERS_MAX) refuse('no peer id')
  let bytes
  try {
    bytes = Buffer.from(base58btc.baseDecode(peer))
  } catch {
    refuse('no peer id')
  }
  if (bytes.length !== 38 || !bytes.subarray(0, 6).equals(PEER_HEAD)) refuse('no Ed25519 peer id')
  const key = bytes.subarray(6)
  const y = Buffer.from(key)
  y[31] &= 0x7f
  if (SMALL_ORDER.includes(y.toString('hex'))) refuse('a key of small order')
  return key
}

/** The peer ID of a public key. */
export function peerId (key) {
  return base58btc.baseEncode(Buffer.concat([PEER_HEAD, key]))
}

/** Whether a peer signed these parts, the first of which is the domain. */
export function verified (peer, signature, ...parts) {
  const message = Buffer.concat(parts.map((part) => Buffer.from(part)))
  return signature.length === 64 && sodium.crypto_sign_verify_detached(signature, message, peerKey(peer))
}

/** The signing key of one peer. */
export class Identity {
  /** Creates the identity from its 32-byte seed. */
  constructor (seed) {
    const { publicKey, privateKey } = sodium.crypto_sign_seed_keypair(seed)
    this.seed = Buffer.from(seed)
    this.peer = peerId(publicKey)
    this.privateKey = Buffer.from(privateKey) // the seed followed by the public key, as in libp2p
  }

  /** The signature of these parts, the first of which is the domain. */
  sign (...parts) {
    const message = Buffer.concat(parts.map((part) => Buffer.from(part)))
    return Buffer.from(sodium.crypto_sign_detached(message, this.privateKey))
  }
}
