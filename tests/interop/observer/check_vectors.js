#!/usr/bin/env node
// Checks this implementation against the test vectors of SPEC.md: `node check_vectors.js [DIRECTORY]`.

import assert from 'node:assert/strict'
import { readdirSync, readFileSync } from 'node:fs'
import { fileURLToPath } from 'node:url'
import { basename, join } from 'node:path'
import { PeerRecord, RecordEnvelope } from '@libp2p/peer-record'
import sodium from 'libsodium-wrappers'
import { base32 } from 'multiformats/bases/base32'
import { combinedOf, nearestFirst, nearness } from './assignment.js'
import { blobCid } from './blobs.js'
import { Clock } from './clock.js'
import { checkpointsOf, lasts } from './cut.js'
import { digestOf } from './digest.js'
import { decodeEvent, writeEvent } from './events.js'
import { decodeFrame, frontierOf } from './frames.js'
import { aliasOf, pairAlias, withoutThese } from './group_keys.js'
import { Identity, peerKey, verified } from './identity.js'
import { decodeToken, isIssued } from './invites.js'
import { Membership, rulesFrom } from './members.js'
import { tasksOf } from './plans.js'
import { causeOf } from './reasons.js'
import { runOf, State } from './runs.js'
import { BadMessage, decode, encode, sha256 } from './values.js'
import { passOn } from './vouching.js'

const VECTORS = fileURLToPath(new URL('../../../protocols/coterie_protocols/vectors', import.meta.url))

const bytes = (text) => Buffer.from(text, 'hex')
const refused = (named, take) => Object.entries(named).map(([why, data]) => () =>
  assert.throws(() => take(bytes(data)), BadMessage, why))

