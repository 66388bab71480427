// Section 4: certificates, tokens, and the first event of a joining peer.

import { decodeEvent, writeEvent } from './events.js'
import { bytes, hex, list, record, text } from './fields.js'
import { Identity, verified } from './identity.js'
import { certificate } from './ops.js'
import { decodeShortToken, SHORT_HEAD } from './tokens.js'
import { decode, refuse } from './values.js'

/** Section 13.2: members admit no lower version. An observer runs no jobs, so it needs none of its features. */
export const MEMBER_VERSION_MIN = 9
const TOKEN_HEAD = 'coterie1.'
const TOKEN_BYTES_MAX = 65_536
const CERTIFICATE_DOMAIN = 'coterie/certificate/1\n'
const JOIN_DOMAIN = 'coterie/join/1\n'

const token = record({
  events: list(32, bytes, 1),
  certificate,
  seed: hex(32),
  addresses: list(16, text(256))
})

/** Whether a certificate is signed by its issuer. */
export function isIssued (certificate) {
  return verified(certificate.issuer, certificate.signature, CERTIFICATE_DOMAIN, certificate.signed)
}

/** Whether the first op of a joining peer's first event proves that it holds the invitation. */
export function isProven (join, joiningPeer) {
  return verified(join.certificate.invite, join.proof, JOIN_DOMAIN, `${join.certificate.coterie}\n${joiningPeer}`)
}

/**
 * Decodes a token: `certificate`, `seed`, `addresses` and the issuer's `entry` as `{cid, lamport}`. A long token also
 * has the `events` that lead to that entry, genesis first.
 */
export function decodeToken (tokenText) {
  const packed = tokenText.replace(/\s/g, '')
  if (packed.startsWith(SHORT_HEAD)) return decodeShortToken(packed)
  if (!packed.startsWith(TOKEN_HEAD)) refuse('no token')
  const data = Buffer.from(packed.slice(TOKEN_HEAD.length), 'base64url')
  if (data.length > TOKEN_BYTES_MAX) refuse('a token that is too long')
  const value = decode(data)
  const read = token(value)
  const events = read.events.map(decodeEvent)
  const isEntry = ({ author, prev }) => author === read.certificate.issuer && prev === null
  const entry = events.find(isEntry) ?? refuse('a token without its issuer')
  return { ...read, rawCertificate: value.get('certificate'), events, entry }
}

/** Encodes the event with which `identity` joins using an invitation, at the given Unix time in ms. */
export function writeJoin (identity, invitation, { name, time }) {
  const { entry, certificate, rawCertificate, seed } = invitation
  const parents = entry.cid === certificate.coterie ? [certificate.coterie] : [entry.cid, certificate.coterie]
  const proof = new Identity(seed).sign(JOIN_DOMAIN, `${certificate.coterie}\n${identity.peer}`)
  const join = { op: 'join', certificate: rawCertificate, proof: proof.toString('hex'), name, labels: [], slots: 0, version: MEMBER_VERSION_MIN }
  return writeEvent(identity, {
    coterie: certificate.coterie,
    seq: 1,
    prev: null,
    parents,
    lamport: entry.lamport + 1,
    time,
    ops: [join]
  })
}
