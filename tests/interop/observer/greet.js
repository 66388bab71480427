#!/usr/bin/env node
// A js-libp2p test node. Reads JSON lines (`{"dial": ADDRESS}`, `{"publish": TEXT}`) and reports events as JSON lines.
// node greet.js SEED TOPIC

import { createInterface } from 'node:readline'
import { setTimeout } from 'node:timers/promises'
import { TopicValidatorResult } from '@libp2p/gossipsub'
import { multiaddr } from '@multiformats/multiaddr'
import { Identity } from './identity.js'
import { makeNode } from './session.js'

const TIMEOUT_MS = 10_000
const RETRY_MS = 50

const [seed, topic] = process.argv.slice(2)
const emit = (message) => console.log(JSON.stringify(message))
const node = await makeNode(new Identity(Buffer.from(seed, 'hex')), { listen: ['/ip4/127.0.0.1/tcp/0'] })
const { ping, pubsub } = node.services

node.addEventListener('peer:identify', ({ detail }) => emit({ agent: detail.agentVersion, protocols: detail.protocols }))
pubsub.topicValidators.set(topic, (_, { data }) =>
  Buffer.from(data).toString().startsWith('good') ? TopicValidatorResult.Accept : TopicValidatorResult.Reject)
pubsub.addEventListener('message', ({ detail }) => emit({ text: Buffer.from(detail.data).toString() }))
pubsub.addEventListener('subscription-change', ({ detail }) => emit({ subscriber: detail.peerId.toString() }))
pubsub.subscribe(topic)

const commands = {
  async dial (address) {
    const signal = AbortSignal.timeout(TIMEOUT_MS)
    const connection = await node.dial(multiaddr(address), { signal })
    emit({ ping_ms: await ping.ping(connection.remotePeer, { signal }) })
  },
  async publish (text) { // retries until there is a subscriber
    while ((await pubsub.publish(topic, Buffer.from(text))).recipients.length === 0) await setTimeout(RETRY_MS)
  }
}

process.once('SIGTERM', () => node.stop().then(() => process.exit()))
emit({ peer: node.peerId.toString(), addresses: node.getMultiaddrs().map(String) })
for await (const line of createInterface({ input: process.stdin })) {
  for (const [command, argument] of Object.entries(JSON.parse(line))) {
    await commands[command](argument).catch((error) => emit({ error: error.message }))
  }
}