/** Check builders by vector file. Each check is a function that throws on a mismatch. */
const CHECKS = {
  signatures: ({ message, signatures, 'peer ids to refuse': peers }) => [
    ...signatures.map(({ odd, valid, peer, signature }) => () =>
      assert.equal(verified(peer, bytes(signature), bytes(message)), valid, odd)),
    ...peers.map((peer) => () => assert.throws(() => peerKey(peer), BadMessage))
  ],

  events: ({ seeds, coterie, good, bad, 'odd but good': odd, 'not accepted': unaccepted }) => {
    const clock = new Clock(coterie)
    return [
      ...good.map((vector) => () => checkEvent(vector, new Identity(bytes(seeds[vector.author])), clock)),
      ...Object.entries(odd).map(([why, data]) => () => assert.ok(decodeEvent(bytes(data)), why)),
      ...refused(bad, decodeEvent),
      ...Object.entries(unaccepted).map(([why, data]) => () => assert.deepEqual(clock.insert(decodeEvent(bytes(data))), [], why))
    ]
  },

  invites: ({ token, 'short tokens': short, genesis, certificate, good, bad }) => {
    const over = (data) => {
      const clock = new Clock(certificate.coterie)
      clock.insert(decodeEvent(bytes(genesis)))
      return clock.insert(decodeEvent(bytes(data))).length
    }
    return [
      () => {
        const decoded = decodeToken(token)
        assert.ok(isIssued(decoded.certificate))
        assert.deepEqual(Object.fromEntries(decoded.rawCertificate), certificate)
        assert.equal(decoded.events[0].cid, certificate.coterie)
      },
      ...short.map((vector) => () => {
        const decoded = decodeToken(vector.token)
        assert.ok(isIssued(decoded.certificate))
        assert.deepEqual(Object.fromEntries(decoded.rawCertificate), vector.certificate)
        assert.deepEqual([decoded.entry, decoded.addresses, decoded.seed.toString('hex')], [vector.entry, vector.addresses, vector.seed])
        assert.throws(() => decodeToken(vector.token.slice(0, -1)), BadMessage)
      }),
      () => assert.equal(over(good), 1),
      ...Object.entries(bad).map(([why, data]) => () => assert.equal(over(data), 0, why))
    ]
  },

  reasons: ({ vectors }) => vectors.map(({ status, reason, cause, failed }) => () => {
    assert.equal(causeOf(status, reason), cause, reason)
    assert.equal(status === 'failure' || cause === 'timeout', failed, reason)
  }),

  assignment: ({ vectors }) => vectors.map(({ parents, task, attempt, combined, ranked }) => () => {
    const mine = combinedOf(parents, task.run, task.task, attempt)
    assert.equal(mine.toString('hex'), combined)
    const order = ranked.map(({ peer }) => ({ peer, ...nearness(mine, peer) })).reverse().sort(nearestFirst)
    assert.deepEqual(order.map((each) => ({ ...each, tie: each.tie.toString('hex') })), ranked)
  }),

  digests: ({ coterie, steps, heads, frontier, members, runs }) => {
    const clock = new Clock(coterie)
    return [
      ...steps.map(({ bytes: data, set, digest }) => () => {
        assert.equal(clock.insert(decodeEvent(bytes(data))).length, 1)
        assert.deepEqual([clock.fingerprint, digestOf(new State(clock))], [set, digest])
      }),
      () => {
        assert.deepEqual([clock.heads, Object.fromEntries(clock.frontier)], [heads, frontier])
        const state = new State(clock)
        assert.deepEqual(Object.fromEntries([...state.members].map(([peer, { roles }]) => [peer, roles])), members)
        for (const [run, tasks] of Object.entries(runs)) assert.deepEqual(describeTasks(state.runs.get(run)), tasks)
      }
    ]
  },

  members: ({ histories }) => histories.map(({ about, coterie, events, members, rules }) => () => {
    const clock = new Clock(coterie)
    for (const data of events) assert.equal(clock.insert(decodeEvent(bytes(data))).length, 1, about)
    assert.deepEqual(rolesIn(new Membership(clock)), members, about)
    assert.equal(rulesFrom([...clock.events.values()]), rules, about)
  }),

  removals: ({ histories }) => histories.map(({ about, coterie, events, members, roles, digest }) => () => {
    const clock = new Clock(coterie)
    for (const data of events) assert.equal(clock.insert(decodeEvent(bytes(data))).length, 1, about)
    const state = new State(clock)
    const actual = [...clock.events.values()].map((event) => state.membership.rolesAt(event))
    assert.deepEqual([rolesIn(state.membership), actual, digestOf(state)], [members, roles, digest], about)
  }),

  rights: ({ histories }) => histories.map(({ about, coterie, events, runs, registered, digest }) => () => {
    const clock = new Clock(coterie)
    for (const data of events) assert.equal(clock.insert(decodeEvent(bytes(data))).length, 1, about)
    const state = new State(clock)
    const actual = [...state.runs].map(([id, { tasks }]) => [id, Object.fromEntries(tasks.map((task) => [task.id, task.status]))])
    const registrations = [...state.registered].filter(([, registration]) => registration.op === 'register').map(([name, { event }]) => [name, event.cid])
    assert.deepEqual([Object.fromEntries(actual), Object.fromEntries(registrations), digestOf(state)], [runs, registered, digest], about)
  }),

  messages: ({ coterie, seeds, frontier, fingerprint, frames, requests, 'bad frames': bad }) => [
    ...Object.entries(frames).map(([kind, data]) => () => assert.equal(decodeFrame(bytes(data)).kind, kind)),
    ...Object.entries(requests).map(([kind, data]) => () => assert.equal(decode(bytes(data)).get('kind'), kind)),
    () => {
      const decoded = frontierOf({ frontier: Object.entries(frontier), fingerprint })
      assert.deepEqual(Buffer.from(encode({ kind: 'want', ...decoded })), bytes(frames.want))
      assert.deepEqual(frontierOf({ frontier: [], fingerprint }).have, Buffer.from(`aa${fingerprint}`, 'hex'))
    },
    () => {
      const probe = decodeFrame(bytes(frames.probe))
      const [, vouch] = passOn(probe, probe.by, new Identity(bytes(seeds[probe.about])), coterie, [])
      assert.deepEqual(Buffer.from(encode(vouch)), bytes(frames.vouch))
    },
    ...refused(bad, decodeFrame)
  ],

  // The observer does not apply decisions. Like an older release, it must accept and store their events.
  finality: ({ coterie, 'first events': first, histories, frames, vote }) => [
    ...Object.entries(histories).map(([name, { events }]) => () => {
      const clock = new Clock(coterie)
      for (const data of [...first, ...events]) assert.equal(clock.insert(decodeEvent(bytes(data))).length, 1, name)
    }),
    () => {
      const request = decode(bytes(frames.propose))
      const fields = ['sequence', 'position', 'epoch', 'ballot', 'value'].map((name) => request.get(name))
      const message = Buffer.concat([Buffer.from('coterie/vote/1\n'), encode([coterie, ...fields])])
      const signature = bytes(decode(bytes(frames.vote)).get('signature'))
      assert.ok(verified(new Identity(bytes(vote.seed)).peer, signature, message))
    }
  ],

  // The same holds for transitions and their confirmations.
  transitions: ({ coterie, topic, subject, chain, histories }) => [
    ...Object.entries(histories).map(([name, { events }]) => () => {
      const clock = new Clock(coterie)
      for (const data of events) assert.equal(clock.insert(decodeEvent(bytes(data))).length, 1, name)
    }),
    () => assert.equal(Buffer.from(sha256(encode([topic, subject]))).toString('hex').slice(0, 24), chain)
  ],

  sealed: ({ seeds, submitter, values, sealed }) => Object.entries(seeds).map(([peer, seed]) => () => {
    const { box, keys } = JSON.parse(sealed)
    const { publicKey, privateKey } = sodium.crypto_sign_seed_keypair(bytes(seed))
    const pair = [sodium.crypto_sign_ed25519_pk_to_curve25519(publicKey), sodium.crypto_sign_ed25519_sk_to_curve25519(privateKey)]
    const contentKey = sodium.crypto_box_seal_open(Buffer.from(keys[peer], 'base64'), ...pair)
    const packed = Buffer.from(box, 'base64')
    const plain = Buffer.from(sodium.crypto_secretbox_open_easy(packed.subarray(24), packed.subarray(0, 24), contentKey))
    assert.equal(plain.length % 1024, 0)
    assert.deepEqual(JSON.parse(plain), { by: submitter, values })
  }),

  blobs: ({ files }) => files.map(({ size, cid }) => () => {
    assert.equal(blobCid(Buffer.alloc(size, Uint8Array.from({ length: 251 }, (_, place) => place))), cid)
  }),

  checkpoints: ({ coterie, events, before, after }) => [
    () => {
      const clock = new Clock(coterie)
      const known = events.map((event) => decodeEvent(bytes(event)))
      known.forEach((event) => clock.insert(event))
      assert.deepEqual([clock.fingerprint, digestOf(new State(clock))], [before.set, before.digest])
      const [checkpoint] = checkpointsOf(known.at(-1))
      assert.ok(clock.isValidCheckpoint(checkpoint))
      clock.applyCheckpoint(known.at(-1))
      assert.deepEqual([clock.fingerprint, digestOf(new State(clock))], [after.set, after.digest])
    },
    () => { // a joining peer that receives only the unpruned events
      const known = events.map((event) => decodeEvent(bytes(event)))
      const clock = new Clock(coterie, known.slice(-1))
      const { cut } = clock
      const isKept = (event) => event.ops.some((op, index) => cut.kept.has(runOf({ ...op, event, index })))
      const left = known.filter((event) => !cut.covers(event) || lasts(event) || isKept(event))
      assert.ok(left.length < known.length)
      left.forEach((event) => clock.insert(event, true))
      assert.ok(clock.isWhole)
      assert.deepEqual([clock.fingerprint, digestOf(new State(clock))], [after.set, after.digest])
    }
  ],

  peer_records: ({ records, bad, greeting }) => [
    ...records.map(({ peer, seq, addresses, bytes: data }) => async () => {
      const decoded = PeerRecord.createFromProtobuf((await RecordEnvelope.openAndCertify(bytes(data), PeerRecord.DOMAIN)).payload)
      assert.deepEqual([decoded.peerId.toString(), Number(decoded.seqNumber), decoded.multiaddrs.map(String)], [peer, seq, addresses])
    }),
    ...Object.entries(bad).map(([why, data]) => () =>
      assert.rejects(RecordEnvelope.openAndCertify(bytes(data), PeerRecord.DOMAIN), undefined, why)),
    () => {
      const known = records.map(({ peer, seq }) => `${peer} ${seq}\n`).sort()
      assert.deepEqual(decodeFrame(bytes(greeting.frame)).set, sha256(known.join('')))
    }
  ],

  submission: ({ document, tasks }) => Object.entries(tasks).map(([placement, all]) => () =>
    assert.deepEqual(tasksOf(document.plan, placement), all)),

  rendezvous: ({ coterie, 'epochs at': epochs, keys, 'local names': names, proof, 'group key': group, pair, 'nearest first': ranked }) => [
    () => assert.equal(aliasOf(coterie, group.secret), group.alias),
    () => assert.equal(withoutThese(group.former), group.without),
    () => {
      const [one, other] = pair.seeds.map((seed) => new Identity(bytes(seed)))
      assert.deepEqual([pairAlias(one, other.peer), pairAlias(other, one.peer)], [pair.alias, pair.alias])
    },
    () => {
      const place = (peer) => BigInt(`0x${sha256(peer).toString('hex')}`)
      const distance = (peer) => BigInt.asUintN(256, place(peer) - place(proof.speaker))
      assert.deepEqual([...ranked].sort((one, other) => distance(one) < distance(other) ? -1 : 1), ranked)
    },
    ...Object.entries(epochs).map(([ms, all]) => () => assert.deepEqual(epochsAt(Number(ms)), all)),
    ...Object.entries(keys).map(([epoch, key]) => () =>
      assert.equal(base32.encode(Buffer.concat([bytes('01551220'), lines('rendezvous', coterie, epoch)])), key)),
    ...Object.entries(names).map(([peer, name]) => () =>
      assert.equal(base32.baseEncode(lines('local-name', coterie, Object.keys(keys).at(-1), peer)), name)),
    () => assert.equal(lines('proof', coterie, proof.speaker, proof.listener).toString('hex'), proof.bytes)
  ]
}

