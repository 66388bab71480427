// Section 4: the short token, which embeds a complete certificate.

import { multiaddr } from '@multiformats/multiaddr'
import { varint } from 'multiformats'
import { base58btc } from 'multiformats/bases/base58'
import { CID } from 'multiformats/cid'
import { create as multihash } from 'multiformats/hashes/digest'
import { Identity, peerId } from './identity.js'
import { certificate } from './ops.js'
import { refuse, sha256 } from './values.js'

export const SHORT_HEAD = 'coterie2'

const SEED_DOMAIN = 'coterie/invite/1\n'
const CHECK_BYTES = 4
const ROLES = ['admin', 'submit', 'work', 'observe']
const USES = 1
const LABEL = 2
const ENTRY = 3
const ADDRESS = 5
const MEMBER = 6

/** The event CID with this SHA-256. */
function eventOf (digest) {
  return CID.createV1(0x71, multihash(0x12, digest)).toString()
}

/** The fields of a protobuf message, as `[number, value]`. */
function * fieldsOf (data) {
  let at = 0
  const next = () => {
    const [value, size] = varint.decode(data, at)
    at += size
    return value
  }
  while (at < data.length) {
    const tag = next()
    const value = next()
    if ((tag & 7) === 0) yield [tag >> 3, value]
    else if ((tag & 7) !== 2 || at + value > data.length) refuse('no protobuf')
    else yield [tag >> 3, data.subarray(at, at += value)]
  }
}

/** Decodes a short token into the format that `decodeToken` returns. */
export function decodeShortToken (packed) {
  const data = Buffer.from(base58btc.baseDecode(packed.slice(SHORT_HEAD.length)))
  const body = data.subarray(0, -CHECK_BYTES)
  if (!sha256(body).subarray(0, CHECK_BYTES).equals(data.subarray(-CHECK_BYTES))) refuse('a token that is cut or mistyped')
  const coterie = eventOf(body.subarray(5, 37))
  const issuer = peerId(body.subarray(37, 69))
  const seed = sha256(SEED_DOMAIN, body.subarray(69, 85))
  let uses = 1
  let entry = { cid: coterie, lamport: 1 }
  const labels = []
  const addresses = []
  for (const [number, value] of fieldsOf(body.subarray(149))) {
    if (number === USES) uses = value
    if (number === LABEL) labels.push(value.toString())
    if (number === ENTRY) entry = { cid: eventOf(value.subarray(0, 32)), lamport: varint.decode(value, 32)[0] }
    if (number === ADDRESS) addresses.push(`${multiaddr(value)}/p2p/${issuer}`)
    if (number === MEMBER) addresses.push(`${multiaddr(value.subarray(32))}/p2p/${peerId(value.subarray(0, 32))}`)
  }
  const rawCertificate = new Map(Object.entries({
    coterie,
    issuer,
    invite: new Identity(seed).peer,
    roles: ROLES.filter((_, place) => body[0] >> place & 1),
    labels,
    expires: body.readUInt32BE(1) * 1000,
    uses,
    signature: body.toString('hex', 85, 149)
  }))
  return { events: [], entry, certificate: certificate(rawCertificate), rawCertificate, seed, addresses }
}