function rolesIn ({ members }) {
  return Object.fromEntries([...members].map(([peer, { roles }]) => [peer, roles]))
}

function lines (domain, ...rest) {
  return sha256([`coterie/${domain}/1`, ...rest].join('\n'))
}

function epochsAt (ms) {
  return [...new Set([-2, 2].map((hours) => Math.floor((ms / 3_600_000 + hours) / 24)))]
}

function checkEvent (vector, identity, clock) {
  const data = bytes(vector.bytes)
  const event = decodeEvent(data)
  for (const key of ['cid', 'author', 'seq', 'prev', 'parents', 'lamport']) assert.deepEqual(event[key], vector[key])
  assert.deepEqual(writeEvent(identity, { ...event, ops: decode(data, 'signature').get('ops') }), data)
  assert.equal(clock.insert(event).length, 1)
}

function describeTasks (run) {
  return Object.fromEntries(run.tasks.map(({ id, status, ready, verdict: { phase, attempt, claim, result } }) =>
    [id, { phase, attempt, claim, result: result?.event.cid ?? null, status, ready }]))
}

let failed = 0
const directory = process.argv[2] ?? VECTORS
for (const file of readdirSync(directory).filter((name) => name.endsWith('.json')).sort()) {
  const name = basename(file, '.json')
  const checks = CHECKS[name]?.(JSON.parse(readFileSync(join(directory, file), 'utf8'))) ??
    [() => assert.fail('there is no check for this file')]
  for (const check of checks) {
    try {
      await check()
    } catch (error) {
      failed += 1
      console.log(`✗ ${name}: ${error.message}`)
    }
  }
  console.log(`${name}: ${checks.length} checks`)
}
process.exit(failed > 0 ? 1 : 0)
